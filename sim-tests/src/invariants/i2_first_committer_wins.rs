//! I2, first committer wins. For all committed T1, T2 that wrote the same key:
//! T1.commit <= T2.start or T2.commit <= T1.start.
//!
//! Checks all committed records, acknowledged or not, with the starts that their owners used. A
//! transaction that read nothing counts as begun just before its commit. So does one whose addition
//! to the key was repeated (R26).

use super::log::writes;
use super::{Log, Violation};
use crate::events::{Event, Short};

const NAME: &str = "I2 first committer wins";

/// Compares neighbours by commit timestamp for each key. If neighbours do not overlap, no pair
/// does.
pub fn check(log: &Log<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (key, versions) in writes(log) {
        for pair in versions.windows(2) {
            let [(_, first), (_, second)] = *pair else {
                continue;
            };
            if let (Some(Event::Decided(one)), Some(Event::Decided(two))) =
                (log.event(first), log.event(second))
                && one.commit > two.start
                && !two.is_blind
                && !two.has_repeated(key)
            {
                let (one, two) = (Short(one.txn), Short(two.txn));
                let what = format!("{one} and {two} overlap and both wrote {}", key.escape_ascii());
                violations.push(Violation::shown(NAME, what, log.events, [first, second]));
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{changed, counted, decided, deleting, judge, opening};

    #[test]
    fn consecutive_writers_do_not_conflict() {
        let good = [
            ("a-1", opening(1, 1, (0, 0), 0)),
            ("a-1", decided(1, 2, 1, 5, 10, "k l")),
            ("a-1", decided(1, 3, 2, 10, 20, "k")),
            ("a-1", decided(1, 4, 3, 5, 21, "m")),
            ("a-1", counted(1, 1, 4)),
        ];
        assert_eq!(judge(check, good), [""; 0]);
    }

    #[test]
    fn a_transaction_without_reads_overlaps_only_with_later_readers() {
        let blindly = |number: u64, start, commit| {
            let mut event = decided(1, number + 1, number.into(), start, commit, "k");
            if let Event::Decided(decided) = &mut event {
                decided.is_blind = true;
            }
            ("a-1", event)
        };
        let mut history = vec![
            ("a-1", opening(1, 1, (0, 0), 0)),
            blindly(1, 5, 10),
            blindly(2, 5, 11),
            ("a-1", counted(1, 1, 3)),
        ];
        assert_eq!(judge(check, history.clone()), [""; 0]);
        history.insert(3, ("a-1", decided(1, 4, 3, 10, 12, "k")));
        history.push(("a-1", counted(1, 1, 4)));
        assert_eq!(judge(check, history).len(), 1);
    }

    #[test]
    fn a_repeated_addition_excuses_only_its_own_key() {
        let history = |written| {
            let second = decided(1, 3, 2, 5, 20, written);
            [
                ("a-1", opening(1, 1, (0, 0), 0)),
                ("a-1", decided(1, 2, 1, 5, 10, "k n")),
                ("a-1", changed(second, |second| second.repeated.push("n".into()))),
                ("a-1", counted(1, 1, 3)),
            ]
        };
        assert_eq!(judge(check, history("n")), [""; 0]);
        assert_eq!(judge(check, history("k n")).len(), 1);
    }

    #[test]
    fn a_deleted_range_counts_as_a_write_of_each_of_its_keys() {
        let history = |start| {
            [
                ("a-1", opening(1, 1, (0, 0), 0)),
                ("a-1", deleting("j", "m", decided(1, 2, 1, 5, 10, "a"))),
                ("a-1", decided(1, 3, 2, start, 20, "k")),
                ("a-1", counted(1, 1, 3)),
            ]
        };
        assert_eq!(judge(check, history(10)), [""; 0]);
        assert_eq!(judge(check, history(9)).len(), 1);
    }

    #[test]
    fn overlapping_committed_writers_are_reported() {
        let history = |up_to| {
            [
                ("a-1", opening(1, 1, (0, 0), 0)),
                ("a-1", decided(1, 2, 1, 5, 10, "k")),
                ("a-1", decided(1, 3, 2, 9, 20, "j k")),
                ("a-1", counted(1, 1, up_to)),
            ]
        };
        assert_eq!(judge(check, history(2)), [""; 0]);
        assert_eq!(judge(check, history(3)).len(), 1);
    }
}
