//! Binds on trial, to find out whether a catalog that [lags](crate::engine::lagging) suffices.

use std::sync::Arc;

use meridian_sql_binder::{Binder, Clause};
use meridian_sql_ir::catalog::{Basis, Catalog};
use meridian_sql_ir::expr::Env;
use meridian_sql_parser::ast::{CopySource, CopyStatement, Statement as Tree};
use meridian_sql_types::roles::SharedDirectory;
use meridian_sql_types::session::Prepared;
use meridian_sql_types::{Context, SqlResult};

use super::catalog_reads::{CatalogReads, may_read_catalog};
use super::{Bound, Destination, Plannable};
use crate::engine::client::search_path_of;
use crate::engine::copy::{positions, table_query};
use crate::engine::describe::describe_in;
use crate::engine::frame::bind_argument;
use crate::syntax;

/// The audit log must not hear of a refusal by a catalog that may be outdated.
pub(in crate::engine) fn unaudited(context: &Context, catalog: &Arc<Catalog>) -> Env {
    let context = Context {
        directory: SharedDirectory::default(),
        ..context.clone()
    };
    Env::new(Arc::new(context), catalog.clone())
}

/// Whether a test succeeds, and finds no temporary object on its way.
pub(super) fn passes(
    context: &Context,
    catalog: &Arc<Catalog>,
    test: impl FnOnce(&Env) -> SqlResult<bool>,
) -> bool {
    let (env, objects) = (unaudited(context, catalog), &context.objects);
    let notices = objects.take_notices();
    let (result, basis) = Basis::of_call(catalog, || test(&env));
    // The binding that follows repeats its notices and its error.
    objects.take_notices();
    notices.into_iter().for_each(|notice| objects.notify(notice));
    matches!(result, Ok(true)) && !basis.may_have_temporary_objects(catalog)
}

/// Whether no temporary object can affect a statement.
pub(in crate::engine) fn statement(prepared: &Prepared, context: &Context, catalog: &Arc<Catalog>) -> bool {
    let Some(tree) = syntax::tree(&prepared.statement).filter(|_| context.temporary_schema.is_none()) else {
        return false;
    };
    passes(context, catalog, |env| {
        let (statement, path) = (&prepared.statement, search_path_of(context, catalog));
        let types = describe_in(statement, &prepared.parameters, env, &path)?.parameters;
        let mut binder =
            meridian_sql_pg_catalog::binder(catalog, &env.context, &path, &statement.text, types);
        ignores_catalog(tree, &mut binder, env)
    })
}

/// Binds a statement. Returns whether it needs no more of the catalog than that has read.
fn ignores_catalog(tree: &Tree, binder: &mut Binder<'_>, env: &Env) -> SqlResult<bool> {
    match tree {
        Tree::Close(_)
        | Tree::Deallocate(_)
        | Tree::Listen(_)
        | Tree::Notify { .. }
        | Tree::Reset(_)
        | Tree::Set { .. }
        | Tree::Show(_)
        | Tree::Unlisten(_) => Ok(true),
        Tree::SetConstraints { names, .. } => Ok(names.is_empty()),
        Tree::Lock(lock) => binder.table_locks(lock).map(|_| true),
        Tree::Copy(copy) => copy_ignores_catalog(copy, binder, env),
        // The statements inside these two have trials of their own.
        Tree::Prepare(prepare) => {
            for ty in &prepare.types {
                binder.data_type(ty)?;
            }
            Ok(true)
        }
        Tree::Execute(execute) => {
            let named = env.context.objects.statement(&execute.name.value)?;
            for (argument, ty) in execute.arguments.iter().zip(&named.parameters) {
                let bound = bind_argument(binder, argument, *ty, Clause::Standalone("EXECUTE parameters"))?;
                if may_read_catalog(&bound, &env.catalog) {
                    return Ok(false);
                }
            }
            Ok(true)
        }
        _ => Plannable::of(tree).map_or(Ok(false), |body| plan_ignores_catalog(body, binder, env)),
    }
}

fn plan_ignores_catalog(body: Plannable<'_>, binder: &mut Binder<'_>, env: &Env) -> SqlResult<bool> {
    let bound = Bound::new(binder, &env.catalog, body, Destination::Client)?;
    Ok(!bound.properties.catalog_reads.are_possible(env))
}

fn copy_ignores_catalog(copy: &CopyStatement, binder: &mut Binder<'_>, env: &Env) -> SqlResult<bool> {
    match &copy.source {
        CopySource::Query(dml) => plan_ignores_catalog(Plannable::Dml(dml), binder, env),
        CopySource::Table { name, columns } if copy.is_from => {
            let table = binder.copied_table(name)?;
            let insert =
                binder.copy_into(&table, &positions(binder, &table, columns)?, copy.filter.as_ref())?;
            let reads_names = table
                .columns
                .iter()
                .any(|column| env.catalog.holds_names(column.ty.oid));
            Ok(!reads_names && !CatalogReads::of(&insert.plan, &env.catalog).are_possible(env))
        }
        CopySource::Table { name, columns } => {
            let (query, _) = table_query(binder, name, columns)?;
            plan_ignores_catalog(Plannable::Query(&query), binder, env)
        }
    }
}
