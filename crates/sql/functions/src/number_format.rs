//! `to_char` for numbers.

use super::args::{check_bytes, float, float4, int, int4, numeric, text};
use super::number_pattern::{Anchor, Pattern, Token, parse};
use super::numeric::{Digits, MAX_SCALE, overflow};
use super::{Function, Volatility};
use meridian_sql_types::value::Numeric;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// A number as digits without a sign, and its sign.
struct Number {
    is_negative: bool,
    digits: String,
}

impl Number {
    fn new(written: &str) -> Self {
        Self {
            is_negative: written.starts_with('-'),
            digits: written.trim_start_matches('-').to_owned(),
        }
    }
}

/// Writes the digits of a number into the places of a pattern.
struct Writer<'a> {
    pattern: &'a Pattern,
    number: &'a [u8],
    is_negative: bool,
    /// The places before the first digit of the number.
    spaces: usize,
    /// The last digit after the point that `FM` keeps, or the point; an index into the number.
    last_kept: Option<usize>,
    /// The next digit of the number.
    next: usize,
    /// The number of places for digits so far.
    place: usize,
    /// After this many places the sign or bracket at the end follows.
    places: usize,
    sign_written: bool,
    /// Whether the place before was a digit, so that a comma may follow.
    after_digit: bool,
    anchor: Anchor,
    has_brackets: bool,
    /// Whether the number had too few digits for the pattern. PostgreSQL ends there.
    has_ended: bool,
    result: String,
}

impl<'a> Writer<'a> {
    fn new(pattern: &'a Pattern, number: &'a Number, spaces: usize) -> Self {
        let is_negative = number.is_negative;
        let is_compact = pattern.is_compact;
        let mut anchor = pattern.anchor;
        let mut has_brackets = pattern.has_brackets;
        let sign_written = if pattern.has_plus || pattern.has_minus {
            !pattern.has_plus || pattern.has_minus
        } else {
            if !is_negative && is_compact {
                has_brackets = false;
            }
            if anchor == Anchor::Before && pattern.before == pattern.digits_before_sign {
                anchor = Anchor::After;
            }
            !is_negative && is_compact && pattern.anchor == Anchor::None
        };
        let digits = number.digits.as_bytes();
        let mut places = (pattern.before + pattern.after).saturating_sub(1);
        if !sign_written && spaces == 0 {
            places += 1;
        }
        Self {
            pattern,
            number: digits,
            is_negative,
            spaces,
            last_kept: last_kept(pattern, digits, spaces),
            next: 0,
            place: 0,
            places,
            sign_written,
            after_digit: false,
            anchor,
            has_brackets,
            has_ended: false,
            result: String::new(),
        }
    }

    fn push_unless_compact(&mut self, character: char) {
        if !self.pattern.is_compact {
            self.result.push(character);
        }
    }

    /// Whether the next digit is the zero before the point that `9.9` leaves out.
    fn is_omitted_zero(&self) -> bool {
        self.pattern.first_zero.is_none()
            && self.next == 0
            && self.number.first() == Some(&b'0')
            && self.pattern.after != 0
    }

    /// Whether `FM` removes all digits after the point.
    fn ends_at_point(&self) -> bool {
        self.last_kept
            .is_some_and(|index| self.number.get(index) == Some(&b'.'))
    }

    fn sign(&self) -> char {
        if self.is_negative { '-' } else { '+' }
    }

    /// Writes the sign if the number begins at this place.
    fn begin(&mut self) {
        let begins = self.place >= self.spaces || self.pattern.first_zero == Some(self.place);
        if self.sign_written || !begins || self.is_omitted_zero() && !self.ends_at_point() {
            return;
        }
        match self.anchor {
            Anchor::Before => self.result.push(self.sign()),
            Anchor::After => return,
            Anchor::None if self.has_brackets => {
                self.result.push(if self.is_negative { '<' } else { ' ' });
            }
            Anchor::None if self.is_negative => self.result.push('-'),
            Anchor::None => self.push_unless_compact(' '),
        }
        self.sign_written = true;
    }

