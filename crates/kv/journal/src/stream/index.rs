//! The location, timestamp and kind of each entry of a stream.

use meridian_protocol::takeover::RecoveredLog;
use meridian_rpc::internal::entry::Kind;
use meridian_types::limits::OUTCOME_RETENTION;
use meridian_types::{LogBase, Lsn, Timestamp};

use super::block_queue::BlockQueue;
use crate::wal::Location;

/// One entry.
#[derive(Clone, Copy, Debug)]
pub struct Slot {
    /// Its location, if it is written.
    pub location: Location,
    /// Its timestamp.
    pub timestamp: Timestamp,
    /// Its kind.
    pub kind: Kind,
}

/// All entries of a stream after its base.
///
/// Invariant: a written entry is never in an earlier segment than the one before it.
#[derive(Default)]
pub struct Index {
    base: LogBase,
    slots: BlockQueue<Slot>,
    bytes: u64,
    /// The first `Sealed` record.
    sealed: Option<Lsn>,
}

impl Index {
    /// An index that begins after `base`.
    pub fn after(base: LogBase) -> Self {
        Self {
            base,
            ..Self::default()
        }
    }

    /// The base after which the index begins.
    pub fn base(&self) -> LogBase {
        self.base
    }

    /// The lsn of the last entry, or of the base if there is none.
    pub fn last(&self) -> Lsn {
        Lsn(self.base.position.lsn.0 + self.slots.len() as u64)
    }

    /// The entry at `lsn`.
    pub fn get(&self, lsn: Lsn) -> Option<&Slot> {
        self.slots.get(self.offset_of(lsn)?)
    }

    /// The entry at `lsn`, for changes.
    pub fn get_mut(&mut self, lsn: Lsn) -> Option<&mut Slot> {
        self.slots.get_mut(self.offset_of(lsn)?)
    }

    /// The entries from `lsn`, in order.
    pub fn from(&self, lsn: Lsn) -> impl DoubleEndedIterator<Item = (Lsn, &Slot)> {
        let first = self.base.position.lsn.0 + 1;
        let skip = usize::try_from(lsn.0.saturating_sub(first)).unwrap_or(usize::MAX);
        let skip = skip.min(self.slots.len());
        let number = move |(offset, slot)| (Lsn(first + (skip + offset) as u64), slot);
        self.slots.range(skip..self.slots.len()).enumerate().map(number)
    }

    /// The first `Sealed` record.
    pub fn sealed(&self) -> Option<Lsn> {
        self.sealed
    }

    /// The newest `Opened` or `Lease` record up to `last`.
    pub fn newest_lease(&self, last: Lsn) -> Option<Lsn> {
        self.newest(last, |kind| matches!(kind, Kind::Lease | Kind::Opened))
    }

    /// The newest `Map` record up to `last`.
    pub fn newest_map(&self, last: Lsn) -> Option<Lsn> {
        self.newest(last, |kind| kind == Kind::Map)
    }

    fn newest(&self, last: Lsn, is_wanted: impl Fn(Kind) -> bool) -> Option<Lsn> {
        let mut newest_first = self.from(Lsn(0)).rev().skip_while(|(lsn, _)| *lsn > last);
        let found = newest_first.find(|(_, slot)| is_wanted(slot.kind));
        found.map(|(lsn, _)| lsn)
    }

    /// The last entry in the segments up to `last`, or the lsn of the base if there is none.
    pub fn last_up_to(&self, last: u32) -> Lsn {
        let count = self.slots.partition_point(|slot| slot.location.is_up_to(last));
        Lsn(self.base.position.lsn.0 + count as u64)
    }

    /// The summary of the entries up to `lsn`, for a base there. `None` if the index does not reach
    /// that far.
    pub fn summary_at(&self, lsn: Lsn) -> Option<RecoveredLog> {
        if lsn < self.base.position.lsn || lsn > self.last() {
            return None;
        }
        let mut summary = of_base(&self.base);
        for (at, slot) in self.from(Lsn(0)).take_while(|(at, _)| *at <= lsn) {
            fold(&mut summary, at, slot);
        }
        Some(summary)
    }

    /// Removes the entries up to `base`. Does nothing if `base` is not after the current one.
    pub fn trim(&mut self, base: LogBase) {
        let Some(offset) = self.offset_of(base.position.lsn) else {
            return;
        };
        for slot in self.slots.range(0..offset + 1) {
            self.bytes -= u64::from(slot.location.len);
        }
        self.slots.remove_front(offset + 1);
        self.base = base;
        if self.sealed.is_some_and(|sealed| sealed <= base.position.lsn) {
            self.sealed = None;
        }
    }

