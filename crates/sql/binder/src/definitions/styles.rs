//! Keeps DateStyle, IntervalStyle and array_nulls away from stored definitions.
//!
//! An index of version 1 may be on `day::text`. Its entries were computed in the default styles,
//! and a session with another style would not find them.

use std::borrow::Cow;

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::{Descriptor, Volatility};
use meridian_sql_types::types::cast;
use meridian_sql_types::types::datetime::style::{DateStyle, IntervalStyle};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// The functions that convert values of any type to text.
const WRITERS: [&str; 6] = [
    "||",
    "concat",
    "concat_ws",
    "format",
    "quote_literal",
    "quote_nullable",
];

static CAST: Descriptor = Descriptor::pure(
    "cast in default styles",
    &[Oid::ANY, Oid::OID, Oid::OID],
    Oid::ANY,
    cast_value,
)
.stable()
.internal();

/// The session with the default values of these settings.
pub(crate) fn with_default_styles(context: &Context) -> Cow<'_, Context> {
    let (date_style, interval_style) = (DateStyle::default(), IntervalStyle::default());
    match context.date_style == date_style && context.interval_style == interval_style && context.array_nulls
    {
        true => Cow::Borrowed(context),
        false => Cow::Owned(Context {
            date_style,
            interval_style,
            array_nulls: true,
            ..context.clone()
        }),
    }
}

/// Makes an expression convert dates and intervals from and to text in the default styles.
pub(crate) fn pin(expr: &mut Expr) {
    if expr.volatility() == Volatility::Immutable {
        return;
    }
    expr.transform(&mut |part| {
        let to = part.ty.oid;
        match &mut part.kind {
            Kind::Cast { input, .. }
                if has_style(input.ty.oid) && is_string(to) || is_string(input.ty.oid) && has_style(to) =>
            {
                convert(input, to)
            }
            Kind::Call { function, args } if to == Oid::TEXT && WRITERS.contains(&function.name) => {
                args.iter_mut()
                    .filter(|arg| has_style(arg.ty.oid))
                    .for_each(|arg| convert(arg, to));
            }
            _ => {}
        }
    });
}

/// Whether the text form of a type depends on the settings.
pub(crate) fn has_style(oid: Oid) -> bool {
    [
        Oid::DATE,
        Oid::TIME,
        Oid::TIMETZ,
        Oid::TIMESTAMP,
        Oid::TIMESTAMPTZ,
        Oid::INTERVAL,
    ]
    .contains(&oid.element().unwrap_or(oid))
}

fn is_string(oid: Oid) -> bool {
    oid.element().unwrap_or(oid).is_text()
}

fn convert(value: &mut Expr, to: Oid) {
    let [source, target] = [value.ty.oid, to].map(|oid| Expr::constant(Datum::Oid(oid), Oid::OID));
    *value = Expr::call(&CAST, vec![value.take(), source, target], to);
}

fn cast_value(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let [value, Datum::Oid(from), Datum::Oid(to)] = args else {
        return Err(SqlError::internal("a cast without its types"));
    };
    cast::cast(
        value.clone(),
        (*from).into(),
        (*to).into(),
        true,
        &with_default_styles(context),
    )
}
