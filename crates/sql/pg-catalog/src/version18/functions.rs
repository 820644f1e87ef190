//! The functions of PostgreSQL 16 to 18 that read the catalog.

use meridian_sql_functions::Rows;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_types::session::Notice;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use crate::arguments::{oid_at, rows_of, text_at, text_or_null};
use crate::{names, search_path};

pub(crate) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog("pg_basetype", &[Oid::REGTYPE], Oid::REGTYPE, |env, args| {
        Ok(Datum::Oid(env.catalog.base_type(oid_at(args, 0).into()).oid))
    })
    .newer(),
    Descriptor::catalog(
        "to_regtypemod",
        &[Oid::TEXT],
        Oid::INT4,
        |env, args| match named_type(env, text_at(args, 0)) {
            Ok(ty) => Ok(Datum::Int4(ty.modifier)),
            Err(error) if error.code == meridian_sql_types::error::state::UNDEFINED_OBJECT => Ok(Datum::Null),
            Err(error) => Err(error),
        },
    )
    .newer(),
    Descriptor::catalog(
        "pg_input_is_valid",
        &[Oid::TEXT, Oid::TEXT],
        Oid::BOOL,
        |env, args| Ok(Datum::Bool(input_error(env, args)?.is_none())),
    )
    .newer(),
    Descriptor::catalog_set(
        "pg_input_error_info",
        &[Oid::TEXT, Oid::TEXT],
        &[
            ("message", Oid::TEXT),
            ("detail", Oid::TEXT),
            ("hint", Oid::TEXT),
            ("sql_error_code", Oid::TEXT),
        ],
        input_error_info,
    )
    .newer(),
    restoring("pg_restore_relation_stats"),
    restoring("pg_restore_attribute_stats"),
];

/// A function by which a dump hands over its statistics. It declines with a warning and `false`,
/// as PostgreSQL does for statistics that it cannot use, so the rest of the dump loads.
const fn restoring(name: &'static str) -> Descriptor {
    let declining = Descriptor::catalog(name, &[Oid::ANY], Oid::BOOL, |env, _| {
        let warning = SqlError::new("01000", "the statistics are not restored")
            .hint("Meridian samples tables by itself, and at once with ANALYZE.");
        env.context.objects.notify(Notice::warning(warning));
        Ok(Datum::Bool(false))
    });
    declining.variadic().with_nulls().volatile().newer()
}

fn named_type(env: &Env, name: &str) -> SqlResult<Type> {
    let path = search_path(env);
    let written = meridian_sql_parser::parse_type_name(name)?;
    names::binder(&names::lookup(env, &path)).data_type(&written)
}

/// Why a text is no value of the type that the second argument names.
fn input_error(env: &Env, args: &[Datum]) -> SqlResult<Option<SqlError>> {
    let (text, ty) = (text_at(args, 0), named_type(env, text_at(args, 1))?);
    let path = search_path(env);
    let mut binder = names::binder(&names::lookup(env, &path));
    let checked = binder
        .input_value(text, ty)
        .and_then(|value| value.eval(&[], env));
    match checked {
        Ok(_) => Ok(None),
        Err(error)
            if ["22", "23", "42"]
                .iter()
                .any(|class| error.code.starts_with(class)) =>
        {
            Ok(Some(error))
        }
        Err(error) => Err(error),
    }
}

fn input_error_info(env: &Env, args: &[Datum]) -> SqlResult<Rows> {
    let row = match input_error(env, args)? {
        Some(error) => vec![
            Datum::text(error.message.as_str()),
            text_or_null(error.detail.as_deref()),
            text_or_null(error.hint.as_deref()),
            Datum::text(error.code),
        ],
        None => vec![Datum::Null; 4],
    };
    Ok(rows_of(vec![row]))
}
