//! Interns the keys of a long document, whose objects mostly have the same few.

use std::sync::Arc;

/// Shorter documents would gain less than the table costs.
const MIN_DOCUMENT_BYTES: usize = 16 << 10;
/// Longer keys are rarely repeated.
pub(crate) const MAX_INTERNED_BYTES: usize = 48;
const SLOTS: usize = 509;

/// A direct-mapped cache of keys. A collision costs only an allocation.
pub(crate) struct Keys(Vec<Option<Arc<str>>>);

impl Keys {
    pub(crate) fn new(document_bytes: usize) -> Self {
        match document_bytes < MIN_DOCUMENT_BYTES {
            true => Self(Vec::new()),
            false => Self(vec![None; SLOTS]),
        }
    }

    pub(crate) fn intern(&mut self, key: &str) -> Arc<str> {
        if self.0.is_empty() || key.len() > MAX_INTERNED_BYTES {
            return key.into();
        }
        let add = |hash: usize, byte: u8| hash.wrapping_mul(31).wrapping_add(byte.into());
        let slot = &mut self.0[key.bytes().fold(0, add) % SLOTS];
        if slot.as_deref() != Some(key) {
            *slot = None;
        }
        slot.get_or_insert_with(|| key.into()).clone()
    }
}