    /// Fills a place for a digit or the point.
    fn fill(&mut self, token: Token) {
        self.after_digit = false;
        self.begin();
        if self.place < self.spaces {
            if self.pattern.first_zero.is_some_and(|first| first <= self.place) {
                self.result.push('0');
                self.after_digit = true;
            } else {
                self.push_unless_compact(' ');
            }
        } else {
            match self.number.get(self.next) {
                Some(b'.') => self.result.push('.'),
                _ if token != Token::Zero && self.last_kept.is_some_and(|last| self.next > last) => {}
                _ if self.is_omitted_zero() => {
                    if !self.pattern.is_compact {
                        self.result.push(' ');
                    } else if self.ends_at_point() {
                        self.result.push('0');
                    }
                }
                Some(digit) => {
                    self.result.push(char::from(*digit));
                    self.after_digit = true;
                }
                None => self.has_ended = true,
            }
            self.next = (self.next + 1).min(self.number.len());
        }
        self.end();
        self.place += 1;
    }

    /// Writes what follows the last digit.
    fn end(&mut self) {
        let mut places = self.places + usize::from(self.spaces > 0) + usize::from(self.pattern.has_point);
        if self.last_kept == Some(self.next) {
            places = self.place;
        }
        if self.place + 1 != places {
            return;
        }
        if self.sign_written && self.has_brackets {
            self.result.push(if self.is_negative { '>' } else { ' ' });
        } else if self.anchor == Anchor::After {
            self.result.push(self.sign());
        }
    }

    fn write(&mut self, token: Token) -> SqlResult<()> {
        match token {
            Token::Nine | Token::Zero | Token::Point => self.fill(token),
            Token::Comma if self.after_digit => self.result.push(','),
            Token::Comma => self.push_unless_compact(' '),
            Token::Currency => self.result.push(' '),
            // A sign other than the wanted one leaves a space.
            Token::Minus if self.is_negative => self.result.push('-'),
            Token::Plus if !self.is_negative => self.result.push('+'),
            Token::Minus | Token::Plus => self.push_unless_compact(' '),
            Token::Sign => self.result.push(self.sign()),
            Token::Ordinal { is_lower } => {
                if self.number.first() != Some(&b'#') && !self.is_negative && !self.pattern.has_point {
                    self.result += &ordinal(self.number, is_lower)?;
                }
            }
            Token::Character(character) => self.result.push(character),
            Token::Roman { .. } | Token::Modifier => {}
        }
        Ok(())
    }
}

/// The last digit that `FM` keeps: the last one that is not zero, and those of `0` in the pattern.
fn last_kept(pattern: &Pattern, number: &[u8], spaces: usize) -> Option<usize> {
    if !pattern.is_compact || !pattern.has_point {
        return None;
    }
    let point = number.iter().position(|digit| *digit == b'.')?;
    let last = number
        .iter()
        .rposition(|digit| *digit != b'0')
        .map_or(point, |last| last.max(point));
    if pattern.last_zero > spaces {
        return Some(last.max((pattern.last_zero - spaces).min(number.len() - 1)));
    }
    Some(last)
}

/// The ordinal suffix, such as "st" of 1st.
fn ordinal(number: &[u8], is_lower: bool) -> SqlResult<String> {
    if !number.last().is_some_and(u8::is_ascii_digit) {
        let number = String::from_utf8_lossy(number);
        return Err(SqlError::invalid_text(format!("\"{number}\" is not a number")));
    }
    let ending = ordinal_suffix(number);
    Ok(if is_lower {
        ending.to_ascii_lowercase()
    } else {
        ending.to_owned()
    })
}

/// The same in capitals, for any text.
pub(crate) fn ordinal_suffix(digits: &[u8]) -> &'static str {
    match digits {
        [.., b'1', _] => "TH",
        [.., b'1'] => "ST",
        [.., b'2'] => "ND",
        [.., b'3'] => "RD",
        _ => "TH",
    }
}

/// A number from 1 to 3999 in Roman numerals.
fn roman(number: i64) -> String {
    const DIGITS: [(i64, &str); 13] = [
        (1000, "M"),
        (900, "CM"),
        (500, "D"),
        (400, "CD"),
        (100, "C"),
        (90, "XC"),
        (50, "L"),
        (40, "XL"),
        (10, "X"),
        (9, "IX"),
        (5, "V"),
        (4, "IV"),
        (1, "I"),
    ];
    if !(1..4000).contains(&number) {
        return "#".repeat(15);
    }
    let mut rest = number;
    let mut result = String::new();
    for (value, digits) in DIGITS {
        while rest >= value {
            result += digits;
            rest -= value;
        }
    }
    result
}

