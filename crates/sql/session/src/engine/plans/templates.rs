//! Templates: normalized statements that are bound, with the plans that their instances share.
//!
//! The second statement with a normalized text makes its template. That is kept only if, given the
//! statement's values, it has exactly the statement's own logical plan. All that constant folding
//! would compute from the literals is computed before each execution, so no error is lost.

use std::sync::Arc;

use meridian_sql_binder::definitions::body_options;
use meridian_sql_ir::catalog::Basis;
use meridian_sql_ir::expr::{Env, Expr};
use meridian_sql_ir::logical::Plan;
use meridian_sql_optimizer::{hoist_parameters, is_instance};
use meridian_sql_parser::ast::Literal;
use meridian_sql_types::memory::size;
use meridian_sql_types::session::{Prepared, ResultColumn};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};
use parking_lot::RwLock;

use super::cache::{Validity, Variants};
use super::literals::Normalized;
use super::{Bound, Destination, Plannable, StatementPlan};
use crate::engine::client::search_path_of;
use crate::engine::describe::result_columns;
use crate::engine::locked_rows::Deferrable;

/// Plans are compared by a recursion that does not grow its stack. Views make short texts deep.
const MAX_OPERATORS: usize = 200;
/// No budget counts the values of a statement's literals, which padding can make huge.
const MAX_VALUE_BYTES: usize = 256 << 10;

/// A normalized statement that is bound.
pub(super) struct Template {
    pub(super) normalized: Normalized,
    pub(super) validity: Arc<Validity>,
    pub(super) bound: Bound,
    /// What the client is told.
    pub(super) parameters: Vec<Oid>,
    pub(super) columns: Option<Vec<ResultColumn>>,
    /// The types that the literals are read as.
    types: Vec<Oid>,
    /// Computes the parameters of the plans from the literals.
    hoisted: Vec<Expr>,
    pub(super) plans: RwLock<Variants<StatementPlan>>,
}

impl Template {
    /// `own`: the bound statement with these literals. `None`: it cannot have a template.
    pub(super) fn new(
        normalized: Normalized,
        literals: &[&Literal],
        prepared: &Prepared,
        own: &Bound,
        env: &Env,
    ) -> SqlResult<Option<Self>> {
        let mut operators = 0;
        own.query.plan.visit(&mut |_| operators += 1);
        if operators > MAX_OPERATORS {
            return Ok(None);
        }
        let given = if normalized.has_literals {
            &normalized.types
        } else {
            &prepared.parameters
        };
        let (bound, basis) = Basis::of_call(&env.catalog, || bind(&normalized.text, given, env));
        let (mut bound, types) = bound?;
        let mut hoisted = Vec::new();
        if normalized.has_literals {
            // How an interval is read depends on its modifier, which a parameter lacks.
            if types.contains(&Oid::INTERVAL) || types.contains(&Oid::UNKNOWN) {
                return Ok(None);
            }
            hoisted = hoist_parameters(&mut bound.query.plan);
            // Its copies of the query must have the new parameters too.
            if bound.properties.deferrable.is_some() {
                bound.properties.deferrable = Deferrable::of(&bound.query).map(Arc::new);
            }
        }
        if has_time(&bound.query.plan, &hoisted)
            || result_columns(bound.columns.clone()) != result_columns(own.columns.clone())
        {
            return Ok(None);
        }
        let template = Self {
            normalized,
            validity: Arc::new(Validity::new(basis, &env.context)),
            bound,
            parameters: prepared.parameters.clone(),
            columns: prepared.columns.clone(),
            types,
            hoisted,
            plans: RwLock::default(),
        };
        let env = Env {
            params: template.values(literals, env)?.into(),
            ..env.clone()
        };
        let is_equal = is_instance(own.query.plan.clone(), template.bound.query.plan.clone(), &env)?;
        Ok(is_equal.then_some(template))
    }

    /// The newest plan that passes a test. That may evaluate expressions, so it runs without the
    /// lock.
    pub(super) fn plan(&self, test: impl Fn(&StatementPlan) -> bool) -> Option<Arc<StatementPlan>> {
        (0..)
            .map_while(|position| self.plans.read().get(position))
            .find(|plan| test(plan))
    }

    /// The parameters with which its plans run a statement that has these literals.
    pub(super) fn values(&self, literals: &[&Literal], env: &Env) -> SqlResult<Vec<Datum>> {
        let env = Env {
            params: read(literals, &self.types, env)?,
            ..env.clone()
        };
        let (mut values, mut bytes) = (Vec::with_capacity(self.hoisted.len()), 0);
        for expr in &self.hoisted {
            let value = expr.eval(&[], &env)?;
            bytes += size::heap(&value);
            if bytes > MAX_VALUE_BYTES {
                return Err(SqlError::internal("the literals are too large for a template"));
            }
            values.push(value);
        }
        Ok(values)
    }
}

/// Binds a normalized text, and returns the types of its parameters too.
fn bind(text: &str, given: &[Oid], env: &Env) -> SqlResult<(Bound, Vec<Oid>)> {
    let parsed = meridian_sql_parser::parse_with(text, body_options(&env.context))?;
    let body = parsed.first().and_then(|parsed| Plannable::of(&parsed.statement));
    let body = body.ok_or_else(|| SqlError::internal("a normalized text has no statement"))?;
    let path = search_path_of(&env.context, &env.catalog);
    let mut binder = meridian_sql_pg_catalog::binder(&env.catalog, &env.context, &path, "", given.to_vec());
    let bound = Bound::new(&mut binder, &env.catalog, body, Destination::Client)?;
    // The basis must have all that reading any literal can look up, such as the enum of a field.
    env.catalog.nested_types(binder.params.iter().copied());
    Ok((bound, std::mem::take(&mut binder.params)))
}

fn read(literals: &[&Literal], types: &[Oid], env: &Env) -> SqlResult<Arc<[Datum]>> {
    let values = literals.iter().zip(types).map(|(literal, ty)| match literal {
        Literal::Integer(value) => Ok(i32::try_from(*value).map_or(Datum::Int8(*value), Datum::Int4)),
        Literal::Numeric(text) | Literal::String(text) => {
            env.catalog.read_text(text, (*ty).into(), &env.context)
        }
        _ => Err(SqlError::internal("a parameter for a literal that is no value")),
    });
    values.collect()
}

/// Whether a constant may have been read from a text like `now` or `today`.
fn has_time(plan: &Plan, hoisted: &[Expr]) -> bool {
    let mut found = false;
    let mut test = |node: &Expr| found |= node.as_constant().is_some_and(may_hold_time);
    plan.visit_exprs(&mut test);
    hoisted.iter().for_each(|expr| expr.walk(&mut test));
    found
}

fn may_hold_time(value: &Datum) -> bool {
    match value {
        Datum::Date(_) | Datum::Time(_) | Datum::TimeTz(..) | Datum::Timestamp(_) | Datum::TimestampTz(_) => {
            true
        }
        Datum::Record(_) | Datum::Range(_) => true,
        Datum::Array(array) => array.values.iter().any(may_hold_time),
        _ => false,
    }
}
