//! Counts the contention that one session meets, and measures its commits if it asks for that.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use meridian_sql_ir::catalog::{Catalog, keys};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::store::{Hop, Observer, Wait};
use meridian_sql_monitor::Monitor;
use meridian_sql_monitor::contention_stats::{ContendedStatement, Counts};
use meridian_sql_transaction::logged;
use meridian_sql_types::Context;
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::session::Statement;
use meridian_sql_types::tally::Tally;
use parking_lot::{Mutex, MutexGuard};

use super::origins::Culprit;
use super::timeline::{Phase, Timeline};
use crate::engine::Engine;
use crate::engine::transaction::TransactionState;
use crate::syntax;

const DEFAULT_DEADLOCK_TIMEOUT_MS: u64 = 1_000;

/// One for each session.
pub(in crate::engine) struct Recorder {
    monitor: Arc<Monitor>,
    /// The latest one that the engine knows.
    catalog: Arc<Mutex<Arc<Catalog>>>,
    database_name: String,
    tally: Tally,
    /// Whether `met` has anything. Most statements look at nothing else.
    has_met: AtomicBool,
    met: Mutex<Met>,
    /// 0 until the session has another than the default.
    deadlock_timeout_ms: AtomicU64,
    is_tracing: AtomicBool,
    timeline: Mutex<Timeline>,
}

/// What the running statement or commit has met.
#[derive(Default)]
struct Met {
    /// No statement was charged with these yet.
    counts: Counts,
    /// The earlier statement whose conflict the commit deals with.
    culprit: Option<Culprit>,
    /// The key of the last conflict.
    lost: Option<Bytes>,
    /// The key to which a restart or a failure would be due.
    locked: Option<Bytes>,
    /// The additions that the commit has repeated.
    repeated: Vec<Bytes>,
}

/// The counts of one event.
fn one(field: impl FnOnce(&mut Counts) -> &mut u64) -> Counts {
    let mut counts = Counts::default();
    *field(&mut counts) = 1;
    counts
}

impl Recorder {
    pub(in crate::engine) fn new(engine: &Engine, tally: Tally) -> Arc<Self> {
        Arc::new(Self {
            monitor: engine.monitor.clone(),
            catalog: engine.catalog.clone(),
            database_name: engine.options.database.clone(),
            tally,
            has_met: AtomicBool::new(false),
            met: Mutex::default(),
            deadlock_timeout_ms: AtomicU64::new(0),
            is_tracing: AtomicBool::new(false),
            timeline: Mutex::default(),
        })
    }

