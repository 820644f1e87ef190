//! The system relations of PostgreSQL that Meridian lacks.

use meridian_sql_types::SqlError;

const IN_PG_CATALOG: &str = "\
    pg_backend_memory_contexts pg_config pg_file_settings pg_hba_file_rules pg_ident_file_mappings \
    pg_replication_origin pg_replication_origin_status pg_shmem_allocations pg_stat_archiver \
    pg_stat_bgwriter pg_stat_database_conflicts pg_stat_gssapi pg_stat_progress_analyze \
    pg_stat_progress_basebackup pg_stat_progress_cluster \
    pg_stat_progress_vacuum pg_stat_recovery_prefetch pg_stat_replication_slots pg_stat_slru \
    pg_stat_ssl pg_stat_subscription pg_stat_subscription_stats pg_stat_sys_indexes \
    pg_stat_sys_tables pg_stat_user_functions pg_stat_wal pg_stat_wal_receiver \
    pg_stat_xact_all_tables pg_stat_xact_sys_tables pg_stat_xact_user_functions \
    pg_stat_xact_user_tables pg_statio_all_sequences pg_statio_sys_indexes pg_statio_sys_sequences \
    pg_statio_sys_tables pg_statio_user_sequences pg_statistic pg_stats_ext pg_stats_ext_exprs \
    pg_subscription_rel pg_timezone_abbrevs";

const IN_INFORMATION_SCHEMA: &str = "\
    attributes character_sets check_constraint_routine_usage \
    collation_character_set_applicability column_options data_type_privileges domain_udt_usage \
    foreign_data_wrapper_options foreign_data_wrappers foreign_server_options foreign_servers \
    foreign_table_options role_udt_grants role_usage_grants \
    routine_column_usage routine_routine_usage routine_sequence_usage \
    routine_table_usage sql_features sql_implementation_info sql_parts sql_sizing transforms \
    udt_privileges user_mapping_options user_mappings view_routine_usage";

/// The error for a name that was not found, if it is that of such a relation.
pub fn missing_relation(schema: Option<&str>, name: &str) -> Option<SqlError> {
    let names = match schema {
        None | Some("pg_catalog") => IN_PG_CATALOG,
        Some("information_schema") => IN_INFORMATION_SCHEMA,
        Some(_) => return None,
    };
    names
        .split(' ')
        .any(|known| known == name)
        .then(|| SqlError::unsupported(format!("the system relation {name}")))
}
