//! Limits that bound the memory and the stack that a text can take.

use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

/// The maximum height of a tree. Dropping it cannot grow the stack.
pub(crate) const MAX_DEPTH: usize = 1_100;
/// A level weighs as much as so many operators of a chain, whose nodes take little stack.
pub(crate) const LEVEL_WEIGHT: usize = 4;
/// The limit of open parentheses. They add no node, and dumps have a pair for each operator.
pub(crate) const MAX_PARENTHESES: usize = 5_000;
/// Stored definitions have more casts than their authors wrote.
pub(crate) const MAX_STORED_DEPTH: usize = 4 * MAX_DEPTH;
/// The levels that a query counts as, because every pass needs several frames for it.
pub(crate) const QUERY_LEVELS: usize = 4;
/// The limit of operands of one set operation.
pub(crate) const MAX_OPERANDS: usize = 10_000;

/// How long a text may be.
#[derive(Clone, Copy)]
pub(crate) struct Length {
    pub(crate) bytes: usize,
    pub(crate) tokens: usize,
}

impl Length {
    /// For a text whose memory no caller has reserved, such as the body of a stored routine.
    pub(crate) const UNCOUNTED: Self = Self {
        bytes: 16 << 20,
        tokens: 500_000,
    };
    /// For a stored definition. Its descriptor has no room for more tokens.
    pub(crate) const STORED: Self = Self {
        tokens: 1 << 20,
        ..Self::UNCOUNTED
    };

    /// For a text with memory for so many tokens. Its offsets must fit into 32 bits.
    pub(crate) fn counted(tokens: usize) -> Self {
        Self {
            bytes: 1 << 30,
            tokens,
        }
    }

    pub(crate) fn check_text(self, text: &str) -> SqlResult<()> {
        if text.len() > self.bytes {
            return Err(too_long(self.bytes >> 20, "MiB"));
        }
        Ok(())
    }

    #[inline]
    pub(crate) fn check_tokens(self, count: usize) -> SqlResult<()> {
        if count > self.tokens {
            return Err(too_long(self.tokens, "words, numbers and symbols"));
        }
        Ok(())
    }
}

#[cold]
fn too_long(limit: usize, unit: &str) -> SqlError {
    SqlError::over_limit(format!("this SQL text may have at most {limit} {unit}"))
        .hint("Send long statements outside of routines, or pass their data in arrays or with COPY.")
}

pub(crate) fn check_operands(count: usize) -> SqlResult<()> {
    if count > MAX_OPERANDS {
        let message = "a chain of queries is too long";
        return Err(SqlError::new(state::STATEMENT_TOO_COMPLEX, message).hint(format!(
            "At most {MAX_OPERANDS} operands can follow each other. For many values, use VALUES."
        )));
    }
    Ok(())
}

pub(crate) fn too_deep() -> SqlError {
    SqlError::new(state::STATEMENT_TOO_COMPLEX, "the statement is nested too deeply")
        .hint("Split it. Expressions can have about 1,000 levels, or 4,000 operators in a row.")
}
