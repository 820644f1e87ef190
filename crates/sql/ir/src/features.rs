//! The features of SQL that older nodes would misread or ignore, with the cluster version of each.

use meridian_sql_types::{SqlError, SqlResult};
use meridian_types::ClusterVersion;

use crate::store::Transaction;

/// What only a raised cluster version allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Index entries that hold the columns of INCLUDE.
    IncludedColumns,
    /// Layers, and values that lie beside their rows.
    LargeTransactions,
    /// Every node keeps a heartbeat for its temporary tables.
    Heartbeats,
    /// GRANT for single columns.
    ColumnPrivileges,
    /// Inverted indexes, and exclusion constraints.
    InvertedIndexes,
    /// CREATE MATERIALIZED VIEW.
    MaterializedViews,
    /// LISTEN and NOTIFY.
    Notifications,
    /// CREATE ROLE and its relatives.
    RoleStatements,
    /// Functions, procedures, aggregates and triggers.
    Routines,
    /// Policies, and tables that enforce them.
    RowSecurity,
    /// Domains, composite types, ranges, and most built-in types with a codec.
    UserTypes,
    /// Geometric types, `money`, `pg_lsn`, `xid8`, and more kinds of ranges.
    GeometryAndRanges,
    /// Members of `pg_read_all_settings` and `pg_signal_backend`.
    MonitoringRoles,
    /// CREATE OPERATOR and CREATE CAST.
    OperatorsAndCasts,
    /// CREATE TABLE … OF.
    TypedTables,
    /// Publications, replication slots and subscriptions.
    Replication,
    /// GRANT and REVOKE on built-in objects.
    BuiltInPrivileges,
    /// Positions of replication that count bytes.
    CountedLsns,
    /// Stored intervals that are infinite.
    InfiniteIntervals,
    /// Unpadded and hashed index keys, and collations in the expressions of indexes.
    KeyForms,
    /// Claims that name the liveness lease of their node.
    NodeLiveness,
    /// Every change of a permanent object deletes the guard key of the catalog.
    CatalogGuard,
    /// Every table lock leaves a marker of its mode, so compatible holders need not conflict.
    WeakLocks,
    /// Renames, changes of publications and concurrent index builds do not lock writers out.
    OnlineChanges,
    /// Values are compressed, and writers commit beside large transactions.
    LargeData,
    /// Publishers of layers take turns, and a check of a staged marker revokes an announcement.
    OrderedLayers,
    /// Keys and definitions that exceed the limits of older nodes.
    WiderLimits,
    /// A large commit writes the keys of its new tables and indexes without a layer.
    DirectWrites,
    /// Each row has guards and markers of its own, and a changed primary key leaves a pointer.
    RowIdentity,
    /// A table can have several layers.
    SharedLayers,
    /// A large insert goes to its place beneath an undo layer.
    UndoLayers,
    /// PARTITION BY.
    Partitions,
    /// The parameter `meridian.region` of tables and databases.
    PinnedRegions,
    /// A partition whose concurrent detach is pending, and further kinds of partition keys.
    WholePartitions,
    /// Row filters and column lists of publications.
    PublicationFilters,
    /// Large objects.
    LargeObjects,
    /// Rows have the stamp of their writer.
    RowStamps,
    /// CREATE COLLATION, and indexes in the order of a locale.
    Collations,
    /// Databases that are copies of a template, or in SQL_ASCII.
    DatabaseOptions,
    /// The types `ltree`, `xml` and `macaddr8`, and further built-in functions in definitions.
    FurtherTypes,
    /// The SQL of PostgreSQL 16 to 18 in definitions, and databases of version 18.
    NewerSql,
    /// The types and indexes of pgvector.
    Vectors,
    /// Liveness leases that are not renewed, and keepalives of publishers that are not stored.
    RestingLeases,
    /// The record of the catalog's version says since when only temporary objects have changed.
    TemporaryVersions,
    /// The session that uses a replication slot holds a claim instead of a lock.
    ClaimedSlots,
    /// A row that moves to another partition leaves a trace for those who wait for it.
    MovedRows,
    /// The advisory locks of idle sessions are not renewed.
    RestingLocks,
    /// Descriptors record their conversions, by which the users of a cast are found.
    TrackedCasts,
}

impl Feature {
    /// The first cluster version with the feature.
    pub fn version(self) -> ClusterVersion {
        match self {
            Self::IncludedColumns => ClusterVersion::INCLUDED_COLUMNS,
            Self::LargeTransactions | Self::Heartbeats => ClusterVersion::LARGE_TRANSACTIONS,
            Self::ColumnPrivileges
            | Self::InvertedIndexes
            | Self::MaterializedViews
            | Self::Notifications
            | Self::RoleStatements
            | Self::Routines
            | Self::RowSecurity
            | Self::UserTypes => ClusterVersion::EXTENDED_SQL,
            Self::GeometryAndRanges | Self::MonitoringRoles | Self::OperatorsAndCasts | Self::TypedTables => {
                ClusterVersion::OPERATORS_AND_CASTS
            }
            Self::Replication => ClusterVersion::ELASTIC,
            Self::BuiltInPrivileges | Self::CountedLsns | Self::InfiniteIntervals | Self::KeyForms => {
                ClusterVersion::KEY_FORMS
            }
            Self::NodeLiveness => ClusterVersion::NODE_LIVENESS,
            Self::CatalogGuard => ClusterVersion::CATALOG_GUARD,
            Self::WeakLocks => ClusterVersion::WEAK_LOCKS,
            Self::OnlineChanges => ClusterVersion::ONLINE_CHANGES,
            Self::LargeData => ClusterVersion::LARGE_DATA,
            Self::OrderedLayers | Self::WiderLimits | Self::DirectWrites => ClusterVersion::WIDER_LIMITS,
            Self::RowIdentity => ClusterVersion::ROW_IDENTITY,
            Self::SharedLayers => ClusterVersion::SHARED_LAYERS,
            Self::UndoLayers => ClusterVersion::UNDO_LAYERS,
            Self::Partitions => ClusterVersion::PARTITIONS,
            Self::PinnedRegions => ClusterVersion::PINNED_REGIONS,
            Self::WholePartitions
            | Self::PublicationFilters
            | Self::LargeObjects
            | Self::RowStamps
            | Self::Collations
            | Self::DatabaseOptions
            | Self::FurtherTypes
            | Self::NewerSql
            | Self::Vectors => ClusterVersion::FURTHER_OBJECTS,
            Self::RestingLeases => ClusterVersion::RESTING_LEASES,
            Self::TemporaryVersions | Self::ClaimedSlots | Self::MovedRows => ClusterVersion::CLAIMED_SLOTS,
            Self::RestingLocks | Self::TrackedCasts => ClusterVersion::RESTING_LOCKS,
        }
    }

    /// Whether a transaction that has read may use the feature. A store without versions has all.
    pub fn is_enabled(self, txn: &dyn Transaction) -> bool {
        txn.validation()
            .is_none_or(|cluster| cluster.cluster_version() >= self.version())
    }

    /// Fails unless the feature is enabled. `what`: the use of it, as the error names it.
    pub fn require(self, txn: &dyn Transaction, what: &str) -> SqlResult<()> {
        if self.is_enabled(txn) {
            Ok(())
        } else {
            Err(self.refusal(what))
        }
    }

    /// The error of [`Self::require`].
    pub fn refusal(self, what: &str) -> SqlError {
        SqlError::unsupported(format!("{what} before cluster version {}", self.version()))
            .hint("Upgrade all nodes, then run kv-cli raise-version.")
    }
}
