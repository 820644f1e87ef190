//! Executes the operations of a session.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, Either};
use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{
    AtomicResponse, BeginRequest, CommitRequest, DeleteRangeResponse, ExecuteRequest, ExpireResponse,
    LeaseRequest, OutcomeRequest, RollbackResponse, ScanNext, SessionOp, Turn,
};
use meridian_types::{Write, limits};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::output::{Queued, Sending};
use super::started::Started;
use super::table::{CompletedOp, Place, ScanSlot};
use super::{Carried, Received, Session};
use crate::atomic::Atomic;
use crate::begin::is_further_run;
use crate::commit::{CommitOptions, CommitStep};
use crate::earlier::compacted;
use crate::execute::{RollBack, is_plain_read};
use crate::figures::Operation;
use crate::retry::deadline_in_ms;
use crate::scan::{Scan, ScanSpec};
use crate::txn::Txn;
use crate::unary::{clear_range, commit_response, delete_range_spec, outcome_token};

/// Whether an operation waits for all earlier ones of its transaction, and later ones wait for it.
fn is_exclusive(op: &SessionOp) -> bool {
    matches!(
        op.op,
        Some(Op::Commit(_) | Op::DeleteRange(_) | Op::Atomic(_) | Op::Expire(_))
    )
}

/// The part of an operation that runs asynchronously, including its reply.
pub(super) type Work = BoxFuture<'static, CompletedOp>;

impl Session {
    /// Starts an operation, or queues it behind earlier ones of its transaction.
    pub(super) fn dispatch(&mut self, mut received: Received) {
        drop(received.room.take());
        let SessionOp {
            id, txn, timeout_ms, ..
        } = received.op;
        if let Some(begin) = &mut received.begin
            && let Some(Op::Commit(request)) = &mut received.op.op
        {
            // No other operation names this transaction, so it needs no place in the table.
            let (request, carried) = (std::mem::take(request), received.carried);
            let deadline = deadline_in_ms(timeout_ms);
            let begun = self.begin_txn(begin);
            let committing = begun.map(|txn| self.commit(id, Place::NONE, txn, request, carried, deadline));
            return self.launch(id, committing);
        }
        let deadline = || deadline_in_ms(timeout_ms);
        let work = match received.op.op {
            None => Err(KvError::invalid("an operation of the session is empty")),
            Some(Op::Execute(execute)) => {
                self.end_if_stale(&execute.txn_id, false);
                self.execute(id, execute, deadline())
            }
            Some(Op::Outcome(request)) => self.outcome(id, request, deadline()),
            Some(Op::Lock(request)) => self.lock(id, request, deadline()),
            Some(Op::ListLocks(request)) => self.list_locks(id, request, deadline()),
            Some(Op::Pin(request)) => self.pin(id, request, deadline()),
            Some(Op::Lease(request)) => self.lease(id, request, deadline()),
            Some(Op::Begin(begin)) => return self.begin(id, txn, begin),
            Some(Op::ScanNext(next)) => return self.scan_next(id, timeout_ms, &next),
            Some(_) if self.table.may_start(txn, is_exclusive(&received.op)) => return self.start(received),
            Some(_) => return self.table.queue(txn, received),
        };
        self.launch(id, work);
    }

    /// Ends the session if the transaction id is too old. Clients derive ids from the time in the
    /// session's greeting. If this node's clock was wrong by minutes then, all further ids would be
    /// refused too, so the client needs a new session.
    fn end_if_stale(&mut self, txn_id: &[u8], is_further_run: bool) {
        if self.processor.is_stale_id(txn_id, is_further_run) {
            tracing::warn!("a transaction id is minutes old: ending the session");
            self.input_ended = true;
        }
    }

    /// Starts the queued operations of a transaction that may start now.
    pub(super) fn start_waiting(&mut self, txn: u64) {
        while let Some(op) = self.table.next_waiting(txn, is_exclusive) {
            self.start(op);
        }
        self.table.forget_if_ended(txn);
    }

