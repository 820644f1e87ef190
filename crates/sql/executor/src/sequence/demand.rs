//! How many values of a sequence a process should reserve: enough for about a second.
//!
//! Small blocks make callers wait for commits. Large ones leave gaps, and the values of different
//! processes lie far apart, which applications notice when they sort by id.

/// The size of a block for a sequence that is rarely used.
pub(super) const MIN_BLOCK: u64 = 64;
const MAX_BLOCK: u64 = 1 << 18;
/// A burst may end at any time, so a block is at most so many times as large as the burst.
const GROWTH: u64 = 16;
/// A batch of so many rows is probably followed by others.
const LARGE_BATCH: u64 = 128;
/// The most values that are reserved for such unseen batches, unless the last load was larger.
const MAX_GUESS: u64 = 4_096;
const WINDOW_MICROS: u64 = 1_000_000;
/// A block is too large once it has been hardly used in so many windows in a row. A mere pause does
/// not count, or each of several bursts would waste a block.
const SLOW_WINDOWS: u64 = 32;

/// The recent use of a sequence. A window begins with a call, and lasts for a second.
#[derive(Debug, Default)]
pub(super) struct Demand {
    window_start: i64,
    /// The calls in this window.
    calls: u64,
    /// The calls per second between the starts of the previous window and this one.
    previous_rate: u64,
    /// The calls in the last earlier window that had enough for a large batch.
    last_load: u64,
    slow_windows: u64,
}

impl Demand {
    /// Counts a call. `left`: how many values the current block has.
    pub(super) fn count(&mut self, now: i64, left: u64) {
        if now.abs_diff(self.window_start) >= WINDOW_MICROS {
            let is_slow = self.calls < left / MIN_BLOCK;
            *self = Self {
                window_start: now,
                calls: 0,
                previous_rate: self.rate(now),
                last_load: if self.calls >= LARGE_BATCH {
                    self.calls
                } else {
                    self.last_load
                },
                slow_windows: if is_slow { self.slow_windows + 1 } else { 0 },
            };
        }
        self.calls += 1;
    }

    fn rate(&self, now: i64) -> u64 {
        self.calls.saturating_mul(WINDOW_MICROS) / now.abs_diff(self.window_start).max(1)
    }

    /// The size of the next block. `rows`: the largest batch of the calling statement.
    pub(super) fn block_size(&self, now: i64, rows: u64) -> u64 {
        let burst = match self.calls >= MIN_BLOCK / 2 {
            true => self.rate(now).min(self.calls * GROWTH),
            false => 0,
        };
        let unseen = match rows >= LARGE_BATCH {
            // Loads tend to recur, and half a block then lasts for a whole one.
            true => MAX_GUESS.min(rows * GROWTH).max(2 * self.last_load),
            false => 0,
        };
        // Twice the rows, because the middle of a block starts the next reservation.
        let size = self.previous_rate.max(burst).max(unseen).max(2 * rows);
        size.clamp(MIN_BLOCK, MAX_BLOCK)
    }

    /// Whether the current block has turned out too large. Says so once.
    pub(super) fn take_surplus(&mut self) -> bool {
        let has_surplus = self.slow_windows >= SLOW_WINDOWS;
        if has_surplus {
            self.slow_windows = 0;
        }
        has_surplus
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000;

    #[test]
    fn a_block_lasts_for_about_a_second() {
        for (per_second, sizes) in [(2, 64..=64), (50, 64..=64), (5_000, 5_000..=5_200)] {
            let mut demand = Demand::default();
            for now in (0..4 * per_second).map(|call| call * SECOND / per_second) {
                demand.count(now, 0);
                let size = demand.block_size(now, 0);
                assert!(now < SECOND || sizes.contains(&size), "{per_second}: {size}");
            }
            demand.count(600 * SECOND, 0);
            assert_eq!(demand.block_size(600 * SECOND, 0), MIN_BLOCK);
        }
    }

    #[test]
    fn a_load_is_expected_to_be_as_large_as_the_last() {
        let mut demand = Demand::default();
        (0..9_000).for_each(|_| demand.count(0, 0));
        for now in [600 * SECOND, 1_200 * SECOND] {
            demand.count(now, 0);
            assert_eq!(demand.block_size(now, LARGE_BATCH), 18_000);
            assert_eq!(demand.block_size(now, 0), MIN_BLOCK);
        }
    }

    #[test]
    fn a_trickle_makes_a_block_too_large_but_bursts_do_not() {
        for (calls, has_surplus) in [(1, true), (300, false)] {
            let mut demand = Demand::default();
            for minute in 0..40 {
                (0..calls).for_each(|_| demand.count(minute * 60 * SECOND, 4_000));
            }
            assert_eq!(demand.take_surplus(), has_surplus);
        }
    }
}
