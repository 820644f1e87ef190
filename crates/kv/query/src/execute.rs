//! `Execute`: runs a whole transaction in one call.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_rpc::v1::hop::Kind;
use meridian_rpc::v1::precondition::Test;
use meridian_rpc::v1::{
    BeginRequest, ExecuteRequest, ExecuteResponse, GetResponse, Mutation, Precondition, Trace,
};
use meridian_types::{CommitToken, Key, KeyRange, LEASES_PREFIX, Timestamp, Write};
use prost::{Message, length_delimiter_len};
use tokio::time::Instant;

use crate::atomic::Atomic;
use crate::buffer::compact;
use crate::client::Client;
use crate::commit::CommitOptions;
use crate::copies::Found;
use crate::processor::Processor;
use crate::registry::IdPurpose;
use crate::trace::Span;
use crate::txn::{Committed, Ending, Txn};

/// The largest answer that gRPC clients accept by default.
pub(crate) const DEFAULT_ANSWER_BYTES: u64 = 4 << 20;
/// Most bytes of an answer besides its values, without and with a trace. A trace has up to 64 hops
/// with all their names.
const ANSWER_OVERHEAD: usize = 1 << 10;
const TRACE_OVERHEAD: usize = 256 << 10;

/// Rolls the transaction back when the call ends early, unless its commit was requested.
pub(crate) struct RollBack(pub(crate) Arc<Txn>);

impl Drop for RollBack {
    fn drop(&mut self) {
        if !self.0.has_ended() {
            self.0.abort("the call that ran it ended early");
        }
    }
}

/// The atomic operations of a request, by their positions among its mutations.
type Atomics = BTreeMap<usize, Atomic>;

/// The result of one run.
struct RunResult {
    values: Vec<GetResponse>,
    ending: Ending,
    trace: Option<Trace>,
}

impl Processor {
    /// Checks the preconditions, reads, writes and commits. Preconditions are checked at the
    /// snapshot, and again at commit like reads for update. If one does not hold, nothing is
    /// written.
    ///
    /// A commit that is refused because its snapshot is too old is definitely aborted. The
    /// transaction then runs again under the same id with a later snapshot. This happens to every
    /// transaction that began just before its owner failed (R18). The same happens after a conflict
    /// on the key of an atomic operation, or on the records of an expiry.
    ///
    /// `answer_bytes`: the largest answer that the client accepts, unless the request names another
    /// size. A transaction with writes is refused if its answer would be larger, because the client
    /// could not learn that it committed.
    pub(crate) async fn execute(
        self: &Arc<Self>,
        request: &mut ExecuteRequest,
        client: &Client,
        answer_bytes: u64,
        deadline: Instant,
    ) -> KvResult<ExecuteResponse> {
        if request.max_answer_bytes == 0 {
            request.max_answer_bytes = answer_bytes;
        }
        let atomics = take_atomics(request)?;
        if is_plain_read(request) {
            return Box::pin(self.execute_read(std::mem::take(request), client, deadline)).await;
        }
        let mut begin = BeginRequest {
            txn_id: request.txn_id.clone(),
            isolation: request.isolation,
            min_start: request.min_start,
            trace: request.trace,
            ..BeginRequest::default()
        };
        let mut backoff = None;
        let mut attempts = 0;
        loop {
            let run = self.run_once(&begin, request, &atomics, client, &mut attempts, deadline);
            let RunResult {
                values,
                ending,
                trace,
            } = run.await?;
            let (min_start, error) = match ending {
                Ok(committed) => {
                    if !self.are_reads_of(&committed, request, &values, deadline).await {
                        let token = committed.token;
                        return Err(KvError::OutcomeUnknown { token });
                    }
                    return Ok(executed(values, committed, trace));
                }
                Err(error) => match &error {
                    KvError::SnapshotTooOld { min_start } => (*min_start, error),
                    // The commit has waited for the lock already, as far as it may.
                    KvError::Conflict {
                        with: Timestamp::ZERO,
                        ..
                    } => return Err(error),
                    KvError::Conflict { key, with } if atomics.values().any(|atomic| atomic.key == *key) => {
                        (*with, error)
                    }
                    KvError::Conflict { key, with } if key.0.starts_with(LEASES_PREFIX) => (*with, error),
                    _ => return Err(error),
                },
            };
            let wait = min_start.since(self.env.clock.now().latest);
            let is_reached = Instant::now().checked_add(wait).is_some_and(|at| at < deadline);
            let backoff = backoff.get_or_insert_with(|| self.retry.backoff());
            if !is_reached || !backoff.pause(wait, deadline).await {
                return Err(error);
            }
            begin.min_start = begin.min_start.max(min_start.0);
        }
    }

