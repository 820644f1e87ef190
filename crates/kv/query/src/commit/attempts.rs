//! Repeats commit attempts until one has a definite result. All use the same start, and the same
//! home unless a split or merge retires it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_rpc::v1::hop::Kind;
use meridian_types::{Attempt, ClusterVersion, CommitToken, RangeMap, Timestamp};
use tokio::time::Instant;

use super::Prepared;
use super::lock_wait::LockWait;
use super::send::Sent;
use super::verdict::{Verdict, is_locked};
use crate::copies::Found;
use crate::processor::Processor;

/// Time reserved before the deadline to abort an attempt that was refused temporarily.
const ABORT_RESERVE: Duration = Duration::from_millis(100);

/// The timeouts of a commit.
#[derive(Clone, Copy)]
pub(super) struct Deadlines {
    /// When the client stops waiting.
    pub(super) client: Instant,
    /// No attempt is sent after this time. The remaining time is used to abort the last one.
    pub(super) last_attempt: Instant,
}

impl Deadlines {
    fn between(now: Instant, deadline: Instant) -> Self {
        let left = deadline.saturating_duration_since(now);
        Self {
            client: deadline,
            last_attempt: deadline - (left / 4).min(ABORT_RESERVE),
        }
    }
}

/// The state of a transaction's commit attempts.
struct AttemptState {
    /// The current attempt.
    current: Option<Attempt>,
    /// The attempt was sent. It may still be decided if another copy of the request reaches its
    /// owner.
    may_be_decided: bool,
    /// The error to return when no time is left for another attempt.
    last_error: Option<KvError>,
}

impl AttemptState {
    fn undecided(&self) -> Option<Attempt> {
        self.current.filter(|_| self.may_be_decided)
    }

    /// Records that the attempt never commits.
    fn mark_aborted(&mut self) {
        (self.current, self.may_be_decided) = (None, false);
    }
}

impl Processor {
    /// Runs the transaction's attempts and returns the commit timestamp or the error for the
    /// client.
    pub(super) async fn attempts(
        &self,
        prepared: &mut Prepared,
        now: Instant,
        deadline: Instant,
    ) -> KvResult<Timestamp> {
        let mut state = AttemptState {
            current: None,
            may_be_decided: false,
            last_error: None,
        };
        let ended = self
            .try_until(prepared, Deadlines::between(now, deadline), &mut state)
            .await;
        match (ended, state.undecided()) {
            (Err(error), Some(attempt)) if error.is_definite() => {
                // A definite error promises that the attempt never commits, so abort the attempt
                // first. Naming a time in the request after which it is void would be no
                // substitute: I9 would then depend on clocks.
                let ended = self.abort_attempt(&prepared.token(), attempt, deadline).await?;
                ended.ok_or(error)
            }
            (ended, _) => ended,
        }
    }

