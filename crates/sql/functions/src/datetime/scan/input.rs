//! The text that `to_date` and `to_timestamp` read.

use crate::datetime::template::Pattern;
use meridian_sql_types::error::state;
pub use meridian_sql_types::types::text::is_space;
use meridian_sql_types::{SqlError, SqlResult};

/// The error for a text that does not fit its template.
pub fn syntax(message: impl Into<String>) -> SqlError {
    SqlError::new(state::INVALID_DATETIME_FORMAT, message)
}

/// The error for a part of the text that does not fit its pattern.
pub fn invalid_value(value: &str, pattern: &Pattern) -> SqlError {
    syntax(format!("invalid value \"{value}\" for \"{}\"", pattern.name()))
}

/// A field of the result. 0 means that it is missing, as in PostgreSQL.
#[derive(Clone, Copy, Default)]
pub struct Slot(pub i64);

impl Slot {
    /// Sets the field, unless another value was found before.
    pub fn set(&mut self, value: i64, pattern: &Pattern) -> SqlResult<()> {
        if self.0 != 0 && self.0 != value {
            let message = format!(
                "conflicting values for \"{}\" field in formatting string",
                pattern.name()
            );
            let detail = "This value contradicts a previous setting for the same field type.";
            return Err(syntax(message).detail(detail));
        }
        self.0 = value;
        Ok(())
    }
}

/// Refuses a number that does not fit into 32 bits. `None` is one that does not even fit into 64.
pub fn in_range(value: Option<i64>, pattern: &Pattern) -> SqlResult<i64> {
    value
        .filter(|&value| i32::try_from(value).is_ok())
        .ok_or_else(|| {
            let message = format!(
                "value for \"{}\" in source string is out of range",
                pattern.name()
            );
            SqlError::datetime_overflow(message)
                .detail("Value must be in the range -2147483648 to 2147483647.")
        })
}

/// The text, and how far it has been read.
pub struct Input<'a> {
    /// The text.
    pub text: &'a str,
    /// The bytes that have been read.
    pub position: usize,
}

/// The integer at the start of a text, after spaces, and how many bytes it takes; 0 without digits.
pub fn leading_integer(text: &str) -> (Option<i64>, usize) {
    let trimmed = text.trim_start_matches(is_space);
    let signs = usize::from(trimmed.starts_with(['+', '-']));
    let digits = trimmed.bytes().skip(signs).take_while(u8::is_ascii_digit).count();
    if digits == 0 {
        return (Some(0), 0);
    }
    let number = trimmed
        .get(..signs + digits)
        .and_then(|digits| digits.parse().ok());
    (number, text.len() - trimmed.len() + signs + digits)
}

impl<'a> Input<'a> {
    /// What has not been read yet.
    pub fn rest(&self) -> &'a str {
        self.text.get(self.position..).unwrap_or_default()
    }

    /// The next character.
    pub fn peek(&self) -> Option<char> {
        self.rest().chars().next()
    }

    /// Skips a character.
    pub fn skip(&mut self) {
        self.position += self.peek().map_or(0, char::len_utf8);
    }

    /// Skips spaces, and returns how many.
    pub fn skip_spaces(&mut self) -> i64 {
        let mut count = 0;
        while self.peek().is_some_and(is_space) {
            self.skip();
            count += 1;
        }
        count
    }

    /// Reads a number with `width` digits; with any number of them if no digit can follow. Returns
    /// how many characters it took.
    pub fn number(
        &mut self,
        slot: &mut Slot,
        width: usize,
        pattern: &Pattern,
        is_open: bool,
    ) -> SqlResult<usize> {
        let start = self.position;
        self.skip_spaces();
        let rest = self.rest();
        let hint = "If your source string is not fixed-width, try using the \"FM\" modifier.";
        let (value, used) = if is_open {
            leading_integer(self.text.get(start..).unwrap_or_default())
        } else {
            let Some(field) = rest.get(..width) else {
                let message = format!(
                    "source string too short for \"{}\" formatting field",
                    pattern.name()
                );
                let detail = format!(
                    "Field requires {width} characters, but only {} remain.",
                    rest.len()
                );
                return Err(syntax(message).detail(detail).hint(hint));
            };
            let (value, used) = leading_integer(field);
            if used > 0 && used < width {
                let detail = format!("Field requires {width} characters, but only {used} could be parsed.");
                return Err(invalid_value(field, pattern).detail(detail).hint(hint));
            }
            (value, used + self.position - start)
        };
        if used == 0 || used == self.position - start && !is_open {
            let shown = rest.get(..width).unwrap_or(rest);
            return Err(invalid_value(shown, pattern).detail("Value must be an integer."));
        }
        self.position = start + used;
        let value = in_range(value, pattern)?;
        slot.set(value, pattern)?;
        Ok(used)
    }

    /// Reads one of several names in any case, and returns its index.
    pub fn name(&mut self, names: &[&str], length: usize, pattern: &Pattern) -> SqlResult<i64> {
        let rest = self.rest();
        let is_next = |name: &&str| {
            let name = name.get(..length).unwrap_or(name);
            let start = rest.get(..name.len());
            start.is_some_and(|start| start.eq_ignore_ascii_case(name))
        };
        // "VIII" begins with "VII", so the longest name counts.
        let found = names
            .iter()
            .enumerate()
            .filter(|(_, name)| is_next(name))
            .max_by_key(|(_, name)| name.len());
        let Some((index, name)) = found else {
            let word = rest.split(is_space).next().unwrap_or_default();
            let detail = "The given value did not match any of the allowed values for this field.";
            return Err(invalid_value(word, pattern).detail(detail));
        };
        self.position += name.len().min(length);
        Ok(index as i64)
    }
}
