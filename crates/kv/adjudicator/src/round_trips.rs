//! The round trips to the journal nodes. No message is sent to measure them: they come from the
//! check at the start, and from the empty appends of owners.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use meridian_types::nanos;
use parking_lot::Mutex;

use crate::journal_nodes::JournalNodes;

/// Round trips by the number of the journal node.
#[derive(Default)]
pub(crate) struct RoundTrips(Mutex<BTreeMap<usize, Duration>>);

impl RoundTrips {
    /// Records one. A shorter one replaces the known value immediately. A longer one may have
    /// waited behind a sync, so it raises the value gradually.
    pub(crate) fn note(&self, journal: usize, took: Duration) {
        let mut all = self.0.lock();
        let known = all.entry(journal).or_insert(took);
        *known = took.min((*known * 15 + took) / 16);
    }

    /// The round trip to the farthest node; zero before the first one is measured.
    pub(crate) fn longest(&self) -> Duration {
        self.0.lock().values().copied().max().unwrap_or_default()
    }

    /// In nanoseconds, by the names of the nodes.
    pub(crate) fn by_name(&self, journals: &JournalNodes) -> HashMap<String, u64> {
        let all = self.0.lock().clone();
        let named = all.into_iter().map(|(journal, took)| {
            let nanos = nanos(took);
            (journals.name(journal).0, nanos)
        });
        named.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_trip_falls_at_once_and_rises_gradually() {
        let (round_trips, journals) = (RoundTrips::default(), JournalNodes::new(vec!["j".into()]));
        assert!(round_trips.by_name(&journals).is_empty());
        for (took_ms, known_ms) in [(90, 90), (60, 60), (220, 70)] {
            round_trips.note(0, Duration::from_millis(took_ms));
            assert_eq!(round_trips.by_name(&journals)["j"], known_ms * 1_000_000);
        }
    }
}
