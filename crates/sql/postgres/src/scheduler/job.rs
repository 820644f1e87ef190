//! What a session or a background task does at its interrupt points.

use std::future::poll_fn;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::task::AtomicWaker;
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::{self, Handler};
use meridian_sql_types::{SqlError, SqlResult};
use parking_lot::Mutex;

use super::turns::{SLICE, Ticket, Turns};
use super::{Scheduler, threads};

/// A poll or a statement is long after so much time, or if it announces so many steps.
const LONG: Duration = Duration::from_millis(1);
const LONG_STEPS: usize = 1 << 20;
/// A statement that has computed for so long may have much memory.
const LARGE: Duration = Duration::from_millis(20);
/// How often a long statement measures memory.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(1);
/// How often it offers its processor to other threads.
const OFFER_INTERVAL: Duration = Duration::from_micros(250);
/// A statement yields after so many turns, for the other futures of its task.
const TURNS_PER_POLL: u32 = 10;
/// How long a waiting statement takes to notice what does not wake it, such as a closed socket.
const MAX_PARK: Duration = Duration::from_millis(160);
/// How long a statement may occupy a worker if no thread is left for it.
const MAX_WITHOUT_THREAD: Duration = Duration::from_millis(20);
/// How often a session reserves a processor at most, and how long after a turn it does not.
const RESERVE_INTERVAL: Duration = Duration::from_millis(100);

/// A session or a background task, which runs one statement at a time.
pub(crate) struct Job {
    scheduler: Arc<Scheduler>,
    pub(super) id: u64,
    pub(super) user: String,
    failure: Mutex<Option<SqlError>>,
    /// Whether there is a failure. It changes under that lock, and saves taking it.
    has_failure: AtomicBool,
    /// Whether `state` may have time or memory of a statement. It changes under that lock.
    has_usage: AtomicBool,
    task: AtomicWaker,
    /// The thread that waits for a turn.
    parked: Mutex<Option<Thread>>,
    /// Only its own task locks this.
    state: Mutex<State>,
}

struct State {
    ticket: Ticket,
    place: Place,
    /// When the poll or the turn began.
    began: Instant,
    /// When it has last offered its processor.
    offered: Instant,
    /// When it has last reserved a processor, or ended a turn.
    claimed: Instant,
    /// How long this poll has taken to reach a check at which it could get no thread.
    first_check: Option<Duration>,
    /// The number of turns in this poll.
    turns: u32,
    /// How long the statement has computed before `began`.
    computed: Duration,
    /// Whether the scheduler counts the statement as long.
    is_long: bool,
    /// The last size of the process since `began`, and its time.
    sample: Option<(u64, Instant)>,
}

/// Where a poll runs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Worker,
    /// On a thread of its own, without a turn, to end a failed statement.
    Thread,
    /// On a thread of its own, with a turn.
    Turn,
}

/// The handler of a job. It ends the last statement when it is dropped.
struct Scheduled {
    job: Arc<Job>,
    causes: Arc<dyn Handler>,
}

impl Handler for Scheduled {
    fn check(&self) -> SqlResult<()> {
        self.causes.check()?;
        self.job.schedule(&*self.causes)
    }

    fn settle(&self) {
        self.job.end_statement();
    }
}

impl Drop for Scheduled {
    fn drop(&mut self) {
        // After a panic, the poll has not ended.
        self.job.end_poll();
        self.job.end_statement();
    }
}

/// The causes of work that is bounded, and ends by itself.
struct NoCauses;

impl Handler for NoCauses {
    fn check(&self) -> SqlResult<()> {
        Ok(())
    }
}

impl Job {
    pub(super) fn new(scheduler: Arc<Scheduler>, id: u64, user: &str) -> Self {
        Self {
            scheduler,
            id,
            user: user.to_owned(),
            failure: Mutex::default(),
            has_failure: AtomicBool::new(false),
            has_usage: AtomicBool::new(false),
            task: AtomicWaker::new(),
            parked: Mutex::default(),
            state: Mutex::new(State {
                ticket: Ticket::new(id, user),
                place: Place::Worker,
                began: Instant::now(),
                offered: Instant::now(),
                claimed: Instant::now(),
                first_check: None,
                turns: 0,
                computed: Duration::ZERO,
                is_long: false,
                sample: None,
            }),
        }
    }

    /// Runs all work of a task. `causes` decides when [`Self::failure`] takes effect.
    pub(crate) async fn run<F: Future + Unpin>(
        self: Arc<Self>,
        causes: Arc<dyn Handler>,
        mut work: F,
    ) -> F::Output {
        let handler = Arc::new(Scheduled {
            job: self.clone(),
            causes,
        });
        poll_fn(|task| {
            self.task.register(task.waker());
            self.begin_poll();
            let polled = interrupt::with_handler(handler.clone(), || work.poll_unpin(task));
            self.end_poll();
            polled
        })
        .await
    }

