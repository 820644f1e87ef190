//! A timer that wakes tasks to within a tenth of a millisecond.
//!
//! The runtime's timers have a resolution of a millisecond and round up. For a commit that crosses
//! two links this would add 2 ms that no real link costs.

use std::collections::BTreeMap;
use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

/// A thread that wakes tasks. Clones share it; it ends with the last of them.
#[derive(Clone)]
pub struct Timer {
    thread: Arc<Thread>,
}

impl Timer {
    /// Starts the thread. Tasks that are due within `slack` of each other may be woken together, up
    /// to `slack` late, which saves many wake-ups of the thread.
    pub fn start(slack: Duration) -> std::io::Result<Self> {
        let shared = Arc::new(Shared {
            state: Mutex::default(),
            earlier: Condvar::new(),
            slack,
        });
        let of_thread = shared.clone();
        thread::Builder::new()
            .name("timer".to_owned())
            .spawn(move || of_thread.keep_time())?;
        Ok(Self {
            thread: Arc::new(Thread(shared)),
        })
    }

    /// Waits until `due`.
    pub async fn at(&self, due: Instant) {
        if due <= Instant::now() {
            return;
        }
        let (wake, woken) = oneshot::channel();
        self.thread.0.wait_for(due, wake);
        // The thread lives as long as this clone, so it always answers.
        let _ = woken.await;
    }
}

/// Ends the thread when the last clone is gone.
struct Thread(Arc<Shared>);

impl Drop for Thread {
    fn drop(&mut self) {
        self.0.state.lock().is_over = true;
        self.0.earlier.notify_one();
    }
}

struct Shared {
    state: Mutex<TimerState>,
    /// Wakes the thread early, when a task is due before the time it sleeps until.
    earlier: Condvar,
    slack: Duration,
}

/// Programs may use a [`Timer`] inside `catch_unwind`. No panic leaves its state half changed.
impl RefUnwindSafe for Shared {}

#[derive(Default)]
struct TimerState {
    /// The tasks to wake, by their time and then by their arrival.
    waiting: BTreeMap<(Instant, u64), oneshot::Sender<()>>,
    arrivals: u64,
    /// When the thread will wake up; `None` if no task waits.
    sleeps_until: Option<Instant>,
    is_over: bool,
}

impl Shared {
    /// Adds a task. Wakes the thread only if it would otherwise wake up too late.
    fn wait_for(&self, due: Instant, wake: oneshot::Sender<()>) {
        let mut state = self.state.lock();
        let in_time = due + self.slack;
        let is_earlier = state.sleeps_until.is_none_or(|until| in_time < until);
        if is_earlier {
            state.sleeps_until = Some(due);
        }
        state.arrivals += 1;
        let key = (due, state.arrivals);
        state.waiting.insert(key, wake);
        drop(state);
        if is_earlier {
            self.earlier.notify_one();
        }
    }

    fn keep_time(&self) {
        let mut rests_until = Instant::now();
        while let Some(due) = self.next(rests_until) {
            rests_until = Instant::now() + self.slack;
            for next in due {
                // An error means that the task stopped waiting.
                let _ = next.send(());
            }
        }
    }

    /// Sleeps until a task is due and `rests_until` has passed; returns all tasks that are due by
    /// then. `None` when the timer is dropped.
    fn next(&self, rests_until: Instant) -> Option<Vec<oneshot::Sender<()>>> {
        let mut state = self.state.lock();
        loop {
            if state.is_over {
                return None;
            }
            let now = Instant::now();
            let until = state.waiting.keys().next().map(|&(due, _)| due.max(rests_until));
            state.sleeps_until = until;
            match until {
                Some(until) if until <= now => break,
                Some(until) => _ = self.earlier.wait_until(&mut state, until),
                None => self.earlier.wait(&mut state),
            }
        }
        let (now, mut due) = (Instant::now(), Vec::new());
        while let Some(next) = state.waiting.first_entry().filter(|next| next.key().0 <= now) {
            due.push(next.remove());
        }
        Some(due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn tasks_are_never_woken_early_and_wait_for_no_later_one() {
        let timer = Timer::start(Duration::from_micros(50)).unwrap();
        let began = Instant::now();
        let after = |ms| {
            let timer = timer.clone();
            tokio::spawn(async move {
                let due = began + Duration::from_millis(ms);
                timer.at(due).await;
                assert!(Instant::now() >= due);
                ms
            })
        };
        let (late, early, past) = (after(3_600_000), after(15), after(0));
        assert_eq!((past.await.unwrap(), early.await.unwrap()), (0, 15));
        assert!(!late.is_finished());
    }
}
