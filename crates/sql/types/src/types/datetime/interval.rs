//! Parses intervals: `1 day 2 hours`, `1-2`, `1:30`, `@ 3 mons ago`, `P1Y2M`.

use super::calendar::{DAY, HOUR, MINUTE, SECOND};
use super::read::clock;
use super::style::IntervalStyle;
use super::tokens::{Fault, Kind, fraction, integer, small_integer, split};
use crate::value::Interval;
use crate::{SqlError, SqlResult};

impl Interval {
    /// `infinity`. As in PostgreSQL 17, all fields are at their limits, so it sorts last.
    pub const INFINITY: Self = Self {
        months: i32::MAX,
        days: i32::MAX,
        micros: i64::MAX,
    };
    /// `-infinity`
    pub const NEG_INFINITY: Self = Self {
        months: i32::MIN,
        days: i32::MIN,
        micros: i64::MIN,
    };

    /// The infinity with this sign.
    pub fn infinite(is_negative: bool) -> Self {
        if is_negative {
            Self::NEG_INFINITY
        } else {
            Self::INFINITY
        }
    }

    /// Whether it is neither of the infinities.
    pub fn is_finite(self) -> bool {
        self != Self::INFINITY && self != Self::NEG_INFINITY
    }
}

/// A unit of intervals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// 1,000 years
    Millennium,
    /// 100 years
    Century,
    /// 10 years
    Decade,
    /// 12 months
    Year,
    /// A month
    Month,
    /// 7 days
    Week,
    /// A day
    Day,
    /// An hour
    Hour,
    /// A minute
    Minute,
    /// A second
    Second,
    /// 1/1,000 second
    Millisecond,
    /// 1/1,000,000 second
    Microsecond,
}

impl Unit {
    /// The unit with this name, abbreviated or in the plural. Names count up to their tenth letter.
    pub fn named(name: &str) -> Option<Self> {
        let name = name.get(..10).unwrap_or(name);
        Some(match name {
            "mil" | "millennia" | "millennium" | "mils" => Self::Millennium,
            "c" | "cent" | "centuries" | "century" => Self::Century,
            "dec" | "decade" | "decades" | "decs" => Self::Decade,
            "y" | "year" | "years" | "yr" | "yrs" => Self::Year,
            "mon" | "mons" | "month" | "months" => Self::Month,
            "w" | "week" | "weeks" => Self::Week,
            "d" | "day" | "days" => Self::Day,
            "h" | "hour" | "hours" | "hr" | "hrs" => Self::Hour,
            "m" | "min" | "mins" | "minute" | "minutes" => Self::Minute,
            "s" | "sec" | "second" | "seconds" | "secs" => Self::Second,
            "ms" | "msec" | "msecs" | "msecond" | "mseconds" | "millisecon" => Self::Millisecond,
            "us" | "usec" | "usecs" | "usecond" | "useconds" | "microsecon" => Self::Microsecond,
            _ => return None,
        })
    }
}

/// The fields of an interval's typmod, as bits: `interval day to second` is all from day to
/// second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range(i32);

impl Range {
    const MONTH: i32 = 1 << 1;
    const DAY: i32 = 1 << 3;
    const HOUR: i32 = 1 << 10;
    const MINUTE: i32 = 1 << 11;
    const SECOND: i32 = 1 << 12;

    /// The range and precision of a typmod; a typmod up to 6 is only a precision.
    pub fn of(modifier: i32) -> (Self, Option<i32>) {
        match modifier {
            ..0 => (Self(0), None),
            0..=6 => (Self(0), Some(modifier)),
            _ => {
                let precision = modifier & 0xffff;
                let range = modifier >> 16 & 0x7fff;
                let range = if range == 0x7fff { 0 } else { range };
                (Self(range), Some(precision).filter(|&precision| precision <= 6))
            }
        }
    }

    /// The unit of a number without one: the smallest of the range.
    fn smallest(self) -> Unit {
        let has = |field: i32| self.0 & field != 0;
        if self.0 == 0 || has(Self::SECOND) {
            Unit::Second
        } else if has(Self::MINUTE) {
            Unit::Minute
        } else if has(Self::HOUR) {
            Unit::Hour
        } else if has(Self::DAY) {
            Unit::Day
        } else if has(Self::MONTH) {
            Unit::Month
        } else {
            Unit::Year
        }
    }

