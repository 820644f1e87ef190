use std::sync::atomic::AtomicUsize;
use std::task::Poll;
use std::thread;

use tokio::sync::{mpsc, oneshot};
use tokio::task::{self, yield_now};
use tokio::time::timeout;

use super::*;

/// Only reached if a wake is lost.
const PATIENCE: Duration = Duration::from_secs(60);

/// Spawns a task that waits for a signal and then does `work`. Returns when it waits.
async fn waiting(work: impl FnOnce() + Send + 'static) -> (oneshot::Sender<()>, JoinHandle<()>) {
    waiting_as(Kind::Other, work).await
}

async fn waiting_as(
    kind: Kind,
    work: impl FnOnce() + Send + 'static,
) -> (oneshot::Sender<()>, JoinHandle<()>) {
    let ((signal, signalled), (waits, is_waiting)) = (oneshot::channel(), oneshot::channel());
    let future = async move {
        waits.send(()).unwrap();
        if signalled.await.is_ok() {
            work();
        }
    };
    let task = tokio::spawn(run_at_home(kind, future.boxed()));
    is_waiting.await.unwrap();
    (signal, task)
}

/// Wakes a chain of tasks. Returns the runtime's task in which each of them ran.
async fn places_of_chain(len: usize) -> Vec<task::Id> {
    let (places, mut noted) = mpsc::unbounded_channel();
    let (mut signal, _end) = oneshot::channel();
    for _ in 0..len {
        let places = places.clone();
        let pass_on = move || {
            places.send(task::id()).unwrap();
            signal.send(()).unwrap();
        };
        signal = waiting(pass_on).await.0;
    }
    drop(places);
    signal.send(()).unwrap();
    let mut all = Vec::new();
    while noted.recv_many(&mut all, len).await > 0 {}
    all
}

#[tokio::test(start_paused = true)]
async fn woken_tasks_run_in_the_place_of_the_first_up_to_a_limit() {
    let places = places_of_chain(MAX_POLLS + 3).await;
    let runs: Vec<_> = places.chunk_by(PartialEq::eq).map(<[_]>::len).collect();
    assert_eq!(runs, [MAX_POLLS + 1, 2]);
}

#[tokio::test]
async fn after_a_long_poll_the_runtime_gets_the_rest() {
    let (place, noted) = oneshot::channel();
    let (signal, second) = waiting(|| place.send(task::id()).unwrap()).await;
    spawn(async {
        signal.send(()).unwrap();
        thread::sleep(MAX_TIME);
    });
    assert_eq!(noted.await, Ok(second.id()));
}

#[tokio::test(start_paused = true)]
async fn a_panic_ends_only_its_own_task() {
    let (signal, panics) = waiting(|| panic!("on purpose")).await;
    spawn(async { signal.send(()).unwrap() }).await.unwrap();
    let panic = panics.await.unwrap_err().into_panic();
    assert_eq!(panic.downcast_ref(), Some(&"on purpose"));
}

#[tokio::test(start_paused = true)]
async fn so_does_a_panic_while_the_future_is_dropped() {
    struct Panics;
    impl Drop for Panics {
        fn drop(&mut self) {
            panic!("on purpose");
        }
    }
    let ((signal, mut signalled), panics) = (oneshot::channel(), Panics);
    let task = spawn(poll_fn(move |cx| {
        let _held = &panics;
        signalled.poll_unpin(cx).map(drop)
    }));
    yield_now().await;
    spawn(async { signal.send(()).unwrap() }).await.unwrap();
    assert!(timeout(PATIENCE, task).await.unwrap().unwrap_err().is_panic());
}

#[tokio::test]
async fn an_abort_drops_the_future_although_its_waker_lives() {
    let held = Arc::new(());
    let (waker, kept) = oneshot::channel();
    let own = held.clone();
    let task = spawn(async move {
        let _own = own;
        waker
            .send(poll_fn(|cx| Poll::Ready(cx.waker().clone())).await)
            .unwrap();
        std::future::pending().await
    });
    let waker = kept.await.unwrap();
    task.abort();
    assert!(task.await.unwrap_err().is_cancelled());
    assert_eq!(Arc::strong_count(&held), 1);
    spawn(async { waker.wake() }).await.unwrap();
}

