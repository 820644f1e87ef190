//! Hedged reads: decides when a slow read goes to a second storage node too. No I/O.
//!
//! Hedges have a budget: when all nodes are slow, more reads would only make them slower. The
//! threshold follows the latency that half as many reads exceed as the budget allows, so the rest
//! of the budget is there for a node that stalls.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Below this, a hedge would hardly gain the time that it costs.
const MIN_THRESHOLD_US: u64 = 5_000;
const HIGHEST_THRESHOLD_US: u64 = 1_000_000;
/// A slow read raises the threshold by 1/`STEP` of its value.
const STEP: u64 = 8;
/// The budget counts in hundredths of a hedge.
const HEDGE: u64 = 100;
/// The most hedges that can be saved up.
const BURST: u64 = 20;

/// Reads whose latencies are comparable.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Keys,
    Page,
}

/// The state of one query processor. One of two concurrent updates of a threshold may be lost.
pub(super) struct Hedging {
    percent: u64,
    /// By [`Kind`].
    thresholds_us: [AtomicU64; 2],
    budget: AtomicU64,
    /// The hedges that answered first, and the others.
    pub won: AtomicU64,
    pub lost: AtomicU64,
}

impl Hedging {
    pub fn new(percent: u8) -> Self {
        Self {
            percent: percent.min(100).into(),
            thresholds_us: [MIN_THRESHOLD_US; 2].map(AtomicU64::new),
            budget: AtomicU64::new(0),
            won: AtomicU64::new(0),
            lost: AtomicU64::new(0),
        }
    }

    /// After this time a read is slow. `None` if hedging is off.
    pub fn threshold(&self, kind: Kind) -> Option<Duration> {
        let micros = self.thresholds_us[kind as usize].load(Relaxed);
        (self.percent > 0).then(|| Duration::from_micros(micros))
    }

    /// Notes whether a read has exceeded the threshold.
    pub fn note(&self, kind: Kind, was_slow: bool) {
        let threshold = &self.thresholds_us[kind as usize];
        let before = threshold.load(Relaxed);
        // The steps cancel out when `percent / 2` percent of the reads are slow.
        let after = match was_slow {
            true => before + before / STEP,
            false => before - before / STEP * self.percent / (200 - self.percent),
        };
        let after = after.clamp(MIN_THRESHOLD_US, HIGHEST_THRESHOLD_US);
        // While all reads are fast, threads only read this memory.
        if after != before {
            threshold.store(after, Relaxed);
        }
        if self.budget.load(Relaxed) < BURST * HEDGE {
            self.budget.fetch_add(self.percent, Relaxed);
        }
    }

    /// Takes one hedge from the budget, if it has one.
    pub fn spend(&self) -> bool {
        let spent = self
            .budget
            .try_update(Relaxed, Relaxed, |budget| budget.checked_sub(HEDGE));
        spent.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hedges of 10,000 reads with these latencies in milliseconds.
    fn hedges(hedging: &Hedging, latency_ms: impl Fn(u64) -> u64) -> usize {
        let is_hedged = |number: &u64| {
            let is_slow = hedging
                .threshold(Kind::Keys)
                .is_some_and(|at| at < Duration::from_millis(latency_ms(*number)));
            hedging.note(Kind::Keys, is_slow);
            is_slow && hedging.spend()
        };
        (0..10_000).filter(is_hedged).count()
    }

    #[test]
    fn the_threshold_follows_the_latencies_and_the_budget_holds() {
        let hedging = Hedging::new(4);
        let threshold_ms = || hedging.threshold(Kind::Keys).unwrap().as_millis();
        assert_eq!(hedges(&hedging, |_| 1), 0);
        assert_eq!(
            hedges(&hedging, |number| if number % 100 == 0 { 50 } else { 1 }),
            100
        );
        assert!((150..=420).contains(&hedges(&hedging, |number| number * 37 % 100)));
        assert!((80..130).contains(&threshold_ms()), "{}", threshold_ms());
        hedges(&hedging, |_| 1);
        assert_eq!(threshold_ms(), 5);
        let taken = (0..1_000).filter(|_| hedging.spend()).count();
        assert_eq!(taken as u64, BURST);
        assert_eq!(hedges(&Hedging::new(0), |_| 1_000), 0);
    }
}
