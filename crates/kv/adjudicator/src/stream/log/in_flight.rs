//! How much of the log is in flight to the journal, and how long it takes to commit.

use std::collections::VecDeque;
use std::time::Duration;

use meridian_types::Lsn;
use tokio::time::Instant;

/// Batches that are measured concurrently.
const MAX_MEASURED: usize = 1_024;

/// The records that are not committed yet.
#[derive(Default)]
pub(super) struct InFlight {
    bytes: usize,
    batches: VecDeque<Batch>,
    /// Bytes that were appended since the last batch was sent.
    unsent_bytes: usize,
    /// About the longest time that a batch took lately to commit.
    slowest_commit: Duration,
    last_commit_time: Duration,
}

/// The records that were handed to the links at one time.
#[derive(Clone, Copy)]
struct Batch {
    last: Lsn,
    sent_at: Instant,
    bytes: usize,
}

impl InFlight {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn on_append(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.unsent_bytes += bytes;
    }

    /// Everything up to `last` is handed to the links now. Returns whether that is a new batch.
    pub(super) fn on_sent(&mut self, last: Lsn, sent_at: Instant) -> bool {
        let is_new = self.unsent_bytes > 0 && self.batches.len() < MAX_MEASURED;
        if is_new {
            let bytes = std::mem::take(&mut self.unsent_bytes);
            self.batches.push_back(Batch { last, sent_at, bytes });
        }
        is_new
    }

    pub(super) fn oldest_sent_at(&self) -> Option<Instant> {
        self.batches.front().map(|batch| batch.sent_at)
    }

    pub(super) fn last_commit_time(&self) -> Duration {
        self.last_commit_time
    }

    /// Removes the committed batches. Returns about the longest time that a batch took lately.
    pub(super) fn on_committed(&mut self, committed: Lsn, now: Instant) -> Duration {
        while let Some(batch) = self.batches.front().copied()
            && batch.last <= committed
        {
            self.batches.pop_front();
            self.bytes = self.bytes.saturating_sub(batch.bytes);
            let latency = now.duration_since(batch.sent_at);
            self.slowest_commit = latency.max(self.slowest_commit * 15 / 16);
            self.last_commit_time = latency;
        }
        self.slowest_commit
    }
}
