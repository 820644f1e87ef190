//! A temporary hash index, for correlated subqueries that run many times.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::TryStreamExt;
use meridian_sql_ir::expr::{Env, Row, eval_all};
use meridian_sql_ir::plan::{HashLookup, Plan};
use meridian_sql_types::error::state;
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::{Datum, SqlResult};

use crate::sort::HashKey;
use crate::{ExecutionContext, Rows, produce};

/// With an index, the hash table is first tried after so many runs, and again whenever their number
/// has doubled.
const MIN_INDEXED_RUNS: usize = 256;
/// About so many rows can be hashed in the time of one prefetched lookup. An attempt ends when it
/// has cost as much as the runs before it, so a large table does little harm.
const ROWS_PER_RUN: usize = 16;
/// An index is good enough, so the table must not take memory that other operators need.
const MAX_INDEXED_BYTES: usize = 16 << 20;

type RowsByKey = HashMap<HashKey, Vec<Row>>;

enum State {
    /// There is no table after so many runs.
    Counting(AtomicUsize),
    Built(RowsByKey),
    /// There will be no table.
    Abandoned,
}

impl ExecutionContext {
    pub(crate) fn hash_lookup<'a>(&'a self, lookup: &'a HashLookup, env: Arc<Env>) -> Rows<'a> {
        produce(move |mut out| async move {
            let wanted = HashKey(eval_all(&lookup.values, &[], &env)?);
            if wanted.0.iter().any(Datum::is_null) {
                return Ok(());
            }
            if let State::Built(table) = &*self.lookup_state(lookup, &env).await? {
                let mut rest = table.get(&wanted).map(Vec::as_slice).unwrap_or_default();
                // EXISTS needs only the first row.
                out.send(rest.split_off_first().cloned().into_iter().collect())
                    .await;
                out.send_all(rest.iter().cloned()).await;
                return Ok(());
            }
            if let Some(indexed) = &lookup.indexed {
                return out.forward(self.rows(indexed, env)).await;
            }
            let matching = self.mapped(self.rows(&lookup.input, env.clone()), move |row| {
                Ok((HashKey(eval_all(&lookup.keys, &row, &env)?) == wanted).then_some((row, 0)))
            });
            out.forward(matching).await
        })
    }

    /// Whether the runs of a lookup no longer read the table.
    pub(crate) fn has_hash_table(&self, lookup: &HashLookup, env: &Env) -> bool {
        matches!(
            self.results.get::<State>(&lookup.cache, env).as_deref(),
            Some(State::Built(_))
        )
    }

    async fn lookup_state(&self, lookup: &HashLookup, env: &Arc<Env>) -> SqlResult<Arc<State>> {
        let mut held = self.memory.hold();
        let Some(known) = self.results.get::<State>(&lookup.cache, env) else {
            return Ok(self
                .results
                .insert(&lookup.cache, env, State::Counting(1.into()), held));
        };
        let State::Counting(runs) = &*known else {
            return Ok(known);
        };
        let (max_rows, max_bytes) = match runs.fetch_add(1, Ordering::Relaxed) {
            _ if lookup.indexed.is_none() => (usize::MAX, usize::MAX),
            runs if runs >= MIN_INDEXED_RUNS && runs.is_power_of_two() => {
                (runs * ROWS_PER_RUN, MAX_INDEXED_BYTES)
            }
            _ => return Ok(known),
        };
        if matches!(&lookup.input, Plan::Scan(scan) if scan.entries > max_rows as f64) {
            return Ok(known);
        }
        let next = match self.build(lookup, env, &mut held, max_rows, max_bytes).await {
            Ok(Some(table)) => State::Built(table),
            Ok(None) if held.bytes() <= max_bytes => return Ok(known),
            Err(error) if error.code != state::OUT_OF_MEMORY && !error.code.starts_with("22") => {
                return Err(error);
            }
            // Single runs need no memory, and may never reach the row whose data is at fault.
            Ok(None) | Err(_) => {
                held.clear();
                State::Abandoned
            }
        };
        Ok(self.results.insert(&lookup.cache, env, next, held))
    }

    /// `None`: the input exceeds one of the limits.
    async fn build(
        &self,
        lookup: &HashLookup,
        env: &Arc<Env>,
        held: &mut Held,
        max_rows: usize,
        max_bytes: usize,
    ) -> SqlResult<Option<RowsByKey>> {
        let mut rows = 0;
        let mut table = RowsByKey::new();
        let mut input = self.rows(&lookup.input, env.clone());
        while let Some(batch) = input.try_next().await? {
            rows += batch.len();
            if rows > max_rows || held.bytes() > max_bytes {
                return Ok(None);
            }
            for row in batch {
                let key = eval_all(&lookup.keys, &row, env)?;
                held.add_row(&key, HashKey::SLOT + size::slot::<Row>())?;
                held.add_row(&row, size::slot::<Row>())?;
                table
                    .entry(HashKey(key))
                    .or_insert_with(|| Vec::with_capacity(1))
                    .push(row);
            }
        }
        Ok(Some(table))
    }
}
