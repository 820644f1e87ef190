//! What the numbers of dates and times mean, which depends on the fields that are known.

use super::{
    DATE, DAY_OF_MONTH, DAY_OF_YEAR, FRACTION, Fields, HOURS, MINUTES, MONTH, Reader, SECONDS, TIME, YEAR,
    ZONE,
};
use crate::types::datetime::calendar::DAY;
use crate::types::datetime::field_order::FieldOrder;
use crate::types::datetime::tokens::{Fault, fraction, fraction_micros, integer, small_integer};
use crate::types::datetime::words::{self, Label, Word};

impl Reader<'_> {
    /// A number after a letter that says what it is: `y2001m02d04`, `j2451187`, `t040506`.
    pub(super) fn labelled(&mut self, label: Label, text: &str) -> Result<Fields, Fault> {
        let (value, rest) = small_integer(text)?;
        if !rest.is_empty() && !matches!(label, Label::Julian | Label::Time | Label::Second) {
            return Err(Fault::Syntax);
        }
        match label {
            Label::Year => {
                self.year = value;
                Ok(YEAR)
            }
            // "m" after an hour means minutes.
            Label::Month if self.seen & MONTH != 0 && self.seen & HOURS != 0 => {
                self.minute = value;
                Ok(MINUTES)
            }
            Label::Month => {
                self.month = value;
                Ok(MONTH)
            }
            Label::Day => {
                self.day = value;
                Ok(DAY_OF_MONTH)
            }
            Label::Hour => {
                self.hour = value;
                Ok(HOURS)
            }
            Label::Minute => {
                self.minute = value;
                Ok(MINUTES)
            }
            Label::Second => {
                self.second = value;
                if rest.is_empty() {
                    return Ok(SECONDS);
                }
                self.micro = fraction_micros(rest)?;
                Ok(SECONDS | FRACTION)
            }
            Label::Julian => {
                self.set_julian(value);
                if rest.is_empty() {
                    return Ok(DATE);
                }
                let time = (fraction(rest)? * DAY as f64) as i64;
                self.set_time(time);
                Ok(DATE | TIME)
            }
            Label::Time => match self.digits(text, self.seen | DATE)? {
                TIME => Ok(TIME),
                _ => Err(Fault::Syntax),
            },
            Label::Other => Err(Fault::Syntax),
        }
    }

    /// A date such as `2020-12-31`, `12/31/2020` or `31-dec-2020`.
    pub(super) fn date(&mut self, text: &str) -> Result<Fields, Fault> {
        let mut parts = Vec::new();
        let mut rest = text;
        while !rest.is_empty() {
            rest = rest.trim_start_matches(|c: char| !c.is_ascii_alphanumeric());
            let is_number = rest.starts_with(|c: char| c.is_ascii_digit());
            let end = rest
                .find(|c: char| !c.is_ascii_alphanumeric() || c.is_ascii_digit() != is_number)
                .unwrap_or(rest.len());
            let (part, after) = rest.split_at_checked(end).ok_or(Fault::Syntax)?;
            if part.is_empty() {
                return Err(Fault::Syntax);
            }
            parts.push(part);
            // One character separates the parts, whatever it is.
            rest = after.get(1..).unwrap_or_default();
        }
        let (names, numbers): (Vec<_>, Vec<_>) = parts
            .into_iter()
            .partition(|part| part.starts_with(|c: char| c.is_ascii_alphabetic()));
        let mut found = 0;
        for name in names {
            match words::find(name) {
                Some(Word::Month(month)) if found & MONTH == 0 => {
                    self.month = month;
                    self.has_month_name = true;
                    found |= MONTH;
                }
                _ => return Err(Fault::Syntax),
            }
        }
        for number in numbers {
            let fields = self.number(number, self.seen | found)?;
            if found & fields != 0 {
                return Err(Fault::Syntax);
            }
            found |= fields;
        }
        if (self.seen | found) & !(DAY_OF_YEAR | ZONE) != DATE {
            return Err(Fault::Syntax);
        }
        Ok(found)
    }

    /// A number whose meaning follows from the fields that are `known`.
    pub(super) fn number(&mut self, text: &str, known: Fields) -> Result<Fields, Fault> {
        let (value, rest) = small_integer(text)?;
        if rest.len() == text.len() {
            return Err(Fault::Syntax);
        }
        if !rest.is_empty() {
            if text.len() - rest.len() > 2 {
                return self.digits(text, known | DATE);
            }
            self.micro = fraction_micros(rest)?;
        }
        let date = known & DATE;
        if text.len() == 3 && date == YEAR && (1..=366).contains(&value) {
            self.day_of_year = value;
            return Ok(DAY_OF_YEAR | MONTH | DAY_OF_MONTH);
        }
        const NAMED_MONTH: Fields = MONTH;
        const YEAR_MONTH: Fields = YEAR | MONTH;
        const MONTH_DAY: Fields = MONTH | DAY_OF_MONTH;
        let order = self.context.date_style.order;
        let may_be_year = || text.len() >= 3 || order == FieldOrder::Ymd;
        let field = match date {
            0 if may_be_year() => YEAR,
            0 if order == FieldOrder::Dmy => DAY_OF_MONTH,
            0 | YEAR | DAY_OF_MONTH => MONTH,
            NAMED_MONTH if self.has_month_name && may_be_year() => YEAR,
            YEAR_MONTH if self.has_month_name && text.len() >= 3 && self.has_short_year => {
                // The first number was the day.
                self.day = self.year;
                self.year = value;
                self.has_short_year = false;
                return Ok(DAY_OF_MONTH);
            }
            MONTH | YEAR_MONTH => DAY_OF_MONTH,
            MONTH_DAY => YEAR,
            DATE => return self.digits(text, known),
            _ => return Err(Fault::Syntax),
        };
        match field {
            YEAR => {
                self.year = value;
                self.has_short_year = text.len() <= 2;
            }
            MONTH => self.month = value,
            _ => self.day = value,
        }
        Ok(field)
    }

    /// Digits that run together: `20201231`, `235959.5`, `2359`.
    pub(super) fn digits(&mut self, text: &str, known: Fields) -> Result<Fields, Fault> {
        let number = |from: usize, to: usize| {
            text.get(from..to)
                .and_then(|digits| digits.parse::<i64>().ok())
                .ok_or(Fault::Syntax)
        };
        let point = text.find('.');
        let length = point.unwrap_or(text.len());
        if let Some(fraction) = point.and_then(|point| text.get(point..)) {
            self.micro = fraction_micros(fraction)?;
        } else if known & DATE != DATE && length >= 6 {
            self.day = number(length - 2, length)?;
            self.month = number(length - 4, length - 2)?;
            self.year = number(0, length - 4)?;
            self.has_short_year = length == 6;
            return Ok(DATE);
        }
        if known & TIME == TIME || length != 6 && length != 4 {
            return Err(Fault::Syntax);
        }
        self.hour = number(0, 2)?;
        self.minute = number(2, 4)?;
        self.second = if length == 6 { number(4, 6)? } else { 0 };
        Ok(TIME)
    }

    /// A time with colons.
    pub(super) fn clock(&mut self, text: &str) -> Result<Fields, Fault> {
        let [hour, minute, second, micro] = clock(text)?;
        (self.hour, self.minute, self.second, self.micro) = (hour, minute, second, micro);
        if !self.is_time && (hour > 24 || hour == 24 && (minute > 0 || second > 0 || micro > 0)) {
            return Err(Fault::Field);
        }
        Ok(TIME)
    }
}

