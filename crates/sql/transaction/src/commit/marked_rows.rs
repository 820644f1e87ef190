//! Checks more rows under shared locks than the read set can keep apart.
//!
//! Their markers go into a layer, so the owners check their table as a whole, and storage checks
//! each row if it has other writers. Whoever changes such a row checks its markers, and so revokes
//! the layer's announcement. Older nodes do not, so that needs cluster version 15.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_types::{Key, Lock, LockList, LockMode};

use super::Commit;
use super::partition::PartitionedWrites;
use crate::Workspace;
use crate::workspace::State;

/// So many tables can have their first rows as plain checks of one commit, which need no layer.
const PLAIN_TABLES: usize = 10;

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
    /// cluster must have layers. Under FOR KEY SHARE, only the keys of the row must stay.
    pub fn check_marked_row(&self, key: Bytes, mode: LockMode, since: u64) {
        let plain_rows = self.shared.resources.thresholds.commit_keys / PLAIN_TABLES;
        let storage = keys::storage(&key).unwrap_or_default();
        {
            let mut state = self.state();
            let marked = state.marked_rows.get_or_insert_default();
            let count = marked.counts.entry(storage).or_default();
            *count += 1;
            if *count > plain_rows || mode == LockMode::ForKeyShare {
                let key = Key(key);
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

impl Commit {
    /// Those of its layer, with their snapshots.
    pub(super) fn marked_rows(&self) -> &[(LockList, u64)] {
        match &self.partitioned.staged {
            Some(staged) => &staged.marked_rows,
            None => &[],
        }
    }

    /// Lets [`Workspace::usage`] know the key of a conflict, if it is a marked row. Otherwise the
    /// session would expect the same writes to pass from a newer snapshot.
    pub(super) fn note_lost_row(&self, key: &Bytes) {
        for (rows, since) in self.marked_rows() {
            if rows.locks().any(|row| row.key.0 == *key) {
                self.workspace.check_key_since(key.clone(), *since);
            }
        }
    }
}
