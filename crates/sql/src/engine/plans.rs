//! Makes the plans of statements, and keeps them for their next execution.

use std::sync::Arc;

use sqlparser::ast;

use super::client::EngineSession;
use meridian_sql_binder::Binder;
use meridian_sql_ir::catalog::Catalog;
use meridian_sql_types::error::{ErrorNames, state};
use meridian_sql_ir::plan::Plan;
use meridian_sql_optimizer::optimize;
use meridian_sql_types::roles::Roles;
use crate::session::Prepared;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};

/// A plan that is kept for the next execution.
pub(super) struct Planned {
    pub(super) prepared: std::sync::Weak<Prepared>,
    /// For this catalogue. Its version would not do: two transactions may give the same one to
    /// different catalogues, and only one of them can commit.
    pub(super) catalog: std::sync::Weak<Catalog>,
    pub(super) search_path: Arc<[Oid]>,
    /// Privileges were checked for these.
    pub(super) roles: Arc<Roles>,
    pub(super) plan: Arc<Plan>,
}

/// The most plans that a session keeps.
const MAX_PLANS: usize = 500;

impl EngineSession {
    /// The plan of a statement from an earlier execution.
    pub(super) fn known_plan(&self, prepared: &Arc<Prepared>, catalog: &Arc<Catalog>) -> Option<Arc<Plan>> {
        let planned = self.plans.get(&(Arc::as_ptr(prepared) as usize))?;
        let is_valid = std::ptr::eq(planned.catalog.as_ptr(), Arc::as_ptr(catalog))
            && planned.prepared.strong_count() > 0
            && Arc::ptr_eq(&planned.roles, &self.context.roles)
            && planned.search_path == self.search_path(catalog);
        is_valid.then(|| planned.plan.clone())
    }

    /// The plan of a statement; kept for its next execution.
    pub(super) fn plan(
        &mut self,
        prepared: &Arc<Prepared>,
        tree: &ast::Statement,
        catalog: &Arc<Catalog>,
    ) -> SqlResult<Arc<Plan>> {
        if let Some(plan) = self.known_plan(prepared, catalog) {
            return Ok(plan);
        }
        let search_path = self.search_path(catalog);
        let key = Arc::as_ptr(prepared) as usize;
        let plan = Arc::new(plan(prepared, tree, catalog, &self.context, &search_path)?);
        if self.plans.len() >= MAX_PLANS {
            self.plans
                .retain(|_, planned| planned.prepared.strong_count() > 0);
            if self.plans.len() >= MAX_PLANS {
                self.plans.clear();
            }
        }
        let planned = Planned {
            prepared: Arc::downgrade(prepared),
            catalog: Arc::downgrade(catalog),
            search_path,
            roles: self.context.roles.clone(),
            plan: plan.clone(),
        };
        self.plans.insert(key, planned);
        Ok(plan)
    }
}

pub(super) fn bind(binder: &mut Binder<'_>, tree: &ast::Statement) -> SqlResult<meridian_sql_ir::plan::Query> {
    match tree {
        ast::Statement::Query(query) => binder.query(query),
        other => binder.modify(other),
    }
}

pub(super) fn plan(
    prepared: &Prepared,
    tree: &ast::Statement,
    catalog: &Catalog,
    context: &Arc<Context>,
    search_path: &[Oid],
) -> SqlResult<Plan> {
    let mut binder = Binder::new(
        catalog,
        context,
        search_path,
        &prepared.statement.text,
        prepared.parameters.clone(),
    );
    let mut query = bind(&mut binder, tree)?;
    if let Some(known) = &prepared.columns {
        let now = query.columns.iter().map(|column| (&column.name, column.ty));
        if !now.eq(known.iter().map(|column| (&column.name, column.ty))) {
            // Drivers prepare the statement again if the error has this name.
            let what = "cached plan must not change result type";
            return Err(
                SqlError::new(state::FEATURE_NOT_SUPPORTED, what).names(ErrorNames {
                    routine: Some("RevalidateCachedQuery"),
                    ..ErrorNames::default()
                }),
            );
        }
    }
    // Clients see names instead of the numbers of objects.
    let mut exprs = Vec::new();
    let mut has_names = false;
    for (place, column) in query.columns.iter().enumerate() {
        let expr = meridian_sql_ir::expr::Expr::column(place, column.ty);
        let shown = binder.shown(expr)?;
        has_names |= !matches!(shown.kind, meridian_sql_ir::expr::Kind::Column(_));
        exprs.push(shown);
    }
    if has_names {
        query.plan = Plan::Project(Box::new(query.plan), exprs);
    }
    Ok(optimize(query.plan))
}
