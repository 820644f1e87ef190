//! Newer tables of which the snapshot has chunks (R29a).
//!
//! Their rows were published after the snapshot. So reads skip them, and they conflict like later
//! writes, which the store cannot know.

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{KeyValue, Pages, Scan, Transaction, last_key};
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::Refusal;

use super::traits::only_reads;
use super::{State, Workspace, is_row_key};

impl State {
    pub(crate) fn has_hidden(&self) -> bool {
        self.unpublished.as_ref().is_some_and(|it| !it.hidden.is_empty())
    }

    /// Whether the present snapshot must seem to lack this key.
    #[inline]
    pub(super) fn is_hidden(&self, key: &[u8]) -> bool {
        self.unpublished.as_ref().is_some_and(|unpublished| {
            let at = keys::storage(key).and_then(|storage| unpublished.hidden.get(&storage));
            at == Some(&self.snapshot.timestamp) && is_row_key(key)
        })
    }
}

impl Workspace {
    /// Lets a table that was published after the present snapshot be empty in it.
    pub fn hide_table(&self, storage: u32) {
        let at = self.snapshot();
        self.with_unpublished(|unpublished| unpublished.hidden.insert(storage, at));
    }

    /// Refuses a commit that depends on the absence of a hidden key.
    pub(crate) async fn check_hidden(&self) -> SqlResult<()> {
        if self.written_keys(1).await?.is_empty() {
            return Ok(());
        }
        for (storage, at) in self.with_unpublished(|unpublished| unpublished.hidden.clone()) {
            if self.meets_hidden(storage, at).await? {
                let what = "Another transaction has created and filled a table that this one uses.";
                return Err(Refusal::Outdated.error().detail(what));
            }
        }
        Ok(())
    }

    /// Whether a table has a key that it has written or checked in the snapshot `at`. A redo may
    /// read a later one, because the deletion of such a key is an ordinary conflict.
    async fn meets_hidden(&self, storage: u32, at: Option<u64>) -> SqlResult<bool> {
        let snapshot = self.current();
        let (txn, now) = (&*snapshot.txn, snapshot.timestamp);
        let was_hidden = |since: u64| now.min(Some(since)) <= at;
        let span = (keys::lock_markers(storage).1, keys::table_contents(storage).1);
        let checks = self.state().checks.within(&span);
        let mut asked: Vec<Bytes> = Vec::new();
        for ((start, end), since) in checks {
            if !was_hidden(since) {
                continue;
            }
            let Some(end) = end else {
                asked.push(start);
                continue;
            };
            if last_key(txn, start, end).await?.is_some() {
                return Ok(true);
            }
        }
        let batch_keys = self.shared.resources.thresholds.chunk_keys();
        let mut writes = self.writes_within(&span);
        loop {
            while asked.len() < batch_keys
                && let Some((key, version)) = writes.next().await?
            {
                if was_hidden(version.since) {
                    asked.push(key);
                }
            }
            if asked.is_empty() {
                return Ok(false);
            }
            let found = txn.get(std::mem::take(&mut asked), false).await?;
            if found.iter().any(Option::is_some) {
                return Ok(true);
            }
        }
    }
}

/// What a scan of a hidden table reads instead of the store.
pub(super) struct Empty;

impl Pages for Empty {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Vec<KeyValue>>> {
        ready(Ok(Vec::new())).boxed()
    }
}

impl Transaction for Empty {
    fn get(&self, keys: Vec<Bytes>, _for_update: bool) -> BoxFuture<'_, SqlResult<Vec<Option<Bytes>>>> {
        ready(Ok(vec![None; keys.len()])).boxed()
    }

    fn scan(&self, _scan: Scan) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        let pages: Box<dyn Pages> = Box::new(Self);
        ready(Ok(pages)).boxed()
    }

    fn put(&self, _key: Bytes, _value: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        only_reads()
    }

    fn delete(&self, _key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        only_reads()
    }

    fn commit(&self) -> BoxFuture<'_, SqlResult<()>> {
        only_reads()
    }

    fn rollback(&self) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }
}
