//! DISTINCT, UNION, INTERSECT and EXCEPT.
//!
//! All keep a tally for each key. When memory is full, the rows with other keys are sorted by
//! these, tallied key by key, and sorted back into their order, on which DISTINCT ON relies.

use std::sync::Arc;

use futures::TryStreamExt;
use meridian_sql_ir::catalog::KeyForm;
use meridian_sql_ir::expr::{Env, Expr, Row};
use meridian_sql_ir::plan::{Plan, SetOperation};
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::{Datum, SqlResult};

use crate::locks::Demand;
use crate::sort::{Order, Sorter, normalized};
use crate::spill::Spill;
use crate::stream::Cursor;
use crate::tables::{KeyTable, eval_into, hash_key, is_same_key};
use crate::{ExecutionContext, Output, Rows, produce};

impl ExecutionContext {
    pub(crate) fn distinct<'a>(&'a self, input: &'a Plan, keys: &'a [Expr], env: Arc<Env>) -> Rows<'a> {
        produce(move |mut out| async move {
            let mut tallies = Tallies::new(
                SetOperation::Union,
                false,
                Key::Computed(keys, &env),
                self.spill(&env),
            );
            tallies
                .add(self.rows(input, env.clone()), Side::Left, &mut out)
                .await?;
            tallies.finish(&mut out).await
        })
    }

    pub(crate) fn union_all<'a>(
        &'a self,
        inputs: &'a [Plan],
        mut demand: Option<Demand>,
        env: Arc<Env>,
    ) -> Rows<'a> {
        produce(move |mut out| async move {
            for input in inputs {
                if let Some(demand) = demand {
                    self.note_demand(input, demand);
                }
                let mut rows = self.rows(input, env.clone());
                while let Some(batch) = rows.try_next().await? {
                    if let Some(Demand::First(wanted) | Demand::Filtered(wanted)) = &mut demand {
                        *wanted = wanted.saturating_sub(batch.len());
                    }
                    out.send(batch).await;
                }
            }
            Ok(())
        })
    }

    /// All set operations but UNION ALL.
    pub(crate) fn set<'a>(
        &'a self,
        operation: SetOperation,
        all: bool,
        forms: &'a [(usize, KeyForm)],
        inputs: &'a [Plan],
        env: Arc<Env>,
    ) -> Rows<'a> {
        produce(move |mut out| async move {
            let rows = |input| self.rows(input, env.clone());
            let mut tallies = Tallies::new(operation, all, Key::Row(forms), self.spill(&env));
            let mut inputs = inputs;
            if operation != SetOperation::Union
                && let Some(right) = inputs.split_off_last()
            {
                tallies.add(rows(right), Side::Right, &mut out).await?;
            }
            for input in inputs {
                tallies.add(rows(input), Side::Left, &mut out).await?;
            }
            tallies.finish(&mut out).await
        })
    }
}

/// By what rows are compared.
enum Key<'a> {
    Computed(&'a [Expr], &'a Env),
    /// All columns; these in their forms.
    Row(&'a [(usize, KeyForm)]),
}

/// Only left rows are returned. All right ones come before them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Left,
    Right,
}

/// What is known about one key.
#[derive(Clone, Copy, Default)]
struct Tally {
    /// How many right rows are not yet used up.
    right: u64,
    has_left: bool,
}

impl Tally {
    /// Counts a row, and says whether it is returned.
    fn add(&mut self, side: Side, operation: SetOperation, all: bool) -> bool {
        if side == Side::Right {
            self.right += 1;
            return false;
        }
        let (is_right, is_first) = (self.right > 0, !self.has_left);
        self.right = self.right.saturating_sub(1);
        self.has_left = true;
        (all || is_first) && is_right == (operation == SetOperation::Intersect)
    }
}

struct Tallies<'a> {
    operation: SetOperation,
    all: bool,
    key: Key<'a>,
    spill: &'a Arc<Spill>,
    table: KeyTable,
    by_key: Vec<Tally>,
    /// The width of the keys, and rows of a key and, for the left side, a number and the row.
    spilled: Option<(usize, Box<Sorter>)>,
    count: i64,
    held: Held,
}

