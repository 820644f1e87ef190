//! Runs upcoming statements to learn their locks, and undoes that.
//!
//! They share only the workspace with their transaction, under a savepoint. Their notices, counts,
//! deferred checks and `currval` go to copies, and they ask no owner for anything.

use std::pin::pin;
use std::sync::Arc;

use futures::future::{Either, select};
use meridian_sql_executor::{Definitions, Effects, ExecutionContext, NeededLocks, TransactionScope};
use meridian_sql_ir::catalog::{Column, Table};
use meridian_sql_ir::expr::{Env, Expr};
use meridian_sql_ir::plan::TableRules;
use meridian_sql_parser::ast;
use meridian_sql_types::random::Random;
use meridian_sql_types::roles::SharedDirectory;
use meridian_sql_types::session::{Given, Invocation, Prepared, Upcoming};
use meridian_sql_types::{Context, SqlError, SqlResult, interrupt};

use super::is_plain;
use crate::engine::Engine;
use crate::engine::describe::{describe_in, with_given_types};
use crate::engine::frame::{Frame, parameter_values};
use crate::engine::plans::{Plannable, StatementPlan};
use crate::engine::statement::Outcome;
use crate::engine::transaction::TransactionState;
use crate::syntax;

const MAX_STATEMENTS: usize = 256;
/// The limit on the keys and ranges that they add to the request.
const MAX_KEYS: usize = 4_096;
/// A rehearsal counts against the first statement's timeout, so it ends when this part has passed.
const TIMEOUT_DIVISOR: i64 = 8;

/// For each statement that was rehearsed, its locks and its sequence values.
#[derive(Default)]
pub(super) struct Rehearsed {
    pub(super) locks: Vec<NeededLocks>,
    pub(super) values: Vec<Option<Effects>>,
}

pub(super) struct Rehearsal<'a> {
    engine: &'a Engine,
    open: &'a TransactionState,
    /// The statement that really runs.
    first: &'a Frame,
    context: Arc<Context>,
    scope: Arc<TransactionScope>,
    may_take_values: bool,
    plans: Vec<(Arc<Prepared>, Arc<StatementPlan>)>,
}

impl<'a> Rehearsal<'a> {
    pub(super) fn new(
        engine: &'a Engine,
        open: &'a TransactionState,
        first: &'a Frame,
        may_take_values: bool,
    ) -> Self {
        let context = Context {
            random: Random::default(),
            track_counts: false,
            // The audit log hears of a refusal when the statement runs.
            directory: SharedDirectory::default(),
            objects: Arc::default(),
            requests: Arc::default(),
            ..Context::clone(&first.env.context)
        };
        let scope = TransactionScope::new(open.scope.held.clone());
        scope
            .constraints
            .lock()
            .clone_from(&open.scope.constraints.lock());
        Self {
            engine,
            open,
            first,
            may_take_values: may_take_values && !context.settings.is_on("meridian.ordered_sequences"),
            context: Arc::new(context),
            scope: Arc::new(scope),
            plans: Vec::new(),
        }
    }

    /// Rehearses up to the first statement that is not plain or fails.
    pub(super) async fn run(mut self, upcoming: Box<dyn Upcoming>) -> SqlResult<Rehearsed> {
        let mut rehearsed = Rehearsed::default();
        let (open, samples) = (self.open, self.open.statistics.own_samples());
        let running = Box::pin(self.run_all(upcoming, &mut rehearsed));
        if let Err(error) = open.workspace.rehearse(running).await? {
            tracing::debug!(code = error.code, "a group of statements ends early");
        }
        open.statistics.restore(samples);
        // Unlike the other errors, an interruption would not occur again.
        interrupt::repeat_failure()?;
        Ok(rehearsed)
    }

    async fn run_all(&mut self, mut upcoming: Box<dyn Upcoming>, rehearsed: &mut Rehearsed) -> SqlResult<()> {
        let mut room = MAX_KEYS;
        while rehearsed.locks.len() < MAX_STATEMENTS && self.millis_left() != Some(0) {
            let Some(frame) = self.next_frame(&mut *upcoming)? else {
                break;
            };
            let plan = self.plan(&frame).await?;
            let takes_values = plan.properties.may_have_effects;
            if !is_plain(&plan) || takes_values && !self.may_take_values {
                break;
            }
            let result = self.run_in_time(&frame, &plan).await;
            // Even a statement that fails is a member, so that it uses its values.
            rehearsed
                .values
                .push(takes_values.then(|| frame.run.take_effects()));
            let needed = frame
                .run
                .needed_locks(&frame.env, |storage| self.open.is_open_to_others(storage));
            let Some(needed) = needed.filter(|needed| result.is_ok() && needed.size() <= room) else {
                rehearsed.locks.push(NeededLocks::default());
                return result;
            };
            room -= needed.size();
            rehearsed.locks.push(needed);
        }
        Ok(())
    }

