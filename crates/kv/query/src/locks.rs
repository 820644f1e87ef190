//! Passes requests for locks on to the owners of their ranges (R23).
//!
//! The query processor is stateless between two requests. Locks and wait queues are at the owners,
//! and the client repeats its request until it is done:
//!
//! ```text
//! request ──> steps ──> owner 1: done ──> owner 2: waits for up to a second ──> WAITING
//! request ──> deadlock? ──> owner 2: done ──> owners of the watched keys ──> DONE
//! ```
//! Mirrors grant table locks too. Any other lock that holds up checks is copied to the mirrors of
//! its key as soon as it is granted (R36).
//!
//! | module | purpose |
//! |---|---|
//! | `request` | checks a request, and splits it by range |
//! | `places` | which ranges keep a lock |
//! | `strong` | the table locks that mirrors grant |
//! | `concurrent` | tries all ranges at once, or does not await those of other regions |
//! | `owner` | one call to the owner of a range |
//! | `relay` | has a far owner send what must follow its grant |
//! | `listing` | the locks of all ranges, and the search for deadlocks in them |
//! | `deadlock` | decides which member of a cycle gives up |

mod concurrent;
mod deadlock;
mod listing;
mod owner;
mod places;
mod relay;
mod request;
mod strong;

use std::time::Duration;

use futures::future::join_all;
use meridian_rpc::error::{KvError, KvResult};
use meridian_rpc::locks::{CONFIRMING, UNAWAITED, join_skipped};
use meridian_rpc::v1::lock_request::Action;
use meridian_rpc::v1::lock_response::Status;
use meridian_rpc::v1::{LockRequest, LockResponse};
use meridian_types::{ClusterVersion, LockerId};
use tokio::time::Instant;

use crate::processor::Processor;

pub(crate) use listing::RecentWaits;
use owner::Failed;
pub(crate) use places::{MapAge, Places};
use request::Step;
pub(crate) use request::{check_request, is_wait};

/// How long a request waits at the owners before it is answered with WAITING.
pub(crate) const POLL: Duration = Duration::from_secs(1);
/// About how long a client pauses after a request that had no permit to wait.
const PAUSE: Duration = Duration::from_millis(100);
/// An answer names so many waits.
const MAX_DELAYS: usize = 16;

/// An answer that only has a status.
pub(crate) fn response(status: Status) -> LockResponse {
    LockResponse {
        status: status.into(),
        ..LockResponse::default()
    }
}

/// The timeouts of a request.
#[derive(Clone, Copy)]
struct Limits {
    /// Owners may hold their answers back until then.
    wait: Instant,
    /// No further step begins after this, so that the client learns the progress in time.
    steps: Instant,
    deadline: Instant,
}

impl Processor {
    /// Whether the cluster version has locks and checks from earlier snapshots.
    pub(crate) fn has_locks(&self) -> bool {
        self.owners.map().cluster_version >= ClusterVersion::LOCKS
    }

    /// Takes, renews or releases locks. Without `may_wait`, the client does the waiting.
    pub(crate) async fn lock(
        &self,
        request: &LockRequest,
        may_wait: bool,
        deadline: Instant,
    ) -> KvResult<LockResponse> {
        if !self.has_locks() {
            return Ok(response(Status::Unsupported));
        }
        if !is_lasting_renewal(request) {
            self.note_request();
        }
        if request.seeks_deadlock
            && is_wait(request.action())
            && let Some(cycle) = Box::pin(self.leave_deadlock(request, deadline)).await
        {
            return Ok(LockResponse {
                cycle,
                ..response(Status::Deadlock)
            });
        }
        let now = Instant::now();
        let steps = now + POLL.min(deadline.saturating_duration_since(now) / 2);
        let max_wait = match request.answer_within_ms {
            _ if !may_wait => Duration::ZERO,
            0 => POLL,
            millis => POLL.min(Duration::from_millis(millis)),
        };
        let limits = Limits {
            wait: steps.min(now + max_wait),
            steps,
            deadline,
        };
        let mut answer = self.lock_within(request, limits).await?;
        answer.delays.truncate(MAX_DELAYS);
        if answer.status() == Status::Waiting && !may_wait {
            let pause = self.retry.jitter(PAUSE).as_millis();
            answer.pause_ms = answer.pause_ms.max(u64::try_from(pause).unwrap_or_default());
        }
        Ok(answer)
    }

    /// Starts again with the current range map whenever an owner does not answer. A repeated
    /// TRY may get other locks than the first, which only its client can release. It learns of the
    /// repetition by being told to ask again.
    async fn lock_within(&self, request: &LockRequest, limits: Limits) -> KvResult<LockResponse> {
        let mut backoff = self.retry.backoff();
        let mut is_repeated_try = false;
        loop {
            let map = self.owners.map();
            let places = self.places(&map);
            if self.map_age.is_young(&map) && request.action() == Action::Release {
                self.release_elsewhere(places, request);
            }
            let answer = match request.action() {
                Action::Renew | Action::Release => self.tell_all(places, request, limits).await,
                _ => self.take_locks(places, request, limits).await,
            };
            match answer {
                Ok(_) if is_repeated_try => return Ok(response(Status::Waiting)),
                Ok(answer) => return Ok(answer),
                Err(failed) => failed.pause(&mut backoff, limits.deadline).await?,
            }
            is_repeated_try = request.action() == Action::Try;
        }
    }

