//! How routines open cursors and fetch from them.
//!
//! In PostgreSQL, a query has the privileges of the user who opens the cursor, but runs as the one
//! who fetches. So within a `SECURITY DEFINER` routine a cursor stays unread until its first FETCH,
//! or until the outermost such call has returned to its caller. Code that runs as the owner of a
//! table hands no unread cursor on: nobody there has chosen to run it.

use std::sync::{Arc, Weak};

use meridian_sql_binder::Variables;
use meridian_sql_ir::expr::{Fields, Row};
use meridian_sql_parser::ast::{self, Direction};
use meridian_sql_plpgsql::{Reader, Spi as _, Statement as _};
use meridian_sql_types::error::state;
use meridian_sql_types::session::{CursorDeclaration, Prepared};
use meridian_sql_types::{Context, SqlError, SqlResult};

use super::memory::stays_with_statement;
use super::plan::check_declaration;
use super::{Caller, CountedRows, Cursor, CursorQuery, CursorRows, Cursors, Keeping, Origin, Source, State};
use crate::engine::describe::computed_column;
use crate::engine::locked_rows::{Changes, LockedRows};
use crate::engine::replay::NoReplay;
use crate::engine::routines::{CursorResult, Embedded, RoutineStatement, Spi};

/// Lasts while a `SECURITY DEFINER` routine runs.
pub(in crate::engine) struct DefinerCall {
    cursors: Arc<Cursors>,
    /// The number of its first cursor, unless its caller is such a routine, and takes them over.
    first: Option<u64>,
}

impl DefinerCall {
    pub(in crate::engine) fn begin(cursors: &Arc<Cursors>, owner: &str, caller: &str) -> Self {
        let mut state = cursors.lock();
        let first = (!state.is_definer(caller)).then_some(state.count);
        state.definers.push(owner.to_owned());
        Self {
            cursors: cursors.clone(),
            first,
        }
    }

    /// Whether the caller has to read a cursor.
    fn has_left(&self, cursor: &Cursor) -> bool {
        matches!((cursor.origin, self.first), (Origin::Routine(number), Some(first)) if number >= first)
            && cursor
                .query
                .has_source(|source| matches!(source, Source::Unread(_)))
    }

    /// Reads the cursors that the routine has left unread, in the order of their opening.
    pub(in crate::engine) async fn read_left(
        &self,
        caller: impl Fn() -> SqlResult<Context>,
    ) -> SqlResult<()> {
        let mut all = Vec::from_iter(self.cursors.all());
        all.sort_by_key(|(_, cursor)| cursor.origin);
        for (name, cursor) in all {
            if self.has_left(&cursor) {
                let mut rows = cursor.query.take_rows(&name)?;
                rows.start(&Arc::new(caller()?)).await?;
                *cursor.query.rows.lock() = Some(rows);
            }
        }
        Ok(())
    }
}

impl Drop for DefinerCall {
    /// After a failure, nobody else may run its unread cursors.
    fn drop(&mut self) {
        self.cursors.lock().definers.pop();
        self.cursors.retain(|_, cursor| !self.has_left(cursor));
    }
}

/// Lasts while a procedure commits or rolls back.
pub(in crate::engine) struct KeptOpen(Arc<Cursors>);

impl Cursors {
    /// Lets the cursors of OPEN outlive their transaction until the result is dropped.
    pub(in crate::engine) fn keep_open(self: &Arc<Self>) -> KeptOpen {
        let mut state = self.lock();
        state.kept = Some(state.count);
        KeptOpen(self.clone())
    }
}

impl Drop for KeptOpen {
    fn drop(&mut self) {
        self.0.lock().kept = None;
    }
}

impl State {
    /// Whether a user is the current one because of the innermost `SECURITY DEFINER` call.
    fn is_definer(&self, user: &str) -> bool {
        self.definers.last().is_some_and(|owner| owner == user)
    }
}

impl Spi {
    pub(in crate::engine) async fn cursor_rows(
        &self,
        query: &Embedded,
        variables: &dyn Variables,
        reader: Reader,
    ) -> SqlResult<CursorResult> {
        let env = self.env()?;
        let is_within_definer = self.level().host.cursors.lock().is_definer(&env.context.user);
        self.cursor_result(query, variables, reader, is_within_definer)
            .await
    }

    /// Makes a cursor of the results of a query, and returns its name.
    pub(in crate::engine) fn add_cursor(
        &self,
        name: Option<String>,
        prepared: &Prepared,
        CursorResult {
            plan,
            rows,
            unread,
            locked,
        }: CursorResult,
        is_scrollable: bool,
        declare: Option<&ast::Declare>,
    ) -> SqlResult<String> {
        let level = self.level();
        let cursors = &level.host.cursors;
        let context = self.env()?.context.clone();
        let (number, others) = {
            let state = cursors.lock();
            (state.count, state.open.len())
        };
        let name = name.unwrap_or_else(|| format!("<unnamed portal {}>", number + 1));
        let declaration = CursorDeclaration {
            statement: prepared.statement.clone(),
            is_holdable: declare.is_some_and(|declare| declare.hold),
            is_binary: declare.is_some_and(|declare| declare.binary),
            is_scrollable,
            created_at: context.statement_time,
        };
        let taken = context.objects.add_cursor(&name, declaration.clone()).ok();
        // The run that a replay repeats may still have the name.
        if cursors.lock().open.contains_key(&name) || taken.is_none() && !level.run.is_repeated {
            if cursors.used(&name, Caller::Routine).is_err() {
                cursors.forbid_replay(NoReplay::Used("the name of a portal for a cursor"));
            }
            let what = format!("cursor \"{name}\" already in use");
            return Err(SqlError::new(state::DUPLICATE_CURSOR, what));
        }
        let (kept, surplus) = if unread.is_none() && stays_with_statement(&rows, others) {
            (rows, None)
        } else {
            let surplus = cursors.admit(Caller::Routine, &context.memory)?;
            let mut kept = CountedRows::new(cursors.hold(&level.run.memory));
            kept.fill(rows)?;
            (kept, surplus)
        };
        let rows = CursorRows {
            source: unread.map_or(Source::Exhausted(None), Source::Unread),
            count: kept.rows.len(),
            kept,
            keeping: Keeping::All,
            width: plan.fields.len(),
            changes: Changes::default(),
        };
        let column = |(name, ty): &(String, _)| computed_column(name, *ty);
        let query = CursorQuery {
            declaration,
            columns: plan.fields.iter().map(column).collect(),
            plan,
            planned_for: Caller::Routine,
            locked,
            rows: Some(rows).into(),
            _surplus: surplus,
        };
        cursors.lock().remember();
        cursors.lock().count += 1;
        cursors.add(&name, taken, Origin::Routine(number), query);
        Ok(name)
    }

