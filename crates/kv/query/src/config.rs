//! The configuration of a query processor.

use std::time::Duration;

use meridian_types::{NodeName, Timestamp, limits, millis};
use serde::Deserialize;

/// The configuration of a query processor. The defaults fit a small machine.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Most open transactions. Further ones are refused with OVERLOADED. A SQL transaction usually
    /// counts only once it commits writes, or a read of it is large or has to wait.
    pub max_open_transactions: usize,
    /// Most bytes that all open transactions may hold together: buffered writes, savepoints, open
    /// scans.
    pub max_buffered_bytes: usize,
    /// Most operations in progress over all clients. Commits do not count.
    pub max_operations: usize,
    /// Most open sessions.
    pub max_sessions: usize,
    /// Most operations of one session in progress. Further ones wait in the client or its
    /// connection.
    pub session_operations: usize,
    /// Most open transactions of one session.
    pub session_transactions: usize,
    /// Most open scans of one session.
    pub session_scans: usize,
    /// A session without an open transaction ends after this time without a request, in
    /// milliseconds.
    pub session_idle_ms: u64,
    /// A session ends when its client reads no answer for this time, in milliseconds.
    pub slow_client_ms: u64,
    /// A transaction is rolled back after this time without use, in milliseconds, unless it sets
    /// its own timeout.
    pub idle_timeout_ms: u64,
    /// A transaction is rolled back at this age, in milliseconds; at most [`limits::MAX_TXN_AGE`].
    pub max_age_ms: u64,
    /// How often idle and old transactions are looked for, in milliseconds.
    pub reap_interval_ms: u64,
    /// How many ended transactions are remembered, so that Commit is idempotent.
    pub finished_transactions: usize,
    /// Most requests that wait to be sent to one storage node or adjudicator.
    pub queue_requests: usize,
    /// Most requests in one message to a storage node or adjudicator.
    pub batch_requests: usize,
    /// Approximate limit of a message to a storage node or adjudicator, in bytes.
    pub batch_bytes: usize,
    /// How long one storage node may take before another one is asked, in milliseconds.
    pub read_attempt_ms: u64,
    /// At most this share of the reads is hedged (sent to a second storage node because the first
    /// is slow), in percent. 0: none.
    pub hedge_percent: u8,
    /// How long one adjudicator may take to answer a question about an outcome, in milliseconds.
    pub outcome_attempt_ms: u64,
    /// Whether SQL awaits owners in other regions for every lock and release. Costs round trips.
    pub await_far_owners: bool,
    /// Initial backoff before a retry, in milliseconds. It doubles with each retry and has jitter.
    pub retry_min_ms: u64,
    /// Maximum backoff before a retry, in milliseconds.
    pub retry_max_ms: u64,
    /// Approximate size of one page of a scan, in bytes.
    pub page_bytes: usize,
    /// How long open transactions may continue after shutdown begins, in milliseconds.
    pub drain_ms: u64,
    /// The retention of the storage nodes. Follows from the cluster's configuration.
    #[serde(skip)]
    pub retention: Duration,
    /// The storage nodes of the other regions, which get pins too. Follows from the cluster's
    /// configuration.
    #[serde(skip)]
    pub far_storage: Vec<NodeName>,
    /// The adjudicators of the other regions, until the range map lists the members. Follows from
    /// the cluster's configuration.
    #[serde(skip)]
    pub far_adjudicators: Vec<NodeName>,
    /// The journal nodes that the cluster was created with, the nearest first. Follows from the
    /// cluster's configuration.
    #[serde(skip)]
    pub journals: Vec<NodeName>,
    /// The moment that the cluster was restored to, or zero. Its journal has nothing before that.
    #[serde(skip)]
    pub restored_at: Timestamp,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            max_open_transactions: 50_000,
            max_buffered_bytes: 512 << 20,
            max_operations: 8_192,
            max_sessions: 10_000,
            session_operations: 256,
            session_transactions: 1_024,
            session_scans: 256,
            session_idle_ms: 600_000,
            slow_client_ms: 30_000,
            idle_timeout_ms: millis(limits::DEFAULT_TXN_IDLE),
            max_age_ms: millis(limits::MAX_TXN_AGE),
            reap_interval_ms: 500,
            finished_transactions: 20_000,
            queue_requests: 1_024,
            batch_requests: 256,
            batch_bytes: 1 << 20,
            read_attempt_ms: 2_000,
            hedge_percent: 3,
            outcome_attempt_ms: 2_000,
            await_far_owners: false,
            retry_min_ms: 5,
            retry_max_ms: 500,
            page_bytes: limits::SCAN_PAGE_BYTES,
            drain_ms: 3_000,
            retention: limits::DEFAULT_RETENTION,
            far_storage: Vec::new(),
            far_adjudicators: Vec::new(),
            journals: Vec::new(),
            restored_at: Timestamp::ZERO,
        }
    }
}

impl Config {
    /// The age at which transactions are rolled back. Capped because storage nodes drop versions
    /// that only an older transaction would need.
    pub(crate) fn max_age(&self) -> Duration {
        Duration::from_millis(self.max_age_ms).min(limits::MAX_TXN_AGE)
    }

    /// The age at which clients should pin a snapshot, in milliseconds. The rest of the retention
    /// is their time to succeed.
    pub(crate) fn pin_after_ms(&self) -> u64 {
        millis(self.retention.min(limits::DEFAULT_RETENTION) / 6).max(1)
    }

    /// The idle timeout of a transaction whose client asks for `asked_ms` (0: the default).
    pub(crate) fn idle_timeout(&self, asked_ms: u64) -> Duration {
        let ms = if asked_ms == 0 {
            self.idle_timeout_ms
        } else {
            asked_ms
        };
        Duration::from_millis(ms).min(self.max_age())
    }
}
