//! R27. A storage node that has accepted a pin at or above its horizon does not raise the horizon
//! above it, until the pin is moved or its lease ends. That holds across a restart too. Otherwise,
//! from one lease after its start, the horizon follows the retention: abandoned pins hold nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_types::Timestamp;

use super::{Log, Violation};
use crate::events::{Event, Seconds};

const NAME: &str = "R27 pins";
/// Covers the error of a clock, and the steps of the simulation.
const MARGIN: Duration = Duration::from_millis(200);

struct Pin {
    sequence: u64,
    at: Timestamp,
    ends: Duration,
    event: usize,
}

/// Checks every move of a horizon.
pub fn check(log: &Log<'_>, retention: Duration, lease: Duration) -> Vec<Violation> {
    let mut pins: BTreeMap<&str, BTreeMap<u64, Pin>> = BTreeMap::new();
    let mut started: BTreeMap<&str, Duration> = BTreeMap::new();
    let mut violations = Vec::new();
    for (index, logged) in log.all() {
        let (node, now) = (&*logged.node, logged.at);
        // A node takes pins for all of its replicas.
        let host = node.split('/').next().unwrap_or(node);
        match logged.event {
            Event::Restored { .. } => started.extend([(node, now), (host, now)]),
            Event::Pinned {
                id,
                sequence,
                at,
                lease_ms,
                ..
            } => {
                let pins = pins.entry(node).or_default();
                let since_start =
                    |pin: &Pin| started.get(node).is_none_or(|start| *start + lease <= pin.ends);
                // A node that has restarted does not know the last sequence.
                if pins
                    .get(&id)
                    .is_none_or(|pin| pin.sequence <= sequence || pin.ends <= now || !since_start(pin))
                {
                    let (ends, event) = (now + Duration::from_millis(lease_ms), index);
                    pins.insert(
                        id,
                        Pin {
                            sequence,
                            at,
                            ends,
                            event,
                        },
                    );
                }
            }
            Event::Expired { horizon } => {
                let taken = || {
                    pins.get(host)
                        .into_iter()
                        .flat_map(BTreeMap::values)
                        .filter(|pin| pin.at != Timestamp::ZERO)
                };
                if let Some(pin) = taken().find(|pin| now + MARGIN < pin.ends && pin.at < horizon) {
                    let what = format!(
                        "{node} moves its horizon to {}, past a pin at {}",
                        Seconds(horizon),
                        Seconds(pin.at)
                    );
                    violations.push(Violation::shown(NAME, what, log.events, [pin.event, index]));
                }
                let is_held = taken().any(|pin| now < pin.ends + MARGIN)
                    || started
                        .get(node)
                        .is_none_or(|start| now < *start + lease + MARGIN);
                if !is_held && logged.now.since(horizon) > retention + MARGIN {
                    let what = format!("{node} keeps its horizon at {} without a pin", Seconds(horizon));
                    violations.push(Violation::shown(NAME, what, log.events, [index]));
                }
            }
            _ => {}
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::judge;

    fn pinned(sequence: u64, at: u64) -> Event {
        Event::Pinned {
            id: 1,
            sequence,
            at: Timestamp(at),
            horizon: Timestamp::ZERO,
            lease_ms: 3_000,
        }
    }

    #[test]
    fn a_horizon_may_pass_a_pin_only_when_that_has_moved_or_ended() {
        for (later, horizon, violations) in [
            (pinned(2, 10), 10, 0),
            (pinned(2, 10), 11, 1),
            (pinned(3, 0), 11, 0),
            (pinned(1, 0), 11, 1),
        ] {
            let horizon = Timestamp(horizon);
            let history = [pinned(2, 10), later, Event::Expired { horizon }].map(|event| ("s-1", event));
            assert_eq!(
                judge(
                    |log| check(log, Duration::from_secs(1), Duration::from_secs(3)),
                    history
                )
                .len(),
                violations
            );
        }
    }
}
