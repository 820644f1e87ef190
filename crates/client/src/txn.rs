//! Reads and writes within an open transaction.

mod atomic;
mod changes;
mod locking;
mod snapshots;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use meridian_rpc::KvError;
use meridian_rpc::convert::range_to_bytes;
use meridian_rpc::v1;
use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_types::{CommitToken, Key, KeyRange, Timestamp, TxnId, limits};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::client::Inner;
use crate::error::Result;
use crate::options::{Isolation, ScanOptions, TxnOptions};
use crate::read_ahead::{ReadAhead, Source};
use crate::retries::Run;
use crate::scan::{Scan, wrong_answer};
use crate::session::{Failure, Session};
use crate::trace::{Calls, Trace};

pub(crate) use atomic::{atomic_request, atomics_unsupported};
pub(crate) use changes::ChangeSearch;
pub use locking::CommitOptions;
use locking::Locking;

/// A value as a read found it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned {
    /// The value.
    pub value: Bytes,
    /// When it was committed; [`Timestamp::ZERO`] for the transaction's own write.
    pub timestamp: Timestamp,
}

impl Versioned {
    pub(crate) fn from_proto(response: v1::GetResponse) -> Option<Self> {
        let timestamp = Timestamp(response.timestamp);
        response.value.map(|value| Self { value, timestamp })
    }
}

/// The snapshot of a transaction that reads the past ([`TxnOptions::at`],
/// [`TxnOptions::max_staleness`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The transaction sees everything that was committed up to this timestamp, and nothing later.
    pub timestamp: Timestamp,
    /// How old the snapshot was by the server's clock when it answered, in whole milliseconds.
    pub age: Duration,
}

/// A handle to an open transaction. It reads one snapshot, with its own writes on top of it.
///
/// - Writes return as soon as they are queued. If the server refuses one, the next read or the
///   commit returns the error.
/// - All methods take `&self`, so reads may run concurrently.
/// - It is cheap to clone. After the transaction has ended every call fails and says why.
#[derive(Clone, Debug)]
pub struct Txn {
    pub(crate) open: Arc<OpenTxn>,
}

/// The state of an open transaction, shared with its scans.
pub(crate) struct OpenTxn {
    client: Weak<Inner>,
    pub(crate) session: Arc<Session>,
    pub(crate) number: u64,
    pub(crate) read_only: bool,
    is_serializable: bool,
    limit: TimeLimit,
    state: Mutex<TxnState>,
}

/// How long the calls of a transaction may take.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TimeLimit {
    /// All calls end at this time.
    Until(Instant),
    /// Each call may take this long.
    Each(Duration),
}

impl TimeLimit {
    pub(crate) fn deadline(self) -> Instant {
        match self {
            Self::Until(deadline) => deadline,
            Self::Each(duration) => Instant::now() + duration,
        }
    }
}

/// The ages that the answer to `begin` names. Older servers name none.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Terms {
    pub(crate) max_age: Option<Duration>,
    pub(crate) pin_after: Option<Duration>,
}

pub(crate) struct TxnState {
    pub(crate) token: CommitToken,
    pub(crate) terms: Terms,
    snapshot: Option<Snapshot>,
    cluster_version: u32,
    /// An operation was sent that may have fixed the snapshot.
    has_read: bool,
    pub(crate) locking: Option<Box<Locking>>,
    /// What its calls waited for, if it is traced.
    pub(crate) calls: Option<Calls>,
    /// `None` unless the library runs the transaction again after a conflict.
    pub(crate) run: Option<Run>,
    began: Option<oneshot::Receiver<Result<Reply, Failure>>>,
    /// The last error after which the whole transaction may be run again.
    retryable: Option<KvError>,
    /// The error that ended it. Every later call returns it.
    dead: Option<KvError>,
    /// Its commit or rollback was sent.
    pub(crate) ended: bool,
}

