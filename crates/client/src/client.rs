//! The client: runs transactions with retries, and single operations.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use meridian_rpc::KvError;
use meridian_rpc::direct::ValuesAt;
use meridian_rpc::network::again_if_unsent;
use meridian_rpc::v1::access_client::AccessClient;
use meridian_rpc::v1::admin_client::AdminClient;
use meridian_rpc::v1::archive_client::ArchiveClient;
use meridian_rpc::v1::change_access_request::Change as AccessChange;
use meridian_rpc::v1::change_ranges_request::Change as RangeChange;
use meridian_rpc::v1::faults_client::FaultsClient;
use meridian_rpc::v1::{
    ArchiveSettings, ChangeAccessRequest, ChangeRangesRequest, ClusterStatusRequest, ClusterStatusResponse,
    FaultReport, FaultRequest, GetArchiveRequest, ListAccessRequest, ListAccessResponse, SetArchiveRequest,
};
use meridian_types::{CommitToken, Key, KeyRange, Timestamp, limits};
use tokio::time::{Instant, timeout};
use tonic::Status;
use tonic::body::Body;
use tower::{BoxError, Service};

use crate::budget::{Random, Tokens};
use crate::builder::Builder;
use crate::error::{Error, Result};
use crate::execute::{Execute, Executed};
use crate::options::{ScanOptions, TxnOptions};
use crate::outcome::{Outcome, resolve};
use crate::pool::Pool;
use crate::resumable::Keeper;
use crate::retries::{Retries, min_start};
use crate::scan::Row;
use crate::session::describe;
use crate::transaction::{Committed, Transaction};
use crate::transport::BoxTransport;
use crate::txn::{TimeLimit, Txn};
use crate::watch::Connection;

/// A client of one cluster. Cheap to clone: all clones share their sessions and the retry budget.
///
/// Must be created within a tokio runtime. See the [crate's page](crate) for an example.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) inner: Arc<Inner>,
}

/// The stored form of a password, with which the cluster can check it: a SCRAM-SHA-256 verifier.
/// For [`AccessChange`], so that the password itself stays here.
pub fn password_verifier(password: &str) -> String {
    postgres_protocol::password::scram_sha_256(password.as_bytes())
}

/// The parts that all clones share.
pub(crate) struct Inner {
    pub(crate) pool: Pool,
    pub(crate) random: Random,
    pub(crate) tokens: Tokens,
    pub(crate) deadline: Duration,
    /// Whether its transactions may change the tables of SQL.
    pub(crate) changes_tables: bool,
    pub(crate) keeper: Keeper,
    pub(crate) watches: Connection,
}

impl Inner {
    /// A call or a transaction succeeded.
    fn succeeded(&self) {
        self.tokens.succeeded();
        self.pool.health.reset();
    }
}

impl Client {
    /// Connects to routers, given as `host:port`. The first is preferred.
    ///
    /// # Errors
    /// [`KvError::Unavailable`] if none can be reached.
    pub async fn connect<A: AsRef<str>>(endpoints: impl IntoIterator<Item = A>) -> Result<Self> {
        let builder = endpoints
            .into_iter()
            .fold(Builder::default(), |builder, address| builder.endpoint(address));
        builder.connect().await
    }

