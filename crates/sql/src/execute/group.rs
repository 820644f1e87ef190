//! GROUP BY and aggregate functions.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::memory::Held;
use super::sort::{HashKey, compare};
use super::{Rows, Run, eval_all, eval_keys, produce};
use crate::expr::{Env, Row};
use crate::functions::Accumulator;
use crate::plan::{AggregateCall, Grouping};
use crate::{Datum, SqlResult};

/// The state of one aggregate in one group.
struct State {
    accumulator: Box<dyn Accumulator>,
    /// The memory of the accumulator after the last row.
    bytes: usize,
    /// The arguments so far, for DISTINCT.
    seen: HashSet<HashKey>,
    /// The arguments with their sort keys, for ORDER BY.
    ordered: Vec<(Row, Row)>,
}

impl State {
    fn new(call: &AggregateCall) -> Self {
        let types: Vec<_> = call.args.iter().map(|arg| arg.ty.oid).collect();
        let accumulator = (call.function.begin)(&types);
        Self {
            bytes: accumulator.bytes(),
            accumulator,
            seen: HashSet::new(),
            ordered: Vec::new(),
        }
    }

    #[inline]
    fn add(&mut self, call: &AggregateCall, row: &[Datum], env: &Env) -> SqlResult<()> {
        // Most aggregates take a column as it is, or nothing.
        let is_plain =
            call.grouping.is_none() && call.filter.is_none() && !call.is_distinct && call.order.is_empty();
        match call.args.as_slice() {
            [] if is_plain => self.accumulator.add(&[]),
            [arg] if is_plain => match arg.at_hand(row, env) {
                Some(value) if !value.is_null() => self.accumulator.add(std::slice::from_ref(value)),
                _ => self.add_evaluated(call, row, env),
            },
            _ => self.add_evaluated(call, row, env),
        }
    }

    #[inline(never)]
    fn add_evaluated(&mut self, call: &AggregateCall, row: &[Datum], env: &Env) -> SqlResult<()> {
        if call.grouping.is_some() {
            return Ok(());
        }
        if let Some(filter) = &call.filter
            && !filter.holds(row, env)?
        {
            return Ok(());
        }
        // One argument needs no allocation.
        let (one, several);
        let args: &[Datum] = match call.args.as_slice() {
            [arg] => {
                one = [arg.eval(row, env)?];
                &one
            }
            args => {
                several = eval_all(args, row, env)?;
                &several
            }
        };
        if call.function.is_strict && args.iter().any(Datum::is_null) {
            return Ok(());
        }
        if call.is_distinct && !self.seen.insert(HashKey(args.to_vec())) {
            return Ok(());
        }
        if call.order.is_empty() {
            return self.accumulator.add(args);
        }
        self.ordered
            .push((eval_keys(&call.order, row, env)?, args.to_vec()));
        Ok(())
    }

    fn result(&mut self, call: &AggregateCall, set: &[usize], env: &Env) -> SqlResult<Datum> {
        if let Some(places) = &call.grouping {
            // One bit for each argument: 1 if the group does not have it.
            let bits = places
                .iter()
                .fold(0, |bits, place| bits << 1 | i32::from(!set.contains(place)));
            return Ok(Datum::Int4(bits));
        }
        let mut ordered = std::mem::take(&mut self.ordered);
        ordered.sort_by(|(a, _), (b, _)| compare(a, b, &call.order));
        for (_, args) in ordered {
            self.accumulator.add(&args)?;
        }
        self.accumulator.result(&env.context)
    }
}

/// Adds a row to a group.
fn add(
    states: &mut [State],
    grouping: &Grouping,
    row: &[Datum],
    env: &Env,
    held: &mut Held<'_>,
) -> SqlResult<()> {
    for (state, call) in states.iter_mut().zip(&grouping.aggregates) {
        state.add(call, row, env)?;
        let before = std::mem::replace(&mut state.bytes, state.accumulator.bytes());
        let kept = if call.is_distinct || !call.order.is_empty() {
            64
        } else {
            0
        };
        let grown = state.bytes.saturating_sub(before) + kept;
        if grown > 0 {
            held.add(grown)?;
        }
    }
    Ok(())
}

impl Run {
    pub(crate) fn group<'a>(&'a self, grouping: &'a Grouping, env: Arc<Env>) -> Rows<'a> {
        produce(move |mut out| async move {
            let begin = || grouping.aggregates.iter().map(State::new).collect::<Vec<_>>();
            let mut held = self.memory.hold();
            let mut places: HashMap<(usize, HashKey), usize> = HashMap::new();
            let mut groups: Vec<(usize, Row, Vec<State>)> = Vec::new();
            // One group needs no keys.
            let is_single = grouping.keys.is_empty() && grouping.sets.len() == 1;
            if is_single {
                groups.push((0, Row::new(), begin()));
            }
            let add_row = |row: &[Datum]| {
                if is_single && let Some((_, _, states)) = groups.first_mut() {
                    return add(states, grouping, row, &env, &mut held);
                }
                let keys = eval_all(&grouping.keys, row, &env)?;
                for (number, set) in grouping.sets.iter().enumerate() {
                    let key = keys
                        .iter()
                        .enumerate()
                        .map(|(place, value)| match set.contains(&place) {
                            true => value.clone(),
                            false => Datum::Null,
                        });
                    let key: Row = key.collect();
                    let place = match places.get(&(number, HashKey(key.clone()))) {
                        Some(place) => *place,
                        None => {
                            held.add(2 * super::memory::size(&key) + 128 * grouping.aggregates.len())?;
                            places.insert((number, HashKey(key.clone())), groups.len());
                            groups.push((number, key, begin()));
                            groups.len() - 1
                        }
                    };
                    let Some((_, _, states)) = groups.get_mut(place) else {
                        continue;
                    };
                    add(states, grouping, row, &env, &mut held)?;
                }
                Ok(())
            };
            self.for_each_row(&grouping.input, env.clone(), add_row).await?;
            // A set without keys has a group even if there are no rows.
            for (number, set) in grouping.sets.iter().enumerate() {
                if set.is_empty() && !groups.iter().any(|(other, ..)| *other == number) {
                    groups.push((number, vec![Datum::Null; grouping.keys.len()], begin()));
                }
            }
            let mut rows = Vec::with_capacity(groups.len());
            for (number, mut row, mut states) in groups {
                let set = grouping.sets.get(number).map(Vec::as_slice).unwrap_or_default();
                for (state, call) in states.iter_mut().zip(&grouping.aggregates) {
                    row.push(state.result(call, set, &env)?);
                }
                rows.push(row);
            }
            out.send_all(rows).await;
            Ok(())
        })
    }
}
