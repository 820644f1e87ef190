//! Comparisons for which the binder has cast the column to the type of the value, as in
//! `day < now()`. The value is converted back into a bound that loses no row.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::{Comparison, Descriptor};
use meridian_sql_types::types::cast::cast;
use meridian_sql_types::types::datetime::calendar;
use meridian_sql_types::{Context, Datum, Oid};

static EARLIEST: Descriptor = Descriptor::pure(
    "earliest_timestamp",
    &[Oid::TIMESTAMPTZ],
    Oid::TIMESTAMP,
    |context, args| {
        let earliest = local_times(context, args).and_then(|times| times.into_iter().min());
        Ok(Datum::Timestamp(earliest.unwrap_or(i64::MIN)))
    },
)
.stable();
static LATEST: Descriptor = Descriptor::pure(
    "latest_timestamp",
    &[Oid::TIMESTAMPTZ],
    Oid::TIMESTAMP,
    |context, args| {
        let latest = local_times(context, args).and_then(|times| times.into_iter().max());
        Ok(Datum::Timestamp(latest.unwrap_or(i64::MAX)))
    },
)
.stable();
static DAY: Descriptor = Descriptor::pure("day_of", &[Oid::TIMESTAMP], Oid::DATE, |_, args| {
    Ok(match args {
        [Datum::Timestamp(i64::MIN)] => Datum::Date(i32::MIN),
        [Datum::Timestamp(i64::MAX)] => Datum::Date(i32::MAX),
        [Datum::Timestamp(micros)] => {
            Datum::Date(i32::try_from(micros.div_euclid(calendar::DAY)).unwrap_or(i32::MAX))
        }
        _ => Datum::Null,
    })
});
static NEAREST_REAL: Descriptor = Descriptor::pure("nearest_real", &[Oid::FLOAT8], Oid::FLOAT4, |_, args| {
    Ok(match args {
        [Datum::Float8(number)] => Datum::Float4(*number as f32),
        _ => Datum::Null,
    })
});

/// The local times of an instant under the offsets that the time zone has around it. Near a
/// transition, local times and instants are not in the same order. `None`: it is out of range.
fn local_times(context: &Context, args: &[Datum]) -> Option<Vec<i64>> {
    let [Datum::TimestampTz(micros)] = args else {
        return None;
    };
    let local = |days: i64| {
        let nearby = Datum::TimestampTz(micros.checked_add(days * calendar::DAY)?);
        match cast(
            nearby,
            Oid::TIMESTAMPTZ.into(),
            Oid::TIMESTAMP.into(),
            false,
            context,
        ) {
            Ok(Datum::Timestamp(local)) => local.checked_sub(days * calendar::DAY),
            _ => None,
        }
    };
    (-2..=2).map(local).collect()
}

/// If `key` is a cast column: the column, and the comparisons that hold for it.
pub(super) fn bounds<'e>(
    operator: Comparison,
    key: &'e Expr,
    value: &Expr,
) -> Option<(&'e Expr, Vec<(Comparison, Expr)>)> {
    let column = match &key.kind {
        Kind::Cast { input, .. } if key.ty.modifier < 0 => &**input,
        Kind::Call { function, args }
            if matches!(function.name, "timestamp" | "timestamptz") && args.len() == 1 =>
        {
            args.first()?
        }
        _ => return None,
    };
    let (lower, upper): (&[&Descriptor], &[&Descriptor]) = match (column.ty.oid, key.ty.oid) {
        (Oid::DATE, Oid::TIMESTAMP) => (&[&DAY], &[&DAY]),
        (Oid::DATE, Oid::TIMESTAMPTZ) => (&[&EARLIEST, &DAY], &[&LATEST, &DAY]),
        (Oid::TIMESTAMP, Oid::TIMESTAMPTZ) => (&[&EARLIEST], &[&LATEST]),
        (Oid::FLOAT4, Oid::FLOAT8) => (&[&NEAREST_REAL], &[&NEAREST_REAL]),
        _ => return None,
    };
    let converted = |steps: &[&'static Descriptor]| {
        let apply = |value, step: &&'static Descriptor| Expr::call(step, vec![value], step.result);
        steps.iter().fold(value.clone(), apply)
    };
    let (from, to) = (
        (Comparison::GreaterOrEqual, converted(lower)),
        (Comparison::LessOrEqual, converted(upper)),
    );
    let bounds = match operator {
        Comparison::Equal => vec![from, to],
        Comparison::Greater | Comparison::GreaterOrEqual => vec![from],
        Comparison::Less | Comparison::LessOrEqual => vec![to],
        Comparison::NotEqual => return None,
    };
    matches!(column.kind, Kind::Var(_)).then_some((column, bounds))
}
