//! `pg_stat_all_tables`, `pg_stat_all_indexes`, and their parts.

use meridian_sql_ir::catalog::{PG_CATALOG, Table};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::system::{Relation, Scope};
use meridian_sql_pg_catalog::classes::{self, Entry};
use meridian_sql_pg_catalog::declare::{NULL, relation};
use meridian_sql_pg_catalog::{indexes, keys};
use meridian_sql_types::tally::RelationCounts;

use super::time;
use crate::tables::{Detail, Figures, RelationFigures};

/// The tables in a scope, with their figures, and the sums of their indexes if they have any.
fn tables<'a>(
    env: &'a Env,
    scope: &Scope,
    all: &RelationFigures,
    is_shown: fn(Option<&Table>) -> bool,
) -> Vec<(Entry<'a>, Figures, Option<RelationCounts>)> {
    let add = |mut sum: RelationCounts, counts: RelationCounts| {
        sum += counts;
        sum
    };
    let shown = classes::all(env, scope).filter(|class| class.is_stored() && is_shown(class.table()));
    let rows = shown.map(|class| {
        let indexes = class.table().into_iter().flat_map(|table| table.shown_indexes());
        let sums = indexes.map(|index| all.of(index.oid).totals.counts).reduce(add);
        let figures = all.of(class.oid);
        (class, figures, sums)
    });
    rows.collect()
}

/// `is_shown` gets no table for a system catalog.
macro_rules! table_view {
    ($name:ident = $oid:literal, $is_shown:expr) => {
        relation! {
            PG_CATALOG.$name = $oid, keys = &[keys::oid("relid"), keys::name("relname")];
            async |run, env, scope| let all = RelationFigures::gather(run, env, scope, Detail::Rows).await?;
            for (table, Figures { totals, live, modified }, sums) in tables(env, scope, &all, $is_shown);
            relid: oid = table.oid,
            schemaname: name = env.catalog.schema_name(table.schema),
            relname: name = table.name,
            seq_scan: int8 = totals.counts.scans,
            seq_tup_read: int8 = totals.counts.returned,
            idx_scan: int8 = sums.map(|sums| sums.scans),
            idx_tup_fetch: int8 = sums.map(|sums| sums.fetched + totals.counts.fetched),
            n_tup_ins: int8 = totals.counts.inserted,
            n_tup_upd: int8 = totals.counts.updated,
            n_tup_del: int8 = totals.counts.deleted,
            n_tup_hot_upd: int8 = 0,
            n_live_tup: int8 = live,
            n_dead_tup: int8 = 0,
            n_mod_since_analyze: int8 = modified,
            n_ins_since_vacuum: int8 = 0,
            last_vacuum: timestamptz = time(totals.vacuums.last),
            last_autovacuum: timestamptz = NULL,
            last_analyze: timestamptz = time(totals.analyzes.last),
            last_autoanalyze: timestamptz = time(totals.autoanalyzes.last),
            vacuum_count: int8 = totals.vacuums.count,
            autovacuum_count: int8 = 0,
            analyze_count: int8 = totals.analyzes.count,
            autoanalyze_count: int8 = totals.autoanalyzes.count,
        }
    };
}

macro_rules! index_view {
    ($name:ident = $oid:literal) => {
        relation! {
            PG_CATALOG.$name = $oid,
                keys = &[
                    keys::oid("indexrelid"),
                    keys::oid("relid"),
                    keys::name("indexrelname"),
                    keys::name("relname"),
                ];
            async |run, env, scope| let all = RelationFigures::gather(run, env, scope, Detail::Counts).await?;
            for (table, index) in indexes::stored(env, scope);
            relid: oid = table.oid,
            indexrelid: oid = index.oid,
            schemaname: name = env.catalog.schema_name(table.schema),
            relname: name = &table.name,
            indexrelname: name = &index.name,
            idx_scan: int8 = all.of(index.oid).totals.counts.scans,
            idx_tup_read: int8 = all.of(index.oid).totals.counts.returned,
            idx_tup_fetch: int8 = all.of(index.oid).totals.counts.fetched,
        }
    };
}

pub(crate) static RELATIONS: &[Relation] = &[
    table_view!(pg_stat_all_tables = 12142, |_| true),
    table_view!(pg_stat_sys_tables = 12152, |table| table.is_none()),
    table_view!(pg_stat_user_tables = 12161, |table| table.is_some()),
    index_view!(pg_stat_all_indexes = 12183),
    index_view!(pg_stat_user_indexes = 12192),
];