impl OpenTxn {
    pub(crate) fn lock(&self) -> MutexGuard<'_, TxnState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.limit.deadline()
    }

    /// Fails if the transaction has ended. Also reads the reply to `begin` if it has arrived.
    pub(crate) fn check(&self) -> Result<()> {
        let answer = {
            let mut state = self.lock();
            if let Some(error) = &state.dead {
                return Err(error.clone().into());
            }
            if state.ended {
                return Err(KvError::invalid("the transaction has ended").into());
            }
            let answer = state.began.as_mut().and_then(|began| began.try_recv().ok());
            if let Some(Ok(Reply::Began(began))) = &answer {
                state.learn(began.token.as_ref());
                state.cluster_version = began.cluster_version;
                let age = |ms| (ms != 0).then(|| Duration::from_millis(ms));
                state.terms = Terms {
                    max_age: age(began.max_age_ms),
                    pin_after: age(began.pin_after_ms),
                };
            }
            if answer.is_some() {
                state.began = None;
            }
            answer
        };
        match answer {
            Some(Err(failure)) => {
                let error = self.failed(failure, "beginning the transaction");
                // The transaction did not begin, so nothing can be done in it.
                self.lock().dead = error.kv().cloned();
                Err(error)
            }
            _ => Ok(()),
        }
    }

    /// Turns a failure before the commit into an error, and records whether the transaction has
    /// ended and can be run again.
    pub(crate) fn failed(&self, failure: Failure, doing: &str) -> crate::Error {
        let error = match failure {
            // A transaction ends with its session (R1).
            Failure::Lost(why) => KvError::Aborted {
                why: format!("the connection to {} was lost: {why}", self.session.endpoint),
            },
            Failure::Timeout | Failure::NotSent => KvError::DeadlineExceeded {
                waiting_for: doing.to_owned(),
            },
            // Its commit was not sent yet, so it was certainly not applied.
            Failure::Kv(KvError::TransactionNotFound { txn }) => KvError::Aborted {
                why: format!("the server has ended transaction {txn}: it was idle for too long or too old"),
            },
            // The transaction is still open. Running it again would only add to the load.
            Failure::Refused(error) => {
                self.lock().retryable = None;
                return crate::Error::Refused(error);
            }
            Failure::Kv(error) => error,
        };
        let mut state = self.lock();
        if error.is_retryable() {
            state.retryable = Some(error.clone());
        }
        if error.code() == tonic::Code::Aborted {
            state.dead = Some(error.clone());
        }
        error.into()
    }
}

impl OpenTxn {
    /// Records the snapshot that a reply states, unless a later one is known.
    pub(crate) fn note_snapshot(&self, snapshot: Option<&v1::Snapshot>) {
        if let Some(snapshot) = snapshot {
            let (timestamp, age) = (
                Timestamp(snapshot.timestamp),
                Duration::from_millis(snapshot.age_ms),
            );
            let mut state = self.lock();
            if state.snapshot.is_none_or(|known| known.timestamp <= timestamp) {
                state.snapshot = Some(Snapshot { timestamp, age });
            }
        }
    }
}

impl TxnState {
    /// Merges the token that the server sent into ours. The token only gets more exact.
    pub(crate) fn learn(&mut self, token: Option<&v1::CommitToken>) {
        let Some(Ok(token)) = token.map(CommitToken::try_from) else {
            return;
        };
        if token.txn == self.token.txn {
            self.token.start = self.token.start.max(token.start);
            self.token.home = token.home.or(self.token.home);
        }
    }
}

impl OpenTxn {
    pub(crate) async fn begin(client: &Arc<Inner>, options: TxnOptions, limit: TimeLimit) -> Result<Self> {
        let deadline = limit.deadline();
        let session = client.pool.session(deadline).await?;
        let txn = session.new_txn_id(&client.random);
        let number = session.new_txn_number();
        let begin = Op::Begin(v1::BeginRequest {
            changes_tables: client.changes_tables,
            ..options.to_begin(txn.to_bytes())
        });
        let token = CommitToken {
            txn,
            start: session.lower_bound(),
            home: None,
        };
        let state = TxnState {
            token,
            terms: Terms::default(),
            snapshot: None,
            cluster_version: 0,
            has_read: false,
            locking: None,
            calls: options.trace.then(Calls::default),
            run: None,
            began: None,
            retryable: None,
            dead: None,
            ended: false,
        };
        let open = OpenTxn {
            client: Arc::downgrade(client),
            session,
            number,
            read_only: options.read_only,
            is_serializable: options.isolation == Isolation::Serializable,
            limit,
            state: Mutex::new(state),
        };
        let began = open
            .session
            .start_call(number, deadline, begin)
            .await
            .map_err(|failure| open.failed(failure, "beginning a transaction"))?;
        open.lock().began = Some(began);
        Ok(open)
    }
}

impl Txn {
    /// The transaction's id.
    pub fn id(&self) -> TxnId {
        self.open.lock().token.txn
    }

    /// The commit token as far as it is known. It is enough for
    /// [`Client::outcome`](crate::Client::outcome) at any time.
    pub fn token(&self) -> CommitToken {
        self.open.lock().token
    }

    /// The snapshot of the last read. `None` before the first read, and for a transaction that
    /// reads the present, unless it can be [refreshed](Self::refresh).
    pub fn snapshot(&self) -> Option<Snapshot> {
        self.open.lock().snapshot
    }

