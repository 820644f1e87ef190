//! All settings, with the types and ranges that they have in PostgreSQL 15.

use std::collections::HashMap;
use std::sync::LazyLock;

use super::definition::{Access, Effect, List, Setting, ValueType};
use super::units::Unit::{self, Blocks, Bytes, Kilobytes, Milliseconds, Seconds};

/// The settings on which a plan can depend, mostly through its constants. A change of one
/// invalidates cached plans.
pub(super) const READ_BY_BINDER: &[&str] = &[
    "array_nulls",
    "bytea_output",
    "datestyle",
    "enable_hashjoin",
    "enable_nestloop",
    "enable_seqscan",
    "extra_float_digits",
    "intervalstyle",
    "meridian.optimizer",
    "meridian.pushdown",
    "plan_cache_mode",
    "plpgsql.variable_conflict",
    "quote_all_identifiers",
    "role",
    "row_security",
    "search_path",
    "session_authorization",
    "session_replication_role",
    "timezone",
    "transform_null_equals",
    "xmlbinary",
    "xmloption",
];

const MAX: i32 = i32::MAX;
const ISOLATION_LEVELS: &[&str] = &[
    "serializable",
    "repeatable read",
    "read committed",
    "read uncommitted",
];
const CLIENT_LEVELS: &[&str] = &[
    "debug5", "debug4", "debug3", "debug2", "debug1", "log", "notice", "warning", "error",
];
const LOG_LEVELS: &[&str] = &[
    "debug5", "debug4", "debug3", "debug2", "debug1", "info", "notice", "warning", "error", "log", "fatal",
    "panic",
];
const INTERVAL_STYLES: &[&str] = &["postgres", "postgres_verbose", "sql_standard", "iso_8601"];
const COMMIT_MODES: &[&str] = &["local", "remote_write", "remote_apply", "on", "off"];

