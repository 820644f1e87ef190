//! Keeps deeply nested statements from overflowing the stack of a thread, which would end the
//! process.

use crate::interrupt::tick;

/// The stack that is left for each level. Without optimisation, 30 levels fill that of a thread.
const LEVEL_BYTES: usize = 512 << 10;
/// The work on one node of a tree.
const LEVEL_STEPS: usize = 16;

/// Runs one level of a recursion, on a new stack segment if little is left of this one. It is an
/// interrupt point, so every walk of a tree has them.
#[inline]
pub fn with_stack<T>(level: impl FnOnce() -> T) -> T {
    tick(LEVEL_STEPS);
    stacker::maybe_grow(LEVEL_BYTES, 4 * LEVEL_BYTES, level)
}
