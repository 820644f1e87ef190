//! R11. While a vote on attempt A of a stream is open, no other transaction with start < A's
//! promise is decided or voted for in that stream if it writes a key that A writes or checked
//! there. R12. While the vote is open and A writes, the range is closed only below A's `lower`.
//!
//! A vote is open until its voter applies the outcome, or the owner that took the vote over in a
//! handover does. R18 covers all other owners.

use std::collections::BTreeMap;

use meridian_types::{Epoch, Key, KeyRange, StreamId, Timestamp, TxnId};

use super::{Log, Violation};
use crate::events::{Decided, Event, Seconds, Short, Voted};

const HELD: &str = "R11 promises hold";
const CLOSED: &str = "R12 closed timestamps wait for votes";

/// The open votes of an owner, by attempt, with their events.
type Open<'a> = BTreeMap<(TxnId, u32, StreamId, Epoch), (usize, &'a Voted)>;

/// Checks every decision, vote and closed timestamp against the votes that are open at the time.
pub fn check(log: &Log<'_>) -> Vec<Violation> {
    let mut owners: BTreeMap<(StreamId, Epoch), Open<'_>> = BTreeMap::new();
    let mut violations = Vec::new();
    for (index, logged) in log.all() {
        match &logged.event {
            Event::Decided(decided) => {
                let open = owners.get(&(decided.stream, decided.at.epoch));
                if let Some(open) = open.filter(|open| !open.is_empty()) {
                    let (written, deleted) = writes_at_home(log, decided);
                    let written = (decided.txn, decided.start, (&*written, &*deleted));
                    violations.extend(overrun(log, open, index, written));
                }
            }
            Event::Voted(voted) => {
                let open = owners.entry((voted.stream, voted.epoch)).or_default();
                violations.extend(overrun(
                    log,
                    open,
                    index,
                    (voted.txn, voted.start, (&voted.written, &voted.deleted)),
                ));
                let name = (voted.txn, voted.attempt, voted.home, voted.home_epoch);
                open.entry(name).or_insert((index, voted));
            }
            Event::Opening {
                stream,
                at,
                adopted,
                resumed,
                handed,
                ..
            } if *resumed || *handed => {
                if let Some(open) = owners.get(&(*stream, adopted.epoch)).cloned() {
                    owners.insert((*stream, at.epoch), open);
                }
            }
            Event::PrepareEnded {
                stream,
                epoch,
                txn,
                attempt,
                home,
                home_epoch,
                ..
            } => {
                if let Some(open) = owners.get_mut(&(*stream, *epoch)) {
                    open.remove(&(*txn, *attempt, *home, *home_epoch));
                }
            }
            Event::Closed { stream, closure } => {
                let open = owners.get(&(*stream, closure.epoch)).into_iter().flatten();
                let reached = open
                    .map(|(_, vote)| vote)
                    .find(|(_, vote)| is_writing(vote) && vote.lower <= closure.x);
                if let Some((vote, voted)) = reached {
                    let (x, lower) = (Seconds(closure.x), Seconds(voted.lower));
                    let what = format!(
                        "closed through {x} while {} may commit from {lower} on",
                        Short(voted.txn)
                    );
                    violations.push(Violation::shown(CLOSED, what, log.events, [*vote, index]));
                }
            }
            _ => {}
        }
    }
    violations
}

fn is_writing(vote: &Voted) -> bool {
    !vote.written.is_empty() || !vote.deleted.is_empty()
}

/// A decision names the writes of all ranges. Those of the others are judged by their votes.
fn writes_at_home(log: &Log<'_>, decided: &Decided) -> (Vec<Key>, Vec<KeyRange>) {
    let Some(known) = log.known_keys(decided.stream) else {
        return (decided.written.clone(), decided.deleted.clone());
    };
    let written = decided.written.iter().filter(|key| known.contains(key.as_ref()));
    (written.cloned().collect(), known.parts_of(&decided.deleted))
}

/// Finds a write to a key that an open vote protects.
fn overrun(
    log: &Log<'_>,
    open: &Open<'_>,
    index: usize,
    (txn, start, (written, deleted)): (TxnId, Timestamp, (&[Key], &[KeyRange])),
) -> Option<Violation> {
    let writes = written.iter().cloned().map(KeyRange::point);
    let writes: Vec<KeyRange> = writes.chain(deleted.iter().cloned()).collect();
    let holds = |vote: &Voted, write: &KeyRange| {
        let mut ranges = vote.checked.iter().chain(&vote.deleted);
        vote.written.iter().any(|key| write.contains(key.as_ref()))
            || ranges.any(|range| range.overlaps(write))
    };
    let others = open
        .values()
        .filter(|(_, vote)| vote.txn != txn && start < vote.promise);
    let mut overrun = others.filter_map(|(vote, voted)| {
        let write = writes.iter().find(|write| holds(voted, write))?;
        Some((*vote, voted, write.start.clone()))
    });
    let (vote, voted, key) = overrun.next()?;
    let what = format!(
        "{} writes {key}, which is promised to {}",
        Short(txn),
        Short(voted.txn)
    );
    Some(Violation::shown(HELD, what, log.events, [vote, index]))
}

