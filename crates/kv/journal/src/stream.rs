//! One stream at this node: the pure [`ReplicaLog`], and the location of its entries.
//!
//! Decisions take effect here immediately, before they are written. If the disk is full, [`Undo`]
//! reverts the newest ones.
//!
//! Invariants: the index has one slot per entry of the log. The tail holds every entry that is not
//! written yet.

mod block_queue;
mod index;
mod large;
mod replaced;
mod replicas;
mod tail;

use std::sync::Arc;

use meridian_protocol::fencing::ReplicaLog;
use meridian_protocol::takeover::RecoveredLog;
use meridian_rpc::internal::{Entry, LeaseRecord};
use meridian_types::{Epoch, LogBase, Lsn, NodeName, Position, Timestamp};
use tokio::time::Instant;

pub use index::{Index, Slot};
pub use large::LargeEntries;
pub use replaced::ReplacedEntries;
pub use replicas::Replicas;
pub use tail::Tail;

use crate::wal::Location;

/// One stream at this node.
#[derive(Default)]
pub struct Stream {
    /// The promise, the entries and the committed lsn.
    pub log: ReplicaLog,
    /// The location of each entry.
    pub index: Index,
    /// The newest entries.
    pub tail: Tail,
    /// The ids of large entries.
    pub large: LargeEntries,
    /// The highest commit timestamp and lease end of the log, and how the log was released.
    pub summary: RecoveredLog,
    /// The epoch and matched position of the last append that was synced.
    pub persisted: (Epoch, Position),
    /// What the last accepted append said about the replicas.
    pub acked: Option<Acked>,
    /// The `Opened` or `Lease` record that was read last. That of an idle stream is asked for
    /// often, and is not in the tail.
    pub lease: Option<(Position, LeaseRecord)>,
    /// The owner that appends, or that got the promise.
    pub owner: OwnerInfo,
    /// Entries on the disk that are no longer in the log.
    pub replaced: ReplacedEntries,
    /// Durable facts other than entries.
    pub durable: DurableState,
}

/// An owner's report on its replicas.
pub struct Acked {
    /// The owner's epoch.
    pub epoch: Epoch,
    /// The end of the append with this report.
    pub appended: Lsn,
    /// The replicas.
    pub replicas: Arc<Replicas>,
    /// The persisted lsn of each.
    pub lsns: Vec<Lsn>,
    /// The highest lsn of each in this epoch. An owner reports 0 for a replaced disk, which may be
    /// an older copy of the one that acknowledged.
    pub highest: Vec<Lsn>,
}

impl Acked {
    /// The report that follows `before`. It allocates only for a new epoch or other replicas.
    pub fn after(
        before: Option<Self>,
        epoch: Epoch,
        appended: Lsn,
        replicas: Arc<Replicas>,
        lsns: Vec<Lsn>,
    ) -> Self {
        let mut highest = match before.filter(|before| before.epoch == epoch) {
            Some(before) if Arc::ptr_eq(&before.replicas, &replicas) => before.highest,
            Some(before) => replicas.lsns(&before.replicas.positions(&before.highest)),
            None => lsns.clone(),
        };
        for (highest, lsn) in highest.iter_mut().zip(&lsns) {
            *highest = Lsn::max(*highest, *lsn);
        }
        Self {
            epoch,
            appended,
            replicas,
            lsns,
            highest,
        }
    }
}

/// The synced facts about a stream, other than its entries. A base file may contain only these.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DurableState {
    /// The highest promise, and the owner that got it, if known.
    pub promise: (Epoch, Option<NodeName>),
    /// Whether the stream was rebuilt on this disk.
    pub is_rebuilt: bool,
}

impl DurableState {
    /// Records a durable promise.
    pub fn on_promise(&mut self, epoch: Epoch, owner: Option<NodeName>) {
        if epoch > self.promise.0 {
            self.promise = (epoch, owner);
        }
    }
}

/// What this node knows of the owner of the promised epoch.
#[derive(Clone, Debug, Default)]
pub struct OwnerInfo {
    /// Its name, if known.
    pub name: Option<NodeName>,
    /// The connection that appends in the promised epoch, if any.
    pub connection: Option<u64>,
    /// The owner has fenced but not appended yet: any append stream with its name counts as its
    /// own.
    pub has_just_fenced: bool,
    /// The time of its last message on a closed connection, or of its fence.
    pub last_heard: Option<Instant>,
}

/// Reverts one append or fence.
pub struct Undo {
    log: ReplicaLog,
    summary: RecoveredLog,
    owner: OwnerInfo,
    replaced: ReplacedEntries,
    last: Lsn,
    /// The slots after `last` that a cut removed.
    removed: Vec<Slot>,
    /// The previous index, if the log was restarted at a base.
    replaced_index: Option<Index>,
}

