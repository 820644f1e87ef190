//! DISTINCT, UNION, INTERSECT and EXCEPT.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use futures::TryStreamExt;

use super::sort::{HashKey, trimmed};
use super::{Rows, Run, produce};
use meridian_sql_ir::expr::{Env, Expr, Row, eval_all};
use meridian_sql_ir::plan::{Plan, SetOperation};
use meridian_sql_types::SqlResult;
use meridian_sql_types::memory::Held;

impl Run {
    pub(crate) fn distinct<'a>(&'a self, input: &'a Plan, keys: &'a [Expr], env: Arc<Env>) -> Rows<'a> {
        produce(move |mut out| async move {
            let mut seen = Seen::new(self.memory.hold());
            let mut input = self.rows(input, env.clone());
            while let Some(batch) = input.try_next().await? {
                let mut fresh = Vec::new();
                for row in batch {
                    if seen.insert(eval_all(keys, &row, &env)?)? {
                        fresh.push(row);
                    }
                }
                out.send(fresh).await;
            }
            Ok(())
        })
    }

    pub(crate) fn set<'a>(
        &'a self,
        operation: SetOperation,
        all: bool,
        padded: &'a [usize],
        inputs: &'a [Plan],
        env: Arc<Env>,
    ) -> Rows<'a> {
        produce(move |mut out| async move {
            let mut seen = Seen::new(self.memory.hold());
            if operation == SetOperation::Union {
                for input in inputs {
                    let mut input = self.rows(input, env.clone());
                    while let Some(mut batch) = input.try_next().await? {
                        if !all {
                            batch = seen.fresh(batch, padded)?;
                        }
                        out.send(batch).await;
                    }
                }
                return Ok(());
            }
            let [left, right] = inputs else { return Ok(()) };
            // How often the right side has each row.
            let mut counts: HashMap<HashKey, usize> = HashMap::new();
            let mut held = self.memory.hold();
            let mut right = self.rows(right, env.clone());
            while let Some(batch) = right.try_next().await? {
                for row in batch {
                    match counts.entry(HashKey(trimmed(row, padded))) {
                        Entry::Occupied(mut count) => *count.get_mut() += 1,
                        Entry::Vacant(count) => {
                            held.add_row(&count.key().0, HashKey::SLOT)?;
                            count.insert(1);
                        }
                    }
                }
            }
            drop(right);
            let mut left = self.rows(left, env.clone());
            while let Some(mut batch) = left.try_next().await? {
                batch.retain(|row| {
                    let key = HashKey(trimmed(row.clone(), padded));
                    let is_right = match counts.get_mut(&key) {
                        Some(count) if !all => *count > 0,
                        Some(count) if *count > 0 => {
                            *count -= 1;
                            true
                        }
                        _ => false,
                    };
                    is_right == (operation == SetOperation::Intersect)
                });
                if !all {
                    batch = seen.fresh(batch, padded)?;
                }
                out.send(batch).await;
            }
            Ok(())
        })
    }
}

/// The distinct rows so far.
pub(super) struct Seen {
    rows: HashSet<HashKey>,
    held: Held,
}

impl Seen {
    pub(super) fn new(held: Held) -> Self {
        Self {
            rows: HashSet::new(),
            held,
        }
    }

    /// Returns whether a row is new.
    fn insert(&mut self, row: Row) -> SqlResult<bool> {
        insert_counted(&mut self.rows, row, &mut self.held)
    }

    /// The rows that are new.
    pub(super) fn fresh(&mut self, rows: Vec<Row>, padded: &[usize]) -> SqlResult<Vec<Row>> {
        let mut fresh = Vec::new();
        for row in rows {
            if self.insert(trimmed(row.clone(), padded))? {
                fresh.push(row);
            }
        }
        Ok(fresh)
    }
}

/// Adds a row to a set, and counts it if it is new. Returns whether it is.
pub(super) fn insert_counted(set: &mut HashSet<HashKey>, row: Row, held: &mut Held) -> SqlResult<bool> {
    let key = HashKey(row);
    if set.contains(&key) {
        return Ok(false);
    }
    held.add_row(&key.0, HashKey::SLOT)?;
    Ok(set.insert(key))
}
