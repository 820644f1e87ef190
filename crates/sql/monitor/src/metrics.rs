//! The counters of a SQL node, for its metrics and for `meridian.sql_nodes`. They begin at 0 when
//! it starts, and nothing resets them.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use meridian_sql_executor::TempSpace;
use meridian_sql_parser::ast::{Dml, Statement as Tree};
use meridian_sql_types::error::state;
use meridian_sql_types::session::{Refusal, TransactionStatus};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Monitor;
use super::figure::{self, labelled};

/// The upper bounds of the buckets of the statement latency histogram.
const BOUNDS_MICROS: [u64; 19] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000, 10_000_000, 30_000_000, 60_000_000,
];
/// In the order of [`Kind`].
const KINDS: [&str; 9] = [
    "select",
    "insert",
    "update",
    "delete",
    "merge",
    "copy",
    "ddl",
    "transaction",
    "other",
];
/// The classes of SQLSTATE that have a counter. The last one is for all others.
const CLASSES: [&str; 17] = [
    "08", "0A", "21", "22", "23", "25", "28", "40", "42", "53", "54", "55", "57", "58", "P0", "XX", "other",
];
const STRIPES: usize = 16;

#[derive(Clone, Copy)]
enum Kind {
    Select,
    Insert,
    Update,
    Delete,
    Merge,
    Copy,
    Ddl,
    Transaction,
    Other,
}

impl Kind {
    fn of(statement: Option<&Tree>) -> Self {
        match statement {
            Some(Tree::Dml(Dml::Query(_))) => Self::Select,
            Some(Tree::Dml(Dml::Insert(_))) => Self::Insert,
            Some(Tree::Dml(Dml::Update(_))) => Self::Update,
            Some(Tree::Dml(Dml::Delete(_))) => Self::Delete,
            Some(Tree::Dml(Dml::Merge(_))) => Self::Merge,
            Some(Tree::Copy(_)) => Self::Copy,
            Some(Tree::Ddl(_) | Tree::CreateDatabase(_) | Tree::DropDatabase(_) | Tree::Subscription(_)) => {
                Self::Ddl
            }
            Some(Tree::Transaction(_)) => Self::Transaction,
            _ => Self::Other,
        }
    }
}

/// A monotonic counter.
#[derive(Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Raises the counter.
    pub fn add(&self, count: u64) {
        if count > 0 {
            self.0.fetch_add(count, Relaxed);
        }
    }

    fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// What every statement counts. Sessions are spread over several of these, each in cache lines of
/// its own, so that cores rarely contend for them.
#[derive(Default)]
#[repr(align(128))]
struct Stripe {
    commits: Counter,
    rollbacks: Counter,
    micros: Counter,
    kinds: [Counter; KINDS.len()],
    buckets: [Counter; BOUNDS_MICROS.len() + 1],
}

/// The counters of one node.
#[derive(Default)]
pub struct Metrics {
    stripes: Box<[Stripe; STRIPES]>,
    errors: [Counter; CLASSES.len()],
    out_of_memory: Counter,
    refusals: [Counter; Refusal::ALL.len()],
    failed_logins: Counter,
    /// Refused commits.
    pub conflicts: Counter,
    /// Replays, restarts and redone commits.
    pub replays: Counter,
    /// Waits for locks.
    pub lock_waits: Counter,
    /// The time of all waits for locks.
    pub lock_wait_micros: Counter,
    /// Waits that have closed a cycle.
    pub deadlocks: Counter,
    /// The errors of apply workers.
    pub subscription_errors: Counter,
    workers: Mutex<Vec<Weak<AtomicI64>>>,
}

/// The sums that other nodes can ask for.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Totals {
    pub(crate) statements: u64,
    pub(crate) errors: u64,
    pub(crate) commits: u64,
    pub(crate) rollbacks: u64,
    pub(crate) conflicts: u64,
    pub(crate) replays: u64,
    pub(crate) latency_bounds_ms: Vec<f64>,
    /// One for each bound, and one for longer statements.
    pub(crate) latency_counts: Vec<u64>,
}

impl Metrics {
    fn stripe(&self, session: u64) -> &Stripe {
        &self.stripes[session as usize % STRIPES]
    }

    fn sum(&self, counter: impl Fn(&Stripe) -> &Counter) -> u64 {
        self.stripes.iter().map(|stripe| counter(stripe).get()).sum()
    }

