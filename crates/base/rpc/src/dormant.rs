//! Spares a busy task the polls of a future that rarely has anything to do.
//!
//! `select!` polls all of its branches whenever one of them wakes the task. For a cancellation or a
//! closed channel, each such poll takes a lock that other threads share.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;

/// A future that is polled only after it has woken its task. Create it outside of a loop. After
/// its end it may be polled again only if the inner future allows that; an `async` block does not.
pub struct Dormant<'a, T = ()> {
    future: BoxFuture<'a, T>,
    alarm: Arc<Alarm>,
    /// The alarm's waker, to compare without its lock.
    task: Waker,
}

struct Alarm {
    has_rung: AtomicBool,
    /// Stays after a wake, because a poll that is skipped does not register it again.
    task: Mutex<Waker>,
}

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        self.has_rung.store(true, Ordering::Release);
        let task = self.task.lock().clone();
        task.wake();
    }
}

impl<'a, T> Dormant<'a, T> {
    /// Wraps a future, which starts with the first poll.
    pub fn new(future: impl Future<Output = T> + Send + 'a) -> Self {
        let alarm = Alarm {
            has_rung: AtomicBool::new(true),
            task: Mutex::new(Waker::noop().clone()),
        };
        Self {
            future: future.boxed(),
            alarm: Arc::new(alarm),
            task: Waker::noop().clone(),
        }
    }
}

impl<T> Future for Dormant<'_, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        if !self.task.will_wake(cx.waker()) {
            self.task.clone_from(cx.waker());
            self.alarm.task.lock().clone_from(cx.waker());
        }
        if !self.alarm.has_rung.load(Ordering::Acquire) {
            return Poll::Pending;
        }
        // A swap, so that the future sees the cause of a wake that happens meanwhile.
        self.alarm.has_rung.swap(false, Ordering::AcqRel);
        let waker = Waker::from(self.alarm.clone());
        let polled = self.future.poll_unpin(&mut Context::from_waker(&waker));
        if polled.is_ready() {
            // A future that stays ready, as a cancellation does, says so again.
            self.alarm.has_rung.store(true, Ordering::Release);
        }
        polled
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::atomic::AtomicUsize;

    use tokio::sync::mpsc;
    use tokio_util::sync::CancellationToken;

    use super::*;

    #[derive(Default)]
    struct Task(AtomicUsize);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn poll<T>(dormant: &mut Dormant<'_, T>, task: &Arc<Task>) -> Poll<T> {
        dormant.poll_unpin(&mut Context::from_waker(&task.clone().into()))
    }

    #[test]
    fn it_is_polled_once_for_each_wake() {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let (task, polls) = (Arc::<Task>::default(), AtomicUsize::new(0));
        let mut dormant = Dormant::new(poll_fn(|cx| {
            polls.fetch_add(1, Ordering::Relaxed);
            while receiver.poll_recv(cx) == Poll::Ready(Some(())) {}
            Poll::<()>::Pending
        }));
        for round in 1..=3 {
            (0..5).for_each(|_| assert!(poll(&mut dormant, &task).is_pending()));
            sender.send(()).unwrap();
            let counts = [&polls, &task.0].map(|count| count.load(Ordering::Relaxed));
            assert_eq!(counts, [round, round]);
        }
    }

    #[test]
    fn it_wakes_the_task_that_polled_last_and_stays_ready() {
        let token = CancellationToken::new();
        let mut dormant = Dormant::new(token.cancelled());
        let tasks: [Arc<Task>; 2] = Default::default();
        assert!(tasks.iter().all(|task| poll(&mut dormant, task).is_pending()));
        token.cancel();
        assert_eq!(
            tasks.each_ref().map(|task| task.0.load(Ordering::Relaxed)),
            [0, 1]
        );
        assert!(tasks.iter().all(|task| poll(&mut dormant, task).is_ready()));
    }
}
