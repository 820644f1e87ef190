//! One snapshot of the store, with the layers that are published in it.
//!
//! It spares a small transaction most of its calls to the store: what it will probably read is
//! prefetched in one request, and nothing is read twice.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::{Catalog, is_current, is_sufficient, keys};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::store::{Begin, Transaction, Validation, last_key};
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::state;
use meridian_types::mutation::{Rule, is_broken};
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::gaps::Gaps;
use crate::layer::{Layer, List};
use crate::run::{Run, hash};
use crate::{Transactions, successor};

/// The capacity of the cache.
const MAX_KEYS: usize = 64;
const MAX_BYTES: usize = 64 << 10;
/// After a read of so many keys of which none exists, it looks where their indexes end.
const MIN_MISSES: usize = 500;

pub(crate) struct Snapshot {
    pub(crate) txn: Arc<dyn Transaction>,
    /// `None`: the cluster version has neither locks nor checks from earlier snapshots.
    pub(crate) timestamp: Option<u64>,
    /// Whether the cluster version has layers, and storage validates.
    pub(crate) has_layers: bool,
    /// Whether the cluster version had the catalog's guard key at the first read. A resumed
    /// transaction reports a later version for the same snapshot.
    pub(crate) has_catalog_guard: bool,
    pub(crate) has_weak_locks: bool,
    pub(crate) has_packed_locks: bool,
    pub(crate) has_row_identity: bool,
    pub(crate) layers: Vec<Layer>,
    /// Staged layers, which concern only commits.
    pub(crate) announced: Vec<Layer>,
    /// The keys to prefetch in the snapshot that follows this one.
    pub(crate) expected_next: Mutex<Vec<Bytes>>,
    /// Those of the layers that were read.
    runs: Mutex<Vec<(u32, Arc<Run>)>>,
    cache: Mutex<Cache>,
    /// For some indexes, by their storage and id: no stored key is this one or greater.
    ceilings: Mutex<BTreeMap<(u32, u32), Bytes>>,
    gaps: Gaps,
}

/// Values of the store, without the layers.
#[derive(Default)]
struct Cache {
    /// Copies of all keys and values. A slice would keep the whole message of the store in memory.
    bytes: Vec<u8>,
    entries: SmallVec<Cached, 3>,
    has_overflowed: bool,
}

/// Positions in [`Cache::bytes`]. The value follows its key.
struct Cached {
    key: Range<usize>,
    value_end: Option<usize>,
    was_read: bool,
    /// The copy for all reads after the first. Sharing takes an allocation, and few values need it.
    shared: Option<Bytes>,
}

impl Cache {
    fn position(&self, key: &[u8]) -> Option<usize> {
        self.entries.iter().position(|entry| {
            let known = &self.bytes[entry.key.clone()];
            // Keys begin alike, so their ends tell most of them apart.
            known.last() == key.last() && known == key
        })
    }

    fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let found = &self.entries[self.position(key)?];
        Some(found.value_end.map(|end| &self.bytes[found.key.end..end]))
    }

    fn copy(&mut self, key: &[u8]) -> Option<Option<Bytes>> {
        let position = self.position(key)?;
        let found = &mut self.entries[position];
        let Some(end) = found.value_end else {
            return Some(None);
        };
        let value = &self.bytes[found.key.end..end];
        let copy = || Bytes::copy_from_slice(value);
        Some(Some(match std::mem::replace(&mut found.was_read, true) {
            true => found.shared.get_or_insert_with(copy).clone(),
            false => copy(),
        }))
    }

    fn note<'a>(&mut self, keys: impl Iterator<Item = &'a Bytes> + Clone, values: &[Option<Bytes>]) {
        let total: usize = keys.clone().map(Bytes::len).sum();
        let total = total + values.iter().flatten().map(Bytes::len).sum::<usize>();
        if self.bytes.is_empty() && total <= MAX_BYTES {
            self.bytes.reserve(total);
        }
        for (key, value) in keys.zip(values) {
            let start = self.bytes.len();
            let end = start + key.len() + value.as_ref().map_or(0, Bytes::len);
            if self.entries.len() >= MAX_KEYS || end > MAX_BYTES {
                self.has_overflowed = true;
            } else if self.get(key).is_none() {
                self.bytes.extend_from_slice(key);
                self.bytes.extend_from_slice(value.as_deref().unwrap_or_default());
                self.entries.push(Cached {
                    key: start..start + key.len(),
                    value_end: value.is_some().then_some(end),
                    was_read: false,
                    shared: None,
                });
            }
        }
    }
}

