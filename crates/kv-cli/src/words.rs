//! Splits input into statements and words.
//!
//! A statement ends at `;` or at the end of a line. Blanks separate words. Everything in `'...'` is
//! literal. In `"..."` and in bare words a backslash escapes: `\n \r \t \0 \\ \" \' \; \ ` and
//! `\xNN`. Quotes may span lines. `#` at the start of a word begins a comment. JSON at the start of
//! a word is kept as it is typed, with its quotes and blanks.

use std::str::Chars;

use serde::de::IgnoredAny;

use crate::command::SCAN_KEYWORDS;
use crate::failure::Failure;
use crate::text::escape;

/// A word. It holds bytes, because keys and values are bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Word {
    /// Its content, without quotes and escapes.
    pub bytes: Vec<u8>,
    /// Whether any part of it was quoted or escaped. Then it is not a keyword.
    pub quoted: bool,
    /// Whether its first character was neither. Only then it can be an `--option` or a `@file`.
    pub starts_bare: bool,
}

impl Word {
    /// A word that was quoted.
    pub fn quoted(bytes: &[u8]) -> Self {
        Self {
            bytes: bytes.to_vec(),
            quoted: true,
            starts_bare: false,
        }
    }

    /// Whether it is this keyword, in upper or lower case.
    pub fn is(&self, keyword: &str) -> bool {
        !self.quoted && self.bytes.eq_ignore_ascii_case(keyword.as_bytes())
    }
}

/// Why input cannot be split into words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SplitError {
    /// A quote, or a bracket of JSON, is still open: more input is needed.
    Incomplete,
    /// An escape is wrong. Holds the message.
    Malformed(String),
}

impl From<SplitError> for Failure {
    fn from(error: SplitError) -> Self {
        match error {
            SplitError::Incomplete => Self::usage("a quote is not closed, or a bracket of JSON"),
            SplitError::Malformed(why) => Self::usage(why),
        }
    }
}

/// The statements of some input. Empty ones are left out.
pub fn split(input: &str) -> Result<Vec<Vec<Word>>, SplitError> {
    let mut statements = vec![];
    let mut statement = vec![];
    let mut chars = input.chars();
    while let Some(c) = chars.clone().next() {
        match c {
            ';' | '\n' => {
                chars.next();
                statements.push(std::mem::take(&mut statement));
            }
            c if c.is_whitespace() => {
                chars.next();
            }
            '#' => while next_if(&mut chars, |c| c != '\n').is_some() {},
            _ => statement.push(word(&mut chars)?),
        }
    }
    statements.push(statement);
    statements.retain(|statement| !statement.is_empty());
    Ok(statements)
}

/// Input that is still being typed: the finished words of its last statement, and the offset and
/// the content of the word after them.
pub(crate) fn unfinished(input: &str) -> Option<(Vec<Word>, usize, Vec<u8>)> {
    let (mut before, mut chars) = (Vec::new(), input.chars());
    loop {
        while let Some(c) = next_if(&mut chars, |c| c.is_whitespace() || c == ';') {
            if matches!(c, ';' | '\n') {
                before.clear();
            }
        }
        let rest = chars.as_str();
        match word(&mut chars) {
            Ok(word) if !chars.as_str().is_empty() => before.push(word),
            _ => {
                let closed = |quote| word(&mut format!("{rest}{quote}").chars()).ok();
                let begun = ["", "'", "\""].into_iter().find_map(closed)?;
                return Some((before, input.len() - rest.len(), begun.bytes));
            }
        }
    }
}

/// Bytes as one word, which is no keyword and no option.
pub fn quote(bytes: &[u8]) -> String {
    let text = escape(bytes);
    let is_plain = text
        .chars()
        .all(|c| c.is_alphanumeric() || "-_./:=,+%@".contains(c))
        && !(text.is_empty() || text.starts_with("--") || text.starts_with('@'))
        && !SCAN_KEYWORDS
            .iter()
            .any(|keyword| text.eq_ignore_ascii_case(keyword));
    if is_plain {
        text
    } else {
        format!("\"{}\"", text.replace('"', "\\\""))
    }
}

