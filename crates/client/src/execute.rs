//! Runs a whole transaction in one call.

use bytes::Bytes;
use meridian_rpc::KvError;
use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{self, precondition::Test};
use meridian_types::{CommitToken, Key, Timestamp, limits};
use tokio::time::Instant;

use crate::client::Inner;
use crate::error::{Error, Result};
use crate::lease::{Expiry, expiry_unsupported};
use crate::options::Isolation;
use crate::outcome::{Outcome, resolve_commit};
use crate::scan::unexpected;
use crate::session::{Failure, Need};
use crate::trace::{self, Trace};
use crate::transaction::Committed;
use crate::txn::{Versioned, atomic_request, atomics_unsupported, check_key, check_limit};

/// How servers refuse an empty key.
const EMPTY_KEY: &str = "a key has at least 1 byte";

/// A whole transaction for one round trip: first preconditions, then reads, then writes. Build it
/// step by step and run it with [`Client::execute`](crate::Client::execute), which has an example.
#[derive(Clone, Debug, Default)]
pub struct Execute {
    isolation: Isolation,
    preconditions: Vec<v1::Precondition>,
    reads: Vec<Key>,
    writes: Vec<(Key, Option<Bytes>)>,
    /// Each with its position among the writes, where its placeholder has only the key.
    atomics: Vec<(usize, v1::AtomicRequest)>,
    expiries: Vec<v1::ExpireRequest>,
    trace: bool,
}

/// What an [`Execute`] did.
#[derive(Clone, Debug, PartialEq)]
pub struct Executed {
    /// What each read found, in the order of the reads. Reads see the state before the writes.
    /// Empty if `values_known` is false.
    pub values: Vec<Option<Versioned>>,
    /// False if the transaction has committed but its answer was lost, and the values with it.
    pub values_known: bool,
    /// When it committed.
    pub committed: Committed,
    /// Where the time of the successful attempt went. `None` without [`Execute::traced`], or if the
    /// answer was lost.
    pub trace: Option<Trace>,
}

impl Execute {
    /// An empty transaction.
    pub fn new() -> Self {
        Self::default()
    }

    /// Measures what each step waits for: see [`Executed::trace`].
    #[must_use]
    pub fn traced(mut self) -> Self {
        self.trace = true;
        self
    }

    /// Makes it serializable: the commit also validates its read set.
    #[must_use]
    pub fn serializable(mut self) -> Self {
        self.isolation = Isolation::Serializable;
        self
    }

    /// Commits only if the key has a value (`true`) or has none (`false`).
    #[must_use]
    pub fn if_exists(self, key: impl Into<Key>, exists: bool) -> Self {
        self.precondition(key.into(), Test::Exists(exists))
    }

    /// Commits only if the key has this value.
    #[must_use]
    pub fn if_equals(self, key: impl Into<Key>, value: impl Into<Bytes>) -> Self {
        self.precondition(key.into(), Test::ValueEquals(value.into()))
    }

    /// Compare-and-swap: commits only if the key still has the version with this timestamp, which
    /// an earlier read returned as [`Versioned::timestamp`].
    #[must_use]
    pub fn if_version(self, key: impl Into<Key>, timestamp: Timestamp) -> Self {
        self.precondition(key.into(), Test::TimestampEquals(timestamp.0))
    }

    /// Reads a key.
    #[must_use]
    pub fn get(mut self, key: impl Into<Key>) -> Self {
        self.reads.push(key.into());
        self
    }

    /// Sets a key.
    #[must_use]
    pub fn put(mut self, key: impl Into<Key>, value: impl Into<Bytes>) -> Self {
        self.writes.push((key.into(), Some(value.into())));
        self
    }

    /// Deletes a key.
    #[must_use]
    pub fn delete(mut self, key: impl Into<Key>) -> Self {
        self.writes.push((key.into(), None));
        self
    }

