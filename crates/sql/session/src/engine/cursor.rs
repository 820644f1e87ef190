//! Cursors: DECLARE, FETCH, MOVE and CLOSE.
//!
//! A cursor reads its rows from a portal when they are asked for. If it can scroll, it materializes
//! those that it has read. One WITH HOLD materializes all of them immediately, or at the commit if
//! it calls a volatile routine.

mod current;
mod locked_rows;
mod moves;
mod plan;
pub(super) mod position;

use std::sync::Arc;

use meridian_sql_ir::catalog::Catalog;
use meridian_sql_ir::expr::Row;
use meridian_sql_parser::ast::{self, Direction};
use meridian_sql_types::error::state;
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::session::{
    CursorDeclaration, CursorName, Execution, Portal, Prepared, ResultColumn, Session,
};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

pub(super) use self::current::RowKeys;
use self::locked_rows::LockedRows;
pub(super) use self::moves::Moves;
pub(super) use self::plan::CursorPlan;
use super::client::EngineSession;
use super::describe::result_columns;
use super::locks::changed_tables;
use super::plans::{Plannable, check_result_type};
use super::portal::OpenPortal;
use super::statement::Command;

/// A cursor without SCROLL can go back only until it has read so much. Most of them stream a large
/// result forward.
const IMPLICIT_SCROLL_BYTES: usize = 4 << 20;

/// An open cursor.
pub(super) struct Cursor {
    pub(super) columns: Vec<ResultColumn>,
    portal: Portal,
    /// How many rows it has read from the portal, and whether these are all.
    count: usize,
    is_exhausted: bool,
    /// All of these rows, or none.
    kept: Option<CountedRows>,
    /// Whether it fails rather than give them up.
    must_keep: bool,
    /// The row at which it stands, from 1; 0: before the first one.
    position: usize,
    is_scrollable: bool,
    /// Whether it outlives its transaction: WITH HOLD.
    is_holdable: bool,
    /// Whether that transaction is committed.
    is_committed: bool,
    tables: Vec<Oid>,
    locked: LockedRows,
    keys: Arc<RowKeys>,
    /// The row that it has read last, if CURRENT OF may need it and it is not kept.
    last: Option<Row>,
    _name: CursorName,
}

struct CountedRows {
    rows: Vec<Row>,
    held: Held,
}

impl CountedRows {
    fn push(&mut self, row: Row) -> SqlResult<()> {
        self.held.add_row(&row, size::slot::<Row>())?;
        self.rows.push(row);
        Ok(())
    }
}

impl Cursor {
    /// Takes the next row of the portal, which may also go into a result.
    fn add(&mut self, mut row: Row, result: Option<&mut CountedRows>) -> SqlResult<()> {
        self.count += 1;
        let width = self.columns.len();
        let Some(kept) = &mut self.kept else {
            // Only the hidden columns matter.
            let hidden = row.split_off(width.min(row.len()));
            self.last = (!hidden.is_empty()).then(|| [vec![Datum::Null; width], hidden].concat());
            return result.map_or(Ok(()), |result| result.push(row));
        };
        let copy = result.map(|result| (result, row.iter().take(width).cloned().collect()));
        let pushed = kept.push(row);
        if self.must_keep {
            pushed?;
        } else if pushed.is_err() || kept.held.bytes() > IMPLICIT_SCROLL_BYTES {
            self.last = kept.rows.pop().filter(|_| pushed.is_ok());
            self.kept = None;
        }
        copy.map_or(Ok(()), |(result, row)| result.push(row))
    }

    /// The row at which it stands, with its hidden columns.
    fn current(&self) -> Option<&Row> {
        match &self.kept {
            Some(kept) => kept.rows.get(self.position.checked_sub(1)?),
            None => self.last.as_ref().filter(|_| self.position == self.count),
        }
    }

    /// Adds the kept rows with these numbers to a result.
    fn copy(&self, numbers: impl Iterator<Item = usize>, result: Option<&mut CountedRows>) -> SqlResult<()> {
        let (Some(kept), Some(result)) = (&self.kept, result) else {
            return Ok(());
        };
        for row in numbers
            .filter_map(|number| kept.rows.get(number.checked_sub(1)?))
            .map(|row| row.iter().take(self.columns.len()).cloned().collect::<Row>())
        {
            // The values are shared with the cursor, which counts them.
            result.held.add(size::slot::<Row>() + size::owned_row(&row))?;
            result.rows.push(row);
        }
        Ok(())
    }
}

