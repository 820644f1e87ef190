//! Follows each statement of a client from its beginning to its end, for `pg_stat_statements` and
//! the log of statements.
//!
//! ```text
//! begin_call ─> running ─────────────> statement_ended ─> log
//!                │   ^                   ^       │
//!    a row limit │   │ fetch       close │       └─> Recorder ─> the entry in the node's table
//!                v   │                   │
//!              suspended ────────────────┘
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `options` | the settings, parsed once |
//! | `recorder` | the handles of a session to its entries |
//! | `nested` | the statements of routines |
//! | `log` | `log_statement`, `log_min_duration_statement` and their like |
//!
//! Restarts and replays happen below these calls, so a statement counts once. Once its entry is
//! known to the session, that takes no memory and no lock but the entry's.

pub mod log;
mod nested;
pub mod options;
mod recorder;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use meridian_sql_ir::expr::Env;
use meridian_sql_monitor::statement_table::{Sample, StatementTable};
use meridian_sql_parser::ast::{Dml, Statement as Tree};
use meridian_sql_types::session::{Batch, Execution, Portal, Prepared, Statement};
use meridian_sql_types::settings::Settings;
use meridian_sql_types::{Context, Oid};

pub(super) use self::nested::NestedCall;
use self::options::{CONSOLE_MARK, Options};
pub(super) use self::recorder::Recorder;
use super::client::EngineSession;
use super::explain::plain_text;
use super::plans::last_plan;
use crate::syntax;

/// A statement that has begun.
struct Call {
    /// For EXECUTE, the statement that it names.
    prepared: Arc<Prepared>,
    /// The statement as the client has sent it, if that is EXECUTE.
    sent: Option<Arc<Prepared>>,
    /// The version of the catalog, if it was replanned.
    planned_for: Option<u64>,
    planning_micros: Option<u64>,
    portal: Option<Portal>,
    /// When it began or was resumed.
    since: i64,
    /// The time for which it has run, up to its last suspension or its end.
    micros: i64,
    /// How many rows it has returned or changed.
    rows: u64,
}

/// What a session knows of its open statements.
pub(super) struct Tracker {
    /// Those from which the options were read.
    settings: Settings,
    options: Options,
    recorder: Recorder,
    running: Option<Call>,
    suspended: BTreeMap<Portal, Call>,
    /// How long it took to describe the last statement.
    describing_micros: i64,
    /// The time at which the running statement began, until that is its `statement_timestamp()`.
    unused_time: Option<i64>,
    /// A statement that was logged and taken back, until it begins again.
    taken_back: Weak<Statement>,
}

impl Tracker {
    pub(super) fn new(table: &Arc<StatementTable>, database: Oid, context: &Context) -> Self {
        nested::enable(context, Recorder::new(table.clone(), database, false));
        Self {
            settings: context.settings.clone(),
            options: Options::read(&context.settings),
            recorder: Recorder::new(table.clone(), database, true),
            running: None,
            suspended: BTreeMap::new(),
            describing_micros: 0,
            unused_time: None,
            taken_back: Weak::new(),
        }
    }

    fn follow(&mut self, settings: &Settings) {
        if !self.settings.is_clone_of(settings) {
            (self.settings, self.options) = (settings.clone(), Options::read(settings));
        }
    }

    /// The query id of a statement, unless `compute_query_id` is off.
    pub(super) fn query_id(&self, statement: &Statement) -> Option<i64> {
        Some(syntax::query_id(statement)).filter(|id| self.options.has_query_ids && *id != 0)
    }

    /// Whether the session calls itself the web console's.
    pub(super) fn is_console(&self) -> bool {
        self.options.is_console
    }

    /// The time at which the running statement began, once. It saves a reading of the clock.
    pub(super) fn take_time(&mut self) -> Option<i64> {
        self.unused_time.take()
    }

    /// The next statement needs no description, so that of an earlier one is no part of its time.
    pub(super) fn forget_description(&mut self) {
        self.describing_micros = 0;
    }

    /// The running statement will be described and executed again, and counts only then.
    pub(super) fn take_back(&mut self) {
        if let Some(call) = self.running.take() {
            self.taken_back = Arc::downgrade(&call.prepared.statement);
        }
    }

    fn log_beginning(&mut self, context: &Context, statement: &Statement) {
        self.follow(&context.settings);
        let logged = std::mem::take(&mut self.taken_back);
        if !std::ptr::eq(logged.as_ptr(), statement) {
            log::beginning(&self.options, context, statement);
        }
    }

    /// The running statement is an EXECUTE of this one.
    pub(super) fn executes(&mut self, named: &Arc<Prepared>) {
        if let Some(call) = &mut self.running {
            let outer = std::mem::replace(&mut call.prepared, named.clone());
            call.sent.get_or_insert(outer);
        }
    }

    /// The time at which planning begins, if that is tracked.
    pub(super) fn begin_planning(&self, context: &Context) -> Option<i64> {
        self.options.tracks_planning.then(|| context.clock_time())
    }

    /// The running statement has got a new plan. `began`: from [`Self::begin_planning`].
    pub(super) fn planned(&mut self, env: &Env, began: Option<i64>) {
        if let Some(call) = &mut self.running {
            call.planned_for = Some(env.catalog.version);
            call.planning_micros =
                began.map(|began| (env.context.clock_time() - began).max(0).unsigned_abs());
        }
    }
}

