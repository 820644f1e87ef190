//! Runs statements: queries and changes of rows as plans, the others as changes of the catalogue.

use std::sync::Arc;

use futures::TryStreamExt;
use sqlparser::ast;

use super::Engine;
use super::client::EngineSession;
use super::lock_table;
use super::modes::takes_snapshot;
use super::plans::plan;
use super::portal::OpenPortal;
use super::transaction::{Checksum, Open, Step, checksum_of, failed};
use meridian_sql_binder::Binder;
use meridian_sql_ir::catalog::{Catalog, keys};
use crate::ddl::{Ddl, Done};
use meridian_sql_types::error::state;
use meridian_sql_executor::{Rows, Run, SequenceCall, produce};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::plan::Plan;
use crate::session::{Execution, Prepared, Statement, TransactionStatus};
use crate::syntax::Extension;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// What a statement returns.
pub(crate) enum Outcome {
    /// A tag.
    Done(String),
    /// Rows.
    Rows(Rows<'static>, Kind),
}

/// The kind of a statement that returns rows, for its tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// SELECT
    Select,
    /// INSERT
    Insert,
    /// UPDATE
    Update,
    /// DELETE
    Delete,
    /// FETCH, with the number of its rows.
    Fetch(usize),
    /// A statement about the session, such as SHOW.
    Other(&'static str),
}

impl Kind {
    pub(crate) fn of(statement: &ast::Statement) -> Self {
        match statement {
            ast::Statement::Insert(_) => Self::Insert,
            ast::Statement::Update(_) => Self::Update,
            ast::Statement::Delete(_) => Self::Delete,
            ast::Statement::Query(query) => match &*query.body {
                ast::SetExpr::Insert(_) => Self::Insert,
                ast::SetExpr::Update(_) => Self::Update,
                ast::SetExpr::Delete(_) => Self::Delete,
                _ => Self::Select,
            },
            _ => Self::Select,
        }
    }

    /// The tag of CommandComplete.
    pub(crate) fn tag(self, rows: u64, run: &Run) -> String {
        let affected = run.affected.load(std::sync::atomic::Ordering::Relaxed);
        match self {
            Self::Select => format!("SELECT {rows}"),
            Self::Insert => format!("INSERT 0 {affected}"),
            Self::Update => format!("UPDATE {affected}"),
            Self::Delete => format!("DELETE {affected}"),
            Self::Fetch(count) => format!("FETCH {count}"),
            Self::Other(tag) => tag.to_owned(),
        }
    }
}

impl EngineSession {
    pub(super) async fn run_statement(
        &mut self,
        prepared: Arc<Prepared>,
        params: Vec<Datum>,
    ) -> SqlResult<Execution> {
        let is_alone = std::mem::take(&mut self.is_alone);
        let statement = prepared.statement.clone();
        let Some(tree) = &statement.tree else {
            return match &statement.extension {
                Some(extension) => Box::pin(self.run_extension(&prepared, extension)).await,
                None => Ok(Execution::Done(String::new())),
            };
        };
        if self.status == TransactionStatus::Failed && !ends_transaction(tree) {
            return Err(failed());
        }
        self.begin_statement().await?;
        self.check_limits(tree)?;
        self.has_snapshot |= takes_snapshot(tree);
        if let ast::Statement::Lock(_) = tree {
            return Box::pin(self.lock_table(&prepared)).await;
        }
        if let ast::Statement::Copy {
            source, to, target, ..
        } = tree
            && let Some(Extension::Copy(clauses)) = &statement.extension
        {
            return Box::pin(self.copy_statement(source, *to, target, clauses, &statement.text)).await;
        }
        if !is_planned(tree) {
            // Boxed, because every query would otherwise allocate and move their large futures.
            return match Box::pin(self.utility(tree, &statement.text, &params)).await? {
                Some(execution) => Ok(execution),
                None => Box::pin(self.run_change(&prepared)).await,
            };
        }
        if !self.portals.is_empty() {
            // Many small results that stay open must not use up what is kept for other sessions.
            self.engine.budget.check_room()?;
        }
        if is_alone && let Some(execution) = self.run_at_once(&prepared, tree, &params).await? {
            return Ok(execution);
        }
        if self.begin.read_only && is_change(tree) {
            return Err(read_only(&statement));
        }
        if is_change(tree) {
            self.read_ahead().await;
        }
        // Only a load may need them again.
        let again = loaded_table(tree).map(|_| params.clone());
        let mut taken = Vec::new();
        match (
            self.run_planned(&prepared, tree, params, false, &mut taken).await,
            again,
        ) {
            // Too many rows, unless they can be committed ahead.
            (Err(error), Some(params)) if error.code == state::PROGRAM_LIMIT_EXCEEDED => {
                match Box::pin(self.begin_load(tree)).await? {
                    true => self.run_planned(&prepared, tree, params, true, &mut taken).await,
                    false => Err(error),
                }
            }
            (result, _) => result,
        }
    }

