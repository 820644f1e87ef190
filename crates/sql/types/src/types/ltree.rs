//! `ltree`: a path of labels, and the patterns that match such paths.
//!
//! A path is stored as its labels with a space between them. A space sorts before every character
//! of a label, so the bytes sort label by label. A pattern is stored as its text.

pub mod lquery;
pub mod ltxtquery;

use std::fmt;

use super::opaque::Codec;
use crate::error::state;
use crate::interrupt::{Pace, tick};
use crate::scan::Scan;
use crate::{Datum, Oid, SqlError, SqlResult, unicode};

pub(super) const CODEC: Codec = Codec {
    input,
    output,
    receive: |bytes| input(received(bytes)?).ok(),
    send: |bytes, out| send(bytes, output, out),
};

/// What separates the labels of a stored path.
pub const SEPARATOR: char = ' ';
/// The most labels of a path, and the most items of a pattern.
pub const MAX_LABELS: usize = 65_535;
const MAX_LABEL_CHARACTERS: usize = 1_000;
/// The binary form of all three types is this byte and the text.
const BINARY_VERSION: u8 = 1;

/// The stored bytes of any of the three types, which are a text.
pub fn stored(bytes: &[u8]) -> &str {
    str::from_utf8(bytes).unwrap_or_default()
}

/// The output of a type that stores its canonical text.
fn as_stored(bytes: &[u8], out: &mut String) {
    out.push_str(stored(bytes));
}

/// The labels of a stored path.
pub fn labels(path: &str) -> impl Iterator<Item = &str> {
    path.split_terminator(SEPARATOR)
        .inspect(|label| tick(8 + label.len()))
}

/// The path with these labels.
pub fn datum(labels: &[&str]) -> Datum {
    let path = labels.join(SEPARATOR.encode_utf8(&mut [0; 4]));
    Datum::Opaque(Oid::LTREE, path.as_bytes().into())
}

/// Whether one stored path is the other one, or an ancestor of it.
pub fn is_ancestor(ancestor: &str, path: &str) -> bool {
    let rest = path.strip_prefix(ancestor);
    ancestor.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(SEPARATOR))
}

fn input(text: &str) -> SqlResult<Vec<u8>> {
    check_count(text, "ltree labels")?;
    let mut scanner = Scanner::new("ltree", text);
    let mut has_more = !text.is_empty();
    while has_more {
        scanner.label()?;
        has_more = scanner.has_next_item()?;
    }
    let separated = |byte| if byte == b'.' { SEPARATOR as u8 } else { byte };
    Ok(text.bytes().paced().map(separated).collect())
}

fn output(bytes: &[u8], out: &mut String) {
    let dotted = |c| if c == SEPARATOR { '.' } else { c };
    out.extend(stored(bytes).chars().paced().map(dotted));
}

fn received(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes.strip_prefix(&[BINARY_VERSION])?).ok()
}

fn send(bytes: &[u8], output: fn(&[u8], &mut String), out: &mut Vec<u8>) {
    let mut text = String::from(char::from(BINARY_VERSION));
    output(bytes, &mut text);
    out.extend(text.as_bytes());
}

fn check_count(text: &str, what: &str) -> SqlResult<()> {
    match text.split('.').paced().count() {
        ..=MAX_LABELS => Ok(()),
        count => Err(SqlError::over_limit(format!(
            "number of {what} ({count}) exceeds the maximum allowed ({MAX_LABELS})"
        ))),
    }
}

fn is_in_label(c: char) -> bool {
    matches!(c, '_' | '-') || unicode::is_alphanumeric(c)
}

/// A label in a pattern, with its modifiers.
#[derive(Clone, Copy, Debug)]
pub struct Word<'a> {
    /// The label.
    pub text: &'a str,
    /// `%`: each of its parts between underscores matches any such part of a label.
    pub is_by_parts: bool,
    /// `@`: case does not matter.
    pub ignores_case: bool,
    /// `*`: it matches what begins with it.
    pub is_prefix: bool,
}

impl Word<'_> {
    /// Whether it matches a label.
    pub fn matches(&self, label: &str) -> bool {
        if !self.is_by_parts {
            return self.is_like(self.text, label);
        }
        parts(self.text).all(|wanted| parts(label).any(|found| self.is_like(wanted, found)))
    }

    fn is_like(&self, wanted: &str, found: &str) -> bool {
        tick(8 + found.len());
        let fold = |c| if self.ignores_case { unicode::lower(c).0 } else { c };
        let mut found = found.chars().map(fold);
        wanted.chars().all(|c| found.next() == Some(fold(c))) && (self.is_prefix || found.next().is_none())
    }
}

fn parts(label: &str) -> impl Iterator<Item = &str> {
    label.split('_').filter(|part| !part.is_empty())
}

impl fmt::Display for Word<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let modifiers = [
            (self.is_by_parts, "%"),
            (self.ignores_case, "@"),
            (self.is_prefix, "*"),
        ];
        f.write_str(self.text)?;
        let mut given = modifiers.into_iter().filter(|(is_given, _)| *is_given);
        given.try_for_each(|(_, symbol)| f.write_str(symbol))
    }
}

/// Reads the text of any of the three types.
struct Scanner<'a> {
    type_name: &'static str,
    text: &'a str,
    rest: &'a str,
}

impl<'a> Scanner<'a> {
    fn new(type_name: &'static str, text: &'a str) -> Self {
        Self {
            type_name,
            text,
            rest: text,
        }
    }

    /// The position of the next character, from 1.
    fn position(&self) -> usize {
        self.text[..self.text.len() - self.rest.len()].chars().count() + 1
    }

    fn error_here(&self) -> SqlError {
        SqlError::syntax(format!(
            "{} syntax error at character {}",
            self.type_name,
            self.position()
        ))
    }

    fn unexpected(&self) -> SqlError {
        match self.rest {
            "" => SqlError::syntax(format!("{} syntax error", self.type_name))
                .detail("Unexpected end of input."),
            _ => self.error_here(),
        }
    }

    /// Takes the dot after an item, unless the text ends there.
    fn has_next_item(&mut self) -> SqlResult<bool> {
        match self.rest.eat(".") {
            false if !self.rest.is_empty() => Err(self.unexpected()),
            has_next => Ok(has_next),
        }
    }

    fn label(&mut self) -> SqlResult<&'a str> {
        let label = self.rest.take_while(is_in_label);
        match label.chars().count() {
            0 => Err(self.unexpected()),
            1..=MAX_LABEL_CHARACTERS => Ok(label),
            length => Err(
                SqlError::new(state::NAME_TOO_LONG, "label string is too long").detail(format!(
                    "Label length is {length}, must be at most {MAX_LABEL_CHARACTERS}, at character {}.",
                    self.position()
                )),
            ),
        }
    }

    fn word(&mut self) -> SqlResult<Word<'a>> {
        let text = self.label()?;
        let modifiers = self.rest.take_while(|c| matches!(c, '%' | '@' | '*'));
        Ok(Word {
            text,
            is_by_parts: modifiers.contains('%'),
            ignores_case: modifiers.contains('@'),
            is_prefix: modifiers.contains('*'),
        })
    }
}
