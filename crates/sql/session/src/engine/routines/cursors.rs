//! The cursors that routines open. They last until their transaction ends, so that a client can
//! fetch from a `refcursor` that a function has returned.
//!
//! Each is materialized, because the snapshot may advance before the next FETCH.
//!
//! In PostgreSQL, a query has the privileges of the user who opens the cursor, but runs as the one
//! who fetches. So within a `SECURITY DEFINER` routine a cursor stays unread until its first FETCH,
//! or until the outermost such call has returned to its caller. Code that runs as the owner of a
//! table hands no unread cursor on: nobody there has chosen to run it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_sql_binder::Variables;
use meridian_sql_ir::expr::{Env, Expr, Row, eval_all};
use meridian_sql_parser::ast::Direction;
use meridian_sql_plpgsql::Fetched;
use meridian_sql_types::error::state;
use meridian_sql_types::session::{CursorDeclaration, CursorName, Execution, Prepared, ResultColumn};
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};

use super::statements::Unread;
use super::{Embedded, Host, Results, Spi};
use crate::engine::client::EngineSession;
use crate::engine::cursor::{Moves, RowKeys, position, unknown};
use crate::engine::plans::check_result_type;
use crate::engine::portal::OpenPortal;
use crate::engine::replay::NoReplay;
use crate::engine::statement::Command;

/// The open cursors of a transaction.
#[derive(Default)]
pub(in crate::engine) struct Cursors {
    state: CursorMark,
    /// Keeps their names in `pg_cursors`.
    names: BTreeMap<String, CursorName>,
    /// By their numbers, the cursors whose rows are yet to be read.
    unread: BTreeMap<u64, Unread>,
    /// The owners of the `SECURITY DEFINER` routines that are running, the innermost last.
    definers: Vec<String>,
    /// The cursors of DECLARE, also those that are closed by now.
    declared: BTreeMap<String, Declared>,
    pub(super) moves: Moves,
}

/// Where a cursor of DECLARE stands.
struct Declared {
    keys: Arc<RowKeys>,
    row: Option<Row>,
    /// The mark of the moves when it was opened.
    moves: usize,
}

/// Lasts while a `SECURITY DEFINER` routine runs.
pub(super) struct DefinerCall {
    host: Arc<Host>,
    /// The number of its first cursor, unless its caller is such a routine, and takes them over.
    first: Option<u64>,
}

impl DefinerCall {
    pub(super) fn begin(host: &Arc<Host>, owner: &str, caller: &str) -> Self {
        let mut cursors = host.cursors.lock();
        let first = (!cursors.is_definer(caller)).then_some(cursors.state.count);
        cursors.definers.push(owner.to_owned());
        Self {
            host: host.clone(),
            first,
        }
    }

    /// The numbers of the unread cursors that its caller has to read.
    pub(super) fn left_cursors(&self) -> Vec<u64> {
        let cursors = self.host.cursors.lock();
        let is_left = |number: &u64| self.first.is_some_and(|first| first <= *number);
        cursors.unread.keys().copied().filter(is_left).collect()
    }
}

impl Drop for DefinerCall {
    /// After a failure, unread cursors would keep their own host alive.
    fn drop(&mut self) {
        let mut cursors = self.host.cursors.lock();
        cursors.definers.pop();
        if let Some(first) = self.first {
            let unread = cursors.unread.split_off(&first);
            cursors.retain(|_, cursor| !unread.contains_key(&cursor.number));
        }
    }
}

/// The cursors at one moment.
#[derive(Clone, Default)]
pub(in crate::engine) struct CursorMark {
    open: BTreeMap<String, Cursor>,
    /// How many have been opened.
    count: u64,
    /// How many rows had moved when the mark was made.
    moves: usize,
}

#[derive(Clone)]
struct Cursor {
    /// How many were opened before it.
    number: u64,
    results: Arc<Results>,
    /// The row at which it stands, from 1; 0: before the first one.
    position: usize,
    is_scrollable: bool,
    /// The mark of the moves when it was opened.
    moves: usize,
}

