//! Ingests the new keys of a load *behind* all other records: as files in a low level, which no
//! compaction has to move. Their records have the sequence number 0, so the memtable need not be
//! flushed first. That is correct because fjall has no other record among their keys.
//!
//! | step | after a crash |
//! |---|---|
//! | 1. write the files | fjall deletes them |
//! | 2. commit the list of their spans, and sync the log | the next opening empties these spans |
//! | 3. add the files to level 0, and move that level down | the same |
//! | 4. commit the other changes and the positions, and remove the list | the batch is complete |
//!
//! Caveat: lsm-tree takes no compaction strategy from other crates, and moves only whole levels,
//! unchecked. Files that overlap in a lower level would bring removed records back. So step 3 needs
//! a tree in which no compaction runs or is due, and the locks that keep it so. A thread of fjall
//! can then only take all of level 0 away, after which nothing is moved.

mod levels;
mod spans;
#[cfg(test)]
mod tests;

use std::io;
use std::ops::{Bound, Range, RangeInclusive};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, MutexGuard};

use fjall::{AbstractTree, AnyTree, CompressionType, PersistMode, Slice};
use lsm_tree::compaction::{MoveDown, PullDown};
use lsm_tree::config::BloomConstructionPolicy;
use lsm_tree::file::TABLES_FOLDER;
use lsm_tree::table::Writer;
use lsm_tree::{InternalValue, Memtable, SeqNo, Table, ValueType};

use super::reclaim::interrupted;
use super::{FjallBatch, FjallTree, KEYS_TO_A_RESTART};
use crate::store::encoding;
use crate::store::tree::{ChangeRef, Tree};
use levels::{LEVELS, Level};
use spans::Neighbours;

/// Adjacent changes that become a file.
struct Span {
    changes: Range<usize>,
    keys: RangeInclusive<Slice>,
    bytes: u64,
}

