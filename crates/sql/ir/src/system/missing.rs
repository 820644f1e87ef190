//! The system relations of PostgreSQL that Meridian lacks.

use meridian_sql_types::SqlError;

const IN_PG_CATALOG: &str = "\
    pg_backend_memory_contexts pg_config pg_shmem_allocations pg_shmem_allocations_numa \
    pg_stat_progress_analyze \
    pg_stat_recovery_prefetch pg_stat_xact_all_tables pg_stat_xact_sys_tables \
    pg_stat_xact_user_tables pg_statistic pg_wait_events";

const IN_INFORMATION_SCHEMA: &str =
    "data_type_privileges sql_features sql_implementation_info sql_parts sql_sizing";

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
