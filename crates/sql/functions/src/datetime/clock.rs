//! The present time, time zones, ages and OVERLAPS.

use std::cmp::Ordering;

use super::arithmetic::{add, difference};
use super::names::{DAYS, MONTHS, at, short};
use super::{interval_out_of_range, unexpected};
use meridian_sql_types::types::datetime::calendar::{Civil, DAY, SECOND, days_in_month, weekday};
use meridian_sql_types::types::datetime::convert::{checked_timestamp, is_finite};
use meridian_sql_types::types::datetime::zone::{Zone, abbreviation_at};
use meridian_sql_types::types::datetime::{to_local, to_utc, write};
use meridian_sql_types::types::order::compare;
use meridian_sql_types::value::Interval;
use meridian_sql_types::{Context, Datum, SqlError, SqlResult};

/// `now()`, `transaction_timestamp()`
pub fn now(context: &Context, _: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::TimestampTz(context.transaction_time))
}

/// `clock_timestamp()`
pub fn clock_timestamp(context: &Context, _: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::TimestampTz(context.random.reading(context.clock_time())))
}

/// `statement_timestamp()`
pub fn statement_timestamp(context: &Context, _: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::TimestampTz(context.statement_time))
}

/// `timeofday()`
pub fn timeofday(context: &Context, _: &[Datum]) -> SqlResult<Datum> {
    let utc = context.random.reading(context.clock_time());
    let local = Civil::of(to_local(utc, context));
    Ok(Datum::text(format!(
        "{} {} {:02} {:02}:{:02}:{:02}.{:06} {} {}",
        short(at(&DAYS, weekday(local.days()))),
        short(at(&MONTHS, local.month - 1)),
        local.day,
        local.hour(),
        local.minute(),
        local.second(),
        local.micro(),
        local.year,
        abbreviation_at(&context.time_zone, utc),
    )))
}

/// `isfinite(X)`
pub fn isfinite(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::Bool(match args {
        [Datum::Date(date)] => *date != i32::MIN && *date != i32::MAX,
        [Datum::Timestamp(time) | Datum::TimestampTz(time)] => is_finite(*time),
        [Datum::Interval(interval)] => interval.is_finite(),
        _ => return Err(unexpected(args)),
    }))
}

/// `timezone(zone, X)`, which is `X AT TIME ZONE zone`
pub fn timezone(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let [zone, value] = args else {
        return Err(unexpected(args));
    };
    match *value {
        Datum::Timestamp(time) if !is_finite(time) => return Ok(Datum::TimestampTz(time)),
        Datum::TimestampTz(time) if !is_finite(time) => return Ok(Datum::Timestamp(time)),
        _ => {}
    }
    let zone = match zone {
        Datum::Text(name) => Zone::find(name)?,
        Datum::Interval(offset) if offset.months != 0 || offset.days != 0 => {
            let mut text = String::new();
            write(zone, context, &mut text);
            let rule = if offset.is_finite() {
                "not include months or days"
            } else {
                "be finite"
            };
            let message = format!("interval time zone \"{text}\" must {rule}");
            return Err(SqlError::invalid_value(message));
        }
        Datum::Interval(offset) => {
            Zone::Fixed(i32::try_from(offset.micros / SECOND).map_err(|_| interval_out_of_range())?)
        }
        _ => return Err(unexpected(args)),
    };
    let shift = |time: i64, seconds: i32| checked_timestamp(time.checked_add(i64::from(seconds) * SECOND));
    match *value {
        Datum::Timestamp(local) => shift(local, -zone.offset_of(local)).map(Datum::TimestampTz),
        Datum::TimestampTz(utc) => shift(utc, zone.offset_at(utc)).map(Datum::Timestamp),
        Datum::TimeTz(time, west) => {
            let offset = zone.offset_at(context.transaction_time);
            let local = time + (i64::from(west) + i64::from(offset)) * SECOND;
            Ok(Datum::TimeTz(local.rem_euclid(DAY), -offset))
        }
        _ => Err(unexpected(args)),
    }
}

/// `age(X, X)`, and `age(X)` as of today
pub fn age(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let today = || to_local(context.transaction_time, context).div_euclid(DAY) * DAY;
    let local = |utc: i64| to_local(utc, context);
    match args {
        [Datum::Timestamp(then)] => between(today(), *then, |time| time),
        [Datum::Timestamp(end), Datum::Timestamp(start)] => between(*end, *start, |time| time),
        [Datum::TimestampTz(then)] => between(to_utc(today(), context), *then, local),
        [Datum::TimestampTz(end), Datum::TimestampTz(start)] => between(*end, *start, local),
        _ => Err(unexpected(args)),
    }
}

/// The years, months and days between two times, as people count them.
fn between(end: i64, start: i64, local: impl Fn(i64) -> i64) -> SqlResult<Datum> {
    if !is_finite(end) || !is_finite(start) {
        return difference(end, start).map(Datum::Interval);
    }
    let (sign, early, late) = if end < start {
        (-1, end, start)
    } else {
        (1, start, end)
    };
    let (early, late) = (Civil::of(local(early)), Civil::of(local(late)));
    let mut months = (late.year - early.year) * 12 + late.month - early.month;
    let mut days = late.day - early.day;
    let mut micros = late.time - early.time;
    if micros < 0 {
        micros += DAY;
        days -= 1;
    }
    while days < 0 {
        days += days_in_month(early.year, early.month);
        months -= 1;
    }
    // The range of timestamps has fewer than 2^31 months.
    Ok(Datum::Interval(Interval {
        months: sign * months as i32,
        days: sign * days as i32,
        micros: i64::from(sign) * micros,
    }))
}

/// `(start, end) OVERLAPS (start, end)`, in which each end may be a length. With NULLs the result
/// may still be known.
pub fn overlaps(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let [start1, end1, start2, end2] = args else {
        return Err(unexpected(args));
    };
    let period = |start: &Datum, end: &Datum| -> SqlResult<(Datum, Datum)> {
        let end = match end {
            Datum::Interval(_) if start.is_null() => Datum::Null,
            Datum::Interval(_) => add(context, &[start.clone(), end.clone()])?,
            _ => end.clone(),
        };
        // NULL sorts last, so that it is the end.
        Ok(if compare(start, &end) == Ordering::Greater {
            (end, start.clone())
        } else {
            (start.clone(), end)
        })
    };
    let (first, second) = (period(start1, end1)?, period(start2, end2)?);
    if first.0.is_null() || second.0.is_null() {
        return Ok(Datum::Null);
    }
    let (early, late) = match compare(&first.0, &second.0) {
        Ordering::Less => (first, second),
        Ordering::Greater => (second, first),
        Ordering::Equal if first.1.is_null() || second.1.is_null() => return Ok(Datum::Null),
        Ordering::Equal => return Ok(Datum::Bool(true)),
    };
    Ok(match (&early.1, &late.1) {
        (Datum::Null, _) => Datum::Null,
        (end, _) if compare(&late.0, end) == Ordering::Less => Datum::Bool(true),
        (_, Datum::Null) => Datum::Null,
        _ => Datum::Bool(false),
    })
}
