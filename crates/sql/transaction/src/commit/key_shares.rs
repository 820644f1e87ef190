//! Validates the [marked rows](super::marked_rows) under FOR KEY SHARE, which others may update.
//!
//! Storage tells which stretches of them were written. Only these are read in both snapshots.

use bytes::Bytes;
use meridian_sql_ir::catalog::{Index, Table, keys};
use meridian_sql_types::SqlResult;
use meridian_sql_types::encoding::row::copy_columns;
use meridian_sql_types::encoding::row::large::{Builder, split};
use meridian_sql_types::error::Refusal;
use meridian_types::mutation::{Rule, is_broken};

use super::{Commit, validation};
use crate::snapshot::Snapshot;

/// So many rows are read at a time.
const READ_ROWS: usize = 64;

/// The encoded values of a row that a foreign key could reference.
pub fn key_values(table: &Table, row: Option<Bytes>) -> SqlResult<Option<Vec<u8>>> {
    let Some(row) = row else { return Ok(None) };
    let is_key = |index: &&Index| index.is_unique && index.expressions().next().is_none();
    let mut ids: Vec<u32> = table
        .indexes
        .iter()
        .filter(is_key)
        .flat_map(Index::column_ids)
        .collect();
    ids.sort_unstable();
    ids.dedup();
    // A large value keeps its reference as long as it is unchanged.
    let (mut large, small) = split(&row)?;
    large.retain(|large| ids.contains(&large.column));
    let mut values = Builder::new(&large, 0).finish();
    copy_columns(small, &ids, &mut values)?;
    Ok(Some(values))
}

impl Commit {
    /// Fails if one of these rows has lost a key since a snapshot. They fit into one request to
    /// storage, and their table has no layer in the snapshot of the next attempt.
    pub(super) async fn validate_key_shares(&self, mut rows: Vec<Bytes>, since: u64) -> SqlResult<()> {
        if rows.is_empty() || is_broken(Rule::KeyShare) {
            return Ok(());
        }
        rows.sort_unstable();
        rows.dedup();
        let storage = validation(&*self.snapshot.txn)?;
        let (mut parts, mut written) = (vec![rows.as_slice()], Vec::new());
        while let Some(part) = parts.pop() {
            match storage.first_change(since, part.to_vec(), Vec::new()).await? {
                Some(_) if part.len() <= READ_ROWS => written.push(part),
                Some(_) => {
                    let (first, second) = part.split_at(part.len() / 2);
                    parts.extend([second, first]);
                }
                None => {}
            }
        }
        if written.is_empty() {
            return Ok(());
        }
        let earlier = Snapshot::at(&self.workspace.shared, since).await?;
        for part in written {
            self.compare_keys(part, &earlier).await?;
        }
        Ok(())
    }

    async fn compare_keys(&self, rows: &[Bytes], earlier: &Snapshot) -> SqlResult<()> {
        let shared = &self.workspace.shared;
        let old = earlier.get(shared, rows.to_vec()).await?;
        let new = self.snapshot.get(shared, rows.to_vec()).await?;
        let catalog = self.horizon.catalog.as_deref();
        for ((key, old), new) in rows.iter().zip(old).zip(new) {
            let is_kept = match keys::storage(key).and_then(|storage| catalog?.table_stored_at(storage)) {
                Some(table) if old != new => key_values(table, old)? == key_values(table, new)?,
                _ => old == new,
            };
            if !is_kept {
                let now = self.snapshot.timestamp.unwrap_or_default();
                return Err(Refusal::Conflict(key.clone(), now).error());
            }
        }
        Ok(())
    }
}
