//! `to_char` of timestamps and intervals.

use super::names::{self, DAYS, MONTHS, ROMAN};
use super::template::{Case, Field, Item, Pattern, parse};
use super::unexpected;
use crate::args::text;
use crate::number_format::ordinal_suffix;
use meridian_sql_types::error::state;
use meridian_sql_types::types::datetime::calendar::{
    Civil, HOUR, JULIAN_EPOCH, MINUTE, SECOND, days_from_date, iso_year_start, weekday,
};
use meridian_sql_types::types::datetime::convert::is_finite;
use meridian_sql_types::types::datetime::{to_local, zone};
use meridian_sql_types::value::Interval;
use meridian_sql_types::{Context, Datum, SqlError, SqlResult};

/// The fields of a value. Those of an interval may be negative.
struct Fields {
    is_interval: bool,
    year: i64,
    month: i64,
    day: i64,
    day_of_year: i64,
    /// Microseconds of the day or of the interval.
    time: i64,
    /// Days since 2000-01-01.
    days: i64,
    /// Year and week by ISO 8601.
    iso_week: (i64, i64),
    /// The abbreviation and offset of the time zone.
    zone: Option<(String, i64)>,
}

impl Fields {
    fn of_timestamp(local: i64) -> Self {
        let civil = Civil::of(local);
        Self {
            is_interval: false,
            year: civil.year,
            month: civil.month,
            day: civil.day,
            day_of_year: civil.day_of_year(),
            time: civil.time,
            days: civil.days(),
            iso_week: civil.iso_week(),
            zone: None,
        }
    }

    fn of_interval(interval: Interval) -> Self {
        let (months, day) = (i64::from(interval.months), i64::from(interval.days));
        // PostgreSQL counts days from such a date, too, but month 0 is the December before.
        let (year, month) = ((months - 1).div_euclid(12), (months - 1).rem_euclid(12) + 1);
        let days = days_from_date(year, month, day);
        Self {
            is_interval: true,
            year: months / 12,
            month: months % 12,
            day,
            day_of_year: months * 30 + day,
            time: interval.micros,
            days,
            iso_week: Civil::of_day(days).iso_week(),
            zone: None,
        }
    }

    /// The year as people write it: 1 BC is 1.
    fn shown(&self, year: i64) -> i64 {
        if self.is_interval || year > 0 {
            year
        } else {
            1 - year
        }
    }
}

/// `to_char(timestamp, text)`, `to_char(timestamptz, text)`, `to_char(interval, text)`
pub fn to_char(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let template = text(args, 1)?;
    let fields = match args.first() {
        _ if template.is_empty() => return Ok(Datum::Null),
        Some(Datum::Timestamp(time) | Datum::TimestampTz(time)) if !is_finite(*time) => {
            return Ok(Datum::Null);
        }
        Some(Datum::Timestamp(local)) => Fields::of_timestamp(*local),
        Some(Datum::TimestampTz(utc)) => {
            let name = zone::abbreviation_at(&context.time_zone, *utc);
            let offset = zone::offset_at(&context.time_zone, *utc);
            Fields {
                zone: Some((name, offset.into())),
                ..Fields::of_timestamp(to_local(*utc, context))
            }
        }
        Some(Datum::Interval(interval)) if !interval.is_finite() => return Ok(Datum::Null),
        Some(Datum::Interval(interval)) => Fields::of_interval(*interval),
        _ => return Err(unexpected(args)),
    };
    let mut out = String::new();
    for item in parse(template)? {
        match item {
            Item::Pattern(pattern) => write(&fields, pattern, &mut out)?,
            Item::Space(c) | Item::Separator(c) | Item::Char(c) => out.push(c),
        }
    }
    Ok(Datum::text(out))
}

fn write(fields: &Fields, pattern: Pattern, out: &mut String) -> SqlResult<()> {
    if let Some((value, width)) = number(fields, pattern.field) {
        let is_fraction = matches!(
            pattern.field,
            Field::Millisecond | Field::Microsecond | Field::Fraction(_)
        );
        let width = if pattern.is_unpadded && !is_fraction {
            0
        } else {
            width
        };
        let digits = format!("{value:0width$}");
        out.push_str(&digits);
        if let Some(case) = pattern.ordinal.filter(|_| pattern.field != Field::ZoneMinute) {
            out.push_str(&case.apply(ordinal_suffix(digits.as_bytes())));
        }
        return Ok(());
    }
    if fields.is_interval && is_only_for_dates(pattern.field) {
        return Err(SqlError::new(
            state::INVALID_DATETIME_FORMAT,
            "invalid format specification for an interval value",
        )
        .hint("Intervals are not tied to specific calendar dates."));
    }
    let is_short = pattern.is_unpadded || pattern.is_translated;
    let name = |name: &str, width: usize| {
        let width = if is_short { 0 } else { width };
        format!("{:width$}", pattern.case.apply(name))
    };
    let offset = fields.zone.as_ref().map_or(0, |(_, offset)| *offset);
    let sign = if offset < 0 { '-' } else { '+' };
    let (offset_hour, offset_minute) = (offset.abs() / 3600, offset.abs() / 60 % 60);
    let day = names::at(&DAYS, weekday(fields.days));
    let month = names::at(&MONTHS, fields.month - 1);
    let is_afternoon = fields.time / HOUR % 24 >= 12;
    out.push_str(&match pattern.field {
        Field::Half { has_points } => half(pattern, has_points, is_afternoon, ["A.M.", "P.M."]),
        Field::Era { has_points } => half(pattern, has_points, fields.year <= 0, ["A.D.", "B.C."]),
        Field::DayName => name(day, 9),
        Field::ShortDayName => name(names::short(day), 0),
        Field::MonthName => name(month, 9),
        Field::ShortMonthName => name(names::short(month), 0),
        Field::RomanMonth => roman(fields, pattern),
        Field::Offset => {
            let width = if pattern.is_unpadded { 0 } else { 2 };
            let minutes = match offset_minute {
                0 => String::new(),
                minute => format!(":{minute:02}"),
            };
            format!("{sign}{offset_hour:0width$}{minutes}")
        }
        Field::ZoneHour => format!("{sign}{offset_hour:02}"),
        Field::Zone => match &fields.zone {
            Some((name, _)) if pattern.case == Case::Lower => name.to_ascii_lowercase(),
            Some((name, _)) => name.clone(),
            None => String::new(),
        },
        Field::YearWithComma => {
            let year = fields.shown(fields.year);
            let text = format!("{},{:03}", year / 1_000, year % 1_000);
            let ending = pattern
                .ordinal
                .map(|case| case.apply(ordinal_suffix(text.as_bytes())));
            text + &ending.unwrap_or_default()
        }
        _ => String::new(),
    });
    Ok(())
}

