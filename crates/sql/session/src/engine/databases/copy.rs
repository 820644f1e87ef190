//! CREATE DATABASE … TEMPLATE: copies the keys of a database as one snapshot has them.
//!
//! ```text
//! first commit   takes a number, and marks it as an unfinished copy, with a claim of the node
//! each chunk     writes keys under that number, and the mark
//! last commit    writes the record of the database, and deletes the mark
//! ```
//!
//! Invariant: the keys under a number have either its mark or its record. Whoever gives a copy up
//! deletes the mark with them, which conflicts with every later commit of the copier.
//!
//! Nothing here knows what the keys mean, so a new kind of data is copied without a change.

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ddl::Template;
use meridian_sql_ir::catalog::databases::unknown;
use meridian_sql_ir::catalog::owned::Owned;
use meridian_sql_ir::catalog::{self, Catalog, Database, keys};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::liveness::{Claim, Stamp};
use meridian_sql_ir::store::{
    Attempts, Begin, KeyValue, Scan, Store, Transaction, first_keys, pace, read_key, read_range,
};
use meridian_sql_transaction::{Workspace, listed_layers, logged};
use meridian_sql_types::error::state;
use meridian_sql_types::{Context, SqlError, SqlResult};
use meridian_types::limits::MAX_TXN_BYTES;

use super::{ATTEMPTS, Engines};
use crate::engine::Engine;
use crate::engine::audit::recorded;
use crate::engine::removals::Removals;
use crate::session::Statement;
use crate::syntax::redacted;

/// A chunk ends with the entry that reaches so many bytes.
const CHUNK_BYTES: usize = MAX_TXN_BYTES / 5;

impl Engines {
    /// Creates a database with all that its template has. Sessions of the template may go on.
    pub(super) async fn copy_database(
        &self,
        template: &Template,
        mut new: Database,
        context: &Context,
        statement: &Statement,
    ) -> SqlResult<()> {
        let txn = self.first.store.begin(Begin::only_reading()).await?;
        let source = Database::named(&*txn, &template.name, false).await?;
        let source = source.ok_or_else(|| unknown(&template.name))?;
        Feature::DatabaseOptions.require(&*txn, "a template other than template0 and template1")?;
        txn.rollback().await;
        template.apply(&source, &mut new, context)?;
        let engine = match source.number {
            0 => self.first.clone(),
            _ => self.engine(&source),
        };
        // Otherwise the sequences of the copy would skip the values that this node has reserved.
        engine.sequences.release_all(&*engine.store).await;
        let mut copy = Copy::begin(self.first.clone(), &new).await?;
        new.number = copy.number;
        let snapshot = engine
            .transactions
            .begin(Begin::only_reading(), Vec::new())
            .await?;
        // A database that was dropped meanwhile would look empty.
        let present = Database::named(&*snapshot, &template.name, false).await?;
        if present.is_none_or(|present| present.number != source.number) {
            return Err(unknown(&template.name));
        }
        let catalog = catalog::load(&*snapshot, &Arc::new(Catalog::unread(source))).await?;
        copy.add_objects(&snapshot, &catalog).await?;
        copy.add_tables(&engine, &snapshot, &catalog).await?;
        copy.flush().await?;
        snapshot.rollback().await;
        copy.publish(&new, &catalog, context, statement).await
    }
}

/// A database that is being written. If it is dropped before its last commit, it is given up.
struct Copy {
    /// That of the first database, whose store has the keys of all.
    first: Arc<Engine>,
    number: u32,
    chunk: Vec<KeyValue>,
    chunk_bytes: usize,
    is_published: bool,
    claim: Claim,
}