impl EngineSession {
    pub(super) fn cursor_named(&self, name: &str) -> SqlResult<&Cursor> {
        self.cursors.get(name).ok_or_else(|| unknown(name))
    }

    fn cursor_mut(&mut self, name: &str) -> SqlResult<&mut Cursor> {
        self.cursors.get_mut(name).ok_or_else(|| unknown(name))
    }

    fn counted_rows(&self) -> CountedRows {
        CountedRows {
            rows: Vec::new(),
            held: self.engine.memory_in(&self.context.memory).hold(),
        }
    }

    /// Materializes the rest of the holdable cursors.
    pub(super) async fn read_held_cursors(&mut self) -> SqlResult<()> {
        let unread: Vec<_> = (self.cursors.iter())
            .filter(|(_, cursor)| cursor.is_holdable && self.portals.contains_key(&cursor.portal.0))
            .map(|(name, _)| name.clone())
            .collect();
        for name in unread {
            self.read_cursor(&name, 0, usize::MAX, None).await?;
        }
        Ok(())
    }

    /// Closes the cursors that do not outlive their transaction.
    pub(super) fn end_cursors(&mut self, is_committed: bool) {
        self.cursors.retain(|_, cursor| {
            cursor.is_committed |= cursor.is_holdable && is_committed;
            cursor.is_committed
        });
    }

    /// Closes the portals that were opened after a savepoint, and their cursors.
    pub(super) fn end_portals_since(&mut self, first: u64) {
        self.portals.retain(|number, _| *number < first);
        self.cursors.retain(|_, cursor| cursor.portal.0 < first);
    }

    /// Fails if a command has changed a table that a cursor of the transaction reads.
    pub(super) fn check_cursor_tables(&self, before: &Catalog, command: &str) -> SqlResult<()> {
        let Some(open) = &self.open else { return Ok(()) };
        for (name, cursor) in self.cursors.iter().filter(|(_, cursor)| !cursor.is_committed) {
            if let Some(table) =
                changed_tables(before, &open.catalog).find(|table| cursor.tables.contains(&table.oid))
            {
                let what = format!(
                    "cannot {command} \"{}\" because cursor \"{name}\" is using it",
                    table.name
                );
                return Err(SqlError::new(state::OBJECT_IN_USE, what).hint("Close the cursor first."));
            }
        }
        Ok(())
    }

    pub(super) async fn declare(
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
        let cursor = Cursor {
            columns: result_columns(planned.columns.clone()),
            portal,
            count: 0,
            is_exhausted: false,
            kept: (*hold || plan.is_scrollable).then(|| self.counted_rows()),
            must_keep: *hold || *scroll == Some(true),
            position: 0,
            is_scrollable: plan.is_scrollable,
            is_holdable: *hold,
            is_committed: false,
            tables: plan.tables.clone(),
            locked: LockedRows::new(
                plan.locked.clone(),
                self.engine.memory_in(&self.context.memory).hold(),
            ),
            keys: plan.keys.clone(),
            last: None,
            _name: self.context.objects.add_cursor(&name.value, declaration)?,
        };
        self.cursors.insert(name.value.clone(), cursor);
        if let Some(portal) = self.portals.get_mut(&portal.0) {
            portal.is_volatile = plan.is_volatile;
        }
        if *hold
            && !plan.is_volatile
            && let Err(error) = self.read_cursor(&name.value, 0, usize::MAX, None).await
        {
            self.cursors.remove(&name.value);
            return Err(error);
        }
        if let Some(open) = &self.open {
            open.host.cursors.lock().declare(&name.value, plan.keys.clone());
        }
        Ok("DECLARE CURSOR")
    }

    /// Tells the statements of the transaction where a cursor stands.
    fn publish_position(&self, name: &str) {
        if let (Some(cursor), Some(open)) = (self.cursors.get(name), &self.open)
            && !cursor.is_committed
        {
            let row = cursor.current().filter(|_| !cursor.keys.tables.is_empty());
            open.host.cursors.lock().set_position(name, row.cloned());
        }
    }

