//! Writes intervals in the formats of IntervalStyle.

use std::fmt::{Result, Write};

use super::seconds;
use crate::types::datetime::calendar::{HOUR, MINUTE, SECOND};
use crate::types::datetime::style::IntervalStyle;
use crate::value::Interval;

/// Years, months, days, hours, minutes and microseconds, each with its sign.
type Fields = [i64; 6];

const UNITS: [&str; 5] = ["year", "mon", "day", "hour", "min"];

pub(super) fn write(value: Interval, style: IntervalStyle, out: &mut String) -> Result {
    if !value.is_finite() {
        return out.write_str(if value.micros < 0 { "-infinity" } else { "infinity" });
    }
    let (months, micros) = (i64::from(value.months), value.micros);
    let fields = [
        months / 12,
        months % 12,
        value.days.into(),
        micros / HOUR,
        micros / MINUTE % 60,
        micros % MINUTE,
    ];
    match (style, fields == [0; 6]) {
        (IntervalStyle::Postgres, _) => postgres(fields, out),
        (IntervalStyle::PostgresVerbose, true) => out.write_str("@ 0"),
        (IntervalStyle::PostgresVerbose, false) => verbose(fields, out),
        (IntervalStyle::SqlStandard, true) => out.write_str("0"),
        (IntervalStyle::SqlStandard, false) => sql_standard(fields, out),
        (IntervalStyle::Iso8601, true) => out.write_str("PT0S"),
        (IntervalStyle::Iso8601, false) => iso_8601(fields, out),
    }
}

/// The sign of the first field that is not 0.
fn sign(fields: &[i64]) -> i64 {
    fields
        .iter()
        .find(|field| **field != 0)
        .map_or(0, |field| field.signum())
}

fn plural(number: i64) -> &'static str {
    if number == 1 { "" } else { "s" }
}

/// Appends the time without its sign, with at least `width` digits for the hours.
fn clock([.., hours, minutes, micros]: Fields, width: usize, out: &mut String) -> Result {
    write!(out, "{:0width$}:{:02}:", hours.abs(), minutes.abs())?;
    seconds(micros.abs(), 2, out)
}

fn postgres(fields: Fields, out: &mut String) -> Result {
    // A positive field has a sign only after a negative one.
    let (mut space, mut plus) = ("", "");
    for (number, unit) in fields
        .into_iter()
        .zip(UNITS)
        .take(3)
        .filter(|(number, _)| *number != 0)
    {
        let sign = if number > 0 { plus } else { "" };
        write!(out, "{space}{sign}{number} {unit}{}", plural(number))?;
        (space, plus) = (" ", if number < 0 { "+" } else { "" });
    }
    match sign(&fields[3..]) {
        0 if !space.is_empty() => return Ok(()),
        -1 => write!(out, "{space}-")?,
        _ => write!(out, "{space}{plus}")?,
    }
    clock(fields, 2, out)
}

fn verbose(fields: Fields, out: &mut String) -> Result {
    let sign = sign(&fields);
    let fields @ [.., micros] = fields.map(|field| field * sign);
    out.push('@');
    for (number, unit) in fields.into_iter().zip(UNITS).filter(|(number, _)| *number != 0) {
        write!(out, " {number} {unit}{}", plural(number))?;
    }
    if micros != 0 {
        out.push(' ');
        seconds(micros, 1, out)?;
        out.push_str(if micros.abs() == SECOND { " sec" } else { " secs" });
    }
    out.write_str(if sign < 0 { " ago" } else { "" })
}

fn sql_standard(fields: Fields, out: &mut String) -> Result {
    let signs = [sign(&fields[..2]), fields[2].signum(), sign(&fields[3..])];
    let [years, months, days, ..] = fields.map(i64::abs);
    let minus = if sign(&fields) < 0 { "-" } else { "" };
    match signs {
        [_, 0, 0] => return write!(out, "{minus}{years}-{months}"),
        [0, 0, _] => out.push_str(minus),
        [0, day, time] if day != -time => write!(out, "{minus}{days} ")?,
        // The standard has no such interval, so each part gets its own sign.
        _ => {
            let [month, day, time] = signs.map(|sign| if sign < 0 { '-' } else { '+' });
            write!(out, "{month}{years}-{months} {day}{days} {time}")?;
        }
    }
    clock(fields, 1, out)
}

fn iso_8601(fields @ [.., micros]: Fields, out: &mut String) -> Result {
    out.push('P');
    for (number, designator) in fields.into_iter().zip("YMDHM".chars()) {
        if designator == 'H' && sign(&fields[3..]) != 0 {
            out.push('T');
        }
        if number != 0 {
            write!(out, "{number}{designator}")?;
        }
    }
    if micros != 0 {
        seconds(micros, 1, out)?;
        out.push('S');
    }
    Ok(())
}
