//! Begins, commits and rolls back a transaction.

use std::ops::Deref;
use std::sync::Arc;

use meridian_rpc::KvError;
use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{CommitResponse, RollbackRequest};
use meridian_types::{CommitToken, Key, KeyRange, Timestamp};
use tokio::time::{Instant, timeout_at};

use crate::client::Inner;
use crate::error::Result;
use crate::options::TxnOptions;
use crate::outcome::{Outcome, resolve_commit};
use crate::scan::unexpected;
use crate::session::{Carried, Failure};
use crate::txn::{OpenTxn, Origin, TimeLimit, Txn};

/// A transaction that committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The timestamp of its writes; [`Timestamp::ZERO`] if it wrote nothing.
    pub timestamp: Timestamp,
    /// Identifies the transaction, for [`Client::outcome`](crate::Client::outcome).
    pub token: CommitToken,
}

/// A transaction that you commit or roll back yourself. Made by
/// [`Client::begin`](crate::Client::begin).
///
/// It has the operations of [`Txn`]. Nothing is retried: after an error with
/// [`is_retryable`](crate::Error::is_retryable), begin again and repeat the work. Dropping it rolls
/// it back.
///
/// ```
/// # use meridian_client::{fake::FakeCluster, Error, TxnOptions};
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Error> {
/// # let client = FakeCluster::new().client();
/// let txn = client.begin(TxnOptions::default()).await?;
/// txn.put("k", "v").await?;
/// assert_eq!(txn.get("k").await?.as_deref(), Some(&b"v"[..]));
/// let committed = txn.commit().await?;
/// assert_eq!(client.get("k").await?.as_deref(), Some(&b"v"[..]));
/// # let _ = committed;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Transaction {
    txn: Txn,
    client: Arc<Inner>,
}

impl Deref for Transaction {
    type Target = Txn;

    fn deref(&self) -> &Txn {
        &self.txn
    }
}

impl Transaction {
    pub(crate) fn begin(
        client: Arc<Inner>,
        options: TxnOptions,
        limit: TimeLimit,
    ) -> impl Future<Output = Result<Self>> {
        Self::begin_after(client, options, limit, Origin::New)
    }

    pub(crate) async fn begin_after(
        client: Arc<Inner>,
        options: TxnOptions,
        limit: TimeLimit,
        origin: Origin,
    ) -> Result<Self> {
        let open = Arc::new(OpenTxn::begin(&client, options, limit, origin).await?);
        Ok(Self {
            txn: Txn { open },
            client,
        })
    }

    /// Commits. `Ok` means that the writes are durable, and that every transaction that begins from
    /// now on sees them.
    ///
    /// # Errors
    /// If the answer is lost, the library asks for the outcome until the deadline. So with every
    /// error but [`KvError::OutcomeUnknown`] it is certain that nothing was applied. That one holds
    /// the token for [`Client::outcome`](crate::Client::outcome).
    pub async fn commit(self) -> Result<Committed> {
        self.commit_shared(None).await
    }

    /// The same for a transaction that others refer to. It must be dropped afterwards.
    pub(crate) async fn commit_shared(&self, carried: Option<Carried>) -> Result<Committed> {
        self.txn.open.check()?;
        // A traced transaction sends its commit all the same, for the measurements in the answer.
        if self.txn.open.read_only && self.txn.open.lock().calls.is_none() {
            // A read-only transaction commits by doing nothing (R7). Dropping `self` ends it at the
            // server.
            let token = self.token();
            return Ok(Committed {
                timestamp: Timestamp::ZERO,
                token,
            });
        }
        let deadline = self.txn.open.deadline();
        let began = Instant::now();
        let ((request, locker), carried) = {
            let mut state = self.txn.open.lock();
            let carried = carried.map(|carried| (carried, state.unsent_begin.take()));
            (state.commit_request(), carried)
        };
        let renewals = locker.as_ref().and_then(|locker| locker.holder().mark());
        let session = &self.txn.open.session;
        let committer = Arc::downgrade(&self.txn.open);
        let (id, result) = match session
            .commit(self.txn.open.number, deadline, request, carried, committer)
            .await
        {
            Ok(sent) => sent,
            Err(Failure::NotSent) => {
                let why = "the deadline passed before the commit was sent".to_owned();
                return Err(KvError::Aborted { why }.into());
            }
            Err(failure) => return Err(self.txn.open.failed(failure, "sending the commit")),
        };
        self.txn.open.lock().ended = true;
        let answer = match timeout_at(deadline, result).await {
            Ok(Ok(Ok(Reply::Committed(committed)))) => Ok(self.note_committed(committed, began)),
            Ok(Ok(Err(failure))) => Err(failure),
            Ok(_) => Err(Failure::Kv(unexpected("a commit"))),
            Err(_) => {
                session.forget(id);
                Err(Failure::Timeout)
            }
        };
        match answer {
            Ok((timestamp, unlocked)) => {
                if let (Some(locker), Some(keys), Some(renewals)) = (locker, unlocked, renewals) {
                    locker.holder().forget(&keys, renewals);
                }
                self.client.pool.health.reset();
                Ok(Committed {
                    timestamp,
                    token: self.token(),
                })
            }
            Err(Failure::Kv(error)) if error.is_definite() => Err(error.into()),
            Err(doubt) => self.resolve(doubt, deadline).await,
        }
    }

