//! Keeps duplicates out of unique indexes whose entries an earlier release may have miscomputed.
//!
//! Before a process first writes such a table, it finds the keys that rows should hold and do not.
//! No other row may take those. This release leaves no further gaps, so the result stays valid, and
//! the search can span several snapshots: a cancelled statement leaves its progress to the next.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_sql_ir::catalog::{Index, keys};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::store::{KeyValue, first_keys};
use meridian_sql_types::encoding::key::MAX_KEY_BYTES;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};
use parking_lot::Mutex;

use super::Writer;
use crate::rows::{Entry, entry, rest_of_key, row_key, row_key_of};
use crate::{Acting, constraint_names, pace};

/// An index with so many gaps takes no new key at all.
const MAX_GAPS: usize = 1_000;
const ROWS_PER_STEP: u64 = 1_000;
/// The classes of errors by which an expression refuses a row, which therefore has no key.
const DATA_ERRORS: [&str; 3] = ["22", "23", "P0"];

/// The gaps in the indexes of a database, by the storage of the table and the id of the index.
#[derive(Default)]
pub struct IndexGaps(Mutex<BTreeMap<(u32, u32), Gaps>>);

#[derive(Default)]
struct Gaps {
    keys: BTreeSet<Bytes>,
    /// The rows before this key have been searched. Earlier releases can write until cluster
    /// version 9, so the search begins again then: the flag says that it has.
    searched: (bool, Bytes),
}

impl Writer<'_> {
    /// Completes the search of each outdated unique index. It precedes all writes, because a
    /// rollback could bring back a row that it has not seen.
    pub(super) async fn with_gaps_found(self) -> SqlResult<Self> {
        for (position, index) in self.table.indexes.iter().enumerate() {
            if index.is_unique && !index.is_building && self.rules.outdated_indexes.contains(&position) {
                self.search_gaps(position, index).await?;
            }
        }
        Ok(self)
    }

    async fn search_gaps(&self, position: usize, index: &Index) -> SqlResult<()> {
        let txn = &self.run.txn;
        let is_raised = Feature::KeyForms.is_enabled(&**txn);
        let first = row_key(&self.table, &[]);
        let end = keys::prefix_end(&first);
        let mut searched = (is_raised, first);
        let mut found: Vec<Bytes> = Vec::new();
        loop {
            {
                let mut all = self.run.session.index_gaps.0.lock();
                let gaps = all.entry((self.table.storage, index.id)).or_default();
                gaps.keys.extend(found);
                searched = searched.max(gaps.searched.clone());
                gaps.searched.clone_from(&searched);
                if searched.1 >= end || gaps.keys.len() >= MAX_GAPS {
                    return Ok(());
                }
            }
            let rows = first_keys(&**txn, searched.1.clone(), end.clone(), ROWS_PER_STEP).await?;
            searched.1 = match rows.last() {
                Some((key, _)) => keys::prefix_end(key),
                None => end.clone(),
            };
            found = self.gaps_of(position, rows).await?;
        }
    }

    /// The unique keys that these rows should hold in an index, and do not.
    async fn gaps_of(&self, position: usize, rows: Vec<KeyValue>) -> SqlResult<Vec<Bytes>> {
        let run = self.run;
        let table = &self.table;
        // The writer may have no right to see these rows.
        let owner = Acting::restricted_owner(table, &self.env);
        let needed = self.rules.entry_columns(table, position);
        let is_needed = |column: usize| needed.contains(&column);
        let mut expected: Vec<(Bytes, Bytes)> = Vec::new();
        for (key, stored) in rows {
            pace(1).await;
            let row = run.read_row(&*run.txn, table, stored, &is_needed, &owner).await?;
            match entry(table, &self.rules, position, &rest_of_key(&key), &row, &owner) {
                Ok(Some(own)) if own.is_unique && own.key.len() <= MAX_KEY_BYTES => {
                    expected.push((own.key, key))
                }
                Err(error) if !DATA_ERRORS.iter().any(|class| error.code.starts_with(*class)) => {
                    return Err(error);
                }
                _ => {}
            }
        }
        let mut gaps = Vec::new();
        if !expected.is_empty() {
            let wanted: Vec<Bytes> = expected.iter().map(|(key, _)| key.clone()).collect();
            let holders = run.txn.get(wanted, false).await?;
            for ((key, row), holder) in expected.into_iter().zip(holders) {
                if holder.is_none_or(|holder| row_key_of(table, position, &holder) != row) {
                    gaps.push(key);
                }
            }
        }
        Ok(gaps)
    }

    /// Refuses a new unique key that an older row may have without its entry.
    pub(super) fn refuse_gap(&self, new: &Entry) -> SqlResult<()> {
        let index = self.table.indexes.get(new.index);
        let Some(index) = index.filter(|_| self.rules.outdated_indexes.contains(&new.index)) else {
            return Ok(());
        };
        let all = self.run.session.index_gaps.0.lock();
        let gaps = all.get(&(self.table.storage, index.id));
        if gaps.is_none_or(|gaps| gaps.keys.len() < MAX_GAPS && !gaps.keys.contains(&new.key)) {
            return Ok(());
        }
        let what = format!(
            "index \"{}\" cannot tell whether the new key is unique",
            index.name
        );
        Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
            .detail("An earlier release has computed some of its entries under another collation.")
            .hint("Rebuild it with REINDEX.")
            .names(constraint_names(&self.table, &index.name, &self.env)))
    }
}
