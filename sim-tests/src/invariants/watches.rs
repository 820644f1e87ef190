//! R21. For every watch of keys K that began after s, and every progress mark m of it:
//!
//! - before m it got exactly the transactions with s < commit <= m that touch K: whole within K,
//!   once, and in commit order. None of them arrives after m;
//! - its snapshot has the rows of K at s, so a copy built from its events equals a scan at m;
//! - if clocks keep their bounds, no event arrives before its timestamp has passed (R3), and a read
//!   that begins after an event sees it.
//!
//! After its snapshot, a watch ends only because its position is too old.

use std::collections::BTreeSet;

use meridian_client::Row;
use meridian_types::{Key, KeyRange, Timestamp, TxnId};

use super::Violation;
use super::commits::{Commit, Rows};
use crate::history::Txn;

const NAME: &str = "R21 a watch reports what was committed";

/// What the client of a watch saw.
#[derive(Clone, Debug)]
pub enum Seen {
    /// Rows of the snapshot.
    Rows(Vec<Row>),
    /// A transaction.
    Commit(Commit),
    /// A progress mark.
    Mark(Timestamp),
    /// The result of a scan at the last mark.
    Scan(Vec<Row>),
    /// The version that a read found of a key that the last transaction had set.
    Read(Key, Option<Timestamp>),
    /// An error that a watch must not have.
    Failure(String),
}

/// One watch.
#[derive(Clone, Debug)]
pub struct Watched {
    /// Its client.
    pub name: String,
    /// Its keys.
    pub keys: KeyRange,
    /// The position at which it began.
    pub after: Timestamp,
    /// Whether it began with the rows at that position.
    pub has_snapshot: bool,
    /// In order, each with the true time; the largest timestamp if that is not known.
    pub seen: Vec<(Timestamp, Seen)>,
}

impl Watched {
    /// Its transactions, and its last mark.
    pub fn commits(&self) -> (Vec<Commit>, Timestamp) {
        let (mut commits, mut through) = (Vec::new(), self.after);
        for (_, seen) in &self.seen {
            match seen {
                Seen::Commit(commit) => commits.push(commit.clone()),
                Seen::Mark(mark) => through = *mark,
                _ => {}
            }
        }
        (commits, through)
    }
}

/// Compares a watch with `commits`, which are in commit order and complete up to `through`.
pub fn check(
    watched: &Watched,
    commits: &[Commit],
    through: Timestamp,
    has_good_clocks: bool,
) -> Option<Violation> {
    let what = replay(watched, commits, through, has_good_clocks).err()?;
    let (name, keys, after) = (&watched.name, &watched.keys, watched.after);
    Some(Violation::new(
        NAME,
        format!("{name}, on {keys:?} after {after}: {what}"),
        [],
    ))
}

fn replay(
    watched: &Watched,
    commits: &[Commit],
    through: Timestamp,
    has_good_clocks: bool,
) -> Result<(), String> {
    let within = |commit: &Commit| commit.within(&watched.keys);
    let (before, later) = commits.split_at(commits.partition_point(|commit| commit.at <= watched.after));
    let mut expected = later.iter().filter_map(within).peekable();
    let (mut copy, mut arrived) = (Rows::new(), Vec::new());
    // The last mark, and the timestamp of the last event.
    let (mut mark, mut last) = (watched.after, watched.after);
    let mut is_in_snapshot = watched.has_snapshot;
    for (now, seen) in &watched.seen {
        match seen {
            Seen::Commit(Commit { at, .. }) | Seen::Mark(at) if has_good_clocks && now <= at => {
                return Err(format!(
                    "an event of {at} has arrived at {now}, before its commit wait"
                ));
            }
            Seen::Commit(Commit { at, .. }) if *at <= mark => {
                return Err(format!("a transaction of {at} follows the mark {mark}"));
            }
            Seen::Commit(Commit { at, .. }) | Seen::Mark(at) if *at < last => {
                return Err(format!("an event of {at} follows one of {last}"));
            }
            Seen::Mark(at) if *at > through => break,
            Seen::Rows(rows) => copy.extend(rows_of(rows)),
            Seen::Commit(commit) => {
                commit.apply(&mut copy);
                arrived.push(commit.clone());
                last = commit.at;
            }
            Seen::Mark(at) => {
                if std::mem::take(&mut is_in_snapshot) {
                    let mut rows = Rows::new();
                    for commit in before.iter().filter_map(within) {
                        commit.apply(&mut rows);
                    }
                    same_rows(&copy, &rows).map_err(|what| format!("its snapshot {what}"))?;
                }
                let due = std::iter::from_fn(|| expected.next_if(|commit| commit.at <= *at)).collect();
                same_commits(std::mem::take(&mut arrived), due)
                    .map_err(|what| format!("at the mark {at}, {what}"))?;
                (mark, last) = (*at, *at);
            }
            Seen::Scan(rows) => {
                same_rows(&copy, &rows_of(rows))
                    .map_err(|what| format!("beside a scan at {mark}, its copy {what}"))?;
            }
            Seen::Read(key, version) if has_good_clocks && !is_recent(later, key, *version, last) => {
                return Err(format!(
                    "after the event of {last}, a read of {key} has found {version:?}"
                ));
            }
            Seen::Read(..) => {}
            Seen::Failure(error) => return Err(format!("it has ended with {error}")),
        }
    }
    Ok(())
}

/// Whether a read has found the value that was set at `written`, or what came after it.
fn is_recent(commits: &[Commit], key: &Key, version: Option<Timestamp>, written: Timestamp) -> bool {
    let deletes = |commit: &Commit| {
        commit.cleared.iter().any(|range| range.contains(&key.0))
            || commit
                .writes
                .iter()
                .any(|write| write.key == *key && write.value.is_none())
    };
    match version {
        Some(version) => version >= written,
        None => commits
            .iter()
            .any(|commit| commit.at > written && deletes(commit)),
    }
}