    pub(super) async fn fetch_cursor(
        &mut self,
        prepared: &Arc<Prepared>,
        name: &str,
        direction: Direction,
        is_move: bool,
    ) -> SqlResult<Execution> {
        if !self.cursors.contains_key(name) {
            return Box::pin(self.fetch_routine_cursor(prepared, name, direction, is_move)).await;
        }
        let cursor = self.cursor_named(name)?;
        check_result_type(
            prepared,
            cursor.columns.iter().map(|column| (&column.name, column.ty)),
        )?;
        if !cursor.is_exhausted && !self.portals.contains_key(&cursor.portal.0) {
            let what = format!("portal \"{name}\" cannot be run");
            return Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what));
        }
        let mut result = (!is_move).then(|| self.counted_rows());
        let count = match position::forward(cursor.position, direction) {
            Some((first, last)) => {
                cursor.copy(first..=last.min(cursor.count), result.as_mut())?;
                self.read_cursor(name, first, last, result.as_mut()).await?;
                let cursor = self.cursor_mut(name)?;
                cursor.position = last.min(cursor.count + 1);
                (last.min(cursor.count) + 1).saturating_sub(first)
            }
            None => self.scroll(name, direction, result.as_mut()).await?,
        };
        self.publish_position(name);
        Ok(match result {
            None => Execution::Done(format!("MOVE {count}")),
            Some(CountedRows { rows, held }) => self.add_portal(OpenPortal {
                held: Some(held),
                ..OpenPortal::of_rows(rows, Command::Fetch)
            }),
        })
    }

    /// Moves a cursor in a direction that is not simply forward. Returns the number of rows.
    async fn scroll(
        &mut self,
        name: &str,
        direction: Direction,
        result: Option<&mut CountedRows>,
    ) -> SqlResult<usize> {
        if matches!(direction, Direction::Absolute(..0)) && self.cursor_named(name)?.is_scrollable {
            self.read_cursor(name, 0, usize::MAX, None).await?;
        }
        let cursor = self.cursor_mut(name)?;
        let step = position::step(cursor.position, cursor.count, direction);
        let stays = match direction {
            Direction::By(0) | Direction::Relative(0) => result.is_none() || step.rows.is_empty(),
            Direction::Absolute(0) => cursor.position == 0,
            Direction::AllBackward => cursor.position == 0 && result.is_none(),
            _ => false,
        };
        if !stays && (!cursor.is_scrollable || cursor.kept.is_none()) {
            return Err(SqlError::new(
                state::OBJECT_NOT_IN_PREREQUISITE_STATE,
                "cursor can only scan forward",
            )
            .hint("Declare it with SCROLL option to enable backward scan."));
        }
        cursor.copy(step.rows.iter().copied(), result)?;
        cursor.position = step.position;
        Ok(step.rows.len())
    }

    /// Reads the portal up to row `last`. New rows from `first` on go into the result.
    async fn read_cursor(
        &mut self,
        name: &str,
        first: usize,
        last: usize,
        mut result: Option<&mut CountedRows>,
    ) -> SqlResult<()> {
        loop {
            let cursor = self.cursor_named(name)?;
            if cursor.is_exhausted || cursor.count >= last {
                return Ok(());
            }
            let portal = cursor.portal;
            let limit = if last == usize::MAX {
                0
            } else {
                last - cursor.count
            };
            let batch = self.read(portal, limit).await?;
            // After an error or a cancellation, the cursor has lost these rows.
            self.reading = Some(portal);
            let rows = self.without_changed_rows(name, batch.rows).await?;
            let cursor = self.cursor_mut(name)?;
            for row in rows {
                let is_wanted = cursor.count + 1 >= first;
                cursor.add(row, result.as_deref_mut().filter(|_| is_wanted))?;
            }
            if batch.done.is_some() {
                cursor.is_exhausted = true;
                self.portals.remove(&portal.0);
            }
            self.reading = None;
        }
    }

    /// Closes a cursor, or all.
    pub(super) fn close_cursor(&mut self, name: Option<&ast::Ident>) -> SqlResult<&'static str> {
        if self.close_routine_cursor(name.map(|name| name.value.as_str())) && name.is_some() {
            return Ok("CLOSE CURSOR");
        }
        let Some(name) = name else {
            for cursor in std::mem::take(&mut self.cursors).into_values() {
                self.close(cursor.portal);
            }
            return Ok("CLOSE CURSOR ALL");
        };
        let cursor = self
            .cursors
            .remove(&name.value)
            .ok_or_else(|| unknown(&name.value))?;
        self.close(cursor.portal);
        Ok("CLOSE CURSOR")
    }
}

pub(super) fn unknown(name: &str) -> SqlError {
    SqlError::new(
        state::INVALID_CURSOR_NAME,
        format!("cursor \"{name}\" does not exist"),
    )
}
