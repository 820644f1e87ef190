//! `to_date` and `to_timestamp`: read a text by a template.

mod input;
pub mod strictly;

use input::{Input, Slot, in_range, is_space, leading_integer, syntax};

use super::names::{DAYS, MONTHS, ROMAN};
use super::template::{Field, Item, Pattern, is_separator, parse};
use crate::args::text;
use meridian_sql_types::error::state;
use meridian_sql_types::types::datetime::calendar::{self, JULIAN_EPOCH, SECOND};
use meridian_sql_types::types::datetime::calendar::{
    date_from_days, days_from_date, days_in_month, iso_year_start,
};
use meridian_sql_types::types::datetime::convert::{timestamp_out_of_range, utc_of};
use meridian_sql_types::types::datetime::round_to;
use meridian_sql_types::{Context, Datum, SqlError, SqlResult};

/// How dates are counted. One template must not mix them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Calendar {
    Gregorian,
    IsoWeek,
}

fn calendar_of(field: Field) -> Option<Calendar> {
    match field {
        Field::IsoDayOfYear | Field::IsoWeekday | Field::IsoWeek | Field::IsoYear(_) => {
            Some(Calendar::IsoWeek)
        }
        Field::DayOfYear
        | Field::Day
        | Field::Weekday
        | Field::Month
        | Field::MonthName
        | Field::ShortMonthName
        | Field::RomanMonth
        | Field::Week
        | Field::WeekOfMonth
        | Field::YearWithComma
        | Field::Year(_) => Some(Calendar::Gregorian),
        _ => None,
    }
}

/// What a text says.
#[derive(Default)]
struct Found {
    calendar: Option<Calendar>,
    is_half_day: bool,
    pm: Slot,
    hour: Slot,
    minute: Slot,
    second: Slot,
    second_of_day: Slot,
    /// From 1 for Sunday.
    weekday: Slot,
    day: Slot,
    day_of_year: Slot,
    month: Slot,
    millisecond: Slot,
    microsecond: Slot,
    /// Digits of the fraction to which the result is rounded.
    precision: usize,
    year: Slot,
    /// How many digits the year's pattern has.
    year_digits: usize,
    bc: Slot,
    week: Slot,
    week_of_month: Slot,
    century: Slot,
    julian: Slot,
    /// 1 or -1 if there is a time zone.
    zone_sign: i64,
    zone_hour: Slot,
    zone_minute: Slot,
}

/// Years with fewer digits than four are near 2020.
fn near_2020(year: i64) -> i64 {
    match year {
        ..70 => year + 2000,
        70..100 => year + 1900,
        100..520 => year + 2000,
        520..1000 => year + 1000,
        _ => year,
    }
}

/// Whether no digit can follow a pattern, so that its number may have any length.
fn is_open(pattern: &Pattern, next: Option<&Item>) -> bool {
    pattern.is_unpadded
        || pattern.ordinal.is_some()
        || match next {
            None => true,
            Some(Item::Pattern(next)) => !next.field.is_digits(),
            Some(Item::Space(c) | Item::Separator(c) | Item::Char(c)) => !c.is_ascii_digit(),
        }
}

/// Reads a text. Without FX, spaces in it are free, and a separator matches another one or nothing.
fn scan(text: &str, template: &str) -> SqlResult<Found> {
    let (mut found, mut is_exact) = (Found::default(), false);
    let mut input = Input { text, position: 0 };
    // Characters that were skipped beyond those of the template.
    let mut extra = 0;
    let items = parse(template)?;
    for (index, item) in items.iter().enumerate() {
        if input.rest().is_empty() {
            break;
        }
        let is_pattern = matches!(item, Item::Pattern(pattern) if pattern.field != Field::Exact);
        let is_first_text = index == 0 && !matches!(item, Item::Pattern(_));
        if !is_exact && (is_pattern || is_first_text) {
            extra += input.skip_spaces();
        }
        match item {
            Item::Space(_) | Item::Separator(_) if !is_exact => {
                extra -= 1;
                if input.peek().is_some_and(|c| is_space(c) || is_separator(c)) {
                    input.skip();
                    extra += 1;
                }
            }
            Item::Char(_) if !is_exact && extra > 0 => extra -= 1,
            Item::Space(_) | Item::Separator(_) | Item::Char(_) => input.skip(),
            Item::Pattern(pattern) if pattern.field == Field::Exact => is_exact = true,
            Item::Pattern(pattern) => {
                found.read(pattern, items.get(index + 1), extra, &mut input)?;
                if !is_exact {
                    extra = input.skip_spaces();
                }
            }
        }
    }
    Ok(found)
}

