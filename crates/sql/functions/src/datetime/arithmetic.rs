//! `+ - * /` of dates, times and intervals.

use super::{interval_out_of_range, unexpected};
use crate::numeric::division_by_zero;
use meridian_sql_types::types::datetime::calendar::{self, Civil, DAY, SECOND};
use meridian_sql_types::types::datetime::convert::{
    checked_timestamp, date_out_of_range_for_timestamp, is_finite, timestamp_of_date, timestamp_out_of_range,
    utc_of,
};
use meridian_sql_types::types::datetime::to_local;
use meridian_sql_types::types::order::interval_length;
use meridian_sql_types::value::Interval;
use meridian_sql_types::{Context, Datum, SqlError, SqlResult};

/// The operators `+`, in either order of their arguments.
pub fn add(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let [left, right] = args else {
        return Err(unexpected(args));
    };
    sum(left, right, context)
        .or_else(|| sum(right, left, context))
        .unwrap_or_else(|| Err(unexpected(args)))
}

fn sum(left: &Datum, right: &Datum, context: &Context) -> Option<SqlResult<Datum>> {
    Some(match (left, right) {
        (&Datum::Date(date), &Datum::Int4(days)) => add_days(date, days.into()),
        (&Datum::Date(date), &Datum::Time(time)) => add_time(date, time).map(Datum::Timestamp),
        (&Datum::Date(date), &Datum::TimeTz(time, west)) => add_time(date, time + i64::from(west) * SECOND)
            .map(Datum::TimestampTz)
            .map_err(|_| date_out_of_range_for_timestamp()),
        (&Datum::Date(date), &Datum::Interval(interval)) => timestamp_of_date(date)
            .and_then(|start| add_interval(start, interval))
            .map(Datum::Timestamp),
        (Datum::Time(_) | Datum::TimeTz(..), Datum::Interval(interval)) if !interval.is_finite() => Err(
            SqlError::datetime_overflow("cannot add infinite interval to time"),
        ),
        (&Datum::Time(time), &Datum::Interval(interval)) => Ok(Datum::Time(add_clock(time, interval.micros))),
        (&Datum::TimeTz(time, west), &Datum::Interval(interval)) => {
            Ok(Datum::TimeTz(add_clock(time, interval.micros), west))
        }
        (&Datum::Timestamp(local), &Datum::Interval(interval)) => {
            add_interval(local, interval).map(Datum::Timestamp)
        }
        (&Datum::TimestampTz(utc), &Datum::Interval(interval)) => {
            add_interval_in_zone(utc, interval, context).map(Datum::TimestampTz)
        }
        (&Datum::Interval(left), &Datum::Interval(right)) => add_intervals(left, right).map(Datum::Interval),
        _ => return None,
    })
}

/// The operators `-`.
pub fn subtract(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    match args {
        [Datum::Interval(interval)] => negate(*interval).map(Datum::Interval),
        [Datum::Date(date), Datum::Int4(days)] => add_days(*date, -i64::from(*days)),
        [Datum::Date(left), Datum::Date(right)] => {
            if [left, right]
                .iter()
                .any(|&&date| date == i32::MIN || date == i32::MAX)
            {
                let message = "cannot subtract infinite dates";
                return Err(SqlError::datetime_overflow(message));
            }
            Ok(Datum::Int4(left.wrapping_sub(*right)))
        }
        [Datum::Time(left), Datum::Time(right)] => Ok(Datum::Interval(Interval {
            months: 0,
            days: 0,
            micros: left - right,
        })),
        [Datum::Timestamp(left), Datum::Timestamp(right)]
        | [Datum::TimestampTz(left), Datum::TimestampTz(right)] => {
            difference(*left, *right).map(Datum::Interval)
        }
        [Datum::Time(_) | Datum::TimeTz(..), Datum::Interval(interval)] if !interval.is_finite() => Err(
            SqlError::datetime_overflow("cannot subtract infinite interval from time"),
        ),
        [left, Datum::Interval(interval)] => {
            let negative = match (left, interval) {
                (Datum::Time(_) | Datum::TimeTz(..), _) => Interval {
                    micros: -(interval.micros % DAY),
                    ..Interval::default()
                },
                _ => negate(*interval)?,
            };
            add(context, &[left.clone(), Datum::Interval(negative)])
        }
        _ => Err(unexpected(args)),
    }
}

