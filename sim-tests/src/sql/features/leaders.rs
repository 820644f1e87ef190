//! Two elections, in which each node has a candidate. A leader holds its advisory lock for long
//! enough to rest, while SQL nodes fall silent. It sends only empty queries, which a node answers
//! even while it is cut off.
//!
//! ```text
//! ∀ leaders of one election: the times from the grant to their last answered query are disjoint
//! ```

use std::time::Duration;

use futures::future::try_join_all;
use meridian_sql::SqlResult;
use rand::RngExt;
use tokio::time::sleep;

use super::{PAUSE, Verdict, session, until};
use crate::sql::Process;
use crate::sql::gates::{Gates, Hold};
use crate::sql::session::{Session, integer};
use crate::workload::Phase;

const RULE: &str = "SQL: a leader is closed before the next one gets its lock";

/// The name of each election, and how its candidates ask for the lock.
const ELECTIONS: [(&str, &str); 2] = [
    ("waiting", "SELECT 1, pg_advisory_lock(20)"),
    ("trying", "SELECT pg_try_advisory_lock(21)::int"),
];

pub(in crate::sql) async fn run(process: &Process) {
    process.notes.ready().await;
    let (terms, mut candidates) = (Gates::strict(), Vec::new());
    for election in 0..ELECTIONS.len() {
        candidates.extend((0..process.plan.nodes).map(|node| stand(process, election, node, &terms)));
    }
    let all = async { try_join_all(candidates).await.map(drop) };
    if let Err(what) = until(process, Phase::Finish, all).await {
        process.notes.report(RULE, what);
    }
}

async fn stand(process: &Process, election: usize, node: usize, terms: &Gates) -> Verdict {
    let (what, take) = ELECTIONS[election];
    let mut session = session(process, what, node);
    let mut rng = process.rng(&session.name);
    // So that each node wins one of the first elections.
    if node != election {
        sleep(10 * PAUSE).await;
    }
    loop {
        let mut term = Hold {
            what,
            is_shared: false,
            during: Duration::ZERO..Duration::ZERO,
        };
        let length = Duration::from_secs(rng.random_range(50..100));
        if let Err(error) = lead(process, &mut session, take, length, &mut term).await {
            process.notes.judge(&session.name, &error, &[]);
        }
        if !term.during.is_empty() {
            terms.add(term).map_or(Ok(()), Err)?;
        }
        session.hang_up();
        sleep(PAUSE).await;
    }
}

/// Takes the lock, and extends the term whenever the session turns out to be still open. A leader
/// stops when the faults end, so that its term is judged.
async fn lead(
    process: &Process,
    session: &mut Session,
    take: &str,
    length: Duration,
    term: &mut Hold,
) -> SqlResult<()> {
    while integer(&session.run(take).await?, 0) != 1 {
        sleep(2 * PAUSE).await;
    }
    term.during.start = process.time.elapsed();
    loop {
        sleep(PAUSE).await;
        let sent = process.time.elapsed();
        session.load("", "").await?;
        term.during.end = sent;
        if sent > term.during.start + length || process.control.phase.get() > Phase::Chaos {
            return Ok(());
        }
    }
}
