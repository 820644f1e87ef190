//! What a user may see while a statement runs: values in errors, and records of the system.

mod system;
mod wanted;

use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::privileges::{Privilege, context_may};

pub(crate) use self::system::FUNCTIONS;
use super::duplicates::shown;

/// Whether errors may show the user values of this table.
pub fn may_read(table: &Table, env: &Env) -> bool {
    context_may(&env.context, &env.catalog, table.oid, Privilege::Select)
}

/// The detail of an error about a row. `assigned`: the positions of the values that the user has
/// given, which are all that is shown to one who may not read the table.
pub(super) fn failing_row(table: &Table, row: &Row, assigned: &[usize], env: &Env) -> Option<String> {
    let may_read = may_read(table, env);
    let columns = table.columns.iter().zip(row).enumerate();
    let columns = columns
        .filter(|(position, (column, _))| !column.is_hidden && (may_read || assigned.contains(position)));
    let (names, values): (Vec<&str>, Vec<String>) = columns
        .map(|(_, (column, value))| (column.name.as_str(), shown(value, column.ty, env)))
        .unzip();
    let (names, values) = (names.join(", "), values.join(", "));
    match may_read {
        true => Some(format!("Failing row contains ({values}).")),
        false => (!names.is_empty()).then(|| format!("Failing row contains ({names}) = ({values}).")),
    }
}