    /// Removes what is smaller than the range.
    pub fn cut(self, interval: Interval) -> Interval {
        let Interval { months, days, micros } = interval;
        let (months, days, micros) = match self.smallest() {
            Unit::Year => (months / 12 * 12, 0, 0),
            Unit::Month => (months, 0, 0),
            Unit::Day => (months, days, 0),
            Unit::Hour => (months, days, micros / HOUR * HOUR),
            Unit::Minute => (months, days, micros / MINUTE * MINUTE),
            _ => return interval,
        };
        Interval { months, days, micros }
    }
}

/// An interval whose parts are being added up.
#[derive(Clone, Copy, Debug, Default)]
struct Sum {
    years: i32,
    months: i32,
    days: i32,
    micros: i64,
}

fn add_small(sum: &mut i32, value: i64) -> Option<()> {
    *sum = sum.checked_add(i32::try_from(value).ok()?)?;
    Some(())
}

impl Sum {
    /// Adds a number of units: its whole part and its fraction, which both have its sign.
    fn add(&mut self, whole: i64, fraction: f64, unit: Unit) -> Result<(), Fault> {
        self.try_add(whole, fraction, unit).ok_or(Fault::IntervalField)
    }

    fn try_add(&mut self, whole: i64, fraction: f64, unit: Unit) -> Option<()> {
        match unit {
            Unit::Millennium => self.add_years(whole, fraction, 1_000),
            Unit::Century => self.add_years(whole, fraction, 100),
            Unit::Decade => self.add_years(whole, fraction, 10),
            Unit::Year => self.add_years(whole, fraction, 1),
            Unit::Month => {
                add_small(&mut self.months, whole)?;
                self.add_part_of_days(fraction * 30.0)
            }
            Unit::Week => {
                add_small(&mut self.days, whole.checked_mul(7)?)?;
                self.add_part_of_days(fraction * 7.0)
            }
            Unit::Day => {
                add_small(&mut self.days, whole)?;
                self.add_micros(0, fraction, DAY)
            }
            Unit::Hour => self.add_micros(whole, fraction, HOUR),
            Unit::Minute => self.add_micros(whole, fraction, MINUTE),
            Unit::Second => self.add_micros(whole, fraction, SECOND),
            Unit::Millisecond => self.add_micros(whole, fraction, 1_000),
            Unit::Microsecond => self.add_micros(whole, fraction, 1),
        }
    }

    /// Fractions of years become whole months.
    fn add_years(&mut self, whole: i64, fraction: f64, years: i64) -> Option<()> {
        add_small(&mut self.years, whole.checked_mul(years)?)?;
        let months = (fraction * years as f64 * 12.0).round_ties_even();
        add_small(&mut self.months, months as i64)
    }

    fn add_part_of_days(&mut self, days: f64) -> Option<()> {
        add_small(&mut self.days, days.trunc() as i64)?;
        self.add_micros(0, days.fract(), DAY)
    }

    fn add_micros(&mut self, whole: i64, fraction: f64, unit: i64) -> Option<()> {
        let part = fraction * unit as f64;
        // Halves are rounded towards zero.
        let rounding = if part.fract().abs() > 0.5 {
            part.signum()
        } else {
            0.0
        };
        let part = part.trunc() as i64 + rounding as i64;
        self.micros = self
            .micros
            .checked_add(whole.checked_mul(unit)?)?
            .checked_add(part)?;
        Some(())
    }

    fn negate(self) -> Option<Self> {
        Some(Self {
            years: self.years.checked_neg()?,
            months: self.months.checked_neg()?,
            days: self.days.checked_neg()?,
            micros: self.micros.checked_neg()?,
        })
    }
}

/// The error for an interval that cannot be stored.
pub fn out_of_range() -> SqlError {
    SqlError::datetime_overflow("interval out of range")
}

/// Reads an interval. The range gives the unit of a number without one.
pub fn read(text: &str, range: Range, style: IntervalStyle) -> Result<SqlResult<Interval>, Fault> {
    let trimmed = text.trim_ascii();
    let unsigned = trimmed.strip_prefix(['+', '-']).unwrap_or(trimmed);
    if unsigned.trim_ascii_start().eq_ignore_ascii_case("infinity") {
        return Ok(Ok(Interval::infinite(trimmed.starts_with('-'))));
    }
    let sum = match words_and_numbers(text, range, style) {
        Err(Fault::Syntax) => iso(text),
        Err(Fault::Field) => Err(Fault::IntervalField),
        result => result,
    }?;
    let months = i32::try_from(i64::from(sum.years) * 12 + i64::from(sum.months)).ok();
    let interval = months.map(|months| Interval {
        months,
        days: sum.days,
        micros: sum.micros,
    });
    // The two extremes stand for the infinities, which a finite text must not become.
    Ok(interval
        .filter(|interval| interval.is_finite())
        .ok_or_else(out_of_range))
}

