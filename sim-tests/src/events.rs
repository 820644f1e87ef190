//! The protocol events that services log ([`meridian_protocol::events`]), in the order in which
//! they happened: the evidence for I1 to I9.
//!
//! The trace collects them while the simulation runs. [`read`] turns log fields into an [`Event`];
//! an event that cannot be read fails the run.

mod fields;
mod locks;
mod read;
mod show;
#[cfg(test)]
mod tests;
mod voters;

use std::sync::Arc;
use std::time::Duration;

use meridian_protocol::closing::Closure;
use meridian_types::{Epoch, Key, KeyRange, Lsn, Position, RangeMap, ReplicaId, StreamId, Timestamp, TxnId};

pub use fields::Fields;
pub use locks::{Claim, Cycle, LockEvent, Passed, ShortSession};
pub use read::read;
pub use show::{Seconds, Short};
pub use voters::Voters;

/// An event with its node and time. The list that holds a run's events has them in their real
/// order.
#[derive(Clone, Debug)]
pub struct LoggedEvent {
    /// The node that logged it.
    pub node: Arc<str>,
    /// Time since the run began.
    pub at: Duration,
    /// True time, which no node knows exactly.
    pub now: Timestamp,
    /// The event itself.
    pub event: Event,
}

/// The outcome of a transaction, as a node reported it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Committed at this timestamp; zero for a transaction that wrote nothing.
    Committed(Timestamp),
    /// It certainly did not commit.
    Aborted,
    /// Not known yet.
    Unknown,
}

/// The record of a transaction, as its owner hands it to the appender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decided {
    /// The stream.
    pub stream: StreamId,
    /// The position of the record.
    pub at: Position,
    /// The transaction.
    pub txn: TxnId,
    /// The number of the attempt.
    pub attempt: u32,
    /// Its snapshot; the last one if it has taken several.
    pub start: Timestamp,
    /// Its first snapshot, if it has taken several (R25) or is a further run (R22a).
    pub first_start: Option<Timestamp>,
    /// A blind write: it read nothing, so it counts as begun just before its commit.
    pub is_blind: bool,
    /// Its commit timestamp.
    pub commit: Timestamp,
    /// What it writes.
    pub written: Vec<Key>,
    /// The ranges of keys that it deletes.
    pub deleted: Vec<KeyRange>,
    /// What it read in this stream's range and wants checked at commit.
    pub checked: Vec<KeyRange>,
    /// What it wants checked in this stream's range from earlier snapshots on (R25).
    pub earlier: Vec<(Timestamp, KeyRange)>,
    /// The written keys whose additions the owner has repeated on newer values (R26).
    pub repeated: Vec<Key>,
    /// What it wants checked in this range in that case.
    pub addition_reads: Vec<Key>,
    /// The other ranges of the transaction, whose owners voted.
    pub participants: Vec<StreamId>,
}

impl Decided {
    /// Whether the owner has repeated an addition to this key.
    pub fn has_repeated(&self, key: &[u8]) -> bool {
        self.repeated.iter().any(|repeated| repeated.as_ref() == key)
    }

    /// Whether it writes or deletes one of these keys.
    pub fn writes_in(&self, keys: &KeyRange) -> bool {
        let is_in = |key: &Key| keys.contains(key.as_ref());
        self.written.iter().any(is_in) || self.deleted.iter().any(|range| range.overlaps(keys))
    }
}

/// A yes vote: this range allows the transaction to commit. R11 and R12 apply until the outcome is
/// known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voted {
    /// The range's stream.
    pub stream: StreamId,
    /// The epoch of the owner that voted.
    pub epoch: Epoch,
    /// The transaction.
    pub txn: TxnId,
    /// The number of the attempt.
    pub attempt: u32,
    /// The stream of the home, which decides.
    pub home: StreamId,
    /// The epoch of the home's owner.
    pub home_epoch: Epoch,
    /// The transaction's snapshot.
    pub start: Timestamp,
    /// The lowest commit timestamp that the voter allows.
    pub lower: Timestamp,
    /// The highest commit timestamp that the voter allows.
    pub promise: Timestamp,
    /// What it writes in this range.
    pub written: Vec<Key>,
    /// The ranges of keys that it deletes in this range.
    pub deleted: Vec<KeyRange>,
    /// What it read in this range and wants checked at commit.
    pub checked: Vec<KeyRange>,
    /// What it wants checked in this range from earlier snapshots on (R25).
    pub earlier: Vec<(Timestamp, KeyRange)>,
    /// What it wants checked in this range if an addition is repeated (R26).
    pub addition_reads: Vec<Key>,
}

