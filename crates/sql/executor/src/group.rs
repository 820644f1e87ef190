//! GROUP BY, by hash aggregation.
//!
//! When memory is full, the groups in it keep aggregating, and the rows of all others are spilled
//! to partitions by the hashes of their keys. Each partition is then grouped in the same way. So no
//! state of an aggregate is ever spilled, and the rows of a group keep their order.

mod state;

use std::sync::Arc;

use futures::TryStreamExt;
use meridian_sql_ir::catalog::KeyForm;
use meridian_sql_ir::collated::{KeyForms, forms_of};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::plan::{Grouping, Plan};
use meridian_sql_types::memory::Held;
use meridian_sql_types::{Datum, SqlResult};

pub(crate) use self::state::accumulator;
use self::state::{Aggregator, State};
use crate::eval::is_plain;
use crate::sort::normalized;
use crate::spill::{Partitions, Spill, Tape};
use crate::tables::{Flat, KeyTable, eval_into, hash_key};
use crate::{ExecutionContext, Output, Rows, pace, produce};

impl ExecutionContext {
    pub(crate) fn group<'a>(&'a self, grouping: &'a Grouping, env: Arc<Env>) -> Rows<'a> {
        produce(move |mut out| async move {
            let spill = self.spill(&env);
            let mut groups = Groups::new(grouping, &env, spill, 0);
            groups.add_input(self, &env).await?;
            let mut waiting = groups.finish(&mut out).await?;
            while let Some((depth, tape)) = waiting.pop() {
                let mut groups = Groups::new(grouping, &env, spill, depth);
                groups.add_spilled(tape.rows()).await?;
                waiting.extend(groups.finish(&mut out).await?);
            }
            Ok(())
        })
    }
}

/// The groups in memory, in the order of their first rows.
///
/// The key of a group has the values of GROUP BY. With several grouping sets, those that its set
/// lacks are NULL, and the number of the set follows.
struct Groups<'a> {
    grouping: &'a Grouping,
    env: &'a Env,
    spill: &'a Arc<Spill>,
    aggregators: Vec<Aggregator<'a>>,
    table: KeyTable,
    states: Flat<State>,
    /// The keys that the table has normalized.
    forms: KeyForms,
    /// If there are such, the keys as the first rows had them.
    untrimmed: Flat<Datum>,
    /// Keys, each followed by a row.
    spilled: Option<Partitions>,
    /// The recursion depth: how often these rows were spilled before.
    depth: u64,
    held: Held,
}

impl<'a> Groups<'a> {
    fn new(grouping: &'a Grouping, env: &'a Env, spill: &'a Arc<Spill>, depth: u64) -> Self {
        Self {
            grouping,
            env,
            spill,
            aggregators: grouping.aggregates.iter().map(Aggregator::new).collect(),
            table: KeyTable::new(),
            states: Flat::new(grouping.aggregates.len()),
            forms: forms_of(&grouping.keys),
            untrimmed: Flat::new(grouping.keys.len()),
            spilled: None,
            depth,
            held: spill.hold(),
        }
    }

    async fn add_input(&mut self, run: &ExecutionContext, env: &Arc<Env>) -> SqlResult<()> {
        let Grouping {
            input, keys, sets, ..
        } = self.grouping;
        // A projection is computed row by row into the same memory.
        let (input, projection) = match input {
            Plan::Project(inner, exprs) if run.fusible(inner).is_some() && exprs.iter().all(is_plain) => {
                (&**inner, Some(exprs))
            }
            _ => (input, None),
        };
        let is_simple = matches!(sets.as_slice(), [set] if (0..keys.len()).all(|key| set.contains(&key)));
        let (mut projected, mut values, mut key) = (Row::new(), Row::new(), Row::new());
        let add_row = |row: &[Datum]| {
            let row = match projection {
                Some(exprs) => eval_into(&mut projected, exprs, row, env).map(|()| projected.as_slice())?,
                None => row,
            };
            if is_simple && keys.is_empty() && self.table.len() > 0 {
                return self.add_to(0, row);
            }
            eval_into(&mut values, keys, row, env)?;
            if is_simple {
                return self.add(&values, row);
            }
            (0..sets.len()).try_for_each(|set| {
                self.key_in_set(set, &values, &mut key);
                self.add(&key, row)
            })
        };
        run.for_each_row(input, env.clone(), add_row).await?;
        // A set without keys has a group even if there are no rows.
        for (set, _) in sets.iter().enumerate().filter(|(_, set)| set.is_empty()) {
            self.key_in_set(set, &[], &mut key);
            self.group(&key, &[])?;
        }
        Ok(())
    }

    async fn add_spilled(&mut self, mut rows: Rows<'_>) -> SqlResult<()> {
        let width = self.grouping.keys.len() + usize::from(self.grouping.sets.len() > 1);
        while let Some(batch) = rows.try_next().await? {
            for (key, row) in batch.iter().filter_map(|row| row.split_at_checked(width)) {
                self.add(key, row)?;
            }
            self.spill.flush().await?;
        }
        Ok(())
    }

    fn key_in_set(&self, number: usize, values: &[Datum], key: &mut Row) {
        let Grouping { keys, sets, .. } = self.grouping;
        key.clear();
        key.resize(keys.len(), Datum::Null);
        for position in sets.get(number).into_iter().flatten() {
            if let (Some(to), Some(value)) = (key.get_mut(*position), values.get(*position)) {
                to.clone_from(value);
            }
        }
        if sets.len() > 1 {
            key.push(Datum::Int4(i32::try_from(number).unwrap_or(i32::MAX)));
        }
    }

