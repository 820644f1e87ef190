//! A temporary hash index, for correlated subqueries that no index serves.

use std::collections::HashMap;
use std::sync::Arc;

use futures::TryStreamExt;
use meridian_sql_ir::expr::{Env, Row, eval_all};
use meridian_sql_ir::plan::HashLookup;
use meridian_sql_types::error::state;
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::{Datum, SqlResult};

use crate::sort::HashKey;
use crate::{Rows, Run, produce};

type RowsByKey = HashMap<HashKey, Vec<Row>>;

enum State {
    /// The table is not worth building for a single run.
    RanOnce,
    Built(RowsByKey),
    /// Each run filters the input.
    Abandoned,
}

impl Run {
    pub(crate) fn hash_lookup<'a>(&'a self, lookup: &'a HashLookup, env: Arc<Env>) -> Rows<'a> {
        produce(move |mut out| async move {
            let wanted = HashKey(eval_all(&lookup.values, &[], &env)?);
            if wanted.0.iter().any(Datum::is_null) {
                return Ok(());
            }
            if let State::Built(table) = &*self.lookup_state(lookup, &env).await? {
                let mut rest = table.get(&wanted).map(Vec::as_slice).unwrap_or_default();
                // EXISTS needs only the first row.
                out.send(rest.split_off_first().cloned().into_iter().collect()).await;
                out.send_all(rest.iter().cloned()).await;
                return Ok(());
            }
            let matching = self.mapped(self.rows(&lookup.input, env.clone()), move |row| {
                Ok((HashKey(eval_all(&lookup.keys, &row, &env)?) == wanted).then_some((row, 0)))
            });
            out.forward(matching).await
        })
    }

    async fn lookup_state(&self, lookup: &HashLookup, env: &Arc<Env>) -> SqlResult<Arc<State>> {
        let mut held = self.memory.hold();
        let next = match self.results.get::<State>(&lookup.cache, env) {
            None => State::RanOnce,
            Some(known) if !matches!(*known, State::RanOnce) => return Ok(known),
            Some(_) => match self.build(lookup, env, &mut held).await {
                Ok(table) => State::Built(table),
                // Filtering needs no memory, and may never reach the row whose data is at fault.
                Err(error) if error.code == state::OUT_OF_MEMORY || error.code.starts_with("22") => {
                    held.clear();
                    State::Abandoned
                }
                Err(error) => return Err(error),
            },
        };
        Ok(self.results.insert(&lookup.cache, env, next, held))
    }

    async fn build(&self, lookup: &HashLookup, env: &Arc<Env>, held: &mut Held) -> SqlResult<RowsByKey> {
        let mut table = RowsByKey::new();
        let mut input = self.rows(&lookup.input, env.clone());
        while let Some(batch) = input.try_next().await? {
            for row in batch {
                let key = eval_all(&lookup.keys, &row, env)?;
                held.add_row(&key, HashKey::SLOT + size::slot::<Row>())?;
                held.add_row(&row, size::slot::<Row>())?;
                table.entry(HashKey(key)).or_insert_with(|| Vec::with_capacity(1)).push(row);
            }
        }
        Ok(table)
    }
}
