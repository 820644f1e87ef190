//! The patterns of `to_char` and `to_number` for numbers, such as `FM999,990.00`.

use meridian_sql_types::interrupt::tick;
use meridian_sql_types::limits;
use meridian_sql_types::{SqlError, SqlResult};

use crate::datetime::template::quote;

/// One element of a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Token {
    /// `9`: a digit, or a space instead of a leading zero.
    Nine,
    /// `0`: a digit, even if it is a leading zero.
    Zero,
    /// `.` or `D`
    Point,
    /// `,` or `G`
    Comma,
    /// `L`, which is a space without a locale.
    Currency,
    /// `MI`
    Minus,
    /// `PL`
    Plus,
    /// `SG`
    Sign,
    /// `RN`, or `rn` in lower case
    Roman { is_lower: bool },
    /// `TH`, or `th` in lower case
    Ordinal { is_lower: bool },
    /// An element that only changes how others are written.
    Modifier,
    /// Any other character.
    Character(char),
}

/// Where the sign of `S` is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Anchor {
    /// There is no `S`.
    #[default]
    None,
    /// Before the first digit.
    Before,
    /// After the last digit.
    After,
}

/// A pattern with what follows from its elements.
#[derive(Clone, Debug, Default)]
pub struct Pattern {
    /// The elements in their order.
    pub tokens: Vec<Token>,
    /// The number of digits before the point.
    pub before: usize,
    /// The number of digits after the point.
    pub after: usize,
    /// The number of digits after `V`, by which the number is shifted; `None` without `V`.
    pub shift: Option<usize>,
    /// The index of the first `0` among the digits.
    pub first_zero: Option<usize>,
    /// The number of digits up to the last `0`.
    pub last_zero: usize,
    /// Whether there is a point.
    pub has_point: bool,
    /// `FM` (fill mode): without padding spaces and zeros.
    pub is_compact: bool,
    /// `S`
    pub anchor: Anchor,
    /// The number of digits before `S`.
    pub digits_before_sign: usize,
    /// `MI` or `SG`
    pub has_minus: bool,
    /// `PL` or `SG`
    pub has_plus: bool,
    /// `PR`: negative numbers in angle brackets.
    pub has_brackets: bool,
    /// `RN`
    pub is_roman: bool,
    /// `EEEE`
    pub is_exponential: bool,
    /// `B`
    is_blank: bool,
}

/// The names of all elements. Longer ones come before their prefixes.
const NAMES: &[&str] = &[
    "EEEE", "FM", "MI", "PL", "PR", "RN", "SG", "SP", "TH", ",", ".", "0", "9", "B", "C", "D", "G", "L", "S",
    "V",
];

/// Reads a pattern.
pub fn parse(text: &str) -> SqlResult<Pattern> {
    let mut pattern = Pattern::default();
    let mut rest = limits::TEMPLATE.check(text)?;
    while let Some(first) = rest.chars().next() {
        tick(128);
        let name = NAMES
            .iter()
            .find(|name| rest.starts_with(**name) || rest.starts_with(&name.to_ascii_lowercase()));
        if let Some(name) = name {
            let is_lower = first.is_ascii_lowercase();
            rest = rest.get(name.len()..).unwrap_or_default();
            let token = pattern.element(name, is_lower)?;
            pattern.tokens.push(token);
        } else if first == '"' {
            rest = quote(&rest[1..], |c| pattern.tokens.push(Token::Character(c)));
        } else {
            if rest.starts_with("\\\"") {
                rest = rest.get(1..).unwrap_or_default();
            }
            let mut characters = rest.chars();
            pattern.tokens.extend(characters.next().map(Token::Character));
            rest = characters.as_str();
        }
    }
    Ok(pattern)
}

