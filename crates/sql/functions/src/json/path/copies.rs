//! The memory of the values that an evaluation makes. Most steps only refer to parts of the
//! document, but `.keyvalue()` copies them, and a path can lead to it any number of times.

use std::cell::{Cell, RefCell};

use meridian_sql_types::memory::Held;
use meridian_sql_types::{Context, SqlResult};

/// Less is not worth a change of the counters that all sessions share.
const UNCOUNTED_BYTES: usize = 64 << 10;

/// The copies of one evaluation.
#[derive(Default)]
pub struct Copies {
    /// At least what those that still exist have allocated.
    bytes: Cell<usize>,
    /// The most that `bytes` has been.
    held: RefCell<Option<Held>>,
}

impl Copies {
    /// How much is counted.
    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// Counts a copy before it is made; 53200 beyond a limit.
    pub fn add(&self, bytes: usize, context: &Context) -> SqlResult<()> {
        let total = self.bytes.get().saturating_add(bytes);
        if total > UNCOUNTED_BYTES {
            match &mut *self.held.borrow_mut() {
                Some(held) => held.set(total.max(held.bytes()))?,
                none => *none = Some(context.memory.reserve(total)?),
            }
        }
        self.bytes.set(total);
        Ok(())
    }

    /// Notes that no more than this is left.
    pub fn lower_to(&self, bytes: usize) {
        self.bytes.set(bytes.min(self.bytes.get()));
    }

    /// Gives the memory back, so that the owner of the results can count them.
    pub fn release(&self) {
        self.bytes.set(0);
        self.held.take();
    }
}
