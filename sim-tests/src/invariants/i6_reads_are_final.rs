//! I6. For every read at snapshot s that a storage node N answered, every key k of it, and every
//! committed version w of k with w.commit <= s: N had applied w before. So N never learns of it
//! later. R5. N had closed the range through s, at least for k. R6. For each key it returned the
//! newest version at or below s.
//!
//! It does not matter whether N applies w later: w is in the log, and the read missed it.

use std::collections::BTreeMap;

use meridian_types::{Key, KeyRange, KeySet, Lsn, RangeId, Span, StreamId, Timestamp};

use super::{Log, Violation};
use crate::events::{Decided, Event, Seconds};

const NAME: &str = "I6 reads are final";

/// The state of one storage node's process.
#[derive(Default)]
struct Node<'a> {
    applied: BTreeMap<StreamId, Lsn>,
    closed: BTreeMap<RangeId, Timestamp>,
    /// Ranges that are closed further, except for these keys. Each stays true after a later one.
    nearly: BTreeMap<RangeId, Vec<(Timestamp, &'a [Key])>>,
}

impl Node<'_> {
    /// Whether a range is closed for these keys.
    fn is_closed(&self, range: RangeId, at: Timestamp, keys: &KeyRange) -> bool {
        let is_free = |in_flight: &[Key]| !in_flight.iter().any(|key| keys.contains(key.as_ref()));
        let mut nearly = self.nearly.get(&range).into_iter().flatten();
        self.closed.get(&range).is_some_and(|closed| *closed >= at)
            || nearly.any(|(x, in_flight)| *x >= at && is_free(in_flight))
    }
}

/// The committed transactions of each stream, by commit timestamp.
type Versions<'a> = BTreeMap<StreamId, BTreeMap<Timestamp, (usize, &'a Decided)>>;

/// Checks every read at every storage node.
pub fn check(log: &Log<'_>) -> Vec<Violation> {
    let mut versions: Versions<'_> = BTreeMap::new();
    for (index, decided) in log.committed() {
        let stream = versions.entry(decided.stream).or_default();
        stream.insert(decided.commit, (index, decided));
    }
    let mut nodes: BTreeMap<&str, Node<'_>> = BTreeMap::new();
    let mut violations = Vec::new();
    for (index, logged) in log.all() {
        let name: &str = &logged.node;
        match &logged.event {
            Event::Restored { stream, at } => {
                let node = nodes.entry(name).or_default();
                node.applied.insert(*stream, at.lsn);
                node.closed.clear();
                node.nearly.clear();
            }
            Event::Followed { stream, lsn } => {
                nodes.entry(name).or_default().applied.insert(*stream, *lsn);
            }
            Event::Applied { stream, at, .. } | Event::Skipped { stream, at, .. } => {
                nodes.entry(name).or_default().applied.insert(*stream, at.lsn);
            }
            Event::Complete(closure) => {
                let node = nodes.entry(name).or_default();
                let closed = node.closed.entry(closure.range).or_default();
                *closed = (*closed).max(closure.x);
                let nearly = node.nearly.entry(closure.range).or_default();
                nearly.retain(|(x, _)| *x > closure.x);
            }
            Event::NearlyComplete { closure, in_flight } => {
                let node = nodes.entry(name).or_default();
                let nearly = node.nearly.entry(closure.range).or_default();
                nearly.push((closure.x, in_flight));
            }
            Event::LookedUp { at, key, .. } => {
                let keys = KeyRange::point(key.clone());
                violations.extend(judge(
                    log,
                    &versions,
                    nodes.entry(name).or_default(),
                    index,
                    *at,
                    &keys,
                ));
            }
            Event::Scanned { at, keys, .. } => {
                violations.extend(judge(
                    log,
                    &versions,
                    nodes.entry(name).or_default(),
                    index,
                    *at,
                    keys,
                ));
            }
            _ => {}
        }
    }
    violations
}

fn judge(
    log: &Log<'_>,
    versions: &Versions<'_>,
    node: &Node<'_>,
    read: usize,
    at: Timestamp,
    keys: &KeyRange,
) -> Option<Violation> {
    for (stream, versions) in versions {
        let applied = node.applied.get(stream).copied().unwrap_or_default();
        // Commit timestamps rise with the lsn (I3), so everything before the last applied entry is
        // applied.
        let unseen = versions
            .range(..=at)
            .rev()
            .take_while(|(_, (_, decided))| decided.at.lsn > applied);
        for (commit, (index, decided)) in unseen {
            if decided.writes_in(keys) {
                let (at, commit, first) = (Seconds(at), Seconds(*commit), &keys.start);
                let what = format!("keys from {first} on were read at {at} without a version of {commit}");
                let appearance = applied_at(log, *stream, decided.at.lsn, read);
                let shown_by = [*index, read].into_iter().chain(appearance);
                return Some(Violation::shown(NAME, what, log.events, shown_by));
            }
        }
    }
    let open = open_from(log, node, at, keys).filter(|_| !versions.is_empty())?;
    let what = format!(
        "a read at {}, although no closed timestamp covers {open} (R5)",
        Seconds(at)
    );
    Some(Violation::shown(NAME, what, log.events, [read]))
}

