//! What work gets from the scheduler, and that it gives all of it back.

use meridian_sql_types::error::state;
use meridian_sql_types::interrupt;
use tokio::task::yield_now;

use super::*;

/// The counts of threads and of long statements.
fn taken(scheduler: &Scheduler) -> (usize, usize) {
    (
        scheduler.threads.load(Relaxed),
        scheduler.long_statements.load(Relaxed),
    )
}

/// Announces enough work to be long at once.
fn compute() -> SqlResult<()> {
    interrupt::spend(1 << 30)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn without_a_thread_only_work_that_cannot_yield_fails() {
    let mut scheduler = Scheduler::new(None);
    Arc::get_mut(&mut scheduler).unwrap().max_threads = 0;
    let endless = async { std::iter::repeat_with(compute).collect::<SqlResult<()>>() };
    let error = scheduler.spawn(Box::pin(endless)).await.unwrap_err();
    assert_eq!(error.code, state::INSUFFICIENT_RESOURCES);
    let yielding = async {
        for _ in 0..100 {
            compute()?;
            assert!(interrupt::must_yield(0));
            yield_now().await;
        }
        Ok(())
    };
    scheduler.spawn(Box::pin(yielding)).await.unwrap();
    assert_eq!(taken(&scheduler), (0, 0));
}

#[test]
fn the_last_threads_are_for_users_who_have_few() {
    let scheduler = Scheduler::new(Some(16 * BYTES_PER_THREAD));
    for id in 0..scheduler.processors as u64 {
        scheduler
            .turns
            .lock()
            .ask(&mut turns::Ticket::new(id, "ann"), std::thread::current());
    }
    let granted = |user| (0..20).filter(|_| scheduler.take_thread(user)).count();
    assert_eq!(["ann", "bob"].map(granted), [14, 2]);
}

#[tokio::test]
async fn a_stream_that_has_settled_is_no_long_statement() {
    let scheduler = Scheduler::new(None);
    let own = scheduler.clone();
    let stream = async move {
        compute()?;
        assert_eq!(taken(&own), (0, 1));
        interrupt::settle();
        assert_eq!(taken(&own), (0, 0));
        Ok(())
    };
    scheduler.spawn(Box::pin(stream)).await.unwrap();
}

#[test]
fn a_scan_has_a_turn_until_it_ends() {
    let scheduler = Scheduler::new(None);
    let has = || (taken(&scheduler), scheduler.turns.lock().sessions(SCANS));
    let mut seen = Vec::new();
    scheduler.take_turns(&mut || {
        seen.push(has());
        if seen.len() < 3 {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    });
    assert_eq!(seen, [((1, 1), 1); 3]);
    assert_eq!(has(), ((0, 0), 0));
}

#[test]
fn a_scan_takes_no_thread_from_statements() {
    let scheduler = Scheduler::new(Some(BYTES_PER_THREAD));
    let mut granted = 0;
    scheduler.take_turns(&mut || {
        granted = (0..3).filter(|_| scheduler.take_thread("ann")).count();
        ControlFlow::Break(())
    });
    assert_eq!(granted, 1);
}
