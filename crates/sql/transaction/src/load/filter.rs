//! A Bloom filter that is larger than the caches. It keeps all bits of a key in one cache line.

/// That is 16 bits for each.
const KEYS_PER_LINE: usize = 32;

#[derive(Clone, Default)]
#[repr(align(64))]
struct Line([u64; 8]);

/// A set of hashes with rare false positives.
pub(super) struct Filter(Vec<Line>);

impl Filter {
    pub(super) fn new(keys: usize) -> Self {
        let lines = keys.div_ceil(KEYS_PER_LINE).next_power_of_two();
        Self(vec![Line::default(); lines])
    }

    /// The line of a hash, and its bit in each word.
    fn place(&self, hash: u64) -> (usize, [u64; 8]) {
        let mix = |bits: u64| (bits ^ (bits >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let line = (mix(hash) >> 32) as usize & (self.0.len() - 1);
        (
            line,
            mix(mix(hash)).to_le_bytes().map(|byte| 1_u64 << (byte >> 2)),
        )
    }

    pub(super) fn insert(&mut self, hash: u64) {
        let (line, bits) = self.place(hash);
        for (word, bit) in self.0[line].0.iter_mut().zip(bits) {
            *word |= bit;
        }
    }

    pub(super) fn may_have(&self, hash: u64) -> bool {
        let (line, bits) = self.place(hash);
        self.0[line].0.iter().zip(bits).all(|(word, bit)| word & bit != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_filter_has_its_keys_and_few_others() {
        let hash = |key: u32| crate::run::hash(&key.to_be_bytes());
        let mut filter = Filter::new(8_192);
        (0..8_192).for_each(|key| filter.insert(hash(key)));
        assert!((0..8_192).all(|key| filter.may_have(hash(key))));
        let others = (10_000..30_000).filter(|key| filter.may_have(hash(*key)));
        assert!(others.count() < 60);
    }
}
