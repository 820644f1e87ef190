//! Parses dates and times.
//!
//! The text is split into tokens. Each token gives some fields (year, minute, zone), and what a
//! number means depends on the fields known so far: numbers are in the order that DateStyle
//! names, unless a year of three or more digits comes first.

mod numbers;

pub use numbers::{clock, offset};

use super::calendar::{DAY, HOUR, JULIAN_EPOCH, MINUTE, SECOND, date_from_days, days_from_date};
use super::calendar::{days_in_month, timestamp};
use super::tokens::{Fault, Kind, Token, small_integer, split};
use super::words::{self, Label, Word};
use super::zone::{self, Zone};
use crate::Context;

/// Sets of fields, to find what is missing and what was given twice.
type Fields = u32;

const YEAR: Fields = 1;
const MONTH: Fields = 1 << 1;
const DAY_OF_MONTH: Fields = 1 << 2;
const DATE: Fields = YEAR | MONTH | DAY_OF_MONTH;
const HOURS: Fields = 1 << 3;
const MINUTES: Fields = 1 << 4;
const SECONDS: Fields = 1 << 5;
/// Seconds after a label are not enough for a time, unless they have a fraction.
const FRACTION: Fields = 1 << 12;
const TIME: Fields = HOURS | MINUTES | SECONDS | FRACTION;
const ZONE: Fields = 1 << 6;
const DAY_OF_YEAR: Fields = 1 << 7;
const SUMMER: Fields = 1 << 8;
const HALF: Fields = 1 << 9;
const ERA: Fields = 1 << 10;
const WEEKDAY: Fields = 1 << 11;
/// A word that stands for the whole moment. What is said besides is checked, but means nothing.
const SPECIAL: Fields = 1 << 13;

/// What a text says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// A date and time. The day is valid, but may be beyond the range of timestamps.
    At {
        /// Days since 2000-01-01.
        days: i64,
        /// Microseconds since midnight, sometimes more than a day.
        time: i64,
        /// The offset of the time zone, in seconds east of UTC; the session's if the text has none.
        offset: i32,
    },
    /// 1970-01-01 00:00 UTC, or here.
    Epoch,
    /// infinity
    Infinity,
    /// -infinity
    NegativeInfinity,
}

/// The fields of a text, as far as it has been read.
struct Reader<'a> {
    context: &'a Context,
    /// Whether it is the text of a time, in which a date only decides about the offset.
    is_time: bool,
    seen: Fields,
    year: i64,
    month: i64,
    day: i64,
    day_of_year: i64,
    hour: i64,
    minute: i64,
    second: i64,
    micro: i64,
    zone: Option<Zone>,
    /// Seconds that "dst" adds to the offset.
    summer: i32,
    has_month_name: bool,
    /// Whether the year has one or two digits, and means 1970 to 2069.
    has_short_year: bool,
    /// Whether the year comes from a Julian day, and is astronomical.
    is_julian: bool,
    is_bc: bool,
    is_pm: Option<bool>,
    /// What the next number is.
    label: Option<Label>,
    special: Option<Moment>,
}

/// Reads a date with an optional time, or if `is_time` a time with an optional date.
/// The days of a time mean nothing.
pub fn read(text: &str, context: &Context, is_time: bool) -> Result<Moment, Fault> {
    const MAX_BYTES: usize = 153;
    let tokens = split(text, MAX_BYTES)?;
    let mut reader = Reader {
        context,
        is_time,
        seen: 0,
        year: 0,
        month: 0,
        day: 0,
        day_of_year: 0,
        hour: 0,
        minute: 0,
        second: 0,
        micro: 0,
        zone: None,
        summer: 0,
        has_month_name: false,
        has_short_year: false,
        is_julian: false,
        is_bc: false,
        is_pm: None,
        label: None,
        special: None,
    };
    for (index, token) in tokens.iter().enumerate() {
        let fields = reader.token(index, token, &tokens)?;
        if reader.seen & fields != 0 {
            return Err(Fault::Syntax);
        }
        reader.seen |= fields;
    }
    // A time needs no date, but a part of one means nothing.
    if is_time && ![0, DATE].contains(&(reader.seen & DATE)) && reader.day_of_year == 0 {
        return Err(Fault::Syntax);
    }
    reader.finish()
}

