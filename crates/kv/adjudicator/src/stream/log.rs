//! The owner's log: it keeps the newest records in memory, replicates them to the journal nodes and
//! knows which of them are committed.
//!
//! It decides nothing. When a reply moves the committed position it returns that position, and the
//! owner acts on it.

mod catch_up;
mod in_flight;
mod replies;
mod send;
mod tail;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_protocol::EpochRuns;
use meridian_protocol::quorum::Voters;
use meridian_protocol::replication::{Replication, Standing};
use meridian_rpc::internal::Entry;
use meridian_types::{Epoch, LogBase, Lsn, NodeName, Position, StreamId};
use tokio::time::Instant;

use crate::context::Context;
use crate::records;
use crate::takeover::Fence;
use in_flight::InFlight;
use tail::Tail;

/// Entries that may be in flight; the configuration limits their bytes.
const MAX_ENTRIES_IN_FLIGHT: u64 = 65_536;

/// The log of one stream, as its owner writes it.
pub(super) struct OwnerLog {
    ctx: Arc<Context>,
    stream: StreamId,
    replication: Replication,
    /// The names of the replicas, by their numbers.
    names: BTreeMap<usize, NodeName>,
    /// Whether the range map has journal groups.
    has_groups: bool,
    /// The replica whose log this owner adopted, and the end of that log.
    adopted: (usize, Position),
    /// The journal nodes have trimmed everything up to here, as far as this owner knows: no node
    /// can send older entries to a replica.
    base: Option<LogBase>,
    /// The epochs of the entries before `base`, as far as they were known. An answer about an
    /// outcome names the epoch of its record.
    trimmed_epochs: EpochRuns,
    tail: Tail,
    in_flight: InFlight,
    /// The last record for whose commit another node may wait at a journal node.
    watched: Lsn,
}

impl OwnerLog {
    /// The log that a won fence has adopted. Its next entry is the `Opened` record, and
    /// [`Self::set_replicas`] must come before that is sent.
    pub(super) fn adopt(
        ctx: Arc<Context>,
        stream: StreamId,
        fence: &Fence,
        entries: EpochRuns,
        base: Option<LogBase>,
    ) -> Self {
        Self {
            stream,
            replication: Replication::new(fence.epoch, entries, fence.fenced.voters.clone(), &fence.lasts),
            names: BTreeMap::new(),
            has_groups: false,
            adopted: (fence.fenced.adopt, fence.fenced.last),
            base,
            trimmed_epochs: EpochRuns::default(),
            tail: Tail::new(fence.fenced.last.lsn.next(), ctx.config.tail_bytes),
            in_flight: InFlight::default(),
            watched: Lsn(0),
            ctx,
        }
    }

    /// The same owner has fenced again and continues its own log in a new epoch.
    pub(super) fn continue_in(&mut self, fence: &Fence) {
        let entries = self.replication.log().clone();
        let replicas: Vec<usize> = self.replication.replicas().collect();
        self.replication = Replication::new(fence.epoch, entries, fence.fenced.voters.clone(), &fence.lasts);
        self.adopted = (fence.fenced.adopt, fence.fenced.last);
        self.set_replicas(&replicas);
    }

    /// Sends the log to the voters and to these journal nodes, and to no others.
    pub(super) fn set_replicas(&mut self, wanted: &[usize]) {
        self.replication.set_replicas(wanted);
        let journals = &self.ctx.journals;
        let replicas = self.replication.replicas();
        self.names = replicas
            .map(|replica| (replica, journals.name(replica)))
            .collect();
        journals.connect(self.replication.replicas());
        self.has_groups = !self.ctx.map.borrow().journal.groups.is_empty();
    }

    /// Whether records and appends leave the voters out, as those of older programs do. With groups
    /// they never do, so that no node relies on its configuration for them.
    pub(super) fn implies_voters(&self) -> bool {
        !self.has_groups && self.voters() == self.ctx.journals.founders()
    }

    pub(super) fn voters(&self) -> &Voters {
        self.replication.voters()
    }

    /// The voters and learners, each with the last entry that it is known to have persisted.
    pub(super) fn acked(&self) -> impl ExactSizeIterator<Item = (&NodeName, Lsn)> {
        let names = self.names.iter();
        names.map(|(replica, name)| (name, self.replication.matched(*replica)))
    }

    /// What each replica has acknowledged in this epoch, for the next fence to detect older disks.
    pub(super) fn acknowledged(&self) -> Vec<(NodeName, Position)> {
        let names = self.names.iter();
        names
            .map(|(replica, name)| (name.clone(), self.replication.acknowledged(*replica)))
            .collect()
    }

    /// Takes the position of the epoch's first record, `Opened`. [`Self::push`] must follow.
    pub(super) fn begin_epoch(&mut self, fence: &Fence) -> Position {
        for (replica, disk) in &fence.fenced.rejoin {
            self.replication.allow_rejoin(*replica, *disk);
        }
        self.replication.append()
    }

