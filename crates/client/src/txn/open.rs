//! The state of an open transaction: how it begins, what it learns, and what ends it.

use std::sync::{Arc, Weak};
use std::time::Duration;

use meridian_rpc::KvError;
use meridian_rpc::v1;
use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_types::{ClusterVersion, CommitToken, Key, Timestamp, TxnId, limits};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::locking::Locking;
use crate::client::Inner;
use crate::error::Result;
use crate::options::{Isolation, TxnOptions};
use crate::retries::Run;
use crate::session::{Committer, Failure, Session};
use crate::trace::Calls;

/// The snapshot of a transaction that reads the past ([`TxnOptions::at`],
/// [`TxnOptions::max_staleness`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The transaction sees everything that was committed up to this timestamp, and nothing later.
    pub timestamp: Timestamp,
    /// How old the snapshot was by the server's clock when it answered, in whole milliseconds.
    pub age: Duration,
}

/// The state of an open transaction, shared with its scans.
pub(crate) struct OpenTxn {
    pub(super) client: Weak<Inner>,
    pub(crate) session: Arc<Session>,
    pub(crate) number: u64,
    pub(crate) read_only: bool,
    pub(super) is_serializable: bool,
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
    pub(super) snapshot: Option<Snapshot>,
    pub(super) cluster_version: u32,
    /// An operation was sent that may have fixed the snapshot.
    pub(super) has_read: bool,
    pub(crate) locking: Option<Box<Locking>>,
    /// What its calls waited for, if it is traced.
    pub(crate) calls: Option<Calls>,
    /// The keys whose additions its commit has repeated.
    pub(crate) repeated_keys: Vec<Key>,
    /// `None` unless the library retries the transaction after a conflict.
    pub(crate) run: Option<Run>,
    /// The `Begin` that its commit will carry.
    pub(crate) unsent_begin: Option<Box<v1::BeginRequest>>,
    began: Option<oneshot::Receiver<Result<Reply, Failure>>>,
    /// The last error after which the whole transaction may be retried.
    pub(super) retryable: Option<KvError>,
    /// The error that ended it. Every later call returns it.
    pub(super) dead: Option<KvError>,
    /// Its commit or rollback was sent.
    pub(crate) ended: bool,
}

/// What a transaction takes over when it begins.
pub(crate) enum Origin {
    New,
    /// A local session, and a snapshot from its stateless reads, which becomes the start.
    Snapshot(Arc<Session>, Timestamp),
    /// The same, for a transaction whose next operation is its commit.
    Commit(Arc<Session>, Timestamp),
    /// The id of one that has ended without a commit, and the cluster version that it knew.
    Id(TxnId, ClusterVersion),
}

/// Refuses an id that may arrive too old (R22a): the query processor would end the session, with
/// all its other transactions.
fn check_age(id: TxnId, version: ClusterVersion, session: &Session) -> Result<()> {
    let limit = match session.is_local() || version >= ClusterVersion::ONLINE_CHANGES {
        true => limits::MAX_TXN_AGE,
        false => limits::MAX_ID_AGE,
    };
    let arrival = session.now().saturating_add(limits::DEFAULT_DEADLINE);
    if id
        .made_at()
        .is_some_and(|made_at| arrival.since(made_at) >= limit)
    {
        let why = "its commit token has expired; begin again".to_owned();
        return Err(KvError::Aborted { why }.into());
    }
    Ok(())
}

impl OpenTxn {
    pub(crate) async fn begin(
        client: &Arc<Inner>,
        options: TxnOptions,
        limit: TimeLimit,
        origin: Origin,
    ) -> Result<Self> {
        let mut deadline = None;
        let session = match &origin {
            Origin::Snapshot(session, _) | Origin::Commit(session, _) => session.clone(),
            Origin::New | Origin::Id(..) => client.pool.session(*deadline.insert(limit.deadline())).await?,
        };
        // A read-only transaction sends no commit.
        let is_carried =
            matches!(origin, Origin::Commit(..)) && !options.read_only && session.may_carry_begin();
        let is_further_run = matches!(origin, Origin::Id(..));
        let (txn, start) = match origin {
            Origin::New => (session.new_txn_id(&client.random), None),
            Origin::Snapshot(_, start) | Origin::Commit(_, start) => {
                (session.new_txn_id(&client.random), Some(start))
            }
            Origin::Id(id, version) => {
                check_age(id, version, &session)?;
                (id, None)
            }
        };
        let number = session.new_txn_number();
        let mut request = options.to_begin(txn.to_bytes());
        request.changes_tables = client.changes_tables;
        if is_further_run {
            request.idle_timeout_ms = limits::FURTHER_RUN_IDLE_MS;
        }
        if let Some(start) = start {
            // With `read_only`, `at` would name the past, which cannot be refreshed.
            (request.at, request.read_only) = (start.0, false);
        }
        let token = CommitToken {
            txn,
            start: start.unwrap_or_else(|| session.lower_bound()),
            home: None,
        };
        let state = TxnState {
            token,
            terms: Terms::default(),
            snapshot: None,
            cluster_version: 0,
            has_read: start.is_some(),
            locking: None,
            calls: options.trace.then(Calls::default),
            repeated_keys: Vec::new(),
            run: None,
            unsent_begin: None,
            began: None,
            retryable: None,
            dead: None,
            ended: false,
        };
        let mut open = OpenTxn {
            client: Arc::downgrade(client),
            session,
            number,
            read_only: options.read_only,
            is_serializable: options.isolation == Isolation::Serializable,
            limit,
            state: Mutex::new(state),
        };
        if is_carried {
            open.state.get_mut().unsent_begin = Some(Box::new(request));
            return Ok(open);
        }
        let deadline = deadline.unwrap_or_else(|| limit.deadline());
        let began = open
            .session
            .start_call(number, deadline, Op::Begin(request))
            .await
            .map_err(|failure| open.failed(failure, "beginning a transaction"))?;
        open.lock().began = Some(began);
        Ok(open)
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, TxnState> {
        self.state.lock()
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
    /// ended and can be retried.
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
            // The transaction is still open. Retrying it would only add to the load.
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

impl Committer for OpenTxn {
    fn note_progress(&self, notice: &Reply) {
        let mut state = self.lock();
        if let Reply::Committing(token) = notice {
            state.learn(Some(token));
        } else if let (Reply::Turn(_), Some(run)) = (notice, &mut state.run) {
            run.has_turn = true;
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

impl std::fmt::Debug for OpenTxn {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let state = self.lock();
        f.debug_struct("OpenTxn")
            .field("txn", &state.token.txn)
            .field("dead", &state.dead)
            .finish_non_exhaustive()
    }
}
