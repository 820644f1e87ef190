//! Functions that depend on what only the binder knows: a type, a collation, a precision.

use meridian_sql_ir::catalog::EnumType;
use meridian_sql_ir::expr::{ColumnId, Env, Expr, Kind};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_parser::ast::ValueFunction;
use meridian_sql_types::collation::Collation;
use meridian_sql_types::error::state;
use meridian_sql_types::keywords::quote_identifier;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use crate::Binder;
use crate::collation::Derivation;
use crate::composites::JSON_FUNCTIONS;
use crate::expr::{let_in, oid_constant, text_constant};
use crate::scope::is_column;
use crate::type_names::MAX_TIME_PRECISION;

pub(super) const NAMES: [&str; 6] = [
    "pg_typeof",
    "pg_collation_for",
    "pg_column_compression",
    "enum_first",
    "enum_last",
    "enum_range",
];

// These take the type first, because a NULL does not tell it.
static ENUM_FIRST: Descriptor = Descriptor::catalog("enum_first", &[Oid::OID], Oid::ANYENUM, |env, args| {
    enum_end(env, args, false)
});
static ENUM_LAST: Descriptor = Descriptor::catalog("enum_last", &[Oid::OID], Oid::ANYENUM, |env, args| {
    enum_end(env, args, true)
});
static ENUM_RANGE: Descriptor =
    Descriptor::catalog("enum_range", &[Oid::OID, Oid::ANYENUM], Oid::ANYARRAY, enum_range)
        .variadic()
        .with_nulls();

impl Binder<'_> {
    /// CURRENT_USER, CURRENT_TIME(3) and the like.
    pub(crate) fn value_function(
        &mut self,
        function: ValueFunction,
        precision: Option<i32>,
    ) -> SqlResult<Expr> {
        let (name, oid) = match function {
            ValueFunction::CurrentDate => ("now", Oid::DATE),
            ValueFunction::CurrentTime => ("now", Oid::TIMETZ),
            ValueFunction::CurrentTimestamp => ("now", Oid::TIMESTAMPTZ),
            ValueFunction::LocalTime => ("now", Oid::TIME),
            ValueFunction::LocalTimestamp => ("now", Oid::TIMESTAMP),
            ValueFunction::CurrentRole | ValueFunction::CurrentUser | ValueFunction::User => {
                ("current_user", Oid::NAME)
            }
            ValueFunction::SessionUser => ("session_user", Oid::NAME),
            ValueFunction::CurrentCatalog => ("current_database", Oid::NAME),
            ValueFunction::CurrentSchema => ("current_schema", Oid::NAME),
        };
        let modifier = precision.map_or(-1, |digits| digits.min(MAX_TIME_PRECISION));
        let value = self.function(name, Vec::new())?;
        self.coerce(value, Type { oid, modifier }, CastContext::Explicit)
    }

    /// The call of one of [`NAMES`]. It takes the arguments only if they fit.
    pub(super) fn intrinsic(&mut self, name: &str, args: &mut [Expr]) -> SqlResult<Option<Expr>> {
        let is_enum = |arg: &Expr| self.catalog.enum_type(arg.ty.oid).is_some();
        let (result, arg) = match (name, args) {
            ("pg_typeof", [arg]) => (
                Expr::constant(Datum::Oid(self.declared_type(arg)), Oid::REGTYPE),
                arg,
            ),
            (name, [base, json]) if JSON_FUNCTIONS.contains(&name) => {
                return self.populate_call(name, base, json);
            }
            ("pg_collation_for", [arg]) => (self.collation_name(arg)?, arg),
            ("pg_column_compression", [arg]) => match arg.kind {
                Kind::Var(id) => return self.stored_compression(id).map(Some),
                _ => (Expr::null(Oid::TEXT), arg),
            },
            ("enum_first", [arg]) if is_enum(arg) => (
                Expr::call(&ENUM_FIRST, vec![oid_constant(arg.ty.oid)], arg.ty),
                arg,
            ),
            ("enum_last", [arg]) if is_enum(arg) => (
                Expr::call(&ENUM_LAST, vec![oid_constant(arg.ty.oid)], arg.ty),
                arg,
            ),
            ("enum_range", [arg]) if is_enum(arg) => (
                Expr::call(
                    &ENUM_RANGE,
                    vec![oid_constant(arg.ty.oid)],
                    self.array_type(arg.ty.oid)?,
                ),
                arg,
            ),
            ("enum_range", [from, to]) => {
                let Some(instance) = self.instance(&[Oid::ANYENUM; 2], &[from.ty.oid, to.ty.oid]) else {
                    return Ok(None);
                };
                let ty = self.instantiate(Oid::ANYENUM, instance)?;
                let args = vec![
                    oid_constant(ty),
                    self.implicitly(from.take(), ty)?,
                    self.implicitly(to.take(), ty)?,
                ];
                return Ok(Some(Expr::call(&ENUM_RANGE, args, self.array_type(ty)?)));
            }
            _ => return Ok(None),
        };
        // The argument still has its effects and errors.
        Ok(Some(match arg.kind {
            Kind::Const(_) => result,
            _ => let_in(arg.take(), result),
        }))
    }

    /// How a column's value is compressed in its row.
    fn stored_compression(&self, id: ColumnId) -> SqlResult<Expr> {
        for entry in self.visible_levels().flat_map(|level| level.entries()) {
            let range = &entry.range;
            let position = range
                .columns
                .iter()
                .position(|column| is_column(&column.value, id));
            if !range.key.is_empty()
                && let Some((table, column)) = position.and_then(|at| range.source(at))
                && let Some(found) = self.catalog.table(table)
            {
                if found.is_partitioned() {
                    let what = "pg_column_compression of a column of a partitioned table";
                    return Err(
                        SqlError::unsupported(what).hint("Call it in a query that names the partition.")
                    );
                }
                let column = Expr::constant(Datum::Int8(i64::from(column)), Oid::INT8);
                let mut args = vec![oid_constant(table), column];
                args.extend_from_slice(&range.key);
                return self.internal_call("stored compression", args, Oid::TEXT.into());
            }
        }
        Err(
            SqlError::unsupported("pg_column_compression of a column that is not a table's")
                .hint("Call it in the query that names the table."),
        )
    }

    fn collation_name(&self, value: &Expr) -> SqlResult<Expr> {
        self.require_collatable(value.ty.oid)?;
        let collation = match (self.properties(value).collation, value.ty.oid) {
            (Derivation::Implicit(collation) | Derivation::Explicit(collation), _) => collation,
            (Derivation::Default, Oid::NAME) => Collation::C,
            (Derivation::Default, ty) if ty != Oid::UNKNOWN => Collation::DEFAULT,
            _ => return Ok(Expr::null(Oid::TEXT)),
        };
        Ok(text_constant(&crate::deparse::format_collation(
            self.catalog,
            &self.search_path,
            collation,
            &quote_identifier,
        )))
    }
}