impl Found {
    fn read(
        &mut self,
        pattern: &Pattern,
        next: Option<&Item>,
        extra: i64,
        input: &mut Input,
    ) -> SqlResult<()> {
        if let Some(calendar) = calendar_of(pattern.field) {
            if self.calendar.is_some_and(|other| other != calendar) {
                let hint = "Do not mix Gregorian and ISO week date conventions in a formatting template.";
                return Err(syntax("invalid combination of date conventions").hint(hint));
            }
            self.calendar = Some(calendar);
        }
        let is_open = is_open(pattern, next);
        let width = pattern.width();
        let mut ignored = Slot::default();
        let slot = match pattern.field {
            Field::Hour => &mut self.hour,
            Field::HalfHour => {
                self.is_half_day = true;
                &mut self.hour
            }
            Field::Minute => &mut self.minute,
            Field::Second => &mut self.second,
            Field::SecondOfDay => &mut self.second_of_day,
            Field::Month => &mut self.month,
            Field::DayOfYear | Field::IsoDayOfYear => &mut self.day_of_year,
            Field::Day => &mut self.day,
            Field::Weekday => &mut self.weekday,
            Field::Week | Field::IsoWeek => &mut self.week,
            Field::WeekOfMonth => &mut self.week_of_month,
            Field::Century => &mut self.century,
            Field::Julian => &mut self.julian,
            // The quarter says nothing that the month does not.
            Field::Quarter => &mut ignored,
            Field::ZoneHour => {
                self.zone_sign = match input.peek() {
                    Some(c @ ('+' | '-' | ' ')) => {
                        input.skip();
                        if c == '-' { -1 } else { 1 }
                    }
                    // The sign may have been taken for a separator.
                    _ if extra > 0
                        && input
                            .text
                            .get(..input.position)
                            .unwrap_or_default()
                            .ends_with('-') =>
                    {
                        -1
                    }
                    _ => 1,
                };
                &mut self.zone_hour
            }
            Field::ZoneMinute => {
                self.zone_sign = if self.zone_sign < 0 { -1 } else { 1 };
                &mut self.zone_minute
            }
            _ => return self.read_special(pattern, is_open, input),
        };
        input.number(slot, width, pattern, is_open)?;
        skip_ordinal(pattern, input);
        Ok(())
    }

