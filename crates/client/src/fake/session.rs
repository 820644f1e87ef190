//! One session of the fake cluster: handles its operations in order.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use meridian_rpc::convert::{range_from_bytes, txn_id};
use meridian_rpc::error::KvResult;
use meridian_rpc::v1::precondition::Test;
use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{self, SessionOp, SessionReply};
use meridian_rpc::{KvError, predicate};
use meridian_types::{
    CommitToken, Key, KeyRange, LOCK_YIELDS_AFTER, StreamId, Timestamp, TxnId, limits, millis,
};
use tokio::time::Instant;

use super::store::{Store, Txn};
use super::{ClusterState, Fault};

/// What to do after an operation.
pub(super) enum After {
    /// Send these replies.
    Reply(Vec<SessionReply>),
    /// Send these replies, then break the connection.
    Break(Vec<SessionReply>),
}

#[derive(Default)]
pub(super) struct Session {
    txns: BTreeMap<u64, Txn>,
    scans: BTreeMap<u64, Pages>,
    /// Commits that wait for a lock, and since when.
    waiting: Vec<(SessionOp, Instant)>,
}

struct Pages {
    rows: VecDeque<v1::Row>,
    count: u64,
    count_only: bool,
    snapshot: Option<v1::Snapshot>,
}

impl Session {
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The commits that wait for a lock, to be handled again.
    pub(super) fn take_waiting(&mut self) -> Vec<(SessionOp, Instant)> {
        std::mem::take(&mut self.waiting)
    }

    /// A key that is locked against this operation, if it is a commit without a real conflict.
    fn locked_key(&self, state: &mut ClusterState, op: &SessionOp, since: Instant) -> Option<Key> {
        let has_waited = since.elapsed() >= LOCK_YIELDS_AFTER;
        let locks = state.locks.as_mut()?;
        match op.op.as_ref()? {
            Op::Commit(request) => {
                let txn = self.txns.get(&op.txn)?;
                let key = locks.locked_key(txn, request, has_waited)?;
                let conflicts = state.store.check_conflicts(txn, txn.start.unwrap_or(u64::MAX));
                conflicts.is_ok().then_some(key)
            }
            Op::Execute(request) => {
                let mut txn = Txn::new(txn_id(&request.txn_id).ok()?, 0, &v1::BeginRequest::default());
                let mutated = request.mutations.iter().map(|mutation| &mutation.key);
                let keys = mutated.chain(request.atomics.iter().map(|atomic| &atomic.key));
                txn.writes.extend(keys.map(|key| (Key(key.clone()), None)));
                locks.locked_key(&txn, &v1::CommitRequest::default(), has_waited)
            }
            _ => None,
        }
    }

    /// `since`: when the operation arrived.
    pub(super) fn handle(&mut self, state: &mut ClusterState, op: SessionOp, since: Instant) -> After {
        if let Some(key) = self.locked_key(state, &op, since) {
            let fails_at_once = matches!(&op.op, Some(Op::Commit(request)) if request.fails_if_locked);
            // The error must arrive before the client's deadline.
            if !fails_at_once && since.elapsed() < Duration::from_millis(op.timeout_ms / 10 * 9) {
                self.waiting.push((op, since));
                return After::Reply(vec![]);
            }
            state.counters.commits += 1;
            self.txns.remove(&op.txn);
            let with = Timestamp::ZERO;
            return After::Reply(vec![failed(op.id, &KvError::Conflict { key, with })]);
        }
        let SessionOp { id, txn, op, .. } = op;
        match op {
            Some(Op::Commit(request)) => {
                state.counters.commits += 1;
                match self.take(state, txn) {
                    Ok(open) => commit(state, id, open, request.locker),
                    Err(error) => After::Reply(vec![failed(id, &error)]),
                }
            }
            Some(Op::Execute(request)) => {
                state.counters.commits += 1;
                execute(state, id, request)
            }
            Some(Op::ScanNext(next)) => self.scan_next(state, next),
            Some(op) => match self.simple(state, id, txn, op) {
                Ok(None) => After::Reply(vec![]),
                Ok(Some(answer)) => After::Reply(vec![reply(id, answer)]),
                Err(error) => After::Reply(vec![failed(id, &error)]),
            },
            None => After::Reply(vec![failed(
                id,
                &KvError::invalid("an operation without content"),
            )]),
        }
    }

