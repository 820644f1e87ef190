//! Limits the operations in flight in one session, queues the rest, and sheds load.
//!
//! A server states its limit in the session's greeting. An operation takes a [`Slot`] before it is
//! sent and gives it back when it is answered. Without a free slot it waits here, in the client,
//! where giving up costs nothing.
//!
//! Waiting helps with a burst. With more load than the server can serve, a plain queue makes every
//! caller wait until it has almost given up. So the queue has a timeout, the client's *patience*:
//!
//! - While the oldest waiter has waited for less than half of the patience, slots go out in the
//!   order of arrival (FIFO).
//! - After that, operations of open transactions go first, because finishing them frees what they
//!   hold. Among operations that begin a transaction the *newest* goes first (LIFO), because its
//!   caller is still waiting.
//! - An operation that has waited for the whole patience to begin a transaction is refused. Nothing
//!   of it was sent.
//!
//! Only time in which the server answers counts as waiting. A server that answers nothing is silent
//! and not overloaded: no waiter is refused, and once it answers again all are served in order.
//! Expired waiters are found when a slot comes back, so waiters need no timers of their own.
//!
//! Invariants: no slot is free while an operation waits. A dropped slot always comes back, even one
//! that was handed to a waiter that has gone.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// The limit of the queue's length. At 25,000 answers per second it holds more than half a second
/// of work.
const MAX_WAITING: usize = 16_384;
/// Between two slots that come back, at most this much counts as waiting time. A longer gap means
/// that the server is silent.
const STALL: Duration = Duration::from_millis(100);

/// The slots of one session. Shared.
pub(crate) struct Slots {
    queue: Mutex<Queue>,
    patience: Duration,
}

/// What an operation needs a slot for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// It begins a transaction. Waits for at most the patience.
    Begin,
    /// It belongs to an open transaction. Waits until its own deadline.
    Continue,
}

/// Why an operation got no slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NoSlot {
    /// No slot came free within the patience.
    #[error("the client sends more operations than the server completes in time")]
    Overloaded,
    /// The queue is full.
    #[error("{MAX_WAITING} operations are waiting to be sent already")]
    QueueFull,
    /// The deadline passed.
    #[error("the deadline passed")]
    Deadline,
    /// The session has ended.
    #[error("the session has ended")]
    Closed,
}

/// The permit for one operation in flight. Dropping it passes it to the next waiter.
pub(crate) struct Slot(Arc<Slots>);

impl Drop for Slot {
    fn drop(&mut self) {
        let (next, expired) = {
            let mut queue = self.0.queue.lock();
            if queue.beginning.is_empty() && queue.continuing.is_empty() {
                queue.free += 1;
                return;
            }
            let now = Instant::now();
            let expired = queue.take_expired(now, self.0.patience);
            let next = queue.take_next(now, self.0.patience / 2);
            queue.free += usize::from(next.is_none());
            (next, expired)
        };
        if let Some(next) = next {
            next.answer(Ok(Self(self.0.clone())));
        }
        for waiter in expired {
            waiter.answer(Err(NoSlot::Overloaded));
        }
    }
}

#[derive(Default)]
struct Queue {
    free: usize,
    /// Numbers waiters in the order of arrival.
    next_number: u64,
    beginning: BTreeMap<u64, Waiter>,
    continuing: BTreeMap<u64, Waiter>,
    clock: WaitClock,
    is_closed: bool,
}

struct Waiter {
    /// The time of the [`WaitClock`] at its arrival.
    since: Duration,
    sender: oneshot::Sender<Result<Slot, NoSlot>>,
}

impl Waiter {
    /// If the waiter has gone in the meantime, the slot is dropped and so comes back.
    fn answer(self, answer: Result<Slot, NoSlot>) {
        drop(self.sender.send(answer));
    }
}

/// Counts the time in which operations wait and the server answers.
#[derive(Default)]
struct WaitClock {
    counted: Duration,
    last: Option<Instant>,
}

impl WaitClock {
    fn at(&self, now: Instant) -> Duration {
        let since = self
            .last
            .map_or(Duration::ZERO, |last| now.saturating_duration_since(last));
        self.counted + since.min(STALL)
    }

    fn advance(&mut self, now: Instant) {
        self.counted = self.at(now);
        self.last = Some(now);
    }
}

impl Queue {
    fn waiters(&mut self, purpose: Purpose) -> &mut BTreeMap<u64, Waiter> {
        match purpose {
            Purpose::Begin => &mut self.beginning,
            Purpose::Continue => &mut self.continuing,
        }
    }

    /// The waiter that arrived first.
    fn oldest(&self) -> Option<(Purpose, &Waiter)> {
        fn first(purpose: Purpose, waiters: &BTreeMap<u64, Waiter>) -> Option<(u64, Purpose, &Waiter)> {
            let (number, waiter) = waiters.first_key_value()?;
            Some((*number, purpose, waiter))
        }
        let both = [
            first(Purpose::Begin, &self.beginning),
            first(Purpose::Continue, &self.continuing),
        ];
        let oldest = both.into_iter().flatten().min_by_key(|(number, ..)| *number);
        oldest.map(|(_, purpose, waiter)| (purpose, waiter))
    }

