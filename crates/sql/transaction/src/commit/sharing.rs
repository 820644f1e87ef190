//! Publishes a layer on tables that have other layers (R29).
//!
//! No two layers of a snapshot have the same key, so they can be read and folded in any order. A
//! publisher ensures that after its announcement, while it holds no fence:
//!
//! | the other layer is | if a block of it has one of the staged keys |
//! |---|---|
//! | published | the publisher folds that block before its validation |
//! | announced | the publication revokes the announcement |
//!
//! A layer that comes later does the same with this announcement, so the publisher need not compare
//! with it. A publication revokes every announcement on its tables that it has not compared.

use std::collections::BTreeMap;

use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::features::Feature;
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::state;
use meridian_types::mutation::{Rule, is_broken};

use super::Commit;
use super::announcement::Announcement;
use super::partition::Staged;
use super::passing::Obstacle;
use crate::layer::Layer;
use crate::run::Run;

/// By the number of another layer: the blocks that may have staged keys, ascending. A layer never
/// changes, so that stays true. `None`: its announcement is revoked without a comparison.
pub(super) type Overlaps = BTreeMap<u32, Option<Vec<usize>>>;

impl Commit {
    /// Its layer, if that may share its tables. A staged marker does not name its row, so it could
    /// not be compared with the rows of another layer. Marked rows are validated without layers.
    pub(super) fn sharable_layer(&self) -> Option<&Staged> {
        let is_sharable = |staged: &&Staged| !staged.has_markers && staged.marked_rows.is_empty();
        let staged = self.partitioned.staged.as_ref().filter(is_sharable)?;
        Feature::SharedLayers
            .is_enabled(&*self.snapshot.txn)
            .then_some(staged)
    }

    /// Whether another layer has a table of its own layer.
    pub(super) fn shares_table_with(&self, layer: &Layer) -> bool {
        self.own_layer()
            .is_some_and(|own| own != layer && own.shares_table_with(layer))
            && !self.partitioned.has_undo(layer)
    }

    /// Whether its layer can be published while others have its tables.
    pub(super) fn may_share_tables(&self) -> bool {
        self.sharable_layer().is_some_and(|staged| {
            self.announcement != Announcement::Absent || self.may_announce(&staged.layer)
        })
    }

    /// Whether it must announce its layer, because another one has its tables.
    pub(super) fn must_compare(&self) -> bool {
        let mut listed = self.snapshot.layers.iter().chain(&self.snapshot.announced);
        self.announcement == Announcement::Absent
            && listed.any(|layer| self.shares_table_with(layer))
            && self.may_share_tables()
    }

    /// Takes the next step of the comparison. Returns whether the commit needs a new snapshot.
    pub(super) async fn meets_other_layers(&mut self) -> SqlResult<bool> {
        let snapshot = self.snapshot.clone();
        if self.announcement == Announcement::Listed {
            self.overlaps.retain(|_, blocks| blocks.is_some());
            for layer in snapshot.layers.iter().chain(&snapshot.announced) {
                self.compare_with(layer, 0).await?;
            }
            self.announcement = Announcement::Compared;
        }
        if self.announcement == Announcement::Compared
            && let Some(obstacle) = self.staged_obstacle().await?
        {
            return self.fold(obstacle).await.map(|()| true);
        }
        let Some(keys) = self.sharable_layer().map(|staged| staged.keys) else {
            return Ok(false);
        };
        let is_late = self.announcement == Announcement::Validated
            && snapshot.announced.iter().any(|layer| self.is_unknown(layer));
        if is_late {
            self.waits.unlock_fences().await;
            // Others wait for its turn, so a much smaller layer had better validate again.
            for layer in &snapshot.announced {
                self.compare_with(layer, keys / 2).await?;
            }
        }
        Ok(is_late)
    }

    fn is_unknown(&self, layer: &Layer) -> bool {
        self.shares_table_with(layer) && !self.overlaps.contains_key(&layer.number)
    }

    /// Notes its overlap with a layer of its tables that has at least so many keys.
    async fn compare_with(&mut self, layer: &Layer, least_keys: usize) -> SqlResult<()> {
        let Some(staged) = self
            .partitioned
            .staged
            .as_ref()
            .filter(|_| self.is_unknown(layer))
        else {
            return Ok(());
        };
        let is_published = self.snapshot.layers.contains(layer);
        let blocks = match self.snapshot.run_of(&self.workspace.shared, layer).await {
            // The directory of an abandoned layer is collected as garbage.
            Err(error) if error.code == state::DATA_CORRUPTED && !is_published => None,
            Err(error) => return Err(error),
            Ok(run) if !is_published && (run.keys() < least_keys || self.sharable_layer().is_none()) => None,
            Ok(run) => Some(self.blocks_with_staged_keys(staged, &run).await?),
        };
        self.overlaps.insert(layer.number, blocks);
        Ok(())
    }

    /// A merge join. It includes the missing blocks that could have had such a key, and those with
    /// markers that its changes may exclude.
    async fn blocks_with_staged_keys(&self, staged: &Staged, run: &Run) -> SqlResult<Vec<usize>> {
        let markers = staged
            .markers
            .keys()
            .map(|storage| keys::all_share_markers(*storage));
        let mut blocks: Vec<usize> = markers.flat_map(|span| run.blocks_within(&span)).collect();
        let mut writes = self.workspace.write_set();
        let mut next = writes.next().await?;
        for (index, info) in run.directory.iter().enumerate() {
            if next.as_ref().is_some_and(|(key, _)| *key < info.first) {
                writes.seek(&info.first);
                next = writes.next().await?;
            }
            while let Some((key, _)) = next.as_ref().filter(|(key, _)| *key <= info.last) {
                let block = run.block(index).await?;
                if block.key(block.position(key)).is_none_or(|found| found == key) {
                    blocks.push(index);
                    break;
                }
                next = writes.next().await?;
            }
        }
        blocks.sort_unstable();
        blocks.dedup();
        Ok(blocks)
    }

    /// The blocks with its staged keys that a published layer still has. Its validation must wait
    /// for their fold.
    async fn staged_obstacle(&self) -> SqlResult<Option<Obstacle>> {
        for layer in &self.snapshot.layers {
            let Some(Some(blocks)) = self.overlaps.get(&layer.number) else {
                continue;
            };
            let run = self.snapshot.run_of(&self.workspace.shared, layer).await?;
            for (position, index) in blocks.iter().enumerate() {
                if run.block(*index).await?.key(0).is_some() && !is_broken(Rule::StagedBlocks) {
                    return Ok(Some(Obstacle::Blocks(layer.clone(), blocks[position..].to_vec())));
                }
            }
        }
        Ok(None)
    }

    /// Whether its publication may keep the announcement of a layer with one of its tables.
    pub(super) fn is_apart_from(&self, layer: &Layer) -> bool {
        let is_apart = |blocks: &Vec<usize>| blocks.is_empty() || is_broken(Rule::StagedRevoked);
        self.overlaps
            .get(&layer.number)
            .and_then(Option::as_ref)
            .is_some_and(is_apart)
    }
}