/// The enum that the first argument names.
fn enum_type<'e>(env: &'e Env, args: &[Datum]) -> SqlResult<&'e EnumType> {
    let found = match args.first() {
        Some(Datum::Oid(ty)) => env.catalog.enum_type(*ty),
        _ => None,
    };
    found.ok_or_else(|| SqlError::internal("an enum type is missing"))
}

fn enum_end(env: &Env, args: &[Datum], is_last: bool) -> SqlResult<Datum> {
    let ty = enum_type(env, args)?;
    let end = if is_last {
        ty.labels.iter().max()
    } else {
        ty.labels.iter().min()
    };
    let (_, label) = end.ok_or_else(|| {
        SqlError::new(
            state::OBJECT_NOT_IN_PREREQUISITE_STATE,
            format!("enum {} contains no values", ty.name),
        )
    })?;
    env.catalog.enum_value(ty.oid, label)
}

fn enum_range(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let ty = enum_type(env, args)?;
    let bound = |index: usize, unbounded: i64| match args.get(index) {
        Some(Datum::Enum(value)) => value.ordinal,
        _ => unbounded,
    };
    let range = bound(1, i64::MIN)..=bound(2, i64::MAX);
    let mut labels: Vec<_> = ty
        .labels
        .iter()
        .filter(|(ordinal, _)| range.contains(ordinal))
        .collect();
    labels.sort();
    let values = labels
        .into_iter()
        .map(|(_, label)| env.catalog.enum_value(ty.oid, label));
    Ok(Datum::array(ty.oid, values.collect::<SqlResult<_>>()?))
}