    /// Counts a statement of a client, whether it has succeeded or not.
    pub fn statement(&self, session: u64, statement: Option<&Tree>, micros: i64) {
        let (stripe, micros) = (self.stripe(session), micros.max(0).unsigned_abs());
        stripe.kinds[Kind::of(statement) as usize].add(1);
        stripe.buckets[BOUNDS_MICROS.partition_point(|bound| *bound < micros)].add(1);
        stripe.micros.add(micros);
    }

    /// Counts the end of a transaction of a client.
    pub fn transaction(&self, session: u64, is_committed: bool) {
        match is_committed {
            true => self.stripe(session).commits.add(1),
            false => self.stripe(session).rollbacks.add(1),
        }
    }

    /// Counts an error that a client gets.
    pub fn error(&self, code: &str) {
        let class = CLASSES.iter().position(|class| code.get(..2) == Some(*class));
        self.errors[class.unwrap_or(CLASSES.len() - 1)].add(1);
        self.out_of_memory.add((code == state::OUT_OF_MEMORY).into());
    }

    /// Counts the worker of a subscription until the result is dropped. There it stores the
    /// publisher's time up to which it has applied everything; 0: it does not know.
    pub fn worker(&self) -> Arc<AtomicI64> {
        let (mut workers, applied) = (self.workers.lock(), Arc::default());
        workers.retain(|worker| worker.strong_count() > 0);
        workers.push(Arc::downgrade(&applied));
        applied
    }

    pub(crate) fn totals(&self) -> Totals {
        let bucket = |at: usize| self.sum(|stripe| &stripe.buckets[at]);
        let latency_counts: Vec<u64> = (0..=BOUNDS_MICROS.len()).map(bucket).collect();
        Totals {
            statements: latency_counts.iter().sum(),
            errors: self.errors.iter().map(Counter::get).sum(),
            commits: self.sum(|stripe| &stripe.commits),
            rollbacks: self.sum(|stripe| &stripe.rollbacks),
            conflicts: self.conflicts.get(),
            replays: self.replays.get(),
            latency_bounds_ms: BOUNDS_MICROS.map(|bound| bound as f64 / 1e3).into(),
            latency_counts,
        }
    }

    fn figures(&self, now: i64) -> Vec<(String, u64)> {
        let totals = self.totals();
        let workers = Vec::from_iter(self.workers.lock().iter().filter_map(Weak::upgrade));
        let applied = workers.iter().map(|worker| worker.load(Relaxed));
        let mut figures = named([
            (figure::STATEMENT_TIME_US, self.sum(|stripe| &stripe.micros)),
            (figure::CONFLICTS, totals.conflicts),
            (figure::REPLAYS, totals.replays),
            (figure::LOCK_WAITS, self.lock_waits.get()),
            (figure::LOCK_WAIT_US, self.lock_wait_micros.get()),
            (figure::DEADLOCKS, self.deadlocks.get()),
            (figure::FAILED_LOGINS, self.failed_logins.get()),
            (figure::OUT_OF_MEMORY, self.out_of_memory.get()),
            (figure::SUBSCRIPTION_WORKERS, workers.len() as u64),
            (figure::SUBSCRIPTION_ERRORS, self.subscription_errors.get()),
            (
                figure::SUBSCRIPTION_LAG_US,
                oldest(applied.filter(|time| *time != 0), now),
            ),
        ]);
        figures.push((labelled(figure::TRANSACTIONS, "committed"), totals.commits));
        figures.push((labelled(figure::TRANSACTIONS, "rolled_back"), totals.rollbacks));
        for (at, kind) in KINDS.iter().enumerate() {
            figures.push((
                labelled(figure::STATEMENTS, kind),
                self.sum(|stripe| &stripe.kinds[at]),
            ));
        }
        for (class, count) in CLASSES.iter().zip(&self.errors) {
            figures.push((labelled(figure::ERRORS, class), count.get()));
        }
        for (why, count) in Refusal::ALL.iter().zip(&self.refusals) {
            figures.push((labelled(figure::REFUSED, why.name()), count.get()));
        }
        let bounds = BOUNDS_MICROS
            .iter()
            .map(u64::to_string)
            .chain([figure::LAST_BUCKET.to_owned()]);
        for (bound, count) in bounds.zip(totals.latency_counts) {
            figures.push((labelled(figure::LATENCY_US, &bound), count));
        }
        figures
    }
}