    /// Returns the commit timestamp, and the keys whose locks have ended.
    fn note_committed(&self, committed: CommitResponse, began: Instant) -> (Timestamp, Option<KeyRange>) {
        let mut state = self.txn.open.lock();
        state.learn(committed.token.as_ref());
        if let Some(calls) = &mut state.calls {
            calls.note_commit(began, committed.trace);
        }
        state.repeated_keys = committed.repeated_keys.into_iter().map(Key).collect();
        let unlocked = committed.unlocked.map(KeyRange::from);
        (Timestamp(committed.commit_timestamp), unlocked)
    }

    /// Asks for the outcome of a commit that was sent but not answered clearly.
    async fn resolve(&self, doubt: Failure, deadline: Instant) -> Result<Committed> {
        if let Failure::Kv(KvError::OutcomeUnknown { token }) = &doubt {
            self.txn.open.lock().learn(Some(&(*token).into()));
        }
        let token = self.token();
        tracing::debug!(txn = %token.txn, ?doubt, "commit in doubt: asking for the outcome");
        // Boxed because it is rarely needed and larger than the rest of a commit.
        match Box::pin(resolve_commit(&self.client, token, deadline)).await? {
            Outcome::Committed(timestamp) => Ok(Committed { timestamp, token }),
            Outcome::Aborted => Err(KvError::Aborted {
                why: match doubt {
                    Failure::Lost(why) => format!("the connection was lost at commit: {why}"),
                    Failure::Timeout | Failure::NotSent => "the commit was not decided in time".to_owned(),
                    Failure::Kv(error) | Failure::Refused(error) => error.to_string(),
                },
            }
            .into()),
            Outcome::Forgotten => Err(KvError::OutcomeUnknown { token }.into()),
        }
    }

    /// Rolls back. Nothing is applied, even if this returns an error.
    pub async fn rollback(self) -> Result<()> {
        self.rollback_shared().await
    }

    /// The same for a transaction that others refer to.
    pub(crate) async fn rollback_shared(&self) -> Result<()> {
        let rollback = Op::Rollback(RollbackRequest::default());
        self.txn.open.lock().ended = true;
        let deadline = self.txn.open.deadline();
        match self
            .txn
            .open
            .session
            .call(self.txn.open.number, deadline, rollback)
            .await
        {
            // A server that no longer knows the transaction has rolled it back.
            Ok(_) | Err(Failure::Lost(_) | Failure::Kv(KvError::TransactionNotFound { .. })) => Ok(()),
            Err(failure) => Err(self.txn.open.failed(failure, "rolling back")),
        }
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        let (had_ended, locking) = {
            let mut state = self.txn.open.lock();
            (std::mem::replace(&mut state.ended, true), state.locking.take())
        };
        // Releases the locks of its reads for update.
        drop(locking);
        if had_ended {
            return;
        }
        let rollback = || Op::Rollback(RollbackRequest::default());
        let open = &self.txn.open;
        if open.session.is_lost() || open.session.try_post(open.number, rollback()) {
            return;
        }
        // The queue is full. Wait for room in a task, because `drop` cannot wait.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let open = open.clone();
            runtime.spawn(async move {
                if let Err(error) = open.session.post(open.number, open.deadline(), rollback()).await {
                    tracing::debug!(?error, "a dropped transaction is left to time out");
                }
            });
        }
    }
}
