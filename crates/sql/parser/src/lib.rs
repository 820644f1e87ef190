//! A lexer and parser for the grammar of PostgreSQL 15, with the `ASYNC` forms of Aurora DSQL.
//!
//! The recursive-descent parser never backtracks, so it takes linear time. It knows no catalog:
//! whether names exist and types agree is for the binder.
#![forbid(unsafe_code)]

pub mod ast;
mod count;
mod fingerprint;
pub mod legacy;
mod lexer;
mod limits;
mod parser;
mod passwords;
pub mod plpgsql;
mod redact;
#[cfg(test)]
mod tests;

use std::ops::Range;

use meridian_sql_types::interrupt;
use meridian_sql_types::memory::Held;
use meridian_sql_types::{SqlError, SqlResult};

pub use count::{Reservation, TokenCounts, count_tokens};
pub use fingerprint::Fingerprint;
use lexer::Lexer;
use limits::Length;
use parser::Parser;
pub use parser::{qualifiable_operator_length, with_explicit_operators};
pub use passwords::without_passwords;
pub use redact::redact_with;

/// One statement of a text.
#[derive(Debug, Clone)]
pub struct Parsed {
    /// Its locations are offsets in the whole text.
    pub statement: ast::Statement,
    /// From its first token to its last one.
    pub source: Range<usize>,
    /// What to tell the client. A truncated name (42622) is a notice, and the others are warnings.
    pub notices: Vec<SqlError>,
    /// What identifies it in statistics.
    pub fingerprint: Fingerprint,
}

/// The settings that change how strings are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// Whether a backslash in `'…'` is an ordinary character.
    pub standard_conforming_strings: bool,
    /// Whether `\'` may stand for a quote.
    pub backslash_quote: bool,
    /// Whether an escape in `'…'` causes a warning.
    pub escape_string_warning: bool,
    /// Whether the database is in SQL_ASCII, so that an escape can stand for any byte.
    pub is_sql_ascii: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            standard_conforming_strings: true,
            backslash_quote: true,
            escape_string_warning: true,
            is_sql_ascii: false,
        }
    }
}

/// Parses the statements of a text.
pub fn parse(text: &str) -> SqlResult<Vec<Parsed>> {
    parse_with(text, Options::default())
}

/// Parses the statements of a text under the settings of a session.
pub fn parse_with(text: &str, options: Options) -> SqlResult<Vec<Parsed>> {
    interrupt::catch(|| statements(text, options))
}

/// The same for a text of any length. Also returns the memory that its statements keep.
pub fn parse_reserved(text: &str, options: Options, reserved: Reservation) -> SqlResult<(Vec<Parsed>, Held)> {
    let parsed = interrupt::catch(|| {
        Parser::new(reserved.tokenize(Lexer::new(text, options))?, limits::MAX_DEPTH).statements()
    })?;
    Ok((parsed, reserved.finish()))
}

fn statements(text: &str, options: Options) -> SqlResult<Vec<Parsed>> {
    Parser::new(Lexer::new(text, options).tokenize()?, limits::MAX_DEPTH).statements()
}

/// Parses a stored expression.
pub fn parse_expression(text: &str) -> SqlResult<ast::Expr> {
    stored(text)?.whole(Parser::expr)
}

/// Parses a stored query.
pub fn parse_query(text: &str) -> SqlResult<ast::Query> {
    stored(text)?.whole(Parser::query)
}

/// Parses the name of a type, as the input of `regtype` has it.
pub fn parse_type_name(text: &str) -> SqlResult<ast::TypeName> {
    fragment(text)?.whole(Parser::type_name)
}

/// The length of the string literal with which a text begins, if it begins with one.
pub fn string_length(text: &str) -> Option<usize> {
    let token = Lexer::new(text, Options::default()).token().ok()?;
    (token.kind == lexer::Kind::String).then_some(token.end as usize)
}

/// The fingerprint of one statement or expression of PL/pgSQL.
pub fn fingerprint(text: &str) -> Option<Fingerprint> {
    // Callers keep the result, for other statements too.
    interrupt::hold(|| match statements(text, Options::default()) {
        Ok(mut all) => all.pop().map(|parsed| parsed.fingerprint),
        Err(_) => fragment(text).ok()?.expression_fingerprint(),
    })
}

fn fragment(text: &str) -> SqlResult<Parser<'_>> {
    let tokens = Lexer::new(text, Options::default()).tokenize()?;
    Ok(Parser::new(tokens, limits::MAX_DEPTH))
}

fn stored(text: &str) -> SqlResult<Parser<'_>> {
    let tokens = Lexer::new(text, Options::default()).tokenize_within(Length::STORED, None)?;
    Ok(Parser::new(tokens, limits::MAX_STORED_DEPTH))
}
