//! From text to tokens.

mod strings;

use std::borrow::Cow;
use std::collections::BTreeMap;

use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::tick;
use meridian_sql_types::keywords::{self, Category};
use meridian_sql_types::types::text::{MAX_NAME_BYTES, truncate_name};
use meridian_sql_types::{SqlError, SqlResult};

use crate::Options;
use crate::ast::Location;
use crate::limits::Length;

/// Further notices about one text are dropped. Finding the position of each takes linear time.
const MAX_NOTICES: usize = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A name in quotes, or one that is no keyword.
    Identifier,
    Keyword(Category),
    String,
    BitString,
    Number,
    Parameter,
    Operator,
    Punctuation,
    /// Where the lexer failed. No rule accepts it, so that the first error of the text is reported.
    Invalid,
    End,
}

#[derive(Debug, Clone)]
pub(crate) struct Token<'a> {
    pub kind: Kind,
    /// What the grammar matches: a keyword in lower case, an operator or punctuation. The end of
    /// the text has `;`, and all other tokens have none.
    pub symbol: &'a str,
    /// Folded, and without quotes and escapes.
    pub value: Cow<'a, str>,
    pub start: u32,
    pub end: u32,
    /// Whether it is a parenthesis around a query. The parser sets it.
    pub opens_query: bool,
    /// Whether it is a constant, or the sign of one. The parser sets it.
    pub is_constant: bool,
}

impl Token<'_> {
    pub fn is_word(&self) -> bool {
        matches!(self.kind, Kind::Identifier | Kind::Keyword(_))
    }

    /// The token as it was written.
    pub fn source<'t>(&self, text: &'t str) -> &'t str {
        text.get(self.start as usize..self.end as usize)
            .unwrap_or_default()
    }
}

/// All tokens of a text.
pub(crate) struct Tokens<'a> {
    pub text: &'a str,
    pub list: Vec<Token<'a>>,
    /// What follows the list: the end of the text, or an invalid token.
    pub last: Token<'a>,
    /// What is wrong with the invalid token.
    pub error: Option<SqlError>,
    /// Each with the offset of its cause.
    pub notices: Vec<(usize, SqlError)>,
    /// The identifiers that were truncated, in full, by their offsets.
    pub full_names: BTreeMap<usize, Cow<'a, str>>,
    pub is_legacy: bool,
}

pub(crate) struct Lexer<'a> {
    text: &'a str,
    /// Where the current token begins.
    start: usize,
    offset: usize,
    /// Up to here there are only signs, each of which is a token.
    signs_end: usize,
    options: Options,
    notices: Vec<(usize, SqlError)>,
    full_names: BTreeMap<usize, Cow<'a, str>>,
    is_legacy: bool,
}

fn starts_name(byte: u8) -> bool {
    byte.is_ascii_alphabetic() || byte == b'_' || !byte.is_ascii()
}

fn continues_name(byte: u8) -> bool {
    starts_name(byte) || byte.is_ascii_digit() || byte == b'$'
}

fn is_operator(byte: u8) -> bool {
    matches!(byte, b'+' | b'-' | b'*' | b'/' | b'<' | b'>' | b'=') || is_nonstandard_operator(byte)
}

fn is_nonstandard_operator(byte: u8) -> bool {
    matches!(
        byte,
        b'~' | b'!' | b'@' | b'#' | b'%' | b'^' | b'&' | b'|' | b'`' | b'?'
    )
}

impl<'a> Lexer<'a> {
    pub fn new(text: &'a str, options: Options) -> Self {
        Self {
            text,
            start: 0,
            offset: 0,
            signs_end: 0,
            options,
            notices: Vec::new(),
            full_names: BTreeMap::new(),
            is_legacy: false,
        }
    }

    /// A lexer for [`crate::legacy`].
    pub fn legacy(text: &'a str) -> Self {
        Self {
            is_legacy: true,
            ..Self::new(text, Options::default())
        }
    }