#[cfg(test)]
mod tests {
    use meridian_types::RangeMap;

    use super::*;
    use crate::events::Outcome;
    use crate::invariants::testing::{
        closed, decided, deleting, handed_opening, judge, judge_in, logged, opening, prepare_ended, voted,
    };

    /// A vote from 10 to 30 for a transaction that writes x and checks y.
    fn after_vote(more: Vec<Event>) -> usize {
        let vote = vec![
            opening(1, 1, (0, 0), 0),
            Event::Voted(voted(1, 1, (10, 30), "x", "y")),
        ];
        judge(check, vote.into_iter().chain(more).map(|event| ("a-1", event))).len()
    }

    #[test]
    fn other_keys_and_later_starts_may_write_during_a_vote() {
        assert_eq!(after_vote(vec![decided(1, 2, 2, 5, 11, "z")]), 0);
        assert_eq!(after_vote(vec![decided(1, 2, 2, 30, 31, "x y")]), 0);
        let ended = prepare_ended(1, 1, Outcome::Aborted);
        assert_eq!(after_vote(vec![ended, decided(1, 2, 2, 5, 11, "x")]), 0);
        assert_eq!(
            after_vote(vec![decided(2, 2, 2, 5, 11, "x")]),
            0,
            "another owner's"
        );
    }

    #[test]
    fn a_write_to_a_promised_key_is_reported_for_decisions_and_votes() {
        assert_eq!(after_vote(vec![decided(1, 2, 2, 29, 31, "x")]), 1);
        assert_eq!(after_vote(vec![decided(1, 2, 2, 5, 11, "y")]), 1);
        assert_eq!(after_vote(vec![Event::Voted(voted(1, 2, (12, 30), "y", ""))]), 1);
        assert_eq!(after_vote(vec![Event::Voted(voted(1, 2, (12, 30), "z", "y"))]), 0);
    }

    #[test]
    fn deleted_ranges_are_writes_of_their_keys() {
        let delete = |start, end| deleting(start, end, decided(1, 2, 2, 5, 11, ""));
        assert_eq!(after_vote(vec![delete("a", "x")]), 0);
        assert_eq!(after_vote(vec![delete("a", "xx")]), 1, "it writes x");
        assert_eq!(after_vote(vec![delete("y", "z")]), 1, "it has checked y");
        let vote = deleting("a", "c", Event::Voted(voted(1, 2, (12, 30), "", "")));
        assert_eq!(after_vote(vec![vote.clone(), decided(1, 2, 3, 5, 11, "b")]), 1);
        assert_eq!(after_vote(vec![vote.clone(), decided(1, 2, 3, 5, 11, "c")]), 0);
        let ended = prepare_ended(1, 1, Outcome::Aborted);
        assert_eq!(after_vote(vec![ended, vote, closed(1, 12, 1)]), 1, "R12");
    }

    #[test]
    fn a_checked_span_does_not_hold_the_gaps_of_its_range() {
        let span = |start: &str, end: &str| KeyRange::new(Key::from(start), Key::from(end));
        let mut map = RangeMap::single(vec![]);
        map.entries[0].set = [span("a", "c"), span("e", "g")].into_iter().collect();
        let violations = |write| {
            let vote = Event::Voted(Voted {
                checked: vec![span("a", "g")],
                ..voted(1, 1, (10, 30), "", "")
            });
            let events = [opening(1, 1, (0, 0), 0), vote, write];
            judge_in(check, &map, &logged(events.map(|event| ("a-1", event)))).len()
        };
        let write = |key| decided(1, 2, 2, 5, 11, key);
        assert_eq!([write("d"), write("f")].map(violations), [0, 1]);
        let delete = |end| deleting("c", end, write(""));
        assert_eq!([delete("e"), delete("f")].map(violations), [0, 1]);
    }

    #[test]
    fn a_handed_over_vote_stays_open() {
        let after_move = |event| after_vote(vec![handed_opening(2, 4, (1, 3), 0), event]);
        assert_eq!(after_move(decided(2, 5, 2, 5, 11, "x")), 1);
        assert_eq!(after_move(closed(2, 10, 1)), 1);
        assert_eq!(after_move(decided(2, 5, 2, 5, 11, "z")), 0);
    }

    #[test]
    fn a_closed_timestamp_reaches_an_open_vote_only_after_its_end() {
        assert_eq!(after_vote(vec![closed(1, 9, 1)]), 0);
        assert_eq!(after_vote(vec![closed(1, 10, 1)]), 1);
        let ended = prepare_ended(1, 1, Outcome::Committed(Timestamp(12)));
        assert_eq!(after_vote(vec![ended, closed(1, 10, 1)]), 0);
    }
}