impl Reader<'_> {
    /// Reads a token, and returns the fields that it gives.
    fn token(&mut self, index: usize, token: &Token, tokens: &[Token]) -> Result<Fields, Fault> {
        let text = token.text.as_str();
        match token.kind {
            Kind::Date => self.date_token(index, text, tokens),
            Kind::Time => {
                if !self.is_time && self.label.take().is_some_and(|label| label != Label::Time) {
                    return Err(Fault::Syntax);
                }
                self.clock(text)
            }
            Kind::Signed => {
                self.zone = Some(Zone::Fixed(offset(text)?));
                Ok(ZONE)
            }
            Kind::Number => match self.label.take() {
                Some(label) => self.labelled(label, text),
                None => self.number_token(index, text, tokens),
            },
            Kind::Word | Kind::SignedWord => self.word(index, text, tokens),
        }
    }

    /// A token with `-`, `/` or `.` inside: a date, a time with its offset, or the name of a zone.
    fn date_token(&mut self, index: usize, text: &str, tokens: &[Token]) -> Result<Fields, Fault> {
        if self.label == Some(Label::Julian) {
            self.label = None;
            let (day, rest) = small_integer(text)?;
            self.set_julian(day);
            self.zone = Some(Zone::Fixed(offset(rest)?));
            return Ok(DATE | TIME | ZONE);
        }
        let is_date = if self.is_time {
            let is_followed = tokens.last().is_some_and(|last| last.kind == Kind::Date)
                || tokens.get(1).is_some_and(|next| next.kind == Kind::Time);
            index == 0 && tokens.len() >= 2 && is_followed
        } else {
            self.label.is_none() && self.seen & (MONTH | DAY_OF_MONTH) != MONTH | DAY_OF_MONTH
        };
        if is_date {
            return self.date(text);
        }
        if !text.starts_with(|c: char| c.is_ascii_digit()) && self.label.is_none() {
            self.zone = Some(Zone::region(text).ok_or_else(|| Fault::Zone(text.to_owned()))?);
            return Ok(ZONE);
        }
        if self.label.take().is_some_and(|label| label != Label::Time) || self.seen & TIME == TIME {
            return Err(Fault::Syntax);
        }
        let sign = text.find('-').ok_or(Fault::Syntax)?;
        let (time, zone) = text.split_at_checked(sign).ok_or(Fault::Syntax)?;
        self.zone = Some(Zone::Fixed(offset(zone)?));
        let known = if self.is_time { DATE } else { 0 };
        Ok(self.digits(time, self.seen | known)? | ZONE)
    }

    /// A number without a label.
    fn number_token(&mut self, index: usize, text: &str, tokens: &[Token]) -> Result<Fields, Fault> {
        let point = text.find('.');
        let is_long = point.is_some_and(|point| point > 2);
        if self.is_time {
            let known = self.seen | DATE;
            return match point {
                Some(_) if index == 0 && tokens.len() >= 2 && is_date_last(tokens) => self.date(text),
                Some(_) if !is_long => Err(Fault::Syntax),
                None if text.len() <= 4 => self.number(text, known),
                _ => self.digits(text, known),
            };
        }
        if point.is_some() && self.seen & DATE == 0 {
            self.date(text)
        } else if is_long || text.len() >= 6 && (self.seen & DATE == 0 || self.seen & TIME == 0) {
            self.digits(text, self.seen)
        } else {
            self.number(text, self.seen)
        }
    }

    fn set_julian(&mut self, day: i64) {
        (self.year, self.month, self.day) = date_from_days(day - JULIAN_EPOCH);
        self.is_julian = true;
    }

    fn set_time(&mut self, time: i64) {
        self.hour = time / HOUR;
        self.minute = time / MINUTE % 60;
        self.second = time / SECOND % 60;
        self.micro = time % SECOND;
    }

    fn word(&mut self, index: usize, text: &str, tokens: &[Token]) -> Result<Fields, Fault> {
        if let Some(zone) = Zone::abbreviated(text) {
            self.zone = Some(zone);
            return Ok(ZONE);
        }
        let Some(word) = words::find(text) else {
            self.zone = Some(Zone::region(text).ok_or(Fault::Syntax)?);
            return Ok(ZONE);
        };
        match word {
            Word::Filler => Ok(0),
            Word::Summer => {
                self.summer = 3600;
                Ok(SUMMER)
            }
            Word::Half { is_pm } => {
                self.is_pm = Some(is_pm);
                Ok(HALF)
            }
            Word::Era { is_bc } => {
                self.is_bc = is_bc;
                Ok(ERA)
            }
            Word::Label(Label::Time) => {
                let is_before_time = tokens
                    .get(index + 1)
                    .is_some_and(|next| matches!(next.kind, Kind::Number | Kind::Time | Kind::Date));
                if !is_before_time || !self.is_time && self.seen & DATE != DATE {
                    return Err(Fault::Syntax);
                }
                self.label = Some(Label::Time);
                Ok(0)
            }
            Word::Label(label) => {
                self.label = Some(label);
                Ok(0)
            }
            Word::Now => Ok(self.now()),
            Word::Midnight => {
                self.zone = Some(Zone::Fixed(0));
                self.set_time(0);
                Ok(TIME | ZONE)
            }
            _ if self.is_time => Err(Fault::Syntax),
            Word::Weekday => Ok(WEEKDAY),
            Word::Month(month) => {
                // In "12 May 2020", the 12 was taken for the month.
                let mut fields = MONTH;
                if self.seen & (MONTH | DAY_OF_MONTH) == MONTH
                    && !self.has_month_name
                    && (1..=31).contains(&self.month)
                {
                    self.day = self.month;
                    fields = DAY_OF_MONTH;
                }
                self.has_month_name = true;
                self.month = month;
                Ok(fields)
            }
            Word::Day(days) => {
                let today = super::to_local(self.context.transaction_time, self.context).div_euclid(DAY);
                (self.year, self.month, self.day) = date_from_days(today + days);
                self.is_julian = true;
                Ok(DATE)
            }
            Word::Epoch => self.special(Moment::Epoch),
            Word::Infinity => self.special(Moment::Infinity),
            Word::NegativeInfinity => self.special(Moment::NegativeInfinity),
        }
    }

    fn special(&mut self, moment: Moment) -> Result<Fields, Fault> {
        self.special = Some(moment);
        Ok(SPECIAL)
    }

    fn now(&mut self) -> Fields {
        let now = self.context.transaction_time;
        let local = super::to_local(now, self.context);
        self.set_time(local.rem_euclid(DAY));
        if self.is_time {
            return TIME;
        }
        (self.year, self.month, self.day) = date_from_days(local.div_euclid(DAY));
        self.is_julian = true;
        self.zone = Some(Zone::Fixed(zone::offset_at(&self.context.time_zone, now)));
        DATE | TIME | ZONE
    }

    /// Checks the date and makes its year astronomical.
    fn check_date(&mut self) -> Result<(), Fault> {
        if self.seen & YEAR != 0 && !self.is_julian {
            if self.has_short_year && !self.is_bc {
                self.year += if self.year < 70 { 2000 } else { 1900 };
            } else if self.year <= 0 {
                return Err(Fault::Field);
            }
            if self.is_bc {
                self.year = 1 - self.year;
            }
        }
        if self.seen & DAY_OF_YEAR != 0 {
            let days = days_from_date(self.year, 1, 1) + self.day_of_year - 1;
            (self.year, self.month, self.day) = date_from_days(days);
        }
        if self.seen & MONTH != 0 && !(1..=12).contains(&self.month)
            || self.seen & DAY_OF_MONTH != 0 && !(1..=31).contains(&self.day)
        {
            return Err(Fault::MonthOrDay);
        }
        if self.seen & DATE == DATE && self.day > days_in_month(self.year, self.month) {
            return Err(Fault::Field);
        }
        Ok(())
    }

    fn finish(mut self) -> Result<Moment, Fault> {
        self.check_date()?;
        if let Some(is_pm) = self.is_pm {
            if self.hour > 12 {
                return Err(Fault::Field);
            }
            self.hour = self.hour % 12 + if is_pm { 12 } else { 0 };
        }
        if let Some(special) = self.special {
            return Ok(special);
        }
        // Checked first, because the hour of a time may be any integer.
        if self.is_time && (self.hour > 24 || self.minute > 59 || self.second > 60) {
            return Err(Fault::Field);
        }
        let time = self.hour * HOUR + self.minute * MINUTE + self.second * SECOND + self.micro;
        if self.is_time && time > DAY {
            return Err(Fault::Field);
        }
        let needed = if self.is_time { TIME } else { DATE };
        if self.seen & needed != needed {
            return Err(Fault::Syntax);
        }
        let has_date = self.seen & DATE == DATE;
        let days = if has_date {
            days_from_date(self.year, self.month, self.day)
        } else {
            super::to_local(self.context.transaction_time, self.context).div_euclid(DAY)
        };
        let offset = self.offset(days, time, has_date)?;
        Ok(Moment::At { days, time, offset })
    }

    fn offset(&self, days: i64, time: i64, has_date: bool) -> Result<i32, Fault> {
        // A timestamp out of range is refused later.
        let local = timestamp(days, time).unwrap_or_default();
        let Some(zone) = &self.zone else {
            if self.seen & SUMMER != 0 {
                return Err(Fault::Syntax);
            }
            return Ok(zone::offset_of(&self.context.time_zone, local));
        };
        match zone {
            Zone::Fixed(offset) => return Ok(offset + self.summer),
            _ if self.seen & SUMMER != 0 => return Err(Fault::Syntax),
            Zone::Rules(_) if !has_date => return zone.only_offset().ok_or(Fault::Syntax),
            _ => {}
        }
        Ok(zone.offset_of(local))
    }
}

fn is_date_last(tokens: &[Token]) -> bool {
    tokens.last().is_some_and(|last| last.kind == Kind::Date)
}
