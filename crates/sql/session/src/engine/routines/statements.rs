//! Runs the statements of a body.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::{StreamExt, TryStreamExt, stream};
use meridian_sql_binder::{Shape, Variables};
use meridian_sql_executor::{Demand, Rows, has_locking_limit, produce};
use meridian_sql_ir::expr::{Fields, Row};
use meridian_sql_ir::store::{STATEMENT_ROWS, pace};
use meridian_sql_parser::ast::{Dml, Statement as Tree};
use meridian_sql_plpgsql::{Collected, LoopSource, Reader, Spi as _, Statement as _};
use meridian_sql_types::error::state;
use meridian_sql_types::memory::Held;
use meridian_sql_types::session::Prepared;
use meridian_sql_types::{Context, Datum, SqlError, SqlResult};

use super::embedded::Planned;
use super::spi::Present;
use super::{Embedded, Spi};
use crate::engine::cursor::{CountedRows, CursorPlan, LoopRows};
use crate::engine::frame::Frame;
use crate::engine::locked_rows::{LockedRows, LoopQuery};
use crate::engine::plans::Plannable;
use crate::engine::plans::trial::unaudited;
use crate::engine::statement::Command;
use crate::engine::tracking::NestedCall;

/// A statement that has begun. If it writes, it has written everything.
pub(crate) struct Opened {
    /// `None`: it is of a kind that returns no rows.
    pub(crate) columns: Option<Fields>,
    pub(crate) rows: Rows<'static>,
    /// How many rows it has changed, if it is of a kind that does.
    pub(crate) changed: Option<u64>,
    /// For the query of a cursor that locks, or that of a buffered loop if it also has a LIMIT.
    pub(crate) locked: Option<Arc<LockedRows>>,
    /// For that of any other such loop.
    pub(crate) limited: Option<Box<LoopQuery>>,
}

/// The rows for a cursor, or the query that will give them.
pub(in crate::engine) struct CursorResult {
    pub(in crate::engine) plan: CursorPlan,
    pub(in crate::engine) rows: CountedRows,
    pub(in crate::engine) unread: Option<Unread>,
    pub(in crate::engine) locked: Option<Arc<LockedRows>>,
}

/// How a body reads the rows of a statement.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reading {
    /// Before it goes on.
    Eagerly,
    /// The same, but only so many.
    First(usize),
    /// The same, as the value of an expression.
    AsValue,
    /// Streamed while it goes on.
    Streaming,
    /// The same, by a loop that may end early.
    UntilExit,
    /// By a loop whose rows outlast their snapshot.
    Buffered,
    /// Through a cursor. If the query locks, then perhaps only the rows that are fetched.
    Locking { may_defer: bool },
}

/// A query that has its plan and its view of the tables, and has not begun.
#[derive(Clone)]
pub(crate) struct Unread(Arc<Planned>, Frame);

impl Unread {
    /// Runs it as the user of a context.
    pub(in crate::engine) async fn read(self, context: Arc<Context>) -> SqlResult<CountedRows> {
        let Self(planned, mut frame) = self;
        Arc::make_mut(&mut frame.env).context = context;
        let opened = Opened {
            columns: planned.columns.clone(),
            rows: frame.open(&planned.statement).await?,
            changed: None,
            locked: None,
            limited: None,
        };
        let Collected { rows, held, .. } = opened.collect(frame.run.memory.hold(), usize::MAX).await?;
        Ok(CountedRows { rows, held })
    }
}

impl Opened {
    /// Reads at most so many rows.
    pub(super) async fn collect(mut self, mut held: Held, limit: usize) -> SqlResult<Collected> {
        let mut rows = Vec::new();
        while rows.len() < limit
            && let Some(mut batch) = self.rows.try_next().await?
        {
            batch.truncate(limit - rows.len());
            held.add_rows(&batch)?;
            rows.append(&mut batch);
        }
        Ok(Collected {
            columns: self.columns,
            count: self.changed.unwrap_or(rows.len() as u64),
            rows,
            held,
        })
    }

    pub(super) fn counted(mut self, call: Option<Box<NestedCall>>) -> Self {
        if let Some(call) = call {
            self.rows = call.follow(self.rows, self.changed);
        }
        self
    }

    /// A statement whose rows are computed already.
    pub(in crate::engine) fn listed(columns: Option<Fields>, rows: Vec<Row>) -> Self {
        Self {
            columns,
            rows: stream::iter((!rows.is_empty()).then_some(Ok(rows))).boxed(),
            changed: None,
            locked: None,
            limited: None,
        }
    }
}

