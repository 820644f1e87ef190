//! Casts between dates, times and intervals, and the rounding of seconds.

use super::calendar::{DAY, TIMESTAMP_END_DAY, is_timestamp};
use super::interval::Range;
use super::{date_of, to_local, to_utc, zone};
use crate::value::Interval;
use crate::{Context, Datum, Oid, SqlError, SqlResult};

/// The error for a timestamp that cannot be stored.
pub fn timestamp_out_of_range() -> SqlError {
    SqlError::datetime_overflow("timestamp out of range")
}

/// Refuses a finite timestamp that is out of range. `None`: computing it has overflowed.
pub fn checked_timestamp(timestamp: Option<i64>) -> SqlResult<i64> {
    timestamp
        .filter(|&found| is_timestamp(found))
        .ok_or_else(timestamp_out_of_range)
}

/// The error for a date that no timestamp can have.
pub fn date_out_of_range_for_timestamp() -> SqlError {
    SqlError::datetime_overflow("date out of range for timestamp")
}

/// The timestamp at the start of a date, with its infinities.
pub fn timestamp_of_date(days: i32) -> SqlResult<i64> {
    match days {
        i32::MIN => Ok(i64::MIN),
        i32::MAX => Ok(i64::MAX),
        _ if i64::from(days) >= TIMESTAMP_END_DAY => Err(date_out_of_range_for_timestamp()),
        _ => Ok(i64::from(days) * DAY),
    }
}

/// The instant of a local timestamp in the session's time zone, with its infinities.
pub fn utc_of(local: i64, context: &Context) -> SqlResult<i64> {
    match to_utc(local, context) {
        utc if !is_finite(utc) || is_timestamp(utc) => Ok(utc),
        _ => Err(timestamp_out_of_range()),
    }
}

/// Whether a timestamp is neither infinity nor -infinity.
pub fn is_finite(timestamp: i64) -> bool {
    timestamp != i64::MIN && timestamp != i64::MAX
}

/// Casts between the types of this module; `None` if there is no such cast.
pub fn cast(value: &Datum, to: Oid, context: &Context) -> Option<SqlResult<Datum>> {
    let result = match (value, to) {
        (Datum::Null, _)
        | (Datum::Date(_), Oid::DATE)
        | (Datum::Time(_), Oid::TIME)
        | (Datum::TimeTz(..), Oid::TIMETZ)
        | (Datum::Timestamp(_), Oid::TIMESTAMP)
        | (Datum::TimestampTz(_), Oid::TIMESTAMPTZ)
        | (Datum::Interval(_), Oid::INTERVAL) => Ok(value.clone()),
        (&Datum::Date(days), Oid::TIMESTAMP) => timestamp_of_date(days).map(Datum::Timestamp),
        (&Datum::Date(days), Oid::TIMESTAMPTZ) => timestamp_of_date(days)
            .and_then(|local| utc_of(local, context))
            .map(Datum::TimestampTz),
        (&Datum::Timestamp(local), Oid::TIMESTAMPTZ) => utc_of(local, context).map(Datum::TimestampTz),
        (&Datum::TimestampTz(utc), Oid::TIMESTAMP) => Ok(Datum::Timestamp(to_local(utc, context))),
        (&Datum::Timestamp(local), Oid::DATE) => Ok(Datum::Date(date_of(local))),
        (&Datum::TimestampTz(utc), Oid::DATE) => Ok(Datum::Date(date_of(to_local(utc, context)))),
        (&Datum::Timestamp(local), Oid::TIME) => Ok(time_of(local)),
        (&Datum::TimestampTz(utc), Oid::TIME) => Ok(time_of(to_local(utc, context))),
        (&Datum::TimestampTz(utc), Oid::TIMETZ) if !is_finite(utc) => Ok(Datum::Null),
        (&Datum::TimestampTz(utc), Oid::TIMETZ) => Ok(Datum::TimeTz(
            to_local(utc, context).rem_euclid(DAY),
            -zone::offset_at(&context.time_zone, utc),
        )),
        (&Datum::Time(time), Oid::TIMETZ) => {
            // The offset is that of this time today.
            let today = to_local(context.transaction_time, context).div_euclid(DAY);
            let offset = zone::offset_of(&context.time_zone, today * DAY + time);
            Ok(Datum::TimeTz(time, -offset))
        }
        (&Datum::Time(micros), Oid::INTERVAL) => Ok(Datum::Interval(Interval {
            months: 0,
            days: 0,
            micros,
        })),
        (&Datum::TimeTz(time, _), Oid::TIME) => Ok(Datum::Time(time)),
        (Datum::Interval(value), Oid::TIME) if !value.is_finite() => Err(SqlError::datetime_overflow(
            "cannot convert infinite interval to time",
        )),
        (Datum::Interval(value), Oid::TIME) => Ok(Datum::Time(value.micros.rem_euclid(DAY))),
        _ => return None,
    };
    Some(result)
}

/// The time of day; NULL at infinity.
fn time_of(timestamp: i64) -> Datum {
    if is_finite(timestamp) {
        Datum::Time(timestamp.rem_euclid(DAY))
    } else {
        Datum::Null
    }
}

/// Rounds the seconds to a number of digits after the point. Halves are rounded away from zero. For
/// an interval it may also be the typmod of its type: `interval day to hour` loses its minutes.
pub fn round_to(value: Datum, precision: i32) -> Datum {
    let (value, precision) = match value {
        Datum::Interval(interval) if !interval.is_finite() => return value,
        Datum::Interval(interval) => {
            let (range, precision) = Range::of(precision);
            (Datum::Interval(range.cut(interval)), precision.unwrap_or(6))
        }
        other => (other, precision),
    };
    let unit = match u32::try_from(precision) {
        Ok(precision @ 0..6) => 10_i64.pow(6 - precision),
        _ => return value,
    };
    let round = |micros: i64| {
        let magnitude = micros.checked_abs()?.checked_add(unit / 2)? / unit * unit;
        Some(magnitude * micros.signum())
    };
    let round = |micros: i64| round(micros).unwrap_or(micros);
    match value {
        Datum::Time(time) => Datum::Time(round(time)),
        Datum::TimeTz(time, west) => Datum::TimeTz(round(time), west),
        Datum::Timestamp(time) => Datum::Timestamp(round(time)),
        Datum::TimestampTz(time) => Datum::TimestampTz(round(time)),
        Datum::Interval(interval) => Datum::Interval(Interval {
            micros: round(interval.micros),
            ..interval
        }),
        other => other,
    }
}
