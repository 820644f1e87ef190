//! The owner's side of a stream: what each journal node has, what to send it, and what is
//! committed.
//!
//! ```text
//! probing ──Matched──> streaming (pipelines its appends)
//!    ^  └─Mismatch: walk back─┘  │
//!    └──── connection lost ──────┘      Refused, Rejoining: nothing is sent until the owner fences again
//! ```
//! This holds positions only. The caller keeps the bytes of the entries, or reads old ones back
//! from a journal node.

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{DiskId, Epoch, Lsn, Position};

use crate::epoch_runs::{EpochRuns, LogGap};
use crate::quorum::Voters;

/// One `Append` to send: the entries `first ..= last` after `prev`, none when `last < first`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outgoing {
    /// The entry before the first.
    pub prev: Position,
    /// The first entry to send.
    pub first: Lsn,
    /// The last entry to send.
    pub last: Lsn,
    /// The replaced disk that this owner rebuilds, see [`Replication::allow_rejoin`].
    pub rejoin: Option<DiskId>,
}

impl Outgoing {
    /// How many entries it carries.
    pub fn count(&self) -> usize {
        usize::try_from((self.last.0 + 1).saturating_sub(self.first.0)).unwrap_or(usize::MAX)
    }
}

/// What a journal node replied to an `Append`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Accepted and persisted up to this position.
    Matched(Position),
    /// It does not hold `prev`, the entry before those in the append. Its log ends at `last`.
    Mismatch {
        /// The `prev` of the append that this reply answers.
        prev: Position,
        /// The end of its log.
        last: Position,
    },
    /// It promised a higher epoch.
    Refused {
        /// That epoch.
        promised: Epoch,
    },
    /// It lost its disk.
    Rejoining {
        /// The new one.
        disk: DiskId,
    },
}