fn rows_of(rows: &[Row]) -> Rows {
    let rows = rows.iter().cloned();
    rows.map(|row| (row.key, (row.timestamp, row.value))).collect()
}

fn same_rows(found: &Rows, expected: &Rows) -> Result<(), String> {
    for key in found.keys().chain(expected.keys()) {
        let (found, expected) = (found.get(key), expected.get(key));
        if found != expected {
            return Err(format!("has {found:?} at {key} in place of {expected:?}"));
        }
    }
    Ok(())
}

/// Transactions with the same timestamp may come in any order.
fn same_commits(mut found: Vec<Commit>, mut expected: Vec<Commit>) -> Result<(), String> {
    found.sort_by_key(|commit| (commit.at, commit.id));
    expected.sort_by_key(|commit| (commit.at, commit.id));
    for index in 0..found.len().max(expected.len()) {
        let (found, expected) = (found.get(index), expected.get(index));
        if found != expected {
            return Err(format!("it has {found:?} in place of {expected:?}"));
        }
    }
    Ok(())
}

/// For `commits` from a watch of all keys: they must have every write that was acknowledged with a
/// timestamp up to `through`, and no transaction that was reported as aborted.
pub fn check_acknowledged(txns: &[Txn], commits: &[Commit], through: Timestamp) -> Vec<Violation> {
    let ids: BTreeSet<TxnId> = commits.iter().map(|commit| commit.id).collect();
    let mut violations = Vec::new();
    for txn in txns {
        if txn.is_aborted() && txn.token.is_some_and(|token| ids.contains(&token.txn)) {
            violations.push(Violation::new(
                NAME,
                format!("it has T{}, which was aborted", txn.id),
                [txn.id],
            ));
        }
        let Some(at) = txn.commit().filter(|at| *at <= through) else {
            continue;
        };
        let mut rows = Rows::new();
        let from = commits.partition_point(|commit| commit.at < at);
        for commit in commits[from..].iter().take_while(|commit| commit.at == at) {
            commit.apply(&mut rows);
        }
        for (key, value) in txn.writes() {
            if rows
                .get(key.as_bytes())
                .is_none_or(|(_, found)| found[..] != *value.as_bytes())
            {
                violations.push(Violation::new(
                    NAME,
                    format!("it lacks {key} of T{}", txn.id),
                    [txn.id],
                ));
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Op, Outcome};
    use crate::invariants::commits::commit;

    /// `a` is set at 5 and 20, and deleted at 30.
    fn commits() -> Vec<Commit> {
        vec![
            commit(5, "a".into(), Some("1")),
            commit(15, "b".into(), Some("2")),
            commit(20, "a".into(), Some("3")),
            commit(30, "a".into(), None),
        ]
    }

    fn rows(at: u64, value: &'static str) -> Vec<Row> {
        vec![Row {
            key: "a".into(),
            value: value.into(),
            timestamp: Timestamp(at),
        }]
    }

    /// A watch of `a` with a snapshot at 10.
    fn good() -> Vec<Seen> {
        vec![
            Seen::Rows(rows(5, "1")),
            Seen::Mark(Timestamp(10)),
            Seen::Commit(commits().remove(2)),
            Seen::Read("a".into(), None),
            Seen::Mark(Timestamp(25)),
            Seen::Scan(rows(20, "3")),
        ]
    }

    /// What is wrong if all of this is seen at the true time `now`.
    fn wrong(seen: Vec<Seen>, now: u64) -> String {
        let watched = Watched {
            name: String::new(),
            keys: KeyRange::prefix("a".into()),
            after: Timestamp(10),
            has_snapshot: true,
            seen: seen.into_iter().map(|seen| (Timestamp(now), seen)).collect(),
        };
        let replayed = replay(&watched, &commits(), Timestamp::MAX, true);
        replayed.err().unwrap_or_default()
    }

    #[test]
    fn a_correct_watch_passes_unless_it_is_early() {
        assert_eq!(wrong(good(), 26), "");
        assert!(wrong(good(), 20).contains("commit wait"));
    }

    #[test]
    fn each_wrong_event_is_found() {
        for (place, seen, expected) in [
            (0, Seen::Rows(Vec::new()), "its snapshot"),
            (1, Seen::Mark(Timestamp(20)), "at the mark"),
            (2, Seen::Commit(commit(20, "a".into(), Some("4"))), "at the mark"),
            (3, Seen::Commit(commits().remove(2)), "at the mark"),
            (3, Seen::Read("a".into(), Some(Timestamp(5))), "a read of"),
            (4, Seen::Mark(Timestamp(19)), "follows one"),
            (5, Seen::Commit(commits().remove(2)), "follows the mark"),
            (5, Seen::Scan(rows(5, "1")), "beside a scan"),
            (5, Seen::Failure("an error".to_owned()), "has ended"),
        ] {
            let mut all = good();
            all[place] = seen;
            let what = wrong(all, 100);
            assert!(what.contains(expected), "{expected}: {what}");
        }
    }

    #[test]
    fn an_acknowledged_write_must_be_among_the_commits() {
        for (at, violations) in [(20, 0), (15, 1), (50, 0)] {
            let txn = Txn {
                ops: vec![Op::Write {
                    key: "a".to_owned(),
                    value: "3".to_owned(),
                }],
                outcome: Outcome::Committed(Timestamp(at)),
                ..Txn::default()
            };
            assert_eq!(
                check_acknowledged(&[txn], &commits(), Timestamp(40)).len(),
                violations
            );
        }
    }
}