    /// The grouping set of a key.
    fn set_of(&self, key: &[Datum]) -> &'a [usize] {
        let number = key.get(self.grouping.keys.len()).and_then(Datum::as_int);
        let number = number.and_then(|number| usize::try_from(number).ok());
        self.grouping
            .sets
            .get(number.unwrap_or(0))
            .map(Vec::as_slice)
            .unwrap_or_default()
    }

    #[inline]
    fn add(&mut self, key: &[Datum], row: &[Datum]) -> SqlResult<()> {
        match self.group(key, row)? {
            Some(group) => self.add_to(group, row),
            None => Ok(()),
        }
    }

    #[inline]
    fn add_to(&mut self, group: usize, row: &[Datum]) -> SqlResult<()> {
        for (aggregator, state) in self.aggregators.iter_mut().zip(self.states.get_mut(group)) {
            aggregator.add((group, state), row, self.env, &mut self.held)?;
        }
        Ok(())
    }

    /// The number of a row's group, which begins if it is new. `None`: the row was spilled instead.
    #[inline]
    fn group(&mut self, key: &[Datum], row: &[Datum]) -> SqlResult<Option<usize>> {
        let may_change =
            |(at, form): &(usize, KeyForm)| key.get(*at).is_some_and(|value| form.may_change(value));
        let changed = self
            .forms
            .iter()
            .any(may_change)
            .then(|| normalized(key.to_vec(), &self.forms));
        let hashed = changed.as_deref().unwrap_or(key);
        let hash = hash_key(hashed);
        if let Some(group) = self.table.find(hash, hashed) {
            return Ok(Some(group));
        }
        // Memory can become free again, but a group must not begin after rows of it were spilled.
        let is_full = self.spilled.is_some() || self.spill.is_table_full(self.table.len(), &self.held);
        if is_full && !self.set_of(key).is_empty() {
            let spilled = self
                .spilled
                .get_or_insert_with(|| Partitions::new(self.spill, self.depth));
            return spilled.push(hash, key.iter().chain(row)).map(|_| None);
        }
        self.begin(key)?;
        self.table.push(hash, hashed, &mut self.held).map(Some)
    }

    fn begin(&mut self, key: &[Datum]) -> SqlResult<()> {
        if !self.forms.is_empty() {
            let values = key.get(..self.grouping.keys.len()).unwrap_or_default();
            self.held.add_values(values, 0)?;
            self.untrimmed.push(values.iter().cloned());
        }
        let mut counted = Ok(());
        self.states.push(self.aggregators.iter().map(|aggregator| {
            let state = aggregator.begin();
            let state =
                state.and_then(|state| self.held.add(size_of::<State>() + state.bytes()).map(|()| state));
            state.unwrap_or_else(|error| {
                counted = Err(error);
                State::Count(0)
            })
        }));
        counted
    }

    /// Sends the groups, and returns the partitions of the other rows with their depth.
    async fn finish(mut self, out: &mut Output) -> SqlResult<Vec<(u64, Arc<Tape>)>> {
        let tapes = match self.spilled.take() {
            Some(partitions) => partitions.finish().await?,
            None => Vec::new(),
        };
        let (mut batch, mut freed) = (self.spill.batch(), 0);
        for group in 0..self.table.len() {
            for (aggregator, state) in self.aggregators.iter().zip(self.states.get_mut(group)) {
                if let State::Ordered(rows) = state {
                    pace(rows.len()).await;
                    Box::pin(aggregator.add_ordered(state, self.spill, &mut self.held)).await?;
                }
                freed += state.bytes();
            }
            if batch.push(self.take_row(group)?)? {
                self.held.release(std::mem::take(&mut freed));
                batch.send(out).await?;
            }
        }
        self.held.release(freed);
        batch.send(out).await?;
        self.table.keys.discard().await;
        self.states.discard().await;
        for aggregator in self.aggregators {
            aggregator.seen.keys.discard().await;
        }
        let tapes = tapes.into_iter().filter(|tape| tape.len() > 0);
        Ok(tapes.map(|tape| (self.depth + 1, tape)).collect())
    }

    /// The result for a group.
    fn take_row(&mut self, group: usize) -> SqlResult<Row> {
        let Grouping {
            keys,
            aggregates,
            groupings,
            ..
        } = self.grouping;
        let set = self.set_of(self.table.keys.get(group));
        let values = match self.forms.is_empty() {
            true => self.table.keys.get_mut(group),
            false => self.untrimmed.get_mut(group),
        };
        let mut row = Vec::with_capacity(keys.len() + aggregates.len() + groupings.len());
        row.extend(values.iter_mut().take(keys.len()).map(std::mem::take));
        for state in self.states.get_mut(group) {
            row.push(state::result(
                std::mem::replace(state, State::Count(0)),
                self.env,
            )?);
        }
        // One bit for each argument of GROUPING: 1 if the grouping set does not have it.
        let bits = |keys: &Vec<usize>| {
            keys.iter()
                .fold(0, |bits, key| bits << 1 | i32::from(!set.contains(key)))
        };
        row.extend(groupings.iter().map(bits).map(Datum::Int4));
        Ok(row)
    }
}
