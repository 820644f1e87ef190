//! R26. For every committed T of which an addition was repeated: T has no participants, and no
//! other transaction committed a W in one of T's `addition_reads` with
//! T.start < W.commit < T.commit.
//!
//! So T equals a transaction that has run again. Events hold no values: the workloads that add
//! check those.

use meridian_types::Timestamp;

use super::log::versions;
use super::{Log, Violation};
use crate::events::Short;

const NAME: &str = "R26 a repeated addition equals a new run";

/// Compares the other reads of each such transaction with their versions.
pub fn check(log: &Log<'_>) -> Vec<Violation> {
    let versions = versions(log);
    let mut violations = Vec::new();
    for (index, decided) in log
        .committed()
        .filter(|(_, decided)| !decided.repeated.is_empty())
    {
        let txn = Short(decided.txn);
        if !decided.participants.is_empty() {
            let what = format!("{txn} repeats an addition, and commits across ranges");
            violations.push(Violation::shown(NAME, what, log.events, [index]));
        }
        let is_during = |commit: Timestamp| decided.start < commit && commit < decided.commit;
        for key in &decided.addition_reads {
            let mut of_key = versions.get(key.as_ref()).into_iter().flatten();
            if let Some((_, writer)) = of_key.find(|(commit, _)| is_during(*commit)) {
                let what = format!("{txn} repeats an addition, and read {key}, which has changed");
                violations.push(Violation::shown(NAME, what, log.events, [*writer, index]));
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use meridian_types::StreamId;

    use super::*;
    use crate::events::Decided;
    use crate::invariants::testing::{changed, counted, decided, judge, opening};

    #[test]
    fn other_reads_must_be_unchanged_if_an_addition_is_repeated() {
        let history = |change: fn(&mut Decided)| {
            let repeating = changed(decided(1, 3, 2, 5, 20, "n"), |decided| {
                decided.repeated = vec!["n".into()];
                decided.addition_reads = vec!["x".into()];
                change(decided);
            });
            let events = [
                opening(1, 1, (0, 0), 0),
                decided(1, 2, 1, 5, 10, "n y"),
                repeating,
                counted(1, 1, 3),
            ];
            judge(check, events.map(|event| ("a-1", event))).len()
        };
        assert_eq!(history(|_| {}), 0);
        assert_eq!(history(|decided| decided.addition_reads.push("y".into())), 1);
        assert_eq!(history(|decided| decided.participants.push(StreamId(2))), 1);
    }
}