/// What a number means, reading from right to left.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    /// The smallest unit of the range, because nothing came behind it.
    Smallest,
    /// It must have a unit: before "ago". Quarters are known, but cannot be counted.
    Missing,
    /// This unit.
    Unit(Unit),
}

/// Every unit may occur once. A time fills hours, minutes and seconds, and a fraction of a second
/// the units below it.
fn fields(unit: Unit) -> u32 {
    1 << unit as u32
}

fn words_and_numbers(text: &str, range: Range, style: IntervalStyle) -> Result<Sum, Fault> {
    const MAX_BYTES: usize = 256;
    let second_fields = fields(Unit::Second) | fields(Unit::Millisecond) | fields(Unit::Microsecond);
    let clock_fields = fields(Unit::Hour) | fields(Unit::Minute) | second_fields;
    let (mut sum, mut seen, mut next, mut is_ago) = (Sum::default(), 0, Next::Smallest, false);
    let mut tokens = split(text, MAX_BYTES)?;
    if style == IntervalStyle::SqlStandard
        && let [first, rest @ ..] = tokens.as_mut_slice()
        && first.text.starts_with('-')
        && !rest.iter().any(|token| token.text.starts_with(['-', '+']))
    {
        for token in rest.iter_mut().filter(|token| !matches!(token.kind, Kind::Word)) {
            token.text.insert(0, '-');
            token.kind = Kind::Signed;
        }
    }
    for token in tokens.iter().rev() {
        let text = token.text.as_str();
        let time = match token.kind {
            Kind::Time => Some(time(text, range)?),
            Kind::Signed => signed_time(text, range),
            _ => None,
        };
        let found = match (token.kind, time) {
            (Kind::Word | Kind::SignedWord, _) => {
                if let Some(unit) = Unit::named(text) {
                    next = Next::Unit(unit);
                } else if matches!(text, "ago" | "quarter" | "qtr") {
                    next = Next::Missing;
                    is_ago |= text == "ago";
                } else {
                    return Err(Fault::Syntax);
                }
                0
            }
            (_, Some(micros)) => {
                sum.micros = micros;
                next = Next::Unit(Unit::Day);
                clock_fields
            }
            _ => {
                let unit = match next {
                    Next::Smallest => Some(range.smallest()),
                    Next::Missing => None,
                    Next::Unit(unit) => Some(unit),
                };
                let (unit, has_fraction) = number(text, unit, &mut sum)?;
                next = Next::Unit(if unit == Unit::Hour { Unit::Day } else { unit });
                if unit == Unit::Second && has_fraction {
                    second_fields
                } else {
                    fields(unit)
                }
            }
        };
        if seen & found != 0 {
            return Err(Fault::Syntax);
        }
        seen |= found;
    }
    if seen == 0 {
        return Err(Fault::Syntax);
    }
    if is_ago {
        sum = sum.negate().ok_or(Fault::IntervalField)?;
    }
    Ok(sum)
}

/// Adds `5`, `-1.5` or `1-2` (years and months). Returns the unit, and whether there was a
/// fraction.
fn number(text: &str, unit: Option<Unit>, sum: &mut Sum) -> Result<(Unit, bool), Fault> {
    let is_negative = text.starts_with('-');
    let (whole, rest) = integer(text)?;
    if let Some(months) = rest.strip_prefix('-') {
        let (months, rest) = small_integer(months)?;
        if !(0..12).contains(&months) {
            return Err(Fault::Field);
        }
        if !rest.is_empty() {
            return Err(Fault::Syntax);
        }
        let months = if is_negative { -months } else { months };
        let total = whole
            .checked_mul(12)
            .and_then(|years| years.checked_add(months))
            .ok_or(Fault::Field)?;
        sum.add(total, 0.0, Unit::Month)?;
        return Ok((Unit::Month, false));
    }
    let fraction = if rest.is_empty() { 0.0 } else { fraction(rest)? };
    let fraction = if is_negative { -fraction } else { fraction };
    let unit = unit.ok_or(Fault::Syntax)?;
    sum.add(whole, fraction, unit)?;
    Ok((unit, fraction != 0.0))
}

/// Microseconds of a time with a sign, such as `-1:30`.
fn signed_time(text: &str, range: Range) -> Option<i64> {
    let time = time(text.get(1..)?, range).ok()?;
    Some(if text.starts_with('-') { -time } else { time })
}

