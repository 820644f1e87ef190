//! Checks more rows under shared locks than the read set can keep apart.
//!
//! Their markers go into a layer, so the owners check their table as a whole, and storage checks
//! each row if it has other writers. The layer is not announced: the rows are not among its keys,
//! so their writers would not revoke it.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_types::{Key, Lock, LockList, LockMode};

use super::partition::PartitionedWrites;
use crate::Workspace;
use crate::workspace::State;

/// So many rows of each table are plain checks, which need no layer.
const PLAIN_ROWS: usize = 1_000;

/// The rows that an attempt has passed to [`Workspace::check_marked_row`].
#[derive(Default)]
pub(crate) struct MarkedRows {
    /// By storage.
    counts: BTreeMap<u32, usize>,
    /// Those that are not plain checks, by storage and snapshot.
    lists: BTreeMap<(u32, u64), LockList>,
}

impl Workspace {
    /// Like [`Self::check_key_since`], for one of many rows whose markers this attempt writes. The
    /// cluster must have layers.
    pub fn check_marked_row(&self, key: Bytes, since: u64) {
        let storage = keys::storage(&key).unwrap_or_default();
        {
            let mut state = self.state();
            let marked = state.marked_rows.get_or_insert_default();
            let count = marked.counts.entry(storage).or_default();
            *count += 1;
            if *count > PLAIN_ROWS {
                let (key, mode) = (Key(key), LockMode::ForShare);
                marked
                    .lists
                    .entry((storage, since))
                    .or_default()
                    .push(&Lock { key, mode });
                return;
            }
        }
        self.check_key_since(key, since);
    }

    /// Adds the tables of these rows to the ascending ones of a layer.
    pub(super) fn with_marked_tables(&self, mut tables: Vec<u32>) -> Vec<u32> {
        if let Some(marked) = &self.state().marked_rows {
            tables.extend(marked.lists.keys().map(|(storage, _)| *storage));
            tables.sort_unstable();
            tables.dedup();
        }
        tables
    }
}

impl PartitionedWrites {
    /// Gives its layer the marked rows. A table that it lacks is checked as a whole.
    pub(super) fn take_marked_rows(&mut self, state: &mut State) {
        let Some(marked) = state.marked_rows.take() else {
            return;
        };
        for ((storage, since), rows) in marked.lists {
            if let Some(staged) = &mut self.staged
                && let Ok(position) = staged.layer.tables.binary_search(&storage)
            {
                let (_, earliest) = &mut staged.spans[position];
                *earliest = since.min(*earliest);
                staged.marked_rows.push((rows, since));
            } else {
                let (start, end) = keys::table_contents(storage);
                state.check((start, Some(end)), since);
            }
        }
    }
}
