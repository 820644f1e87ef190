//! One stream at one journal node: which fences and appends it accepts.
//!
//! ```text
//! Fence ──> on_fence ──> persist the promise ──sync──> answer (last, committed)
//! Append ─> on_append ─> write promise, cut, entries ──sync──> on_persisted, on_acked ──> reply (matched)
//! ```
//! [`ReplicaLog`] holds positions only; the caller has the bytes. A decision takes effect here
//! immediately, and the caller must write the decisions to disk in their order. It sends a reply
//! only after a sync that covers everything decided before, even if all entries of the append were
//! skipped: they may be waiting for the same sync.
//!
//! Caveat: a node that lost its disk ([`ReplicaLog::rejoining`]) does not know what it promised.

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{DiskId, Epoch, Lsn, Position};

use crate::epoch_runs::{EpochRuns, LogGap};
use crate::quorum::Voters;

/// The answer to a `Fence`. Send it after the promise is persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FenceAnswer {
    /// The last entry of the log, committed or not.
    pub last: Position,
    /// The highest lsn known to be committed.
    pub committed: Lsn,
}

/// Why a `Fence` is not answered with a promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FenceRefusal {
    /// The node has already promised this epoch or a higher one.
    #[error("epoch {promised} is promised already")]
    Promised {
        /// The promised epoch.
        promised: Epoch,
    },
    /// The node lost its disk and must not vote until it is rebuilt.
    #[error("the disk {disk} replaces a lost one and is being rebuilt")]
    Rejoining {
        /// The new disk.
        disk: DiskId,
    },
}

/// What a node does with an `Append`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AppendDecision {
    /// A higher epoch is promised.
    Refused {
        /// The promised epoch.
        promised: Epoch,
    },
    /// The log does not hold `prev`. The owner sends what is missing, after `last` or earlier.
    Mismatch {
        /// The last entry of the log.
        last: Position,
    },
    /// The node lost its disk, and this owner did not know the new one when it fenced.
    Rejoining {
        /// The new disk.
        disk: DiskId,
    },
    /// The append contradicts itself (gaps between positions, epochs that decrease or exceed the
    /// owner's), or an earlier append of the same owner. Nothing was changed.
    Malformed,
    /// The append would truncate a committed entry (I7). No correct owner sends it. Nothing was
    /// changed, and the node should find out whether it has diverged (R40).
    CutsCommitted {
        /// The last committed entry here.
        committed: Lsn,
        /// The first entry that differs.
        at: Position,
    },
    /// Write the entries, sync, call [`ReplicaLog::on_persisted`], and reply with `matched`.
    Accepted {
        /// Persist the append's epoch as the promise, together with the entries.
        persist_promise: bool,
        /// The number of first entries that the log already holds. Write the others.
        skip: usize,
        /// Entries after this lsn are replaced: remove them before writing.
        cut_to: Option<Lsn>,
        /// How far the log now equals the owner's: `prev` plus the entries, whatever follows in the
        /// log.
        matched: Position,
        /// This append completes the rebuilding of the node. Persist that together with the
        /// entries, and report it with [`ReplicaLog::on_recovered_rejoined`] after a restart.
        rejoined: bool,
    },
}

/// What a node does with the base of an append: the entry after which the owner's log begins,
/// because the earlier ones were trimmed everywhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BaseDecision {
    /// Nothing: it holds that entry, or it will refuse the append anyway.
    NotNeeded,
    /// Its log now begins there: persist that before the entries.
    Adopted,
    /// It has a different, committed entry there (I7): treat it like
    /// [`AppendDecision::CutsCommitted`].
    CutsCommitted {
        /// The last committed entry here.
        committed: Lsn,
    },
}