    async fn needs_locks(&self, locked: &LockedRows, part: (usize, usize)) -> SqlResult<bool> {
        let (frame, host) = (self.frame()?, self.level().host.clone());
        locked.needs_locks(&frame, &host, part).await
    }

    /// [`LockedRows::claim`] for a routine, which also locks ahead.
    async fn claim(&self, locked: &LockedRows, (passed, wanted): (usize, usize)) -> SqlResult<Changes> {
        let (frame, host) = (self.frame()?, self.level().host.clone());
        if passed > 0 && locked.is_deferred_in(&host.workspace) {
            Box::pin(locked.lock_ahead(&frame, passed)).await?;
        }
        locked.claim(&frame, &host, (passed, wanted)).await
    }

    /// The same, again while it is outdated if no enclosing statement would restart.
    pub(in crate::engine) async fn claim_current(
        &self,
        locked: &LockedRows,
        part: (usize, usize),
    ) -> SqlResult<Changes> {
        if self.locks_by_statement() && Box::pin(self.needs_locks(locked, part)).await? {
            return Box::pin(self.until_current(&locked.prepared, || self.claim(locked, part))).await;
        }
        self.claim(locked, part).await
    }

    /// Comes before a procedure ends its transaction. As in PostgreSQL, the loops and cursors that
    /// have locked their rows read the rest of them now, and so skip those that are changed by now.
    pub(in crate::engine) async fn settle_cursors(&self) -> SqlResult<()> {
        let host = self.level().host.clone();
        let loops = std::mem::take(&mut *host.loops.lock());
        for rows in loops.iter().filter_map(Weak::upgrade) {
            rows.settle(self).await?;
        }
        for (name, cursor) in host.cursors.all() {
            let locked = cursor.query.locked.as_ref();
            if let Some(locked) = locked.filter(|locked| locked.has_locked_in(&host.workspace)) {
                let changes = self.claim_current(locked, (cursor.position, usize::MAX)).await?;
                let cursor = host.cursors.used(&name, Caller::Routine)?;
                host.cursors
                    .settle(&name, &cursor, &changes, &self.env()?.context)?;
            }
        }
        Ok(())
    }

    /// Moves a cursor. Returns its columns, the rows unless it is MOVE, and their number.
    pub(crate) async fn fetch_rows(
        &self,
        name: &str,
        direction: Direction,
        is_move: bool,
    ) -> SqlResult<(Fields, Vec<Row>, u64)> {
        let cursors = self.level().host.cursors.clone();
        let cursor = cursors.used(name, Caller::Routine)?;
        let query = &cursor.query;
        let changes = match cursor.to_claim(direction) {
            Some((locked, part)) => Box::pin(self.claim_current(locked, part)).await?,
            None => Changes::default(),
        };
        let mut result = CountedRows::new(self.hold());
        let wanted = (!is_move).then_some(&mut result);
        let env = self.env()?;
        let count =
            Box::pin(cursors.fetch(name, (direction, changes), Caller::Routine, &env.context, wanted))
                .await?;
        for row in &mut result.rows {
            *row = query
                .plan
                .values
                .iter()
                .filter_map(|at| row.get(*at).cloned())
                .collect();
        }
        Ok((query.plan.fields.clone(), result.rows, count as u64))
    }
}

impl RoutineStatement<'_> {
    pub(in crate::engine) async fn declare(&mut self, declare: &ast::Declare) -> SqlResult<&'static str> {
        let ctes = declare.query.with.as_ref().map_or(&[][..], |with| &with.ctes[..]);
        let writes = ctes.iter().any(|cte| !matches!(cte.body, ast::Dml::Query(_)));
        check_declaration(declare, writes)?;
        let tree = ast::Statement::Dml(ast::Dml::Query(declare.query.clone()));
        let prepared = &self.frame.prepared;
        let query = Embedded::new(prepared.statement.text.clone(), tree);
        let reader = Reader {
            may_stop: true,
            may_commit: true,
        };
        let rows = self.spi.cursor_rows(&query, self.variables, reader).await?;
        let name = Some(declare.name.value.clone());
        let is_scrollable = declare.scroll != Some(false);
        self.spi
            .add_cursor(name, prepared, rows, is_scrollable, Some(declare))?;
        Ok("DECLARE CURSOR")
    }
}
