//! Merges sorted runs.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use meridian_sql_ir::expr::Row;
use meridian_sql_types::SqlResult;

use super::order::{Entry, Order};
use crate::pace;
use crate::stream::Cursor;

/// How many of the first rows are needed.
#[derive(Clone, Copy)]
pub(crate) struct Top {
    /// At least 1.
    pub(crate) rows: usize,
    /// Whether those that equal the last one are needed too.
    pub(crate) with_ties: bool,
}

impl Top {
    /// Whether a later row is needed that compares so with the last of the first rows.
    pub(super) fn admits(self, found: Ordering) -> bool {
        found.is_lt() || (found.is_eq() && self.with_ties)
    }
}

/// Sorted rows.
pub(super) enum SortedRun {
    Kept(std::vec::IntoIter<Entry>),
    Spilled(Cursor<'static>),
}

/// The next row of a run. The greatest is the first in the order.
struct Head<'a> {
    entry: Entry,
    run: usize,
    order: &'a Order,
}

impl Ord for Head<'_> {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.order
            .compare(&other.entry, &self.entry)
            .then(other.run.cmp(&self.run))
    }
}

impl PartialOrd for Head<'_> {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Head<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Head<'_> {}

/// The rows of several runs in order. Of equal rows, those of earlier runs come first.
pub(super) struct Merge<'a> {
    order: &'a Order,
    runs: Vec<SortedRun>,
    heads: BinaryHeap<Head<'a>>,
    top: Option<Top>,
    returned: usize,
    /// The last of the top rows, once it was returned.
    pub(super) last: Option<Row>,
}

impl<'a> Merge<'a> {
    pub(super) async fn new(order: &'a Order, runs: Vec<SortedRun>, top: Option<Top>) -> SqlResult<Self> {
        let mut merge = Self {
            order,
            heads: BinaryHeap::with_capacity(runs.len()),
            runs,
            top,
            returned: 0,
            last: None,
        };
        for run in 0..merge.runs.len() {
            if let Some(entry) = merge.read(run).await? {
                merge.heads.push(Head { entry, run, order });
            }
        }
        Ok(merge)
    }

    async fn read(&mut self, run: usize) -> SqlResult<Option<Entry>> {
        Ok(match self.runs.get_mut(run) {
            Some(SortedRun::Kept(entries)) => entries.next(),
            Some(SortedRun::Spilled(rows)) => rows.next().await?.map(|row| self.order.entry(row)),
            None => None,
        })
    }

    pub(super) async fn next(&mut self) -> SqlResult<Option<Entry>> {
        let Some(head) = self.heads.peek() else {
            return Ok(None);
        };
        if let (Some(top), Some(last)) = (self.top, &self.last)
            && !top.admits(self.order.compare_rows(&head.entry.row, last))
        {
            // The other rows are dropped run by run.
            self.heads.clear();
            while let Some(run) = self.runs.pop() {
                if let SortedRun::Kept(entries) = run {
                    pace(entries.count()).await;
                }
            }
            return Ok(None);
        }
        let run = head.run;
        let entry = match self.read(run).await? {
            Some(next) => self
                .heads
                .peek_mut()
                .map(|mut head| std::mem::replace(&mut head.entry, next)),
            None => self.heads.pop().map(|head| head.entry),
        };
        self.returned += 1;
        if self.top.is_some_and(|top| top.rows == self.returned) {
            self.last = entry.as_ref().map(|entry| entry.row.clone());
        }
        pace(entry.as_ref().map_or(1, |entry| self.order.weight(&entry.row))).await;
        Ok(entry)
    }
}
