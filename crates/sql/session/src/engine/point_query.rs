//! Point queries: reads of single rows, without a transaction.
//!
//! A query must use the catalog of its snapshot. Nearly always that is the one that this process
//! knows. So a query that is alone and has a plan for it reads its rows together with the version
//! of the catalog, in one step. If the version is another one, or its table has a layer, the query
//! runs in a transaction.
//!
//! In the same way, a transaction prefetches the rows of its first statement together with the
//! version, and under READ COMMITTED those of each statement.

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_executor::point::{self, Evaluated, PointQuery};
use meridian_sql_ir::catalog::{Catalog, is_current, keys};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::store::Store;
use meridian_sql_parser::ast;
use meridian_sql_pg_catalog::named_relations;
use meridian_sql_transaction::covers_any;
use meridian_sql_types::{Datum, SqlResult};

use super::client::EngineSession;
use super::frame::parameter_values;
use super::plans::{StatementPlan, note_plan};
use crate::session::{Execution, Prepared};

/// What a point query has read. Invariant: all of it is from one snapshot.
#[derive(Default)]
struct Snapshot {
    at: Option<u64>,
    layers: Option<Bytes>,
    values: Vec<Option<Bytes>>,
}

impl Snapshot {
    /// Gets the values of `needed`, which begins with the keys of the last call. If the store
    /// cannot add the others, it reads all in a new snapshot. `false`: they need a transaction.
    async fn extend(&mut self, needed: &[Bytes], store: &dyn Store, catalog: &Catalog) -> SqlResult<bool> {
        if self.at.is_some()
            && let Some(further) = needed.get(self.values.len()..)
            && let Some(found) = store.read(further.to_vec(), self.at).await?
        {
            self.values.extend(found.values);
        } else {
            let mut wanted: Vec<Bytes> = Vec::with_capacity(needed.len() + 2);
            wanted.extend_from_slice(needed);
            wanted.extend([keys::layers(), keys::catalog_version()]);
            let Some(mut found) = store.read(wanted, None).await? else {
                return Ok(false);
            };
            if !is_current(catalog, found.values.pop().flatten().as_ref()) {
                return Ok(false);
            }
            self.layers = found.values.pop().flatten();
            (self.at, self.values) = (found.at, found.values);
        }
        Ok(!covers_any(self.layers.as_ref(), || needed.to_vec()))
    }
}

impl StatementPlan {
    fn as_point_query(&self, catalog: &Catalog) -> Option<&PointQuery> {
        self.point
            .get_or_init(|| PointQuery::new(&self.plan, catalog))
            .as_ref()
    }
}

impl EngineSession {
    /// What a statement needs first, if the catalog is still the one that this process knows.
    pub(super) fn expected(&self, prepared: &Arc<Prepared>, params: &[Datum]) -> Option<Vec<Bytes>> {
        let catalog = self.engine.known_catalog();
        let planned = self.cached_plan(prepared, &catalog, |plan| !plan.parameters.is_custom())?;
        let env = self.guessed_env(catalog, prepared, params)?;
        point::first_keys(&planned.plan, &env)
    }

    /// READ COMMITTED: lets the snapshot of the next statement prefetch what that needs first.
    pub(super) fn expect_statement(&self, prepared: &Arc<Prepared>, params: &[Datum]) {
        if let Some(open) = self.open.as_ref().filter(|open| open.is_read_committed()) {
            let expected = self.expected(prepared, params).unwrap_or_default();
            open.workspace.expect_after_refresh(expected);
        }
    }

    /// The epochs of the sequences that an INSERT into this table will probably read.
    pub(super) fn expected_epochs(&self, table: &ast::QualifiedName) -> Vec<Bytes> {
        let catalog = self.engine.known_catalog();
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

    /// The cached plan for these values, if it is that of a point query.
    fn point_plan(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
    ) -> Option<(Arc<StatementPlan>, Env)> {
        let catalog = Some(self.engine.known_catalog()).filter(|known| known.version > 0)?;
        let is_point = |planned: &StatementPlan| planned.as_point_query(&catalog).is_some();
        let mut planned = self.cached_plan(prepared, &catalog, is_point)?;
        let context = Arc::make_mut(&mut self.context);
        context.transaction_time = context.statement_time;
        let env = self.guessed_env(catalog, prepared, params)?;
        if !planned.parameters.hold(&env) {
            let serves = |other: &StatementPlan| {
                other.as_point_query(&env.catalog).is_some() && other.parameters.hold(&env)
            };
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
        let query = planned.as_point_query(&env.catalog);
        let Some((query, mut needed)) = query.zip(point::first_keys(&planned.plan, &env)) else {
            return Ok(None);
        };
        let (first, mut snapshot) = (needed.len(), Snapshot::default());
        for _ in 0..query.reads() {
            if query.reads() > 1 && needed.len() > point::MAX_KEYS {
                break;
            }
            if !snapshot
                .extend(&needed, &*self.engine.store, &env.catalog)
                .await?
            {
                break;
            }
            match query.evaluate(&needed, first, &snapshot.values, &env) {
                Some(Evaluated::Rows(rows)) => return Ok(Some(self.ready_rows(rows))),
                Some(Evaluated::Needs(further)) => needed.extend(further),
                None => break,
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use futures::FutureExt;
    use futures::future::{BoxFuture, pending, ready};
    use meridian_sql_ir::store::{Begin, Found, Transaction};

    use super::*;

    /// Each row has the number of its snapshot as its value. Row `far` needs a new snapshot.
    struct Numbering(AtomicU64);

    impl Store for Numbering {
        fn begin(&self, _: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
            pending().boxed()
        }

        fn read(&self, wanted: Vec<Bytes>, at: Option<u64>) -> BoxFuture<'_, SqlResult<Option<Found>>> {
            let is_possible = at.is_none() || !wanted.contains(&Bytes::from("far"));
            let number = at.unwrap_or_else(|| self.0.fetch_add(1, Relaxed));
            let value = |key: Bytes| {
                if key == keys::catalog_version() {
                    // Version 0, in format 1.
                    return Some(Bytes::from_static(&[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]));
                }
                (key != keys::layers()).then(|| Bytes::from(number.to_string()))
            };
            let (values, at) = (wanted.into_iter().map(value).collect(), Some(number));
            ready(Ok(is_possible.then_some(Found { values, at }))).boxed()
        }
    }

    #[test]
    fn further_keys_come_from_the_same_snapshot_or_all_from_a_new_one() {
        let (store, catalog) = (Numbering(AtomicU64::new(1)), Catalog::default());
        let (mut snapshot, mut needed) = (Snapshot::default(), Vec::new());
        for (key, number) in [("a", "1"), ("b", "1"), ("far", "2"), ("c", "2")] {
            needed.push(Bytes::from(key));
            let extended = snapshot.extend(&needed, &store, &catalog).now_or_never();
            assert_eq!(extended, Some(Ok(true)));
            assert_eq!(snapshot.values, vec![Some(Bytes::from(number)); needed.len()]);
        }
    }
}
