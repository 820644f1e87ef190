//! A transaction of the engine's store. Until it sends a change or a check, it is a mere snapshot,
//! which the client library suspends, resumes and pins.

use std::any::Any;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use futures::{FutureExt, TryFutureExt};
use meridian_client::{
    Client, CommitOptions, Error, Isolation, Key, KeyRange, Locker, RangesRequest, Resumable, ScanOptions,
    Timestamp, Trace, Txn, TxnOptions, Write,
};
use meridian_rpc::disk::SpaceHint;
use meridian_rpc::v1::CheckRequest;
use meridian_sql::error::state;
use meridian_sql::in_place::boxed;
use meridian_sql::store::{
    self, Begin, ChecksSince, Hop, Observer, OnCommit, Pages, ProgramPages, ProgramScan, Scan, Token,
    TokenId, Transaction, Validation,
};
use meridian_sql::{SqlError, SqlResult};
use meridian_types::{ClusterVersion, limits};

use crate::pages::ClientPages;
use crate::store::{error, exceeds_limit, read_error};
use crate::token::token_text;

/// For a transaction that cannot be suspended. PostgreSQL has no limit.
const IDLE_TIMEOUT: Duration = limits::MAX_TXN_AGE;
/// How many keys one request reads, if their values fit into its answer.
const BATCH: usize = 1_000;
/// So many values of the largest size fit into an answer.
const SAFE_BATCH: usize = 8;

pub(crate) struct ClientTransaction {
    txn: Arc<Resumable>,
    /// Keeps the measurements after the commit.
    traced: Option<Txn>,
    /// Set if the commit may have something to tell it.
    observer: OnceLock<Arc<dyn Observer>>,
    /// Without writes there is nothing to commit: what was read is one snapshot. But the cluster
    /// must know the outcome of a transaction whose token was asked for. Set before a change is
    /// sent, so that the commit fails if the change could not be.
    needs_commit: AtomicBool,
    has_ended: AtomicBool,
    committed_at: OnceLock<u64>,
}

impl ClientTransaction {
    pub(crate) async fn begin(client: &Client, begin: Begin) -> SqlResult<Self> {
        let options = TxnOptions {
            isolation: match begin.serializable {
                true => Isolation::Serializable,
                false => Isolation::Snapshot,
            },
            read_only: begin.read_only,
            idle_timeout: Some(IDLE_TIMEOUT),
            min_start: begin.min_start.map(Timestamp),
            at: begin.at.map(Timestamp),
            trace: begin.is_traced,
            ..TxnOptions::default()
        };
        let txn = if let Some(id) = begin.id {
            boxed(|| client.begin_again(options, id.txn, id.version))
                .await
                .map_err(error)?
        } else if let Some(txn) = client.begin_deferred(options) {
            txn
        } else {
            boxed(|| client.begin_resumable(options)).await.map_err(error)?
        };
        let traced = begin.is_traced.then(|| txn.try_attach()).flatten();
        Ok(Self {
            needs_commit: AtomicBool::new(traced.is_some()),
            has_ended: AtomicBool::new(false),
            committed_at: OnceLock::new(),
            observer: OnceLock::new(),
            traced,
            txn: Arc::new(txn),
        })
    }

    /// Sends a change.
    fn change<'a, T, F>(&'a self, send: impl FnOnce(Txn) -> F + Send + 'a) -> BoxFuture<'a, SqlResult<T>>
    where
        F: Future<Output = Result<T, Error>> + Send + 'a,
    {
        async move {
            self.needs_commit.store(true, Relaxed);
            let txn = self.txn.attach().await.map_err(error)?;
            send(txn).await.map_err(error)
        }
        .boxed()
    }

