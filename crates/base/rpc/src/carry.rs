//! Lets one thread carry a message through the tasks that it wakes, one after another.
//!
//! The runtime wakes a second thread whenever two tasks are ready, a chain of tasks is longer than
//! three, or a task wakes itself, as HTTP/2 does for every message that it sends. Waking a thread
//! costs more than most of these tasks do. So a [`carried`] task that is woken by another one waits
//! for that task's thread instead. What is left after `MAX_TIME` goes to the runtime, which
//! spreads lasting work over all threads as usual.
//!
//! ```text
//! wake ── by a carried task ────────────────────> that thread's queue ── time is up ──┐
//!      └─ by anything else ────────────────────> the task's place in the runtime <────┘
//! ```
//! Caveat: a task that blocks its thread also delays the task that woke it, and those in the queue.
//! Do not carry a task that waits for a disk as a rule, or ever for a network.

mod task;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::ops::DerefMut;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Waker};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::runtime::{Handle, Id};
use tokio::task::{JoinHandle, coop};
use tokio::time::Instant;

use task::{Home, Primitives, Task, Work};

/// After this time a thread begins no further carried task. Ten times as much gains nothing.
const MAX_TIME: Duration = Duration::from_micros(200);
/// The same in polls, for clocks that stand still while tasks run.
const MAX_POLLS: usize = 32;
/// The limit on tasks that [`send_replies`] looks at.
const MAX_REPLY_POLLS: usize = 12;

thread_local! {
    static CARRIER: RefCell<Carrier> = RefCell::default();
}

/// The tasks that wait for this thread.
#[derive(Default)]
struct Carrier {
    /// The runtime whose tasks the thread takes at present.
    runtime: Option<Id>,
    queue: VecDeque<Arc<Task<Native>>>,
}

/// What a task does, which decides whether [`send_replies`] may poll it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Reads and writes the frames of an accepted connection. It never blocks.
    Connection,
    /// HTTP/2 has spawned it, as for the handler and the replies of one call.
    Call,
    Other,
}

/// The primitives of a task that runs on the threads of a runtime.
struct Native {
    kind: Kind,
    flags: AtomicU8,
    runtime: Id,
    home: AtomicWaker,
    work: Mutex<Work>,
}

/// Spawns a [`carried`] task.
pub fn spawn(future: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(carried(future))
}