    /// Appends the record that the adjudication placed at `lsn`.
    pub(super) fn append(&mut self, lsn: Lsn, record: impl FnOnce(Position) -> Entry) {
        let at = self.replication.append();
        // Answers wait for `lsn`. If the two counters differed, an answer could leave before its
        // own record is durable.
        assert_eq!(at.lsn, lsn, "the adjudication and the log count alike");
        self.push(record(at));
    }

    /// Like [`Self::append`], for a record that only readers of the range can wait for. Other
    /// journal nodes than theirs may learn of its commit a closing interval later.
    pub(super) fn append_unwatched(&mut self, lsn: Lsn, record: impl FnOnce(Position) -> Entry) {
        let watched = self.watched;
        self.append(lsn, record);
        self.watched = watched;
    }

    /// Something may wait for the records so far, at any journal node.
    pub(super) fn watch_all(&mut self) {
        self.watched = self.last().lsn;
    }

    /// Adds the entry whose position was just taken.
    pub(super) fn push(&mut self, entry: Entry) {
        self.watched = Lsn(entry.lsn);
        self.in_flight.on_append(records::entry_bytes(&entry));
        self.tail.push(entry);
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.replication.epoch()
    }

    pub(super) fn last(&self) -> Position {
        self.replication.last()
    }

    pub(super) fn committed(&self) -> Lsn {
        self.replication.committed()
    }

    /// Whether every record is committed.
    pub(super) fn is_settled(&self) -> bool {
        self.replication.committed() == self.replication.last().lsn
    }

    /// Where this epoch's `Opened` record is.
    pub(super) fn epoch_start(&self) -> Lsn {
        self.replication.epoch_start()
    }

    /// Whether enough journal nodes accept this owner for a record to commit.
    pub(super) fn can_commit(&self) -> bool {
        self.replication.can_commit()
    }

    /// Whether the journal nodes still accept this owner.
    pub(super) fn standing(&self) -> Standing {
        self.replication.standing()
    }

    /// The replication state, to measure and to show it.
    pub(super) fn replication(&self) -> &Replication {
        &self.replication
    }

    /// The same, for a move to change the voters to other replicas.
    pub(super) fn replication_mut(&mut self) -> &mut Replication {
        &mut self.replication
    }

    /// The epoch of a record; this owner's epoch where the log does not say (a record that old was
    /// recovered).
    pub(super) fn epoch_of(&self, lsn: Lsn) -> u64 {
        let known = self.replication.log().epoch_at(lsn);
        let known = known.or_else(|| self.trimmed_epochs.epoch_at(lsn));
        known.unwrap_or(self.replication.epoch()).0
    }

    /// The journal nodes that are known to have the record.
    pub(super) fn journals_that_have(&self, lsn: Lsn) -> Vec<String> {
        let have = self.acked().filter(|(_, acked)| *acked >= lsn);
        have.map(|(node, _)| node.0.clone()).collect()
    }

    /// Whether this journal node is known to hold the log up to `lsn`.
    pub(super) fn is_on(&self, journal: &str, lsn: Lsn) -> bool {
        self.acked()
            .any(|(name, acked)| name.0 == journal && acked >= lsn)
    }

    /// Whether more records may be put in flight.
    pub(super) fn has_room(&self) -> bool {
        let (last, committed) = (self.replication.last().lsn, self.replication.committed());
        self.in_flight.bytes() < self.ctx.config.max_in_flight_bytes
            && last.0.saturating_sub(committed.0) < MAX_ENTRIES_IN_FLIGHT
    }

    /// When the oldest batch that is not committed was sent.
    pub(super) fn oldest_sent_at(&self) -> Option<Instant> {
        self.in_flight.oldest_sent_at()
    }

    /// How long the last batch took to commit.
    pub(super) fn last_commit_time(&self) -> Duration {
        self.in_flight.last_commit_time()
    }

    /// Removes the committed batches from what is in flight. Returns about the longest time that a
    /// batch took lately to commit.
    pub(super) fn on_committed(&mut self, committed: Lsn) -> Duration {
        self.in_flight.on_committed(committed, Instant::now())
    }

    /// No journal node that answers has the entries up to `base`: replicas that lack them begin
    /// there.
    fn begin_at(&mut self, base: LogBase) {
        let mut whole = self.replication.log().clone();
        let mut trimmed = self.trimmed_epochs.clone();
        trimmed.cut_after(whole.base().lsn);
        // It does not fit if the log was read further back in the meantime; the log then covers as
        // much.
        let _ = whole.prepend(trimmed);
        if self.replication.begin_at(base.position) {
            self.trimmed_epochs = whole;
            tracing::info!(stream = %self.stream, base = %base.position, "replicas that lag behind begin here");
            self.base = Some(base);
        }
    }
}
