//! Keeps deeply nested statements from overflowing the stack of a thread, which would end the
//! process.

use crate::interrupt::tick;

/// The stack that is left for each level. It must suffice to drop the highest tree, because that
/// recursion cannot grow the stack.
const LEVEL_BYTES: usize = 1 << 20;
/// The work on one node of a tree.
const LEVEL_STEPS: usize = 16;

/// Runs one level of a recursion, on a new stack segment if little is left of this one. It is an
/// interrupt point, so every walk of a tree has them.
#[inline]
pub fn with_stack<T>(level: impl FnOnce() -> T) -> T {
    tick(LEVEL_STEPS);
    stacker::maybe_grow(LEVEL_BYTES, 4 * LEVEL_BYTES, level)
}

/// One of many nested values, such as the future of a recursive call. It is dropped as a level of
/// a recursion, but without an interrupt point.
pub struct Nested<T>(pub Option<T>);

impl<T> Drop for Nested<T> {
    #[inline]
    fn drop(&mut self) {
        if let Some(value) = self.0.take() {
            stacker::maybe_grow(LEVEL_BYTES, 4 * LEVEL_BYTES, || drop(value));
        }
    }
}
