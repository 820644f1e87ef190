//! Writes the keys of a new table or index straight to their places, instead of a layer (R29a).
//!
//! No reader knows their ids before the commit publishes the descriptor. Until then, an exclusive
//! [lease](crate::lease) keeps other transactions from the id, and makes the keys garbage.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use meridian_sql_ir::catalog::{Catalog, Table, decode_descriptor, keys};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::store::{ChecksSince, Transaction};
use meridian_sql_types::error::Refusal;
use meridian_sql_types::{Oid, SqlError, SqlResult};
use meridian_types::Write;
use meridian_types::mutation::PATHS;

use super::partition::PartitionedWrites;
use super::undo::Undo;
use super::{CommitPhase, validation};
use crate::block::Version;
use crate::lease::Lease;
use crate::overlay::Writes;
use crate::pipeline::{ignore_locks, persist, write};
use crate::throttle::Staging;
use crate::workspace::{Size, is_row_key};
use crate::{CHUNK_BYTES, Span, Workspace, successor};

/// A lease costs a commit, so its keys must exceed this fraction of what a commit takes.
const LEAST_FRACTION: usize = 16;
/// Each lease adds a write to the commit, and may split two of its checks.
pub(super) const MAX_LEASES: usize = 500;
const IN_FLIGHT: usize = 3;

/// The row keys under a storage id, or those of one of its indexes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Target {
    storage: u32,
    index: Option<u32>,
}

impl Target {
    fn of_mark(mark: &[u8]) -> Option<Self> {
        if let Some(storage) = keys::garbage_storage(mark) {
            return Some(Self { storage, index: None });
        }
        let prefix = keys::entries_of_dropped(mark)?;
        let (storage, index) = (keys::storage(&prefix)?, keys::index_of(&prefix));
        Some(Self { storage, index })
    }

    fn mark(self) -> Bytes {
        match self.index {
            Some(index) => keys::dropped_index(self.storage, index),
            None => keys::garbage(self.storage),
        }
    }

    fn span(self) -> Span {
        match self.index {
            Some(index) => keys::entries(self.storage, index),
            None => (
                keys::lock_markers(self.storage).0,
                keys::table_contents(self.storage).1,
            ),
        }
    }

    /// `table`: the committed one with its storage id. The indexes of a new storage id are no
    /// targets of their own, so unpublished targets are disjoint.
    fn is_unpublished(self, table: Option<&Table>) -> bool {
        match self.index {
            Some(id) => table.is_some_and(|table| table.indexes.iter().all(|index| index.id != id)),
            None => table.is_none(),
        }
    }
}

/// The keys that are in their places before their commit: mostly those of a large transaction
/// itself.
#[derive(Default)]
pub(crate) struct Unpublished {
    /// Those that the present attempt publishes, with their tables.
    declared: BTreeMap<Target, Oid>,
    /// These outlast an attempt, so a redo writes nothing again.
    leased: BTreeMap<Target, Leased>,
    /// The keys that neither the commit nor its layer carries. Ascending and disjoint.
    pub(crate) omitted: Vec<Span>,
    /// The storage ids that others had not published in a snapshot, with its timestamp.
    pub(crate) hidden: BTreeMap<u32, Option<u64>>,
    pub(super) undo: Option<Undo>,
    /// Its undo layer was rolled back. Another one would probably fare no better.
    pub(super) has_rolled_back: bool,
}

impl Unpublished {
    /// Whether its own chunks may have stored any key of this table.
    pub(crate) fn has_lease_in(&self, storage: u32) -> bool {
        let next = self.leased.range(Target { storage, index: None }..).next();
        next.is_some_and(|(target, _)| target.storage == storage)
            || self.undo.as_ref().is_some_and(|undo| undo.layer.covers(storage))
    }

    /// Whether one of its own chunks may have stored this key.
    pub(crate) fn is_leased(&self, key: &[u8]) -> bool {
        keys::storage(key)
            .filter(|_| is_row_key(key))
            .is_some_and(|storage| {
                let has = |index: Option<u32>| self.leased.contains_key(&Target { storage, index });
                has(None) || has(keys::index_of(key))
            })
    }
}