impl<'a> Tallies<'a> {
    fn new(operation: SetOperation, all: bool, key: Key<'a>, spill: &'a Arc<Spill>) -> Self {
        Self {
            operation,
            all,
            key,
            spill,
            table: KeyTable::new(),
            by_key: Vec::new(),
            spilled: None,
            count: 0,
            held: spill.hold(),
        }
    }

    async fn add(&mut self, mut rows: Rows<'_>, side: Side, out: &mut Output) -> SqlResult<()> {
        let mut buffer = Row::new();
        while let Some(batch) = rows.try_next().await? {
            let mut returned = Vec::new();
            for row in batch {
                let key = match self.key {
                    Key::Row([]) => &row,
                    Key::Row(forms) => {
                        buffer = normalized(row.clone(), forms);
                        &buffer
                    }
                    Key::Computed(keys, env) => eval_into(&mut buffer, keys, &row, env).map(|()| &buffer)?,
                };
                match self.is_returned(key, side)? {
                    Some(true) => returned.push(row),
                    Some(false) => {}
                    None => Box::pin(self.spill_row(key, &row, side)).await?,
                }
            }
            out.send(returned).await;
        }
        Ok(())
    }

    /// Counts a row. `None`: there is no room for its key.
    fn is_returned(&mut self, key: &[Datum], side: Side) -> SqlResult<Option<bool>> {
        let hash = hash_key(key);
        let position = match self.table.find(hash, key) {
            Some(position) => position,
            None if self.spilled.is_some() => return Ok(None),
            // Such a row changes nothing for later ones.
            None if side == Side::Left && (self.all || self.operation == SetOperation::Intersect) => {
                return Ok(Some(self.operation != SetOperation::Intersect));
            }
            None if self.spill.is_table_full(self.table.len(), &self.held) => return Ok(None),
            None => {
                self.held.add(size::slot::<Tally>())?;
                self.by_key.push(Tally::default());
                self.table.push(hash, key, &mut self.held)?
            }
        };
        Ok(self
            .by_key
            .get_mut(position)
            .map(|tally| tally.add(side, self.operation, self.all)))
    }

    async fn spill_row(&mut self, key: &[Datum], row: &[Datum], side: Side) -> SqlResult<()> {
        let (_, sorter) = self.spilled.get_or_insert_with(|| {
            let order = Order::ascending(0..key.len());
            (key.len(), Box::new(Sorter::new(self.spill, order, None)))
        });
        self.count += 1;
        let spilled = match side {
            Side::Left => [key, &[Datum::Int8(self.count)], row].concat(),
            Side::Right => key.to_vec(),
        };
        sorter.add(spilled).await
    }

    /// Sends the spilled rows that are returned.
    async fn finish(self, out: &mut Output) -> SqlResult<()> {
        self.table.keys.discard().await;
        drop((self.by_key, self.held));
        let Some((width, by_key)) = self.spilled else {
            return Ok(());
        };
        let mut rows = Cursor::new(by_key.finish(usize::MAX));
        let mut by_number = Box::new(Sorter::new(self.spill, Order::ascending([0]), None));
        let (mut key, mut tally) = (Row::new(), Tally::default());
        while let Some(mut row) = rows.next().await? {
            let numbered = row.split_off(width);
            if !is_same_key(&row, &key) {
                tally = Tally::default();
            }
            key = row;
            let side = if numbered.is_empty() {
                Side::Right
            } else {
                Side::Left
            };
            if tally.add(side, self.operation, self.all) {
                by_number.add(numbered).await?;
            }
        }
        let mut rows = by_number.finish(usize::MAX);
        while let Some(mut batch) = rows.try_next().await? {
            batch.iter_mut().for_each(|row| drop(row.remove(0)));
            out.send(batch).await;
        }
        Ok(())
    }
}