    /// The same for a request that [`is_plain_read`]. Its future is far smaller.
    pub(crate) async fn execute_read(
        &self,
        request: ExecuteRequest,
        client: &Client,
        deadline: Instant,
    ) -> KvResult<ExecuteResponse> {
        let begin = BeginRequest {
            txn_id: request.txn_id,
            isolation: request.isolation,
            ..BeginRequest::default()
        };
        let (values, committed) = self.read(&begin, request.reads, client, deadline).await?;
        Ok(executed(values, committed, None))
    }

    /// Runs the transaction once. Errors of the commit are in [`RunResult::ending`], earlier ones
    /// are returned as errors. `attempts`: the number of the last commit attempt.
    async fn run_once(
        self: &Arc<Self>,
        begin: &BeginRequest,
        request: &ExecuteRequest,
        atomics: &Atomics,
        client: &Client,
        attempts: &mut u32,
        deadline: Instant,
    ) -> KvResult<RunResult> {
        let purpose = match request.mutations.is_empty() {
            true => IdPurpose::Read,
            false => IdPurpose::Execute,
        };
        let txn = self.begin_as(begin, purpose, client)?;
        txn.skip_attempts(*attempts);
        let _roll_back = RollBack(txn.clone());
        let checked = self
            .check_preconditions(&txn, &request.preconditions, deadline)
            .await;
        let may_follow_copy = txn.options.may_have_copies && !request.is_first_copy;
        if may_follow_copy && matches!(checked, Err(KvError::PreconditionFailed { .. })) {
            Box::pin(self.check_no_copy_committed(txn.token(), &request.mutations, deadline)).await?;
        }
        checked?;
        let values = if request.reads.is_empty() {
            Vec::new()
        } else {
            Box::pin(txn.issue_get(request.reads.clone(), false)?.run(self, deadline)).await?
        };
        if !request.mutations.is_empty() {
            check_answer(&values, request)?;
        }
        let mut stored = match atomics.is_empty() {
            true => Vec::new(),
            false => Box::pin(txn.read_operands(self, atomics.values(), deadline)).await?,
        }
        .into_iter();
        // A lone write has nothing to be sorted or merged with.
        let needs_buffer = request.mutations.len() > 1 || !request.expiries.is_empty();
        let mut carried = Vec::new();
        for (position, Mutation { key, value }) in request.mutations.iter().enumerate() {
            match atomics.get(&position) {
                Some(atomic) => txn.write_atomic(atomic, stored.next().flatten())?,
                None if needs_buffer => txn.write_shared(key.clone(), value.clone())?,
                None => {
                    carried = vec![Write {
                        key: Key(compact(key.clone())),
                        value: value.clone(),
                    }]
                }
            }
        }
        if !request.expiries.is_empty() {
            let buffered = self.expire(&txn, &request.expiries, deadline).await;
            if may_follow_copy && buffered.is_err() {
                Box::pin(self.check_no_copy_committed(txn.token(), &request.mutations, deadline)).await?;
            }
            buffered?;
        }
        let ending = self
            .commit(&txn, carried, CommitOptions::default().of(client), deadline)
            .await;
        *attempts = txn.attempts();
        Ok(RunResult {
            values,
            ending,
            trace: txn.trace(),
        })
    }

    /// Whether the commit can have read these values. It may be that of another copy (R22), which
    /// has read another snapshot.
    async fn are_reads_of(
        &self,
        committed: &Committed,
        request: &ExecuteRequest,
        values: &[GetResponse],
        deadline: Instant,
    ) -> bool {
        if request.mutations.is_empty() || values.is_empty() {
            return true;
        }
        if committed.commit <= committed.token.start {
            return false;
        }
        // A client sends a copy only after it has given up on the first one's answer.
        if request.txn_id.is_empty() || request.is_first_copy {
            return true;
        }
        // A commit of this copy has replaced exactly the versions that it has read (I2, I2s).
        let written = request.mutations.iter().map(|mutation| &mutation.key);
        let checked: BTreeSet<_> = written
            .chain(request.preconditions.iter().map(|condition| &condition.key))
            .collect();
        let read = request.reads.iter().zip(values);
        let (keys, seen): (Vec<Bytes>, Vec<_>) = read
            .filter(|(key, _)| checked.contains(key))
            .map(|(key, value)| (key.clone(), &value.value))
            .unzip();
        if keys.is_empty() {
            return true;
        }
        let before = Timestamp(committed.commit.0 - 1);
        let span = Span::new(None, Kind::Get);
        let storage = &self.storage;
        let found = Box::pin(storage.get(before, keys, deadline, &span)).await;
        found.is_ok_and(|found| found.iter().map(|found| &found.value).eq(seen))
    }

