//! The ranges in which a large transaction has looked for references to the rows that it removes.
//!
//! They stay exact beyond the capacity of the read set, so that new references to other rows are no
//! conflict. Only a commit with a layer can use them.

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_types::SqlResult;
use meridian_sql_types::memory::{Budget, Held};

use super::{Check, Checked, Checks};
use crate::Span;
use crate::block::{Block, BlockInfo, BlockWriter, Version};
use crate::overlay::hull;

/// Beyond this, a transaction's references are plain checks.
const MAX_BYTES: usize = 64 << 20;
/// The memory of a block, besides its entries and its bounds.
const BLOCK_OVERHEAD_BYTES: usize = 384;

/// Ascending ranges of one index.
pub(crate) struct References {
    /// The storage of the referenced table.
    parent: u32,
    pub(crate) hull: Span,
    /// The first keys of the ranges, with their ends as values.
    blocks: Vec<(BlockInfo, Bytes)>,
    /// As plain checks, they would fit into the read set.
    fit: bool,
    held: Held,
}

impl References {
    /// `None`: the budget has no room, or a block cannot have such a long key.
    pub(crate) fn pack(parent: u32, ranges: &[Span], fit: bool, budget: &Arc<Budget>) -> Option<Self> {
        let (mut writer, mut blocks) = (BlockWriter::new(false, usize::MAX), Vec::new());
        for (start, end) in ranges {
            u16::try_from(start.len()).ok()?;
            let version = Version {
                value: Some(end.clone()),
                ..Version::default()
            };
            blocks.extend(writer.add(start.clone(), &[version]));
        }
        blocks.extend(writer.finish());
        let bytes = |(info, block): &(BlockInfo, Bytes)| {
            BLOCK_OVERHEAD_BYTES + block.len() + 2 * (info.first.len() + info.last.len())
        };
        let held = budget.reserve(blocks.iter().map(bytes).sum()).ok()?;
        Some(Self {
            parent,
            hull: hull(ranges),
            blocks,
            fit,
            held,
        })
    }

    pub(crate) fn ranges(&self) -> SqlResult<Vec<Checked>> {
        let mut ranges = Vec::new();
        for (info, stored) in &self.blocks {
            let block = Block::decode(stored.clone(), info)?;
            let entries = (0..block.len()).map(|position| block.entry(position));
            ranges.extend(entries.map(|(start, version)| (start, version.value)));
        }
        Ok(ranges)
    }

    pub(super) fn may_contain(&self, key: &Bytes) -> bool {
        self.hull.0 <= *key && *key < self.hull.1
    }
}

impl Checks {
    /// Returns whether it has room for them.
    pub(crate) fn add_references(&mut self, references: References, since: u64, epoch: u64) -> bool {
        if self.reference_bytes >= MAX_BYTES {
            return false;
        }
        self.reference_bytes += references.held.bytes();
        self.last_epoch = self.last_epoch.max(epoch);
        let check = Check {
            since,
            epoch,
            statement: self.statement,
        };
        self.references.push((Arc::new(references), check));
        true
    }

    /// Returns the references to these tables with their snapshots. All others become plain checks.
    pub(crate) fn references_to(&mut self, tables: &[u32]) -> SqlResult<Vec<(Arc<References>, u64)>> {
        let mut kept = Vec::new();
        for (packed, check) in self.references.clone() {
            if tables.contains(&packed.parent) {
                kept.push((packed, check.since));
            } else if packed.fit {
                for range in packed.ranges()? {
                    self.insert(range, check);
                }
            } else {
                self.insert((packed.hull.0.clone(), Some(packed.hull.1.clone())), check);
            }
        }
        self.references
            .retain(|(packed, _)| tables.contains(&packed.parent));
        Ok(kept)
    }

    pub(crate) fn has_references(&self) -> bool {
        !self.references.is_empty()
    }
}