/// All settings, in the order of their names.
#[rustfmt::skip]
pub static SETTINGS: &[Setting] = &[
    switch("allow_in_place_tablespaces", "off").superuser().default_only(),
    switch("allow_system_table_mods", "off").superuser().default_only(),
    text("application_name", "").reported(),
    switch("array_nulls", "on"),
    // Monitors read it. There are no such processes.
    integer("autovacuum_max_workers", "0", 0, 0).internal(),
    integer("backend_flush_after", "0", 0, 256).unit(Blocks).hint(),
    choice("backslash_quote", "safe_encoding", &["safe_encoding", "on", "off"]),
    text("backtrace_functions", "").superuser().default_only(),
    integer("block_size", "8192", 8_192, 8_192).internal(),
    choice("bytea_output", "hex", &["escape", "hex"]),
    switch("check_function_bodies", "on"),
    integer("client_connection_check_interval", "0", 0, MAX).unit(Milliseconds).hint(),
    text("client_encoding", "UTF8").reported(),
    choice("client_min_messages", "notice", CLIENT_LEVELS),
    integer("commit_delay", "0", 0, 100_000).superuser().hint(),
    integer("commit_siblings", "5", 0, 1_000).hint(),
    choice("compute_query_id", "auto", &["auto", "regress", "on", "off"]).superuser(),
    choice("constraint_exclusion", "partition", &["partition", "on", "off"]).hint(),
    real("cpu_index_tuple_cost", "0.005", 0.0, f64::MAX).hint(),
    real("cpu_operator_cost", "0.0025", 0.0, f64::MAX).hint(),
    real("cpu_tuple_cost", "0.01", 0.0, f64::MAX).hint(),
    real("cursor_tuple_fraction", "0.1", 0.0, 1.0).hint(),
    // pg_recvlogical gives its files these permissions.
    text("data_directory_mode", "0700").internal(),
    text("DateStyle", "ISO, MDY").list(List::Words).reported(),
    integer("deadlock_timeout", "1000", 1, MAX).unit(Milliseconds).superuser(),
    integer("debug_discard_caches", "0", 0, 0).superuser().hint(),
    switch("debug_pretty_print", "on").hint(),
    switch("debug_print_parse", "off").default_only(),
    switch("debug_print_plan", "off").default_only(),
    switch("debug_print_rewritten", "off").default_only(),
    integer("default_statistics_target", "100", 1, 10_000),
    text("default_table_access_method", "heap"),
    text("default_tablespace", ""),
    text("default_text_search_config", "pg_catalog.english"),
    choice("default_toast_compression", "pglz", &["pglz", "lz4"]).hint(),
    switch("default_transaction_deferrable", "off"),
    choice("default_transaction_isolation", "repeatable read", ISOLATION_LEVELS),
    switch("default_transaction_read_only", "off").reported(),
    switch("default_with_oids", "off").default_only().hidden(),
    text("dynamic_library_path", "$libdir").superuser().default_only(),
    integer("effective_cache_size", "524288", 1, MAX).unit(Blocks).hint(),
    integer("effective_io_concurrency", "1", 0, 1_000).hint(),
    switch("enable_async_append", "on").hint(),
    switch("enable_bitmapscan", "on").hint(),
    switch("enable_gathermerge", "on").hint(),
    switch("enable_hashagg", "on").hint(),
    switch("enable_hashjoin", "on"),
    switch("enable_incremental_sort", "on").hint(),
    switch("enable_indexonlyscan", "on").hint(),
    switch("enable_indexscan", "on").hint(),
    switch("enable_material", "on").hint(),
    switch("enable_memoize", "on").hint(),
    switch("enable_mergejoin", "on").hint(),
    switch("enable_nestloop", "on"),
    switch("enable_parallel_append", "on").hint(),
    switch("enable_parallel_hash", "on").hint(),
    switch("enable_partition_pruning", "on"),
    switch("enable_partitionwise_aggregate", "off").hint(),
    switch("enable_partitionwise_join", "off").hint(),
    switch("enable_seqscan", "on"),
    switch("enable_sort", "on").hint(),
    switch("enable_tidscan", "on").hint(),
    switch("escape_string_warning", "on"),
    switch("exit_on_error", "off"),
    integer("extra_float_digits", "1", -15, 3),
    choice("force_parallel_mode", "off", &["off", "on", "regress"]).hint(),
    integer("from_collapse_limit", "8", 1, MAX).hint(),
    switch("fsync", "on").internal(),
    switch("geqo", "on").hint(),
    integer("geqo_effort", "5", 1, 10).hint(),
    integer("geqo_generations", "0", 0, MAX).hint(),
    integer("geqo_pool_size", "0", 0, MAX).hint(),
    real("geqo_seed", "0", 0.0, 1.0).hint(),
    real("geqo_selection_bias", "2", 1.5, 2.0).hint(),
    integer("geqo_threshold", "12", 2, MAX).hint(),
    integer("gin_fuzzy_search_limit", "0", 0, MAX).hint(),
    integer("gin_pending_list_limit", "4096", 64, MAX).unit(Kilobytes).hint(),
    real("hash_mem_multiplier", "2", 1.0, 1_000.0),
    integer("hnsw.ef_search", "40", 1, 1_000),
    choice("hnsw.iterative_scan", "off", &["off", "relaxed_order", "strict_order"]).hint(),
    integer("hnsw.max_scan_tuples", "20000", 1, MAX),
    real("hnsw.scan_mem_multiplier", "1", 1.0, 1_000.0).hint(),
    integer("idle_in_transaction_session_timeout", "0", 0, MAX).unit(Milliseconds),
    integer("idle_session_timeout", "0", 0, MAX).unit(Milliseconds),
    switch("ignore_checksum_failure", "off").superuser().default_only(),
    switch("in_hot_standby", "off").internal().reported(),
    switch("integer_datetimes", "on").internal().reported(),
    choice("IntervalStyle", "postgres", INTERVAL_STYLES).reported(),
    switch("is_superuser", "on").internal().reported().hidden(),
    choice("ivfflat.iterative_scan", "off", &["off", "relaxed_order"]).hint(),
    integer("ivfflat.max_probes", "32768", 1, 32_768).hint(),
    integer("ivfflat.probes", "1", 1, 32_768),
    switch("jit", "off").hint(),
    real("jit_above_cost", "100000", -1.0, f64::MAX).hint(),
    switch("jit_dump_bitcode", "off").superuser().default_only(),
    switch("jit_expressions", "on").hint(),
    real("jit_inline_above_cost", "500000", -1.0, f64::MAX).hint(),
    real("jit_optimize_above_cost", "500000", -1.0, f64::MAX).hint(),
    switch("jit_tuple_deforming", "on").hint(),
    integer("join_collapse_limit", "8", 1, MAX).hint(),
    text("lc_collate", "C").internal(),
    text("lc_ctype", "C.UTF-8").internal(),
    text("lc_messages", "C").hint(),
    text("lc_monetary", "C").hint(),
    text("lc_numeric", "C").hint(),
    text("lc_time", "C").hint(),
    switch("lo_compat_privileges", "off").superuser().default_only(),
    text("local_preload_libraries", "").default_only(),
    integer("lock_timeout", "0", 0, MAX).unit(Milliseconds),
    switch("log_duration", "off").superuser(),
    choice("log_error_verbosity", "default", &["terse", "default", "verbose"]).superuser().hint(),
    switch("log_executor_stats", "off").superuser().default_only(),
    switch("log_lock_waits", "off").superuser().default_only(),
    integer("log_min_duration_sample", "-1", -1, MAX).unit(Milliseconds).superuser(),
    integer("log_min_duration_statement", "-1", -1, MAX).unit(Milliseconds).superuser(),
    choice("log_min_error_statement", "error", LOG_LEVELS).superuser().hint(),
    choice("log_min_messages", "warning", LOG_LEVELS).superuser().hint(),
    integer("log_parameter_max_length", "-1", -1, 1_073_741_823).unit(Bytes).superuser().hint(),
    integer("log_parameter_max_length_on_error", "0", -1, 1_073_741_823).unit(Bytes).default_only(),
    switch("log_parser_stats", "off").superuser().default_only(),
    switch("log_planner_stats", "off").superuser().default_only(),
    switch("log_replication_commands", "off").superuser().default_only(),
    choice("log_statement", "none", &["none", "ddl", "mod", "all"]).superuser(),
    real("log_statement_sample_rate", "1", 0.0, 1.0).superuser(),
    switch("log_statement_stats", "off").superuser().default_only(),
    integer("log_temp_files", "-1", -1, MAX).unit(Kilobytes).superuser().default_only(),
    real("log_transaction_sample_rate", "0", 0.0, 1.0).superuser(),
    integer("logical_decoding_work_mem", "65536", 64, MAX).unit(Kilobytes).hint(),
    integer("maintenance_io_concurrency", "10", 0, 1_000).hint(),
    integer("maintenance_work_mem", "65536", 1_024, MAX).unit(Kilobytes).hint(),
    // Of each node: the default of the protocol server's limits.
    integer("max_connections", "6000", 6_000, 6_000).internal(),
    integer("max_function_args", "100", 100, 100).internal(),
    integer("max_identifier_length", "63", 63, 63).internal(),
    integer("max_index_keys", "32", 32, 32).internal(),
    // Subscriptions are not limited, so this is the most that PostgreSQL allows.
    integer("max_logical_replication_workers", "262143", 262_143, 262_143).internal(),
    integer("max_parallel_maintenance_workers", "2", 0, 1_024).hint(),
    integer("max_parallel_workers", "8", 0, 1_024).hint(),
    integer("max_parallel_workers_per_gather", "2", 0, 1_024).hint(),
    integer("max_prepared_transactions", "0", 0, 0).internal(),
    integer("max_replication_slots", "100", 100, 100).internal(),
    integer("max_stack_depth", "2048", 100, MAX).unit(Kilobytes).superuser().hint(),
    // Each has a slot.
    integer("max_wal_senders", "100", 100, 100).internal(),
    integer("max_worker_processes", "262143", 262_143, 262_143).internal(),
    integer("meridian.batch_rows", "256", 1, 256),
    integer("meridian.database_memory_limit", "-1", -1, MAX).unit(Kilobytes).superuser(),
    integer("meridian.database_temp_file_limit", "-1", -1, MAX).unit(Kilobytes).superuser(),
    choice("meridian.default_postgres_version", "15", &["15", "18"]),
    choice("meridian.limits", "default", &["default", "dsql"]),
    integer("meridian.max_transaction_rows", "-1", -1, MAX),
    integer("meridian.max_transaction_size", "-1", -1, MAX).unit(Kilobytes),
    integer("meridian.max_value_size", "262144", 64, 262_144).unit(Kilobytes),
    switch("meridian.optimizer", "on"),
    switch("meridian.ordered_sequences", "off"),
    choice("meridian.pushdown", "on", &["on", "off", "always"]),
    switch("meridian.read_committed", "off"),
    integer("meridian.spill_rows", "0", 0, MAX),
    switch("meridian.trace_commits", "off"),
    integer("meridian.user_memory_limit", "-1", -1, MAX).unit(Kilobytes).superuser(),
    integer("meridian.user_temp_file_limit", "-1", -1, MAX).unit(Kilobytes).superuser(),
    integer("min_parallel_index_scan_size", "64", 0, 715_827_882).unit(Blocks).hint(),
    integer("min_parallel_table_scan_size", "1024", 0, 715_827_882).unit(Blocks).hint(),
    switch("parallel_leader_participation", "on").hint(),
    real("parallel_setup_cost", "1000", 0.0, f64::MAX).hint(),
    real("parallel_tuple_cost", "0.1", 0.0, f64::MAX).hint(),
    choice("password_encryption", "scram-sha-256", &["md5", "scram-sha-256"]).default_only(),
    integer("pg_stat_statements.max", "5000", 1, MAX),
    switch("pg_stat_statements.save", "off").hint(),
    choice("pg_stat_statements.track", "top", &["none", "top", "all"]).superuser(),
    switch("pg_stat_statements.track_planning", "off"),
    switch("pg_stat_statements.track_utility", "on").superuser(),
    real("pg_trgm.similarity_threshold", "0.3", 0.0, 1.0),
    real("pg_trgm.strict_word_similarity_threshold", "0.5", 0.0, 1.0),
    real("pg_trgm.word_similarity_threshold", "0.6", 0.0, 1.0),
    choice("plan_cache_mode", "auto", &["auto", "force_generic_plan", "force_custom_plan"]),
    switch("plpgsql.check_asserts", "on"),
    text("plpgsql.extra_errors", "none"),
    text("plpgsql.extra_warnings", "none"),
    switch("plpgsql.print_strict_params", "off"),
    choice("plpgsql.variable_conflict", "error", &["error", "use_variable", "use_column"]).superuser(),
    switch("quote_all_identifiers", "off"),
    real("random_page_cost", "4", 0.0, f64::MAX).hint(),
    real("recursive_worktable_factor", "10", 0.001, 1_000_000.0).hint(),
    // pg_dump would set it if `pg_settings` listed it.
    text("restrict_nonsystem_relation_kind", "").default_only().hidden(),
    text("role", "none").hidden(),
    switch("row_security", "on"),
    text("search_path", "\"$user\", public").list(List::Identifiers),
    real("seed", "0", -1.0, 1.0).hidden(),
    real("seq_page_cost", "1", 0.0, f64::MAX).hint(),
    text("server_encoding", "UTF8").internal().reported(),
    text("server_version", "15.0").internal().reported(),
    integer("server_version_num", "150000", 150_000, 180_000).internal(),
    text("session_authorization", "").reported().hidden(),
    text("session_preload_libraries", "").superuser().default_only(),
    choice("session_replication_role", "origin", &["origin", "replica", "local"]).superuser(),
    // Monitors look here before they read `pg_stat_statements`.
    text("shared_preload_libraries", "pg_stat_statements").internal(),
    integer("ssl_renegotiation_limit", "0", 0, 0).hidden(),
    switch("standard_conforming_strings", "on").reported(),
    integer("statement_timeout", "0", 0, MAX).unit(Milliseconds),
    choice("stats_fetch_consistency", "cache", &["none", "cache", "snapshot"]).hint(),
    integer("superuser_reserved_connections", "3", 3, 3).internal(),
    switch("synchronize_seqscans", "on").hint(),
    choice("synchronous_commit", "on", COMMIT_MODES).hint(),
    integer("tcp_keepalives_count", "0", 0, MAX).hint(),
    integer("tcp_keepalives_idle", "0", 0, MAX).unit(Seconds).hint(),
    integer("tcp_keepalives_interval", "0", 0, MAX).unit(Seconds).hint(),
    integer("tcp_user_timeout", "0", 0, MAX).unit(Milliseconds).hint(),
    integer("temp_buffers", "1024", 100, 1_073_741_823).unit(Blocks).hint(),
    integer("temp_file_limit", "-1", -1, MAX).unit(Kilobytes).superuser(),
    text("temp_tablespaces", "").list(List::Identifiers),
    text("TimeZone", "UTC").reported(),
    text("timezone_abbreviations", "Default").default_only(),
    switch("trace_notify", "off").default_only(),
    switch("trace_sort", "off").default_only(),
    switch("track_activities", "on").superuser(),
    integer("track_activity_query_size", "1024", 100, 1_048_576).unit(Bytes).internal(),
    switch("track_commit_timestamp", "off").internal(),
    switch("track_counts", "on").superuser(),
    choice("track_functions", "none", &["none", "pl", "all"]).superuser().default_only(),
    switch("track_io_timing", "off").superuser().default_only(),
    switch("track_wal_io_timing", "off").superuser().default_only(),
    switch("transaction_deferrable", "off"),
    choice("transaction_isolation", "repeatable read", ISOLATION_LEVELS),
    switch("transaction_read_only", "off"),
    // From PostgreSQL 17, whose dumps set it.
    integer("transaction_timeout", "0", 0, MAX).unit(Milliseconds),
    switch("transform_null_equals", "off"),
    switch("update_process_title", "on").superuser().hint(),
    real("vacuum_cost_delay", "0", 0.0, 100.0).unit(Milliseconds).hint(),
    integer("vacuum_cost_limit", "200", 1, 10_000).hint(),
    integer("vacuum_cost_page_dirty", "20", 0, 10_000).hint(),
    integer("vacuum_cost_page_hit", "1", 0, 10_000).hint(),
    integer("vacuum_cost_page_miss", "2", 0, 10_000).hint(),
    integer("vacuum_failsafe_age", "1600000000", 0, 2_100_000_000).hint(),
    integer("vacuum_freeze_min_age", "50000000", 0, 1_000_000_000).hint(),
    integer("vacuum_freeze_table_age", "150000000", 0, 2_000_000_000).hint(),
    integer("vacuum_multixact_failsafe_age", "1600000000", 0, 2_100_000_000).hint(),
    integer("vacuum_multixact_freeze_min_age", "5000000", 0, 1_000_000_000).hint(),
    integer("vacuum_multixact_freeze_table_age", "150000000", 0, 2_000_000_000).hint(),
    choice("wal_compression", "off", &["pglz", "lz4", "zstd", "on", "off"]).superuser().hint(),
    text("wal_consistency_checking", "").superuser().default_only(),
    switch("wal_init_zero", "on").superuser().hint(),
    text("wal_level", "logical").internal(),
    switch("wal_recycle", "on").superuser().hint(),
    integer("wal_sender_timeout", "60000", 0, MAX).unit(Milliseconds),
    integer("wal_skip_threshold", "2048", 0, MAX).unit(Kilobytes).hint(),
    integer("work_mem", "65536", 64, MAX).unit(Kilobytes),
    choice("xmlbinary", "base64", &["base64", "hex"]),
    choice("xmloption", "content", &["content", "document"]),
    switch("zero_damaged_pages", "off").superuser().default_only(),
];

