//! Reads JSON as a sequence of events, without recursion, with the errors of PostgreSQL.

use std::borrow::Cow;

use super::{MAX_DEPTH, write_string};
use crate::error::state;
use crate::interrupt::tick;
use crate::{SqlError, SqlResult};

/// What comes next in a text.
#[derive(Clone, Debug, PartialEq)]
pub enum Event<'a> {
    /// `{`
    ObjectStart,
    /// `}`
    ObjectEnd,
    /// `[`
    ArrayStart,
    /// `]`
    ArrayEnd,
    /// A key, with the colon behind it.
    Key(Cow<'a, str>),
    /// A string.
    String(Cow<'a, str>),
    /// A number, as it is written.
    Number(&'a str),
    /// true, false
    Bool(bool),
    /// null
    Null,
}

impl Event<'_> {
    /// Appends the event to the earlier ones of its document, without spaces.
    pub fn write(&self, out: &mut String) {
        let is_end = matches!(self, Self::ObjectEnd | Self::ArrayEnd);
        if !is_end && !out.is_empty() && !out.ends_with(['{', '[', ':']) {
            out.push(',');
        }
        match self {
            Self::ObjectStart => out.push('{'),
            Self::ObjectEnd => out.push('}'),
            Self::ArrayStart => out.push('['),
            Self::ArrayEnd => out.push(']'),
            Self::Key(key) => {
                write_string(key, out);
                out.push(':');
            }
            Self::String(text) => write_string(text, out),
            Self::Number(digits) => out.push_str(digits),
            Self::Bool(value) => out.push_str(if *value { "true" } else { "false" }),
            Self::Null => out.push_str("null"),
        }
    }
}

/// A lexical token.
#[derive(Clone, Debug, PartialEq)]
enum Token<'a> {
    Symbol(u8),
    String(Cow<'a, str>),
    Number(&'a str),
    Bool(bool),
    Null,
    End,
}

/// What may come next.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Expected {
    Value,
    ValueOrArrayEnd,
    ArrayNext,
    KeyOrObjectEnd,
    Key,
    ObjectNext,
    End,
}

/// Reads a text event by event.
pub struct Reader<'a> {
    text: &'a str,
    /// Where the last token begins.
    start: usize,
    /// Where it ends.
    end: usize,
    /// Whether strings are unescaped. PostgreSQL also checks surrogates and \u0000 only then.
    unescape: bool,
    /// The open containers: whether each is an object.
    open: Vec<bool>,
    expected: Expected,
}

impl<'a> Reader<'a> {
    /// A reader that unescapes strings.
    pub fn new(text: &'a str) -> Self {
        Self {
            text,
            start: 0,
            end: 0,
            unescape: true,
            open: Vec::new(),
            expected: Expected::Value,
        }
    }

    /// A reader that only checks the syntax. It returns escaped strings as they are written.
    pub fn checking(text: &'a str) -> Self {
        Self {
            unescape: false,
            ..Self::new(text)
        }
    }

    /// Where the last event begins, in bytes. Behind a key this is its colon.
    pub fn start(&self) -> usize {
        self.start
    }

    /// Where the last event ends.
    pub fn end(&self) -> usize {
        self.end
    }

    /// How many containers are open.
    pub fn depth(&self) -> usize {
        self.open.len()
    }

