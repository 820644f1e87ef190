//! Cursors: DECLARE, FETCH, MOVE and CLOSE.
//!
//! A cursor reads its rows when they are asked for. Those that can go back, or outlive their
//! transaction, read all of them at once and keep them.

use std::sync::Arc;

use sqlparser::ast::{self, CloseCursor, Statement as Tree};

use super::client::EngineSession;
use super::statement::Kind;
use meridian_sql_binder::ident;
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::Row;
use meridian_sql_types::memory::{Held, size};
use crate::session::{Execution, Portal, Prepared, ResultColumn, Session, Statement};
use crate::syntax::Direction;
use meridian_sql_types::{Datum, SqlError, SqlResult};

/// An open cursor.
pub(super) struct Cursor {
    pub(super) columns: Vec<ResultColumn>,
    source: Source,
    /// The number of the portal that its query had.
    number: u64,
    /// The row at which it stands, from 1; 0: before the first one.
    position: usize,
    /// Whether it outlives its transaction.
    is_held: bool,
    /// Whether that transaction is committed.
    is_committed: bool,
}

enum Source {
    /// Rows that are read once. Whether there are more of them.
    Portal(Portal, bool),
    /// Rows that are kept.
    Rows { rows: Vec<Row>, _held: Held },
}

/// The rows from a place to another one, from 1, and where the cursor stands afterwards.
#[derive(Debug, PartialEq, Eq)]
struct Step {
    rows: Vec<usize>,
    position: usize,
}

/// Moves a cursor over `count` rows.
fn step(position: usize, count: usize, direction: Direction) -> Step {
    let end = count + 1;
    let place = |place: i64| usize::try_from(place).unwrap_or(0).min(end);
    let signed = |place: usize| i64::try_from(place).unwrap_or(i64::MAX);
    let single = |position: usize| Step {
        rows: (1..end)
            .contains(&position)
            .then_some(position)
            .into_iter()
            .collect(),
        position,
    };
    match direction {
        Direction::AllForward => Step {
            rows: (position + 1..end).collect(),
            position: end,
        },
        Direction::AllBackward => Step {
            rows: (1..position).rev().collect(),
            position: 0,
        },
        Direction::By(0) => single(position),
        Direction::By(distance) => {
            let to = place(signed(position).saturating_add(distance));
            let rows = if distance > 0 {
                (position + 1..(to + 1).min(end)).collect()
            } else {
                (to.max(1)..position).rev().collect()
            };
            Step { rows, position: to }
        }
        Direction::Absolute(number) if number < 0 => single(place(signed(end).saturating_add(number))),
        Direction::Absolute(number) => single(place(number)),
        Direction::Relative(distance) => single(place(signed(position).saturating_add(distance))),
    }
}

impl EngineSession {
    pub(super) fn cursor_named(&self, name: &str) -> SqlResult<&Cursor> {
        self.cursors.get(name).ok_or_else(|| unknown(name))
    }

    /// Closes the cursors that do not outlive their transaction.
    pub(super) fn end_cursors(&mut self, is_committed: bool) {
        self.cursors
            .retain(|_, cursor| cursor.is_committed || cursor.is_held && is_committed);
        self.cursors
            .values_mut()
            .for_each(|cursor| cursor.is_committed = true);
    }

    /// Closes the portals that were opened after a savepoint, and their cursors.
    pub(super) fn end_portals_since(&mut self, first: u64) {
        self.portals.retain(|number, _| *number < first);
        self.cursors.retain(|_, cursor| cursor.number < first);
    }

    pub(super) async fn declare(
        &mut self,
        declare: &ast::Declare,
        text: &str,
        params: &[Datum],
    ) -> SqlResult<()> {
        let (Some(name), Some(query)) = (declare.names.first(), &declare.for_query) else {
            return Err(SqlError::new(
                state::SYNTAX_ERROR,
                "DECLARE needs the name of a cursor and a query",
            ));
        };
        let is_held = declare.hold == Some(true);
        if !is_held {
            self.needs_block("DECLARE CURSOR")?;
        }
        self.engine.budget.check_room()?;
        let name = ident(name);
        if self.cursors.contains_key(&name) {
            return Err(SqlError::new(
                state::DUPLICATE_CURSOR,
                format!("cursor \"{name}\" already exists"),
            ));
        }
        let statement = Arc::new(Statement::new(text, Some(Tree::Query(query.clone()))));
        let types: Vec<_> = params.iter().map(|_| meridian_sql_types::Oid(0)).collect();
        let prepared: Arc<Prepared> = Box::pin(self.prepare(&statement, &types)).await?;
        let columns = prepared.columns.clone().unwrap_or_default();
        let Execution::Rows(portal) = Box::pin(self.run_statement(prepared, params.to_vec())).await? else {
            return Err(SqlError::new(
                state::INVALID_CURSOR_STATE,
                "the query of a cursor must return rows",
            ));
        };
        let source = if is_held || declare.scroll == Some(true) {
            let (mut rows, mut held) = (Vec::new(), self.engine.memory().hold());
            loop {
                let batch = self.read(portal, 0).await?;
                held.add_rows(&batch.rows)?;
                rows.extend(batch.rows);
                if batch.done.is_some() {
                    break;
                }
            }
            self.close(portal);
            Source::Rows { rows, _held: held }
        } else {
            Source::Portal(portal, true)
        };
        let cursor = Cursor {
            columns,
            source,
            number: portal.0,
            position: 0,
            is_held,
            is_committed: false,
        };
        self.cursors.insert(name, cursor);
        Ok(())
    }

