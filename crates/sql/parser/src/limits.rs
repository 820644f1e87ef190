//! Limits that bound the memory and the stack that a text can take.

use meridian_sql_types::error::state;
use meridian_sql_types::interrupt;
use meridian_sql_types::{SqlError, SqlResult};

use crate::Options;
use crate::lexer::{Kind, Lexer};

/// The longest text of statements. Data of this size belongs into COPY.
const MAX_TEXT: usize = 16 << 20;
/// The limit of tokens in a text.
const MAX_TOKENS: usize = 500_000;
/// The maximum height of a tree. Parentheses and each operator of a chain count as one level.
pub(crate) const MAX_DEPTH: usize = 1_100;
/// Stored definitions have more parentheses and casts than their authors wrote.
pub(crate) const MAX_STORED_DEPTH: usize = 4 * MAX_DEPTH;
/// The levels that a query counts as, because every pass needs several frames for it.
pub(crate) const QUERY_LEVELS: usize = 4;
/// The limit of operands of one AND, OR or set operation.
const MAX_OPERANDS: usize = 10_000;

fn too_long(message: String) -> SqlError {
    SqlError::over_limit(message).hint("Use COPY for large amounts of data, or parameters with arrays.")
}

pub(crate) fn check_text(text: &str) -> SqlResult<()> {
    if text.len() > MAX_TEXT {
        return Err(too_long(format!(
            "the text of a statement may have at most {} MiB",
            MAX_TEXT >> 20
        )));
    }
    Ok(())
}

pub(crate) fn check_tokens(count: usize) -> SqlResult<()> {
    if count > MAX_TOKENS {
        return Err(too_long(format!(
            "a statement may have at most {MAX_TOKENS} words, numbers and symbols"
        )));
    }
    Ok(())
}

pub(crate) fn check_operands(count: usize) -> SqlResult<()> {
    if count > MAX_OPERANDS {
        let message = "an expression or a chain of queries is too long";
        return Err(SqlError::new(state::STATEMENT_TOO_COMPLEX, message).hint(format!(
            "At most {MAX_OPERANDS} operands can follow each other. For many values, use IN or = ANY (…)."
        )));
    }
    Ok(())
}

pub(crate) fn too_deep() -> SqlError {
    SqlError::new(state::STATEMENT_TOO_COMPLEX, "the statement is nested too deeply").hint(format!(
        "At most {MAX_DEPTH} levels of operators and parentheses are possible."
    ))
}

/// An upper bound for the number of tokens in a text, by which memory is reserved before parsing.
/// Fails if the text is too long.
pub fn count_tokens(text: &str) -> SqlResult<usize> {
    /// Up to this length, counting costs more than reserving too much.
    const SHORT: usize = 256;
    if text.len() <= SHORT {
        let is_part = |byte: u8| byte.is_ascii_alphabetic() || byte == b'_';
        let previous = std::iter::once(b' ').chain(text.bytes());
        let starts = |(byte, previous): &(u8, u8)| *byte != b' ' && !(is_part(*byte) && is_part(*previous));
        return Ok(text.bytes().zip(previous).filter(starts).count());
    }
    check_text(text)?;
    let count = |standard_conforming_strings| {
        let mut lexer = Lexer::new(
            text,
            Options {
                standard_conforming_strings,
                ..Options::default()
            },
        );
        let tokens = std::iter::from_fn(|| lexer.token().ok().filter(|token| token.kind != Kind::End));
        tokens.take(MAX_TOKENS + 1).count()
    };
    // The settings of the session decide where such a string ends.
    let standard = interrupt::catch(|| Ok(count(true)))?;
    let escaped = if text.contains("\\'") {
        interrupt::catch(|| Ok(count(false)))?
    } else {
        standard
    };
    check_tokens(standard.min(escaped))?;
    Ok(standard.max(escaped))
}
