//! A planned move: the state that an owner sends its successor after it has released its stream, so
//! that no open transaction fails.
//!
//! ```text
//! release() ──> `Released` ──committed──> hand_over() ──HandedOver──> take_over(): continues in a new epoch
//!                                                          └──lost──> open(): begins above everything (R18)
//! ```
//! The successor continues as if it had been the owner all the time: with the same floor, recent
//! writes and `window_low`, the open votes (R11, R12), the dependencies of closed timestamps, and
//! the answers to R19. Outcomes are not sent, because all of them are in the log. Attempts that
//! waited for votes are not sent either: they name an epoch that is over.
//!
//! Invariant: an owner uses the state only if the log that it adopted ends with the `Released`
//! record that belongs to it. Then no owner has decided, voted or closed anything in between.
//!
//! After a split or merge, the first owners of the new streams inherit only the locks and the
//! recent writes of their keys: see [`HandedOver::add_source`].

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Key, KeyRange, KeySet, KnownKeys, Lsn, NodeName, Position, StreamId, Timestamp};

use super::close::RaisedFloors;
use super::prepares::TouchedKeys;
use super::{Adjudication, AdjudicationLimits, CommitExtras, CommitRequest, OpenPrepare, Opening};
use crate::closing::Dependencies;
use crate::conflict::{CommittedWrite, RecentWrites};
use crate::locks::LockerRequest;

/// The state in memory of an owner that has released its stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HandedOver {
    /// The stream.
    pub stream: StreamId,
    /// The `Released` record. The state is valid only for a log that ends with it.
    pub released: Position,
    /// Every later commit timestamp is above it. While votes are open, it is below the floor in the
    /// `Released` record.
    pub floor: Timestamp,
    /// Starts below this are refused.
    pub window_low: Timestamp,
    /// The highest commit timestamp whose outcome may have been forgotten.
    pub outcome_low: Timestamp,
    /// The committed writes since `window_low`, newest first.
    pub recent: Vec<CommittedWrite>,
    /// The open votes for attempts of other homes.
    pub votes: Vec<HandedVote>,
    /// The entries of other streams that closed timestamps must wait for.
    pub dependencies: Vec<(StreamId, Lsn)>,
    /// R19: the opening floor, up to which other streams must raise their floors.
    pub raise_floor: Timestamp,
    /// R19: how far each of them has.
    pub raised: BTreeMap<StreamId, Timestamp>,
    /// R23: the locks and the waits for them, from [`crate::locks::LockTable::hand_over`].
    pub locks: Vec<LockerRequest>,
    /// R23a: what is left of the owner's grace period.
    pub grace: Duration,
    /// The stream is sealed, and the state is for the streams that follow it.
    pub is_sealed: bool,
    /// What each journal node has acknowledged in the epoch of `released`.
    pub acknowledged: Vec<(NodeName, Position)>,
}

impl HandedOver {
    /// Adds what a new stream with the keys `heir` inherits of a source, which had these `keys` and
    /// was sealed at `last`.
    pub fn add_source(&mut self, sealed: &Self, last: Lsn, keys: &KeySet, heir: &KnownKeys<'_>) {
        let locks = sealed
            .locks
            .iter()
            .filter_map(|request| request.inherited(keys, heir));
        let (first, others): (Vec<_>, Vec<_>) =
            locks.partition(|request| request.is_inherited_first(|key| keys.contains(key)));
        self.locks.splice(..0, first);
        self.locks.extend(others);
        self.grace = self.grace.max(sealed.grace);
        let writes = sealed
            .recent
            .iter()
            .filter(|write| heir.contains(write.key.as_ref()));
        self.recent.extend(writes.cloned());
        self.outcome_low = self.outcome_low.max(sealed.outcome_low);
        // Releases before 0.1.17 send neither writes nor a position. An open vote may add a write.
        let is_complete = sealed.released.lsn == last && sealed.votes.is_empty();
        let window_low = if is_complete {
            sealed.window_low
        } else {
            Timestamp::MAX
        };
        self.window_low = self.window_low.max(window_low);
    }
}