#[derive(Clone)]
struct Leased {
    lease: Arc<Lease>,
    /// What is in the store. `None` until all chunks are committed.
    stored: Option<Contents>,
}

/// Tells apart the states of a target in the buffer: each attempt begins a new epoch.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Contents {
    pub(super) size: Size,
    last_epoch: u64,
    has_values: bool,
}

impl Contents {
    /// Counts a write of so many bytes.
    pub(super) fn add(&mut self, bytes: usize, version: &Version) {
        self.size.add(Size { keys: 1, bytes });
        self.last_epoch = self.last_epoch.max(version.epoch);
        self.has_values |= version.value.is_some();
    }
}

/// Only a replay, which takes other ids, can commit the transaction.
fn needs_other_id() -> SqlError {
    let what = "Another transaction has changed the table or its indexes.";
    Refusal::Outdated.error().detail(what)
}

impl Workspace {
    /// Declares that this attempt to commit replaces the catalog `committed` with `own`.
    pub fn declare_catalog(&self, committed: &Catalog, own: &Catalog) {
        if !self.is_large() {
            return;
        }
        let state = &mut *self.state();
        let mut declared = BTreeMap::new();
        for table in own.differing_tables(committed) {
            let (storage, old) = (table.storage, committed.table_stored_at(table.storage));
            for index in table.indexes.iter().map(|index| Some(index.id)).chain([None]) {
                let target = Target { storage, index };
                if target.is_unpublished(old) && !state.loads.contains_key(&storage) {
                    declared.insert(target, table.oid);
                }
            }
        }
        state.unpublished.get_or_insert_default().declared = declared;
    }

    pub(crate) fn with_unpublished<T>(&self, change: impl FnOnce(&mut Unpublished) -> T) -> T {
        change(self.state().unpublished.get_or_insert_default().as_mut())
    }

    /// Up to this size, keys are not worth the commits that put them in their places early.
    pub(super) fn least_in_place(&self) -> Size {
        let limit = self.commit_limit();
        Size {
            keys: limit.keys / LEAST_FRACTION,
            bytes: limit.bytes / LEAST_FRACTION,
        }
    }

    pub(super) fn omit(&self, span: Span) {
        self.with_unpublished(|unpublished| insert_sorted(&mut unpublished.omitted, span));
    }

    pub(crate) fn writes_within(&self, span: &Span) -> Writes {
        Writes::new(self.buffer.reading(span, None), std::slice::from_ref(span), false)
    }

    /// Omits the keys of the tables and indexes that it has created and dropped again.
    async fn omit_dropped(&self) -> SqlResult<()> {
        let Some(committed) = self.state().settings.catalog.clone() else {
            return Ok(());
        };
        let mut marks = self.writes_within(&(keys::all_garbage().0, keys::all_dropped_indexes().1));
        while let Some((mark, version)) = marks.next().await? {
            if let Some(target) = Target::of_mark(&mark)
                && version.value.is_some()
                && target.is_unpublished(committed.table_stored_at(target.storage))
            {
                self.omit(target.span());
            }
        }
        Ok(())
    }

    pub(super) async fn contents_of(&self, span: Span) -> SqlResult<Contents> {
        let (mut writes, mut contents) = (self.writes_within(&span), Contents::default());
        while let Some((key, version)) = writes.next().await? {
            // Each attempt deletes the markers of its locks anew.
            if version.value.is_some() || keys::index_of(&key) != Some(0) {
                contents.add(self.write_bytes(&key, version.value.as_ref()), &version);
            }
        }
        Ok(contents)
    }

    /// Leases a target, and commits its keys.
    async fn store_target(&self, target: Target, table: Oid, contents: Contents) -> SqlResult<Arc<Lease>> {
        tracing::trace!(target: PATHS, path = "direct-write");
        let done = Arc::<AtomicU64>::default();
        self.enter(CommitPhase::Staging, &done, contents.size.keys);
        let snapshot = self.state().snapshot.clone();
        let lease = Lease::exclusive(&self.shared, &*snapshot.txn, target.storage, target.mark());
        let note = |stored: Option<Contents>| {
            let lease = lease.clone();
            self.with_unpublished(|unpublished| unpublished.leased.insert(target, Leased { lease, stored }));
        };
        // Once the mark may exist, no attempt may publish the target without deleting it.
        note(None);
        if !self.store_mark(target, table, &lease, contents.size).await? {
            return Err(needs_other_id());
        }
        self.store_chunks(target, &lease, &done).await?;
        note(Some(contents));
        Ok(lease)
    }

