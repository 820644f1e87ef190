//! Lets the ranges of a split or merge serve for a moment before the next one ends them.
//!
//! Otherwise a series of changes seals each new stream as soon as it opens, and its keys cannot be
//! read until the series is over. Only the owner of the meta stream knows the young ranges, and its
//! successor need not: safety does not depend on them.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_types::{Key, KeyRange, RangeMap, StreamId};
use tokio::time::Instant;

/// Well below the time that a router gives a change.
const LONGEST_GRACE: Duration = Duration::from_secs(1);

/// The results of splits and merges that are under way, or have just ended.
#[derive(Default)]
pub(crate) struct YoungRanges {
    /// When the change that creates each stream was accepted.
    coming: BTreeMap<StreamId, Instant>,
    /// The keys of each new range, and the end of its grace period.
    young: Vec<(KeyRange, Instant)>,
}

impl YoungRanges {
    /// Takes in a new version of the map. `round_trip` is that to the farthest journal node.
    pub(crate) fn note(&mut self, map: &RangeMap, round_trip: Duration, now: Instant) {
        let before = std::mem::take(&mut self.coming);
        for target in map.reshaping.pending.iter().flat_map(|reshape| &reshape.targets) {
            let accepted = before.get(&target.stream).copied();
            self.coming.insert(target.stream, accepted.unwrap_or(now));
        }
        self.young.retain(|(_, until)| *until > now);
        for range in &map.entries {
            if let Some(accepted) = before.get(&range.stream) {
                // Opening takes about as long as sealing. A far reader then needs round trips for
                // the new map, the floors of other streams (R19), and the closed timestamp.
                let grace = 3 * now.duration_since(*accepted) + 4 * round_trip;
                self.young
                    .push((range.keys.clone(), now + grace.min(LONGEST_GRACE)));
            }
        }
    }

    /// Until when a split or merge at this key has to wait.
    pub(crate) fn grace_end(&self, key: &Key) -> Option<Instant> {
        let is_affected = |keys: &KeyRange| keys.contains(key.as_ref()) || keys.end.as_ref() == Some(key);
        let affected = self.young.iter().filter(|(keys, _)| is_affected(keys));
        affected.map(|(_, until)| *until).max()
    }
}

#[cfg(test)]
mod tests {
    use meridian_types::StreamEnd;

    use super::*;

    #[test]
    fn only_the_results_of_the_last_change_hold_up_the_next_one() {
        let ms = Duration::from_millis;
        let key = |text: &str| Key::from(text.as_bytes());
        let mut map = RangeMap::single(vec!["a".into()]);
        let mut ranges = YoungRanges::default();
        let mut now = Instant::now();
        for (at, took, grace) in [("t", ms(900), LONGEST_GRACE), ("g", ms(10), ms(50))] {
            now += 2 * LONGEST_GRACE;
            map = map.split(&key(at)).unwrap();
            ranges.note(&map, ms(5), now);
            assert_eq!(ranges.grace_end(&key(at)), None);
            now += took;
            map = map.sealed(map.entries[0].stream, StreamEnd::default()).unwrap();
            ranges.note(&map, ms(5), now);
            for affected in ["a", "h", "t"] {
                assert_eq!(ranges.grace_end(&key(affected)), Some(now + grace));
            }
        }
        assert_eq!(ranges.grace_end(&key("u")), None);
    }
}
