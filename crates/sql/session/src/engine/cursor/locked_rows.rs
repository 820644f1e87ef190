//! A cursor FOR UPDATE skips the rows that its own transaction has changed since DECLARE.
//!
//! Before the transaction writes, the cursor notes a hash of each stored row that it has yet to
//! return, and FETCH compares it. So a change that was rolled back to a savepoint does not count.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use bytes::Bytes;
use meridian_sql_executor::row_key;
use meridian_sql_ir::expr::Row;
use meridian_sql_ir::store::Transaction;
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::{Datum, SqlResult};

use super::current::KeyedTable;

/// How many rows are read in one batch.
const CHUNK: usize = 64;

pub(super) struct LockedRows {
    tables: Vec<KeyedTable>,
    /// `None` until the transaction writes.
    hashes: Option<BTreeMap<Bytes, u64>>,
    held: Held,
}

impl LockedRows {
    pub(super) fn new(tables: Vec<KeyedTable>, held: Held) -> Self {
        Self {
            tables,
            hashes: None,
            held,
        }
    }

    fn keys(&self, row: &Row) -> Vec<Bytes> {
        let keys = self.tables.iter().filter_map(|KeyedTable { table, key }| {
            // The row of an outer join may be missing.
            let values = row
                .get(key.clone())
                .filter(|values| !values.iter().any(Datum::is_null))?;
            Some(row_key(table, values))
        });
        keys.collect()
    }

    async fn current_hashes(&self, rows: &[Row], txn: &dyn Transaction) -> SqlResult<BTreeMap<Bytes, u64>> {
        let mut hashes = BTreeMap::new();
        for chunk in rows.chunks(CHUNK) {
            let keys: Vec<Bytes> = chunk.iter().flat_map(|row| self.keys(row)).collect();
            let values = txn.get(keys.clone(), false).await?;
            let hasher = BuildHasherDefault::<DefaultHasher>::default();
            hashes.extend(
                keys.into_iter()
                    .zip(values.iter().map(|value| hasher.hash_one(value))),
            );
        }
        Ok(hashes)
    }

    pub(super) async fn note(&mut self, rows: &[Row], txn: &dyn Transaction) -> SqlResult<()> {
        if self.hashes.is_none() && !self.tables.is_empty() {
            let hashes = self.current_hashes(rows, txn).await?;
            self.held.set(
                hashes
                    .keys()
                    .map(|key| key.len() + size::slot::<(Bytes, u64)>())
                    .sum(),
            )?;
            self.hashes = Some(hashes);
        }
        Ok(())
    }

    /// Removes the rows that have changed since they were noted. Returns whether there were any.
    pub(super) async fn skip_changed(&self, rows: &mut Vec<Row>, txn: &dyn Transaction) -> SqlResult<bool> {
        let Some(before) = &self.hashes else {
            return Ok(false);
        };
        let now = self.current_hashes(rows, txn).await?;
        let count = rows.len();
        let is_same = |key: &Bytes| before.get(key).is_none_or(|hash| now.get(key) == Some(hash));
        rows.retain(|row| self.keys(row).iter().all(is_same));
        Ok(rows.len() < count)
    }
}
