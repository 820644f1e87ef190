//! R3, commit wait. No client is told "committed" before the commit timestamp has passed:
//! true time > commit.
//!
//! R4, uncertainty wait. No read is answered before the timestamps of all versions that it
//! consulted: true time >= version.
//!
//! Nodes know true time only within a bound. As `earliest` is never above true time, the rules
//! imply this. I1 depends on it, and both are checked only while all clocks keep their bounds.

use super::{Log, Violation};
use crate::events::{Event, Outcome, Seconds, Short};

/// Checks every acknowledgement and every answered read.
pub fn check(log: &Log<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (index, logged) in log.all() {
        let now = Seconds(logged.now);
        let (name, what) = match &logged.event {
            Event::Ended {
                txn,
                outcome: Outcome::Committed(commit),
                ..
            }
            | Event::Told {
                txn,
                outcome: Outcome::Committed(commit),
            } if logged.now <= *commit => {
                let (txn, commit) = (Short(*txn), Seconds(*commit));
                (
                    "R3 commit wait",
                    format!("at {now}, {txn} is reported as committed at {commit}"),
                )
            }
            Event::Shown { newest, .. } if logged.now < *newest => {
                let newest = Seconds(*newest);
                (
                    "R4 uncertainty wait",
                    format!("at {now} a read shows a version of {newest}"),
                )
            }
            _ => continue,
        };
        violations.push(Violation::shown(name, what, log.events, [index]));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{committed, judge_all, logged_at, shown};

    #[test]
    fn reported_timestamps_are_in_the_past() {
        let good = [
            (11, "q-1", committed(1, 5, 10)),
            (10, "s-1", shown(12, 10)),
            (1, "s-1", shown(12, 0)),
        ];
        assert_eq!(judge_all(check, &logged_at(good)), [""; 0]);
        let early = [(10, "q-1", committed(1, 5, 10)), (9, "s-1", shown(12, 10))];
        assert_eq!(judge_all(check, &logged_at(early)).len(), 2);
    }
}
