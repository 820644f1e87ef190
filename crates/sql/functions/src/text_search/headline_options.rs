//! The options of `ts_headline`.

use meridian_sql_types::interrupt::tick;
use meridian_sql_types::limits;
use meridian_sql_types::types::text;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};

/// The longest text that marks a match or separates fragments.
const MAX_MARK_BYTES: usize = 32_767;

pub struct Options {
    pub min_words: usize,
    pub max_words: usize,
    pub short_word: usize,
    pub max_fragments: usize,
    pub highlights_all: bool,
    pub start: String,
    pub stop: String,
    pub delimiter: String,
}

impl Options {
    /// Reads a list such as `MaxWords=7, StartSel="<em>"`.
    pub fn parse(context: &Context, list: &str) -> SqlResult<Self> {
        limits::OPTIONS.check(list)?;
        let [mut min_words, mut max_words, mut short_word, mut max_fragments] = [15, 35, 3, 0];
        let [mut start, mut stop, mut delimiter] = ["<b>", "</b>", " ... "].map(str::to_owned);
        let mut highlights_all = false;
        let malformed = || SqlError::syntax(format!("invalid parameter list format: \"{list}\""));
        for (name, value) in pairs(list).ok_or_else(malformed)? {
            let number = || text::parse(&value, Oid::INT4.into(), context).map(|n| n.as_int().unwrap_or(0));
            match name.to_ascii_lowercase().as_str() {
                "minwords" => min_words = number()?,
                "maxwords" => max_words = number()?,
                "shortword" => short_word = number()?,
                "maxfragments" => max_fragments = number()?,
                "startsel" => start = value,
                "stopsel" => stop = value,
                "fragmentdelimiter" => delimiter = value,
                "highlightall" => {
                    highlights_all =
                        ["1", "on", "true", "t", "y", "yes"].contains(&value.to_ascii_lowercase().as_str());
                }
                _ => {
                    return Err(SqlError::invalid_value(format!(
                        "unrecognized headline parameter: \"{name}\""
                    )));
                }
            }
        }
        let rules = [
            (min_words < max_words, "MinWords should be less than MaxWords"),
            (min_words > 0, "MinWords should be positive"),
            (short_word >= 0, "ShortWord should be >= 0"),
            (max_fragments >= 0, "MaxFragments should be >= 0"),
        ];
        if let Some((_, broken)) = rules.into_iter().find(|(holds, _)| !holds && !highlights_all) {
            return Err(SqlError::invalid_value(broken));
        }
        let marks = [
            ("StartSel", &start),
            ("StopSel", &stop),
            ("FragmentDelimiter", &delimiter),
        ];
        if let Some((name, _)) = marks.iter().find(|(_, mark)| mark.len() > MAX_MARK_BYTES) {
            return Err(SqlError::invalid_value(format!(
                "value for \"{name}\" is too long"
            )));
        }
        let count = |number: i64| usize::try_from(number).unwrap_or(0);
        Ok(Self {
            min_words: count(min_words),
            max_words: count(max_words),
            short_word: count(short_word),
            max_fragments: count(max_fragments),
            highlights_all,
            start,
            stop,
            delimiter,
        })
    }
}

/// The names and values of a list; `None` if it is malformed.
fn pairs(mut rest: &str) -> Option<Vec<(String, String)>> {
    let mut pairs = Vec::new();
    loop {
        rest = rest.trim_start_matches(|c: char| c == ',' || c.is_whitespace());
        if rest.is_empty() {
            return Some(pairs);
        }
        let (name, after) = word(rest, '=', "\"")?;
        let after = after.trim_start().strip_prefix('=')?.trim_start();
        let (value, after) = word(
            after
                .strip_prefix('E')
                .filter(|rest| rest.starts_with('\''))
                .unwrap_or(after),
            ',',
            "\"'",
        )?;
        pairs.push((name, value));
        rest = after;
    }
}

/// A word up to a space or `end`, or one in quotes, which are doubled within it.
fn word<'a>(text: &'a str, end: char, quotes: &str) -> Option<(String, &'a str)> {
    tick(32);
    let mut chars = text.chars();
    let first = chars.next()?;
    if !quotes.contains(first) {
        let after = chars
            .as_str()
            .trim_start_matches(|c: char| c != end && !c.is_whitespace());
        return Some((text.strip_suffix(after)?.to_owned(), after));
    }
    let mut word = String::new();
    loop {
        let c = chars.next()?;
        let is_doubled = (c == first || c == '\\' && first == '\'') && chars.as_str().starts_with(c);
        if is_doubled {
            chars.next();
        } else if c == first {
            return Some((word, chars.as_str()));
        }
        word.push(c);
    }
}
