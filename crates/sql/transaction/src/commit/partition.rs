//! Divides a write set among the commit itself, its bulk loads, its unpublished ids and its layers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_sql_types::SqlResult;
use meridian_sql_types::in_place::boxed;
use meridian_types::LockList;
use meridian_types::mutation::{Rule, is_broken};

use super::CommitPhase;
use super::markers::NarrowedMarkers;
use super::undo::{Fills, Undo};
use crate::block::Version;
use crate::checks::{Checked, References};
use crate::layer::{Layer, Stager};
use crate::lease::Lease;
use crate::workspace::{Size, is_row_key};
use crate::{Span, Workspace};

/// What the commit of an undo layer adds: the list of layers, and three short keys.
const UNDO_WRITES: Size = Size {
    keys: 4,
    bytes: 256 << 10,
};

#[derive(Default)]
pub(super) struct PartitionedWrites {
    /// Those of the commit itself, ascending.
    pub(super) writes: Vec<(Bytes, Version)>,
    /// Those of the loads and ids that it publishes, and that of its layer.
    pub(super) leases: Vec<Arc<Lease>>,
    /// The keys and marks of its exclusive leases, which need no checks. Ascending and disjoint.
    pub(super) exclusive: Vec<Span>,
    pub(super) staged: Option<Staged>,
    /// The undo layer that it commits.
    pub(super) undo: Option<Undo>,
    /// It is a chunk of an undo layer.
    pub(super) fills: Option<Fills>,
}

pub(super) struct Staged {
    pub(super) layer: Layer,
    /// The row keys of each of its tables, with the earliest snapshot of their writes.
    pub(super) spans: Vec<(Checked, u64)>,
    pub(super) markers: NarrowedMarkers,
    /// Markers of shared locks are among its keys.
    pub(super) has_markers: bool,
    /// The rows of its markers that are not among the checks, with their snapshots.
    pub(super) marked_rows: Vec<(LockList, u64)>,
    /// Those to its tables, with their snapshots.
    pub(super) references: Vec<(Arc<References>, u64)>,
    /// So many of the commit's last checks stand for them.
    pub(super) hulls: usize,
    pub(super) keys: usize,
    /// Of its keys and values, uncompressed.
    pub(super) bytes: u64,
}

/// The tables that go into the layer: all but the smallest, whose writers need not wait for a fold.
/// `room`: what the commit itself can take of them.
fn large_tables(tables: &[(u32, Size)], room: Size) -> Vec<u32> {
    let mut tables = tables.to_vec();
    tables.sort_unstable_by_key(|(storage, size)| (*size, *storage));
    let mut used = Size::default();
    tables.retain(|(_, size)| {
        let mut with = used;
        with.add(*size);
        if with.is_within(room) {
            used = with;
        }
        !with.is_within(room)
    });
    let mut large: Vec<u32> = tables.into_iter().map(|(storage, _)| storage).collect();
    large.sort_unstable();
    large
}

impl PartitionedWrites {
    pub(super) async fn of(workspace: &Workspace) -> SqlResult<Self> {
        let (may_have_leases, has_hidden) = {
            let state = workspace.state();
            (
                !state.loads.is_empty() || state.parts.is_some() || state.marked_rows.is_some(),
                state.has_hidden(),
            )
        };
        if has_hidden {
            boxed(|| workspace.check_hidden()).await?;
        }
        let is_simple = !may_have_leases && !workspace.is_large();
        match is_simple.then(|| workspace.buffer.few(usize::MAX)).flatten() {
            Some(writes) => Ok(Self {
                writes,
                ..Self::default()
            }),
            None => boxed(|| Self::with_commits(workspace)).await,
        }
    }

    /// Commits the keys that can go straight to their places. Returns the tables that need a layer
    /// for the rest.
    async fn store_in_place(&mut self, workspace: &Workspace) -> SqlResult<Vec<u32>> {
        let mut stored = self.store_unpublished(workspace).await?;
        let tables = layered_tables(workspace, &stored, Size::default()).await?;
        self.undo = workspace.store_inserts(&tables).await?;
        let Some(undo) = &self.undo else {
            return Ok(tables);
        };
        self.leases.push(undo.lease.clone());
        stored.extend(undo.sizes());
        layered_tables(workspace, &stored, UNDO_WRITES).await
    }

    /// The tables whose keys it changes without writing them, as those of one layer.
    pub(super) fn fenced(&self) -> Option<Layer> {
        let staged = self.staged.iter().map(|staged| &staged.layer);
        let mut layers = staged.chain(self.undo.iter().map(|undo| &undo.layer));
        let mut all = layers.next()?.clone();
        all.tables.extend(layers.flat_map(|layer| &layer.tables));
        all.tables.sort_unstable();
        all.tables.dedup();
        Some(all)
    }

    /// Whether it commits or fills this layer.
    pub(super) fn has_undo(&self, layer: &Layer) -> bool {
        let committed = self.undo.as_ref().map(|undo| undo.layer.number);
        committed.or(self.fills.map(|fills| fills.layer)) == Some(layer.number)
    }

