//! The stored expressions of tables, as the system catalogs show them.

use std::sync::Arc;

use meridian_sql_binder::deparse;
use meridian_sql_ir::catalog::{Catalog, Table, definition_text};
use meridian_sql_ir::expr::{Env, Expr};
use meridian_sql_types::{Context, Type};

use super::dependencies::Used;
use super::views::inspector;
use super::{builtins, search_path};

/// A stored expression over the columns of a table, or over none. `ty`: that of its column.
pub(crate) fn shown(
    env: &Env,
    table: Option<&Table>,
    text: &str,
    ty: Option<Type>,
    is_pretty: bool,
) -> String {
    let path = search_path(env);
    match inspector(&env.catalog, &env.context, &path).expression_definition(text, table, ty) {
        Ok((definition, _)) => definition.shown(&path, is_pretty, &[]),
        // An earlier release may have dropped what it needs. It must still be listed.
        Err(_) => definition_text(text).to_owned(),
    }
}

/// What a stored expression needs. One that no longer binds keeps nothing from being dropped.
pub fn dependencies(
    catalog: &Catalog,
    context: &Arc<Context>,
    table: Option<&Table>,
    text: &str,
    ty: Option<Type>,
) -> Used {
    let bound = inspector(catalog, context, &[]).expression_definition(text, table, ty);
    let mut used = Used::default();
    used.add(bound.ok().map(|(definition, _)| definition));
    used
}

/// An expression of a plan, over columns with these names.
pub fn bound_text(env: &Env, columns: &[String], expr: &Expr) -> Option<String> {
    deparse::bound_text(builtins(), env, &search_path(env), columns, expr)
}
