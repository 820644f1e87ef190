//! The closed timestamps that waiting reads need, and the ranges that are read here.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_protocol::closing::ClosedMap;
use meridian_types::{RangeId, Timestamp};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// How often the node notifies the owner of a range that the range is read here.
const READ_NOTICE: Duration = Duration::from_secs(1);
/// What reads wait for. All reads of a range share one entry, so that one request to the owner
/// serves all.
#[derive(Default)]
pub(crate) struct WantedClosedTimestamps {
    wanted: Mutex<BTreeMap<RangeId, WantedClosedTs>>,
    /// When the owner of each recently read range was last notified.
    notified: Mutex<BTreeMap<RangeId, Instant>>,
    /// Ranges whose owners must be notified, with the timestamp of the read.
    to_notify: Mutex<BTreeMap<RangeId, Timestamp>>,
    /// Why the last request to close a range failed.
    failures: Mutex<BTreeMap<RangeId, String>>,
    pub changed: Notify,
}

/// A timestamp through which a range should be closed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WantedClosedTs {
    /// The highest timestamp that a read waits for.
    pub at: Timestamp,
    /// The latest deadline of the waiting reads.
    pub until: Instant,
}

impl WantedClosedTimestamps {
    /// A read waits until `until` for the range to be closed through `at`.
    pub fn add(&self, range: RangeId, at: Timestamp, until: Instant) {
        let mut wants = self.wanted.lock();
        let want = wants.entry(range).or_insert(WantedClosedTs { at, until });
        let is_news = want.at <= at;
        want.at = want.at.max(at);
        want.until = want.until.max(until);
        drop(wants);
        if is_news {
            self.changed.notify_one();
        }
    }

    /// Records the result of a request to the owner of the range: why it failed, or `None`.
    pub fn note_failure(&self, range: RangeId, why: Option<String>) {
        let mut failures = self.failures.lock();
        match why {
            Some(why) => drop(failures.insert(range, why)),
            None => drop(failures.remove(&range)),
        }
    }

    /// Why the range is not closed, if known, for the error of a read that timed out.
    pub fn failure(&self, range: RangeId) -> String {
        let failures = self.failures.lock();
        failures
            .get(&range)
            .map(|why| format!(": {why}"))
            .unwrap_or_default()
    }

    /// Records reads of these ranges.
    pub fn note_read<'a>(&self, ranges: impl IntoIterator<Item = &'a RangeId>, at: Timestamp) {
        let now = Instant::now();
        let mut notified = self.notified.lock();
        let is_due = |range: &&RangeId| notified.get(range).is_none_or(|last| now - *last >= READ_NOTICE);
        let due: Vec<RangeId> = ranges.into_iter().filter(is_due).copied().collect();
        if due.is_empty() {
            return;
        }
        // Drop ranges that are no longer read.
        notified.retain(|_, last| now - *last < READ_NOTICE);
        notified.extend(due.iter().map(|range| (*range, now)));
        drop(notified);
        self.to_notify
            .lock()
            .extend(due.into_iter().map(|range| (range, at)));
        self.changed.notify_one();
    }

    /// Takes the ranges whose owners must be notified.
    pub fn take_read(&self) -> BTreeMap<RangeId, Timestamp> {
        std::mem::take(&mut *self.to_notify.lock())
    }

    /// The closed timestamps that reads still wait for. Drops those that have arrived or expired.
    pub fn open(&self, closed: &ClosedMap) -> BTreeMap<RangeId, WantedClosedTs> {
        let now = Instant::now();
        let mut wants = self.wanted.lock();
        wants.retain(|range, want| want.at > closed.closed(*range) && want.until > now);
        wants.clone()
    }
}