impl EngineSession {
    /// A statement was bound, which may have waited for the cluster. If it runs next, that time is
    /// a part of its own.
    pub(super) fn note_description(&mut self, statement: &Statement, began: i64, has_failed: bool) {
        self.tracker.describing_micros = ((self.engine.clock)() - began).max(0);
        if has_failed {
            self.tracker.log_beginning(&self.context, statement);
        }
    }

    pub(super) fn begin_call(&mut self, prepared: &Arc<Prepared>, now: i64) {
        let describing = std::mem::take(&mut self.tracker.describing_micros);
        let micros = if self.was_just_described(prepared) {
            describing
        } else {
            0
        };
        self.tracker.log_beginning(&self.context, &prepared.statement);
        self.tracker.unused_time = Some(now);
        self.tracker.running = Some(Call {
            prepared: prepared.clone(),
            sent: None,
            planned_for: None,
            planning_micros: None,
            portal: None,
            since: now,
            micros,
            rows: 0,
        });
    }

    pub(super) fn note_execution(&mut self, execution: &Execution) {
        match (execution, &mut self.tracker.running) {
            (Execution::Done(tag), _) => self.complete_call(tag),
            (Execution::Rows(portal), Some(call)) => call.portal = Some(*portal),
            _ => {}
        }
    }

    /// The client asks for rows of a portal.
    pub(super) fn resume_call(&mut self, portal: Portal) {
        if let Some(mut call) = self.tracker.suspended.remove(&portal) {
            call.since = (self.engine.clock)();
            self.context.backend.resume(call.since);
            self.context.tally.enter(None, call.since);
            self.tracker.running = Some(call);
        }
    }

    /// `limit`: the most rows that the client has asked for; 0: all.
    pub(super) fn note_batch(&mut self, portal: Portal, limit: usize, batch: &Batch) {
        let Some(call) = self
            .tracker
            .running
            .as_mut()
            .filter(|call| call.portal == Some(portal))
        else {
            return;
        };
        call.rows += batch.rows.len() as u64;
        if let Some(tag) = &batch.done {
            self.complete_call(tag);
        } else if limit > 0
            && let Some(mut call) = self.tracker.running.take()
        {
            call.micros += ((self.engine.clock)() - call.since).max(0);
            self.tracker.suspended.insert(portal, call);
        }
    }

    /// As in PostgreSQL, a statement has succeeded if its client wants no more of its rows.
    pub(super) fn close_call(&mut self, portal: Portal) {
        if let Some(call) = self.tracker.suspended.remove(&portal) {
            self.statement_ended(&call, (self.engine.clock)(), None);
        }
    }

    /// The running statement has ended with this command tag.
    pub(super) fn complete_call(&mut self, tag: &str) {
        if let Some(call) = &mut self.tracker.running {
            call.rows = rows_in(tag);
        }
        self.end_running(None);
    }

    /// `failure`: the SQLSTATE of the running statement.
    pub(super) fn end_running(&mut self, failure: Option<&str>) {
        self.tracker.unused_time = None;
        if let Some(mut call) = self.tracker.running.take() {
            let now = (self.engine.clock)();
            call.micros += (now - call.since).max(0);
            self.statement_ended(&call, now, failure);
        }
    }

    /// Any client can pose as the web console, so that hides nothing which uses tables or routines.
    fn is_monitoring(&self, prepared: &Arc<Prepared>) -> bool {
        if !self.tracker.is_console() && !prepared.statement.text.starts_with(CONSOLE_MARK) {
            return false;
        }
        match syntax::tree(&prepared.statement) {
            Some(Tree::Dml(Dml::Query(_))) => {
                last_plan(prepared).is_some_and(|plan| !plan.properties.uses_user_objects)
            }
            Some(
                Tree::Transaction(_) | Tree::Set { .. } | Tree::Reset(_) | Tree::Show(_) | Tree::Discard(_),
            ) => true,
            _ => false,
        }
    }

    /// Every statement of a client comes here once. `failure`: its SQLSTATE.
    fn statement_ended(&mut self, ended: &Call, at: i64, failure: Option<&str>) {
        let is_hidden = self.is_monitoring(&ended.prepared);
        self.contention
            .settle(Some(&*ended.prepared.statement), &self.context, failure);
        if !is_hidden {
            let metrics = &self.engine.monitor.metrics;
            metrics.statement(
                self.context.session_id,
                syntax::tree(&ended.prepared.statement),
                ended.micros,
            );
        }
        if failure.is_some() {
            return;
        }
        log::end(&self.tracker.options, &self.context, ended, at);
        let statement = &ended.prepared.statement;
        if is_hidden || !self.tracker.options.tracks(statement) {
            return;
        }
        let sample = Sample {
            micros: ended.micros,
            rows: ended.rows,
            at,
            planned_for: ended.planned_for,
            planning_micros: ended.planning_micros,
        };
        let wants_plan = self.tracker.recorder.record(&self.context, statement, &sample);
        if wants_plan && let Some(plan) = last_plan(&ended.prepared) {
            let text = plain_text(&plan.plan, self.context.clone(), self.engine.known_catalog());
            self.tracker.recorder.keep_plan(&self.context, statement, text);
        }
    }
}

/// The rows that a statement with this command tag has returned or changed.
fn rows_in(tag: &str) -> u64 {
    let count = tag.rsplit_once(' ').filter(|(command, _)| *command != "MOVE");
    count.and_then(|(_, count)| count.parse().ok()).unwrap_or(0)
}
