//! The values of a table's changes.
//!
//! A small value gets its own allocation only when it leaves the table. So the engine's values are
//! allocated in the order of their keys, in which it later flushes and frees them, and not among
//! the short-lived objects of the applier's thread.

/// The size of a full chunk. Each offset fits into a [`Place`].
const CHUNK_BYTES: usize = 32 << 10;
/// Longer values are shared with readers instead of copied.
pub(super) const MAX_SMALL_BYTES: usize = 512;

/// Where a value is. Valid only for the [`Values`] that has returned it.
#[derive(Clone, Copy)]
pub(super) enum Place {
    Small { chunk: u32, start: u16, end: u16 },
    Shared(u32),
}

/// Replaced values stay, and count towards the size of the table.
pub(super) struct Values<S> {
    chunks: Vec<Vec<u8>>,
    shared: Vec<S>,
}

impl<S> Default for Values<S> {
    fn default() -> Self {
        Self {
            chunks: Vec::new(),
            shared: Vec::new(),
        }
    }
}

impl<S: Clone + for<'a> From<&'a [u8]>> Values<S> {
    pub fn push(&mut self, value: S) -> Place {
        self.shared.push(value);
        Place::Shared((self.shared.len() - 1) as u32)
    }

    pub fn push_copy(&mut self, value: &[u8]) -> Place {
        let length = value.len();
        if length > MAX_SMALL_BYTES {
            return self.push(S::from(value));
        }
        if self
            .chunks
            .last()
            .is_none_or(|last| last.len() + length > CHUNK_BYTES)
        {
            self.chunks.push(Vec::with_capacity(CHUNK_BYTES));
        }
        let chunk = self.chunks.len() - 1;
        let start = self.chunks[chunk].len();
        self.chunks[chunk].extend_from_slice(value);
        Place::Small {
            chunk: chunk as u32,
            start: start as u16,
            end: (start + length) as u16,
        }
    }

    pub fn get(&self, place: Place) -> S {
        match place {
            Place::Small { chunk, start, end } => {
                let bytes: &[u8] = &self.chunks[chunk as usize][usize::from(start)..usize::from(end)];
                S::from(bytes)
            }
            Place::Shared(index) => self.shared[index as usize].clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_every_length_come_back() {
        let value = |length: usize| vec![length as u8; length];
        let mut values = Values::<Vec<u8>>::default();
        let places = Vec::from_iter((0..MAX_SMALL_BYTES + 3).map(|length| values.push_copy(&value(length))));
        assert!(values.chunks.len() > 1);
        for (length, place) in places.into_iter().enumerate() {
            assert_eq!(values.get(place), value(length));
        }
    }
}