    /// A client on any transport on which generated gRPC clients run. Connects in the background.
    pub fn from_transport<T, B>(transport: T) -> Result<Self>
    where
        T: Service<Request<Body>, Response = Response<B>> + Clone + Send + 'static,
        T::Future: Send + 'static,
        T::Error: Into<BoxError>,
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        Builder::default()
            .transport("in process", transport)
            .connect_lazy()
    }

    /// Sets up a client with options.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// The region that serves new transactions; `None` while the client is not connected.
    pub fn region(&self) -> Option<String> {
        Some(self.inner.pool.current()?.hello.region.clone())
    }

    /// Runs `work` in a transaction and commits it. If the transaction conflicts with another one
    /// or loses its connection, it is rolled back and `work` is retried.
    ///
    /// `work` may run several times but is applied at most once. Only the database is rolled back
    /// between runs, so `work` should have no side effects.
    ///
    /// After a conflict, the next run waits for up to half a second while other losers write the
    /// same keys. It prefetches, in one call, up to twelve keys that the last run has read, except
    /// for serializable reads and reads for update. The keys of reads for update are locked before
    /// the next run begins.
    ///
    /// `work` gets the [`Txn`] by value, not by reference, so that the future can be spawned: a
    /// future that borrows its argument cannot be required to be `Send` in stable Rust. Clone or
    /// borrow what it uses before `async move`, as for `tokio::spawn`.
    ///
    /// ```
    /// # use meridian_client::{fake::FakeCluster, Client, Error};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Error> {
    /// # let client = FakeCluster::new().client();
    /// let visits = client
    ///     .transact(|txn| async move {
    ///         let before: u64 = match txn.get("visits").await? {
    ///             Some(text) => String::from_utf8_lossy(&text).parse().unwrap_or(0),
    ///             None => 0,
    ///         };
    ///         txn.put("visits", (before + 1).to_string()).await?;
    ///         Ok(before + 1)
    ///     })
    ///     .await?;
    /// assert_eq!(visits, 1);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// - The error of `work`, if a retry would not help.
    /// - The last error, when the deadline is too near for a retry, or the retry budget is used up.
    /// - [`KvError::OutcomeUnknown`], if the deadline passes before it is known whether the commit
    ///   succeeded. Ask with [`Self::outcome`] before you run the work again.
    pub async fn transact<T, F, W>(&self, work: F) -> Result<T>
    where
        F: FnMut(Txn) -> W,
        W: Future<Output = Result<T>>,
    {
        self.try_transact(TxnOptions::default(), work).await
    }

    /// Like [`transact`](Self::transact), with options.
    pub async fn transact_with<T, F, W>(&self, options: TxnOptions, work: F) -> Result<T>
    where
        F: FnMut(Txn) -> W,
        W: Future<Output = Result<T>>,
    {
        self.try_transact(options, work).await
    }

    /// Like [`transact`](Self::transact), for work with an error type of its own. When `work`
    /// returns such an error, the transaction is rolled back and the error returned.
    ///
    /// ```
    /// # use meridian_client::{fake::FakeCluster, Client, Error, TxnOptions};
    /// #[derive(Debug)]
    /// enum Refused {
    ///     NoSuchAccount,
    ///     Database(Error),
    /// }
    /// impl From<Error> for Refused {
    ///     fn from(error: Error) -> Self {
    ///         Self::Database(error)
    ///     }
    /// }
    /// # #[tokio::main(flavor = "current_thread")] async fn main() {
    /// # let client = FakeCluster::new().client();
    /// let closed = client
    ///     .try_transact(TxnOptions::default(), |txn| async move {
    ///         txn.get("account/7").await?.ok_or(Refused::NoSuchAccount)?;
    ///         txn.delete("account/7").await?;
    ///         Ok(())
    ///     })
    ///     .await;
    /// assert!(matches!(closed, Err(Refused::NoSuchAccount)));
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`transact`](Self::transact).
    pub async fn try_transact<T, E, F, W>(&self, options: TxnOptions, mut work: F) -> Result<T, E>
    where
        F: FnMut(Txn) -> W,
        W: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        let mut options = options;
        let mut retries = Retries::new(&self.inner, options.deadline);
        loop {
            let limit = TimeLimit::Until(retries.deadline);
            let txn = match Transaction::begin(self.inner.clone(), options, limit).await {
                Ok(txn) => txn,
                Err(error) => {
                    retries.next(&error).await.map_err(|()| error)?;
                    continue;
                }
            };
            let open = txn.open.clone();
            // A read-only transaction never conflicts.
            open.lock().run = (!options.read_only).then(|| retries.begin_run());
            if !retries.lock_ahead.is_empty() {
                Box::pin(txn.lock_ahead(std::mem::take(&mut retries.lock_ahead))).await;
            }
            let (error, failed) = match work(txn.clone()).await {
                Ok(value) => match txn.commit().await {
                    Ok(_) => {
                        self.inner.succeeded();
                        return Ok(value);
                    }
                    Err(error) => (error.clone(), E::from(error)),
                },
                Err(failed) => match txn.retryable() {
                    Some(error) => (error.into(), failed),
                    None => return Err(failed),
                },
            };
            let run = open.lock().run.take().unwrap_or_default();
            drop(open);
            retries.next_after(run, &error).await.map_err(|()| failed)?;
            options.min_start = options.min_start.max(min_start(&error));
        }
    }

    /// Begins a transaction that you commit or roll back yourself. Nothing is retried; prefer
    /// [`transact`](Self::transact).
    pub async fn begin(&self, options: TxnOptions) -> Result<Transaction> {
        let each = options.deadline.unwrap_or(self.inner.deadline);
        Transaction::begin(self.inner.clone(), options, TimeLimit::Each(each)).await
    }

    /// The current value of a key; `None` if it has none.
    pub async fn get(&self, key: impl Into<Key>) -> Result<Option<Bytes>> {
        let executed = self.execute(&Execute::new().get(key)).await?;
        Ok(executed
            .values
            .into_iter()
            .next()
            .flatten()
            .map(|found| found.value))
    }

    /// For services of a node: reads keys within this process, in the present or in the snapshot of
    /// an earlier answer. `None` if that would wait or fail, which [`Self::execute`] handles.
    #[doc(hidden)]
    pub fn read_now(&self, keys: &[Bytes], at: Option<Timestamp>) -> Option<ValuesAt> {
        let session = self.inner.pool.current()?;
        let read = session.read_now.as_ref()?;
        let found = read.get(keys, at)?;
        if at.is_none() {
            self.inner.succeeded();
        }
        Some(found)
    }

    /// Sets a key.
    pub async fn put(&self, key: impl Into<Key>, value: impl Into<Bytes>) -> Result<Committed> {
        Ok(self.execute(&Execute::new().put(key, value)).await?.committed)
    }

    /// Deletes a key.
    pub async fn delete(&self, key: impl Into<Key>) -> Result<Committed> {
        Ok(self.execute(&Execute::new().delete(key)).await?.committed)
    }

    /// Atomically adds to a value that is a 64-bit integer in decimal text.
    /// A missing key counts as 0. Concurrent calls need not wait for each other.
    ///
    /// ```
    /// # use meridian_client::{fake::FakeCluster, Error};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Error> {
    /// # let client = FakeCluster::new().client();
    /// client.add("visits", 2).await?;
    /// client.add("visits", 3).await?;
    /// assert_eq!(client.get("visits").await?.unwrap(), "5");
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`KvError::Invalid`] if the value is no such number, or the result would not be one.
    pub async fn add(&self, key: impl Into<Key>, operand: i64) -> Result<Committed> {
        Ok(self.execute(&Execute::new().add(key, operand)).await?.committed)
    }

    /// Like [`Self::add`], but keeps the minimum. A missing key gets the operand.
    pub async fn min(&self, key: impl Into<Key>, operand: i64) -> Result<Committed> {
        Ok(self.execute(&Execute::new().min(key, operand)).await?.committed)
    }

    /// Like [`Self::add`], but keeps the maximum. A missing key gets the operand.
    pub async fn max(&self, key: impl Into<Key>, operand: i64) -> Result<Committed> {
        Ok(self.execute(&Execute::new().max(key, operand)).await?.committed)
    }

    /// The rows of a range from one snapshot, all in memory. For large ranges use [`Txn::scan`].
    pub async fn scan(&self, range: KeyRange, options: ScanOptions) -> Result<Vec<Row>> {
        let (range, options) = (&range, &options);
        self.transact_with(TxnOptions::read_only(), |txn| async move {
            txn.scan(range.clone(), options.clone()).await?.collect().await
        })
        .await
    }

    /// How many keys of a range have a value.
    pub async fn count(&self, range: KeyRange) -> Result<u64> {
        let range = &range;
        self.transact_with(TxnOptions::read_only(), |txn| async move {
            txn.count(range.clone()).await
        })
        .await
    }

    /// Runs a whole transaction in one round trip, with retries like [`transact`](Self::transact).
    ///
    /// ```
    /// # use meridian_client::{fake::FakeCluster, Client, Error, Execute};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Error> {
    /// # let client = FakeCluster::new().client();
    /// let claim = Execute::new().if_exists("lock", false).put("lock", "me");
    /// client.execute(&claim).await?;
    /// let again = client.execute(&claim).await.unwrap_err();
    /// assert_eq!(again.kv().map(|error| error.reason()), Some("PRECONDITION_FAILED"));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As for [`transact`](Self::transact). [`KvError::PreconditionFailed`] names the first
    /// precondition that does not hold; nothing was written.
    pub async fn execute(&self, execute: &Execute) -> Result<Executed> {
        execute.check()?;
        let mut retries = Retries::new(&self.inner, None);
        let mut begin_at = Timestamp::ZERO;
        loop {
            match execute.attempt(&self.inner, begin_at, retries.deadline).await {
                Ok(executed) => {
                    self.inner.succeeded();
                    return Ok(executed);
                }
                Err(error) => {
                    retries.next(&error).await.map_err(|()| error.clone())?;
                    begin_at = begin_at.max(min_start(&error).unwrap_or_default());
                }
            }
        }
    }

    /// Finds out whether a transaction has committed. If it has not, the cluster makes sure that it
    /// never will and answers [`Outcome::Aborted`]: then it is safe to run the work again.
    ///
    /// # Errors
    /// [`KvError::OutcomeUnknown`] if the cluster did not answer before the deadline: ask again.
    pub async fn outcome(&self, token: CommitToken) -> Result<Outcome> {
        let deadline = Instant::now() + self.inner.deadline;
        let is_final =
            |error: &KvError| matches!(error, KvError::Invalid { .. } | KvError::WrongCluster { .. });
        Ok(resolve(&self.inner, token, deadline, is_final).await?)
    }

    /// The status of all nodes, as one router sees them. Tries the endpoints in turn.
    pub async fn cluster_status(&self) -> Result<ClusterStatusResponse> {
        self.call_endpoints("reading the status", async |transport| {
            let mut admin = AdminClient::new(transport).max_decoding_message_size(limits::MAX_MESSAGE_BYTES);
            admin.cluster_status(ClusterStatusRequest {}).await
        })
        .await
    }

    /// Changes the key ranges: moves, splits or merges one, or drains a region. Returns the version
    /// of the range map with the change. The nodes follow it shortly after.
    ///
    /// # Errors
    /// [`KvError::Invalid`] if the change is not possible. [`KvError::Unavailable`] if the cluster
    /// did not confirm it: look at [`Self::cluster_status`] to see whether it was made.
    pub async fn change_ranges(&self, change: RangeChange) -> Result<u64> {
        let request = ChangeRangesRequest { change: Some(change) };
        let request = &request;
        let answer = self.call_endpoints("changing the ranges", async |transport| {
            AdminClient::new(transport).change_ranges(request.clone()).await
        });
        Ok(answer.await?.version)
    }

    /// Raises the cluster version to the highest that its programs support, and returns it. Older
    /// programs refuse to start afterwards; this cannot be undone.
    ///
    /// # Errors
    /// [`KvError::Invalid`] if a node does not answer or runs an older program.
    /// [`KvError::Unavailable`] if the cluster did not confirm it: call it again.
    pub async fn raise_cluster_version(&self) -> Result<u32> {
        let answer = self.call_endpoints("raising the cluster version", async |transport| {
            let request = meridian_rpc::v1::RaiseVersionRequest {};
            let answer = AdminClient::new(transport).raise_version(request).await;
            answer.map_err(|status| match status.code() {
                tonic::Code::Unimplemented => KvError::invalid(
                    "the cluster version was not raised: the router runs an older program; upgrade all nodes first",
                )
                .into(),
                _ => status,
            })
        });
        Ok(answer.await?.cluster_version)
    }

    /// Where the cluster archives to. `None` if it does not.
    ///
    /// # Errors
    /// If no archiver answers, or the user lacks the permission `archive`.
    pub async fn archive(&self) -> Result<Option<ArchiveSettings>> {
        let answer = self.call_endpoints("asking for the archive", async |transport| {
            ArchiveClient::new(transport)
                .get_archive(GetArchiveRequest {})
                .await
        });
        Ok(answer.await?.settings)
    }

    /// Starts to archive, or changes the settings. `None` stops, and leaves the files as they are.
    ///
    /// # Errors
    /// [`KvError::Invalid`] if the archive cannot be used, or the configuration file names one.
    pub async fn set_archive(&self, settings: Option<ArchiveSettings>) -> Result<()> {
        let request = &SetArchiveRequest { settings };
        let answer = self.call_endpoints("changing the archive", async |transport| {
            ArchiveClient::new(transport).set_archive(request.clone()).await
        });
        answer.await.map(drop)
    }

    /// The users and roles of the cluster.
    ///
    /// # Errors
    /// If the cluster does not use TLS, or the user is no administrator.
    pub async fn access(&self) -> Result<ListAccessResponse> {
        self.call_endpoints("reading the users", async |transport| {
            let access = AccessClient::new(transport).max_decoding_message_size(limits::MAX_MESSAGE_BYTES);
            { access }.list_access(ListAccessRequest {}).await
        })
        .await
    }

    /// Changes a user or role. All nodes follow within two seconds, also in open sessions.
    ///
    /// # Errors
    /// [`KvError::Invalid`] if the change is not possible, or the user is no administrator.
    pub async fn change_access(&self, change: AccessChange) -> Result<()> {
        let request = ChangeAccessRequest { change: Some(change) };
        let request = &request;
        self.call_endpoints("changing the users", async |transport| {
            AccessClient::new(transport).change_access(request.clone()).await
        })
        .await
        .map(|_| ())
    }

    /// Cuts links or kills nodes of a cluster that runs in one process, for tests and
    /// demonstrations. [`FaultRequest`](crate::proto::FaultRequest) explains `action` and `target`.
    /// Returns the state of links and nodes afterwards.
    ///
    /// # Errors
    /// [`KvError::Invalid`] if there is no such action or target. Fails on every other cluster.
    pub async fn inject_fault(&self, action: &str, target: &str) -> Result<FaultReport> {
        let request = FaultRequest {
            action: action.to_owned(),
            target: target.to_owned(),
        };
        let request = &request;
        self.call_endpoints("injecting a fault", async |transport| {
            FaultsClient::new(transport).inject(request.clone()).await
        })
        .await
    }

    /// Calls the endpoints in turn until one answers, or refuses the request as invalid.
    pub(crate) async fn call_endpoints<T>(
        &self,
        what: &str,
        ask: impl AsyncFn(BoxTransport) -> Result<tonic::Response<T>, Status>,
    ) -> Result<T> {
        let mut last = Error::from(KvError::unavailable("there is no endpoint"));
        let targets = self.inner.pool.targets();
        for target in targets.iter() {
            let call = again_if_unsent(|| ask(target.transport()));
            last = match timeout(self.inner.deadline, call).await {
                Ok(Ok(answer)) => return Ok(answer.into_inner()),
                Ok(Err(status)) => {
                    let error = KvError::from_status(&status);
                    // A retry would be refused too, or the call is not idempotent.
                    if let Some(error @ (KvError::Invalid { .. } | KvError::DeadlineExceeded { .. })) = error
                    {
                        return Err(error.into());
                    }
                    error.map_or_else(
                        || Error::Transport {
                            endpoint: target.name.clone(),
                            what: describe(&status),
                        },
                        Error::from,
                    )
                }
                // This library stopped waiting. Another endpoint may answer.
                Err(_) => KvError::DeadlineExceeded {
                    waiting_for: format!("{what} at {}", target.name),
                }
                .into(),
            };
        }
        Err(last)
    }
}

impl std::fmt::Debug for Inner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let targets = self.pool.targets();
        let endpoints: Vec<_> = targets.iter().map(|target| &target.name).collect();
        f.debug_struct("Client")
            .field("endpoints", &endpoints)
            .field("deadline", &self.deadline)
            .finish_non_exhaustive()
    }
}
