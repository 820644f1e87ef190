//! The engine's store: a cluster, through its client library.

use std::any::Any;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use meridian_client::{
    Client, CommitOptions, Error, Hop, Isolation, Key, KeyRange, KvError, Lock, LockEntry, LockOutcome,
    LockRequest, Locker, LockerId, RangesRequest, ScanOptions, Timestamp, Txn, TxnOptions,
};
use meridian_sql::error::{ErrorNames, state};
use meridian_sql::store::{
    self, Begin, Outcome, Pages, ProgramPages, ProgramScan, Scan, Store, Transaction, Validation,
};
use meridian_sql::{SqlError, SqlResult};
use meridian_types::ClusterVersion;

use crate::pages::{ClientPages, RangesPages};
use crate::shared_reads::SharedReads;
use crate::token::{parse_token, token_text};

/// How long the engine waits before it looks again for what others do.
const PAUSE: Duration = Duration::from_secs(1);
/// PostgreSQL has no limit, and the server none above the age of a snapshot. While rows are
/// committed ahead, the transaction itself does nothing.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// How many keys one request reads, if their values fit into its answer.
const BATCH: usize = 1_000;
/// So many values of the largest size fit into an answer.
const SAFE_BATCH: usize = 8;

/// A cluster as the store of the engine.
pub struct ClientStore {
    client: Client,
    reads: SharedReads,
}

impl ClientStore {
    /// The cluster that this client uses.
    pub fn new(client: Client) -> Self {
        let reads = SharedReads::new(client.clone());
        Self { client, reads }
    }
}

impl Store for ClientStore {
    fn begin(&self, begin: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        async move {
            let options = TxnOptions {
                isolation: if begin.serializable {
                    Isolation::Serializable
                } else {
                    Isolation::Snapshot
                },
                read_only: begin.read_only,
                idle_timeout: Some(IDLE_TIMEOUT),
                min_start: begin.min_start.map(Timestamp),
                at: begin.at.map(Timestamp),
                trace: begin.is_traced,
                ..TxnOptions::default()
            };
            let txn = self.client.begin(options).await.map_err(error)?;
            let handle: Txn = (*txn).clone();
            let open = Mutex::new(Some(txn));
            let needs_commit = AtomicBool::new(begin.is_traced);
            Ok(Box::new(ClientTransaction {
                open,
                handle,
                needs_commit,
            }) as Box<dyn Transaction>)
        }
        .boxed()
    }

    fn read(&self, keys: Vec<Bytes>) -> BoxFuture<'_, SqlResult<Option<Vec<Option<Bytes>>>>> {
        async move {
            match self.reads.read(&keys).await {
                Ok(values) => Ok(Some(values)),
                // A transaction can read the rows in several steps.
                Err(error) if exceeds_limit(&error) => Ok(None),
                Err(failed) => Err(error(failed)),
            }
        }
        .boxed()
    }

    fn locker(&self, id: LockerId) -> Option<Arc<dyn store::Locker>> {
        Some(Arc::new(ClientLocker(self.client.locker(id))))
    }

    fn locks(&self) -> BoxFuture<'_, SqlResult<Vec<LockEntry>>> {
        async move { self.client.locks().await.map_err(error) }.boxed()
    }

    fn spawn(&self, work: BoxFuture<'static, SqlResult<()>>) -> BoxFuture<'static, SqlResult<()>> {
        let ended = |error: tokio::task::JoinError| Err(SqlError::internal(error.to_string()));
        tokio::spawn(work)
            .map(move |result| result.unwrap_or_else(ended))
            .boxed()
    }

    fn wait(&self) -> BoxFuture<'_, ()> {
        tokio::time::sleep(PAUSE).boxed()
    }

    fn sleep(&self, millis: u64) -> BoxFuture<'_, ()> {
        tokio::time::sleep(Duration::from_millis(millis)).boxed()
    }

    fn outcome(&self, token: String) -> BoxFuture<'_, SqlResult<Outcome>> {
        async move {
            let token = parse_token(&token).ok_or_else(|| {
                let what = format!("invalid input syntax for a commit token: \"{token}\"");
                SqlError::new(state::INVALID_TEXT_REPRESENTATION, what)
                    .hint("SHOW meridian.commit_token returns it before COMMIT.")
            })?;
            Ok(match self.client.outcome(token).await.map_err(error)? {
                meridian_client::Outcome::Committed(timestamp) => Outcome::Committed(micros(timestamp)),
                meridian_client::Outcome::Aborted => Outcome::Aborted,
                meridian_client::Outcome::Forgotten => Outcome::Forgotten,
            })
        }
        .boxed()
    }
}

