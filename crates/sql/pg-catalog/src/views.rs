//! The queries of views, as the system catalogs show them.

use std::sync::Arc;

use meridian_sql_binder::{Binder, Checks};
use meridian_sql_ir::catalog::{Catalog, View, definition_text};
use meridian_sql_ir::expr::Env;
use meridian_sql_types::{Context, Oid};

use super::dependencies::Used;
use super::search_path;

/// A binder for definitions that will not run, and so need no privileges.
pub fn inspector<'a>(catalog: &'a Catalog, context: &'a Arc<Context>, search_path: &'a [Oid]) -> Binder<'a> {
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

/// `pg_rewrite.ev_action`: the target list of a view in the syntax of `pg_node_tree`, without its
/// expressions. Generators of APIs read there from which column of a table each column comes.
pub(super) fn query_tree(env: &Env, view: &View) -> String {
    let bound = inspector(&env.catalog, &env.context, &[]).view_definition(view);
    let results = bound.map(|(_, query)| query.columns).unwrap_or_default();
    let entries = view.columns.iter().enumerate().map(|(position, column)| {
        let (table, origin) = results.get(position).map_or((Oid(0), 0), |result| result.source);
        format!(
            "{{TARGETENTRY :expr <> :resno {} :resname {} :ressortgroupref 0 \
             :resorigtbl {table} :resorigcol {origin} :resjunk false}}",
            position + 1,
            node_token(&column.name)
        )
    });
    let list = if view.columns.is_empty() {
        "<>".to_owned()
    } else {
        format!("({})", entries.collect::<Vec<_>>().join(" "))
    };
    format!(
        "({{QUERY :commandType 1 :querySource 0 :targetList {list} :override 0 :onConflict <> :returningList <>}})"
    )
}

/// A name in a `pg_node_tree`, with backslashes before what would be read as something else.
fn node_token(name: &str) -> String {
    let unsigned = name.strip_prefix(['+', '-']).unwrap_or(name);
    let mut token = String::new();
    if name.starts_with(['<', '"']) || unsigned.starts_with(|first: char| first.is_ascii_digit()) {
        token.push('\\');
    }
    for character in name.chars() {
        token.extend(" \n\t(){}\\".contains(character).then_some('\\'));
        token.push(character);
    }
    token
}

/// The relations, types and primary keys that a view needs.
pub fn dependencies(catalog: &Catalog, context: &Arc<Context>, view: &View) -> Used {
    let (bound, mut used) = (
        inspector(catalog, context, &[]).view_definition(view),
        Used::default(),
    );
    if bound.is_err() {
        let others = view.uses.iter().filter(|oid| **oid != view.oid);
        used.parts.extend(others.map(|oid| (*oid, 0)));
    }
    used.add(bound.ok().map(|(definition, _)| definition));
    used
}
