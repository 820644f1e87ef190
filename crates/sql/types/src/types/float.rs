//! real and double precision: their text form.

use std::fmt::Write;
use std::str::FromStr;

use super::text::{invalid, is_space};
use crate::{SqlError, SqlResult};

/// Reads a number of double precision.
pub fn parse_f64(text: &str) -> SqlResult<f64> {
    parse(text, "double precision", |value: f64| {
        value == 0.0 || value.is_infinite()
    })
}

/// Reads a real number.
pub fn parse_f32(text: &str) -> SqlResult<f32> {
    parse(text, "real", |value: f32| value == 0.0 || value.is_infinite())
}

/// Refuses overflow (an infinite result of finite arguments) and underflow (zero where the true
/// result is not zero).
#[inline]
pub fn check_float(result: f64, may_be_infinite: bool, may_be_zero: bool) -> SqlResult<f64> {
    if result.is_infinite() && !may_be_infinite {
        Err(SqlError::out_of_range("value out of range: overflow"))
    } else if result == 0.0 && !may_be_zero {
        Err(SqlError::out_of_range("value out of range: underflow"))
    } else {
        Ok(result)
    }
}

/// Reads a number in the syntax of C's `strtod`. `is_edge`: whether a result is 0 or infinite,
/// which is out of range if the digits say something else.
fn parse<F: FromStr + Copy>(text: &str, name: &str, is_edge: fn(F) -> bool) -> SqlResult<F> {
    let error = || invalid(name, text);
    let body = text.trim_start_matches(is_space);
    let length = number_length(body).ok_or_else(error)?;
    let (number, rest) = body.split_at_checked(length).ok_or_else(error)?;
    let unsigned = number.trim_start_matches(['+', '-']);
    let value = if unsigned.starts_with(['n', 'N']) {
        F::from_str(if number.starts_with('-') { "-nan" } else { "nan" })
    } else if unsigned.starts_with("0x") || unsigned.starts_with("0X") {
        let value = parse_hexadecimal(unsigned.get(2..).unwrap_or_default());
        let sign = if number.starts_with('-') { "-" } else { "" };
        F::from_str(&format!("{sign}{value:e}"))
    } else {
        F::from_str(number)
    }
    .map_err(|_| error())?;
    let is_number = !unsigned.starts_with(['n', 'N', 'i', 'I']);
    let mantissa = unsigned.split(['e', 'E', 'p', 'P']).next().unwrap_or_default();
    if is_number && is_edge(value) && mantissa.contains(|c: char| matches!(c, '1'..='9')) {
        // For real, PostgreSQL shows the whole text.
        let shown = if name == "real" { text } else { number };
        return Err(SqlError::out_of_range(format!(
            "\"{shown}\" is out of range for type {name}"
        )));
    }
    if rest.trim_start_matches(is_space).is_empty() {
        Ok(value)
    } else {
        Err(error())
    }
}

/// The length of the number at the beginning of a text.
fn number_length(text: &str) -> Option<usize> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let sign = text.len() - unsigned.len();
    let lower: String = unsigned.chars().take(8).collect::<String>().to_ascii_lowercase();
    if lower.starts_with("infinity") {
        return Some(sign + 8);
    }
    if lower.starts_with("inf") {
        return Some(sign + 3);
    }
    if lower.starts_with("nan") {
        let payload = unsigned.get(3..).filter(|rest| rest.starts_with('('));
        let end =
            payload.and_then(|rest| rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '(' && c != '_'));
        let closed = end.filter(|end| unsigned.get(3 + end..).is_some_and(|rest| rest.starts_with(')')));
        return Some(sign + 3 + closed.map_or(0, |end| end + 1));
    }
    let is_hexadecimal = lower.starts_with("0x")
        && lower.get(2..).is_some_and(|rest| {
            rest.trim_start_matches('.')
                .starts_with(|c: char| c.is_ascii_hexdigit())
        });
    let (prefix, marks) = if is_hexadecimal {
        (2, ['p', 'P'])
    } else {
        (0, ['e', 'E'])
    };
    let is_digit = |c: char| {
        if is_hexadecimal {
            c.is_ascii_hexdigit()
        } else {
            c.is_ascii_digit()
        }
    };
    let digits = unsigned.get(prefix..)?;
    let whole = digits.trim_start_matches(is_digit);
    let after = match whole.strip_prefix('.') {
        Some(fraction) => fraction.trim_start_matches(is_digit),
        None => whole,
    };
    let mantissa = digits.len() - after.len();
    if !digits.get(..mantissa)?.contains(is_digit) {
        return None;
    }
    let exponent = after
        .strip_prefix(marks)
        .map(|rest| rest.strip_prefix(['+', '-']).unwrap_or(rest))
        .filter(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
        .map_or(0, |rest| {
            after.len() - rest.trim_start_matches(|c: char| c.is_ascii_digit()).len()
        });
    Some(sign + prefix + mantissa + exponent)
}

