use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::FutureExt;
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

use super::*;

const PATIENCE: Duration = Duration::from_millis(500);

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn far() -> Instant {
    Instant::now() + Duration::from_secs(3_600)
}

fn held(slot: Option<Result<Slot, NoSlot>>) -> Slot {
    slot.expect("it does not wait").expect("it is not refused")
}

fn refused(slot: Option<Result<Slot, NoSlot>>) -> Option<NoSlot> {
    slot.and_then(Result::err)
}

/// All slots are free and no operation waits.
fn assert_idle(slots: &Slots, count: usize) {
    let queue = slots.queue.lock();
    assert_eq!(
        (queue.free, queue.beginning.len(), queue.continuing.len()),
        (count, 0, 0),
        "free slots, and waiting operations"
    );
}

/// What happened to one operation.
#[derive(Clone, Copy, Debug)]
struct Operation {
    arrived: Duration,
    purpose: Purpose,
    waited: Duration,
    refused: Option<NoSlot>,
    /// How many operations were served before it.
    turn: usize,
}

/// Runs operations that arrive at these times. Each keeps its slot for `work`. Returns them in the
/// order of arrival.
async fn load(slots: &Arc<Slots>, arrivals: &[(Duration, Purpose)], work: Duration) -> Vec<Operation> {
    let (begin, served) = (Instant::now(), AtomicUsize::new(0));
    let served = &served;
    join_all(arrivals.iter().map(|(arrived, purpose)| async move {
        sleep_until(begin + *arrived).await;
        let slot = slots.take(*purpose, far()).await;
        let operation = Operation {
            arrived: *arrived,
            purpose: *purpose,
            waited: Instant::now() - begin - *arrived,
            refused: slot.as_ref().err().copied(),
            turn: served.fetch_add(usize::from(slot.is_ok()), Ordering::Relaxed),
        };
        if slot.is_ok() {
            sleep(work).await;
        }
        operation
    }))
    .await
}

fn every(gap: Duration, count: u32) -> Vec<(Duration, Purpose)> {
    (0..count).map(|number| (gap * number, Purpose::Begin)).collect()
}

#[tokio::test(start_paused = true)]
async fn a_burst_is_served_in_order_and_none_is_refused() {
    let slots = Slots::new(2, PATIENCE);
    // The last one waits for 240 ms.
    let mut burst = every(Duration::ZERO, 50);
    burst
        .iter_mut()
        .step_by(3)
        .for_each(|arrival| arrival.1 = Purpose::Continue);
    let operations = load(&slots, &burst, ms(10)).await;
    let turns: Vec<usize> = operations.iter().map(|operation| operation.turn).collect();
    assert_eq!(turns, (0..50).collect::<Vec<_>>());
    assert!(operations.iter().all(|operation| operation.refused.is_none()));
    assert_idle(&slots, 2);
}

/// A load that the server can just serve: the queue is never empty, but no operation waits long.
#[tokio::test(start_paused = true)]
async fn a_queue_with_short_waits_stays_in_order() {
    let slots = Slots::new(1, PATIENCE);
    let mut arrivals = every(Duration::ZERO, 10);
    arrivals.extend(every(ms(10), 2_000));
    let operations = load(&slots, &arrivals, ms(10)).await;
    assert!(operations.iter().all(|operation| operation.refused.is_none()));
    let longest = operations.iter().map(|operation| operation.waited).max();
    assert!(longest < Some(ms(150)), "{longest:?}");
}