/// The batches that hold the first rows. It computes no further one, whose rows might be locked.
fn first_batches(mut rows: Rows<'static>, mut limit: usize) -> Rows<'static> {
    produce(move |mut out| async move {
        while limit > 0
            && let Some(batch) = rows.try_next().await?
        {
            limit = limit.saturating_sub(batch.len());
            out.send(batch).await;
        }
        Ok(())
    })
}

impl Spi {
    /// Whether a query may be read in another transaction or snapshot than that of its beginning.
    fn outlasts_snapshot(&self, reader: Reader) -> bool {
        self.may_commit() && reader.may_commit || self.locks_by_statement()
    }

    pub(super) fn frame_for(&self, prepared: &Arc<Prepared>, present: Present) -> Frame {
        let level = self.level();
        Frame {
            run: Arc::new(level.statement_run(self.is_volatile)),
            env: present.env,
            search_path: present.search_path,
            statistics: level.host.statistics.clone(),
            prepared: prepared.clone(),
            variables: None,
            depth: 0,
        }
    }

    /// Runs the query of a cursor. With `may_stay_unread` a plain query is only planned.
    pub(in crate::engine) async fn cursor_result(
        &self,
        query: &Embedded,
        variables: &dyn Variables,
        reader: Reader,
        may_stay_unread: bool,
    ) -> SqlResult<CursorResult> {
        query.is_for_cursor.store(true, Ordering::Relaxed);
        if may_stay_unread
            && let Some(body @ Plannable::Dml(Dml::Query(_))) = query.tree().and_then(Plannable::of)
        {
            let (planned, frame) = self.planned(query, body, variables).await?;
            let (plan, properties) = (&planned.statement.plan, &planned.statement.properties);
            if !plan.writes() && properties.permanent_write.is_none() {
                frame.run.freeze()?;
                frame.run.opened_by.get_or_init(|| frame.env.context.user.clone());
                return Ok(CursorResult {
                    plan: properties.cursor.clone().unwrap_or_default(),
                    rows: CountedRows::new(self.hold()),
                    unread: Some(Unread(planned, frame)),
                    locked: None,
                });
            }
        }
        let may_defer = reader.may_stop && !self.outlasts_snapshot(reader);
        let (mut opened, planned) = self
            .begin(query, variables, Reading::Locking { may_defer })
            .await?;
        let locked = opened.locked.take();
        let Collected {
            columns, rows, held, ..
        } = opened.collect(self.hold(), usize::MAX).await?;
        let plan = planned.and_then(|planned| planned.statement.properties.cursor.clone());
        Ok(CursorResult {
            plan: plan.unwrap_or_else(|| CursorPlan::of_fields(columns.unwrap_or_default())),
            rows: CountedRows { rows, held },
            unread: None,
            locked,
        })
    }

    /// How a FOR loop fetches. PostgreSQL fetches no row ahead where the body could commit.
    fn loop_demand(&self) -> Demand {
        match self.may_commit() {
            true => Demand::First(1),
            false => Demand::Loop,
        }
    }

    /// Begins the statement of a FOR loop.
    pub(super) async fn begin_loop(
        &self,
        statement: &Embedded,
        variables: &dyn Variables,
        reader: Reader,
    ) -> SqlResult<(Fields, LoopSource)> {
        let reading = match reader.may_stop {
            _ if self.outlasts_snapshot(reader) => Reading::Buffered,
            true => Reading::UntilExit,
            false => Reading::Streaming,
        };
        statement.is_for_loop.store(true, Ordering::Relaxed);
        let (mut opened, planned) = self.begin(statement, variables, reading).await?;
        let columns = opened.columns.take().unwrap_or_default();
        let Some(plan) = (planned.as_ref()).and_then(|planned| planned.statement.properties.cursor.as_ref())
        else {
            return Ok((columns, LoopSource::Rows(opened.rows)));
        };
        let host = self.level().host.clone();
        let rows = Arc::new(LoopRows::new(
            opened,
            plan,
            host.workspace.clone(),
            self.loop_demand(),
        ));
        if self.may_commit() {
            let mut loops = host.loops.lock();
            loops.retain(|earlier| earlier.strong_count() > 0);
            loops.push(Arc::downgrade(&rows));
        }
        Ok((columns, LoopSource::Locked(rows)))
    }

    /// The value of a query with one column and at most one row.
    pub(super) async fn computed_value(
        &self,
        query: &Embedded,
        variables: &dyn Variables,
    ) -> SqlResult<(Datum, Shape)> {
        let (mut opened, planned) = self.begin(query, variables, Reading::AsValue).await?;
        let shapes = planned.as_ref().map_or(&[][..], |planned| &planned.bound.shapes);
        let [shape] = shapes else {
            let what = format!("query returned {} columns", shapes.len());
            return Err(SqlError::syntax(what));
        };
        let mut found = None;
        while let Some(batch) = opened.rows.try_next().await? {
            for mut row in batch {
                if found.replace(row.pop().unwrap_or_default()).is_some() {
                    return Err(SqlError::new(
                        state::CARDINALITY_VIOLATION,
                        "query returned more than one row",
                    ));
                }
            }
        }
        Ok((found.unwrap_or_default(), shape.clone()))
    }

    pub(super) async fn begin(
        &self,
        statement: &Embedded,
        variables: &dyn Variables,
        reading: Reading,
    ) -> SqlResult<(Opened, Option<Arc<Planned>>)> {
        pace(STATEMENT_ROWS).await;
        let body = statement.tree().and_then(Plannable::of);
        let Some(body) = body.filter(|body| !matches!(body, Plannable::Cursor(_))) else {
            match statement.tree() {
                Some(Tree::Ddl(_) | Tree::Lock(_) | Tree::Explain(_) | Tree::Execute(_))
                    if self.locks_by_statement() =>
                {
                    return Box::pin(self.restarting(statement, None, variables, reading)).await;
                }
                Some(Tree::Explain(_) | Tree::Execute(_)) if self.has_own_waits(&self.env()?.context) => {
                    return Box::pin(self.locking_at_once(statement, None, variables, reading)).await;
                }
                Some(Tree::Declare(_)) if self.locks_by_statement() => Box::pin(self.take_snapshot()).await?,
                _ => {}
            }
            return Box::pin(self.complete(statement, None, variables, reading)).await;
        };
        let (mut planned, mut frame) = self.planned(statement, body, variables).await?;
        if self.restarts_alone(&planned.statement) {
            return Box::pin(self.restarting(statement, Some(body), variables, reading)).await;
        }
        if self.locks_at_once(&planned.statement, &frame.env, reading) {
            return Box::pin(self.locking_at_once(statement, Some(body), variables, reading)).await;
        }
        if self.may_write_in_arguments(&planned.statement) {
            return Box::pin(self.call_after_arguments(statement, body, variables)).await;
        }
        if self.needs_snapshot(&planned.statement) {
            Box::pin(self.take_snapshot()).await?;
            (planned, frame) = Box::pin(self.planned(statement, body, variables)).await?;
        }
        let opened = self.start(statement, &planned, &frame, reading).await?;
        Ok((opened, Some(planned)))
    }

    /// Runs a statement once, and computes the rows that will be read. A utility has no `body`.
    pub(super) async fn complete(
        &self,
        statement: &Embedded,
        body: Option<Plannable<'_>>,
        variables: &dyn Variables,
        reading: Reading,
    ) -> SqlResult<(Opened, Option<Arc<Planned>>)> {
        let Some(body) = body else {
            let call = NestedCall::begin(&self.frame()?, &statement.prepared.statement);
            return Ok((self.utility(statement, variables).await?.counted(call), None));
        };
        let (planned, frame) = self.planned(statement, body, variables).await?;
        let mut opened = self.start(statement, &planned, &frame, reading).await?;
        if let Reading::First(limit) = reading {
            opened.rows = first_batches(opened.rows, limit);
        }
        opened.rows = frame.run.buffered(opened.rows, &frame.env).await?;
        Ok((opened, Some(planned)))
    }

    async fn start(
        &self,
        statement: &Embedded,
        planned: &Planned,
        frame: &Frame,
        reading: Reading,
    ) -> SqlResult<Opened> {
        let (plan, properties) = (&planned.statement.plan, &planned.statement.properties);
        let is_query = properties.command == Command::Select;
        let is_change = plan.writes() || !matches!(properties.command, Command::Select | Command::Utility(_));
        if let Some(name) = properties
            .permanent_write
            .or(is_change.then_some(properties.command.name()))
        {
            self.require_volatile(name)?;
        }
        self.share_control(frame);
        // Only the first evaluation of a simple expression comes here, and PostgreSQL counts none.
        let call = match reading == Reading::AsValue && planned.expression().is_some() {
            true => None,
            false => NestedCall::begin(frame, &statement.prepared.statement),
        };
        let is_kept = matches!(reading, Reading::Streaming | Reading::UntilExit);
        let (mut locked, mut limited) = (None, None);
        let is_limited = properties.cursor.is_some() && has_locking_limit(plan);
        let through_cursor = match reading {
            _ if is_change || !properties.locks || properties.cursor.is_none() => None,
            Reading::Locking { may_defer } => Some(may_defer),
            Reading::Buffered if is_limited => Some(false),
            _ => None,
        };
        let rows: Rows<'static> = if is_change && planned.columns.is_none() {
            let done = frame.execute(&planned.statement).await;
            self.follow_transaction();
            done?;
            stream::empty().boxed()
        } else if let Some(may_defer) = through_cursor {
            let workspace = self.level().host.workspace.clone();
            let (rows, found) = Box::pin(LockedRows::open(
                frame,
                &planned.statement,
                &workspace,
                may_defer.then_some(0),
            ))
            .await?;
            if let Some(found) = &found {
                Box::pin(found.lock_ahead(frame, 0)).await?;
            }
            locked = found;
            rows
        } else if is_change || !is_query || reading == Reading::Buffered {
            let rows = frame.open(&planned.statement).await?;
            let all = frame.run.buffered(rows, &frame.env).await;
            self.follow_transaction();
            all?
        } else if is_kept && is_limited {
            let (workspace, reader) = (
                self.level().host.workspace.clone(),
                (self.loop_demand(), reading == Reading::UntilExit),
            );
            let (rows, query) =
                Box::pin(LoopQuery::start(frame, &planned.statement, &workspace, reader)).await?;
            limited = Some(query);
            rows
        } else {
            match reading {
                Reading::First(rows) => frame.run.note_demand(plan, Demand::First(rows)),
                Reading::UntilExit => frame.run.note_demand(plan, Demand::Loop),
                _ => {}
            }
            let rows = frame.open(&planned.statement).await?;
            if is_kept {
                frame.run.freeze()?;
            }
            rows
        };
        let opened = Opened {
            columns: planned.columns.clone(),
            rows,
            changed: (is_change && !is_query).then(|| frame.run.affected.load(Ordering::Relaxed)),
            locked,
            limited,
        };
        Ok(opened.counted(call))
    }

    /// The plan of a statement, and the frame in which it runs.
    pub(super) async fn planned(
        &self,
        statement: &Embedded,
        body: Plannable<'_>,
        variables: &dyn Variables,
    ) -> SqlResult<(Arc<Planned>, Frame)> {
        let mut present = self.present()?;
        if present.lags {
            let frame = self.frame_for(&statement.prepared, present);
            if let Some(found) = Box::pin(self.planned_lagging(statement, body, variables, frame)).await {
                return Ok(found);
            }
            self.catch_up().await?;
            present = self.present()?;
        }
        let mut frame = self.frame_for(&statement.prepared, present);
        if let Some(planned) = statement.plan_for(&mut frame, variables) {
            return Ok((planned, frame));
        }
        let planned = Box::pin(statement.plan(frame.clone(), body, variables, &self.first_catalog)).await?;
        Arc::make_mut(&mut frame.env).params = planned.bound.values(variables);
        Ok((planned, frame))
    }

    /// The same in a frame that [lags](crate::engine::lagging). `None`: it needs the exact catalog,
    /// with which it also repeats its notices and its error.
    async fn planned_lagging(
        &self,
        statement: &Embedded,
        body: Plannable<'_>,
        variables: &dyn Variables,
        mut frame: Frame,
    ) -> Option<(Arc<Planned>, Frame)> {
        if let Some(planned) = statement.plan_for(&mut frame, variables) {
            return planned
                .ignores_temporary_objects(&frame.env)
                .then_some((planned, frame));
        }
        let on_trial = Frame {
            env: Arc::new(unaudited(&frame.env.context, &frame.env.catalog)),
            ..frame.clone()
        };
        let objects = &self.base.objects;
        let mut notices = objects.take_notices();
        let planned = statement
            .plan(on_trial, body, variables, &self.first_catalog)
            .await;
        let planned = planned
            .ok()
            .filter(|planned| planned.ignores_temporary_objects(&frame.env));
        notices.extend(objects.take_notices().into_iter().filter(|_| planned.is_some()));
        notices.into_iter().for_each(|notice| objects.notify(notice));
        let planned = planned?;
        Arc::make_mut(&mut frame.env).params = planned.bound.values(variables);
        Some((planned, frame))
    }

    pub(super) fn require_volatile(&self, command: &str) -> SqlResult<()> {
        if self.is_volatile {
            return Ok(());
        }
        let what = format!("{command} is not allowed in a non-volatile function");
        Err(SqlError::no_feature(what))
    }
}