impl Cursors {
    /// Whether a user is the current one because of the innermost `SECURITY DEFINER` call.
    fn is_definer(&self, user: &str) -> bool {
        self.definers.last().is_some_and(|owner| owner == user)
    }

    pub(in crate::engine) fn mark(&self) -> CursorMark {
        CursorMark {
            moves: self.moves.mark(),
            ..self.state.clone()
        }
    }

    /// Closes those that were opened since a mark. As in PostgreSQL, the others do not move.
    pub(in crate::engine) fn close_since(&mut self, mark: &CursorMark) {
        self.retain(|_, cursor| cursor.number < mark.count);
        self.moves.undo(mark.moves);
    }

    /// Also undoes FETCH and CLOSE, for a statement that runs again.
    pub(in crate::engine) fn restore(&mut self, mark: &CursorMark) {
        self.close_since(mark);
        self.state.clone_from(mark);
    }

    pub(in crate::engine) fn declare(&mut self, name: &str, keys: Arc<RowKeys>) {
        let (row, moves) = (None, self.moves.mark());
        self.declared
            .insert(name.to_owned(), Declared { keys, row, moves });
    }

    pub(in crate::engine) fn set_position(&mut self, name: &str, row: Option<Row>) {
        if let Some(declared) = self.declared.get_mut(name) {
            declared.row = row;
        }
    }

    /// Whether CURRENT OF can mean a row of the table that has this storage id.
    pub(super) fn follow(&mut self, env: &Env, storage: u32) -> bool {
        self.declared
            .retain(|name, _| env.context.objects.cursors().contains_key(name));
        let opened = self
            .state
            .open
            .values()
            .filter_map(|cursor| cursor.results.keys.as_ref());
        let declared = self.declared.values().map(|declared| &declared.keys);
        opened.chain(declared).any(|keys| keys.has(storage))
    }

    /// The primary key of the row of a table at which a cursor of either kind stands.
    pub(super) fn current_key(&self, env: &Env, name: &str, table: Oid) -> SqlResult<Row> {
        let (keys, row, mark) = match (self.state.open.get(name), self.declared.get(name)) {
            (Some(cursor), _) => (
                cursor.results.keys.clone().unwrap_or_default(),
                row(&cursor.results, cursor.position),
                cursor.moves,
            ),
            _ if !env.context.objects.cursors().contains_key(name) => return Err(unknown(name)),
            (None, Some(cursor)) => (cursor.keys.clone(), cursor.row.as_ref(), cursor.moves),
            // A replay repeats no FETCH, so it ends here, and the client gets the conflict.
            (None, None) => {
                let what = format!("cursor \"{name}\" was not declared in this transaction");
                return Err(SqlError::new(state::INVALID_CURSOR_STATE, what));
            }
        };
        let key = keys.current(name, row, table, &env.catalog)?;
        match env.catalog.table(table) {
            Some(table) => self.moves.follow(table, key, mark),
            None => Ok(key),
        }
    }

    fn retain(&mut self, keeps: impl Fn(&str, &Cursor) -> bool) {
        self.state.open.retain(|name, cursor| keeps(name, cursor));
        self.names.retain(|name, _| self.state.open.contains_key(name));
        let open = &self.state.open;
        self.unread
            .retain(|number, _| open.values().any(|cursor| cursor.number == *number));
    }

    /// Closes one, or all. Returns whether any was open.
    fn close(&mut self, wanted: Option<&str>) -> bool {
        let before = self.state.open.len();
        self.retain(|name, _| wanted.is_some_and(|wanted| wanted != name));
        self.state.open.len() < before
    }