#[tokio::test(start_paused = true)]
async fn under_overload_the_newest_are_served_and_the_oldest_refused_after_the_patience() {
    let slots = Slots::new(1, PATIENCE);
    // Twice as many as can be served, for three seconds.
    let operations = load(&slots, &every(ms(5), 600), ms(10)).await;
    let (served, refused): (Vec<&Operation>, Vec<&Operation>) = operations
        .iter()
        .partition(|operation| operation.refused.is_none());
    assert!((300..360).contains(&served.len()), "{} served", served.len());
    for operation in &refused {
        assert_eq!(operation.refused, Some(NoSlot::Overloaded));
        assert!(
            (PATIENCE..PATIENCE + ms(20)).contains(&operation.waited),
            "{operation:?}"
        );
    }
    // In order at first.
    let first = served.iter().take_while(|operation| operation.turn < 24);
    assert!(first.is_sorted_by_key(|operation| operation.turn));
    // After that most of the served operations have hardly waited, and the slot is never idle.
    let late: Vec<_> = served
        .iter()
        .filter(|operation| operation.arrived > ms(600) && operation.arrived < ms(2_900))
        .collect();
    let soon = late.iter().filter(|operation| operation.waited <= ms(20)).count();
    assert!(
        soon * 10 >= late.len() * 9,
        "{soon} of {} waited up to 20 ms",
        late.len()
    );
    assert!(late.len() > 200, "{}", late.len());
    assert_idle(&slots, 1);
}

#[tokio::test(start_paused = true)]
async fn under_overload_open_transactions_go_first_and_are_never_refused() {
    let slots = Slots::new(1, PATIENCE);
    let mut arrivals = every(ms(5), 400);
    arrivals
        .iter_mut()
        .skip(100)
        .step_by(5)
        .for_each(|arrival| arrival.1 = Purpose::Continue);
    let operations = load(&slots, &arrivals, ms(10)).await;
    let continuing: Vec<_> = operations
        .iter()
        .filter(|operation| operation.purpose == Purpose::Continue)
        .collect();
    assert_eq!(continuing.len(), 60);
    for operation in continuing {
        assert!(
            operation.refused.is_none() && operation.waited <= ms(10),
            "{operation:?}"
        );
    }
    assert!(operations.iter().any(|operation| operation.refused.is_some()));
    assert_idle(&slots, 1);
}

#[tokio::test(start_paused = true)]
async fn the_backlog_of_an_overload_is_gone_within_the_patience() {
    let slots = Slots::new(1, PATIENCE);
    let mut arrivals = every(ms(1), 2_000);
    arrivals.extend((0..100).map(|number| (ms(2_000 + number * 20), Purpose::Begin)));
    let operations = load(&slots, &arrivals, ms(10)).await;
    let after = operations
        .iter()
        .filter(|operation| operation.arrived >= ms(2_000));
    let slow = after.filter(|operation| operation.waited > ms(20)).count();
    assert!(slow <= 1, "{slow} operations waited after the overload");
}

/// A server that answers nothing for seconds is not overloaded.
#[tokio::test(start_paused = true)]
async fn no_operation_is_refused_while_the_server_is_silent() {
    let slots = Slots::new(1, PATIENCE);
    let silent = held(slots.take(Purpose::Begin, far()).now_or_never());
    let burst = every(ms(1), 10);
    let (operations, ()) = tokio::join!(load(&slots, &burst, ms(10)), async {
        sleep(Duration::from_secs(5)).await;
        drop(silent);
    });
    let turns: Vec<usize> = operations.iter().map(|operation| operation.turn).collect();
    assert_eq!(turns, (0..10).collect::<Vec<_>>());
    assert!(operations.iter().all(|operation| operation.refused.is_none()));
    assert_idle(&slots, 1);
}