    /// A precondition may fail only because an earlier copy of the request has committed (R22), and
    /// a lease may have ended since. The client must not be told then that nothing was written.
    async fn check_no_copy_committed(
        &self,
        token: CommitToken,
        mutations: &[Mutation],
        deadline: Instant,
    ) -> KvResult<()> {
        let map = self.owners.map();
        let is_written = |keys: &KeyRange| mutations.iter().any(|mutation| keys.contains(&mutation.key));
        let live = mutations
            .iter()
            .filter_map(|mutation| map.lookup_bytes(&mutation.key));
        let mut streams: BTreeSet<_> = live.map(|entry| entry.stream).collect();
        let now = self.env.clock.now().latest;
        streams.extend(self.retired.to_search(&map, &token, now, is_written));
        match self.search_streams(&map, streams, &token, deadline).await? {
            Found::Nothing => Ok(()),
            Found::Forgotten | Found::Committed(_) => Err(KvError::OutcomeUnknown { token }),
        }
    }

    async fn check_preconditions(
        &self,
        txn: &Arc<Txn>,
        preconditions: &[Precondition],
        deadline: Instant,
    ) -> KvResult<()> {
        if preconditions.is_empty() {
            return Ok(());
        }
        let keys: Vec<Bytes> = preconditions
            .iter()
            .map(|condition| condition.key.clone())
            .collect();
        let values = Box::pin(txn.issue_get(keys, true)?.run(self, deadline)).await?;
        for (index, (condition, value)) in preconditions.iter().zip(&values).enumerate() {
            if !holds(condition, value)? {
                return Err(KvError::PreconditionFailed {
                    key: Key(condition.key.clone()),
                    index: index as u64,
                });
            }
        }
        Ok(())
    }
}

/// Whether a request only reads the present, so that it needs no transaction.
pub(crate) fn is_plain_read(request: &ExecuteRequest) -> bool {
    let writes = !request.mutations.is_empty() || !request.atomics.is_empty() || !request.expiries.is_empty();
    !writes && request.preconditions.is_empty() && request.min_start == 0 && !request.trace
}

/// Takes the atomic operations out of a request. Their mutations get their keys.
fn take_atomics(request: &mut ExecuteRequest) -> KvResult<Atomics> {
    let is_empty = |mutation: &Mutation| mutation.key.is_empty() && mutation.value.is_none();
    let mut places = request
        .mutations
        .iter_mut()
        .enumerate()
        .filter(|(_, mutation)| is_empty(mutation));
    let mut atomics = Atomics::new();
    for atomic in std::mem::take(&mut request.atomics) {
        let (position, mutation) = places.next().ok_or_else(|| {
            KvError::invalid("each of the atomics needs an empty mutation that marks its place")
        })?;
        let atomic = Atomic::new(atomic)?;
        mutation.key = atomic.key.0.clone();
        atomics.insert(position, atomic);
    }
    Ok(atomics)
}

/// Refuses an answer that the client would not accept. This must happen before the commit.
fn check_answer(values: &[GetResponse], request: &ExecuteRequest) -> KvResult<()> {
    let field = |value: &GetResponse| {
        let length = value.encoded_len();
        1 + length_delimiter_len(length) + length
    };
    let rest = if request.trace {
        TRACE_OVERHEAD
    } else {
        ANSWER_OVERHEAD
    };
    let bytes = (values.iter().map(field).sum::<usize>() + rest) as u64;
    let limit = request.max_answer_bytes;
    if bytes <= limit {
        return Ok(());
    }
    Err(KvError::invalid(format!(
        "the answer would have {bytes} bytes, and the client accepts {limit}; nothing was written. Read fewer keys in one call, or let the \
         gRPC client accept larger messages and set max_answer_bytes to that size"
    )))
}

fn executed(values: Vec<GetResponse>, committed: Committed, trace: Option<Trace>) -> ExecuteResponse {
    ExecuteResponse {
        values,
        commit_timestamp: committed.commit.0,
        token: Some(committed.token.into()),
        trace,
    }
}

fn holds(condition: &Precondition, found: &GetResponse) -> KvResult<bool> {
    match &condition.test {
        Some(Test::Exists(wanted)) => Ok(found.value.is_some() == *wanted),
        Some(Test::ValueEquals(wanted)) => Ok(found.value.as_ref() == Some(wanted)),
        Some(Test::TimestampEquals(wanted)) => Ok(found.value.is_some() && found.timestamp == *wanted),
        None => Err(KvError::invalid("a precondition has no test")),
    }
}