impl Copy {
    async fn begin(first: Arc<Engine>, new: &Database) -> SqlResult<Self> {
        let mut attempts = Attempts::at_most(ATTEMPTS);
        let term_micros = first.options.transactions.lease_micros();
        let (number, claim) = loop {
            let txn = first.store.begin(attempts.begin).await?;
            let number = new.take_number(&*txn).await?;
            let claim = first.liveness.claim(&*txn, term_micros);
            txn.put(keys::unfinished_copy(number), claim.stamp.encode())
                .await?;
            match txn.commit().await {
                Err(error) if attempts.retry_after(&error) => {}
                result => break result.map(|()| (number, claim))?,
            }
        };
        Ok(Self {
            first,
            number,
            chunk: Vec::new(),
            chunk_bytes: 0,
            is_published: false,
            claim,
        })
    }

    /// Adds all but tables, and leaves out what belongs to sessions or to past commits.
    async fn add_objects(&mut self, snapshot: &Workspace, catalog: &Catalog) -> SqlResult<()> {
        let is_wanted = |key: &[u8]| {
            let object = keys::object_of(key).and_then(|oid| catalog.object(oid));
            let is_history = keys::orders_schema_changes(key) && key != keys::catalog_version();
            !is_history
                && key != keys::layers()
                && object.is_none_or(|it| !catalog.is_temporary_schema(it.schema()))
        };
        for range in keys::lasting() {
            self.add_range(snapshot, range, &is_wanted).await?;
        }
        Ok(())
    }

    /// Adds each storage id that has keys, with its layers folded in.
    async fn add_tables(
        &mut self,
        source: &Engine,
        snapshot: &Workspace,
        catalog: &Catalog,
    ) -> SqlResult<()> {
        // A scan of the workspace must stay within one table, so the store finds the next one.
        let at = Begin {
            at: snapshot.snapshot(),
            ..Begin::only_reading()
        };
        let stored = source.store.begin(at).await?;
        let layers = stored.get(vec![keys::layers()], false).await?.pop().flatten();
        let layers = listed_layers(layers.as_ref())?;
        let (mut start, end) = (keys::table(0).0, keys::every_key_of(u32::MAX).1);
        while let Some((key, _)) = first_keys(&*stored, start, end.clone(), 1).await?.pop() {
            let storage = keys::storage(&key).ok_or_else(|| SqlError::internal("a key has no table"))?;
            let is_wanted = match catalog.table_stored_at(storage) {
                Some(table) => !catalog.is_temporary_schema(table.schema),
                None => {
                    let marks = vec![keys::garbage(storage), keys::retained_events(storage)];
                    layers.iter().all(|(layer, _)| *layer != storage)
                        && stored.get(marks, false).await?.iter().all(Option::is_none)
                }
            };
            let range = keys::every_key_of(storage);
            start = range.1.clone();
            if is_wanted {
                self.add_range(snapshot, range, &|key| !keys::is_fence(key))
                    .await?;
            }
            if start >= end {
                break;
            }
        }
        stored.rollback().await;
        Ok(())
    }

    async fn add_range(
        &mut self,
        snapshot: &Workspace,
        range: (Bytes, Bytes),
        is_wanted: &(dyn Fn(&[u8]) -> bool + Sync),
    ) -> SqlResult<()> {
        let chunk_keys = (self.first.options.transactions.commit_keys / 4).max(1);
        let mut pages = snapshot.scan(Scan::of(range)).await?;
        while let Some(page) = pages.try_next().await? {
            pace(page.len()).await;
            for (key, value) in page.into_iter().filter(|(key, _)| is_wanted(key)) {
                self.chunk_bytes += key.len() + value.len();
                self.chunk.push((keys::outer(self.number, &key), value));
                if self.chunk.len() >= chunk_keys || self.chunk_bytes >= CHUNK_BYTES {
                    self.flush().await?;
                }
            }
        }
        Ok(())
    }

    /// Commits the chunk.
    async fn flush(&mut self) -> SqlResult<()> {
        let mut attempts = Attempts::at_most(ATTEMPTS);
        loop {
            let txn = self.transaction(attempts.begin).await?;
            // Writing the mark makes whoever gives the copy up conflict, so that no key is left.
            // The new term is for nodes before 0.1.47, which do not look for the lease.
            let term_micros = self.first.options.transactions.lease_micros();
            let stamp = Stamp {
                until: (self.first.clock)().saturating_add(term_micros),
                ..self.claim.stamp
            };
            txn.put(keys::unfinished_copy(self.number), stamp.encode())
                .await?;
            for (key, value) in &self.chunk {
                txn.put(key.clone(), value.clone()).await?;
            }
            match txn.commit().await {
                Err(error) if attempts.retry_after(&error) => {}
                result => {
                    self.chunk.clear();
                    self.chunk_bytes = 0;
                    return result;
                }
            }
        }
    }

