//! R23b: requests that do not await one owner after the other.
//!
//! Invariant: a request never waits for a lock while it holds a later one of its own. Its client
//! may have chosen their order to avoid deadlocks.

use futures::future::join_all;
use meridian_rpc::locks::{CONCURRENT, UNAWAITED};
use meridian_rpc::v1::lock_request::Action;
use meridian_rpc::v1::lock_response::Status;
use meridian_rpc::v1::{LockRequest, LockResponse};
use meridian_types::RangeMap;

use super::owner::Failed;
use super::request::{self, Step};
use super::{Limits, merge, response, unfinished};
use crate::processor::Processor;

/// The request that takes all of these locks that are free.
fn trial(request: &LockRequest) -> LockRequest {
    LockRequest {
        action: Action::Try.into(),
        wanted: u32::try_from(request.locks.len()).unwrap_or(u32::MAX),
        ..request.clone()
    }
}

impl Processor {
    /// Takes locks in as few round trips as the request allows.
    pub(super) async fn take_locks(
        &self,
        map: &RangeMap,
        request: &LockRequest,
        limits: Limits,
    ) -> Result<LockResponse, Failed> {
        let steps = request::steps(map, request)?;
        let is_try = request.action() == Action::Try;
        if !is_try
            && request.wanted == UNAWAITED
            && steps.iter().any(|step| self.far_owner(step.stream).is_some())
        {
            let (trial, ranges) = (trial(request), request::by_range(steps.clone()));
            let answer = Box::pin(self.tell_unawaited(&trial, ranges, limits)).await?;
            if !answer.taken.is_empty() {
                return Ok(answer);
            }
        }
        let is_concurrent = match is_try {
            true => request.wanted as usize >= request.locks.len(),
            false => matches!(request.wanted, CONCURRENT | UNAWAITED),
        };
        if is_concurrent && steps.len() > 1 {
            return Box::pin(self.take_concurrently(map, request, request::by_range(steps), limits)).await;
        }
        self.take_in_order(map, request, steps, limits).await
    }

    /// Awaits only the owners of this region. The answer names the locks of the others.
    pub(super) async fn tell_unawaited(
        &self,
        request: &LockRequest,
        mut steps: Vec<Step>,
        limits: Limits,
    ) -> Result<LockResponse, Failed> {
        let mut answer = response(Status::Done);
        steps.retain(|step| {
            let is_posted = self.post(step.stream, || step.request(request, request.wanted));
            if is_posted {
                answer.taken.extend(&step.positions);
            }
            !is_posted
        });
        self.tell(request, &steps, limits).await?;
        Ok(answer)
    }

    /// Tries all ranges at once. `steps` has one for each.
    async fn take_concurrently(
        &self,
        map: &RangeMap,
        request: &LockRequest,
        mut steps: Vec<Step>,
        limits: Limits,
    ) -> Result<LockResponse, Failed> {
        let (is_try, trial) = (request.action() == Action::Try, trial(request));
        let watches = request::watch_concurrently(map, request, &mut steps);
        let calls = steps.iter().map(|step| {
            let relayed = self.relayed(map, request, step, &watches, steps.len());
            self.ask_relaying(step, step.request(&trial, trial.wanted), relayed, limits)
        });
        let answers = join_all(calls).await;
        let mut whole = response(Status::Done);
        let mut are_complete = true;
        for (step, answer) in steps.iter().zip(answers) {
            let (answer, is_complete) = answer?;
            are_complete &= is_complete;
            if answer.status() == Status::Done {
                merge(&mut whole, &answer);
                let taken = answer.taken.iter();
                whole
                    .taken
                    .extend(taken.filter_map(|index| step.positions.get(*index as usize)));
            } else if is_try {
                return Ok(unfinished(whole, answer, is_try));
            }
        }
        whole.taken.sort_unstable();
        if !is_try && whole.taken.len() < request.locks.len() {
            return self.queue_after_trial(map, request, whole, limits).await;
        }
        let watches = match are_complete {
            true => Vec::new(),
            false => request::with_copies(map, request, &whole.taken, watches),
        };
        self.add_watches(request, whole, &watches, limits).await
    }

    /// Releases what a trial has taken out of order, and waits for the first lock that it lacks.
    async fn queue_after_trial(
        &self,
        map: &RangeMap,
        request: &LockRequest,
        mut whole: LockResponse,
        limits: Limits,
    ) -> Result<LockResponse, Failed> {
        let is_ordered = request.action() != Action::WaitTogether;
        let free = (0u32..)
            .zip(&whole.taken)
            .take_while(|(at, taken)| is_ordered && at == *taken)
            .count();
        whole.taken.truncate(free);
        let mut rest = request.clone();
        rest.locks.drain(..free);
        // An earlier message may have queued for the first one.
        let release = LockRequest {
            locker: request.locker,
            action: Action::Release.into(),
            locks: rest.locks.iter().skip(usize::from(is_ordered)).cloned().collect(),
            ..LockRequest::default()
        };
        let releases = request::with_mirrors(map, &release)?;
        self.tell_unawaited(&release, releases, limits).await?;
        self.copy_to_mirrors(map, request, &whole.taken, limits).await?;

        let mut steps = request::steps(map, &rest)?;
        // The client's next message tries the further ranges at once again.
        let first = steps
            .first()
            .filter(|_| is_ordered && steps.len() > 1)
            .map(|step| step.positions.clone());
        if first.is_some() {
            steps.truncate(1);
            rest.watched.clear();
        }
        let mut answer = self.take_in_order(map, &rest, steps, limits).await?;
        if let Some(first) = first.filter(|_| answer.status() == Status::Done) {
            answer.set_status(Status::Waiting);
            answer.taken = first;
        }
        merge(&mut whole, &answer);
        let offset = u32::try_from(free).unwrap_or_default();
        whole.taken.extend(answer.taken.iter().map(|at| at + offset));
        if answer.status() == Status::Done {
            whole.taken.clear();
        }
        (whole.status, whole.cycle) = (answer.status, answer.cycle);
        Ok(whole)
    }
}
