//! Requests for locks, in an order that adds no deadlock to those of the application.
//!
//! Some locks are held out of turn: tentative ones, those taken ahead, the spare ones of a
//! restarted statement, and unconfirmed ones that follow a refused one. A transaction never waits
//! while it has such locks. It first tries all that it needs, and after a refusal releases whatever
//! comes later (R23b).
//!
//! A statement that handles `lock_timeout` could so lose its spare locks in every attempt, and be
//! outdated for ever. It keeps them in timed waits, until it has had as many timeouts as last time.

use std::collections::BTreeSet;
use std::ops::Range;
use std::pin::pin;

use futures::future::{Either, select};
use meridian_sql_ir::store::{LockWatch, Locker, likeliest_key};
use meridian_sql_types::context::backend_pid;
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::{SqlError, SqlResult};
use meridian_types::{Grant, KeyRange, Lock, LockOutcome, LockRequest, LockWait, Timestamp};

use super::guarded::guarded_rows;
use super::offer::{Offer, plead};
use super::{HeldLocks, Hold, State, Tenure, Waiting, lock_timeout};

/// The pause before a request is repeated after a plea.
const PLEA_PAUSE_MS: u64 = 50;

impl Hold {
    fn is_out_of_turn(self, spare: &Range<usize>) -> bool {
        self.tenure == Tenure::Tentative || spare.contains(&self.number)
    }
}

impl State {
    /// What a request for these locks has to name, in order. Empty if it holds all of them.
    pub(super) fn missing(&mut self, mut locks: Vec<Lock>, tenure: Tenure) -> Vec<Lock> {
        locks.retain(|wanted| !self.has_packed(wanted, tenure));
        self.claim_ahead(&locks, tenure);
        let serving = |wanted: &Lock| self.held.get(wanted).copied().filter(|hold| hold.serves(tenure));
        if locks.iter().all(|wanted| serving(wanted).is_some()) {
            for wanted in &locks {
                self.claim(wanted, tenure);
            }
            return Vec::new();
        }
        locks.retain(|wanted| serving(wanted).is_none_or(|hold| hold.is_out_of_turn(&self.spare)));
        let mut seen = BTreeSet::new();
        let all = self.unconfirmed.iter().cloned().chain(locks);
        all.filter(|wanted| seen.insert(wanted.clone())).collect()
    }

    pub(super) fn may_hold_out_of_turn(&self) -> bool {
        !self.unconfirmed.is_empty()
            || !self.ahead.is_empty()
            || (self.had_tentative || !self.spare.is_empty())
                && self.held.values().any(|hold| hold.is_out_of_turn(&self.spare))
    }

    /// Forgets the locks out of turn. Returns them, and those of `later` that it does not rely on.
    fn give_up(&mut self, later: &[Lock], waiting: Waiting) -> Vec<Lock> {
        let is_timed = waiting.wait == LockWait::Patiently && waiting.timeout_ms > 0;
        let keeps_spare = is_timed && self.timeouts < self.earlier_timeouts;
        let spare = if keeps_spare { 0..0 } else { self.spare.clone() };
        let mut released = Vec::from_iter(std::mem::take(&mut self.ahead));
        released.retain(|lock| !self.held.contains_key(lock));
        self.held.retain(|held, hold| {
            let ends = hold.is_out_of_turn(&spare);
            released.extend(ends.then(|| held.clone()));
            !ends
        });
        released.extend(later.iter().filter(|lock| !self.held.contains_key(lock)).cloned());
        released
    }

    /// Records a grant.
    pub(super) fn hold(&mut self, locks: Vec<Lock>, tenure: Tenure) {
        if !self.unconfirmed.is_empty() {
            let granted: BTreeSet<&Lock> = locks.iter().collect();
            for confirmed in self.unconfirmed.extract_if(.., |lock| granted.contains(&*lock)) {
                self.held.insert(confirmed, Hold { number: 0, tenure });
            }
        }
        if tenure == Tenure::Tentative && self.held.values().all(|hold| hold.tenure != tenure) {
            (self.had_tentative, self.expiry) = (true, None);
        }
        for taken in locks {
            self.ahead.remove(&taken);
            if !self.claim(&taken, tenure) {
                let number = self.next;
                self.held.entry(taken).or_insert(Hold { number, tenure }).tenure = tenure;
            }
        }
        self.next += 1;
    }
}

impl HeldLocks {
    /// Takes locks. Sends nothing if it holds all of them. `None`: the cluster has no locks.
    pub fn take(
        &self,
        locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        waiting: Waiting,
    ) -> impl Future<Output = SqlResult<Option<Grant>>> {
        self.take_under(locks, watched, waiting, None)
    }

