//! The state of the model: the ranges, their logs and owners, the transactions, and what has been
//! said.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::{Deref, Index, IndexMut};
use std::sync::Arc;

use meridian_protocol::adjudication::Adjudication;
use meridian_types::{Attempt, Epoch, Lsn, RangeId, StreamEnd, StreamId, Timestamp, TxnId};

use super::keys::Item;

/// A range and its stream. A division ends A and B, and begins their heirs C and D.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Range {
    A,
    B,
    C,
    D,
}

/// The owner of a range in an epoch, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OwnerId(pub Range, pub usize);

/// The attempt of a transaction that names this owner as its home.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AttemptId {
    pub txn: usize,
    /// The first of the transactions that share its id (R22).
    pub original: usize,
    pub home: OwnerId,
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub struct State {
    pub now: Timestamp,
    pub txns: Vec<Txn>,
    pub streams: [Stream; 4],
    /// The sets below are messages. One that was sent may arrive at any time, often, or never.
    pub votes: BTreeSet<Yes>,
    pub raises: BTreeSet<Raised>,
    pub closed_timestamps: BTreeSet<Closed>,
    /// The attempts that a participant was told to have aborted.
    pub aborted: BTreeSet<AttemptId>,
    /// How many leases were renewed, to bound the model.
    pub renewals: u8,
    /// An assertion in the protocol's code has failed.
    pub has_panicked: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub enum Txn {
    New,
    /// It has read its keys at `first`, and will take another snapshot.
    Reading {
        first: Timestamp,
    },
    /// It has read its keys at `first`, and asks to commit with the snapshot `start`.
    Committing {
        first: Timestamp,
        start: Timestamp,
    },
}

/// The journal is taken as I7 and I8 describe it: one log, which only the last owner can extend.
#[derive(Clone, Debug, Default, PartialEq, Hash)]
pub struct Stream {
    /// The committed entries.
    pub log: Vec<Record>,
    /// What the last owner has appended after them. A takeover drops it.
    pub in_flight: Vec<Record>,
    /// By epoch. Replaced owners never learn of it, and go on for ever.
    pub owners: Vec<Owner>,
}

#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub enum Record {
    /// An `Opened` or `Lease` record, with the end of the lease.
    Lease(Timestamp),
    /// The writes of a transaction in all ranges, with its commit timestamp.
    Commit(AttemptId, Timestamp, Repeated),
    /// The end of the stream, with its floor.
    Sealed(OwnerId, Timestamp),
}

/// R26: by range, the number that has replaced the transaction's own.
pub type Repeated = [Option<i64>; 2];

#[derive(Clone, Debug, PartialEq, Hash)]
pub struct Owner {
    /// The state and the decisions of an adjudicator, as they ship.
    pub code: Hashed<Adjudication>,
    /// Up to here it knows its entries to be committed.
    pub committed: Lsn,
    /// The end of the last lease that it has appended.
    pub lease: Timestamp,
}

/// A participant's yes. A no is left out: it has the effect of silence, after which the home gives
/// up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Yes {
    pub attempt: AttemptId,
    pub lower: Timestamp,
    pub promise: Timestamp,
    /// R26: the number that the participant has computed.
    pub repeated: Option<i64>,
    /// R26: one of the other reads has changed, or may change.
    pub has_stale_read: bool,
}

/// R19: an answer to `RaiseFloor`, which leaves when `lsn` is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Raised {
    pub from: OwnerId,
    pub to: OwnerId,
    pub floor: Timestamp,
    pub lsn: Lsn,
}

/// R13: a closed timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Closed {
    pub range: Range,
    pub x: Timestamp,
    /// By range.
    pub after: [Lsn; 4],
}

/// A commit record in a log.
#[derive(Clone, Copy)]
pub struct Committed {
    pub attempt: AttemptId,
    pub at: Timestamp,
    pub lsn: Lsn,
    pub repeated: Repeated,
}

impl Range {
    pub const ALL: [Self; 4] = [Self::A, Self::B, Self::C, Self::D];
    pub const FIRST: [Self; 2] = [Self::A, Self::B];
    pub const HEIRS: [Self; 2] = [Self::C, Self::D];