/// The operators `*`.
pub fn multiply(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    match args {
        [Datum::Interval(interval), Datum::Float8(factor)]
        | [Datum::Float8(factor), Datum::Interval(interval)] => {
            if !interval.is_finite() || factor.is_infinite() {
                return infinity_of(magnitude(*interval) * factor).map(Datum::Interval);
            }
            scale(*interval, |value| value * factor).map(Datum::Interval)
        }
        _ => Err(unexpected(args)),
    }
}

/// The operator `/`.
pub fn divide(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    match args {
        [Datum::Interval(_), Datum::Float8(0.0)] => Err(division_by_zero()),
        [Datum::Interval(interval), Datum::Float8(divisor)] => {
            if !interval.is_finite() {
                return infinity_of(magnitude(*interval) / divisor).map(Datum::Interval);
            }
            scale(*interval, |value| value / divisor).map(Datum::Interval)
        }
        _ => Err(unexpected(args)),
    }
}

/// The length of an interval as a float, whose arithmetic has the same rules for infinities.
fn magnitude(interval: Interval) -> f64 {
    let length = interval_length(&interval) as f64;
    if interval.is_finite() {
        length
    } else {
        length * f64::INFINITY
    }
}

/// The interval for an infinite [`magnitude`]. There is none for NaN.
fn infinity_of(magnitude: f64) -> SqlResult<Interval> {
    if magnitude.is_nan() {
        return Err(interval_out_of_range());
    }
    Ok(Interval::infinite(magnitude < 0.0))
}

/// The result of finite operands, which must not reach the values that stand for the infinities.
fn finite(result: Option<Interval>) -> SqlResult<Interval> {
    result
        .filter(|interval| interval.is_finite())
        .ok_or_else(interval_out_of_range)
}

/// The sum of a timestamp and an interval, of which at least one is infinite.
fn infinite_sum(timestamp: i64, interval: Interval) -> SqlResult<i64> {
    if interval.is_finite() {
        return Ok(timestamp);
    }
    let sum = if interval == Interval::INFINITY {
        i64::MAX
    } else {
        i64::MIN
    };
    if !is_finite(timestamp) && timestamp != sum {
        return Err(timestamp_out_of_range());
    }
    Ok(sum)
}

fn add_days(date: i32, days: i64) -> SqlResult<Datum> {
    if date == i32::MIN || date == i32::MAX {
        return Ok(Datum::Date(date));
    }
    calendar::date(i64::from(date) + days)
        .map(Datum::Date)
        .ok_or_else(|| SqlError::datetime_overflow("date out of range"))
}

fn add_time(date: i32, time: i64) -> SqlResult<i64> {
    match timestamp_of_date(date)? {
        start if !is_finite(start) => Ok(start),
        start => checked_timestamp(start.checked_add(time)),
    }
}

fn add_clock(time: i64, micros: i64) -> i64 {
    (time + micros % DAY).rem_euclid(DAY)
}

/// Adds an interval to a timestamp: first the months, then the days, then the time.
pub fn add_interval(local: i64, interval: Interval) -> SqlResult<i64> {
    if !is_finite(local) || !interval.is_finite() {
        return infinite_sum(local, interval);
    }
    let local = add_calendar(local, interval)?;
    checked_timestamp(local.checked_add(interval.micros))
}

/// Adds an interval to an instant. Months and days keep the local time of the session's time zone.
pub fn add_interval_in_zone(utc: i64, interval: Interval, context: &Context) -> SqlResult<i64> {
    if !is_finite(utc) || !interval.is_finite() {
        return infinite_sum(utc, interval);
    }
    let mut utc = utc;
    // Each step is converted, because the local time between them may not exist.
    for (months, days) in [(interval.months, 0), (0, interval.days)] {
        if months != 0 || days != 0 {
            let step = Interval {
                months,
                days,
                micros: 0,
            };
            utc = utc_of(add_calendar(to_local(utc, context), step)?, context)?;
        }
    }
    checked_timestamp(utc.checked_add(interval.micros))
}

