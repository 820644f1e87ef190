//! From text to syntax trees, with PostgreSQL's errors.

mod access;
pub(crate) mod adapt;
mod copy;
mod database;
pub(crate) mod dialect;
mod extension;
mod limits;
mod missing;
mod owned;
mod redact;
mod text;

use std::sync::Arc;

use sqlparser::ast;
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};

use meridian_sql_types::error::state;
use crate::session::Statement;
use meridian_sql_types::{SqlError, SqlResult};

pub use copy::{CopyArgument, CopyClauses};
pub use database::DatabaseOptions;
pub use extension::{Direction, Extension, ReindexTarget, RelationChange, TableChange};
pub(crate) use limits::count_tokens;
pub use missing::Missing;
pub use owned::OwnedChange;
pub(crate) use redact::redacted;
pub(crate) use text::{portable, text_of};

/// The parser calls itself for nested parts, so their depth is limited.
const MAX_DEPTH: usize = 120;
const DIALECT: PostgreSqlDialect = PostgreSqlDialect {};

/// Splits a text into its statements.
pub fn parse(text: &str) -> SqlResult<Vec<Arc<Statement>>> {
    let mut parser = parser(text)?;
    let shared: Arc<str> = text.into();
    let mut statements = Vec::new();
    let mut sources = redact::Sources::new(text);
    loop {
        while parser.consume_token(&Token::SemiColon) {}
        if parser.peek_token_ref().token == Token::EOF {
            break;
        }
        let (tree, extension) = statement(&mut parser).map_err(|error| malformed(error, text, &parser))?;
        let is_end = matches!(parser.peek_token_ref().token, Token::SemiColon | Token::EOF);
        if !is_end {
            return Err(near(text, &parser));
        }
        tree.iter().try_for_each(dialect::check)?;
        let is_last = parser.peek_nth_token_ref(1).token == Token::EOF;
        let end = (!is_last).then(|| parser.peek_token_ref().span.start);
        statements.push(Arc::new(Statement {
            source: Some(sources.until(end)),
            text: shared.clone(),
            tree,
            extension,
            memory: None,
        }));
    }
    Ok(statements)
}

fn statement(parser: &mut Parser<'_>) -> Result<(Option<ast::Statement>, Option<Extension>), ParserError> {
    if extension::word(parser, 0) == "COPY" {
        let (tree, clauses) = copy::parse(parser)?;
        return Ok((Some(tree), Some(Extension::Copy(clauses))));
    }
    Ok(match extension::parse(parser)? {
        Some(extension) => (None, Some(extension)),
        None => {
            let tree = parser.parse_statement()?;
            (Some(access::check_option(parser, tree)), None)
        }
    })
}

/// Parses the text of a query.
pub(crate) fn query(text: &str) -> SqlResult<ast::Query> {
    let mut parser = parser(text)?;
    let query = parser
        .parse_query()
        .map_err(|error| malformed(error, text, &parser))?;
    Ok(*query)
}

/// Parses the text of an expression.
pub(crate) fn expression(text: &str) -> SqlResult<ast::Expr> {
    let mut parser = parser(text)?;
    parser
        .parse_expr()
        .map_err(|error| malformed(error, text, &parser))
}

/// The tokenizer takes the lines after `COPY … FROM STDIN;` for its data, as in a script for psql.
/// In a message to a server they are further statements.
fn tokenize(text: &str) -> SqlResult<Vec<TokenWithSpan>> {
    let tokenize = |text: &str| {
        Tokenizer::new(&DIALECT, text)
            .tokenize_with_location()
            .map_err(|error| {
                // The only text that has no tokens at all: something was opened and not closed.
                let what = error.message.to_lowercase();
                SqlError::new(state::SYNTAX_ERROR, format!("syntax error: {what}"))
            })
    };
    let mut tokens = tokenize(text)?;
    // Each round reads the rest of the text again, so their number is limited.
    for _ in 0..MAX_DEPTH {
        let is_rest = |found: &mut TokenWithSpan| {
            matches!(
                found.token,
                Token::CopyData {
                    terminated: false,
                    ..
                }
            )
        };
        let Some(TokenWithSpan {
            token: Token::CopyData { data, .. },
            span,
        }) = tokens.extract_if(.., is_rest).next()
        else {
            break;
        };
        for mut found in tokenize(&data)? {
            found.span.start.line += span.start.line.saturating_sub(1);
            found.span.end.line += span.start.line.saturating_sub(1);
            tokens.push(found);
        }
    }
    Ok(tokens)
}

fn parser(text: &str) -> SqlResult<Parser<'static>> {
    limits::check_text(text)?;
    let mut tokens = tokenize(text)?;
    limits::check_chains(&tokens)?;
    access::spell_out(&mut tokens);
    let tokens = adapt::adapt(tokens);
    Ok(Parser::new(&DIALECT)
        .with_recursion_limit(MAX_DEPTH)
        .with_tokens_with_locations(tokens))
}

fn malformed(error: ParserError, text: &str, parser: &Parser<'_>) -> SqlError {
    match error {
        ParserError::RecursionLimitExceeded => {
            SqlError::new(state::STATEMENT_TOO_COMPLEX, "the statement is nested too deeply")
                .hint(format!("At most {MAX_DEPTH} levels are possible."))
        }
        ParserError::TokenizerError(what) => {
            SqlError::new(state::SYNTAX_ERROR, format!("syntax error: {what}"))
        }
        ParserError::ParserError(what) => {
            // "Expected: …, found: TOKEN at Line: 1, Column: 8"
            let found = what.rsplit_once(", found: ").map(|(_, found)| found);
            let place = found.and_then(|found| found.rsplit_once(" at Line: "));
            match place {
                Some((token, place)) => at(token, text, place),
                None => near(text, parser).detail(what),
            }
        }
    }
}

fn at(token: &str, text: &str, place: &str) -> SqlError {
    let mut numbers = place
        .split(", Column: ")
        .filter_map(|number| number.trim().parse::<usize>().ok());
    let position = match (numbers.next(), numbers.next()) {
        (Some(line), Some(column)) => {
            let before: usize = text
                .split_inclusive('\n')
                .take(line.saturating_sub(1))
                .map(|line| line.chars().count())
                .sum();
            u32::try_from(before + column).ok()
        }
        _ => None,
    };
    if token == "EOF" {
        let end = u32::try_from(text.chars().count() + 1).ok();
        return SqlError::new(state::SYNTAX_ERROR, "syntax error at end of input").at(end);
    }
    SqlError::new(
        state::SYNTAX_ERROR,
        format!("syntax error at or near \"{token}\""),
    )
    .at(position)
}

/// The error for the token at which the parser stands.
fn near(text: &str, parser: &Parser<'_>) -> SqlError {
    let next = parser.peek_token_ref();
    let place = format!("{}, Column: {}", next.span.start.line, next.span.start.column);
    at(&next.token.to_string(), text, &place)
}

/// A name as it must be written: in quotes if it is a keyword or has other characters than usual.
pub(crate) fn quoted(name: &str) -> String {
    meridian_sql_functions::quote::identifier(name)
}
