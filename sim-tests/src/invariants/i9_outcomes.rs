//! I9. For every transaction T: no node reports *aborted* if T committed, nor *committed* (at c)
//! unless T committed (at c); and T is applied at most once.
//!
//! T committed if its record is in the committed log, wherever the run ends. A committed record
//! must be committed when the owner reports it, and so must T's `Barred` record when a question
//! about the outcome is answered with *aborted*. A `Barred` record counts for its own stream only:
//! a question goes to all streams, and only the home's answer matters. If query processors run a
//! transaction again under the same id (R22), each run is identified by its start and
//! its node: two copies of a request that wait for the same snapshot have the same start.

use std::collections::BTreeMap;

use meridian_types::{Lsn, StreamId, Timestamp, TxnId};

use super::{Log, Violation};
use crate::events::{Decided, Event, Outcome, Short};

const NAME: &str = "I9 outcomes";

/// The committed records of each transaction.
type Commits<'a> = BTreeMap<TxnId, Vec<(usize, &'a Decided)>>;

/// Checks every reported outcome.
pub fn check(log: &Log<'_>) -> Vec<Violation> {
    let mut commits: Commits<'_> = BTreeMap::new();
    for (index, decided) in log.committed() {
        commits.entry(decided.txn).or_default().push((index, decided));
    }
    let mut violations = Vec::new();
    for (txn, records) in commits.iter().filter(|(_, records)| records.len() > 1) {
        let what = format!("{} was committed {} times", Short(*txn), records.len());
        let shown_by = records.iter().map(|(index, _)| *index);
        violations.push(Violation::shown(NAME, what, log.events, shown_by));
    }
    let bars = bars(log);
    let mut counted: BTreeMap<(&str, StreamId), Lsn> = BTreeMap::new();
    for (index, logged) in log.all() {
        if let Event::Counted { stream, at, .. } = &logged.event {
            let known = counted.entry((&*logged.node, *stream)).or_default();
            *known = (*known).max(at.lsn);
        }
        let wrong = match &logged.event {
            Event::Answered { stream, at, commit } => {
                let known = counted
                    .get(&(&*logged.node, *stream))
                    .copied()
                    .unwrap_or_default();
                let decided = log.decided(*stream, *at);
                if at.lsn > known {
                    Some((
                        format!("{at} is reported before it is known to be committed"),
                        None,
                    ))
                } else if decided.is_none_or(|(_, decided)| decided.commit != *commit) {
                    let what = format!("{at} is reported with another timestamp than the one decided");
                    Some((what, decided.map(|(index, _)| index)))
                } else {
                    None
                }
            }
            Event::Told {
                txn,
                outcome: Outcome::Aborted,
            } if !commits.contains_key(txn) && bars.get(txn).is_none_or(|barred| *barred > index) => Some((
                format!(
                    "{} is reported as aborted before it is durably barred",
                    Short(*txn)
                ),
                None,
            )),
            Event::Ended {
                txn,
                start,
                outcome: Outcome::Aborted,
            } if commits.contains_key(txn) && has_unaborted_run(log, *txn, *start) => None,
            event => told_wrongly(log, &commits, event),
        };
        if let Some((what, against)) = wrong {
            let shown_by = against.into_iter().chain([index]);
            violations.push(Violation::shown(NAME, what, log.events, shown_by));
        }
    }
    violations
}

/// For each transaction with a committed `Barred` record, the first event that shows it as
/// committed.
fn bars(log: &Log<'_>) -> BTreeMap<TxnId, usize> {
    let mut bars: BTreeMap<TxnId, usize> = BTreeMap::new();
    for stream in log.streams.values() {
        for entry in stream.committed.values() {
            let records = stream.records.get(&entry.at).into_iter().flatten();
            for event in records.filter_map(|index| log.event(*index)) {
                if let Event::Barred { txn, .. } = event {
                    let first = bars.entry(*txn).or_insert(entry.index);
                    *first = entry.index.min(*first);
                }
            }
        }
    }
    bars
}

