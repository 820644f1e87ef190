//! Finds the key that halves the recent reads and writes of a replica. No I/O.

use std::collections::VecDeque;

use meridian_types::Key;

/// The most keys that are kept.
const MAX_KEYS: usize = 256;
/// With fewer, no key is proposed.
const MIN_KEYS: usize = 32;

/// The keys of some recent requests, the oldest first.
#[derive(Default)]
pub(super) struct LoadSample(VecDeque<Vec<u8>>);

impl LoadSample {
    pub fn note(&mut self, key: &[u8]) {
        let oldest = (self.0.len() >= MAX_KEYS).then(|| self.0.pop_front());
        let mut buffer = oldest.flatten().unwrap_or_default();
        key.clone_into(&mut buffer);
        self.0.push_back(buffer);
    }

    /// The median of the older half, if it also divides the newer half. A split helps neither one
    /// hot key nor a load that moves on, as that of ascending keys does.
    pub fn border(&self) -> Option<Key> {
        if self.0.len() < MIN_KEYS {
            return None;
        }
        let mut keys: Vec<&[u8]> = self.0.iter().map(Vec::as_slice).collect();
        let (older, newer) = keys.split_at_mut(self.0.len() / 2);
        older.sort_unstable();
        let median = *older.get(older.len() / 2)?;
        let next = older.iter().copied().find(|key| *key > median);
        let divides = |border: &&[u8]| {
            let below = newer.iter().filter(|key| **key < *border).count();
            below.min(newer.len() - below) >= newer.len() / 4
        };
        [median].into_iter().chain(next).find(divides).map(Key::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn border(key: impl Fn(u8) -> u8) -> Option<Key> {
        let mut sample = LoadSample::default();
        (0..=255).for_each(|number| sample.note(&[key(number)]));
        sample.border()
    }

    #[test]
    fn only_a_load_that_a_split_would_divide_has_a_border() {
        assert_eq!(border(|number| number % 8), Some(Key::from(&[4])));
        assert_eq!(border(|number| u8::from(number % 3 == 0)), Some(Key::from(&[1])));
        assert_eq!(border(|_| 7), None, "one hot key");
        assert_eq!(border(|number| number), None, "rising keys");
    }
}