    /// The next event; `None` at the end of the text.
    pub fn read(&mut self) -> SqlResult<Option<Event<'a>>> {
        loop {
            let token = self.token()?;
            return match (self.expected, token) {
                (Expected::End, Token::End) => Ok(None),
                (Expected::ArrayNext, Token::Symbol(b',')) => {
                    self.expected = Expected::Value;
                    continue;
                }
                (Expected::ObjectNext, Token::Symbol(b',')) => {
                    self.expected = Expected::Key;
                    continue;
                }
                (Expected::ArrayNext | Expected::ValueOrArrayEnd, Token::Symbol(b']')) => {
                    self.close();
                    Ok(Some(Event::ArrayEnd))
                }
                (Expected::ObjectNext | Expected::KeyOrObjectEnd, Token::Symbol(b'}')) => {
                    self.close();
                    Ok(Some(Event::ObjectEnd))
                }
                (Expected::Key | Expected::KeyOrObjectEnd, Token::String(key)) => {
                    if self.token()? != Token::Symbol(b':') {
                        return Err(self.unexpected("\":\""));
                    }
                    self.expected = Expected::Value;
                    Ok(Some(Event::Key(key)))
                }
                (Expected::Value | Expected::ValueOrArrayEnd, token) => self.value(token).map(Some),
                (Expected::ArrayNext, _) => Err(self.unexpected("\",\" or \"]\"")),
                (Expected::ObjectNext, _) => Err(self.unexpected("\",\" or \"}\"")),
                (Expected::KeyOrObjectEnd, _) => Err(self.unexpected("string or \"}\"")),
                (Expected::Key, _) => Err(self.unexpected("string")),
                (Expected::End, _) => Err(self.unexpected("end of input")),
            };
        }
    }

    fn value(&mut self, token: Token<'a>) -> SqlResult<Event<'a>> {
        let event = match token {
            Token::Symbol(b'{') => {
                self.open(true)?;
                return Ok(Event::ObjectStart);
            }
            Token::Symbol(b'[') => {
                self.open(false)?;
                return Ok(Event::ArrayStart);
            }
            Token::String(text) => Event::String(text),
            Token::Number(text) => Event::Number(text),
            Token::Bool(value) => Event::Bool(value),
            Token::Null => Event::Null,
            Token::Symbol(_) | Token::End => return Err(self.unexpected("JSON value")),
        };
        self.after_value();
        Ok(event)
    }

    fn open(&mut self, is_object: bool) -> SqlResult<()> {
        if self.open.len() >= MAX_DEPTH {
            return Err(super::too_deep());
        }
        self.open.push(is_object);
        self.expected = if is_object {
            Expected::KeyOrObjectEnd
        } else {
            Expected::ValueOrArrayEnd
        };
        Ok(())
    }

    fn close(&mut self) {
        self.open.pop();
        self.after_value();
    }

    fn after_value(&mut self) {
        self.expected = match self.open.last() {
            None => Expected::End,
            Some(true) => Expected::ObjectNext,
            Some(false) => Expected::ArrayNext,
        };
    }

    fn byte(&self, at: usize) -> Option<u8> {
        self.text.as_bytes().get(at).copied()
    }

    fn slice(&self, start: usize, end: usize) -> &'a str {
        self.text.get(start..end).unwrap_or_default()
    }

    fn token(&mut self) -> SqlResult<Token<'a>> {
        tick(16 + self.end - self.start);
        self.start = self.end;
        while matches!(self.byte(self.start), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.start += 1;
        }
        self.end = self.start;
        let Some(first) = self.byte(self.start) else {
            return Ok(Token::End);
        };
        match first {
            b'{' | b'}' | b'[' | b']' | b',' | b':' => {
                self.end += 1;
                Ok(Token::Symbol(first))
            }
            b'"' => self.string().map(Token::String),
            b'-' | b'0'..=b'9' => self.number().map(Token::Number),
            _ => self.word(),
        }
    }

    /// Moves the end behind letters, digits and everything outside of ASCII.
    fn skip_word(&mut self) -> bool {
        let start = self.end;
        while matches!(self.byte(self.end), Some(byte) if byte.is_ascii_alphanumeric() || byte == b'_' || byte >= 0x80)
        {
            self.end += 1;
        }
        self.end > start
    }

    fn word(&mut self) -> SqlResult<Token<'a>> {
        if !self.skip_word() {
            self.end += 1;
        }
        match self.slice(self.start, self.end) {
            "true" => Ok(Token::Bool(true)),
            "false" => Ok(Token::Bool(false)),
            "null" => Ok(Token::Null),
            _ => Err(self.invalid_token()),
        }
    }

    fn digits(&mut self) -> bool {
        let start = self.end;
        while matches!(self.byte(self.end), Some(b'0'..=b'9')) {
            self.end += 1;
        }
        self.end > start
    }

    fn number(&mut self) -> SqlResult<&'a str> {
        if self.byte(self.end) == Some(b'-') {
            self.end += 1;
        }
        let mut is_valid = if self.byte(self.end) == Some(b'0') {
            self.end += 1;
            true
        } else {
            self.digits()
        };
        if self.byte(self.end) == Some(b'.') {
            self.end += 1;
            is_valid &= self.digits();
        }
        if matches!(self.byte(self.end), Some(b'e' | b'E')) {
            self.end += 1;
            if matches!(self.byte(self.end), Some(b'+' | b'-')) {
                self.end += 1;
            }
            is_valid &= self.digits();
        }
        if self.skip_word() || !is_valid {
            return Err(self.invalid_token());
        }
        Ok(self.slice(self.start, self.end))
    }

    fn string(&mut self) -> SqlResult<Cow<'a, str>> {
        self.end += 1;
        let content = self.end;
        // What is unescaped so far, and where the rest begins.
        let mut unescaped = String::new();
        let mut rest = content;
        loop {
            match self.byte(self.end) {
                None => return Err(self.invalid_token()),
                Some(b'"') => {
                    let tail = self.slice(rest, self.end);
                    self.end += 1;
                    if rest == content {
                        return Ok(Cow::Borrowed(tail));
                    }
                    unescaped.push_str(tail);
                    return Ok(Cow::Owned(unescaped));
                }
                Some(byte) if byte < b' ' => {
                    return Err(invalid(format!(
                        "Character with value 0x{byte:02x} must be escaped."
                    )));
                }
                Some(b'\\') => {
                    let before = self.slice(rest, self.end);
                    let found = self.escape()?;
                    if self.unescape {
                        unescaped.push_str(before);
                        unescaped.extend(found);
                        rest = self.end;
                    }
                }
                Some(_) => {
                    self.end += 1;
                    if self.end.is_multiple_of(1 << 10) {
                        tick(1 << 10);
                    }
                }
            }
        }
    }

    /// Reads an escape sequence. There is no character if strings are only checked.
    fn escape(&mut self) -> SqlResult<Option<char>> {
        tick(8);
        self.end += 1;
        let Some(letter) = self.slice(self.end, self.text.len()).chars().next() else {
            return Err(self.invalid_token());
        };
        self.end += letter.len_utf8();
        let found = match letter {
            '"' | '\\' | '/' => letter,
            'b' => '\u{8}',
            'f' => '\u{c}',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'u' => return self.unicode(),
            _ => return Err(invalid(format!("Escape sequence \"\\{letter}\" is invalid."))),
        };
        Ok(Some(found))
    }

    fn hexadecimal(&mut self) -> SqlResult<u32> {
        let mut code = 0;
        for _ in 0..4 {
            let Some(byte) = self.byte(self.end) else {
                return Err(self.invalid_token());
            };
            let Some(digit) = char::from(byte).to_digit(16) else {
                return Err(invalid("\"\\u\" must be followed by four hexadecimal digits."));
            };
            code = code * 16 + digit;
            self.end += 1;
        }
        Ok(code)
    }

    fn unicode(&mut self) -> SqlResult<Option<char>> {
        let code = self.hexadecimal()?;
        if !self.unescape {
            return Ok(None);
        }
        let code = match code {
            0 => {
                return Err(SqlError::new(
                    state::UNTRANSLATABLE_CHARACTER,
                    "unsupported Unicode escape sequence",
                )
                .detail("\\u0000 cannot be converted to text."));
            }
            0xd800..=0xdbff if self.slice(self.end, self.text.len()).starts_with("\\u") => {
                self.end += 2;
                match self.hexadecimal()? {
                    low @ 0xdc00..=0xdfff => 0x10000 + ((code & 0x3ff) << 10) + (low & 0x3ff),
                    0xd800..=0xdbff => {
                        return Err(invalid(
                            "Unicode high surrogate must not follow a high surrogate.",
                        ));
                    }
                    _ => 0xd800,
                }
            }
            code => code,
        };
        // Only a surrogate without its other half is no character.
        char::from_u32(code)
            .map(Some)
            .ok_or_else(|| invalid("Unicode low surrogate must follow a high surrogate."))
    }

    fn invalid_token(&self) -> SqlError {
        invalid(format!(
            "Token \"{}\" is invalid.",
            self.slice(self.start, self.end)
        ))
    }

    fn unexpected(&self, expected: &str) -> SqlError {
        if self.start >= self.text.len() {
            return invalid("The input string ended unexpectedly.");
        }
        let found = self.slice(self.start, self.end);
        invalid(format!("Expected {expected}, but found \"{found}\"."))
    }
}

fn invalid(detail: impl Into<String>) -> SqlError {
    SqlError::invalid_text("invalid input syntax for type json").detail(detail)
}
