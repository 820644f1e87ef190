//! Commits beside the published layers of other transactions (R29).
//!
//! A layer changes a key at its publication, but owners and storage see only the write of its fold.
//!
//! ```text
//! snapshot A    publication    snapshot B    fold of the key's block    snapshot of the commit
//! ```
//!
//! A commit first folds the blocks with its keys. A key from snapshot A then has its conflict. A
//! key from snapshot B is checked from the fold, because no other commit could write it until then.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::store::Validation;
use meridian_sql_types::SqlResult;
use meridian_types::mutation::{Rule, is_broken};
use parking_lot::Mutex;

use super::Commit;
use crate::checks::Checked;
use crate::layer::{Layer, block_keys, fold_blocks};
use crate::run::Run;
use crate::snapshot::Snapshot;
use crate::workspace::is_row_key;
use crate::{Span, successor};

/// What must be folded before a commit is sent.
pub(super) enum Obstacle {
    Whole(Layer),
    /// The positions of the blocks in the directory, ascending.
    Blocks(Layer, Vec<usize>),
}

/// A layer that the transaction has read.
pub(super) struct ReadLayer {
    pub(super) layer: Layer,
    /// A snapshot that has the layer.
    pub(super) at: u64,
    /// The blocks that remained in that snapshot.
    pub(super) run: Arc<Run>,
    /// Only an undo layer has one: the timestamp of its commit, just after that snapshot.
    pub(super) committed_at: Option<u64>,
    fold_times: Mutex<BTreeMap<usize, u64>>,
}

impl ReadLayer {
    /// Its first key in a range, with the position of that block.
    pub(super) async fn first_key(&self, span: &Span) -> SqlResult<Option<(usize, Bytes)>> {
        for index in self.run.blocks_within(span) {
            let (block, mut positions) = self.run.positions(index, span).await?;
            if let Some(key) = positions.next().and_then(|position| block.key(position)) {
                // A slice would keep its whole block in memory.
                return Ok(Some((index, Bytes::copy_from_slice(key))));
            }
        }
        Ok(None)
    }

    /// The timestamp of the commit that has folded one of these blocks, and deleted it.
    pub(super) async fn folded_at(&self, storage: &dyn Validation, index: usize) -> SqlResult<u64> {
        if is_broken(Rule::FoldTime) {
            return Ok(storage.snapshot().unwrap_or_default());
        }
        if let Some(known) = self.fold_times.lock().get(&index) {
            return Ok(*known);
        }
        let parts = block_keys(self.layer.number, index, &self.run.directory[index]).collect();
        let deletion = storage.first_change(self.at, parts, Vec::new()).await?;
        let folded_at = deletion.map_or(self.at, |(_, at)| at);
        self.fold_times.lock().insert(index, folded_at);
        Ok(folded_at)
    }
}

pub(super) fn span_of((start, end): &Checked) -> Span {
    (start.clone(), end.clone().unwrap_or_else(|| successor(start)))
}

impl Commit {
    pub(super) fn meets_layer(&self) -> bool {
        self.snapshot
            .layers
            .iter()
            .any(|layer| self.footprint.meets(layer))
    }

    /// Advances only if a layer is in the way, so that the commit keeps its additions.
    pub(super) async fn pass_layers(&mut self) -> SqlResult<()> {
        if let Some(obstacle) = self.obstacle().await? {
            self.fold(obstacle).await?;
            self.advance_snapshot().await?;
        }
        Ok(())
    }

    /// The first obstacle in the snapshot of the next attempt.
    pub(super) async fn obstacle(&mut self) -> SqlResult<Option<Obstacle>> {
        self.narrow_beside_layers();
        for layer in &self.snapshot.layers {
            if !self.footprint.meets(layer) || self.partitioned.has_undo(layer) {
                continue;
            }
            if !self.may_pass(layer) {
                return Ok(Some(Obstacle::Whole(layer.clone())));
            }
            if self.passed_layers.contains(&layer.number) {
                continue;
            }
            let blocks = self.blocks_with_its_keys(layer).await?;
            if !blocks.is_empty() && !is_broken(Rule::LayerBlocks) {
                return Ok(Some(Obstacle::Blocks(layer.clone(), blocks)));
            }
            // An undo layer may get further blocks.
            if layer.undo_lease.is_none() {
                self.passed_layers.push(layer.number);
            }
        }
        Ok(None)
    }