struct ClientTransaction {
    /// Taken by its commit or rollback.
    open: Mutex<Option<meridian_client::Transaction>>,
    handle: Txn,
    /// Without writes there is nothing to commit: what was read is one snapshot. But the cluster
    /// must know the outcome of a transaction whose token was asked for.
    needs_commit: AtomicBool,
}

impl ClientTransaction {
    fn take(&self) -> Option<meridian_client::Transaction> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// A change follows.
    fn change(&self) -> &Txn {
        self.needs_commit.store(true, Relaxed);
        &self.handle
    }

    /// Reads in large batches, and in smaller ones when an answer would be too large.
    async fn read_batches(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, Error> {
        let mut found = Vec::with_capacity(keys.len());
        let mut most = BATCH;
        while let Some(batch) = keys[found.len()..].chunks(most).next() {
            match self.handle.batch_get(batch.iter().cloned().map(Key)).await {
                Ok(values) => found.extend(values),
                Err(error) if exceeds_limit(&error) && batch.len() > SAFE_BATCH => {
                    most = SAFE_BATCH.max(batch.len() / 4);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }

    /// Reads in small batches, all at once.
    async fn read_for_update(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, Error> {
        let read = |batch: &[Bytes]| {
            let keys: Vec<Key> = batch.iter().cloned().map(Key).collect();
            self.handle.batch_get_for_update(keys)
        };
        let mut found = Vec::with_capacity(keys.len());
        for values in join_all(keys.chunks(SAFE_BATCH).map(read)).await {
            found.extend(values?);
        }
        Ok(found)
    }
}

impl Transaction for ClientTransaction {
    fn get(&self, keys: Vec<Bytes>, for_update: bool) -> BoxFuture<'_, SqlResult<Vec<Option<Bytes>>>> {
        async move {
            if for_update {
                // The commit checks them.
                self.needs_commit.store(true, Relaxed);
            }
            let one = |key: &Bytes| Key(key.clone());
            let found = match (keys.as_slice(), for_update) {
                ([key], false) => self.handle.get(one(key)).await.map(|value| vec![value]),
                ([key], true) => self
                    .handle
                    .get_for_update(one(key))
                    .await
                    .map(|value| vec![value]),
                (keys, false) => self.read_batches(keys).await,
                (keys, true) => self.read_for_update(keys).await,
            };
            found.map_err(error)
        }
        .boxed()
    }

    fn check_range(&self, start: Bytes, end: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            let range = KeyRange::new(Key(start), Key(end));
            self.change().check_range(range).await.map_err(error)
        }
        .boxed()
    }

    fn scan(&self, scan: Scan) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        async move {
            if scan.for_update {
                self.needs_commit.store(true, Relaxed);
            }
            let range = KeyRange::new(Key(scan.start), Key(scan.end));
            let options = ScanOptions {
                limit: (scan.limit > 0).then_some(scan.limit),
                reverse: scan.reverse,
                for_update: scan.for_update,
                ..ScanOptions::default()
            };
            let pages = self.handle.scan(range, options).await.map_err(error)?;
            Ok(Box::new(ClientPages(pages)) as Box<dyn Pages>)
        }
        .boxed()
    }

    fn scan_ranges(&self, ranges: Vec<(Bytes, Bytes)>) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        async move {
            let mut request = RangesRequest::default();
            request.ranges = ranges;
            let pages = self.handle.scan_ranges(request).await.map_err(error)?;
            Ok(Box::new(RangesPages(pages)) as Box<dyn Pages>)
        }
        .boxed()
    }

    fn scan_with_program(
        &self,
        scan: ProgramScan,
    ) -> BoxFuture<'_, SqlResult<Option<Box<dyn ProgramPages>>>> {
        async move {
            if scan.for_update {
                self.needs_commit.store(true, Relaxed);
            }
            let mut request = RangesRequest::default();
            (request.ranges, request.program) = (scan.ranges, scan.program);
            (request.first_page_rows, request.for_update) = (scan.first_page_rows, scan.for_update);
            let pages = self.handle.scan_ranges(request).await.map_err(error)?;
            Ok(Some(Box::new(RangesPages(pages)) as Box<dyn ProgramPages>))
        }
        .boxed()
    }

