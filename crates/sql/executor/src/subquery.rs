//! Subqueries in expressions. Each runs when its value is first needed, and again only if a row
//! that it refers to has changed.

use std::sync::Arc;

use futures::TryStreamExt;
use meridian_sql_ir::expr::{Env, Expr, Kind, Row};
use meridian_sql_ir::logical::SubqueryKind;
use meridian_sql_ir::plan::{SubPlan, SubPlanKind};
use meridian_sql_ir::store::STATEMENT_ROWS;
use meridian_sql_types::error::state;
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::types::order;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use crate::batches::collect;
use crate::eval::Evaluator;
use crate::tables::{KeyTable, hash_key};
use crate::{BATCH, Demand, Rows, pace, pause};

impl<'a> Evaluator<'a> {
    pub(crate) async fn subquery(self, subplan: &'a SubPlan, ty: Type) -> SqlResult<Datum> {
        match &subplan.kind {
            SubPlanKind::Hashed(values) => {
                let set = match self.cached(subplan) {
                    Some(set) => set,
                    None => {
                        let mut held = self.run.memory.hold();
                        let set = RowSet::new(self.start(subplan).await, &mut held).await?;
                        self.keep(subplan, set, held)
                    }
                };
                match set.complete.len() + set.with_nulls.len() == 0 {
                    true => Ok(Datum::Bool(false)),
                    false => Ok(set.contains(&self.values(values).await?)),
                }
            }
            SubPlanKind::Plain(SubqueryKind::Any(test)) => self.quantified(subplan, test, true).await,
            SubPlanKind::Plain(SubqueryKind::All(test)) => self.quantified(subplan, test, false).await,
            SubPlanKind::Plain(SubqueryKind::Compare(test)) => match self.single_value(subplan, ty).await? {
                Datum::Record(row) => {
                    Evaluator {
                        row: &row,
                        env: &self.inside(),
                        ..self
                    }
                    .value(test)
                    .await
                }
                _ => Ok(Datum::Null),
            },
            _ => self.single_value(subplan, ty).await,
        }
    }

    fn inside(self) -> Arc<Env> {
        Arc::new(self.env.inside(Arc::new(self.row.to_vec())))
    }

    async fn start(self, subplan: &'a SubPlan) -> Rows<'a> {
        pace(STATEMENT_ROWS).await;
        if matches!(subplan.kind, SubPlanKind::Plain(SubqueryKind::Exists)) {
            self.run.note_demand(&subplan.plan, Demand::First(1));
        }
        self.run.rows(&subplan.plan, self.inside())
    }

    fn cached<T: Send + Sync + 'static>(self, subplan: &SubPlan) -> Option<Arc<T>> {
        self.run.results.get(subplan.cache.as_ref()?, self.env)
    }

    fn keep<T: Send + Sync + 'static>(self, subplan: &SubPlan, result: T, held: Held) -> Arc<T> {
        match &subplan.cache {
            Some(key) => self.run.results.insert(key, self.env, result, held),
            None => Arc::new(result),
        }
    }

    /// The result of a subquery whose rows become one value.
    async fn single_value(self, subplan: &'a SubPlan, ty: Type) -> SqlResult<Datum> {
        if let Some(value) = self.cached::<Datum>(subplan) {
            return Ok((*value).clone());
        }
        let (mut rows, mut held) = (self.start(subplan).await, self.run.memory.hold());
        let value = match subplan.kind {
            SubPlanKind::Plain(SubqueryKind::Exists) => Datum::Bool(rows.try_next().await?.is_some()),
            SubPlanKind::Plain(SubqueryKind::Array) => array(rows, ty, self.env, &mut held).await?,
            SubPlanKind::Plain(SubqueryKind::Scalar) => only_row(rows)
                .await?
                .and_then(|mut row| row.pop())
                .unwrap_or_default(),
            _ => only_row(rows)
                .await?
                .map_or(Datum::Null, |row| Datum::Record(row.into())),
        };
        held.set(size::owned(&value))?;
        Ok(Arc::unwrap_or_clone(self.keep(subplan, value, held)))
    }

    /// ANY or ALL. A row whose test has the value `deciding` short-circuits it.
    async fn quantified(self, subplan: &'a SubPlan, test: &'a Expr, deciding: bool) -> SqlResult<Datum> {
        let mut result = Some(!deciding);
        if subplan.cache.is_none() {
            let mut rows = self.start(subplan).await;
            while result != Some(deciding)
                && let Some(batch) = rows.try_next().await?
            {
                self.test_rows(&batch, test, deciding, &mut result).await?;
            }
        } else {
            let rows = match self.cached(subplan) {
                Some(rows) => rows,
                None => {
                    let mut held = self.run.memory.hold();
                    let rows = collect(self.start(subplan).await, &mut held).await?;
                    self.keep(subplan, rows, held)
                }
            };
            self.test_rows(&rows, test, deciding, &mut result).await?;
        }
        Ok(result.map_or(Datum::Null, Datum::Bool))
    }

    async fn test_rows(
        self,
        rows: &[Row],
        test: &Expr,
        deciding: bool,
        result: &mut Option<bool>,
    ) -> SqlResult<()> {
        let (env, can_wait) = (&self.inside(), test.can_wait());
        for (count, row) in (1_usize..).zip(rows) {
            let value = match can_wait {
                true => Evaluator { row, env, ..self }.value(test).await?,
                false => test.eval_with_operand(row, env, self.operand)?,
            };
            if value.as_bool() != Some(!deciding) {
                *result = value.as_bool();
            }
            if *result == Some(deciding) {
                break;
            }
            if count.is_multiple_of(BATCH) {
                pause().await;
            }
        }
        Ok(())
    }
}

