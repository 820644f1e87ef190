//! Runs a client's statement in a frame, and logs it for a replay.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_sql_executor::{Demand, Effects, ExecutionContext, Rows};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::plan::Plan;
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::in_place::boxed;
use meridian_sql_types::session::{Execution, Prepared, Statement, misdescribed};
use meridian_sql_types::{Datum, SqlError, SqlResult};

use super::block::BlockState;
use super::client::EngineSession;
use super::commit::Committed;
use super::conflict_queue::{Contender, has_ended_wait};
use super::frame::{Frame, parameter_values};
use super::group::is_plain;
use super::lagging::needs_exact_catalog;
use super::locked_rows::LockedRows;
use super::modes::takes_snapshot;
use super::plans::{Plannable, StatementPlan, changed_meanwhile};
use super::portal::{OpenPortal, Parts, sendable};
use super::replay::{Step, checksum_of};
use super::routines::Progress;
use super::transaction::{TransactionState, no_transaction};
use super::utility::Issuer;
use crate::syntax;

/// What a statement returns.
pub(super) enum Outcome {
    /// A command tag.
    Done(String),
    Rows(Rows<'static>, Command),
}

/// How one run of a statement that writes or locks has ended.
enum Attempted {
    Done(Execution),
    /// An autocommit statement whose client gets this result only after the commit.
    MustCommit(Outcome),
    Restart,
    /// It has too many rows for a cluster without layers.
    RestartAsLoad,
}

/// What the command tag of a statement says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command {
    Select,
    Insert,
    Update,
    Delete,
    Merge,
    Fetch,
    /// A statement whose tag has no count, such as SHOW.
    Utility(&'static str),
}

impl Command {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Select => "SELECT",
            Self::Insert => "INSERT",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Merge => "MERGE",
            Self::Fetch => "FETCH",
            Self::Utility(name) => name,
        }
    }

    /// The tag of CommandComplete.
    pub(super) fn tag(self, rows: u64, run: Option<&ExecutionContext>) -> String {
        let affected = run.map_or(0, |run| run.affected.load(Ordering::Relaxed));
        match self {
            // The most frequent tags need no formatting.
            Self::Select if rows == 1 => "SELECT 1".to_owned(),
            Self::Insert if affected == 1 => "INSERT 0 1".to_owned(),
            Self::Update if affected == 1 => "UPDATE 1".to_owned(),
            Self::Select => format!("SELECT {rows}"),
            Self::Insert => format!("INSERT 0 {affected}"),
            Self::Update => format!("UPDATE {affected}"),
            Self::Delete => format!("DELETE {affected}"),
            Self::Merge => format!("MERGE {affected}"),
            Self::Fetch => format!("FETCH {rows}"),
            Self::Utility(name) => name.to_owned(),
        }
    }
}

impl EngineSession {
    /// `depth`: how many EXECUTE statements enclose it.
    pub(super) async fn run_statement(
        &mut self,
        prepared: Arc<Prepared>,
        params: Vec<Datum>,
        depth: usize,
    ) -> SqlResult<Execution> {
        self.block.set_autocommit(self.arrival.take_alone());
        let Some(tree) = syntax::tree(&prepared.statement) else {
            return Ok(Execution::Done(String::new()));
        };
        self.check_not_failed(&prepared.statement)?;
        self.depth = depth;
        self.begin_statement().await?;
        self.check_identity(tree)?;
        self.check_limits(tree)?;
        self.block.has_snapshot |= takes_snapshot(tree);
        if takes_snapshot(tree) || matches!(tree, ast::Statement::Lock(_)) {
            self.expect_statement(&prepared, &params);
            self.before_statement(&prepared.statement).await?;
        } else if matches!(tree, ast::Statement::Fetch { .. }) {
            // The cursor was checked when it was opened, but its functions run statements.
            self.follow_privileges().await?;
        }
        if self.lags() && needs_exact_catalog(tree) {
            self.catch_up().await?;
        }
        match tree {
            ast::Statement::Dml(dml) => self.run_dml(&prepared, dml, params).await,
            // Boxed, because every query would otherwise allocate and move their large futures.
            _ => {
                let issuer = &mut Issuer::Client(self);
                boxed(|| issuer.run_utility(&prepared, tree, params)).await
            }
        }
    }