    pub(super) async fn fetch_cursor(
        &mut self,
        name: &str,
        direction: Direction,
        is_move: bool,
    ) -> SqlResult<Execution> {
        let cursor = self.cursors.get_mut(name).ok_or_else(|| unknown(name))?;
        let mut held = self.engine.memory().hold();
        let (rows, count) = match &mut cursor.source {
            Source::Rows { rows, .. } => {
                let step = step(cursor.position, rows.len(), direction);
                let found = step
                    .rows
                    .iter()
                    .filter_map(|place| rows.get(place.checked_sub(1)?));
                let mut copies = Vec::new();
                for row in found.filter(|_| !is_move) {
                    let copy = row.clone();
                    held.add(size::slot::<Row>() + size::owned_row(&copy))?;
                    copies.push(copy);
                }
                cursor.position = step.position;
                (copies, step.rows.len())
            }
            Source::Portal(portal, has_more) => {
                let (portal, has_more, position) = (*portal, *has_more, cursor.position);
                if has_more && !self.portals.contains_key(&portal.0) {
                    let what = format!("portal \"{name}\" cannot be run");
                    return Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what));
                }
                let (skipped, wanted) = forward(direction, position)?;
                let (mut rows, mut passed) = (Vec::new(), 0);
                let keep = |row: Row| {
                    passed += 1;
                    if passed > skipped && !is_move {
                        held.add_row(&row, size::slot::<Row>())?;
                        rows.push(row);
                    }
                    Ok(())
                };
                let is_at_end = !has_more
                    || self
                        .read_rows(portal, skipped.saturating_add(wanted), keep)
                        .await?;
                if let Some(cursor) = self.cursors.get_mut(name) {
                    cursor.position = position + passed + usize::from(is_at_end);
                    cursor.source = Source::Portal(portal, !is_at_end);
                }
                (rows, passed.saturating_sub(skipped))
            }
        };
        if is_move {
            return Ok(Execution::Done(format!("MOVE {count}")));
        }
        let execution = self.rows(rows, "FETCH");
        if let Execution::Rows(portal) = &execution
            && let Some(open) = self.portals.get_mut(&portal.0)
        {
            open.kind = Kind::Fetch(count);
            open.held = Some(held);
        }
        Ok(execution)
    }

    /// Gives up to `most` rows of a portal to `keep`. Returns whether the portal has no more.
    async fn read_rows(
        &mut self,
        portal: Portal,
        most: usize,
        mut keep: impl FnMut(Row) -> SqlResult<()>,
    ) -> SqlResult<bool> {
        let mut count = 0;
        while count < most {
            let wanted = if most == usize::MAX { 0 } else { most - count };
            let batch = self.read(portal, wanted).await?;
            count += batch.rows.len();
            if let Err(error) = batch.rows.into_iter().try_for_each(&mut keep) {
                // The cursor has lost these rows.
                self.portals.remove(&portal.0);
                return Err(error);
            }
            if batch.done.is_some() {
                self.portals.remove(&portal.0);
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(super) fn close_cursor(&mut self, cursor: &CloseCursor) -> SqlResult<()> {
        let closed: Vec<Cursor> = match cursor {
            CloseCursor::All => self.cursors.drain().map(|(_, cursor)| cursor).collect(),
            CloseCursor::Specific { name } => {
                let name = ident(name);
                vec![self.cursors.remove(&name).ok_or_else(|| unknown(&name))?]
            }
        };
        for cursor in closed {
            if let Source::Portal(portal, _) = cursor.source {
                self.close(portal);
            }
        }
        Ok(())
    }
}

/// How many rows a cursor that cannot go back skips and returns.
fn forward(direction: Direction, position: usize) -> SqlResult<(usize, usize)> {
    let position = i64::try_from(position).unwrap_or(i64::MAX);
    let count = |count: i64| usize::try_from(count).ok();
    let found = match direction {
        Direction::AllForward => Some((0, usize::MAX)),
        Direction::By(distance) if distance > 0 => count(distance).map(|count| (0, count)),
        Direction::Absolute(number) if number > position => {
            count(number - position - 1).map(|skipped| (skipped, 1))
        }
        Direction::Relative(distance) if distance > 0 => count(distance - 1).map(|skipped| (skipped, 1)),
        _ => None,
    };
    found.ok_or_else(|| {
        let what = "cursor can only scan forward";
        SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
            .hint("Declare it with SCROLL option to enable backward scan.")
    })
}

fn unknown(name: &str) -> SqlError {
    let what = format!("cursor \"{name}\" does not exist");
    SqlError::new(state::INVALID_CURSOR_NAME, what)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As PostgreSQL moves over five rows.
    #[test]
    fn steps() {
        let at = |position, direction| {
            let step = step(position, 5, direction);
            (step.rows, step.position)
        };
        assert_eq!(at(0, Direction::By(2)), (vec![1, 2], 2));
        assert_eq!(at(3, Direction::By(2)), (vec![4, 5], 5));
        assert_eq!(at(4, Direction::By(2)), (vec![5], 6));
        assert_eq!(at(6, Direction::By(2)), (vec![], 6));
        assert_eq!(at(6, Direction::By(-2)), (vec![5, 4], 4));
        assert_eq!(at(2, Direction::By(-2)), (vec![1], 0));
        assert_eq!(at(2, Direction::By(0)), (vec![2], 2));
        assert_eq!(at(2, Direction::AllForward), (vec![3, 4, 5], 6));
        assert_eq!(at(3, Direction::AllBackward), (vec![2, 1], 0));
        assert_eq!(at(3, Direction::Absolute(-1)), (vec![5], 5));
        assert_eq!(at(3, Direction::Absolute(9)), (vec![], 6));
        assert_eq!(at(3, Direction::Relative(-1)), (vec![2], 2));
        assert_eq!(at(0, Direction::Absolute(0)), (vec![], 0));
    }
}