/// Writes a number in Roman numerals; other places for digits stay empty.
fn write_roman(pattern: &Pattern, number: i64) -> String {
    let digits = roman(number);
    let mut result = String::new();
    for token in &pattern.tokens {
        match token {
            Token::Roman { is_lower } => {
                let digits = if *is_lower {
                    digits.to_ascii_lowercase()
                } else {
                    digits.clone()
                };
                if pattern.is_compact {
                    result += &digits;
                } else {
                    result += &format!("{digits:>15}");
                }
            }
            Token::Character(character) => result.push(*character),
            Token::Comma | Token::Minus | Token::Plus if !pattern.is_compact => result.push(' '),
            Token::Currency => result.push(' '),
            _ => {}
        }
    }
    result
}

/// Writes a number that has been rounded to the places of the pattern.
fn write(pattern: &Pattern, number: Number) -> SqlResult<Datum> {
    let before = number.digits.find('.').unwrap_or(number.digits.len());
    let (number, spaces) = if before > pattern.before {
        let digits = format!("{}.{}", "#".repeat(pattern.before), "#".repeat(pattern.after));
        (Number { digits, ..number }, 0)
    } else {
        (number, pattern.before - before)
    };
    let mut writer = Writer::new(pattern, &number, spaces);
    for token in &pattern.tokens {
        writer.write(*token)?;
        if writer.has_ended {
            break;
        }
    }
    check_bytes(writer.result.len())?;
    Ok(Datum::text(writer.result))
}

/// The output in scientific notation for a value without digits, such as NaN.
fn no_exponent(pattern: &Pattern) -> Datum {
    let hashes = |count| "#".repeat(count);
    Datum::text(format!(
        " {}.{}",
        hashes(pattern.before),
        hashes(pattern.after + 4)
    ))
}

/// More digits after the point than any number has. Patterns may have more, which are zeros.
const MAX_DIGITS: usize = 150_000;
/// The same for floating-point numbers.
const MAX_FLOAT_DIGITS: usize = 1_100;

/// Adds a space for a positive sign, and the exponent as C writes it.
fn exponential(number: &str, zeros: usize, exponent: i64) -> Datum {
    let sign = if number.starts_with('-') { '-' } else { ' ' };
    let digits = number.trim_start_matches('-');
    let zeros = "0".repeat(zeros);
    let exponent_sign = if exponent < 0 { '-' } else { '+' };
    Datum::text(format!(
        "{sign}{digits}{zeros}e{exponent_sign}{:02}",
        exponent.abs()
    ))
}

fn numeric_exponential(pattern: &Pattern, number: &Digits) -> Datum {
    let after = pattern.after.min(MAX_DIGITS);
    let exponent = if number.value == 0.into() {
        0
    } else {
        number.leading()
    };
    let shifted = Digits {
        value: number.value.clone(),
        scale: number.scale + exponent,
    };
    let rounded = shifted.round(i64::try_from(after).unwrap_or(0));
    exponential(&rounded.to_string(), pattern.after - after, exponent)
}

fn float_exponential(pattern: &Pattern, value: f64) -> Datum {
    if !value.is_finite() {
        return no_exponent(pattern);
    }
    let after = pattern.after.min(MAX_FLOAT_DIGITS);
    let written = format!("{value:.after$e}");
    let (number, exponent) = written.split_once('e').unwrap_or((&written, "0"));
    exponential(number, pattern.after - after, exponent.parse().unwrap_or(0))
}

/// Reads the pattern. Without one the result is empty.
fn pattern(args: &[Datum]) -> SqlResult<Option<Pattern>> {
    let pattern = text(args, 1)?;
    if pattern.is_empty() {
        return Ok(None);
    }
    check_bytes(pattern.len().saturating_mul(8))?;
    parse(pattern).map(Some)
}

/// Moves the point of a number right by the digits after `V`.
fn shifted(pattern: &mut Pattern, number: Digits) -> Digits {
    let Some(shift) = pattern.shift else {
        return number;
    };
    pattern.before += shift;
    let shift = i64::try_from(shift).unwrap_or(0);
    number.multiply(&Digits {
        value: super::numeric::ten_to(shift),
        scale: 0,
    })
}

