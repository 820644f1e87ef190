//! The basic types of Meridian: keys, key ranges, timestamps, identifiers, limits and the range
//! map.
//!
//! Everything here is a plain value. This crate performs no I/O, reads no clock, draws no random
//! numbers and depends on no other crate of the project.
#![forbid(unsafe_code)]

mod addition;
mod cluster_version;
mod id;
mod journal_groups;
mod key;
mod key_set;
pub mod limits;
mod lock;
mod members;
pub mod mutation;
mod packed_locks;
mod program;
mod range_map;
mod role;
mod row_lookup;
mod tables;
mod time;
mod watch;

pub use addition::{Addition, AtomicOperation, NumberEncoding};
pub use cluster_version::ClusterVersion;
pub use id::{
    Attempt, Closure, ClusterId, CommitToken, DiskId, Epoch, GroupId, LogBase, Lsn, NodeName, Position,
    RangeId, ReplicaId, StreamId, TxnId,
};
pub use journal_groups::{GroupChange, JournalGroups, StreamGroup, StreamMove};
pub use key::{Key, KeyRange, LEASES_PREFIX, Write};
pub use key_set::{KeySet, Span, Stripes};
pub use lock::{
    Grant, LOCK_CERTAIN_FOR, LOCK_LEASE, LOCK_YIELDS_AFTER, Lock, LockEntry, LockMode, LockOutcome,
    LockRequest, LockWait, LockWaiting, LockerId,
};
pub use members::{
    JournalShape, Member, MemberChange, MemberState, Members, Placement, PlacementChange, PlacementStep,
    RemovalRefused, Replica,
};
pub use packed_locks::{KeyPage, LockList, MAX_PACKED_BYTES, PackedLocks};
pub use program::{Program, StartProgram};
pub use range_map::{
    Adjudicators, Balance, ChangeRefused, Destination, MAX_CARRIED_BARS, RangeMap, RangeMapEntry, Rebalance,
    Reshape, Reshaping, RetiredStream, StreamEnd, StreamOrigin, candidates,
};
pub use role::Role;
pub use row_lookup::{FoundRow, RowKeys, RowLookup};
pub use tables::{
    KnownKeys, Mirror, NumberedKey, TABLES_CATALOG, TABLES_MARKERS, TABLES_PREFIX, TableKey, is_table_key,
};
pub use time::{Interval, Timestamp, TimestampOverflow, micros, millis, nanos};
pub use watch::{RESERVED_KEYS, table_keys, watched_spans};
