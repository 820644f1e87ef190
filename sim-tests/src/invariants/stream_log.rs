//! Reconstructs one stream from all events, see [`super::log`].

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{Epoch, Lsn, Position};

use super::replica::Replica;
use crate::events::{Decided, Event, Voters};

/// An owner that opened the stream.
#[derive(Clone, Copy, Debug)]
pub struct Opening {
    /// The event.
    pub index: usize,
    /// The position of its `Opened` record.
    pub at: Position,
    /// The end of the adopted log.
    pub adopted: Position,
}

/// A committed entry.
#[derive(Clone, Copy, Debug)]
pub struct Committed {
    /// Its position.
    pub at: Position,
    /// The first event that shows it as committed.
    pub index: usize,
    /// The lowest epoch whose owner counted it as committed, with the event.
    pub by: Option<(Epoch, usize)>,
}

/// A state of a journal node's disk. An older copy of a disk is a state of its own, because the
/// node forgets everything after the copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DiskState {
    /// The disk's id.
    pub id: u128,
    /// How often an older copy replaced the node's disk.
    pub put_back: u32,
}

/// The log of one stream, and contradictions that were found while reading the events.
#[derive(Debug, Default)]
pub struct StreamLog {
    /// The events of appended records, by position. More than one at a position violates I8.
    pub records: BTreeMap<Position, Vec<usize>>,
    /// The owners, by epoch.
    pub openings: BTreeMap<Epoch, Opening>,
    /// The committed entries.
    pub committed: BTreeMap<Lsn, Committed>,
    /// Pairs of events that name different committed entries at one lsn.
    pub clashes: Vec<(Lsn, usize, usize)>,
    /// Journal nodes that replaced an entry which they had counted as committed: the lsn and the
    /// event.
    pub replaced: Vec<(Lsn, usize)>,
    /// Journal nodes that stored an entry after another one than its owner did: the event, the
    /// entry before it at the node, and the one at the owner.
    pub mismatched: Vec<(usize, Position, Position)>,
    /// Journal nodes that accepted an append of an epoch below their promise: the event and the
    /// promise.
    pub stale: Vec<(usize, Epoch)>,
    /// Owners that opened before a quorum had promised: the event, and how many journal nodes had.
    pub unfenced: Vec<(usize, usize)>,
    /// Entries that were counted as committed before a quorum held them: the event, and how many
    /// journal nodes did.
    pub uncommitted: Vec<(usize, usize)>,
    /// Owners that counted an entry of an earlier epoch on its own.
    pub premature: Vec<usize>,
    /// Journal nodes that lost what they had synced: the event, and what they lost.
    pub forgotten: Vec<(usize, String)>,
    /// The voters that records name, with the events (R32).
    pub voters: BTreeMap<Position, (Voters, usize)>,
    /// Owners that changed the voters before they had committed the present ones.
    pub hasty: Vec<usize>,
    /// The voters if no record names any, as in the tests of checkers.
    unnamed: Voters,
    replicas: BTreeMap<(String, DiskState), Replica>,
    /// How far owners have counted entries as committed, by epoch.
    counted: BTreeMap<Epoch, Lsn>,
}

impl StreamLog {
    /// An empty stream. `unnamed` vote until a record names others.
    pub(super) fn new(unnamed: Voters) -> Self {
        Self {
            unnamed,
            ..Self::default()
        }
    }

    /// The entry at `lsn` in the log of an epoch's owner; `None` if there is none or it is not
    /// known.
    pub fn entry(&self, mut epoch: Epoch, lsn: Lsn) -> Option<Position> {
        loop {
            let opening = self.openings.get(&epoch)?;
            if lsn >= opening.at.lsn {
                return Some(Position { epoch, lsn });
            }
            if opening.adopted.epoch >= epoch || lsn > opening.adopted.lsn {
                return None;
            }
            epoch = opening.adopted.epoch;
        }
    }

    /// The record that names the voters of a log that ends with this entry.
    pub fn voters_at(&self, end: Position) -> Option<(&Position, &(Voters, usize))> {
        let epoch_start = Position { lsn: Lsn(0), ..end };
        self.voters.range(epoch_start..=end).next_back()
    }

    /// The voters that an owner inherits with a log. An empty one has those with which
    /// the stream began.
    pub fn inherited_voters(&self, adopted: Position) -> &Voters {
        let first = || self.voters.values().min_by_key(|(_, index)| *index);
        let named = self.voters_at(adopted).map(|(_, named)| named).or_else(first);
        named.map_or(&self.unnamed, |(voters, _)| voters)
    }

