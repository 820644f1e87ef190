//! Garbage collection: deletes the rows of dropped and truncated tables, the entries of dropped
//! indexes, and the temporary tables of sessions that have ended.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_sql_ir::catalog::{Catalog, keys};
use meridian_sql_ir::liveness::Stamp;
use meridian_sql_ir::store::{Begin, CommitOptions, Transaction, first_keys};
use meridian_sql_transaction::logged;
use meridian_sql_types::{Oid, SqlResult};

use super::Engine;
use super::presence::TERM_MICROS;
use super::replay::NoReplay;

/// How many entries one transaction deletes, and how many marks are read in one batch.
const CHUNK: u64 = 1_000;
/// How many temporary objects one commit drops, unless a single session has more. A record of the
/// catalog's change log must be able to list them.
const DROPPED_OBJECTS: usize = 256;

impl Engine {
    /// Deletes what dropped and truncated tables have left. Transactions that began before still
    /// read it. What fails stays for the next call, and holds up nothing else; the first error is
    /// returned at the end.
    pub fn collect_garbage(self: &Arc<Self>) -> BoxFuture<'_, SqlResult<()>> {
        Box::pin(async move {
            self.statistics.forget_dropped();
            let mut result = self.transactions.end_leases().await;
            result = result.and(self.drop_ended().await);
            result = result.and(self.trim_outbox().await);
            result = result.and(self.drop_abandoned_copies().await);
            for marks in [keys::all_garbage(), keys::all_dropped_indexes()] {
                result = result.and(self.collect_marked(marks).await);
            }
            result = result.and(self.queue.trim(&*self.store, (self.clock)()).await);
            if let Some(time) = self.queue.trim_time() {
                self.jobs.garbage.wake_in(time - (self.clock)());
            }
            result
        })
    }

    /// Drops the temporary tables of ended sessions. A failed or cancelled call forgets none.
    pub(super) async fn drop_ended(self: &Arc<Self>) -> SqlResult<()> {
        let ended = self.ended.lock().clone();
        let batches = drop_batches(&self.known_catalog(), ended);
        let mut result = Ok(());
        for batch in batches {
            if batch.len() > 1 {
                let dropped = self.drop_ended_together(&batch).await;
                if logged(dropped, "drop the temporary tables of several sessions at once").is_some() {
                    continue;
                }
            }
            // A schema that cannot be dropped must not keep the others.
            for schema in batch {
                result = result.and(self.drop_ended_together(&[schema]).await);
            }
        }
        result
    }

    async fn drop_ended_together(self: &Arc<Self>, schemas: &[Oid]) -> SqlResult<()> {
        self.drop_temporary(schemas, None).await?;
        self.ended.lock().retain(|schema| !schemas.contains(schema));
        Ok(())
    }

    /// Drops schemas in one commit. `claimed`: the schema of another process, and a time. Nothing
    /// is dropped unless its claim still expires then.
    pub(super) async fn drop_temporary(
        self: &Arc<Self>,
        schemas: &[Oid],
        claimed: Option<(Oid, i64)>,
    ) -> SqlResult<()> {
        let names = Vec::from_iter(schemas.iter().map(|schema| format!("pg_temp_{schema}"))).join(", ");
        let mut session = self.own_session()?;
        let dropping = async {
            session
                .run_text(&format!("DROP SCHEMA IF EXISTS {names} CASCADE"))
                .await?;
            if let Some((schema, expiry)) = claimed {
                let open = session.transaction().await?;
                // A replay would not repeat the check.
                open.log
                    .forbid_replay(NoReplay::Used("another session's temporary tables"));
                let found = open.txn.get(vec![keys::heartbeat(schema)], true).await?.pop();
                let stamp = Stamp::decode(&found.flatten().unwrap_or_default());
                if stamp.expiry(&*open.txn, TERM_MICROS).await? != expiry {
                    return Ok(());
                }
                stamp.revoke(&*open.txn).await?;
            }
            session.commit().await
        };
        let result = dropping.await;
        session.undo().await;
        result
    }

    /// Deletes what the marks in a range stand for.
    async fn collect_marked(&self, (mut start, end): (Bytes, Bytes)) -> SqlResult<()> {
        let mut result = Ok(());
        loop {
            let txn = self.store.begin(Begin::default()).await?;
            let marks = first_keys(&*txn, start, end.clone(), CHUNK).await?;
            txn.rollback().await;
            let Some((last, _)) = marks.last() else {
                return result;
            };
            start = [last.as_ref(), &[0]].concat().into();
            for (mark, value) in &marks {
                if self.is_due(Stamp::decode(value).until) {
                    result = result.and(self.collect(mark).await);
                }
            }
        }
    }

    /// Whether this time has passed. If not, the job runs again then.
    pub(super) fn is_due(&self, time: i64) -> bool {
        let left = time.saturating_sub((self.clock)());
        if left >= 0 {
            self.jobs.garbage.wake_in(left.saturating_add(1));
        }
        left < 0
    }

    async fn collect(&self, mark: &Bytes) -> SqlResult<()> {
        loop {
            match self.collect_some(mark).await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                // Another process is at it, or a transaction still has a lock there.
                Err(error) if error.is_refusal() => {
                    self.jobs.garbage.wake();
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Deletes some entries, and after the last ones the mark. Returns whether that was all.
    async fn collect_some(&self, mark: &Bytes) -> SqlResult<bool> {
        let txn = self.store.begin(Begin::default()).await?;
        let value = txn.get(vec![mark.clone()], false).await?.pop().flatten();
        let stamp = Stamp::decode(value.as_deref().unwrap_or_default());
        let expiry = stamp
            .expiry(&*txn, self.options.transactions.lease_micros())
            .await?;
        let Some(value) = value.filter(|_| self.is_due(expiry)) else {
            txn.rollback().await;
            return Ok(true);
        };
        stamp.revoke(&*txn).await?;
        let range = match keys::garbage_storage(mark) {
            Some(storage) if !value.is_empty() && take_kept(&*txn, storage).await? => None,
            Some(storage) => Some(keys::table(storage)),
            None => keys::entries_of_dropped(mark).map(|start| {
                let end = keys::prefix_end(&start);
                (start.into(), end)
            }),
        };
        let is_empty = match range {
            Some((start, end)) => delete_some(&*txn, start, end).await?,
            None => true,
        };
        if is_empty {
            txn.delete(mark.clone()).await?;
        }
        if let Some(validation) = txn.validation() {
            // The other marks need not wait for it.
            validation.set_commit_options(CommitOptions {
                fails_if_locked: true,
                ..CommitOptions::default()
            });
        }
        txn.commit().await?;
        if is_empty {
            self.jobs.garbage.advance();
        }
        Ok(is_empty)
    }
}

/// Groups schemas for their drop, because other sessions have to follow each commit.
fn drop_batches(catalog: &Catalog, schemas: Vec<Oid>) -> Vec<Vec<Oid>> {
    let (mut batches, mut total) = (Vec::<Vec<Oid>>::new(), 0);
    for schema in schemas {
        let objects = catalog.objects_in(schema).count().max(1);
        total += objects;
        if total <= DROPPED_OBJECTS
            && let Some(batch) = batches.last_mut()
        {
            batch.push(schema);
        } else {
            batches.push(vec![schema]);
            total = objects;
        }
    }
    batches
}

/// Whether the transaction is committed that has bulk-loaded these rows. Deletes the key that says
/// so.
async fn take_kept(txn: &dyn Transaction, storage: u32) -> SqlResult<bool> {
    let kept = keys::kept(storage);
    let is_kept = txn
        .get(vec![kept.clone()], true)
        .await?
        .iter()
        .any(Option::is_some);
    if is_kept {
        txn.delete(kept).await?;
    }
    Ok(is_kept)
}

/// Deletes all keys of a range if the store can, otherwise some. Returns whether none are left.
async fn delete_some(txn: &dyn Transaction, start: Bytes, end: Bytes) -> SqlResult<bool> {
    if txn.clear(start.clone(), end.clone()).await? {
        return Ok(true);
    }
    let entries = first_keys(txn, start, end, CHUNK).await?;
    for (key, _) in &entries {
        txn.delete(key.clone()).await?;
    }
    Ok(entries.is_empty())
}