    /// Moves a cursor. Returns all its rows, and the numbers of those that it has passed.
    fn step(&mut self, name: &str, direction: Direction) -> Option<SqlResult<(Arc<Results>, Vec<usize>)>> {
        let cursor = self.state.open.get_mut(name)?;
        if !cursor.is_scrollable && position::forward(cursor.position, direction).is_none() {
            let error = SqlError::new(
                state::OBJECT_NOT_IN_PREREQUISITE_STATE,
                "cursor can only scan forward",
            );
            return Some(Err(
                error.hint("Declare it with SCROLL option to enable backward scan.")
            ));
        }
        let step = position::step(cursor.position, cursor.results.rows.len(), direction);
        cursor.position = step.position;
        Some(Ok((cursor.results.clone(), step.rows)))
    }
}

fn row(results: &Results, number: usize) -> Option<&Row> {
    results.rows.get(number.checked_sub(1)?)
}

impl Spi {
    /// The rows for a cursor, or the query that will give them.
    pub(crate) async fn cursor_rows(
        &self,
        query: &Embedded,
        variables: &dyn Variables,
    ) -> SqlResult<(Results, Option<Unread>)> {
        query.is_for_cursor.store(true, Ordering::Relaxed);
        let env = self.env()?;
        let is_within_definer = self.level().host.cursors.lock().is_definer(&env.context.user);
        if is_within_definer && let Some((results, unread)) = self.unread(query, variables).await? {
            return Ok((results, Some(unread)));
        }
        Ok((self.run(query, variables, None).await?, None))
    }

    /// Reads the rows of the cursor with this number as the user of a context, unless it has them.
    pub(super) async fn read_cursor(&self, number: u64, context: Arc<Context>) -> SqlResult<()> {
        let level = self.level();
        let Some(unread) = level.host.cursors.lock().unread.remove(&number) else {
            return Ok(());
        };
        let read = unread.read(context).await.map(Arc::new);
        let mut cursors = level.host.cursors.lock();
        // A cursor that has failed must not seem empty to a handler.
        cursors.retain(|_, cursor| read.is_ok() || cursor.number != number);
        let results = read?;
        if let Some(cursor) = cursors
            .state
            .open
            .values_mut()
            .find(|cursor| cursor.number == number)
        {
            cursor.results = results;
        }
        Ok(())
    }

    /// Makes a cursor of the results of a query, and returns its name.
    pub(crate) fn add_cursor(
        &self,
        name: Option<String>,
        query: &Embedded,
        (results, pending): (Results, Option<Unread>),
        is_scrollable: bool,
    ) -> SqlResult<String> {
        let level = self.level();
        let context = self.env()?.context.clone();
        let Cursors {
            state: all,
            names,
            unread,
            moves,
            ..
        } = &mut *level.host.cursors.lock();
        let name = name.unwrap_or_else(|| format!("<unnamed portal {}>", all.count + 1));
        let declaration = CursorDeclaration {
            statement: query.prepared.statement.clone(),
            is_holdable: false,
            is_binary: false,
            is_scrollable,
            created_at: context.statement_time,
        };
        // The run that this one repeats may still have the name.
        let is_again = level.run.is_repeated || level.run.attempt > 0;
        let taken = context.objects.add_cursor(&name, declaration).ok();
        if all.open.contains_key(&name) || taken.is_none() && !is_again {
            let what = format!("cursor \"{name}\" already in use");
            return Err(SqlError::new(state::DUPLICATE_CURSOR, what));
        }
        names.extend(taken.map(|taken| (name.clone(), taken)));
        let cursor = Cursor {
            number: all.count,
            results: Arc::new(results),
            position: 0,
            is_scrollable,
            moves: moves.mark(),
        };
        unread.extend(pending.map(|pending| (all.count, pending)));
        all.open.insert(name.clone(), cursor);
        all.count += 1;
        Ok(name)
    }

