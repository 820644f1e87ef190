//! Gives a vector index new centroids when it has grown severalfold, by starting the job of a
//! REINDEX CONCURRENTLY. Until that ends, queries read the old lists, which have all rows too.

use std::sync::Arc;

use meridian_sql_ddl::announced_replacement;
use meridian_sql_executor::{Acting, Waiting, vectors};
use meridian_sql_ir::catalog::{Index, Job, Table};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::store::Begin;
use meridian_sql_types::nearest::{Codebook, MIN_ROWS};
use meridian_sql_types::{Context, Oid, SqlResult};

use super::locks::lock_table;
use super::step::{change, note_conflict};
use crate::engine::Engine;
use crate::engine::locks::UNTIMED;
use crate::engine::statistics::Statistics;
use crate::engine::transaction::TransactionState;

/// An index is trained again when it has so many times the vectors. All its rebuilds together then
/// write less than twice its entries.
const GROWTH: u64 = 3;
/// A node counts the entries again when it has changed this part of their number.
const RECOUNT_PART: u64 = 8;
/// How long it waits for other changes of the table, and how often it tries to commit.
const LOCK_MS: u64 = 5_000;
const ATTEMPTS: usize = 8;

/// Whether the index is complete, and no rebuild is running.
fn is_at_rest(table: &Table, index: &Index) -> bool {
    !index.is_building && table.indexes.iter().all(|other| other.replaces != Some(index.id))
}

impl Engine {
    /// Starts the rebuilds that are due in a table. Returns after how many changed rows to ask
    /// again.
    pub(in crate::engine) async fn retrain(&self, table: &Table) -> SqlResult<u64> {
        let mut changes = u64::MAX;
        for index in table.indexes.iter().filter(|index| index.is_for_vectors()) {
            if !is_at_rest(table, index) {
                // The table may outgrow the new centroids before the build ends.
                changes = 0;
                continue;
            }
            let open = self.open(Begin::only_reading()).await?;
            let entries = vectors::clustered_entries(table, index);
            let rows = Statistics::estimate_keys(&*open.txn, entries, self.memory().hold()).await?;
            changes = changes.min(rows.max(MIN_ROWS) / RECOUNT_PART);
            let trained = index.codebook.as_ref().map_or(0, Codebook::rows);
            if rows >= MIN_ROWS.max(trained.saturating_mul(GROWTH))
                && let Some(codebook) = self.train(&open, table, index).await?
            {
                self.start_rebuild(table.storage, index, codebook).await?;
            }
        }
        Ok(changes)
    }

    /// `None`: the sample has too few vectors, or the snapshot another table.
    async fn train(
        &self,
        open: &TransactionState,
        table: &Table,
        index: &Index,
    ) -> SqlResult<Option<Codebook>> {
        let found = open.catalog.index(index.oid);
        let Some((table, index)) =
            found.filter(|(own, it)| own.storage == table.storage && it.id == index.id)
        else {
            return Ok(None);
        };
        let context = Context {
            database: self.options.database.clone(),
            roles: self.directory.0.roles(),
            ..Context::default()
        };
        let env = Acting::restricted_owner(table, &Env::new(Arc::new(context), open.catalog.clone()));
        let rule = meridian_sql_pg_catalog::binder(&env.catalog, &env.context, &[], "", Vec::new())
            .index_rule(table, index)?;
        vectors::train(&*open.txn, (table, index), &rule, &env, &self.memory()).await
    }

    async fn start_rebuild(&self, storage: u32, old: &Index, codebook: Codebook) -> SqlResult<()> {
        let mut open = self.open(Begin::default()).await?;
        let waiting = Waiting {
            timeout_ms: LOCK_MS,
            ..UNTIMED
        };
        lock_table(&open, old.oid, false, Some(waiting)).await?;
        let mut attempts = 1;
        let result = loop {
            open = self.reopen(&open).await?;
            self.write_rebuild(&open, (storage, old.oid, old.id), &codebook)
                .await?;
            match open.txn.commit().await {
                Err(error) if attempts < ATTEMPTS => note_conflict(&open, error)?,
                result => break result,
            }
            attempts += 1;
            self.store.sleep(Begin::BACKOFF_MS).await;
        };
        open.release_locks().await;
        self.jobs.indexes.wake();
        result
    }

    /// Writes nothing if the index has other entries by now, or another node has been faster.
    async fn write_rebuild(
        &self,
        open: &TransactionState,
        (storage, oid, id): (u32, Oid, u32),
        codebook: &Codebook,
    ) -> SqlResult<()> {
        let is_same = |(table, old): &(&Table, &Index)| {
            (table.storage, old.id) == (storage, id) && is_at_rest(table, old)
        };
        let Some((table, old)) = open.catalog.index(oid).filter(is_same) else {
            return Ok(());
        };
        let (txn, mut table) = (&*open.txn, table.clone());
        let mut new =
            announced_replacement((&*self.store, txn), &open.catalog, &self.numbers, &mut table, old).await?;
        new.codebook = Some(codebook.clone());
        let mut job = Job::new(new.oid, table.oid, new.name.clone(), (self.clock)());
        job.is_replacement = true;
        job.store(txn).await?;
        table.indexes.push(new);
        change(txn, table).await
    }
}