/// One stream at one journal node, without payloads.
///
/// Invariants: `committed <= last.lsn`; `matched.lsn <= agreed <= last.lsn`;
/// `last.epoch <= promised`; `promised` and `committed` never decrease.
#[derive(Clone, Debug, Default)]
pub struct ReplicaLog {
    log: EpochRuns,
    promised: Epoch,
    committed: Lsn,
    /// The epoch of the owner whose appends were matched last, and how far its log is known to be
    /// equal to this one and persisted here. Positions matched for another epoch do not count for
    /// this one.
    matched: Position,
    /// How far the log equals that owner's, persisted or not. That owner only adds to its log, so
    /// it never cuts this part.
    agreed: Lsn,
    /// The disk that replaces a lost one, until it holds the `Opened` record of an owner that
    /// rebuilt it.
    rejoining: Option<DiskId>,
    /// From this entry on, everything was appended while this disk was in use: 0, or the first
    /// entry of the owner that rebuilt the log.
    held_since: HeldSince,
}

/// See [`ReplicaLog::held_since`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HeldSince {
    Entry(Lsn),
    /// The write-ahead log no longer says where the log was rebuilt.
    Unknown,
}

impl Default for HeldSince {
    fn default() -> Self {
        Self::Entry(Lsn(0))
    }
}

impl ReplicaLog {
    /// The log of an unseen stream at a node that has never lost a disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// The log of a stream at a node whose disk replaces a lost one. It may lack entries and
    /// promises, so the node does not vote until an owner has rebuilt it.
    pub fn rejoining(disk: DiskId) -> Self {
        Self {
            rejoining: Some(disk),
            ..Self::default()
        }
    }

    /// The last entry, persisted or on its way to the disk.
    pub fn last(&self) -> Position {
        self.log.last()
    }

    /// The last entry that was trimmed.
    pub fn base(&self) -> Position {
        self.log.base()
    }

    /// The highest epoch promised.
    pub fn promised(&self) -> Epoch {
        self.promised
    }

    /// The highest lsn known to be committed. All entries up to it are here, and persisted.
    pub fn committed(&self) -> Lsn {
        self.committed
    }

    /// The new disk while the node is being rebuilt.
    pub fn is_rejoining(&self) -> Option<DiskId> {
        self.rejoining
    }

    /// Whether this disk has lost entries that it acknowledged. The other nodes know that it had
    /// persisted the log of the owner of `epoch` up to `lsn`. If so, it has lost promises too, and
    /// must not count before it was rebuilt under a new disk id. Most likely it is an older copy of
    /// itself.
    ///
    /// A sound disk holds that much or has promised a higher epoch: it persists an epoch as its
    /// promise before it acknowledges an append, and an owner never cuts what it has matched.
    pub fn has_lost_acknowledged(&self, epoch: Epoch, lsn: Lsn) -> bool {
        let is_known = self.rejoining.is_none() && lsn > Lsn(0) && !is_broken(Rule::ForgottenPromise);
        is_known && (self.promised < epoch || (self.promised == epoch && self.log.last().lsn < lsn))
    }

    /// Whether this disk counted in this stream when the committed entry at `lsn` was appended.
    /// Then the disk before it was already lost, and gave no promises afterwards.
    pub fn was_held_at(&self, lsn: Lsn) -> bool {
        self.rejoining.is_none() && matches!(self.held_since, HeldSince::Entry(since) if since <= lsn)
    }

    /// Notes that the stream began after this disk replaced a lost one
    /// ([`is_disk_older_than_stream`]), so that no promise in it can be lost. Persist that like the
    /// `rejoined` of an append, before any later decision. Returns whether the node was being
    /// rebuilt.
    pub fn on_disk_older_than_stream(&mut self) -> bool {
        self.rejoining.take().is_some()
    }

    /// The epoch of the entry at `lsn`; `None` if the log does not hold it.
    pub fn epoch_at(&self, lsn: Lsn) -> Option<Epoch> {
        self.log.epoch_at(lsn)
    }

    /// The position of the entry at `lsn`; `None` if the log does not hold it.
    pub fn position_at(&self, lsn: Lsn) -> Option<Position> {
        self.log.position_at(lsn)
    }