    /// A page carries the id of the scan, not that of the request for the page.
    fn scan_next(&mut self, state: &mut ClusterState, next: v1::ScanNext) -> After {
        if next.cancel {
            self.scans.remove(&next.scan);
            return After::Reply(vec![]);
        }
        After::Reply(vec![match self.page(state, next.scan) {
            Ok(page) => reply(next.scan, page),
            Err(error) => failed(next.scan, &error),
        }])
    }

    /// Operations with at most one reply, under their own id.
    fn simple(&mut self, state: &mut ClusterState, id: u64, number: u64, op: Op) -> KvResult<Option<Reply>> {
        match op {
            Op::Begin(begin) => self.begin(state, number, &begin).map(Some),
            Op::Outcome(question) => outcome(state, &question).map(Some),
            Op::Lock(request) => Ok(Some(Reply::Locked(match &mut state.locks {
                Some(locks) => locks.apply(&state.store, request)?,
                None => v1::LockResponse {
                    status: v1::lock_response::Status::Unsupported.into(),
                    ..v1::LockResponse::default()
                },
            }))),
            Op::ListLocks(request) => {
                let listed = state.locks.as_mut().map(|locks| locks.list(request.only_waiting));
                Ok(Some(Reply::Locks(listed.unwrap_or_default())))
            }
            Op::Pin(request) => Ok(Some(Reply::Pinned(state.store.pin(&request)))),
            Op::Lease(_) | Op::Expire(_) => Err(KvError::invalid("the fake has no leases and no expiry")),
            Op::Rollback(_) => {
                self.txns.remove(&number);
                Ok(Some(Reply::RolledBack(v1::RollbackResponse {})))
            }
            Op::Scan(request) => {
                let pages = scan(state, self.open(state.generation, number)?, request)?;
                self.scans.insert(id, pages);
                self.page(state, id).map(Some)
            }
            write @ (Op::Put(_)
            | Op::Delete(_)
            | Op::Savepoint(_)
            | Op::RollbackTo(_)
            | Op::Refresh(_)
            | Op::Check(_)) => {
                self.write(state, number, write);
                Ok(None)
            }
            read => read_op(state, self.open(state.generation, number)?, read).map(Some),
        }
    }

    fn begin(&mut self, state: &mut ClusterState, number: u64, begin: &v1::BeginRequest) -> KvResult<Reply> {
        state.counters.begun += 1;
        let id = txn_id(&begin.txn_id)?;
        if begin.at != 0 && !begin.read_only {
            return Err(KvError::invalid("only read-only transactions read in the past"));
        }
        let txn = Txn::new(id, state.generation, begin);
        self.txns.insert(number, txn);
        Ok(Reply::Began(v1::BeginResponse {
            transaction: Bytes::new(),
            cluster_version: state.version.0,
            token: Some(token(id, 0).into()),
            max_age_ms: millis(limits::MAX_TXN_AGE),
            pin_after_ms: state
                .locks
                .as_ref()
                .map_or(0, |_| millis(limits::DEFAULT_RETENTION / 6)),
        }))
    }

    fn take(&mut self, state: &ClusterState, number: u64) -> KvResult<Txn> {
        self.txns
            .remove(&number)
            .filter(|txn| txn.generation == state.generation)
            .ok_or_else(|| not_found(number))
    }

    /// The open transaction, unless one of its writes failed.
    fn open(&mut self, generation: u64, number: u64) -> KvResult<&mut Txn> {
        let txn = self
            .txns
            .get_mut(&number)
            .filter(|txn| txn.generation == generation)
            .ok_or_else(|| not_found(number))?;
        txn.failed.take().map_or(Ok(txn), Err)
    }

