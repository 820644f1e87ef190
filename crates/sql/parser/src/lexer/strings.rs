//! String constants and quoted names.

use std::borrow::Cow;

use meridian_sql_types::charset::raw;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::{Kind, Lexer, MAX_NOTICES, Token, continues_name};

const BAD_PAIR: &str = "invalid Unicode surrogate pair";

/// The value and the length of the digits at the beginning, of which at most `limit` are read.
fn digits(bytes: &[u8], radix: u32, limit: usize) -> (u32, usize) {
    let digits = bytes
        .iter()
        .take(limit)
        .map_while(|byte| char::from(*byte).to_digit(radix));
    digits.fold((0, 0), |(value, length), digit| {
        (value * radix + digit, length + 1)
    })
}

/// The bytes of a string with escapes.
#[derive(Default)]
struct Unescaped {
    bytes: Vec<u8>,
    /// The first half of a surrogate pair, which waits for the second.
    surrogate: Option<u32>,
}

impl Unescaped {
    fn push_code_point(&mut self, code: u32) -> Result<(), &'static str> {
        let code = match (self.surrogate.take(), code) {
            (Some(first), 0xDC00..=0xDFFF) => 0x10000 + ((first & 0x3FF) << 10) + (code & 0x3FF),
            (Some(_), _) | (None, 0xDC00..=0xDFFF) => return Err(BAD_PAIR),
            (None, 0xD800..=0xDBFF) => {
                self.surrogate = Some(code);
                return Ok(());
            }
            (None, _) => code,
        };
        let character = char::from_u32(code)
            .filter(|_| code != 0)
            .ok_or("invalid Unicode escape value")?;
        self.bytes.extend(character.encode_utf8(&mut [0; 4]).bytes());
        Ok(())
    }

    fn finish(self) -> SqlResult<String> {
        let valid = self.bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        let rest = self
            .bytes
            .get(valid.find('\0').unwrap_or(valid.len())..)
            .unwrap_or_default();
        let length = match rest.first().map(|byte| byte.leading_ones()) {
            None => return Ok(valid.to_owned()),
            Some(length @ 2..=4) => length as usize,
            Some(_) => 1,
        };
        let shown: Vec<String> = rest
            .iter()
            .take(length)
            .map(|byte| format!("0x{byte:02x}"))
            .collect();
        let message = format!("invalid byte sequence for encoding \"UTF8\": {}", shown.join(" "));
        Err(SqlError::new(state::CHARACTER_NOT_IN_REPERTOIRE, message))
    }
}

