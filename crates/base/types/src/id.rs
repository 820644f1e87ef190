//! Identifiers and log positions.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use uuid::Uuid;

use crate::Timestamp;

macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident, $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }
    };
}

number_id!(
    /// A stream: a replicated log in the journal. Each key range has one.
    StreamId,
    "s"
);
number_id!(
    /// A range of keys that one adjudicator owns at a time.
    RangeId,
    "r"
);
number_id!(
    /// The epoch of a stream: it grows with each takeover. Only the owner of the highest epoch
    /// appends.
    Epoch,
    "e"
);
number_id!(
    /// Log sequence number: the position of an entry in its stream. The first entry has 1; 0 means
    /// "before all".
    Lsn,
    ""
);

number_id!(
    /// A journal group: a fixed set of journal nodes.
    GroupId,
    "g"
);
number_id!(
    /// A replica of a shard, among those of its storage node.
    ReplicaId,
    "p"
);

impl ReplicaId {
    /// The replica that a storage node has by its configuration.
    pub const CONFIGURED: Self = Self(0);
}

impl StreamId {
    /// The stream that holds the range map, and no keys.
    pub const META: Self = Self(0);
}

impl Epoch {
    /// The epoch after this one.
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl Lsn {
    /// The next lsn.
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// The lsn of an entry and its epoch. Ordered by epoch first: a takeover compares logs that way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// The epoch of the entry at `lsn`.
    pub epoch: Epoch,
    /// The position in the log.
    pub lsn: Lsn,
}

impl Position {
    /// Before the first entry of a stream.
    pub const START: Self = Self {
        epoch: Epoch(0),
        lsn: Lsn(0),
    };

    /// A position from its parts.
    pub fn new(epoch: u64, lsn: u64) -> Self {
        Self {
            epoch: Epoch(epoch),
            lsn: Lsn(lsn),
        }
    }
}

/// The last trimmed entry of a log, and what a new owner must know of all trimmed entries (R18).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogBase {
    /// The last trimmed entry. It is committed.
    pub position: Position,
    /// The highest commit timestamp of the entries up to there.
    pub last_commit: Timestamp,
    /// The highest lease_end of the entries up to there.
    pub lease_end: Timestamp,
}

/// R13: a closed timestamp, the owner's promise that no transaction which writes the range ever
/// gets `commit <= x`, except those recorded at or before the positions in `after`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Closure {
    /// The range.
    pub range: RangeId,
    /// The owner's epoch, for display and to drop old messages. A closed timestamp stays true under
    /// later owners.
    pub epoch: Epoch,
    /// Complete up to and including this timestamp.
    pub x: Timestamp,
    /// What a subscriber must have applied before it may rely on this closed timestamp. At most one
    /// lsn per stream, ordered by stream.
    pub after: Vec<(StreamId, Lsn)>,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.epoch, self.lsn)
    }
}

macro_rules! uuid_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub Uuid);

        impl $name {
            /// The 16 bytes as they are sent.
            pub fn to_bytes(self) -> Bytes {
                Bytes::copy_from_slice(self.0.as_bytes())
            }

            /// The id from the bytes as they are sent; `None` unless there are exactly 16.
            pub fn from_slice(bytes: &[u8]) -> Option<Self> {
                Uuid::from_slice(bytes).ok().map(Self)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.0)
            }
        }

        impl FromStr for $name {
            type Err = uuid::Error;
            fn from_str(s: &str) -> Result<Self, uuid::Error> {
                Uuid::parse_str(s).map(Self)
            }
        }
    };
}

uuid_id!(
    /// A transaction. The client that begins it chooses the id (a version 7 UUID).
    TxnId
);
uuid_id!(
    /// A cluster. Nodes refuse nodes of another cluster.
    ClusterId
);
uuid_id!(
    /// The disk of a journal node. A disk that replaces a lost one gets a new id.
    DiskId
);

/// The name of a node as the cluster's configuration gives it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeName(pub String);

impl From<&str> for NodeName {
    fn from(name: &str) -> Self {
        Self(name.to_owned())
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The commit token: all that a client needs to ask any query processor for the outcome (R1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitToken {
    /// The transaction.
    pub txn: TxnId,
    /// Its start, or any lower bound of it. The same in every retry of the commit.
    pub start: Timestamp,
    /// The home: the stream that will hold the commit record. If a split or merge retires it first,
    /// another stream does, and the token stays valid. `None` while it is not chosen yet.
    pub home: Option<StreamId>,
}

impl TxnId {
    /// When the id was created, if it is a UUID of version 7. One of 64 random ids looks like one.
    pub fn made_at(self) -> Option<Timestamp> {
        // Other variants have no version.
        if self.0.get_variant() != uuid::Variant::RFC4122 || self.0.get_version_num() != 7 {
            return None;
        }
        let millis = self.0.as_u64_pair().0 >> 16;
        Some(Timestamp(millis.saturating_mul(1_000_000)))
    }
}

/// The name of an attempt to commit. Always compare the whole name, never a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Attempt {
    /// The transaction.
    pub txn: TxnId,
    /// Rises at one query processor, where the next attempt begins only when this one can no longer
    /// commit. Copies of the transaction at other query processors use other numbers (R22).
    pub number: u32,
    /// The home: the stream that will hold the commit record.
    pub home: StreamId,
    /// The epoch of the home. Only its owner in this epoch may decide the attempt.
    pub home_epoch: Epoch,
}
