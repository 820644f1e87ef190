//! Point queries: reads of single rows or of one short range, without a transaction.
//!
//! A query must use the catalog of its snapshot. Nearly always that is the one that this process
//! knows. So a query that is alone and has a plan for it reads its rows together with the version
//! of the catalog, in one step. If the query could tell that version from the known one, or its
//! table has a layer, it runs in a transaction.
//!
//! In the same way, a transaction prefetches the rows of its first statement together with the
//! version, and under READ COMMITTED those of each statement.

mod snapshot;

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_executor::point::{self, Evaluated, PointQuery, RangeQuery};
use meridian_sql_ir::catalog::{Catalog, is_current, is_sufficient, keys};
use meridian_sql_ir::expr::Env;
use meridian_sql_parser::ast;
use meridian_sql_pg_catalog::named_relations;
use meridian_sql_transaction::covers_any;
use meridian_sql_types::{Datum, SqlResult};

use self::snapshot::Snapshot;
use super::client::EngineSession;
use super::frame::parameter_values;
use super::plans::{StatementPlan, note_plan};
use crate::session::{Execution, Prepared};

impl StatementPlan {
    fn as_point_query(&self) -> Option<&PointQuery> {
        self.point.get_or_init(|| PointQuery::new(&self.plan)).as_ref()
    }

    fn as_range_query(&self) -> Option<&RangeQuery> {
        let query = self.range.get_or_init(|| RangeQuery::new(&self.plan));
        query.as_ref().filter(|query| query.is_worthwhile())
    }
}

fn is_layered(layers: Option<&Bytes>, key: &Bytes) -> bool {
    covers_any(layers, || vec![key.clone()])
}

impl EngineSession {
    /// What a statement needs first, if the catalog is still the one that this process knows.
    /// With `inserted`, that includes the epochs of this table's sequences.
    pub(super) fn expected(
        &self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
        inserted: Option<&ast::QualifiedName>,
    ) -> Vec<Bytes> {
        let catalog = self.likely_catalog();
        let Some(planned) = self.cached_plan(prepared, &catalog, |plan| !plan.parameters.is_custom()) else {
            return inserted
                .map(|table| self.expected_epochs(table))
                .unwrap_or_default();
        };
        let env = self.guessed_env(catalog, prepared, params);
        let mut expected = env
            .and_then(|env| point::first_keys(&planned.plan, &env))
            .unwrap_or_default();
        if let Some(table) = inserted {
            let epochs = planned.epochs.get_or_init(|| self.expected_epochs(table));
            expected.extend_from_slice(epochs);
        }
        expected
    }

    /// READ COMMITTED: lets the snapshot of the next statement prefetch what that needs first.
    pub(super) fn expect_statement(&self, prepared: &Arc<Prepared>, params: &[Datum]) {
        if let Some(open) = self.open.as_ref().filter(|open| open.is_read_committed()) {
            let expected = self.expected(prepared, params, None);
            open.workspace.expect_after_refresh(expected);
        }
    }

    /// The epochs of the sequences that an INSERT into this table will probably read.
    fn expected_epochs(&self, table: &ast::QualifiedName) -> Vec<Bytes> {
        let catalog = self.likely_catalog();
        let path = self.search_path(&catalog);
        let binder = meridian_sql_pg_catalog::binder(&catalog, &self.context, &path, "", Vec::new());
        // `Binder::table` would copy the whole descriptor for each statement.
        let Ok(meridian_sql_binder::Found::Object(object)) = binder.existing_relation(table) else {
            return Vec::new();
        };
        let defaults = object
            .as_table()
            .into_iter()
            .flat_map(|table| &table.columns)
            .filter_map(|column| column.default.as_deref());
        defaults
            .flat_map(named_relations)
            .map(keys::sequence_epoch)
            .collect()
    }

    /// `None` stands for all errors, because with an old catalog they may be wrong.
    fn guessed_env(&self, catalog: Arc<Catalog>, prepared: &Prepared, params: &[Datum]) -> Option<Env> {
        Some(Env {
            params: parameter_values(params.iter().cloned(), prepared, &catalog, &self.context).ok()?,
            context: self.context.clone(),
            catalog,
            outer: Vec::new(),
        })
    }

    /// Whether a plan can run without a transaction. Only that of a range depends on statistics.
    fn is_point(&self, planned: &StatementPlan) -> bool {
        planned.as_point_query().is_some()
            || planned.as_range_query().is_some() && planned.assumptions.hold_in(&self.engine.statistics)
    }

    /// The cached plan for these values, if it is that of a point query.
    fn point_plan(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
    ) -> Option<(Arc<StatementPlan>, Env)> {
        let mut catalog = Some(self.likely_catalog()).filter(|known| known.version > 0)?;
        let is_point = |planned: &StatementPlan| self.is_point(planned);
        let mut planned = self.cached_plan(prepared, &catalog, is_point)?;
        let lags = !self.engine.handed.lock().is_empty();
        if lags && !planned.ignores_temporary_objects(&catalog, &self.context) {
            self.engine.apply_handed();
            catalog = self.engine.known_catalog();
            planned = self.cached_plan(prepared, &catalog, is_point)?;
        }
        let context = Arc::make_mut(&mut self.context);
        context.transaction_time = context.statement_time;
        let env = self.guessed_env(catalog, prepared, params)?;
        if !planned.parameters.hold(&env) {
            let serves = |other: &StatementPlan| self.is_point(other) && other.parameters.hold(&env);
            planned = self.cached_plan(prepared, &env.catalog, serves)?;
        }
        Some((planned, env))
    }

    /// Runs a query that is the only statement of its transaction. `None`: it needs a transaction.
    pub(super) async fn run_point_query(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
    ) -> SqlResult<Option<Execution>> {
        let Some((planned, env)) = self.point_plan(prepared, params) else {
            return Ok(None);
        };
        note_plan(prepared, &planned);
        let is_valid = |version: Option<&Bytes>| {
            is_current(&env.catalog, version)
                || is_sufficient(&env.catalog, version)
                    && planned.ignores_temporary_objects(&env.catalog, &env.context)
        };
        if let Some(query) = planned.as_range_query() {
            // The job `statistics` must follow its table.
            self.engine.jobs.wake_for_transaction();
            let mut held = self.engine.memory_in(&self.context.memory).hold();
            let rows =
                Box::pin(query.run(&*self.engine.store, &env, &mut held, &is_valid, is_layered)).await?;
            return Ok(rows.map(|rows| self.ready_rows(rows, Some(held))));
        }
        let query = planned.as_point_query();
        let Some((query, mut needed)) = query.zip(point::first_keys(&planned.plan, &env)) else {
            return Ok(None);
        };
        let (first, mut snapshot) = (needed.len(), Snapshot::default());
        // The last read is for large values.
        for _ in 0..=query.reads() {
            if query.reads() > 1 && needed.len() > point::MAX_KEYS {
                break;
            }
            if !snapshot.extend(&needed, &*self.engine.store, &is_valid).await? {
                break;
            }
            match query.evaluate(&needed, first, &snapshot.values, &env) {
                Some(Evaluated::Rows(rows)) => return Ok(Some(self.ready_rows(rows, None))),
                Some(Evaluated::Needs(further)) => needed.extend(further),
                None => break,
            }
        }
        Ok(None)
    }
}
