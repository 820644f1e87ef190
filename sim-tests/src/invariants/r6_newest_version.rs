//! R6. Every read of key k at snapshot s at a storage node finds the newest committed version of k
//! with commit <= s. A scan finds no version after s, and finds the newest version of every key
//! that it covers.
//!
//! No sweep of a run removes anything, so reads find tombstones too.

use meridian_types::Timestamp;

use super::log::{newest_at, versions};
use super::{Log, Violation};
use crate::events::{Event, Seconds};

const NAME: &str = "R6 the newest version";

/// Checks every read at every storage node.
pub fn check(log: &Log<'_>) -> Vec<Violation> {
    let versions = versions(log);
    let mut violations = Vec::new();
    for (index, logged) in log.all() {
        let (at, found, expected) = match &logged.event {
            Event::LookedUp { at, key, newest } => {
                let of_key = versions.get(key.as_ref());
                (at, newest, of_key.and_then(|of_key| newest_at(of_key, *at)))
            }
            Event::Scanned { at, keys, newest } => {
                let of_keys = versions.range::<[u8], _>(keys.bounds());
                let newest_of = of_keys.filter_map(|(_, of_key)| newest_at(of_key, *at));
                let best = newest_of.max_by_key(|(commit, _)| *commit);
                // Versions that the scan found earlier count as well.
                (
                    at,
                    newest,
                    best.filter(|(commit, _)| commit > newest || newest > at),
                )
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
    fn an_older_a_later_and_an_uncommitted_version_are_violations() {
        assert_eq!(reading(looked_up(30, "x", 10)).len(), 1);
        assert_eq!(reading(looked_up(30, "x", 0)).len(), 1);
        assert_eq!(reading(looked_up(15, "x", 20)).len(), 1);
        assert_eq!(reading(looked_up(30, "x", 25)).len(), 1);
        assert_eq!(reading(scanned(30, "a", "z", 10)).len(), 1);
        assert_eq!(reading(scanned(15, "a", "z", 20)).len(), 1);
    }
}
