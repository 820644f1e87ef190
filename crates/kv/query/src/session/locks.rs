//! The operations of a session on locks. They belong to no transaction.

use std::sync::Arc;

use meridian_rpc::error::KvResult;
use meridian_rpc::v1::lock_request::Action;
use meridian_rpc::v1::lock_response::Status;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{ListLocksRequest, LockRequest, Locker};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::Instant;

use super::Session;
use super::ops::Work;
use super::table::CompletedOp;
use crate::locks::{check_request, response};

/// The requests of a session about locks that are in progress.
pub(super) struct LockCalls {
    /// Permits to wait at an owner. Waiters must leave room for the operations of the holders.
    waits: Arc<Semaphore>,
    /// Dropping a sender interrupts its request, unless that is a release.
    running: Vec<(Option<Locker>, oneshot::Sender<()>)>,
}

impl LockCalls {
    pub(super) fn new(session_operations: usize) -> Self {
        Self {
            waits: Arc::new(Semaphore::new(session_operations / 4)),
            running: Vec::new(),
        }
    }

    /// Whether an earlier request of the same locker is in progress.
    pub(super) fn has_earlier(&self, request: &LockRequest) -> bool {
        self.running
            .iter()
            .any(|(locker, call)| *locker == request.locker && !call.is_closed())
    }
}

impl Session {
    /// A release interrupts the earlier requests of its locker, which are answered with WAITING.
    /// It then runs in the session's task like them, so they send nothing more. What they have sent
    /// is ahead of the release in the streams to the owners.
    pub(super) fn lock(&mut self, id: u64, request: LockRequest, deadline: Instant) -> KvResult<Work> {
        check_request(&request, &self.client.rights)?;
        let is_release = request.action() == Action::Release;
        let takes = !is_release && request.action() != Action::Renew;
        let calls = &mut self.lock_calls;
        let wait_permits = takes.then(|| {
            let in_session = calls.waits.clone().try_acquire_owned().ok()?;
            Some((in_session, self.processor.admit_wait()?))
        });
        let wait_permits = wait_permits.flatten();
        // Like commits, renewals and releases are exempt from admission control: others would wait
        // longer.
        let permit = (takes && wait_permits.is_none()).then(|| self.processor.admit());
        let permit = permit.transpose()?;
        calls
            .running
            .retain(|(locker, call)| !(call.is_closed() || is_release && *locker == request.locker));
        let (interrupt, interrupted) = oneshot::channel();
        calls.running.push((request.locker, interrupt));
        let output = self.output.clone();
        Ok(Box::pin(async move {
            let answer = tokio::select! {
                biased;
                _ = interrupted, if !is_release => Ok(response(Status::Waiting)),
                answer = output.processor.lock(&request, wait_permits.is_some(), deadline) => answer,
            };
            drop((permit, wait_permits));
            CompletedOp::standalone(output.answer(id, answer.map(Reply::Locked)).await)
        }))
    }

    pub(super) fn list_locks(&self, id: u64, request: ListLocksRequest, deadline: Instant) -> KvResult<Work> {
        self.client.rights.change_tables()?;
        let permit = self.processor.admit()?;
        let output = self.output.clone();
        Ok(Box::pin(async move {
            let listed = output.processor.list_locks(request, deadline).await;
            drop(permit);
            CompletedOp::standalone(output.answer(id, listed.map(Reply::Locks)).await)
        }))
    }
}
