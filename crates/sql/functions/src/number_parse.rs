//! `to_number`.

use num_bigint::BigInt;

use super::args::text;
use super::logarithms::power;
use super::number_pattern::{Anchor, Pattern, Token, parse};
use super::numeric::{Digits, from_int, multiply};
use super::{Function, Volatility};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// Reads the input along a pattern. Like PostgreSQL, it skips what does not fit instead of refusing
/// it.
struct Reader<'a> {
    pattern: &'a Pattern,
    rest: &'a [u8],
    sign: Option<u8>,
    /// The digits, and the point after them.
    digits: Vec<u8>,
    /// The number of digits after the point, once it was read.
    after_point: Option<usize>,
}

impl Reader<'_> {
    fn peek(&self) -> Option<u8> {
        self.rest.first().copied()
    }

    /// Skips one character.
    fn skip(&mut self) {
        self.rest = match self.rest {
            [0xC0..=0xFF, rest @ ..] => {
                let continuing = rest.iter().take_while(|byte| matches!(byte, 0x80..=0xBF)).count();
                rest.get(continuing..).unwrap_or_default()
            }
            [_, rest @ ..] => rest,
            [] => &[],
        };
    }

    /// Skips characters that cannot belong to a number.
    fn skip_other(&mut self, count: usize) {
        for _ in 0..count {
            if matches!(self.peek(), None | Some(b'0'..=b'9' | b'.' | b',' | b'+' | b'-')) {
                return;
            }
            self.skip();
        }
    }

    /// Reads a sign if the pattern or the input has one here.
    fn leading_sign(&mut self) {
        let sign = match self.peek() {
            Some(b'-') => b'-',
            Some(b'<') if self.pattern.has_brackets => b'-',
            Some(b'+') => b'+',
            _ => return,
        };
        self.sign = Some(sign);
        self.skip();
    }

    fn digit_or_point(&mut self, token: Token) {
        if self.peek() == Some(b' ') {
            self.skip();
        }
        let is_digit = matches!(token, Token::Nine | Token::Zero);
        if self.sign.is_none() && is_digit && self.digits.iter().all(|digit| *digit == b'.') {
            self.leading_sign();
        }
        let Some(next) = self.peek() else {
            return;
        };
        let mut was_read = false;
        if next.is_ascii_digit() {
            if let Some(after) = &mut self.after_point {
                if *after == self.pattern.after {
                    // PostgreSQL ends here, but still goes on by one character.
                    self.skip();
                    return;
                }
                *after += 1;
            }
            self.digits.push(next);
            was_read = true;
        } else if next == b'.' && self.pattern.has_point && self.after_point.is_none() {
            self.digits.push(next);
            self.after_point = Some(0);
            was_read = true;
        }
        let has_digits = self.digits.iter().any(u8::is_ascii_digit);
        if self.sign.is_none() && has_digits {
            self.trailing_sign(was_read);
        }
        self.skip();
    }

    /// Reads a sign after the last digit, which is the next character.
    fn trailing_sign(&mut self, was_read: bool) {
        if self.pattern.anchor != Anchor::None {
            if let [_, sign @ (b'+' | b'-'), ..] = self.rest
                && was_read
            {
                self.sign = Some(*sign);
                self.skip();
            }
        } else if !was_read
            && (self.pattern.has_plus || self.pattern.has_minus)
            && let Some(sign @ (b'+' | b'-')) = self.peek()
        {
            self.sign = Some(sign);
        }
    }

    fn read(&mut self, token: Token) {
        match token {
            Token::Nine | Token::Zero | Token::Point => self.digit_or_point(token),
            Token::Comma => {
                if !self.pattern.is_compact && self.peek() == Some(b',') {
                    self.skip();
                }
            }
            Token::Currency => self.skip_other(1),
            Token::Ordinal { .. } => {
                if self.sign != Some(b'-') && !self.pattern.has_point {
                    self.skip_other(2);
                }
            }
            Token::Minus | Token::Plus | Token::Sign => match self.peek() {
                Some(sign @ b'-') if token != Token::Plus => {
                    self.sign = Some(sign);
                    self.skip();
                }
                Some(sign @ b'+') if token != Token::Minus => {
                    self.sign = Some(sign);
                    self.skip();
                }
                _ => self.skip_other(1),
            },
            Token::Character(_) => self.skip(),
            Token::Roman { .. } | Token::Modifier => {}
        }
    }
}

fn to_number(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (value, pattern) = (text(args, 0)?, text(args, 1)?);
    if pattern.is_empty() {
        return Ok(Datum::Null);
    }
    let pattern = parse(pattern)?;
    let unsupported = |name: &str| {
        let message = format!("\"{name}\" not supported for input");
        Err(SqlError::no_feature(message))
    };
    if pattern.is_exponential {
        return unsupported("EEEE");
    }
    if pattern.is_roman {
        return unsupported("RN");
    }
    let mut reader = Reader {
        pattern: &pattern,
        rest: value.as_bytes(),
        sign: None,
        digits: Vec::new(),
        after_point: None,
    };
    for token in &pattern.tokens {
        if reader.rest.is_empty() {
            break;
        }
        reader.read(*token);
    }
    let sign = reader.sign.map_or(' ', char::from);
    let digits: Vec<u8> = reader.digits.into_iter().filter(|digit| *digit != b'.').collect();
    let number = BigInt::parse_bytes(&digits, 10).ok_or_else(|| {
        SqlError::invalid_text(format!("invalid input syntax for type numeric: \"{sign}\""))
    })?;
    let after = reader.after_point.unwrap_or(0);
    let before = pattern.before + pattern.shift.unwrap_or(0);
    let number = Digits {
        value: if sign == '-' { -number } else { number },
        scale: i64::try_from(after).unwrap_or(0),
    };
    if number.value != 0.into() && number.leading() >= i64::try_from(before).unwrap_or(i64::MAX) {
        let limit = if before == 0 {
            "1".to_owned()
        } else {
            format!("10^{before}")
        };
        return Err(SqlError::out_of_range("numeric field overflow").detail(format!(
            "A field with precision {}, scale {after} must round to an absolute value less than {limit}.",
            before + after
        )));
    }
    let number = number.finish()?;
    let Some(shift) = pattern.shift else {
        return Ok(Datum::Numeric(number));
    };
    let exponent = from_int(-i64::try_from(shift).unwrap_or(0));
    let factor = power(&from_int(10), &exponent)?;
    multiply(&number, &factor).map(Datum::Numeric)
}

/// `to_number`
pub const FUNCTIONS: &[Function] =
    &[
        Function::new("to_number", &[Oid::TEXT, Oid::TEXT], Oid::NUMERIC, to_number)
            .volatility(Volatility::Stable),
    ];