    /// Returns `false` if another transaction has leased, published or dropped the id.
    async fn store_mark(&self, target: Target, table: Oid, lease: &Lease, size: Size) -> SqlResult<bool> {
        // The commit leaves this check out, because it would find the transaction's own mark.
        let since = self.state().checks.since(&lease.mark);
        let work = |txn: Arc<dyn Transaction>| async move {
            let mut found = txn
                .get(vec![lease.mark.clone(), keys::descriptor(table)], true)
                .await?;
            // The large transaction itself may have locked the descriptor and the keys.
            ignore_locks(&*txn, size.bytes);
            let (descriptor, mark) = (found.pop().flatten(), found.pop().flatten());
            if mark.is_some() {
                // An attempt with an unknown outcome may have stored it.
                return Ok((lease.check(mark.as_ref()).is_ok(), Vec::new()));
            }
            let object = descriptor.as_deref().map(decode_descriptor).transpose()?;
            let committed = object.as_ref().and_then(|object| object.as_table());
            let mut is_free = target.is_unpublished(committed.filter(|it| it.storage == target.storage));
            let storage = validation(&*txn)?;
            let now = storage
                .snapshot()
                .ok_or_else(|| Refusal::UnknownVersion.error())?;
            if let Some(since) = since.filter(|since| *since < now) {
                let change = storage
                    .first_change(since, vec![lease.mark.clone()], Vec::new())
                    .await?;
                is_free &= change.is_none();
            }
            if is_free && let Some(stamp) = lease.exclusive_stamp.clone() {
                txn.put(lease.mark.clone(), stamp).await?;
            }
            Ok((is_free, Vec::new()))
        };
        persist(&**self.shared.store(), work).await
    }

    async fn store_chunks(&self, target: Target, lease: &Arc<Lease>, done: &AtomicU64) -> SqlResult<()> {
        let (store, mut writes) = (self.shared.store(), self.writes_within(&target.span()));
        let mut staging = Staging::new(self, target.storage, IN_FLIGHT);
        while let Some((chunk, bytes)) = self.next_chunk(&mut writes).await? {
            let (store, lease, count) = (store.clone(), lease.clone(), chunk.len());
            let commit = async move {
                let (chunk, lease) = (&chunk, &lease);
                let work = |txn: Arc<dyn Transaction>| async move {
                    // A chunk must not land after its lease, when the id may be another index's.
                    let mark = txn.get(vec![lease.mark.clone()], true).await?.pop();
                    lease.check(mark.flatten().as_ref())?;
                    ignore_locks(&*txn, lease.mark.len());
                    Ok((validation(&*txn)?.snapshot(), chunk.clone()))
                };
                persist(&*store, work).await
            };
            staging.start(bytes, commit).await?;
            done.fetch_add(count as u64, Relaxed);
        }
        staging.finish().await
    }

    /// A chunk and its bytes. It has no deletions, because the store has no key of a target that
    /// was free.
    async fn next_chunk(&self, writes: &mut Writes) -> SqlResult<Option<(Vec<Write>, usize)>> {
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        while chunk.len() < self.shared.resources.thresholds.chunk_keys()
            && bytes < CHUNK_BYTES
            && let Some((key, version)) = writes.next().await?
        {
            if version.value.is_some() {
                bytes += self.write_bytes(&key, version.value.as_ref());
                chunk.push(write(key, version.value));
            }
        }
        Ok((!chunk.is_empty()).then_some((chunk, bytes)))
    }
}

