//! R25: I2 and I2s from earlier snapshots. For every committed T and every key k that T checks
//! since s: no other transaction committed a W in k with s < W.commit < T.commit.
//!
//! A key whose addition was repeated is exempt, because T has built on W (R26).

use std::collections::BTreeMap;

use meridian_types::{KeyRange, Timestamp, TxnId};

use super::log::versions;
use super::{Log, Violation};
use crate::events::{Event, Seconds, Short};

const NAME: &str = "R25 keys are checked from their first snapshot";

/// Compares every such key of every committed transaction with its versions.
pub fn check(log: &Log<'_>) -> Vec<Violation> {
    let versions = versions(log);
    let mut elsewhere: BTreeMap<(TxnId, u32), Vec<&(Timestamp, KeyRange)>> = BTreeMap::new();
    for (_, logged) in log.all() {
        if let Event::Voted(voted) = &logged.event {
            let earlier = elsewhere.entry((voted.txn, voted.attempt)).or_default();
            earlier.extend(&voted.earlier);
        }
    }
    let mut violations = Vec::new();
    for (index, decided) in log.committed() {
        let voted = elsewhere.get(&(decided.txn, decided.attempt));
        for (since, keys) in decided.earlier.iter().chain(voted.into_iter().flatten().copied()) {
            let keys = versions.range::<[u8], _>(keys.bounds());
            for (key, versions) in keys.filter(|(key, _)| !decided.has_repeated(key)) {
                let is_during = |commit: Timestamp| *since < commit && commit < decided.commit;
                if let Some((_, writer)) = versions.iter().find(|(commit, _)| is_during(*commit)) {
                    let (txn, key, since) = (Short(decided.txn), key.escape_ascii(), Seconds(*since));
                    let what = format!("{txn} checks {key} since {since}, and another transaction wrote it");
                    violations.push(Violation::shown(NAME, what, log.events, [*writer, index]));
                }
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::Voted;
    use crate::invariants::testing::{changed, counted, decided, judge, opening, voted};

    /// `x` is written at 10, before the last snapshot of T2.
    fn history(vote: Voted, second: Event) -> usize {
        let events = [
            opening(1, 1, (0, 0), 0),
            decided(1, 2, 1, 5, 10, "x"),
            Event::Voted(vote),
            second,
            counted(1, 1, 3),
        ];
        judge(check, events.map(|event| ("a-1", event))).len()
    }

    fn since(snapshot: u64) -> Vec<(Timestamp, KeyRange)> {
        vec![(Timestamp(snapshot), KeyRange::point("x".into()))]
    }

    #[test]
    fn a_write_between_two_snapshots_is_a_conflict_unless_an_addition_builds_on_it() {
        let at_home = |snapshot, repeated: &[&str]| {
            let second = changed(decided(1, 3, 2, 15, 20, "x"), |decided| {
                decided.earlier = since(snapshot);
                decided.repeated = repeated.iter().map(|key| (*key).into()).collect();
            });
            history(voted(1, 2, (8, 30), "", ""), second)
        };
        assert_eq!([at_home(10, &[]), at_home(9, &[]), at_home(9, &["x"])], [0, 1, 0]);
    }

    #[test]
    fn keys_of_other_ranges_count() {
        let in_vote = |snapshot| {
            let vote = Voted {
                earlier: since(snapshot),
                ..voted(1, 2, (8, 30), "", "")
            };
            history(vote, decided(1, 3, 2, 15, 20, "y"))
        };
        assert_eq!([in_vote(10), in_vote(9)], [0, 1]);
    }
}
