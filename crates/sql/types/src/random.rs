//! The sources of randomness.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use parking_lot::Mutex;

/// A number that no other node or call is likely to choose. Not for secrets.
///
/// The standard library takes its keys from libc's `getrandom`, which the simulation seeds. The
/// crate `rand` looks that function up at run time, and so would make a simulation
/// nondeterministic.
pub fn identifier() -> u64 {
    RandomState::new().hash_one(())
}

/// The randomness of a session. Clones share their state.
#[derive(Clone, Debug)]
pub struct Random {
    /// The state of xoroshiro128**. PostgreSQL uses that generator, so a seed gives its numbers.
    state: Arc<Mutex<[u64; 2]>>,
    fill: fn(&mut [u8]),
}

impl Default for Random {
    fn default() -> Self {
        Self::new(identifier(), rand::fill)
    }
}

impl Random {
    /// `seed` is for `random()`. `fill` gives the bytes of UUIDs and secrets, which must not follow
    /// from a seed that users can set.
    pub fn new(seed: u64, fill: fn(&mut [u8])) -> Self {
        Self {
            state: Arc::new(Mutex::new(expand(seed))),
            fill,
        }
    }

    /// `setseed`, with a number from -1 to 1.
    pub fn set_seed(&self, seed: f64) {
        let seed = (seed * (FRACTIONS - 1) as f64) as i64;
        *self.state.lock() = expand(seed.cast_unsigned());
    }

    /// `random()`: at least 0, and below 1.
    pub fn fraction(&self) -> f64 {
        let mut state = self.state.lock();
        let (first, mixed) = (state[0], state[0] ^ state[1]);
        *state = [
            first.rotate_left(24) ^ mixed ^ (mixed << 16),
            mixed.rotate_left(37),
        ];
        (first.wrapping_mul(5).rotate_left(7).wrapping_mul(9) >> 12) as f64 / FRACTIONS as f64
    }

    /// Unpredictable bytes.
    pub fn bytes<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        (self.fill)(&mut bytes);
        bytes
    }
}

/// How many different values `random()` has.
const FRACTIONS: u64 = 1 << 52;

/// The first two outputs of SplitMix64.
fn expand(seed: u64) -> [u64; 2] {
    [1, 2].map(|step: u64| {
        let value = seed.wrapping_add(step.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        value ^ (value >> 31)
    })
}
