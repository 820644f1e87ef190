//! Starts the operators of a plan, and runs those that take one row at a time.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use meridian_sql_ir::expr::{Env, Expr, Kind, Row, eval_all};
use meridian_sql_ir::plan::{Plan, SetOperation};
use meridian_sql_types::memory::size;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Datum, SqlError, SqlResult};

use crate::eval::{is_plain, is_volatile};
use crate::prefetch::correlated_plans;
use crate::{BATCH, ExecutionContext, Rows, produce};

/// What a filter or a projection does to a row.
#[derive(Clone, Copy)]
enum RowStep<'a> {
    Filter(&'a Expr),
    Project(&'a [Expr]),
}

/// Which column an expression is.
fn position(expr: &Expr) -> Option<usize> {
    match expr.kind {
        Kind::Column(position) => Some(position),
        _ => None,
    }
}

/// Whether a projection only picks columns, each at most once, so that it can move their values.
pub(crate) fn picks_columns(exprs: &[Expr]) -> bool {
    let mut picked = 0_u128;
    exprs.iter().all(|expr| match position(expr) {
        Some(column @ 0..128) if (picked >> column) & 1 == 0 => {
            picked |= 1_u128 << column;
            true
        }
        _ => false,
    })
}

/// The result of a projection that [`picks_columns`]. Their values become NULL in `row`.
#[inline]
pub(crate) fn take_columns(exprs: &[Expr], row: &mut [Datum]) -> SqlResult<Row> {
    let mut taken = Row::with_capacity(exprs.len());
    for column in exprs.iter().filter_map(position) {
        match row.get_mut(column) {
            Some(value) => taken.push(std::mem::take(value)),
            None => return Err(SqlError::internal("a projected column is not in its row")),
        }
    }
    Ok(taken)
}

impl ExecutionContext {
    /// The rows of a plan.
    pub fn rows<'a>(&'a self, plan: &'a Plan, env: Arc<Env>) -> Rows<'a> {
        let batch_rows = || usize::try_from(env.context.settings.integer("meridian.batch_rows"));
        self.batch_rows
            .get_or_init(|| batch_rows().unwrap_or(BATCH).max(1));
        self.started(plan, move || self.operator(plan, env))
    }

    /// The rows of the operator that `start` makes for a plan.
    pub(crate) fn started<'a>(&'a self, plan: &'a Plan, start: impl FnOnce() -> Rows<'a>) -> Rows<'a> {
        let start = || self.measured(plan, self.rebatched(start()));
        let is_shallow = match plan {
            Plan::Project(input, _) => matches!(**input, Plan::Scan(_)),
            plan => matches!(plan, Plan::Scan(_) | Plan::Values(_)),
        };
        if is_shallow {
            return start();
        }
        // Each operator polls its inputs, so the stack grows with the depth of the plan.
        let mut rows = with_stack(start);
        stream::poll_fn(move |context| with_stack(|| rows.poll_next_unpin(context))).boxed()
    }

    /// Reads a stream to its end, and returns the number of its rows.
    pub async fn drain(mut rows: Rows<'_>) -> SqlResult<u64> {
        let mut count = 0;
        while let Some(batch) = rows.try_next().await? {
            count += u64::try_from(batch.len()).unwrap_or_default();
        }
        Ok(count)
    }

    pub(crate) fn operator<'a>(&'a self, plan: &'a Plan, env: Arc<Env>) -> Rows<'a> {
        match plan {
            Plan::Values(rows) => self.values(rows, env),
            Plan::Scan(scan) => self.scan(scan, env, false),
            Plan::System(scan) => produce(move |mut out| async move {
                out.send_all(self.system_rows(scan, &env).await?).await;
                Ok(())
            }),
            Plan::Input => self.input(),
            Plan::Cte(id, _) => self.cte_scan(*id, self.take_demand(plan)),
            Plan::Function(scan) => self.function_scan(scan, env),
            Plan::ProjectSet(input, scan) => self.project_set(input, scan, env),
            Plan::Filter(input, condition) => self.filter(input, condition, env),
            Plan::OneTimeFilter(input, condition) => {
                let demand = self.take_demand(plan);
                produce(move |mut out| async move {
                    if !self.holds(condition, &[], &env).await? {
                        return Ok(());
                    }
                    if let Some(demand) = demand {
                        self.note_demand(input, demand);
                    }
                    out.forward(self.rows(input, env)).await
                })
            }
            Plan::Project(input, exprs) => self.project(input, exprs, env),
            Plan::HashLookup(lookup) => self.hash_lookup(lookup, env),
            Plan::Join(join) => self.join(join, None, env),
            Plan::Aggregate(grouping) => self.group(grouping, env),
            Plan::PartialAggregate(partial) => self.partial_aggregate(partial, env),
            Plan::Window(input, calls) => self.window(input, calls, env),
            Plan::Sort(input, keys) => self.sort(input, keys, None, env),
            Plan::Distinct(input, keys) => self.distinct(input, keys, env),
            Plan::FirstGroups(input, limit) => self.first_groups(input, limit, env),
            Plan::Limit(input, limit) => self.limit(input, limit, env),
            Plan::Set {
                operation: SetOperation::Union,
                all: true,
                inputs,
                ..
            } => self.union_all(inputs, self.take_demand(plan), env),
            Plan::Set {
                operation,
                forms,
                all,
                inputs,
            } => self.set(*operation, *all, forms, inputs, env),
            Plan::With { id, query, body } => self.with(*id, query, body, env),
            Plan::Recursive {
                id,
                first,
                step,
                all,
                forms,
            } => self.recursive(*id, first, step, *all, forms, env),
            Plan::Lock(input, locks) => self.lock_rows(input, locks, env),
            Plan::Modify(modify) => self.modify(modify, env),
            Plan::Snapshot(input) => self.in_snapshot(input, env),
        }
    }

    fn values<'a>(&'a self, rows: &'a [Vec<Expr>], env: Arc<Env>) -> Rows<'a> {
        produce(move |mut out| async move {
            let mut batch = self.batch();
            for exprs in rows {
                if exprs.iter().all(is_plain) {
                    batch.add(eval_all(exprs, &[], &env)?, &mut out).await?;
                } else {
                    self.expect_rows(rows.len());
                    batch.send(&mut out).await?;
                    batch
                        .add(self.eval_all(exprs, &[], &env).await?, &mut out)
                        .await?;
                }
            }
            batch.send(&mut out).await
        })
    }

    fn filter<'a>(&'a self, input: &'a Plan, condition: &'a Expr, env: Arc<Env>) -> Rows<'a> {
        if !is_plain(condition) {
            return self.lazily(self.rows(input, env.clone()), RowStep::Filter(condition), env);
        }
        // The input still counts the memory of these rows.
        self.mapped(self.rows(input, env.clone()), move |row| {
            Ok(condition.holds(&row, &env)?.then_some((row, 0)))
        })
    }

    fn project<'a>(&'a self, input: &'a Plan, exprs: &'a [Expr], env: Arc<Env>) -> Rows<'a> {
        if let Some(scan) = self.fusible(input)
            && exprs.iter().all(is_plain)
        {
            let can_move = picks_columns(exprs);
            return self.map_scan(scan, env, false, move |row, env| match can_move {
                true => take_columns(exprs, row),
                false => eval_all(exprs, row, env),
            });
        }
        // EXPLAIN ANALYZE needs the rows of the join.
        if let (Plan::Join(join), None) = (input, &self.measures)
            && let Some(columns) = exprs.iter().map(position).collect()
        {
            return self.join(join, Some(columns), env);
        }
        self.projected(self.rows(input, env.clone()), exprs, env)
    }

    pub(crate) fn projected<'a>(&'a self, input: Rows<'a>, exprs: &'a [Expr], env: Arc<Env>) -> Rows<'a> {
        if !exprs.iter().all(is_plain) {
            return self.lazily(input, RowStep::Project(exprs), env);
        }
        let columns = exprs.iter().zip(0_usize..);
        let kept = columns
            .take_while(|(expr, at)| position(expr) == Some(*at))
            .count();
        let added = &exprs[kept..];
        let only_adds = added.iter().all(|expr| matches!(expr.kind, Kind::Const(_)));
        self.mapped(input, move |mut row: Row| {
            // Such as the columns that an INSERT leaves out.
            if only_adds && row.len() == kept {
                row.reserve_exact(added.len());
                for expr in added {
                    row.push(expr.eval(&[], &env)?);
                }
                let bytes = size::buffer(&row);
                return Ok(Some((row, bytes)));
            }
            let made = eval_all(exprs, &row, &env)?;
            // Values that are only passed through still have two owners, and are not counted.
            let bytes = size::owned_row(&made);
            Ok(Some((made, bytes)))
        })
    }

    /// Evaluates expressions that are volatile or can wait. A volatile one is evaluated only for
    /// rows that the reader asks for. Otherwise batches begin small, in case it wants few.
    fn lazily<'a>(&'a self, mut input: Rows<'a>, step: RowStep<'a>, env: Arc<Env>) -> Rows<'a> {
        let exprs = match step {
            RowStep::Filter(condition) => std::slice::from_ref(condition),
            RowStep::Project(exprs) => exprs,
        };
        let has_effects = exprs.iter().any(is_volatile);
        let max_rows = if has_effects { 1 } else { BATCH };
        produce(move |mut out| async move {
            let (mut batch, mut wanted) = (self.batch(), 1);
            let correlated = correlated_plans(exprs);
            while let Some(rows) = input.try_next().await? {
                if has_effects {
                    self.expect_rows(rows.len());
                }
                for plan in &correlated {
                    self.prefetch(plan, &rows, &env).await?;
                }
                for row in rows {
                    let result = match step {
                        RowStep::Filter(condition) => self
                            .holds(condition, &row, &env)
                            .await
                            .map(|holds| holds.then_some(row)),
                        RowStep::Project(exprs) => self.eval_all(exprs, &row, &env).await.map(Some),
                    };
                    let row = match result {
                        Ok(Some(row)) => row,
                        Ok(None) => continue,
                        // The reader may be content with the rows before the one that fails.
                        Err(error) => return batch.send(&mut out).await.and(Err(error)),
                    };
                    if batch.push(row)? || batch.len() >= wanted {
                        batch.send(&mut out).await?;
                        wanted = max_rows.min(2 * wanted);
                    }
                }
                batch.send(&mut out).await?;
            }
            Ok(())
        })
    }
}