fn is_only_for_dates(field: Field) -> bool {
    matches!(
        field,
        Field::Era { .. }
            | Field::DayName
            | Field::ShortDayName
            | Field::MonthName
            | Field::ShortMonthName
            | Field::Weekday
            | Field::IsoWeekday
            | Field::Offset
            | Field::Zone
            | Field::ZoneHour
            | Field::ZoneMinute
    )
}

/// One of two abbreviations, with or without points.
fn half(pattern: Pattern, has_points: bool, is_second: bool, names: [&str; 2]) -> String {
    let [first, second] = names;
    let name = pattern.case.apply(if is_second { second } else { first });
    if has_points { name } else { name.replace('.', "") }
}

fn roman(fields: &Fields, pattern: Pattern) -> String {
    let index = match fields.month {
        // Months of an interval count around the year.
        0 if fields.year == 0 => return String::new(),
        0 if fields.year > 0 => 11,
        0 => 0,
        month if month < 0 => month + 12,
        month => month - 1,
    };
    let width = if pattern.is_unpadded { 0 } else { 4 };
    format!("{:width$}", pattern.case.apply(names::at(&ROMAN, index)))
}

/// The value and width of a field that is a number. A sign takes one more place.
fn number(fields: &Fields, field: Field) -> Option<(i64, usize)> {
    let padded = |value: i64, width: usize| Some((value, width + usize::from(value < 0)));
    let time = fields.time;
    let (hour, micro) = (time / HOUR, time % SECOND);
    let day = weekday(fields.days);
    let last_digits = |year: i64, digits: usize| {
        let year = fields.shown(year);
        let shown = match digits {
            1 => year % 10,
            2 => year % 100,
            3 => year % 1_000,
            _ => year,
        };
        Some((shown, digits + usize::from(fields.is_interval && fields.year < 0)))
    };
    match field {
        Field::Hour => padded(hour, 2),
        Field::HalfHour => {
            let shown = if hour % 12 == 0 { 12 } else { hour % 12 };
            Some((shown, 2 + usize::from(hour < 0)))
        }
        Field::Minute => padded(time / MINUTE % 60, 2),
        Field::Second => padded(time / SECOND % 60, 2),
        Field::Millisecond => Some((micro / 1_000, 3)),
        Field::Microsecond => Some((micro, 6)),
        Field::Fraction(digits) => {
            let unit = 10_i64.pow(6 - u32::try_from(digits).unwrap_or(6).min(6));
            Some((micro / unit, digits))
        }
        Field::SecondOfDay => Some((time / SECOND, 0)),
        Field::Month => padded(fields.month, 2),
        Field::Day => Some((fields.day, 2)),
        Field::DayOfYear => Some((fields.day_of_year, 3)),
        Field::Week => padded((fields.day_of_year - 1) / 7 + 1, 2),
        Field::WeekOfMonth => Some(((fields.day - 1) / 7 + 1, 0)),
        Field::Quarter if fields.month != 0 => Some(((fields.month - 1) / 3 + 1, 0)),
        Field::Century => {
            let century = match fields.year {
                year if fields.is_interval => year / 100,
                year if year > 0 => (year - 1) / 100 + 1,
                year => year / 100 - 1,
            };
            padded(century, 2)
        }
        Field::Year(digits) => last_digits(fields.year, digits),
        Field::IsoWeek => Some((fields.iso_week.1, 2)),
        Field::IsoYear(digits) => last_digits(fields.iso_week.0, digits),
        Field::IsoDayOfYear => Some((fields.days - iso_year_start(fields.iso_week.0) + 1, 3)),
        Field::Julian => Some((fields.days + JULIAN_EPOCH, 0)),
        _ if fields.is_interval => None,
        Field::ZoneMinute => {
            let offset = fields.zone.as_ref().map_or(0, |(_, offset)| *offset);
            Some((offset.abs() / 60 % 60, 2))
        }
        Field::Weekday => Some((day + 1, 0)),
        Field::IsoWeekday => Some(((day + 6) % 7 + 1, 0)),
        _ => None,
    }
}
