//! GROUP BY and aggregate functions.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use indexmap::IndexMap;
use indexmap::map::Entry;

use super::set::insert_counted;
use super::sort::{HashKey, compare, eval_keys, trimmed};
use super::{Rows, Run, produce};
use meridian_sql_functions::Accumulator;
use meridian_sql_ir::expr::{Env, Expr, Row, eval_all};
use meridian_sql_ir::function::{Descriptor, Implementation};
use meridian_sql_ir::plan::{AggregateCall, Grouping, has_uneven_padding};
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::{Datum, SqlError, SqlResult};

/// The state of one aggregate in one group.
struct State {
    accumulator: Box<dyn Accumulator>,
    /// The memory of the accumulator after the last row.
    bytes: usize,
    kept: Option<Box<Kept>>,
}

/// The arguments that an aggregate with DISTINCT or ORDER BY keeps.
#[derive(Default)]
struct Kept {
    /// The arguments so far, for DISTINCT.
    seen: HashSet<HashKey>,
    /// The arguments with their sort keys, for ORDER BY.
    ordered: Vec<(Row, Row)>,
}

/// The state of an aggregate before its first row.
pub(crate) fn accumulator(function: &Descriptor, args: &[Expr]) -> SqlResult<Box<dyn Accumulator>> {
    let Implementation::Aggregate(aggregate) = function.implementation else {
        return Err(SqlError::internal(format!(
            "{} is not an aggregate",
            function.name
        )));
    };
    Ok((aggregate.begin)(
        &args.iter().map(|arg| arg.ty.oid).collect::<Vec<_>>(),
    ))
}

impl State {
    fn new(call: &AggregateCall) -> SqlResult<Self> {
        let accumulator = accumulator(call.function, &call.args)?;
        Ok(Self {
            bytes: accumulator.bytes(),
            accumulator,
            kept: None,
        })
    }

    #[inline]
    fn add(&mut self, call: &AggregateCall, row: &[Datum], env: &Env, held: &mut Held) -> SqlResult<()> {
        // Most aggregates take a column as it is, or nothing.
        let is_plain = call.filter.is_none() && !call.is_distinct && call.order.is_empty();
        match call.args.as_slice() {
            [] if is_plain => self.accumulator.add(&[]),
            [arg] if is_plain => match arg.at_hand(row, env) {
                Some(value) if !value.is_null() => self.accumulator.add(std::slice::from_ref(value)),
                _ => self.add_evaluated(call, row, env, held),
            },
            _ => self.add_evaluated(call, row, env, held),
        }
    }

    #[inline(never)]
    fn add_evaluated(
        &mut self,
        call: &AggregateCall,
        row: &[Datum],
        env: &Env,
        held: &mut Held,
    ) -> SqlResult<()> {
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
        if !call.is_distinct && call.order.is_empty() {
            return self.accumulator.add(args);
        }
        if self.kept.is_none() {
            // With the smallest buffer of a list or hash table.
            held.add(size_of::<Kept>() + 4 * size_of::<(Row, Row)>())?;
        }
        let kept = self.kept.get_or_insert_default();
        if call.is_distinct
            && !insert_counted(&mut kept.seen, trimmed(args.to_vec(), &padded(&call.args)), held)?
        {
            return Ok(());
        }
        if call.order.is_empty() {
            return self.accumulator.add(args);
        }
        let (keys, args) = (eval_keys(&call.order, row, env)?, args.to_vec());
        held.add_row(&keys, size::slot::<Row>())?;
        held.add_row(&args, size::slot::<Row>())?;
        kept.ordered.push((keys, args));
        Ok(())
    }

    /// Counts what the accumulator has grown.
    #[inline]
    fn count(&mut self, held: &mut Held) -> SqlResult<()> {
        let bytes = self.accumulator.bytes();
        if bytes > self.bytes {
            held.add(bytes - self.bytes)?;
            self.bytes = bytes;
        }
        Ok(())
    }