    /// Runs the transaction again up to now, so that the rows of INSERT … SELECT can be committed
    /// ahead. Returns whether that is possible.
    async fn begin_load(&mut self, tree: &ast::Statement) -> SqlResult<bool> {
        let Some(open) = &self.open else {
            return Ok(false);
        };
        if !open.is_replayable || !open.savepoints.is_empty() {
            return Ok(false);
        }
        let engine = self.engine.clone();
        let mut again = match engine.replay(open, &self.sequences).await {
            Ok(Some(again)) => again,
            Err(error) if error.code == state::OBJECT_IN_USE => {
                let conflict = SqlError::new(state::SERIALIZATION_FAILURE, error.message);
                return Err(conflict.hint("Run the transaction again."));
            }
            Ok(None) | Err(_) => return Ok(false),
        };
        let path = self.search_path(&again.catalog);
        let is_ahead = load_ahead(&mut again, tree, &self.context, &path).await?;
        match is_ahead {
            false => again.txn.rollback().await,
            true => {
                again.constraints.clone_from(&open.constraints);
                if let Some(old) = self.open.replace(again) {
                    old.txn.rollback().await;
                }
            }
        }
        Ok(is_ahead)
    }

    /// `taken`: the values of sequences from a run that has failed, before and after this one.
    async fn run_planned(
        &mut self,
        prepared: &Arc<Prepared>,
        tree: &ast::Statement,
        params: Vec<Datum>,
        is_load: bool,
        taken: &mut Vec<SequenceCall>,
    ) -> SqlResult<Execution> {
        let has_fresh_snapshot = self.open.is_none() && !self.begin.serializable;
        if self.open.is_none() {
            let mut expected = self.expected(prepared, &params).unwrap_or_default();
            if let Some(table) = loaded_table(tree).filter(|_| has_fresh_snapshot) {
                expected.reads.extend(self.expected_epochs(table));
            }
            Box::pin(self.begin_transaction(expected)).await?;
        }
        let catalog = self.transaction().await?.catalog.clone();
        // Only now does it have the time of the transaction.
        let context = self.context.clone();
        let values = params.into_iter().zip(&prepared.parameters);
        let params: Arc<[Datum]> = values
            .map(|(value, ty)| catalog.parameter(value, *ty, &context))
            .collect::<SqlResult<_>>()?;
        let search_path = self.search_path(&catalog);
        let plan = self.plan(prepared, tree, &catalog)?;
        let engine = self.engine.clone();
        let sequences = self.sequences.clone();
        let open = self.transaction().await?;
        let run = engine.run(open, &sequences, std::mem::take(taken));
        run.sequence_calls().has_fresh_snapshot = has_fresh_snapshot;
        let step = Step {
            prepared: prepared.clone(),
            plan: Some((Arc::downgrade(&plan), Arc::downgrade(&catalog))),
            params: params.clone(),
            context: context.clone(),
            search_path,
            taken: Vec::new(),
            checksum: 0,
            is_load,
        };
        let mut outcome = start_plan(&run, plan, open.catalog.clone(), &params, &context, tree).await;
        if outcome.is_ok() && !is_load && loaded_table(tree).is_some() && open.txn.may_overflow(0, 0) {
            // Reports now if there were too many writes, while the statement can still run again.
            let written = open.txn.get(vec![keys::catalog_version()], false).await;
            outcome = written.and(outcome);
        }
        let outcome = outcome.inspect_err(|_| *taken = std::mem::take(&mut run.sequence_calls().made))?;
        self.apply_requested_settings()?;
        match outcome {
            Outcome::Done(tag) => {
                self.record(step, checksum_of(&tag), &run);
                Ok(Execution::Done(tag))
            }
            Outcome::Rows(rows, kind) => {
                // Its place is that of its beginning, however late its rows are read.
                let place = self.record(step, 0, &run);
                Ok(Execution::Rows(self.add_portal(OpenPortal {
                    rows,
                    kind,
                    run: Some(run),
                    ready: Vec::new(),
                    checksum: Checksum::default(),
                    step: place,
                    has_ended: false,
                    failure: None,
                    held: None,
                })))
            }
        }
    }

