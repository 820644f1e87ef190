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
use meridian_sql_executor::point::{self, Evaluated};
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
        let planned = self.cached_plan(prepared, &catalog)?;
        let env = self.guessed_env(catalog, prepared, params)?;
        point::first_keys(&planned.plan, &env)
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

    /// Runs a query that is the only statement of its transaction. `None`: it needs a transaction.
    pub(super) async fn run_point_query(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
    ) -> SqlResult<Option<Execution>> {
        let catalog = self.engine.known_catalog();
        let planned = self
            .cached_plan(prepared, &catalog)
            .filter(|_| catalog.version > 0);
        let planned = planned.and_then(|planned| Some((point::reads(&planned.plan)?, planned)));
        let Some((reads, planned)) = planned else {
            return Ok(None);
        };
        let context = Arc::make_mut(&mut self.context);
        context.transaction_time = context.statement_time;
        let env = self.guessed_env(catalog, prepared, params);
        let Some(env) = env.filter(|env| planned.parameters.hold(env)) else {
            return Ok(None);
        };
        let mut further = Vec::new();
        for _ in 0..reads {
            let all_keys = || {
                let mut all = point::first_keys(&planned.plan, &env)?;
                all.extend_from_slice(&further);
                (reads == 1 || all.len() <= point::MAX_KEYS).then_some(all)
            };
            let Some(mut wanted) = all_keys() else { break };
            wanted.extend([keys::layers(), keys::catalog_version()]);
            let Some(mut found) = self.engine.store.read(wanted).await? else {
                break;
            };
            if !is_current(&env.catalog, found.pop().flatten().as_ref())
                || covers_any(found.pop().flatten().as_ref(), || all_keys().unwrap_or_default())
            {
                break;
            }
            match point::evaluate(&planned.plan, &further, &found, &env) {
                Some(Evaluated::Rows(rows)) => return Ok(Some(self.ready_rows(rows))),
                Some(Evaluated::Needs(wanted)) => further = wanted,
                None => break,
            }
        }
        Ok(None)
    }
}
