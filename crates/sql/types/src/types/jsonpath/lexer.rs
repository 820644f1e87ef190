//! Splits the text of a jsonpath into tokens.

use std::ops::{Range, RangeInclusive};

use bigdecimal::BigDecimal;

use crate::error::state;
use crate::interrupt::tick;
use crate::scan::Scan;
use crate::types::json::number;
use crate::{SqlError, SqlResult};

/// A lexical token.
#[derive(Clone, Debug, PartialEq)]
pub enum Token {
    /// A name or keyword without quotes.
    Word(String),
    /// A text in quotes.
    Text(String),
    /// `$name`, `$"name"`
    Variable(String),
    /// A number.
    Number(BigDecimal),
    /// Punctuation.
    Symbol(&'static str),
}

/// The symbols. Longer ones come before those with which they begin.
const SYMBOLS: &[&str] = &[
    "&&", "||", "==", "!=", "<>", "<=", ">=", "**", "<", ">", "!", "?", "$", "@", "[", "]", "(", ")", "{",
    "}", ".", ",", "*", "+", "-", "/", "%",
];

fn is_name(character: char) -> bool {
    !character.is_ascii_whitespace() && !"?%$.[]{}()|&!=<>@#,*:-+/\"\u{b}".contains(character)
}

/// The syntax error for an unexpected token; at the end without a text.
pub fn syntax_error(near: &str) -> SqlError {
    let place = if near.is_empty() {
        "at end".to_owned()
    } else {
        format!("at or near \"{near}\"")
    };
    SqlError::syntax(format!("syntax error {place} of jsonpath input"))
}

struct Lexer<'a> {
    text: &'a str,
    rest: &'a str,
}