/// Whether some node began more runs of `txn` at `start` than it reported as aborted. Then the
/// commit may be that of the remaining run.
fn has_unaborted_run(log: &Log<'_>, txn: TxnId, start: Timestamp) -> bool {
    let mut runs: BTreeMap<&str, i32> = BTreeMap::new();
    for (_, logged) in log.all().filter(|(_, logged)| logged.event.txn() == Some(txn)) {
        match &logged.event {
            Event::Started { start: at, .. } if *at == start => *runs.entry(&logged.node).or_default() += 1,
            Event::Ended {
                start: at,
                outcome: Outcome::Aborted,
                ..
            } if *at == start => *runs.entry(&logged.node).or_default() -= 1,
            _ => {}
        }
    }
    runs.values().any(|open| *open > 0)
}

/// Why the reported outcome is wrong, and the decision that it contradicts.
fn told_wrongly(log: &Log<'_>, commits: &Commits<'_>, event: &Event) -> Option<(String, Option<usize>)> {
    let txn = event.txn()?;
    let records = commits.get(&txn).map(Vec::as_slice).unwrap_or_default();
    let find = |holds: &dyn Fn(&Decided) -> bool| records.iter().find(|(_, decided)| holds(decided));
    let against = match event {
        Event::Ended {
            outcome: Outcome::Committed(commit),
            ..
        }
        | Event::Told {
            outcome: Outcome::Committed(commit),
            ..
        } => {
            let is_true = *commit == Timestamp::ZERO || find(&|decided| decided.commit == *commit).is_some();
            let other = records.first().map(|(index, _)| *index);
            return (!is_true).then(|| {
                (
                    format!("{} is reported as committed, but is not", Short(txn)),
                    other,
                )
            });
        }
        Event::Ended {
            outcome: Outcome::Aborted,
            start,
            ..
        } => find(&|decided| decided.start == *start),
        Event::Told {
            outcome: Outcome::Aborted,
            ..
        } => records.first(),
        Event::GivenUp {
            stream,
            attempt,
            home_epoch,
            ..
        } => find(&|decided| {
            decided.stream == *stream && decided.attempt == *attempt && decided.at.epoch == *home_epoch
        }),
        Event::PrepareEnded {
            attempt,
            home,
            home_epoch,
            outcome: Outcome::Aborted,
            ..
        } => find(&|decided| {
            decided.stream == *home && decided.attempt == *attempt && decided.at.epoch == *home_epoch
        }),
        Event::Barred { stream, at, .. } => {
            let committed = log.streams.get(stream)?.committed.get(&at.lsn)?;
            find(&|decided| decided.stream == *stream).filter(|_| committed.at == *at)
        }
        _ => None,
    };
    against.map(|(index, _)| {
        (
            format!("{} is reported as aborted, but committed", Short(txn)),
            Some(*index),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{
        answered, barred, committed, counted, decided, ended, given_up, in_stream, judge, opening, started,
        told,
    };

    /// T1 commits at 10; T2 is decided and not committed.
    fn history(more: impl IntoIterator<Item = (&'static str, Event)>) -> Vec<String> {
        let events = vec![
            ("a-1", opening(1, 1, (0, 0), 0)),
            ("a-1", decided(1, 2, 1, 5, 10, "x")),
            ("a-1", decided(1, 3, 2, 5, 11, "y")),
            ("a-1", counted(1, 1, 2)),
            ("a-2", opening(2, 3, (1, 2), 50)),
        ];
        judge(check, events.into_iter().chain(more))
    }

    #[test]
    fn correct_outcomes_pass() {
        let truth = [
            ("a-1", answered(1, 2, 10)),
            ("q-1", committed(1, 5, 10)),
            ("q-2", told(1, Outcome::Committed(Timestamp(10)))),
            ("q-1", ended(2, 5, Outcome::Unknown)),
            ("a-2", given_up(2, 2, 1)),
            ("a-2", barred(2, 4, 2)),
            ("a-2", counted(2, 2, 4)),
            ("q-2", told(2, Outcome::Aborted)),
            ("q-2", committed(3, 5, 0)),
            ("q-2", ended(1, 4, Outcome::Aborted)),
        ];
        assert_eq!(history(truth), [""; 0]);
    }

    #[test]
    fn a_committed_transaction_reported_as_aborted_is_a_violation_at_any_node() {
        assert_eq!(history([("q-1", ended(1, 5, Outcome::Aborted))]).len(), 1);
        assert_eq!(history([("q-1", told(1, Outcome::Aborted))]).len(), 1);
        assert_eq!(history([("a-2", given_up(2, 1, 1))]).len(), 1);
        let bar = [("a-2", barred(2, 4, 1)), ("a-2", counted(2, 2, 4))];
        assert_eq!(history(bar).len(), 1);
    }

    #[test]
    fn of_two_runs_with_one_start_only_one_may_be_reported_as_aborted() {
        let mut events = vec![
            ("q-1", started(1, 5)),
            ("q-2", started(1, 5)),
            ("q-2", ended(1, 5, Outcome::Aborted)),
        ];
        assert_eq!(history(events.clone()), [""; 0]);
        events.push(("q-1", ended(1, 5, Outcome::Aborted)));
        assert_eq!(history(events).len(), 2);
        let alone = [("q-1", started(1, 5)), ("q-1", ended(1, 5, Outcome::Aborted))];
        assert_eq!(history(alone).len(), 1);
    }

    #[test]
    fn a_bar_outside_the_home_stream_does_not_count() {
        let elsewhere = [
            ("a-3", in_stream(2, opening(1, 1, (0, 0), 0))),
            ("a-3", in_stream(2, barred(1, 2, 1))),
            ("a-3", in_stream(2, counted(1, 1, 2))),
            ("q-2", told(1, Outcome::Committed(Timestamp(10)))),
        ];
        assert_eq!(history(elsewhere), [""; 0]);
    }

    #[test]
    fn the_first_of_several_bars_counts() {
        let events = [
            ("a-3", in_stream(2, opening(1, 1, (0, 0), 0))),
            ("a-3", in_stream(2, barred(1, 2, 2))),
            ("a-3", in_stream(2, counted(1, 1, 2))),
            ("q-1", told(2, Outcome::Aborted)),
            ("a-2", barred(2, 4, 2)),
            ("a-2", counted(2, 2, 4)),
        ];
        assert_eq!(history(events), [""; 0]);
    }

    #[test]
    fn aborted_is_reported_only_after_the_bar_is_committed() {
        let bar = |told_at: usize| {
            let mut events = vec![("a-2", barred(2, 4, 2)), ("a-2", counted(2, 2, 4))];
            events.insert(told_at, ("q-1", told(2, Outcome::Aborted)));
            events
        };
        assert_eq!(history(bar(2)), [""; 0]);
        assert_eq!(history(bar(1)).len(), 1);
    }

    #[test]
    fn a_false_wrong_or_early_commit_report_is_a_violation() {
        assert_eq!(history([("q-1", committed(2, 5, 11))]).len(), 1);
        assert_eq!(history([("q-1", committed(1, 5, 12))]).len(), 1);
        assert_eq!(history([("a-1", answered(1, 2, 11))]).len(), 1);
        assert_eq!(
            history([("a-2", answered(1, 2, 10))]).len(),
            1,
            "a-2 has not counted it"
        );
    }

    #[test]
    fn a_transaction_committed_twice_is_found() {
        let again = [("a-2", decided(2, 4, 1, 5, 60, "x")), ("a-2", counted(2, 2, 4))];
        assert_eq!(history(again).len(), 1);
    }
}
