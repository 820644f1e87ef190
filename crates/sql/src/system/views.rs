//! Views as SQL.

use std::collections::HashSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use sqlparser::ast::{Expr, Query, SelectItem, SetExpr, Visit, Visitor};

use super::queries::Printer;
use super::search_path;
use meridian_sql_binder::{Binder, Checks, Mentions, Names, ident, output_name, written};
use meridian_sql_ir::catalog::{Catalog, View};
use meridian_sql_ir::expr::Env;
use crate::syntax::{self, quoted};
use meridian_sql_types::{Context, Oid, SqlResult};

/// The query of a view as PostgreSQL shows it. Objects that the session would not find by their
/// names alone have their schemas: `pg_dump` looks up nothing without one.
pub(super) fn definition(env: &Env, view: &View, is_short: bool) -> String {
    printed(env, view, is_short).unwrap_or_else(|_| view.query.clone())
}

fn printed(env: &Env, view: &View, is_short: bool) -> SqlResult<String> {
    let mut query = syntax::query(&view.query)?;
    let mentions = bound(&env.catalog, &env.context, view, &query)?;
    let names: Vec<&str> = view.columns.iter().map(|column| column.name.as_str()).collect();
    let needs_schema = |oid: Oid| !is_found(env, oid);
    let printer = Printer {
        env,
        mentions: &mentions,
        needs_schema: &needs_schema,
        is_short,
        depth: 0,
    };
    if let Some(text) = printer.query(&query, &names, true) {
        return Ok(text);
    }
    let all = Names::new(&env.catalog, mentions, &needs_schema);
    all.for_readers().apply(&mut query);
    Ok(named_with(query, &view.name, &names, syntax::portable))
}

/// The query of a view of the catalogue `before`, with the names of the catalogue `now`.
pub(crate) fn renamed(
    before: &Catalog,
    now: &Catalog,
    context: &Arc<Context>,
    view: &View,
) -> SqlResult<String> {
    let mut query = syntax::query(&view.query)?;
    let mentions = bound(before, context, view, &query)?;
    Names::new(now, mentions, &|_| true).apply(&mut query);
    let columns: Vec<&str> = view.columns.iter().map(|column| column.name.as_str()).collect();
    Ok(named(query, &view.name, &columns))
}

/// Whether the query of a view still returns its columns with this catalogue.
pub(crate) fn works(catalog: &Catalog, context: &Arc<Context>, view: &View) -> bool {
    let types = || {
        let query = syntax::query(&view.query)?;
        Ok(inspector(catalog, context, view)
            .query(&query)?
            .columns
            .iter()
            .map(|column| column.ty.oid)
            .collect::<Vec<_>>())
    };
    let types: SqlResult<Vec<Oid>> = types();
    types.is_ok_and(|types| types.iter().eq(view.columns.iter().map(|column| &column.ty.oid)))
}

/// A binder for a query that will not run, and so needs no privileges.
fn inspector<'a>(catalog: &'a Catalog, context: &'a Arc<Context>, view: &'a View) -> Binder<'a> {
    Binder::new(catalog, context, &view.search_path, &view.query, Vec::new()).checking(Checks::None)
}

/// What the names in the query of a view mean.
fn bound(catalog: &Catalog, context: &Arc<Context>, view: &View, query: &Query) -> SqlResult<Mentions> {
    let mut binder = inspector(catalog, context, view);
    binder.remember();
    binder.query(query)?;
    Ok(binder.remembered())
}

/// The text of a query whose results have these names.
pub(crate) fn named(query: Query, view: &str, names: &[&str]) -> String {
    named_with(query, view, names, syntax::text_of)
}

fn named_with(mut query: Query, view: &str, names: &[&str], print: fn(&Query) -> String) -> String {
    let mut words = HashSet::new();
    let _ = query.visit(&mut BareWords(&mut words));
    if name_results(&mut query.body, names, &words) {
        return print(&query);
    }
    let columns: Vec<String> = names.iter().map(|name| quoted(name)).collect();
    let columns = columns.join(", ");
    format!("SELECT * FROM ({}) AS {}({columns})", print(&query), quoted(view))
}

/// The names that may mean results of a query, for example in its ORDER BY.
struct BareWords<'a>(&'a mut HashSet<String>);

impl Visitor for BareWords<'_> {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        if let Expr::Identifier(name) = expr {
            self.0.insert(ident(name));
        }
        ControlFlow::Continue(())
    }
}

/// Gives the results these names. Returns whether that was possible.
fn name_results(body: &mut SetExpr, names: &[&str], words: &HashSet<String>) -> bool {
    let items = match body {
        SetExpr::Select(select) => &mut select.projection,
        SetExpr::Query(query) => return name_results(&mut query.body, names, words),
        SetExpr::SetOperation { left, .. } => return name_results(left, names, words),
        SetExpr::Values(_) => {
            let mut numbers = 1..;
            return names.iter().all(|name| {
                numbers
                    .next()
                    .is_some_and(|number: usize| *name == format!("column{number}"))
            });
        }
        _ => return false,
    };
    if items.len() != names.len() {
        return false;
    }
    for (item, name) in items.iter_mut().zip(names) {
        let (expr, old) = match item {
            SelectItem::UnnamedExpr(expr) => {
                let old = output_name(expr).unwrap_or_else(|| "?column?".to_owned());
                (expr, old)
            }
            SelectItem::ExprWithAlias { expr, alias } => {
                let old = ident(alias);
                (expr, old)
            }
            _ => return false,
        };
        if old == *name {
            continue;
        }
        if words.contains(&old) {
            return false;
        }
        *item = SelectItem::ExprWithAlias {
            expr: expr.clone(),
            alias: written(name),
        };
    }
    true
}

/// Whether the session finds an object by its name alone.
fn is_found(env: &Env, oid: Oid) -> bool {
    let Some(object) = env.catalog.object(oid) else {
        return true;
    };
    let (catalog, name) = (&env.catalog, object.name());
    let first = search_path(env).into_iter().find_map(|schema| {
        let relation = catalog.relation_in(schema, name);
        relation.or_else(|| catalog.type_in(schema, name))
    });
    first == Some(oid)
}
