//! How much a transaction has written, and the limits on that.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::store::Transaction;
use meridian_sql_types::encoding::key::MAX_KEY_BYTES;
use meridian_sql_types::{SqlError, SqlResult};
use meridian_types::ClusterVersion;
use meridian_types::limits::{MAX_TXN_BYTES, MAX_TXN_KEYS, MAX_VALUE_BYTES, OLD_MAX_KEY_BYTES};
use smallvec::SmallVec;

/// Of some writes, as the store counts them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Size {
    pub(crate) keys: usize,
    pub(crate) bytes: usize,
}

impl Size {
    /// The largest commit of the store.
    pub(crate) const MAX: Self = Self {
        keys: MAX_TXN_KEYS,
        bytes: MAX_TXN_BYTES,
    };

    pub(crate) fn add(&mut self, other: Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
    }

    pub(crate) fn is_within(self, limit: Self) -> bool {
        self.keys <= limit.keys && self.bytes <= limit.bytes
    }
}

/// Whether a key belongs to the rows of a table: an entry of an index, or a marker of a lock.
pub(crate) fn is_row_key(key: &[u8]) -> bool {
    keys::index_of(key).is_some_and(|index| index != u32::MAX)
}

/// Whether an undo layer can have this key. Guard keys and markers count by their tombstones.
pub(crate) fn is_entry(key: &[u8]) -> bool {
    is_row_key(key) && keys::index_of(key) != Some(0)
}

/// Why a transaction has stored rows or index entries. A full disk takes only deletions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Growth {
    /// It has stored none.
    None,
    /// Only for the referential actions and triggers of `DELETE` statements.
    ByDeletion,
    /// For another statement.
    Data,
}

/// Upper bounds: replaced and undone writes may count.
#[derive(Clone, Default)]
pub(crate) struct Sizes {
    /// Of every write so far.
    pub(crate) all: Size,
    /// Of the write set.
    pub(crate) distinct: Size,
    /// Of the row keys of each table, by its storage.
    pub(crate) tables: SmallVec<(u32, Size), 2>,
    /// The other keys, which no layer takes, with the epoch of their first write and their bytes.
    direct: BTreeMap<Bytes, (u64, usize)>,
    direct_bytes: usize,
    /// The epoch of the first write of [`Growth::ByDeletion`] that is not undone.
    grown_by_deletion: Option<u64>,
    /// The same for [`Growth::Data`].
    grown_by_data: Option<u64>,
    /// Whether the running statement is a `DELETE`.
    pub(super) is_deleting: bool,
}

impl Sizes {
    pub(crate) fn direct(&self) -> Size {
        Size {
            keys: self.direct.len(),
            bytes: self.direct_bytes,
        }
    }

    /// Notes that the running statement stores a row or an index entry.
    pub(super) fn grow(&mut self, epoch: u64) {
        let first = if self.is_deleting {
            &mut self.grown_by_deletion
        } else {
            &mut self.grown_by_data
        };
        first.get_or_insert(epoch);
    }

    pub(crate) fn growth(&self) -> Growth {
        match (self.grown_by_data, self.grown_by_deletion) {
            (Some(_), _) => Growth::Data,
            (None, Some(_)) => Growth::ByDeletion,
            (None, None) => Growth::None,
        }
    }

    pub(crate) fn has_direct(&self, key: &Bytes) -> bool {
        self.direct.contains_key(key)
    }

    /// Whether it has marked the entries of an index of this table as garbage.
    pub(crate) fn drops_index_of(&self, storage: u32) -> bool {
        let marks = keys::dropped_index(storage, 0)..=keys::dropped_index(storage, u32::MAX);
        self.direct.range(marks).next().is_some()
    }

    /// Counts the write of a key that is no row key, or refuses it.
    pub(super) fn add_direct(&mut self, key: &Bytes, bytes: usize, epoch: u64) -> SqlResult<()> {
        let known = self.direct.get(key).copied();
        let size = Size {
            keys: self.direct.len() + usize::from(known.is_none()),
            bytes: self.direct_bytes - known.map_or(0, |(_, bytes)| bytes) + bytes,
        };
        if !size.is_within(Size::MAX) {
            let what = "the transaction changes too many objects of the schema";
            return Err(SqlError::over_limit(what)
                .detail(format!("Their definitions may have {}.", store_limits()))
                .hint("Commit after every 1,000 objects."));
        }
        self.direct
            .insert(key.clone(), (known.map_or(epoch, |(first, _)| first), bytes));
        self.direct_bytes = size.bytes;
        Ok(())
    }

    /// `storage`: of a row key. `is_new`: the write set may have lacked the key.
    pub(super) fn add(&mut self, storage: Option<u32>, bytes: usize, is_new: bool) {
        let keys = usize::from(is_new);
        self.all.add(Size { keys: 1, bytes });
        self.distinct.add(Size { keys, bytes });
        let Some(storage) = storage else { return };
        match self.tables.binary_search_by_key(&storage, |(known, _)| *known) {
            Ok(position) => self.tables[position].1.add(Size { keys, bytes }),
            Err(position) => self.tables.insert(position, (storage, Size { keys, bytes })),
        }
    }

    pub(super) fn roll_back(&mut self, mark: u64) {
        self.grown_by_deletion.take_if(|epoch| *epoch > mark);
        self.grown_by_data.take_if(|epoch| *epoch > mark);
        self.direct.retain(|_, (epoch, _)| *epoch <= mark);
        self.direct_bytes = self.direct.values().map(|(_, bytes)| bytes).sum();
    }
}

pub(crate) fn store_limits() -> String {
    format!("{MAX_TXN_KEYS} keys and {} MiB", MAX_TXN_BYTES >> 20)
}

/// Whether keys may be longer than older nodes allow. A job's transaction that only writes may not
/// know the cluster version yet, and leaves the decision to the store.
pub(super) fn takes_long_keys(txn: &dyn Transaction) -> bool {
    let is_version_unknown = txn.validation().is_some_and(|cluster| {
        cluster.snapshot().is_none() && cluster.cluster_version() == ClusterVersion::FIRST
    });
    is_version_unknown || Feature::WiderLimits.is_enabled(txn)
}

/// Refuses a write that the store would.
pub(super) fn check_lengths(
    key_bytes: usize,
    value_bytes: usize,
    takes_long_keys: impl FnOnce() -> bool,
) -> SqlResult<()> {
    let (what, hint) = if key_bytes > OLD_MAX_KEY_BYTES && !takes_long_keys() {
        (
            format!("index row size exceeds maximum {OLD_MAX_KEY_BYTES} before cluster version 15"),
            "Upgrade all nodes, then run kv-cli raise-version.",
        )
    } else if key_bytes > MAX_KEY_BYTES {
        (
            format!("index row size exceeds maximum {MAX_KEY_BYTES}"),
            "Index a hash of the value, such as md5(), or a prefix of it.",
        )
    } else if value_bytes > MAX_VALUE_BYTES {
        (
            format!("row is too big: size {value_bytes}, maximum size {MAX_VALUE_BYTES}"),
            "Divide it among several rows.",
        )
    } else {
        return Ok(());
    };
    Err(SqlError::over_limit(what).hint(hint))
}