    /// Adds an event of this stream.
    pub(super) fn take(&mut self, index: usize, node: &str, disk: DiskState, event: &Event) {
        match event {
            Event::Opening { at, adopted, .. } => {
                let opening = Opening {
                    index,
                    at: *at,
                    adopted: *adopted,
                };
                self.openings.entry(at.epoch).or_insert(opening);
                let promised = self.nodes(|replica| replica.promised() >= at.epoch);
                if !self.inherited_voters(*adopted).has_quorum_in(&promised) {
                    self.unfenced.push((index, promised.len()));
                }
                self.records.entry(*at).or_default().push(index);
            }
            Event::Voters { at, voters, .. } => self.name_voters(index, *at, voters),
            Event::Decided(Decided { at, .. })
            | Event::Barred { at, .. }
            | Event::Released { at, .. }
            | Event::Mapped { at, .. } => {
                self.records.entry(*at).or_default().push(index);
            }
            Event::Answered { at, .. } | Event::Applied { at, .. } | Event::Skipped { at, .. } => {
                self.claim(*at, index, None)
            }
            Event::Counted { owner, at, .. } => self.count(index, node, disk, *owner, *at),
            Event::Recovered { promised, last, .. } => {
                if let Some(what) = self.replica(node, disk).recover(*promised, *last) {
                    self.forgotten.push((index, what));
                }
            }
            Event::Promised { epoch, .. } => self.replica(node, disk).promise(*epoch),
            Event::Accepted { owner, .. } => {
                let promised = self.replica(node, disk).promised();
                if *owner < promised {
                    self.stale.push((index, promised));
                }
            }
            Event::Begun { at, .. } => {
                if let Some(lsn) = self.replica(node, disk).begin(*at) {
                    self.replaced.push((lsn, index));
                }
            }
            Event::Persisted { at, .. } => {
                let before = self.entry(at.epoch, Lsn(at.lsn.0.saturating_sub(1)));
                if let (Some(held), Some(before)) = (self.replica(node, disk).before(at.lsn), before)
                    && held != before
                {
                    self.mismatched.push((index, held, before));
                }
                if let Some(lsn) = self.replica(node, disk).persist(*at) {
                    self.replaced.push((lsn, index));
                }
            }
            _ => {}
        }
    }

    fn name_voters(&mut self, index: usize, at: Position, voters: &Voters) {
        let counted = self.counted.get(&at.epoch).copied().unwrap_or_default();
        let before = self.voters_at(at);
        if before.is_some_and(|(named_at, (before, _))| before != voters && counted < named_at.lsn) {
            self.hasty.push(index);
        }
        self.voters.insert(at, (voters.clone(), index));
    }

    /// Whether the nodes are a quorum of voters that the owner has had since its log held `lsn`.
    fn is_quorum_since(&self, epoch: Epoch, lsn: Lsn, nodes: &BTreeSet<&String>) -> bool {
        let at = Position { epoch, lsn };
        let from = self.voters_at(at).map_or(at, |(from, _)| *from);
        let mut since = self.voters.range(from..).take_while(|(at, _)| at.epoch == epoch);
        match self.voters.is_empty() {
            true => self.unnamed.has_quorum_in(nodes),
            false => since.any(|(_, (voters, _))| voters.has_quorum_in(nodes)),
        }
    }

    /// The journal nodes that have a matching state, on the present disk or an earlier one.
    fn nodes(&self, is_so: impl Fn(&Replica) -> bool) -> BTreeSet<&String> {
        let so = self.replicas.iter().filter(|(_, replica)| is_so(replica));
        so.map(|((node, _), _)| node).collect()
    }

    fn replica(&mut self, node: &str, disk: DiskState) -> &mut Replica {
        self.replicas.entry((node.to_owned(), disk)).or_default()
    }

    fn count(&mut self, index: usize, node: &str, disk: DiskState, owner: Epoch, to: Position) {
        let news = match self.replicas.get_mut(&(node.to_owned(), disk)) {
            Some(replica) => replica.count(to),
            None => {
                if to.epoch != owner {
                    self.premature.push(index);
                }
                let from = self.counted.get(&owner).copied().unwrap_or_default();
                self.counted.insert(owner, to.lsn);
                let between = (from.0 + 1..to.lsn.0).filter_map(|lsn| self.entry(owner, Lsn(lsn)));
                between.chain([to]).collect()
            }
        };
        let holding = self.nodes(|replica| replica.may_hold(to));
        if !self.is_quorum_since(owner, to.lsn, &holding) {
            self.uncommitted.push((index, holding.len()));
        }
        for at in news {
            self.claim(at, index, Some(owner));
        }
    }

    fn claim(&mut self, at: Position, index: usize, by: Option<Epoch>) {
        let by = by.map(|epoch| (epoch, index));
        let known = self
            .committed
            .entry(at.lsn)
            .or_insert(Committed { at, index, by });
        if known.at != at {
            self.clashes.push((at.lsn, known.index, index));
        } else if let Some((epoch, _)) = by
            && known.by.is_none_or(|(known, _)| epoch < known)
        {
            known.by = by;
        }
    }
}
