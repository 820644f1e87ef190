//! `meridian.check_routine`: binds the statements of a body without running them.

use std::sync::Arc;

use meridian_sql_binder::{Binder, is_polymorphic};
use meridian_sql_functions::Rows;
use meridian_sql_ir::catalog::Routine;
use meridian_sql_ir::catalog::routine::Language;
use meridian_sql_ir::expr::{Env, Fields};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_parser::ast::Statement;
use meridian_sql_plpgsql::Statement as _;
use meridian_sql_plpgsql::{self as plpgsql, Defect, unchecked};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::spi::apply_settings;
use super::{Embedded, sql};
use crate::engine::client::search_path_of;
use crate::engine::plans::Plannable;

const COLUMNS: &[(&str, Oid)] = &[
    ("line", Oid::INT4),
    ("sqlstate", Oid::TEXT),
    ("message", Oid::TEXT),
];

pub(crate) static FUNCTIONS: &[Descriptor] =
    &[
        Descriptor::catalog_set("check_routine", &[Oid::REGPROCEDURE], COLUMNS, check_routine)
            .in_schema("meridian"),
    ];

/// Binds a statement, and returns its columns.
fn describe(statement: &Statement, binder: &mut Binder<'_>) -> SqlResult<Fields> {
    let Some(body) = Plannable::of(statement) else {
        return check_utility(statement).map(|()| Fields::default());
    };
    let columns = body.bind(binder)?.columns;
    Ok(columns
        .into_iter()
        .map(|column| (column.name, column.ty))
        .collect())
}

fn check_utility(statement: &Statement) -> SqlResult<()> {
    match statement {
        Statement::Unsupported(found) => found.outcome().map(drop),
        Statement::Copy(_) | Statement::Prepare(_) => {
            Err(SqlError::unsupported("COPY or PREPARE in a routine"))
        }
        Statement::Notify { .. } => Ok(()),
        _ => Err(unchecked("a utility statement")),
    }
}

fn check_routine(env: &Env, args: &[Datum]) -> SqlResult<Rows> {
    let routine = match args {
        [Datum::Oid(oid)] => env.catalog.routine(*oid),
        _ => None,
    };
    let routine = routine.filter(|routine| routine.aggregate.is_none() && routine.notation.is_none());
    let found = routine.map(|routine| defects(routine, env).unwrap_or_else(|error| vec![(None, error)]));
    Ok(Box::new(found.into_iter().flatten().map(|(line, error)| {
        let line = line.map_or(Datum::Null, |line| Datum::Int4(line.cast_signed()));
        Ok(vec![
            line,
            Datum::text(error.code),
            Datum::text(error.message.as_str()),
        ])
    })))
}

fn defects(routine: &Arc<Routine>, env: &Env) -> SqlResult<Vec<Defect>> {
    let mut context = (*env.context).clone();
    apply_settings(&mut context, routine)?;
    let search_path = search_path_of(&context, &env.catalog);
    let context = Arc::new(context);
    let binder = meridian_sql_pg_catalog::binder(&env.catalog, &context, &search_path, "", Vec::new());
    match routine.language {
        Language::Sql => sql::check(routine, &env.catalog, &env.context)?,
        Language::PlPgSql => plpgsql::check(routine, &binder).map(drop)?,
    }
    if routine.types().any(is_polymorphic) {
        return Err(unchecked("a polymorphic routine"));
    }
    if routine.language == Language::PlPgSql {
        return plpgsql::inspect(routine, &binder, describe);
    }
    let statements = sql::statements(routine, &env.context)?;
    let utilities = statements
        .iter()
        .filter_map(Embedded::tree)
        .filter(|tree| Plannable::of(tree).is_none());
    Ok(utilities
        .filter_map(|tree| Some((None, check_utility(tree).err()?)))
        .collect())
}