    fn result(&mut self, call: &AggregateCall, env: &Env, held: &mut Held) -> SqlResult<Datum> {
        let mut ordered = self.kept.take().map(|kept| kept.ordered).unwrap_or_default();
        ordered.sort_by(|(a, _), (b, _)| compare(a, b, &call.order));
        for (_, args) in ordered {
            self.accumulator.add(&args)?;
            self.count(held)?;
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
    held: &mut Held,
) -> SqlResult<()> {
    for (state, call) in states.iter_mut().zip(&grouping.aggregates) {
        state.add(call, row, env, held)?;
        state.count(held)?;
    }
    Ok(())
}

/// The groups in the order of their first rows, by the number of their grouping set and their keys.
type Groups = IndexMap<(usize, HashKey), Box<[State]>>;

/// The memory of a group in `Groups`: its entry with the hash, and its position in the hash table.
const GROUP_SLOT: usize = size::slot::<(usize, (usize, HashKey), Box<[State]>)>() + size::slot::<usize>();

/// The states of a group, which begins if it is new.
fn group<'a>(
    groups: &'a mut Groups,
    key: (usize, HashKey),
    grouping: &Grouping,
    held: &mut Held,
) -> SqlResult<&'a mut [State]> {
    Ok(match groups.entry(key) {
        Entry::Occupied(found) => found.into_mut(),
        Entry::Vacant(new) => {
            let states: Box<[State]> = grouping
                .aggregates
                .iter()
                .map(State::new)
                .collect::<SqlResult<_>>()?;
            held.add_row(&new.key().1.0, GROUP_SLOT + states_bytes(&states))?;
            new.insert(states)
        }
    })
}

/// The positions of the expressions whose trailing spaces do not count.
fn padded(exprs: &[Expr]) -> Vec<usize> {
    exprs
        .iter()
        .enumerate()
        .filter(|(_, expr)| has_uneven_padding(expr.ty))
        .map(|(position, _)| position)
        .collect()
}

fn states_bytes(states: &[State]) -> usize {
    size_of_val(states) + states.iter().map(|state| state.bytes).sum::<usize>()
}

impl Run {
    pub(crate) fn group<'a>(&'a self, grouping: &'a Grouping, env: Arc<Env>) -> Rows<'a> {
        produce(move |mut out| async move {
            let mut held = self.memory.hold();
            let mut groups = Groups::new();
            // By its number, the keys of a group as its first row had them, if they are trimmed.
            let (padded, mut untrimmed) = (padded(&grouping.keys), BTreeMap::new());
            // One group needs no keys.
            let is_single = grouping.keys.is_empty() && grouping.sets.len() == 1;
            let add_row = |row: &[Datum]| {
                if is_single && let Some((_, states)) = groups.first_mut() {
                    return add(states, grouping, row, &env, &mut held);
                }
                let keys = eval_all(&grouping.keys, row, &env)?;
                for (number, set) in grouping.sets.iter().enumerate() {
                    let key =
                        keys.iter()
                            .enumerate()
                            .map(|(position, value)| match set.contains(&position) {
                                true => value.clone(),
                                false => Datum::Null,
                            });
                    let (known, hashed) = (groups.len(), HashKey(trimmed(key.clone().collect(), &padded)));
                    let states = group(&mut groups, (number, hashed), grouping, &mut held)?;
                    add(states, grouping, row, &env, &mut held)?;
                    if !padded.is_empty() && groups.len() > known {
                        held.add_row(
                            untrimmed.entry(known).or_insert(key.collect()),
                            size::slot::<Row>(),
                        )?;
                    }
                }
                Ok(())
            };
            self.for_each_row(&grouping.input, env.clone(), add_row).await?;
            // A set without keys has a group even if there are no rows.
            for (number, _) in grouping.sets.iter().enumerate().filter(|(_, set)| set.is_empty()) {
                let key = HashKey(vec![Datum::Null; grouping.keys.len()]);
                group(&mut groups, (number, key), grouping, &mut held)?;
            }
            let mut batch = self.batch();
            for (index, ((number, HashKey(key)), mut states)) in groups.into_iter().enumerate() {
                let mut row = untrimmed.remove(&index).unwrap_or(key);
                let set = grouping.sets.get(number).map(Vec::as_slice).unwrap_or_default();
                let key_bytes = size::owned_row(&row);
                row.reserve_exact(states.len() + grouping.groupings.len());
                for (state, call) in states.iter_mut().zip(&grouping.aggregates) {
                    row.push(state.result(call, &env, &mut held)?);
                }
                for keys in &grouping.groupings {
                    // One bit for each argument: 1 if the grouping set does not have it.
                    row.push(Datum::Int4(
                        keys.iter()
                            .fold(0, |bits, key| bits << 1 | i32::from(!set.contains(key))),
                    ));
                }
                held.release(key_bytes + states_bytes(&states));
                drop(states);
                batch.add(row, &mut out).await?;
            }
            batch.send(&mut out).await
        })
    }
}