    fn write(&mut self, state: &ClusterState, number: u64, op: Op) {
        let current = state.generation;
        let Some(txn) = self.txns.get_mut(&number).filter(|txn| txn.generation == current) else {
            return;
        };
        let done = match op {
            Op::Put(put) => Store::write(txn, Key(put.key), Some(put.value)),
            Op::Delete(delete) => Store::write(txn, Key(delete.key), None),
            Op::Savepoint(savepoint) => {
                txn.savepoints.retain(|(name, _)| *name != savepoint.name);
                txn.savepoints.push((savepoint.name, txn.writes.clone()));
                Ok(())
            }
            Op::RollbackTo(savepoint) => roll_back_to(txn, &savepoint.name),
            Op::Refresh(refresh) if refresh.only_before_reads => {
                txn.min_start = txn.min_start.max(refresh.min_start);
                Ok(())
            }
            Op::Refresh(refresh) if can_refresh(state, txn) => {
                txn.min_start = txn.min_start.max(refresh.min_start);
                txn.is_outdated = true;
                Ok(())
            }
            Op::Check(v1::CheckRequest { since, keys, spans }) if can_refresh(state, txn) => {
                let points = keys.into_iter().map(|key| KeyRange::point(Key(key)));
                for range in points.chain(spans.into_iter().map(KeyRange::from)) {
                    if !txn.writes.contains_key(&range.start) {
                        txn.checked.push(range.clone());
                    }
                    txn.earlier.push((since, range));
                }
                Ok(())
            }
            _ => Err(KvError::invalid(
                "refresh and check need an SQL engine and a cluster with locks",
            )),
        };
        if let Err(error) = done {
            txn.failed.get_or_insert(error);
        }
    }

    fn page(&mut self, state: &mut ClusterState, scan: u64) -> KvResult<Reply> {
        state.counters.pages += 1;
        let pages = self
            .scans
            .get_mut(&scan)
            .ok_or_else(|| KvError::invalid("no such scan"))?;
        let take = pages.rows.len().min(state.page_rows);
        pages.count += take as u64;
        let rows: Vec<_> = pages.rows.drain(..take).collect();
        let last = pages.rows.is_empty();
        let page = v1::ScanPage {
            rows: if pages.count_only { vec![] } else { rows },
            count: pages.count,
            last,
            snapshot: pages.snapshot,
            ..v1::ScanPage::default()
        };
        if last {
            self.scans.remove(&scan);
        }
        Ok(Reply::Page(page))
    }
}

fn can_refresh(state: &ClusterState, txn: &Txn) -> bool {
    txn.changes_tables && state.locks.is_some()
}

/// What the answer to a read says about its snapshot.
fn snapshot(state: &ClusterState, txn: &Txn) -> Option<v1::Snapshot> {
    let timestamp = txn.start.filter(|_| txn.reads_past || can_refresh(state, txn))?;
    Some(v1::Snapshot { timestamp, age_ms: 0 })
}

fn read_op(state: &mut ClusterState, txn: &mut Txn, op: Op) -> KvResult<Reply> {
    let store = &mut state.store;
    match op {
        Op::Get(get) => {
            let found = store.get(txn, &Key(get.key), get.for_update)?;
            Ok(Reply::Value(v1::GetResponse {
                snapshot: snapshot(state, txn),
                ..value(found)
            }))
        }
        Op::BatchGet(get) => {
            let values: KvResult<Vec<_>> = get
                .keys
                .into_iter()
                .map(|key| store.get(txn, &Key(key), get.for_update).map(value))
                .collect();
            Ok(Reply::Values(v1::BatchGetResponse {
                values: values?,
                snapshot: snapshot(state, txn),
            }))
        }
        Op::FirstChange(request) if txn.changes_tables && state.locks.is_some() => {
            let changed = store.first_change(txn, &request)?;
            Ok(Reply::Changed(v1::FirstChangeResponse {
                snapshot: snapshot(state, txn),
                ..changed
            }))
        }
        Op::DeleteRange(delete) => {
            let range = range_from_bytes(delete.start, delete.end);
            let rows = store.rows(txn, &range, false)?;
            let deleted = rows.len() as u64;
            for (key, _, _) in rows {
                Store::write(txn, key, None)?;
            }
            Ok(Reply::Deleted(v1::DeleteRangeResponse { deleted }))
        }
        Op::ClearRange(clear) => {
            let range = range_from_bytes(clear.start, clear.end);
            for (key, _, _) in store.rows(txn, &range, true)? {
                Store::write(txn, key, None)?;
            }
            Ok(Reply::Cleared(v1::ClearRangeResponse {}))
        }
        Op::Atomic(atomic) => {
            store.atomic(txn, atomic)?;
            Ok(Reply::Atomic(v1::AtomicResponse {}))
        }
        _ => Err(KvError::invalid("an operation that the fake does not know")),
    }
}