/// Hour, minute, second and microsecond of a time with colons. `mm:ss.fff` has no hours.
pub fn clock(text: &str) -> Result<[i64; 4], Fault> {
    let (hour, rest) = integer(text)?;
    let (minute, rest) = small_integer(rest.strip_prefix(':').ok_or(Fault::Syntax)?)?;
    let fields = if rest.is_empty() {
        [hour, minute, 0, 0]
    } else if rest.starts_with('.') {
        [0, hour, minute, fraction_micros(rest)?]
    } else {
        let (second, rest) = small_integer(rest.strip_prefix(':').ok_or(Fault::Syntax)?)?;
        let micro = if rest.is_empty() {
            0
        } else {
            fraction_micros(rest)?
        };
        [hour, minute, second, micro]
    };
    let [_, minute, second, _] = fields;
    if minute > 59 || second > 60 {
        return Err(Fault::Field);
    }
    Ok(fields)
}

/// Seconds east of UTC of an offset such as `+2`, `-05:30` or `+0530`.
pub fn offset(text: &str) -> Result<i32, Fault> {
    let is_west = text.starts_with('-');
    let digits = text.strip_prefix(['+', '-']).ok_or(Fault::Syntax)?;
    let number = |text| small_integer(text).map_err(|_| Fault::Offset);
    let (mut hours, mut rest) = number(digits)?;
    let (mut minutes, mut seconds) = (0, 0);
    if let Some(text) = rest.strip_prefix(':') {
        (minutes, rest) = number(text)?;
        if let Some(text) = rest.strip_prefix(':') {
            (seconds, rest) = number(text)?;
        }
    } else if rest.is_empty() && text.len() > 3 {
        (hours, minutes) = (hours / 100, hours % 100);
    }
    if !(0..=15).contains(&hours) || !(0..60).contains(&minutes) || !(0..60).contains(&seconds) {
        return Err(Fault::Offset);
    }
    if !rest.is_empty() {
        return Err(Fault::Syntax);
    }
    let total = i32::try_from((hours * 60 + minutes) * 60 + seconds).map_err(|_| Fault::Offset)?;
    Ok(if is_west { -total } else { total })
}