    /// Sends a reply that is already known.
    fn answer(&mut self, id: u64, result: KvResult<Reply>) {
        self.complete(self.output.answer(id, result));
    }

    /// A reply that waits for room counts as an operation in progress.
    fn complete(&mut self, sending: Sending) {
        if let Either::Right(waiting) = sending {
            self.schedule(waiting.map(CompletedOp::standalone).boxed());
        }
    }

    /// Runs an operation, or reports why it could not start.
    fn launch(&mut self, id: u64, work: KvResult<Work>) {
        match work {
            Ok(work) => self.schedule(work),
            Err(error) => self.answer(id, Err(error)),
        }
    }

    fn started(
        &self,
        id: u64,
        place: Place,
        operation: Operation,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Started {
        Started {
            id,
            place,
            operation,
            permit,
            output: self.output.clone(),
            began: Instant::now(),
        }
    }

    fn execute(&self, id: u64, mut request: ExecuteRequest, deadline: Instant) -> KvResult<Work> {
        let permit = self.processor.admit()?;
        let op = self.started(id, Place::NONE, Operation::Execute, Some(permit));
        let client = self.client.clone();
        if is_plain_read(&request) {
            return Ok(Box::pin(async move {
                let executed = op.processor().execute_read(request, &client, deadline).await;
                op.finish(executed.map(Reply::Executed)).await
            }));
        }
        Ok(Box::pin(async move {
            // Clients that use sessions must accept the largest messages.
            let limit = limits::MAX_MESSAGE_BYTES as u64;
            let executed = op
                .processor()
                .execute(&mut request, &client, limit, deadline)
                .await;
            op.finish(executed.map(Reply::Executed)).await
        }))
    }

    fn outcome(&self, id: u64, request: OutcomeRequest, deadline: Instant) -> KvResult<Work> {
        let permit = self.processor.admit()?;
        let token = outcome_token(&request)?;
        let op = self.started(id, Place::NONE, Operation::Outcome, Some(permit));
        Ok(Box::pin(async move {
            let outcome = op.processor().outcome(token, deadline).await;
            op.finish(outcome.map(Reply::Outcome)).await
        }))
    }

    fn lease(&self, id: u64, request: LeaseRequest, deadline: Instant) -> KvResult<Work> {
        let permit = self.processor.admit()?;
        let op = self.started(id, Place::NONE, Operation::Lease, Some(permit));
        let client = self.client.clone();
        Ok(Box::pin(async move {
            let answer = op.processor().lease(request, &client, deadline).await;
            op.finish(answer.map(Reply::Lease)).await
        }))
    }

    fn begin_txn(&mut self, request: &mut BeginRequest) -> KvResult<Arc<Txn>> {
        // Only a SQL engine of this process can have taken its snapshot without a transaction.
        let has_snapshot = request.at != 0 && request.changes_tables && !request.read_only;
        let begun = match has_snapshot && self.output.is_local() {
            true => self.processor.begin_deferred(request, &self.client),
            false => self.processor.begin(request, &self.client),
        };
        if begun.is_err() {
            self.end_if_stale(&request.txn_id, is_further_run(request));
        }
        begun
    }

    fn begin(&mut self, id: u64, number: u64, mut request: BeginRequest) {
        let limit = self.processor.config.session_transactions;
        if self.table.len() >= limit {
            self.table.forget_ended();
        }
        let refused = if number == 0 {
            Some(KvError::invalid("transaction numbers in a session start at 1"))
        } else if self.table.get(number).is_some() {
            Some(KvError::invalid(format!(
                "transaction number {number} is in use in this session"
            )))
        } else if self.table.len() >= limit {
            let what = format!("{limit} transactions are open in this session, its limit");
            Some(KvError::overloaded(what, std::time::Duration::from_millis(100)))
        } else {
            None
        };
        if let Some(error) = refused {
            self.end_if_stale(&request.txn_id, is_further_run(&request));
            return self.answer(id, Err(error));
        }
        let begun = self.begin_txn(&mut request);
        let reply = begun
            .as_ref()
            .map(|txn| Reply::Began(self.processor.begin_response(txn)));
        let reply = reply.map_err(Clone::clone);
        // Keep a failed `Begin` too, so that operations already sent for it get the same error.
        self.table.insert(number, begun);
        let is_read = |op: &Op| {
            matches!(
                op,
                Op::Get(_) | Op::BatchGet(_) | Op::Scan(_) | Op::FirstChange(_)
            )
        };
        let next = self.backlog.front().filter(|next| next.op.txn == number);
        match (reply, next.and_then(|next| next.op.op.as_ref())) {
            // The client has sent a read without waiting for this reply.
            (Ok(began), Some(op)) if is_read(op) => {
                self.complete(self.output.send(Queued::new(id, began).interim(true)));
            }
            (reply, _) => self.answer(id, reply),
        }
    }

    /// Starts an operation of a transaction whose turn has come.
    fn start(&mut self, Received { op, carried, .. }: Received) {
        let exclusive = is_exclusive(&op);
        let SessionOp {
            id,
            txn: number,
            timeout_ms,
            op,
        } = op;
        let Some(op) = op else { return };
        let txn = match self.table.get(number).map(|slot| slot.txn.clone()) {
            Some(Ok(txn)) => txn,
            Some(Err(error)) => return self.refuse(id, &op, error),
            None => {
                let txn = format!("number {number}");
                return self.refuse(id, &op, KvError::TransactionNotFound { txn });
            }
        };
        let deadline = deadline_in_ms(timeout_ms);
        let work = match op {
            Op::Put(put) => return pipelined(&txn, txn.write(put.key, Some(put.value))),
            Op::Delete(delete) => return pipelined(&txn, txn.write(delete.key, None)),
            Op::Savepoint(savepoint) => return pipelined(&txn, txn.savepoint(savepoint.name)),
            Op::RollbackTo(savepoint) => return pipelined(&txn, txn.rollback_to(&savepoint.name)),
            Op::Refresh(refresh) => return pipelined(&txn, txn.refresh(&self.processor, refresh)),
            Op::Check(check) => {
                return pipelined(&txn, txn.check_since(&self.processor, [compacted(check)], &[]));
            }
            Op::ClearRange(range) => {
                let cleared = clear_range(&txn, range);
                return self.answer(id, cleared.map(Reply::Cleared));
            }
            Op::Rollback(_) => {
                let rolled_back = txn.rollback();
                self.table.forget_if_ended(number);
                return self.answer(id, rolled_back.map(|()| Reply::RolledBack(RollbackResponse {})));
            }
            Op::Scan(scan) => {
                let opened = self.open_scan(id, number, &txn, scan);
                return match opened {
                    Ok(scan) => self.read_page(id, number, scan, deadline),
                    Err(error) => self.answer(id, Err(error)),
                };
            }
            Op::Commit(request) => {
                let place = self.table.on_start(number, exclusive);
                Ok(self.commit(id, place, txn, request, carried, deadline))
            }
            read => self.read(id, number, exclusive, read, txn, deadline),
        };
        self.launch(id, work);
    }

    /// Reports an error, unless the operation is one that is not answered.
    fn refuse(&mut self, id: u64, op: &Op, error: KvError) {
        match op {
            Op::Put(_) | Op::Delete(_) | Op::Savepoint(_) | Op::RollbackTo(_) => {}
            Op::Refresh(_) | Op::Check(_) => {}
            _ => self.answer(id, Err(error)),
        }
    }

    fn read(
        &mut self,
        id: u64,
        number: u64,
        exclusive: bool,
        op: Op,
        txn: Arc<Txn>,
        deadline: Instant,
    ) -> KvResult<Work> {
        let permit = self.processor.admit()?;
        let start = |session: &mut Self, operation| {
            let place = session.table.on_start(number, exclusive);
            session.started(id, place, operation, Some(permit))
        };
        Ok(match op {
            Op::Get(get) => {
                let issued = txn.issue_get(vec![get.key], get.for_update)?.numbered(id);
                let op = start(self, Operation::Get);
                Box::pin(async move {
                    let got = issued.run_one(op.processor(), deadline).await;
                    op.finish(got.map(Reply::Value)).await
                })
            }
            Op::BatchGet(get) => {
                let issued = txn.issue_get(get.keys, get.for_update)?.numbered(id);
                let op = start(self, Operation::BatchGet);
                Box::pin(async move {
                    let got = issued.run_batch(op.processor(), deadline).await;
                    op.finish(got.map(Reply::Values)).await
                })
            }
            Op::FirstChange(request) => {
                let issued = txn.issue_first_change(&self.processor, request)?;
                let op = start(self, Operation::BatchGet);
                Box::pin(async move {
                    let changed = issued.run(op.processor(), deadline).await;
                    op.finish(changed.map(Reply::Changed)).await
                })
            }
            Op::DeleteRange(range) => {
                let spec = delete_range_spec(range)?;
                let op = start(self, Operation::DeleteRange);
                Box::pin(async move {
                    let deleted = op.processor().delete_range(&txn, spec, deadline).await;
                    let reply = deleted.map(|deleted| Reply::Deleted(DeleteRangeResponse { deleted }));
                    op.finish(reply).await
                })
            }
            Op::Atomic(request) => {
                let atomic = Atomic::new(request)?;
                let op = start(self, Operation::Atomic);
                Box::pin(async move {
                    let done = txn.run_atomic(op.processor(), atomic, deadline).await;
                    let reply = done.map(|()| Reply::Atomic(AtomicResponse {}));
                    op.finish(reply).await
                })
            }
            Op::Expire(request) => {
                let op = start(self, Operation::Expire);
                Box::pin(async move {
                    let done = op.processor().expire(&txn, &[request], deadline).await;
                    let reply = done.map(|()| Reply::Expiring(ExpireResponse {}));
                    op.finish(reply).await
                })
            }
            _ => return Err(KvError::internal("not an operation of a transaction")),
        })
    }

    fn commit(
        &self,
        id: u64,
        place: Place,
        txn: Arc<Txn>,
        request: CommitRequest,
        (writes, checks): Carried,
        deadline: Instant,
    ) -> Work {
        let waits = self
            .client
            .session_waits
            .as_ref()
            .filter(|_| request.waits_for_turn);
        let turn_wait = waits.and_then(|waits| waits.clone().try_acquire_owned().ok());
        let token_may_wait = request.token_may_wait;
        let options = CommitOptions::new(request, turn_wait.is_some()).of(&self.client);
        let op = self.started(id, place, Operation::Commit, None);
        // The session may end before the first poll.
        let guard = RollBack(txn);
        Box::pin(async move {
            let txn = &guard.0;
            if !checks.is_empty() {
                pipelined(txn, txn.check_since(op.processor(), checks, &writes));
            }
            let committed = commit(&op, txn, writes, options, token_may_wait, deadline).await;
            drop(turn_wait);
            op.finish(committed).await
        })
    }

    fn open_scan(
        &self,
        id: u64,
        number: u64,
        txn: &Arc<Txn>,
        request: meridian_rpc::v1::ScanRequest,
    ) -> KvResult<Box<Scan>> {
        if self.scans.len() >= self.processor.config.session_scans {
            let what = format!("{} scans are open in this session, its limit", self.scans.len());
            return Err(KvError::overloaded(what, std::time::Duration::from_millis(100)));
        }
        if self.scans.contains_key(&id) {
            return Err(KvError::invalid(format!(
                "scan {id} of transaction {number} is open already"
            )));
        }
        let spec = self.processor.without_leases(ScanSpec::new(request)?);
        Ok(Box::new(txn.issue_scan(spec)?))
    }

    /// Reads the next page of a scan.
    fn read_page(&mut self, id: u64, number: u64, mut scan: Box<Scan>, deadline: Instant) {
        let permit = match self.processor.admit() {
            Ok(permit) => permit,
            Err(error) => {
                self.scans.remove(&id);
                return self.answer(id, Err(error));
            }
        };
        let slot = self.scans.entry(id).or_insert_with(|| ScanSlot {
            txn: number,
            scan: None,
            wanted: std::collections::VecDeque::new(),
        });
        slot.scan = None;
        let place = self.table.on_start(number, false);
        let op = self.started(id, place, Operation::ScanPage, Some(permit));
        self.schedule(Box::pin(async move {
            let page = scan.next_page(op.processor(), deadline).await;
            let rest = page.as_ref().is_ok_and(|page| !page.last).then_some(scan);
            let mut done = op.finish(page.map(Reply::Page)).await;
            done.page = Some((id, rest));
            done
        }));
    }

    /// Handles a request for the next page, which may arrive before the last page was read, or the
    /// end of a scan.
    fn scan_next(&mut self, id: u64, timeout_ms: u64, next: &ScanNext) {
        if next.cancel {
            self.scans.remove(&next.scan);
            return;
        }
        let limit = self.processor.config.session_operations;
        let Some(slot) = self.scans.get_mut(&next.scan) else {
            // The scan has ended with an error or its last page, so the request came too late.
            tracing::trace!(
                id,
                scan = next.scan,
                "ignored a request for a page of an ended scan"
            );
            return;
        };
        match slot.scan.take() {
            Some(scan) => {
                let number = slot.txn;
                self.read_page(next.scan, number, Box::new(scan), deadline_in_ms(timeout_ms));
            }
            None if slot.wanted.len() < limit => slot.wanted.push_back(timeout_ms),
            None => {
                self.scans.remove(&next.scan);
                let error = KvError::overloaded(
                    "too many pages were requested in advance",
                    std::time::Duration::ZERO,
                );
                self.answer(next.scan, Err(error));
            }
        }
    }

    /// Keeps a scan for its next page, or reads that page immediately if it was already requested.
    pub(super) fn finish_page(&mut self, number: u64, id: u64, rest: Option<Box<Scan>>) {
        let Some(slot) = self.scans.get_mut(&id) else {
            return;
        };
        match (rest, slot.wanted.pop_front()) {
            (None, _) => {
                self.scans.remove(&id);
            }
            (Some(scan), None) => slot.scan = Some(*scan),
            (Some(scan), Some(timeout_ms)) => self.read_page(id, number, scan, deadline_in_ms(timeout_ms)),
        }
    }
}

/// Writes are not answered: the next read or the commit reports the error.
fn pipelined(txn: &Txn, written: KvResult<()>) {
    if let Err(error) = written {
        txn.poison(error);
    }
}

/// Sends the token to the client before the commit is sent (R1), unless it may wait.
async fn commit(
    op: &Started,
    txn: &Arc<Txn>,
    carried: Vec<Write>,
    options: CommitOptions,
    token_may_wait: bool,
    deadline: Instant,
) -> KvResult<Reply> {
    let processor = op.processor();
    let (waits_for_turn, has_locker) = (options.waits_for_turn, options.locker().is_some());
    if let CommitStep::Ready(prepared) = processor.prepare_commit(txn, carried, options, deadline).await? {
        let announced = op.announce(Reply::Committing(prepared.token().into()), token_may_wait);
        if !announced.await {
            // The client does not know the token. Dropping `prepared` rolls the transaction back.
            return Err(KvError::Aborted {
                why: "its client reads no replies".to_owned(),
            });
        }
        processor.launch(prepared, deadline).await;
    }
    let ending = processor.commit_result(txn, deadline).await;
    if ending.is_err() && waits_for_turn && txn.has_turn() {
        // If the client is gone, sending the error notices that.
        op.announce(Reply::Turn(Turn {}), true).await;
    }
    Ok(Reply::Committed(commit_response(
        processor, txn, ending?, has_locker,
    )))
}
