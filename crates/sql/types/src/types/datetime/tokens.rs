//! Splits the text of a date, time or interval into words and numbers.
//!
//! Texts are ASCII in lower case from here on: everything else is refused before.

use crate::error::state;
use crate::{SqlError, Type};

/// Why a text is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It has no known form.
    Syntax,
    /// A number is out of range.
    Field,
    /// The month or day is out of range, perhaps because they are in another order.
    MonthOrDay,
    /// A number of an interval is out of range.
    IntervalField,
    /// The offset of the time zone is out of range.
    Offset,
    /// There is no time zone with this name.
    Zone(String),
}

impl Fault {
    /// The error that PostgreSQL reports for it.
    pub fn error(self, text: &str, ty: Type) -> SqlError {
        let out_of_range = |what: &str| format!("{what} out of range: \"{text}\"");
        match self {
            Self::Syntax => {
                let name = ty.oid.built_in().map_or("", |found| found.sql_name);
                // These two types are named without their suffix here.
                let name = name.trim_end_matches(" without time zone");
                SqlError::new(
                    state::INVALID_DATETIME_FORMAT,
                    format!("invalid input syntax for type {name}: \"{text}\""),
                )
            }
            Self::Field => SqlError::datetime_overflow(out_of_range("date/time field value")),
            Self::MonthOrDay => SqlError::datetime_overflow(out_of_range("date/time field value"))
                .hint("Perhaps you need a different \"datestyle\" setting."),
            Self::IntervalField => SqlError::new(
                state::INTERVAL_FIELD_OVERFLOW,
                out_of_range("interval field value"),
            ),
            Self::Offset => SqlError::new(
                state::INVALID_TIME_ZONE_DISPLACEMENT_VALUE,
                out_of_range("time zone displacement"),
            ),
            Self::Zone(name) => super::zone::unknown(&name),
        }
    }
}

/// What a token looks like. What it means depends on its neighbours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Digits, perhaps with a point.
    Number,
    /// A word.
    Word,
    /// Numbers or a word, joined by `-`, `/` or `.`; also names of time zones.
    Date,
    /// Numbers joined by `:`
    Time,
    /// A sign and a number: an offset, or a number of an interval.
    Signed,
    /// A sign and a word.
    SignedWord,
}

/// A part of the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// What it looks like.
    pub kind: Kind,
    /// Its text in lower case.
    pub text: String,
}

/// A position in the text.
struct Cursor<'a> {
    rest: &'a str,
    token: String,
}

impl Cursor<'_> {
    fn peek(&self) -> char {
        self.rest.chars().next().unwrap_or('\0')
    }

    fn skip(&mut self) {
        let mut rest = self.rest.chars();
        rest.next();
        self.rest = rest.as_str();
    }

    /// Adds the next character to the token.
    fn take(&mut self) {
        self.token.push(self.peek().to_ascii_lowercase());
        self.skip();
    }

    fn take_while(&mut self, is_part: impl Fn(char) -> bool) {
        while is_part(self.peek()) {
            self.take();
        }
    }

    /// A token that begins with a digit.
    fn number(&mut self) -> Kind {
        self.take_while(|c| c.is_ascii_digit());
        let separator = self.peek();
        match separator {
            ':' => {
                self.take_while(|c| c.is_ascii_digit() || c == ':' || c == '.');
                Kind::Time
            }
            '-' | '/' | '.' => {
                self.take();
                if !self.peek().is_ascii_digit() {
                    self.take_while(|c| c.is_ascii_alphanumeric() || c == separator);
                    // "10." is a number.
                    return Kind::Date;
                }
                self.take_while(|c| c.is_ascii_digit());
                if self.peek() == separator {
                    self.take_while(|c| c.is_ascii_digit() || c == separator);
                    Kind::Date
                } else if separator == '.' {
                    Kind::Number
                } else {
                    Kind::Date
                }
            }
            _ => Kind::Number,
        }
    }

    /// A token that begins with a letter.
    fn word(&mut self) -> Kind {
        self.take_while(|c| c.is_ascii_alphabetic());
        let next = self.peek();
        // "may-31" is a date, "america/new_york" a time zone, and so is "gmt+3"; but "t10" is a
        // word and a number.
        let is_joined = "-/.".contains(next)
            || (next == '+' || next.is_ascii_digit()) && super::words::find(&self.token).is_none();
        if !is_joined {
            return Kind::Word;
        }
        self.take_while(|c| c.is_ascii_alphanumeric() || "+-/_.:".contains(c));
        Kind::Date
    }

    /// A token that begins with a sign.
    fn signed(&mut self) -> Result<Kind, Fault> {
        self.take();
        while self.peek().is_ascii_whitespace() {
            self.skip();
        }
        if self.peek().is_ascii_digit() {
            self.take_while(|c| c.is_ascii_digit() || ":.-".contains(c));
            Ok(Kind::Signed)
        } else if self.peek().is_ascii_alphabetic() {
            self.take_while(|c| c.is_ascii_alphabetic());
            Ok(Kind::SignedWord)
        } else {
            Err(Fault::Syntax)
        }
    }
}