    /// The other range of its map.
    pub fn other(self) -> Self {
        Self::ALL[self as usize ^ 1]
    }

    pub fn id(self) -> RangeId {
        RangeId(self as u64 + 1)
    }

    pub fn stream(self) -> StreamId {
        StreamId(self as u64 + 1)
    }

    pub fn is_heir(self) -> bool {
        self >= Self::C
    }
}

impl Stream {
    /// Who has sealed it, and how it ends.
    pub fn end(&self) -> Option<(OwnerId, StreamEnd)> {
        let mut records = (1..).map(Lsn).zip(&self.log);
        records.find_map(|(last, record)| {
            let Record::Sealed(owner, floor) = *record else {
                return None;
            };
            let barred = BTreeSet::new();
            Some((owner, StreamEnd { floor, last, barred }))
        })
    }
}

impl AttemptId {
    pub fn name(self) -> Attempt {
        let OwnerId(range, epoch) = self.home;
        Attempt {
            txn: TxnId(uuid::Uuid::from_u128(self.original as u128 + 1)),
            number: u32::try_from(self.txn).expect("few transactions"),
            home: range.stream(),
            home_epoch: Epoch(epoch as u64),
        }
    }
}

/// What a transaction has computed from its snapshot. Only its identity matters.
pub fn own_number(txn: usize) -> i64 {
    100 * (i64::try_from(txn).expect("few transactions") + 1)
}

impl Committed {
    /// What it writes for this key.
    pub fn number(&self, key: Item) -> i64 {
        self.repeated[key as usize].unwrap_or(own_number(self.attempt.txn))
    }

    /// Whether it lies at or before these positions of the streams.
    pub fn is_within(&self, positions: &[Lsn]) -> bool {
        self.lsn <= positions[self.attempt.home.0 as usize]
    }
}

impl State {
    /// All owners that a range has had.
    pub fn owners(&self, range: Range) -> impl Iterator<Item = OwnerId> + use<> {
        (1..=self[range].owners.len()).map(move |epoch| OwnerId(range, epoch))
    }

    pub fn last_owner(&self, range: Range) -> OwnerId {
        OwnerId(range, self[range].owners.len())
    }

    /// The commits in all logs, each log in order.
    pub fn commits(&self) -> Vec<Committed> {
        let mut commits = Vec::new();
        for stream in &self.streams {
            for (lsn, record) in (1..).map(Lsn).zip(&stream.log) {
                if let Record::Commit(attempt, at, repeated) = *record {
                    commits.push(Committed {
                        attempt,
                        at,
                        lsn,
                        repeated,
                    });
                }
            }
        }
        commits
    }
}

impl Index<Range> for State {
    type Output = Stream;

    fn index(&self, range: Range) -> &Stream {
        &self.streams[range as usize]
    }
}

impl IndexMut<Range> for State {
    fn index_mut(&mut self, range: Range) -> &mut Stream {
        &mut self.streams[range as usize]
    }
}

impl Index<OwnerId> for State {
    type Output = Owner;

    fn index(&self, OwnerId(range, epoch): OwnerId) -> &Owner {
        &self[range].owners[epoch - 1]
    }
}

impl IndexMut<OwnerId> for State {
    fn index_mut(&mut self, OwnerId(range, epoch): OwnerId) -> &mut Owner {
        &mut self[range].owners[epoch - 1]
    }
}

/// A large value that states share, and compare by its hash.
#[derive(Clone, Debug)]
pub struct Hashed<T>(Arc<T>, u64);

impl<T: Clone + Hash> Hashed<T> {
    pub fn new(value: T) -> Self {
        let mut hasher = DefaultHasher::new();
        value.hash(&mut hasher);
        Self(Arc::new(value), hasher.finish())
    }

    pub fn change<R>(&mut self, change: impl FnOnce(&mut T) -> R) -> R {
        let mut value = T::clone(&self.0);
        let result = change(&mut value);
        *self = Self::new(value);
        result
    }
}

impl<T> Deref for Hashed<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> PartialEq for Hashed<T> {
    fn eq(&self, other: &Self) -> bool {
        self.1 == other.1
    }
}

impl<T> Hash for Hashed<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.1.hash(state);
    }
}