    /// The same, but it also returns `None` once it has given up an `offer`.
    pub(super) async fn take_under(
        &self,
        locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        mut waiting: Waiting,
        mut offer: Option<&mut Offer>,
    ) -> SqlResult<Option<Grant>> {
        let tenure = waiting.tenure;
        if tenure == Tenure::Promised {
            self.release_yielding(&locks).await;
        }
        if matches!(waiting.wait, LockWait::Never { .. }) {
            waiting.timeout_ms = 0;
            let grant = self.request(&locks, watched, waiting, true).await?;
            let positions = grant.iter().flat_map(|grant| &grant.taken);
            let taken = positions.filter_map(|at| locks.get(*at)).cloned().collect();
            self.state.lock().hold(taken, tenure);
            return Ok(grant);
        }
        let mut locks = self.state.lock().missing(locks, tenure);
        let mut newest = Timestamp::ZERO;
        if waiting.wait == LockWait::Patiently && guarded_rows(&locks).next().is_some() {
            newest = Box::pin(self.take_guarded(&mut locks, &watched, waiting, offer.as_deref_mut())).await?;
        } else if offer.is_none() && !locks.is_empty() && self.state.lock().may_hold_out_of_turn() {
            newest = Box::pin(self.try_first(&mut locks, watched.clone(), waiting))
                .await?
                .newest;
        }
        let Some(mut grant) = self.await_and_hold(locks, watched, waiting, offer).await? else {
            return Ok(None);
        };
        grant.newest = grant.newest.max(newest);
        Ok(Some(grant))
    }

    /// Waits for locks in their order, and records the grant.
    pub(super) async fn await_and_hold(
        &self,
        locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        waiting: Waiting,
        offer: Option<&mut Offer>,
    ) -> SqlResult<Option<Grant>> {
        if let Some(offer) = offer {
            return Box::pin(self.take_singly(locks, watched, waiting, offer)).await;
        }
        let grant = self.request(&locks, watched, waiting, true).await?;
        Ok(grant.inspect(|_| self.state.lock().hold(locks, waiting.tenure)))
    }

    /// Like [`Self::take`], but the locks stay unconfirmed if an owner is in another region. The
    /// transaction must have no savepoint and no spare locks.
    pub(crate) async fn take_unawaited(
        &self,
        locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        waiting: Waiting,
    ) -> SqlResult<Option<Grant>> {
        let locks = self.state.lock().missing(locks, waiting.tenure);
        if !locks.is_empty() {
            self.release_ahead().await;
        }
        let grant = self.request(&locks, watched, waiting, false).await?;
        let mut state = self.state.lock();
        match &grant {
            Some(grant) if grant.taken.is_empty() => state.hold(locks, waiting.tenure),
            Some(_) => {
                state.unconfirmed = locks;
                state.next += 1;
            }
            None => {}
        }
        Ok(grant)
    }

    /// Releases its tentative locks, and whatever a failed request for `asked` has left.
    pub async fn release_tentative(&self, asked: &[Lock]) {
        {
            let held = &mut self.state.lock().held;
            let (number, tenure) = (0, Tenure::Tentative);
            for lock in asked {
                held.entry(lock.clone()).or_insert(Hold { number, tenure });
            }
        }
        self.release_if(|_, hold| hold.tenure == Tenure::Tentative).await;
    }

    /// Takes the locks up to the first that is not free. Returns the grant, and all that are not.
    pub(crate) async fn try_in_order(
        &self,
        locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        waiting: Waiting,
    ) -> SqlResult<(Grant, Vec<Lock>)> {
        if waiting.tenure == Tenure::Promised {
            self.release_yielding(&locks).await;
        }
        let tried = self.state.lock().missing(locks, waiting.tenure);
        let grant = self.try_first(&mut tried.clone(), watched, waiting).await?;
        let numbered = tried.into_iter().enumerate();
        let busy = numbered.filter(|(at, _)| grant.taken.binary_search(at).is_err());
        let busy = busy.map(|(_, lock)| lock).collect();
        Ok((grant, busy))
    }

    /// Takes the locks up to the first that is not free, and leaves the others to wait for. The
    /// grant also names the later ones that were free.
    pub(super) async fn try_first(
        &self,
        locks: &mut Vec<Lock>,
        watched: Vec<KeyRange>,
        waiting: Waiting,
    ) -> SqlResult<Grant> {
        let wait = LockWait::Never {
            wanted: locks.len(),
            unchanged_since: None,
        };
        let tried = self
            .request(locks, watched, Waiting { wait, ..waiting }, true)
            .await?;
        let grant = tried.unwrap_or_default();
        let mut free = free_prefix(&grant.taken);
        let (locker, released) = {
            let mut state = self.state.lock();
            if free < locks.len() && waiting.wait == LockWait::Together {
                free = free.min(state.unconfirmed.len());
            }
            state.hold(locks.drain(..free).collect(), waiting.tenure);
            if locks.is_empty() {
                return Ok(grant);
            }
            (state.locker.clone(), state.give_up(locks, waiting))
        };
        if let Some(locker) = locker {
            locker.unlock(released).await;
        }
        Ok(grant)
    }

