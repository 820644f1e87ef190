//! Transactions that hold a requested lock for up to seconds, and note when (R23a).
//!
//! ```text
//! ∀ committed T ≠ U with conflicting locks: [granted(T), COMMIT sent(T)) and that of U are disjoint
//! ```
//! They read and write nothing, so no conflict can stand in for the lock.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::time::Duration;

use meridian_sql::SqlResult;
use meridian_sql::error::state;
use meridian_types::LOCK_CERTAIN_FOR;
use rand::RngExt;
use rand::rngs::StdRng;

use super::Process;
use super::session::Session;
use crate::plan::{Faults, Plan};
use crate::workload::Phase;

pub(super) const SETUP: &str = "CREATE TABLE gate (id int PRIMARY KEY); INSERT INTO gate VALUES (1);";

/// Statements that return a row if they get their lock: what each locks, and whether it shares it.
const LOCKS: [(&str, &str, bool); 8] = [
    ("BEGIN; SELECT pg_advisory_xact_lock(99)", "number", false),
    (
        "BEGIN READ ONLY; SELECT pg_advisory_xact_lock(99)",
        "number",
        false,
    ),
    ("BEGIN; SELECT pg_advisory_xact_lock_shared(99)", "number", true),
    (
        "BEGIN; SELECT 1 WHERE pg_try_advisory_xact_lock(99)",
        "number",
        false,
    ),
    ("BEGIN; SELECT id FROM gate FOR UPDATE", "row", false),
    ("BEGIN; SELECT id FROM gate FOR SHARE", "row", true),
    ("BEGIN; SELECT id FROM gate FOR UPDATE SKIP LOCKED", "row", false),
    ("BEGIN; LOCK gate; SELECT 1", "row", false),
];

/// A lock that its holder could rely on.
#[derive(Debug)]
pub(super) struct Hold {
    pub(super) what: &'static str,
    pub(super) is_shared: bool,
    pub(super) during: Range<Duration>,
}

impl Hold {
    /// Whether the other one was granted more than `slack` before this one ended.
    fn is_passed_by(&self, other: &Self, slack: Duration) -> bool {
        let conflicts = self.what == other.what && !(self.is_shared && other.is_shared);
        conflicts && self.during.start <= other.during.start && other.during.start + slack < self.during.end
    }
}

/// The locks that were held so far.
#[derive(Default)]
pub(super) struct Gates {
    holds: RefCell<Vec<Hold>>,
    /// For how long a loss may go unnoticed. `None`: the run breaks the assumptions of R23a.
    slack: Cell<Option<Duration>>,
}

impl Gates {
    /// For locks that no fault may let overlap.
    pub(super) fn strict() -> Self {
        Self {
            slack: Cell::new(Some(Duration::ZERO)),
            ..Self::default()
        }
    }

    /// Real owners never drop their locks and serve on. One that does has no grace period, and if
    /// it then fails, its successor lets the former holders reclaim them.
    pub(super) fn follow(&self, plan: &Plan) {
        let others = Faults {
            lock_loss: None,
            ..plan.faults
        };
        self.slack.set(match plan.faults.lock_loss {
            _ if plan.clocks_beyond_bound => None,
            None => Some(Duration::ZERO),
            Some(_) => (others == Faults::default()).then_some(LOCK_CERTAIN_FOR),
        });
    }

    /// Notes a lock, and describes an overlap with another.
    pub(super) fn add(&self, new: Hold) -> Option<String> {
        let slack = self.slack.get()?;
        let mut holds = self.holds.borrow_mut();
        let overlaps = |old: &&Hold| old.is_passed_by(&new, slack) || new.is_passed_by(old, slack);
        let overlap = holds
            .iter()
            .find(overlaps)
            .map(|old| format!("{old:?} and {new:?}"));
        holds.push(new);
        overlap
    }
}

/// Works while there are faults.
pub(super) async fn run(process: &Process, mut session: Session, mut rng: StdRng) {
    let working = &process.control.working;
    working.set(working.get() + 1);
    process.notes.ready().await;
    while process.control.phase.get() < Phase::Calm {
        if let Err(error) = step(process, &mut session, &mut rng).await {
            process
                .notes
                .judge(&session.name, &error, &[state::DEADLOCK_DETECTED]);
        }
        session.leave().await;
        session.think().await;
    }
    working.set(working.get() - 1);
}

async fn step(process: &Process, session: &mut Session, rng: &mut StdRng) -> SqlResult<()> {
    let (text, what, is_shared) = LOCKS[rng.random_range(0..LOCKS.len())];
    if session.run(text).await?.is_empty() || process.control.phase.get() >= Phase::Calm {
        return Ok(());
    }
    let granted = process.time.elapsed();
    let millis = if rng.random_bool(0.25) {
        2_000..4_000
    } else {
        1..200
    };
    tokio::time::sleep(Duration::from_millis(rng.random_range(millis))).await;
    let during = granted..process.time.elapsed();
    session.run("COMMIT").await?;
    if let Some(overlap) = process.notes.gates.add(Hold {
        what,
        is_shared,
        during,
    }) {
        process.notes.report("R23a requested locks are promises", overlap);
    }
    Ok(())
}