/// One variant for each event; the table at [`meridian_protocol::events`] says when each is logged.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the table says it")]
pub enum Event {
    Booted,
    Started {
        txn: TxnId,
        start: Timestamp,
        present: bool,
    },
    Refreshed {
        txn: TxnId,
        start: Timestamp,
    },
    Deadlock {
        session: u64,
        cycle: Vec<u64>,
    },
    Lock {
        stream: StreamId,
        epoch: Epoch,
        event: LockEvent,
    },
    Ended {
        txn: TxnId,
        start: Timestamp,
        outcome: Outcome,
    },
    Told {
        txn: TxnId,
        outcome: Outcome,
    },
    Voters {
        stream: StreamId,
        at: Position,
        voters: Voters,
    },
    Opening {
        stream: StreamId,
        at: Position,
        adopted: Position,
        floor: Timestamp,
        lease_end: Timestamp,
        map: u64,
        resumed: bool,
        handed: bool,
    },
    Serving {
        stream: StreamId,
        epoch: Epoch,
        floor: Timestamp,
        window_low: Timestamp,
        lease_end: Timestamp,
    },
    Leased {
        stream: StreamId,
        epoch: Epoch,
        lease_end: Timestamp,
    },
    Decided(Decided),
    Voted(Voted),
    PrepareEnded {
        stream: StreamId,
        epoch: Epoch,
        txn: TxnId,
        attempt: u32,
        home: StreamId,
        home_epoch: Epoch,
        outcome: Outcome,
    },
    Raised {
        stream: StreamId,
        epoch: Epoch,
        floor: Timestamp,
        lsn: Lsn,
    },
    Barred {
        stream: StreamId,
        at: Position,
        txn: TxnId,
    },
    GivenUp {
        stream: StreamId,
        epoch: Epoch,
        txn: TxnId,
        attempt: u32,
        home_epoch: Epoch,
    },
    Named {
        stream: StreamId,
        epoch: Epoch,
        map: u64,
    },
    Released {
        stream: StreamId,
        at: Position,
        floor: Timestamp,
        sealed: bool,
        window_low: Timestamp,
    },
    Mapped {
        stream: StreamId,
        at: Position,
        map: Box<RangeMap>,
    },
    Answered {
        stream: StreamId,
        at: Position,
        commit: Timestamp,
    },
    Closed {
        stream: StreamId,
        closure: Closure,
    },
    Stopped {
        stream: StreamId,
        epoch: Epoch,
    },
    Counted {
        stream: StreamId,
        owner: Epoch,
        at: Position,
    },
    /// Logged by the simulation: an older copy replaced the journal node's disk.
    DiskPutBack,
    Mounted {
        disk: u128,
    },
    Recovered {
        stream: StreamId,
        promised: Epoch,
        last: Position,
    },
    Promised {
        stream: StreamId,
        epoch: Epoch,
    },
    Accepted {
        stream: StreamId,
        owner: Epoch,
        matched: Position,
    },
    Persisted {
        stream: StreamId,
        at: Position,
        timestamp: Timestamp,
    },
    Trimmed {
        stream: StreamId,
        at: Position,
    },
    Begun {
        stream: StreamId,
        at: Position,
    },
    Restored {
        stream: StreamId,
        at: Position,
    },
    Checkpointed {
        stream: StreamId,
        at: Position,
        horizon: Timestamp,
    },
    Followed {
        stream: StreamId,
        lsn: Lsn,
    },
    Applied {
        stream: StreamId,
        at: Position,
        commit: Timestamp,
        written: Vec<Key>,
        deleted: Vec<KeyRange>,
    },
    Skipped {
        stream: StreamId,
        after: Lsn,
        at: Position,
        last_commit: Timestamp,
    },
    Complete(Closure),
    NearlyComplete {
        closure: Closure,
        in_flight: Vec<Key>,
    },
    LookedUp {
        at: Timestamp,
        key: Key,
        newest: Timestamp,
    },
    Scanned {
        at: Timestamp,
        keys: KeyRange,
        newest: Timestamp,
    },
    Shown {
        at: Timestamp,
        newest: Timestamp,
    },
    /// `at` is zero if the pin ends.
    Pinned {
        id: u64,
        sequence: u64,
        at: Timestamp,
        horizon: Timestamp,
        lease_ms: u64,
    },
    Expired {
        horizon: Timestamp,
    },
    Deleted {
        replica: ReplicaId,
    },
}

