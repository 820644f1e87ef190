//! Functions that build dates, times and intervals from numbers.

use super::{interval_out_of_range, unexpected};
use crate::args::{float, int, text};
use meridian_sql_types::types::datetime::calendar::{
    self, DAY, HOUR, MINUTE, SECOND, UNIX_EPOCH_DAYS, days_from_date, days_in_month, is_timestamp,
};
use meridian_sql_types::types::datetime::convert::{checked_timestamp, utc_of};
use meridian_sql_types::types::datetime::read;
use meridian_sql_types::types::datetime::tokens::Fault;
use meridian_sql_types::types::datetime::zone::Zone;
use meridian_sql_types::types::float::write_f64;
use meridian_sql_types::value::Interval;
use meridian_sql_types::{Context, Datum, SqlError, SqlResult};

/// The astronomical year and the days since 2000 of the date in the first three arguments.
fn date(args: &[Datum]) -> SqlResult<(i64, i64)> {
    let (year, month, day) = (int(args, 0)?, int(args, 1)?, int(args, 2)?);
    // -1 is 1 BC.
    let astronomical = if year < 0 { year + 1 } else { year };
    let is_valid =
        year != 0 && (1..=12).contains(&month) && (1..=days_in_month(astronomical, month)).contains(&day);
    if !is_valid {
        let message = format!("date field value out of range: {year}-{month:02}-{day:02}");
        return Err(SqlError::datetime_overflow(message));
    }
    Ok((astronomical, days_from_date(astronomical, month, day)))
}

/// Microseconds since midnight of the time in three arguments from `first` on.
fn time(args: &[Datum], first: usize) -> SqlResult<i64> {
    let (hour, minute, second) = (int(args, first)?, int(args, first + 1)?, float(args, first + 2)?);
    let micros = (second * 1e6).round_ties_even();
    let is_valid = (0..=24).contains(&hour) && (0..=59).contains(&minute) && (0.0..=60e6).contains(&micros);
    let total = hour
        .saturating_mul(HOUR)
        .saturating_add(minute.saturating_mul(MINUTE));
    let total = total.saturating_add(micros as i64);
    if !is_valid || total > DAY {
        let second = general(second, 2);
        let message = format!("time field value out of range: {hour}:{minute:02}:{second}");
        return Err(SqlError::datetime_overflow(message));
    }
    Ok(total)
}

/// A number as `%g` writes it, zero-padded to a width.
fn general(value: f64, width: usize) -> String {
    let mut text = String::new();
    // Six significant digits are nine fewer than usual.
    write_f64(value, -9, &mut text);
    format!("{text:0>width$}")
}

/// `make_date(int, int, int)`
pub fn make_date(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (year, days) = date(args)?;
    calendar::date(days).map(Datum::Date).ok_or_else(|| {
        let (month, day) = (int(args, 1).unwrap_or_default(), int(args, 2).unwrap_or_default());
        SqlError::datetime_overflow(format!("date out of range: {year}-{month:02}-{day:02}"))
    })
}

/// `make_time(int, int, double)`
pub fn make_time(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    time(args, 0).map(Datum::Time)
}

fn timestamp(args: &[Datum]) -> SqlResult<i64> {
    let ((year, days), time) = (date(args)?, time(args, 3)?);
    let number = |index| int(args, index).unwrap_or_default();
    let date = format!("{}-{:02}-{:02}", number(0), number(1), number(2));
    // Julian days begin in November of 4714 BC.
    let month = (year, number(1));
    let has_julian_day = ((-4713, 11)..(5_874_898, 6)).contains(&month);
    if !has_julian_day {
        return Err(SqlError::datetime_overflow(format!("date out of range: {date}")));
    }
    calendar::timestamp(days, time).ok_or_else(|| {
        let second = general(float(args, 5).unwrap_or_default(), 2);
        SqlError::datetime_overflow(format!(
            "timestamp out of range: {date} {}:{:02}:{second}",
            number(3),
            number(4),
        ))
    })
}

/// `make_timestamp(int, int, int, int, int, double)`
pub fn make_timestamp(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    timestamp(args).map(Datum::Timestamp)
}

/// `make_timestamptz(int, int, int, int, int, double)`, and with the name of a time zone
pub fn make_timestamptz(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let local = timestamp(args)?;
    if args.len() == 6 {
        return utc_of(local, context).map(Datum::TimestampTz);
    }
    let offset = zone(text(args, 6)?)?.offset_of(local);
    let utc = local - i64::from(offset) * SECOND;
    checked_timestamp(Some(utc)).map(Datum::TimestampTz)
}