/// Adds the months and days.
fn add_calendar(local: i64, interval: Interval) -> SqlResult<i64> {
    let mut local = local;
    if interval.months != 0 {
        let moved = Civil::of(local).add_months(interval.months.into());
        local = moved.timestamp().ok_or_else(timestamp_out_of_range)?;
    }
    if interval.days != 0 {
        let moved = i128::from(local) + i128::from(interval.days) * i128::from(DAY);
        local = checked_timestamp(moved.try_into().ok())?;
    }
    Ok(local)
}

/// The time between two timestamps, in days and hours.
pub fn difference(left: i64, right: i64) -> SqlResult<Interval> {
    if !is_finite(left) || !is_finite(right) {
        return (left != right)
            .then(|| Interval::infinite(left < right))
            .ok_or_else(interval_out_of_range);
    }
    let micros = left.checked_sub(right).ok_or_else(interval_out_of_range)?;
    Ok(Interval {
        months: 0,
        // A difference of 64 bits has fewer than 2^31 days.
        days: (micros / DAY) as i32,
        micros: micros % DAY,
    })
}

/// Adds two intervals.
pub fn add_intervals(left: Interval, right: Interval) -> SqlResult<Interval> {
    if !left.is_finite() || !right.is_finite() {
        return infinity_of(magnitude(left) + magnitude(right));
    }
    let sum = || {
        Some(Interval {
            months: left.months.checked_add(right.months)?,
            days: left.days.checked_add(right.days)?,
            micros: left.micros.checked_add(right.micros)?,
        })
    };
    finite(sum())
}

/// The negation of an interval.
pub fn negate(interval: Interval) -> SqlResult<Interval> {
    if !interval.is_finite() {
        return infinity_of(-magnitude(interval));
    }
    let opposite = || {
        Some(Interval {
            months: interval.months.checked_neg()?,
            days: interval.days.checked_neg()?,
            micros: interval.micros.checked_neg()?,
        })
    };
    finite(opposite())
}

/// Multiplies or divides an interval. Fractions of months become days (30 each), and fractions of
/// days become time.
pub fn scale(interval: Interval, apply: impl Fn(f64) -> f64) -> SqlResult<Interval> {
    // Hides the inaccuracy of the fractions, which would show as 23:59:59.999999.
    let to_micros = |value: f64| (value * 1e6).round_ties_even() / 1e6;
    let whole = |value: f64| {
        let is_in_range = (f64::from(i32::MIN)..=f64::from(i32::MAX)).contains(&value);
        is_in_range
            .then_some(value as i32)
            .ok_or_else(interval_out_of_range)
    };
    let (months, days) = (apply(interval.months.into()), apply(interval.days.into()));
    let (whole_months, whole_days) = (whole(months)?, whole(days)?);
    let days_of_month = to_micros((months - f64::from(whole_months)) * 30.0);
    let part_of_day = days - f64::from(whole_days) + days_of_month - days_of_month.trunc();
    let mut seconds = to_micros(part_of_day * 86_400.0);
    let more_days = (seconds / 86_400.0).trunc();
    seconds -= more_days * 86_400.0;
    let micros = (apply(interval.micros as f64) + seconds * 1e6).round_ties_even();
    // The largest float below 2^63 fits.
    if !(-9_223_372_036_854_775_808.0..9_223_372_036_854_775_808.0).contains(&micros) {
        return Err(interval_out_of_range());
    }
    let days = i64::from(whole_days) + days_of_month as i64 + more_days as i64;
    Ok(Interval {
        months: whole_months,
        days: i32::try_from(days).map_err(|_| interval_out_of_range())?,
        micros: micros as i64,
    })
}
