//! The cursors of a session, which its client and its routines share.
//!
//! A cursor that the client declares reads its rows from a portal when they are asked for. One that
//! a routine opens is materialized, because the snapshot may advance before the next FETCH.
//!
//! A replay repeats what routines do with their own cursors, and reads those of the client where
//! they were declared. So either side rules a replay out when it uses a cursor of the other.

mod client;
mod current;
mod loop_rows;
mod memory;
mod moves;
mod plan;
mod position;
mod routine;
mod rows;
mod undo;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_parser::ast::Direction;
use meridian_sql_types::error::state;
use meridian_sql_types::memory::{Memory, Surplus};
use meridian_sql_types::session::{CursorDeclaration, CursorName, ResultColumn};
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};
use parking_lot::{Mutex, MutexGuard};

pub(super) use self::loop_rows::LoopRows;
use self::moves::Moves;
pub(super) use self::plan::{CursorPlan, limit_locked_rows, returns_locked_rows};
pub(super) use self::routine::DefinerCall;
pub(super) use self::rows::CountedRows;
use self::rows::{CursorRows, Keeping, Source};
use super::locked_rows::{Changes, LockedRows};
use super::plans::Properties;
use super::portal::OpenPortal;
use super::replay::NoReplay;

/// Invariant: no portal is dropped under this lock, since the routines of its query take the lock.
#[derive(Default)]
pub(super) struct Cursors {
    state: Mutex<State>,
    /// Counts the rows that they keep.
    memory: OnceLock<Memory>,
}

#[derive(Default)]
pub(super) struct State {
    open: BTreeMap<String, Cursor>,
    /// Keeps their names in `pg_cursors`.
    names: BTreeMap<String, CursorName>,
    /// How many cursors routines have opened in this transaction.
    count: u64,
    /// While a procedure ends a transaction: the count before any deferred trigger has run.
    kept: Option<u64>,
    /// The owners of the `SECURITY DEFINER` routines that are running, the innermost last.
    definers: Vec<String>,
    pub(super) moves: Moves,
    /// Routines cannot reach the replay log, so their reason against a replay is here.
    pub(super) no_replay: Option<NoReplay>,
    undo: Vec<undo::Undo>,
}

impl State {
    fn forget_transaction(&mut self) {
        self.count = 0;
        self.moves = Moves::default();
        self.no_replay = None;
    }
}

/// Who runs a statement.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Caller {
    Client,
    Routine,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    /// The client has declared it, with the portal of this number.
    Client(u64),
    /// A routine has opened it, after so many others.
    Routine(u64),
    /// It has outlived its transaction.
    Held,
}

#[derive(Clone)]
pub(super) struct Cursor {
    pub(super) query: Arc<CursorQuery>,
    origin: Origin,
    /// The row at which it stands, from 1; 0: before the first one.
    position: usize,
    /// How many of the rows up to there a locking clause has skipped.
    skipped: usize,
    /// That row as it was fetched, if a recheck has replaced it. It may have a new primary key.
    rechecked: Option<Arc<Row>>,
    /// The mark of the moves when it was opened, if that was in this run of the transaction.
    moves: Option<usize>,
    /// Its tables stay in use until the transaction ends that has opened it.
    uses_tables: bool,
}

/// The part of a cursor that no restart of a statement changes back.
pub(super) struct CursorQuery {
    declaration: CursorDeclaration,
    pub(super) columns: Vec<ResultColumn>,
    plan: CursorPlan,
    /// The side for which the visible columns are computed.
    planned_for: Caller,
    /// For a query that locks, until the cursor [goes back](Cursors::settle).
    locked: Option<Arc<LockedRows>>,
    /// A reader takes the rows out. After its error or cancellation they stay lost.
    rows: Mutex<Option<CursorRows>>,
    _surplus: Option<Surplus>,
}

/// How many cursors routines had opened, and how many rows had moved, at a savepoint.
#[derive(Clone)]
pub(super) struct CursorMark(u64, usize);

