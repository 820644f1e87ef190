//! Lets a writer pass the entries that the backfill of a unique index has added for its own rows.
//!
//! A row that gives up a key writes it, even if the index lacks it so far. The builder may then add
//! the entry of the row's committed version, which is the very entry that the write should replace.

use bytes::Bytes;
use meridian_sql_ir::catalog::{Index, Table, keys};
use meridian_sql_ir::store::{Transaction, pace, read_key};
use meridian_sql_types::SqlResult;

use crate::engine::Engine;
use crate::engine::conflict_queue::index_with;
use crate::engine::locks::rows_of;
use crate::engine::transaction::TransactionState;

/// So many written keys of an index are examined along with a refused one. Their floors stay in
/// memory, so each further key takes a refusal of its own.
const MAX_KEYS: usize = 10_000;
/// How many of them are read at once.
const CHUNK: usize = 250;

impl Engine {
    /// In a redo: has such keys checked from the present snapshot. Returns whether `refused` is
    /// one.
    pub(super) async fn pass_backfill(&self, open: &TransactionState, refused: &Bytes) -> SqlResult<bool> {
        let Some((table, index)) = index_with(&open.catalog, refused) else {
            return Ok(false);
        };
        let written = vec![(
            refused.clone(),
            read_key(&*open.txn, refused.clone(), false).await?,
        )];
        let found = self.replacing_keys(open, table, index, written).await?;
        Ok(!found.is_empty() && self.pass_entries(open, table, index, found).await?)
    }

    /// Passes the keys in `found`, and others like them. Returns `false` if it passes none.
    async fn pass_entries(
        &self,
        open: &TransactionState,
        table: &Table,
        index: &Index,
        mut found: Vec<Bytes>,
    ) -> SqlResult<bool> {
        let mut rest = keys::entries(table.storage, index.id);
        for _ in 0..MAX_KEYS / CHUNK {
            let Some(written) = open.workspace.next_writes(&mut rest, CHUNK).await? else {
                break;
            };
            found.extend(self.replacing_keys(open, table, index, written).await?);
        }
        // In a complete index, a statement replaces a row's entry without asking who holds it. That
        // may have been a duplicate, which this transaction wrote during the build.
        if !index.is_building && !self.has_all_entries(open, table, index).await? {
            return Ok(false);
        }
        let now = open.workspace.snapshot().unwrap_or_default();
        for key in found {
            open.workspace.set_floor(key, now);
        }
        Ok(true)
    }

    /// Whether each written row holds its entry.
    async fn has_all_entries(
        &self,
        open: &TransactionState,
        table: &Table,
        index: &Index,
    ) -> SqlResult<bool> {
        let mut rest = rows_of(table);
        while let Some(written) = open.workspace.next_writes(&mut rest, CHUNK).await? {
            let kept = written.into_iter().filter_map(|(key, row)| Some((key, row?)));
            let mut rows: Vec<(Bytes, Bytes)> = kept.collect();
            let Ok(missing) = self.missing_entries(open, table, index.oid, &mut rows).await? else {
                return Ok(false);
            };
            // Entries with a NULL are not unique, so they are listed even if they exist.
            let wanted: Vec<Bytes> = missing.into_iter().map(|(key, _)| key).collect();
            if !wanted.is_empty() && open.txn.get(wanted, false).await?.contains(&None) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The keys of those writes that may replace the committed entries.
    async fn replacing_keys(
        &self,
        open: &TransactionState,
        table: &Table,
        index: &Index,
        written: Vec<(Bytes, Option<Bytes>)>,
    ) -> SqlResult<Vec<Bytes>> {
        let committed = open.workspace.committed();
        let wanted: Vec<Bytes> = written.iter().map(|(key, _)| key.clone()).collect();
        let stored = committed.get(wanted, false).await?;
        let mut found = Vec::new();
        for ((key, own), stored) in written.into_iter().zip(stored) {
            pace(1).await;
            let Some(stored) = stored else { continue };
            let holder = row_key(table, index, &stored);
            if self.may_replace(open, table, index, &key, own, holder).await? {
                found.push(key);
            }
        }
        Ok(found)
    }

    /// Whether writing `own` to a key is right, although the row `holder` has that key by now.
    async fn may_replace(
        &self,
        open: &TransactionState,
        table: &Table,
        index: &Index,
        key: &Bytes,
        own: Option<Bytes>,
        holder: Bytes,
    ) -> SqlResult<bool> {
        // The checks of both rows take the place of the key's, so they must reach as far back.
        let since = open.workspace.usage(key).await?.since;
        let mut named = vec![holder.clone()];
        named.extend(own.as_ref().map(|value| row_key(table, index, value)));
        for row in named {
            let usage = open.workspace.usage(&row).await?;
            if !usage.is_written || usage.since.is_none() || usage.since > since {
                return Ok(false);
            }
        }
        let Some(row) = read_key(&*open.txn, holder.clone(), false).await? else {
            return Ok(true);
        };
        // The holder may have kept its values, and the key was written for a duplicate of it.
        let mut rows = vec![(holder, row)];
        let missing = self.missing_entries(open, table, index.oid, &mut rows).await?;
        Ok(missing.is_ok_and(|entries| {
            entries
                .iter()
                .all(|(needed, value)| needed != key || own.as_ref() == Some(value))
        }))
    }
}

/// The key of the row that an entry's value names.
pub(super) fn row_key(table: &Table, index: &Index, value: &[u8]) -> Bytes {
    [&rows_of(table).0[..], index.split_entry(value).0]
        .concat()
        .into()
}
