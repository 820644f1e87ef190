//! When a waiter searches for a deadlock across ranges. Times count from its request.

use std::time::Duration;

/// The longest pause between two searches: one follows each full poll.
pub(super) const SEARCH_EVERY: Duration = Duration::from_millis(950);
/// The shortest one, because a search asks all ranges.
const MIN_PAUSE: Duration = Duration::from_millis(100);

/// The time of the next search.
pub(super) struct Searches(Duration);

impl Searches {
    /// No timeout delays the search: only a waiter itself can let those behind it pass, or give up
    /// as the last of a cycle.
    pub(super) fn new(timeout: Option<Duration>) -> Self {
        Self(timeout.unwrap_or(SEARCH_EVERY).min(SEARCH_EVERY))
    }

    /// Whether a message that is sent now searches.
    pub(super) fn take_due(&mut self, waited: Duration) -> bool {
        let is_due = waited >= self.0;
        if is_due {
            self.0 = waited + waited.clamp(MIN_PAUSE, SEARCH_EVERY);
        }
        is_due
    }

    /// How soon that message needs its answer, if a full poll would be far too long.
    pub(super) fn answer_within(&self, waited: Duration) -> Option<Duration> {
        Some(self.0.saturating_sub(waited)).filter(|left| *left + MIN_PAUSE < SEARCH_EVERY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_searches(timeout_ms: Option<u64>) -> [u128; 3] {
        let mut searches = Searches::new(timeout_ms.map(Duration::from_millis));
        let mut waited = Duration::ZERO;
        [(); 3].map(|()| {
            while !searches.take_due(waited) {
                waited += searches.answer_within(waited).unwrap_or(Duration::from_secs(1));
            }
            waited.as_millis()
        })
    }

    #[test]
    fn searches_begin_at_the_timeout_or_after_a_second() {
        assert_eq!(first_searches(None), [1_000, 2_000, 3_000]);
        assert_eq!(first_searches(Some(10)), [10, 110, 220]);
        assert_eq!(first_searches(Some(2_500)), first_searches(None));
    }
}
