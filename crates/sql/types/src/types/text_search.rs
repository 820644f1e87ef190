//! The types of full-text search.
//!
//! | module | purpose |
//! |---|---|
//! | [`vector`] | `tsvector`: the lexemes of a document, with their positions |
//! | [`query`], [`syntax`] | `tsquery`, and how its text is read |
//! | [`configurations`] | what `regconfig` and `regdictionary` name |

pub mod configurations;
pub mod query;
pub mod syntax;
pub mod vector;

use crate::interrupt::tick;
use crate::scan::Scan;
use crate::{SqlError, SqlResult};

/// The maximum length of a lexeme, in bytes.
pub const MAX_LEXEME_BYTES: usize = 2_047;
/// The limit on the bytes of all lexemes and positions of one value.
const MAX_VALUE_BYTES: usize = (1 << 20) - 1;

/// The letters of the weights, from the lowest.
pub const WEIGHTS: [char; 4] = ['D', 'C', 'B', 'A'];

/// The weight that a letter of either case stands for.
pub fn weight_of(letter: char) -> Option<u8> {
    (0..4).find(|weight| WEIGHTS[usize::from(*weight)] == letter.to_ascii_uppercase())
}

/// The checksum by which PostgreSQL orders the lexemes of queries and shortens trigrams. It is
/// CRC-32 with a reflected table, but shifted the other way.
pub fn checksum(bytes: &[u8]) -> u32 {
    tick(8 * bytes.len());
    let entry = |index: u32| (0..8).fold(index, |crc, _| (crc >> 1) ^ ((crc & 1) * 0xedb8_8320));
    !bytes.iter().fold(u32::MAX, |crc, byte| {
        entry((crc >> 24) ^ u32::from(*byte)) ^ (crc << 8)
    })
}

fn write_lexeme(lexeme: &str, out: &mut String) {
    out.push('\'');
    for c in lexeme.chars() {
        if matches!(c, '\'' | '\\') {
            out.push(c);
        }
        out.push(c);
    }
    out.push('\'');
}

/// The rest of the text of a value.
struct Cursor<'a> {
    type_name: &'static str,
    whole: &'a str,
    rest: &'a str,
}

impl<'a> Cursor<'a> {
    fn new(type_name: &'static str, whole: &'a str) -> Self {
        Self {
            type_name,
            whole,
            rest: whole,
        }
    }

    /// Skips white space, and tells whether more follows.
    fn has_more(&mut self) -> bool {
        self.rest = self.rest.trim_start();
        !self.rest.is_empty()
    }

    /// Reads digits. A number that is too large becomes the largest.
    fn number(&mut self) -> Option<usize> {
        let digits = self.rest.digits();
        (!digits.is_empty()).then(|| digits.parse().unwrap_or(usize::MAX))
    }

    fn error(&self, what: &str) -> SqlError {
        let message = format!("{what} in {}: \"{}\"", self.type_name, self.whole);
        SqlError::syntax(message)
    }

    fn syntax_error(&self) -> SqlError {
        self.error("syntax error")
    }

    /// Reads a lexeme. Without quotes, it ends before a space, a colon or one of `delimiters`.
    fn lexeme(&mut self, delimiters: &str) -> SqlResult<String> {
        let is_quoted = self.rest.eat("'");
        let mut lexeme = String::new();
        loop {
            let ends =
                |c: char| c.is_whitespace() || delimiters.contains(c) || c == ':' && !lexeme.is_empty();
            if !is_quoted && self.rest.peek().is_none_or(ends) {
                break;
            }
            match self.rest.take_char().ok_or_else(|| self.syntax_error())? {
                '\\' => lexeme.push(self.rest.take_char().ok_or_else(|| {
                    let message = format!("there is no escaped character: \"{}\"", self.whole);
                    SqlError::syntax(message)
                })?),
                '\'' if is_quoted && !self.rest.eat("'") => break,
                c => lexeme.push(c),
            }
        }
        match lexeme.is_empty() {
            true => Err(self.syntax_error()),
            false => Ok(lexeme),
        }
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

/// Takes a text that ends with a zero byte.
fn take_text<'a>(bytes: &mut &'a [u8]) -> Option<&'a str> {
    tick(32);
    let (text, rest) = bytes.split_at(bytes.iter().position(|byte| *byte == 0)?);
    *bytes = rest.get(1..)?;
    str::from_utf8(text).ok()
}

fn put_text(text: &str, out: &mut Vec<u8>) {
    tick(32 + text.len());
    out.extend(text.as_bytes());
    out.push(0);
}

fn put_count(count: usize, out: &mut Vec<u8>) {
    out.extend(u32::try_from(count).unwrap_or(u32::MAX).to_be_bytes());
}