    async fn read(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, Error> {
        if keys.len() <= SAFE_BATCH
            && let Some(found) = self.txn.get_soon(keys).await
        {
            // A loop of such reads would never yield otherwise.
            tokio::task::coop::consume_budget().await;
            return Ok(found);
        }
        // Boxed, so that most reads do not pay for the state of an operation of the session.
        boxed(|| self.read_batches(keys)).await
    }

    /// Reads in large batches, and in smaller ones when an answer would be too large.
    async fn read_batches(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, Error> {
        let mut found: Vec<Option<Bytes>> = Vec::new();
        let is_long = |key: &Bytes| key.len() > limits::MAX_KEY_BYTES / 4;
        // A request shares its message with those of other sessions.
        let is_large = keys.len() > BATCH / 4 && keys.iter().any(is_long);
        let mut batch_size = if is_large { BATCH / 4 } else { BATCH };
        while let Some(batch) = keys[found.len()..].chunks(batch_size).next() {
            match self.txn.batch_get(batch).await {
                Ok(values) if found.is_empty() => found = values,
                Ok(values) => found.extend(values),
                Err(error) if exceeds_limit(&error) && batch.len() > SAFE_BATCH => {
                    batch_size = SAFE_BATCH.max(batch.len() / 4);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }

    async fn commit_changes(
        &self,
        writes: Vec<Write>,
        checks: ChecksSince,
        on_commit: OnCommit<'_>,
    ) -> SqlResult<()> {
        let checks = checks.into_iter().map(|(since, (keys, ranges))| {
            let ranges = ranges.into_iter().map(range).filter(|range| !range.is_empty());
            let spans = ranges.map(Into::into).collect();
            CheckRequest { since, keys, spans }
        });
        let checks = checks.collect();
        // Only until the commit can it be attached.
        let attached = match self.observer.get() {
            Some(_) => Some(
                boxed(|| self.txn.attach())
                    .await
                    .inspect_err(|_| self.txn.end())
                    .map_err(error)?,
            ),
            None => None,
        };
        let committed = self.txn.commit_reporting(writes, checks, on_commit);
        _ = self.committed_at.set(committed.await.map_err(error)?.timestamp.0);
        if let Some((observer, txn)) = self.observer.get().zip(attached) {
            for key in txn.repeated_additions() {
                observer.repeated(&key.0);
            }
            if let Some(trace) = txn.trace() {
                observer.traced(hops_of(&trace));
            }
        }
        Ok(())
    }

    async fn open_ranges(&self, request: RangesRequest) -> SqlResult<Box<ClientPages>> {
        self.needs_commit.fetch_or(request.for_update, Relaxed);
        let scan = self.txn.scan_ranges(request).await.map_err(read_error)?;
        let _txn = self.txn.clone();
        Ok(Box::new(ClientPages { scan, _txn }))
    }
}

/// Reads in small batches, all concurrently. The commit checks the keys.
async fn read_for_update(txn: Txn, keys: Vec<Bytes>) -> Result<Vec<Option<Bytes>>, Error> {
    if let [key] = &keys[..] {
        return Ok(vec![txn.get_checked(Key(key.clone())).await?]);
    }
    let read = |batch: &[Bytes]| txn.batch_get_checked(batch.iter().cloned().map(Key).collect::<Vec<_>>());
    let mut found = Vec::with_capacity(keys.len());
    for values in join_all(keys.chunks(SAFE_BATCH).map(read)).await {
        found.extend(values?);
    }
    Ok(found)
}

fn range((start, end): (Bytes, Bytes)) -> KeyRange {
    KeyRange::new(Key(start), Key(end))
}

impl Transaction for ClientTransaction {
    fn get(&self, keys: Vec<Bytes>, for_update: bool) -> BoxFuture<'_, SqlResult<Vec<Option<Bytes>>>> {
        match for_update {
            true => self.change(|txn| read_for_update(txn, keys)),
            false => boxed(move || async move { self.read(&keys).await.map_err(read_error) }),
        }
    }

    fn check_ranges(&self, ranges: Vec<(Bytes, Bytes)>) -> BoxFuture<'_, SqlResult<()>> {
        self.change(|txn| async move {
            for bounds in ranges {
                txn.check_range(range(bounds)).await?;
            }
            Ok(())
        })
    }

    fn scan(&self, scan: Scan) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        async move {
            self.needs_commit.fetch_or(scan.for_update, Relaxed);
            let options = ScanOptions {
                limit: (scan.limit > 0).then_some(scan.limit),
                reverse: scan.reverse,
                for_update: scan.for_update,
                ..ScanOptions::default()
            };
            let pages = self.txn.scan(range((scan.start, scan.end)), options).await;
            let scan = pages.map_err(read_error)?;
            let _txn = self.txn.clone();
            Ok(Box::new(ClientPages { scan, _txn }) as Box<dyn Pages>)
        }
        .boxed()
    }

    fn scan_ranges(&self, ranges: Vec<(Bytes, Bytes)>) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        let mut request = RangesRequest::default();
        request.ranges = ranges;
        self.open_ranges(request)
            .map_ok(|pages| pages as Box<dyn Pages>)
            .boxed()
    }

    fn scan_with_program(
        &self,
        scan: ProgramScan,
    ) -> BoxFuture<'_, SqlResult<Option<Box<dyn ProgramPages>>>> {
        let mut request = RangesRequest::default();
        (request.ranges, request.program) = (scan.ranges, scan.program);
        (request.limit, request.reverse) = (scan.limit, scan.reverse);
        (request.first_page_rows, request.for_update) = (scan.first_page_rows, scan.for_update);
        self.open_ranges(request)
            .map_ok(|pages| Some(pages as Box<dyn ProgramPages>))
            .boxed()
    }

    fn put(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.change(|txn| async move { txn.put(Key(key), value).await })
    }

    fn delete(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.change(|txn| async move { txn.delete(Key(key)).await })
    }

