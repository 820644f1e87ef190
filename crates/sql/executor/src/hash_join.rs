//! Hash joins of all kinds. The right input is the build side, the left one the probe side. Without
//! keys, it is a nested loop.

mod spilled;
mod table;

use std::sync::Arc;

use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::plan::{Join, JoinKind};
use meridian_sql_types::{Datum, SqlResult};

use self::table::Table;
use crate::batches::Batch;
use crate::eval::is_plain;
use crate::sort::Sorter;
use crate::spill::Spill;
use crate::stream::Cursor;
use crate::tables::eval_into;
use crate::{ExecutionContext, Output, Rows, pace};

/// After so many pairs of rows the results are sent, because they may be enough for a LIMIT.
const PAIRS: usize = 1_024;

/// Whether unmatched left rows are returned.
fn keeps_lone_left(kind: JoinKind) -> bool {
    matches!(kind, JoinKind::Left | JoinKind::Full | JoinKind::Anti)
}

fn keeps_lone_right(kind: JoinKind) -> bool {
    keeps_lone_left(kind.commuted())
}

impl ExecutionContext {
    /// Joins these left rows with the right input, which starts only if it is needed.
    pub(crate) async fn hash_join(
        &self,
        join: &Join,
        columns: Option<Vec<usize>>,
        left: Rows<'_>,
        env: &Arc<Env>,
        out: &mut Output,
    ) -> SqlResult<()> {
        let right = || self.rows(&join.right, env.clone());
        HashJoin::new(self, join, columns, env, out)
            .run(left, right)
            .await
    }
}

/// Which left rows have matched, while the build side comes in several hash tables.
struct Matches {
    by_position: Vec<bool>,
    is_last_table: bool,
}

struct HashJoin<'a> {
    run: &'a ExecutionContext,
    join: &'a Join,
    env: &'a Arc<Env>,
    spill: &'a Arc<Spill>,
    /// The columns of the result. Those of the right input are numbered after the left ones.
    columns: Vec<usize>,
    /// Whether the condition waits or has effects.
    is_lazy: bool,
    /// The row that the condition is tested on. It has only the columns in `tested`.
    pair: Row,
    tested: Vec<usize>,
    key: Row,
    batch: Batch,
    out: &'a mut Output,
    /// Restores the order of spilled left rows, which then end with their numbers.
    sorter: Option<Box<Sorter>>,
    /// How many pairs of rows it has looked at.
    pairs: usize,
}

impl<'a> HashJoin<'a> {
    fn new(
        run: &'a ExecutionContext,
        join: &'a Join,
        columns: Option<Vec<usize>>,
        env: &'a Arc<Env>,
        out: &'a mut Output,
    ) -> Self {
        let width = join.left_width + join.right_width;
        let start = if join.kind.returns_left() {
            0
        } else {
            join.left_width
        };
        let end = if join.kind.returns_right() {
            width
        } else {
            join.left_width
        };
        let is_lazy = !join.condition.iter().all(is_plain);
        let mut tested = match &join.condition {
            // A subquery can refer to any column.
            Some(_) if is_lazy => (0..width).collect(),
            Some(condition) => condition.columns(),
            None => Vec::new(),
        };
        tested.sort_unstable();
        tested.dedup();
        Self {
            run,
            join,
            env,
            spill: run.spill(env),
            columns: match columns {
                Some(columns) => columns.into_iter().map(|column| start + column).collect(),
                None => (start..end).collect(),
            },
            is_lazy,
            pair: vec![Datum::Null; tested.last().map_or(0, |last| last + 1)],
            tested,
            key: Row::new(),
            batch: run.batch(),
            out,
            sorter: None,
            pairs: 0,
        }
    }

