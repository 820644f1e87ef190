//! Decides which long statements compute: start-time fair queueing, first among users and then
//! among the sessions of each.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The length of a turn.
pub(super) const SLICE: Duration = Duration::from_millis(5);
/// How much a user or a session can save up by not computing. A statement that needs less passes
/// all those that compute without end.
const CREDIT: Duration = Duration::from_millis(30);
/// For so long after a short statement, more are expected.
const RESERVATION: Duration = Duration::from_millis(300);
/// The wait for an extra turn doubles at most so often.
const MAX_DOUBLINGS: usize = 8;

/// A session in the queue.
pub(super) struct Ticket {
    id: u64,
    user: Arc<str>,
    /// Its virtual time: the length of its turns, and what it has left unused.
    served: Duration,
}

impl Ticket {
    pub(super) fn new(id: u64, user: &str) -> Self {
        Self {
            id,
            user: user.into(),
            served: Duration::ZERO,
        }
    }
}

struct User<W> {
    /// Its virtual time, which includes a slice for each turn that has not ended.
    served: Duration,
    /// The highest virtual time at which one of its sessions got a turn.
    clock: Duration,
    waiting: BTreeMap<(Duration, u64), W>,
    running: usize,
}

/// The sessions that have or want a turn. `W` wakes one of them.
pub(super) struct Turns<W> {
    processors: usize,
    users: BTreeMap<Arc<str>, User<W>>,
    /// The highest virtual time at which a user got a turn.
    clock: Duration,
    running: usize,
    last_grant: Instant,
    reserved_until: Instant,
}

impl<W> Turns<W> {
    pub(super) fn new(processors: usize, now: Instant) -> Self {
        Self {
            processors,
            users: BTreeMap::new(),
            clock: Duration::ZERO,
            running: 0,
            last_grant: now,
            reserved_until: now,
        }
    }

    /// Asks for a turn. [`Self::end`] must follow.
    pub(super) fn ask(&mut self, ticket: &mut Ticket, waker: W) {
        let floor = self.clock.saturating_sub(CREDIT);
        self.users.retain(|name, user| {
            *name == ticket.user || user.running > 0 || !user.waiting.is_empty() || user.served > floor
        });
        let user = self.users.entry(ticket.user.clone()).or_insert_with(|| User {
            served: floor,
            // It exceeds the virtual times of the sessions of a user who was forgotten.
            clock: self.clock,
            waiting: BTreeMap::new(),
            running: 0,
        });
        user.served = user.served.max(floor);
        ticket.served = ticket.served.max(user.clock.saturating_sub(CREDIT));
        user.waiting.insert((ticket.served, ticket.id), waker);
    }

    /// How many sessions of a user have or want a turn.
    pub(super) fn sessions(&self, user: &str) -> usize {
        self.users
            .get(user)
            .map_or(0, |user| user.running + user.waiting.len())
    }

    pub(super) fn is_waiting(&self, ticket: &Ticket) -> bool {
        let user = self.users.get(&ticket.user);
        user.is_some_and(|user| user.waiting.contains_key(&(ticket.served, ticket.id)))
    }

    /// Ends a turn of this length, or the wait for one.
    pub(super) fn end(&mut self, ticket: &mut Ticket, length: Duration) {
        if let Some(user) = self.users.get_mut(&ticket.user)
            && user.waiting.remove(&(ticket.served, ticket.id)).is_none()
        {
            ticket.served += length;
            user.served = (user.served + length).saturating_sub(SLICE);
            user.running -= 1;
            self.running -= 1;
        }
    }

    /// Notes that a client runs short statements.
    pub(super) fn reserve(&mut self, now: Instant) {
        self.reserved_until = self.reserved_until.max(now + RESERVATION);
    }

    /// How many turns run at a time. Once long statements queue, they never leave a processor idle,
    /// and each of the many wake-ups of a commit would wait for an interrupt point. So one
    /// processor is reserved while there are short statements.
    fn limit(&self, now: Instant) -> usize {
        let waiting: usize = self.users.values().map(|user| user.waiting.len()).sum();
        let is_reserved = now < self.reserved_until && self.running + waiting > self.processors;
        (self.processors - usize::from(is_reserved)).max(1)
    }

