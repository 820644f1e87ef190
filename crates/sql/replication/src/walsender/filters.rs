//! Evaluates the row filters of publications for recorded rows. No I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_sql_ir::catalog::{Catalog, RowFilter};
use meridian_sql_ir::events::Value;
use meridian_sql_ir::expr::{Env, Expr};
use meridian_sql_pg_catalog::views::inspector;
use meridian_sql_types::charset::utf8;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// The capacity of the cache of bound filters.
const MAX_BOUND: usize = 10_000;

pub(super) struct Filters {
    /// With the default styles, in which values are recorded.
    env: Env,
    /// By their conditions. One condition can be over columns of different types.
    bound: BTreeMap<String, Vec<(RowFilter, Expr)>>,
}

impl Filters {
    pub(super) fn new(catalog: Arc<Catalog>) -> Self {
        Self {
            env: Env::new(Arc::new(Context::default()), catalog),
            bound: BTreeMap::new(),
        }
    }

    /// Whether a filter is true for these values of its inputs.
    pub(super) fn passes(&mut self, filter: &RowFilter, values: &[&Value]) -> SqlResult<bool> {
        let Env { catalog, context, .. } = &self.env;
        let mut row = Vec::with_capacity(values.len());
        for (value, column) in values.iter().zip(&filter.inputs) {
            row.push(match value {
                Value::Null => Datum::Null,
                Value::Text(text) => catalog.read_text(utf8(text)?, column.ty, context)?,
                Value::Unchanged => return Err(SqlError::internal("a row filter reads an unrecorded value")),
            });
        }
        let mut similar = self.bound.get(&filter.condition).into_iter().flatten();
        if let Some((_, condition)) = similar.find(|(known, _)| known == filter) {
            return Ok(matches!(condition.eval(&row, &self.env)?, Datum::Bool(true)));
        }
        let table = filter.input_table(Oid(0));
        let condition = inspector(catalog, context, &[]).stored_expression(&filter.condition, &table)?;
        let verdict = condition.eval(&row, &self.env)?;
        if self.bound.len() >= MAX_BOUND {
            self.bound.clear();
        }
        let similar = self.bound.entry(filter.condition.clone()).or_default();
        similar.push((filter.clone(), condition));
        Ok(matches!(verdict, Datum::Bool(true)))
    }
}
