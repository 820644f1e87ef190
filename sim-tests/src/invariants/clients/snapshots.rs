//! R6, I6. For every transaction T with snapshot s, every read of T that found version v of key k,
//! and every committed version w of k: v <= s, and not v < w <= s.
//!
//! If s is not known, the newest version that T saw replaces it, because s is not below that.
//!
//! A deletion whose outcome stayed unknown has no timestamp here. It may explain an absent key for
//! readers that had not ended when it began. The replay checks such reads.

use std::collections::BTreeMap;

use meridian_client::Timestamp;

use crate::history::{Moment, Txn};
use crate::invariants::{Evidence, Violation};

const NAME: &str = "R6 reads see the snapshot";

/// For each key and timestamp: the writer, and whether the version has a value.
type Versions<'a> = BTreeMap<&'a str, BTreeMap<Timestamp, (usize, bool)>>;
/// For each key: when the first transaction began that deletes it and may have committed.
type PerhapsDeleted<'a> = BTreeMap<&'a str, Moment>;

/// Checks every read of every transaction.
pub fn check(evidence: &Evidence<'_>) -> Vec<Violation> {
    check_all(evidence.txns)
}

fn check_all(txns: &[Txn]) -> Vec<Violation> {
    let mut versions = Versions::new();
    let mut perhaps_deleted = PerhapsDeleted::new();
    for txn in txns {
        if let Some(commit) = txn.commit() {
            for (key, value) in txn.effects() {
                let version = (txn.id, value.is_some());
                versions.entry(key).or_default().insert(commit, version);
            }
        } else if !txn.is_aborted() {
            let deleted = txn.effects().into_iter().filter(|(_, value)| value.is_none());
            for (key, _) in deleted {
                let since = perhaps_deleted.entry(key).or_insert(txn.began);
                *since = txn.began.min(*since);
            }
        }
    }
    txns.iter()
        .flat_map(|txn| check_one(txn, &versions, &perhaps_deleted))
        .collect()
}

fn check_one(txn: &Txn, versions: &Versions<'_>, perhaps_deleted: &PerhapsDeleted<'_>) -> Vec<Violation> {
    let found_at =
        |found: Option<&crate::history::Found>| found.map_or(Timestamp::ZERO, |found| found.timestamp);
    let newest = txn
        .reads()
        .map(|(_, found)| found_at(found))
        .max()
        .unwrap_or_default();
    let snapshot = txn.start().unwrap_or(newest);
    let mut violations = Vec::new();
    for (key, found) in txn.reads() {
        let is_in_time = |since: &Moment| txn.ended.is_none_or(|ended| *since <= ended);
        if found.is_none() && perhaps_deleted.get(key).is_some_and(is_in_time) {
            continue;
        }
        let at = found_at(found);
        if at > snapshot {
            let what = format!(
                "T{} read {key} at {}, after its snapshot {}",
                txn.id, at.0, snapshot.0
            );
            violations.push(Violation::new(NAME, what, [txn.id]));
        }
        let after = Timestamp(at.0 + 1);
        let missed = versions
            .get(key)
            .filter(|_| after <= snapshot)
            .and_then(|versions| versions.range(after..=snapshot).next_back());
        // A read that found nothing may have seen a deletion. One after the newest version that T
        // saw may still lie before s.
        let missed = missed.filter(|(_, (_, has_value))| found.is_some() || *has_value);
        let may_be_deleted = found.is_none() && txn.start().is_none() && {
            let later = versions
                .get(key)
                .into_iter()
                .flat_map(|versions| versions.range(snapshot..));
            later.into_iter().any(|(_, (_, has_value))| !has_value)
        };
        let missed = missed.filter(|_| !may_be_deleted);
        if let Some((missed, (writer, _))) = missed {
            let what = format!(
                "T{} read {key} at {} and missed T{writer}'s version at {}, its snapshot is {}",
                txn.id, at.0, missed.0, snapshot.0
            );
            violations.push(Violation::new(NAME, what, [*writer, txn.id]));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Found, Op, Outcome};

    /// Lasts from the moment `order` to the next one.
    fn txn(order: u64, outcome: Outcome, ops: Vec<Op>) -> Txn {
        let moment = |order| Moment {
            order,
            ..Moment::default()
        };
        Txn {
            began: moment(order),
            ended: Some(moment(order + 1)),
            ops,
            outcome,
            ..Txn::default()
        }
    }

    #[test]
    fn a_deletion_of_unknown_outcome_excuses_only_later_reads() {
        let write = |key: &str| Op::Write {
            key: key.to_owned(),
            value: "1".to_owned(),
        };
        let read = |key: &str, found| Op::Read {
            key: key.to_owned(),
            found,
            for_update: false,
        };
        let timestamp = Timestamp(7);
        let value = "1".to_owned();
        let writer = txn(0, Outcome::Committed(timestamp), vec![write("a"), write("b")]);
        let reads = vec![read("a", Some(Found { value, timestamp })), read("b", None)];
        let reader = txn(20, Outcome::Committed(Timestamp::ZERO), reads);
        for (began, violations) in [(10, 0), (30, 1)] {
            let deleter = txn(began, Outcome::Unknown, vec![Op::Delete { key: "b".to_owned() }]);
            assert_eq!(
                check_all(&[writer.clone(), reader.clone(), deleter]).len(),
                violations
            );
        }
    }
}
