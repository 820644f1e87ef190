//! Workloads for the state that SQL nodes share besides tables. A run has at most one feature.
//!
//! | module | its invariant |
//! |---|---|
//! | `databases` | a database has only its own rows, and a dropped one is gone |
//! | `renames`, beside `databases` | a definition keeps its objects when they swap names |
//! | `stamps`, beside `databases` | no value commits into a dropped column |
//! | `roles` | an acknowledged revoke holds |
//! | `slots` | a consumer that restarts sees every committed change, in order |
//! | `session_locks` | two holders of a session advisory lock never overlap, unless one was closed |
//! | `handovers`, beside `session_locks` | a holder sees the work of the last one, or fails |
//! | `receipts`, beside `session_locks` | a commit token tells the outcome of all attempts |
//! | `lodgers`, beside each, under faults | no liveness lease rests without its holders |
//! | `leaders`, in their own scenario | the same as `session_locks`, for locks that rest |
//! | `posters`, beside each, in some seeds | temporary tables hide no schema change |

mod databases;
mod handovers;
pub(super) mod leaders;
mod lodgers;
pub(super) mod posters;
mod receipts;
mod renames;
mod roles;
mod session_locks;
mod slots;
mod stamps;

use std::time::Duration;

use futures::future::{FutureExt, TryFutureExt, join, try_join};
use meridian_sql::SqlResult;
use tokio::time::sleep;

use super::Process;
use super::session::{Level, Row, Session};
use crate::workload::Phase;

/// The pause before another attempt or round.
const PAUSE: Duration = Duration::from_millis(300);

/// What a workload uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Further databases, and schema changes in the first one.
    Databases,
    /// Roles and their privileges.
    Roles,
    /// A replication slot.
    Slots,
    /// Session advisory locks, and commit tokens.
    SessionLocks,
}

impl Feature {
    /// Every feature. A further one would change the plans of the seeds in regressions.txt.
    pub const ALL: [Self; 4] = [Self::Databases, Self::Roles, Self::Slots, Self::SessionLocks];

    /// Creates its tables.
    pub(super) const fn setup(self) -> &'static str {
        match self {
            Self::Databases => databases::SETUP,
            Self::Roles => roles::SETUP,
            Self::Slots => slots::SETUP,
            Self::SessionLocks => session_locks::SETUP,
        }
    }

    const fn rule(self) -> &'static str {
        match self {
            Self::Databases => "SQL: a database has only its own rows",
            Self::Roles => "SQL: an acknowledged revoke holds",
            Self::Slots => "SQL: a slot has every committed change, in order",
            Self::SessionLocks => "SQL: session advisory locks exclude each other",
        }
    }

    pub(super) async fn run(self, process: &Process) {
        let working = &process.control.working;
        working.set(working.get() + 1);
        process.notes.ready().await;
        let lodgers = until(process, Phase::Finish, lodgers::run(process));
        if let Err(what) = try_join(self.work(process), lodgers).await {
            process.notes.report(self.rule(), what);
        }
        working.set(working.get() - 1);
    }

    async fn work(self, process: &Process) -> Verdict {
        match self {
            Self::Databases => {
                let changes = join(renames::run(process), stamps::run(process));
                let both = try_join(databases::run(process), changes.map(Ok));
                until(process, Phase::Finish, both.map_ok(drop)).await
            }
            Self::Roles => until(process, Phase::Finish, roles::run(process)).await,
            Self::Slots => slots::run(process).await,
            Self::SessionLocks => {
                let others = join(handovers::run(process), receipts::run(process));
                let both = try_join(session_locks::run(process), others.map(Ok));
                until(process, Phase::Finish, both.map_ok(drop)).await
            }
        }
    }
}

/// An error describes how the workload's rule is broken.
type Verdict = Result<(), String>;

async fn until(process: &Process, phase: Phase, work: impl Future<Output = Verdict>) -> Verdict {
    tokio::select! {
        biased;
        () = process.control.reached(phase) => Ok(()),
        verdict = work => verdict,
    }
}

/// A session that prefers the node with this index, and waits for every answer.
fn session(process: &Process, name: &str, node: usize) -> Session {
    let mut session = Session::new(&format!("sql-{name}-{node}"), process, Level::Snapshot);
    session.node = node;
    session.may_hang_up = false;
    session
}

/// Repeats a text until it succeeds, or fails with one of the SQLSTATEs in `answers`.
async fn insist(
    process: &Process,
    session: &mut Session,
    text: &str,
    answers: &[&str],
) -> SqlResult<Vec<Row>> {
    loop {
        match session.run(text).await {
            Err(error) if !answers.contains(&error.code) => process.notes.judge(&session.name, &error, &[]),
            answer => return answer,
        }
        session.leave().await;
        sleep(PAUSE).await;
    }
}

/// Repeats a change until it is made. The SQLSTATEs in `done` say that an earlier attempt made it.
async fn ensure(process: &Process, session: &mut Session, text: &str, done: &[&str]) {
    drop(insist(process, session, text, done).await);
}

/// Demands that a text fails with one of these SQLSTATEs.
async fn expect_refusal(process: &Process, session: &mut Session, text: &str, codes: &[&str]) -> Verdict {
    match insist(process, session, text, codes).await {
        Ok(rows) => Err(format!(
            "{}: `{text}` gives {rows:?} instead of {codes:?}",
            session.name
        )),
        Err(_) => Ok(()),
    }
}