    async fn publish(
        mut self,
        new: &Database,
        copied: &Catalog,
        context: &Context,
        statement: &Statement,
    ) -> SqlResult<()> {
        let mut attempts = Attempts::at_most(ATTEMPTS);
        loop {
            let txn = self.transaction(attempts.begin).await?;
            txn.delete(keys::unfinished_copy(self.number)).await?;
            new.publish(&*txn).await?;
            let is_stored = |role: &str| copied.objects().any(|object| object.names(role));
            Removals::check(&*txn, &*txn, context, 0, is_stored).await?;
            match recorded(context, &[redacted(statement)], txn.commit()).await {
                Err(error) if attempts.retry_after(&error) => {}
                result => {
                    self.is_published = result.is_ok();
                    return result;
                }
            }
        }
    }

    /// A transaction that commits only while the copy has its mark.
    async fn transaction(&self, begin: Begin) -> SqlResult<Box<dyn Transaction>> {
        let txn = self.first.store.begin(begin).await?;
        match read_key(&*txn, keys::unfinished_copy(self.number), true).await? {
            Some(_) => Ok(txn),
            None => Err(SqlError::new(
                state::OBJECT_NOT_IN_PREREQUISITE_STATE,
                "the copy of the template was given up after a long pause",
            )
            .hint("Run the statement again.")),
        }
    }
}

impl Drop for Copy {
    fn drop(&mut self) {
        if !self.is_published {
            let (store, number) = (self.first.store.clone(), self.number);
            // If this fails too, the mark expires.
            drop(self.first.store.spawn(Box::pin(async move {
                logged(
                    give_up(&*store, number, None).await,
                    "delete an unfinished copy of a database",
                );
                Ok(())
            })));
        }
    }
}

/// Deletes an unfinished copy. A `collector` does so only if the claim of the copy has expired.
async fn give_up(store: &dyn Store, number: u32, collector: Option<&Engine>) -> SqlResult<()> {
    let (mark, mut attempts) = (keys::unfinished_copy(number), Attempts::at_most(ATTEMPTS));
    loop {
        let txn = store.begin(attempts.begin).await?;
        let Some(stamp) = read_key(&*txn, mark.clone(), true).await? else {
            txn.rollback().await;
            return Ok(());
        };
        if let Some(collector) = collector {
            let stamp = Stamp::decode(&stamp);
            let term_micros = collector.options.transactions.lease_micros();
            if !collector.is_due(stamp.expiry(&*txn, term_micros).await?) {
                txn.rollback().await;
                return Ok(());
            }
            stamp.revoke(&*txn).await?;
        }
        txn.delete(mark.clone()).await?;
        Database::clear(&*txn, number).await?;
        match txn.commit().await {
            Err(error) if attempts.retry_after(&error) => {}
            result => return result,
        }
    }
}

impl Engine {
    /// In the first database: deletes the copies whose nodes have died.
    pub(in crate::engine) async fn drop_abandoned_copies(&self) -> SqlResult<()> {
        if self.known_catalog().database.number != 0 {
            return Ok(());
        }
        let txn = self.store.begin(Begin::only_reading()).await?;
        let marks = read_range(&*txn, keys::unfinished_copies()).await?;
        txn.rollback().await;
        for (mark, value) in &marks {
            let Some(number) = mark.last_chunk() else {
                return Err(SqlError::internal("the mark of an unfinished copy is damaged"));
            };
            if self.is_due(Stamp::decode(value).until) {
                give_up(&*self.store, u32::from_be_bytes(*number), Some(self)).await?;
            }
        }
        Ok(())
    }
}
