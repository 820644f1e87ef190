//! R23b: requests that do not await one owner after the other.
//!
//! Invariant: a request never waits for a lock while it holds a later one of its own. Its client
//! may have chosen their order to avoid deadlocks.

use futures::future::join_all;
use meridian_protocol::locks::Reach;
use meridian_rpc::locks::{CONCURRENT, UNAWAITED};
use meridian_rpc::v1::lock_request::Action;
use meridian_rpc::v1::lock_response::Status;
use meridian_rpc::v1::{LockRequest, LockResponse};

use super::owner::Failed;
use super::places::Places;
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

/// What a trial asks of one range. Only that of the last lock leaves out what a try does not want.
fn part_of_trial(request: &LockRequest, trial: &LockRequest, step: &Step) -> LockRequest {
    let chooses = request.action() == Action::Try
        && request.wanted < trial.wanted
        && step.positions.last() == Some(&(trial.wanted - 1));
    let elsewhere =
        u32::try_from(request.locks.len().saturating_sub(step.positions.len())).unwrap_or(u32::MAX);
    match chooses {
        true => step.request(trial, request.wanted.saturating_sub(elsewhere)),
        false => step.request(trial, trial.wanted),
    }
}

/// Whether a try wants its leading weak table locks, and chooses the others in a single range, as
/// for SKIP LOCKED. That range then assumes that the table locks are free. If one is not, the
/// answer has fewer locks than it could, but SQL waits for the table and tries again.
fn chooses_in_one_range(places: Places<'_>, request: &LockRequest, steps: &[Step]) -> bool {
    let reaches = || request.locks.iter().map(|lock| places.reach(lock));
    let tables = reaches().take_while(|reach| *reach == Reach::Any).count();
    let first_of_last = steps.last().and_then(|step| step.positions.first());
    (1..request.wanted as usize).contains(&tables)
        && first_of_last.is_some_and(|first| *first as usize <= tables)
        && reaches().skip(tables).all(|reach| reach == Reach::Owner)
}

impl Processor {
    /// Takes locks in as few round trips as the request allows.
    pub(super) async fn take_locks(
        &self,
        places: Places<'_>,
        request: &LockRequest,
        limits: Limits,
    ) -> Result<LockResponse, Failed> {
        let steps = request::steps(places, request)?;
        let is_try = request.action() == Action::Try;
        let at_mirrors = request::all_at_each(request, |lock| places.earlier_grantors(lock));
        if !is_try
            && request.wanted == UNAWAITED
            && at_mirrors.is_empty()
            && steps.iter().any(|step| self.far_owner(step.stream).is_some())
        {
            let (trial, ranges) = (trial(request), request::by_range(steps.clone()));
            let answer = Box::pin(self.tell_unawaited(&trial, ranges, limits)).await?;
            if !answer.taken.is_empty() {
                return Ok(answer);
            }
        }
        let is_concurrent = match is_try {
            // Two tries of a strong lock could each win some of its ranges, and both fail.
            true if !at_mirrors.is_empty() => false,
            true => {
                request.wanted as usize >= request.locks.len()
                    || chooses_in_one_range(places, request, &steps)
            }
            false => matches!(request.wanted, CONCURRENT | UNAWAITED),
        };
        if is_concurrent && steps.len() + at_mirrors.len() > 1 {
            let ranges = request::by_range(steps.into_iter().chain(at_mirrors).collect());
            return Box::pin(self.take_concurrently(places, request, ranges, limits)).await;
        }
        self.take_in_order(places, request, steps, limits).await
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
        places: Places<'_>,
        request: &LockRequest,
        mut steps: Vec<Step>,
        limits: Limits,
    ) -> Result<LockResponse, Failed> {
        let (is_try, trial) = (request.action() == Action::Try, trial(request));
        let watches = request::watch_concurrently(places, request, &mut steps);
        // Watches follow all grants. If this region grants first, the far owners can relay theirs.
        let is_near = |step: &Step| !watches.is_empty() && self.far_owner(step.stream).is_none();
        let (first, last): (Vec<Step>, Vec<Step>) = steps.into_iter().partition(is_near);
        let (near_watches, far_watches): (Vec<Step>, Vec<Step>) = watches.iter().cloned().partition(is_near);
        let ask =
            |step, relayed| self.ask_relaying(step, part_of_trial(request, &trial, step), relayed, limits);
        let has_copies = |step: &Step| !request::mirrors(places, request, &step.positions).is_empty();
        let mut answers = join_all(
            first
                .iter()
                .map(|step| ask(step, (!has_copies(step)).then(Vec::new))),
        )
        .await;
        let relayed = |step| self.relayed(places, request, step, &far_watches, last.len());
        answers.extend(join_all(last.iter().map(|step| ask(step, relayed(step)))).await);

        let mut whole = response(Status::Done);
        let mut are_complete = !last.is_empty();
        for (step, answer) in first.iter().chain(&last).zip(answers) {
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
        let partial = request::keep_complete(places, request, &mut whole.taken);
        if !is_try && whole.taken.len() < request.locks.len() {
            return self
                .queue_after_trial(places, request, whole, &partial, limits)
                .await;
        }
        let watches = match are_complete {
            true => near_watches,
            false => request::with_copies(places, request, &whole.taken, watches),
        };
        self.add_watches(request, whole, &watches, limits).await
    }

    /// Releases what a trial has taken out of order, and waits for the first lock that it lacks.
    /// `partial`: the strong locks that only some ranges have granted.
    async fn queue_after_trial(
        &self,
        places: Places<'_>,
        request: &LockRequest,
        mut whole: LockResponse,
        partial: &[u32],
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
        let keeps_first = is_ordered && partial.first().is_none_or(|at| *at as usize != free);
        let release = request::release(request, rest.locks.iter().skip(usize::from(keeps_first)));
        let releases = request::with_mirrors(places, &release)?;
        self.tell_unawaited(&release, releases, limits).await?;
        self.copy_to_mirrors(places, request, &whole.taken, limits)
            .await?;

        let mut steps = request::steps(places, &rest)?;
        // The client's next message tries the further ranges at once again.
        let first = steps
            .first()
            .filter(|_| is_ordered && steps.len() > 1)
            .map(|step| step.positions.clone());
        if first.is_some() {
            steps.truncate(1);
            rest.watched.clear();
        }
        let mut answer = self.take_in_order(places, &rest, steps, limits).await?;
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
