//! Throttles garbage collection: decides its share of a processor. No I/O.
//!
//! While a store is written, compaction drops its hidden versions at no cost. The collector would
//! get there first, and write a removal for each. But only the collector removes tombstones, and
//! what deleted ranges hide.

use std::time::Duration;

use meridian_types::Timestamp;

/// The pause after a chunk is this many times as long as its work: a tenth of a processor.
const PAUSES: u32 = 9;
/// The same while compaction does the work. The pass goes on, for keys that are not compacted any
/// more.
const PAUSES_DURING_COMPACTION: u32 = 99;
/// A pass is slow for at most this long: keys that are added faster would never let it end.
const SLOW_FOR: Duration = Duration::from_secs(3_600);
/// A chunk that was stalled must not hold up the horizon for many times as long.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// What the engine does about hidden versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Compaction {
    /// It has no compaction that drops them.
    None,
    /// Nothing was applied lately, so it does not compact.
    Idle,
    /// It is written, and compacts.
    Running,
}

/// What is known about the work that is left to garbage collection.
pub(super) struct Effort {
    pub compaction: Compaction,
    /// When the node started. Any older deletion may be in the store.
    started: Timestamp,
    /// The last complete pass has removed the deletions before this.
    collected_below: Timestamp,
}

impl Effort {
    pub fn new(started: Timestamp) -> Self {
        Self {
            compaction: Compaction::None,
            started,
            collected_below: Timestamp::ZERO,
        }
    }

    /// Notes a pass over all keys.
    pub fn on_collected(&mut self, below: Timestamp) {
        self.collected_below = below;
    }

    /// The pause after `work`, in a pass that has taken `so_far`. `newest_deletion`: of a key or a
    /// range, since the node started.
    pub fn pause_after(&self, work: Duration, so_far: Duration, newest_deletion: Timestamp) -> Duration {
        let has_deletions = self.collected_below <= newest_deletion.max(self.started);
        let pauses = match self.compaction {
            Compaction::None => 0,
            Compaction::Running if !has_deletions && so_far < SLOW_FOR => PAUSES_DURING_COMPACTION,
            Compaction::Running | Compaction::Idle => PAUSES,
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
    fn garbage_collection_slows_down_only_while_compaction_can_do_its_work() {
        let mut effort = Effort::new(Timestamp(100));
        assert_eq!(pause(&effort, 0), 0, "the engine depends on garbage collection");
        effort.compaction = Compaction::Running;
        effort.on_collected(Timestamp(90));
        assert_eq!(pause(&effort, 0), 9, "deletions from before the start");
        effort.on_collected(Timestamp(150));
        assert_eq!(pause(&effort, 0), 99);
        assert_eq!(pause(&effort, 149), 99, "the last pass has removed it");
        assert_eq!(pause(&effort, 150), 9, "a deletion is left");
        assert_eq!(effort.pause_after(WORK, SLOW_FOR, Timestamp::ZERO), WORK * 9);
        let stalled = Duration::from_secs(60);
        assert_eq!(
            effort.pause_after(stalled, stalled, Timestamp::ZERO),
            LONGEST_PAUSE
        );
        effort.compaction = Compaction::Idle;
        assert_eq!(pause(&effort, 0), 9, "no compaction will come");
    }
}
