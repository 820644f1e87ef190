//! `extract` and `date_part`: single fields of dates, times and intervals.

use num_bigint::BigInt;

use super::{not_recognized, not_supported, unexpected};
use crate::args::text;
use crate::numeric;
use meridian_sql_types::types::datetime::calendar::{
    Civil, DAY, HOUR, JULIAN_EPOCH, MINUTE, SECOND, UNIX_EPOCH_DAYS, weekday,
};
use meridian_sql_types::types::datetime::convert::{is_finite, timestamp_of_date};
use meridian_sql_types::types::datetime::interval::Unit;
use meridian_sql_types::types::datetime::{to_local, words, zone};
use meridian_sql_types::types::numeric::{finite, round};
use meridian_sql_types::value::{Interval, Numeric};
use meridian_sql_types::{Context, Datum, SqlResult};

/// What can be asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// A unit, from microseconds to millennia.
    Unit(Unit),
    /// The quarter of the year.
    Quarter,
    /// The offset in seconds.
    Zone,
    /// Its hours.
    ZoneHour,
    /// Its minutes.
    ZoneMinute,
    /// Seconds since 1970.
    Epoch,
    /// The day of the week: Sunday is 0.
    Weekday,
    /// The day of the week: Sunday is 7.
    IsoWeekday,
    /// The day of the year.
    DayOfYear,
    /// The year that the ISO week belongs to.
    IsoYear,
    /// The Julian day.
    Julian,
    /// A word that is known, but is no part of anything.
    Other,
}

impl Part {
    /// The part that is a unit of intervals, or is measured like one.
    pub fn unit(name: &str) -> Option<Self> {
        Some(match name.get(..10).unwrap_or(name) {
            "qtr" | "quarter" => Self::Quarter,
            "timezone" => Self::Zone,
            "timezone_h" => Self::ZoneHour,
            "timezone_m" => Self::ZoneMinute,
            _ => Self::Unit(Unit::named(name)?),
        })
    }

    /// The part with this name in lower case.
    pub fn named(name: &str) -> Option<Self> {
        Self::unit(name).or_else(|| {
            Some(match name {
                "epoch" => Self::Epoch,
                "dow" => Self::Weekday,
                "isodow" => Self::IsoWeekday,
                "doy" => Self::DayOfYear,
                "isoyear" => Self::IsoYear,
                "j" | "jd" | "julian" => Self::Julian,
                "mm" => Self::Unit(Unit::Minute),
                _ => match words::find(name)? {
                    words::Word::Now
                    | words::Word::Day(_)
                    | words::Word::Midnight
                    | words::Word::Infinity
                    | words::Word::NegativeInfinity => Self::Other,
                    _ => return None,
                },
            })
        })
    }
}

/// The value of a part. Its digits after the point depend on the part.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Value {
    Null,
    Infinite {
        is_negative: bool,
    },
    Int(i64),
    /// Whole numbers and a part, which counts in units of so many digits after the point. They are
    /// added in this order, because floats are rounded at each step.
    Sum([i64; 3], i64, i64),
    /// A day and microseconds.
    Julian(i64, i64),
    /// Seconds since 1970 of a timestamp so late that its microseconds since then are too many.
    LateEpoch(i64),
}

impl Value {
    fn to_numeric(self) -> SqlResult<Datum> {
        Ok(Datum::Numeric(match self {
            Self::Null => return Ok(Datum::Null),
            Self::Infinite { is_negative: true } => Numeric::NegativeInfinity,
            Self::Infinite { is_negative: false } => Numeric::Infinity,
            Self::Int(value) => finite(BigInt::from(value), 0),
            Self::Sum(wholes, part, digits) => {
                let unit = if digits == 3 { 1_000 } else { SECOND };
                let whole = i128::from(wholes.iter().sum::<i64>()) * i128::from(unit);
                finite(BigInt::from(whole + i128::from(part)), digits)
            }
            Self::Julian(days, micros) => {
                let part = numeric::divide(&numeric::from_int(micros), &numeric::from_int(DAY))?;
                numeric::add(&numeric::from_int(days), &part)?
            }
            // This division rounds to four digits, as PostgreSQL does.
            Self::LateEpoch(timestamp) => {
                let micros = i128::from(timestamp) + i128::from(UNIX_EPOCH_DAYS * DAY);
                match numeric::divide(&numeric::from_int(micros), &numeric::from_int(SECOND))? {
                    Numeric::Finite(seconds) => Numeric::Finite(round(&seconds, 6)),
                    other => other,
                }
            }
        }))
    }

