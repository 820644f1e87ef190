//! How much of the log is in flight to the journal, and how long it takes to commit.

use std::collections::VecDeque;
use std::time::Duration;

use meridian_types::Lsn;
use tokio::time::Instant;

/// Batches that are measured concurrently.
const MAX_MEASURED: usize = 1_024;
/// With no more uncommitted records than this, none is deferred: few clients never wait.
const FEW_RECORDS: u64 = 8;
/// A batch of so many records, or bytes, is worth an append of its own.
const FULL_RECORDS: u64 = 24;
const FULL_BYTES: usize = 32 << 10;
/// A commit that takes more than this many times the fastest has waited for more than the sync
/// before its own.
const CONGESTION_FACTOR: u32 = 2;

/// The records that are not committed yet.
#[derive(Default)]
pub(super) struct InFlight {
    bytes: usize,
    batches: VecDeque<Batch>,
    /// Bytes that were appended since the last batch was sent.
    unsent_bytes: usize,
    /// About the longest time that a batch took lately to commit.
    slowest_commit: Duration,
    fastest_commit: Option<Duration>,
    last_commit_time: Duration,
    /// More was committed since the links were last served.
    has_new_commit: bool,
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

    /// The last record that was sent, if those after it, up to `last`, should wait for the next
    /// commit. They then share the append that announces it.
    pub(super) fn defers_after(&self, committed: Lsn, last: Lsn) -> Option<Lsn> {
        let sent = self.batches.back()?.last;
        let is_congested = last.0.saturating_sub(committed.0) > FEW_RECORDS
            && self.last_commit_time > self.fastest_commit? * CONGESTION_FACTOR;
        let is_small = last.0.saturating_sub(sent.0) < FULL_RECORDS && self.unsent_bytes < FULL_BYTES;
        // If every commit released a batch, small batches would never merge.
        let is_busy = sent.0.saturating_sub(committed.0) >= FULL_RECORDS;
        (is_congested && is_small && (is_busy || !self.has_new_commit)).then_some(sent)
    }

    pub(super) fn has_new_commit(&self) -> bool {
        self.has_new_commit
    }

    /// Everything up to `last` is handed to the links now. Returns whether that is a new batch.
    pub(super) fn on_sent(&mut self, last: Lsn, sent_at: Instant) -> bool {
        self.has_new_commit = false;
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
        self.has_new_commit = true;
        while let Some(batch) = self.batches.front().copied()
            && batch.last <= committed
        {
            self.batches.pop_front();
            self.bytes = self.bytes.saturating_sub(batch.bytes);
            let latency = now.duration_since(batch.sent_at);
            self.slowest_commit = latency.max(self.slowest_commit * 15 / 16);
            self.fastest_commit = Some(self.fastest_commit.map_or(latency, |before| before.min(latency)));
            self.last_commit_time = latency;
        }
        self.slowest_commit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Record 1 took a millisecond to commit and record 2 `last_ms`. Records 3 and 4 are in flight.
    fn after_commit_of(last_ms: u64) -> InFlight {
        let (mut in_flight, at) = (InFlight::default(), Instant::now());
        for (lsn, took) in [(1, Some(1)), (2, Some(last_ms)), (3, None), (4, None)] {
            in_flight.on_append(100);
            in_flight.on_sent(Lsn(lsn), at);
            if let Some(took) = took {
                in_flight.on_committed(Lsn(lsn), at + Duration::from_millis(took));
            }
        }
        in_flight
    }

    #[test]
    fn only_small_batches_of_many_clients_wait_for_a_congested_journal() {
        assert_eq!(after_commit_of(2).defers_after(Lsn(2), Lsn(20)), None);
        let mut in_flight = after_commit_of(5);
        assert_eq!(in_flight.defers_after(Lsn(2), Lsn(20)), Some(Lsn(4)));
        assert_eq!(in_flight.defers_after(Lsn(2), Lsn(2 + FEW_RECORDS)), None);
        assert_eq!(in_flight.defers_after(Lsn(2), Lsn(4 + FULL_RECORDS)), None);
        in_flight.on_append(FULL_BYTES);
        assert_eq!(in_flight.defers_after(Lsn(2), Lsn(20)), None);
    }

    #[test]
    fn the_wait_lasts_while_a_full_batch_is_in_flight() {
        let (mut in_flight, at) = (after_commit_of(5), Instant::now());
        in_flight.on_append(100);
        in_flight.on_sent(Lsn(40), at);
        in_flight.on_committed(Lsn(4), at + Duration::from_millis(5));
        assert_eq!(in_flight.defers_after(Lsn(4), Lsn(50)), Some(Lsn(40)));
        in_flight.on_committed(Lsn(40), at + Duration::from_millis(5));
        assert_eq!(in_flight.defers_after(Lsn(40), Lsn(50)), None);
    }

    #[test]
    fn the_next_commit_ends_the_wait() {
        let mut in_flight = after_commit_of(5);
        in_flight.on_committed(Lsn(3), Instant::now() + Duration::from_millis(5));
        assert_eq!(in_flight.defers_after(Lsn(3), Lsn(20)), None);
    }
}
