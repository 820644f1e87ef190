//! ORDER BY, LIMIT, and rows as keys of hash tables.

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use futures::TryStreamExt;

use super::{Rows, Run, produce};
use meridian_sql_ir::expr::{Env, Expr, Row};
use meridian_sql_ir::plan::{Limit, Plan, SortKey};
use meridian_sql_types::error::state;
use meridian_sql_types::memory::size;
use meridian_sql_types::types::order;
use meridian_sql_types::{Datum, SqlError, SqlResult};

/// Values as a key of a hash table. NULLs are equal.
#[derive(Clone, Debug)]
pub(crate) struct HashKey(pub(crate) Vec<Datum>);

impl HashKey {
    /// The memory for a key in a hash table, which has free slots and grows by doubling.
    pub(crate) const SLOT: usize = 3 * size_of::<(Self, usize)>();
}

impl PartialEq for HashKey {
    fn eq(&self, other: &Self) -> bool {
        self.0.len() == other.0.len()
            && self
                .0
                .iter()
                .zip(&other.0)
                .all(|(a, b)| match (a.is_null(), b.is_null()) {
                    (true, true) => true,
                    (false, false) => order::compare(a, b) == Ordering::Equal,
                    _ => false,
                })
    }
}

impl Eq for HashKey {}

impl Hash for HashKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        for value in &self.0 {
            match value {
                Datum::Null => state.write_u8(0),
                value => order::hash(value, state),
            }
        }
    }
}

/// Removes the trailing spaces of the values at these positions.
pub(crate) fn trimmed(mut row: Row, padded: &[usize]) -> Row {
    for position in padded {
        if let Some(Datum::Text(text)) = row.get_mut(*position)
            && text.ends_with(' ')
        {
            *text = text.trim_end_matches(' ').into();
        }
    }
    row
}

/// The values to sort a row by.
pub(crate) fn eval_keys(keys: &[SortKey], row: &[Datum], env: &Env) -> SqlResult<Row> {
    let mut values = Vec::with_capacity(keys.len());
    let mut scratch = env.context.memory.scratch();
    for key in keys {
        values.push(key.expr.eval_counted(row, env, &mut scratch)?);
    }
    Ok(values)
}

/// Compares the values of sort keys.
pub(crate) fn compare(a: &[Datum], b: &[Datum], keys: &[SortKey]) -> Ordering {
    for ((a, b), key) in a.iter().zip(b).zip(keys) {
        let found = match (a.is_null(), b.is_null()) {
            (true, true) => Ordering::Equal,
            (true, false) if key.nulls_first => Ordering::Less,
            (true, false) => Ordering::Greater,
            (false, true) if key.nulls_first => Ordering::Greater,
            (false, true) => Ordering::Less,
            (false, false) if key.is_descending => order::compare(b, a),
            (false, false) => order::compare(a, b),
        };
        if found != Ordering::Equal {
            return found;
        }
    }
    Ordering::Equal
}

impl Run {
    pub(crate) fn sort<'a>(&'a self, input: &'a Plan, keys: &'a [SortKey], env: Arc<Env>) -> Rows<'a> {
        produce(move |mut out| async move {
            let mut held = self.memory.hold();
            let mut rows = Vec::new();
            let mut input = self.rows(input, env.clone());
            while let Some(batch) = input.try_next().await? {
                for row in batch {
                    let key = eval_keys(keys, &row, &env)?;
                    held.add_row(&key, size::slot::<Row>())?;
                    held.add_row(&row, size::slot::<Row>())?;
                    rows.push((key, row));
                }
            }
            rows.sort_by(|(a, _), (b, _)| compare(a, b, keys));
            out.send_held(rows.into_iter().map(|(_, row)| row), &mut held)
                .await;
            Ok(())
        })
    }

    pub(crate) fn limit<'a>(&'a self, input: &'a Plan, limit: &'a Limit, env: Arc<Env>) -> Rows<'a> {
        self.limit_of(limit, env.clone(), move |_| self.rows(input, env))
    }

    /// `input` is told how many rows are needed, if there is a LIMIT.
    pub(crate) fn limit_of<'a>(
        &'a self,
        limit: &'a Limit,
        env: Arc<Env>,
        input: impl FnOnce(Option<u64>) -> Rows<'a> + Send + 'a,
    ) -> Rows<'a> {
        produce(move |mut out| async move {
            let offset = self.row_count(
                limit.offset.as_ref(),
                "OFFSET",
                state::INVALID_ROW_COUNT_IN_OFFSET_CLAUSE,
                &env,
            );
            let mut skip = offset.await?.unwrap_or(0);
            let count = self.row_count(
                limit.count.as_ref(),
                "LIMIT",
                state::INVALID_ROW_COUNT_IN_LIMIT_CLAUSE,
                &env,
            );
            let mut left = count.await?.unwrap_or(u64::MAX);
            let mut last: Option<Row> = None;
            if left == 0 {
                return Ok(());
            }
            let mut input = input((left < u64::MAX).then(|| skip.saturating_add(left)));
            while let Some(mut batch) = input.try_next().await? {
                let skipped = batch.len().min(usize::try_from(skip).unwrap_or(usize::MAX));
                skip -= u64::try_from(skipped).unwrap_or_default();
                batch.drain(..skipped);
                let taken = batch.len().min(usize::try_from(left).unwrap_or(usize::MAX));
                left -= u64::try_from(taken).unwrap_or_default();
                let rest = batch.split_off(taken);
                if let Some(keys) = &limit.with_ties {
                    if left == 0 && taken > 0 {
                        last = batch.last().map(|row| eval_keys(keys, row, &env)).transpose()?;
                    }
                    if let Some(last) = &last {
                        let mut ended = false;
                        for row in rest {
                            let key = eval_keys(keys, &row, &env)?;
                            if compare(&key, last, keys) != Ordering::Equal {
                                ended = true;
                                break;
                            }
                            batch.push(row);
                        }
                        out.send(batch).await;
                        if ended {
                            return Ok(());
                        }
                        continue;
                    }
                }
                out.send(batch).await;
                if left == 0 {
                    return Ok(());
                }
            }
            Ok(())
        })
    }

    /// The value of LIMIT or OFFSET; NULL means none. `code`: the SQLSTATE for a negative one.
    async fn row_count(
        &self,
        expr: Option<&Expr>,
        clause: &str,
        code: &'static str,
        env: &Arc<Env>,
    ) -> SqlResult<Option<u64>> {
        let Some(expr) = expr else { return Ok(None) };
        let count = self.eval(expr, &[], env).await?.as_int().map(u64::try_from);
        count
            .transpose()
            .map_err(|_| SqlError::new(code, format!("{clause} must not be negative")))
    }
}