async fn only_row(mut rows: Rows<'_>) -> SqlResult<Option<Row>> {
    let mut only = None;
    while let Some(batch) = rows.try_next().await? {
        for row in batch {
            if only.replace(row).is_some() {
                let message = "more than one row returned by a subquery used as an expression";
                return Err(SqlError::new(state::CARDINALITY_VIOLATION, message));
            }
        }
    }
    Ok(only)
}

/// ARRAY(subquery) of type `ty`. Arrays become its next dimension.
async fn array(mut rows: Rows<'_>, ty: Type, env: &Env, held: &mut Held) -> SqlResult<Datum> {
    let mut values = Vec::new();
    while let Some(batch) = rows.try_next().await? {
        for value in batch.into_iter().filter_map(|mut row| row.pop()) {
            held.add_value(&value)?;
            values.push(value);
        }
    }
    let has_vectors = matches!(ty.oid.element(), Some(Oid::INT2VECTOR | Oid::OIDVECTOR));
    let is_nested = !has_vectors && values.iter().any(|value| matches!(value, Datum::Array(_)));
    if is_nested && values.iter().any(Datum::is_null) {
        return Err(SqlError::null_value("cannot accumulate null arrays"));
    }
    if is_nested && matches!(values.first(), Some(Datum::Array(first)) if first.values.is_empty()) {
        return Err(SqlError::array_subscript("cannot accumulate empty arrays"));
    }
    // A constructor nests the elements that have its own type.
    let elements = is_nested.then(|| Expr::null(ty)).into_iter().collect();
    Expr::new(Kind::Array(elements), ty).apply(values, env)
}

/// The distinct rows of a subquery, for IN.
struct RowSet {
    complete: KeyTable,
    with_nulls: KeyTable,
}

impl RowSet {
    async fn new(mut rows: Rows<'_>, held: &mut Held) -> SqlResult<Self> {
        let mut set = Self {
            complete: KeyTable::new(),
            with_nulls: KeyTable::new(),
        };
        while let Some(batch) = rows.try_next().await? {
            for row in batch {
                let part = if row.iter().any(Datum::is_null) {
                    &mut set.with_nulls
                } else {
                    &mut set.complete
                };
                part.insert(&row, held)?;
            }
        }
        Ok(set)
    }

    /// NULL if no row equals the key, but one differs only where either is NULL.
    fn contains(&self, key: &[Datum]) -> Datum {
        if self.complete.find(hash_key(key), key).is_some() {
            return Datum::Bool(true);
        }
        let may_equal = |(a, b): (&Datum, &Datum)| a.is_null() || b.is_null() || order::compare(a, b).is_eq();
        let may_have =
            |rows: &KeyTable| (0..rows.len()).any(|at| rows.keys.get(at).iter().zip(key).all(may_equal));
        let is_unknown =
            may_have(&self.with_nulls) || (key.iter().any(Datum::is_null) && may_have(&self.complete));
        if is_unknown {
            Datum::Null
        } else {
            Datum::Bool(false)
        }
    }
}