    fn to_float(self) -> Datum {
        Datum::Float8(match self {
            Self::Null => return Datum::Null,
            Self::Infinite { is_negative: true } => f64::NEG_INFINITY,
            Self::Infinite { is_negative: false } => f64::INFINITY,
            Self::Int(value) => value as f64,
            Self::Sum(wholes, part, digits) => {
                let part = part as f64 / if digits == 3 { 1e3 } else { 1e6 };
                wholes.iter().fold(part, |sum, &whole| sum + whole as f64)
            }
            Self::LateEpoch(timestamp) => (timestamp as f64 + (UNIX_EPOCH_DAYS * DAY) as f64) / 1e6,
            Self::Julian(days, micros) => days as f64 + micros as f64 / 1e6 / 86_400.0,
        })
    }
}

/// `extract(text, X)`
pub fn extract(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    part(context, args)?.to_numeric()
}

/// `date_part(text, X)`
pub fn date_part(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    if let [name, Datum::Date(date)] = args {
        let start = Datum::Timestamp(timestamp_of_date(*date)?);
        return Ok(part(context, &[name.clone(), start])?.to_float());
    }
    part(context, args).map(Value::to_float)
}

fn part(context: &Context, args: &[Datum]) -> SqlResult<Value> {
    let name = text(args, 0)?.to_ascii_lowercase();
    let value = args.get(1).ok_or_else(|| unexpected(args))?;
    let has_date = matches!(
        value,
        Datum::Date(_) | Datum::Timestamp(_) | Datum::TimestampTz(_)
    );
    let part = Part::named(&name)
        .filter(|&part| has_date || part != Part::Other)
        .ok_or_else(|| not_recognized(&name, value.type_of()))?;
    let found = match *value {
        Datum::Date(days) if days == i32::MIN || days == i32::MAX => {
            if of_clock(part, 0).or_else(|| of_zone(part, 0)).is_some() {
                None
            } else {
                of_infinity(part, days < 0)
            }
        }
        Datum::Date(days) => {
            let start = Civil::of_day(days.into());
            match part {
                Part::Julian => Some(Value::Int(start.days() + JULIAN_EPOCH)),
                Part::Epoch => Some(Value::Int((start.days() + UNIX_EPOCH_DAYS) * 86_400)),
                _ => of_date(part, &start),
            }
        }
        Datum::Timestamp(local) if !is_finite(local) => of_infinity(part, local < 0),
        Datum::Timestamp(local) => of_timestamp(part, local, local),
        Datum::TimestampTz(utc) if !is_finite(utc) => of_infinity(part, utc < 0),
        Datum::TimestampTz(utc) => of_zone(part, zone::offset_at(&context.time_zone, utc))
            .or_else(|| of_timestamp(part, to_local(utc, context), utc)),
        Datum::Time(time) if part == Part::Epoch => Some(Value::Sum([0; 3], time, 6)),
        Datum::Time(time) => of_clock(part, time),
        Datum::TimeTz(time, west) if part == Part::Epoch => Some(Value::Sum([west.into(), 0, 0], time, 6)),
        Datum::TimeTz(time, west) => of_zone(part, -west).or_else(|| of_clock(part, time)),
        Datum::Interval(interval) if !interval.is_finite() => match part {
            Part::Unit(Unit::Hour | Unit::Day) => of_infinity(Part::Epoch, interval.micros < 0),
            Part::Unit(_) | Part::Quarter | Part::Epoch => of_infinity(part, interval.micros < 0),
            _ => None,
        },
        Datum::Interval(interval) => of_interval(part, interval),
        _ => return Err(unexpected(args)),
    };
    found.ok_or_else(|| not_supported(&name, value.type_of()))
}