    async fn run_extension(
        &mut self,
        prepared: &Arc<Prepared>,
        extension: &Extension,
    ) -> SqlResult<Execution> {
        if self.status == TransactionStatus::Failed {
            return Err(failed());
        }
        self.begin_statement().await?;
        match self.utility_extension(extension, &prepared.statement).await? {
            Some(execution) => Ok(execution),
            None => self.run_change(prepared).await,
        }
    }

    /// Runs a statement that changes the catalogue.
    pub(super) async fn run_change(&mut self, prepared: &Arc<Prepared>) -> SqlResult<Execution> {
        self.has_snapshot = true;
        if self.begin.read_only {
            return Err(read_only(&prepared.statement));
        }
        self.refresh_roles().await?;
        self.read_ahead().await;
        let may_build = self.may_build(&prepared.statement);
        let catalog = self.transaction().await?.catalog.clone();
        let context = self.context.clone();
        let search_path = self.search_path(&catalog);
        let (engine, sequences) = (self.engine.clone(), self.sequences.clone());
        let open = self.transaction().await?;
        let run = engine.run(open, &sequences, Vec::new());
        let statement = &prepared.statement;
        let done = change_catalog(open, &run, &context, &search_path, statement, may_build).await?;
        if self.status == TransactionStatus::Open {
            engine.note_discards(self.transaction().await?).await?;
        }
        self.notices.extend(done.notices);
        self.add_temporary(&done.temporary);
        self.apply_requested_settings()?;
        let step = Step {
            prepared: prepared.clone(),
            plan: None,
            params: Arc::new([]),
            context,
            search_path,
            taken: Vec::new(),
            checksum: 0,
            is_load: false,
        };
        self.record(step, checksum_of(&done.tag), &run);
        if let Some(job) = done.completed_job {
            // The job would get another number.
            self.transaction().await?.is_replayable = false;
            return Ok(self.rows(vec![vec![Datum::text(job.to_string())]], "ALTER TABLE"));
        }
        match done.building.is_empty() {
            true => Ok(Execution::Done(done.tag)),
            false => self.build(prepared, done.building, done.tag).await,
        }
    }

    /// Runs a statement of the engine's own.
    pub(super) async fn run_text(&mut self, text: &str) -> SqlResult<()> {
        for statement in crate::syntax::parse(text)? {
            let prepared = Arc::new(Prepared {
                statement,
                parameters: Vec::new(),
                columns: None,
            });
            let recorded = self.open.as_ref().map_or(0, |open| open.changes.len());
            self.run_change(&prepared).await?;
            self.transaction().await?.changes.truncate(recorded);
        }
        Ok(())
    }

