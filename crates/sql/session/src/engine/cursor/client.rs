//! DECLARE, FETCH and MOVE of a client, and what its transaction does with open cursors.
//!
//! A cursor WITH HOLD materializes its rows immediately, or at the commit if it calls a volatile
//! routine.

use std::sync::Arc;

use meridian_sql_ir::catalog::{Catalog, Table};
use meridian_sql_ir::expr::{Env, Expr, eval_all};
use meridian_sql_parser::ast::{self, Direction};
use meridian_sql_types::error::state;
use meridian_sql_types::session::{CursorDeclaration, Execution, Prepared};
use meridian_sql_types::{Datum, SqlError, SqlResult};

use super::{Caller, CountedRows, CursorQuery, CursorRows, Cursors, Keeping, Origin, Source};
use crate::engine::client::EngineSession;
use crate::engine::describe::result_columns;
use crate::engine::locked_rows::Changes;
use crate::engine::locks::changed_tables;
use crate::engine::plans::{Plannable, check_result_type};
use crate::engine::portal::OpenPortal;
use crate::engine::replay::NoReplay;
use crate::engine::statement::Command;

impl EngineSession {
    pub(in crate::engine) async fn declare(
        &mut self,
        prepared: &Arc<Prepared>,
        declare: &ast::Declare,
        params: Vec<Datum>,
    ) -> SqlResult<&'static str> {
        // The plan is made of the query, and checks INSENSITIVE.
        let ast::Declare {
            name,
            binary,
            insensitive: _,
            scroll,
            hold,
            query: _,
        } = declare;
        if !hold {
            self.needs_block("DECLARE CURSOR")?;
        }
        self.context.memory.check_room()?;
        let surplus = self.cursors.admit(Caller::Client, &self.context.memory)?;
        self.block.set_autocommit(false);
        let (planned, execution) = self
            .run_planned(prepared, Plannable::Cursor(declare), params)
            .await?;
        let (Some(plan), Execution::Rows(portal)) = (&planned.properties.cursor, execution) else {
            return Err(SqlError::internal("the query of a cursor returns no rows"));
        };
        let declaration = CursorDeclaration {
            statement: prepared.statement.clone(),
            is_holdable: *hold,
            is_binary: *binary,
            is_scrollable: plan.is_scrollable,
            created_at: self.context.statement_time,
        };
        let source = self.portals.remove(&portal.0);
        let mut source = source.ok_or_else(|| SqlError::internal("a cursor has no portal"))?;
        source.looks_ahead = !plan.has_effects;
        let locked = source.parts.take().map(|parts| parts.locked);
        let held = self.cursors.hold(&self.engine.memory_in(&self.context.memory));
        let rows = CursorRows {
            source: Source::Portal(Box::new(source)),
            count: 0,
            kept: CountedRows::new(held),
            keeping: match (*hold || *scroll == Some(true), plan.is_scrollable) {
                (true, _) => Keeping::All,
                (false, true) => Keeping::WhileFew,
                (false, false) => Keeping::None,
            },
            width: planned.columns.len(),
            changes: Changes::default(),
        };
        let name = &name.value;
        let taken = self.context.objects.add_cursor(name, declaration.clone())?;
        let query = CursorQuery {
            declaration,
            columns: result_columns(planned.columns.clone()),
            plan: plan.clone(),
            planned_for: Caller::Client,
            locked,
            rows: Some(rows).into(),
            _surplus: surplus,
        };
        self.cursors
            .add(name, Some(taken), Origin::Client(portal.0), query);
        if *hold && !plan.is_volatile {
            self.materialize(name, &self.cursors.get(name)?.query).await?;
        }
        Ok("DECLARE CURSOR")
    }

    pub(in crate::engine) async fn fetch_cursor(
        &mut self,
        prepared: &Arc<Prepared>,
        name: &str,
        direction: Direction,
        is_move: bool,
    ) -> SqlResult<Execution> {
        let cursor = self.cursors.used(name, Caller::Client)?;
        let query = &cursor.query;
        let columns = &query.columns;
        check_result_type(prepared, columns.iter().map(|column| (&column.name, column.ty)))?;
        let changes = match cursor.to_claim(direction) {
            Some((locked, part)) => Box::pin(self.claim_rows(locked, part)).await?,
            None => Changes::default(),
        };
        let mut result = CountedRows::new(self.engine.memory_in(&self.context.memory).hold());
        let wanted = (!is_move).then_some(&mut result);
        let apart = query.rows.lock().as_ref().and_then(|rows| match &rows.source {
            Source::Portal(portal) => portal.run_apart().cloned(),
            _ => None,
        });
        let (cursors, context) = (self.cursors.clone(), self.context.clone());
        let fetch = cursors.fetch(name, (direction, changes), Caller::Client, &context, wanted);
        let count = match apart {
            Some(run) => Box::pin(self.serve_fetch(&run, prepared, fetch)).await?,
            None => fetch.await?,
        };
        // The session changes its context in place unless another reference exists.
        drop(context);
        self.follow_cursor(query)?;
        if is_move {
            return Ok(Execution::Done(format!("MOVE {count}")));
        }
        let CountedRows { mut rows, held } = result;
        rows.iter_mut().for_each(|row| row.truncate(columns.len()));
        if query.planned_for == Caller::Routine {
            let frame = self.frame(prepared, Vec::new()).await?;
            let mut binder = frame.binder("");
            let shown = (0..)
                .zip(columns)
                .map(|(index, column)| binder.sent(Expr::column(index, column.ty)));
            let shown = shown.collect::<SqlResult<Vec<_>>>()?;
            for row in &mut rows {
                *row = eval_all(&shown, row, &frame.env)?;
            }
        }
        Ok(self.add_portal(OpenPortal {
            held: Some(held),
            ..OpenPortal::of_rows(rows, Command::Fetch)
        }))
    }

    /// Locks the remaining rows of all cursors, for a query that will fetch from them when it can
    /// no longer restart. Returns whether that has taken a new snapshot.
    pub(in crate::engine) async fn lock_cursors(&mut self) -> SqlResult<bool> {
        let snapshot = |session: &Self| session.open.as_ref()?.workspace.snapshot();
        let before = snapshot(self);
        for cursor in self.cursors.all().into_values() {
            if let Some(locked) = cursor.query.locked.as_ref().filter(|locked| locked.may_restart()) {
                self.claim_rows(locked, (cursor.position, usize::MAX)).await?;
            }
        }
        Ok(snapshot(self) != before)
    }

    /// Takes over what reading a cursor has done.
    fn follow_cursor(&mut self, query: &CursorQuery) -> SqlResult<()> {
        let (has_ended, ending) = match query.rows.lock().as_mut().map(|rows| &mut rows.source) {
            Some(Source::Exhausted(ending)) => (true, ending.take()),
            _ => (false, None),
        };
        self.after_reading(has_ended, ending)
    }

    async fn materialize(&mut self, name: &str, query: &CursorQuery) -> SqlResult<()> {
        let mut rows = query.take_rows(name)?;
        rows.read((0, usize::MAX), Caller::Client, None).await?;
        *query.rows.lock() = Some(rows);
        self.follow_cursor(query)
    }

    /// The cursors that still have a portal.
    fn streaming_cursors(&self) -> impl Iterator<Item = (String, Arc<CursorQuery>)> + use<> {
        let all = self
            .cursors
            .all()
            .into_iter()
            .map(|(name, cursor)| (name, cursor.query));
        all.filter(|(_, query)| query.has_source(|source| matches!(source, Source::Portal(..))))
    }

    /// Before a commit: materializes the holdable cursors, and ends the portals of the others.
    pub(in crate::engine) async fn finish_cursors(&mut self) -> SqlResult<()> {
        for (name, query) in self.streaming_cursors() {
            if query.declaration.is_holdable {
                self.materialize(&name, &query).await?;
            }
        }
        for (name, query) in self.streaming_cursors() {
            if query.is_unread_result() {
                self.forbid_replay(NoReplay::UnreadResult);
            }
            query.take_rows(&name)?;
        }
        Ok(())
    }

    /// The part of [`Self::read_ahead`] for cursors, which may prefetch `room` bytes.
    pub(in crate::engine) async fn read_cursors_ahead(&mut self, mut room: usize, is_write: bool) {
        for (_, query) in self.streaming_cursors() {
            let mut rows = query.rows.lock().take();
            if let Some(Source::Portal(portal)) = rows.as_mut().map(|rows| &mut rows.source) {
                let memory = self.engine.memory_in(&self.context.memory);
                if is_write && query.plan.is_volatile && portal.is_reading() {
                    // Its routines see what is written until FETCH, but not in a replay.
                    self.forbid_replay(NoReplay::Used("a volatile cursor across a write"));
                    portal.read_ahead(&mut 0, memory).await;
                } else {
                    portal.read_ahead(&mut room, memory).await;
                }
            }
            *query.rows.lock() = rows;
        }
    }

    /// The part of [`Self::spool_portals`] for cursors.
    pub(in crate::engine) async fn spool_cursors(&mut self, env: &Env) {
        for (_, query) in self.streaming_cursors() {
            let mut rows = query.rows.lock().take();
            if let Some(Source::Portal(portal)) = rows.as_mut().map(|rows| &mut rows.source) {
                portal.spool(env).await;
            }
            *query.rows.lock() = rows;
        }
    }

    /// Closes the portals that were opened after a savepoint, and their cursors.
    pub(in crate::engine) fn end_portals_since(&mut self, first: u64) {
        self.portals.retain(|number, _| *number < first);
        self.cursors
            .retain(|_, cursor| !matches!(cursor.origin, Origin::Client(number) if number >= first));
    }
}