fn next_if(chars: &mut Chars<'_>, is_wanted: impl Fn(char) -> bool) -> Option<char> {
    chars
        .clone()
        .next()
        .filter(|c| is_wanted(*c))
        .and_then(|_| chars.next())
}

/// The size of the object or list at the start of a text; 0 if there is none. A bracket alone stays
/// an ordinary character, because `{` is the usual end of a range of lower-case keys.
fn json_size(text: &str) -> Result<usize, SplitError> {
    if !text.starts_with(['{', '[']) {
        return Ok(0);
    }
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    match values.next() {
        Some(Ok(_)) => Ok(values.byte_offset()),
        Some(Err(error)) if error.is_eof() && text.contains('"') => Err(SplitError::Incomplete),
        _ => Ok(almost_json_size(text).unwrap_or_default()),
    }
}

/// Text such as `{'x': 1}` keeps its quotes as well. `{\"x\":1}` is an ordinary word with escapes.
fn almost_json_size(text: &str) -> Option<usize> {
    let (mut depth, mut open_quote) = (0_usize, None);
    let mut chars = text.char_indices();
    loop {
        let (at, c) = chars.next()?;
        match (open_quote, c) {
            (_, '\n') | (None, '\\' | ';') => return None,
            (Some(_), '\\') => drop(chars.next()),
            (Some(quote), _) if c == quote => open_quote = None,
            (None, '"' | '\'') => open_quote = Some(c),
            (None, '{' | '[') => depth += 1,
            (None, '}' | ']') if depth > 1 => depth -= 1,
            (None, '}' | ']') => return text[..at].contains(['"', '\'']).then_some(at + 1),
            _ => {}
        }
    }
}

fn word(chars: &mut Chars<'_>) -> Result<Word, SplitError> {
    let text = chars.as_str();
    let (json, rest) = text.split_at(json_size(text)?);
    *chars = rest.chars();
    let mut word = Word {
        bytes: json.into(),
        quoted: false,
        starts_bare: !text.starts_with(['\'', '"', '\\']),
    };
    while let Some(c) = next_if(chars, |c| !c.is_whitespace() && c != ';') {
        match c {
            '\'' => {
                word.quoted = true;
                loop {
                    match chars.next().ok_or(SplitError::Incomplete)? {
                        '\'' => break,
                        c => push(&mut word.bytes, c),
                    }
                }
            }
            '"' => {
                word.quoted = true;
                loop {
                    match chars.next().ok_or(SplitError::Incomplete)? {
                        '"' => break,
                        '\\' => escaped(chars, &mut word.bytes)?,
                        c => push(&mut word.bytes, c),
                    }
                }
            }
            '\\' => {
                word.quoted = true;
                escaped(chars, &mut word.bytes)?;
            }
            c => push(&mut word.bytes, c),
        }
    }
    Ok(word)
}

fn push(bytes: &mut Vec<u8>, c: char) {
    bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
}

fn escaped(chars: &mut Chars<'_>, bytes: &mut Vec<u8>) -> Result<(), SplitError> {
    match chars.next().ok_or(SplitError::Incomplete)? {
        'n' => bytes.push(b'\n'),
        'r' => bytes.push(b'\r'),
        't' => bytes.push(b'\t'),
        '0' => bytes.push(0),
        'x' => {
            let mut digit = || chars.next().and_then(|c| c.to_digit(16));
            let (Some(high), Some(low)) = (digit(), digit()) else {
                return Err(SplitError::Malformed(
                    "\\x needs two hexadecimal digits after it".to_owned(),
                ));
            };
            // Two digits fit into a byte.
            bytes.push(u8::try_from(high * 16 + low).unwrap_or_default());
        }
        '\n' => {}
        c if c.is_alphanumeric() => {
            return Err(SplitError::Malformed(format!(
                "\\{c} is not an escape; write a backslash itself as \\\\"
            )));
        }
        c => push(bytes, c),
    }
    Ok(())
}