    /// The first entry of each epoch that begins after the base.
    pub fn epoch_starts(&self) -> impl Iterator<Item = Position> + '_ {
        self.log.starts()
    }

    /// The entry after which [`Self::on_base`] or [`Self::on_append`] would remove all others for
    /// this append, if it is well formed. `is_base`: `prev` is the base of the owner's log.
    pub fn would_remove_after(
        &self,
        epoch: Epoch,
        prev: Position,
        is_base: bool,
        entries: impl Iterator<Item = Position>,
    ) -> Option<Lsn> {
        let base = self.log.base().lsn;
        let last = self.log.last().lsn;
        let is_held =
            |entry: &Position| entry.lsn < base || self.log.epoch_at(entry.lsn) == Some(entry.epoch);
        if epoch < self.promised || last == base {
            return None;
        }
        if !is_held(&prev) {
            return (is_base && prev.lsn > self.committed).then_some(base);
        }
        let first = entries
            .take_while(|entry| entry.lsn <= last)
            .find(|entry| !is_held(entry))?;
        (first.lsn > self.committed).then(|| Lsn(first.lsn.0 - 1))
    }

    /// Promises a candidate to refuse every epoch below `epoch`. Persist the promise, and all
    /// entries accepted before, before answering. An equal epoch is refused too: two candidates may
    /// have chosen the same number, and a restarted owner must fence a new epoch.
    pub fn on_fence(&mut self, epoch: Epoch) -> Result<FenceAnswer, FenceRefusal> {
        if let Some(disk) = self.rejoining {
            return Err(FenceRefusal::Rejoining { disk });
        }
        if epoch <= self.promised {
            return Err(FenceRefusal::Promised {
                promised: self.promised,
            });
        }
        self.promised = epoch;
        Ok(FenceAnswer {
            last: self.log.last(),
            committed: self.committed,
        })
    }

    /// Decides on an append, given the positions of its entries. `rejoin` names the disk that the
    /// owner, before it fenced, knew to replace a lost one here. To a voter, the owner names
    /// it only if all other voters answered its `Fence`.
    pub fn on_append(
        &mut self,
        epoch: Epoch,
        prev: Position,
        entries: &[Position],
        rejoin: Option<DiskId>,
    ) -> AppendDecision {
        if let Some(disk) = self.rejoining.filter(|disk| rejoin != Some(*disk)) {
            return AppendDecision::Rejoining { disk };
        }
        if epoch < self.promised && !is_broken(Rule::StaleAppend) {
            return AppendDecision::Refused {
                promised: self.promised,
            };
        }
        if !is_well_formed(epoch, prev, entries) {
            return AppendDecision::Malformed;
        }
        // Everything up to the base is committed, and so is equal in the log of every owner that
        // may append here (I7).
        let is_trimmed = prev.lsn < self.log.base().lsn;
        let held = self.log.epoch_at(prev.lsn);
        let is_held = held == Some(prev.epoch) || (held.is_some() && is_broken(Rule::PreviousPosition));
        if !is_trimmed && !is_held {
            return AppendDecision::Mismatch {
                last: self.log.last(),
            };
        }
        let skip = self.already_held(entries);
        let new = &entries[skip..];
        let cut_to = match new.first() {
            // Only a different entry truncates the log; an empty or an old append never does.
            Some(first) if first.lsn <= self.log.last().lsn => {
                if epoch == self.matched.epoch && first.lsn <= self.agreed {
                    return AppendDecision::Malformed;
                }
                if first.lsn <= self.committed {
                    return AppendDecision::CutsCommitted {
                        committed: self.committed,
                        at: *first,
                    };
                }
                Some(Lsn(first.lsn.0 - 1))
            }
            _ => None,
        };
        self.accept(epoch, prev, entries, skip, cut_to)
    }

    /// Decides on the base of an append, which is also its `prev`: no node can send the entries
    /// before it. If this node does not hold the base, its log begins there too. The base is
    /// committed, so what the node held instead never was. Call this before [`Self::on_append`],
    /// which then finds `prev`.
    pub fn on_base(
        &mut self,
        epoch: Epoch,
        base: Position,
        entries: &[Position],
        rejoin: Option<DiskId>,
    ) -> BaseDecision {
        let is_barred = self.rejoining.is_some_and(|disk| rejoin != Some(disk));
        if is_barred || epoch < self.promised || !is_well_formed(epoch, base, entries) {
            return BaseDecision::NotNeeded;
        }
        if base.lsn < self.log.base().lsn || self.log.epoch_at(base.lsn) == Some(base.epoch) {
            return BaseDecision::NotNeeded;
        }
        if base.lsn <= self.committed {
            return BaseDecision::CutsCommitted {
                committed: self.committed,
            };
        }
        self.on_recovered_base(base);
        BaseDecision::Adopted
    }

    fn accept(
        &mut self,
        epoch: Epoch,
        prev: Position,
        entries: &[Position],
        skip: usize,
        cut_to: Option<Lsn>,
    ) -> AppendDecision {
        if let Some(lsn) = cut_to {
            self.log.cut_after(lsn);
        }
        for entry in &entries[skip..] {
            if self.log.push(*entry).is_err() {
                return AppendDecision::Malformed;
            }
        }
        let persist_promise = epoch > self.promised;
        if persist_promise {
            self.promised = epoch;
        }
        if self.matched.epoch != epoch {
            self.matched = Position { epoch, lsn: Lsn(0) };
            self.agreed = Lsn(0);
        }
        let matched = entries.last().copied().unwrap_or(prev);
        self.agreed = self.agreed.max(matched.lsn);
        // `Opened` is the first entry of the owner's epoch, so a log with any entry of that epoch
        // holds it.
        let rejoined = self.rejoining.is_some() && self.log.last().epoch == epoch;
        if rejoined {
            self.on_recovered_rejoined();
        }
        AppendDecision::Accepted {
            persist_promise,
            skip,
            cut_to,
            matched,
            rejoined,
        }
    }

    /// The number of first entries that the log holds with equal epoch and lsn.
    fn already_held(&self, entries: &[Position]) -> usize {
        let base = self.log.base().lsn;
        let held = |entry: &&Position| entry.lsn < base || self.log.epoch_at(entry.lsn) == Some(entry.epoch);
        entries.iter().take_while(held).count()
    }

    /// Notes that the entries of an accepted append of `epoch` are synced up to `matched`.
    pub fn on_persisted(&mut self, epoch: Epoch, matched: Position) {
        if epoch == self.matched.epoch && matched.lsn <= self.agreed.min(self.log.last().lsn) {
            self.matched.lsn = self.matched.lsn.max(matched.lsn);
        }
    }

    /// Takes the `acked` vector from an append of `epoch`: the persisted lsn of each replica as the
    /// owner knows it. `voters` are those of the same append. Returns the new committed lsn if it
    /// rose.
    ///
    /// `own` is this node's index in the vector, and the end of that append. Up to there, the node
    /// counts what it knows itself; later entries may have other voters.
    ///
    /// Call it after [`Self::on_persisted`] too, with the last vector, so that the node learns of a
    /// commit by its own sync. A vector of another epoch than that of the last matched appends is
    /// ignored.
    pub fn on_acked(
        &mut self,
        epoch: Epoch,
        acked: &[Lsn],
        own: (usize, Lsn),
        voters: &Voters,
    ) -> Option<Lsn> {
        if epoch != self.matched.epoch {
            return None;
        }
        let (mut own_index, appended) = own;
        if is_broken(Rule::LearnerVote) && !voters.contains(own_index) {
            own_index = voters.all().min_by_key(|voter| acked.get(*voter))?;
        }
        let matched = |voter: usize| match voter == own_index {
            true => self.matched.lsn.min(appended),
            false => acked.get(voter).copied().unwrap_or_default(),
        };
        let epoch_start = self.log.first_of(epoch)?;
        // Only entries that this node holds; it learns of the others when it has them.
        let committed = voters.committed(matched, epoch_start)?.min(self.matched.lsn);
        if committed <= self.committed {
            return None;
        }
        self.committed = committed;
        Some(committed)
    }

    /// Forgets the entries up to `lsn` (included), but none that is not known to be committed.
    pub fn trim(&mut self, lsn: Lsn) {
        self.log.trim(lsn.min(self.committed));
    }
}