impl Cursors {
    /// Fails if a command has changed a table that a cursor of the transaction reads.
    pub(in crate::engine) fn check_tables(
        &self,
        ddl: &ast::Ddl,
        before: &Catalog,
        after: &Catalog,
        command: &str,
    ) -> SqlResult<()> {
        let needs_unused_table = match ddl {
            ast::Ddl::AlterTable(alter) => !matches!(
                alter.actions[..],
                [ast::TableAction::RenameColumn { .. } | ast::TableAction::RenameConstraint { .. }]
            ),
            ast::Ddl::Drop(_) | ast::Ddl::Truncate(_) | ast::Ddl::CreateIndex(_) | ast::Ddl::Refresh(_) => {
                true
            }
            _ => false,
        };
        if !needs_unused_table {
            return Ok(());
        }
        // PostgreSQL keeps only the indexes that a cursor scans, and OPEN has no scan in progress.
        let drops_index = matches!(ddl, ast::Ddl::Drop(drop) if drop.kind == ast::ObjectKind::Index);
        for (name, cursor) in self.all().iter().filter(|(_, cursor)| cursor.uses_tables) {
            if drops_index && matches!(cursor.origin, Origin::Routine(_)) {
                continue;
            }
            let is_read = |table: &Table| cursor.query.plan.tables.contains(&table.oid);
            let is_used = |table: &&Table| is_read(table) || before.ancestors(table).any(is_read);
            if let Some(table) = changed_tables(before, after).find(is_used) {
                let what = format!(
                    "cannot {command} \"{}\" because cursor \"{name}\" is using it",
                    table.name
                );
                return Err(SqlError::new(state::OBJECT_IN_USE, what).hint("Close the cursor first."));
            }
        }
        Ok(())
    }
}