    /// Sends one request, and records nothing.
    pub(super) async fn request(
        &self,
        locks: &[Lock],
        watched: Vec<KeyRange>,
        waiting: Waiting,
        is_awaited: bool,
    ) -> SqlResult<Option<Grant>> {
        if locks.is_empty() {
            return Ok(Some(Grant::default()));
        }
        drop(self.expiring.lock().await);
        let locker = {
            let mut state = self.state.lock();
            if state.locker.is_none() {
                state.locker = self.store.locker(self.id);
            }
            state.locker.clone()
        };
        let Some(locker) = locker else { return Ok(None) };
        self.ask(&*locker, locks, watched, waiting, is_awaited).await
    }

    /// The same through one of its lockers. After a deadlock it asks again, as long as a member of
    /// the cycle offers locks. One timeout covers all these requests.
    pub(super) async fn ask(
        &self,
        locker: &dyn Locker,
        locks: &[Lock],
        mut watched: Vec<KeyRange>,
        waiting: Waiting,
        is_awaited: bool,
    ) -> SqlResult<Option<Grant>> {
        let is_promised = waiting.tenure == Tenure::Promised;
        // The engine's own limits bound how long it holds other locks, so they include the transit.
        let is_own_limit = waiting.tenure == Tenure::Tentative || waiting.wait == LockWait::Together;
        let watch = LockWatch::new(self.observer.as_deref());
        let timeout_ms = waiting.timeout_ms;
        let answer = pin!(async {
            let mut kept_plea = None;
            loop {
                let request = LockRequest {
                    locks: locks.to_vec(),
                    watched: match waiting.wait {
                        LockWait::Never { .. } => std::mem::take(&mut watched),
                        _ => watched.clone(),
                    },
                    wait: waiting.wait,
                    is_firm: waiting.tenure >= Tenure::Firm,
                };
                let asked = match is_awaited {
                    true => watch.lock(locker, request, is_promised, timeout_ms),
                    false => watch.lock_unawaited(locker, request, timeout_ms),
                };
                let cycle = match asked.await? {
                    LockOutcome::Granted(grant) => return Ok(Some(grant)),
                    LockOutcome::Deadlock { cycle } => cycle,
                    // The transaction has seen a cluster version with locks.
                    LockOutcome::Unsupported if is_promised => return Err(Refusal::UnknownVersion.error()),
                    LockOutcome::Unsupported => return Ok(None),
                };
                let Some(plea) = Box::pin(plead(&*self.store, &cycle)).await else {
                    return Err(deadlock(&cycle));
                };
                drop(kept_plea.replace(plea));
                watch.resume();
                self.store.sleep(PLEA_PAUSE_MS).await;
            }
        });
        let answer = match timeout_ms {
            0 => return answer.await,
            _ if is_own_limit => match select(answer, self.store.sleep(timeout_ms)).await {
                Either::Left((answer, _)) => Some(answer),
                Either::Right(_) => None,
            },
            _ => {
                watch
                    .within_timeout(Box::pin(answer), &*self.store, timeout_ms)
                    .await
            }
        };
        if let Some(answer) = answer {
            return answer;
        }
        watch.blame(likeliest_key(locks));
        self.state.lock().timeouts += usize::from(!is_own_limit);
        Err(lock_timeout())
    }
}

/// How many locks come before the first that a try has not taken.
pub(super) fn free_prefix(taken: &[usize]) -> usize {
    taken
        .iter()
        .enumerate()
        .take_while(|(at, taken)| at == *taken)
        .count()
}

fn deadlock(cycle: &[u64]) -> SqlError {
    let edges = cycle.iter().zip(cycle.iter().cycle().skip(1));
    let lines: Vec<String> = edges
        .map(|(waiter, holder)| {
            let (waiter, holder) = (backend_pid(*waiter), backend_pid(*holder));
            format!("Process {waiter} waits for a lock; blocked by process {holder}.")
        })
        .collect();
    SqlError::new(state::DEADLOCK_DETECTED, "deadlock detected")
        .detail(lines.join("\n"))
        .hint("Run the transaction again. Transactions that lock rows in the same order do not deadlock.")
}