impl PartitionedWrites {
    /// Commits the large targets, and omits them from the write set. Returns their storage ids and
    /// sizes.
    pub(super) async fn store_unpublished(&mut self, workspace: &Workspace) -> SqlResult<Vec<(u32, Size)>> {
        let (declared, leased) = workspace.with_unpublished(|unpublished| {
            unpublished.omitted.clear();
            (
                std::mem::take(&mut unpublished.declared),
                unpublished.leased.clone(),
            )
        });
        if leased.keys().any(|target| !declared.contains_key(target)) {
            return Err(needs_other_id());
        }
        workspace.omit_dropped().await?;
        let (limit, least) = (workspace.commit_limit(), workspace.least_in_place());
        let is_enabled = Feature::DirectWrites.is_enabled(&*workspace.state().snapshot.txn);
        let may_lease = is_enabled && !declared.is_empty() && workspace.size_within(limit).await?.is_none();
        let spare_keys = Size::MAX
            .keys
            .saturating_sub(workspace.state().sizes.direct().keys);
        let mut sizes = Vec::new();
        for (target, table) in declared {
            let (earlier, has_room) = (leased.get(&target), sizes.len() < MAX_LEASES.min(spare_keys / 4));
            let is_candidate = earlier.is_some() || may_lease && has_room;
            if !is_candidate {
                continue;
            }
            let contents = workspace.contents_of(target.span()).await?;
            self.leases.push(match earlier {
                Some(earlier) if earlier.stored == Some(contents) => earlier.lease.clone(),
                Some(_) => return Err(needs_other_id()),
                None if contents.size.is_within(least) => continue,
                // ON COMMIT DELETE ROWS deletes anew in each attempt, which no lease would outlast.
                None if !contents.has_values => {
                    workspace.omit(target.span());
                    continue;
                }
                None => workspace.store_target(target, table, contents).await?,
            });
            workspace.omit(target.span());
            insert_sorted(&mut self.exclusive, target.span());
            insert_sorted(&mut self.exclusive, (target.mark(), successor(&target.mark())));
            sizes.push((target.storage, contents.size));
        }
        Ok(sizes)
    }

    /// Removes the checks that would conflict with the transaction's own chunks.
    pub(super) fn exempt_exclusive(&self, checks: &mut ChecksSince) {
        checks.retain_mut(|(_, (keys, spans))| exempt(keys, spans, &self.exclusive));
    }
}

fn insert_sorted(spans: &mut Vec<Span>, span: Span) {
    let position = spans.partition_point(|other| *other < span);
    spans.insert(position, span);
}

/// Cuts ascending, disjoint holes out of keys and ranges. Returns whether any are left.
pub(super) fn exempt(keys: &mut Vec<Bytes>, spans: &mut Vec<Span>, holes: &[Span]) -> bool {
    if !holes.is_empty() {
        keys.retain(|key| {
            let next = holes.get(holes.partition_point(|(_, end)| end <= key));
            next.is_none_or(|(start, _)| key < start)
        });
        let whole = std::mem::take(spans);
        spans.extend(whole.into_iter().flat_map(|span| around(span, holes)));
    }
    !keys.is_empty() || !spans.is_empty()
}

/// The parts of a range that lie outside of ascending, disjoint holes.
pub(crate) fn around((mut start, end): Span, holes: &[Span]) -> Vec<Span> {
    let mut parts = Vec::new();
    let first = holes.partition_point(|(_, to)| *to <= start);
    for (from, to) in holes[first..].iter().take_while(|(from, _)| *from < end) {
        let before = std::mem::replace(&mut start, to.clone());
        if before < *from {
            parts.push((before, from.clone()));
        }
    }
    if start < end {
        parts.push((start, end));
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_keys_of_the_holes_are_exempt() {
        let key = |number: u8| Bytes::from(vec![number]);
        let has = |spans: &[Span], key: &Bytes| spans.iter().any(|(start, end)| start <= key && key < end);
        let holes = [(key(1), key(3)), (key(3), key(4)), (key(6), key(7))];
        for start in 0..9 {
            for end in start + 1..9 {
                let expected: Vec<Bytes> = (start..end).map(key).filter(|it| !has(&holes, it)).collect();
                let mut keys: Vec<Bytes> = (start..end).map(key).collect();
                let mut spans = vec![(key(start), key(end))];
                assert_ne!(exempt(&mut keys, &mut spans, &holes), expected.is_empty());
                let covered: Vec<Bytes> = (0..9).map(key).filter(|it| has(&spans, it)).collect();
                assert_eq!((&keys, &covered), (&expected, &expected));
            }
        }
    }
}