    /// A fold must not write into a dropped table or index. The deletions of an undo layer harm
    /// only an index that takes the id of a dropped one. Older releases rely on the fold being the
    /// only writer of its tables.
    fn may_pass(&self, layer: &Layer) -> bool {
        let is_altered = |storage: &u32| match layer.undo_lease {
            Some(_) => self.workspace.state().sizes.drops_index_of(*storage),
            None => self.workspace.has_written_version(*storage),
        };
        Feature::LargeData.is_enabled(&*self.snapshot.txn)
            && (!self.shares_table_with(layer) || self.may_share_tables())
            && !layer.tables.iter().any(is_altered)
    }

    /// The row keys that the commit itself writes in the tables of a layer, each as a range.
    pub(super) fn writes_in(&self, layer: &Layer) -> Vec<Span> {
        let written = self.partitioned.writes.iter().map(|(key, _)| key);
        written
            .filter(|key| is_row_key(key) && keys::storage(key).is_some_and(|at| layer.covers(at)))
            .map(|key| (key.clone(), successor(key)))
            .collect()
    }

    async fn blocks_with_its_keys(&self, layer: &Layer) -> SqlResult<Vec<usize>> {
        let run = self.snapshot.run_of(&self.workspace.shared, layer).await?;
        let mut spans = self.writes_in(layer);
        // A check passes the rows of an open transaction.
        if !self.checks.is_empty() && !layer.is_open(&*self.snapshot.txn).await? {
            spans.extend(self.checks.iter().map(|(checked, _)| span_of(checked)));
        }
        // The run caches only its last block.
        spans.sort_unstable();
        let mut blocks = BTreeSet::new();
        for span in &spans {
            for index in run.blocks_within(span) {
                if !blocks.contains(&index) && !run.positions(index, span).await?.1.is_empty() {
                    blocks.insert(index);
                }
            }
        }
        Ok(blocks.into_iter().collect())
    }

    /// Removes an obstacle from all later snapshots.
    pub(super) async fn fold(&mut self, obstacle: Obstacle) -> SqlResult<()> {
        let (Obstacle::Whole(layer) | Obstacle::Blocks(layer, _)) = &obstacle;
        self.needs_storage |= layer
            .tables
            .iter()
            .any(|storage| self.may_conflict_with_fold(*storage));
        let Obstacle::Blocks(_, blocks) = &obstacle else {
            return self.wait_for_fold(layer).await;
        };
        self.waits.unlock_fences().await;
        let shared = &self.workspace.shared;
        let run = self.snapshot.run_of(shared, layer).await?;
        fold_blocks(shared, layer, &run.directory, blocks).await
    }

    /// Whether the owners may refuse it for a write in this table that it has read from a layer.
    pub(super) fn may_conflict_with_fold(&self, storage: u32) -> bool {
        let state = self.workspace.state();
        !self.horizon.is_validated() && state.seen.iter().any(|(layer, _)| layer.covers(storage))
    }

    /// The layers whose folds its validation must disregard, and the undo layers whose commits it
    /// must find. The oldest comes first, but the committed ones come last, so that they decide: a
    /// layer may have taken its keys from the rollback of a newer one.
    pub(super) async fn read_layers(&self) -> SqlResult<Vec<Arc<ReadLayer>>> {
        let (shared, mut read) = (&self.workspace.shared, Vec::new());
        let seen = self.workspace.state().seen.clone();
        let ended = Vec::from_iter(self.ended_undo_layers(&self.workspace.state()).cloned());
        for (layer, from) in seen {
            if !self.footprint.meets(&layer) {
                continue;
            }
            let since = from.max(self.earliest_snapshot());
            let committed_at = match ended.contains(&layer) {
                true => self.committed_at(&layer, since).await?,
                false => None,
            };
            let at = match (committed_at, layer.undo_lease, self.tombstones_since()) {
                (Some(commit), ..) => commit - 1,
                (None, None, _) if !self.horizon.is_validated() => since,
                // For other read sets, the comparison of absent keys passes a rollback faster.
                (None, Some(_), Some(checked)) if !layer.is_open(&*self.snapshot.txn).await? => {
                    self.horizon.of_range(checked).max(since)
                }
                _ => continue,
            };
            let snapshot = Snapshot::at(shared, at).await?;
            if snapshot.layers.contains(&layer) {
                let run = snapshot.run_of(shared, &layer).await?;
                read.push(Arc::new(ReadLayer {
                    layer,
                    at,
                    run,
                    committed_at,
                    fold_times: Mutex::default(),
                }));
            }
        }
        read.sort_by_key(|layer| layer.committed_at.is_some());
        Ok(read)
    }
}
