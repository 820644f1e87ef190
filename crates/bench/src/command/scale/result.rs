//! The results of `scale`. Programs read the JSON form, so the names and the order of the fields
//! must not change.

use serde::Serialize;

use super::by_role::ByRole;

/// A result. Its JSON form is a line in which `measurement` names the variant.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(tag = "measurement", rename_all = "snake_case")]
pub enum Measurement {
    /// The cost of operations in one layout.
    Growth(OperationCost),
    /// The cost of an idle cluster.
    Idle(IdleCost),
    /// The cost of one more idle range.
    IdleRange(IdleRangeCost),
    /// Memory with a number of keys.
    Memory(MemoryUse),
    /// The memory of a million more keys.
    MemoryPerMillionKeys(MemoryGrowth),
    /// Memory with a number of open transactions.
    Transactions(MemoryUse),
    /// The memory of a thousand more open transactions.
    MemoryPerThousandTransactions(MemoryGrowth),
    /// Recovery after a crash of all processes.
    Recovery(RecoveryTimes),
    /// The loss and the return of a range's owner.
    Takeover(TakeoverTimes),
    /// One part of a large load.
    Loading(LoadingRate),
    /// Random reads of a large store.
    LargeReads(ReadTimes),
    /// A restart with a large store.
    Restart(RestartTimes),
}

/// The cost of one workload in one layout.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct OperationCost {
    /// Key ranges.
    pub ranges: u32,
    /// Adjudicators.
    pub adjudicators: u32,
    /// Storage nodes.
    pub storage_nodes: u32,
    /// Query processors.
    pub query_processors: u32,
    /// The workload.
    pub workload: &'static str,
    /// Operations that succeeded, per second. Less than the rate that was asked for if the machine
    /// is too slow.
    pub ops_per_s: f64,
    /// Median latency, from when operations were due.
    pub p50_ms: f64,
    /// The 99th percentile.
    pub p99_ms: f64,
    /// Operations that failed.
    pub errors: u64,
    /// Processor time of the servers per operation, in microseconds. It includes what an idle
    /// cluster uses.
    pub cpu_us_per_op: ByRole,
}

/// The cost of an idle cluster.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct IdleCost {
    /// Key ranges.
    pub ranges: u32,
    /// Processor time in milliseconds per second.
    pub cpu_ms_per_s: ByRole,
    /// Memory.
    pub rss_mb: ByRole,
}

/// The cost of one more idle range: the slope of all [`IdleCost`].
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct IdleRangeCost {
    /// Processor time in microseconds per second.
    pub cpu_us_per_s: ByRole,
    /// Memory.
    pub rss_kb: ByRole,
}

/// Memory with a number of keys or open transactions.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct MemoryUse {
    /// Keys, or open transactions.
    pub count: u64,
    /// Memory of the servers.
    pub rss_mb: ByRole,
}

/// The memory of more keys or open transactions: the slope of all [`MemoryUse`].
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct MemoryGrowth {
    /// Memory of the servers.
    pub rss_mb: ByRole,
}

/// How long recovery takes, in seconds. `None`: more than a minute.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct RecoveryTimes {
    /// Values written since the cluster was created.
    pub log_mb: u64,
    /// All processes were killed: from their restart to the first strong read.
    pub read_s: Option<f64>,
    /// The same, to the first acknowledged write.
    pub written_s: Option<f64>,
    /// The storage node was killed and its files were removed: from its restart to the first strong
    /// read.
    pub rebuilt_s: Option<f64>,
}

/// How long writes wait for an owner, in seconds.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct TakeoverTimes {
    /// Transactions that committed shortly before.
    pub recent: u64,
    /// The owner was killed: from then to the first acknowledged write. `None`: more than a minute.
    pub killed_s: Option<f64>,
    /// The owner was restarted and got its range back: the longest write meanwhile.
    pub moved_s: f64,
}

/// One part of a large load.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct LoadingRate {
    /// The keys that can be read after this part.
    pub keys: u64,
    /// The rate within this part.
    pub keys_per_s: f64,
    /// Memory of the servers.
    pub rss_mb: ByRole,
}

/// Random reads.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ReadTimes {
    /// What is read, and from where.
    pub what: &'static str,
    /// Concurrent reads.
    pub clients: usize,
    /// Reads that succeeded, per second.
    pub ops_per_s: f64,
    /// Median latency.
    pub p50_ms: f64,
    /// The 99th percentile.
    pub p99_ms: f64,
    /// What one read fetches from the disk. `None` if the system does not report it.
    pub disk_kib: Option<f64>,
    /// Reads that failed.
    pub errors: u64,
}

/// Seconds from a restart without page cache. `None`: more than a minute.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct RestartTimes {
    /// Which nodes were killed.
    pub killed: &'static str,
    /// To the first strong read.
    pub read_s: Option<f64>,
    /// To the first acknowledged write.
    pub written_s: Option<f64>,
}