    fn clear(&self, start: Bytes, end: Bytes) -> BoxFuture<'_, SqlResult<bool>> {
        self.change(|txn| async move { txn.clear_range(range((start, end))).await.map(|()| true) })
    }

    fn count(&self, start: Bytes, end: Bytes) -> BoxFuture<'_, SqlResult<Option<u64>>> {
        async move {
            self.txn
                .count(&range((start, end)))
                .await
                .map(Some)
                .map_err(read_error)
        }
        .boxed()
    }

    fn token(&self) -> Option<Token> {
        let txn = self.txn.try_attach()?;
        self.needs_commit.store(true, Relaxed);
        let token = txn.token();
        Some(Token {
            id: TokenId {
                txn: token.txn,
                version: Validation::cluster_version(self),
            },
            text: token_text(&token),
        })
    }

    fn hops(&self) -> Vec<Hop> {
        hops_of(&self.traced.as_ref().and_then(Txn::trace).unwrap_or_default())
    }

    fn validation(&self) -> Option<&dyn Validation> {
        Some(self)
    }

    fn commit(&self) -> BoxFuture<'_, SqlResult<()>> {
        self.commit_with(Vec::new(), ChecksSince::new(), &|| ())
    }

    fn rollback(&self) -> BoxFuture<'_, ()> {
        async move {
            self.has_ended.store(true, Relaxed);
            if let Err(error) = self.txn.rollback().await {
                tracing::debug!(%error, "a rollback has failed; none of its writes is applied");
            }
        }
        .boxed()
    }
}

impl Validation for ClientTransaction {
    fn snapshot(&self) -> Option<u64> {
        self.txn.snapshot().map(|snapshot| snapshot.0)
    }

    fn refresh(&self, min_start: u64) -> BoxFuture<'_, SqlResult<()>> {
        self.txn.refresh(Timestamp(min_start)).map_err(error).boxed()
    }

    fn commit_with<'a>(
        &'a self,
        writes: Vec<Write>,
        checks: ChecksSince,
        on_commit: OnCommit<'a>,
    ) -> BoxFuture<'a, SqlResult<()>> {
        boxed(move || async move {
            if self.has_ended.swap(true, Relaxed) {
                return Err(SqlError::new(
                    state::NO_ACTIVE_SQL_TRANSACTION,
                    "the transaction has ended",
                ));
            }
            if !writes.is_empty() || self.needs_commit.load(Relaxed) {
                return self.commit_changes(writes, checks, on_commit).await;
            }
            on_commit();
            self.txn.end();
            Ok(())
        })
    }

    fn committed_at(&self) -> Option<u64> {
        self.committed_at.get().copied()
    }

    fn first_change(
        &self,
        since: u64,
        keys: Vec<Bytes>,
        ranges: Vec<(Bytes, Bytes)>,
    ) -> BoxFuture<'_, SqlResult<Option<(Bytes, u64)>>> {
        let (keys, ranges) = (keys.into_iter().map(Key), ranges.into_iter().map(range));
        let change = self
            .txn
            .first_change(Timestamp(since), keys.collect(), ranges.collect());
        async move { Ok(change.await.map_err(read_error)?.map(|(key, at)| (key.0, at.0))) }.boxed()
    }

    fn is_suspended(&self) -> bool {
        self.txn.is_suspended()
    }

    fn cluster_version(&self) -> ClusterVersion {
        ClusterVersion::from_wire(self.txn.cluster_version())
    }

    fn set_commit_options(&self, options: store::CommitOptions) {
        let locker = options.locker.as_ref().map(|locker| locker.handle());
        let mut given = CommitOptions::default();
        given.locker = locker.and_then(<dyn Any>::downcast_ref::<Locker>).cloned();
        (given.fails_if_locked, given.ignores_locks) = (options.fails_if_locked, options.ignores_locks);
        given.additions = options.additions;
        given.addition_reads = options.addition_reads.into_iter().map(Key).collect();
        let hint = SpaceHint {
            is_deletion: options.is_deletion,
            deferred_bytes: options.deferred_bytes,
        };
        given.addition_reads.extend(hint.to_key().map(Key));
        if let Some(observer) = options.observer {
            given.trace = observer.is_tracing();
            if given.trace || !given.additions.is_empty() {
                self.observer.get_or_init(|| observer);
            }
        }
        self.txn.set_commit_options(given);
    }
}

fn hops_of(trace: &Trace) -> Vec<Hop> {
    let hops = trace.hops.iter().zip(trace.starts_us());
    hops.map(|(hop, start_micros)| Hop {
        name: hop.name().replace('_', " "),
        detail: hop.description(),
        node: hop.node.clone(),
        region: hop.region.clone(),
        depth: usize::try_from(hop.depth).unwrap_or_default(),
        is_parallel: hop.beside,
        start_micros,
        micros: hop.duration_us,
    })
    .collect()
}
