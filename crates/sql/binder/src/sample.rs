//! TABLESAMPLE. A table has no pages, so both methods pick rows by a hash of their primary key.

use std::hash::{DefaultHasher, Hasher};

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::logical::{JoinKind, Plan};
use meridian_sql_parser::ast::{self, Location};
use meridian_sql_types::error::state;
use meridian_sql_types::types::order;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use crate::scope::Range;
use crate::{Binder, Clause};

static SAMPLED: Descriptor = Descriptor::pure("sampled", &[Oid::ANY], Oid::BOOL, is_sampled)
    .variadic()
    .with_nulls();

impl Binder<'_> {
    /// A sample of the rows of a table.
    pub(crate) fn sampled(
        &mut self,
        rows: Plan,
        range: &Range,
        sample: &ast::TableSample,
        location: Location,
    ) -> SqlResult<Plan> {
        let ast::TableSample {
            method,
            arguments,
            repeatable,
        } = sample;
        if range.relation.and_then(|oid| self.catalog.table(oid)).is_none() {
            let what = "TABLESAMPLE clause can only be applied to tables and materialized views";
            return Err(self.error_at(state::FEATURE_NOT_SUPPORTED, what, location));
        }
        let is_built_in = method.schema.as_ref().is_none_or(|schema| schema == "pg_catalog");
        if !is_built_in || !matches!(method.name.as_str(), "system" | "bernoulli") {
            let what = format!("tablesample method {} does not exist", method.dotted());
            return Err(self.error_at(state::UNDEFINED_OBJECT, what, method.location));
        }
        let [percentage] = arguments.as_slice() else {
            let (name, given) = (&method.name, arguments.len());
            let what = format!("tablesample method {name} requires 1 argument, not {given}");
            return Err(self.error_at(state::INVALID_TABLESAMPLE_ARGUMENT, what, method.location));
        };
        let percentage = self.sample_argument(percentage, Oid::FLOAT4, "TABLESAMPLE")?;
        let seed = match repeatable {
            Some(seed) => self.sample_argument(seed, Oid::FLOAT8, "REPEATABLE")?,
            None => self.function("random", Vec::new())?,
        };
        // Which rows a known seed picks would tell their keys to a user who may not read them.
        let key = match range.has_unreadable {
            true => {
                self.refuse_unreadable(range.relation.filter(|_| repeatable.is_some()))?;
                vec![self.function("random", Vec::new())?]
            }
            false => range.key.clone(),
        };
        // Both are computed once, and not for each row.
        let columns = vec![self.new_column(), self.new_column()];
        let types = [Oid::FLOAT4, Oid::FLOAT8];
        let args = columns.iter().zip(types).map(|(id, ty)| Expr::var(*id, ty));
        let condition = Expr::call(&SAMPLED, args.chain(key).collect(), Oid::BOOL);
        Ok(Plan::Values(vec![vec![percentage, seed]], columns).join(JoinKind::Inner, rows, Some(condition)))
    }

    fn sample_argument(&mut self, written: &ast::Expr, ty: Oid, construct: &str) -> SqlResult<Expr> {
        let value = self.in_clause(Clause::Plain("TABLESAMPLE"), |binder| binder.expr(written))?;
        self.argument_of(value, ty, construct)
    }
}

/// The arguments are the percentage, the seed, and the primary key.
fn is_sampled(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let share = match args {
        [_, Datum::Null, ..] => {
            let what = "TABLESAMPLE REPEATABLE parameter cannot be null";
            return Err(SqlError::new(state::INVALID_TABLESAMPLE_REPEAT, what));
        }
        [Datum::Float4(percentage), ..] if (0.0..=100.0).contains(percentage) => {
            f64::from(*percentage) / 100.0
        }
        _ => {
            let what = "sample percentage must be between 0 and 100";
            return Err(SqlError::new(state::INVALID_TABLESAMPLE_ARGUMENT, what));
        }
    };
    let mut hasher = DefaultHasher::new();
    args.iter()
        .skip(1)
        .for_each(|value| order::hash(value, &mut hasher));
    let uniform = (hasher.finish() >> 11) as f64 / (1_u64 << 53) as f64;
    Ok(Datum::Bool(uniform < share))
}