impl Snapshot {
    /// Reads the snapshot that a transaction takes next, and these keys in it.
    pub(crate) async fn read(txn: Arc<dyn Transaction>, mut expected: Vec<Bytes>) -> SqlResult<Arc<Self>> {
        let own = [keys::catalog_version(), keys::layers()];
        if expected.len() > MAX_KEYS {
            expected.clear();
        }
        expected.retain(|key| !own.contains(key));
        let asked = [&own[..], &expected[..]].concat();
        let found = match txn.get(asked, false).await {
            // The statements may not need these keys, or not all at once.
            Err(error) if error.code == state::PROGRAM_LIMIT_EXCEEDED => txn.get(own.to_vec(), false).await?,
            found => found?,
        };
        let list = List::decode(found.get(1).and_then(Option::as_ref))?;
        let mut cache = Cache::default();
        cache.note(own.iter().chain(&expected), &found);
        let validation = txn.validation();
        let timestamp = validation.and_then(Validation::snapshot);
        let version = validation.map(Validation::cluster_version);
        let has = |feature: Feature| version.is_none_or(|version| version >= feature.version());
        let has_layers = timestamp.is_some() && has(Feature::LargeTransactions);
        Ok(Arc::new(Self {
            has_layers,
            has_catalog_guard: has(Feature::CatalogGuard),
            has_weak_locks: has(Feature::WeakLocks),
            has_packed_locks: has_layers && has(Feature::LargeData),
            has_row_identity: has(Feature::RowIdentity),
            txn,
            timestamp,
            layers: list.published,
            announced: list.announced,
            expected_next: Mutex::default(),
            runs: Mutex::default(),
            cache: Mutex::new(cache),
            ceilings: Mutex::default(),
            gaps: Gaps::default(),
        }))
    }

    /// Reads an earlier snapshot.
    pub(crate) async fn at(shared: &Transactions, timestamp: u64) -> SqlResult<Arc<Self>> {
        let begin = Begin::reading_at(timestamp);
        Self::read(shared.store().begin(begin).await?.into(), Vec::new()).await
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.txn.validation().is_some_and(Validation::is_suspended)
    }

    pub(crate) fn has_catalog(&self, catalog: &Catalog) -> bool {
        let cache = self.cache.lock();
        is_current(catalog, cache.get(&keys::catalog_version()).flatten())
    }

    pub(crate) fn has_permanent_objects_of(&self, catalog: &Catalog) -> bool {
        let cache = self.cache.lock();
        is_sufficient(catalog, cache.get(&keys::catalog_version()).flatten())
    }

    /// The keys that were read, if they are few.
    pub(crate) fn read_keys(&self) -> Vec<Bytes> {
        let cache = self.cache.lock();
        let entries = cache.entries.iter().filter(|_| !cache.has_overflowed);
        entries
            .map(|entry| Bytes::copy_from_slice(&cache.bytes[entry.key.clone()]))
            .collect()
    }

    /// The layers of the table to which a key belongs. No two of them have the same key.
    pub(crate) async fn layers_of(
        &self,
        shared: &Transactions,
        key: &[u8],
    ) -> SqlResult<SmallVec<Arc<Run>, 2>> {
        let mut runs = SmallVec::new();
        for layer in &self.layers {
            if keys::storage(key).is_some_and(|storage| layer.covers(storage)) && !is_broken(Rule::LayerRead)
            {
                runs.push(self.run_of(shared, layer).await?);
            }
        }
        Ok(runs)
    }

    /// The blocks that a published or announced layer has in this snapshot.
    pub(crate) async fn run_of(&self, shared: &Transactions, layer: &Layer) -> SqlResult<Arc<Run>> {
        if let Some((_, run)) = self
            .runs
            .lock()
            .iter()
            .find(|(number, _)| *number == layer.number)
        {
            return Ok(run.clone());
        }
        let directory = Box::pin(shared.directories.of(layer, &*self.txn)).await?;
        let run = Arc::new(Run::of_layer(directory, self.txn.clone(), layer.number));
        self.runs.lock().push((layer.number, run.clone()));
        Ok(run)
    }

