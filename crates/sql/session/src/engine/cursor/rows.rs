//! The rows of a cursor: where they come from, and which of them it keeps.

use std::sync::Arc;

use meridian_sql_ir::expr::Row;
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::{Context, Datum, SqlResult};

use super::Caller;
use crate::engine::locked_rows::Changes;
use crate::engine::portal::{Ending, OpenPortal};
use crate::engine::routines::Unread;

/// A cursor without SCROLL can go back only until it has read so much. Most of them stream a large
/// result forward.
const IMPLICIT_SCROLL_BYTES: usize = 4 << 20;

/// Where the rows come from that a cursor has not read yet.
pub(super) enum Source {
    Portal(Box<OpenPortal>),
    Unread(Unread),
    /// There are none. The replay log may have yet to learn that.
    Exhausted(Option<Ending>),
}

/// Which rows a cursor keeps for moving backward.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Keeping {
    All,
    /// All, until they exceed [`IMPLICIT_SCROLL_BYTES`].
    WhileFew,
    None,
}

pub(in crate::engine) struct CountedRows {
    pub(in crate::engine) rows: Vec<Row>,
    pub(in crate::engine) held: Held,
}

impl CountedRows {
    pub(in crate::engine) fn new(held: Held) -> Self {
        Self {
            rows: Vec::new(),
            held,
        }
    }

    /// Takes over the rows of a statement, and counts them instead of it. It must have none yet.
    pub(super) fn fill(&mut self, mut result: Self) -> SqlResult<()> {
        self.held.take_over(&mut result.held)?;
        self.rows = result.rows;
        Ok(())
    }

    fn push(&mut self, row: Row) -> SqlResult<()> {
        self.held.add_row(&row, size::slot::<Row>())?;
        self.rows.push(row);
        Ok(())
    }
}

pub(super) struct CursorRows {
    pub(super) source: Source,
    /// How many rows it has read.
    pub(super) count: usize,
    /// The last of them, with their hidden columns.
    pub(super) kept: CountedRows,
    pub(super) keeping: Keeping,
    /// How many columns are not hidden.
    pub(super) width: usize,
    /// If it locks and keeps all rows: what has become of the rows that it has passed.
    pub(super) changes: Changes,
}

impl CursorRows {
    /// Keeps the changes of a claim from this position on, in place of any that were undone.
    pub(super) fn remember(&mut self, position: usize, claim: &Changes) -> SqlResult<()> {
        drop(self.changes.rows.split_off(&position));
        for (number, row) in &claim.rows {
            self.kept.held.add_rows(row.as_slice())?;
            self.changes.rows.insert(*number, row.clone());
        }
        Ok(())
    }

    /// A copy with these changes, of a routine's cursor.
    pub(super) fn settled(&self, mut held: Held) -> SqlResult<Self> {
        let mut rows = self.kept.rows.clone();
        self.changes.apply(&mut rows, 0);
        held.add_rows(&rows)?;
        Ok(Self {
            source: Source::Exhausted(None),
            count: rows.len(),
            kept: CountedRows { rows, held },
            changes: Changes::default(),
            ..*self
        })
    }

    /// The row with this number, from 1, if it is kept.
    pub(super) fn get(&self, number: usize) -> Option<&Row> {
        self.kept.rows.iter().nth_back(self.count.checked_sub(number)?)
    }

    /// Adds the kept rows with these numbers to a result.
    pub(super) fn copy(
        &self,
        numbers: impl Iterator<Item = usize>,
        result: Option<&mut CountedRows>,
    ) -> SqlResult<()> {
        let Some(result) = result else { return Ok(()) };
        for row in numbers.filter_map(|number| self.get(number)) {
            // The values are shared with the cursor, which counts them.
            result.held.add(size::slot::<Row>() + size::owned_row(row))?;
            result.rows.push(row.clone());
        }
        Ok(())
    }

    /// Takes the next row of the portal, which may also go into a result.
    fn add(&mut self, mut row: Row, caller: Caller, result: Option<&mut CountedRows>) -> SqlResult<()> {
        self.count += 1;
        // The statement of a routine may restart, and then fetches the row again.
        let must_keep = self.keeping == Keeping::All || caller == Caller::Routine;
        if must_keep || self.keeping == Keeping::WhileFew {
            let pushed = self.kept.push(row.clone());
            if must_keep || pushed.is_ok() && self.kept.held.bytes() <= IMPLICIT_SCROLL_BYTES {
                return pushed.and_then(|()| result.map_or(Ok(()), |result| result.push(row)));
            }
            self.keeping = Keeping::None;
        }
        // CURRENT OF needs the hidden columns of the last row.
        let hidden = row.split_off(self.width.min(row.len()));
        self.kept.rows =
            Vec::from_iter((!hidden.is_empty()).then(|| [vec![Datum::Null; self.width], hidden].concat()));
        self.kept.held.clear();
        result.map_or(Ok(()), |result| result.push(row))
    }

    /// Runs a query that has waited for its first FETCH, as the user of a context.
    pub(super) async fn start(&mut self, context: &Arc<Context>) -> SqlResult<()> {
        if let Source::Unread(unread) = &self.source {
            let result = Box::pin(unread.clone().read(context.clone())).await?;
            self.kept.fill(result)?;
            self.count = self.kept.rows.len();
            self.source = Source::Exhausted(None);
        }
        Ok(())
    }

    /// Adds empty rows up to so many, for changes to replace. Those from `first` on go into the
    /// result.
    pub(super) fn pad(
        &mut self,
        (first, count): (usize, usize),
        caller: Caller,
        mut result: Option<&mut CountedRows>,
    ) -> SqlResult<()> {
        while self.count < count {
            let is_wanted = self.count + 1 >= first;
            self.add(Row::new(), caller, result.as_deref_mut().filter(|_| is_wanted))?;
        }
        Ok(())
    }

    /// Reads the portal up to row `last`. New rows from `first` on go into the result.
    pub(super) async fn read(
        &mut self,
        (first, last): (usize, usize),
        caller: Caller,
        mut result: Option<&mut CountedRows>,
    ) -> SqlResult<()> {
        while self.count < last
            && let Source::Portal(portal) = &mut self.source
        {
            let limit = if last == usize::MAX { 0 } else { last - self.count };
            let batch = portal.read(limit).await?;
            if let Some(tag) = batch.done {
                // A routine has ruled a replay out, so the log needs no checksum.
                self.source = Source::Exhausted(portal.ending(&tag).filter(|_| caller == Caller::Client));
            }
            for row in batch.rows {
                let is_wanted = self.count + 1 >= first;
                self.add(row, caller, result.as_deref_mut().filter(|_| is_wanted))?;
            }
        }
        Ok(())
    }
}