/// Makes a future one that other tasks' threads may poll. The result must be spawned as a task of
/// its own, which ends and panics as the future alone would. After an abort, the future may still
/// be polled until that task has ended.
pub fn carried(future: impl Future<Output = ()> + Send + 'static) -> BoxFuture<'static, ()> {
    run_at_home(Kind::Other, future.boxed()).boxed()
}

/// [`carried`] for the task of an accepted connection.
pub(crate) fn connection(future: impl Future<Output = ()> + Send + 'static) -> BoxFuture<'static, ()> {
    run_at_home(Kind::Connection, future.boxed()).boxed()
}

/// Runs `answer` on a thread outside the runtime, and writes the replies that it has queued to
/// their sockets. The runtime would wake two threads for that.
///
/// Only connections are polled here, and the calls that `answer` itself has woken, whose handlers
/// must not block. All other tasks go to the runtime. No carried task is woken there or polled
/// before `answer` has returned, so it may hold a lock that they need.
pub fn send_replies<R>(runtime: &Handle, answer: impl FnOnce() -> R) -> R {
    // Unlike `enter`, this gives a budget: a connection whose input is always ready has to yield.
    runtime.block_on(async {
        let carrying = Carrying::begin(runtime.id());
        let result = answer();
        let answered: Vec<_> = CARRIER.with_borrow(|carrier| {
            let calls = carrier.queue.iter().filter(|task| task.0.kind == Kind::Call);
            calls.cloned().collect()
        });
        let began = Instant::now();
        for _ in 0..MAX_REPLY_POLLS {
            let Some(next) = carrying.next(began) else {
                break;
            };
            if next.0.kind == Kind::Connection || answered.iter().any(|call| Arc::ptr_eq(call, &next)) {
                next.poll();
            } else {
                next.wake_home();
            }
        }
        result
    })
}

/// Wakes the current task through the runtime, which also gets this thread's queue. A task that the
/// runtime itself polls thus goes behind all that are ready. One that another task carries runs
/// again next. The caller must return `Poll::Pending`.
pub(crate) fn yield_to_runtime(cx: &Context<'_>) {
    stop_carrying();
    cx.waker().wake_by_ref();
}

async fn run_at_home(kind: Kind, future: BoxFuture<'static, ()>) {
    let runtime = Handle::current().id();
    let home = Home::new(future, |flags, work| Native {
        kind,
        flags: AtomicU8::new(flags),
        runtime,
        home: AtomicWaker::new(),
        work: Mutex::new(work),
    });
    poll_fn(|cx| home.poll(cx, |task| carry_after(runtime, || task.poll()))).await;
}

/// Runs `work`, and then polls the tasks that are woken meanwhile.
fn carry_after(runtime: Id, work: impl FnOnce()) {
    let began = Instant::now();
    let carrying = Carrying::begin(runtime);
    work();
    for _ in 0..MAX_POLLS {
        match carrying.next(began) {
            Some(next) => next.poll(),
            None => break,
        }
    }
}

/// The time in which this thread takes tasks. No task stays in its queue afterwards.
struct Carrying;

impl Carrying {
    fn begin(runtime: Id) -> Self {
        CARRIER.with_borrow_mut(|carrier| carrier.runtime = Some(runtime));
        Self
    }

    /// The next task of the queue, while time and budget are left.
    fn next(&self, began: Instant) -> Option<Arc<Task<Native>>> {
        let goes_on = || began.elapsed() < MAX_TIME && coop::has_budget_remaining();
        CARRIER.with_borrow_mut(|Carrier { queue, .. }| match !queue.is_empty() && goes_on() {
            true => queue.pop_front(),
            false => None,
        })
    }
}

impl Drop for Carrying {
    fn drop(&mut self) {
        stop_carrying();
    }
}

/// Gives the tasks of this thread's queue to the runtime, and takes no more.
pub(crate) fn stop_carrying() {
    CARRIER.with_borrow_mut(|carrier| carrier.runtime = None);
    while let Some(task) = CARRIER.with_borrow_mut(|carrier| carrier.queue.pop_front()) {
        task.wake_home();
    }
}

impl Primitives for Native {
    fn load(&self, order: Ordering) -> u8 {
        self.flags.load(order)
    }

    fn fetch_or(&self, bits: u8, order: Ordering) -> u8 {
        self.flags.fetch_or(bits, order)
    }

    fn fetch_and(&self, bits: u8, order: Ordering) -> u8 {
        self.flags.fetch_and(bits, order)
    }

    fn compare_exchange(&self, from: u8, to: u8, success: Ordering, failure: Ordering) -> bool {
        self.flags.compare_exchange(from, to, success, failure).is_ok()
    }

    fn lock(&self) -> impl DerefMut<Target = Work> {
        self.work.lock()
    }

    fn register_home(&self, waker: &Waker) {
        self.home.register(waker);
    }

    fn take_home(&self) -> Option<Waker> {
        self.home.take()
    }

    fn queue_on_this_thread(&self, task: &Arc<Task<Self>>) -> bool {
        // A thread that is ending has no carrier any more, and may still wake tasks.
        let is_queued = CARRIER.try_with(|carrier| {
            let mut carrier = carrier.borrow_mut();
            let takes_it = carrier.runtime == Some(self.runtime);
            if takes_it {
                carrier.queue.push_back(task.clone());
            }
            takes_it
        });
        is_queued == Ok(true)
    }
}

/// Runs the tasks of HTTP/2 connections.
#[derive(Clone, Copy)]
pub(crate) struct Executor;

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, future: F) {
        tokio::spawn(run_at_home(Kind::Call, future.boxed()).boxed());
    }
}

#[cfg(test)]
mod interleavings;
#[cfg(test)]
mod tests;