fn scan(state: &mut ClusterState, txn: &mut Txn, request: v1::ScanRequest) -> KvResult<Pages> {
    let range = range_from_bytes(request.start, request.end);
    let mut rows = state.store.rows(txn, &range, request.for_update)?;
    rows.retain(|(_, value, _)| predicate::all_hold(&request.predicates, value));
    if request.reverse {
        rows.reverse();
    }
    if request.limit > 0 {
        rows.truncate(usize::try_from(request.limit).unwrap_or(usize::MAX));
    }
    let row = |(key, value, timestamp): (Key, Bytes, u64)| v1::Row {
        key: key.0,
        value: if request.keys_only { Bytes::new() } else { value },
        timestamp,
    };
    Ok(Pages {
        rows: rows.into_iter().map(row).collect(),
        count: 0,
        count_only: request.count_only,
        snapshot: snapshot(state, txn),
    })
}

fn roll_back_to(txn: &mut Txn, name: &str) -> KvResult<()> {
    let index = txn.savepoints.iter().position(|(known, _)| known == name);
    let index = index.ok_or_else(|| KvError::invalid(format!("no savepoint named {name:?}")))?;
    txn.savepoints.truncate(index + 1);
    if let Some((_, writes)) = txn.savepoints.last() {
        txn.writes = writes.clone();
    }
    Ok(())
}

fn outcome(state: &mut ClusterState, question: &v1::OutcomeRequest) -> KvResult<Reply> {
    use v1::outcome_response::Outcome;
    state.counters.outcomes += 1;
    if let Some(error) = state.outcome_errors.pop_front() {
        return Err(error);
    }
    let token = question.token.as_ref();
    let token = token.ok_or_else(|| KvError::invalid("no token"))?;
    let committed = state.store.outcome(txn_id(&token.txn_id)?);
    let outcome = committed.map_or(Outcome::Aborted, |_| Outcome::Committed);
    Ok(Reply::Outcome(v1::OutcomeResponse {
        outcome: outcome.into(),
        commit_timestamp: committed.unwrap_or_default(),
    }))
}

fn commit(state: &mut ClusterState, id: u64, mut txn: Txn, locker: Option<v1::Locker>) -> After {
    let name = txn.id;
    let start = state.store.start(&mut txn).unwrap_or_default();
    let start = txn.first_start.unwrap_or(start);
    let committing = reply(id, Reply::Committing(token(name, start).into()));
    let done = |state: &mut ClusterState, txn| {
        let result = state.store.commit(txn);
        let mut unlocked = None;
        if let (Ok(1..), Some(locks), Some(Ok(locker))) =
            (&result, &mut state.locks, locker.map(TryInto::try_into))
        {
            locks.release_all(locker);
            unlocked = Some(KeyRange::all().into());
        }
        match result {
            Ok(commit_timestamp) => reply(
                id,
                Reply::Committed(v1::CommitResponse {
                    commit_timestamp,
                    token: Some(token(name, start).into()),
                    unlocked,
                    ..v1::CommitResponse::default()
                }),
            ),
            Err(error) => failed(id, &error),
        }
    };
    finish(state, id, committing, |state| done(state, txn))
}