impl<'a> Lexer<'a> {
    /// `'…'` or `E'…'`
    pub(super) fn string(&mut self) -> SqlResult<Token<'a>> {
        let has_prefix = !self.rest().starts_with(b"'");
        self.offset += usize::from(has_prefix);
        let value = if has_prefix || !self.options.standard_conforming_strings {
            self.escaped(!has_prefix && self.options.escape_string_warning)?
                .into()
        } else {
            self.quoted(b'\'', true, "quoted string")?
        };
        Ok(self.valued(Kind::String, value))
    }

    pub(super) fn bit_string(&mut self) -> SqlResult<Token<'a>> {
        let (prefix, what) = match self.rest() {
            [b'b' | b'B', ..] => ('b', "bit string literal"),
            _ => ('x', "hexadecimal string literal"),
        };
        self.offset += 1;
        let digits = self.quoted(b'\'', false, what)?;
        Ok(self.valued(Kind::BitString, format!("{prefix}{digits}").into()))
    }

    pub(super) fn quoted_name(&mut self) -> SqlResult<Cow<'a, str>> {
        let name = self.quoted(b'"', true, "quoted identifier")?;
        if name.is_empty() && !self.is_legacy {
            return Err(self.error_since(self.start, "zero-length delimited identifier"));
        }
        Ok(name)
    }

    /// Reads from an opening quote to the closing one, without backslash escapes.
    fn quoted(&mut self, quote: u8, may_double: bool, what: &str) -> SqlResult<Cow<'a, str>> {
        let mut value = Cow::Borrowed("");
        loop {
            self.offset += 1;
            let start = self.offset;
            let length = self
                .text
                .get(start..)
                .and_then(|rest| rest.find(char::from(quote)));
            self.offset += length.ok_or_else(|| self.unterminated(what))?;
            value += self.since(start);
            self.offset += 1;
            if may_double && self.rest().first() == Some(&quote) {
                value.to_mut().push(quote.into());
            } else if quote == b'"' || !self.continues_string() {
                return Ok(value);
            }
        }
    }

    /// Moves to the next quote if the string continues on a later line.
    fn continues_string(&mut self) -> bool {
        let end = self.offset;
        self.skip_spaces();
        let continues = self.rest().starts_with(b"'") && self.since(end).contains(['\n', '\r']);
        if !continues {
            self.offset = end;
        }
        continues
    }

    /// Reads from an opening quote to the closing one, with backslash escapes.
    fn escaped(&mut self, mut warns: bool) -> SqlResult<String> {
        let mut value = Unescaped::default();
        self.offset += 1;
        loop {
            let start = self.offset;
            if value.surrogate.is_some() && !matches!(self.rest(), [b'\\', b'u' | b'U', ..]) {
                let next = self.text.get(start..).and_then(|rest| rest.chars().next());
                self.offset += next.map_or(0, char::len_utf8);
                return Err(self.error_since(start, BAD_PAIR));
            }
            match self.rest() {
                [] => return Err(self.unterminated("quoted string")),
                [b'\'', b'\'', ..] => {
                    value.bytes.push(b'\'');
                    self.offset += 2;
                }
                [b'\'', ..] => {
                    self.offset += 1;
                    if !self.continues_string() {
                        return value.finish();
                    }
                    self.offset += 1;
                }
                [b'\\', letter, ..] => {
                    if std::mem::take(&mut warns) && self.notices.len() < MAX_NOTICES {
                        self.warn_of_escape(*letter);
                    }
                    self.escape(*letter, &mut value)?;
                }
                [byte, ..] => {
                    value.bytes.push(*byte);
                    self.offset += 1;
                }
            }
        }
    }

    fn escape(&mut self, letter: u8, value: &mut Unescaped) -> SqlResult<()> {
        let start = self.offset;
        self.offset += 2;
        let byte = match letter {
            b'b' => 8,
            b'f' => 12,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'0'..=b'7' => {
                self.offset -= 1;
                self.take_digits(8, 3) as u8
            }
            b'x' if self.rest().first().is_some_and(u8::is_ascii_hexdigit) => self.take_digits(16, 2) as u8,
            b'u' | b'U' => {
                let length = if letter == b'u' { 4 } else { 8 };
                let code = self.take_digits(16, length);
                if self.offset < start + 2 + length {
                    let error =
                        self.error_at(start, state::INVALID_ESCAPE_SEQUENCE, "invalid Unicode escape");
                    return Err(error.hint("Write \\uXXXX or \\UXXXXXXXX."));
                }
                self.check_code_point(code)?;
                return value
                    .push_code_point(code)
                    .map_err(|what| self.error_since(start, what));
            }
            b'\'' if !self.options.backslash_quote => {
                let message = "unsafe use of \\' in a string literal";
                let error = self.error_at(self.start, state::NONSTANDARD_USE_OF_ESCAPE_CHARACTER, message);
                return Err(error.hint("Write a quote as ''."));
            }
            other => other,
        };
        if self.options.is_sql_ascii && letter.is_ascii() {
            value
                .bytes
                .extend(raw::character(byte).encode_utf8(&mut [0; 4]).bytes());
        } else {
            value.bytes.push(byte);
        }
        Ok(())
    }

    fn check_code_point(&self, code: u32) -> SqlResult<()> {
        match self.options.is_sql_ascii {
            true => raw::require_ascii(code),
            false => Ok(()),
        }
    }

    fn take_digits(&mut self, radix: u32, limit: usize) -> u32 {
        let (value, length) = digits(self.rest(), radix, limit);
        self.offset += length;
        value
    }

    fn warn_of_escape(&mut self, letter: u8) {
        let what = match letter {
            b'\'' => "\\'",
            b'\\' => "\\\\",
            _ => "escape",
        };
        let message = format!("nonstandard use of {what} in a string literal");
        let warning = self.error_at(self.start, state::NONSTANDARD_USE_OF_ESCAPE_CHARACTER, &message);
        self.notices
            .push((self.start, warning.hint("Write a string with escapes as E'…'.")));
    }

    /// `$tag$…$tag$`
    pub(super) fn dollar_string(&mut self) -> SqlResult<Token<'a>> {
        self.offset += 1;
        self.skip_while(|byte| continues_name(byte) && byte != b'$');
        if !self.rest().starts_with(b"$") {
            self.offset = self.start + 1;
            return Err(self.error_since(self.start, "syntax error"));
        }
        self.offset += 1;
        let delimiter = self.since(self.start);
        let parts = self
            .text
            .get(self.offset..)
            .and_then(|rest| rest.split_once(delimiter));
        let (value, _) = parts.ok_or_else(|| self.unterminated("dollar-quoted string"))?;
        self.offset += value.len() + delimiter.len();
        Ok(self.valued(Kind::String, value.into()))
    }

    /// `U&'…'` or `U&"…"`
    pub(super) fn unicode(&mut self) -> SqlResult<Token<'a>> {
        let start = self.start;
        self.offset += 2;
        let is_name = self.rest().starts_with(b"\"");
        let written = if is_name {
            self.quoted_name()?
        } else if self.options.standard_conforming_strings {
            self.quoted(b'\'', true, "quoted string")?
        } else {
            let message = "unsafe use of string constant with Unicode escapes";
            let error = self.error_at(start, state::FEATURE_NOT_SUPPORTED, message);
            return Err(error.hint("Turn standard_conforming_strings on."));
        };
        let escape = self.escape_character()?;
        self.start = start;
        let value = self.unescape_unicode(written.as_bytes(), escape)?.into();
        Ok(if is_name {
            self.identifier(value)
        } else {
            self.valued(Kind::String, value)
        })
    }

    /// `[UESCAPE 'c']`
    fn escape_character(&mut self) -> SqlResult<u8> {
        let end = self.offset;
        self.skip_blanks()?;
        self.skip_while(continues_name);
        if !self.since(self.start).eq_ignore_ascii_case("uescape") {
            self.offset = end;
            return Ok(b'\\');
        }
        self.skip_blanks()?;
        // Reading another Unicode string here would recurse without a bound.
        let token = match self.rest() {
            [b'u' | b'U', ..] => self.word(),
            _ => self.token()?,
        };
        let is_possible =
            |byte: &u8| !byte.is_ascii_hexdigit() && !byte.is_ascii_whitespace() && !b"+'\"".contains(byte);
        match (token.kind, token.value.as_bytes()) {
            (Kind::String, [byte]) if is_possible(byte) => Ok(*byte),
            (Kind::String, _) => Err(self.error_since(self.start, "invalid Unicode escape character")),
            _ => Err(self.error_since(self.start, "UESCAPE must be followed by a simple string literal")),
        }
    }

    fn unescape_unicode(&self, written: &[u8], escape: u8) -> SqlResult<String> {
        let mut value = Unescaped::default();
        let mut rest = written;
        loop {
            let offset = self.start + "U&'".len() + written.len() - rest.len();
            let error = |what| self.error_at(offset, state::SYNTAX_ERROR, what);
            let (tail, length) = match rest {
                [first, b'+', tail @ ..] if *first == escape => (tail, 6),
                [first, tail @ ..] if *first == escape && tail.first() != Some(first) => (tail, 4),
                _ if value.surrogate.is_some() => return Err(error(BAD_PAIR)),
                [] => return value.finish(),
                [first, tail @ ..] => {
                    value.bytes.push(*first);
                    rest = tail.get(usize::from(*first == escape)..).unwrap_or_default();
                    continue;
                }
            };
            let (code, found) = digits(tail, 16, length);
            if found < length {
                return Err(error("invalid Unicode escape").hint("Write \\XXXX or \\+XXXXXX."));
            }
            self.check_code_point(code)?;
            value.push_code_point(code).map_err(error)?;
            rest = tail.get(length..).unwrap_or_default();
        }
    }
}
