//! ORDER BY, LIMIT, and rows as keys of hash tables.

mod merge;
mod order;
mod sorter;

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use futures::TryStreamExt;

pub(crate) use self::merge::Top;
pub(crate) use self::order::Order;
use self::order::SortColumn;
pub(crate) use self::sorter::Sorter;
use super::tables::{eval_into, hash_key, is_same_key};
use super::{Demand, ExecutionContext, Output, Rows, produce};
use meridian_sql_ir::catalog::KeyForm;
use meridian_sql_ir::expr::{Env, Expr, Kind, Row};
use meridian_sql_ir::plan::{Limit, Plan, SortKey};
use meridian_sql_types::error::state;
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
        self.0.len() == other.0.len() && is_same_key(&self.0, &other.0)
    }
}

impl Eq for HashKey {}

impl Hash for HashKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(hash_key(&self.0));
    }
}

/// The row as it is compared: without padding, and with sort keys for nondeterministic collations.
pub(crate) fn normalized(mut row: Row, forms: &[(usize, KeyForm)]) -> Row {
    for (position, form) in forms {
        if let Some(value) = row.get_mut(*position) {
            form.normalize(value);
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
        let found = SortColumn::new(key, 0).compare(a, b);
        if found != Ordering::Equal {
            return found;
        }
    }
    Ordering::Equal
}

/// Where rows with so many columns have the values of some expressions, if those that are not
/// columns are appended. Also returns these.
pub(crate) fn key_positions<'a>(
    keys: impl Iterator<Item = &'a Expr>,
    width: usize,
) -> (Vec<usize>, Vec<&'a Expr>) {
    let mut computed = Vec::new();
    let positions = keys.map(|key| match key.kind {
        Kind::Column(position) if position < width => position,
        _ => {
            computed.push(key);
            width + computed.len() - 1
        }
    });
    (positions.collect(), computed)
}

/// Whether a plan is a sort, perhaps below projections, that finds the same ties as these keys.
fn is_sort_for(plan: &Plan, ties: Option<&[SortKey]>) -> bool {
    match (plan, ties) {
        (Plan::Sort(_, keys), ties) => ties.is_none_or(|ties| ties == keys),
        (Plan::Project(input, _), None) => is_sort_for(input, None),
        (Plan::Project(input, exprs), Some(ties)) => {
            let mut ties = ties.to_vec();
            ties.iter_mut().all(|key| key.expr.inline_projection(exprs)) && is_sort_for(input, Some(&ties))
        }
        _ => false,
    }
}

