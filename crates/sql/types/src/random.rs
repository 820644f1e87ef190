//! The sources of randomness, and the values that a replay takes from the first run instead.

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
    state: Arc<Mutex<State>>,
    fill: fn(&mut [u8]),
}

#[derive(Debug, Default)]
struct State {
    /// The state of xoroshiro128**. PostgreSQL uses that generator, so a seed gives its numbers.
    generator: [u64; 2],
    is_recording: bool,
    /// What the running statement has drawn.
    recorded: Option<Box<Draws>>,
    /// During a replay: the draws of the first run, and how many bytes of each source are used.
    replayed: Option<(Arc<Draws>, [usize; SOURCES])>,
}

/// Each has its own record, so that a replay never takes a predictable value for a secret one.
#[derive(Clone, Copy)]
enum Source {
    Generator,
    Secret,
    Clock,
    UuidClock,
}

const SOURCES: usize = 4;
/// A statement records so many bytes of each source. Its replay draws further values anew.
const MAX_RECORDED_BYTES: usize = 1 << 20;

/// The random values and clock readings of a statement.
#[derive(Debug, Default)]
pub struct Draws([Vec<u8>; SOURCES]);

impl Draws {
    /// The memory that they take.
    pub fn bytes(&self) -> usize {
        self.0.iter().map(Vec::capacity).sum()
    }
}

/// Ends a [replay](Random::replay) when it is dropped.
pub struct Replaying<'a>(&'a Random);

impl Drop for Replaying<'_> {
    fn drop(&mut self) {
        self.0.state.lock().replayed = None;
    }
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
            state: Arc::new(Mutex::new(State {
                generator: expand(seed),
                ..State::default()
            })),
            fill,
        }
    }

    /// `setseed`, with a number from -1 to 1.
    pub fn set_seed(&self, seed: f64) {
        let seed = (seed * (FRACTIONS - 1) as f64) as i64;
        let mut state = self.state.lock();
        // The generator has already moved past the values that a replay repeats.
        if state.replayed.is_none() {
            state.generator = expand(seed.cast_unsigned());
        }
    }

    /// `random()`: at least 0, and below 1.
    pub fn fraction(&self) -> f64 {
        (self.bits() >> 12) as f64 / FRACTIONS as f64
    }

    /// A number from 0 to `max`, of which each is equally likely.
    pub fn up_to(&self, max: u64) -> u64 {
        if max == 0 {
            return 0;
        }
        loop {
            let drawn = self.bits() >> max.leading_zeros();
            if drawn <= max {
                return drawn;
            }
        }
    }

    fn bits(&self) -> u64 {
        let drawn = self.draw(Source::Generator, |state| {
            let (first, mixed) = (state[0], state[0] ^ state[1]);
            *state = [
                first.rotate_left(24) ^ mixed ^ (mixed << 16),
                mixed.rotate_left(37),
            ];
            first.wrapping_mul(5).rotate_left(7).wrapping_mul(9).to_ne_bytes()
        });
        u64::from_ne_bytes(drawn)
    }

    /// Unpredictable bytes.
    pub fn bytes<const N: usize>(&self) -> [u8; N] {
        self.draw(Source::Secret, |_| {
            let mut bytes = [0; N];
            (self.fill)(&mut bytes);
            bytes
        })
    }

    /// The time for a function's result: `now`, or in a replay the reading of the first run.
    pub fn reading(&self, now: i64) -> i64 {
        i64::from_ne_bytes(self.draw(Source::Clock, |_| now.to_ne_bytes()))
    }

    /// The same for the timestamp of a UUID, which has another unit.
    pub fn uuid_reading(&self, ticks: i64) -> i64 {
        i64::from_ne_bytes(self.draw(Source::UuidClock, |_| ticks.to_ne_bytes()))
    }

    fn draw<const N: usize>(&self, source: Source, fresh: impl FnOnce(&mut [u64; 2]) -> [u8; N]) -> [u8; N] {
        let state = &mut *self.state.lock();
        let source = source as usize;
        if let Some((draws, used)) = &mut state.replayed {
            let rest = draws.0[source].get(used[source]..).unwrap_or_default();
            used[source] += N;
            return match rest.first_chunk::<N>() {
                Some(value) => *value,
                None => fresh(&mut state.generator),
            };
        }
        let value = fresh(&mut state.generator);
        if state.is_recording {
            let recorded = &mut state.recorded.get_or_insert_default().0[source];
            if recorded.len() < MAX_RECORDED_BYTES {
                recorded.extend_from_slice(&value);
            }
        }
        value
    }

    /// Forgets the draws of a statement that was undone, and says whether to record the next ones.
    pub fn begin_statement(&self, is_recording: bool) {
        let mut state = self.state.lock();
        state.is_recording = is_recording;
        state.recorded = None;
    }

    /// What was drawn since the last call, or since the statement began.
    pub fn take_draws(&self) -> Option<Box<Draws>> {
        self.state.lock().recorded.take()
    }

    /// Gives out these values again, each once and in their order.
    pub fn replay(&self, draws: Arc<Draws>) -> Replaying<'_> {
        self.state.lock().replayed = Some((draws, [0; SOURCES]));
        Replaying(self)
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