    /// Prepares the snapshot of a statement that is described or run.
    pub(super) async fn before_statement(&mut self, statement: &Statement) -> SqlResult<()> {
        if let Some(lost) = self.last_conflict.take() {
            Box::pin(self.queue_for_retry(lost, statement)).await;
        }
        self.next_snapshot().await?;
        self.follow_privileges().await
    }

    pub(super) fn check_not_failed(&self, statement: &Statement) -> SqlResult<()> {
        if self.block.state != BlockState::Failed || statement.runs_after_failure() {
            return Ok(());
        }
        Err(SqlError::failed_transaction())
    }

    /// The frame of a statement, in a transaction that begins now if there is none.
    pub(super) async fn frame(&mut self, prepared: &Arc<Prepared>, params: Vec<Datum>) -> SqlResult<Frame> {
        self.lagging_transaction().await?;
        self.catch_up_for(prepared).await?;
        self.frame_after(prepared, params, Effects::default(), 0)
    }

    /// `earlier`: the effects of the attempts that were undone, which were so many.
    pub(super) fn frame_after(
        &self,
        prepared: &Arc<Prepared>,
        params: impl IntoIterator<Item = Datum>,
        earlier: Effects,
        attempt: usize,
    ) -> SqlResult<Frame> {
        let open = self.open.as_ref().ok_or_else(no_transaction)?;
        // Such a statement commits before it ends, so no other can be meant.
        let is_dml = || matches!(syntax::tree(&prepared.statement), Some(ast::Statement::Dml(_)));
        if !(self.block.is_autocommit() && open.is_redoable() && is_dml()) {
            open.note_origin(&prepared.statement, &self.context.user);
        }
        open.workspace
            .set_deleting(syntax::is_delete(&prepared.statement));
        self.contention.note_deadlock_timeout(open, &self.context);
        // An autocommit statement restarts instead, with any values.
        self.context.random.begin_statement(!self.block.is_autocommit());
        let env = Env {
            params: parameter_values(params, prepared, &open.catalog, &self.context)?,
            context: self.context.clone(),
            catalog: open.catalog.clone(),
            outer: Vec::new(),
        };
        let mut run = self.engine.new_run(open, &self.sequences, earlier);
        (run.is_read_only, run.attempt) = (self.modes.begin.read_only, attempt);
        if attempt > 0 {
            open.scope.held.offer_kept();
        }
        run.sequence_calls().has_fresh_snapshot = open.has_fresh_snapshot && !open.begin.serializable;
        Ok(Frame {
            run: Arc::new(run),
            env: Arc::new(env),
            statistics: open.statistics.clone(),
            search_path: self.search_path(&open.catalog),
            prepared: prepared.clone(),
            variables: None,
            depth: self.depth,
        })
    }

    pub(super) async fn run_dml(
        &mut self,
        prepared: &Arc<Prepared>,
        dml: &ast::Dml,
        params: Vec<Datum>,
    ) -> SqlResult<Execution> {
        if self.has_portals() {
            // Many small results that stay open must not use up what is kept for other sessions.
            self.context.memory.check_room()?;
        }
        if self.block.is_autocommit()
            && self.open.is_none()
            && matches!(dml, ast::Dml::Query(_))
            && let Some(execution) = self.run_point_query(prepared, &params).await?
        {
            return Ok(execution);
        }
        // Boxed, so that the future of a point query stays small.
        let (_, execution) = boxed(|| self.run_planned(prepared, Plannable::Dml(dml), params)).await?;
        self.leave_group().await;
        Ok(execution)
    }

