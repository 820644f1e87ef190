//! R26. For every committed T of which an addition was repeated: no other transaction committed a W
//! in one of T's `addition_reads`, in any range, with T.start < W.commit < T.commit. And if a
//! participant has repeated it on one of its own records, that was committed before T was decided.
//!
//! So T equals a transaction that has run again. Events hold no values: the workloads that add
//! check those.

use std::collections::BTreeMap;

use meridian_types::{Epoch, Key, Lsn, StreamId, Timestamp, TxnId};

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
    for (_, logged) in log.all() {
        if let Event::Voted(voted) = &logged.event {
            elsewhere
                .entry(voted_on(voted))
                .or_default()
                .extend(&voted.addition_reads);
        }
    }
    let mut violations = Vec::new();
    for (index, decided) in log
        .committed()
        .filter(|(_, decided)| !decided.repeated.is_empty())
    {
        let txn = Short(decided.txn);
        let is_during = |commit: Timestamp| decided.start < commit && commit < decided.commit;
        let voted = elsewhere.remove(&attempt_of(decided)).unwrap_or_default();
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
    let mut counted: BTreeMap<StreamId, Lsn> = BTreeMap::new();
    let mut last_records: BTreeMap<(StreamId, Epoch, &Key), (Lsn, usize)> = BTreeMap::new();
    let mut bases = BTreeMap::new();
    let mut violations = Vec::new();
    for (index, logged) in log.all() {
        match &logged.event {
            Event::Counted { stream, at, .. } => {
                let known = counted.entry(*stream).or_default();
                *known = at.lsn.max(*known);
            }
            Event::Voted(voted) => {
                for key in &voted.written {
                    let last = last_records.get(&(voted.stream, voted.epoch, key)).copied();
                    // A repeated vote has the values of the first.
                    bases
                        .entry((voted_on(voted), key))
                        .or_insert((voted.stream, last));
                }
            }
            Event::Decided(decided) => {
                for key in &decided.repeated {
                    if let Some((stream, Some((lsn, basis)))) = bases.get(&(attempt_of(decided), key))
                        && counted.get(stream).is_none_or(|known| known < lsn)
                    {
                        let what = format!("{} builds on a write of {key} in flight", Short(decided.txn));
                        violations.push(Violation::shown(NAME, what, log.events, [*basis, index]));
                    }
                }
                for key in &decided.written {
                    last_records.insert((decided.stream, decided.at.epoch, key), (decided.at.lsn, index));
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
    use crate::invariants::testing::{changed, counted, decided, judge, opening, voted};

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
    fn a_participant_builds_only_on_committed_records() {
        let history = |up_to| {
            let repeating = changed(decided(1, 2, 2, 5, 20, "n"), |decided| {
                (decided.stream, decided.repeated) = (StreamId(2), vec!["n".into()]);
            });
            let events = [
                opening(1, 1, (0, 0), 0),
                decided(1, 2, 1, 5, 10, "n"),
                vote(2, "n", "x"),
                counted(1, 1, up_to),
                repeating,
            ];
            judge(check, events.map(|event| ("a-1", event))).len()
        };
        assert_eq!([history(2), history(1)], [0, 1]);
    }
}
