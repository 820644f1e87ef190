//! `date_trunc` and `date_bin`.

use super::parts::{Part, era};
use super::{not_recognized, not_supported, unexpected};
use crate::args::text;
use meridian_sql_types::types::datetime::calendar::{Civil, DAY, HOUR, MINUTE, SECOND, date_from_days};
use meridian_sql_types::types::datetime::calendar::{days_from_date, weekday};
use meridian_sql_types::types::datetime::convert::{checked_timestamp, is_finite};
use meridian_sql_types::types::datetime::interval::Unit;
use meridian_sql_types::types::datetime::zone::Zone;
use meridian_sql_types::value::Interval;
use meridian_sql_types::{Context, Datum, SqlError, SqlResult};

/// `date_trunc(text, X)` and `date_trunc(text, timestamptz, text)`
pub fn date_trunc(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let name = text(args, 0)?.to_ascii_lowercase();
    let value = args.get(1).ok_or_else(|| unexpected(args))?;
    if let Datum::Timestamp(time) | Datum::TimestampTz(time) = value
        && !is_finite(*time)
    {
        return Ok(value.clone());
    }
    let part = Part::unit(&name).ok_or_else(|| not_recognized(&name, value.type_of()))?;
    let unsupported = || not_supported(&name, value.type_of());
    match *value {
        Datum::Timestamp(local) => {
            let start = start(part, local).ok_or_else(unsupported)?;
            checked_timestamp(Some(start)).map(Datum::Timestamp)
        }
        Datum::TimestampTz(utc) => {
            let zone = match args.get(2) {
                Some(name) => Zone::find(name.as_text().unwrap_or_default())?,
                None => Zone::Rules(context.time_zone.clone()),
            };
            let offset = i64::from(zone.offset_at(utc)) * SECOND;
            let start = start(part, utc + offset).ok_or_else(unsupported)?;
            // An hour that comes twice keeps its offset. A day begins with its own.
            let offset = match length(part) {
                Some(_) => offset,
                None => i64::from(zone.offset_of(start)) * SECOND,
            };
            checked_timestamp(Some(start - offset)).map(Datum::TimestampTz)
        }
        Datum::Interval(interval) => {
            let error = || match part {
                Part::Unit(Unit::Week) => unsupported().detail("Months usually have fractional weeks."),
                _ => unsupported(),
            };
            truncate_interval(part, interval)
                .map(|cut| Datum::Interval(if interval.is_finite() { cut } else { interval }))
                .ok_or_else(error)
        }
        _ => Err(unexpected(args)),
    }
}

/// The length of a unit below a day, in microseconds.
fn length(part: Part) -> Option<i64> {
    match part {
        Part::Unit(Unit::Hour) => Some(HOUR),
        Part::Unit(Unit::Minute) => Some(MINUTE),
        Part::Unit(Unit::Second) => Some(SECOND),
        Part::Unit(Unit::Millisecond) => Some(1_000),
        Part::Unit(Unit::Microsecond) => Some(1),
        _ => None,
    }
}

/// The start of the unit that a local time is in.
fn start(part: Part, local: i64) -> Option<i64> {
    if let Some(length) = length(part) {
        return Some(local.div_euclid(length) * length);
    }
    let date = Civil::of(local);
    let first_of_era = |length| match era(date.year, length) {
        number if number > 0 => (number - 1) * length + 1,
        number => number * length + 1,
    };
    let (year, month, day) = match part {
        Part::Unit(Unit::Millennium) => (first_of_era(1_000), 1, 1),
        Part::Unit(Unit::Century) => (first_of_era(100), 1, 1),
        Part::Unit(Unit::Decade) => (date.year.div_euclid(10) * 10, 1, 1),
        Part::Unit(Unit::Year) => (date.year, 1, 1),
        Part::Quarter => (date.year, (date.month - 1) / 3 * 3 + 1, 1),
        Part::Unit(Unit::Month) => (date.year, date.month, 1),
        Part::Unit(Unit::Week) => date_from_days(date.days() - (weekday(date.days()) + 6) % 7),
        Part::Unit(Unit::Day) => (date.year, date.month, date.day),
        _ => return None,
    };
    // The start of an era may lie before the first timestamp. The caller checks.
    Some(days_from_date(year, month, day) * DAY)
}

fn truncate_interval(part: Part, interval: Interval) -> Option<Interval> {
    let Interval { months, days, micros } = interval;
    let unit = match part {
        Part::Unit(Unit::Millennium) => 12_000,
        Part::Unit(Unit::Century) => 1_200,
        Part::Unit(Unit::Decade) => 120,
        Part::Unit(Unit::Year) => 12,
        Part::Quarter => 3,
        Part::Unit(Unit::Month) => 1,
        Part::Unit(Unit::Day) => {
            return Some(Interval {
                micros: 0,
                ..interval
            });
        }
        _ => {
            let length = length(part)?;
            let micros = micros / length * length;
            return Some(Interval { months, days, micros });
        }
    };
    Some(Interval {
        months: months / unit * unit,
        ..Interval::default()
    })
}

/// `date_bin(interval, X, X)`
pub fn date_bin(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (stride, source, origin, wrap): (_, _, _, fn(i64) -> Datum) = match args {
        [
            Datum::Interval(stride),
            Datum::Timestamp(source),
            Datum::Timestamp(origin),
        ] => (stride, *source, *origin, Datum::Timestamp),
        [
            Datum::Interval(stride),
            Datum::TimestampTz(source),
            Datum::TimestampTz(origin),
        ] => (stride, *source, *origin, Datum::TimestampTz),
        _ => return Err(unexpected(args)),
    };
    if !is_finite(source) {
        return Ok(wrap(source));
    }
    if !is_finite(origin) {
        return Err(SqlError::datetime_overflow("origin out of range"));
    }
    if !stride.is_finite() {
        return Err(SqlError::datetime_overflow(
            "timestamps cannot be binned into infinite intervals",
        ));
    }
    if stride.months != 0 {
        let message = "timestamps cannot be binned into intervals containing months or years";
        return Err(SqlError::no_feature(message));
    }
    let stride = i64::from(stride.days)
        .checked_mul(DAY)
        .and_then(|days| days.checked_add(stride.micros))
        .ok_or_else(super::interval_out_of_range)?;
    if stride <= 0 {
        return Err(SqlError::datetime_overflow("stride must be greater than zero"));
    }
    let distance = source
        .checked_sub(origin)
        .ok_or_else(super::interval_out_of_range)?;
    checked_timestamp(Some(source - distance.rem_euclid(stride))).map(wrap)
}