    /// Remembers a statement of the transaction, and returns its place.
    pub(super) fn record(&mut self, step: Step, checksum: u64, run: &Run) -> Option<usize> {
        let place = self.open.as_mut()?.add_step(step)?;
        self.complete(place, checksum, run);
        Some(place)
    }

    /// Remembers the result of a statement of the transaction.
    pub(super) fn complete(&mut self, place: usize, checksum: u64, run: &Run) {
        let steps = self.open.as_mut().map(|open| &mut open.steps);
        if let Some(step) = steps.and_then(|steps| steps.get_mut(place)) {
            step.checksum = checksum;
            step.taken.append(&mut run.sequence_calls().made);
        }
    }

    /// Remembers temporary relations.
    fn add_temporary(&mut self, tables: &[(Oid, bool)]) {
        let Some(open) = self.open.as_mut().filter(|_| !tables.is_empty()) else {
            return;
        };
        // Their schema has another number when the statements run again.
        open.is_replayable = false;
        let schema = tables
            .iter()
            .find_map(|(oid, _)| Some(open.catalog.object(*oid)?.schema()));
        let ending = tables.iter().filter(|(_, ends)| *ends).map(|(oid, _)| *oid);
        open.ending.extend(ending);
        if schema.is_some() {
            Arc::make_mut(&mut self.context).temporary_schema = schema;
        }
    }
}

/// Whether a statement is a query or changes rows.
pub(super) fn is_planned(tree: &ast::Statement) -> bool {
    matches!(
        tree,
        ast::Statement::Query(_)
            | ast::Statement::Insert(_)
            | ast::Statement::Update(_)
            | ast::Statement::Delete(_)
    )
}

/// Whether a query or a change of rows changes rows.
pub(super) fn is_change(tree: &ast::Statement) -> bool {
    let writes = |body: &ast::SetExpr| {
        matches!(
            body,
            ast::SetExpr::Insert(_) | ast::SetExpr::Update(_) | ast::SetExpr::Delete(_)
        )
    };
    match tree {
        ast::Statement::Query(query) => {
            let mut with = query.with.iter().flat_map(|with| &with.cte_tables);
            writes(&query.body) || with.any(|cte| writes(&cte.query.body))
        }
        _ => true,
    }
}

/// The table of an INSERT that may have many rows.
fn loaded_table(tree: &ast::Statement) -> Option<&ast::ObjectName> {
    let ast::Statement::Insert(insert) = tree else {
        return None;
    };
    match &insert.table {
        ast::TableObject::TableName(name) => Some(name),
        _ => None,
    }
}

/// Lets the rows of an INSERT be committed ahead, if its table allows it.
pub(super) async fn load_ahead(
    open: &mut Open,
    tree: &ast::Statement,
    context: &Arc<Context>,
    search_path: &[Oid],
) -> SqlResult<bool> {
    let Some(name) = loaded_table(tree) else {
        return Ok(false);
    };
    let catalog = open.catalog.clone();
    let table = Binder::new(&catalog, context, search_path, "", Vec::new()).table(name)?;
    Ok(open.load_ahead(&table, true).await?.is_some())
}

pub(super) fn ends_transaction(tree: &ast::Statement) -> bool {
    matches!(
        tree,
        ast::Statement::Rollback { .. } | ast::Statement::Commit { .. }
    )
}

async fn start_plan(
    run: &Arc<Run>,
    plan: Arc<Plan>,
    catalog: Arc<Catalog>,
    params: &Arc<[Datum]>,
    context: &Arc<Context>,
    tree: &ast::Statement,
) -> SqlResult<Outcome> {
    let env = Arc::new(Env {
        context: context.clone(),
        catalog,
        params: params.clone(),
        outer: Vec::new(),
    });
    let kind = Kind::of(tree);
    let returns_rows =
        !matches!(&*plan, Plan::Modify(modify) if !modify.returns_rows) && !ends_in_modify(&plan);
    if !returns_rows {
        Run::drain(run.rows(&plan, env)).await?;
        return Ok(Outcome::Done(kind.tag(0, run)));
    }
    let shared = run.clone();
    let rows = produce(move |mut out| async move {
        let mut rows = shared.rows(&plan, env);
        while let Some(batch) = rows.try_next().await? {
            out.send(batch).await;
        }
        Ok(())
    });
    if kind == Kind::Select {
        return Ok(Outcome::Rows(rows, kind));
    }
    // RETURNING: all rows are written before the first one is returned, however many the client
    // reads.
    Ok(Outcome::Rows(run.buffered(rows).await?, kind))
}

/// Whether a plan ends with a step that writes and returns nothing, below WITH.
fn ends_in_modify(plan: &Plan) -> bool {
    match plan {
        Plan::With { body, .. } => ends_in_modify(body),
        Plan::Modify(modify) => !modify.returns_rows,
        _ => false,
    }
}

async fn change_catalog(
    open: &mut Open,
    run: &Arc<Run>,
    context: &Arc<Context>,
    search_path: &[Oid],
    statement: &Statement,
    may_build: bool,
) -> SqlResult<Done> {
    let env = Env {
        context: context.clone(),
        catalog: open.catalog.clone(),
        params: Arc::new([]),
        outer: Vec::new(),
    };
    let done = Ddl::run(run, &env, search_path, statement, may_build).await?;
    let Some(mut done) = done else {
        return Err(SqlError::unsupported(first_words(statement, 2)));
    };
    if done.has_changed {
        open.changes.push(crate::syntax::redacted(statement));
    }
    open.catalog = done.catalog.clone();
    if done.tag == "SELECT" {
        let affected = run.affected.load(std::sync::atomic::Ordering::Relaxed);
        done.tag = format!("SELECT {affected}");
    }
    Ok(done)
}

/// The words with which a statement begins, in capitals.
fn first_words(statement: &Statement, count: usize) -> String {
    let shown = match &statement.tree {
        Some(tree) => tree.to_string(),
        None => statement.text.to_string(),
    };
    let words: Vec<&str> = shown.split_whitespace().take(count).collect();
    words.join(" ").to_uppercase()
}

fn read_only(statement: &Statement) -> SqlError {
    let what = format!(
        "cannot execute {} in a read-only transaction",
        first_words(statement, 1)
    );
    SqlError::new(state::READ_ONLY_SQL_TRANSACTION, what)
}

impl Engine {
    /// Runs a statement of a transaction again.
    pub(super) async fn start(&self, open: &mut Open, run: Arc<Run>, step: &Step) -> SqlResult<Outcome> {
        let Step {
            prepared,
            params,
            context,
            search_path,
            ..
        } = step;
        if let Some(tree) = prepared.statement.tree.as_ref().filter(|tree| is_planned(tree)) {
            let known = step
                .plan
                .as_ref()
                .filter(|(_, catalog)| std::ptr::eq(catalog.as_ptr(), &*open.catalog));
            let plan = match known.and_then(|(plan, _)| plan.upgrade()) {
                Some(plan) => plan,
                None => Arc::new(plan(prepared, tree, &open.catalog, context, search_path)?),
            };
            return start_plan(&run, plan, open.catalog.clone(), params, context, tree).await;
        }
        if lock_table::lock_of(step).is_some() {
            open.lock_tables(step)?;
            return Ok(Outcome::Done(lock_table::TAG.to_owned()));
        }
        let statement = &prepared.statement;
        let done = change_catalog(open, &run, context, search_path, statement, false).await?;
        Ok(Outcome::Done(done.tag))
    }
}

/// Reads all rows for their checksum.
pub(super) async fn drain(mut rows: Rows<'static>, checksum: &mut Checksum) -> SqlResult<()> {
    while let Some(batch) = rows.try_next().await? {
        checksum.add(&batch);
    }
    Ok(())
}
