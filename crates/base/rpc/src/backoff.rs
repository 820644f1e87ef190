//! Exponential backoff with jitter: how long to wait before the next try.

use std::time::Duration;

use rand::RngExt;

/// A series of delays whose upper bound doubles each time, up to a maximum.
///
/// Each delay is drawn at random below that bound, so that callers that failed together do not all
/// retry together. The caller passes the random numbers, so a simulation can repeat a run.
#[derive(Clone, Debug)]
pub struct Backoff {
    bound: Duration,
    max: Duration,
    /// The minimum fraction of the bound that a delay takes.
    least: f64,
}

impl Backoff {
    /// Each delay is between half of the bound and the bound. For a few callers that should wait a
    /// noticeable time.
    pub fn half_jitter(first: Duration, max: Duration) -> Self {
        Self {
            bound: first,
            max,
            least: 0.5,
        }
    }

    /// Each delay is between zero and the bound. For many callers that compete with each other.
    pub fn full_jitter(first: Duration, max: Duration) -> Self {
        Self {
            bound: first,
            max,
            least: 0.0,
        }
    }

    /// The next delay.
    pub fn next(&mut self, rng: &mut impl RngExt) -> Duration {
        let delay = self.bound.mul_f64(rng.random_range(self.least..=1.0));
        self.bound = (self.bound * 2).min(self.max);
        delay
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    const FIRST: Duration = Duration::from_millis(10);
    const MAX: Duration = Duration::from_millis(50);
    const BOUNDS_MS: [u64; 6] = [10, 20, 40, 50, 50, 50];

    fn delays(mut backoff: Backoff, seed: u64) -> Vec<Duration> {
        let mut rng = StdRng::seed_from_u64(seed);
        BOUNDS_MS.map(|_| backoff.next(&mut rng)).to_vec()
    }

    #[test]
    fn delays_stay_between_their_bounds_which_double_up_to_the_maximum() {
        for seed in 0..200 {
            let half = delays(Backoff::half_jitter(FIRST, MAX), seed);
            let full = delays(Backoff::full_jitter(FIRST, MAX), seed);
            for ((half, full), bound) in half.into_iter().zip(full).zip(BOUNDS_MS) {
                let bound = Duration::from_millis(bound);
                assert!((bound / 2..=bound).contains(&half), "{half:?} of {bound:?}");
                assert!(full <= bound, "{full:?} of {bound:?}");
            }
        }
    }

    #[test]
    fn full_jitter_also_gives_short_delays() {
        let is_short = |seed| delays(Backoff::full_jitter(FIRST, MAX), seed)[5] < MAX / 4;
        let short = (0..200).filter(|seed| is_short(*seed)).count();
        assert!((25..75).contains(&short), "{short} of 200");
    }

    #[test]
    fn the_same_random_numbers_give_the_same_delays() {
        let series = |seed| delays(Backoff::half_jitter(FIRST, MAX), seed);
        assert_eq!(series(1), series(1));
        assert_ne!(series(1), series(2));
    }
}