/// The first key that is in no range closed through `at`. Ranges that were split or merged count,
/// because a closed timestamp stays true after its range is gone.
fn open_from(log: &Log<'_>, node: &Node<'_>, at: Timestamp, keys: &KeyRange) -> Option<Key> {
    let closed = log
        .ranges
        .iter()
        .filter(|(range, _)| node.is_closed(**range, at, keys));
    let closed = closed.map(|(_, (_, set))| *set);
    if closed.clone().any(|set| set.includes(keys)) {
        return None;
    }
    let open = closed.fold(KeySet::from(keys.clone()), |open, set| open.difference(set));
    // What is left of a single key may be the stripes in which it is not.
    let is_open = |span: &&Span| {
        span.keys.end != Some(span.keys.start.successor()) || span.stripes.contains(span.keys.start.as_ref())
    };
    open.spans()
        .iter()
        .find(is_open)
        .map(|span| span.keys.start.clone())
}

/// The event in which the reading node applies the entry after all.
fn applied_at(log: &Log<'_>, stream: StreamId, lsn: Lsn, read: usize) -> Option<usize> {
    let node = &log.events.get(read)?.node;
    let later = log.all().skip(read);
    later
        .filter(|(_, logged)| logged.node == *node)
        .find(|(_, logged)| {
            matches!(&logged.event, Event::Applied { stream: s, at, .. } if *s == stream && at.lsn == lsn)
        })
        .map(|(index, _)| index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{
        applied, complete, counted, decided, judge, looked_up, nearly_complete, opening, restored, scanned,
    };

    /// x is written at 10 and 20.
    fn writes() -> Vec<(&'static str, Event)> {
        vec![
            ("a-1", opening(1, 1, (0, 0), 0)),
            ("a-1", decided(1, 2, 1, 5, 10, "x")),
            ("a-1", decided(1, 3, 2, 15, 20, "x y")),
            ("a-1", counted(1, 1, 3)),
            ("s-1", restored(0, 0)),
            ("s-1", applied(1, 1, 0, "")),
            ("s-1", applied(1, 2, 10, "x")),
        ]
    }

    fn reading(more: impl IntoIterator<Item = Event>) -> Vec<String> {
        judge(
            check,
            writes()
                .into_iter()
                .chain(more.into_iter().map(|event| ("s-1", event))),
        )
    }

    #[test]
    fn a_read_below_what_is_closed_and_applied_is_final() {
        let reads = [
            complete(1, 19, 2),
            looked_up(19, "x", 10),
            scanned(19, "a", "z", 10),
            applied(1, 3, 20, "x y"),
            complete(1, 30, 3),
            scanned(30, "a", "z", 20),
        ];
        assert_eq!(reading(reads), [""; 0]);
    }

    #[test]
    fn a_version_that_appears_below_a_finished_read_is_reported() {
        let missed = [
            complete(1, 25, 2),
            scanned(25, "a", "y", 10),
            applied(1, 3, 20, "x y"),
        ];
        assert_eq!(reading(missed).len(), 1);
        let beside = [complete(1, 25, 2), scanned(25, "a", "x", 0)];
        assert_eq!(reading(beside), [""; 0], "no key of the read");
    }

    #[test]
    fn keys_in_flight_may_not_be_read() {
        let nearly = nearly_complete(1, 25, 3, "x y");
        assert_eq!(reading([nearly.clone(), looked_up(22, "q", 0)]), [""; 0]);
        assert_eq!(reading([nearly.clone(), looked_up(22, "y", 0)]).len(), 1, "I6");
        assert_eq!(reading([nearly.clone(), looked_up(15, "y", 0)]).len(), 1, "R5");
        assert_eq!(
            reading([nearly.clone(), scanned(15, "a", "y", 10)]).len(),
            1,
            "R5"
        );
        assert_eq!(reading([nearly, looked_up(26, "q", 0)]).len(), 1, "R5");
        let unnamed = [nearly_complete(1, 25, 3, "x"), looked_up(22, "y", 0)];
        assert_eq!(reading(unnamed).len(), 1, "I6");
    }

    #[test]
    fn closed_timestamps_count_for_one_process_only() {
        assert_eq!(reading([looked_up(15, "q", 0)]).len(), 1, "R5");
        let restarted = [complete(1, 19, 2), restored(1, 2), looked_up(19, "q", 0)];
        assert_eq!(reading(restarted).len(), 1, "R5");
        let lost = [
            applied(1, 3, 20, "x y"),
            restored(1, 2),
            complete(1, 30, 3),
            looked_up(30, "x", 10),
        ];
        assert_eq!(reading(lost).len(), 1, "the version was lost with the process");
    }
}
