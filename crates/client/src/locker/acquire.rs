//! Repeats a request for locks until it is done. The server answers about once per second.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::locks::{CONCURRENT, UNAWAITED, join_skipped};
use meridian_rpc::v1::{self, lock_request::Action, lock_response::Status};
use meridian_types::{
    Grant, Key, LOCK_CERTAIN_FOR, Lock, LockOutcome, LockRequest, LockWait, Timestamp, millis,
};
use tokio::time::{Instant, sleep};

use super::calls::{CallRetries, error_of, fitting};
use super::held::Holder;
use super::searches::{SEARCH_EVERY, Searches};
use crate::error::Result;
use crate::scan::wrong_answer;
use crate::txn::check_key;

/// What the caller of a request needs to know of its locks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Assurance {
    /// The request is on its way to owners in other regions (R23b).
    Sent,
    Granted,
    /// They are granted, and their loss is reported (R23a).
    Promised,
}

/// A request in progress. Dropping it releases what it may have got and does not keep.
struct Acquisition<'a> {
    holder: &'a Arc<Holder>,
    request: &'a LockRequest,
    assurance: Assurance,
    /// The next message probably finds its first lock free.
    is_advancing: bool,
    /// When the last message was sent.
    asked_at: Instant,
    /// The locks to release at the end.
    new: Vec<Lock>,
    /// The positions of the locks that are still to be asked for.
    rest: Vec<usize>,
    grant: Grant,
    /// How many of its messages owners may have acted on.
    sent: usize,
    /// How many were answered with DONE.
    done: usize,
    /// How soon the next message wants its answer, if it has to wait.
    answer_within: Option<Duration>,
}

impl Drop for Acquisition<'_> {
    fn drop(&mut self) {
        if self.sent > 0 && !self.new.is_empty() {
            self.holder.abandon(std::mem::take(&mut self.new));
            self.holder.release_in_background();
        }
    }
}

pub(super) async fn acquire(
    holder: &Arc<Holder>,
    request: &LockRequest,
    assurance: Assurance,
    first_report: Option<Duration>,
    waited: &(dyn Fn(Key, Duration) + Sync),
) -> Result<LockOutcome> {
    request.locks.iter().try_for_each(|lock| check_key(&lock.key))?;
    let _asking = holder.begin_asking();
    let mut acquisition = Acquisition {
        holder,
        request,
        assurance,
        is_advancing: true,
        asked_at: Instant::now(),
        new: holder.prepare_request(&request.locks).await,
        rest: (0..request.locks.len()).collect(),
        grant: Grant::default(),
        sent: 0,
        done: 0,
        answer_within: first_report,
    };
    let timeout = *holder.deadlock_timeout.lock();
    let (began, mut searches, mut released) = (Instant::now(), Searches::new(timeout), Duration::ZERO);
    loop {
        let elapsed = began.elapsed();
        let seeks_deadlock = searches.take_due(elapsed);
        if timeout.is_some() {
            let until_search = searches.answer_within(elapsed);
            acquisition.answer_within = until_search.into_iter().chain(acquisition.answer_within).min();
        }
        if seeks_deadlock || elapsed >= released + SEARCH_EVERY {
            // Asking keeps alive the locks whose release has failed, and the awaited session may
            // wait for those. Only a locker that holds something has a task that tries again.
            if !holder.holds_any() {
                Box::pin(holder.release()).await;
            }
            released = elapsed;
        }
        let count = acquisition.pass_promised();
        let answer = acquisition.ask(count, seeks_deadlock).await?;
        for delay in &answer.delays {
            waited(Key(delay.key.clone()), Duration::from_micros(delay.waited_us));
        }
        match answer.status() {
            Status::Done if acquisition.on_done(count, &answer) => return Ok(acquisition.finish()),
            Status::Done => {}
            Status::Waiting => {
                acquisition.answer_within = None;
                acquisition.on_waiting(&answer);
                if answer.pause_ms > 0 {
                    sleep(Duration::from_millis(answer.pause_ms).min(SEARCH_EVERY)).await;
                }
            }
            Status::Deadlock => return Ok(LockOutcome::Deadlock { cycle: answer.cycle }),
            Status::Unsupported => {
                acquisition.sent -= 1;
                return Ok(LockOutcome::Unsupported);
            }
            Status::Unspecified => return Err(wrong_answer("a request for locks")),
        }
    }
}