fn named(figures: impl IntoIterator<Item = (&'static str, u64)>) -> Vec<(String, u64)> {
    let owned = figures.into_iter().map(|(name, value)| (name.to_owned(), value));
    owned.collect()
}

/// The age of the earliest of these times; 0 without any.
fn oldest(times: impl Iterator<Item = i64>, now: i64) -> u64 {
    let age = times.min().map_or(0, |time| now.saturating_sub(time));
    age.max(0).unsigned_abs()
}

impl Monitor {
    /// The figures from which the node's metrics are made. What follows a dot in a name is the
    /// value of a label. `latency_us` has the upper bound of a bucket there, and counts each
    /// statement in one of them.
    pub fn figures(&self, files: Option<&TempSpace>) -> Vec<(String, u64)> {
        let budget = &self.budget;
        let now = (self.clock)();
        let sessions = Vec::from_iter(self.backends.all().iter().map(|backend| backend.state()));
        let with = |status| sessions.iter().filter(|state| state.waits == status).count() as u64;
        let began = sessions.iter().filter_map(|state| state.transaction_began);
        let mut figures = named([
            (figure::OLDEST_TRANSACTION_US, oldest(began, now)),
            (figure::MEMORY_BYTES, budget.used() as u64),
            (figure::MEMORY_LIMIT_BYTES, budget.limit() as u64),
            (figure::TEMP_BYTES, files.map_or(0, TempSpace::used_bytes)),
            (figure::TEMP_LIMIT_BYTES, files.map_or(0, TempSpace::quota_bytes)),
            (figure::SPILLED_BYTES, files.map_or(0, TempSpace::written_bytes)),
        ]);
        for (label, status) in [
            ("active", None),
            ("idle", Some(TransactionStatus::Idle)),
            ("idle_in_transaction", Some(TransactionStatus::Open)),
            ("aborted", Some(TransactionStatus::Failed)),
        ] {
            figures.push((labelled(figure::SESSIONS, label), with(status)));
        }
        figures.extend(self.metrics.figures(now));
        figures
    }

    /// Counts a client that gets no session.
    pub fn count_refusal(&self, why: Refusal) {
        self.metrics.refusals[why as usize].add(1);
    }

    /// Counts a wrong password.
    pub fn count_failed_login(&self) {
        self.metrics.failed_logins.add(1);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn statements_of_all_sessions_are_summed_by_kind_and_duration() {
        let metrics = Metrics::default();
        for (session, text, micros) in [
            (1, "SELECT 1", 50),
            (2, "VALUES (1)", 51),
            (3, "DROP TABLE t", -7),
            (u64::MAX, "VACUUM", i64::from(u32::MAX)),
        ] {
            metrics.statement(
                session,
                Some(&meridian_sql_parser::parse(text).unwrap()[0].statement),
                micros,
            );
        }
        let figures = BTreeMap::from_iter(metrics.figures(0));
        let kinds = ["select", "ddl", "other"].map(|kind| figures[&format!("statements.{kind}")]);
        let buckets = ["50", "100", "more"].map(|bound| figures[&format!("latency_us.{bound}")]);
        assert_eq!((kinds, buckets), ([2, 1, 1], [2, 1, 1]));
        assert_eq!(metrics.totals().statements, 4);
    }

    #[test]
    fn no_code_adds_a_label() {
        let metrics = Metrics::default();
        let before = metrics.figures(0).len();
        for code in ["53200", "53300", "U7777", ""] {
            metrics.error(code);
        }
        let figures = BTreeMap::from_iter(metrics.figures(0));
        let counts = ["errors.53", "errors.other", "out_of_memory"].map(|name| figures[name]);
        assert_eq!((counts, figures.len()), ([2, 2, 1], before));
    }

    #[test]
    fn the_lag_is_that_of_the_slowest_running_worker() {
        let metrics = Metrics::default();
        let shown = || {
            let figures = BTreeMap::from_iter(metrics.figures(100));
            (figures["subscription_workers"], figures["subscription_lag_us"])
        };
        let (slow, ahead) = (metrics.worker(), metrics.worker());
        assert_eq!(shown(), (2, 0));
        slow.store(30, Relaxed);
        ahead.store(105, Relaxed);
        assert_eq!(shown(), (2, 70));
        drop(slow);
        assert_eq!(shown(), (1, 0));
    }
}
