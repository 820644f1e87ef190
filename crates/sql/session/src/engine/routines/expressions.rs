//! Simple expressions and casts, which need no frame and no operators.

use std::sync::Arc;

use futures::future::BoxFuture;
use meridian_sql_binder::{Shape, Variables};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::store::{STATEMENT_ROWS, pace};
use meridian_sql_plpgsql::{Expression, Simple};
use meridian_sql_types::{Datum, SqlResult, Type};

use super::spi::Present;
use super::{Embedded, Spi};

/// Whether every value of one type is one of the other.
fn fits(from: Type, to: Type) -> bool {
    from == to || from.oid == to.oid && to.modifier < 0
}

impl Spi {
    /// What the plan of a query is. The implied reads of a simple one count from here on.
    pub(super) fn expression_in(
        &self,
        present: &Present,
        query: &Embedded,
        variables: &dyn Variables,
    ) -> Expression {
        let Some(planned) = query.planned(present, variables) else {
            return Expression::Unplanned;
        };
        let Some(simple) = planned.expression() else {
            return Expression::Query;
        };
        for number in &planned.statement.properties.implied_reads {
            self.level().run.transaction.locks.note_read(*number);
        }
        Expression::Simple(simple.clone())
    }

    /// The value of a query with one column and at most one row. `values`: the variables, by slot.
    pub(super) async fn value(
        &self,
        query: &Embedded,
        variables: &dyn Variables,
        values: &[Datum],
    ) -> SqlResult<(Datum, Shape)> {
        let present = self.present()?;
        let locks_alone = || self.locks_by_statement() || self.has_own_waits(&present.env.context);
        let simple = match self.expression_in(&present, query, variables) {
            Expression::Simple(simple) if !(simple.can_wait && locks_alone()) => simple,
            _ => return Box::pin(self.computed_value(query, variables)).await,
        };
        pace(STATEMENT_ROWS).await;
        let value = match simple.can_wait {
            true => self.waiting(&simple, values, &present.env).await?,
            false => simple.expr.eval(values, &present.env)?,
        };
        Ok((value, simple.shape.clone()))
    }

    /// The expression that [`Self::cast`] evaluates, if it needs one.
    pub(super) fn cast_between(&self, from: Type, to: Type) -> SqlResult<Option<Arc<Simple>>> {
        if fits(from, to) {
            return Ok(None);
        }
        let (generation, env) = self.with_state(|state| (state.generation.clone(), state.env.clone()))?;
        generation.cast(from, to, &env).map(Some)
    }

    /// Converts a value by an assignment cast, or else through its text.
    pub(crate) async fn cast(&self, value: Datum, from: Type, to: Type) -> SqlResult<Datum> {
        if fits(from, to) || value.is_null() && to.oid.built_in().is_some() {
            return Ok(value);
        }
        let (generation, env) = self.with_state(|state| (state.generation.clone(), state.env.clone()))?;
        let (cast, row) = (generation.cast(from, to, &env)?, [value]);
        match cast.can_wait {
            true => self.waiting(&cast, &row, &env).await,
            false => cast.expr.eval(&row, &env),
        }
    }

    /// An expression that calls routines sees the tables as a statement of the body would.
    fn waiting<'a>(
        &'a self,
        simple: &'a Simple,
        row: &'a [Datum],
        env: &'a Arc<Env>,
    ) -> BoxFuture<'a, SqlResult<Datum>> {
        Box::pin(async move {
            let run = self.level().statement_run(self.is_volatile);
            run.eval(&simple.expr, row, env).await
        })
    }
}