/// Recovery from the write-ahead log, in the order in which it was written.
impl ReplicaLog {
    /// Everything up to `base` was trimmed and is committed. This replaces what was recovered
    /// before.
    pub fn on_recovered_base(&mut self, base: Position) {
        self.log = EpochRuns::after(base);
        self.committed = base.lsn;
    }

    /// Adds an entry. If it is not after the last one, it stands for the cut that came before it;
    /// an equal one is the same entry, written twice. An error means that the file is damaged.
    pub fn on_recovered_entry(&mut self, entry: Position) -> Result<(), LogGap> {
        if entry.lsn <= self.log.last().lsn {
            if self.log.epoch_at(entry.lsn) == Some(entry.epoch) {
                return Ok(());
            }
            if entry.lsn <= self.committed {
                return Err(LogGap {
                    entry,
                    last: self.log.last(),
                });
            }
            self.log.cut_after(Lsn(entry.lsn.0.saturating_sub(1)));
        }
        self.log.push(entry)?;
        // An entry is never accepted with a higher epoch than the promised one.
        self.promised = self.promised.max(entry.epoch);
        Ok(())
    }

    /// Adds a promise, from a `Fence` or an append of a higher epoch.
    pub fn on_recovered_promise(&mut self, epoch: Epoch) {
        if epoch > self.promised {
            self.promised = epoch;
        }
    }

