//! The greatest lengths of patterns, templates and the other small languages within SQL. Their
//! parsed forms take many times the memory of their texts.

use crate::error::state;
use crate::{SqlError, SqlResult};

/// The limit of one language.
#[derive(Debug)]
pub struct Limit {
    what: &'static str,
    /// The length of the longest text.
    pub max_bytes: usize,
    code: &'static str,
    advice: &'static str,
}

const SPLIT: &str = "Split it into several shorter ones.";

/// Regular expressions, and the patterns of SIMILAR TO.
pub const REGEX: Limit = Limit {
    code: state::INVALID_REGULAR_EXPRESSION,
    ..Limit::new("a regular expression", 1 << 20, SPLIT)
};
/// The patterns of LIKE and ILIKE.
pub const LIKE: Limit = Limit::new(
    "a LIKE pattern",
    16 << 20,
    "Search for a long text with strpos().",
);
/// The input of `jsonpath`.
pub const JSONPATH: Limit = Limit::new("a jsonpath", 1 << 20, "Pass long values as variables.");
/// The input of `tsquery`, and of the functions that make one.
pub const TSQUERY: Limit = Limit::new("a text search query", 4 << 20, SPLIT);
/// The templates of `to_char`, `to_number`, `to_date` and `to_timestamp`.
pub const TEMPLATE: Limit = Limit::new("a template", 256 << 10, SPLIT);
/// The first argument of `format`.
pub const FORMAT: Limit = Limit::new(
    "a format string",
    16 << 20,
    "Pass long texts as arguments for %s.",
);
/// The options of `ts_headline`, and the flags of a regular expression.
pub const OPTIONS: Limit = Limit::new("a list of options", 256 << 10, "Name each option once.");
/// The name of an object in a text, as for `regclass`.
pub const NAME: Limit = Limit::new(
    "the name of an object",
    64 << 10,
    "Only 63 bytes of each part count. Leave out the rest.",
);
/// The input of dates, times and intervals.
pub const DATETIME: Limit = Limit {
    code: state::INVALID_DATETIME_FORMAT,
    ..Limit::new("a date, time or interval", 64 << 10, "Remove the text around it.")
};
/// The name or rule of a time zone.
pub const TIME_ZONE: Limit = Limit {
    code: state::INVALID_PARAMETER_VALUE,
    ..Limit::new("a time zone", 64 << 10, "Use a name from pg_timezone_names.")
};

impl Limit {
    const fn new(what: &'static str, max_bytes: usize, advice: &'static str) -> Self {
        Self {
            what,
            max_bytes,
            code: state::PROGRAM_LIMIT_EXCEEDED,
            advice,
        }
    }

    /// The text, unless it is too long.
    #[inline]
    pub fn check<'a>(&self, text: &'a str) -> SqlResult<&'a str> {
        if text.len() > self.max_bytes {
            return Err(self.exceeded(text.len()));
        }
        Ok(text)
    }

    #[cold]
    fn exceeded(&self, bytes: usize) -> SqlError {
        let message = format!(
            "{} may have at most {} bytes, but this one has {bytes}",
            self.what, self.max_bytes
        );
        SqlError::new(self.code, message).hint(self.advice)
    }
}