#[tokio::test(start_paused = true)]
async fn an_operation_waits_no_longer_than_its_deadline() {
    let slots = Slots::new(1, PATIENCE);
    let _held = held(slots.take(Purpose::Continue, far()).now_or_never());
    for purpose in [Purpose::Begin, Purpose::Continue] {
        let began = Instant::now();
        let slot = slots.take(purpose, began + ms(70)).await;
        assert_eq!(slot.err(), Some(NoSlot::Deadline));
        assert!(began.elapsed() < ms(75));
    }
    let queue = slots.queue.lock();
    assert_eq!((queue.beginning.len(), queue.continuing.len()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn an_operation_that_is_dropped_leaves_the_queue_and_returns_its_slot() {
    let slots = Slots::new(1, PATIENCE);
    let first = held(slots.take(Purpose::Begin, far()).now_or_never());
    let take = || Box::pin(slots.take(Purpose::Begin, far()));
    let (mut second, mut third, mut fourth) = (take(), take(), take());
    for waiting in [&mut second, &mut third, &mut fourth] {
        assert!(waiting.as_mut().now_or_never().is_none());
    }
    // It is waiting.
    drop(third);
    // `second` was given the slot and has not received it yet.
    drop(first);
    assert!(
        fourth.as_mut().now_or_never().is_none(),
        "the slot went to `second`"
    );
    drop(second);
    let slot = held(fourth.as_mut().now_or_never());
    // It never began to wait.
    drop(take());
    assert_eq!(slots.queue.lock().free, 0);
    drop(slot);
    assert_idle(&slots, 1);
}

/// The waiter was taken out of the queue, and its caller left before it was given the slot.
#[tokio::test(start_paused = true)]
async fn a_slot_for_a_waiter_that_has_gone_comes_back() {
    let slots = Slots::new(0, PATIENCE);
    let (sender, gone) = oneshot::channel();
    drop(gone);
    let waiter = Waiter {
        since: Duration::ZERO,
        sender,
    };
    waiter.answer(Ok(Slot(slots.clone())));
    assert_idle(&slots, 1);
}

#[tokio::test(start_paused = true)]
async fn the_queue_is_bounded() {
    let slots = Slots::new(1, PATIENCE);
    let first = held(slots.take(Purpose::Begin, far()).now_or_never());
    let take = |purpose| Box::pin(slots.take(purpose, far()));
    let waits = |purpose| {
        let mut waiting = take(purpose);
        assert!(waiting.as_mut().now_or_never().is_none());
        waiting
    };
    let mut waiting: VecDeque<_> = (0..MAX_WAITING).map(|_| waits(Purpose::Begin)).collect();
    let mut oldest = || waiting.pop_front().and_then(FutureExt::now_or_never);
    // All waiters can still be served, so a new transaction is refused. An open transaction takes
    // the place of the oldest waiter.
    assert_eq!(
        refused(take(Purpose::Begin).now_or_never()),
        Some(NoSlot::QueueFull)
    );
    let _goes_on = waits(Purpose::Continue);
    assert_eq!(refused(oldest()), Some(NoSlot::QueueFull));
    let mut slot = first;
    for _ in 0..2 {
        sleep(STALL).await;
        drop(slot);
        slot = held(oldest());
    }
    // Under overload the oldest waiters will not be served, so newer ones take their places.
    sleep(STALL).await;
    let _two = [(); 2].map(|()| waits(Purpose::Begin));
    let _one_more = waits(Purpose::Begin);
    assert_eq!(refused(oldest()), Some(NoSlot::QueueFull));
}

/// Operations arrive, wait, leave at any moment, and keep their slots for any time.
#[tokio::test(start_paused = true)]
async fn every_slot_comes_back() {
    for seed in 0..30 {
        let mut random = StdRng::seed_from_u64(seed);
        let count = random.random_range(1..6);
        let slots = Slots::new(count, ms(random.random_range(0..60)));
        let out = Arc::new(AtomicUsize::new(0));
        let mut tasks = JoinSet::new();
        for _ in 0..400 {
            let purpose = [Purpose::Begin, Purpose::Continue][random.random_range(0..2)];
            let mut draw = |limit| ms(random.random_range(0..limit));
            let (arrives, deadline, leaves, work) = (draw(400), draw(300), draw(200), draw(8));
            let (slots, out) = (slots.clone(), out.clone());
            tasks.spawn(async move {
                sleep(arrives).await;
                let slot = tokio::select! {
                    biased;
                    () = sleep(leaves) => return,
                    slot = slots.take(purpose, Instant::now() + deadline) => slot,
                };
                if slot.is_ok() {
                    assert!(
                        out.fetch_add(1, Ordering::Relaxed) < count,
                        "more slots than there are"
                    );
                    sleep(work).await;
                    out.fetch_sub(1, Ordering::Relaxed);
                }
            });
        }
        tasks.join_all().await;
        assert_idle(&slots, count);
    }
}
