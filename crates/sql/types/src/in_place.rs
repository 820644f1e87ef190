//! Puts futures on the heap without copying them.

use std::pin::Pin;

/// Like `Box::pin(new())`, which builds the future on the stack and then copies all of it, although
/// little but its arguments is initialised. Allocating first lets the compiler write only those.
#[inline]
pub fn boxed<F: Future>(new: impl FnOnce() -> F) -> Pin<Box<F>> {
    let place = Box::<F>::new_uninit();
    Box::into_pin(Box::write(place, new()))
}
