//! The queries of views, as the system catalogs show them.

use std::sync::Arc;

use meridian_sql_binder::{Binder, Checks};
use meridian_sql_ir::catalog::{Catalog, View, definition_text};
use meridian_sql_ir::expr::Env;
use meridian_sql_types::{Context, Oid};

use super::search_path;

/// A binder for definitions that will not run, and so need no privileges.
pub(crate) fn inspector<'a>(
    catalog: &'a Catalog,
    context: &'a Arc<Context>,
    search_path: &'a [Oid],
) -> Binder<'a> {
    crate::binder(catalog, context, search_path, "", Vec::new()).checking(Checks::None)
}

/// The query of a view. Objects that the session would not find by their names are qualified.
pub(crate) fn definition(env: &Env, view: &View, is_pretty: bool) -> String {
    let path = search_path(env);
    let columns: Vec<String> = view.columns.iter().map(|column| column.name.clone()).collect();
    match inspector(&env.catalog, &env.context, &path).view_definition(view) {
        Ok((definition, _)) => definition.shown(&path, is_pretty, &columns),
        // An earlier release may have dropped what it needs. It must still be listed.
        Err(_) => definition_text(&view.query).to_owned(),
    }
}

/// The relations, types and primary keys that a view needs, with the id of a column or 0.
pub(crate) fn dependencies(catalog: &Catalog, context: &Arc<Context>, view: &View) -> Vec<(Oid, u32)> {
    match inspector(catalog, context, &[]).view_definition(view) {
        Ok((definition, _)) => definition.dependencies(),
        Err(_) => view
            .uses
            .iter()
            .filter(|used| **used != view.oid)
            .map(|used| (*used, 0))
            .collect(),
    }
}