    async fn try_until(
        &self,
        prepared: &mut Prepared,
        deadlines: Deadlines,
        state: &mut AttemptState,
    ) -> KvResult<Timestamp> {
        let token = prepared.token();
        let mut backoff = self.retry.backoff();
        let mut lock_wait = None;
        loop {
            let asked = prepared.span.now();
            let owner = self
                .find_owner(prepared.home, &mut backoff, deadlines.last_attempt)
                .await?;
            // Another epoch or another grouping by range needs a new attempt.
            let map = self.owners.map();
            let can_continue =
                |attempt: Attempt| attempt.home_epoch == owner.epoch && prepared.matches_map(&map);
            if state.current.is_some_and(|attempt| !can_continue(attempt))
                && let Some(commit) = self.end_current(&token, state, deadlines).await?
            {
                return Ok(commit);
            }
            prepared.regroup(&map)?;
            if state.current.is_none() && map.is_retired(prepared.home) && may_change_home(&map) {
                let hints = self.home_hints(&map, &prepared.guard.txn, &prepared.plan, &prepared.options);
                prepared.home =
                    self.choose_home(&map, &prepared.plan, &hints, &prepared.written, &prepared.deleted)?;
                prepared.guard.txn.set_home(prepared.home);
                continue;
            }
            if !map.reshaping.retired.is_empty()
                && let Some(commit) = Box::pin(self.retired_commit(prepared, &map, deadlines)).await?
            {
                return Ok(commit);
            }
            let voters = self.find_voters(prepared, deadlines).await?;
            prepared.span.step(Kind::FindOwners, asked);
            // A request sent after its deadline could arrive when no node remembers any more what
            // the client was told.
            if Instant::now() >= deadlines.client {
                return Err(state.last_error.take().unwrap_or_else(too_late));
            }
            let attempt = *state
                .current
                .get_or_insert_with(|| prepared.next_attempt(owner.epoch, &self.env.node));
            self.env.reached("query: commit to be sent").await;
            let Sent { mut verdict, refusal } =
                self.send(prepared, attempt, &owner.node, voters, deadlines).await;
            self.env.reached("query: commit answered").await;
            if !matches!(verdict, Verdict::NotSent(_)) {
                state.may_be_decided = true;
            }
            if matches!(verdict, Verdict::Unknown) {
                tracing::debug!(txn = %token.txn, stream = %attempt.home, epoch = %attempt.home_epoch, "commit in doubt");
                verdict = Box::pin(self.resolve(&token, attempt, deadlines.client)).await;
            }
            if prepared.is_repeated.swap(false, Ordering::Relaxed)
                && !matches!(verdict, Verdict::Committed(_))
            {
                let search =
                    self.search_streams(&map, prepared.plan.written_streams(), &token, deadlines.client);
                if let Some(commit) = committed_copy(Box::pin(search).await?, token)? {
                    return Ok(commit);
                }
            }
            let is_over = matches!(verdict, Verdict::Aborted | Verdict::GivenUp);
            let (verdict, at_least) = match refusal {
                Some(refusal) if is_over && refusal.is_permanent => {
                    (Verdict::Refused(refusal.error), Duration::ZERO)
                }
                Some(refusal) if is_over && is_locked(&refusal.error) => {
                    (Verdict::Locked(refusal.error, refusal.pause), Duration::ZERO)
                }
                Some(refusal) if is_over => {
                    state.last_error = Some(refusal.error);
                    (Verdict::GivenUp, refusal.pause)
                }
                _ => (verdict, Duration::ZERO),
            };
            if let Some(why) = verdict.retried_because() {
                self.figures.count_retry(why);
            }
            if let Verdict::Refused(error) | Verdict::Locked(error, _) = &verdict
                && prepared.moves_check(error, self.places(&map))?
            {
                state.mark_aborted();
                state.last_error = Some(error.clone());
                continue;
            }
            let pause = match verdict {
                Verdict::Committed(commit) => return Ok(commit),
                Verdict::Unknown => return Err(KvError::OutcomeUnknown { token }),
                Verdict::RefusedForNow(error) => return Err(error),
                Verdict::Refused(error) => {
                    state.mark_aborted();
                    let is_too_old = matches!(error, KvError::SnapshotTooOld { .. });
                    if !is_too_old || !Box::pin(self.await_heirs(prepared, deadlines)).await {
                        return Err(error);
                    }
                    state.last_error = Some(error);
                    continue;
                }
                Verdict::Aborted if Instant::now() < deadlines.last_attempt => {
                    state.mark_aborted();
                    continue;
                }
                // A late attempt across ranges would be aborted at once, again and again.
                Verdict::Aborted | Verdict::GivenUp => {
                    state.mark_aborted();
                    at_least
                }
                Verdict::Locked(error, pause) => {
                    state.mark_aborted();
                    lock_wait = lock_wait.or_else(|| LockWait::begin(self, &prepared.options));
                    let Some(wait) = &mut lock_wait else {
                        return Err(error);
                    };
                    let (failed, next) = (Instant::now(), wait.next_attempt(&mut backoff, pause));
                    if next >= deadlines.last_attempt {
                        return Err(error);
                    }
                    state.last_error = Some(error);
                    tokio::time::sleep_until(next).await;
                    prepared.has_waited = wait.has_waited();
                    prepared.span.step(Kind::Retry, failed);
                    continue;
                }
                Verdict::RetrySame(error, pause) => {
                    state.last_error = Some(error);
                    pause
                }
                Verdict::NotSent(error) => {
                    state.last_error = Some(error);
                    Duration::ZERO
                }
            };
            let failed = Instant::now();
            if !backoff.pause(pause, deadlines.last_attempt).await {
                return Err(state.last_error.take().unwrap_or_else(too_late));
            }
            prepared.span.step(Kind::Retry, failed);
        }
    }