impl ExecutionContext {
    pub(crate) fn sort<'a>(
        &'a self,
        input: &'a Plan,
        keys: &'a [SortKey],
        top: Option<Top>,
        env: Arc<Env>,
    ) -> Rows<'a> {
        produce(move |mut out| async move {
            let mut input = self.rows(input, env.clone());
            let Some(mut batch) = input.try_next().await? else {
                return Ok(());
            };
            let width = batch.first().map_or(0, Vec::len);
            let (positions, computed) = key_positions(keys.iter().map(|key| &key.expr), width);
            let order = Order::of(keys, positions);
            let (mut sorter, mut values) = (Sorter::new(self.spill(&env), order, top), Row::new());
            loop {
                for mut row in batch {
                    if !computed.is_empty() {
                        eval_into(&mut values, computed.iter().copied(), &row, &env)?;
                        row.reserve_exact(values.len());
                        row.append(&mut values);
                    }
                    sorter.add(row).await?;
                }
                match input.try_next().await? {
                    Some(next) => batch = next,
                    None => break,
                }
            }
            drop(input);
            out.forward(sorter.finish(width)).await
        })
    }

    pub(crate) fn limit<'a>(&'a self, input: &'a Plan, limit: &'a Limit, env: Arc<Env>) -> Rows<'a> {
        self.limit_of(limit, env.clone(), move |needed| {
            let ties = limit.with_ties.as_deref();
            match needed.and_then(|rows| usize::try_from(rows).ok()) {
                Some(rows) if is_sort_for(input, ties) => {
                    let with_ties = ties.is_some();
                    self.top_rows(input, Top { rows, with_ties }, env)
                }
                Some(rows) => {
                    self.note_demand(input, Demand::First(rows));
                    self.rows(input, env)
                }
                None => self.rows(input, env),
            }
        })
    }

    /// The first rows of a plan that passes [`is_sort_for`].
    fn top_rows<'a>(&'a self, plan: &'a Plan, top: Top, env: Arc<Env>) -> Rows<'a> {
        self.started(plan, move || match plan {
            Plan::Sort(input, keys) => self.sort(input, keys, Some(top), env),
            Plan::Project(input, exprs) => self.projected(self.top_rows(input, top, env.clone()), exprs, env),
            _ => self.operator(plan, env),
        })
    }

    /// `input` is told how many rows are needed, if there is a LIMIT.
    pub(crate) fn limit_of<'a>(
        &'a self,
        limit: &'a Limit,
        env: Arc<Env>,
        input: impl FnOnce(Option<u64>) -> Rows<'a> + Send + 'a,
    ) -> Rows<'a> {
        produce(move |mut out| async move {
            let skip = self.offset(limit.offset.as_ref(), &env).await?;
            let left = self.limit_count(limit, &env).await?;
            if left == 0 {
                return Ok(());
            }
            let input = input((left < u64::MAX).then(|| skip.saturating_add(left)));
            pass_limited(input, (skip, left), limit, &env, &mut out).await
        })
    }

    /// The rows of the first groups of a sorted input.
    pub(crate) fn first_groups<'a>(&'a self, input: &'a Plan, limit: &'a Limit, env: Arc<Env>) -> Rows<'a> {
        produce(move |mut out| async move {
            let mut left = self.limit_count(limit, &env).await?;
            let mut last: Option<Row> = None;
            let keys = limit.with_ties.as_deref().unwrap_or_default();
            let mut input = self.rows(input, env.clone());
            while let Some(mut batch) = input.try_next().await? {
                for (position, row) in batch.iter().enumerate() {
                    let key = eval_keys(keys, row, &env)?;
                    if last
                        .as_ref()
                        .is_some_and(|last| compare(&key, last, keys).is_eq())
                    {
                        continue;
                    }
                    if left == 0 {
                        batch.truncate(position);
                        out.send(batch).await;
                        return Ok(());
                    }
                    (left, last) = (left - 1, Some(key));
                }
                out.send(batch).await;
            }
            Ok(())
        })
    }

    /// How many rows LIMIT keeps.
    pub(crate) async fn limit_count(&self, limit: &Limit, env: &Arc<Env>) -> SqlResult<u64> {
        let code = state::INVALID_ROW_COUNT_IN_LIMIT_CLAUSE;
        let count = self.row_count(limit.count.as_ref(), "LIMIT", code, env);
        Ok(count.await?.unwrap_or(u64::MAX))
    }

    /// How many rows OFFSET skips.
    pub(crate) async fn offset(&self, expr: Option<&Expr>, env: &Arc<Env>) -> SqlResult<u64> {
        let count = self.row_count(
            expr,
            "OFFSET",
            state::INVALID_ROW_COUNT_IN_RESULT_OFFSET_CLAUSE,
            env,
        );
        Ok(count.await?.unwrap_or(0))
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

/// Passes on `left` rows and their ties, after the first `skip`.
pub(crate) async fn pass_limited(
    mut input: Rows<'_>,
    (mut skip, mut left): (u64, u64),
    limit: &Limit,
    env: &Env,
    out: &mut Output,
) -> SqlResult<()> {
    let mut last: Option<Row> = None;
    while let Some(mut batch) = input.try_next().await? {
        let skipped = batch.len().min(usize::try_from(skip).unwrap_or(usize::MAX));
        skip -= u64::try_from(skipped).unwrap_or_default();
        batch.drain(..skipped);
        let taken = batch.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        left -= u64::try_from(taken).unwrap_or_default();
        let rest = batch.split_off(taken);
        if let Some(keys) = &limit.with_ties {
            if left == 0 && taken > 0 {
                last = batch.last().map(|row| eval_keys(keys, row, env)).transpose()?;
            }
            if let Some(last) = &last {
                let mut ended = false;
                for row in rest {
                    let key = eval_keys(keys, &row, env)?;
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
}