impl Acquisition<'_> {
    fn locks(&self, positions: &[usize]) -> impl Iterator<Item = &Lock> {
        positions
            .iter()
            .filter_map(|position| self.request.locks.get(*position))
    }

    /// How many more locks it wants, if it takes only free ones.
    fn wanted(&self) -> Option<usize> {
        match self.request.wait {
            LockWait::Never { wanted, .. } => Some(wanted.saturating_sub(self.grant.taken.len())),
            _ => None,
        }
    }

    /// Counts the locks that are promised already as taken, because asking for one again would hide
    /// its loss. Returns how many of the remaining locks the next message names.
    fn pass_promised(&mut self) -> usize {
        let wanted = self.wanted();
        // A request for free locks is sure to reach only so many.
        let reached = self.rest.len().min(wanted.unwrap_or(usize::MAX));
        let is_promised = |position: &mut usize| {
            let lock = self.request.locks.get(*position);
            lock.is_some_and(|lock| self.holder.is_promised(lock))
        };
        let passed = self.rest.extract_if(..reached, is_promised);
        self.grant.taken.extend(passed.filter(|_| wanted.is_some()));
        fitting(
            self.locks(&self.rest)
                .take_while(|lock| !self.holder.is_promised(lock)),
        )
    }

    /// Whether the locker has held none of the locks before, and names each only once.
    fn relies_on_none(&self) -> bool {
        BTreeSet::from_iter(&self.new).len() == self.request.locks.len()
    }

    /// The message for the first `count` of the remaining locks.
    fn message(&self, count: usize, seeks_deadlock: bool) -> v1::LockRequest {
        let (action, unchanged_since) = match self.request.wait {
            LockWait::Patiently => (Action::WaitPatiently, None),
            LockWait::Briefly => (Action::WaitBriefly, None),
            LockWait::Together => (Action::WaitTogether, None),
            LockWait::Never { unchanged_since, .. } => (Action::Try, unchanged_since),
        };
        let locks = self.locks(&self.rest).take(count);
        let wanted = match self.wanted() {
            Some(wanted) => u32::try_from(wanted.min(count)).unwrap_or(u32::MAX),
            None if self.assurance == Assurance::Sent && self.sent == 1 => UNAWAITED,
            None if self.is_advancing && self.relies_on_none() => CONCURRENT,
            None => 0,
        };
        v1::LockRequest {
            watched: self.request.watched.iter().cloned().map(Into::into).collect(),
            wanted,
            // 0 means "not used" on the wire.
            unchanged_since: unchanged_since.map_or(0, |since| since.0.max(1)),
            seeks_deadlock,
            answer_within_ms: self.answer_within.map_or(0, |within| millis(within).max(1)),
            ..self.holder.request(action, locks, self.request.is_firm)
        }
    }

    async fn ask(&mut self, count: usize, seeks_deadlock: bool) -> Result<v1::LockResponse> {
        let holder = self.holder;
        let mut retries = CallRetries::new(&holder.client);
        loop {
            self.sent += 1;
            self.asked_at = Instant::now();
            let message = self.message(count, seeks_deadlock);
            let failure = match holder.call(message, retries.next_deadline()).await {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            match error_of(failure.clone()) {
                (_, true) => holder.leave_session(),
                // It was refused before anything was done.
                (error, false) if error.is_definite() => self.sent -= 1,
                (_, false) => {}
            }
            retries.pause(failure).await?;
        }
    }

    /// The positions in the whole request of the locks that an answer names.
    fn named(&self, answer: &v1::LockResponse) -> Vec<usize> {
        let position = |index: &u32| self.rest.get(*index as usize).copied();
        answer.taken.iter().filter_map(position).collect()
    }

    fn hold(&mut self, positions: &[usize], answer: &v1::LockResponse) {
        let mut since = self.asked_at;
        if answer.status() == Status::Done && answer.pause_ms > 0 {
            // The owner may not have recorded the locks, so they need a confirmation at once.
            since = since.checked_sub(LOCK_CERTAIN_FOR).unwrap_or(since);
        }
        self.holder.hold(
            self.locks(positions),
            self.request.is_firm,
            (self.assurance == Assurance::Promised).then_some(since),
        );
        self.grant.newest = self.grant.newest.max(Timestamp(answer.newest));
    }

    /// Records the answer for the first `count` of the remaining locks. Returns whether the whole
    /// request is done.
    fn on_done(&mut self, count: usize, answer: &v1::LockResponse) -> bool {
        self.done += 1;
        let named = self.named(answer);
        let asked: Vec<usize> = self.rest.drain(..count).collect();
        if self.wanted().is_some() {
            self.hold(&named, answer);
            self.grant.taken.extend(named);
            self.grant.newest_skipped =
                Timestamp(join_skipped(self.grant.newest_skipped.0, answer.newest_skipped));
        } else {
            self.hold(&asked, answer);
            if self.assurance == Assurance::Sent && !named.is_empty() {
                self.holder.note_unawaited();
                self.grant.taken.extend(named);
            }
        }
        self.rest.is_empty() || self.wanted() == Some(0)
    }

    fn on_waiting(&mut self, answer: &v1::LockResponse) {
        if self.wanted().is_none() {
            let mut named = self.named(answer);
            self.hold(&named, answer);
            self.is_advancing = !named.is_empty() && self.request.wait != LockWait::Together;
            named.sort_unstable();
            self.rest
                .retain(|position| named.binary_search(position).is_err());
        }
    }

    fn finish(mut self) -> LockOutcome {
        let holder = self.holder;
        match self.sent == self.done {
            true => self.new.clear(),
            // A repeated request for free locks may have got other ones than the first.
            false => self.new.retain(|lock| !holder.holds(lock)),
        }
        self.grant.taken.sort_unstable();
        LockOutcome::Granted(std::mem::take(&mut self.grant))
    }
}