fn bytes_of(changes: &[ChangeRef<'_>]) -> u64 {
    let sizes = changes
        .iter()
        .map(|(key, value)| key.len() + value.map_or(0, <[u8]>::len));
    sizes.sum::<usize>() as u64
}

impl FjallTree {
    /// Steps 1 to 3. Returns the batch of step 4, or `None` if none of the changes was written.
    pub(super) fn add_behind(&self, changes: &[ChangeRef<'_>]) -> fjall::Result<Option<FjallBatch>> {
        let mut inflow = self.admit()?;
        let tree = &self.versions.tree;
        let flushing = tree.get_flush_lock();
        let mut spans = self.vacant_spans(changes, &flushing)?;
        let Some(target) = self.prepare_level(&spans, bytes_of(changes), &flushing)? else {
            return Ok(None);
        };
        spans.retain(|span| self.is_free(target, span));
        let files = spans
            .iter()
            .map(|span| self.write_file(&changes[span.changes.clone()], target));
        let files = files.collect::<fjall::Result<Vec<Table>>>()?;

        let list = encoding::spans(
            spans
                .iter()
                .map(|span| [&**span.keys.start(), &**span.keys.end()]),
        );
        let mut batch = self.batch();
        self.insert(&mut batch, encoding::UNFINISHED_KEY, list.into());
        self.commit_admitted(batch)?;
        self.database.persist(PersistMode::SyncAll)?;

        tree.register_tables(&files, None, None, &[], 0)?;
        tree.compact(Arc::new(MoveDown(0, target as u8)), self.unread_below())?;
        inflow.bytes += spans.iter().map(|span| span.bytes).sum::<u64>();

        let starts = std::iter::once(0).chain(spans.iter().map(|span| span.changes.end));
        let ends = spans.iter().map(|span| span.changes.start).chain([changes.len()]);
        let others = starts.zip(ends).flat_map(|(start, end)| &changes[start..end]);
        let mut batch = self.finishing_batch();
        self.extend(
            &mut batch,
            others.map(|(key, value)| (*key, value.map(Slice::from))),
        );
        Ok(Some(batch))
    }

    /// Removes what an ingestion has added before a crash. Must precede all other writes.
    pub(super) fn roll_back_ingestion(&self) -> fjall::Result<()> {
        let Some(list) = self.versions.get(encoding::UNFINISHED_KEY)? else {
            return Ok(());
        };
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "its last ingestion cannot be read");
        let mut batch = self.finishing_batch();
        let cleared = self.versions.get(encoding::CLEARED_KEY)?;
        let cleared = cleared
            .map_or(Some(0), |stored| encoding::number(&stored))
            .ok_or_else(damaged)?;
        let mut newest = cleared;
        for [first, last] in encoding::decode_spans(&list).ok_or_else(damaged)? {
            self.versions.tree.drop_range::<&[u8], _>(first..=last)?;
            // A compaction may have merged the file with others.
            for record in self.versions.range::<&[u8], _>(first..=last) {
                let (key, _) = record.into_inner()?;
                newest = newest.max(encoding::split_version(&key).map_or(0, |(_, at)| at.0));
                self.remove(&mut batch, &key);
            }
        }
        if newest > cleared {
            // Compactions may still meet these versions, which a replaced journal does not repeat.
            self.insert(
                &mut batch,
                encoding::CLEARED_KEY,
                newest.to_be_bytes().to_vec().into(),
            );
        }
        self.commit_admitted(batch)
    }

    fn finishing_batch(&self) -> FjallBatch {
        let mut batch = self.batch();
        self.remove(&mut batch, encoding::UNFINISHED_KEY);
        // fjall would replay a batch of which compactions have kept nothing.
        self.insert(&mut batch, encoding::BATCH_MARK_KEY, Slice::empty());
        batch
    }

    fn vacant_spans(
        &self,
        changes: &[ChangeRef<'_>],
        flushing: &MutexGuard<'_, ()>,
    ) -> fjall::Result<Vec<Span>> {
        // In this order, because a thread of fjall may seal the memtable at any time.
        let memtable = self.versions.tree.active_memtable();
        self.flush_sealed(flushing)?;
        let vacant = spans::vacant(changes, |key| self.neighbours(&Slice::from(key), &memtable))?;
        let spans = vacant.into_iter().map(|span| Span {
            keys: Slice::from(changes[span.start].0)..=Slice::from(changes[span.end - 1].0),
            bytes: bytes_of(&changes[span.clone()]),
            changes: span,
        });
        Ok(spans.collect())
    }

    fn flush_sealed(&self, flushing: &MutexGuard<'_, ()>) -> fjall::Result<()> {
        if self.versions.sealed_memtable_count() > 0 {
            // As fjall's threads do before they flush a memtable.
            self.database.persist(PersistMode::SyncAll)?;
            self.versions.tree.flush(flushing, 0)?;
        }
        Ok(())
    }

    /// Removals count, because they would hide a record with the sequence number 0.
    fn neighbours(&self, key: &Slice, memtable: &Memtable) -> fjall::Result<Neighbours<Slice>> {
        let probe = InternalValue::from_components(key.clone(), Slice::empty(), SeqNo::MAX, ValueType::Value);
        let lower = memtable.items.upper_bound(Bound::Excluded(&probe.key));
        let higher = memtable.items.lower_bound(Bound::Included(&probe.key));
        let mut before: Vec<Slice> = lower.iter().map(|entry| entry.key().user_key.clone()).collect();
        let mut after: Vec<Slice> = higher.iter().map(|entry| entry.key().user_key.clone()).collect();
        let version = self.versions.tree.current_version();
        for file in version.iter_tables() {
            let keys = &file.metadata.key_range;
            if keys.max() < key {
                before.push(keys.max().clone());
            } else if keys.min() >= key {
                after.push(keys.min().clone());
            } else {
                let last = file.range(..key.clone()).next_back().transpose()?;
                before.extend(last.map(|record| record.key.user_key));
                let first = file.range(key.clone()..).next().transpose()?;
                after.extend(first.map(|record| record.key.user_key));
            }
        }
        Ok((before.into_iter().max(), after.into_iter().min()))
    }

    /// Whether no file of the level overlaps the span.
    fn is_free(&self, level: usize, span: &Span) -> bool {
        let version = self.versions.tree.current_version();
        let mut runs = version.level(level).into_iter().flat_map(|level| level.iter());
        runs.all(|run| run.range_overlap_indexes(&span.keys).is_none())
    }

    /// `None` if a compaction runs, or is due below level 0.
    fn settled_levels(&self, spans: &[Span]) -> Option<[Level; LEVELS]> {
        let AnyTree::Standard(tree) = &self.versions.tree else {
            return None;
        };
        let version = tree.current_version();
        let mut found = [Level::default(); LEVELS];
        for (number, (own, level)) in found.iter_mut().zip(version.iter_levels()).enumerate() {
            let files = level.iter().flat_map(|run| run.iter());
            let fitting = spans.iter().filter(|span| self.is_free(number, span));
            *own = Level {
                bytes: level.size(),
                records: files.map(|file| file.metadata.item_count).sum(),
                files: level.table_count() as u64,
                fitting_bytes: fitting.map(|span| span.bytes).sum(),
            };
        }
        let is_idle = !self.full_compaction.is_running() && !tree.is_compacting();
        let is_current = tree.current_version().id() == version.id();
        (is_idle && is_current && levels::are_settled(&found)).then_some(found)
    }

    /// Returns the level for the spans, once it has a cover and level 0 is empty.
    fn prepare_level(
        &self,
        spans: &[Span],
        bytes: u64,
        flushing: &MutexGuard<'_, ()>,
    ) -> fjall::Result<Option<usize>> {
        let tree = &self.versions.tree;
        // The second look follows the merge, which a thread of fjall may have forestalled.
        for may_merge in [true, false] {
            let Some(found) = self.settled_levels(spans) else {
                break;
            };
            let Some(choice) = levels::choose(&found, bytes, self.table_bytes()) else {
                break;
            };
            if found[0].records == 0 && found[choice.cover].records > 0 {
                return Ok(Some(choice.target));
            }
            if !may_merge {
                break;
            }
            if found[0].records == 0 {
                self.write_marks(&[], 1)?;
                tree.rotate_memtable();
                self.flush_sealed(flushing)?;
            }
            let merge = || tree.compact(Arc::new(PullDown(0, choice.cover as u8)), self.unread_below());
            // The compaction filter unwinds if it cannot write.
            catch_unwind(AssertUnwindSafe(merge)).map_err(|_| interrupted("a compaction has failed"))??;
        }
        Ok(None)
    }

    /// Writes and syncs a file with the options of the lower levels of a new keyspace.
    fn write_file(&self, insertions: &[ChangeRef<'_>], level: usize) -> fjall::Result<Table> {
        let tree = &self.versions.tree;
        let (id, config) = (tree.get_next_table_id(), tree.tree_config());
        let path = config.path.join(TABLES_FOLDER).join(id.to_string());
        let mut writer = Writer::new(path.clone(), id, level as u8)?
            .use_data_block_compression(CompressionType::Lz4)
            .use_data_block_restart_interval(KEYS_TO_A_RESTART)
            .use_bloom_policy(BloomConstructionPolicy::BitsPerKey(0.0))
            .use_partitioned_index();
        for (key, value) in insertions {
            writer.write(InternalValue::from_components(
                *key,
                value.unwrap_or_default(),
                0,
                ValueType::Value,
            ))?;
        }
        let (_, checksum) = writer.finish()?.expect("no span is empty");
        let (cache, descriptors) = (config.cache.clone(), config.descriptor_table.clone());
        Ok(Table::recover(
            path,
            checksum,
            0,
            tree.id(),
            cache,
            descriptors,
            false,
            false,
        )?)
    }
}
