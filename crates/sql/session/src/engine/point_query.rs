//! Point queries: reads of single rows, without a transaction.
//!
//! A query must use the catalog of its snapshot. Nearly always that is the one that this process
//! knows. So a query that is alone and has a plan for it reads its rows together with the version
//! of the catalog, in one step. If the version is another one, or its table has a layer, the query
//! runs in a transaction.
//!
//! In the same way, a transaction prefetches the rows of its first statement together with the
//! version.

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_executor::point::{self, lookups, lookups::Evaluated};
use meridian_sql_ir::catalog::{Catalog, is_current, keys};
use meridian_sql_ir::expr::Env;
use meridian_sql_parser::ast;
use meridian_sql_pg_catalog::named_relations;
use meridian_sql_transaction::covers_any;
use meridian_sql_types::{Datum, SqlResult};

use super::client::EngineSession;
use crate::session::{Execution, Prepared};

impl EngineSession {
    /// What a statement needs first, if the catalog is still the one that this process knows.
    pub(super) fn expected(&self, prepared: &Arc<Prepared>, params: &[Datum]) -> Option<Vec<Bytes>> {
        let catalog = self.engine.known_catalog();
        let plan = self.known_plan(prepared, &catalog)?;
        let env = self.guessed_env(catalog, prepared, params)?;
        point::first_keys(&plan, &env)
    }

    /// The epochs of the sequences that an INSERT into this table will probably read.
    pub(super) fn expected_epochs(&self, table: &ast::QualifiedName) -> Vec<Bytes> {
        let catalog = self.engine.known_catalog();
        let path = self.search_path(&catalog);
        let Ok(table) =
            meridian_sql_pg_catalog::binder(&catalog, &self.context, &path, "", Vec::new()).table(table)
        else {
            return Vec::new();
        };
        let defaults = table
            .columns
            .iter()
            .filter_map(|column| column.default.as_deref());
        defaults
            .flat_map(named_relations)
            .map(keys::sequence_epoch)
            .collect()
    }

    /// `None` stands for all errors, because with an old catalog they may be wrong.
    fn guessed_env(&self, catalog: Arc<Catalog>, prepared: &Prepared, params: &[Datum]) -> Option<Env> {
        let values = params.iter().cloned().zip(&prepared.parameters);
        let values = values.map(|(value, ty)| catalog.parameter(value, *ty, &self.context).ok());
        Some(Env {
            params: values.collect::<Option<_>>()?,
            context: self.context.clone(),
            catalog,
            outer: Vec::new(),
        })
    }

    /// Like [`Self::run_point_query`] for rows that depend on each other.
    async fn run_lookups(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
        catalog: Arc<Catalog>,
    ) -> SqlResult<Option<Execution>> {
        let planned = self.cached_plan(prepared, &catalog);
        let planned = planned.and_then(|planned| Some((lookups::reads(&planned.plan)?, planned)));
        let Some((reads, planned)) = planned else {
            return Ok(None);
        };
        let context = Arc::make_mut(&mut self.context);
        context.transaction_time = context.statement_time;
        let env = self.guessed_env(catalog, prepared, params);
        let Some(env) = env.filter(|env| planned.parameters.hold(env)) else {
            return Ok(None);
        };
        let mut read = match lookups::evaluate(&planned.plan, &[], &[], &env) {
            Some(Evaluated::Needs(wanted)) => wanted,
            // Even without a key, the version of the catalog must be read.
            Some(Evaluated::Rows(_)) => Vec::new(),
            None => return Ok(None),
        };
        for _ in 0..reads {
            let wanted = read
                .iter()
                .cloned()
                .chain([keys::layers(), keys::catalog_version()]);
            let Some(mut found) = self.engine.store.read(wanted.collect()).await? else {
                break;
            };
            if !is_current(&env.catalog, found.pop().flatten().as_ref())
                || covers_any(found.pop().flatten().as_ref(), || read.clone())
            {
                break;
            }
            match lookups::evaluate(&planned.plan, &read, &found, &env) {
                Some(Evaluated::Rows(rows)) => return Ok(Some(self.ready_rows(rows))),
                Some(Evaluated::Needs(wanted)) => read = wanted,
                None => break,
            }
        }
        Ok(None)
    }

    /// Runs a query that is the only statement of its transaction. `None`: it needs a transaction.
    pub(super) async fn run_point_query(
        &mut self,
        prepared: &Arc<Prepared>,

        params: &[Datum],
    ) -> SqlResult<Option<Execution>> {
        let catalog = self.engine.known_catalog();
        if catalog.version == 0 {
            return Ok(None);
        }
        let plan = self.known_plan(prepared, &catalog);
        let Some(plan) = plan.filter(|plan| point::is_possible(plan)) else {
            return self.run_lookups(prepared, params, catalog).await;
        };
        let context = Arc::make_mut(&mut self.context);
        context.transaction_time = context.statement_time;
        let Some(env) = self.guessed_env(catalog, prepared, params) else {
            return Ok(None);
        };
        let Ok(Some(mut wanted)) = point::keys(&plan, &env) else {
            return Ok(None);
        };
        wanted.extend([keys::layers(), keys::catalog_version()]);
        let Some(mut found) = self.engine.store.read(wanted).await? else {
            return Ok(None);
        };
        if !is_current(&env.catalog, found.pop().flatten().as_ref()) || point::needs_large(&plan, &found) {
            return Ok(None);
        }
        let wanted = || point::keys(&plan, &env).ok().flatten().unwrap_or_default();
        if covers_any(found.pop().flatten().as_ref(), wanted) {
            return Ok(None);
        }
        let rows = point::rows(&plan, found, &env)?;
        Ok(Some(self.ready_rows(rows)))
    }
}