impl CursorQuery {
    fn take_rows(&self, name: &str) -> SqlResult<CursorRows> {
        self.rows.lock().take().ok_or_else(|| {
            let what = format!("portal \"{name}\" cannot be run");
            SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
        })
    }

    fn has_source(&self, test: impl FnOnce(&Source) -> bool) -> bool {
        self.rows.lock().as_ref().is_some_and(|rows| test(&rows.source))
    }

    /// Whether the replay log lacks the checksum of its rows.
    fn is_unread_result(&self) -> bool {
        self.has_source(|source| matches!(source, Source::Portal(portal) if portal.step.is_some()))
    }
}

impl Cursor {
    /// What must be claimed before it moves: the number of the first row, and how many.
    fn to_claim(&self, direction: Direction) -> Option<(&LockedRows, (usize, usize))> {
        let (locked, returned) = (self.query.locked.as_ref()?, self.position - self.skipped);
        let wanted = match self.must_settle(direction) {
            true => usize::MAX,
            false => position::forward(returned, direction)?.1 - returned,
        };
        Some((locked, (self.position, wanted)))
    }

    /// Whether a routine's cursor that locks is about to move other than forward.
    fn must_settle(&self, direction: Direction) -> bool {
        self.query.locked.is_some()
            && self.query.declaration.is_scrollable
            && position::forward(self.position - self.skipped, direction).is_none()
    }
}

impl Cursors {
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn all(&self) -> BTreeMap<String, Cursor> {
        self.lock().open.clone()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lock().open.is_empty()
    }

    pub(super) fn get(&self, name: &str) -> SqlResult<Cursor> {
        self.lock().open.get(name).cloned().ok_or_else(|| {
            let what = format!("cursor \"{name}\" does not exist");
            SqlError::new(state::INVALID_CURSOR_NAME, what)
        })
    }

    /// Whether a statement may wait for locks, also because its routines fetch. A cursor with
    /// effects must not run before its own FETCH.
    pub(super) fn may_lock(&self, properties: &Properties) -> bool {
        let locks = |cursor: &Cursor| cursor.query.locked.as_deref().is_some_and(LockedRows::may_lock);
        properties.locks
            || properties.may_fetch
                && properties
                    .cursor
                    .as_ref()
                    .is_none_or(|cursor| !cursor.has_effects)
                && self.lock().open.values().any(locks)
    }

    pub(super) fn forbid_replay(&self, reason: NoReplay) {
        self.lock().no_replay.get_or_insert(reason);
    }

    /// A cursor that is about to be moved or closed.
    fn used(&self, name: &str, caller: Caller) -> SqlResult<Cursor> {
        let cursor = self.get(name)?;
        if matches!(cursor.origin, Origin::Routine(_)) != (caller == Caller::Routine) {
            self.forbid_replay(NoReplay::Used("a cursor both inside and outside of a routine"));
        }
        if caller == Caller::Routine {
            self.lock().remember();
        }
        Ok(cursor)
    }

    fn add(&self, name: &str, taken: Option<CursorName>, origin: Origin, query: CursorQuery) {
        let mut state = self.lock();
        let cursor = Cursor {
            query: Arc::new(query),
            origin,
            position: 0,
            skipped: 0,
            rechecked: None,
            uses_tables: true,
            moves: Some(state.moves.mark()),
        };
        state.names.extend(taken.map(|taken| (name.to_owned(), taken)));
        state.open.insert(name.to_owned(), cursor);
    }

    /// Closes the cursors that fail a test.
    fn retain(&self, keeps: impl Fn(&str, &mut Cursor) -> bool) {
        let mut closed = Vec::new();
        let State { open, names, .. } = &mut *self.lock();
        open.retain(|name, cursor| {
            let is_kept = keeps(name, cursor);
            if !is_kept {
                closed.push((cursor.query.clone(), names.remove(name)));
            }
            is_kept
        });
    }