    /// Fields that are not simply a number.
    fn read_special(&mut self, pattern: &Pattern, is_open: bool, input: &mut Input) -> SqlResult<()> {
        let width = pattern.width();
        match pattern.field {
            Field::Half { has_points } => {
                let names = if has_points {
                    ["A.M.", "P.M."]
                } else {
                    ["AM", "PM"]
                };
                self.is_half_day = true;
                self.pm.set(input.name(&names, 4, pattern)?, pattern)
            }
            Field::Era { has_points } => {
                let names = if has_points {
                    ["A.D.", "B.C."]
                } else {
                    ["AD", "BC"]
                };
                self.bc.set(input.name(&names, 4, pattern)?, pattern)
            }
            Field::MonthName => self.month.set(input.name(&MONTHS, 9, pattern)? + 1, pattern),
            Field::ShortMonthName => self.month.set(input.name(&MONTHS, 3, pattern)? + 1, pattern),
            Field::RomanMonth => self.month.set(input.name(&ROMAN, 4, pattern)? + 1, pattern),
            Field::DayName | Field::ShortDayName => {
                let length = if pattern.field == Field::DayName { 9 } else { 3 };
                // PostgreSQL compares before it counts from 1, so that two names always conflict.
                self.weekday.set(input.name(&DAYS, length, pattern)?, pattern)?;
                self.weekday.0 += 1;
                Ok(())
            }
            Field::IsoWeekday => {
                input.number(&mut self.weekday, 1, pattern, is_open)?;
                // Sunday is 7 there, and 1 here.
                self.weekday.0 = if self.weekday.0 >= 7 {
                    1
                } else {
                    self.weekday.0 + 1
                };
                skip_ordinal(pattern, input);
                Ok(())
            }
            Field::Millisecond => {
                let used = input.number(&mut self.millisecond, 3, pattern, is_open)?;
                self.millisecond.0 *= fraction_unit(used, 3);
                skip_ordinal(pattern, input);
                Ok(())
            }
            Field::Microsecond | Field::Fraction(_) => {
                let width = match pattern.field {
                    Field::Fraction(digits) => {
                        self.precision = digits;
                        digits
                    }
                    _ => 6,
                };
                let used = input.number(&mut self.microsecond, width, pattern, is_open)?;
                self.microsecond.0 *= fraction_unit(used, 6);
                skip_ordinal(pattern, input);
                Ok(())
            }
            Field::YearWithComma => {
                let rest = input.rest();
                let (thousands, used) = match leading_integer(rest) {
                    (_, 0) => (None, 0),
                    found => found,
                };
                let years = rest.get(used..).and_then(|rest| rest.strip_prefix(','));
                let years = years.map(|years| leading_integer(years.get(..3).unwrap_or(years)));
                let (Some(thousands), Some((Some(years), digits @ 1..))) = (thousands, years) else {
                    return Err(syntax("invalid input string for \"Y,YYY\""));
                };
                let year = thousands.saturating_mul(1_000).saturating_add(years);
                self.year.set(in_range(Some(year), pattern)?, pattern)?;
                self.year_digits = 4;
                input.position += used + 1 + digits;
                skip_ordinal(pattern, input);
                Ok(())
            }
            Field::Year(digits) | Field::IsoYear(digits) => {
                let used = input.number(&mut self.year, width, pattern, is_open)?;
                if digits < 4 && used < 4 {
                    self.year.0 = near_2020(self.year.0);
                }
                self.year_digits = digits;
                skip_ordinal(pattern, input);
                Ok(())
            }
            _ => Err(SqlError::no_feature(format!(
                "formatting field \"{}\" is only supported in to_char",
                pattern.name()
            ))),
        }
    }

    /// The astronomical year, if the text has one.
    fn year(&self) -> Option<i64> {
        let is_bc = self.bc.0 != 0;
        let century = if is_bc { -self.century.0 } else { self.century.0 };
        if self.year.0 == 0 {
            return match century {
                0 => None,
                1.. => Some((century - 1) * 100 + 1),
                _ => Some(century * 100 + 1),
            };
        }
        if century == 0 || self.year_digits > 2 {
            let year = if is_bc { -self.year.0 } else { self.year.0 };
            return Some(if year < 0 { year + 1 } else { year });
        }
        // The last digits of the year count in the century.
        Some(match (self.year.0 % 100, century >= 0) {
            (0, true) => century * 100,
            (0, false) => century * 100 + 1,
            (year, true) => (century - 1) * 100 + year,
            (year, false) => (century + 1) * 100 - year + 1,
        })
    }

    /// Days since 2000-01-01; `None` if there is no such date.
    fn days(&self) -> SqlResult<Option<i64>> {
        let found_year = self.year();
        let mut year = found_year.unwrap_or(0);
        let (mut month, mut day) = (1, 1);
        let mut day_of_year = self.day_of_year.0;
        if self.julian.0 != 0 {
            (year, month, day) = date_from_days(self.julian.0 - JULIAN_EPOCH);
        }
        let is_iso = self.calendar == Some(Calendar::IsoWeek);
        if self.week.0 != 0 && is_iso {
            let day_of_week = match self.weekday.0 {
                0 => 0,
                1 => 6,
                weekday => weekday - 2,
            };
            let days = iso_year_start(year) + (self.week.0 - 1) * 7 + day_of_week;
            (year, month, day) = date_from_days(days);
        } else if self.week.0 != 0 {
            day_of_year = (self.week.0 - 1) * 7 + 1;
        }
        if self.week_of_month.0 != 0 {
            day = (self.week_of_month.0 - 1) * 7 + 1;
        } else if self.day.0 != 0 {
            day = self.day.0;
        }
        if self.month.0 != 0 {
            month = self.month.0;
        }
        if day_of_year != 0 && (month <= 1 || day <= 1) {
            if year == 0 && self.bc.0 == 0 {
                return Err(syntax("cannot calculate day of year without year information"));
            }
            if is_iso {
                return Ok(Some(iso_year_start(year) + day_of_year - 1));
            }
            let found = date_from_days(days_from_date(year, 1, 1) + day_of_year - 1);
            if found.0 != year {
                return Ok(None);
            }
            month = if month <= 1 { found.1 } else { month };
            day = if day <= 1 { found.2 } else { day };
        }
        let is_valid = (1..=12).contains(&month) && (1..=days_in_month(year, month)).contains(&day);
        Ok(is_valid.then(|| days_from_date(year, month, day)))
    }

