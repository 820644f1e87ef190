//! The counters and timers of the query processor.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use meridian_metrics::{Counters, Histogram, names};
use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_rpc::figure;

use crate::latencies::Buckets;
use crate::txn::Ending;

/// Counters since the process started, which the status shows, and metrics.
#[derive(Debug)]
pub(crate) struct Figures {
    pub(crate) begun: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) sessions: AtomicU64,
    pub(crate) keys_expired: AtomicU64,
    pub(crate) leases_expired: AtomicU64,
    committed: AtomicU64,
    early: AtomicU64,
    conflicts: AtomicU64,
    unknown: AtomicU64,
    failed: AtomicU64,
    /// From sending a commit until it has succeeded, with the commit wait (R3).
    pub(crate) commit_latencies: Buckets,
    aborts: Counters,
    retries: Counters,
    errors: Counters,
    operations: Vec<Histogram>,
    /// From sending a commit until its result is known.
    pub(crate) attempts: Histogram,
    /// The commit wait (R3).
    pub(crate) commit_wait: Histogram,
    /// How long a session's task works at a time.
    pub(crate) busy: Histogram,
}

impl Default for Figures {
    fn default() -> Self {
        let operations = names::OPERATIONS.iter();
        Self {
            begun: AtomicU64::default(),
            refused: AtomicU64::default(),
            sessions: AtomicU64::default(),
            keys_expired: AtomicU64::default(),
            leases_expired: AtomicU64::default(),
            committed: AtomicU64::default(),
            early: AtomicU64::default(),
            conflicts: AtomicU64::default(),
            unknown: AtomicU64::default(),
            failed: AtomicU64::default(),
            commit_latencies: Buckets::default(),
            aborts: Counters::new(&names::QUERY_ABORTS, &[], &KvError::REASONS),
            retries: Counters::new(&names::QUERY_RETRIES, &[], names::RETRIES),
            errors: Counters::new(&names::QUERY_ERRORS, &[], &KvError::REASONS),
            operations: operations
                .map(|operation| names::QUERY_OPERATION.histogram(&[operation]))
                .collect(),
            attempts: names::QUERY_ATTEMPTS.histogram(&[]),
            commit_wait: names::QUERY_WAIT.histogram(&[]),
            busy: names::QUERY_BUSY.histogram(&[]),
        }
    }
}

/// A timed operation of a session. Its number is its index in [`names::OPERATIONS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Get,
    BatchGet,
    DeleteRange,
    ScanPage,
    Commit,
    Execute,
    Outcome,
    Atomic,
    Expire,
    Lease,
}

impl Figures {
    /// Counts the result of a commit.
    pub(crate) fn count(&self, ending: &Ending, took: Duration) {
        let counter = match ending {
            Ok(_) => {
                self.commit_latencies.record(took);
                &self.committed
            }
            Err(KvError::Conflict { .. }) => &self.conflicts,
            Err(KvError::OutcomeUnknown { .. }) => &self.unknown,
            Err(_) => &self.failed,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        if let Err(error) = ending {
            self.aborts.count(error.reason());
        }
    }

    /// Counts a commit that a journal node reported before its owner did.
    pub(crate) fn count_early_commit(&self) {
        self.early.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a retry of a commit. `why`: one of [`names::RETRIES`].
    pub(crate) fn count_retry(&self, why: &'static str) {
        self.retries.count(why);
    }

    /// Records the duration of a session's operation.
    pub(crate) fn time(&self, operation: Operation, took: Duration) {
        if let Some(histogram) = self.operations.get(operation as usize) {
            histogram.record(took);
        }
    }

    /// Counts the answer to a session's operation if it is an error.
    pub(crate) fn count_answer<T>(&self, answer: &KvResult<T>) {
        if let Err(error) = answer {
            self.errors.count(error.reason());
        }
    }

    /// The counters that the status shows, by name.
    pub(crate) fn by_name(&self) -> HashMap<String, u64> {
        [
            (figure::TRANSACTIONS_BEGUN, &self.begun),
            (figure::REFUSED_OVERLOADED, &self.refused),
            (figure::SESSIONS, &self.sessions),
            (figure::KEYS_EXPIRED, &self.keys_expired),
            (figure::LEASES_EXPIRED, &self.leases_expired),
            (figure::COMMITS, &self.committed),
            (figure::COMMITS_TOLD_BY_JOURNAL, &self.early),
            (figure::CONFLICTS, &self.conflicts),
            (figure::COMMITS_UNKNOWN, &self.unknown),
            (figure::COMMITS_FAILED, &self.failed),
        ]
        .into_iter()
        .map(|(name, counter)| (name.to_owned(), counter.load(Ordering::Relaxed)))
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timed_operations_match_their_metric_names() {
        for (operation, name) in [
            (Operation::Get, "get"),
            (Operation::BatchGet, "batch_get"),
            (Operation::DeleteRange, "delete_range"),
            (Operation::ScanPage, "scan_page"),
            (Operation::Commit, "commit"),
            (Operation::Execute, "execute"),
            (Operation::Outcome, "outcome"),
            (Operation::Atomic, "atomic"),
            (Operation::Expire, "expire"),
            (Operation::Lease, "lease"),
        ] {
            assert_eq!(names::OPERATIONS.get(operation as usize), Some(&name));
        }
    }
}