    /// Closes a cursor, or all.
    pub(super) fn close(&self, name: Option<&str>, caller: Caller) -> SqlResult<&'static str> {
        let Some(name) = name else {
            self.all()
                .keys()
                .try_for_each(|name| self.close(Some(name), caller).map(drop))?;
            return Ok("CLOSE CURSOR ALL");
        };
        if self.used(name, caller)?.query.is_unread_result() {
            self.forbid_replay(NoReplay::UnreadResult);
        }
        self.retain(|known, _| known != name);
        Ok("CLOSE CURSOR")
    }

    pub(super) fn mark(&self) -> CursorMark {
        let state = self.lock();
        CursorMark(state.count, state.moves.mark())
    }

    /// Closes what routines have opened since a mark. As in PostgreSQL, no other cursor moves.
    pub(super) fn close_since(&self, CursorMark(count, moves): &CursorMark) {
        self.retain(|_, cursor| !matches!(cursor.origin, Origin::Routine(number) if number >= *count));
        self.lock().moves.undo(*moves);
    }

    /// Closes the cursors that do not outlive their transaction.
    pub(super) fn end_transaction(&self, is_committed: bool) {
        let kept = {
            let mut state = self.lock();
            if state.open.is_empty() && state.kept.is_none() && state.undo.is_empty() {
                return state.forget_transaction();
            }
            state.kept
        };
        self.retain(|_, cursor| {
            cursor.uses_tables = false;
            let is_holdable = cursor.query.declaration.is_holdable;
            // A cursor that has failed has lost its rows.
            if is_committed && is_holdable && cursor.query.rows.lock().is_some() {
                cursor.origin = Origin::Held;
                cursor.moves = None;
            }
            match cursor.origin {
                Origin::Client(_) => false,
                Origin::Routine(number) => !is_holdable && kept.is_some_and(|count| number < count),
                Origin::Held => true,
            }
        });
        if kept.is_some() {
            return;
        }
        self.forget_undo();
        self.lock().forget_transaction();
    }

    /// Whether the portal of a cursor passes a test with its number.
    pub(super) fn any_portal(&self, mut test: impl FnMut(u64, &OpenPortal) -> bool) -> bool {
        self.lock().open.values().any(|cursor| {
            cursor.query.has_source(|source| match (cursor.origin, source) {
                (Origin::Client(number), Source::Portal(portal)) => test(number, portal),
                _ => false,
            })
        })
    }

    /// Replaces a cursor that locks with a plain one, which has only the rows that it returns.
    /// `changes`: those of all rows ahead. The old one stays intact, for a restart.
    fn settle(&self, name: &str, old: &Cursor, changes: &Changes, context: &Context) -> SqlResult<Cursor> {
        let mut rows = old.query.take_rows(name)?;
        rows.remember(old.position, changes)?;
        rows.pad((0, changes.end()), Caller::Routine, None)?;
        let settled = rows.settled(Memory::of_session(context.memory.clone(), usize::MAX).hold());
        *old.query.rows.lock() = Some(rows);
        let query = CursorQuery {
            declaration: old.query.declaration.clone(),
            columns: old.query.columns.clone(),
            plan: old.query.plan.clone(),
            planned_for: old.query.planned_for,
            locked: None,
            rows: Some(settled?).into(),
            _surplus: None,
        };
        let cursor = Cursor {
            query: Arc::new(query),
            position: old.position - old.skipped,
            skipped: 0,
            rechecked: None,
            ..*old
        };
        self.lock().open.insert(name.to_owned(), cursor.clone());
        Ok(cursor)
    }

    /// Moves a cursor, and returns how many rows it has passed. They go into the result, where
    /// they may have hidden columns. `changes`: what has come of [`Cursor::to_claim`].
    async fn fetch(
        &self,
        name: &str,
        (direction, mut changes): (Direction, Changes),
        caller: Caller,
        context: &Arc<Context>,
        mut result: Option<&mut CountedRows>,
    ) -> SqlResult<usize> {
        let mut cursor = self.used(name, caller)?;
        if cursor.must_settle(direction) {
            cursor = self.settle(name, &cursor, &std::mem::take(&mut changes), context)?;
        }
        let Cursor {
            query,
            position,
            skipped,
            origin,
            ..
        } = cursor;
        if !changes.rows.is_empty() && !matches!(origin, Origin::Routine(_)) {
            // A replay reads the whole cursor where it was declared.
            self.forbid_replay(NoReplay::Used("a locking cursor whose rows have changed"));
        }
        let (is_scrollable, skips) = (query.declaration.is_scrollable, changes.skipped());
        if position == 0 && query.has_source(|source| matches!(source, Source::Portal(..))) {
            // Its operators are about to take their memory.
            self.check_room(&context.memory)?;
        }
        let mut rows = query.take_rows(name)?;
        rows.start(context).await?;
        if rows.keeping == Keeping::All && query.locked.is_some() {
            rows.remember(position, &changes)?;
        }
        let moved = if let Some((first, last)) = position::forward(position - skipped, direction) {
            let returns_all = first < last;
            let last = last.saturating_add(skipped + skips);
            let (first, left_out) = if returns_all {
                (position + 1, skips)
            } else {
                (last, 0)
            };
            rows.copy(first..=last.min(rows.count), result.as_deref_mut())?;
            rows.read((first, last), caller, result.as_deref_mut()).await?;
            rows.pad((first, changes.end()), caller, result.as_deref_mut())?;
            if let Some(result) = result {
                changes.apply(&mut result.rows, first - 1);
            }
            Ok((
                last.min(rows.count + 1),
                (last.min(rows.count) + 1).saturating_sub(first + left_out),
            ))
        } else {
            if matches!(direction, Direction::Absolute(..0)) && is_scrollable {
                rows.read((0, usize::MAX), caller, None).await?;
            }
            let step = position::step(position, rows.count, direction);
            let stays = match direction {
                Direction::By(0) | Direction::Relative(0) => result.is_none() || step.rows.is_empty(),
                Direction::Absolute(0) => position == 0,
                Direction::AllBackward => position == 0 && result.is_none(),
                _ => false,
            };
            if stays || is_scrollable && rows.keeping != Keeping::None {
                rows.copy(step.rows.iter().copied(), result)
                    .map(|()| (step.position, step.rows.len()))
            } else {
                let what = "cursor can only scan forward";
                Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
                    .hint("Declare it with SCROLL option to enable backward scan."))
            }
        };
        *query.rows.lock() = Some(rows);
        let (position, count) = moved?;
        // A function of its query may have given the name to another cursor.
        if let Some(cursor) = self.lock().open.get_mut(name)
            && Arc::ptr_eq(&cursor.query, &query)
        {
            if cursor.position != position {
                let rechecked = changes.rows.remove(&position.wrapping_sub(1));
                cursor.rechecked = rechecked.flatten().map(Arc::new);
            }
            (cursor.position, cursor.skipped) = (position, skipped + skips);
        }
        Ok(count)
    }

    /// Whether CURRENT OF can mean a row of the table that has this storage id.
    pub(super) fn follow(&self, storage: u32) -> bool {
        let follows = |cursor: &Cursor| cursor.moves.is_some() && cursor.query.plan.keys.has(storage);
        self.lock().open.values().any(follows)
    }

    /// The primary key of the row of a table at which a cursor stands.
    pub(super) fn current_key(&self, env: &Env, name: &str, table: Oid) -> SqlResult<Row> {
        let Cursor {
            query,
            origin,
            position,
            rechecked,
            moves,
            ..
        } = self.get(name)?;
        if !matches!(origin, Origin::Routine(_)) {
            self.forbid_replay(NoReplay::Used("WHERE CURRENT OF"));
        }
        let Some(mark) = moves else {
            let what = format!("cursor \"{name}\" was not declared in this transaction");
            return Err(SqlError::new(state::INVALID_CURSOR_STATE, what));
        };
        let row = query
            .rows
            .lock()
            .as_ref()
            .and_then(|rows| rows.get(position).cloned());
        let row = rechecked.as_deref().or(row.as_ref());
        let current = query.plan.keys.current(name, row, table, &env.catalog)?;
        current.followed(&self.lock().moves, mark, &env.catalog)
    }
}