    /// Sets the expiry of the last value that it writes to the key, like
    /// [`Txn::expire`](crate::Txn::expire).
    #[must_use]
    pub fn expire(mut self, key: impl Into<Key>, expiry: Expiry) -> Self {
        self.expiries.push(expiry.to_request(key.into()));
        self
    }

    /// Adds to a number, like [`Txn::add`](crate::Txn::add).
    #[must_use]
    pub fn add(self, key: impl Into<Key>, operand: i64) -> Self {
        self.atomic(key.into(), v1::AtomicOperation::Add, operand)
    }

    /// Keeps the minimum, like [`Txn::min`](crate::Txn::min).
    #[must_use]
    pub fn min(self, key: impl Into<Key>, operand: i64) -> Self {
        self.atomic(key.into(), v1::AtomicOperation::Min, operand)
    }

    /// Keeps the maximum, like [`Txn::max`](crate::Txn::max).
    #[must_use]
    pub fn max(self, key: impl Into<Key>, operand: i64) -> Self {
        self.atomic(key.into(), v1::AtomicOperation::Max, operand)
    }

    fn atomic(mut self, key: Key, operation: v1::AtomicOperation, operand: i64) -> Self {
        let request = atomic_request(key.clone(), operation, operand);
        self.atomics.push((self.writes.len(), request));
        self.writes.push((key, None));
        self
    }

    fn precondition(mut self, key: Key, test: Test) -> Self {
        self.preconditions.push(v1::Precondition {
            key: key.0,
            test: Some(test),
        });
        self
    }

    /// Checks the limits that the server would check, before anything is sent.
    pub(crate) fn check(&self) -> Result<()> {
        let mut bytes = 0;
        for (key, value) in &self.writes {
            check_key(key)?;
            let value_bytes = value.as_ref().map_or(0, Bytes::len);
            check_limit(
                "value length in bytes",
                value_bytes,
                limits::MAX_LARGE_VALUE_BYTES,
            )?;
            bytes += key.0.len() + value_bytes;
        }
        check_limit("bytes written by a transaction", bytes, limits::MAX_TXN_BYTES)?;
        check_limit(
            "keys written by a transaction",
            self.writes.len(),
            limits::MAX_TXN_KEYS,
        )?;
        check_limit("keys of a batch read", self.reads.len(), limits::MAX_BATCH_KEYS)?;
        self.reads.iter().try_for_each(check_key)
    }

