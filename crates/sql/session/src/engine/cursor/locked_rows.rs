//! A cursor FOR UPDATE skips the rows that its own transaction has changed since DECLARE.
//!
//! Before the transaction writes, the cursor notes a hash of each stored row that it has yet to
//! return, and FETCH compares it. So a change that was rolled back to a savepoint does not count.
//!
//! A FOR loop of PL/pgSQL skips such rows too. It takes the hashes from a view of its beginning.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use meridian_sql_executor::{Demand, Rows, produce, row_key};
use meridian_sql_ir::expr::Row;
use meridian_sql_ir::store::Transaction;
use meridian_sql_transaction::Workspace;
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::{Datum, SqlError, SqlResult};

use super::CursorPlan;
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

/// The rows that the query of a FOR loop locks.
pub(in crate::engine) struct LoopRows {
    locked: LockedRows,
    workspace: Arc<Workspace>,
    /// The transaction as it was when the loop began.
    before: Arc<dyn Transaction>,
    /// How many columns are not hidden.
    width: usize,
}

impl LoopRows {
    pub(in crate::engine) fn new(
        plan: &CursorPlan,
        workspace: Arc<Workspace>,
        held: Held,
    ) -> SqlResult<Self> {
        let tables = plan.keys.is_locking.then(|| plan.keys.tables.clone());
        let before = workspace.frozen();
        Ok(Self {
            locked: LockedRows::new(tables.unwrap_or_default(), held),
            before: before.ok_or_else(|| SqlError::internal("the transaction of a loop is gone"))?,
            workspace,
            width: plan.fields.len(),
        })
    }

    async fn skip_changed(&mut self, rows: &mut Vec<Row>) -> SqlResult<()> {
        // Most bodies write no row ahead of their own, and so cause no read.
        let keys: Vec<Bytes> = rows.iter().flat_map(|row| self.locked.keys(row)).collect();
        let written = self.workspace.written_since(&keys).await?;
        if written.iter().any(Option::is_some) {
            self.locked.hashes = None;
            self.locked.note(rows, &*self.before).await?;
            self.locked.skip_changed(rows, &*self.workspace).await?;
        }
        Ok(())
    }

    /// The rows that are unchanged when the loop fetches them, without their hidden columns. Once
    /// `is_open` says that the transaction has ended, all of them.
    pub(in crate::engine) fn unchanged(
        self,
        mut rows: Rows<'static>,
        demand: Demand,
        is_open: impl Fn(&Arc<Workspace>) -> bool + Send + 'static,
    ) -> Rows<'static> {
        produce(move |mut out| async move {
            let (width, mut own) = (self.width, Some(self));
            let (mut fetched, mut sent) = (Vec::new(), 0);
            while let Some(batch) = rows.try_next().await? {
                let mut batch = batch.into_iter();
                while batch.len() > 0 {
                    let wanted = demand.after(sent).unwrap_or(usize::MAX);
                    let mut part: Vec<Row> = batch.by_ref().take(wanted - fetched.len()).collect();
                    own = own.filter(|own| is_open(&own.workspace));
                    if let Some(own) = &mut own {
                        own.skip_changed(&mut part).await?;
                    }
                    for mut row in part {
                        row.truncate(width);
                        fetched.push(row);
                    }
                    if fetched.len() == wanted {
                        sent += wanted;
                        out.send(std::mem::take(&mut fetched)).await;
                    }
                }
            }
            if !fetched.is_empty() {
                out.send(fetched).await;
            }
            Ok(())
        })
    }
}