    pub(crate) async fn fetch(&self, name: &str, direction: Direction) -> SqlResult<Fetched> {
        let level = self.level();
        let unread = {
            let cursors = level.host.cursors.lock();
            let number = cursors.state.open.get(name).map(|cursor| cursor.number);
            number.filter(|number| cursors.unread.contains_key(number))
        };
        if let Some(number) = unread {
            let context = self.env()?.context.clone();
            Box::pin(self.read_cursor(number, context)).await?;
        }
        let passed = level.host.cursors.lock().step(name, direction);
        let (results, numbers) = passed.unwrap_or_else(|| Err(self.no_cursor(name)))?;
        let columns = results.columns.clone().unwrap_or_default();
        let last = numbers.last().and_then(|number| row(&results, *number));
        Ok(Fetched {
            count: numbers.len() as u64,
            last: last.map(|row| row.iter().take(columns.len()).cloned().collect()),
            columns,
        })
    }

    pub(crate) fn close_cursor(&self, name: &str) -> SqlResult<()> {
        let level = self.level();
        let was_open = level.host.cursors.lock().close(Some(name));
        if was_open {
            Ok(())
        } else {
            Err(self.no_cursor(name))
        }
    }

    fn no_cursor(&self, name: &str) -> SqlError {
        match self
            .env()
            .is_ok_and(|env| env.context.objects.cursors().contains_key(name))
        {
            true => {
                SqlError::unsupported("using a cursor of DECLARE in a routine").hint("Open it in a function.")
            }
            false => unknown(name),
        }
    }
}

impl EngineSession {
    /// The columns of a cursor, if a routine has opened it.
    pub(in crate::engine) fn routine_cursor_columns(&self, name: &str) -> Option<Vec<ResultColumn>> {
        let cursors = self.open.as_ref()?.host.cursors.lock();
        let columns = cursors
            .state
            .open
            .get(name)?
            .results
            .columns
            .clone()
            .unwrap_or_default();
        let column = |(name, ty): &(String, _)| ResultColumn {
            name: name.clone(),
            ty: *ty,
            source: (Oid(0), 0),
        };
        Some(columns.iter().map(column).collect())
    }

    /// Closes a cursor of a routine, or all. Returns whether there was one.
    pub(in crate::engine) fn close_routine_cursor(&mut self, name: Option<&str>) -> bool {
        let Some(open) = &mut self.open else { return false };
        let was_open = open.host.cursors.lock().close(name);
        if was_open {
            self.forbid_replay(NoReplay::Used("CLOSE on a refcursor"));
        }
        was_open
    }

    /// FETCH or MOVE for a cursor of a routine.
    pub(in crate::engine) async fn fetch_routine_cursor(
        &mut self,
        prepared: &Arc<Prepared>,
        name: &str,
        direction: Direction,
        is_move: bool,
    ) -> SqlResult<Execution> {
        let columns = self.routine_cursor_columns(name).ok_or_else(|| unknown(name))?;
        check_result_type(prepared, columns.iter().map(|column| (&column.name, column.ty)))?;
        let (frame, open) = (self.frame(prepared, Vec::new()).await?, self.transaction().await?);
        // No checksum covers these rows.
        open.log
            .forbid_replay(NoReplay::Used("FETCH or MOVE on a refcursor"));
        let passed = open.host.cursors.lock().step(name, direction);
        let (results, numbers) = passed.unwrap_or_else(|| Err(unknown(name)))?;
        if is_move {
            return Ok(Execution::Done(format!("MOVE {}", numbers.len())));
        }
        let mut binder = frame.binder("");
        let shown = columns
            .iter()
            .enumerate()
            .map(|(index, column)| binder.shown(Expr::column(index, column.ty)));
        let shown = shown.collect::<SqlResult<Vec<_>>>()?;
        let rows = numbers.into_iter().filter_map(|number| row(&results, number));
        let rows = rows
            .map(|row| eval_all(&shown, row, &frame.env))
            .collect::<SqlResult<Vec<_>>>()?;
        let mut held = self.engine.memory_in(&self.context.memory).hold();
        held.add_rows(&rows)?;
        Ok(self.add_portal(OpenPortal {
            held: Some(held),
            ..OpenPortal::of_rows(rows, Command::Fetch)
        }))
    }
}
