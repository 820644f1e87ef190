//! The views of PostgreSQL's files, processes and replication, and those of the standard for
//! foreign data. Meridian has none of these, so tools that look find no rows.

use meridian_sql_ir::catalog::{INFORMATION_SCHEMA, PG_CATALOG};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::system::Relation;
use meridian_sql_types::{Datum, Oid, SqlResult};

use crate::declare::relation;

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_file_settings = 12110, is_restricted = true;
        empty;
        sourcefile: text, sourceline: int4, seqno: int4, name: text, setting: text, applied: bool,
        error: text,
    },
    relation! {
        PG_CATALOG.pg_hba_file_rules = 12114, is_restricted = true;
        empty;
        line_number: int4, type: text, database: text_array, user_name: text_array, address: text,
        netmask: text, auth_method: text, options: text_array, error: text,
    },
    relation! {
        PG_CATALOG.pg_ident_file_mappings = 12118, is_restricted = true;
        empty;
        line_number: int4, map_name: text, sys_name: text, pg_username: text, error: text,
    },
    relation! {
        PG_CATALOG.pg_replication_origin = 6000;
        empty;
        roident: oid, roname: text,
    },
    relation! {
        PG_CATALOG.pg_replication_origin_status = 12332, is_restricted = true;
        empty;
        local_id: oid, external_id: text, remote_lsn: pg_lsn, local_lsn: pg_lsn,
    },
    relation! {
        PG_CATALOG.pg_stat_gssapi = 12253;
        empty;
        pid: int4, gss_authenticated: bool, principal: text, encrypted: bool,
    },
    relation! {
        PG_CATALOG.pg_stat_progress_basebackup = 12317;
        empty;
        pid: int4, phase: text, backup_total: int8, backup_streamed: int8, tablespaces_total: int8,
        tablespaces_streamed: int8,
    },
    relation! {
        PG_CATALOG.pg_stat_progress_cluster = 12307;
        empty;
        pid: int4, datid: oid, datname: name, relid: oid, command: text, phase: text,
        cluster_index_relid: oid, heap_tuples_scanned: int8, heap_tuples_written: int8,
        heap_blks_total: int8, heap_blks_scanned: int8, index_rebuild_count: int8,
    },
    relation! {
        PG_CATALOG.pg_stat_progress_vacuum = 12302;
        empty;
        pid: int4, datid: oid, datname: name, relid: oid, phase: text, heap_blks_total: int8,
        heap_blks_scanned: int8, heap_blks_vacuumed: int8, index_vacuum_count: int8,
        max_dead_tuples: int8, num_dead_tuples: int8,
    },
    relation! {
        PG_CATALOG.pg_stat_replication_slots = 12262;
        empty;
        slot_name: text, spill_txns: int8, spill_count: int8, spill_bytes: int8, stream_txns: int8,
        stream_count: int8, stream_bytes: int8, total_txns: int8, total_bytes: int8,
        stats_reset: timestamptz,
    },
    relation! {
        PG_CATALOG.pg_stat_sys_indexes = 12188;
        empty;
        relid: oid, indexrelid: oid, schemaname: name, relname: name, indexrelname: name,
        idx_scan: int8, idx_tup_read: int8, idx_tup_fetch: int8,
    },
    relation! {
        PG_CATALOG.pg_stat_user_functions = 12275;
        empty;
        funcid: oid, schemaname: name, funcname: name, calls: int8, total_time: float8,
        self_time: float8,
    },
    relation! {
        PG_CATALOG.pg_stat_wal_receiver = 12236;
        empty;
        pid: int4, status: text, receive_start_lsn: text, receive_start_tli: int4,
        written_lsn: text, flushed_lsn: text, received_tli: int4, last_msg_send_time: timestamptz,
        last_msg_receipt_time: timestamptz, latest_end_lsn: text, latest_end_time: timestamptz,
        slot_name: text, sender_host: text, sender_port: int4, conninfo: text,
    },
    relation! {
        PG_CATALOG.pg_stat_xact_user_functions = 12280;
        empty;
        funcid: oid, schemaname: name, funcname: name, calls: int8, total_time: float8,
        self_time: float8,
    },
    relation! {
        PG_CATALOG.pg_statio_sys_indexes = 12201;
        empty;
        relid: oid, indexrelid: oid, schemaname: name, relname: name, indexrelname: name,
        idx_blks_read: int8, idx_blks_hit: int8,
    },
    relation! {
        PG_CATALOG.pg_statio_sys_sequences = 12214;
        empty;
        relid: oid, schemaname: name, relname: name, blks_read: int8, blks_hit: int8,
    },
    relation! {
        PG_CATALOG.pg_stats_ext = 12058;
        empty;
        schemaname: name, tablename: name, statistics_schemaname: name, statistics_name: name,
        statistics_owner: name, attnames: name_array, exprs: text_array, kinds: char_array,
        inherited: bool, n_distinct: text, dependencies: text, most_common_vals: text_array,
        most_common_val_nulls: text_array, most_common_freqs: text_array,
        most_common_base_freqs: text_array,
    },
    relation! {
        PG_CATALOG.pg_stats_ext_exprs = 12063;
        empty;
        schemaname: name, tablename: name, statistics_schemaname: name, statistics_name: name,
        statistics_owner: name, expr: text, inherited: bool, null_frac: float4, avg_width: int4,
        n_distinct: float4, most_common_vals: text, most_common_freqs: float4_array,
        histogram_bounds: text, correlation: float4, most_common_elems: text,
        most_common_elem_freqs: float4_array, elem_count_histogram: float4_array,
    },
    relation! {
        INFORMATION_SCHEMA.column_options = 13503;
        empty;
        table_catalog: name, table_schema: name, table_name: name, column_name: name,
        option_name: name, option_value: varchar,
    },
    relation! {
        INFORMATION_SCHEMA.foreign_data_wrapper_options = 13511;
        empty;
        foreign_data_wrapper_catalog: name, foreign_data_wrapper_name: name, option_name: name,
        option_value: varchar,
    },
    relation! {
        INFORMATION_SCHEMA.foreign_data_wrappers = 13515;
        empty;
        foreign_data_wrapper_catalog: name, foreign_data_wrapper_name: name,
        authorization_identifier: name, library_name: varchar,
        foreign_data_wrapper_language: varchar,
    },
    relation! {
        INFORMATION_SCHEMA.foreign_server_options = 13524;
        empty;
        foreign_server_catalog: name, foreign_server_name: name, option_name: name,
        option_value: varchar,
    },
    relation! {
        INFORMATION_SCHEMA.foreign_servers = 13528;
        empty;
        foreign_server_catalog: name, foreign_server_name: name, foreign_data_wrapper_catalog: name,
        foreign_data_wrapper_name: name, foreign_server_type: varchar,
        foreign_server_version: varchar, authorization_identifier: name,
    },
    relation! {
        INFORMATION_SCHEMA.foreign_table_options = 13537;
        empty;
        foreign_table_catalog: name, foreign_table_schema: name, foreign_table_name: name,
        option_name: name, option_value: varchar,
    },
    relation! {
        INFORMATION_SCHEMA.transforms = 13430;
        empty;
        udt_catalog: name, udt_schema: name, udt_name: name, specific_catalog: name,
        specific_schema: name, specific_name: name, group_name: name, transform_type: varchar,
    },
    relation! {
        INFORMATION_SCHEMA.user_mapping_options = 13550;
        empty;
        authorization_identifier: name, foreign_server_catalog: name, foreign_server_name: name,
        option_name: name, option_value: varchar,
    },
    relation! {
        INFORMATION_SCHEMA.user_mappings = 13555;
        empty;
        authorization_identifier: name, foreign_server_catalog: name, foreign_server_name: name,
    },
];

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog("inet_server_port", &[], Oid::INT4, null),
    Descriptor::catalog("pg_jit_available", &[], Oid::BOOL, |_, _| Ok(Datum::Bool(false))),
    Descriptor::catalog("pg_last_xact_replay_timestamp", &[], Oid::TIMESTAMPTZ, null),
    Descriptor::catalog(
        "pg_get_statisticsobjdef_expressions",
        &[Oid::OID],
        Oid(1009),
        null,
    ),
];

fn null(_: &Env, _: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::Null)
}
