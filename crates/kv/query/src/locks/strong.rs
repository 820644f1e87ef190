//! R36: table locks that mirrors grant.
//!
//! ```text
//! weak    one range of this region
//! strong  the first mirror ──> the other mirrors at once ──> the key's owner
//! ```
//! The first mirror orders conflicting strong locks, so they never divide the others between them.
//! Compatible ones can, and queue behind weak locks there until a search for deadlocks lets one
//! pass. The owner comes last, so a commit that it checks is not held up by a request that waits
//! for the committer. A trial at all ranges (R23b) may briefly hold any part of them.

use futures::future::join_all;
use meridian_rpc::locks::CONFIRMING;
use meridian_rpc::v1::lock_request::Action;
use meridian_rpc::v1::lock_response::Status;
use meridian_rpc::v1::{LockRequest, LockResponse};

use super::owner::Failed;
use super::places::Places;
use super::request::{self, Step};
use super::{Limits, merge, renewal, response};
use crate::processor::Processor;

impl Processor {
    /// Has the mirrors grant the strong lock at this position. The answer to a try names it only if
    /// all have.
    pub(super) async fn take_at_mirrors(
        &self,
        places: Places<'_>,
        request: &LockRequest,
        position: u32,
        limits: Limits,
    ) -> Result<LockResponse, Failed> {
        let steps = request::at_each(request, &[position], |lock| places.earlier_grantors(lock));
        let mut whole = response(Status::Done);
        let (first, others) = steps.split_at(steps.len().min(1));
        for stage in [first, others] {
            let calls = stage.iter().map(|step| self.ask_step(request, step, 1, limits));
            let answers = join_all(calls).await.into_iter();
            let answers: Vec<LockResponse> = answers.collect::<Result<_, _>>()?;
            if let Some(victim) = answers.iter().find(|answer| answer.status() == Status::Deadlock) {
                return Ok(victim.clone());
            }
            // Concurrent waits count once.
            let waited = |answer: &&LockResponse| answer.delays.iter().map(|delay| delay.waited_us).max();
            let longest = answers.iter().max_by_key(waited);
            longest.into_iter().for_each(|answer| merge(&mut whole, answer));
            let waiting = answers.iter().filter(|answer| answer.status() != Status::Done);
            if let Some(pause_ms) = waiting.map(|answer| answer.pause_ms).max() {
                whole.set_status(Status::Waiting);
                whole.pause_ms = pause_ms;
                return Ok(whole);
            }
            let doubts = answers.iter().map(|answer| answer.pause_ms);
            whole.pause_ms = doubts.fold(whole.pause_ms, u64::max);
            if request.action() == Action::Try && answers.iter().any(|answer| answer.taken.is_empty()) {
                return Ok(whole);
            }
        }
        whole.taken.push(position);
        Ok(whole)
    }

    /// Releases the strong lock at this position, which a try has got at only some ranges.
    pub(super) async fn give_back(
        &self,
        places: Places<'_>,
        request: &LockRequest,
        position: u32,
        limits: Limits,
    ) -> Result<(), Failed> {
        let release = request::release(request, request.locks.get(position as usize).into_iter());
        let steps = request::with_mirrors(places, &release)?;
        self.tell(&release, &steps, limits).await.map(drop)
    }

    /// Releases weak locks where an older map may have left them. It awaits no owner and seeks
    /// none, because the lease ends them at a range that this node does not use.
    pub(super) fn release_elsewhere(&self, places: Places<'_>, request: &LockRequest) {
        for step in request::all_at_each(request, |lock| places.other_grantors(lock)) {
            if let Some(owner) = self.owners.known(step.stream) {
                self.post_to(owner, step.stream, || step.request(request, 0));
            }
        }
    }

    /// Renews at the mirrors what a confirmation asks only of the key's owner.
    pub(super) async fn renew_unconfirmed(
        &self,
        places: Places<'_>,
        request: &LockRequest,
        limits: Limits,
    ) -> Result<(), Failed> {
        let steps = request::all_at_each(request, |lock| match places.is_confirmed_by_owner(lock) {
            true => places.mirrors(lock),
            false => Vec::new(),
        });
        if steps.is_empty() {
            return Ok(());
        }
        self.tell(&renewal(request), &steps, limits).await.map(drop)
    }

    /// R23a: looks for the weak locks that a confirmation or renewal has missed at their usual
    /// place, which extends their lease. One that any range has kept has excluded all strong locks,
    /// and is renewed at the usual place.
    pub(super) async fn confirm_elsewhere(
        &self,
        places: Places<'_>,
        request: &LockRequest,
        mut answer: LockResponse,
        limits: Limits,
    ) -> Result<LockResponse, Failed> {
        let steps = request::at_each(request, &answer.taken, |lock| places.other_grantors(lock));
        // A range in its grace period must not reclaim a lock that it may never have had.
        let search = LockRequest {
            is_firm: false,
            wanted: CONFIRMING,
            ..request.clone()
        };
        let ask = |step| self.tell(&search, std::slice::from_ref::<Step>(step), limits);
        let mut found = Vec::new();
        for (step, part) in steps.iter().zip(join_all(steps.iter().map(ask)).await) {
            let part = part?;
            if part.status() != Status::Done {
                return Ok(part);
            }
            found.extend(step.positions.iter().filter(|at| !part.taken.contains(at)));
        }
        let usual = request::at_each(request, &found, |lock| Vec::from_iter(places.grantor(lock)));
        self.tell(&renewal(request), &usual, limits).await?;
        answer.taken.retain(|at| !found.contains(at));
        Ok(answer)
    }
}