    /// A sealed stream refuses every transaction as too old. Returns whether one of the
    /// transaction's streams is ending, as soon as the map names those that follow it.
    async fn await_heirs(&self, prepared: &Prepared, deadlines: Deadlines) -> bool {
        let streams = || prepared.plan.asked_streams(prepared.home);
        let has_ended = |map: &RangeMap| streams().any(|stream| map.is_retired(stream));
        let is_ending = |map: &RangeMap| streams().any(|stream| map.pending_of(stream).is_some());
        let mut maps = self.owners.map_changes();
        let settled = maps.wait_for(|map| !is_ending(map));
        let settled = tokio::time::timeout_at(deadlines.last_attempt, settled).await;
        matches!(settled, Ok(Ok(map)) if has_ended(&map) && may_change_home(&map))
    }

    /// The commit of an earlier copy of the transaction in a stream that was split or merged since.
    /// The streams that order its keys now do not know it (R22).
    async fn retired_commit(
        &self,
        prepared: &Prepared,
        map: &RangeMap,
        deadlines: Deadlines,
    ) -> KvResult<Option<Timestamp>> {
        let token = prepared.token();
        let search = self.search_retired(
            map,
            &token,
            |keys| prepared.writes_in(keys),
            deadlines.last_attempt,
        );
        let found = search.await.map_err(|_| {
            KvError::unavailable("the owner of a range that was just split or merged did not answer in time")
        })?;
        committed_copy(found, token)
    }

    /// Ends the current attempt before another one begins. Returns the commit timestamp if it has
    /// committed.
    async fn end_current(
        &self,
        token: &CommitToken,
        state: &mut AttemptState,
        deadlines: Deadlines,
    ) -> KvResult<Option<Timestamp>> {
        let undecided = state.undecided();
        state.mark_aborted();
        match undecided {
            Some(attempt) => self.abort_attempt(token, attempt, deadlines.client).await,
            None => Ok(None),
        }
    }

    /// Asks the owner to abort an attempt. Returns the commit timestamp if it has committed.
    async fn abort_attempt(
        &self,
        token: &CommitToken,
        attempt: Attempt,
        deadline: Instant,
    ) -> KvResult<Option<Timestamp>> {
        match Box::pin(self.resolve(token, attempt, deadline)).await {
            Verdict::Committed(commit) => Ok(Some(commit)),
            Verdict::Aborted => Ok(None),
            _ => Err(KvError::OutcomeUnknown { token: *token }),
        }
    }
}

/// The client may hold a token with the first home, so every node must know that it has to ask the
/// other streams too (R22).
fn may_change_home(map: &RangeMap) -> bool {
    map.cluster_version >= ClusterVersion::CHANGING_HOMES
}

/// The timestamp at which another copy has committed, if one has.
fn committed_copy(found: Found, token: CommitToken) -> KvResult<Option<Timestamp>> {
    match found {
        Found::Nothing => Ok(None),
        Found::Forgotten => Err(KvError::OutcomeUnknown { token }),
        Found::Committed(commit) => Ok(Some(commit)),
    }
}

/// The error if the deadline passes while no attempt is in progress.
fn too_late() -> KvError {
    KvError::Aborted {
        why: "the deadline passed before its commit was decided".to_owned(),
    }
}
