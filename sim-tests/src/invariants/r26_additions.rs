//! R26. For every committed T of which an addition was repeated: no other transaction committed a W
//! in one of T's `addition_reads`, in any range, with T.first_start < W.commit < T.commit. And if
//! a participant has repeated it on one of its own records, that very record was committed before T
//! was decided.
//!
//! So T equals a transaction that has run again. Events hold no values: the workloads that add
//! check those.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{Epoch, Key, Position, StreamId, Timestamp, TxnId};

use super::log::versions;
use super::{Log, Violation};
use crate::events::{Decided, Event, Short, Voted};

const NAME: &str = "R26 a repeated addition equals a new run";

type Attempt = (TxnId, u32, StreamId, Epoch);

fn attempt_of(decided: &Decided) -> Attempt {
    (decided.txn, decided.attempt, decided.stream, decided.at.epoch)
}

fn voted_on(voted: &Voted) -> Attempt {
    (voted.txn, voted.attempt, voted.home, voted.home_epoch)
}

/// Checks each such transaction.
pub fn check(log: &Log<'_>) -> Vec<Violation> {
    let mut violations = changed_reads(log);
    violations.extend(uncommitted_bases(log));
    violations
}

fn changed_reads(log: &Log<'_>) -> Vec<Violation> {
    let versions = versions(log);
    let mut elsewhere: BTreeMap<Attempt, Vec<&Key>> = BTreeMap::new();
    let mut refreshed = BTreeSet::new();
    for (_, logged) in log.all() {
        match &logged.event {
            Event::Voted(voted) => {
                let reads = elsewhere.entry(voted_on(voted)).or_default();
                reads.extend(&voted.addition_reads);
            }
            Event::Refreshed { txn, start } => refreshed.extend([(*txn, *start)]),
            _ => {}
        }
    }
    let mut violations = Vec::new();
    for (index, decided) in log
        .committed()
        .filter(|(_, decided)| !decided.repeated.is_empty())
    {
        let txn = Short(decided.txn);
        let voted = elsewhere.remove(&attempt_of(decided)).unwrap_or_default();
        // A further run (R22a) names a time before its snapshot, which participants do not learn.
        let counts = voted.is_empty() || refreshed.contains(&(decided.txn, decided.start));
        let since = decided.first_start.filter(|_| counts).unwrap_or(decided.start);
        let is_during = |commit: Timestamp| since < commit && commit < decided.commit;
        for key in decided.addition_reads.iter().chain(voted) {
            let mut of_key = versions.get(key.as_ref()).into_iter().flatten();
            if let Some((_, writer)) = of_key.find(|(commit, _)| is_during(*commit)) {
                let what = format!("{txn} repeats an addition, and read {key}, which has changed");
                violations.push(Violation::shown(NAME, what, log.events, [*writer, index]));
            }
        }
    }
    violations
}

fn uncommitted_bases(log: &Log<'_>) -> Vec<Violation> {
    let mut last_records: BTreeMap<(StreamId, Epoch, &Key), (Position, usize)> = BTreeMap::new();
    // The votes on each key, with the voter's last record of it.
    let mut votes: BTreeMap<_, Vec<(&Voted, _)>> = BTreeMap::new();
    let mut violations = Vec::new();
    for (index, logged) in log.all() {
        match &logged.event {
            Event::Voted(voted) => {
                for key in &voted.written {
                    let basis = last_records.get(&(voted.stream, voted.epoch, key)).copied();
                    votes
                        .entry((voted_on(voted), key))
                        .or_default()
                        .push((voted, basis));
                }
            }
            Event::Decided(decided) => {
                for key in &decided.repeated {
                    // The commit timestamp shows which vote the home has counted: a new vote lies
                    // above the promises of earlier owners (R18). One that is repeated, also after
                    // a handover, has the bounds of the first, and no other values.
                    let mut of_key = votes.get(&(attempt_of(decided), key)).into_iter().flatten();
                    let counted =
                        of_key.find(|(vote, _)| (vote.lower..=vote.promise).contains(&decided.commit));
                    if let Some((vote, Some((at, record)))) = counted
                        && committed_by(log, vote.stream, *at) > index
                    {
                        let what = format!("{} builds on a write of {key} in flight", Short(decided.txn));
                        violations.push(Violation::shown(NAME, what, log.events, [*record, index]));
                    }
                }
                for key in &decided.written {
                    last_records.insert((decided.stream, decided.at.epoch, key), (decided.at, index));
                }
            }
            _ => {}
        }
    }
    violations
}