    /// See [`Scheduler::take_turns`].
    pub(super) fn repeat(self: Arc<Self>, step: &mut dyn FnMut() -> ControlFlow<()>) {
        self.scheduler.threads.fetch_add(1, Relaxed);
        let mut turn = self.next_turn(&mut self.state.lock(), &NoCauses);
        let scheduled = Scheduled {
            job: self,
            causes: Arc::new(NoCauses),
        };
        while turn.is_ok() && step().is_continue() {
            turn = scheduled.check();
        }
    }

    /// Fails the statement, unless it has failed already, and wakes it.
    pub(crate) fn fail(&self, error: SqlError) {
        let mut failure = self.failure.lock();
        if failure.is_none() {
            *failure = Some(error);
            self.has_failure.store(true, SeqCst);
            self.task.wake();
            self.parked.lock().iter().for_each(Thread::unpark);
        }
    }

    pub(crate) fn failure(&self) -> SqlResult<()> {
        if !self.has_failure.load(SeqCst) {
            return Ok(());
        }
        self.failure.lock().clone().map_or(Ok(()), Err)
    }

    pub(crate) fn forget_failure(&self) {
        if self.has_failure.load(SeqCst) {
            let mut failure = self.failure.lock();
            *failure = None;
            self.has_failure.store(false, SeqCst);
        }
    }

    /// Leaves the worker if it may take long to free the memory of a failed statement.
    pub(crate) fn prepare_drop(&self) {
        let state = &mut *self.state.lock();
        if state.place == Place::Worker
            && state.computed >= LARGE
            && threads::can_leave()
            && self.scheduler.take_thread(&self.user)
        {
            self.leave_worker(state);
        }
    }

    /// Forgets the time and the memory of a statement.
    pub(crate) fn end_statement(&self) {
        if !self.has_usage.load(Relaxed) {
            return;
        }
        let state = &mut *self.state.lock();
        self.has_usage.store(false, Relaxed);
        state.computed = Duration::ZERO;
        state.sample = None;
        if std::mem::take(&mut state.is_long) {
            self.scheduler.long_statements.fetch_sub(1, Relaxed);
            self.scheduler.memory.iter().for_each(|memory| memory.end(self));
        }
    }

    /// Notes that the client has its answer. If it needs no turns, it reserves a processor.
    pub(crate) fn answered(&self) {
        let state = &mut *self.state.lock();
        if state.place == Place::Worker && state.began - state.claimed >= RESERVE_INTERVAL {
            state.claimed = state.began;
            self.scheduler.turns.lock().reserve(state.began);
        }
    }

    fn begin_poll(self: &Arc<Self>) {
        let state = &mut *self.state.lock();
        state.began = Instant::now();
        state.first_check = None;
        state.turns = 0;
        // A statement can also pile up memory in polls that are too short for a check.
        if state.computed >= LARGE {
            self.measure(state, state.began);
        }
    }

    fn end_poll(self: &Arc<Self>) {
        let state = &mut *self.state.lock();
        let length = self.stop_computing(state);
        if state.place == Place::Turn {
            state.claimed = state.began;
            self.with_turns(|turns| turns.end(&mut state.ticket, length));
        }
        if std::mem::replace(&mut state.place, Place::Worker) != Place::Worker {
            self.scheduler.threads.fetch_sub(1, Relaxed);
        }
    }

    /// Returns for how long it has computed.
    fn stop_computing(self: &Arc<Self>, state: &mut State) -> Duration {
        let now = Instant::now();
        if state.sample.is_some() {
            self.measure(state, now);
            state.sample = None;
        }
        let length = now - std::mem::replace(&mut state.began, now);
        state.computed += length;
        self.has_usage.store(true, Relaxed);
        length
    }

    fn schedule(self: &Arc<Self>, causes: &dyn Handler) -> SqlResult<()> {
        let state = &mut *self.state.lock();
        let now = Instant::now();
        let length = now - state.began;
        let is_long_poll = length >= LONG || interrupt::unchecked_steps() >= LONG_STEPS;
        if (is_long_poll || state.computed >= LONG)
            && state.sample.is_none_or(|(_, at)| now - at >= SAMPLE_INTERVAL)
        {
            self.measure(state, now);
            causes.check()?;
        }
        // Many statements whose polls are nearly long would fill the queues of the workers.
        let is_crowded =
            state.is_long && self.scheduler.long_statements.load(Relaxed) > self.scheduler.processors;
        match state.place {
            Place::Worker if !threads::can_leave() => {
                // Resuming a deep recursion takes long, and must stay a small part of the work.
                let resumed = *state.first_check.get_or_insert(length);
                if length >= LONG.max(8 * resumed) {
                    interrupt::request_yield();
                }
            }
            Place::Worker if !is_long_poll && !is_crowded => {}
            Place::Worker if self.scheduler.take_thread(&self.user) => {
                if self.leave_worker(state) {
                    return self.next_turn(state, causes);
                }
                interrupt::request_yield();
            }
            Place::Worker => {
                // A busy system may have held the thread up, so it gets the chance to yield first.
                let asked = *state.first_check.get_or_insert(length);
                if length >= asked + MAX_WITHOUT_THREAD {
                    self.fail(no_thread());
                    return causes.check();
                }
                interrupt::request_yield();
            }
            Place::Turn | Place::Thread if length < SLICE => self.offer_processor(state, now),
            Place::Turn | Place::Thread => return self.next_turn(state, causes),
        }
        Ok(())
    }