    /// Commits the loads, and stages the layer if it needs one.
    async fn with_commits(workspace: &Workspace) -> SqlResult<Self> {
        let mut partitioned = Self::default();
        let loads = workspace.state().loads.clone();
        for (number, load) in &loads {
            if workspace.keeps(*number).await? {
                partitioned.leases.push(load.lease.clone());
            }
        }
        // A transaction that was large in one attempt is so in all later ones.
        let tables = match workspace.is_large() {
            true => partitioned.store_in_place(workspace).await?,
            false => Vec::new(),
        };
        let tables = workspace.with_marked_tables(tables);
        let done = Arc::<AtomicU64>::default();
        let (mut stager, mut earliest) = (None, BTreeMap::<u32, u64>::new());
        if !tables.is_empty() {
            let total = workspace.state().sizes.distinct.keys;
            workspace.enter(CommitPhase::Staging, &done, total);
        }
        let mut writes = workspace.write_set();
        let (mut bytes, mut has_markers) = (0, false);
        while let Some((key, version)) = writes.next().await? {
            let storage = keys::storage(&key).filter(|_| is_row_key(&key));
            if let Some(load) = storage.and_then(|storage| loads.get(&storage)) {
                if partitioned
                    .leases
                    .iter()
                    .any(|kept| Arc::ptr_eq(kept, &load.lease))
                {
                    workspace.write_chunk(&load.lease, key, version.value).await?;
                }
            } else if let Some(storage) = storage.filter(|storage| tables.binary_search(storage).is_ok()) {
                let since = earliest.entry(storage).or_insert(version.since);
                *since = version.since.min(*since);
                let stager = match &mut stager {
                    Some(stager) => stager,
                    None => stager.insert(Stager::new(workspace).await?),
                };
                bytes += workspace.write_bytes(&key, version.value.as_ref()) as u64;
                has_markers |=
                    keys::index_of(&key) == Some(0) && key.starts_with(&keys::all_share_markers(storage).0);
                stager.add(key, version).await?;
                done.fetch_add(1, Relaxed);
            } else if keys::is_event(&key) {
                writes.seek(&keys::prefix_end(keys::EVENTS));
            } else if !keys::kept_storage(&key)
                .and_then(|number| loads.get(&number))
                .is_some_and(|load| load.lease.is_renewed)
            {
                partitioned.writes.push((key, version));
            }
        }
        if !partitioned.leases.is_empty() && !is_broken(Rule::RowsFirst) {
            workspace.flush_loads().await?;
        }
        if let Some(stager) = stager {
            let (layer, lease) = stager.finish(earliest.keys().copied().collect()).await?;
            let span = |(storage, since)| {
                let (start, end) = (keys::lock_markers(storage).0, keys::table_contents(storage).1);
                ((start, Some(end)), since)
            };
            partitioned.leases.push(lease);
            partitioned.staged = Some(Staged {
                layer,
                spans: earliest.into_iter().map(span).collect(),
                markers: NarrowedMarkers::new(),
                has_markers,
                marked_rows: Vec::new(),
                references: Vec::new(),
                hulls: 0,
                keys: done.load(Relaxed) as usize,
                bytes,
            });
        }
        if let Some(lease) = workspace.state().parts.clone() {
            partitioned.add_parts(lease);
        }
        Ok(partitioned)
    }
}

/// `stored`: the storage id and size of each part that is in its place. The commit writes a mark or
/// a fence for it, and needs room for `more`.
async fn layered_tables(workspace: &Workspace, stored: &[(u32, Size)], more: Size) -> SqlResult<Vec<u32>> {
    let mut limit = workspace.commit_limit();
    let mark_bytes = workspace.write_bytes(&keys::dropped_index(0, 0), None);
    limit.keys = limit.keys.saturating_sub(stored.len() + more.keys);
    limit.bytes = limit.bytes.saturating_sub(stored.len() * mark_bytes + more.bytes);
    if !workspace.is_unlimited() || !workspace.is_large() || workspace.size_within(limit).await?.is_some() {
        return Ok(Vec::new());
    }
    let state = workspace.state();
    // The other half is for fences.
    let direct = state.sizes.direct();
    let room = Size {
        keys: limit.keys.saturating_sub(direct.keys) / 2,
        bytes: limit.bytes.saturating_sub(direct.bytes) / 2,
    };
    let mut tables = state.sizes.tables.to_vec();
    for (storage, size) in stored {
        if let Some((_, rest)) = tables.iter_mut().find(|(known, _)| known == storage) {
            rest.keys = rest.keys.saturating_sub(size.keys);
            rest.bytes = rest.bytes.saturating_sub(size.bytes);
        }
    }
    Ok(large_tables(&tables, room))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tables_that_do_not_fit_go_into_the_layer() {
        let size = |keys, bytes| Size { keys, bytes };
        let tables = [
            (1, size(90, 90)),
            (2, size(1, 500)),
            (3, size(20, 20)),
            (4, size(5, 5)),
        ];
        assert_eq!(large_tables(&tables, size(100, 100)), [1, 2]);
    }
}
