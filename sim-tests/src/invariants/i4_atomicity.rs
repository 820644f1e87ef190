//! I4. For every transaction T and every storage node N: N applies all of T's writes to keys that
//! it holds, at T.commit and in one step, or none of them.
//!
//! So every entry that a storage node applies is the one that was decided, with all its keys, and
//! no entry is left out. R37. A run of entries that N skips writes none of its keys.

use std::collections::BTreeMap;

use meridian_types::{Key, KeyRange, Lsn, StreamId, Timestamp};

use super::{Log, Violation};
use crate::events::{Decided, Event};

const NAME: &str = "I4 atomicity";

/// Checks every entry that a storage node applies.
pub fn check(log: &Log<'_>) -> Vec<Violation> {
    let mut last: BTreeMap<(&str, StreamId), (Lsn, usize)> = BTreeMap::new();
    let mut commits: BTreeMap<StreamId, Commits<'_>> = BTreeMap::new();
    for (index, decided) in log.committed() {
        let stream = commits.entry(decided.stream).or_default();
        stream.insert(decided.at.lsn, (index, decided));
    }
    let mut violations = Vec::new();
    for (index, logged) in log.all() {
        match &logged.event {
            Event::Restored { stream, at } => {
                last.insert((&*logged.node, *stream), (at.lsn, index));
            }
            Event::Followed { stream, lsn } => {
                last.insert((&*logged.node, *stream), (*lsn, index));
            }
            Event::Applied {
                stream,
                at,
                commit,
                written,
                deleted,
            } => {
                let before = last.insert((&*logged.node, *stream), (at.lsn, index));
                let (before, shown_by) = before.unwrap_or((Lsn(0), index));
                if before.next() != at.lsn {
                    let what = format!("{} takes {at} after lsn {before}", logged.node);
                    violations.push(Violation::shown(NAME, what, log.events, [shown_by, index]));
                }
                let decided = log.decided(*stream, *at);
                let held = log.held.get(&*logged.node);
                let expected = decided.map_or((Timestamp::ZERO, Vec::new(), Vec::new()), |(_, decided)| {
                    let mut written = sorted(&decided.written);
                    written.retain(|key| held.is_none_or(|held| held.contains(key.as_ref())));
                    let all = KeyRange::all();
                    let held = held.unwrap_or(&all);
                    let deleted = decided.deleted.iter();
                    let deleted: Vec<KeyRange> =
                        deleted.filter_map(|range| range.intersection(held)).collect();
                    (decided.commit, written, deleted)
                });
                if (*commit, sorted(written), deleted.clone()) != expected {
                    let what = format!("{} takes {at} with other writes than were decided", logged.node);
                    let shown_by = decided.map(|(index, _)| index).into_iter().chain([index]);
                    violations.push(Violation::shown(NAME, what, log.events, shown_by));
                }
            }
            Event::Skipped {
                stream,
                after,
                at,
                last_commit,
            } => {
                let before = last.insert((&*logged.node, *stream), (at.lsn, index));
                let (before, shown_by) = before.unwrap_or((Lsn(0), index));
                if before != *after {
                    let what = format!("{} skips from lsn {after} after lsn {before}", logged.node);
                    violations.push(Violation::shown(NAME, what, log.events, [shown_by, index]));
                }
                let held = log.held.get(&*logged.node).cloned().unwrap_or_default();
                let fault = wrong_run(commits.get(stream), &held, (*after, at.lsn), *last_commit);
                violations.extend(fault.map(|(what, decided)| {
                    let what = format!("{} skips {stream} up to {at}, {what}", logged.node);
                    Violation::shown(NAME, what, log.events, decided.into_iter().chain([index]))
                }));
            }
            _ => {}
        }
    }
    violations
}

/// The committed transactions of a stream, with their events.
type Commits<'a> = BTreeMap<Lsn, (usize, &'a Decided)>;

