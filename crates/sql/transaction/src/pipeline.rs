//! The small transactions that carry the parts of a large one.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_sql_ir::store::{Begin, ChecksSince, CommitOptions, OnCommit, Store, Transaction};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};
use meridian_types::{Key, Write};

/// Their exponential backoff adds up to about a minute, in which the cluster replaces a dead node.
const ATTEMPTS: u32 = 40;
const LONGEST_PAUSE_MS: u64 = 2_000;

/// A write for [`commit`]. `None` deletes the key.
pub(crate) fn write(key: Bytes, value: Option<Bytes>) -> Write {
    Write { key: Key(key), value }
}

/// Lets a commit pass the locks of sessions. `deferred_bytes`: what must follow this commit. With
/// 0, a full disk admits it as a fold.
pub(crate) fn ignore_locks(txn: &dyn Transaction, deferred_bytes: usize) {
    if let Some(validation) = txn.validation() {
        validation.set_commit_options(CommitOptions {
            ignores_locks: true,
            deferred_bytes: deferred_bytes as u64,
            ..CommitOptions::default()
        });
    }
}

/// Writes that leave these keys as they are, so that whoever checks one sees the commit.
pub(crate) async fn rewrites(txn: &dyn Transaction, keys: &[Bytes]) -> SqlResult<Vec<Write>> {
    const KEYS_PER_READ: usize = 1_000;
    let mut writes = Vec::new();
    for chunk in keys.chunks(KEYS_PER_READ) {
        let values = txn.get(chunk.to_vec(), false).await?;
        writes.extend(
            chunk
                .iter()
                .zip(values)
                .map(|(key, value)| write(key.clone(), value)),
        );
    }
    Ok(writes)
}

/// Commits a transaction with its last writes and checks, in one call if the store allows it.
pub(crate) fn commit<'a>(
    txn: &'a dyn Transaction,
    writes: Vec<Write>,
    checks: ChecksSince,
    on_commit: OnCommit<'a>,
) -> BoxFuture<'a, SqlResult<()>> {
    if let Some(validation) = txn.validation() {
        return validation.commit_with(writes, checks, on_commit);
    }
    assert!(checks.is_empty(), "this store has no earlier snapshots");
    Box::pin(commit_key_by_key(txn, writes, on_commit))
}

pub(crate) async fn commit_key_by_key(
    txn: &dyn Transaction,
    writes: Vec<Write>,
    on_commit: OnCommit<'_>,
) -> SqlResult<()> {
    for Write { key, value } in writes {
        match value {
            Some(value) => txn.put(key.0, value).await?,
            None => txn.delete(key.0).await?,
        }
    }
    on_commit();
    txn.commit().await
}

fn may_pass(error: &SqlError) -> bool {
    let outages = [
        state::TRANSACTION_RESOLUTION_UNKNOWN,
        state::CONNECTION_FAILURE,
        state::CANNOT_CONNECT_NOW,
        state::INSUFFICIENT_RESOURCES,
    ];
    error.is_refusal() || outages.contains(&error.code)
}

/// Runs and commits a transaction until it succeeds. The work must be idempotent: an attempt whose
/// outcome is unknown is retried. It cannot land after the retry, with which it conflicts.
/// `work` returns its result, and the writes that the commit carries.
pub(crate) async fn persist<T, F: Future<Output = SqlResult<(T, Vec<Write>)>>>(
    store: &dyn Store,
    work: impl Fn(Arc<dyn Transaction>) -> F,
) -> SqlResult<T> {
    let attempt = || async {
        let txn: Arc<dyn Transaction> = store.begin(Begin::default()).await?.into();
        let (result, writes) = work(txn.clone()).await?;
        commit(&*txn, writes, ChecksSince::new(), &|| ())
            .await
            .map(|()| result)
    };
    repeat(store, attempt).await
}

/// Repeats idempotent work after refusals and outages.
pub(crate) async fn repeat<T, F: Future<Output = SqlResult<T>>>(
    store: &dyn Store,
    work: impl Fn() -> F,
) -> SqlResult<T> {
    let mut attempt = 0;
    loop {
        match work().await {
            Err(error) if may_pass(&error) && attempt < ATTEMPTS => {
                let longest = LONGEST_PAUSE_MS.min(2 << attempt);
                let jitter = meridian_sql_types::random::identifier() % longest.div_ceil(2);
                store.sleep(longest - jitter).await;
            }
            result => return result,
        }
        attempt += 1;
    }
}

/// Work in the background, of which a bounded amount is in flight.
pub(crate) struct Pipeline {
    store: Arc<dyn Store>,
    depth: usize,
    running: VecDeque<BoxFuture<'static, SqlResult<()>>>,
    failure: Option<SqlError>,
}

impl Pipeline {
    pub(crate) fn new(store: Arc<dyn Store>, depth: usize) -> Self {
        Self {
            store,
            depth,
            running: VecDeque::new(),
            failure: None,
        }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Waits until at most so much is in flight. Cancel-safe.
    pub(crate) async fn drain(&mut self, limit: usize) -> SqlResult<()> {
        while self.running.len() > limit
            && let Some(oldest) = self.running.front_mut()
        {
            let result = oldest.await;
            self.running.pop_front();
            self.failure = self.failure.take().or(result.err());
        }
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Waits until [`Self::start`] may follow.
    pub(crate) async fn make_room(&mut self) -> SqlResult<()> {
        self.drain(self.depth - 1).await
    }

    pub(crate) fn start(&mut self, work: impl Future<Output = SqlResult<()>> + Send + 'static) {
        self.running.push_back(self.store.spawn(Box::pin(work)));
    }

    /// Waits for all. After a failure, every call returns it.
    pub(crate) async fn finish(&mut self) -> SqlResult<()> {
        self.drain(0).await
    }
}