/// The setting with this name, which is in lower case.
pub fn find(name: &str) -> Option<&'static Setting> {
    static BY_NAME: LazyLock<HashMap<String, &Setting>> = LazyLock::new(|| {
        SETTINGS
            .iter()
            .map(|setting| (setting.name.to_ascii_lowercase(), setting))
            .collect()
    });
    BY_NAME.get(name).copied()
}

const fn setting(name: &'static str, default: &'static str, ty: ValueType) -> Setting {
    Setting {
        name,
        default,
        ty,
        unit: None,
        access: Access::User,
        effect: Effect::Applied,
        is_reported: false,
        is_hidden: false,
    }
}

const fn switch(name: &'static str, default: &'static str) -> Setting {
    setting(name, default, ValueType::Bool)
}

const fn integer(name: &'static str, default: &'static str, min: i32, max: i32) -> Setting {
    setting(name, default, ValueType::Integer(min, max))
}

const fn real(name: &'static str, default: &'static str, min: f64, max: f64) -> Setting {
    setting(name, default, ValueType::Real(min, max))
}

const fn choice(name: &'static str, default: &'static str, words: &'static [&'static str]) -> Setting {
    setting(name, default, ValueType::Enum(words))
}

const fn text(name: &'static str, default: &'static str) -> Setting {
    setting(name, default, ValueType::Text(None))
}

impl Setting {
    const fn list(mut self, list: List) -> Self {
        self.ty = ValueType::Text(Some(list));
        self
    }

    const fn unit(mut self, unit: Unit) -> Self {
        self.unit = Some(unit);
        self
    }

    const fn superuser(mut self) -> Self {
        self.access = Access::Superuser;
        self
    }

    const fn internal(mut self) -> Self {
        self.access = Access::Internal;
        self
    }

    const fn hint(mut self) -> Self {
        self.effect = Effect::Hint;
        self
    }

    const fn default_only(mut self) -> Self {
        self.effect = Effect::DefaultOnly;
        self
    }

    const fn reported(mut self) -> Self {
        self.is_reported = true;
        self
    }

    const fn hidden(mut self) -> Self {
        self.is_hidden = true;
        self
    }
}