    /// Sends all ranges their parts concurrently, so that one without an owner does not delay the
    /// others.
    async fn tell_all(
        &self,
        places: Places<'_>,
        request: &LockRequest,
        limits: Limits,
    ) -> Result<LockResponse, Failed> {
        let steps = request::with_mirrors(places, request)?;
        if request.action() == Action::Release && request.wanted == UNAWAITED {
            return self.tell_unawaited(request, steps, limits).await;
        }
        let mut answer = self.tell(request, &steps, limits).await?;
        let is_confirmation = request.wanted == CONFIRMING;
        if is_confirmation {
            Box::pin(self.renew_unconfirmed(places, request, limits)).await?;
        }
        let is_missed = answer.status() == Status::Done && !answer.taken.is_empty();
        if is_missed && (is_confirmation || request.is_firm) {
            answer = Box::pin(self.confirm_elsewhere(places, request, answer, limits)).await?;
        }
        if !is_confirmation {
            answer.taken.clear();
        }
        Ok(answer)
    }

    /// Joins the answers of these steps. Only those to a renewal or confirmation say more than
    /// DONE: the locks that are not held (R23a), or the digest of a bulk locker (R23d).
    async fn tell(
        &self,
        request: &LockRequest,
        steps: &[Step],
        limits: Limits,
    ) -> Result<LockResponse, Failed> {
        let calls = steps
            .iter()
            .map(|step| self.ask_step(request, step, request.wanted, limits));
        let answers = join_all(calls).await;
        let mut whole = response(Status::Done);
        for (step, answer) in steps.iter().zip(answers) {
            let answer = answer?;
            if answer.status() != Status::Done {
                return Ok(answer);
            }
            whole.newest = whole.newest.wrapping_add(answer.newest);
            let lost = answer.taken.iter();
            whole
                .taken
                .extend(lost.filter_map(|index| step.positions.get(*index as usize)));
        }
        Ok(whole)
    }

    /// Copies the granted locks at these positions to their mirrors, as a renewal would.
    async fn copy_to_mirrors(
        &self,
        places: Places<'_>,
        request: &LockRequest,
        granted: &[u32],
        limits: Limits,
    ) -> Result<(), Failed> {
        let steps = request::mirrors(places, request, granted);
        if steps.is_empty() {
            return Ok(());
        }
        let renewal = renewal(request);
        check_copies(&Box::pin(self.tell(&renewal, &steps, limits)).await?)
    }

    async fn take_in_order(
        &self,
        places: Places<'_>,
        request: &LockRequest,
        mut steps: Vec<Step>,
        limits: Limits,
    ) -> Result<LockResponse, Failed> {
        let is_try = request.action() == Action::Try;
        let mut watches = request::watch(places, request, &mut steps);
        let mut whole = response(Status::Done);
        let mut rest = steps.iter_mut();
        while let Some(step) = rest.next() {
            let taken = u32::try_from(whole.taken.len()).unwrap_or(u32::MAX);
            let wanted = request.wanted.saturating_sub(taken);
            if is_try && wanted == 0 && step.watched.is_empty() {
                continue;
            }
            let strong = request::leading_strong(places, request, step).filter(|_| !is_try || wanted > 0);
            if let Some(position) = strong {
                let answer = Box::pin(self.take_at_mirrors(places, request, position, limits)).await?;
                if answer.status() != Status::Done {
                    return Ok(unfinished(whole, answer, is_try));
                }
                merge(&mut whole, &answer);
                step.positions
                    .retain(|at| *at != position || !answer.taken.is_empty());
            }
            let is_last = rest.len() == 0;
            let relayed = is_last
                .then(|| self.relayed(places, request, step, &watches, 1))
                .flatten();
            let part = step.request(request, wanted);
            let (answer, is_complete) = self.ask_relaying(step, part, relayed, limits).await?;
            if answer.status() != Status::Done {
                return Ok(unfinished(whole, answer, is_try));
            }
            merge(&mut whole, &answer);
            let (before, position) = (whole.taken.len(), |index: &u32| {
                step.positions.get(*index as usize)
            });
            match is_try {
                true => whole.taken.extend(answer.taken.iter().filter_map(position)),
                false => whole.taken.extend(&step.positions),
            }
            if let Some(position) = strong.filter(|position| !whole.taken[before..].contains(position)) {
                Box::pin(self.give_back(places, request, position, limits)).await?;
            }
            if is_last {
                watches = match is_complete {
                    true => Vec::new(),
                    false => request::with_copies(places, request, &whole.taken[before..], watches),
                };
                break;
            }
            self.copy_to_mirrors(places, request, &whole.taken[before..], limits)
                .await?;
            if !is_try && Instant::now() >= limits.steps {
                return Ok(unfinished(whole, response(Status::Waiting), is_try));
            }
        }
        self.add_watches(request, whole, &watches, limits).await
    }

