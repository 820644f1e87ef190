//! LIKE and ILIKE. `%` stands for any characters, `_` for one.

use std::borrow::Cow;

use super::args::text;
use super::{Function, Operator};
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::{Pace, spend};
use meridian_sql_types::limits;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

/// The escape character unless another one is given.
const BACKSLASH: char = '\\';

fn ends_with_escape() -> SqlError {
    SqlError::new(
        state::INVALID_ESCAPE_SEQUENCE,
        "LIKE pattern must not end with escape character",
    )
}

/// A token of the pattern.
enum Token {
    /// This character.
    Literal(char),
    /// Any character.
    One,
    /// Any characters.
    Many,
}

/// The token at the beginning of a pattern and its length.
fn token(pattern: &str, escape: Option<char>) -> SqlResult<Option<(Token, usize)>> {
    let mut characters = pattern.chars();
    let Some(first) = characters.next() else {
        return Ok(None);
    };
    if Some(first) == escape {
        let next = characters.next().ok_or_else(ends_with_escape)?;
        return Ok(Some((Token::Literal(next), first.len_utf8() + next.len_utf8())));
    }
    let token = match first {
        '%' => Token::Many,
        '_' => Token::One,
        other => Token::Literal(other),
    };
    Ok(Some((token, first.len_utf8())))
}

/// Compares with a pattern whose only special character is `%`, as most are. `None` for others.
fn matches_simple(text: &str, pattern: &str, escape: Option<char>) -> Option<bool> {
    if pattern.contains(|character| character == '_' || Some(character) == escape) {
        return None;
    }
    let mut parts = pattern.split('%');
    let first = parts.next()?;
    let Some(last) = parts.next_back() else {
        return Some(text == first);
    };
    let between = text.strip_circumfix(first, last);
    // `contains` is much faster than `split_once`, and most texts fail.
    let skip = |rest: &'_ str, part: &str| {
        rest.contains(part)
            .then(|| rest.find(part))?
            .map(|at| at + part.len())
    };
    let rest = between.and_then(|between| {
        parts
            .paced()
            .try_fold(between, |rest, part| rest.get(skip(rest, part)?..))
    });
    Some(rest.is_some())
}

/// Whether the pattern matches the whole text. After a mismatch it backtracks only to the last `%`,
/// so the time is at most the product of the lengths.
pub fn matches(text: &str, pattern: &str, escape: Option<char>) -> SqlResult<bool> {
    limits::LIKE.check(pattern)?;
    if let Some(result) = matches_simple(text, pattern, escape) {
        return Ok(result);
    }
    let (mut at, mut pattern_at) = (0, 0);
    let mut retry: Option<(usize, usize)> = None;
    loop {
        spend(2)?;
        let rest_of_pattern = pattern.get(pattern_at..).unwrap_or_default();
        let Some(found) = text.get(at..).and_then(|rest| rest.chars().next()) else {
            // A longer `%` would not help: only a rest that matches nothing can match here.
            let is_many = |character| character == '%' && escape != Some('%');
            return Ok(rest_of_pattern.chars().all(is_many));
        };
        match token(rest_of_pattern, escape)? {
            Some((Token::Many, length)) => {
                pattern_at += length;
                retry = Some((at, pattern_at));
                continue;
            }
            Some((Token::One, length)) => {
                at += found.len_utf8();
                pattern_at += length;
                continue;
            }
            Some((Token::Literal(wanted), length)) if wanted == found => {
                at += found.len_utf8();
                pattern_at += length;
                continue;
            }
            // The pattern ends with `%`.
            None if retry.is_some_and(|(_, from)| from == pattern.len()) => return Ok(true),
            _ => {}
        }
        let Some((from, pattern_from)) = retry else {
            return Ok(false);
        };
        let Some(skipped) = text.get(from..).and_then(|rest| rest.chars().next()) else {
            return Ok(false);
        };
        at = from + skipped.len_utf8();
        pattern_at = pattern_from;
        retry = Some((at, pattern_at));
    }
}

/// The escape character of a pattern. It is the backslash unless it is given; an empty text means
/// none.
pub(crate) fn escape_character(given: Option<&str>) -> SqlResult<Option<char>> {
    let Some(given) = given else {
        return Ok(Some(BACKSLASH));
    };
    let mut characters = given.chars();
    let escape = characters.next();
    if characters.next().is_some() {
        return Err(
            SqlError::new(state::INVALID_ESCAPE_SEQUENCE, "invalid escape string")
                .hint("Escape string must be empty or one character."),
        );
    }
    Ok(escape)
}

fn escape(args: &[Datum]) -> SqlResult<Option<char>> {
    escape_character(args.get(2).and_then(Datum::as_text))
}

fn like(args: &[Datum]) -> SqlResult<bool> {
    matches(text(args, 0)?, text(args, 1)?, escape(args)?)
}