#[test]
fn a_task_stays_in_its_runtime() {
    let runtime = || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_time().start_paused(true).build().unwrap()
    };
    let (own, other) = (runtime(), runtime());
    let (ran_in, mut noted) = oneshot::channel();
    let (signal, _) = own.block_on(waiting(|| ran_in.send(Handle::current().id()).unwrap()));
    other.block_on(async { spawn(async { signal.send(()).unwrap() }).await.unwrap() });
    assert!(noted.try_recv().is_err());
    assert_eq!(own.block_on(noted), Ok(own.handle().id()));
}

#[tokio::test(start_paused = true)]
async fn a_task_that_keeps_waking_itself_lets_others_run() {
    const SPINS: usize = 1_000 * MAX_POLLS;
    let polls = Arc::new(AtomicUsize::new(0));
    let counted = polls.clone();
    let spins = spawn(poll_fn(move |cx| {
        cx.waker().wake_by_ref();
        match counted.fetch_add(1, Ordering::Relaxed) {
            SPINS => Poll::Ready(()),
            _ => Poll::Pending,
        }
    }));
    let other = tokio::spawn(async move { polls.load(Ordering::Relaxed) });
    assert_eq!(other.await.unwrap(), MAX_POLLS + 1);
    spins.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_yield_lets_tasks_run_that_are_not_carried() {
    let yields = spawn(async {
        let other = tokio::spawn(async {});
        let mut has_yielded = false;
        poll_fn(|cx| match std::mem::replace(&mut has_yielded, true) {
            true => Poll::Ready(()),
            false => {
                yield_to_runtime(cx);
                Poll::Pending
            }
        })
        .await;
        assert!(other.is_finished());
    });
    yields.await.unwrap();
}

/// Tokens travel round a ring of tasks, so that wakes meet polls on other threads.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn no_wake_is_lost_between_threads() {
    const TASKS: usize = 7;
    const TOKENS: usize = 5;
    let (senders, receivers): (Vec<_>, Vec<_>) = (0..TASKS).map(|_| mpsc::channel::<u32>(TOKENS)).unzip();
    let (arrived, mut arrivals) = mpsc::channel(TOKENS);
    for (index, mut tokens) in receivers.into_iter().enumerate() {
        let (next, arrived) = (senders[(index + 1) % TASKS].clone(), arrived.clone());
        let pass_on = async move {
            while let Some(steps) = tokens.recv().await {
                match steps {
                    0 => arrived.send(()).await.unwrap(),
                    _ => next.send(steps - 1).await.unwrap(),
                }
            }
        };
        match index {
            0 => tokio::spawn(pass_on),
            _ => spawn(pass_on),
        };
    }
    for _ in 0..200 {
        for sender in &senders[..TOKENS] {
            sender.send(100).await.unwrap();
        }
        for _ in 0..TOKENS {
            assert_eq!(timeout(PATIENCE, arrivals.recv()).await, Ok(Some(())));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_thread_that_sends_replies_runs_only_their_calls_and_connections() {
    use Kind::{Call, Connection, Other};
    let cases = [
        ([Call, Connection, Call], [true, true, false]),
        ([Call, Other, Connection], [true, false, false]),
        ([Other, Call, Connection], [false, false, false]),
    ];
    for (chain, expected) in cases {
        let (threads, mut noted) = mpsc::unbounded_channel();
        let (mut signal, _end) = oneshot::channel();
        for kind in chain.into_iter().rev() {
            let threads = threads.clone();
            let pass_on = move || {
                threads.send(thread::current().id()).unwrap();
                signal.send(()).unwrap();
            };
            signal = waiting_as(kind, pass_on).await.0;
        }
        let runtime = Handle::current();
        let sender = thread::spawn(move || send_replies(&runtime, || signal.send(()).unwrap()));
        let outside = sender.thread().id();
        sender.join().unwrap();
        for runs_outside in expected {
            assert_eq!(noted.recv().await.unwrap() == outside, runs_outside);
        }
    }
}

#[tokio::test]
async fn a_thread_that_sends_replies_stops_when_its_time_is_up() {
    let (note, noted) = oneshot::channel();
    let note_thread = move || note.send(thread::current().id()).unwrap();
    let (second, _) = waiting_as(Kind::Connection, note_thread).await;
    let slow = move || {
        thread::sleep(2 * MAX_TIME);
        second.send(()).unwrap();
    };
    let (first, _) = waiting_as(Kind::Connection, slow).await;
    let runtime = Handle::current();
    let sender = thread::spawn(move || send_replies(&runtime, || first.send(()).unwrap()));
    sender.join().unwrap();
    assert_eq!(noted.await.unwrap(), thread::current().id());
}