    /// Plans a statement and starts it, again if it is outdated. An autocommit statement that
    /// writes is committed too, so that it can be retried after a conflict whatever its result is.
    pub(super) async fn run_planned(
        &mut self,
        prepared: &Arc<Prepared>,
        body: Plannable<'_>,
        params: Vec<Datum>,
    ) -> SqlResult<(Arc<StatementPlan>, Execution)> {
        let prefetches_epochs = self.open.is_none() && !self.modes.begin.serializable;
        let mut new_objects = self.new_objects();
        if self.open.is_none() {
            let inserted = body.inserted_table().filter(|_| prefetches_epochs);
            let expected = self.expected(prepared, &params, inserted);
            self.begin_transaction(expected).await?;
        }
        if self.lags() {
            Box::pin(self.catch_up_for(prepared)).await?;
        }
        let (mut earlier, mut attempt, mut contender) = (self.block.group.values(), 0, Contender::default());
        let is_autocommit = self.block.is_autocommit();
        let held = self
            .open
            .as_ref()
            .map(|open| (open.scope.held.clone(), open.scope.held.mark()));
        loop {
            let frame = self.frame_after(prepared, params.iter().cloned(), earlier.clone(), attempt)?;
            frame.run.sequence_calls().has_prefetched_epochs = prefetches_epochs && attempt == 0;
            let plan = match self.plan(&frame, body).await {
                Err(error) if Box::pin(self.finds_new_objects(&mut new_objects, &error)).await? => {
                    continue;
                }
                Err(error)
                    if Box::pin(self.finds_new_definitions(&frame.run, &frame.env, &error)).await? =>
                {
                    if let Some((held, mark)) = &held {
                        held.restart_statement(*mark);
                    }
                    self.block.group.restart();
                    self.context.objects.take_notices();
                    attempt += 1;
                    continue;
                }
                Err(error) if self.was_just_described(prepared) => {
                    let error = changed_meanwhile(error);
                    let may_describe_again =
                        error.is_refusal() && self.is_read_committed() && earlier.are_harmless();
                    if !may_describe_again || !self.plans.unconfirm(prepared) {
                        return Err(error);
                    }
                    // It keeps its locks, so that the columns cannot change once more.
                    if let Some((held, _)) = &held {
                        held.restart_statement(held.mark());
                    }
                    self.end_group().await;
                    return Err(misdescribed());
                }
                plan => plan?,
            };
            // The schema may have changed since the rehearsal.
            if self.block.group.is_running() && !is_plain(&plan) {
                self.end_group().await;
            }
            if !plan.properties.writes && !self.cursors.may_lock(&plan.properties) {
                // Any routine may fetch, if only through a trigger or an operator.
                let may_fetch = (plan.properties.cursor.as_ref())
                    .is_some_and(|cursor| cursor.is_volatile || plan.properties.may_fetch);
                if may_fetch && Box::pin(self.lock_cursors()).await? {
                    continue;
                }
                let frame = match &plan.properties.cursor {
                    Some(cursor) if cursor.can_run_apart => Box::pin(self.frame_apart(frame)).await?,
                    _ => frame,
                };
                let outcome = frame.start(&plan).await?;
                let execution = self.finish_plan(&frame, &plan, outcome, false)?;
                return Ok((plan, execution));
            }
            let attempted = self.attempt(&frame, &plan, body, &mut contender).await?;
            let is_load = matches!(attempted, Attempted::RestartAsLoad);
            match attempted {
                Attempted::Done(execution) => {
                    // The locks of an autocommit statement end with it anyway.
                    if let Some((held, _)) = held.filter(|_| attempt > 0 && !is_autocommit) {
                        held.release_spare().await;
                    }
                    return Ok((plan, execution));
                }
                Attempted::MustCommit(outcome) => {
                    earlier = frame.run.take_effects();
                    let run = matches!(outcome, Outcome::Rows(..)).then(|| frame.run.clone());
                    // Its memory is still in the cache, and serves others while the commit waits.
                    drop(frame);
                    let committed = self.commit_statement(&mut contender).await?;
                    if committed == Committed::Yes {
                        return Ok((plan, self.finish_committed(outcome, run)));
                    }
                }
                Attempted::Restart | Attempted::RestartAsLoad => earlier = frame.run.take_effects(),
            }
            contender.is_load = is_load;
            if let Some((held, mark)) = &held {
                held.restart_statement(*mark);
            }
            self.block.group.restart();
            self.context.take_requests();
            self.context.objects.take_notices();
            attempt += 1;
        }
    }