/// The first event that shows the entry as committed; `usize::MAX` if it never is.
fn committed_by(log: &Log<'_>, stream: StreamId, at: Position) -> usize {
    let entry = log
        .streams
        .get(&stream)
        .and_then(|log| log.committed.get(&at.lsn));
    entry
        .filter(|entry| entry.at == at)
        .map_or(usize::MAX, |entry| entry.index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{changed, counted, decided, judge, opening, txn, voted};

    /// A vote of stream 1 on T2, whose home is `home`.
    fn vote(home: u64, written: &str, read: &str) -> Event {
        Event::Voted(Voted {
            home: StreamId(home),
            addition_reads: vec![read.into()],
            ..voted(1, 2, (8, 30), written, "")
        })
    }

    #[test]
    fn other_reads_must_be_unchanged_if_an_addition_is_repeated() {
        let history = |at_home: &str, in_vote| {
            let repeating = changed(decided(1, 3, 2, 5, 20, "n"), |decided| {
                decided.repeated = vec!["n".into()];
                decided.addition_reads = vec![at_home.into()];
            });
            let events = [
                opening(1, 1, (0, 0), 0),
                decided(1, 2, 1, 5, 10, "n y"),
                vote(1, "", in_vote),
                repeating,
                counted(1, 1, 3),
            ];
            judge(check, events.map(|event| ("a-1", event))).len()
        };
        assert_eq!(
            [history("x", "x"), history("y", "x"), history("x", "y")],
            [0, 1, 1]
        );
    }

    #[test]
    fn other_reads_count_from_the_first_snapshot() {
        let history = |at_home: &str, before: &[Event]| {
            let repeating = changed(decided(1, 3, 2, 15, 20, "n"), |decided| {
                (decided.first_start, decided.repeated) = (Some(Timestamp(5)), vec!["n".into()]);
                decided.addition_reads = vec![at_home.into()];
            });
            let first = [opening(1, 1, (0, 0), 0), decided(1, 2, 1, 5, 10, "y")];
            let events = [&first, before, &[repeating, counted(1, 1, 3)]].concat();
            judge(check, events.into_iter().map(|event| ("a-1", event))).len()
        };
        assert_eq!([history("x", &[]), history("y", &[])], [0, 1]);
        let (txn, start) = (txn(2), Timestamp(15));
        let events = [vote(1, "", "y"), Event::Refreshed { txn, start }];
        assert_eq!([history("x", &events[..1]), history("x", &events)], [0, 1]);
    }

    /// The violations if stream 1 votes from 8 to 30 on top of its record e1/2, then these events
    /// happen, and then the home commits.
    fn after_vote(then: &[Event], commit: u64) -> usize {
        let repeating = changed(decided(1, 2, 2, 5, commit, "n"), |decided| {
            (decided.stream, decided.repeated) = (StreamId(2), vec!["n".into()]);
        });
        let events = [
            opening(1, 1, (0, 0), 0),
            decided(1, 2, 1, 5, 10, "n"),
            vote(2, "n", "x"),
        ];
        let events = [&events, then, &[repeating]].concat();
        judge(check, events.into_iter().map(|event| ("a-1", event))).len()
    }

    #[test]
    fn a_participant_builds_only_on_committed_records() {
        assert_eq!(after_vote(&[counted(1, 1, 2)], 20), 0);
        assert_eq!(after_vote(&[counted(1, 1, 1)], 20), 1);
    }

    #[test]
    fn only_the_counted_vote_of_two_owners_is_judged() {
        // A takeover drops the record, and the new owner votes too.
        let again = |bounds| {
            let vote = Event::Voted(voted(2, 2, bounds, "n", ""));
            [opening(2, 2, (1, 1), 30), counted(2, 2, 2), vote]
        };
        assert_eq!(after_vote(&again((31, 50)), 40), 0);
        assert_eq!(after_vote(&again((31, 50)), 20), 1, "the old vote");
        assert_eq!(after_vote(&again((8, 30)), 20), 1, "its repetition");

        let mut events = vec![counted(1, 1, 2), opening(2, 3, (1, 2), 30), counted(2, 2, 3)];
        events.push(decided(2, 4, 3, 30, 31, "n"));
        events.push(Event::Voted(voted(2, 2, (32, 50), "n", "")));
        assert_eq!(after_vote(&events, 20), 0);
        assert_eq!(after_vote(&events, 40), 1, "the new vote");
    }
}
