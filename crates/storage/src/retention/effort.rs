//! Decides how much of a processor sweeps take. No I/O.
//!
//! While a store is written, merges drop its hidden versions at no cost. A sweep would get there
//! first, and write a removal for each. But only sweeps remove tombstones, and what deleted ranges
//! hide.

use std::time::Duration;

use meridian_types::Timestamp;

/// The pause after a chunk is this many times as long as its work: a tenth of a processor.
const PAUSES: u32 = 9;
/// The same while merges do the work. The sweep goes on, for keys that are not merged any more.
const PAUSES_BESIDE_MERGES: u32 = 99;
/// A sweep is slow for at most this long: keys that are added faster would never let it end.
const SLOW_FOR: Duration = Duration::from_secs(3_600);
/// A chunk that was stalled must not hold up the horizon for many times as long.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// What the engine does about hidden versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Merges {
    /// It has no merges that drop them.
    None,
    /// Nothing was applied lately, so it does not merge.
    Idle,
    /// It is written, and merges.
    Running,
}

/// What is known about the work that is left to sweeps.
pub(super) struct Effort {
    pub merges: Merges,
    /// When the node started. Any older deletion may be in the store.
    started: Timestamp,
    /// The last complete sweep has removed the deletions before this.
    swept_below: Timestamp,
}

impl Effort {
    pub fn new(started: Timestamp) -> Self {
        Self {
            merges: Merges::None,
            started,
            swept_below: Timestamp::ZERO,
        }
    }

    /// Notes a sweep of all keys.
    pub fn on_swept(&mut self, below: Timestamp) {
        self.swept_below = below;
    }

    /// The pause after `work`, in a sweep that has taken `so_far`. `newest_deletion`: of a key or a
    /// range, since the node started.
    pub fn pause_after(&self, work: Duration, so_far: Duration, newest_deletion: Timestamp) -> Duration {
        let has_deletions = self.swept_below <= newest_deletion.max(self.started);
        let pauses = match self.merges {
            Merges::None => 0,
            Merges::Running if !has_deletions && so_far < SLOW_FOR => PAUSES_BESIDE_MERGES,
            Merges::Running | Merges::Idle => PAUSES,
        };
        LONGEST_PAUSE.min(work * pauses)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORK: Duration = Duration::from_millis(1);

    fn pause(effort: &Effort, newest_deletion: u64) -> u128 {
        effort
            .pause_after(WORK, Duration::ZERO, Timestamp(newest_deletion))
            .as_millis()
    }

    #[test]
    fn sweeps_slow_down_only_while_merges_can_do_their_work() {
        let mut effort = Effort::new(Timestamp(100));
        assert_eq!(pause(&effort, 0), 0, "the engine depends on sweeps");
        effort.merges = Merges::Running;
        effort.on_swept(Timestamp(90));
        assert_eq!(pause(&effort, 0), 9, "deletions from before the start");
        effort.on_swept(Timestamp(150));
        assert_eq!(pause(&effort, 0), 99);
        assert_eq!(pause(&effort, 149), 99, "the sweep has removed it");
        assert_eq!(pause(&effort, 150), 9, "a deletion is left");
        assert_eq!(effort.pause_after(WORK, SLOW_FOR, Timestamp::ZERO), WORK * 9);
        let stalled = Duration::from_secs(60);
        assert_eq!(
            effort.pause_after(stalled, stalled, Timestamp::ZERO),
            LONGEST_PAUSE
        );
        effort.merges = Merges::Idle;
        assert_eq!(pause(&effort, 0), 9, "no merge will come");
    }
}
