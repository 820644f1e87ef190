//! Privileges that matter while a statement runs: for sequences, and for the values in errors.

use super::Run;
use super::duplicates::shown;
use meridian_sql_ir::catalog::{Database, Object, Table};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::privileges::{Privilege, context_may, denied, may};
use meridian_sql_types::{Datum, SqlResult};

/// `nextval` as the default of the column that owns the sequence. No statement can name it.
pub(crate) const NEXT_IDENTITY: &str = "next identity";

/// Refuses users without a privilege for the sequence. An identity column needs none for its own.
pub(super) fn check_privilege(function: &str, sequence: Option<&Object>, env: &Env) -> SqlResult<()> {
    let context = &env.context;
    let Some(object) = sequence.filter(|_| !context.roles.is_open()) else {
        return Ok(());
    };
    let any_of = match function {
        NEXT_IDENTITY if fills_identity(object, env) => return Ok(()),
        NEXT_IDENTITY | "lastval" if is_covered_by_insert(object, env) => return Ok(()),
        "nextval" | NEXT_IDENTITY => [Privilege::Usage, Privilege::Update],
        "setval" => [Privilege::Update; 2],
        _ => [Privilege::Usage, Privilege::Select],
    };
    match any_of
        .iter()
        .any(|privilege| may(&context.roles, &context.user, object, *privilege))
    {
        true => Ok(()),
        false => Err(denied(context, object, any_of[0])),
    }
}

/// Whether `pg_sequences` shows the user the last value.
pub(super) fn may_read_sequence(sequence: Option<&Object>, env: &Env) -> bool {
    let context = &env.context;
    let has =
        |privilege| sequence.is_some_and(|object| may(&context.roles, &context.user, object, privilege));
    context.roles.is_open() || has(Privilege::Usage) || has(Privilege::Select)
}

/// Whether the sequence is that of an identity column which the user may write.
fn fills_identity(sequence: &Object, env: &Env) -> bool {
    let Object::Sequence(sequence) = sequence else {
        return false;
    };
    sequence.owned_by.is_some_and(|(table, id)| {
        let column = env.catalog.table(table).and_then(|table| table.column(id));
        let may = |privilege| context_may(&env.context, &env.catalog, table, privilege);
        column.is_some_and(|column| column.identity.is_some())
            && (may(Privilege::Insert) || may(Privilege::Update))
    })
}

/// Whether the sequence needs no USAGE, and the user may insert into its table.
fn is_covered_by_insert(sequence: &Object, env: &Env) -> bool {
    let may_insert = |(table, _)| context_may(&env.context, &env.catalog, table, Privilege::Insert);
    matches!(sequence, Object::Sequence(it) if !it.needs_usage && it.owned_by.is_some_and(may_insert))
}

/// Whether errors may show the user values of this table.
pub(crate) fn may_read(table: &Table, env: &Env) -> bool {
    context_may(&env.context, &env.catalog, table.oid, Privilege::Select)
}

/// The detail of an error about a row. `assigned`: the places of the values that the user has
/// given, which are all that is shown to one who may not read the table.
pub(super) fn failing_row(table: &Table, row: &Row, assigned: &[usize], env: &Env) -> Option<String> {
    let may_read = may_read(table, env);
    let columns = table.columns.iter().zip(row).enumerate();
    let columns =
        columns.filter(|(place, (column, _))| !column.is_hidden && (may_read || assigned.contains(place)));
    let (names, values): (Vec<&str>, Vec<String>) = columns
        .map(|(_, (column, value))| (column.name.as_str(), shown(value, column.ty, env)))
        .unzip();
    let (names, values) = (names.join(", "), values.join(", "));
    match may_read {
        true => Some(format!("Failing row contains ({values}).")),
        false => (!names.is_empty()).then(|| format!("Failing row contains ({names}) = ({values}).")),
    }
}

impl Run {
    pub(super) async fn has_database_privilege(&self, args: &[Datum], env: &Env) -> SqlResult<Datum> {
        let databases = Database::listed(&*self.txn, env.catalog.database.number).await?;
        crate::system::has_database_privilege(env, &databases, args)
    }
}