    /// Runs a statement that writes or locks once.
    async fn attempt(
        &mut self,
        frame: &Frame,
        plan: &Arc<StatementPlan>,
        body: Plannable<'_>,
        contender: &mut Contender,
    ) -> SqlResult<Attempted> {
        let is_load = contender.is_load;
        if self.block.is_autocommit() && frame.run.attempt == 0 {
            self.contention.begin_trace(&self.context);
        }
        if plan.properties.writes && self.has_portals() {
            Box::pin(self.read_ahead_of_write()).await;
        }
        // The rows of a bulk load cannot be undone.
        let start = if is_load {
            None
        } else {
            Some(self.statement_start().await?)
        };
        let is_procedure = matches!(plan.properties.command, Command::Utility(_));
        let mut parts = None;
        let started = if is_procedure && self.block.is_autocommit() && !self.has_portals() {
            match Box::pin(self.run_procedure(frame, plan, contender)).await? {
                Progress::Atomic(started) => started,
                Progress::NonAtomic(outcome) => {
                    return self.finish_plan(frame, plan, outcome, false).map(Attempted::Done);
                }
                Progress::Refused => return Ok(Attempted::Restart),
            }
        } else if let Some(first) = self.first_part(plan, body) {
            let started = Box::pin(self.start_in_parts(frame, plan, first)).await;
            started.map(|(rows, first_part)| {
                parts = first_part;
                Outcome::Rows(rows, Command::Select)
            })
        } else {
            if plan.properties.locks && frame.run.locking.snapshot.is_some() {
                frame.run.note_demand(&plan.plan, Demand::All);
            }
            frame.start(plan).await
        };
        let result = self.lock_changes(frame, plan, started).await;
        let restart = match (result.as_ref().err(), start) {
            (_, None) => None,
            (Some(error), _) if has_ended_wait(error) => None,
            (Some(error), _) if error.code == state::PROGRAM_LIMIT_EXCEEDED => {
                let can_load = Box::pin(self.prepare_bulk_insert(body)).await?;
                can_load.then_some(Attempted::RestartAsLoad)
            }
            (None, Some(start)) if self.may_have_hot_rows(frame) => {
                let restarts = Box::pin(self.lock_hot_rows(frame, start)).await?;
                restarts.then_some(Attempted::Restart)
            }
            // Any other error may be due to an outdated row.
            (_, Some(start)) => self.restarts(start).await?.then_some(Attempted::Restart),
        };
        frame.run.release_unreported().await?;
        if let Some(restart) = restart {
            return Ok(restart);
        }
        let mut outcome = result?;
        let may_restart = |open: &TransactionState| open.log.is_complete();
        if self.block.is_autocommit() && plan.properties.writes && self.open.as_ref().is_some_and(may_restart)
        {
            if let Outcome::Rows(rows, command) = outcome {
                outcome = Outcome::Rows(sendable(rows, frame).await?, command);
            }
            return Ok(Attempted::MustCommit(outcome));
        }
        let execution = self.finish_plan(frame, plan, outcome, is_load)?;
        if let Execution::Rows(portal) = &execution
            && let Some(portal) = self.portals.get_mut(&portal.0)
        {
            portal.parts = parts;
        }
        Ok(Attempted::Done(execution))
    }

    /// For a query that locks and is read in parts: how many rows the client wants with it.
    fn first_part(&self, plan: &StatementPlan, body: Plannable<'_>) -> Option<usize> {
        let first = match (body, &plan.properties.cursor) {
            // Only its routines lock, by their fetches. It can restart until it has all its rows.
            (Plannable::Dml(_) | Plannable::Cursor(_), _) if !plan.properties.locks => 0,
            (Plannable::Cursor(declare), Some(cursor)) if !declare.hold && !cursor.is_scrollable => 0,
            (Plannable::Dml(_), _) if self.row_limit > 0 && self.depth == 0 => self.row_limit,
            _ => return None,
        };
        // The routines of a query may write, unless it must commit before it returns a row.
        let is_query = plan.properties.locks && !plan.plan.writes() && !self.block.is_autocommit();
        (!plan.properties.writes || is_query).then_some(first)
    }

    /// Starts such a query, and locks these rows.
    async fn start_in_parts(
        &mut self,
        frame: &Frame,
        plan: &StatementPlan,
        first: usize,
    ) -> SqlResult<(Rows<'static>, Option<Box<Parts>>)> {
        let host = &self.open.as_ref().ok_or_else(no_transaction)?.host;
        let (rows, locked) = LockedRows::open(frame, plan, &host.workspace, Some(first)).await?;
        let Some(locked) = locked else {
            return Ok((rows, None));
        };
        locked.lock_tables(frame, first > 0).await?;
        let changes = locked.claim(frame, host, (0, first)).await?;
        let mut parts = Box::new(Parts::new(locked));
        parts.add(first, changes);
        Ok((rows, Some(parts)))
    }