fn execute(state: &mut ClusterState, id: u64, request: v1::ExecuteRequest) -> After {
    let no_token = SessionReply::default();
    finish(state, id, no_token, |state| match run(state, request) {
        Ok(executed) => reply(id, Reply::Executed(executed)),
        Err(error) => failed(id, &error),
    })
}

/// Commits, or does what the next fault says. `token` is the reply before the result; one without
/// content is left out.
fn finish(
    state: &mut ClusterState,
    id: u64,
    token: SessionReply,
    commit: impl FnOnce(&mut ClusterState) -> SessionReply,
) -> After {
    let token: Vec<_> = Some(token)
        .filter(|token| token.reply.is_some())
        .into_iter()
        .collect();
    match state.faults.pop_front() {
        None | Some(Fault::None) => {
            let done = commit(state);
            After::Reply(token.into_iter().chain([done]).collect())
        }
        Some(Fault::LoseRequest) => After::Break(vec![]),
        Some(Fault::LoseReply) => {
            commit(state);
            After::Break(token)
        }
        Some(Fault::LoseTokenAndReply) => {
            commit(state);
            After::Break(vec![])
        }
        Some(Fault::Silence) => {
            commit(state);
            After::Reply(token)
        }
        Some(Fault::Refuse(error)) => After::Reply(token.into_iter().chain([failed(id, &error)]).collect()),
    }
}

fn run(state: &mut ClusterState, request: v1::ExecuteRequest) -> KvResult<v1::ExecuteResponse> {
    let id = txn_id(&request.txn_id)?;
    let begin = v1::BeginRequest {
        isolation: request.isolation,
        min_start: request.min_start,
        ..v1::BeginRequest::default()
    };
    let mut txn = Txn::new(id, state.generation, &begin);
    for (index, condition) in (0_u64..).zip(request.preconditions) {
        let key = Key(condition.key);
        let found = state.store.get(&mut txn, &key, true)?;
        let holds = match condition.test {
            Some(Test::Exists(exists)) => found.is_some() == exists,
            Some(Test::ValueEquals(value)) => found.is_some_and(|(found, _)| found == value),
            Some(Test::TimestampEquals(at)) => found.is_some_and(|(_, timestamp)| timestamp == at),
            None => return Err(KvError::invalid("a precondition without a test")),
        };
        if !holds {
            return Err(KvError::PreconditionFailed { key, index });
        }
    }
    let mut values = Vec::new();
    for key in request.reads {
        values.push(value(state.store.get(&mut txn, &Key(key), false)?));
    }
    let mut atomics = request.atomics.into_iter();
    for mutation in request.mutations {
        match mutation.key.is_empty().then(|| atomics.next()).flatten() {
            Some(atomic) => state.store.atomic(&mut txn, atomic)?,
            None => Store::write(&mut txn, Key(mutation.key), mutation.value)?,
        }
    }
    let start = state.store.start(&mut txn)?;
    Ok(v1::ExecuteResponse {
        values,
        commit_timestamp: state.store.commit(txn)?,
        token: Some(token(id, start).into()),
        trace: None,
    })
}

fn token(txn: TxnId, start: u64) -> CommitToken {
    CommitToken {
        txn,
        start: Timestamp(start),
        home: (start != 0).then_some(StreamId(1)),
    }
}

fn value(found: Option<(Bytes, u64)>) -> v1::GetResponse {
    let (value, timestamp) = found.unzip();
    v1::GetResponse {
        value,
        timestamp: timestamp.unwrap_or_default(),
        snapshot: None,
    }
}

fn reply(id: u64, reply: Reply) -> SessionReply {
    SessionReply {
        id,
        reply: Some(reply),
    }
}

fn failed(id: u64, error: &KvError) -> SessionReply {
    reply(id, Reply::Error(error.to_proto()))
}

fn not_found(number: u64) -> KvError {
    KvError::TransactionNotFound {
        txn: number.to_string(),
    }
}
