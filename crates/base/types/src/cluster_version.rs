//! The cluster version: which formats and messages every member of a cluster understands.

use std::fmt;

/// The version of a whole cluster. It only rises, and only when all members support the new one.
/// Programs that do not support it cannot be members afterwards.
///
/// A feature that older programs would misread gets a constant here, and is used only while
/// [`RangeMap::cluster_version`](crate::RangeMap::cluster_version) is at least that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterVersion(pub u32);

impl ClusterVersion {
    /// A cluster whose version was never raised. Its members need not know about versions.
    pub const FIRST: Self = Self(1);
    /// All members check the voters and the cluster version, and keep R22.
    pub const CHECKED_MEMBERS: Self = Self(2);
    /// Owners keep locks and check from earlier snapshots, and SQL nodes write guard keys.
    pub const LOCKS: Self = Self(3);
    /// SQL nodes read and write index entries that hold included columns.
    pub const INCLUDED_COLUMNS: Self = Self(4);
    /// SQL nodes read layers and out-of-line values. Storage keeps pinned snapshots, and tells what
    /// has changed since one.
    pub const LARGE_TRANSACTIONS: Self = Self(5);
    /// SQL nodes know routines, triggers, policies, inverted indexes and further types.
    pub const EXTENDED_SQL: Self = Self(6);
    /// The range map lists the members, so nodes can join and be decommissioned.
    pub const STORED_MEMBERS: Self = Self(7);
    /// SQL nodes know the operators and casts of users, typed tables, and the geometric types.
    pub const OPERATORS_AND_CASTS: Self = Self(7);
    /// Streams move between journal groups, shards between storage nodes, and tables span ranges.
    /// Checkpoints are incremental. Keys can expire.
    pub const ELASTIC: Self = Self(8);
    /// SQL nodes know unpadded and hashed index keys, and the other formats of release 0.1.16,
    /// which docs/storage.md lists.
    pub const KEY_FORMS: Self = Self(9);
    /// The owner of a sealed stream sends its state to the owners of the streams that follow.
    pub const INHERITED_STATE: Self = Self(9);
    /// A commit may change its home, because every node asks the other streams for its outcome too.
    pub const CHANGING_HOMES: Self = Self(9);
    /// The claims of SQL nodes name their liveness leases.
    pub const NODE_LIVENESS: Self = Self(10);
    /// Every SQL node deletes the guard key of the catalog when it changes a permanent object.
    pub const CATALOG_GUARD: Self = Self(11);
    /// SQL nodes leave markers of strong table locks, and expect PostgreSQL's weaker lock modes.
    pub const WEAK_LOCKS: Self = Self(12);
    /// A locker can await holders without queueing, and SQL's writers commit beside renames and
    /// changes of publications.
    pub const ONLINE_CHANGES: Self = Self(13);
    /// Nodes know compressed data, and SQL's writers commit beside large transactions.
    pub const LARGE_DATA: Self = Self(14);
    /// Nodes take longer keys and values, and know the other formats of release 0.1.30, which
    /// docs/storage.md lists.
    pub const WIDER_LIMITS: Self = Self(15);
    /// SQL nodes tell all rows apart in their locks, also by long or changed primary keys.
    pub const ROW_IDENTITY: Self = Self(16);
    /// SQL nodes read all layers of a table, so large commits do not wait for each other's folds.
    pub const SHARED_LAYERS: Self = Self(17);
    /// SQL nodes know undo layers, so large inserts are journaled once.
    pub const UNDO_LAYERS: Self = Self(18);
    /// SQL nodes know partitioned tables.
    pub const PARTITIONS: Self = Self(19);
    /// A range can be any set of keys, and mirrors take weak table locks.
    pub const KEY_SETS: Self = Self(20);
    /// Shards merge, and a replica is restored from several that each hold a part of its keys.
    pub const SHARD_MERGES: Self = Self(20);
    /// SQL nodes pin databases and tables to regions.
    pub const PINNED_REGIONS: Self = Self(20);
    /// Participants repeat additions, and a home need not be written.
    pub const HARMLESS_SPLITS: Self = Self(20);
    /// SQL nodes know further kinds of objects, such as vectors, collations and large objects.
    pub const FURTHER_OBJECTS: Self = Self(21);
    /// SQL nodes challenge the liveness leases that rest, and ask the workers of subscriptions when
    /// they have last heard their publishers.
    pub const RESTING_LEASES: Self = Self(22);
    /// SQL nodes know the claims of replication slots, and the other formats of release 0.1.47,
    /// which docs/storage.md lists.
    pub const CLAIMED_SLOTS: Self = Self(23);
    /// SQL nodes know the formats of release 0.1.52, which docs/storage.md lists.
    pub const RESTING_LOCKS: Self = Self(24);
    /// The highest version that this program supports.
    pub const SUPPORTED: Self = Self::RESTING_LOCKS;

    /// The version in a message. Programs that do not know about versions send 0.
    pub fn from_wire(version: u32) -> Self {
        Self(version).max(Self::FIRST)
    }
}

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
