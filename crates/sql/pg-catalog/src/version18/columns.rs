//! The columns of the system relations that differ between PostgreSQL 15 and 18.

use meridian_sql_ir::catalog::{Database, Table};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::privileges::inquiry::role_name;
use meridian_sql_ir::system::revision::{BaseRow, Derive};
use meridian_sql_types::roles::Role;
use meridian_sql_types::{Datum, Oid};

use super::Change::{self, Add, Remove};
use crate::constraints::{self, Constraint};

const NULL: Derive = |_, _| Datum::Null;
const FALSE: Derive = |_, _| Datum::Bool(false);
const NO_COUNT: Derive = |_, _| Datum::Int8(0);
const NO_TIME: Derive = |_, _| Datum::Float8(0.0);

/// The names of relations, with their changes in order.
#[rustfmt::skip]
pub(super) static CHANGES: &[(&str, &[Change])] = &[
    ("element_types", &[Remove("domain_default")]),
    ("pg_attribute", &[
        Remove("attcacheoff"),
        Add("atttypmod", "attndims", Oid::INT2, |_, row| small(row, "attndims")),
        Add("attislocal", "attinhcount", Oid::INT2, |_, row| small(row, "attinhcount")),
        Add("attcollation", "attstattarget", Oid::INT2, statistics_target),
    ]),
    ("pg_auth_members", &[
        Add("", "oid", Oid::OID, membership_oid),
        Add("admin_option", "inherit_option", Oid::BOOL, |env, row| membership(env, row, Role::inherits_from)),
        Add("inherit_option", "set_option", Oid::BOOL, |env, row| {
            membership(env, row, |member, role| !member.options_in(role).refuses_set)
        }),
    ]),
    ("pg_class", &[Add("relallvisible", "relallfrozen", Oid::INT4, |_, _| Datum::Int4(0))]),
    ("pg_collation", &[
        Remove("colliculocale"),
        Add("collctype", "colllocale", Oid::TEXT, |_, row| row.get("colliculocale")),
        Add("colllocale", "collicurules", Oid::TEXT, NULL),
    ]),
    ("pg_constraint", &[
        Add("condeferred", "conenforced", Oid::BOOL, |env, row| {
            Datum::Bool(constraint(env, row).is_none_or(|found| found.is_enforced()))
        }),
        Add("conislocal", "coninhcount", Oid::INT2, |_, row| small(row, "coninhcount")),
        Add("connoinherit", "conperiod", Oid::BOOL, |env, row| {
            Datum::Bool(constraint(env, row).is_some_and(|found| found.is_temporal()))
        }),
    ]),
    ("pg_database", &[
        Remove("daticulocale"),
        Add("encoding", "datlocprovider", Oid::CHAR, |env, row| match builtin_locale(env, row) {
            Some(_) => Datum::text("b"),
            None => row.get("datlocprovider"),
        }),
        Add("datallowconn", "dathasloginevt", Oid::BOOL, FALSE),
        Add("datctype", "datlocale", Oid::TEXT, |env, row| {
            builtin_locale(env, row).map_or_else(|| row.get("daticulocale"), Datum::text)
        }),
        Add("datlocale", "daticurules", Oid::TEXT, NULL),
    ]),
    ("pg_hba_file_rules", &[
        Add("", "rule_number", Oid::INT4, NULL),
        Add("rule_number", "file_name", Oid::TEXT, NULL),
    ]),
    ("pg_ident_file_mappings", &[
        Add("", "map_number", Oid::INT4, NULL),
        Add("map_number", "file_name", Oid::TEXT, NULL),
    ]),
    ("pg_prepared_statements", &[Add("parameter_types", "result_types", Oid(2211), NULL)]),
    ("pg_publication", &[Add("pubviaroot", "pubgencols", Oid::CHAR, |_, _| Datum::text("n"))]),
    ("pg_replication_slots", &[
        Add("two_phase", "two_phase_at", Oid::PG_LSN, NULL),
        Add("two_phase_at", "inactive_since", Oid::TIMESTAMPTZ, NULL),
        Add("inactive_since", "conflicting", Oid::BOOL, FALSE),
        Add("conflicting", "invalidation_reason", Oid::TEXT, |_, row| match row.get("wal_status").as_text() {
            Some("lost") => Datum::text("wal_removed"),
            _ => Datum::Null,
        }),
        Add("invalidation_reason", "failover synced", Oid::BOOL, FALSE),
    ]),
    ("pg_stat_all_indexes pg_stat_sys_indexes pg_stat_user_indexes", &[
        Add("idx_scan", "last_idx_scan", Oid::TIMESTAMPTZ, NULL),
    ]),
    ("pg_stat_all_tables pg_stat_sys_tables pg_stat_user_tables", &[
        Add("seq_scan", "last_seq_scan", Oid::TIMESTAMPTZ, NULL),
        Add("idx_scan", "last_idx_scan", Oid::TIMESTAMPTZ, NULL),
        Add("n_tup_hot_upd", "n_tup_newpage_upd", Oid::INT8, NO_COUNT),
        Add(
            "autoanalyze_count",
            "total_vacuum_time total_autovacuum_time total_analyze_time total_autoanalyze_time",
            Oid::FLOAT8,
            NO_TIME,
        ),
    ]),
    ("pg_stat_bgwriter", &[Remove(
        "checkpoints_timed checkpoints_req checkpoint_write_time checkpoint_sync_time \
         buffers_checkpoint buffers_backend buffers_backend_fsync",
    )]),
    ("pg_stat_database", &[
        Add("sessions_killed", "parallel_workers_to_launch parallel_workers_launched", Oid::INT8, NO_COUNT),
    ]),
    ("pg_stat_database_conflicts", &[Add("confl_deadlock", "confl_active_logicalslot", Oid::INT8, NO_COUNT)]),
    ("pg_stat_gssapi", &[Add("encrypted", "credentials_delegated", Oid::BOOL, FALSE)]),
    ("pg_stat_progress_analyze", &[Add("current_child_table_relid", "delay_time", Oid::FLOAT8, NO_TIME)]),
    ("pg_stat_progress_copy", &[Add("tuples_excluded", "tuples_skipped", Oid::INT8, NO_COUNT)]),
    ("pg_stat_progress_vacuum", &[
        Remove("max_dead_tuples num_dead_tuples"),
        Add(
            "index_vacuum_count",
            "max_dead_tuple_bytes dead_tuple_bytes num_dead_item_ids indexes_total indexes_processed",
            Oid::INT8,
            NO_COUNT,
        ),
        Add("indexes_processed", "delay_time", Oid::FLOAT8, NO_TIME),
    ]),
    ("pg_stat_subscription", &[
        Add("subname", "worker_type", Oid::TEXT, |_, row| match (row.get("pid"), row.get("relid")) {
            (Datum::Null, _) => Datum::Null,
            (_, Datum::Null) => Datum::text("apply"),
            _ => Datum::text("table synchronization"),
        }),
        Add("pid", "leader_pid", Oid::INT4, NULL),
    ]),
    ("pg_stat_subscription_stats", &[Add(
        "sync_error_count",
        "confl_insert_exists confl_update_origin_differs confl_update_exists confl_update_missing \
         confl_delete_origin_differs confl_delete_missing confl_multiple_unique_conflicts",
        Oid::INT8,
        NULL,
    )]),
    ("pg_stat_wal", &[Remove("wal_write wal_sync wal_write_time wal_sync_time")]),
    ("pg_stat_xact_all_tables pg_stat_xact_sys_tables pg_stat_xact_user_tables", &[
        Add("n_tup_hot_upd", "n_tup_newpage_upd", Oid::INT8, NO_COUNT),
    ]),
    ("pg_statistic_ext", &[Add("stxkeys", "stxstattarget", Oid::INT2, NULL)]),
    ("pg_stats", &[
        Add("elem_count_histogram", "range_length_histogram", Oid::TEXT, NULL),
        Add("range_length_histogram", "range_empty_frac", Oid::FLOAT4, NULL),
        Add("range_empty_frac", "range_bounds_histogram", Oid::TEXT, NULL),
    ]),
    ("pg_subscription", &[
        Add("subbinary", "substream", Oid::CHAR, |_, row| {
            Datum::text(if row.get("substream").as_bool() == Some(true) { "t" } else { "f" })
        }),
        Add("subdisableonerr", "subpasswordrequired", Oid::BOOL, |_, _| Datum::Bool(true)),
        Add("subpasswordrequired", "subrunasowner subfailover", Oid::BOOL, FALSE),
        Add("subpublications", "suborigin", Oid::TEXT, |_, _| Datum::text("any")),
    ]),
];