    /// Whether the oldest waiter has waited for `limit`, so that the order changes.
    fn is_overloaded(&self, now: Instant, limit: Duration) -> bool {
        let oldest = self.oldest();
        oldest.is_some_and(|(_, oldest)| self.clock.at(now).saturating_sub(oldest.since) >= limit)
    }

    /// Called when a slot comes back. Removes the waiters that have waited too long to begin a
    /// transaction.
    fn take_expired(&mut self, now: Instant, patience: Duration) -> Vec<Waiter> {
        self.clock.advance(now);
        let mut expired = Vec::new();
        while let Some(oldest) = self.beginning.first_entry()
            && self.clock.counted.saturating_sub(oldest.get().since) >= patience
        {
            expired.push(oldest.remove());
        }
        expired
    }

    /// Removes the waiter that gets the next slot.
    fn take_next(&mut self, now: Instant, limit: Duration) -> Option<Waiter> {
        let (oldest, _) = self.oldest()?;
        if !self.is_overloaded(now, limit) {
            return self.waiters(oldest).pop_first().map(|(_, next)| next);
        }
        let next = self.continuing.pop_first().or_else(|| self.beginning.pop_last());
        next.map(|(_, next)| next)
    }
}

impl Slots {
    /// `count` slots. An operation that begins a transaction waits for one for at most `patience`.
    pub(crate) fn new(count: usize, patience: Duration) -> Arc<Self> {
        let queue = Queue {
            free: count,
            ..Queue::default()
        };
        Arc::new(Self {
            queue: Mutex::new(queue),
            patience,
        })
    }

    /// How long an operation that begins a transaction may wait.
    pub(crate) fn patience(&self) -> Duration {
        self.patience
    }

    pub(crate) fn has_free(&self) -> bool {
        self.queue.lock().free > 0
    }

    /// A slot, if one is free.
    pub(crate) fn try_take(self: &Arc<Self>) -> Option<Slot> {
        let mut queue = self.queue.lock();
        queue.free = queue.free.checked_sub(1)?;
        Some(Slot(self.clone()))
    }

    /// Waits for a slot. Dropping the future leaves the queue.
    pub(crate) async fn take(self: &Arc<Self>, purpose: Purpose, deadline: Instant) -> Result<Slot, NoSlot> {
        let mut ticket = match self.arrive(purpose)? {
            Arrival::Served(slot) => return Ok(slot),
            Arrival::Queued(ticket) => ticket,
        };
        let answer = timeout_at(deadline, &mut ticket.answer).await;
        ticket.is_answered = answer.is_ok();
        match answer {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => Err(NoSlot::Closed),
            Err(_) => Err(NoSlot::Deadline),
        }
    }

    /// Refuses all waiters, and every operation that comes later.
    pub(crate) fn close(&self) {
        let waiting = {
            let mut queue = self.queue.lock();
            queue.is_closed = true;
            [
                std::mem::take(&mut queue.beginning),
                std::mem::take(&mut queue.continuing),
            ]
        };
        for waiter in waiting.into_iter().flat_map(BTreeMap::into_values) {
            waiter.answer(Err(NoSlot::Closed));
        }
    }

    /// Takes a free slot or joins the queue.
    fn arrive(self: &Arc<Self>, purpose: Purpose) -> Result<Arrival, NoSlot> {
        let mut queue = self.queue.lock();
        if queue.is_closed {
            return Err(NoSlot::Closed);
        }
        if queue.free > 0 {
            queue.free -= 1;
            return Ok(Arrival::Served(Slot(self.clone())));
        }
        if purpose == Purpose::Begin && self.patience.is_zero() {
            return Err(NoSlot::Overloaded);
        }
        let now = Instant::now();
        let count = queue.beginning.len() + queue.continuing.len();
        if count == 0 {
            queue.clock.last = Some(now);
        }
        let mut displaced = None;
        if count >= MAX_WAITING {
            // Once the newest go first, the oldest has hardly a chance to be served.
            if queue.is_overloaded(now, self.patience / 2) || purpose == Purpose::Continue {
                displaced = queue.beginning.pop_first();
            }
            if displaced.is_none() {
                return Err(NoSlot::QueueFull);
            }
        }
        let (sender, answer) = oneshot::channel();
        let (number, since) = (queue.next_number, queue.clock.at(now));
        queue.next_number += 1;
        queue.waiters(purpose).insert(number, Waiter { since, sender });
        drop(queue);
        if let Some((_, displaced)) = displaced {
            displaced.answer(Err(NoSlot::QueueFull));
        }
        Ok(Arrival::Queued(Ticket {
            slots: self.clone(),
            purpose,
            number,
            answer,
            is_answered: false,
        }))
    }
}

enum Arrival {
    Served(Slot),
    Queued(Ticket),
}

/// An entry in the queue. Dropping it leaves the queue.
struct Ticket {
    slots: Arc<Slots>,
    purpose: Purpose,
    number: u64,
    /// A slot that was sent but never received is dropped with this, and so comes back.
    answer: oneshot::Receiver<Result<Slot, NoSlot>>,
    /// The waiter was answered, so it is no longer in the queue.
    is_answered: bool,
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if self.is_answered {
            return;
        }
        let waiter = self.slots.queue.lock().waiters(self.purpose).remove(&self.number);
        drop(waiter);
    }
}

#[cfg(test)]
mod tests;
