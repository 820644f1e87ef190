//! Sessions of one process that use a counter concurrently, so that their commits queue and
//! their reads share requests.
//!
//! ```text
//! always: a read finds at least the increments that were acknowledged before it began
//! at the end: every increment counts once, which `counters` checks
//! ```

use std::time::Duration;

use futures::future::join_all;
use meridian_sql::Datum;
use rand::RngExt;
use rand::rngs::StdRng;

use super::counters::{COUNTERS, INCREMENT, read_recent};
use super::session::Session;
use super::{Process, Work};
use crate::workload::Phase;

/// How many sessions a crowd has.
pub(super) const SESSIONS: usize = 4;
/// The counters after those of `counters`. Other processes only read that of a crowd.
const OWN_COUNTERS: i64 = 2;
/// The longest pause, in which schema changes can commit.
const PAUSE: Duration = Duration::from_secs(1);

/// Works while there are faults.
pub(super) async fn run(process: &Process, mut sessions: Vec<Session>, mut rng: StdRng) {
    let working = &process.control.working;
    working.set(working.get() + 1);
    process.notes.ready().await;
    let own = COUNTERS + i64::try_from(process.number).unwrap_or_default() % OWN_COUNTERS;
    while process.control.phase.get() < Phase::Calm {
        let rounds = sessions.iter_mut().map(|session| {
            let any = rng.random_range(0..COUNTERS + OWN_COUNTERS);
            async move {
                read(process, session, any).await;
                // The second increment finds the queue of the first ones.
                for _ in 0..2 {
                    increment(process, session, own).await;
                }
                read(process, session, own).await;
            }
        });
        join_all(rounds).await;
        tokio::time::sleep(rng.random_range(Duration::ZERO..=PAUSE)).await;
    }
    working.set(working.get() - 1);
}

async fn increment(process: &Process, session: &mut Session, id: i64) {
    let result = session.repeat(INCREMENT, vec![Datum::Int8(id)]).await.map(drop);
    process.notes.increments.add(id, &result);
    if let Err(error) = result {
        process.judge(Work::Counters, session, &error);
    }
}

async fn read(process: &Process, session: &mut Session, id: i64) {
    if let Err(error) = read_recent(session, id, &process.notes).await {
        process.judge(Work::Counters, session, &error);
    }
}