impl Lexer<'_> {
    /// The offset of the next character.
    fn at(&self) -> usize {
        self.text.len() - self.rest.len()
    }

    fn skip_blank(&mut self) -> SqlResult<()> {
        loop {
            self.rest.take_while(|c| c.is_ascii_whitespace());
            if !self.rest.starts_with("/*") {
                return Ok(());
            }
            match self.rest.split_once("*/") {
                Some((_, rest)) => self.rest = rest,
                None => {
                    return Err(SqlError::syntax(
                        "unexpected end of comment at end of jsonpath input",
                    ));
                }
            }
        }
    }

    fn hexadecimal(&mut self, length: RangeInclusive<usize>) -> SqlResult<u32> {
        let mut code = 0;
        let mut count = 0;
        while count < *length.end()
            && let Some(digit) = self.rest.peek().and_then(|found| found.to_digit(16))
        {
            code = code * 16 + digit;
            self.rest.take_char();
            count += 1;
        }
        if length.contains(&count) {
            Ok(code)
        } else {
            Err(SqlError::syntax("invalid hexadecimal character sequence"))
        }
    }

    fn unicode(&mut self) -> SqlResult<u32> {
        if !self.rest.eat("{") {
            return self.hexadecimal(4..=4);
        }
        let code = self.hexadecimal(1..=6)?;
        match self.rest.take_char() {
            Some('}') => Ok(code),
            _ => Err(SqlError::syntax("invalid Unicode escape sequence")),
        }
    }

    /// Reads what follows a backslash.
    fn escape(&mut self) -> SqlResult<char> {
        let code = match self.rest.take_char() {
            Some('b') => return Ok('\u{8}'),
            Some('f') => return Ok('\u{c}'),
            Some('n') => return Ok('\n'),
            Some('r') => return Ok('\r'),
            Some('t') => return Ok('\t'),
            Some('v') => return Ok('\u{b}'),
            Some('x') => self.hexadecimal(2..=2)?,
            Some('u') => match self.unicode()? {
                high @ 0xd800..=0xdbff if self.rest.eat("\\u") => match self.unicode()? {
                    low @ 0xdc00..=0xdfff => 0x10000 + ((high & 0x3ff) << 10) + (low & 0x3ff),
                    _ => high,
                },
                code => code,
            },
            Some(other) => return Ok(other),
            None => {
                return Err(SqlError::syntax(
                    "unexpected end after backslash at end of jsonpath input",
                ));
            }
        };
        match char::from_u32(code) {
            Some('\0') => Err(SqlError::new(
                state::UNTRANSLATABLE_CHARACTER,
                "unsupported Unicode escape sequence",
            )
            .detail("\\u0000 cannot be converted to text.")),
            Some(found) => Ok(found),
            None => Err(SqlError::invalid_text("invalid input syntax for type jsonpath")
                .detail("Unicode low surrogate must follow a high surrogate.")),
        }
    }

    /// Reads a text in quotes, from the first quote on.
    fn quoted(&mut self) -> SqlResult<String> {
        self.rest.take_char();
        let mut text = String::new();
        loop {
            match self.rest.take_char() {
                Some('"') => return Ok(text),
                Some('\\') => text.push(self.escape()?),
                Some(other) => text.push(other),
                None => {
                    return Err(SqlError::syntax(
                        "unexpected end of quoted string at end of jsonpath input",
                    ));
                }
            }
        }
    }

    fn word(&mut self) -> SqlResult<String> {
        let mut word = String::new();
        while let Some(found) = self.rest.peek().filter(|found| is_name(*found)) {
            self.rest.take_char();
            word.push(if found == '\\' { self.escape()? } else { found });
        }
        Ok(word)
    }

    fn number(&mut self) -> SqlResult<Token> {
        let start = self.at();
        let has_leading_zero = self.rest.starts_with('0') && self.rest.digits().len() > 1;
        self.rest.digits();
        if self.rest.eat(".") {
            self.rest.digits();
        }
        if self.rest.eat("e") || self.rest.eat("E") {
            _ = self.rest.eat("+") || self.rest.eat("-");
            self.rest.digits();
        }
        let text = self.text.get(start..self.at()).unwrap_or_default();
        if has_leading_zero || self.rest.peek().is_some_and(is_name) || text.ends_with(['e', 'E', '+', '-']) {
            self.rest.take_char();
            let near = self.text.get(start..self.at()).unwrap_or_default();
            return Err(SqlError::syntax(format!(
                "trailing junk after numeric literal at or near \"{near}\" of jsonpath input"
            )));
        }
        number::parse(text).map(Token::Number)
    }

    fn token(&mut self) -> SqlResult<Option<Token>> {
        tick(64);
        self.skip_blank()?;
        let rest = self.rest;
        let Some(first) = rest.chars().next() else {
            return Ok(None);
        };
        let second = rest.chars().nth(1);
        if first.is_ascii_digit() || first == '.' && second.is_some_and(|digit| digit.is_ascii_digit()) {
            return self.number().map(Some);
        }
        if first == '"' {
            return self.quoted().map(|text| Some(Token::Text(text)));
        }
        if first == '$' && second.is_some_and(|next| next == '"' || is_name(next)) {
            self.rest.take_char();
            let name = if second == Some('"') {
                self.quoted()?
            } else {
                self.word()?
            };
            return Ok(Some(Token::Variable(name)));
        }
        if is_name(first) {
            return self.word().map(|word| Some(Token::Word(word)));
        }
        match SYMBOLS.iter().find(|symbol| self.rest.eat(symbol)) {
            Some(symbol) => Ok(Some(Token::Symbol(symbol))),
            None => Err(syntax_error(&first.to_string())),
        }
    }
}

/// The tokens of a jsonpath, each with its position in the text.
pub fn tokens(text: &str) -> SqlResult<Vec<(Token, Range<usize>)>> {
    let mut lexer = Lexer { text, rest: text };
    let mut tokens = Vec::new();
    loop {
        lexer.skip_blank()?;
        let start = lexer.at();
        match lexer.token()? {
            Some(token) => tokens.push((token, start..lexer.at())),
            None => return Ok(tokens),
        }
    }
}