    /// Completes the answer to a request whose locks are granted. The locks of `watches` are the
    /// copies that their ranges still lack.
    async fn add_watches(
        &self,
        request: &LockRequest,
        mut whole: LockResponse,
        watches: &[Step],
        limits: Limits,
    ) -> Result<LockResponse, Failed> {
        let is_try = request.action() == Action::Try;
        let has_copies = watches.iter().any(|step| !step.positions.is_empty());
        let renewal = has_copies.then(|| renewal(request));
        let calls = watches
            .iter()
            .map(|step| self.copy_and_watch(request, renewal.as_ref(), step, limits));
        for answer in join_all(calls).await {
            let answer = answer?;
            if answer.status() != Status::Done {
                return Ok(unfinished(whole, answer, is_try));
            }
            merge(&mut whole, &answer);
        }
        if !is_try {
            whole.taken.clear();
        }
        Ok(whole)
    }

    /// Asks a range for the newest write of its watched keys, once it has its copies (R36).
    async fn copy_and_watch(
        &self,
        request: &LockRequest,
        renewal: Option<&LockRequest>,
        step: &Step,
        limits: Limits,
    ) -> Result<LockResponse, Failed> {
        let ask = |part| self.ask_to_lock(step.stream, part, limits.wait, limits.deadline);
        if let Some(renewal) = renewal
            && !step.positions.is_empty()
        {
            let answer = ask(step.request(renewal, 0)).await?;
            check_copies(&answer)?;
            // Older owners, and those in a grace period, ignore what a renewal watches.
            if step.watched.is_empty() || answer.status() != Status::Done || answer.newest != 0 {
                return Ok(answer);
            }
        }
        let mut watch = step.request(request, 0);
        watch.locks.clear();
        ask(watch).await
    }

    async fn ask_step(
        &self,
        request: &LockRequest,
        step: &Step,
        wanted: u32,
        limits: Limits,
    ) -> Result<LockResponse, Failed> {
        let part = step.request(request, wanted);
        self.ask_to_lock(step.stream, part, limits.wait, limits.deadline)
            .await
    }
}

/// R23e: such a request lets the process stay quiescent.
fn is_lasting_renewal(request: &LockRequest) -> bool {
    let lasting_number = || LockerId::try_from(request.locker?).ok()?.lasting_number();
    request.action() == Action::Renew && lasting_number().is_some()
}

/// The request whose steps copy granted locks to their mirrors.
fn renewal(request: &LockRequest) -> LockRequest {
    LockRequest {
        action: Action::Renew.into(),
        wanted: 0,
        ..request.clone()
    }
}

/// R36: a mirror skips a copy only for a weak lock, which a node of a newer cluster version has put
/// there. The grant is then incomplete, and starts again until this node knows that version too.
fn check_copies(answer: &LockResponse) -> Result<(), Failed> {
    match answer.taken.is_empty() {
        true => Ok(()),
        false => Err(KvError::unavailable(
            "the table is locked under a cluster version that this node has not learned yet",
        )
        .into()),
    }
}

fn merge(whole: &mut LockResponse, part: &LockResponse) {
    whole.newest = whole.newest.max(part.newest);
    whole.newest_skipped = join_skipped(whole.newest_skipped, part.newest_skipped);
    whole.pause_ms = whole.pause_ms.max(part.pause_ms);
    whole.delays.extend_from_slice(&part.delays);
}

/// The answer if a step is not done, after those in `done` were. A TRY is repeated as a whole.
fn unfinished(done: LockResponse, step: LockResponse, is_try: bool) -> LockResponse {
    LockResponse {
        taken: if is_try { Vec::new() } else { done.taken },
        newest: done.newest,
        delays: [done.delays, step.delays].concat(),
        ..step
    }
}

#[cfg(test)]
mod tests {
    use meridian_types::Grant;

    use super::*;

    #[test]
    fn a_crowded_range_hides_no_skipped_write() {
        let crowded = Grant::CROWDED.0;
        for (parts, expected) in [
            ([crowded, 5, 7], 7),
            ([7, 5, crowded], 7),
            ([crowded, 0, crowded], crowded),
        ] {
            let (mut whole, mut part) = (response(Status::Done), response(Status::Done));
            for skipped in parts {
                part.newest_skipped = skipped;
                merge(&mut whole, &part);
            }
            assert_eq!(whole.newest_skipped, expected, "{parts:?}");
        }
    }
}