pub(crate) fn ilike(args: &[Datum]) -> SqlResult<bool> {
    let fold = super::strings::lower;
    matches(&fold(text(args, 0)?), &fold(text(args, 1)?), escape(args)?)
}

/// A bytea with each byte as one character.
fn characters(args: &[Datum], index: usize) -> SqlResult<String> {
    Ok(super::args::bytea(args, index)?
        .iter()
        .paced()
        .copied()
        .map(char::from)
        .collect())
}

fn bytes_like(args: &[Datum]) -> SqlResult<bool> {
    matches(&characters(args, 0)?, &characters(args, 1)?, Some(BACKSLASH))
}

/// Rewrites a pattern with its own escape character to one with the backslash.
fn with_backslash<'a>(pattern: &'a str, escape: Option<char>) -> SqlResult<Cow<'a, str>> {
    if escape == Some(BACKSLASH) {
        return Ok(pattern.into());
    }
    let mut result = String::with_capacity(pattern.len());
    let mut characters = pattern.chars().paced();
    while let Some(character) = characters.next() {
        if Some(character) == escape {
            result.push(BACKSLASH);
            result.extend(characters.next());
        } else {
            if character == BACKSLASH {
                result.push(BACKSLASH);
            }
            result.push(character);
        }
    }
    Ok(result.into())
}

const TWO: &[Oid] = &[Oid::TEXT, Oid::TEXT];
const THREE: &[Oid] = &[Oid::TEXT, Oid::TEXT, Oid::TEXT];

macro_rules! functions {
    ($($name:literal $test:ident $expected:literal,)*) => {
        &[
            $(
                Function::new($name, TWO, Oid::BOOL, |_, args| Ok(Datum::Bool($test(args)? == $expected))),
                Function::new($name, THREE, Oid::BOOL, |_, args| Ok(Datum::Bool($test(args)? == $expected))),
            )*
            Function::new("like_escape", &[Oid::BYTEA, Oid::BYTEA], Oid::BYTEA, |_, args| {
                let escape = escape_character(Some(&characters(args, 1)?))?;
                let pattern = characters(args, 0)?;
                Ok(Datum::Bytea(with_backslash(&pattern, escape)?.chars().map(|byte| byte as u8).collect()))
            }),
            Function::new("like_escape", TWO, Oid::TEXT, |_, args| {
                let escape = escape_character(Some(text(args, 1)?))?;
                Ok(Datum::text(with_backslash(text(args, 0)?, escape)?))
            }),
        ]
    };
}

/// LIKE as functions, with the escape character as an optional third argument.
pub const FUNCTIONS: &[Function] = functions! {
    "like" like true,
    "notlike" like false,
    "ilike" ilike true,
    "notilike" ilike false,
};

macro_rules! operators {
    ($($symbol:literal $left:ident $right:ident $test:ident $expected:literal,)*) => {
        &[$(Operator::binary($symbol, Oid::$left, Oid::$right, Oid::BOOL, |_, args| {
            Ok(Datum::Bool($test(args)? == $expected))
        }),)*]
    };
}

/// The operators that PostgreSQL turns LIKE into.
pub const OPERATORS: &[Operator] = operators! {
    "~~" TEXT TEXT like true,
    "~~" NAME TEXT like true,
    "~~" BPCHAR TEXT like true,
    "~~" BYTEA BYTEA bytes_like true,
    "!~~" TEXT TEXT like false,
    "!~~" NAME TEXT like false,
    "!~~" BPCHAR TEXT like false,
    "!~~" BYTEA BYTEA bytes_like false,
    "~~*" TEXT TEXT ilike true,
    "~~*" NAME TEXT ilike true,
    "~~*" BPCHAR TEXT ilike true,
    "!~~*" TEXT TEXT ilike false,
    "!~~*" NAME TEXT ilike false,
    "!~~*" BPCHAR TEXT ilike false,
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_wildcards_take_no_exponential_time() {
        let text = "a".repeat(5_000);
        assert!(!matches(&text, &format!("{}b", "%a".repeat(40)), Some(BACKSLASH)).unwrap());
    }

    #[test]
    fn the_escape_character_can_be_chosen() {
        for (text, pattern, escape, expected) in [
            ("a%", "a#%", "#", true),
            ("ab", "a#%", "#", false),
            ("a\\b", "a\\%", "", true),
            ("a%", "a%%", "%", true),
            ("ab", "a%%", "%", false),
            ("a", "a%", "%", false),
        ] {
            let args = [text, pattern, escape].map(Datum::text);
            assert_eq!(like(&args).unwrap(), expected, "{text} {pattern}");
        }
        let error = like(&["a", "a", "ab"].map(Datum::text)).unwrap_err();
        assert_eq!(error.message, "invalid escape string");
    }
}
