//! Evaluates expressions that can wait: those with subqueries or waiting functions.
//!
//! Only the nodes above such a call are evaluated here. All other subtrees go to the synchronous
//! evaluator, and so does each node that merely combines the values of its children.

use std::sync::Arc;

use futures::future::BoxFuture;
use meridian_sql_ir::expr::{Env, Expr, Kind, Row};
use meridian_sql_ir::function::Implementation;
use meridian_sql_types::memory::{Scratch, size};
use meridian_sql_types::stack::{Nested, with_stack};
use meridian_sql_types::{Datum, SqlResult};

use crate::{ExecutionContext, waiting};

pub(crate) fn is_volatile(expr: &Expr) -> bool {
    expr.any(&mut Expr::is_volatile_node)
}

/// Whether an expression can be evaluated for a whole batch, without waiting and without effects.
pub(crate) fn is_plain(expr: &Expr) -> bool {
    matches!(expr.kind, Kind::Column(_) | Kind::Const(_) | Kind::Param(_))
        || !(expr.can_wait() || is_volatile(expr))
}

/// Whether a row passes a filter that cannot wait, if there is one.
#[inline]
pub(crate) fn passes(filter: Option<&Expr>, row: &[Datum], env: &Env) -> SqlResult<bool> {
    filter.map_or(Ok(true), |filter| filter.holds(row, env))
}

/// What the leaves of an expression refer to.
#[derive(Clone, Copy)]
pub(crate) struct Evaluator<'a> {
    pub(crate) run: &'a ExecutionContext,
    pub(crate) row: &'a [Datum],
    pub(crate) env: &'a Arc<Env>,
    pub(crate) operand: &'a Datum,
}

impl ExecutionContext {
    fn evaluator<'a>(&'a self, row: &'a [Datum], env: &'a Arc<Env>) -> Evaluator<'a> {
        Evaluator {
            run: self,
            row,
            env,
            operand: &Datum::Null,
        }
    }

    /// The value of a lowered expression for a row.
    pub async fn eval(&self, expr: &Expr, row: &[Datum], env: &Arc<Env>) -> SqlResult<Datum> {
        self.evaluator(row, env).value(expr).await
    }

    /// Whether a condition is true for a row. NULL is not.
    pub(crate) async fn holds(&self, condition: &Expr, row: &[Datum], env: &Arc<Env>) -> SqlResult<bool> {
        for test in condition.tests() {
            if self.eval(test, row, env).await?.as_bool() != Some(true) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The values of several expressions, from first to last.
    pub(crate) async fn eval_all(&self, exprs: &[Expr], row: &[Datum], env: &Arc<Env>) -> SqlResult<Row> {
        self.evaluator(row, env).values(exprs).await
    }
}

impl<'a> Evaluator<'a> {
    pub(crate) async fn value(self, expr: &'a Expr) -> SqlResult<Datum> {
        if !expr.can_wait() {
            return expr.eval_with_operand(self.row, self.env, self.operand);
        }
        let mut pending = Nested(None);
        let future = pending.0.insert(with_stack(|| self.waiting(expr)));
        let value = std::future::poll_fn(|context| with_stack(|| future.as_mut().poll(context))).await;
        // Only a future that is cancelled still holds those of its children.
        drop(pending.0.take());
        value
    }

    pub(crate) async fn values(self, exprs: &'a [Expr]) -> SqlResult<Row> {
        self.counted(exprs, &mut self.env.context.memory.scratch()).await
    }

    /// Values whose memory stays counted while the caller uses them.
    async fn counted(self, exprs: &'a [Expr], scratch: &mut Scratch<'a>) -> SqlResult<Row> {
        let mut values = Vec::with_capacity(exprs.len());
        for expr in exprs {
            let value = match expr.at_hand(self.row, self.env) {
                Some(value) => value.clone(),
                None => self.value(expr).await?,
            };
            scratch.add(size::owned(&value))?;
            values.push(value);
        }
        Ok(values)
    }

    fn waiting(self, expr: &'a Expr) -> BoxFuture<'a, SqlResult<Datum>> {
        match &expr.kind {
            Kind::SubPlan(subplan) => Box::pin(self.subquery(subplan, expr.ty)),
            Kind::And(operands) => Box::pin(self.connective(operands, false)),
            Kind::Or(operands) => Box::pin(self.connective(operands, true)),
            Kind::Case(branches, otherwise) => Box::pin(async move {
                for (condition, result) in branches {
                    if self.value(condition).await?.as_bool() == Some(true) {
                        return self.value(result).await;
                    }
                }
                self.value(otherwise).await
            }),
            Kind::Coalesce(args) => Box::pin(async move {
                for arg in args {
                    match self.value(arg).await? {
                        Datum::Null => {}
                        value => return Ok(value),
                    }
                }
                Ok(Datum::Null)
            }),
            Kind::Let { value, body } => Box::pin(async move {
                let (operand, mut scratch) = (&self.value(value).await?, self.env.context.memory.scratch());
                scratch.add(size::owned(operand))?;
                Evaluator { operand, ..self }.value(body).await
            }),
            Kind::Each { array, body } => Box::pin(async move {
                let Datum::Array(array) = self.value(array).await? else {
                    return Ok(Datum::Null);
                };
                let (mut values, mut scratch) = (Vec::new(), self.env.context.memory.scratch());
                for operand in &array.values {
                    let value = Evaluator { operand, ..self }.value(body).await?;
                    scratch.add(size::owned(&value) + size::slot::<Datum>())?;
                    values.push(value);
                }
                Ok(array.with_values(body.ty.oid, values))
            }),
            Kind::Routine { callee, args } => Box::pin(async move {
                let mut scratch = self.env.context.memory.scratch();
                let args = self.counted(args, &mut scratch).await?;
                self.run.call_routine(callee, args, self.env).await
            }),
            Kind::Call { function, args } => Box::pin(async move {
                let mut scratch = self.env.context.memory.scratch();
                let args = self.counted(args, &mut scratch).await?;
                match function.implementation {
                    Implementation::Waiting(index) => waiting::call(index, self.run, self.env, &args).await,
                    _ => expr.apply(args, self.env),
                }
            }),
            _ => Box::pin(self.combined(expr)),
        }
    }

    /// AND or OR. An operand with the value `deciding` short-circuits it.
    async fn connective(self, operands: &'a [Expr], deciding: bool) -> SqlResult<Datum> {
        let mut result = Datum::Bool(!deciding);
        for operand in operands {
            match self.value(operand).await?.as_bool() {
                Some(value) if value == deciding => return Ok(Datum::Bool(deciding)),
                Some(_) => {}
                None => result = Datum::Null,
            }
        }
        Ok(result)
    }

    /// A node that needs all of its children.
    async fn combined(self, expr: &'a Expr) -> SqlResult<Datum> {
        let (mut values, mut scratch) = (Vec::new(), self.env.context.memory.scratch());
        for child in expr.children() {
            let value = self.value(child).await?;
            scratch.add(size::owned(&value))?;
            values.push(value);
        }
        expr.apply(values, self.env)
    }
}