impl Stream {
    /// A stream without entries.
    pub fn new(log: ReplicaLog) -> Self {
        Self {
            log,
            ..Self::default()
        }
    }

    /// Saves the state before an append or a fence.
    pub fn before(&self) -> Undo {
        Undo {
            log: self.log.clone(),
            summary: self.summary,
            owner: self.owner.clone(),
            replaced: self.replaced.clone(),
            last: self.index.last(),
            removed: Vec::new(),
            replaced_index: None,
        }
    }

    /// Removes the entries after `lsn`, which will be replaced.
    pub fn cut_after(&mut self, lsn: Lsn, undo: &mut Undo) {
        undo.removed = self.index.cut_after(lsn);
        undo.last = self.index.last();
        let before = self.index.get(lsn).map(|slot| slot.location);
        let removed = undo.removed.iter().map(|slot| slot.location);
        self.replaced.on_cut(lsn.next(), removed, before);
        self.tail.cut_after(lsn);
        self.summary = self.index.summarise();
    }

    /// Restarts the log after `base`, as [`Self::log`] did already, and forgets all entries.
    pub fn begin(&mut self, base: LogBase, undo: &mut Undo) {
        undo.replaced_index = Some(std::mem::replace(&mut self.index, Index::after(base)));
        self.replaced.on_restart(u32::MAX);
        self.tail.clear();
        self.summary = index::of_base(&base);
    }

    /// Adds an entry that the log accepted and that is not written yet.
    pub fn push(&mut self, entry: &Entry) {
        self.note(entry, Location::default());
        self.tail.push(entry.clone());
    }

    /// Records the location of a synced entry. Later decisions may have cut the entry and even
    /// restored it; their `undos` hold the slots that they removed.
    pub fn place<'a>(
        &mut self,
        entry: Position,
        location: Location,
        undos: impl Iterator<Item = &'a mut Undo>,
    ) {
        if self.log.epoch_at(entry.lsn) == Some(entry.epoch) {
            self.index.place(entry.lsn, location);
        }
        for undo in undos {
            if undo.log.epoch_at(entry.lsn) == Some(entry.epoch) {
                undo.place(entry.lsn, location);
            }
        }
    }

    /// Reverts a decision. Call it for the newest decision first. Knowledge about earlier entries
    /// stays.
    pub fn undo(&mut self, undo: Undo) {
        let committed = self.log.committed();
        self.log = undo.log;
        match undo.replaced_index {
            // What was committed in the restarted log says nothing about this one.
            Some(index) => self.index = index,
            None => {
                self.index.cut_after(undo.last);
                self.log.on_recovered_committed(committed);
            }
        }
        for slot in undo.removed {
            self.index.push(slot);
        }
        // The log may have been trimmed since.
        self.log.on_recovered_committed(self.index.base().position.lsn);
        self.log.trim(self.index.base().position.lsn);
        self.replaced = undo.replaced;
        let (epoch, matched) = self.persisted;
        self.log.on_persisted(epoch, matched);
        self.summary = undo.summary;
        self.owner = undo.owner;
        // The remaining entries are written and can be read back.
        self.tail.clear();
    }

    /// Adds an entry found in the write-ahead log. Fails if the log is not what was written.
    pub fn recover(&mut self, entry: &Entry, location: Location) -> Result<(), String> {
        let position = Position::new(entry.epoch, entry.lsn);
        let before = self.log.last();
        if position.lsn < self.log.base().lsn {
            return Ok(());
        }
        if position.lsn <= before.lsn && self.log.epoch_at(position.lsn) == Some(position.epoch) {
            return Ok(());
        }
        self.log
            .on_recovered_entry(position)
            .map_err(|gap| gap.to_string())?;
        if position.lsn <= before.lsn {
            let mut undo = self.before();
            self.cut_after(Lsn(position.lsn.0 - 1), &mut undo);
        }
        self.note(entry, location);
        Ok(())
    }

    /// Restarts the log at a base found in the base file, or in the write-ahead log after an
    /// owner's append.
    pub fn recover_base(&mut self, base: LogBase, location: Location) {
        self.log.on_recovered_base(base.position);
        let mut undo = self.before();
        self.begin(base, &mut undo);
        self.replaced = ReplacedEntries::default();
        if !location.is_in_base() {
            self.replaced.on_restart(location.segment);
        }
    }

    /// Records the location of the record that restarted the log at `base`. The log may have been
    /// restarted again since.
    pub fn on_base_durable<'a>(
        &mut self,
        base: Position,
        location: Location,
        undos: impl Iterator<Item = &'a mut Undo>,
    ) {
        if self.index.base().position == base {
            self.replaced.on_restart_durable(location.segment);
        }
        for undo in undos.filter(|undo| undo.log.base() == base) {
            undo.replaced.on_restart_durable(location.segment);
        }
    }

    /// Switches to the durable base file that replaces the segments up to `last`. The log then
    /// begins at `base`, if that is later than before. The entries in `moved` have new locations.
    pub fn trim<'a>(
        &mut self,
        base: LogBase,
        last: u32,
        moved: &[MovedEntry],
        undos: impl Iterator<Item = &'a mut Undo>,
    ) {
        let mut undos: Vec<&mut Undo> = undos.collect();
        for moved in moved {
            if self
                .index
                .get(moved.lsn)
                .is_some_and(|slot| slot.location == moved.from)
            {
                self.index.place(moved.lsn, moved.to);
            }
            for undo in &mut undos {
                undo.on_moved(moved);
            }
        }
        self.log.on_recovered_committed(base.position.lsn);
        self.log.trim(base.position.lsn);
        self.index.trim(base);
        self.large.trim(base.position.lsn);
        for undo in undos {
            if let Some(index) = &mut undo.replaced_index {
                index.trim(base);
            }
            undo.replaced.on_trimmed(last);
        }
        self.replaced.on_trimmed(last);
    }

    /// Evicts the oldest written entries from memory until `limit_bytes` are left.
    pub fn shrink_tail(&mut self, limit_bytes: usize) {
        let index = &self.index;
        let is_written = |lsn| index.get(lsn).is_some_and(|slot| slot.location.is_placed());
        self.tail.shrink(limit_bytes, is_written);
    }

    fn note(&mut self, entry: &Entry, location: Location) {
        let slot = Slot {
            location,
            timestamp: Timestamp(entry.timestamp),
            kind: entry.kind(),
        };
        self.index.push(slot);
        index::fold(&mut self.summary, Lsn(entry.lsn), &slot);
    }

    /// The base after which the log begins, if it was trimmed.
    pub fn base(&self) -> Option<LogBase> {
        Some(self.index.base()).filter(|base| base.position != Position::START)
    }

    /// For R18: the floor of the `RELEASED` entry, if that is the last entry.
    pub fn released_floor(&self) -> u64 {
        self.summary.released.map_or(0, |floor| floor.0)
    }
}

