//! The names of the figures in a SQL node's status from which its metrics are made.
#![allow(missing_docs)]

pub const CONFLICTS: &str = "conflicts";
pub const DEADLOCKS: &str = "deadlocks";
pub const FAILED_LOGINS: &str = "failed_logins";
pub const LOCK_WAIT_US: &str = "lock_wait_us";
pub const LOCK_WAITS: &str = "lock_waits";
pub const MEMORY_BYTES: &str = "memory_bytes";
pub const MEMORY_LIMIT_BYTES: &str = "memory_limit_bytes";
pub const OLDEST_TRANSACTION_US: &str = "oldest_transaction_us";
pub const OUT_OF_MEMORY: &str = "out_of_memory";
pub const REPLAYS: &str = "replays";
pub const SPILLED_BYTES: &str = "spilled_bytes";
pub const STATEMENT_TIME_US: &str = "statement_time_us";
pub const SUBSCRIPTION_ERRORS: &str = "subscription_errors";
pub const SUBSCRIPTION_LAG_US: &str = "subscription_lag_us";
pub const SUBSCRIPTION_WORKERS: &str = "subscription_workers";
pub const TEMP_BYTES: &str = "temp_bytes";
pub const TEMP_LIMIT_BYTES: &str = "temp_limit_bytes";

// With a label
pub const ERRORS: &str = "errors";
pub const LATENCY_US: &str = "latency_us";
pub const REFUSED: &str = "refused";
pub const SESSIONS: &str = "sessions";
pub const STATEMENTS: &str = "statements";
pub const TRANSACTIONS: &str = "transactions";

/// The label of [`LATENCY_US`] for statements above all bounds.
pub const LAST_BUCKET: &str = "more";

/// The name of a figure for one value of its label.
pub fn labelled(name: &str, label: &str) -> String {
    format!("{name}.{label}")
}