/// A time zone, or an offset with its sign.
fn zone(name: &str) -> SqlResult<Zone> {
    if name.starts_with(|c: char| c.is_ascii_digit()) {
        let message = format!("invalid input syntax for type numeric time zone: \"{name}\"");
        return Err(SqlError::invalid_value(message)
            .hint("Numeric time zones must have \"-\" or \"+\" as first character."));
    }
    match read::offset(name) {
        Ok(seconds) => Ok(Zone::Fixed(seconds)),
        Err(Fault::Offset) => Err(SqlError::invalid_value(format!(
            "numeric time zone \"{name}\" out of range"
        ))),
        Err(_) => Zone::find(name),
    }
}

/// `make_interval(years, months, weeks, days, hours, mins, secs)`; missing ones are 0.
pub fn make_interval(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let number = |index| {
        if index < args.len() {
            int(args, index)
        } else {
            Ok(0)
        }
    };
    let seconds = if args.len() > 6 { float(args, 6)? } else { 0.0 };
    let micros = (seconds * 1e6).round_ties_even();
    if !micros.is_finite() || micros.abs() >= 9.2e18 {
        return Err(interval_out_of_range());
    }
    // Numbers of 32 bits cannot overflow here.
    let months = number(0)? * 12 + number(1)?;
    let days = number(2)? * 7 + number(3)?;
    let time = (number(4)? * HOUR)
        .checked_add(number(5)? * MINUTE)
        .and_then(|time| time.checked_add(micros as i64));
    match (i32::try_from(months), i32::try_from(days), time) {
        (Ok(months), Ok(days), Some(micros)) => Ok(Datum::Interval(Interval { months, days, micros })),
        _ => Err(interval_out_of_range()),
    }
}

/// `to_timestamp(double)`: seconds since 1970
pub fn from_epoch(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let seconds = float(args, 0)?;
    if seconds.is_nan() {
        return Err(SqlError::datetime_overflow("timestamp cannot be NaN"));
    }
    if seconds.is_infinite() {
        let timestamp = if seconds > 0.0 { i64::MAX } else { i64::MIN };
        return Ok(Datum::TimestampTz(timestamp));
    }
    let epoch = (UNIX_EPOCH_DAYS * 86_400) as f64;
    let micros = ((seconds - epoch) * 1e6).round_ties_even();
    if micros.abs() < 9.3e18 && is_timestamp(micros as i64) {
        Ok(Datum::TimestampTz(micros as i64))
    } else {
        let message = format!("timestamp out of range: \"{}\"", general(seconds, 1));
        Err(SqlError::datetime_overflow(message))
    }
}

/// `justify_hours`, `justify_days`, `justify_interval`: which fields to move up.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Justify {
    Hours,
    Days,
    All,
}

/// `justify_hours(interval)`
pub fn justify_hours(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    justify(args, Justify::Hours)
}

/// `justify_days(interval)`
pub fn justify_days(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    justify(args, Justify::Days)
}

/// `justify_interval(interval)`
pub fn justify_interval(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    justify(args, Justify::All)
}

/// Turns 24 hours into a day and 30 days into a month, and gives the parts the same sign.
fn justify(args: &[Datum], how: Justify) -> SqlResult<Datum> {
    let [Datum::Interval(interval)] = args else {
        return Err(unexpected(args));
    };
    if !interval.is_finite() {
        return Ok(Datum::Interval(*interval));
    }
    let (mut months, mut days) = (i64::from(interval.months), i64::from(interval.days));
    let mut micros = interval.micros;
    if how != Justify::Days {
        days += micros / DAY;
        micros %= DAY;
    }
    if how != Justify::Hours {
        months += days / 30;
        days %= 30;
        // With justify_interval the time decides when there are no days.
        let rest = if days == 0 && how == Justify::All {
            micros
        } else {
            days
        };
        if months.signum() * rest.signum() < 0 {
            days += 30 * months.signum();
            months -= months.signum();
        }
    }
    if how != Justify::Days && days.signum() * micros.signum() < 0 {
        micros += DAY * days.signum();
        days -= days.signum();
    }
    match (i32::try_from(months), i32::try_from(days)) {
        (Ok(months), Ok(days)) => Ok(Datum::Interval(Interval { months, days, micros })),
        _ => Err(interval_out_of_range()),
    }
}