    /// About how many bytes its request takes.
    fn wire_bytes(&self) -> usize {
        let value_of = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len);
        let writes = self
            .writes
            .iter()
            .map(|(key, value)| key.0.len() + value_of(value) + 8);
        let reads = self.reads.iter().map(|key| key.0.len() + 4);
        let expiries = self.expiries.iter().map(|expiry| expiry.key.len() + 16);
        writes.chain(reads).chain(expiries).sum()
    }

    /// Whether it can be retried without asking for the outcome first.
    fn only_reads(&self) -> bool {
        self.writes.is_empty()
    }

    /// Whether it has atomic operations, and no other reason for the server to find an empty key.
    fn only_placeholders_are_empty(&self) -> bool {
        !self.atomics.is_empty()
            && self
                .preconditions
                .iter()
                .all(|condition| !condition.key.is_empty())
    }

    fn to_request(&self, txn_id: Bytes, min_start: Timestamp) -> v1::ExecuteRequest {
        let mutation = |(key, value): &(Key, Option<Bytes>)| v1::Mutation {
            key: key.0.clone(),
            value: value.clone(),
        };
        let mut mutations: Vec<_> = self.writes.iter().map(mutation).collect();
        for (position, _) in &self.atomics {
            if let Some(placeholder) = mutations.get_mut(*position) {
                *placeholder = v1::Mutation::default();
            }
        }
        v1::ExecuteRequest {
            txn_id,
            isolation: self.isolation.to_proto().into(),
            min_start: min_start.0,
            preconditions: self.preconditions.clone(),
            reads: self.reads.iter().map(|key| key.0.clone()).collect(),
            mutations,
            atomics: self.atomics.iter().map(|(_, atomic)| atomic.clone()).collect(),
            expiries: self.expiries.clone(),
            trace: self.trace,
            // 0: as much as the session allows.
            max_answer_bytes: 0,
            // Each attempt has a new id.
            is_first_copy: true,
        }
    }

    /// Runs it once, with a new transaction id. Every error but `OutcomeUnknown` means that nothing
    /// was applied.
    pub(crate) async fn attempt(
        &self,
        client: &Inner,
        min_start: Timestamp,
        deadline: Instant,
    ) -> Result<Executed> {
        let session = client.pool.session(deadline).await?;
        if !self.expiries.is_empty() && !session.hello.knows_expiries {
            return Err(expiry_unsupported());
        }
        let mut token = CommitToken {
            txn: session.new_txn_id(&client.random),
            start: session.lower_bound(),
            home: None,
        };
        let began = Instant::now();
        let need = Need::to_begin(self.wire_bytes());
        // Under overload many calls get no further than this, so the request is built afterwards.
        let admitted = session.admit(need, deadline).await;
        let pending = admitted.and_then(|admitted| {
            let request = Op::Execute(self.to_request(token.txn.to_bytes(), min_start));
            session.call_admitted(admitted, 0, deadline, request)
        });
        let answer = match pending {
            Ok(pending) => pending.answer(deadline).await,
            Err(failure) => return Err(not_sent(failure)),
        };
        let doubt = match answer {
            Ok(Reply::Executed(executed)) => return Ok(finished(executed, token, began)),
            Ok(_) => unexpected("a transaction"),
            // The keys were checked here, so the server has met the placeholder of an atomic
            // operation.
            Err(Failure::Kv(KvError::Invalid { what }))
                if what == EMPTY_KEY && self.only_placeholders_are_empty() =>
            {
                return Err(atomics_unsupported());
            }
            Err(Failure::Kv(error)) if error.is_definite() => return Err(error.into()),
            Err(Failure::Kv(error) | Failure::Refused(error)) => error,
            Err(Failure::Lost(why)) => KvError::Aborted { why },
            Err(Failure::Timeout | Failure::NotSent) => KvError::DeadlineExceeded {
                waiting_for: "running the transaction".to_owned(),
            },
        };
        if self.only_reads() {
            return Err(doubt.into());
        }
        if let KvError::OutcomeUnknown { token: more_exact } = &doubt {
            token = *more_exact;
        }
        // Boxed because it is rarely needed and larger than the rest of a call.
        match Box::pin(resolve_commit(client, token, deadline)).await? {
            Outcome::Committed(timestamp) => Ok(Executed {
                values: Vec::new(),
                values_known: false,
                committed: Committed { timestamp, token },
                trace: None,
            }),
            Outcome::Aborted => Err(KvError::Aborted {
                why: doubt.to_string(),
            }
            .into()),
            Outcome::Forgotten => Err(KvError::OutcomeUnknown { token }.into()),
        }
    }
}

/// The error of an operation that was not sent: nothing was applied.
fn not_sent(failure: Failure) -> Error {
    let why = match failure {
        Failure::Refused(error) => return Error::Refused(error),
        Failure::Kv(error) => return error.into(),
        Failure::Lost(why) => format!("the connection was lost before it was sent: {why}"),
        Failure::NotSent | Failure::Timeout => {
            "the deadline passed before it was sent: too many operations are under way".to_owned()
        }
    };
    KvError::Aborted { why }.into()
}

fn finished(executed: v1::ExecuteResponse, token: CommitToken, began: Instant) -> Executed {
    let from_server = executed.token.as_ref().and_then(|token| token.try_into().ok());
    Executed {
        values: executed.values.into_iter().map(Versioned::from_proto).collect(),
        values_known: true,
        committed: Committed {
            timestamp: Timestamp(executed.commit_timestamp),
            token: from_server.unwrap_or(token),
        },
        trace: trace::of_execute(began, executed.trace),
    }
}
