//! Learns which counters are busy, for the choice of homes. A counter takes any number of commits
//! per round trip at the home, and only one at a participant (R26).

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicU8, Ordering};

/// Keys share slots. A wrong guess makes commits slower, never incorrect.
const SLOTS: usize = 4_096;
/// After so many repetitions in a row, the queue at a participant costs more than a far vote.
const SATURATED: u8 = 8;

/// For each counter, how many of this node's last additions to it were all repeated.
pub(crate) struct Counters(Box<[AtomicU8; SLOTS]>);

/// The counter of a transaction that most needs to lie at the home.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Busiest<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) is_saturated: bool,
}

impl Default for Counters {
    fn default() -> Self {
        Self(Box::new([const { AtomicU8::new(0) }; SLOTS]))
    }
}

impl Counters {
    /// A commit across ranges has added to this key.
    pub(crate) fn note(&self, key: &[u8], is_repeated: bool) {
        let streak = &self.0[slot(key)];
        let longer = streak.load(Ordering::Relaxed).saturating_add(1);
        streak.store(if is_repeated { longer } else { 0 }, Ordering::Relaxed);
    }

    /// `None` if all are calm. Transactions agree on equally busy ones, so that they do not wait
    /// for each other's homes.
    pub(crate) fn busiest<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) -> Option<Busiest<'a>> {
        let streaks = keys.map(|key| (self.0[slot(key)].load(Ordering::Relaxed), key));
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