/// Whether the journal still accepts this owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// All journal nodes that answered accept it.
    Accepted,
    /// A majority accepts it, but not all. Continue, and soon fence with an epoch above `above`, so
    /// that all replicas count again. The owner may keep its memory if no other owner opened in
    /// between.
    FenceAnew {
        /// The highest promised epoch, or this owner's.
        above: Epoch,
    },
    /// No quorum accepts it any more: stop deciding immediately.
    Deposed {
        /// The highest epoch promised.
        by: Epoch,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReplicaState {
    /// The owner looks for the last entry at which the logs agree, with one append at a time.
    Probing { in_flight: bool },
    /// The logs agree up to `matched`, and everything before `next` is on its way.
    Streaming,
    /// It promised a higher epoch.
    Refused { promised: Epoch },
    /// It lost its disk, and this owner cannot rebuild it.
    Rejoining,
}

/// What the owner knows of one replica. Invariant: `matched < next <= last + 1`.
#[derive(Clone, Debug)]
struct Replica {
    /// Whether it is sent the log, as a voter or a learner.
    is_in_use: bool,
    state: ReplicaState,
    /// The last entry that it has persisted and that equals the owner's, in this epoch.
    matched: Lsn,
    /// The highest `matched` of this epoch, on any of its disks.
    highest_matched: Lsn,
    /// The next entry to send.
    next: Lsn,
    /// The committed lsn that the replica can infer from what was sent to it.
    known_committed: Lsn,
    /// A replaced disk that this owner may rebuild.
    rejoin: Option<DiskId>,
}

impl Replica {
    /// One that is not in use, and may agree with the owner up to this entry.
    fn after(agreeing: Lsn) -> Self {
        Self {
            is_in_use: false,
            state: ReplicaState::Probing { in_flight: false },
            matched: Lsn(0),
            highest_matched: Lsn(0),
            next: agreeing.next(),
            known_committed: Lsn(0),
            rejoin: None,
        }
    }
}

/// The owner's log and the state of its replicas, for one epoch. Each epoch needs a new one. The
/// caller numbers the journal nodes.
#[derive(Clone, Debug)]
pub struct Replication {
    epoch: Epoch,
    /// Those of the last record that names any, committed or not.
    voters: Voters,
    log: EpochRuns,
    /// The lsn of this epoch's `Opened`: nothing is committed in this epoch before it is.
    epoch_start: Lsn,
    committed: Lsn,
    replicas: Vec<Replica>,
}

impl Replication {
    /// For an owner of `epoch` that adopted `log` (chosen by [`crate::takeover::choose_log`] and
    /// read up to exactly its last position) and now copies it to a quorum. `last` holds the answer
    /// of each replica to the `Fence`, or `None`. The first [`Self::append`] is `Opened`.
    pub fn new(epoch: Epoch, log: EpochRuns, voters: Voters, last: &[Option<Position>]) -> Self {
        let start = |last: &Option<Position>| {
            let agreeing = agreeing_end(&log, last.unwrap_or(log.last()), log.last().lsn);
            let is_counted = last.is_some() && is_broken(Rule::CurrentEpoch);
            Replica {
                matched: if is_counted { agreeing } else { Lsn(0) },
                ..Replica::after(agreeing)
            }
        };
        let replicas = last.iter().map(start).collect();
        let epoch_start = log.last().lsn.next();
        let mut replication = Self {
            epoch,
            voters: Voters::default(),
            log,
            epoch_start,
            committed: Lsn(0),
            replicas,
        };
        replication.set_voters(voters);
        replication
    }

    /// The voters.
    pub fn voters(&self) -> &Voters {
        &self.voters
    }

    /// Counts these voters from now on. The next entry must name them.
    pub(crate) fn set_voters(&mut self, voters: Voters) {
        for voter in voters.all() {
            self.replica(voter).is_in_use = true;
        }
        self.voters = voters;
    }

    /// Sends the log to the voters and to these replicas, and to no others.
    pub fn set_replicas(&mut self, wanted: &[usize]) {
        let next = self.log.last().lsn.next();
        for replica in wanted {
            let peer = self.replica(*replica);
            if !peer.is_in_use {
                // Only its answer says where its log ends, and whether it accepts this owner.
                peer.state = ReplicaState::Probing { in_flight: false };
                peer.next = next;
            }
        }
        for (replica, peer) in self.replicas.iter_mut().enumerate() {
            peer.is_in_use = wanted.contains(&replica) || self.voters.contains(replica);
        }
    }

    /// The voters and the learners.
    pub fn replicas(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.replicas.len()).filter(|replica| self.is_replica(*replica))
    }

    /// Whether the journal node is a voter or a learner.
    pub fn is_replica(&self, replica: usize) -> bool {
        self.replicas.get(replica).is_some_and(|peer| peer.is_in_use)
    }

    fn replica(&mut self, replica: usize) -> &mut Replica {
        if self.replicas.len() <= replica {
            self.replicas
                .resize(replica + 1, Replica::after(self.log.last().lsn));
        }
        &mut self.replicas[replica]
    }

    /// Allows this owner to rebuild the replica's replaced disk. The caller must make sure that the
    /// owner knew `disk` before it fenced, and, for a voter, that all **other** voters answered its
    /// `Fence`. The safety of the log depends on it.
    pub fn allow_rejoin(&mut self, replica: usize, disk: DiskId) {
        self.replica(replica).rejoin = Some(disk);
    }

    /// The owner's epoch.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The last entry of the owner's log.
    pub fn last(&self) -> Position {
        self.log.last()
    }

    /// The highest committed lsn; 0 before `Opened` is committed.
    pub fn committed(&self) -> Lsn {
        self.committed
    }

    /// The lsn of this epoch's `Opened`.
    pub fn epoch_start(&self) -> Lsn {
        self.epoch_start
    }

    /// The epochs of the log's entries.
    pub fn log(&self) -> &EpochRuns {
        &self.log
    }

    /// The `acked` vector of the next append: the last entry that each replica has persisted, as
    /// far as the owner knows.
    pub fn acked(&self) -> impl ExactSizeIterator<Item = Lsn> + Clone + '_ {
        self.replicas.iter().map(|replica| replica.matched)
    }

    /// The last entry that the replica has persisted, as far as the owner knows.
    pub fn matched(&self, replica: usize) -> Lsn {
        self.replicas.get(replica).map_or(Lsn(0), |peer| peer.matched)
    }

    /// The last entry that the replica has acknowledged in this epoch, even if it has reported a
    /// replaced disk since: that disk may be an older copy of the one that acknowledged.
    pub fn acknowledged(&self, replica: usize) -> Position {
        Position {
            epoch: self.epoch,
            lsn: self
                .replicas
                .get(replica)
                .map_or(Lsn(0), |peer| peer.highest_matched),
        }
    }

    /// The committed lsn that the replica can infer once it has received what was sent to it (R16).
    pub fn known_committed(&self, replica: usize) -> Lsn {
        self.replicas
            .get(replica)
            .map_or(Lsn(0), |peer| peer.known_committed)
    }

    /// The lowest lsn that some replica has not acknowledged. The caller keeps the bytes of the
    /// entries from there on, as far as its memory allows.
    pub fn lowest_needed(&self) -> Lsn {
        self.replicas
            .iter()
            .filter(|replica| replica.is_in_use)
            .map(|replica| replica.matched.next())
            .min()
            .unwrap_or(Lsn(1))
    }

    /// The next entry that [`Self::next_to_send`] would send to the replica. The caller uses it to
    /// find how many entries fit into a message.
    pub fn next_entry(&self, replica: usize) -> Option<Lsn> {
        self.replicas.get(replica).map(|peer| peer.next)
    }

    /// Whether the replica accepts entries from this owner: it has neither promised a higher epoch
    /// nor lost its disk.
    pub fn accepts(&self, replica: usize) -> bool {
        self.replicas.get(replica).is_some_and(|peer| match peer.state {
            ReplicaState::Probing { .. } | ReplicaState::Streaming => peer.is_in_use,
            ReplicaState::Refused { .. } | ReplicaState::Rejoining => false,
        })
    }

    /// Adds the next entry to the log. The caller keeps its bytes under the returned position.
    pub fn append(&mut self) -> Position {
        let entry = Position {
            epoch: self.epoch,
            lsn: self.log.last().lsn.next(),
        };
        let pushed = self.log.push(entry);
        debug_assert!(
            pushed.is_ok(),
            "the owner's epoch is not below any in the log it adopted"
        );
        entry
    }

    /// Returns the next append for a replica, with at most `max_entries`, and counts it as sent.
    /// `None` if everything is on its way, or if the node does not accept this owner.
    ///
    /// The append is empty if its only news is `acked`, from which the replica can learn that more
    /// is committed (R15, R16).
    pub fn next_to_send(&mut self, replica: usize, max_entries: usize) -> Option<Outgoing> {
        let last = self.log.last().lsn;
        let base = self.log.base().lsn;
        let news = self.committed_as_seen_by(replica);
        let peer = self.replicas.get_mut(replica)?;
        if peer.next <= base || !peer.is_in_use {
            return None;
        }
        let up_to = Lsn(peer.next.0.saturating_add(max_entries as u64) - 1).min(last);
        let first = peer.next;
        match peer.state {
            ReplicaState::Probing { in_flight: false } => {
                peer.state = ReplicaState::Probing { in_flight: true }
            }
            ReplicaState::Streaming if first <= last || news > peer.known_committed => {
                peer.next = up_to.next()
            }
            _ => return None,
        }
        let rejoin = peer.rejoin;
        let prev = self.log.position_at(Lsn(first.0 - 1))?;
        self.note_known_committed(replica);
        Some(Outgoing {
            prev,
            first,
            last: up_to,
            rejoin,
        })
    }

    /// Whether all entries are on their way to the replica, so that an append could only announce
    /// commits.
    pub fn has_sent_all(&self, replica: usize) -> bool {
        let lsn = self.last().lsn;
        let has_all = |peer: &Replica| peer.state == ReplicaState::Streaming && peer.next > lsn;
        self.replicas.get(replica).is_some_and(has_all)
    }

    /// Whether the replica needs entries from before the part of the log that the owner knows. Then
    /// the owner must read more of the log ([`Self::extend_back`]), or let the replica begin later
    /// ([`Self::begin_at`]).
    pub fn needs_older_entries(&self, replica: usize) -> bool {
        self.replicas
            .get(replica)
            .is_some_and(|peer| peer.next <= self.log.base().lsn)
    }

    /// Lets the log begin after `base`, a committed entry, because no journal node has the entries
    /// before it any more. Every replica that lacks more begins there too. `false`, without any
    /// change, if the log does not hold that entry. Replies to appends that are on their way still
    /// count.
    pub fn begin_at(&mut self, base: Position) -> bool {
        if base.lsn < self.log.base().lsn || self.log.epoch_at(base.lsn) != Some(base.epoch) {
            return false;
        }
        self.log.trim(base.lsn);
        for peer in &mut self.replicas {
            peer.next = peer.next.max(base.lsn.next());
        }
        true
    }

    /// Adds the epochs of older entries, as read from a journal node that holds this log. `older`
    /// must end with the log's base.
    pub fn extend_back(&mut self, older: EpochRuns) -> Result<(), LogGap> {
        self.log.prepend(older)
    }

    /// Takes a journal node's reply to an append of this `epoch`; replies to other epochs are
    /// ignored. Returns the new committed lsn if it rose. Check [`Self::standing`] after a refusal.
    pub fn on_reply(&mut self, replica: usize, epoch: Epoch, reply: Reply) -> Option<Lsn> {
        if epoch != self.epoch {
            return None;
        }
        match reply {
            Reply::Matched(position) => self.on_matched(replica, position),
            Reply::Mismatch { prev, last } => {
                self.on_mismatch(replica, prev, last);
                None
            }
            Reply::Refused { promised } => {
                if let Some(peer) = self.replicas.get_mut(replica).filter(|_| promised > epoch) {
                    peer.state = ReplicaState::Refused { promised };
                }
                None
            }
            Reply::Rejoining { disk } => {
                self.on_rejoining(replica, disk);
                None
            }
        }
    }

    /// The connection broke: what was on its way may be lost, and will be sent again.
    pub fn on_disconnected(&mut self, replica: usize) {
        let Some(peer) = self.replicas.get_mut(replica) else {
            return;
        };
        match peer.state {
            ReplicaState::Probing { .. } => peer.state = ReplicaState::Probing { in_flight: false },
            ReplicaState::Streaming => {
                peer.state = ReplicaState::Probing { in_flight: false };
                peer.next = peer.matched.next();
            }
            ReplicaState::Refused { .. } | ReplicaState::Rejoining => {}
        }
        peer.known_committed = Lsn(0);
    }

    /// Whether the journal still accepts this owner.
    pub fn standing(&self) -> Standing {
        let promised = |replica: usize| match self.replicas.get(replica)?.state {
            ReplicaState::Refused { promised } => Some(promised),
            _ => None,
        };
        let highest = self.replicas().filter_map(promised).fold(self.epoch, Epoch::max);
        if !self.voters.is_quorum(|voter| promised(voter).is_none()) {
            Standing::Deposed { by: highest }
        } else if self.refusing().next().is_some() {
            Standing::FenceAnew { above: highest }
        } else {
            Standing::Accepted
        }
    }

    /// The voters and learners that accept nothing of this epoch.
    pub fn refusing(&self) -> impl Iterator<Item = usize> + '_ {
        self.replicas().filter(|replica| !self.accepts(*replica))
    }

    /// Whether a quorum can still accept entries of this epoch. A node whose disk was replaced
    /// accepts none if the epoch was fenced before the new disk was known. So an owner with one
    /// such node and one that has refused must fence again to make progress.
    pub fn can_commit(&self) -> bool {
        self.voters.is_quorum(|voter| self.accepts(voter))
    }

    fn on_matched(&mut self, replica: usize, position: Position) -> Option<Lsn> {
        // No append contained a position beyond the log.
        if position.lsn > self.log.last().lsn || self.is_contradicted_by(position) {
            return None;
        }
        let peer = self.replicas.get_mut(replica)?;
        peer.matched = peer.matched.max(position.lsn);
        peer.highest_matched = peer.highest_matched.max(position.lsn);
        peer.next = peer.next.max(peer.matched.next());
        peer.state = ReplicaState::Streaming;
        let committed = self
            .voters
            .committed(|voter| self.matched(voter), self.epoch_start)?;
        if committed <= self.committed {
            return None;
        }
        self.committed = committed;
        Some(committed)
    }

    fn is_contradicted_by(&self, position: Position) -> bool {
        self.log
            .epoch_at(position.lsn)
            .is_some_and(|epoch| epoch != position.epoch)
    }

    fn on_mismatch(&mut self, replica: usize, prev: Position, last: Position) {
        let Some(peer) = self.replicas.get_mut(replica) else {
            return;
        };
        // Matched entries stay persisted there, so this reply answers an earlier append.
        if matches!(peer.state, ReplicaState::Refused { .. } | ReplicaState::Rejoining)
            || prev.lsn <= peer.matched
        {
            return;
        }
        let limit = Lsn(prev.lsn.0.saturating_sub(1));
        peer.next = if prev.lsn <= self.log.base().lsn {
            // Its log ends before the entries that are known here: see `needs_older_entries`.
            prev.lsn
        } else {
            agreeing_end(&self.log, last, limit).max(peer.matched).next()
        };
        peer.state = ReplicaState::Probing { in_flight: false };
    }

    fn on_rejoining(&mut self, replica: usize, disk: DiskId) {
        let Some(peer) = self.replicas.get_mut(replica) else {
            return;
        };
        // What it had acknowledged is lost, so it does not count until it is rebuilt.
        peer.matched = Lsn(0);
        peer.known_committed = Lsn(0);
        peer.state = match peer.rejoin {
            // This reply answers an append from before this owner was allowed to rebuild it.
            Some(ours) if ours == disk => ReplicaState::Probing { in_flight: false },
            _ => ReplicaState::Rejoining,
        };
    }

    /// The committed lsn that the replica can infer once it has persisted what was sent to it.
    fn committed_as_seen_by(&self, replica: usize) -> Lsn {
        let seen = |voter: usize| match self.replicas.get(voter) {
            Some(peer) if voter == replica => Lsn(peer.next.0 - 1),
            _ => self.matched(voter),
        };
        self.voters.committed(seen, self.epoch_start).unwrap_or_default()
    }

    fn note_known_committed(&mut self, replica: usize) {
        let seen = self.committed_as_seen_by(replica);
        if let Some(peer) = self.replicas.get_mut(replica) {
            peer.known_committed = seen;
        }
    }
}

/// The highest lsn up to `limit` at which a log that ends at `last` may hold the same entry as
/// `log`. Entries of this log with an epoch above `last.epoch` cannot be there.
fn agreeing_end(log: &EpochRuns, last: Position, limit: Lsn) -> Lsn {
    log.last_not_above(last.epoch, limit.min(last.lsn))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acknowledgement_outlasts_the_report_of_a_replaced_disk() {
        let mut owner = Replication::new(Epoch(1), EpochRuns::default(), Voters::of(0..3), &[None; 3]);
        let opened = owner.append();
        owner.on_reply(0, Epoch(1), Reply::Matched(opened));
        let disk = DiskId::from_slice(&[1; 16]).unwrap();
        owner.on_reply(0, Epoch(1), Reply::Rejoining { disk });
        assert_eq!((owner.matched(0), owner.acknowledged(0)), (Lsn(0), opened));
    }
}
