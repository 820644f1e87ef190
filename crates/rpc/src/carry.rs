//! Lets one thread carry a message through the tasks that it wakes, one after another.
//!
//! The runtime wakes a second thread whenever two tasks are ready, a chain of tasks is longer than
//! three, or a task wakes itself, as HTTP/2 does for every message that it sends. Waking a thread
//! costs more than most of these tasks do. So a [`carried`] task that is woken by another one waits
//! for that task's thread instead. What is left after `MAX_TIME` goes to the runtime, which
//! spreads lasting work over all threads as usual.
//!
//! ```text
//! wake ── by a carried task, or a lent thread ──> that thread's queue ── time is up ──┐
//!      └─ by anything else ────────────────────> the task's place in the runtime <────┘
//! ```
//! Caveat: a task that blocks its thread also delays the task that woke it, and those in the queue.
//! Do not carry a task that waits for a disk as a rule, or ever for a network.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use tokio::runtime::{Handle, Id};
use tokio::task::{JoinHandle, coop};
use tokio::time::Instant;

/// After this time a thread begins no further carried task.
const MAX_TIME: Duration = Duration::from_micros(200);
/// The same in polls, for clocks that stand still while tasks run.
const MAX_POLLS: usize = 32;

/// The task must be polled again. Unless it is being polled, a queue or the runtime has it.
const WOKEN: u8 = 1;
/// A thread polls the task. Stays set after its end, so that it is never scheduled again.
const POLLING: u8 = 2;
/// Its result is there.
const ENDED: u8 = 4;

thread_local! {
    static CARRIER: RefCell<Carrier> = RefCell::default();
}

/// The tasks that wait for this thread.
#[derive(Default)]
struct Carrier {
    /// The runtime whose tasks the thread takes at present.
    runtime: Option<Id>,
    queue: VecDeque<Arc<Task>>,
}

struct Task {
    flags: AtomicU8,
    runtime: Id,
    /// Wakes the task's place in the runtime.
    home: AtomicWaker,
    work: Mutex<Work>,
}