/// Splits a text. `max_bytes` limits the tokens together.
pub fn split(text: &str, max_bytes: usize) -> Result<Vec<Token>, Fault> {
    const MAX_TOKENS: usize = 25;
    let mut cursor = Cursor {
        rest: text,
        token: String::new(),
    };
    let (mut tokens, mut bytes) = (Vec::new(), 0);
    while !cursor.rest.is_empty() {
        let kind = match cursor.peek() {
            c if c.is_ascii_whitespace() || c == '\x0b' => {
                cursor.skip();
                continue;
            }
            c if c.is_ascii_digit() => cursor.number(),
            '.' => {
                cursor.take();
                cursor.take_while(|c| c.is_ascii_digit());
                Kind::Number
            }
            c if c.is_ascii_alphabetic() => cursor.word(),
            '+' | '-' => cursor.signed()?,
            c if c.is_ascii_punctuation() => {
                cursor.skip();
                continue;
            }
            _ => return Err(Fault::Syntax),
        };
        let text = std::mem::take(&mut cursor.token);
        bytes += text.len() + 1;
        tokens.push(Token { kind, text });
        if tokens.len() > MAX_TOKENS || bytes > max_bytes {
            return Err(Fault::Syntax);
        }
    }
    Ok(tokens)
}

/// The integer at the start of a text, with its sign, and the rest. Without digits it is 0.
pub fn integer(text: &str) -> Result<(i64, &str), Fault> {
    let signs = text.starts_with(['+', '-']).into();
    let digits = text.bytes().skip(signs).take_while(u8::is_ascii_digit).count();
    let Some((number, rest)) = text.split_at_checked(signs + digits).filter(|_| digits > 0) else {
        return Ok((0, text));
    };
    number
        .parse()
        .map(|number| (number, rest))
        .map_err(|_| Fault::Field)
}

/// The same for a number that must fit into 32 bits.
pub fn small_integer(text: &str) -> Result<(i64, &str), Fault> {
    integer(text).and_then(|(number, rest)| match i32::try_from(number) {
        Ok(_) => Ok((number, rest)),
        Err(_) => Err(Fault::Field),
    })
}

/// The value of a point with digits behind it, up to the end of the text.
pub fn fraction(text: &str) -> Result<f64, Fault> {
    let digits = text.strip_prefix('.').ok_or(Fault::Syntax)?;
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(Fault::Syntax);
    }
    format!("0.{digits}0").parse().map_err(|_| Fault::Syntax)
}

/// The same in microseconds.
pub fn fraction_micros(text: &str) -> Result<i64, Fault> {
    fraction(text).map(|fraction| (fraction * 1e6).round_ties_even() as i64)
}
