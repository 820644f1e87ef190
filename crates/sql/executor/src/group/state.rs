//! The aggregates of groups.

use std::sync::Arc;

use meridian_sql_functions::{Accumulator, ExactSum};
use meridian_sql_ir::collated::{KeyForms, forms_of};
use meridian_sql_ir::expr::{Env, Expr, Row};
use meridian_sql_ir::function::interruptibly;
use meridian_sql_ir::function::{Descriptor, Implementation};
use meridian_sql_ir::plan::AggregateCall;
use meridian_sql_types::interrupt::spend;
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::eval::passes;
use crate::sort::{Order, Sorter, eval_keys, normalized};
use crate::spill::Spill;
use crate::stream::Cursor;
use crate::tables::{KeyTable, eval_into};

/// Fewer rows of an aggregate with ORDER BY are sorted where they are.
const MIN_SORTER_ROWS: usize = 1_024;

/// The state of an aggregate before its first row.
pub(crate) fn accumulator(function: &Descriptor, args: &[Expr]) -> SqlResult<Box<dyn Accumulator>> {
    begin(function, &types(args))
}

fn types(args: &[Expr]) -> Vec<Oid> {
    args.iter().map(|arg| arg.ty.oid).collect()
}

fn begin(function: &Descriptor, types: &[Oid]) -> SqlResult<Box<dyn Accumulator>> {
    match function.implementation {
        Implementation::Aggregate(aggregate) => Ok((aggregate.begin)(types)),
        _ => Err(SqlError::internal(format!(
            "{} is not an aggregate",
            function.name
        ))),
    }
}

/// The state of one aggregate in one group. The most common ones allocate nothing.
pub(super) enum State {
    Count(i64),
    Sum(ExactSum),
    /// With its memory after the last row.
    Other(Box<dyn Accumulator>, usize),
    /// The sort keys and then the arguments of each row, for ORDER BY.
    Ordered(Vec<Row>),
}

impl State {
    /// What it has allocated, without kept rows.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Other(_, bytes) => *bytes,
            _ => 0,
        }
    }
}

/// One aggregate in all groups.
pub(super) struct Aggregator<'a> {
    call: &'a AggregateCall,
    types: Vec<Oid>,
    sum: Option<ExactSum>,
    /// For DISTINCT: the arguments so far, each with the number of its group.
    pub(super) seen: KeyTable,
    forms: KeyForms,
    /// Buffers for one row.
    args: Row,
    key: Row,
}

impl<'a> Aggregator<'a> {
    pub(super) fn new(call: &'a AggregateCall) -> Self {
        Self {
            call,
            types: types(&call.args),
            sum: ExactSum::of(call.function.name, call.function.args),
            seen: KeyTable::new(),
            forms: forms_of(&call.args),
            args: Row::new(),
            key: Row::new(),
        }
    }

    /// The state of a new group.
    pub(super) fn begin(&self) -> SqlResult<State> {
        Ok(match &self.sum {
            _ if !self.call.order.is_empty() => State::Ordered(Vec::new()),
            Some(sum) => State::Sum(sum.clone()),
            None if self.call.function.name == "count" => State::Count(0),
            None => self.boxed()?,
        })
    }

    fn boxed(&self) -> SqlResult<State> {
        let accumulator = begin(self.call.function, &self.types)?;
        let bytes = accumulator.bytes();
        Ok(State::Other(accumulator, bytes))
    }

    /// Adds a row to the group with this number and state.
    #[inline]
    pub(super) fn add(
        &mut self,
        (group, state): (usize, &mut State),
        row: &[Datum],
        env: &Env,
        held: &mut Held,
    ) -> SqlResult<()> {
        let call = self.call;
        if !passes(call.filter.as_ref(), row, env)? {
            return Ok(());
        }
        let computed;
        let args = match call.args.as_slice() {
            [] => &[],
            [arg] => std::slice::from_ref(match arg.at_hand(row, env) {
                Some(value) => value,
                None => {
                    computed = arg.eval(row, env)?;
                    &computed
                }
            }),
            args => {
                eval_into(&mut self.args, args, row, env)?;
                self.args.as_slice()
            }
        };
        if call.function.is_strict && args.iter().any(Datum::is_null) {
            return Ok(());
        }
        if call.is_distinct {
            self.key.clear();
            self.key.extend_from_slice(args);
            self.key
                .push(Datum::Int8(i64::try_from(group).unwrap_or(i64::MAX)));
            self.key = normalized(std::mem::take(&mut self.key), &self.forms);
            if !self.seen.insert(&self.key, held)? {
                return Ok(());
            }
        }
        let State::Ordered(rows) = state else {
            return accumulate(state, args, held);
        };
        let mut kept = eval_keys(&call.order, row, env)?;
        kept.reserve_exact(args.len());
        kept.extend_from_slice(args);
        // A list has room for at least four.
        held.add_row(&kept, size::slot::<Row>() * if rows.is_empty() { 2 } else { 1 })?;
        rows.push(kept);
        Ok(())
    }

    /// Adds the rows that a state has kept for ORDER BY.
    pub(super) async fn add_ordered(
        &self,
        state: &mut State,
        spill: &Arc<Spill>,
        held: &mut Held,
    ) -> SqlResult<()> {
        let State::Ordered(rows) = state else {
            return Ok(());
        };
        let (mut rows, keys) = (std::mem::take(rows), self.call.order.len());
        *state = self.boxed()?;
        held.add(state.bytes())?;
        let order = Order::of(&self.call.order, 0..keys);
        if rows.len() < MIN_SORTER_ROWS {
            rows.sort_by(|a, b| order.compare_rows(a, b));
            return rows
                .iter()
                .try_for_each(|row| accumulate(state, row.get(keys..).unwrap_or_default(), held));
        }
        let mut sorter = Sorter::new(spill, order, None);
        for row in rows {
            held.release(size::owned_row(&row));
            sorter.add(row).await?;
        }
        let mut sorted = Cursor::new(sorter.finish(usize::MAX));
        while let Some(row) = sorted.next().await? {
            accumulate(state, row.get(keys..).unwrap_or_default(), held)?;
        }
        Ok(())
    }
}

#[inline]
fn accumulate(state: &mut State, args: &[Datum], held: &mut Held) -> SqlResult<()> {
    let grown = match state {
        State::Count(count) => {
            *count += 1;
            0
        }
        State::Sum(sum) => {
            let before = sum.bytes();
            spend(args.iter().map(Datum::steps).sum())?;
            sum.add(args)?;
            sum.bytes().saturating_sub(before)
        }
        State::Other(accumulator, bytes) => {
            interruptibly(args, || accumulator.add(args))?;
            let grown = accumulator.bytes().saturating_sub(*bytes);
            *bytes += grown;
            grown
        }
        State::Ordered(_) => return Err(unsorted()),
    };
    if grown > 0 { held.add(grown) } else { Ok(()) }
}

/// The value of an aggregate, after [`Aggregator::add_ordered`].
pub(super) fn result(state: State, env: &Env) -> SqlResult<Datum> {
    match state {
        State::Count(count) => Ok(Datum::Int8(count)),
        State::Sum(sum) => sum.result(&env.context),
        State::Other(accumulator, _) => interruptibly(&[], || accumulator.result(&env.context)),
        State::Ordered(_) => Err(unsorted()),
    }
}

fn unsorted() -> SqlError {
    SqlError::internal("the rows of an aggregate were not sorted")
}