    /// Reads up to the end or the first invalid token. Fails only if the text is too long.
    pub fn tokenize(self) -> SqlResult<Tokens<'a>> {
        self.tokenize_within(Length::UNCOUNTED, None)
    }

    /// The same with another limit. `count`: how many tokens there are, if that is known.
    pub fn tokenize_within(mut self, length: Length, count: Option<usize>) -> SqlResult<Tokens<'a>> {
        length.check_text(self.text)?;
        let mut list = Vec::with_capacity(count.unwrap_or((self.text.len() / 3).min(256)));
        let (last, error) = loop {
            match self.token() {
                Ok(token) if token.kind == Kind::End => break (token, None),
                Ok(token) => list.push(token),
                Err(error) => break (self.valued(Kind::Invalid, "".into()), Some(error)),
            }
            length.check_tokens(list.len())?;
        };
        Ok(Tokens {
            text: self.text,
            list,
            last,
            error,
            notices: self.notices,
            full_names: self.full_names,
            is_legacy: self.is_legacy,
        })
    }

    /// Reads the next token.
    pub fn token(&mut self) -> SqlResult<Token<'a>> {
        tick(32 + self.offset.saturating_sub(self.start));
        self.skip_blanks()?;
        self.start = self.offset;
        let length = match self.rest() {
            [] => return Ok(self.symbol(Kind::End, ";")),
            [b'\'', ..] | [b'e' | b'E', b'\'', ..] => return self.string(),
            [b'b' | b'B' | b'x' | b'X', b'\'', ..] => return self.bit_string(),
            [b'u' | b'U', b'&', b'\'' | b'"', ..] => return self.unicode(),
            [b'n' | b'N', b'\'', ..] => {
                self.offset += 1;
                return match self.is_legacy {
                    true => self.string(),
                    false => Ok(self.symbol(Kind::Keyword(Category::ColumnName), "nchar")),
                };
            }
            [b'"', ..] => {
                let name = self.quoted_name()?;
                return Ok(self.identifier(name));
            }
            [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => return self.number(),
            [b'$', b'0'..=b'9', ..] => return self.parameter(),
            [b'$', ..] => return self.dollar_string(),
            [byte, ..] if starts_name(*byte) => return Ok(self.word()),
            [byte, ..] if is_operator(*byte) => return self.operator(),
            [b':', b':' | b'=', ..] | [b'.', b'.', ..] => 2,
            _ => 1,
        };
        self.offset += length;
        Ok(self.symbol(Kind::Punctuation, self.since(self.start)))
    }

    fn rest(&self) -> &'a [u8] {
        self.text.as_bytes().get(self.offset..).unwrap_or_default()
    }

    fn since(&self, start: usize) -> &'a str {
        self.text.get(start..self.offset).unwrap_or_default()
    }

    fn skip_while(&mut self, test: impl Fn(u8) -> bool) {
        let bytes = self.text.as_bytes();
        while self.offset < bytes.len() && test(bytes[self.offset]) {
            self.offset += 1;
        }
    }

    fn valued(&self, kind: Kind, value: Cow<'a, str>) -> Token<'a> {
        Token {
            kind,
            symbol: "",
            value,
            start: self.start as u32,
            end: self.offset as u32,
            opens_query: false,
            is_constant: false,
        }
    }

    fn symbol(&self, kind: Kind, symbol: &'a str) -> Token<'a> {
        Token {
            symbol,
            ..self.valued(kind, symbol.into())
        }
    }

    fn error_at(&self, offset: usize, code: &'static str, message: &str) -> SqlError {
        SqlError::new(code, message).at(Location(offset as u32).position(self.text))
    }

    /// An error about the text from an offset up to here.
    fn error_since(&self, start: usize, what: &str) -> SqlError {
        let message = match self.since(start) {
            "" => format!("{what} at end of input"),
            near => format!("{what} at or near \"{near}\""),
        };
        self.error_at(start, state::SYNTAX_ERROR, &message)
    }

    fn unterminated(&mut self, what: &str) -> SqlError {
        self.offset = self.text.len();
        self.error_since(self.start, &format!("unterminated {what}"))
    }

    /// Skips white space and `--` comments.
    fn skip_spaces(&mut self) {
        loop {
            self.skip_while(|byte| byte.is_ascii_whitespace());
            if !matches!(self.rest(), [b'-', b'-', ..]) {
                return;
            }
            self.skip_while(|byte| byte != b'\n' && byte != b'\r');
        }
    }

    /// Skips white space and all comments.
    fn skip_blanks(&mut self) -> SqlResult<()> {
        let mut depth = 0_usize;
        loop {
            if depth == 0 {
                self.skip_spaces();
                self.start = self.offset;
            }
            (depth, self.offset) = match self.rest() {
                [b'/', b'*', ..] => (depth + 1, self.offset + 2),
                _ if depth == 0 => return Ok(()),
                [b'*', b'/', ..] => (depth - 1, self.offset + 2),
                [] => return Err(self.unterminated("/* comment")),
                _ => (depth, self.offset + 1),
            };
        }
    }

    fn word(&mut self) -> Token<'a> {
        self.skip_while(continues_name);
        let written = self.since(self.start);
        let folded: Cow<'a, str> = if self.is_legacy {
            meridian_sql_types::unicode::full_lower(written).into()
        } else if written.bytes().any(|byte| byte.is_ascii_uppercase()) {
            written.to_ascii_lowercase().into()
        } else {
            written.into()
        };
        match keywords::lookup(&folded) {
            Some(keyword) => self.symbol(Kind::Keyword(keyword.category), keyword.word),
            None => self.identifier(folded),
        }
    }

    fn identifier(&mut self, mut name: Cow<'a, str>) -> Token<'a> {
        if name.len() > MAX_NAME_BYTES && !self.is_legacy {
            let short = truncate_name(&name).to_owned();
            if self.notices.len() < MAX_NOTICES {
                let message = format!("identifier \"{name}\" will be truncated to \"{short}\"");
                self.notices
                    .push((self.start, SqlError::new(state::NAME_TOO_LONG, message)));
            }
            self.full_names
                .insert(self.start, std::mem::replace(&mut name, short.into()));
        }
        self.valued(Kind::Identifier, name)
    }

    fn skip_digits(&mut self) {
        let is_legacy = self.is_legacy;
        self.skip_while(|byte| byte.is_ascii_digit() || is_legacy && matches!(byte, b'_' | b'L'));
    }

    /// Digits, of which each may have one underscore before it.
    fn skip_grouped_digits(&mut self, radix: u32) {
        let is_digit = |byte: u8| char::from(byte).is_digit(radix);
        if radix == 10 {
            self.skip_digits();
        }
        loop {
            self.offset += match self.rest() {
                [byte, ..] if is_digit(*byte) => 1,
                [b'_', byte, ..] if is_digit(*byte) => 2,
                _ => return,
            };
        }
    }

    /// An integer with the prefix `0x`, `0o` or `0b`, as its decimal digits.
    fn prefixed_integer(&mut self, junk: &str) -> SqlResult<Option<Token<'a>>> {
        let (radix, kind) = match self.rest() {
            _ if self.is_legacy => return Ok(None),
            [b'0', b'x' | b'X', ..] => (16, "hexadecimal"),
            [b'0', b'o' | b'O', ..] => (8, "octal"),
            [b'0', b'b' | b'B', ..] => (2, "binary"),
            _ => return Ok(None),
        };
        self.offset += 2;
        self.skip_grouped_digits(radix);
        self.refuse_junk(junk)?;
        let digits = self.since(self.start + 2).replace('_', "");
        if digits.is_empty() || self.rest().first().is_some_and(u8::is_ascii_digit) {
            return Err(self.error_since(self.start, &format!("invalid {kind} integer")));
        }
        let value = u128::from_str_radix(&digits, radix);
        let value =
            value.map_err(|_| SqlError::unsupported(format!("a {kind} literal of more than 128 bits")))?;
        Ok(Some(self.valued(Kind::Number, value.to_string().into())))
    }

    fn number(&mut self) -> SqlResult<Token<'a>> {
        const JUNK: &str = "trailing junk after numeric literal";
        if let Some(token) = self.prefixed_integer(JUNK)? {
            return Ok(token);
        }
        self.skip_grouped_digits(10);
        if self.rest().starts_with(b".") && !self.rest().starts_with(b"..") {
            self.offset += 1;
            if self.is_legacy || !self.rest().starts_with(b"_") {
                self.skip_grouped_digits(10);
            }
        }
        match self.rest() {
            [b'e' | b'E', b'0'..=b'9', ..] | [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => {
                self.offset += 2;
                self.skip_digits();
            }
            [b'e' | b'E', b'+' | b'-', ..] => {
                self.offset += 2;
                return Err(self.error_since(self.start, JUNK));
            }
            _ => {}
        }
        self.refuse_junk(JUNK)?;
        let digits = match self.is_legacy || self.since(self.start).contains('_') {
            true => self.since(self.start).replace(['_', 'L'], "").into(),
            false => self.since(self.start).into(),
        };
        Ok(self.valued(Kind::Number, digits))
    }

    fn parameter(&mut self) -> SqlResult<Token<'a>> {
        self.offset += 1;
        self.skip_digits();
        self.refuse_junk("trailing junk after parameter")?;
        Ok(self.valued(Kind::Parameter, self.since(self.start + 1).into()))
    }

    fn refuse_junk(&mut self, message: &str) -> SqlResult<()> {
        if self.rest().first().is_some_and(|byte| starts_name(*byte)) {
            self.skip_while(continues_name);
            return Err(self.error_since(self.start, message));
        }
        Ok(())
    }

    fn operator(&mut self) -> SqlResult<Token<'a>> {
        self.offset += 1;
        if self.start >= self.signs_end {
            loop {
                match self.rest() {
                    [b'-', b'-', ..] | [b'/', b'*', ..] => break,
                    // The legacy mark for SYMMETRIC has no space before a sign.
                    _ if self.is_legacy && self.since(self.start) == "!!" => break,
                    [byte, ..] if is_operator(*byte) => self.offset += 1,
                    _ => break,
                }
            }
            // `a>-1` compares with a negative number, but `a@-1` has the operator `@-`.
            let run = self.since(self.start);
            if run.len() > 1 && !run.bytes().any(is_nonstandard_operator) {
                self.signs_end = self.offset;
                self.offset = self.start + run.trim_end_matches(['+', '-']).len().max(1);
            }
        }
        Ok(match self.since(self.start) {
            "=>" => self.symbol(Kind::Punctuation, "=>"),
            "!=" => self.symbol(Kind::Operator, "<>"),
            "==" if self.is_legacy => self.symbol(Kind::Operator, "="),
            name if name.len() > MAX_NAME_BYTES => {
                return Err(self.error_since(self.start, "operator too long"));
            }
            name => self.symbol(Kind::Operator, name),
        })
    }
}