/// Reads the digits of a hexadecimal number such as `1.8p1`, which stands for 3.
fn parse_hexadecimal(text: &str) -> f64 {
    let (digits, exponent) = text.split_once(['p', 'P']).unwrap_or((text, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let mantissa = whole
        .chars()
        .chain(fraction.chars())
        .filter_map(|digit| digit.to_digit(16))
        .fold(0.0, |sum, digit| sum * 16.0 + f64::from(digit));
    let places = i32::try_from(fraction.len()).unwrap_or(i32::MAX / 8);
    let exponent = exponent
        .parse::<i32>()
        .unwrap_or(i32::MAX / 2)
        .saturating_sub(places * 4);
    // In two steps, because 2^exponent alone may be out of range.
    mantissa * 2f64.powi(exponent / 2) * 2f64.powi(exponent - exponent / 2)
}

/// Appends a number of double precision. `extra_digits` is the setting extra_float_digits: above 0,
/// the shortest form that round-trips.
pub fn write_f64(value: f64, extra_digits: i32, out: &mut String) {
    if write_special(value, out) {
        return;
    }
    if extra_digits <= 0 {
        return write_rounded(value, 15 + extra_digits, out);
    }
    if value.fract() == 0.0 && value.abs() < 1e15 && value != 0.0 {
        let _ = write!(out, "{}", value as i64);
        return;
    }
    write_shortest(value, 53, 15, 17, out);
}

/// Appends a real number: see [`write_f64`].
pub fn write_f32(value: f32, extra_digits: i32, out: &mut String) {
    if write_special(value.into(), out) {
        return;
    }
    if extra_digits <= 0 {
        return write_rounded(value.into(), 6 + extra_digits, out);
    }
    write_shortest(value, 24, 6, 9, out);
}

/// Appends the shortest text that reads back as the value, whose mantissa has so many bits. Its
/// type keeps `exact_digits` decimal digits, and needs at most `max_digits`.
fn write_shortest<F>(value: F, bits: u32, exact_digits: u8, max_digits: usize, out: &mut String)
where
    F: Copy + PartialEq + FromStr + std::fmt::LowerExp,
{
    let mut text = format!("{value:e}");
    if is_midpoint(&text, bits) {
        text = (1..max_digits)
            .map(|digits| format!("{value:.digits$e}"))
            .find(|text| text.parse().ok() == Some(value) && !is_midpoint(text, bits))
            .unwrap_or(text);
    }
    // Of two numbers equally near, PostgreSQL takes the even one, as Rust does for a fixed length.
    let digits = text
        .bytes()
        .take_while(|byte| *byte != b'e')
        .filter(u8::is_ascii_digit)
        .count();
    if digits > usize::from(exact_digits) {
        let even = format!("{value:.*e}", digits - 1);
        text = if even.parse().ok() == Some(value) {
            even
        } else {
            text
        };
    }
    write_scientific(&text, exact_digits.into(), out);
}

fn write_special(value: f64, out: &mut String) -> bool {
    let text = if value.is_nan() {
        "NaN"
    } else if value == f64::INFINITY {
        "Infinity"
    } else if value == f64::NEG_INFINITY {
        "-Infinity"
    } else {
        return false;
    };
    out.push_str(text);
    true
}

/// Whether a decimal number lies exactly between two neighbouring floating-point numbers of so many
/// bits. PostgreSQL does not use such a number as the shortest form of one of them, Rust does.
fn is_midpoint(text: &str, bits: u32) -> bool {
    let Some((mantissa, exponent)) = text.split_once('e') else {
        return false;
    };
    let mantissa = mantissa.trim_start_matches('-');
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let fraction = fraction.trim_end_matches('0');
    let digits: Option<u128> = format!("{whole}{fraction}").parse().ok();
    let power: Option<u32> = exponent
        .parse::<i32>()
        .ok()
        .and_then(|exponent| exponent.checked_sub(fraction.len() as i32))
        .and_then(|power| u32::try_from(power).ok());
    // Only integers can have few decimal digits and need one bit too many. Factors of 2 need no
    // bits.
    let Some(odd) = digits
        .zip(power)
        .and_then(|(digits, power)| digits.checked_mul(5u128.checked_pow(power)?))
    else {
        return false;
    };
    odd != 0 && 128 - odd.leading_zeros() - odd.trailing_zeros() == bits + 1
}

/// Appends a number with so many significant digits, as `printf("%.*g")` does.
fn write_rounded(value: f64, digits: i32, out: &mut String) {
    let digits = digits.max(1);
    let text = format!("{value:.*e}", usize::try_from(digits - 1).unwrap_or(0));
    write_scientific(&text, digits, out);
}

/// Appends a number that is given as `-1.25e-7`: without an exponent if that lies from -4 to below
/// `limit`, else with at least two digits of it.
fn write_scientific(text: &str, limit: i32, out: &mut String) {
    let (mantissa, exponent) = text.split_once('e').unwrap_or((text, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let unsigned = mantissa.trim_start_matches('-');
    if unsigned.len() < mantissa.len() {
        out.push('-');
    }
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let fraction = fraction.trim_end_matches('0');
    if !(-4..limit).contains(&exponent) {
        out.push_str(whole);
        if !fraction.is_empty() {
            out.push('.');
            out.push_str(fraction);
        }
        let sign = if exponent < 0 { '-' } else { '+' };
        let _ = write!(out, "e{sign}{:02}", exponent.unsigned_abs());
        return;
    }
    let places = exponent.unsigned_abs() as usize;
    if exponent < 0 {
        out.push_str("0.");
        out.extend(std::iter::repeat_n('0', places - 1));
        out.push_str(whole);
        out.push_str(fraction);
        return;
    }
    out.push_str(whole);
    match fraction.split_at_checked(places) {
        Some((before, after)) => {
            out.push_str(before);
            if !after.is_empty() {
                out.push('.');
                out.push_str(after);
            }
        }
        None => {
            out.push_str(fraction);
            out.extend(std::iter::repeat_n('0', places - fraction.len()));
        }
    }
}