    /// A version that the cluster had reached when the transaction began. It is known after the
    /// first read. 0: not known.
    pub fn cluster_version(&self) -> u32 {
        // An error stays in the transaction, for its next call.
        let _ = self.open.check();
        self.open.lock().cluster_version
    }

    /// Where the time of the transaction went, if it was begun with [`TxnOptions::trace`]. It lists
    /// each call, and after the commit also what the nodes did for it. Keep a clone of the `Txn` to
    /// call this after the commit.
    ///
    /// One node measures each duration with its monotonic clock. What an outer duration has beyond
    /// its inner ones is time on the network.
    pub fn trace(&self) -> Option<Trace> {
        self.open.lock().calls.as_ref().map(Calls::trace)
    }

    /// The error that ended the transaction, if one did. Run the transaction again.
    pub fn failure(&self) -> Option<KvError> {
        self.open.lock().dead.clone()
    }

    /// The last error after which the whole transaction may be run again.
    pub(crate) fn retryable(&self) -> Option<KvError> {
        self.open.lock().retryable.clone()
    }

    /// The value of a key; `None` if it has none.
    pub async fn get(&self, key: impl Into<Key>) -> Result<Option<Bytes>> {
        Ok(self.read(key.into(), false).await?.map(|found| found.value))
    }

    /// Like [`Self::get_checked`], but locks the key first, until the transaction ends.
    ///
    /// As the first read of a transaction, it waits in a queue and then takes the snapshot. So
    /// transactions that change one key take turns instead of conflicting. Lock several keys with
    /// [`Self::batch_get_for_update`]. Within [`Client::transact`](crate::Client::transact), later
    /// reads take only free locks.
    ///
    /// The lock holds others up for a second at most; then the commits decide. There is no lock if
    /// the user may not write the key, the cluster version is below 3, half of the time until the
    /// deadline has passed, or the client [changes tables](crate::Builder::changes_tables).
    pub async fn get_for_update(&self, key: impl Into<Key>) -> Result<Option<Bytes>> {
        let key = key.into();
        check_key(&key)?;
        if self.locks_reads() {
            Box::pin(self.lock_for_update([key.clone()])).await?;
        }
        self.get_checked(key).await
    }

    /// Like [`Self::get`], and the commit fails with a conflict if another transaction has written
    /// the key since the snapshot.
    pub async fn get_checked(&self, key: impl Into<Key>) -> Result<Option<Bytes>> {
        Ok(self.read(key.into(), true).await?.map(|found| found.value))
    }

    /// The value of a key and when it was committed.
    pub async fn get_versioned(&self, key: impl Into<Key>) -> Result<Option<Versioned>> {
        self.read(key.into(), false).await
    }

    async fn read(&self, key: Key, for_update: bool) -> Result<Option<Versioned>> {
        check_key(&key)?;
        let is_checked = for_update || self.open.is_serializable;
        let source = (!is_checked).then(|| self.read_ahead(|ahead| ahead.on_read(&key)));
        match source.flatten() {
            Some(Source::Fetched(value)) => self.open.check().map(|()| value),
            // Boxed because few reads need it.
            Some(Source::Batch(keys)) => Box::pin(self.read_with_others(keys)).await,
            Some(Source::Single) | None => self.read_alone(key, for_update).await,
        }
    }

    fn read_ahead<T>(&self, note: impl FnOnce(&mut ReadAhead) -> T) -> Option<T> {
        self.open.lock().run.as_mut().map(|run| note(&mut run.read_ahead))
    }

    /// Returns the value of the first key, and keeps the others for later reads.
    async fn read_with_others(&self, keys: Vec<Key>) -> Result<Option<Versioned>> {
        let wanted = keys.iter().map(|key| key.0.clone()).collect();
        let values = self.request_batch(wanted, false).await?;
        let mut found = keys.iter().zip(values.into_iter().map(Versioned::from_proto));
        let first = found.next().and_then(|(_, value)| value);
        self.read_ahead(|ahead| found.for_each(|(key, value)| ahead.on_fetched(key, value)));
        Ok(first)
    }

    async fn read_alone(&self, key: Key, for_update: bool) -> Result<Option<Versioned>> {
        let get = Op::Get(v1::GetRequest {
            transaction: Bytes::new(),
            key: key.0,
            for_update,
        });
        match self.call(get, "reading a key").await? {
            Reply::Value(value) => {
                self.open.note_snapshot(value.snapshot.as_ref());
                Ok(Versioned::from_proto(value))
            }
            _ => Err(wrong_answer("a read")),
        }
    }