    /// The committed values of keys.
    pub(crate) async fn get(&self, shared: &Transactions, keys: Vec<Bytes>) -> SqlResult<Vec<Option<Bytes>>> {
        match self.layers.is_empty() {
            true => self.get_stored(keys).await,
            false => Box::pin(self.get_layered(shared, keys)).await,
        }
    }

    async fn get_stored(&self, keys: Vec<Bytes>) -> SqlResult<Vec<Option<Bytes>>> {
        if keys.len() > MAX_KEYS {
            return Box::pin(self.get_many(keys)).await;
        }
        let known = {
            let mut cache = self.cache.lock();
            keys.iter().map(|key| cache.copy(key)).collect()
        };
        if let Some(known) = known {
            return Ok(known);
        }
        if matches!(keys.as_slice(), [key] if self.gaps.hit(key)) {
            return Ok(vec![None]);
        }
        let may_be_known = keys
            .iter()
            .all(|key| self.gaps.may_cover(key) || self.cache.lock().get(key).is_some());
        if may_be_known && let Some(known) = Box::pin(self.get_with_gaps(&keys)).await? {
            return Ok(known);
        }
        let found = self.txn.get(keys.clone(), false).await?;
        self.gaps.note(&keys, &found);
        self.cache.lock().note(keys.iter(), &found);
        Ok(found)
    }

    /// The values of keys, if each is cached or lies in a gap.
    async fn get_with_gaps(&self, keys: &[Bytes]) -> SqlResult<Option<Vec<Option<Bytes>>>> {
        let mut known = Vec::with_capacity(keys.len());
        for key in keys {
            let cached = self.cache.lock().copy(key);
            if cached.is_none() && !self.gaps.cover(&*self.txn, key).await? {
                return Ok(None);
            }
            known.push(cached.flatten());
        }
        Ok(Some(known))
    }

    /// A large INSERT asks whether its unique keys are free. Those of an empty table, and ascending
    /// ones, lie above all that are stored.
    async fn get_many(&self, keys: Vec<Bytes>) -> SqlResult<Vec<Option<Bytes>>> {
        let index_of = |key: &Bytes| keys::storage(key).zip(keys::index_of(key));
        let may_exist: Vec<bool> = {
            let ceilings = self.ceilings.lock();
            let ceiling = |key| ceilings.get(&index_of(key)?);
            keys.iter()
                .map(|key| ceiling(key).is_none_or(|ceiling| key < ceiling))
                .collect()
        };
        let asked = keys.iter().zip(&may_exist).filter(|(_, may_exist)| **may_exist);
        let asked: Vec<Bytes> = asked.map(|(key, _)| key.clone()).collect();
        let found = match asked.is_empty() {
            true => Vec::new(),
            false => self.txn.get(asked, false).await?,
        };
        if found.len() >= MIN_MISSES && found.iter().all(Option::is_none) {
            for index in keys.iter().filter_map(index_of).collect::<BTreeSet<_>>() {
                self.learn_ceiling(index).await?;
            }
        }
        let mut found = found.into_iter();
        Ok(may_exist
            .into_iter()
            .map(|may_exist| may_exist.then(|| found.next()).flatten().flatten())
            .collect())
    }

    async fn learn_ceiling(&self, index: (u32, u32)) -> SqlResult<()> {
        if self.ceilings.lock().contains_key(&index) {
            return Ok(());
        }
        let (start, end) = keys::entries(index.0, index.1);
        let last = last_key(&*self.txn, start, end).await?;
        let ceiling = last.map_or_else(Bytes::new, |key| successor(&key));
        self.ceilings.lock().insert(index, ceiling);
        Ok(())
    }

    async fn get_layered(&self, shared: &Transactions, keys: Vec<Bytes>) -> SqlResult<Vec<Option<Bytes>>> {
        let mut found = self.get_stored(keys.clone()).await?;
        let mut order: Vec<_> = keys.iter().zip(&mut found).collect();
        order.sort_unstable();
        let mut versions = Vec::new();
        for (key, value) in order {
            for run in self.layers_of(shared, key).await? {
                if let Some(index) = run.find_key(key, hash(key)) {
                    run.versions(index, key, &mut versions).await?;
                }
            }
            if let Some(version) = versions.pop() {
                *value = version.value;
            }
            versions.clear();
        }
        Ok(found)
    }
}