    /// Adds a committed lsn. It counts as far as the log reaches.
    pub fn on_recovered_committed(&mut self, committed: Lsn) {
        self.committed = self.committed.max(committed.min(self.log.last().lsn));
    }

    /// Adds the mark that an [`AppendDecision::Accepted`] with `rejoined` left after its entries.
    pub fn on_recovered_rejoined(&mut self) {
        self.rejoining = None;
        let last = self.log.last();
        self.held_since = HeldSince::Entry(self.log.first_of(last.epoch).unwrap_or(last.lsn));
    }

    /// Adds the same mark from a copy that no longer says after which entries it stood.
    pub fn on_recovered_rejoined_before(&mut self) {
        self.rejoining = None;
        self.held_since = HeldSince::Unknown;
    }

    /// Ends the recovery.
    pub fn on_recovered_all(&mut self) {
        if self.held_since == HeldSince::Unknown {
            // The disk holds the log now, and so everything that is appended from now on.
            self.held_since = HeldSince::Entry(self.log.last().lsn);
        }
    }
}

/// Whether a disk that replaced a lost one is older than a stream that took over the keys of
/// others. Then it has lost no promise in that stream. `sources` are the streams that ended with
/// its beginning: the log of each at this node, and its last entry.
///
/// No candidate fences the new stream before the last entries of all sources are committed. If the
/// disk counted in one of them when that entry was appended, it was already in use, and the disk
/// before it lost.
pub fn is_disk_older_than_stream<'a>(
    sources: impl IntoIterator<Item = (Option<&'a ReplicaLog>, Lsn)>,
) -> bool {
    let mut sources = sources.into_iter();
    let is_rule_broken = is_broken(Rule::YoungerStream);
    sources.any(|(log, end)| is_rule_broken || log.is_some_and(|log| log.was_held_at(end)))
}

/// Whether the positions continue `prev` without gaps, with epochs that never decrease nor exceed
/// the owner's.
fn is_well_formed(epoch: Epoch, prev: Position, entries: &[Position]) -> bool {
    let mut last = prev;
    for entry in entries {
        if last.lsn.0.checked_add(1) != Some(entry.lsn.0) || entry.epoch < last.epoch {
            return false;
        }
        last = *entry;
    }
    last.epoch <= epoch && epoch > Epoch(0)
}