/// What is wrong with a run of skipped entries, and the decision that shows it.
fn wrong_run(
    commits: Option<&Commits<'_>>,
    held: &KeyRange,
    (after, last): (Lsn, Lsn),
    last_commit: Timestamp,
) -> Option<(&'static str, Option<usize>)> {
    let newest_first = || {
        commits
            .into_iter()
            .flat_map(|commits| commits.range(..=last).rev())
    };
    let mut skipped = newest_first().take_while(|(lsn, _)| **lsn > after);
    if let Some((_, (index, _))) = skipped.find(|(_, (_, decided))| decided.writes_in(held)) {
        return Some(("with a write of its keys", Some(*index)));
    }
    let newest = newest_first().next().map(|(_, newest)| *newest);
    let expected = newest.map_or(Timestamp::ZERO, |(_, decided)| decided.commit);
    (last_commit != expected).then_some(("with another last commit", newest.map(|(index, _)| index)))
}

fn sorted(keys: &[Key]) -> Vec<&Key> {
    let mut keys: Vec<&Key> = keys.iter().collect();
    keys.sort();
    keys
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{applied, decided, deleting, judge, opening, restored};

    #[test]
    fn all_writes_at_the_commit_timestamp_in_the_order_of_the_log_again_after_a_restart() {
        let good = [
            ("a-1", opening(1, 1, (0, 0), 0)),
            ("a-1", decided(1, 2, 1, 5, 10, "x y")),
            ("s-1", restored(0, 0)),
            ("s-1", applied(1, 1, 0, "")),
            ("s-1", applied(1, 2, 10, "y x")),
            ("s-1", restored(1, 1)),
            ("s-1", applied(1, 2, 10, "x y")),
        ];
        assert_eq!(judge(check, good), [""; 0]);
    }

    #[test]
    fn a_run_has_no_gap_and_no_write_of_the_node_and_names_the_last_commit() {
        let skipping = |after, lsn, last_commit| {
            let run = Event::Skipped {
                stream: StreamId(1),
                after: Lsn(after),
                at: meridian_types::Position::new(1, lsn),
                last_commit: Timestamp(last_commit),
            };
            let events = [
                ("a-1", opening(1, 1, (0, 0), 0)),
                ("a-1", decided(1, 2, 1, 5, 10, "x")),
                ("s-1", run),
            ];
            judge(check, events).len()
        };
        assert_eq!(skipping(0, 1, 0), 0);
        assert_eq!(skipping(0, 1, 7), 1, "last commit");
        assert_eq!(skipping(0, 2, 10), 1, "write");
        assert_eq!(skipping(2, 3, 0), 1, "gap");
    }

    #[test]
    fn partial_writes_wrong_timestamps_and_gaps_are_reported() {
        let taken = |entry| {
            [
                ("a-1", decided(1, 1, 1, 5, 10, "x y")),
                ("a-1", decided(1, 2, 2, 5, 11, "x")),
                ("s-1", entry),
            ]
        };
        assert_eq!(judge(check, taken(applied(1, 1, 10, "x y"))), [""; 0]);
        assert_eq!(judge(check, taken(applied(1, 1, 10, "x"))).len(), 1, "a part");
        assert_eq!(
            judge(check, taken(applied(1, 1, 11, "x y"))).len(),
            1,
            "another timestamp"
        );
        assert_eq!(judge(check, taken(applied(1, 2, 11, "x"))).len(), 1, "gap");
        assert_eq!(
            judge(check, taken(applied(2, 1, 10, "x"))).len(),
            1,
            "nobody decided it"
        );
        let deletes = |entry| {
            let decision = deleting("a", "m", decided(1, 1, 1, 5, 10, "x"));
            judge(check, [("a-1", decision), ("s-1", entry)]).len()
        };
        assert_eq!(deletes(deleting("a", "m", applied(1, 1, 10, "x"))), 0);
        assert_eq!(deletes(applied(1, 1, 10, "x")), 1, "without the deletion");
    }
}
