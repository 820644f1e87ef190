//! Rate-limits the measuring of sizes, so that monitors may ask as often as they like.
//!
//! While measuring is cheap, every answer is fresh. Beyond that, a process spends a fixed share of
//! its time on it, and all sizes take turns. A range that it has changed much is measured
//! immediately: that costs little beside those writes.

use std::collections::BTreeMap;

use meridian_sql_monitor::database::Range;

/// The time that must pass for each unit of [cost](meridian_sql_executor::sample::Sample::cost).
const MICROS_PER_COST: i64 = 20;
/// The burst allowance: so much unused time is saved up.
const SAVED_MICROS: i64 = 20_000_000;
/// No size waits for its turn while all of them together cost no more.
const FREE_COST: u64 = 100_000;
/// A size that nobody has asked for so long is evicted.
const UNUSED_MICROS: i64 = 3_600_000_000;
const EVICTION_MICROS: i64 = 60_000_000;
const MAX_ENTRIES: usize = 50_000;

/// The size of a range of keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) bytes: i64,
    pub(super) entries: u64,
    /// What measuring it has cost.
    pub(super) cost: u64,
}

struct Entry {
    size: Size,
    measured: i64,
    asked: i64,
    /// How many rows the process had changed there by then.
    changed: i64,
}

/// The sizes that a process has measured for one database.
#[derive(Default)]
pub(super) struct SizeCache {
    entries: BTreeMap<Range, Entry>,
    /// That of all entries.
    cost: u64,
    /// When the past measurements are paid for.
    paid_at: Option<i64>,
    evicted_at: i64,
}

fn micros(cost: u64) -> i64 {
    i64::try_from(cost)
        .unwrap_or(i64::MAX)
        .saturating_mul(MICROS_PER_COST)
}

impl SizeCache {
    /// The last size of a range, unless it is to be measured now. `changed`: how many rows the
    /// process has changed there so far.
    pub(super) fn get(&mut self, range: &Range, changed: i64, now: i64) -> Option<Size> {
        let entry = self.entries.get_mut(range)?;
        entry.asked = now;
        let is_outdated = changed.abs_diff(entry.changed) > entry.size.entries.max(entry.size.cost) / 10;
        let round = micros(self.cost.saturating_sub(FREE_COST));
        let has_turn = now.saturating_sub(entry.measured).max(0) >= round;
        let is_due = is_outdated || has_turn && self.paid_at <= Some(now);
        (!is_due).then_some(entry.size)
    }

    /// Takes in a measurement. `changed`: as [`Self::get`] was told before it.
    pub(super) fn put(&mut self, range: Range, size: Size, changed: i64, now: i64) {
        let paid_at = self
            .paid_at
            .unwrap_or(i64::MIN)
            .max(now.saturating_sub(SAVED_MICROS));
        self.paid_at = Some(paid_at.saturating_add(micros(size.cost)));
        if now.saturating_sub(self.evicted_at) >= EVICTION_MICROS {
            self.entries
                .retain(|_, entry| now.saturating_sub(entry.asked) < UNUSED_MICROS);
            self.cost = self.entries.values().map(|entry| entry.size.cost).sum();
            self.evicted_at = now;
        }
        self.cost -= self.entries.remove(&range).map_or(0, |old| old.size.cost);
        if self.entries.len() < MAX_ENTRIES {
            let entry = Entry {
                size,
                measured: now,
                asked: now,
                changed,
            };
            self.cost += size.cost;
            self.entries.insert(range, entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000;

    fn range(number: u8) -> Range {
        (vec![number].into(), vec![number + 1].into())
    }

    fn size(entries: u64, cost: u64) -> Size {
        Size {
            bytes: 8_192,
            entries,
            cost,
        }
    }

    /// How often each of so many ranges is measured if a monitor asks for all every two seconds.
    fn measurements(ranges: u8, size: Size, seconds: i64) -> Vec<i64> {
        let (mut cache, mut counts) = (SizeCache::default(), vec![0; ranges.into()]);
        for now in (0..seconds / 2).map(|round| round * 2 * SECOND) {
            for (number, count) in (0..ranges).zip(&mut counts) {
                if cache.get(&range(number), 0, now).is_none() {
                    cache.put(range(number), size, 0, now);
                    *count += 1;
                }
            }
        }
        counts
    }

    #[test]
    fn small_tables_are_always_measured() {
        assert_eq!(measurements(20, size(1_000, 1_050), 600), [300; 20]);
    }

    #[test]
    fn large_tables_take_turns_within_the_budget() {
        let (size, seconds) = (size(10_000_000, 150_000), 3_000);
        let counts = measurements(100, size, seconds);
        let spent = counts.iter().sum::<i64>() * micros(size.cost);
        assert!(spent <= (seconds + 30) * SECOND, "{spent}");
        assert!(counts.iter().all(|count| *count >= 5), "{counts:?}");
    }

    #[test]
    fn a_range_that_has_changed_by_a_tenth_does_not_wait() {
        let (mut cache, size) = (SizeCache::default(), size(10_000_000, 5_000_000));
        cache.put(range(0), size, 7, 0);
        assert_eq!(cache.get(&range(0), 1_000_000, SECOND), Some(size));
        assert_eq!(cache.get(&range(0), 1_100_000, SECOND), None);
    }

    #[test]
    fn the_ranges_of_dropped_tables_delay_no_others_for_ever() {
        let mut cache = SizeCache::default();
        cache.put(range(0), size(10_000_000, 5_000_000), 0, 0);
        cache.put(range(1), size(1, 50), 0, UNUSED_MICROS);
        assert_eq!((cache.entries.len(), cache.cost), (1, 50));
    }
}