fn oid(row: &BaseRow<'_>, column: &str) -> Oid {
    match row.get(column) {
        Datum::Oid(oid) => oid,
        _ => Oid(0),
    }
}

fn small(row: &BaseRow<'_>, column: &str) -> Datum {
    let value = row.get(column).as_int().and_then(|value| value.try_into().ok());
    value.map_or(Datum::Null, Datum::Int2)
}

/// NULL stands for the default, and for a column without statistics.
fn statistics_target(_: &Env, row: &BaseRow<'_>) -> Datum {
    let is_own = row.get("attnum").as_int() > Some(0) && row.get("attisdropped").as_bool() == Some(false);
    match small(row, "attstattarget") {
        Datum::Int2(target @ 0..) if is_own => Datum::Int2(target),
        _ => Datum::Null,
    }
}

fn constraint<'a>(env: &'a Env, row: &BaseRow<'_>) -> Option<Constraint<'a>> {
    let (table, wanted): (&Table, _) = (env.catalog.table(oid(row, "conrelid"))?, oid(row, "oid"));
    constraints::of_table(table).find(|found| found.oid == wanted)
}

fn builtin_locale<'a>(env: &'a Env, row: &BaseRow<'_>) -> Option<&'a str> {
    let is_it = |database: &&Database| database.oid() == oid(row, "oid");
    env.catalog
        .databases
        .iter()
        .find(is_it)?
        .properties
        .builtin_locale
        .as_deref()
}

/// Whether a membership has an option. Those between predefined roles have all.
fn membership(env: &Env, row: &BaseRow<'_>, has_it: fn(&Role, &str) -> bool) -> Datum {
    let [member, role] =
        ["member", "roleid"].map(|column| role_name(&env.context, &env.catalog, oid(row, column)));
    let found = member.and_then(|member| env.context.roles.get(member)).zip(role);
    Datum::Bool(found.is_none_or(|(member, role)| has_it(member, role)))
}

/// Memberships are stored without an OID, so it is derived from those of the two roles.
fn membership_oid(_: &Env, row: &BaseRow<'_>) -> Datum {
    let [member, role] = ["member", "roleid"].map(|column| oid(row, column).0);
    Datum::Oid(Oid(member.wrapping_mul(0x9e37_79b1).wrapping_add(role)))
}