    fn put(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        async move { self.change().put(Key(key), value).await.map_err(error) }.boxed()
    }

    fn delete(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        async move { self.change().delete(Key(key)).await.map_err(error) }.boxed()
    }

    fn clear(&self, start: Bytes, end: Bytes) -> BoxFuture<'_, SqlResult<bool>> {
        async move {
            let range = KeyRange::new(Key(start), Key(end));
            self.change()
                .clear_range(range)
                .await
                .map(|()| true)
                .map_err(error)
        }
        .boxed()
    }

    fn savepoint(&self, name: String) -> BoxFuture<'_, SqlResult<()>> {
        async move { self.change().savepoint(name).await.map_err(error) }.boxed()
    }

    fn rollback_to(&self, name: String) -> BoxFuture<'_, SqlResult<()>> {
        async move { self.change().rollback_to(name).await.map_err(error) }.boxed()
    }

    fn count(&self, start: Bytes, end: Bytes) -> BoxFuture<'_, SqlResult<Option<u64>>> {
        async move {
            let range = KeyRange::new(Key(start), Key(end));
            self.handle.count(range).await.map(Some).map_err(error)
        }
        .boxed()
    }

    fn token(&self) -> Option<String> {
        Some(token_text(&self.change().token()))
    }

    fn hops(&self) -> Vec<store::Hop> {
        let trace = self.handle.trace().unwrap_or_default();
        trace.hops.iter().map(hop).collect()
    }

    fn validation(&self) -> Option<&dyn Validation> {
        Some(self)
    }

    fn commit(&self) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            match self.take() {
                // Dropping it ends it without waiting for the answer.
                Some(_) if !self.needs_commit.load(Relaxed) => Ok(()),
                Some(txn) => txn.commit().await.map(|_| ()).map_err(error),
                None => Err(SqlError::new(
                    state::NO_ACTIVE_SQL_TRANSACTION,
                    "the transaction has ended",
                )),
            }
        }
        .boxed()
    }

    fn rollback(&self) -> BoxFuture<'_, ()> {
        async move {
            if let Some(txn) = self.take() {
                // Nothing is applied, even if this fails.
                let _ = txn.rollback().await;
            }
        }
        .boxed()
    }
}

impl Validation for ClientTransaction {
    fn snapshot(&self) -> Option<u64> {
        self.handle.snapshot().map(|snapshot| snapshot.timestamp.0)
    }

    fn refresh(&self, min_start: u64) -> BoxFuture<'_, SqlResult<()>> {
        async move { self.handle.refresh(Timestamp(min_start)).await.map_err(error) }.boxed()
    }

    fn check_since(
        &self,
        since: u64,
        keys: Vec<Bytes>,
        ranges: Vec<(Bytes, Bytes)>,
    ) -> BoxFuture<'_, SqlResult<()>> {
        let keys = keys.into_iter().map(Key).collect();
        let ranges = ranges
            .into_iter()
            .map(|(start, end)| KeyRange::new(Key(start), Key(end)));
        let checked = self.handle.check_since(Timestamp(since), keys, ranges.collect());
        async move { checked.await.map_err(error) }.boxed()
    }

    fn first_change(
        &self,
        since: u64,
        keys: Vec<Bytes>,
        ranges: Vec<(Bytes, Bytes)>,
    ) -> BoxFuture<'_, SqlResult<Option<(Bytes, u64)>>> {
        let keys = keys.into_iter().map(Key).collect();
        let ranges = ranges
            .into_iter()
            .map(|(start, end)| KeyRange::new(Key(start), Key(end)));
        let change = self.handle.first_change(Timestamp(since), keys, ranges.collect());
        async move { Ok(change.await.map_err(error)?.map(|(key, at)| (key.0, at.0))) }.boxed()
    }

    fn is_suspended(&self) -> bool {
        false
    }

    fn cluster_version(&self) -> ClusterVersion {
        ClusterVersion::from_wire(self.handle.cluster_version())
    }

    fn set_commit_options(&self, options: store::CommitOptions) {
        let locker = options.locker.as_ref().map(|locker| locker.handle());
        let mut given = CommitOptions::default();
        given.locker = locker.and_then(<dyn Any>::downcast_ref::<Locker>).cloned();
        given.fails_if_locked = options.fails_if_locked;
        given.ignores_locks = options.ignores_locks;
        given.additions = options.additions;
        given.addition_reads = options.addition_reads.into_iter().map(Key).collect();
        self.handle.set_commit_options(given);
    }
}

