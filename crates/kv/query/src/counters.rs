//! Learns which counters are busy, for the choice of homes. A counter takes any number of commits
//! per round trip at the home, and only one at a participant (R26). It also learns which are
//! contended: only for those is it worth asking the ranges of a transaction's other reads.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicU8, Ordering};

/// Keys share slots. A wrong guess makes commits slower, never incorrect.
const SLOTS: usize = 4_096;
/// After so many repetitions in a row, the queue at a participant costs more than a far vote.
const SATURATED: u8 = 8;
/// A counter is calm after so many additions in a row that have met no other write.
const CALM_AFTER: u8 = 32;

/// What became of this node's last additions to each counter.
pub(crate) struct Counters(Box<[Counter]>);

#[derive(Default)]
struct Counter {
    /// How many were all repeated.
    streak: AtomicU8,
    /// How many more it takes until the counter is calm.
    contention: AtomicU8,
}

/// The counter of a transaction that most needs to lie at the home.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Busiest<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) is_saturated: bool,
}

impl Default for Counters {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| Counter::default()).collect())
    }
}

impl Counters {
    /// A commit across ranges has added to this key.
    pub(crate) fn note(&self, key: &[u8], is_repeated: bool) {
        let Counter { streak, contention } = &self.0[slot(key)];
        let longer = streak.load(Ordering::Relaxed).saturating_add(1);
        streak.store(if is_repeated { longer } else { 0 }, Ordering::Relaxed);
        let calmer = contention.load(Ordering::Relaxed).saturating_sub(1);
        contention.store(if is_repeated { CALM_AFTER } else { calmer }, Ordering::Relaxed);
    }

    /// An addition to this key has lost a conflict.
    pub(crate) fn note_conflict(&self, key: &[u8]) {
        self.0[slot(key)].contention.store(CALM_AFTER, Ordering::Relaxed);
    }

    /// Whether a recent addition to this key has met another write.
    pub(crate) fn is_contended(&self, key: &[u8]) -> bool {
        self.0[slot(key)].contention.load(Ordering::Relaxed) > 0
    }

    /// `None` if all are calm. Transactions agree on equally busy ones, so that they do not wait
    /// for each other's homes.
    pub(crate) fn busiest<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) -> Option<Busiest<'a>> {
        let streaks = keys.map(|key| (self.0[slot(key)].streak.load(Ordering::Relaxed), key));
        let (streak, key) = streaks.max().filter(|(streak, _)| *streak > 0)?;
        let is_saturated = streak >= SATURATED;
        Some(Busiest { key, is_saturated })
    }
}

fn slot(key: &[u8]) -> usize {
    usize::try_from(stable_hash(key) % SLOTS as u64).unwrap_or_default()
}

/// `DefaultHasher::new` has fixed keys, so a simulation is deterministic.
pub(crate) fn stable_hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_stays_contended_until_many_additions_in_a_row_were_alone() {
        let counters = Counters::default();
        let stays_after = |additions| {
            (0..additions).for_each(|_| counters.note(b"n", false));
            counters.is_contended(b"n")
        };
        assert!(!stays_after(0));
        counters.note_conflict(b"n");
        assert!(stays_after(CALM_AFTER - 1));
        counters.note(b"n", true);
        assert!(stays_after(CALM_AFTER - 1));
        assert!(!stays_after(1));
    }

    #[test]
    fn the_busiest_counter_has_the_longest_run_of_repetitions() {
        let counters = Counters::default();
        let busiest = || {
            let found = counters.busiest([&b"branch"[..], b"teller"].into_iter());
            found.map(|found| (found.key, found.is_saturated))
        };
        assert_eq!(busiest(), None);
        counters.note(b"teller", true);
        assert_eq!(busiest(), Some((&b"teller"[..], false)));
        (0..300).for_each(|_| counters.note(b"branch", true));
        assert_eq!(busiest(), Some((&b"branch"[..], true)));
        counters.note(b"branch", false);
        assert_eq!(busiest(), Some((&b"teller"[..], false)));
    }
}
