//! How long an outcome takes to come back from a home.
//!
//! A vote's `lower` lies that far ahead of the present. Too near, and reads wait for the outcome
//! (R12); too far, and every commit waits for its timestamp (R3).

use std::collections::VecDeque;
use std::time::Duration;

/// How many of the latest outcomes count.
const OUTCOMES: usize = 9;

/// The measured round trips to one home.
#[derive(Clone, Debug, Default)]
pub(super) struct RoundTrip {
    /// The shortest call of another kind to the home's owner.
    call: Option<Duration>,
    outcomes: VecDeque<Duration>,
}

impl RoundTrip {
    /// The home's owner has answered a call of another kind, after so long.
    pub(super) fn on_call(&mut self, took: Duration) {
        // The shortest one counts: others may have waited for the stream to be opened.
        self.call = Some(self.call.map_or(took, |before| before.min(took)));
    }

    /// An outcome came so long after the vote.
    pub(super) fn on_outcome(&mut self, took: Duration) {
        if self.outcomes.len() == OUTCOMES {
            self.outcomes.pop_front();
        }
        self.outcomes.push_back(took);
    }

    /// How long the next outcome will take: the median of the latest ones, so that neither the
    /// first, which had to open a connection, nor a slow sync counts for long. Zero while nothing
    /// is known.
    pub(super) fn estimate(&self) -> Duration {
        let mut sorted: Vec<Duration> = self.outcomes.iter().copied().collect();
        sorted.sort_unstable();
        let median = sorted.get(sorted.len() / 2).copied();
        match (median, self.call) {
            // The first outcomes may be slow; a call cannot have been too quick.
            (Some(median), Some(call)) if sorted.len() < OUTCOMES / 2 => median.min(call),
            (Some(median), _) => median,
            (None, call) => call.unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_is_the_median_of_the_latest_outcomes() {
        let ms = Duration::from_millis;
        let mut round_trip = RoundTrip::default();
        assert_eq!(round_trip.estimate(), ms(0));
        round_trip.on_call(ms(900));
        round_trip.on_call(ms(61));
        round_trip.on_call(ms(70));
        assert_eq!(round_trip.estimate(), ms(61), "before any outcome");
        round_trip.on_outcome(ms(300));
        assert_eq!(
            round_trip.estimate(),
            ms(61),
            "the first one had to open a connection"
        );
        for took in [62, 64, 63, 250] {
            round_trip.on_outcome(ms(took));
        }
        assert_eq!(round_trip.estimate(), ms(64));
        for took in 100..109 {
            round_trip.on_outcome(ms(took));
        }
        assert_eq!(round_trip.estimate(), ms(104), "older outcomes are forgotten");
    }
}