    /// The values of several keys, in the order of the keys. At most 10,000 keys.
    pub async fn batch_get<K: Into<Key>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Bytes>>> {
        self.read_batch(batch_keys(keys)?, false).await
    }

    /// Like [`Self::batch_get_checked`], but locks the keys first, as [`Self::get_for_update`]
    /// does.
    pub async fn batch_get_for_update<K: Into<Key>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Bytes>>> {
        let keys = batch_keys(keys)?;
        if self.locks_reads() {
            let locked: Vec<Key> = keys.iter().cloned().map(Key).collect();
            Box::pin(self.lock_for_update(locked)).await?;
        }
        self.read_batch(keys, true).await
    }

    /// Like [`Self::batch_get`], and the commit fails with a conflict if another transaction has
    /// written one of the keys since the snapshot.
    pub async fn batch_get_checked<K: Into<Key>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Bytes>>> {
        self.read_batch(batch_keys(keys)?, true).await
    }

    async fn read_batch(&self, keys: Vec<Bytes>, for_update: bool) -> Result<Vec<Option<Bytes>>> {
        let values = self.request_batch(keys, for_update).await?;
        Ok(values.into_iter().map(|one| one.value).collect())
    }

    async fn request_batch(&self, keys: Vec<Bytes>, for_update: bool) -> Result<Vec<v1::GetResponse>> {
        let count = keys.len();
        let get = Op::BatchGet(v1::BatchGetRequest {
            transaction: Bytes::new(),
            keys,
            for_update,
        });
        match self.call(get, "reading a batch of keys").await? {
            Reply::Values(found) if found.values.len() == count => {
                self.open.note_snapshot(found.snapshot.as_ref());
                Ok(found.values)
            }
            _ => Err(wrong_answer("a batch read")),
        }
    }

    /// The rows of a range, page by page.
    pub async fn scan(&self, range: KeyRange, options: ScanOptions) -> Result<Scan> {
        let (start, end) = range_to_wire(range);
        self.start_scan(options.to_request(start, end)).await
    }

    pub(crate) fn start_scan(&self, request: v1::ScanRequest) -> impl Future<Output = Result<Scan>> {
        self.open.lock().has_read = true;
        Scan::start(self.open.clone(), request)
    }

    /// How many keys of the range have a value.
    pub async fn count(&self, range: KeyRange) -> Result<u64> {
        Ok(self.request_count(range).await?.0)
    }

    /// The same, with the snapshot that the answer states.
    pub(crate) async fn request_count(&self, range: KeyRange) -> Result<(u64, Option<v1::Snapshot>)> {
        let (start, end) = range_to_wire(range);
        let mut request = ScanOptions::default().keys_only().to_request(start, end);
        request.count_only = true;
        self.start_scan(request).await?.into_count().await
    }

    /// Lets the commit fail if another transaction has written any key of the range since the
    /// snapshot, like a scan for update. It reads nothing, so it takes constant time.
    pub async fn check_range(&self, range: KeyRange) -> Result<()> {
        let (start, end) = range_to_wire(range);
        let mut request = ScanOptions::default().keys_only().to_request(start, end);
        (request.for_update, request.count_only, request.check_only) = (true, true, true);
        self.start_scan(request).await?.into_count().await?;
        Ok(())
    }

    /// Sets a key. Returns when the write is queued; waits only while the queue is full.
    pub async fn put(&self, key: impl Into<Key>, value: impl Into<Bytes>) -> Result<()> {
        let (key, value) = (key.into(), value.into());
        self.check_write(&key, value.len())?;
        self.read_ahead(|ahead| ahead.on_write(&key));
        let put = v1::PutRequest {
            transaction: Bytes::new(),
            key: key.0,
            value,
        };
        self.post(Op::Put(put), "sending a write").await
    }

    /// Deletes a key. Returns when the delete is queued; waits only while the queue is full.
    pub async fn delete(&self, key: impl Into<Key>) -> Result<()> {
        let key = key.into();
        self.check_write(&key, 0)?;
        self.read_ahead(|ahead| ahead.on_write(&key));
        let delete = v1::DeleteRequest {
            transaction: Bytes::new(),
            key: key.0,
        };
        self.post(Op::Delete(delete), "sending a delete").await
    }

    /// Deletes every key of the range that the transaction sees, up to 10,000. Returns how many
    /// there were. Keys that others add to the range meanwhile stay. See [`Self::clear_range`] for
    /// more.
    pub async fn delete_range(&self, range: KeyRange) -> Result<u64> {
        self.check_writable()?;
        self.read_ahead(ReadAhead::on_range_write);
        let (start, end) = range_to_wire(range);
        let delete = Op::DeleteRange(v1::DeleteRangeRequest {
            transaction: Bytes::new(),
            start,
            end,
        });
        match self.call(delete, "deleting a range").await? {
            Reply::Deleted(deleted) => Ok(deleted.deleted),
            _ => Err(wrong_answer("deleting a range")),
        }
    }