impl Pattern {
    fn digit(&mut self, is_zero: bool) -> SqlResult<Token> {
        if self.has_brackets {
            let digit = if is_zero { "0" } else { "9" };
            return Err(SqlError::syntax(format!("\"{digit}\" must be ahead of \"PR\"")));
        }
        if is_zero {
            if !self.has_point {
                self.first_zero.get_or_insert(self.before);
            }
        } else if let Some(shift) = &mut self.shift {
            *shift += 1;
            return Ok(Token::Nine);
        }
        if self.has_point {
            self.after += 1;
        } else {
            self.before += 1;
        }
        if is_zero {
            self.last_zero = self.before + self.after;
            return Ok(Token::Zero);
        }
        Ok(Token::Nine)
    }

    fn element(&mut self, name: &str, is_lower: bool) -> SqlResult<Token> {
        if self.is_exponential && name != "EEEE" {
            return Err(SqlError::syntax("\"EEEE\" must be the last pattern used"));
        }
        let has_sign = self.anchor != Anchor::None;
        match name {
            "9" => return self.digit(false),
            "0" => return self.digit(true),
            "," | "G" => return Ok(Token::Comma),
            "L" => return Ok(Token::Currency),
            "." | "D" => {
                if self.has_point {
                    return Err(SqlError::syntax("multiple decimal points"));
                }
                if self.shift.is_some() {
                    return Err(SqlError::syntax("cannot use \"V\" and decimal point together"));
                }
                self.has_point = true;
                return Ok(Token::Point);
            }
            "V" => {
                if self.has_point {
                    return Err(SqlError::syntax("cannot use \"V\" and decimal point together"));
                }
                self.shift.get_or_insert(0);
            }
            "FM" => self.is_compact = true,
            "B" => self.is_blank |= self.before == 0 && self.after == 0,
            "S" => self.anchored_sign()?,
            "MI" | "PL" | "SG" => {
                if has_sign {
                    return Err(SqlError::syntax(format!(
                        "cannot use \"S\" and \"{name}\" together"
                    )));
                }
                self.has_minus |= name != "PL";
                self.has_plus |= name != "MI";
                return Ok(match name {
                    "MI" => Token::Minus,
                    "PL" => Token::Plus,
                    _ => Token::Sign,
                });
            }
            "PR" => {
                if has_sign || self.has_plus || self.has_minus {
                    return Err(SqlError::syntax(
                        "cannot use \"PR\" and \"S\"/\"PL\"/\"MI\"/\"SG\" together",
                    ));
                }
                self.has_brackets = true;
            }
            "RN" => {
                self.is_roman = true;
                return Ok(Token::Roman { is_lower });
            }
            "TH" => return Ok(Token::Ordinal { is_lower }),
            "EEEE" => self.exponent()?,
            _ => {}
        }
        Ok(Token::Modifier)
    }

    fn anchored_sign(&mut self) -> SqlResult<()> {
        if self.anchor != Anchor::None {
            return Err(SqlError::syntax("cannot use \"S\" twice"));
        }
        if self.has_plus || self.has_minus || self.has_brackets {
            return Err(SqlError::syntax(
                "cannot use \"S\" and \"PL\"/\"MI\"/\"SG\"/\"PR\" together",
            ));
        }
        if self.has_point {
            self.anchor = Anchor::After;
        } else {
            self.anchor = Anchor::Before;
            self.digits_before_sign = self.before;
        }
        Ok(())
    }

    fn exponent(&mut self) -> SqlResult<()> {
        if self.is_exponential {
            return Err(SqlError::syntax("cannot use \"EEEE\" twice"));
        }
        let has_others = self.is_blank
            || self.is_compact
            || self.anchor != Anchor::None
            || self.has_brackets
            || self.has_minus
            || self.has_plus
            || self.is_roman
            || self.shift.is_some();
        if has_others {
            return Err(SqlError::syntax("\"EEEE\" is incompatible with other formats")
                .detail("\"EEEE\" may only be used together with digit and decimal point patterns."));
        }
        self.is_exponential = true;
        Ok(())
    }
}
