//! The state machine of a carried task: which thread polls it, and who hears of a wake.
//!
//! Invariants: every wake is followed by a poll that sees what was written before the wake; the
//! task's home in the runtime hears of its end; the future is gone when its home is.

use std::ops::DerefMut;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Wake, Waker};

use futures::FutureExt;
use futures::future::BoxFuture;

/// The task must be polled again. Unless it is being polled, a queue or the runtime has it.
pub(super) const WOKEN: u8 = 1;
/// A thread polls the task. Stays set after its end, so that it is never scheduled again.
const POLLING: u8 = 2;
/// Its result is there.
const ENDED: u8 = 4;

/// What threads share of a task: atomic flags, a mutex with its [`Work`], and the waker of its
/// home. Tests supply those of a model checker.
pub(super) trait Primitives: Send + Sync + Sized + 'static {
    fn load(&self, order: Ordering) -> u8;
    fn fetch_or(&self, bits: u8, order: Ordering) -> u8;
    fn fetch_and(&self, bits: u8, order: Ordering) -> u8;
    fn compare_exchange(&self, from: u8, to: u8, success: Ordering, failure: Ordering) -> bool;
    fn lock(&self) -> impl DerefMut<Target = Work>;
    fn register_home(&self, waker: &Waker);
    fn take_home(&self) -> Option<Waker>;
    /// Whether the calling thread takes the task. It must then poll it or wake its home.
    fn queue_on_this_thread(&self, task: &Arc<Task<Self>>) -> bool;
}

pub(super) enum Work {
    Running(BoxFuture<'static, ()>),
    Ended(std::thread::Result<()>),
    Dropped,
}

pub(super) struct Task<P>(pub(super) P);

impl<P: Primitives> Task<P> {
    /// Polls the future if it was woken and no other thread polls it.
    pub(super) fn poll(self: &Arc<Self>) {
        let shared = &self.0;
        if !shared.compare_exchange(WOKEN, POLLING, Ordering::AcqRel, Ordering::Acquire) {
            return;
        }
        let mut work = shared.lock();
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
            if shared.fetch_and(!POLLING, Ordering::AcqRel) & WOKEN != 0 {
                self.schedule();
            }
            return;
        }
        *work = Work::Ended(polled.map(drop));
        drop(work);
        shared.fetch_or(ENDED, Ordering::AcqRel);
        self.wake_home();
    }

    /// Has the runtime poll the task.
    pub(super) fn wake_home(&self) {
        if let Some(home) = self.0.take_home() {
            home.wake();
        }
    }

    fn schedule(self: &Arc<Self>) {
        if !self.0.queue_on_this_thread(self) {
            self.wake_home();
        }
    }

    fn take_work(&self) -> Work {
        std::mem::replace(&mut *self.0.lock(), Work::Dropped)
    }
}

impl<P: Primitives> Wake for Task<P> {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.0.fetch_or(WOKEN, Ordering::AcqRel) == 0 {
            self.schedule();
        }
    }
}

/// The task's place in the runtime. The future is dropped with it; wakers may outlive both.
pub(super) struct Home<P: Primitives>(Arc<Task<P>>);

impl<P: Primitives> Home<P> {
    /// A task that waits for its first poll. `primitives` gets the first flags and work.
    pub(super) fn new(future: BoxFuture<'static, ()>, primitives: impl FnOnce(u8, Work) -> P) -> Self {
        Self(Arc::new(Task(primitives(WOKEN, Work::Running(future)))))
    }

    /// Ends or panics as the future has, on whichever thread. `run` must call [`Task::poll`].
    pub(super) fn poll(&self, cx: &Context<'_>, run: impl FnOnce(&Arc<Task<P>>)) -> Poll<()> {
        let task = &self.0;
        task.0.register_home(cx.waker());
        run(task);
        if task.0.load(Ordering::Acquire) & ENDED == 0 {
            return Poll::Pending;
        }
        if let Work::Ended(Err(panic)) = task.take_work() {
            resume_unwind(panic);
        }
        Poll::Ready(())
    }
}

impl<P: Primitives> Drop for Home<P> {
    fn drop(&mut self) {
        let task = &self.0;
        // Waits if another thread polls it, so that the future is gone when an abort has ended.
        drop(task.take_work());
        task.0.take_home();
    }
}
