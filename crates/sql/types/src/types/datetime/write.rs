//! Writes dates and times in the formats of DateStyle.

mod interval;

use std::fmt::Write;

use super::calendar::{Civil, HOUR, MINUTE, SECOND, date_from_days, weekday};
use super::field_order::FieldOrder;
use super::names::{DAYS, MONTHS, at, short};
use super::style::{DateFormat, DateStyle};
use super::zone;
use crate::{Context, Datum};

/// Appends a value of the types of this module; nothing for others.
pub fn write(value: &Datum, context: &Context, out: &mut String) {
    write_in(value, context.date_style, context, out);
}

/// The same in another DateStyle than the session's.
pub fn write_in(value: &Datum, style: DateStyle, context: &Context, out: &mut String) {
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
            date(year, month, day, style, out).and_then(|()| era(year, out))
        }
        Datum::Time(micros) => time(micros, out),
        Datum::TimeTz(micros, west) => time(micros, out).and_then(|()| offset(-west, out)),
        Datum::Timestamp(micros) => {
            let local = Civil::of(micros);
            timestamp(&local, style, out).and_then(|()| era(local.year, out))
        }
        Datum::TimestampTz(micros) => instant(micros, style, context, out),
        Datum::Interval(value) => interval::write(value, context.interval_style, out),
        _ => Ok(()),
    };
}

fn year_of_era(year: i64) -> i64 {
    if year > 0 { year } else { 1 - year }
}

fn date(year: i64, month: i64, day: i64, style: DateStyle, out: &mut String) -> std::fmt::Result {
    let year = year_of_era(year);
    let (first, second) = if style.order == FieldOrder::Dmy {
        (day, month)
    } else {
        (month, day)
    };
    match style.format {
        DateFormat::Iso => write!(out, "{year:04}-{month:02}-{day:02}"),
        DateFormat::Sql => write!(out, "{first:02}/{second:02}/{year:04}"),
        DateFormat::Postgres => write!(out, "{first:02}-{second:02}-{year:04}"),
        DateFormat::German => write!(out, "{day:02}.{month:02}.{year:04}"),
    }
}

fn era(year: i64, out: &mut String) -> std::fmt::Result {
    if year > 0 { Ok(()) } else { out.write_str(" BC") }
}

fn timestamp(local: &Civil, style: DateStyle, out: &mut String) -> std::fmt::Result {
    if style.format != DateFormat::Postgres {
        date(local.year, local.month, local.day, style, out)?;
        out.push(' ');
        return time(local.time, out);
    }
    let weekday = short(at(&DAYS, weekday(local.days())));
    let month = short(at(&MONTHS, local.month - 1));
    match style.order {
        FieldOrder::Dmy => write!(out, "{weekday} {:02} {month} ", local.day)?,
        FieldOrder::Mdy | FieldOrder::Ymd => write!(out, "{weekday} {month} {:02} ", local.day)?,
    }
    time(local.time, out)?;
    write!(out, " {:04}", year_of_era(local.year))
}

fn instant(utc: i64, style: DateStyle, context: &Context, out: &mut String) -> std::fmt::Result {
    let local = Civil::of(super::to_local(utc, context));
    timestamp(&local, style, out)?;
    match style.format {
        DateFormat::Iso => offset(zone::offset_at(&context.time_zone, utc), out)?,
        _ => write!(out, " {}", zone::abbreviation_at(&context.time_zone, utc))?,
    }
    era(local.year, out)
}

fn time(micros: i64, out: &mut String) -> std::fmt::Result {
    let (hour, minute) = (micros / HOUR, micros / MINUTE % 60);
    write!(out, "{hour:02}:{minute:02}:")?;
    seconds(micros % MINUTE, 2, out)
}

/// Appends seconds with at least `width` digits before the point, and no zeros at the end.
fn seconds(micros: i64, width: usize, out: &mut String) -> std::fmt::Result {
    let sign = if micros < 0 { "-" } else { "" };
    write!(out, "{sign}{:0width$}", micros.abs() / SECOND)?;
    let fraction = micros.abs() % SECOND;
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