/// An open vote, with the keys that it protects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandedVote {
    /// The attempt and the vote.
    pub prepare: OpenPrepare,
    /// R11: the keys that the attempt writes.
    pub written: Vec<Key>,
    /// R11: what the attempt has read.
    pub reads: Vec<KeyRange>,
    /// R11: the ranges that the attempt deletes.
    pub deleted: Vec<KeyRange>,
}

impl Adjudication {
    /// The state for the successor. Call it once after [`Self::release`], whose record must be the
    /// last one assigned. It contains the newest recent writes, up to about `max_bytes`;
    /// `window_low` lies above the others.
    pub fn hand_over(&self, max_bytes: usize) -> HandedOver {
        debug_assert!(self.stopped, "an owner that was not stopped may still change");
        let (recent, window_low) = self.recent.newest_commits(max_bytes);
        let votes = self.prepares.open.values().map(|(prepare, touched)| HandedVote {
            prepare: prepare.clone(),
            written: touched.written.clone(),
            reads: touched.reads.clone(),
            deleted: touched.deleted.clone(),
        });
        let (raise_floor, raised) = self.raised_floors.parts();
        HandedOver {
            stream: self.stream(),
            released: Position {
                epoch: self.epoch(),
                lsn: self.last_lsn,
            },
            floor: self.floor,
            window_low,
            outcome_low: self.outcomes.outcome_low(),
            recent,
            votes: votes.collect(),
            dependencies: self.dependencies.iter().collect(),
            raise_floor,
            raised: raised.clone(),
            ..HandedOver::default()
        }
    }

    /// Opens a stream with the state of the previous owner, instead of [`Self::open`]. `adopted` is
    /// the end of the adopted log; `opening.floor` is ignored. Call [`Self::on_map_durable`]
    /// afterwards, not [`Self::with_streams`].
    ///
    /// `None` if the state does not belong to the end of this log: then open like any other owner.
    #[must_use]
    pub fn take_over(
        opening: Opening,
        adopted: Position,
        limits: AdjudicationLimits,
        handed: &HandedOver,
    ) -> Option<Self> {
        let follows = opening.epoch > adopted.epoch && opening.opened == adopted.lsn.next();
        let matches_log_end = handed.released == adopted || is_broken(Rule::HandOverPosition);
        if handed.stream != opening.stream || !matches_log_end || !follows {
            return None;
        }
        let opening = Opening {
            floor: handed.floor,
            outcome_low: opening.outcome_low.max(handed.outcome_low),
            ..opening
        };
        let mut owner = Self::open(opening, limits);
        owner.take_writes(handed, opening.outcome_low);
        for vote in &handed.votes {
            owner.take_vote(vote);
        }
        owner.dependencies = Dependencies::default();
        for (stream, lsn) in &handed.dependencies {
            owner.dependencies.note(*stream, *lsn);
        }
        owner.raised_floors = RaisedFloors::resume(handed.raise_floor, handed.raised.clone());
        Some(owner)
    }

    /// Lets transactions commit that began before a split or merge. Only for the first owner of a
    /// stream, before it decides anything, with the states of all sources.
    pub fn inherit(&mut self, sources: &HandedOver) {
        if sources.window_low < self.window_low() {
            self.take_writes(sources, sources.outcome_low);
        }
    }

    fn take_writes(&mut self, handed: &HandedOver, outcome_low: Timestamp) {
        self.recent = RecentWrites::new(self.limits.recent_writes_bytes, handed.window_low);
        if outcome_low > Timestamp::ZERO {
            // Bars from before `outcome_low` are forgotten. Their starts may lie ahead by as much
            // as clocks may differ.
            self.raise_window_low(outcome_low.saturating_add(self.limits.max_clock_error));
        }
        if !is_broken(Rule::HandOverWindow) {
            for write in &handed.recent {
                self.recent.commit([&write.key], write.txn, write.at);
            }
        }
    }

    fn take_vote(&mut self, vote: &HandedVote) {
        let OpenPrepare {
            attempt,
            start,
            promise,
            ..
        } = vote.prepare;
        let touched = TouchedKeys::of(&CommitRequest {
            attempt,
            start,
            is_blind: false,
            written: &vote.written,
            reads: &vote.reads,
            deleted: &vote.deleted,
            extras: CommitExtras::default(),
        });
        self.promise(&attempt, &touched, start, promise);
        self.prepares.insert(vote.prepare.clone(), touched);
    }
}