    async fn run<'r>(mut self, left: Rows<'_>, right: impl FnOnce() -> Rows<'r>) -> SqlResult<()> {
        let mut left = Cursor::new(left);
        if left.is_at_end().await? && !keeps_lone_right(self.join.kind) {
            return Ok(());
        }
        let mut right = Cursor::new(right());
        let table = Table::load(self.join, &mut right, self.spill, self.env).await?;
        match right.is_at_end().await? {
            true => self.probe(table, left, None).await,
            false => Box::pin(self.run_spilled(table, left, right)).await,
        }
    }

    /// Probes a hash table with left rows.
    async fn probe(
        &mut self,
        mut table: Table<'_>,
        mut left: Cursor<'_>,
        mut matches: Option<&mut Matches>,
    ) -> SqlResult<()> {
        let kind = self.join.kind;
        if table.len() == 0 && !keeps_lone_left(kind) {
            return Ok(());
        }
        table.index().await?;
        let is_last_table = matches.as_ref().is_none_or(|matches| matches.is_last_table);
        let mut earlier = matches.iter_mut().flat_map(|matches| &mut matches.by_position);
        while let Some(row) = left.next().await? {
            let mut is_matched = false;
            let is_matched = earlier.next().unwrap_or(&mut is_matched);
            if kind.returns_right() || !*is_matched {
                *is_matched |= self.probe_row(&mut table, &row).await?;
            }
            let is_full = is_last_table && !*is_matched && keeps_lone_left(kind) && self.emit(&row, &[])?;
            // A LIMIT above may be content with what was found so far.
            if is_full || left.is_between_batches() {
                self.send().await?;
            }
        }
        if keeps_lone_right(kind) {
            for position in 0..table.len() {
                if !table.is_matched(position) && self.emit(&[], table.row(position))? {
                    self.send().await?;
                }
                pace(1).await;
            }
            self.send().await?;
        }
        table.discard().await;
        Ok(())
    }

    /// Joins a left row with the right ones that match. Returns whether there are any.
    #[inline]
    async fn probe_row(&mut self, table: &mut Table<'_>, row: &[Datum]) -> SqlResult<bool> {
        let Join {
            kind,
            keys,
            condition,
            ..
        } = self.join;
        eval_into(&mut self.key, keys.iter().map(|(key, _)| key), row, self.env)?;
        let (mut next, mut is_matched) = (table.first(&self.key), false);
        while let Some(position) = next {
            next = table.next(position);
            self.pairs += 1;
            if self.pairs.is_multiple_of(PAIRS) {
                self.send().await?;
            }
            pace(1).await;
            if !kind.returns_left() && table.is_matched(position) {
                match condition {
                    Some(_) => continue,
                    // So are all others with this key.
                    None => break,
                }
            }
            if let Some(condition) = condition {
                self.fill_pair(row, table.row(position));
                let holds = match self.is_lazy {
                    true => Box::pin(self.run.holds(condition, &self.pair, self.env)).await?,
                    false => condition.holds(&self.pair, self.env)?,
                };
                if !holds {
                    continue;
                }
            }
            is_matched = true;
            table.mark(position);
            let is_returned = !matches!(kind, JoinKind::Anti | JoinKind::RightAnti);
            if is_returned && (self.emit(row, table.row(position))? || self.is_lazy) {
                self.send().await?;
            }
            if !kind.returns_right() {
                break;
            }
        }
        Ok(is_matched)
    }

    #[inline]
    fn fill_pair(&mut self, left: &[Datum], right: &[Datum]) {
        for column in &self.tested {
            if let Some(value) = self.pair.get_mut(*column) {
                *value = value_at(*column, left, right, self.join.left_width);
            }
        }
    }

    /// Adds a row to the result. An empty side stands for NULLs. Returns whether it must be sent.
    #[inline]
    fn emit(&mut self, left: &[Datum], right: &[Datum]) -> SqlResult<bool> {
        let left_width = self.join.left_width;
        let mut row = Vec::with_capacity(self.columns.len() + usize::from(self.sorter.is_some()));
        row.extend(
            self.columns
                .iter()
                .map(|column| value_at(*column, left, right, left_width)),
        );
        if self.sorter.is_some() {
            row.push(left.get(left_width).cloned().unwrap_or_default());
        }
        self.batch.push(row)
    }

    async fn send(&mut self) -> SqlResult<()> {
        let Some(sorter) = &mut self.sorter else {
            return self.batch.send(self.out).await;
        };
        for row in self.batch.take() {
            sorter.add(row).await?;
        }
        Ok(())
    }
}

#[inline]
fn value_at(column: usize, left: &[Datum], right: &[Datum], left_width: usize) -> Datum {
    let value = match column.checked_sub(left_width) {
        Some(column) => right.get(column),
        None => left.get(column),
    };
    value.cloned().unwrap_or_default()
}
