//! Deletes the rows of dropped and truncated tables, and the entries of dropped indexes.

use std::sync::{Arc, PoisonError};

use bytes::Bytes;
use futures::future::BoxFuture;

use super::Engine;
use crate::SqlResult;
use crate::catalog::keys;
use crate::error::state;
use crate::store::{Begin, Scan, Transaction};

/// How many entries one transaction deletes.
const CHUNK: u64 = 1_000;

impl Engine {
    /// Deletes what dropped and truncated tables have left. Transactions that began before still
    /// read it.
    pub fn collect_garbage(self: &Arc<Self>) -> BoxFuture<'_, SqlResult<()>> {
        Box::pin(async move {
            self.drop_temporary().await?;
            loop {
                let more = match self.collect_some().await {
                    Ok(false) => self.collect_entries().await,
                    more => more,
                };
                match more {
                    Ok(true) => {}
                    Ok(false) => return Ok(()),
                    // Another process is at it.
                    Err(error) if error.code == state::SERIALIZATION_FAILURE => return Ok(()),
                    Err(error) => return Err(error),
                }
            }
        })
    }

    /// Deletes some entries of a dropped index. Returns whether there are more.
    async fn collect_entries(&self) -> SqlResult<bool> {
        let txn = self.store.begin(Begin::default()).await?;
        let (start, end) = keys::all_dropped_indexes();
        let marks = Scan {
            start,
            end,
            limit: 1,
            ..Scan::default()
        };
        let page = txn.scan(marks).await?.next().await?;
        let Some((mark, _)) = page.into_iter().next() else {
            txn.rollback().await;
            return Ok(false);
        };
        let is_empty = match keys::entries_of_dropped(&mark) {
            Some(start) => {
                let end = keys::prefix_end(&start);
                delete_some(&*txn, start.into(), end).await?
            }
            None => true,
        };
        if is_empty {
            txn.delete(mark).await?;
        }
        txn.commit().await?;
        Ok(true)
    }

    /// Drops the temporary tables of sessions that have ended.
    async fn drop_temporary(self: &Arc<Self>) -> SqlResult<()> {
        let ended = std::mem::take(&mut *self.ended.lock().unwrap_or_else(PoisonError::into_inner));
        for schema in ended {
            let mut session = self.session("meridian", &[])?;
            let exists = session.transaction().await?.catalog.object(schema).is_some();
            let text = format!("DROP SCHEMA pg_temp_{schema} CASCADE");
            let result = match exists {
                true => match session.run_text(&text).await {
                    Ok(()) => session.commit().await,
                    Err(error) => Err(error),
                },
                false => Ok(()),
            };
            session.undo().await;
            if let Err(error) = result {
                self.end_temporary(schema);
                return Err(error);
            }
        }
        Ok(())
    }

    /// Deletes some entries. Returns whether there are more.
    async fn collect_some(&self) -> SqlResult<bool> {
        let txn = self.store.begin(Begin::default()).await?;
        let (start, end) = keys::all_garbage();
        let marks = Scan {
            start,
            end,
            ..Scan::default()
        };
        let now = (self.clock)();
        let is_due = |value: &[u8]| match value.try_into() {
            Ok(time) => i64::from_be_bytes(time) < now,
            Err(_) => true,
        };
        let mut marks = txn.scan(marks).await?;
        let (mark, value) = loop {
            let page = marks.next().await?;
            if page.is_empty() {
                txn.rollback().await;
                return Ok(false);
            }
            if let Some(found) = page.into_iter().find(|(_, value)| is_due(value)) {
                break found;
            }
        };
        let storage = keys::garbage_storage(&mark).unwrap_or(0);
        if !value.is_empty() {
            let kept = keys::kept(storage);
            if txn
                .get(vec![kept.clone()], true)
                .await?
                .iter()
                .any(Option::is_some)
            {
                // The transaction that has written them is committed.
                txn.delete(kept).await?;
                txn.delete(mark).await?;
                txn.commit().await?;
                return Ok(true);
            }
        }
        let (start, end) = keys::table(storage);
        if delete_some(&*txn, start, end).await? {
            txn.delete(mark).await?;
        }
        txn.commit().await?;
        Ok(true)
    }
}

/// Deletes all keys of a range if the store can, otherwise some. Returns whether none are left.
async fn delete_some(txn: &dyn Transaction, start: Bytes, end: Bytes) -> SqlResult<bool> {
    if txn.clear(start.clone(), end.clone()).await? {
        return Ok(true);
    }
    let entries = Scan {
        start,
        end,
        limit: CHUNK,
        ..Scan::default()
    };
    let mut pages = txn.scan(entries).await?;
    let mut is_empty = true;
    loop {
        let page = pages.next().await?;
        if page.is_empty() {
            return Ok(is_empty);
        }
        for (key, _) in page {
            is_empty = false;
            txn.delete(key).await?;
        }
    }
}