    /// Begins the next turn, if one is due, and returns whom to wake.
    ///
    /// Turns can last long, in a library or at a lock that a waiting session holds. Extra ones
    /// then keep the queue moving, ever more slowly, so that few threads compete with the runtime.
    pub(super) fn grant(&mut self, now: Instant) -> Option<W> {
        if let Some(extra) = self.running.checked_sub(self.limit(now))
            && now - self.last_grant < SLICE * (4 << extra.min(MAX_DOUBLINGS))
        {
            return None;
        }
        let waiting = self.users.values_mut().filter(|user| !user.waiting.is_empty());
        let user = waiting.min_by_key(|user| user.served)?;
        let ((served, _), waker) = user.waiting.pop_first()?;
        user.clock = user.clock.max(served);
        self.clock = self.clock.max(user.served);
        user.served += SLICE;
        user.running += 1;
        self.running += 1;
        self.last_grant = now;
        Some(waker)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sessions that compute without end, on two processors.
    struct Machine {
        turns: Turns<usize>,
        tickets: Vec<Ticket>,
        now: Instant,
    }

    impl Machine {
        fn with(user: &str, sessions: usize) -> Self {
            let now = Instant::now();
            let mut machine = Self {
                turns: Turns::new(2, now),
                tickets: Vec::new(),
                now,
            };
            machine.add(user, sessions);
            machine
        }

        fn add(&mut self, user: &str, sessions: usize) {
            for id in self.tickets.len()..self.tickets.len() + sessions {
                self.tickets.push(Ticket::new(id as u64, user));
                self.turns.ask(&mut self.tickets[id], id);
            }
        }

        fn grant(&mut self) -> Vec<usize> {
            std::iter::from_fn(|| self.turns.grant(self.now)).collect()
        }

        /// How many turns each session gets in so many slices.
        fn run(&mut self, slices: usize) -> Vec<usize> {
            let mut counts = vec![0; self.tickets.len()];
            for _ in 0..slices {
                for id in self.grant() {
                    counts[id] += 1;
                    self.turns.end(&mut self.tickets[id], SLICE);
                    self.turns.ask(&mut self.tickets[id], id);
                }
                self.now += SLICE;
            }
            counts
        }
    }

    #[test]
    fn more_sessions_or_an_idle_past_get_a_user_no_more() {
        let mut machine = Machine::with("ann", 20);
        assert_eq!(machine.run(1_000), [100; 20]);
        machine.add("bob", 2);
        let counts = machine.run(1_000);
        assert!(
            counts[..20].iter().all(|count| (49..=50).contains(count)),
            "{counts:?}"
        );
        assert!(
            counts[20..].iter().all(|count| (500..=503).contains(count)),
            "{counts:?}"
        );
    }

    #[test]
    fn a_new_statement_passes_the_endless_ones_of_its_user() {
        let mut machine = Machine::with("ann", 300);
        machine.run(2_000);
        machine.add("ann", 1);
        assert_eq!(machine.run(5)[300], 5);
    }

    #[test]
    fn a_queue_leaves_a_processor_to_short_statements_while_there_are_any() {
        let turns = |machine: &mut Machine| machine.run(20).iter().sum::<usize>();
        let mut machine = Machine::with("ann", 2);
        machine.turns.reserve(machine.now);
        assert_eq!(turns(&mut machine), 40);
        machine.add("ann", 6);
        assert_eq!(turns(&mut machine), 20);
        machine.now += RESERVATION;
        assert_eq!(turns(&mut machine), 40);
    }

    #[test]
    fn turns_that_do_not_end_admit_few_others() {
        let mut machine = Machine::with("ann", 300);
        assert_eq!(machine.grant(), [0, 1]);
        machine.turns.end(&mut machine.tickets[2], Duration::ZERO);
        let mut extra = Vec::new();
        for _ in 0..200 {
            machine.now += SLICE;
            extra.extend(machine.grant());
        }
        assert_eq!(extra, [3, 4, 5, 6, 7]);
    }
}
