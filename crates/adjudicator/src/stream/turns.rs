//! Lets transactions that lost a conflict run again one after the other. No I/O.
//!
//! ```text
//! conflict ──> joins the queue of each key that it writes ──all are free──> refusal with a turn: run again at once
//!                └── waited too long, or the turn before it was not used ──> refusal without one: after a random delay
//! a commit in this range alone writes a key of a turn ──> the turn ends, and leaves its queues
//! ```
//! A turn only decides when a refusal is sent. It is no lock, and no decision looks at it.
//!
//! Another transaction's commit ends a turn too, because its holder is then about to lose again.
//! Waits form no cycle: a waiter holds no key, and only an earlier one can keep it from a free key.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use meridian_protocol::adjudication::Refusal;
use meridian_types::{Key, Timestamp};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

/// A transaction that writes more keys takes no turn.
const MAX_KEYS: usize = 16;
/// As long as the client library's longest delay.
const LONGEST_WAIT: Duration = Duration::from_millis(500);
/// A transaction that has waited so long is not overtaken any more, so that one with several busy
/// keys gets its turn too. In strict order, 256 clients on 100 keys committed 0.7 times as much.
const OVERTAKEN_FOR: Duration = Duration::from_millis(200);
/// With less time left a transaction takes no turn. A refusal that arrived after its deadline would
/// leave the client with an unknown outcome.
const LEAST_TIME_LEFT: Duration = Duration::from_secs(1);
/// A turn lasts this many times as long as the run that lost, within these bounds.
const RUNS_IN_A_TURN: u32 = 3;
const SHORTEST_TURN: Duration = Duration::from_millis(10);
const LONGEST_TURN: Duration = Duration::from_millis(250);

/// A committed write that a transaction has missed.
pub(super) struct Conflict {
    pub(super) key: Key,
    pub(super) with: Timestamp,
}

impl Conflict {
    /// The conflict, if it is the final reason of this refusal.
    pub(super) fn of(refused: &Refusal) -> Option<Self> {
        match refused {
            Refusal::Conflict {
                key,
                with,
                is_final: true,
            } => Some(Self {
                key: key.clone(),
                with: *with,
            }),
            _ => None,
        }
    }
}

/// A transaction that lost a conflict, and whose client will run it again.
pub(super) struct Loser<'a> {
    pub(super) written: &'a [Key],
    pub(super) conflict: Conflict,
    /// How long its next run should take.
    pub(super) run_time: Duration,
    /// The client does not wait for the answer after this.
    pub(super) deadline: Option<Instant>,
}

impl Loser<'_> {
    /// Turns would not help if the conflict is about a key that it only read: such transactions do
    /// not conflict with each other.
    pub(super) fn can_take_turn(&self, now: Instant) -> bool {
        self.written.len() <= MAX_KEYS
            && self.written.contains(&self.conflict.key)
            && self
                .deadline
                .is_none_or(|deadline| deadline >= now + LEAST_TIME_LEFT)
    }
}

/// A refusal that is due. `R` is the way back to the client.
pub(super) struct DueRefusal<R> {
    pub(super) reply: R,
    /// The newest that is known, so that the next run begins after it.
    pub(super) conflict: Conflict,
    pub(super) has_turn: bool,
}

struct Turn<R> {
    keys: Vec<Key>,
    joined: Instant,
    length: Duration,
    /// When its wait ends, or later its turn.
    until: Instant,
    /// `None` once the turn has begun.
    waiting: Option<R>,
    _place: OwnedSemaphorePermit,
}

/// The turns that want one key.
#[derive(Default)]
struct KeyQueue {
    holder: Option<u64>,
    waiters: BTreeSet<u64>,
    /// The newest known write of the key.
    written: Timestamp,
}

/// The turns of one range, numbered in the order of arrival.
///
/// Invariant: each waiter has a key with a holder, or with an earlier waiter that is not overtaken.
pub(super) struct Turns<R> {
    turns: BTreeMap<u64, Turn<R>>,
    queues: BTreeMap<Key, KeyQueue>,
    deadlines: BTreeSet<(Instant, u64)>,
    next: u64,
    due: Vec<DueRefusal<R>>,
}

impl<R> Default for Turns<R> {
    fn default() -> Self {
        Self {
            turns: BTreeMap::new(),
            queues: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            next: 0,
            due: Vec::new(),
        }
    }
}

impl<R> Turns<R> {
    /// Adds a transaction that [can take a turn](Loser::can_take_turn). It keeps `place` until its
    /// wait or its turn is over.
    pub(super) fn join(&mut self, loser: &Loser<'_>, reply: R, place: OwnedSemaphorePermit, now: Instant) {
        let number = self.next;
        self.next += 1;
        // The request's keys share their memory with all of its values.
        let copy = |key: &Key| Key::from(&key.0[..]);
        let keys: Vec<Key> = loser.written.iter().map(copy).collect();
        for key in &keys {
            let queue = self.queues.entry(key.clone()).or_default();
            queue.waiters.insert(number);
            if *key == loser.conflict.key {
                queue.written = queue.written.max(loser.conflict.with);
            }
        }
        let length = loser.run_time.saturating_mul(RUNS_IN_A_TURN);
        let turn = Turn {
            keys,
            joined: now,
            length: length.clamp(SHORTEST_TURN, LONGEST_TURN),
            until: now + LONGEST_WAIT,
            waiting: Some(reply),
            _place: place,
        };
        self.deadlines.insert((turn.until, number));
        self.turns.insert(number, turn);
        if self.may_begin(number, now) {
            self.begin(number, now);
        }
    }

