//! The stored expressions of domains, as the system catalogs show them.

use meridian_sql_ir::catalog::UserType;
use meridian_sql_ir::expr::Env;
use meridian_sql_types::Oid;

use crate::expressions;

const OF_DOMAIN: &str = " -- domain ";

pub(super) fn shown_check(env: &Env, domain: &UserType, text: &str, is_pretty: bool) -> String {
    expressions::shown(
        env,
        env.catalog.value_table(domain).as_ref(),
        text,
        None,
        is_pretty,
    )
}

pub(super) fn shown_default(env: &Env, found: &UserType, is_pretty: bool) -> Option<String> {
    let domain = found.as_domain()?;
    let ty = env.catalog.base_type(domain.over);
    Some(expressions::shown(
        env,
        None,
        domain.default.as_ref()?,
        Some(ty),
        is_pretty,
    ))
}

/// What stands for PostgreSQL's node tree. `pg_get_expr` gets no relation for it.
pub(super) fn node_tree(domain: &UserType, text: &str) -> String {
    format!("{text}{OF_DOMAIN}{}", domain.oid)
}

/// The expression of a [`node_tree`].
pub(super) fn shown_tree(env: &Env, tree: &str, is_pretty: bool) -> Option<String> {
    let (text, oid) = tree.rsplit_once(OF_DOMAIN)?;
    let found = env.catalog.object(Oid(oid.parse().ok()?))?.as_type()?;
    match found.as_domain()?.default.as_deref() == Some(text) {
        true => shown_default(env, found, is_pretty),
        false => Some(shown_check(env, found, text, is_pretty)),
    }
}
