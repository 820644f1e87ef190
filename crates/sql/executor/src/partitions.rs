//! Runs statements on partitioned tables.
//!
//! The operators of a statement see only rows of the table that it names. Those of a partition are
//! converted where they are read and written.
//!
//! | module | purpose |
//! |---|---|
//! | `routing` | finds the partition for a row, and checks that a row is in the right one |
//! | `pruning` | finds the partitions that a scan has to read |
//! | `leaf_scan` | derives the scan of one partition |
//! | `scan` | combines the rows of these scans |
//! | `write` | passes changes on to the writers of partitions |
//! | `movement` | moves updated rows to other partitions |

mod leaf_scan;
mod movement;
mod pruning;
mod routing;
mod scan;
mod write;

use meridian_sql_ir::catalog::{Table, keys};
use meridian_sql_ir::expr::Row;
use meridian_sql_types::encoding::key;
use meridian_sql_types::{Datum, Oid};

pub(crate) use self::leaf_scan::LeafScan;
pub(crate) use self::pruning::Pruner;
pub use self::pruning::prunes_partitions;
pub use self::routing::Router;
pub(crate) use self::write::Partitions;
use crate::rows::row_key;

/// Converts rows between a partitioned table and one of its leaves.
pub(crate) struct Layout {
    /// For each column of the partitioned table, its position in the leaf. The locator has none.
    positions: Vec<Option<usize>>,
    /// The positions of the columns under which the leaf stores its rows.
    pub(crate) key: Vec<usize>,
    /// That of the leaf's hidden key, which a row of the partitioned table has within its locator.
    hidden: Option<usize>,
}

impl Layout {
    pub(crate) fn new(root: &Table, leaf: &Table) -> Self {
        let key = leaf.primary().into_iter().flat_map(|index| &index.columns);
        Self {
            positions: (root.columns.iter())
                .map(|column| leaf.position_like(root, column.id))
                .collect(),
            key: key.filter_map(|part| leaf.position(part.column)).collect(),
            hidden: leaf.columns.iter().position(|column| column.is_hidden),
        }
    }

    /// The positions in the leaf of some columns of the partitioned table.
    pub(crate) fn positions(&self, of_root: &[usize]) -> Vec<usize> {
        of_root
            .iter()
            .filter_map(|at| *self.positions.get(*at)?)
            .collect()
    }

    /// A row of the partitioned table as one of the leaf. Further values are left out.
    pub(crate) fn to_leaf(&self, leaf: &Table, row: &[Datum]) -> Row {
        let mut own = vec![Datum::Null; leaf.columns.len()];
        for (position, value) in self.positions.iter().zip(row) {
            match (position, self.hidden) {
                (Some(at), _) => own[*at] = value.clone(),
                (None, Some(at)) => own[at] = hidden_key(leaf, value).unwrap_or_default(),
                (None, None) => {}
            }
        }
        own
    }

    /// The reverse. It keeps further values.
    pub(crate) fn to_root(&self, leaf: &Table, row: &[Datum]) -> Row {
        let value = |at: usize| row.get(at).cloned().unwrap_or_default();
        let locator = || {
            Datum::Bytea(row_key(
                leaf,
                &Vec::from_iter(self.key.iter().map(|at| value(*at))),
            ))
        };
        let own = self.positions.iter().map(|at| at.map_or_else(locator, value));
        own.chain(row.iter().skip(leaf.columns.len()).cloned()).collect()
    }
}

/// The hidden key within a locator, if that is one of this leaf.
fn hidden_key(leaf: &Table, locator: &Datum) -> Option<Datum> {
    let Datum::Bytea(bytes) = locator else { return None };
    let mut rest = (keys::storage(bytes) == Some(leaf.storage)).then_some(keys::after_index(bytes))?;
    key::take(&mut rest, Oid::UUID, false).ok()
}