    /// Whether nothing waits and no turn lasts.
    pub(super) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    /// Ends the turns that have one of these keys, and begins the next ones.
    pub(super) fn on_commit(&mut self, written: &[Key], commit: Timestamp, now: Instant) {
        let mut ended = Vec::new();
        for key in written {
            if let Some(queue) = self.queues.get_mut(key) {
                queue.written = queue.written.max(commit);
                ended.extend(queue.holder);
            }
        }
        self.remove_all(ended, now);
    }

    /// Ends the waits and turns whose time is over. An unused turn also ends the waits for its
    /// keys: these transactions may write nothing either, as after a race for one key.
    pub(super) fn expire(&mut self, now: Instant) {
        while let Some(&(_, number)) = self.deadlines.first().filter(|(until, _)| *until <= now) {
            let unused = self.turns.get(&number).filter(|turn| turn.waiting.is_none());
            let keys = unused.into_iter().flat_map(|turn| &turn.keys);
            let behind = keys
                .filter_map(|key| self.queues.get(key))
                .flat_map(|queue| &queue.waiters);
            self.remove_all(behind.copied().chain([number]).collect(), now);
        }
    }

    /// Ends all waits and turns.
    pub(super) fn clear(&mut self, now: Instant) {
        self.remove_all(self.turns.keys().copied().collect(), now);
    }

    /// When [`Self::expire`] has something to do.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.deadlines.first().map(|(until, _)| *until)
    }

    /// The refusals to send now.
    pub(super) fn take_due(&mut self) -> Vec<DueRefusal<R>> {
        std::mem::take(&mut self.due)
    }

    /// The numbers of the waiters that may take this key.
    fn candidates(&self, key: &Key, now: Instant) -> Option<RangeInclusive<u64>> {
        let queue = self.queues.get(key).filter(|queue| queue.holder.is_none())?;
        let first = *queue.waiters.first()?;
        let is_overtaken = now < self.turns.get(&first)?.joined + OVERTAKEN_FOR;
        Some(first..=if is_overtaken { u64::MAX } else { first })
    }

    fn may_begin(&self, number: u64, now: Instant) -> bool {
        let may_take = |key| self.candidates(key, now).is_some_and(|all| all.contains(&number));
        self.turns
            .get(&number)
            .is_some_and(|turn| turn.keys.iter().all(may_take))
    }

    /// The earliest waiter for this key whose turn may begin.
    fn next_of(&self, key: &Key, now: Instant) -> Option<u64> {
        let waiters = self.queues.get(key)?.waiters.range(self.candidates(key, now)?);
        waiters.copied().find(|waiter| self.may_begin(*waiter, now))
    }

    fn begin(&mut self, number: u64, now: Instant) {
        self.end_wait(number, true);
        let Some(turn) = self.turns.get_mut(&number) else {
            return;
        };
        self.deadlines.remove(&(turn.until, number));
        turn.until = now + turn.length;
        self.deadlines.insert((turn.until, number));
        for key in &turn.keys {
            if let Some(queue) = self.queues.get_mut(key) {
                queue.waiters.remove(&number);
                queue.holder = Some(number);
            }
        }
    }

    /// Makes the refusal due, unless it was already.
    fn end_wait(&mut self, number: u64, has_turn: bool) {
        let Some(turn) = self.turns.get_mut(&number) else {
            return;
        };
        let write = |key| Some((self.queues.get(key)?.written, key));
        if let Some((with, key)) = turn.keys.iter().filter_map(write).max()
            && let Some(reply) = turn.waiting.take()
        {
            let key = key.clone();
            self.due.push(DueRefusal {
                reply,
                conflict: Conflict { key, with },
                has_turn,
            });
        }
    }

    /// Ends these waits and turns, and then begins those that waited for their keys.
    fn remove_all(&mut self, numbers: Vec<u64>, now: Instant) {
        let keys: Vec<Key> = numbers
            .into_iter()
            .flat_map(|number| self.remove(number))
            .collect();
        for key in &keys {
            if let Some(next) = self.next_of(key, now) {
                self.begin(next, now);
            }
        }
    }

    /// Ends a wait or a turn, if it still lasts, and returns its keys.
    fn remove(&mut self, number: u64) -> Vec<Key> {
        self.end_wait(number, false);
        let Some(turn) = self.turns.remove(&number) else {
            return Vec::new();
        };
        self.deadlines.remove(&(turn.until, number));
        for key in &turn.keys {
            if let Some(queue) = self.queues.get_mut(key) {
                queue.waiters.remove(&number);
                queue.holder.take_if(|holder| *holder == number);
                if queue.holder.is_none() && queue.waiters.is_empty() {
                    self.queues.remove(key);
                }
            }
        }
        turn.keys
    }
}

#[cfg(test)]
mod tests;