/// Microseconds of a time with colons. With `minute to second`, `1:30` is minutes and seconds.
fn time(text: &str, range: Range) -> Result<i64, Fault> {
    let [mut hour, mut minute, mut second, micro] = clock(text)?;
    if range.0 == Range::MINUTE | Range::SECOND && text.matches(':').count() == 1 && !text.contains('.') {
        if hour > 59 {
            return Err(Fault::Field);
        }
        (hour, minute, second) = (0, hour, minute);
    }
    hour.checked_mul(HOUR)
        .and_then(|hours| hours.checked_add(minute * MINUTE + second * SECOND + micro))
        .ok_or(Fault::Field)
}

/// The text of an interval by ISO 8601, from left to right.
struct Iso<'a> {
    rest: &'a str,
    sum: Sum,
}

impl Iso<'_> {
    /// Reads a number: its whole part, its fraction, and how many digits it had before the point.
    fn number(&mut self) -> Result<(i64, f64, usize), Fault> {
        // PostgreSQL reads it as a double, and keeps to the range in which that is exact.
        const LIMIT: f64 = 1e15;
        let unsigned = self.rest.strip_prefix('-').unwrap_or(self.rest);
        let is_digit = |c: char| c.is_ascii_digit();
        let width = unsigned.len() - unsigned.trim_start_matches(is_digit).len();
        let mut rest = unsigned.trim_start_matches(|c| is_digit(c) || c == '.');
        if let Some(exponent) = rest.strip_prefix(['e', 'E']) {
            rest = exponent
                .strip_prefix(['+', '-'])
                .unwrap_or(exponent)
                .trim_start_matches(is_digit);
        }
        let number: f64 = self.rest[..self.rest.len() - rest.len()]
            .parse()
            .map_err(|_| Fault::Syntax)?;
        if number.abs() > LIMIT {
            return Err(Fault::IntervalField);
        }
        self.rest = rest;
        Ok((number.trunc() as i64, number.fract(), width))
    }

    /// Reads a number and adds so many units.
    fn add(&mut self, unit: Unit) -> Result<(), Fault> {
        let (whole, part, _) = self.number()?;
        self.sum.add(whole, part, unit)
    }

    /// Adds a number without designators, which is the first of its part: `20200131`, or the first
    /// of several with separators.
    fn add_plain(
        &mut self,
        number: (i64, f64, usize),
        separator: char,
        units: [Unit; 3],
    ) -> Result<(), Fault> {
        let (whole, part, width) = number;
        let [large, middle, small] = units;
        let compact_width = if separator == '-' { 8 } else { 6 };
        if width == compact_width && !self.rest.starts_with(separator) {
            self.sum.add(whole / 10_000, 0.0, large)?;
            self.sum.add(whole / 100 % 100, 0.0, middle)?;
            return self.sum.add(whole % 100, part, small);
        }
        self.sum.add(whole, part, large)?;
        for unit in [middle, small] {
            let Some(rest) = self.rest.strip_prefix(separator) else {
                break;
            };
            self.rest = rest;
            self.add(unit)?;
        }
        Ok(())
    }
}

fn iso(text: &str) -> Result<Sum, Fault> {
    let rest = text
        .strip_prefix('P')
        .filter(|rest| !rest.is_empty())
        .ok_or(Fault::Syntax)?;
    let mut iso = Iso {
        rest,
        sum: Sum::default(),
    };
    let (mut is_date, mut is_first) = (true, true);
    while !iso.rest.is_empty() {
        if let Some(rest) = iso.rest.strip_prefix('T') {
            iso.rest = rest;
            (is_date, is_first) = (false, true);
            continue;
        }
        let number = iso.number()?;
        let unit = match (iso.rest.chars().next(), is_date) {
            (Some('Y'), true) => Unit::Year,
            (Some('M'), true) => Unit::Month,
            (Some('W'), true) => Unit::Week,
            (Some('D'), true) => Unit::Day,
            (Some('H'), false) => Unit::Hour,
            (Some('M'), false) => Unit::Minute,
            (Some('S'), false) => Unit::Second,
            (None | Some('T' | '-'), true) if is_first => {
                iso.add_plain(number, '-', [Unit::Year, Unit::Month, Unit::Day])?;
                if !iso.rest.is_empty() && !iso.rest.starts_with('T') {
                    return Err(Fault::Syntax);
                }
                continue;
            }
            (None | Some(':'), false) if is_first => {
                iso.add_plain(number, ':', [Unit::Hour, Unit::Minute, Unit::Second])?;
                if !iso.rest.is_empty() {
                    return Err(Fault::Syntax);
                }
                continue;
            }
            _ => return Err(Fault::Syntax),
        };
        iso.rest = iso.rest.get(1..).unwrap_or_default();
        iso.sum.add(number.0, number.1, unit)?;
        is_first = false;
    }
    Ok(iso.sum)
}