    fn met(&self) -> MutexGuard<'_, Met> {
        self.has_met.store(true, Relaxed);
        self.met.lock()
    }

    /// Everything that has held up the session passes here once.
    fn count(&self, key: Option<&Bytes>, counts: Counts) {
        let metrics = &self.monitor.metrics;
        metrics.conflicts.add(counts.conflicts);
        metrics.replays.add(counts.retries);
        metrics.lock_waits.add(counts.lock_waits);
        metrics.lock_wait_micros.add(counts.wait_micros);
        metrics.deadlocks.add(counts.deadlocks);
        self.tally
            .count(|database| database.deadlocks += counts.deadlocks);
        self.rank(key, counts);
    }

    /// Charges a key now, and the statement when it ends.
    fn rank(&self, key: Option<&Bytes>, mut counts: Counts) {
        counts.last_seen = self.now();
        self.met().counts.add(&counts);
        let Some(key) = key else { return };
        let catalog = self.catalog.lock().clone();
        self.monitor
            .contention
            .charge_key(key, &catalog, &self.database_name, &counts);
    }

    fn charge(&self, statement: &Statement, user: &str, counts: &Counts, context: &Context) {
        let query_id = syntax::query_id(statement);
        if counts.weight() == 0 || query_id == 0 {
            return;
        }
        let database = self.catalog.lock().database.number;
        let last_removal = context.roles.last_removal();
        let label = || ContendedStatement {
            user: user.to_owned(),
            last_removal,
            database,
            database_name: self.database_name.clone(),
            query_id,
            text: syntax::normalized(statement),
        };
        let key = (database, query_id, user.to_owned(), last_removal);
        self.monitor.contention.charge_statement(key, counts, label);
    }

    /// What follows is due to this statement, or without one to the running one.
    fn blame(&self, culprit: Option<Culprit>, context: &Context) {
        let earlier = {
            let met = &mut *self.met();
            let earlier = std::mem::replace(&mut met.culprit, culprit);
            earlier.map(|earlier| (earlier, std::mem::take(&mut met.counts)))
        };
        if let Some((earlier, counts)) = earlier {
            self.charge(&earlier.statement, &earlier.user, &counts, context);
        }
    }

    /// A commit was refused. That is no conflict if it names no key, as after a takeover.
    pub(in crate::engine) async fn refused(
        &self,
        refusal: &Refusal,
        open: &TransactionState,
        context: &Context,
    ) {
        let key = refusal.key().cloned();
        if let Some(key) = &key {
            // Statistics must not fail a transaction that can still be replayed.
            let culprit = logged(open.culprit_of(key).await, "find the statement of a conflict");
            self.blame(culprit.flatten(), context);
            self.count(Some(key), one(|counts| &mut counts.conflicts));
        }
        self.met().lost = key;
    }

    /// The server retries after a refused commit. Returns what [`Self::begin_step`] does.
    pub(in crate::engine) fn retries(&self) -> Option<i64> {
        let key = self.met().lost.clone();
        self.count(key.as_ref(), one(|counts| &mut counts.retries));
        self.begin_step()
    }

    /// An outdated statement runs again.
    pub(in crate::engine) fn restarts(&self) {
        let key = self.met().locked.take();
        self.count(key.as_ref(), one(|counts| &mut counts.retries));
    }

    /// A transaction has committed. `began`: its last attempt.
    pub(in crate::engine) fn committed(
        &self,
        open: &TransactionState,
        context: &Context,
        began: Option<i64>,
    ) {
        if began.is_some() {
            self.end_step(Phase::Commit, began);
            let timeline = std::mem::take(&mut *self.timeline.lock());
            if let Some(hops) = timeline.finish(&self.monitor.own()) {
                *context.objects.last_commit() = hops;
            }
        }
        if !self.has_met.load(Relaxed) {
            return;
        }
        let repeated = std::mem::take(&mut self.met().repeated);
        for key in repeated {
            let key = keys::inner(open.before.database.number, &key);
            self.blame(open.adder_of(&key), context);
            // It shows where the writes meet, but has held nothing up.
            self.rank(Some(&key), one(|counts| &mut counts.conflicts));
        }
    }

    /// A statement has ended, or without one the commit at Sync. `failure`: its SQLSTATE.
    pub(in crate::engine) fn settle(
        &self,
        statement: Option<&Statement>,
        context: &Context,
        failure: Option<&str>,
    ) {
        if failure == Some(state::SERIALIZATION_FAILURE) {
            let key = {
                let met = self.met();
                met.lost.clone().or_else(|| met.locked.clone())
            };
            self.count(key.as_ref(), one(|counts| &mut counts.serialization_failures));
        } else if failure == Some(state::LOCK_NOT_AVAILABLE) {
            let key = self.met().locked.clone();
            self.count(key.as_ref(), one(|counts| &mut counts.lock_timeouts));
        }
        if !self.has_met.load(Relaxed) {
            return;
        }
        self.blame(None, context);
        let Met { counts, .. } = std::mem::take(&mut *self.met());
        self.has_met.store(false, Relaxed);
        if let Some(statement) = statement {
            self.charge(statement, &context.user, &counts, context);
        }
    }

    /// Before a statement: lets all requests for locks follow its `deadlock_timeout`.
    pub(in crate::engine) fn note_deadlock_timeout(&self, open: &TransactionState, context: &Context) {
        let mut millis = context.settings.integer("deadlock_timeout").unsigned_abs();
        if millis == DEFAULT_DEADLOCK_TIMEOUT_MS && self.deadlock_timeout_ms.load(Relaxed) == 0 {
            return;
        }
        if !Feature::OnlineChanges.is_enabled(&*open.txn) {
            // Older owners list tentative waits at once, so an early search finds false deadlocks.
            millis = millis.max(DEFAULT_DEADLOCK_TIMEOUT_MS);
        }
        self.deadlock_timeout_ms.store(millis, Relaxed);
    }

    /// Begins the steps of a commit, if the session wants them.
    pub(in crate::engine) fn begin_trace(&self, context: &Context) {
        self.is_tracing.store(context.trace_commits, Relaxed);
        if context.trace_commits {
            *self.timeline.lock() = Timeline::default();
        }
    }

    /// The time, if steps are measured.
    pub(in crate::engine) fn begin_step(&self) -> Option<i64> {
        self.is_tracing().then(|| self.now())
    }

    pub(in crate::engine) fn end_step(&self, phase: Phase, began: Option<i64>) {
        if let Some(began) = began {
            self.timeline.lock().add(phase, began, self.now());
        }
    }

    /// An autocommit statement runs again after a refused commit.
    pub(in crate::engine) fn reruns(&self) {
        let began = self.retries();
        self.timeline.lock().rerun_at = began;
    }

    /// An autocommit statement has run, and commits next.
    pub(in crate::engine) fn executed(&self, context: &Context) {
        if self.is_tracing() {
            let rerun_at = self.timeline.lock().rerun_at.take();
            let phase = rerun_at.map_or(Phase::Execute, |_| Phase::Replay);
            self.end_step(phase, rerun_at.or(Some(context.statement_time)));
        }
    }
}

impl Observer for Recorder {
    fn now(&self) -> i64 {
        (self.monitor.clock)()
    }

    fn deadlock_timeout(&self) -> Option<Duration> {
        let millis = self.deadlock_timeout_ms.load(Relaxed);
        (millis > 0).then(|| Duration::from_millis(millis))
    }

    fn waited(&self, wait: Wait) {
        let micros = u64::try_from(wait.micros).unwrap_or_default();
        let counts = Counts {
            lock_waits: 1,
            wait_micros: micros,
            max_wait_micros: micros,
            deadlocks: wait.is_deadlock.into(),
            ..Counts::default()
        };
        self.count(wait.key.as_ref(), counts);
        if self.is_tracing() {
            let ended = wait.began.saturating_add(wait.micros);
            self.timeline.lock().add(Phase::LockWait, wait.began, ended);
        }
        self.met().locked = wait.key;
    }

    fn found_locked(&self, key: &Bytes) {
        self.met().locked = Some(key.clone());
    }

    fn found_outdated(&self, key: &Bytes) {
        // The key that it has waited for is the better guess.
        self.met().locked.get_or_insert_with(|| key.clone());
    }

    fn repeated(&self, key: &Bytes) {
        self.met().repeated.push(key.clone());
    }

    fn is_tracing(&self) -> bool {
        self.is_tracing.load(Relaxed)
    }

    fn traced(&self, hops: Vec<Hop>) {
        if self.is_tracing() {
            self.timeline.lock().answer = Some((hops, self.now()));
        }
    }
}