fn exact(pattern: Option<Pattern>, value: &Numeric) -> SqlResult<Datum> {
    let Some(mut pattern) = pattern else {
        return Ok(Datum::text(""));
    };
    let Numeric::Finite(number) = value else {
        let name = match value {
            Numeric::Infinity => "Infinity",
            Numeric::NegativeInfinity => "-Infinity",
            _ => "NaN",
        };
        if pattern.is_exponential {
            return Ok(no_exponent(&pattern));
        }
        if pattern.is_roman {
            let name = if name == "NaN" { name } else { "infinity" };
            let message = format!("cannot convert {name} to integer");
            return Err(SqlError::no_feature(message));
        }
        pattern.before += pattern.shift.unwrap_or(0);
        return write(&pattern, Number::new(name));
    };
    let number = Digits::from(number);
    if pattern.is_roman {
        let whole = number.round(0).value;
        let whole = i32::try_from(whole).map_err(|_| overflow())?;
        return Ok(Datum::text(write_roman(&pattern, whole.into())));
    }
    if pattern.is_exponential {
        return Ok(numeric_exponential(&pattern, &number));
    }
    let number = shifted(&mut pattern, number);
    let scale = i64::try_from(pattern.after).unwrap_or(MAX_SCALE).min(MAX_SCALE);
    let written = number.round(scale).to_string();
    write(&pattern, Number::new(&written))
}

/// A floating-point number, which has at most `precision` significant digits.
fn inexact(pattern: Option<Pattern>, value: f64, precision: usize) -> SqlResult<Datum> {
    let Some(mut pattern) = pattern else {
        return Ok(Datum::text(""));
    };
    if pattern.is_roman {
        return Ok(Datum::text(write_roman(&pattern, value.round_ties_even() as i64)));
    }
    if pattern.is_exponential {
        return Ok(float_exponential(&pattern, value));
    }
    let shift = pattern.shift.unwrap_or(0);
    pattern.before += shift;
    let value = value * 10_f64.powi(i32::try_from(shift).unwrap_or(i32::MAX));
    if !value.is_finite() {
        let name = if value.is_nan() { "NaN" } else { "Infinity" };
        pattern.after = pattern.after.min(precision.saturating_sub(name.len()));
        let sign = if value < 0.0 { "-" } else { "" };
        return write(&pattern, Number::new(&format!("{sign}{name}")));
    }
    let before = format!("{:.0}", value.abs()).len();
    pattern.after = pattern.after.min(precision.saturating_sub(before));
    write(&pattern, Number::new(&format!("{:.*}", pattern.after, value)))
}

fn int4_to_char(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let value = int4(args, 0)?;
    match pattern(args)? {
        Some(pattern) if pattern.is_exponential => Ok(float_exponential(&pattern, value.into())),
        pattern => exact(pattern, &super::numeric::from_int(value)),
    }
}

const STABLE: Volatility = Volatility::Stable;

/// `to_char` for all types of numbers.
pub const FUNCTIONS: &[Function] = &[
    Function::new("to_char", &[Oid::INT4, Oid::TEXT], Oid::TEXT, int4_to_char).volatility(STABLE),
    Function::new("to_char", &[Oid::INT8, Oid::TEXT], Oid::TEXT, |_, args| {
        exact(pattern(args)?, &super::numeric::from_int(int(args, 0)?))
    })
    .volatility(STABLE),
    Function::new("to_char", &[Oid::NUMERIC, Oid::TEXT], Oid::TEXT, |_, args| {
        exact(pattern(args)?, numeric(args, 0)?)
    })
    .volatility(STABLE),
    Function::new("to_char", &[Oid::FLOAT4, Oid::TEXT], Oid::TEXT, |_, args| {
        inexact(pattern(args)?, float4(args, 0)?.into(), 6)
    })
    .volatility(STABLE),
    Function::new("to_char", &[Oid::FLOAT8, Oid::TEXT], Oid::TEXT, |_, args| {
        inexact(pattern(args)?, float(args, 0)?, 15)
    })
    .volatility(STABLE),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_patterns_give_long_results() {
        let numbers = [
            Datum::Int4(7),
            Datum::Int8(7),
            Datum::Numeric(super::super::numeric::from_int(7)),
            Datum::Float4(1.5),
            Datum::Float8(1.5),
        ];
        for (number, function) in numbers.into_iter().zip(FUNCTIONS) {
            for ending in ["", "EEEE"] {
                let pattern = format!("9.{}{ending}", "9".repeat(200_000));
                let written = (function.call)(&Context::default(), &[number.clone(), Datum::text(pattern)]);
                let length = written.unwrap().as_text().map_or(0, str::len);
                assert!(
                    ending.is_empty() || length == 200_007,
                    "{number:?} {ending} {length}"
                );
            }
        }
    }
}
