//! Decides whether a transaction is retried, when, and what the next run learns from the last.
//!
//! After a conflict the server may give the next run a *turn*, and it then begins without backoff.
//! Only `transact` asks for turns: not `execute`, `begin` or SQL, nor a transaction that holds
//! locks. The owner gives none with less than a second until the deadline, or while half of the
//! operations of the session wait already.

use std::collections::BTreeSet;
use std::time::Duration;

use meridian_rpc::{Backoff, KvError};
use meridian_types::{Key, Timestamp};
use tokio::time::{Instant, sleep};

use crate::client::Inner;
use crate::error::Error;
use crate::read_ahead::Prefetch;

const FIRST_DELAY: Duration = Duration::from_millis(4);
const MAX_DELAY: Duration = Duration::from_millis(500);
/// A transaction that loses in so many turns competes with writers that take none. Further turns
/// would only add to the load, so it gets exponential backoff instead.
const MAX_TURNS: u32 = 10;
/// No retry begins in the last twentieth of the time. The deadline would likely pass during its
/// commit, and the caller would get an unknown outcome instead of a definite error.
const RESERVED_SHARE: u32 = 20;

/// The state of one run of a transaction that the library retries after a conflict.
#[derive(Debug, Default)]
pub(crate) struct Run {
    pub prefetch: Prefetch,
    /// After a conflict, the server may hold its answer back until the keys are free.
    pub waits_for_turn: bool,
    /// The server has done that.
    pub has_turn: bool,
    /// The keys that it has locked, or has tried to.
    pub locked: BTreeSet<Key>,
}

/// The retries of one transaction.
pub(crate) struct Retries<'a> {
    client: &'a Inner,
    pub deadline: Instant,
    /// Retries begin before this time.
    cutoff: Instant,
    backoff: Backoff,
    turns: u32,
    /// What the last run has read, if it ended with a conflict.
    prefetch: Prefetch,
    /// The keys that the next run locks before it begins.
    pub lock_ahead: BTreeSet<Key>,
}

impl<'a> Retries<'a> {
    pub fn new(client: &'a Inner, deadline: Option<Duration>) -> Self {
        let limit = deadline.unwrap_or(client.deadline);
        let deadline = Instant::now() + limit;
        Self {
            client,
            deadline,
            cutoff: deadline - limit / RESERVED_SHARE,
            backoff: Backoff::full_jitter(FIRST_DELAY, MAX_DELAY),
            turns: 0,
            prefetch: Prefetch::default(),
            lock_ahead: BTreeSet::new(),
        }
    }

    /// The state with which the next run begins.
    pub fn begin_run(&mut self) -> Run {
        Run {
            prefetch: std::mem::take(&mut self.prefetch),
            waits_for_turn: self.turns < MAX_TURNS,
            has_turn: false,
            locked: BTreeSet::new(),
        }
    }

    /// Like [`Self::next`], after a run that has failed.
    pub async fn next_after(&mut self, run: Run, error: &Error) -> Result<(), ()> {
        if is_conflict(error) {
            self.prefetch = run.prefetch.next_run();
            self.lock_ahead = run.locked;
            if let Some(KvError::Conflict {
                key,
                with: Timestamp::ZERO,
            }) = error.kv()
                && !self.lock_ahead.is_empty()
            {
                // Another transaction had locked it.
                self.lock_ahead.insert(key.clone());
            }
            if run.has_turn && Instant::now() < self.cutoff {
                self.turns += 1;
                tracing::trace!(turn = self.turns, "the transaction runs again in its turn");
                return Ok(());
            }
        }
        self.next(error).await
    }

    /// Backs off before the next run; an error if there should be none.
    pub async fn next(&mut self, error: &Error) -> Result<(), ()> {
        // The operation has waited for the whole queue timeout already. Waiting here again would
        // make the queue unbounded. The retry budget is for refusals by servers.
        if matches!(error, Error::Refused(_)) {
            return Err(());
        }
        if let Some(error) = error.kv() {
            self.client.pool.health.failed(error);
        }
        if !error.is_retryable() {
            return Err(());
        }
        let delay = self.client.random.delay(&mut self.backoff, error.retry_after());
        if Instant::now() + delay >= self.cutoff {
            return Err(());
        }
        if !is_conflict(error) && !self.client.tokens.take() {
            tracing::debug!(%error, "the retry budget is used up");
            return Err(());
        }
        sleep(delay).await;
        Ok(())
    }
}

fn is_conflict(error: &Error) -> bool {
    matches!(error.kv(), Some(KvError::Conflict { .. }))
}

/// The lowest timestamp at which a retry can begin without meeting the same error.
pub(crate) fn min_start(error: &Error) -> Option<Timestamp> {
    match error.kv()? {
        KvError::Conflict { with, .. } => Some(*with),
        KvError::SnapshotTooOld { min_start } => Some(*min_start),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::FakeCluster;

    /// Lets a run lose, and returns whether it had asked for a turn and how long the client waited.
    async fn lose(retries: &mut Retries<'_>, gets_turn: bool) -> (bool, Result<Duration, ()>) {
        let mut run = retries.begin_run();
        let asked = run.waits_for_turn;
        run.has_turn = asked && gets_turn;
        let conflict = KvError::Conflict {
            key: "k".into(),
            with: Timestamp(1),
        };
        let began = Instant::now();
        let next = retries.next_after(run, &conflict.into()).await;
        (asked, next.map(|()| began.elapsed()))
    }

    #[tokio::test(start_paused = true)]
    async fn a_turn_replaces_the_delay_a_limited_number_of_times() {
        let client = FakeCluster::new().client();
        let mut retries = Retries::new(&client.inner, None);
        let is_delay = |waited: Result<Duration, ()>| waited.is_ok_and(|time| time > Duration::ZERO);
        assert!(is_delay(lose(&mut retries, false).await.1));
        for _ in 0..MAX_TURNS {
            assert_eq!(lose(&mut retries, true).await, (true, Ok(Duration::ZERO)));
        }
        let (asked, waited) = lose(&mut retries, true).await;
        assert!(!asked && is_delay(waited));
    }

    #[tokio::test(start_paused = true)]
    async fn a_turn_does_not_extend_the_deadline() {
        let client = FakeCluster::new().client();
        let mut retries = Retries::new(&client.inner, Some(Duration::ZERO));
        assert_eq!(lose(&mut retries, true).await.1, Err(()));
    }
}
