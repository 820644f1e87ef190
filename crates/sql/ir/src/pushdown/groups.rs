//! Partial aggregation of a scan, in storage or in the executor.

use std::collections::HashMap;

use meridian_sql_functions::Accumulator;
use meridian_sql_types::encoding::key;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::expr::{Env, Expr, Row, eval_all};
use crate::function::Implementation;
use crate::plan::AggregateCall;

/// What a group and each of its aggregates count, besides the values that they keep.
const GROUP_BYTES: usize = 32;
const AGGREGATE_BYTES: usize = 16;
/// So few groups are found sooner without hashing.
const FEW_GROUPS: usize = 8;

/// Groups in the order of their first rows. Their owner ends them before they grow too large.
#[derive(Default)]
pub struct Groups {
    groups: Vec<Group>,
    /// By their encoded keys, which are equal if the values are.
    positions: HashMap<Box<[u8]>, usize>,
    /// The encoded keys of the last row.
    encoded: Vec<u8>,
    bytes: usize,
}

struct Group {
    encoded: Box<[u8]>,
    keys: Row,
    states: Vec<Box<dyn Accumulator>>,
}

impl Groups {
    /// About the size of the result.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a row to its group. After an error, the groups are of no use.
    #[inline]
    pub fn add(&mut self, keys: &[Expr], calls: &[AggregateCall], row: &[Datum], env: &Env) -> SqlResult<()> {
        self.encoded.clear();
        for expr in keys {
            match expr.at_hand(row, env) {
                Some(value) => key::append(value, false, &mut self.encoded),
                None => key::append(&expr.eval(row, env)?, false, &mut self.encoded),
            }
        }
        let found = match self.groups.as_slice() {
            [_] if keys.is_empty() => Some(0),
            few if few.len() <= FEW_GROUPS => few.iter().position(|group| *group.encoded == *self.encoded),
            _ => self.positions.get(self.encoded.as_slice()).copied(),
        };
        let position = match found {
            Some(position) => position,
            None => self.begin(eval_all(keys, row, env)?, calls)?,
        };
        for (state, call) in self.groups[position].states.iter_mut().zip(calls) {
            self.bytes += accumulate(&mut **state, call, row, env)?;
        }
        Ok(())
    }

    fn begin(&mut self, keys: Row, calls: &[AggregateCall]) -> SqlResult<usize> {
        let state = |call: &AggregateCall| match call.function.implementation {
            Implementation::Aggregate(aggregate) => {
                let types: Vec<Oid> = call.args.iter().map(|arg| arg.ty.oid).collect();
                Ok((aggregate.begin)(&types))
            }
            _ => Err(SqlError::internal(format!(
                "{} is not an aggregate",
                call.function.name
            ))),
        };
        let states = calls.iter().map(state).collect::<SqlResult<_>>()?;
        let (position, encoded) = (self.groups.len(), Box::<[u8]>::from(self.encoded.as_slice()));
        self.bytes += GROUP_BYTES + encoded.len() + calls.len() * AGGREGATE_BYTES;
        self.positions.insert(encoded.clone(), position);
        self.groups.push(Group {
            encoded,
            keys,
            states,
        });
        Ok(position)
    }

    /// The keys and the aggregates of each group.
    pub fn finish(self, env: &Env) -> impl Iterator<Item = SqlResult<Row>> {
        self.groups.into_iter().map(|Group { mut keys, states, .. }| {
            keys.reserve_exact(states.len());
            for state in states {
                keys.push(state.result(&env.context)?);
            }
            Ok(keys)
        })
    }
}

/// Adds a row to an aggregate that is strict and has at most one argument. Returns by how many
/// bytes that has grown.
#[inline]
fn accumulate(
    state: &mut dyn Accumulator,
    call: &AggregateCall,
    row: &[Datum],
    env: &Env,
) -> SqlResult<usize> {
    if let Some(filter) = &call.filter
        && !filter.holds(row, env)?
    {
        return Ok(0);
    }
    let Some(arg) = call.args.first() else {
        return state.add(&[]).map(|()| 0);
    };
    let computed;
    let value = match arg.at_hand(row, env) {
        Some(value) => value,
        None => {
            computed = arg.eval(row, env)?;
            &computed
        }
    };
    match value {
        Datum::Null => Ok(0),
        // `min` and `max` keep one.
        Datum::Text(_) | Datum::Array(_) => {
            let before = state.bytes();
            state.add(std::slice::from_ref(value))?;
            Ok(state.bytes().saturating_sub(before))
        }
        _ => state.add(std::slice::from_ref(value)).map(|()| 0),
    }
}
