//! Runs the state machine of [`super::task`] under loom, which tries the interleavings of threads
//! and the stale reads that the memory orderings allow.

use std::cell::RefCell;
use std::future::poll_fn;
use std::ops::DerefMut;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Wake, Waker};

use futures::FutureExt;
use loom::sync::Mutex;
use loom::sync::atomic::{AtomicBool, AtomicU8};
use loom::thread::{self, JoinHandle};

use super::task::{Home, Primitives, Task, WOKEN, Work};

/// A fault that the check must find.
#[derive(Clone, Copy)]
enum Fault {
    RelaxedOrdering,
    WakeDuringPollIgnored,
}

/// What a thread does with the task that it wakes.
#[derive(Clone, Copy)]
enum Thread {
    Outside,
    Carries,
    RunsOutOfTime,
}

loom::thread_local! {
    /// `None` while the thread takes no tasks.
    static QUEUE: RefCell<Option<Vec<Arc<Task<Checked>>>>> = RefCell::new(None);
}

struct Checked {
    flags: AtomicU8,
    home: Mutex<Option<Waker>>,
    work: Mutex<Work>,
    fault: Option<Fault>,
}

impl Checked {
    fn order(&self, order: Ordering) -> Ordering {
        match self.fault {
            Some(Fault::RelaxedOrdering) => Ordering::Relaxed,
            _ => order,
        }
    }
}

impl Primitives for Checked {
    fn load(&self, order: Ordering) -> u8 {
        self.flags.load(self.order(order))
    }

    fn fetch_or(&self, bits: u8, order: Ordering) -> u8 {
        self.flags.fetch_or(bits, self.order(order))
    }

    fn fetch_and(&self, bits: u8, order: Ordering) -> u8 {
        let before = self.flags.fetch_and(bits, self.order(order));
        match self.fault {
            Some(Fault::WakeDuringPollIgnored) => before & !WOKEN,
            _ => before,
        }
    }

    fn compare_exchange(&self, from: u8, to: u8, success: Ordering, failure: Ordering) -> bool {
        let (success, failure) = (self.order(success), self.order(failure));
        self.flags.compare_exchange(from, to, success, failure).is_ok()
    }

    fn lock(&self) -> impl DerefMut<Target = Work> {
        self.work.lock().unwrap()
    }

    fn register_home(&self, waker: &Waker) {
        *self.home.lock().unwrap() = Some(waker.clone());
    }

    fn take_home(&self) -> Option<Waker> {
        self.home.lock().unwrap().take()
    }

    fn queue_on_this_thread(&self, task: &Arc<Task<Self>>) -> bool {
        QUEUE.with(|queue| {
            queue
                .borrow_mut()
                .as_mut()
                .map(|queue| queue.push(task.clone()))
                .is_some()
        })
    }
}

/// Runs `work` as [`super::carry_after`] does, with time for one more poll or for none.
fn run_as(thread: Thread, work: impl FnOnce()) {
    if matches!(thread, Thread::Outside) {
        return work();
    }
    QUEUE.with(|queue| queue.replace(Some(Vec::new())));
    work();
    if matches!(thread, Thread::Carries)
        && let Some(task) = QUEUE.with(|queue| queue.borrow_mut().as_mut().and_then(Vec::pop))
    {
        task.poll();
    }
    for task in QUEUE.with(RefCell::take).unwrap() {
        task.wake_home();
    }
}

/// Whether the runtime has to poll the task's home.
struct Scheduled(AtomicBool);

impl Wake for Scheduled {
    fn wake(self: Arc<Self>) {
        self.0.swap(true, Ordering::AcqRel);
    }
}

/// A task that ends when it has seen a signal from each of some threads, and its runtime.
struct Scene {
    home: Home<Checked>,
    scheduled: Arc<Scheduled>,
    has_ended: bool,
    /// Shared with the future while that exists.
    held: Arc<()>,
    threads: Vec<JoinHandle<()>>,
}

impl Scene {
    fn begin(threads: &[Thread], fault: Option<Fault>) -> Self {
        let signals: Arc<[AtomicBool]> = threads.iter().map(|_| AtomicBool::new(false)).collect();
        let (waker, held) = (Arc::new(OnceLock::<Waker>::new()), Arc::new(()));
        let captured = (signals.clone(), waker.clone(), held.clone());
        let future = poll_fn(move |cx| {
            let (signals, waker, _) = &captured;
            waker.get_or_init(|| cx.waker().clone());
            // Relaxed, so that only the task's own orderings make a signal visible.
            match signals.iter().all(|signal| signal.load(Ordering::Relaxed)) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }
        });
        let home = Home::new(future.boxed(), |flags, work| Checked {
            flags: AtomicU8::new(flags),
            home: Mutex::new(None),
            work: Mutex::new(work),
            fault,
        });
        let mut scene = Self {
            home,
            scheduled: Arc::new(Scheduled(AtomicBool::new(true))),
            has_ended: false,
            held,
            threads: Vec::new(),
        };
        scene.poll_if_scheduled();
        for (index, &kind) in threads.iter().enumerate() {
            let (signals, waker) = (signals.clone(), waker.get().unwrap().clone());
            scene.threads.push(thread::spawn(move || {
                signals[index].store(true, Ordering::Relaxed);
                run_as(kind, || waker.wake());
            }));
        }
        scene
    }

    fn poll_if_scheduled(&mut self) -> bool {
        let polls = !self.has_ended && self.scheduled.0.swap(false, Ordering::AcqRel);
        if polls {
            let waker = Waker::from(self.scheduled.clone());
            let run = |task: &Arc<Task<Checked>>| run_as(Thread::Carries, || task.poll());
            self.has_ended = self.home.poll(&Context::from_waker(&waker), run).is_ready();
        }
        polls
    }
}

/// Whether `holds` is true in every execution.
fn always(holds: impl Fn() -> bool + Send + Sync + 'static) -> bool {
    let violated = Arc::new(OnceLock::new());
    let noted = violated.clone();
    let mut model = loom::model::Builder::new();
    // `LOOM_MAX_PREEMPTIONS` sets another bound.
    model.preemption_bound.get_or_insert(3);
    model.check(move || {
        if !holds() {
            noted.get_or_init(|| ());
        }
    });
    violated.get().is_none()
}

/// The runtime polls once concurrently with the threads, and then for as long as it is woken.
fn always_ends(threads: [Thread; 2], fault: Option<Fault>) -> bool {
    always(move || {
        let mut scene = Scene::begin(&threads, fault);
        scene.poll_if_scheduled();
        scene.threads.drain(..).for_each(|thread| thread.join().unwrap());
        while scene.poll_if_scheduled() {}
        scene.has_ended
    })
}

#[test]
fn no_wake_and_no_end_is_lost() {
    use Thread::{Carries, Outside, RunsOutOfTime};
    for threads in [
        [Outside, Outside],
        [Carries, Outside],
        [Carries, Carries],
        [Carries, RunsOutOfTime],
    ] {
        assert!(always_ends(threads, None));
    }
}

#[test]
fn the_future_is_gone_when_an_abort_has_ended() {
    assert!(always(|| {
        let Scene {
            home, held, threads, ..
        } = Scene::begin(&[Thread::Carries, Thread::Carries], None);
        drop(home);
        let is_gone = Arc::strong_count(&held) == 1;
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        is_gone
    }));
}

#[test]
fn the_check_finds_a_lost_wake_and_a_weak_ordering() {
    for fault in [Fault::WakeDuringPollIgnored, Fault::RelaxedOrdering] {
        assert!(!always_ends([Thread::Carries, Thread::Carries], Some(fault)));
    }
}