    /// Lets a worker that has woken up run before the system's time slice ends.
    fn offer_processor(&self, state: &mut State, now: Instant) {
        let are_all_taken = self.scheduler.threads.load(Relaxed) >= self.scheduler.processors;
        if are_all_taken && now - state.offered >= OFFER_INTERVAL {
            thread::yield_now();
            state.offered = Instant::now();
        }
    }

    /// Uses the thread that the scheduler has counted, or gives it back.
    fn leave_worker(&self, state: &mut State) -> bool {
        let has_left = threads::leave();
        if has_left {
            state.place = Place::Thread;
        } else {
            self.scheduler.threads.fetch_sub(1, Relaxed);
        }
        has_left
    }

    /// Ends its turn, if it has one, and blocks until the next.
    fn next_turn(self: &Arc<Self>, state: &mut State, causes: &dyn Handler) -> SqlResult<()> {
        let length = self.stop_computing(state);
        *self.parked.lock() = Some(thread::current());
        self.with_turns(|turns| {
            if state.place == Place::Turn {
                turns.end(&mut state.ticket, length);
            }
            turns.ask(&mut state.ticket, thread::current());
        });
        let waited = self.wait(&state.ticket, causes);
        let has_turn = match &waited {
            Ok(()) => true,
            Err(error) if error.code == state::OUT_OF_MEMORY => false,
            Err(_) => state.computed >= LARGE && self.wait_to_end(&state.ticket),
        };
        *self.parked.lock() = None;
        state.began = Instant::now();
        if has_turn {
            state.place = Place::Turn;
            state.turns += 1;
            if state.turns > TURNS_PER_POLL {
                interrupt::request_yield();
            }
            self.measure(state, state.began);
        } else {
            state.place = Place::Thread;
            self.with_turns(|turns| turns.end(&mut state.ticket, Duration::ZERO));
        }
        waited
    }

    fn wait(&self, ticket: &Ticket, causes: &dyn Handler) -> SqlResult<()> {
        let mut timeout = 4 * SLICE;
        while self.with_turns(|turns| turns.is_waiting(ticket)) {
            causes.check()?;
            thread::park_timeout(timeout);
            timeout = MAX_PARK.min(2 * timeout);
        }
        causes.check()
    }

    /// Waits briefly for a turn in which a failed statement frees its memory, so that many that are
    /// cancelled together do not all compute at once. Returns whether it has one.
    fn wait_to_end(&self, ticket: &Ticket) -> bool {
        let began = Instant::now();
        while self.with_turns(|turns| turns.is_waiting(ticket)) {
            let Some(left) = MAX_PARK.checked_sub(began.elapsed()) else {
                return false;
            };
            thread::park_timeout(left);
        }
        true
    }

    /// Uses the queue, and then begins the turns that are due.
    fn with_turns<T>(&self, work: impl FnOnce(&mut Turns<Thread>) -> T) -> T {
        let mut turns = self.scheduler.turns.lock();
        let result = work(&mut turns);
        let granted: Vec<Thread> = std::iter::from_fn(|| turns.grant(Instant::now())).collect();
        drop(turns);
        granted.iter().for_each(Thread::unpark);
        result
    }

    /// Counts the statement as long, and charges it for the growth since its last sample.
    fn measure(self: &Arc<Self>, state: &mut State, now: Instant) {
        self.has_usage.store(true, Relaxed);
        if !std::mem::replace(&mut state.is_long, true) {
            self.scheduler.long_statements.fetch_add(1, Relaxed);
        }
        if let Some(memory) = &self.scheduler.memory
            && let Some(resident) = memory.resident()
            && let Some((before, _)) = state.sample.replace((resident, now))
            && resident > before
        {
            memory.grow(self, resident - before, resident);
        }
    }
}

fn no_thread() -> SqlError {
    let what = "all threads that this server has for long statements are in use";
    SqlError::new(state::INSUFFICIENT_RESOURCES, what).hint("Run the statement again when others have ended.")
}