enum Work {
    Running(BoxFuture<'static, ()>),
    Ended(std::thread::Result<()>),
    Dropped,
}

/// Spawns a [`carried`] task.
pub fn spawn(future: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(carried(future))
}

/// Makes a future one that other tasks' threads may poll. The result must be spawned as a task of
/// its own, which ends and panics as the future alone would. After an abort, the future may still
/// be polled until that task has ended.
pub fn carried(future: impl Future<Output = ()> + Send + 'static) -> BoxFuture<'static, ()> {
    run_at_home(future.boxed()).boxed()
}

/// Runs `work` on a thread outside the runtime, and then the [`carried`] tasks that it has woken.
/// None of them runs before `work` has returned, so it may wake them while it holds a lock.
pub fn lend_thread<R>(runtime: &Handle, work: impl FnOnce() -> R) -> R {
    // Unlike `enter`, this gives a budget: a task whose input is always ready has to yield.
    runtime.block_on(async { carry_after(runtime.id(), work) })
}

/// Wakes the current task through the runtime, which also gets this thread's queue. A task that the
/// runtime itself polls thus goes behind all that are ready. One that another task carries runs
/// again next: putting it behind the others made nothing faster. The caller must return
/// [`Poll::Pending`].
pub(crate) fn yield_to_runtime(cx: &Context<'_>) {
    stop_carrying();
    cx.waker().wake_by_ref();
}

async fn run_at_home(future: BoxFuture<'static, ()>) {
    let home = Home(Arc::new(Task {
        flags: AtomicU8::new(WOKEN),
        runtime: Handle::current().id(),
        home: AtomicWaker::new(),
        work: Mutex::new(Work::Running(future)),
    }));
    let task = &home.0;
    poll_fn(|cx| {
        task.home.register(cx.waker());
        carry_after(task.runtime, || task.poll());
        match task.flags.load(Ordering::Acquire) & ENDED {
            0 => Poll::Pending,
            _ => Poll::Ready(()),
        }
    })
    .await;
    if let Work::Ended(Err(panic)) = task.take_work() {
        resume_unwind(panic);
    }
}

/// Drops the future together with its task in the runtime. Wakers may outlive both.
struct Home(Arc<Task>);

impl Drop for Home {
    fn drop(&mut self) {
        // Waits if another thread polls it, so that the future is gone when an abort has ended.
        drop(self.0.take_work());
        self.0.home.take();
    }
}

/// Runs `work`, and then polls the tasks that are woken meanwhile.
fn carry_after<R>(runtime: Id, work: impl FnOnce() -> R) -> R {
    let began = Instant::now();
    let carrying = Carrying::begin(runtime);
    let result = work();
    for _ in 0..MAX_POLLS {
        match carrying.next_if(|| began.elapsed() < MAX_TIME && coop::has_budget_remaining()) {
            Some(next) => next.poll(),
            None => break,
        }
    }
    result
}

/// The time in which this thread takes tasks. No task stays in its queue afterwards.
struct Carrying;

impl Carrying {
    fn begin(runtime: Id) -> Self {
        CARRIER.with_borrow_mut(|carrier| carrier.runtime = Some(runtime));
        Self
    }

    fn next_if(&self, goes_on: impl FnOnce() -> bool) -> Option<Arc<Task>> {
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
fn stop_carrying() {
    CARRIER.with_borrow_mut(|carrier| carrier.runtime = None);
    while let Some(task) = CARRIER.with_borrow_mut(|carrier| carrier.queue.pop_front()) {
        task.home.wake();
    }
}

impl Task {
    fn lock(&self) -> MutexGuard<'_, Work> {
        self.work.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take_work(&self) -> Work {
        std::mem::replace(&mut *self.lock(), Work::Dropped)
    }

    /// Polls the future if it was woken and no other thread polls it.
    fn poll(self: &Arc<Self>) {
        let claim = self
            .flags
            .compare_exchange(WOKEN, POLLING, Ordering::AcqRel, Ordering::Acquire);
        if claim.is_err() {
            return;
        }
        let mut work = self.lock();
        let Work::Running(mut future) = std::mem::replace(&mut *work, Work::Dropped) else {
            return;
        };
        let waker = Waker::from(self.clone());
        // A panic belongs to this task, not to the one whose thread carries it. That includes one
        // while the future is dropped.
        let polled = catch_unwind(AssertUnwindSafe(move || {
            let polled = future.poll_unpin(&mut Context::from_waker(&waker));
            polled.is_pending().then_some(future)
        }));
        if let Ok(Some(future)) = polled {
            *work = Work::Running(future);
            drop(work);
            if self.flags.fetch_and(!POLLING, Ordering::AcqRel) & WOKEN != 0 {
                self.schedule();
            }
            return;
        }
        *work = Work::Ended(polled.map(drop));
        drop(work);
        self.flags.fetch_or(ENDED, Ordering::AcqRel);
        self.home.wake();
    }

    fn schedule(self: &Arc<Self>) {
        // A thread that is ending has no carrier any more, and may still wake tasks.
        let is_queued = CARRIER.try_with(|carrier| {
            let mut carrier = carrier.borrow_mut();
            let takes_it = carrier.runtime == Some(self.runtime);
            if takes_it {
                carrier.queue.push_back(self.clone());
            }
            takes_it
        });
        if is_queued != Ok(true) {
            self.home.wake();
        }
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.flags.fetch_or(WOKEN, Ordering::AcqRel) == 0 {
            self.schedule();
        }
    }
}

/// Runs the tasks of HTTP/2 connections.
#[derive(Clone, Copy)]
pub(crate) struct Executor;

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, future: F) {
        spawn(future);
    }
}

#[cfg(test)]
mod tests;