    /// Deletes every key of the range, however many there are, in constant time. It does not read
    /// or count them. The commit conflicts with every concurrent write in the range.
    ///
    /// # Errors
    /// [`KvError::Invalid`] from servers that do not know this operation yet.
    pub async fn clear_range(&self, range: KeyRange) -> Result<()> {
        self.check_writable()?;
        self.read_ahead(ReadAhead::on_range_write);
        let (start, end) = range_to_wire(range);
        let clear = Op::ClearRange(v1::ClearRangeRequest {
            start,
            end,
            ..v1::ClearRangeRequest::default()
        });
        match self.call(clear, "deleting a range").await? {
            Reply::Cleared(_) => Ok(()),
            _ => Err(wrong_answer("deleting a range")),
        }
    }

    /// Sets a savepoint, to which the writes can be rolled back. A name that is used again moves to
    /// the new position.
    pub async fn savepoint(&self, name: impl Into<String>) -> Result<()> {
        let request = v1::SavepointRequest {
            transaction: Bytes::new(),
            name: name.into(),
        };
        self.post(Op::Savepoint(request), "sending a savepoint").await
    }

    /// Undoes every write since the savepoint. If there is no savepoint of that name, the next read
    /// or the commit returns the error.
    pub async fn rollback_to(&self, name: impl Into<String>) -> Result<()> {
        let request = v1::SavepointRequest {
            transaction: Bytes::new(),
            name: name.into(),
        };
        self.post(Op::RollbackTo(request), "sending a rollback to a savepoint")
            .await
    }

    async fn call(&self, op: Op, doing: &str) -> Result<Reply> {
        self.open.check()?;
        self.open.lock().has_read |= !matches!(op, Op::ClearRange(_));
        let began = Instant::now();
        let (operation, answer) = self
            .open
            .session
            .call_numbered(self.open.number, self.open.deadline(), op)
            .await;
        if let Some(calls) = &mut self.open.lock().calls {
            calls.note(operation, began);
        }
        answer.map_err(|failure| self.open.failed(failure, doing))
    }

    async fn post(&self, op: Op, doing: &str) -> Result<()> {
        self.open.check()?;
        self.open
            .session
            .post(self.open.number, self.open.deadline(), op)
            .await
            .map(|_| ())
            .map_err(|failure| self.open.failed(failure, doing))
    }

    fn check_write(&self, key: &Key, value_bytes: usize) -> Result<()> {
        self.check_writable()?;
        check_key(key)?;
        check_limit("value length in bytes", value_bytes, limits::MAX_VALUE_BYTES)
    }

    fn check_writable(&self) -> Result<()> {
        if self.open.read_only {
            return Err(KvError::ReadOnly.into());
        }
        Ok(())
    }
}

impl std::fmt::Debug for OpenTxn {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let state = self.lock();
        f.debug_struct("OpenTxn")
            .field("txn", &state.token.txn)
            .field("dead", &state.dead)
            .finish_non_exhaustive()
    }
}

/// An empty end means "without end" on the wire, so a range without keys is sent as one that ends
/// where it starts.
fn range_to_wire(range: KeyRange) -> (Bytes, Bytes) {
    if range.is_empty() {
        let nothing = Bytes::from_static(&[0]);
        return (nothing.clone(), nothing);
    }
    range_to_bytes(range)
}

/// Checks the keys of a batch read.
fn batch_keys<K: Into<Key>>(keys: impl IntoIterator<Item = K>) -> Result<Vec<Bytes>> {
    let mut wanted = Vec::new();
    for key in keys {
        let key = key.into();
        check_key(&key)?;
        wanted.push(key.0);
    }
    check_limit("keys of a batch read", wanted.len(), limits::MAX_BATCH_KEYS)?;
    Ok(wanted)
}

pub(crate) fn check_key(key: &Key) -> Result<()> {
    if key.0.is_empty() {
        return Err(KvError::invalid("a key has at least one byte").into());
    }
    check_limit("key length in bytes", key.0.len(), limits::MAX_KEY_BYTES)
}

pub(crate) fn check_limit(limit: &str, got: usize, allowed: usize) -> Result<()> {
    if got <= allowed {
        return Ok(());
    }
    Err(KvError::LimitExceeded {
        limit: limit.to_owned(),
        allowed: allowed as u64,
        got: got as u64,
    }
    .into())
}
