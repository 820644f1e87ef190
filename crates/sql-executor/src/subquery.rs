//! Subqueries in expressions: their values are appended to the row.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;

use super::sort::HashKey;
use super::{Rows, Run, eval_all, produce};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_types::memory::{Held, size};
use meridian_sql_ir::plan::{Plan, Subquery, SubqueryKind};
use meridian_sql_ir::store::Outcome;
use meridian_sql_types::value::Array;
use meridian_sql_types::{Datum, SqlError, SqlResult};

/// What is kept of a subquery that does not depend on the row.
pub(super) enum Kept {
    /// Its value.
    Value { value: Datum, _held: Held },
    /// Its rows, for a comparison with the row.
    Rows {
        rows: Vec<Row>,
        /// The rows without NULLs, to find equal ones quickly.
        set: HashSet<HashKey>,
        has_nulls: bool,
        _held: Held,
    },
}

impl Run {
    pub(crate) fn apply<'a>(
        &'a self,
        input: &'a Plan,
        subqueries: &'a [Subquery],
        env: Arc<Env>,
    ) -> Rows<'a> {
        produce(move |mut out| async move {
            let mut kept: Vec<Option<Kept>> = subqueries.iter().map(|_| None).collect();
            let mut input = self.rows(input, env.clone());
            let mut batch = self.batch();
            while let Some(rows) = input.try_next().await? {
                for mut row in rows {
                    row.reserve_exact(subqueries.len());
                    let mut held = self.memory.hold();
                    for (subquery, kept) in subqueries.iter().zip(&mut kept) {
                        let value = self.subquery(subquery, kept, &row, &env).await?;
                        if subquery.is_correlated {
                            // The next row needs another value.
                            *kept = None;
                        }
                        held.add(size::owned(&value))?;
                        row.push(value);
                    }
                    drop(held);
                    batch.add(row, &mut out).await?;
                }
                batch.send(&mut out).await?;
            }
            Ok(())
        })
    }

    /// The value of a subquery for a row. `kept`: what it keeps for the next row.
    pub(super) async fn subquery(
        &self,
        subquery: &Subquery,
        kept: &mut Option<Kept>,
        row: &Row,
        env: &Arc<Env>,
    ) -> SqlResult<Datum> {
        if let SubqueryKind::Sequence(name, args) = &subquery.kind {
            let args = eval_all(args, row, env)?;
            return self.sequence_function(name, &args, env).await;
        }
        if let SubqueryKind::Sleep(seconds) = &subquery.kind {
            return self.sleep(&eval_all(seconds, row, env)?).await;
        }
        if let SubqueryKind::Advisory(name, args) = &subquery.kind {
            return self.advisory(name, &eval_all(args, row, env)?).await;
        }
        if let SubqueryKind::DatabasePrivilege(args) = &subquery.kind {
            return Box::pin(self.has_database_privilege(&eval_all(args, row, env)?, env)).await;
        }
        if let SubqueryKind::Outcome(token) = &subquery.kind {
            return self.outcome(&eval_all(token, row, env)?).await;
        }
        if subquery.is_correlated || kept.is_none() {
            let inside = Arc::new(env.inside(Arc::new(row.clone())));
            let mut held = self.memory.hold();
            let found = match &subquery.kind {
                SubqueryKind::Quantified { .. } => {
                    let rows = self.all_rows(&subquery.plan, inside, &mut held).await?;
                    if !subquery.is_correlated {
                        held.add(rows.iter().map(|row| HashKey::SLOT + size::buffer(row)).sum())?;
                    }
                    let has_nulls = rows.iter().any(|row| row.iter().any(Datum::is_null));
                    let set = match subquery.is_correlated {
                        true => HashSet::new(),
                        false => rows
                            .iter()
                            .filter(|row| !row.iter().any(Datum::is_null))
                            .cloned()
                            .map(HashKey)
                            .collect(),
                    };
                    Kept::Rows {
                        rows,
                        set,
                        has_nulls,
                        _held: held,
                    }
                }
                _ => {
                    let value = self.value(subquery, inside).await?;
                    held.add(size::owned(&value))?;
                    Kept::Value { value, _held: held }
                }
            };
            *kept = Some(found);
        }
        match kept {
            Some(Kept::Value { value, .. }) => Ok(value.clone()),
            Some(Kept::Rows {
                rows, set, has_nulls, ..
            }) => {
                let SubqueryKind::Quantified {
                    left,
                    is_equality,
                    is_all,
                    ..
                } = &subquery.kind
                else {
                    return Ok(Datum::Null);
                };
                let left = eval_all(left, row, env)?;
                let is_quick =
                    *is_equality && !is_all && !subquery.is_correlated && !left.iter().any(Datum::is_null);
                if is_quick {
                    let key = HashKey(left);
                    if set.contains(&key) {
                        return Ok(Datum::Bool(true));
                    }
                    if !*has_nulls {
                        return Ok(Datum::Bool(false));
                    }
                    return quantified(&key.0, rows, subquery, env);
                }
                quantified(&left, rows, subquery, env)
            }
            None => Ok(Datum::Null),
        }
    }

    /// pg_sleep()
    async fn sleep(&self, seconds: &[Datum]) -> SqlResult<Datum> {
        let Some(Datum::Float8(seconds)) = seconds.first() else {
            return Ok(Datum::Null);
        };
        // Negative numbers mean none.
        let wanted = Duration::try_from_secs_f64(*seconds).unwrap_or_default();
        let wanted = i64::try_from(wanted.as_micros()).unwrap_or(i64::MAX);
        let end = (self.clock)().saturating_add(wanted);
        loop {
            let rest = u64::try_from(end - (self.clock)()).unwrap_or(0);
            if rest == 0 {
                return Ok(Datum::text(""));
            }
            self.store.sleep(rest.div_ceil(1_000).min(1_000)).await;
        }
    }

    /// What became of the transaction with this token.
    async fn outcome(&self, token: &[Datum]) -> SqlResult<Datum> {
        let Some(token) = token.first().and_then(Datum::as_text) else {
            return Ok(Datum::Null);
        };
        let (name, time) = match self.store.outcome(token.to_owned()).await? {
            Outcome::Committed(time) => ("committed", Datum::TimestampTz(time)),
            Outcome::Aborted => ("aborted", Datum::Null),
            Outcome::Forgotten => ("forgotten", Datum::Null),
        };
        Ok(Datum::Record([Datum::text(name), time].into()))
    }

    async fn value(&self, subquery: &Subquery, env: Arc<Env>) -> SqlResult<Datum> {
        let mut rows = self.rows(&subquery.plan, env);
        match &subquery.kind {
            SubqueryKind::Exists => {
                while let Some(batch) = rows.try_next().await? {
                    if !batch.is_empty() {
                        return Ok(Datum::Bool(true));
                    }
                }
                Ok(Datum::Bool(false))
            }
            SubqueryKind::Array(element) => {
                let (mut values, mut held) = (Vec::new(), self.memory.hold());
                while let Some(batch) = rows.try_next().await? {
                    for value in batch.into_iter().filter_map(|mut row| row.drain(..).next()) {
                        held.add_value(&value)?;
                        values.push(value);
                    }
                }
                Ok(Datum::Array(Arc::new(Array::new(*element, values))))
            }
            kind => {
                let mut only: Option<Row> = None;
                while let Some(batch) = rows.try_next().await? {
                    for row in batch {
                        if only.replace(row).is_some() {
                            let what = "more than one row returned by a subquery used as an expression";
                            return Err(SqlError::new(state::CARDINALITY_VIOLATION, what));
                        }
                    }
                }
                let Some(mut row) = only else {
                    return Ok(Datum::Null);
                };
                Ok(match kind {
                    SubqueryKind::Row => Datum::Record(row.into()),
                    _ => row.drain(..).next().unwrap_or_default(),
                })
            }
        }
    }
}

/// Compares the values on the left with all rows.
fn quantified(left: &[Datum], rows: &[Row], subquery: &Subquery, env: &Env) -> SqlResult<Datum> {
    let SubqueryKind::Quantified { calls, is_all, .. } = &subquery.kind else {
        return Ok(Datum::Null);
    };
    let mut has_null = false;
    for row in rows {
        // All fields must compare as true. One that is false decides, whatever the others are.
        let mut result = Some(true);
        for ((left, right), call) in left.iter().zip(row).zip(calls) {
            let found = match left.is_null() || right.is_null() {
                true => None,
                false => (call.0)(&env.context, &[left.clone(), right.clone()])?.as_bool(),
            };
            match found {
                Some(true) => {}
                Some(false) => {
                    result = Some(false);
                    break;
                }
                None => result = None,
            }
        }
        match result {
            Some(found) if found != *is_all => return Ok(Datum::Bool(!is_all)),
            Some(_) => {}
            None => has_null = true,
        }
    }
    Ok(if has_null {
        Datum::Null
    } else {
        Datum::Bool(*is_all)
    })
}