impl Event {
    /// The event's name in the log.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Booted => "booted",
            Self::Started { .. } => "started",
            Self::Refreshed { .. } => "refreshed",
            Self::Deadlock { .. } => "deadlock",
            Self::Lock { event, .. } => event.name(),
            Self::Ended { .. } => "ended",
            Self::Told { .. } => "told",
            Self::Voters { .. } => "voters",
            Self::Opening { .. } => "opening",
            Self::Serving { .. } => "serving",
            Self::Leased { .. } => "leased",
            Self::Decided(_) => "decided",
            Self::Voted(_) => "voted",
            Self::PrepareEnded { .. } => "prepare_ended",
            Self::Raised { .. } => "raised",
            Self::Barred { .. } => "barred",
            Self::GivenUp { .. } => "given_up",
            Self::Named { .. } => "named",
            Self::Released { .. } => "released",
            Self::Mapped { .. } => "mapped",
            Self::Answered { .. } => "answered",
            Self::Closed { .. } => "closed",
            Self::Stopped { .. } => "stopped",
            Self::Counted { .. } => "counted",
            Self::DiskPutBack => "disk_put_back",
            Self::Mounted { .. } => "mounted",
            Self::Recovered { .. } => "recovered",
            Self::Promised { .. } => "promised",
            Self::Accepted { .. } => "accepted",
            Self::Persisted { .. } => "persisted",
            Self::Trimmed { .. } => "trimmed",
            Self::Begun { .. } => "begun",
            Self::Restored { .. } => "restored",
            Self::Checkpointed { .. } => "checkpointed",
            Self::Followed { .. } => "followed",
            Self::Applied { .. } => "applied",
            Self::Skipped { .. } => "skipped",
            Self::Complete(_) => "complete",
            Self::NearlyComplete { .. } => "nearly_complete",
            Self::LookedUp { .. } => "looked_up",
            Self::Scanned { .. } => "scanned",
            Self::Shown { .. } => "shown",
            Self::Pinned { .. } => "pinned",
            Self::Expired { .. } => "expired",
            Self::Deleted { .. } => "deleted",
        }
    }

    /// If a lease became durable with this event: its stream, epoch and end.
    pub fn durable_lease(&self) -> Option<(StreamId, Epoch, Timestamp)> {
        match self {
            Self::Serving {
                stream,
                epoch,
                lease_end,
                ..
            }
            | Self::Leased {
                stream,
                epoch,
                lease_end,
            } => Some((*stream, *epoch, *lease_end)),
            _ => None,
        }
    }

    /// The transaction that the event is about.
    pub fn txn(&self) -> Option<TxnId> {
        match self {
            Self::Started { txn, .. }
            | Self::Refreshed { txn, .. }
            | Self::Ended { txn, .. }
            | Self::Told { txn, .. }
            | Self::Voted(Voted { txn, .. })
            | Self::PrepareEnded { txn, .. }
            | Self::Barred { txn, .. }
            | Self::GivenUp { txn, .. }
            | Self::Decided(Decided { txn, .. }) => Some(*txn),
            _ => None,
        }
    }
}
