//! R6. Every read of key k at snapshot s at a storage node finds the newest committed version of k
//! with commit <= s. A scan finds no version after s, and finds the newest version of every key
//! that it covers.
//!
//! Reads find tombstones too, until garbage collection may have removed them: when a horizon has
//! reached them. A read below the horizon of its node is not judged, because it is refused
//! afterwards.

use std::collections::BTreeMap;

use meridian_types::{Key, Timestamp};

use super::log::{newest_at, versions};
use super::{Log, Violation};
use crate::events::{Event, Seconds};

const NAME: &str = "R6 the newest version";

/// Whether garbage collection up to `horizon` may have removed all that a read of the key at `at`
/// finds.
fn may_be_collected(
    log: &Log<'_>,
    key: &[u8],
    of_key: &[(Timestamp, usize)],
    at: Timestamp,
    horizon: Timestamp,
) -> bool {
    for (commit, index) in of_key.iter().rev().skip_while(|(commit, _)| *commit > at) {
        let is_write = match log.event(*index) {
            Some(Event::Decided(decided)) => decided.written.iter().any(|written| written.as_ref() == key),
            _ => false,
        };
        if is_write {
            return *commit <= horizon && log.tombstones.contains(&(Key::from(key), *commit));
        }
        // A younger range tombstone is found only on a key that still has a version.
        if *commit <= horizon {
            return true;
        }
    }
    false
}

/// Checks every read at every storage node.
pub fn check(log: &Log<'_>) -> Vec<Violation> {
    let versions = versions(log);
    let mut horizons: BTreeMap<&str, Timestamp> = BTreeMap::new();
    // Of all nodes, because a store may be restored from another one.
    let mut gc_horizon = Timestamp::ZERO;
    let mut violations = Vec::new();
    for (index, logged) in log.all() {
        let (at, found, expected) = match &logged.event {
            Event::Expired { horizon } | Event::Checkpointed { horizon, .. } => {
                let own = horizons.entry(&logged.node).or_default();
                (*own, gc_horizon) = ((*own).max(*horizon), gc_horizon.max(*horizon));
                continue;
            }
            Event::LookedUp { at, .. } | Event::Scanned { at, .. }
                if horizons.get(&*logged.node).is_some_and(|horizon| at < horizon) =>
            {
                continue;
            }
            Event::LookedUp { at, key, newest } => {
                let of_key = versions.get(key.as_ref()).map_or(&[][..], Vec::as_slice);
                if *newest == Timestamp::ZERO && may_be_collected(log, key.as_ref(), of_key, *at, gc_horizon)
                {
                    continue;
                }
                (at, newest, newest_at(of_key, *at))
            }
            Event::Scanned { at, keys, newest } => {
                let of_keys = versions.range::<[u8], _>(keys.bounds());
                let missed = of_keys.filter_map(|(key, of_key)| {
                    // Versions that the scan found earlier count as well.
                    let version = newest_at(of_key, *at).filter(|(commit, _)| commit > newest || newest > at);
                    version.filter(|_| !may_be_collected(log, key, of_key, *at, gc_horizon))
                });
                (at, newest, missed.max_by_key(|(commit, _)| *commit))
            }
            _ => continue,
        };
        let is_exact = matches!(logged.event, Event::LookedUp { .. });
        let commit = expected.map_or(Timestamp::ZERO, |(commit, _)| commit);
        if found > at || (is_exact || expected.is_some()) && *found != commit {
            let (at, found, commit) = (Seconds(*at), Seconds(*found), Seconds(commit));
            let what = format!("a read at {at} finds the version of {found}, the newest is that of {commit}");
            let writer = expected.map(|(_, writer)| writer);
            violations.push(Violation::shown(
                NAME,
                what,
                log.events,
                writer.into_iter().chain([index]),
            ));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{counted, decided, deleting, judge, looked_up, opening, scanned};

    /// x is written at 10 and 20, y at 20.
    fn reading(read: Event) -> Vec<String> {
        let history = [
            ("a-1", opening(1, 1, (0, 0), 0)),
            ("a-1", decided(1, 2, 1, 5, 10, "x")),
            ("a-1", decided(1, 3, 2, 15, 20, "x y")),
            ("a-1", counted(1, 1, 3)),
            ("s-1", read),
        ];
        judge(check, history)
    }

    #[test]
    fn the_newest_version_at_the_snapshot_passes() {
        for (at, newest) in [(9, 0), (10, 10), (19, 10), (20, 20), (90, 20)] {
            assert_eq!(reading(looked_up(at, "x", newest)), [""; 0], "{at}");
            assert_eq!(reading(scanned(at, "a", "z", newest)), [""; 0], "{at}");
        }
        assert_eq!(reading(scanned(15, "y", "z", 10)), [""; 0], "met before");
        assert_eq!(reading(looked_up(15, "q", 0)), [""; 0]);
    }

    #[test]
    fn a_deleted_range_is_a_version_of_the_keys_that_were_there() {
        let reading = |read| {
            let history = [
                ("a-1", opening(1, 1, (0, 0), 0)),
                ("a-1", decided(1, 2, 1, 5, 10, "x")),
                ("a-1", deleting("w", "z", decided(1, 3, 2, 15, 20, ""))),
                ("a-1", decided(1, 4, 3, 25, 30, "y")),
                ("a-1", counted(1, 1, 4)),
                ("s-1", read),
            ];
            judge(check, history).len()
        };
        assert_eq!(
            (reading(looked_up(20, "x", 20)), reading(looked_up(20, "x", 10))),
            (0, 1)
        );
        assert_eq!(
            (reading(looked_up(25, "y", 0)), reading(looked_up(25, "y", 20))),
            (0, 1)
        );
        assert_eq!(
            (
                reading(scanned(25, "a", "z", 20)),
                reading(scanned(25, "a", "z", 10))
            ),
            (0, 1)
        );
    }

    #[test]
    fn only_a_deletion_that_the_horizon_has_reached_may_be_missing() {
        let missing = |horizon, at| {
            let horizon = Timestamp(horizon);
            let history = [
                ("a-1", opening(1, 1, (0, 0), 0)),
                ("a-1", decided(1, 2, 1, 5, 10, "x")),
                ("a-1", deleting("w", "z", decided(1, 3, 2, 15, 20, ""))),
                ("a-1", counted(1, 1, 3)),
                ("s-1", Event::Expired { horizon }),
                ("s-1", looked_up(at, "x", 0)),
                ("s-1", scanned(at, "a", "z", 0)),
            ];
            judge(check, history).len()
        };
        assert_eq!((missing(20, 30), missing(19, 30)), (0, 2));
        assert_eq!(missing(12, 15), 2, "a value stays");
        assert_eq!(missing(16, 15), 0, "the read is refused");
    }

    #[test]
    fn an_older_a_later_and_an_uncommitted_version_are_violations() {
        assert_eq!(reading(looked_up(30, "x", 10)).len(), 1);
        assert_eq!(reading(looked_up(30, "x", 0)).len(), 1);
        assert_eq!(reading(looked_up(15, "x", 20)).len(), 1);
        assert_eq!(reading(looked_up(30, "x", 25)).len(), 1);
        assert_eq!(reading(scanned(30, "a", "z", 10)).len(), 1);
        assert_eq!(reading(scanned(15, "a", "z", 20)).len(), 1);
    }
}
