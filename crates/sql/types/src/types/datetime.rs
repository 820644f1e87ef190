//! Dates, times and intervals: their text forms, conversions, calendar and time zones.
//!
//! | module | purpose |
//! |---|---|
//! | [`calendar`] | days and microseconds, and the dates that they stand for |
//! | [`zone`], [`abbreviations`] | offsets and names of time zones |
//! | [`tokens`], [`words`], [`names`] | what texts consist of |
//! | [`read`], [`interval`] | the text of dates and times, and of intervals |
//! | [`field_order`] | whether day, month or year comes first |
//! | [`style`] | the settings DateStyle and IntervalStyle |
//! | [`fields`] | `interval day to second` and the like as typmods |
//! | [`write`](mod@write) | the other direction |
//! | [`convert`] | conversions between the types, rounding |

pub mod abbreviations;
pub mod calendar;
pub mod convert;
pub mod field_order;
pub mod fields;
pub mod interval;
pub mod names;
pub mod read;
pub mod style;
pub mod tokens;
pub mod words;
pub mod write;
pub mod zone;

pub use convert::{cast, round_to};
pub use write::write;

use calendar::{DAY, SECOND, UNIX_EPOCH_DAYS};
use interval::Range;
use read::Moment;

use crate::limits;
use crate::{Context, Datum, Oid, SqlError, SqlResult, Type};

/// Reads a value as PostgreSQL's input function of the type does, and applies the typmod.
pub fn parse(text: &str, ty: Type, context: &Context) -> SqlResult<Datum> {
    limits::DATETIME.check(text)?;
    if ty.oid == Oid::INTERVAL {
        let (range, _) = Range::of(ty.modifier);
        let interval =
            interval::read(text, range, context.interval_style).map_err(|fault| fault.error(text, ty))??;
        return Ok(round_to(Datum::Interval(interval), ty.modifier));
    }
    let moment = read::read(text, context, matches!(ty.oid, Oid::TIME | Oid::TIMETZ))
        .map_err(|fault| fault.error(text, ty))?;
    let value = match ty.oid {
        Oid::DATE => date(moment),
        Oid::TIME | Oid::TIMETZ => time(moment, ty.oid),
        Oid::TIMESTAMP => timestamp(moment, false).map(Datum::Timestamp),
        Oid::TIMESTAMPTZ => timestamp(moment, true).map(Datum::TimestampTz),
        _ => return Err(SqlError::internal("not a type of dates and times")),
    };
    let value = value.ok_or_else(|| {
        let name = if ty.oid == Oid::DATE { "date" } else { "timestamp" };
        let message = format!("{name} out of range: \"{text}\"");
        SqlError::datetime_overflow(message)
    })?;
    Ok(round_to(value, ty.modifier))
}

fn date(moment: Moment) -> Option<Datum> {
    let days = match moment {
        Moment::At { days, .. } => calendar::date(days)?,
        Moment::Epoch => -(UNIX_EPOCH_DAYS as i32),
        Moment::Infinity => i32::MAX,
        Moment::NegativeInfinity => i32::MIN,
    };
    Some(Datum::Date(days))
}

fn time(moment: Moment, oid: Oid) -> Option<Datum> {
    match moment {
        Moment::At { time, .. } if oid == Oid::TIME => Some(Datum::Time(time)),
        Moment::At { time, offset, .. } => Some(Datum::TimeTz(time, -offset)),
        _ => None,
    }
}

fn timestamp(moment: Moment, is_instant: bool) -> Option<i64> {
    match moment {
        Moment::At { days, time, offset } => {
            let offset = if is_instant { i64::from(offset) * SECOND } else { 0 };
            calendar::timestamp(days, time - offset)
        }
        Moment::Epoch => Some(-UNIX_EPOCH_DAYS * DAY),
        Moment::Infinity => Some(i64::MAX),
        Moment::NegativeInfinity => Some(i64::MIN),
    }
}

/// The date of a timestamp, with its infinities.
pub fn date_of(timestamp: i64) -> i32 {
    match timestamp {
        i64::MIN => i32::MIN,
        i64::MAX => i32::MAX,
        // Every other timestamp has fewer than 2^31 days.
        _ => timestamp.div_euclid(DAY) as i32,
    }
}

/// The local time in the session's time zone at an instant.
pub fn to_local(utc: i64, context: &Context) -> i64 {
    if !convert::is_finite(utc) {
        return utc;
    }
    utc.saturating_add(i64::from(zone::offset_at(&context.time_zone, utc)) * SECOND)
}

/// The instant at which the session's time zone shows a local time.
pub fn to_utc(local: i64, context: &Context) -> i64 {
    if !convert::is_finite(local) {
        return local;
    }
    local.saturating_sub(i64::from(zone::offset_of(&context.time_zone, local)) * SECOND)
}
