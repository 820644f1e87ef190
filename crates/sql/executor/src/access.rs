//! What a user may see while a statement runs: values in errors, and records of the system.

mod system;
mod wanted;

use std::sync::Arc;

use meridian_sql_ir::catalog::{Object, Table};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::privileges::columns::may_on_all;
use meridian_sql_ir::privileges::{Privilege, context_may};

pub(crate) use self::system::FUNCTIONS;
use super::duplicates::shown;

/// Whether errors may show the user values of this table.
pub fn may_read(table: &Table, env: &Env) -> bool {
    context_may(&env.context, &env.catalog, table.oid, Privilege::Select) && !has_policies(table, env)
}

/// The same for the columns with these ids.
pub fn may_read_columns(table: &Table, ids: &[u32], env: &Env) -> bool {
    let (roles, user) = (&env.context.roles, &env.context.user);
    let is_granted = |object: &Arc<Object>| may_on_all(roles, user, object, ids, Privilege::Select);
    may_read(table, env) || !has_policies(table, env) && env.catalog.object(table.oid).is_some_and(is_granted)
}

/// Whether the user may see only some rows of a table.
fn has_policies(table: &Table, env: &Env) -> bool {
    table.has_policies_for(&env.context.roles, &env.context.user)
}

/// The detail of an error about a row. `assigned`: the positions of the values that the user has
/// given, which are shown also if the user may not read their columns.
pub(super) fn failing_row(table: &Table, row: &Row, assigned: &[usize], env: &Env) -> Option<String> {
    if has_policies(table, env) {
        return None;
    }
    let may_read = may_read(table, env);
    let columns = table.columns.iter().zip(row).enumerate();
    let columns = columns.filter(|(position, (column, _))| {
        !column.is_hidden
            && (may_read || assigned.contains(position) || may_read_columns(table, &[column.id], env))
    });
    let (names, values): (Vec<&str>, Vec<String>) = columns
        .map(|(_, (column, value))| (column.name.as_str(), shown(value, column.ty, env)))
        .unzip();
    let (names, values) = (names.join(", "), values.join(", "));
    match may_read {
        true => Some(format!("Failing row contains ({values}).")),
        false => (!names.is_empty()).then(|| format!("Failing row contains ({names}) = ({values}).")),
    }
}