/// Monotonically increasing fields are infinite, the others unknown.
fn of_infinity(part: Part, is_negative: bool) -> Option<Value> {
    match part {
        Part::Unit(Unit::Year | Unit::Decade | Unit::Century | Unit::Millennium)
        | Part::IsoYear
        | Part::Julian
        | Part::Epoch => Some(Value::Infinite { is_negative }),
        Part::Other => None,
        _ => Some(Value::Null),
    }
}

fn of_zone(part: Part, offset: i32) -> Option<Value> {
    let offset = i64::from(offset);
    match part {
        Part::Zone => Some(Value::Int(offset)),
        Part::ZoneHour => Some(Value::Int(offset / 3600)),
        Part::ZoneMinute => Some(Value::Int(offset / 60 % 60)),
        _ => None,
    }
}

/// `utc` is the instant that the epoch counts to.
fn of_timestamp(part: Part, local: i64, utc: i64) -> Option<Value> {
    let civil = Civil::of(local);
    match part {
        Part::Epoch => Some(match utc.checked_add(UNIX_EPOCH_DAYS * DAY) {
            Some(micros) => Value::Sum([0; 3], micros, 6),
            None => Value::LateEpoch(utc),
        }),
        Part::Julian => Some(Value::Julian(civil.days() + JULIAN_EPOCH, civil.time)),
        _ => of_clock(part, civil.time).or_else(|| of_date(part, &civil)),
    }
}

fn of_clock(part: Part, micros: i64) -> Option<Value> {
    let Part::Unit(unit) = part else { return None };
    let seconds = micros / SECOND % 60;
    Some(match unit {
        Unit::Microsecond => Value::Int(micros % MINUTE),
        Unit::Millisecond => Value::Sum([seconds * 1_000, 0, 0], micros % SECOND, 3),
        Unit::Second => Value::Sum([seconds, 0, 0], micros % SECOND, 6),
        Unit::Minute => Value::Int(micros / MINUTE % 60),
        Unit::Hour => Value::Int(micros / HOUR),
        _ => return None,
    })
}

/// There is no year 0: the year before 1 is -1.
fn without_zero(year: i64) -> i64 {
    if year > 0 { year } else { year - 1 }
}

/// The number of a century or millennium, which begins with a year that ends in 1.
pub fn era(year: i64, length: i64) -> i64 {
    if year > 0 {
        (year + length - 1) / length
    } else {
        -((length - year) / length)
    }
}

fn of_date(part: Part, date: &Civil) -> Option<Value> {
    let day = weekday(date.days());
    Some(Value::Int(match part {
        Part::Unit(Unit::Day) => date.day,
        Part::Unit(Unit::Week) => date.iso_week().1,
        Part::Unit(Unit::Month) => date.month,
        Part::Unit(Unit::Year) => without_zero(date.year),
        Part::Unit(Unit::Decade) => date.year.div_euclid(10),
        Part::Unit(Unit::Century) => era(date.year, 100),
        Part::Unit(Unit::Millennium) => era(date.year, 1_000),
        Part::Quarter => (date.month + 2) / 3,
        Part::Weekday => day,
        Part::IsoWeekday => (day + 6) % 7 + 1,
        Part::DayOfYear => date.day_of_year(),
        Part::IsoYear => without_zero(date.iso_week().0),
        _ => return None,
    }))
}

fn of_interval(part: Part, interval: Interval) -> Option<Value> {
    let (years, months) = (i64::from(interval.months / 12), i64::from(interval.months % 12));
    let days = i64::from(interval.days);
    Some(Value::Int(match part {
        Part::Unit(Unit::Day) => days,
        Part::Unit(Unit::Month) => months,
        Part::Unit(Unit::Year) => years,
        Part::Unit(Unit::Decade) => years / 10,
        Part::Unit(Unit::Century) => years / 100,
        Part::Unit(Unit::Millennium) => years / 1_000,
        Part::Quarter => months / 3 + 1,
        Part::Epoch => {
            // A year has 365.25 days.
            let wholes = [years * 31_557_600, months * 30 * 86_400, days * 86_400];
            return Some(Value::Sum(wholes, interval.micros, 6));
        }
        _ => return of_clock(part, interval.micros),
    }))
}