    /// `None`: there is no timeout.
    fn millis_left(&self) -> Option<u64> {
        let timeout = self.context.settings.integer("statement_timeout");
        (timeout > 0).then(|| {
            let passed = ((self.engine.clock)() - self.context.statement_time) / 1_000;
            (timeout / TIMEOUT_DIVISOR - passed).max(0).unsigned_abs()
        })
    }

    async fn run_in_time(&self, frame: &Frame, plan: &StatementPlan) -> SqlResult<()> {
        let running = pin!(async {
            match frame.start(plan).await? {
                Outcome::Rows(rows, _) => ExecutionContext::drain(rows).await.map(drop),
                Outcome::Done(_) => Ok(()),
            }
        });
        let Some(millis) = self.millis_left() else {
            return running.await;
        };
        match select(running, self.engine.store.sleep(millis)).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Err(not_plain()),
        }
    }

    fn next_frame(&self, upcoming: &mut dyn Upcoming) -> SqlResult<Option<Frame>> {
        let next = upcoming.read(&|given| self.describe(given), &self.context)?;
        next.map(|invocation| self.frame(invocation)).transpose()
    }

    /// Finds the types of a statement's parameters. Its columns do not matter.
    fn describe(&self, given: Given<'_>) -> SqlResult<Arc<Prepared>> {
        let (text, types) = match given {
            Given::Parsed(statement) => return Ok(Arc::new(with_given_types(statement, &[]))),
            Given::Name(name) => return self.first.env.context.objects.statement(name),
            Given::Text(text, types) => (text, types),
        };
        let context = &self.context;
        let mut statements = self.engine.parse(text, context, &mut Vec::new())?;
        statements.retain(|statement| !statement.is_empty());
        let [statement] = statements.as_slice() else {
            return Err(not_plain());
        };
        let env = Env::new(context.clone(), self.open.catalog.clone());
        describe_in(statement, types, &env, &self.first.search_path).map(Arc::new)
    }

    fn frame(&self, (prepared, values): Invocation) -> SqlResult<Frame> {
        let catalog = &self.open.catalog;
        let env = Env {
            params: parameter_values(values, &prepared, catalog, &self.context)?,
            ..Env::new(self.context.clone(), catalog.clone())
        };
        let mut run = self
            .engine
            .further_run(self.open, &Arc::default(), Effects::default());
        run.transaction = self.scope.clone();
        Arc::make_mut(&mut run.session).definitions = &NoActions;
        run.locking.snapshot = None;
        run.is_read_only = self.first.run.is_read_only;
        run.sequence_calls().has_fresh_snapshot = self.open.has_fresh_snapshot;
        // No epoch is assumed, because the values must be valid even if the run is cut short.
        run.sequence_calls().has_prefetched_epochs = true;
        Ok(Frame {
            run: Arc::new(run),
            env: Arc::new(env),
            prepared,
            ..self.first.clone()
        })
    }

    async fn plan(&mut self, frame: &Frame) -> SqlResult<Arc<StatementPlan>> {
        let Some(ast::Statement::Dml(dml)) = syntax::tree(&frame.prepared.statement) else {
            return Err(not_plain());
        };
        // Only prepared statements that are still known elsewhere can come again.
        self.plans
            .retain(|(prepared, plan)| Arc::strong_count(prepared) > 1 && !plan.parameters.is_custom());
        for (prepared, plan) in &self.plans {
            if Arc::ptr_eq(prepared, &frame.prepared) && plan.parameters.hold(&frame.env) {
                return Ok(plan.clone());
            }
        }
        let plan = Arc::new(Box::pin(frame.plan_prepared(Plannable::Dml(dml))).await?);
        self.plans.push((frame.prepared.clone(), plan.clone()));
        Ok(plan)
    }
}

fn not_plain() -> SqlError {
    SqlError::unsupported("rehearsing this statement")
}

/// Ends a rehearsal at the action of a foreign key, which may reach triggers and defaults.
struct NoActions;

impl Definitions for NoActions {
    fn rules(&self, _table: &Table, _env: &Env) -> SqlResult<TableRules> {
        Err(not_plain())
    }

    fn expression(&self, _text: &str, _table: &Table, _env: &Env) -> SqlResult<Expr> {
        Err(not_plain())
    }

    fn default(&self, _table: &Table, _column: &Column, _env: &Env) -> SqlResult<Expr> {
        Err(not_plain())
    }
}
