//! The newest closed timestamps, which subscribers fetch at their own pace.

use std::collections::{BTreeMap, VecDeque};

use meridian_protocol::closing::Closure;
use meridian_types::RangeId;

/// The limit on closed timestamps kept per range. A subscriber that is further behind misses some,
/// which later ones imply.
const KEPT_PER_RANGE: usize = 16;
/// The limit on dependencies of all kept closed timestamps together (64 MiB). Beyond it, the node
/// drops old ones of the range, and then the new one.
const MAX_KEPT_DEPENDENCIES: usize = 4 << 20;

/// The newest closed timestamps of each range, numbered in order of arrival.
#[derive(Default)]
pub struct RecentClosures {
    by_range: BTreeMap<RangeId, VecDeque<(u64, Closure)>>,
    arrived: u64,
    /// The number of dependencies of all kept closed timestamps.
    dependencies: usize,
}

impl RecentClosures {
    /// Adds a closed timestamp. Drops it if there are already `max_ranges` other ranges.
    pub fn push(&mut self, closed_ts: Closure, max_ranges: usize) {
        if self.by_range.len() >= max_ranges && !self.by_range.contains_key(&closed_ts.range) {
            return;
        }
        let kept = self.by_range.entry(closed_ts.range).or_default();
        let room = MAX_KEPT_DEPENDENCIES.saturating_sub(closed_ts.after.len());
        while (kept.len() >= KEPT_PER_RANGE || self.dependencies > room)
            && let Some((_, oldest)) = kept.pop_front()
        {
            self.dependencies -= oldest.after.len();
        }
        if self.dependencies > room {
            return;
        }
        self.arrived += 1;
        self.dependencies += closed_ts.after.len();
        kept.push_back((self.arrived, closed_ts));
    }

    /// The closed timestamps of the `wanted` ranges after number `seen`, and the newest number.
    pub fn after(&self, seen: u64, wanted: impl Fn(RangeId) -> bool) -> (Vec<Closure>, u64) {
        if seen == self.arrived {
            return (Vec::new(), seen);
        }
        let ranges = self.by_range.iter().filter(|(range, _)| wanted(**range));
        let mut newer: Vec<&(u64, Closure)> = ranges
            .flat_map(|(_, kept)| kept.iter().rev().take_while(|(number, _)| *number > seen))
            .collect();
        newer.sort_unstable_by_key(|(number, _)| *number);
        (
            newer
                .into_iter()
                .map(|(_, closed_ts)| closed_ts.clone())
                .collect(),
            self.arrived,
        )
    }
}