    /// Microseconds since midnight; `None` if there is no such time.
    fn time(&self) -> SqlResult<Option<i64>> {
        let total = self.second_of_day.0;
        let or = |slot: Slot, other: i64| if slot.0 == 0 { other } else { slot.0 };
        let mut hour = or(self.hour, total / 3_600);
        let minute = or(self.minute, total / 60 % 60);
        let second = or(self.second, total % 60);
        if self.is_half_day {
            if !(1..=12).contains(&hour) {
                let message = format!("hour \"{hour}\" is invalid for the 12-hour clock");
                let hint = "Use the 24-hour clock, or give an hour between 1 and 12.";
                return Err(syntax(message).hint(hint));
            }
            hour = hour % 12 + if self.pm.0 != 0 { 12 } else { 0 };
        }
        let micros = self.millisecond.0 * 1_000 + self.microsecond.0;
        let is_valid = (0..24).contains(&hour)
            && (0..60).contains(&minute)
            && (0..60).contains(&second)
            && (0..SECOND).contains(&micros);
        Ok(is_valid.then(|| ((hour * 60 + minute) * 60 + second) * SECOND + micros))
    }
}

/// The value of the last digit of a fraction in its smallest unit: 25 ms are 250.
fn fraction_unit(used: usize, width: usize) -> i64 {
    let missing = u32::try_from(width.saturating_sub(used)).unwrap_or_default();
    10_i64.pow(missing)
}

/// "TH" in the template skips two characters.
fn skip_ordinal(pattern: &Pattern, input: &mut Input) {
    if pattern.ordinal.is_some() {
        input.skip();
        input.skip();
    }
}

fn read(source: &str, template: &str) -> SqlResult<(Found, i64, i64)> {
    check(scan(source, template)?, source)
}

/// Computes the date and time. Their order of checks decides which error is reported.
fn check(found: Found, source: &str) -> SqlResult<(Found, i64, i64)> {
    let (time, days) = (found.time()?, found.days()?);
    let field = || {
        let message = format!("date/time field value out of range: \"{source}\"");
        SqlError::datetime_overflow(message)
    };
    let (days, time) = (days.ok_or_else(field)?, time.ok_or_else(field)?);
    let (hour, minute) = (found.zone_hour.0, found.zone_minute.0);
    if found.zone_sign != 0 && (!(0..=15).contains(&hour) || !(0..60).contains(&minute)) {
        let message = format!("time zone displacement out of range: \"{source}\"");
        return Err(SqlError::new(
            state::INVALID_TIME_ZONE_DISPLACEMENT_VALUE,
            message,
        ));
    }
    Ok((found, days, time))
}

/// `to_date(text, text)`
pub fn to_date(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let source = text(args, 0)?;
    let (_, days, _) = read(source, text(args, 1)?)?;
    calendar::date(days).map(Datum::Date).ok_or_else(|| {
        let message = format!("date out of range: \"{source}\"");
        SqlError::datetime_overflow(message)
    })
}

/// `to_timestamp(text, text)`
pub fn to_timestamp(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (found, days, time) = read(text(args, 0)?, text(args, 1)?)?;
    let local = calendar::timestamp(days, time).ok_or_else(timestamp_out_of_range)?;
    let utc = if found.zone_sign == 0 {
        utc_of(local, context)?
    } else {
        let offset = (found.zone_hour.0 * 60 + found.zone_minute.0) * 60 * found.zone_sign;
        calendar::timestamp(0, local - offset * SECOND).ok_or_else(timestamp_out_of_range)?
    };
    let precision = match found.precision {
        0 => 6,
        digits => digits as i32,
    };
    Ok(round_to(Datum::TimestampTz(utc), precision))
}
