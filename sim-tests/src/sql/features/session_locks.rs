//! Sessions on different nodes take one advisory lock, some for longer than its lease. They release
//! it, or just leave.
//!
//! ```text
//! ∀ conflicting holders: the times from the grant to their last answered statement are disjoint
//! ```

use std::ops::Range;
use std::time::Duration;

use meridian_sql::SqlResult;
use meridian_types::mutation::PATHS;
use rand::Rng;
use tokio::time::sleep;

use super::{PAUSE, Verdict, session};
use crate::sql::Process;
use crate::sql::gates::{Gates, Hold};
use crate::sql::session::{Session, integer};
use crate::workload::Phase;

const SESSIONS: usize = 3;

pub(super) async fn run(process: &Process) -> Verdict {
    let holds = Gates::strict();
    let all = (0..SESSIONS).map(|node| compete(process, node, &holds));
    futures::future::try_join_all(all).await.map(drop)
}

async fn compete(process: &Process, node: usize, holds: &Gates) -> Verdict {
    let mut session = session(process, "holder", node);
    let mut rng = process.rng(&session.name);
    loop {
        let is_shared = rng.random_bool(0.3);
        let lock = if is_shared { "lock_shared(7)" } else { "lock(7)" };
        let take = if rng.random() {
            format!("SELECT 1, pg_advisory_{lock}")
        } else {
            format!("SELECT pg_try_advisory_{lock}::int")
        };
        let probes = if rng.random_bool(0.15) { 35 } else { 1 };
        let mut during = Range::default();
        let mut result = hold(process, &mut session, &take, probes, &mut during).await;
        if !during.is_empty() {
            holds
                .add(Hold {
                    what: "session",
                    is_shared,
                    during,
                })
                .map_or(Ok(()), Err)?;
            tracing::trace!(target: PATHS, path = "session-lock");
        }
        let leaves = result.is_err() || rng.random_bool(0.2);
        if !leaves {
            result = session
                .run(&format!("SELECT pg_advisory_un{lock}"))
                .await
                .map(drop);
        }
        if let Err(error) = &result {
            process.notes.judge(&session.name, error, &[]);
        }
        // After an error, the session may have the lock or not.
        if leaves || result.is_err() {
            session.hang_up();
        }
        sleep(PAUSE).await;
    }
}

/// Takes the lock, and extends `during` whenever the session turns out to be still open. A holder
/// stops when the faults end, so that its time is judged.
async fn hold(
    process: &Process,
    session: &mut Session,
    take: &str,
    probes: u32,
    during: &mut Range<Duration>,
) -> SqlResult<()> {
    if integer(&session.run(take).await?, 0) == 0 {
        return Ok(());
    }
    during.start = process.time.elapsed();
    for _ in 0..probes {
        sleep(PAUSE).await;
        let sent = process.time.elapsed();
        session.run("SELECT 1").await?;
        during.end = sent;
        if process.control.phase.get() > Phase::Chaos {
            break;
        }
    }
    Ok(())
}
