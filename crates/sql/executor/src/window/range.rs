//! The arithmetic of RANGE with an offset. It neither overflows nor wraps around midnight.

use meridian_sql_functions::{datetime, numeric};
use meridian_sql_types::error::state;
use meridian_sql_types::types::datetime::calendar::DAY;
use meridian_sql_types::types::order::interval_length;
use meridian_sql_types::value::{Interval, Numeric};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// A value to sort by, in the type in which an offset is added to it.
pub(super) fn widened(value: &Datum) -> Datum {
    match value {
        Datum::Int2(value) => Datum::Int8((*value).into()),
        Datum::Int4(value) => Datum::Int8((*value).into()),
        Datum::Int8(value) => Datum::Numeric(numeric::from_int(*value)),
        Datum::Float4(value) => Datum::Float8((*value).into()),
        Datum::Date(days) => Datum::Timestamp(i64::from(*days).saturating_mul(DAY)),
        other => other.clone(),
    }
}

/// `value` plus or minus `offset`, to compare with [`widened`] values. Infinity minus infinity
/// excludes nothing, so it depends on whether the result `is_upper` bound.
pub(super) fn shifted(
    value: &Datum,
    offset: &Datum,
    subtracts: bool,
    is_upper: bool,
    context: &Context,
) -> SqlResult<Datum> {
    let add = |value: i64, offset: i64| match offset {
        ..0 => Err(negative()),
        _ => Ok(value.saturating_add(if subtracts { -offset } else { offset })),
    };
    let decimal = |value: &Numeric, offset: &Numeric| {
        if *offset == Numeric::NaN || numeric::sign(offset) < 0 {
            return Err(negative());
        }
        Ok(
            match if subtracts {
                numeric::subtract(value, offset)?
            } else {
                numeric::add(value, offset)?
            } {
                Numeric::NaN if *value != Numeric::NaN && is_upper => Numeric::Infinity,
                Numeric::NaN if *value != Numeric::NaN => Numeric::NegativeInfinity,
                sum => sum,
            },
        )
    };
    Ok(match (widened(value), offset.as_int(), widened(offset)) {
        (Datum::Int8(value), Some(offset), _) => Datum::Int8(add(value, offset)?),
        (Datum::Numeric(value), Some(offset), _) => {
            Datum::Numeric(decimal(&value, &numeric::from_int(offset))?)
        }
        (Datum::Numeric(value), _, Datum::Numeric(offset)) => Datum::Numeric(decimal(&value, &offset)?),
        (_, _, Datum::Float8(offset)) if offset.is_nan() || offset < 0.0 => return Err(negative()),
        (Datum::Float8(value), _, Datum::Float8(offset)) => {
            Datum::Float8(match if subtracts { value - offset } else { value + offset } {
                sum if !sum.is_nan() || value.is_nan() => sum,
                _ if is_upper => f64::INFINITY,
                _ => f64::NEG_INFINITY,
            })
        }
        (Datum::Time(value), _, Datum::Interval(offset)) => Datum::Time(add(value, offset.micros)?),
        (Datum::TimeTz(value, zone), _, Datum::Interval(offset)) => {
            Datum::TimeTz(add(value, offset.micros)?, zone)
        }
        (_, _, Datum::Interval(offset)) if interval_length(&offset) < 0 => return Err(negative()),
        (value, _, offset) => {
            let wanted = (
                if subtracts { "-" } else { "+" },
                Some(value.type_of()),
                Oid::INTERVAL,
            );
            let operator = datetime::OPERATORS
                .iter()
                .find(|operator| (operator.symbol, operator.left, operator.right) == wanted);
            let operator =
                operator.ok_or_else(|| SqlError::unsupported("RANGE with an offset for this type"))?;
            let is_infinite = matches!(offset, Datum::Interval(Interval::INFINITY));
            let ty = value.type_of();
            match (operator.call)(context, &[value, offset]) {
                Err(_) if is_infinite => infinity(ty, is_upper),
                sum => sum?,
            }
        }
    })
}

fn infinity(ty: Oid, is_positive: bool) -> Datum {
    let timestamp = if is_positive { i64::MAX } else { i64::MIN };
    match ty {
        Oid::TIMESTAMP => Datum::Timestamp(timestamp),
        Oid::TIMESTAMPTZ => Datum::TimestampTz(timestamp),
        _ => Datum::Interval(Interval::infinite(!is_positive)),
    }
}

fn negative() -> SqlError {
    let message = "invalid preceding or following size in window function";
    SqlError::new(state::INVALID_PRECEDING_OR_FOLLOWING_SIZE, message)
}