    /// Takes the locks for what a plan has written.
    async fn lock_changes(
        &mut self,
        frame: &Frame,
        plan: &StatementPlan,
        started: SqlResult<Outcome>,
    ) -> SqlResult<Outcome> {
        if let Some(open) = &mut self.open
            && started.is_ok()
            && open.take_nested_changes()
        {
            if open.is_read_committed() {
                let env = Env {
                    catalog: open.caught_up(frame.env.catalog.clone()),
                    ..(*frame.env).clone()
                };
                Box::pin(open.lock_changed_tables(&self.engine, &env, false)).await?;
            }
            if self.block.is_explicit() {
                Box::pin(self.engine.note_discards(open)).await?;
            }
        }
        if let Some(open) = &self.open {
            let failure = started.as_ref().err();
            open.await_removers(frame, failure).await?;
        }
        let outcome = started?;
        if let Some(upcoming) = self.block.group.upcoming.take() {
            Box::pin(self.begin_group(frame, plan, upcoming)).await?;
        }
        self.lock_writes_of(frame, Some(&*plan.plan))
            .await
            .map(|()| outcome)
    }

    /// READ COMMITTED: waits for the locks on what a statement has written.
    pub(super) async fn lock_writes(&mut self, frame: &Frame) -> SqlResult<()> {
        self.lock_writes_of(frame, None).await
    }

    /// The same, but with its plan it may find that it need not await them.
    async fn lock_writes_of(&mut self, frame: &Frame, plan: Option<&Plan>) -> SqlResult<()> {
        let Some(open) = self.open.as_ref().filter(|open| open.locks_writes()) else {
            return Ok(());
        };
        let is_shared = |storage| open.is_open_to_others(storage);
        let plan = plan.filter(|_| open.may_skip_grants());
        frame.run.lock_writes(&frame.env, plan, is_shared).await
    }

    /// Hands the result of a committed statement to the client. No replay needs it in the log.
    fn finish_committed(&mut self, outcome: Outcome, run: Option<Arc<ExecutionContext>>) -> Execution {
        match outcome {
            Outcome::Done(tag) => {
                self.block.follows_commit = true;
                Execution::Done(tag)
            }
            Outcome::Rows(rows, command) => self.add_portal(OpenPortal {
                hashes_rows: false,
                run,
                ..OpenPortal::new(rows, command)
            }),
        }
    }

    /// Logs a statement, and hands its result to the client.
    fn finish_plan(
        &mut self,
        frame: &Frame,
        plan: &Arc<StatementPlan>,
        outcome: Outcome,
        is_load: bool,
    ) -> SqlResult<Execution> {
        let run = &frame.run;
        self.apply_requested_settings()?;
        let step = Step {
            plan: Arc::downgrade(plan),
            is_load,
            is_leading_query: self
                .open
                .as_ref()
                .is_some_and(|open| open.is_leading_query(&plan.properties)),
            ..Step::of(frame)
        };
        match outcome {
            Outcome::Done(tag) => {
                self.record(step, checksum_of(&tag), run);
                Ok(Execution::Done(tag))
            }
            Outcome::Rows(rows, command) => {
                // Its position in the log is that of its beginning, however late its rows are read.
                let step = self.record(step, 0, run);
                let hashes_rows = step.is_some() && self.may_be_replayed(&plan.properties);
                Ok(self.add_portal(OpenPortal {
                    hashes_rows,
                    run: Some(run.clone()),
                    step,
                    ..OpenPortal::new(rows, command)
                }))
            }
        }
    }

    /// Logs a statement of the transaction, and returns its index.
    pub(super) fn record(&mut self, mut step: Step, checksum: u64, run: &ExecutionContext) -> Option<usize> {
        step.constraints.clone_from(&self.block.constraints);
        let index = self.open.as_mut()?.log.add_step(step)?;
        self.complete(index, checksum, run);
        Some(index)
    }

    /// Logs the result of a statement of the transaction.
    pub(super) fn complete(&mut self, index: usize, checksum: u64, run: &ExecutionContext) {
        let Some(open) = &mut self.open else { return };
        if let Some(draws) = self.context.random.take_draws() {
            open.log.add_draws(index, draws);
        }
        if let Some(step) = open.log.steps.get_mut(index) {
            step.checksum = checksum;
            step.effects.append(run.take_effects());
        }
    }
}
