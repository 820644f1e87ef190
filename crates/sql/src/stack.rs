//! Keeps deeply nested statements from overflowing the stack of a thread, which would end the
//! process.

use sqlparser::ast::Spanned;
use sqlparser::tokenizer::Span;

/// The stack that is left for each level. Without optimisation, 30 levels fill that of a thread.
const LEVEL_BYTES: usize = 512 << 10;

/// Runs one level of a recursion, on a new stack segment if little is left of this one.
#[inline]
pub(crate) fn with_stack<T>(level: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(LEVEL_BYTES, 4 * LEVEL_BYTES, level)
}

/// The place of a part of a statement. The parser finds it by a recursion as deep as the longest
/// chain of operators, which it does not guard.
pub(crate) fn span_of(part: &impl Spanned) -> Span {
    // Without optimisation a level takes 6 KB, and `MAX_CHAIN` allows 10,000 levels.
    const CHAIN_BYTES: usize = 64 << 20;
    stacker::maybe_grow(CHAIN_BYTES, CHAIN_BYTES, || part.span())
}
