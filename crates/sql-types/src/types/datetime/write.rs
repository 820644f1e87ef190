//! Writes dates, times and intervals, with DateStyle ISO and IntervalStyle postgres.

use std::fmt::Write;

use super::calendar::{Civil, HOUR, MINUTE, SECOND, date_from_days};
use super::zone;
use crate::value::Interval;
use crate::{Context, Datum};

/// Appends a value of the types of this module; nothing for others.
pub fn write(value: &Datum, context: &Context, out: &mut String) {
    // Writing to a string cannot fail.
    let _ = match *value {
        Datum::Date(i32::MAX) | Datum::Timestamp(i64::MAX) | Datum::TimestampTz(i64::MAX) => {
            out.write_str("infinity")
        }
        Datum::Date(i32::MIN) | Datum::Timestamp(i64::MIN) | Datum::TimestampTz(i64::MIN) => {
            out.write_str("-infinity")
        }
        Datum::Date(days) => {
            let (year, month, day) = date_from_days(days.into());
            date(year, month, day, out).and_then(|()| era(year, out))
        }
        Datum::Time(micros) => time(micros, out),
        Datum::TimeTz(micros, west) => time(micros, out).and_then(|()| offset(-west, out)),
        Datum::Timestamp(micros) => timestamp(micros, None, out),
        Datum::TimestampTz(micros) => {
            let offset = zone::offset_at(&context.time_zone, micros);
            timestamp(super::to_local(micros, context), Some(offset), out)
        }
        Datum::Interval(value) => interval(value, out),
        _ => Ok(()),
    };
}

fn date(year: i64, month: i64, day: i64, out: &mut String) -> std::fmt::Result {
    let year = if year > 0 { year } else { 1 - year };
    write!(out, "{year:04}-{month:02}-{day:02}")
}

fn era(year: i64, out: &mut String) -> std::fmt::Result {
    if year > 0 { Ok(()) } else { out.write_str(" BC") }
}

fn timestamp(local: i64, zone: Option<i32>, out: &mut String) -> std::fmt::Result {
    let local = Civil::of(local);
    date(local.year, local.month, local.day, out)?;
    out.push(' ');
    time(local.time, out)?;
    if let Some(seconds) = zone {
        offset(seconds, out)?;
    }
    era(local.year, out)
}

fn time(micros: i64, out: &mut String) -> std::fmt::Result {
    let (hour, minute) = (micros / HOUR, micros / MINUTE % 60);
    write!(out, "{hour:02}:{minute:02}:{:02}", micros / SECOND % 60)?;
    let fraction = micros % SECOND;
    if fraction != 0 {
        let digits = format!("{fraction:06}");
        write!(out, ".{}", digits.trim_end_matches('0'))?;
    }
    Ok(())
}

/// Appends an offset, given in seconds east of UTC, without the parts that are 0.
pub fn offset(seconds: i32, out: &mut String) -> std::fmt::Result {
    let sign = if seconds < 0 { '-' } else { '+' };
    let seconds = seconds.unsigned_abs();
    write!(out, "{sign}{:02}", seconds / 3600)?;
    if !seconds.is_multiple_of(3600) {
        write!(out, ":{:02}", seconds / 60 % 60)?;
    }
    if !seconds.is_multiple_of(60) {
        write!(out, ":{:02}", seconds % 60)?;
    }
    Ok(())
}

fn interval(value: Interval, out: &mut String) -> std::fmt::Result {
    let parts = [
        (value.months / 12, "year"),
        (value.months % 12, "mon"),
        (value.days, "day"),
    ];
    let (mut is_empty, mut is_after_negative) = (true, false);
    for (number, unit) in parts {
        if number == 0 {
            continue;
        }
        let space = if is_empty { "" } else { " " };
        let sign = if is_after_negative && number > 0 { "+" } else { "" };
        let plural = if number == 1 { "" } else { "s" };
        write!(out, "{space}{sign}{number} {unit}{plural}")?;
        is_empty = false;
        is_after_negative = number < 0;
    }
    if is_empty || value.micros != 0 {
        let space = if is_empty { "" } else { " " };
        let sign = match value.micros {
            ..0 => "-",
            _ if is_after_negative => "+",
            _ => "",
        };
        write!(out, "{space}{sign}")?;
        // The smallest value has no positive counterpart.
        let micros = value.micros.unsigned_abs();
        let (hours, rest) = (micros / HOUR as u64, (micros % HOUR as u64) as i64);
        if hours < 100 {
            return time(hours as i64 * HOUR + rest, out);
        }
        let mut minutes = String::new();
        time(rest, &mut minutes)?;
        write!(out, "{hours}{}", minutes.get(2..).unwrap_or_default())?;
    }
    Ok(())
}