impl Undo {
    /// Whether reverting the decision restores entries.
    pub fn has_removed(&self) -> bool {
        !self.removed.is_empty() || self.replaced_index.is_some()
    }

    fn slot(&mut self, lsn: Lsn) -> Option<&mut Slot> {
        if let Some(index) = &mut self.replaced_index
            && lsn <= index.last()
        {
            return index.get_mut(lsn);
        }
        let index = lsn.0.checked_sub(self.last.0)?.checked_sub(1)?;
        self.removed.get_mut(usize::try_from(index).ok()?)
    }

    fn place(&mut self, lsn: Lsn, location: Location) {
        match &mut self.replaced_index {
            Some(index) if lsn <= index.last() => index.place(lsn, location),
            _ => {
                if let Some(slot) = self.slot(lsn) {
                    slot.location = location;
                }
            }
        }
    }

    fn on_moved(&mut self, moved: &MovedEntry) {
        if self
            .slot(moved.lsn)
            .is_some_and(|slot| slot.location == moved.from)
        {
            self.place(moved.lsn, moved.to);
        }
    }
}

/// An entry that was copied to a new base file.
#[derive(Clone, Copy, Debug)]
pub struct MovedEntry {
    /// The entry.
    pub lsn: Lsn,
    /// Its old location.
    pub from: Location,
    /// Its new location.
    pub to: Location,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unwritten_entry_stays_in_memory() {
        let mut stream = Stream::new(ReplicaLog::new());
        for lsn in 1..=3 {
            stream.log.on_append(
                Epoch(1),
                Position::new(lsn.min(2) - 1, lsn - 1),
                &[Position::new(1, lsn)],
                None,
            );
            let entry = Entry {
                epoch: 1,
                lsn,
                ..Entry::default()
            };
            stream.push(&entry);
        }
        let location = Location {
            segment: 1,
            len: 10,
            ..Location::default()
        };
        stream.place(Position::new(1, 1), location, std::iter::empty());
        stream.place(Position::new(1, 3), location, std::iter::empty());
        stream.shrink_tail(0);
        let held: Vec<bool> = (1..=3).map(|lsn| stream.tail.get(Lsn(lsn)).is_some()).collect();
        assert_eq!(held, [false, true, true]);
        assert_eq!(stream.index.bytes(), 20);
    }
}
