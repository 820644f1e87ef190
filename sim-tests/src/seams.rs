//! Answers requests for time and randomness inside a simulation.
//!
//! The binary overrides libc's `getrandom` and `clock_gettime`, and asks here first. So everything
//! that libraries take from the operating system follows from the seed: the order of hash maps, the
//! branch that `select!` tries first, the date header of HTTP. No build flag is needed for that.
//! The state is per thread: each simulation runs on a new thread, and all others get the system's
//! answers.

use std::cell::Cell;

use crate::cluster::processor;

thread_local! {
    static RANDOM: Cell<Option<u64>> = const { Cell::new(None) };
    static NOW_NS: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Seeds the randomness of this thread.
pub fn set_random(seed: u64) {
    RANDOM.set(Some(seed));
}

/// Sets the clocks of this thread, in nanoseconds since the epoch.
pub fn set_now(nanos: u64) {
    NOW_NS.set(Some(nanos));
}

/// The time of this thread's clocks; `None` outside a simulation.
pub fn now() -> Option<u64> {
    Some(NOW_NS.get()? + u64::try_from(processor::read_clock().as_nanos()).unwrap_or_default())
}

/// Fills `buffer`. False outside a simulation.
pub fn fill_random(buffer: &mut [u8]) -> bool {
    let Some(mut state) = RANDOM.get() else {
        return false;
    };
    for chunk in buffer.chunks_mut(size_of::<u64>()) {
        let word = next(&mut state).to_le_bytes();
        for (to, from) in chunk.iter_mut().zip(word) {
            *to = from;
        }
    }
    RANDOM.set(Some(state));
    true
}

/// SplitMix64. It must not allocate, because libc's callers may run it anywhere.
fn next(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mix(*state)
}

fn mix(mut word: u64) -> u64 {
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

/// Derives an independent seed for a purpose.
pub fn derive(seed: u64, purpose: &str) -> u64 {
    purpose
        .bytes()
        .fold(mix(seed ^ 0x6d65_7269_6469_616e), |state, byte| {
            mix(state ^ u64::from(byte))
        })
}