    /// The size of the written records in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Sets the location of the entry at `lsn`.
    pub fn place(&mut self, lsn: Lsn, location: Location) {
        let Some(slot) = self.get_mut(lsn) else { return };
        let before = std::mem::replace(&mut slot.location, location);
        self.bytes -= u64::from(before.len);
        self.bytes += u64::from(location.len);
    }

    /// Adds the next entry.
    pub fn push(&mut self, slot: Slot) {
        self.bytes += u64::from(slot.location.len);
        self.slots.push_back(slot);
        if slot.kind == Kind::Sealed && self.sealed.is_none() {
            self.sealed = Some(self.last());
        }
    }

    /// Removes every entry after `lsn`, and returns them.
    pub fn cut_after(&mut self, lsn: Lsn) -> Vec<Slot> {
        let keep = lsn.0.saturating_sub(self.base.position.lsn.0);
        let keep = usize::try_from(keep).unwrap_or(usize::MAX).min(self.slots.len());
        let removed: Vec<Slot> = self.slots.range(keep..self.slots.len()).copied().collect();
        self.slots.truncate(keep);
        self.bytes -= removed
            .iter()
            .map(|slot| u64::from(slot.location.len))
            .sum::<u64>();
        if self.sealed.is_some_and(|sealed| sealed > lsn) {
            self.sealed = None;
        }
        removed
    }

    /// The summary of the whole log, for R18. Scans all entries, so it is only used after a cut,
    /// which is rare.
    pub fn summarise(&self) -> RecoveredLog {
        self.summary_at(self.last()).unwrap_or_default()
    }

    /// The lsn after the last commit with a timestamp below `from`. Every entry that was appended
    /// when the commits had reached `from` is there or later, because commit timestamps rise with
    /// the lsn (I3).
    pub fn first_from(&self, from: Timestamp) -> Lsn {
        let (mut low, mut high) = (0, self.slots.len());
        // All entries before `low` are before `from`, and none from `high` on is.
        while low < high {
            let middle = low + (high - low) / 2;
            let mut commits = self.slots.range(middle..high).enumerate();
            match commits.find(|(_, slot)| slot.kind == Kind::Commit) {
                Some((skip, slot)) if slot.timestamp < from => low = middle + skip + 1,
                _ => high = middle,
            }
        }
        Lsn(self.base.position.lsn.0 + low as u64 + 1)
    }

    /// The timestamps of the last commit before the entry at `lsn`, and of the next one up to
    /// `last`.
    pub fn commits_around(&self, lsn: Lsn, last: Lsn) -> Option<(Timestamp, Timestamp)> {
        let commit = |slot: &Slot| (slot.kind == Kind::Commit).then_some(slot.timestamp);
        let before = self.slots.range(0..self.offset_of(lsn)?).rev().find_map(commit);
        let mut later = self.from(lsn).take_while(|(at, _)| *at <= last);
        Some((
            before.unwrap_or(self.base.last_commit),
            later.find_map(|(_, slot)| commit(slot))?,
        ))
    }

    /// The last lease that ended before `horizon`, between `commit` and the next commit, and not
    /// after `last`. A range that is read but never written appends nothing but leases.
    pub fn last_old_lease(&self, commit: Lsn, last: Lsn, mut horizon: Timestamp) -> Option<Lsn> {
        let after_bar = horizon.saturating_sub(OUTCOME_RETENTION);
        let mut found = None;
        for (lsn, slot) in self.from(commit.next()).take_while(|(lsn, _)| *lsn <= last) {
            match slot.kind {
                Kind::Lease if slot.timestamp < horizon => found = Some(lsn),
                // A bar has no timestamp. It goes once a later lease shows that it has expired.
                Kind::Barred => horizon = after_bar,
                Kind::Opened | Kind::Released => {}
                _ => break,
            }
        }
        found
    }

    fn offset_of(&self, lsn: Lsn) -> Option<usize> {
        let offset = lsn.0.checked_sub(self.base.position.lsn.0)?.checked_sub(1)?;
        usize::try_from(offset).ok()
    }
}

/// The summary of a log of which only the base is left.
pub fn of_base(base: &LogBase) -> RecoveredLog {
    RecoveredLog {
        lease_end: base.lease_end,
        last_commit: base.last_commit,
        released: None,
        last: base.position.lsn,
    }
}

/// Adds one entry to a summary.
pub fn fold(summary: &mut RecoveredLog, lsn: Lsn, slot: &Slot) {
    match slot.kind {
        Kind::Commit => summary.on_commit(lsn, slot.timestamp),
        Kind::Lease | Kind::Opened => summary.on_lease(lsn, slot.timestamp),
        Kind::Released | Kind::Sealed => summary.on_released(lsn, slot.timestamp),
        Kind::Barred | Kind::Map | Kind::Unspecified => summary.on_other(lsn),
    }
}
