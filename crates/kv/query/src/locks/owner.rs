//! One call about locks to the owner of a range.

use std::time::Duration;

use futures::FutureExt;
use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::range_lock_request::Request;
use meridian_rpc::internal::refused::Reason;
use meridian_rpc::internal::{RangeLockRequest, RelayedLockRequest, decision};
use meridian_rpc::owner::Owner;
use meridian_rpc::v1::{ListLocksRequest, LockEntry, LockRequest, LockResponse};
use meridian_types::StreamId;
use tokio::time::{Instant, timeout_at};

use crate::processor::Processor;
use crate::retry::Backoff;

/// Why a call has no result.
pub(super) enum Failed {
    /// Another call may succeed after this pause, perhaps at another owner or in another range.
    ForNow(KvError, Duration),
    ForGood(KvError),
}

impl From<KvError> for Failed {
    fn from(error: KvError) -> Self {
        match error.is_retryable() {
            true => Self::ForNow(error, Duration::ZERO),
            false => Self::ForGood(error),
        }
    }
}

impl Failed {
    /// Waits before the next call. Returns the error if there should be none.
    pub(super) async fn pause(self, backoff: &mut Backoff, deadline: Instant) -> KvResult<()> {
        match self {
            Self::ForNow(_, pause) if backoff.pause(pause, deadline).await => Ok(()),
            Self::ForNow(error, _) | Self::ForGood(error) => Err(error),
        }
    }
}

pub(super) fn unexpected() -> Failed {
    Failed::ForGood(KvError::internal("an adjudicator sent an unexpected answer"))
}

impl Processor {
    /// Sends a request about keys of one range. The owner may hold its answer back until `wait`.
    pub(super) async fn ask_to_lock(
        &self,
        stream: StreamId,
        request: LockRequest,
        wait: Instant,
        deadline: Instant,
    ) -> Result<LockResponse, Failed> {
        match self
            .ask_owner(stream, Request::Lock(request), Vec::new(), wait, deadline)
            .await?
        {
            decision::Result::Locked(response) => Ok(response),
            _ => Err(unexpected()),
        }
    }

    /// The owner of a range, if it is known and need not be awaited.
    pub(super) fn far_owner(&self, stream: StreamId) -> Option<Owner> {
        let owner = self
            .owners
            .known(stream)
            .filter(|_| !self.config.await_far_owners)?;
        let is_far = self.places(&self.owners.map()).is_far(&owner.node);
        is_far.then_some(owner)
    }

    /// Sends a request to a [far owner](Self::far_owner), and does not await the answer. Returns
    /// whether it has done so. The request is in the stream to the owner by then, and is never
    /// repeated, so it cannot arrive after later requests and commits of this node (R23b).
    pub(super) fn post(&self, stream: StreamId, request: impl FnOnce() -> LockRequest) -> bool {
        self.far_owner(stream)
            .is_some_and(|owner| self.post_to(owner, stream, request))
    }

    /// The same for an owner in any region.
    pub(super) fn post_to(
        &self,
        owner: Owner,
        stream: StreamId,
        request: impl FnOnce() -> LockRequest,
    ) -> bool {
        let Some(permit) = self.admit_wait() else {
            return false;
        };
        let request = RangeLockRequest {
            id: 0,
            stream: stream.0,
            wait_ms: 0,
            request: Some(Request::Lock(request())),
            relayed: Vec::new(),
        };
        let until = Instant::now() + Duration::from_millis(self.config.outcome_attempt_ms);
        let (adjudicators, owners) = (self.adjudicators.clone(), self.owners.clone());
        let mut call = Box::pin(async move {
            let answer = adjudicators.lock_at_once(&owner.node, request, until).await;
            if !matches!(answer, Ok(Some(decision::Result::Locked(_)))) {
                tracing::debug!(%stream, ?answer, "an unawaited request about locks has failed");
                owners.forget(stream, owner.epoch);
            }
            drop(permit);
        });
        let is_under_way = call.as_mut().now_or_never().is_none();
        if is_under_way {
            tokio::spawn(call);
        }
        is_under_way
    }

    /// The locks of one range.
    pub(super) async fn ask_to_list(
        &self,
        stream: StreamId,
        request: ListLocksRequest,
        deadline: Instant,
    ) -> Result<Vec<LockEntry>, Failed> {
        let request = Request::List(request);
        match self
            .ask_owner(stream, request, Vec::new(), Instant::now(), deadline)
            .await?
        {
            decision::Result::Locks(response) => Ok(response.entries),
            _ => Err(unexpected()),
        }
    }

    pub(super) async fn ask_owner(
        &self,
        stream: StreamId,
        request: Request,
        relayed: Vec<RelayedLockRequest>,
        wait: Instant,
        deadline: Instant,
    ) -> Result<decision::Result, Failed> {
        let unavailable = |why: &str| {
            KvError::unavailable(format!(
                "the owner of stream {stream} did not answer about locks ({why})"
            ))
        };
        let found = timeout_at(deadline, self.owners.owner(stream)).await;
        let owner = found.map_err(|_| unavailable("it was not found in time"))??;
        let now = Instant::now();
        let wait = wait.saturating_duration_since(now);
        let request = RangeLockRequest {
            id: 0,
            stream: stream.0,
            wait_ms: u64::try_from(wait.as_millis()).unwrap_or_default(),
            request: Some(request),
            relayed,
        };
        let silence = Duration::from_millis(self.config.outcome_attempt_ms);
        let until = deadline.min(now + wait + silence);
        match self.adjudicators.lock(&owner.node, request, until).await {
            Ok(Some(decision::Result::Refused(refused))) if refused.reason() == Reason::Invalid => {
                Err(Failed::ForGood(KvError::invalid(refused.message)))
            }
            Ok(Some(decision::Result::Refused(refused))) => {
                self.learn_owner(stream, &owner, &refused);
                let why = format!("{} {}", refused.reason().as_str_name(), refused.message);
                let pause = Duration::from_millis(refused.retry_delay_ms);
                Err(Failed::ForNow(unavailable(why.trim_end()), pause))
            }
            Ok(answer) => answer.ok_or_else(unexpected),
            Err(error) => {
                self.owners.forget(stream, owner.epoch);
                Err(unavailable(error.what()).into())
            }
        }
    }
}