struct ClientLocker(Locker);

impl store::Locker for ClientLocker {
    fn lock(&self, request: LockRequest) -> BoxFuture<'_, SqlResult<LockOutcome>> {
        async move { self.0.lock(request).await.map_err(error) }.boxed()
    }

    fn unlock(&self, locks: Vec<Lock>) -> BoxFuture<'_, ()> {
        async move { self.0.unlock(&locks).await }.boxed()
    }

    fn unlock_all(&self) -> BoxFuture<'_, ()> {
        self.0.unlock_all().boxed()
    }

    fn handle(&self) -> &dyn Any {
        &self.0
    }
}

fn exceeds_limit(error: &Error) -> bool {
    matches!(error.kv(), Some(KvError::LimitExceeded { .. }))
}

/// A timestamp, which counts nanoseconds since 1970, in microseconds since 2000.
fn micros(timestamp: Timestamp) -> i64 {
    i64::try_from(timestamp.0 / 1_000).unwrap_or(i64::MAX) - crate::EPOCH * 1_000_000
}

fn hop(hop: &Hop) -> store::Hop {
    let name = hop.kind().as_str_name().to_ascii_lowercase();
    store::Hop {
        name: name.replace('_', " "),
        place: match (hop.node.as_str(), hop.region.as_str()) {
            (node, "") => node.to_owned(),
            (node, region) => format!("{node} ({region})"),
        },
        depth: usize::try_from(hop.depth).unwrap_or_default(),
        is_beside: hop.beside,
        micros: hop.duration_us,
    }
}

/// The error of a cluster as clients of PostgreSQL know it.
pub(crate) fn error(error: Error) -> SqlError {
    let shown = error.to_string();
    let Some(kv) = error.kv() else {
        return SqlError::new(state::CONNECTION_FAILURE, shown);
    };
    match kv {
        KvError::Conflict { key, with } => SqlError::new(
            state::SERIALIZATION_FAILURE,
            "could not serialize access due to concurrent update",
        )
        .hint("Run the transaction again.")
        .names(ErrorNames {
            key: Some(key.0.clone()),
            written_at: Some(with.0),
            ..ErrorNames::default()
        }),
        KvError::SnapshotTooOld { .. } | KvError::Aborted { .. } => SqlError::new(
            state::SERIALIZATION_FAILURE,
            "could not serialize access due to concurrent update",
        )
        .detail(shown)
        .hint("Run the transaction again."),
        KvError::TransactionNotFound { .. } => {
            SqlError::new(state::SERIALIZATION_FAILURE, shown).hint("Run the transaction again.")
        }
        KvError::LimitExceeded { .. } => SqlError::new(state::PROGRAM_LIMIT_EXCEEDED, shown).hint(
            "Write fewer or smaller rows in one transaction. COPY can write any number into an empty table.",
        ),
        KvError::ReadOnly => SqlError::new(state::READ_ONLY_SQL_TRANSACTION, shown),
        KvError::OutcomeUnknown { token } => {
            let token = token_text(token);
            SqlError::new(state::TRANSACTION_RESOLUTION_UNKNOWN, shown).hint(format!(
                "Find out whether it is committed with SELECT meridian.outcome('{token}')."
            ))
        }
        KvError::Overloaded { .. } => SqlError::new(state::INSUFFICIENT_RESOURCES, shown),
        KvError::Unavailable { .. } | KvError::DeadlineExceeded { .. } => {
            SqlError::new(state::CANNOT_CONNECT_NOW, shown)
        }
        _ => SqlError::internal(shown),
    }
}
