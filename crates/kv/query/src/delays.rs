//! Measures the round trips to adjudicators. The choice of a commit's home depends on them.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_types::NodeName;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How often an adjudicator in use is measured.
const MEASURE_EVERY: Duration = Duration::from_secs(5);

/// Round trips by node.
#[derive(Debug, Default)]
pub(crate) struct Delays {
    nodes: Mutex<BTreeMap<NodeName, Delay>>,
}

#[derive(Debug)]
struct Delay {
    round_trip: Duration,
    asked: Instant,
}

impl Delays {
    /// The round trip to a node; zero if it is not known yet. A wrong value makes commits slower,
    /// never incorrect.
    pub(crate) fn round_trip(&self, node: &NodeName) -> Duration {
        self.nodes
            .lock()
            .get(node)
            .map_or(Duration::ZERO, |delay| delay.round_trip)
    }

    /// Whether the node should be measured now. If so, the next measurement is due after
    /// [`MEASURE_EVERY`].
    pub(crate) fn is_due(&self, node: &NodeName, now: Instant) -> bool {
        let mut nodes = self.nodes.lock();
        match nodes.get_mut(node) {
            Some(delay) if now < delay.asked + MEASURE_EVERY => return false,
            Some(delay) => delay.asked = now,
            None => {
                let delay = Delay {
                    round_trip: Duration::ZERO,
                    asked: now,
                };
                nodes.insert(node.clone(), delay);
            }
        }
        true
    }

    /// Records a measured round trip. A shorter one replaces the known value immediately. A longer
    /// one, perhaps caused by a queue, raises it gradually.
    pub(crate) fn note(&self, node: &NodeName, took: Duration) {
        if let Some(delay) = self.nodes.lock().get_mut(node) {
            let known = delay.round_trip;
            delay.round_trip = match took.checked_sub(known) {
                Some(longer) if !known.is_zero() => known + longer / 4,
                _ => took,
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_fall_at_once_and_rise_gradually() {
        let (delays, node, now) = (Delays::default(), NodeName::from("a"), Instant::now());
        let ms = Duration::from_millis;
        assert!(delays.is_due(&node, now) && !delays.is_due(&node, now));
        assert_eq!(delays.round_trip(&node), ms(0));
        for (took, known) in [(60, 60), (100, 70), (20, 20)] {
            delays.note(&node, ms(took));
            assert_eq!(delays.round_trip(&node), ms(known));
        }
        assert!(delays.is_due(&node, now + MEASURE_EVERY));
        assert_eq!(delays.round_trip(&node), ms(20));
    }
}
