//! Functions from which PostgreSQL builds these views. Tools call them in their own queries.

use meridian_sql_ir::catalog::PG_CATALOG;
use meridian_sql_ir::function::{CatalogCall, Descriptor};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use super::columns::interval_type;
use crate::arguments::{int_at, oid_at, text_or_null};
use crate::builtins;

pub(crate) static FUNCTIONS: &[Descriptor] = &[
    helper("_pg_truetypid", &[Oid::RECORD; 2], Oid::OID, |_, args| {
        of_base_type(args, "atttypid", "typbasetype")
    }),
    helper("_pg_truetypmod", &[Oid::RECORD; 2], Oid::INT4, |_, args| {
        of_base_type(args, "atttypmod", "typtypmod")
    }),
    helper(
        "_pg_interval_type",
        &[Oid::OID, Oid::INT4],
        Oid::TEXT,
        |_, args| {
            let (oid, modifier) = (oid_at(args, 0), int_at::<i32>(args, 1).unwrap_or(-1));
            Ok(text_or_null(interval_type(Type { oid, modifier })))
        },
    ),
];

const fn helper(name: &'static str, args: &'static [Oid], result: Oid, call: CatalogCall) -> Descriptor {
    Descriptor::catalog(name, args, result, call).in_schema("information_schema")
}

/// The arguments are rows of `pg_attribute` and `pg_type`. For a domain, the latter has the answer.
fn of_base_type(args: &[Datum], of_column: &str, of_domain: &str) -> SqlResult<Datum> {
    match field(args.get(1), "pg_type", "typtype")?.as_text() {
        Some("d") => field(args.get(1), "pg_type", of_domain).cloned(),
        _ => field(args.first(), "pg_attribute", of_column).cloned(),
    }
}

/// System relations have no row types, so any record can arrive here, and has to be checked.
fn field<'a>(row: Option<&'a Datum>, relation: &str, column: &str) -> SqlResult<&'a Datum> {
    let columns = builtins()
        .relation(PG_CATALOG, relation)
        .map_or(&[][..], |found| found.columns);
    let found = match row {
        Some(Datum::Record(values)) if values.len() == columns.len() => {
            values.iter().zip(columns).find(|(_, (name, _))| *name == column)
        }
        _ => None,
    };
    let fits = |value: &Datum, ty: Oid| value.is_null() || ty == Oid::CHAR || value.type_of() == ty;
    found
        .filter(|(value, (_, ty))| fits(value, *ty))
        .map(|(value, _)| value)
        .ok_or_else(|| SqlError::type_mismatch(format!("an argument must be a whole row of {relation}")))
}
