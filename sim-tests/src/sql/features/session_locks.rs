//! Sessions on different nodes take one advisory lock, some for longer than its lease. They release
//! it, or just leave, and some take it again at once. Transactions take it too. Exclusive holders
//! add a turn, with the number of turns that they see.
//!
//! ```text
//! ∀ conflicting holders: the times from the grant to their last answered statement are disjoint
//! ∀ exclusive holders: they have seen different numbers of turns
//! ```

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use meridian_sql::SqlResult;
use meridian_sql::error::state;
use meridian_types::mutation::PATHS;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::{PAUSE, Verdict, session};
use crate::sql::Process;
use crate::sql::gates::{Gates, Hold};
use crate::sql::session::{Session, integer};
use crate::workload::Phase;

const SESSIONS: usize = 3;

pub(super) const SETUP: &str = "CREATE TABLE turn (seen bigint NOT NULL);";
const ADD_TURN: &str = "INSERT INTO turn SELECT count(*) FROM turn RETURNING seen";

/// What the holders have done so far.
struct History {
    of_sessions: Gates,
    seen: RefCell<BTreeSet<i64>>,
}

/// What one holder could rely on.
#[derive(Default)]
struct Tenure {
    is_shared: bool,
    during: Range<Duration>,
    /// The number of turns before the one that it has committed.
    seen: Option<i64>,
}

impl Tenure {
    fn hold(&self) -> Hold {
        Hold {
            what: "session",
            is_shared: self.is_shared,
            during: self.during.clone(),
        }
    }
}

impl History {
    /// Some faults let the lock of a transaction overlap with others, as the gates know.
    fn add(&self, process: &Process, tenure: &Tenure) -> Verdict {
        process.notes.gates.add(tenure.hold()).map_or(Ok(()), Err)?;
        match tenure.seen {
            Some(seen) if !self.seen.borrow_mut().insert(seen) => {
                Err(format!("two holders have seen {seen} turns"))
            }
            _ => Ok(()),
        }
    }
}

pub(super) async fn run(process: &Process) -> Verdict {
    let history = History {
        of_sessions: Gates::strict(),
        seen: RefCell::default(),
    };
    let all = (0..SESSIONS).map(|node| compete(process, node, &history));
    futures::future::try_join_all(all).await.map(drop)
}

async fn compete(process: &Process, node: usize, history: &History) -> Verdict {
    let mut session = session(process, "holder", node);
    let mut rng = process.rng(&session.name);
    loop {
        if rng.random_bool(0.2) {
            match hold_in_transaction(process, &mut session).await {
                Ok(tenure) => history.add(process, &tenure)?,
                Err(error) => {
                    process.notes.judge(&session.name, &error, &[]);
                    session.hang_up();
                    sleep(PAUSE).await;
                }
            }
        }
        let mut tenure = Tenure {
            is_shared: rng.random_bool(0.3),
            ..Tenure::default()
        };
        let mut result = hold(process, &mut session, &mut rng, &mut tenure).await;
        let has_held = !tenure.during.is_empty();
        if has_held {
            history.of_sessions.add(tenure.hold()).map_or(Ok(()), Err)?;
            history.add(process, &tenure)?;
            tracing::trace!(target: PATHS, path = "session-lock");
        }
        let leaves = result.is_err() || rng.random_bool(0.2);
        if !leaves {
            let release = match rng.random_range(0..6) {
                0 => "DISCARD ALL",
                1 => "SELECT pg_advisory_unlock_all()",
                _ if tenure.is_shared => "SELECT pg_advisory_unlock_shared(7)",
                _ => "SELECT pg_advisory_unlock(7)",
            };
            result = session.run(release).await.map(drop);
        }
        if let Err(error) = &result {
            let lost = state::OBJECT_NOT_IN_PREREQUISITE_STATE;
            process.notes.judge(&session.name, error, &[lost]);
            // Only a session whose claim has expired loses its record, and that session is closed.
            if error.code == lost && session.run("ROLLBACK; SELECT 1").await.is_ok() {
                return Err(format!("{} is open, but has lost its record", session.name));
            }
        }
        // After an error, the session may have the lock or not.
        if leaves || result.is_err() {
            session.hang_up();
        }
        // Without a pause, the next request meets a release that a far owner has not got yet.
        if !has_held || rng.random() {
            sleep(PAUSE).await;
        }
    }
}

/// Takes the lock, and extends the tenure whenever the session turns out to be still open. A holder
/// stops when the faults end, so that its time is judged.
async fn hold(
    process: &Process,
    session: &mut Session,
    rng: &mut StdRng,
    tenure: &mut Tenure,
) -> SqlResult<()> {
    let lock = if tenure.is_shared {
        "lock_shared(7)"
    } else {
        "lock(7)"
    };
    let take = if rng.random() {
        format!("SELECT 1, pg_advisory_{lock}")
    } else {
        format!("SELECT pg_try_advisory_{lock}::int")
    };
    let is_in_block = rng.random();
    if is_in_block {
        // The lock has to advance this snapshot.
        session.run("BEGIN; SELECT id FROM gate").await?;
        session.think().await;
    }
    let is_granted = integer(&session.run(&take).await?, 0) == 1;
    let granted = process.time.elapsed();
    if is_granted && !tenure.is_shared {
        tenure.seen = Some(integer(&session.run(ADD_TURN).await?, 0));
    }
    if is_in_block {
        session.run("COMMIT").await?;
    }
    if !is_granted {
        return Ok(());
    }
    tenure.during.start = granted;
    let (probes, pause) = match rng.random_range(0..20) {
        0 => (35, PAUSE),
        1..5 => (1, PAUSE),
        _ => (1, PAUSE / 100),
    };
    for _ in 0..probes {
        sleep(pause).await;
        let sent = process.time.elapsed();
        session.run("SELECT 1").await?;
        tenure.during.end = sent;
        if process.control.phase.get() > Phase::Chaos {
            break;
        }
    }
    Ok(())
}

async fn hold_in_transaction(process: &Process, session: &mut Session) -> SqlResult<Tenure> {
    session.run("BEGIN; SELECT pg_advisory_xact_lock(7)").await?;
    let granted = process.time.elapsed();
    let seen = Some(integer(&session.run(ADD_TURN).await?, 0));
    session.think().await;
    let during = granted..process.time.elapsed();
    session.commit().await?;
    Ok(Tenure {
        is_shared: false,
        during,
        seen,
    })
}
