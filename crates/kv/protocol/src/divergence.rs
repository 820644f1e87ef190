//! R40: decides whether the logs of a stream have diverged, and which one the cluster follows.
//!
//! ```text
//! n1's disk is copied ─┬─ n1 and n2 commit                 the lost history
//!                      └─ the copy and n3 commit others    the present one
//! ```
//! One owner appends only one log, so at least one of the two branches begins with a new epoch.
//! It therefore suffices to compare where epochs begin. The copy has forgotten its promises, so
//! both branches may use the same epoch: the timestamp of the first entry tells them apart.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{Epoch, Lsn, NodeName, Position, Timestamp};

use crate::quorum::majority;

/// A history has at most so many of the newest epochs.
const MAX_EPOCHS: usize = 256;

/// The first entry of an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EpochStart {
    /// Its position.
    pub at: Position,
    /// Its timestamp, which comes from the owner's clock.
    pub timestamp: Timestamp,
}

/// Where the epochs of one replica's log begin, also in the part that it has trimmed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// Nothing is known of the entries before this one.
    pub base: Position,
    /// All starts after `base` and up to `last`, in order.
    pub starts: Vec<EpochStart>,
    /// The end of the log.
    pub last: Lsn,
    /// The highest lsn known to be committed.
    pub committed: Lsn,
    /// The voters that the log names last.
    pub voters: Vec<NodeName>,
    /// The timestamps of the commits before and after each trimmed start. Those of a lost branch
    /// lie in such a gap, which a storage node can check without knowing where its epoch began.
    pub gaps: BTreeSet<(Timestamp, Timestamp)>,
}

impl History {
    /// Forgets what follows `last`.
    pub fn truncate(&mut self, last: Lsn) {
        self.starts.retain(|start| start.at.lsn <= last);
        self.last = self.last.min(last);
        self.committed = self.committed.min(last);
    }

    /// Extends the history by the one recorded when the log was trimmed, and bounds its length. A
    /// log that has since restarted at a later base has a gap, and gains nothing.
    pub fn extend_back(&mut self, trimmed: &Self) {
        let base = self.base.lsn;
        if (trimmed.base.lsn..=trimmed.last).contains(&base) {
            let older = trimmed.starts.iter().filter(|start| start.at.lsn <= base);
            self.starts.splice(..0, older.copied());
            self.base = trimmed.base;
        }
        self.gaps.extend(trimmed.gaps.iter().rev().take(MAX_EPOCHS));
        let excess = self.starts.len().saturating_sub(MAX_EPOCHS);
        if let Some(forgotten) = self.starts.drain(..excess).next_back() {
            self.base = forgotten.at;
        }
    }

    /// The last entry up to which both logs are known to be equal.
    pub fn shared_with(&self, other: &Self) -> Option<Lsn> {
        let (first, last) = self.overlap(other)?;
        match self.first_difference(other) {
            Some(lsn) => (lsn > first).then(|| Lsn(lsn.0 - 1)),
            None => Some(last),
        }
    }

    /// The first known lsn at which the logs differ, if no takeover explains that: both have
    /// committed it (I8), or two owners had the same epoch.
    pub fn fork_from(&self, other: &Self) -> Option<Lsn> {
        let lsn = self.first_difference(other)?;
        let is_reused = |own: &EpochStart| {
            let mut others = other.starts.iter();
            others.any(|start| start.at.epoch == own.at.epoch && start != own)
        };
        (lsn <= self.committed.min(other.committed) || self.starts.iter().any(is_reused)).then_some(lsn)
    }

    fn overlap(&self, other: &Self) -> Option<(Lsn, Lsn)> {
        let first = self.base.lsn.max(other.base.lsn);
        let last = self.last.min(other.last);
        (first <= last).then_some((first, last))
    }

    fn epoch_at(&self, lsn: Lsn) -> Epoch {
        let start = self.starts.iter().rfind(|start| start.at.lsn <= lsn);
        start.map_or(self.base.epoch, |start| start.at.epoch)
    }

    fn first_difference(&self, other: &Self) -> Option<Lsn> {
        let (first, last) = self.overlap(other)?;
        if self.epoch_at(first) != other.epoch_at(first) {
            return Some(first);
        }
        let only_in = |one: &Self, another: &Self| {
            let starts = one.starts.iter();
            let unmatched = starts.filter(|start| another.starts.binary_search(start).is_err());
            unmatched
                .map(|start| start.at.lsn)
                .find(|lsn| first < *lsn && *lsn <= last)
        };
        only_in(self, other).into_iter().chain(only_in(other, self)).min()
    }
}

/// What a node concludes about its log of one stream, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// No log contradicts it.
    Agreed,
    /// Another log contradicts it, but a majority follows this one.
    Upheld,
    /// Another log contradicts it, and neither has a majority although all voters have answered.
    /// The next owner decides. Until then nothing is trimmed.
    Tied,
    /// The same while a voter is silent. The node must not vote.
    Disputed,
    /// A majority follows another history.
    Diverged,
}

/// The histories of one stream at the other nodes that have answered.
pub type Others<'a> = BTreeMap<&'a NodeName, &'a History>;

/// Judges the log of `node`.
pub fn judge(node: &NodeName, own: &History, others: &Others<'_>) -> Verdict {
    let against = |rival: &History| {
        let fork = own.fork_from(rival)?;
        let has_majority = |branch: &History, voters: &[NodeName]| {
            let logs = voters.iter().filter_map(|voter| {
                if voter == node {
                    Some(own)
                } else {
                    others.get(voter).copied()
                }
            });
            logs.filter(|log| log.shared_with(branch) >= Some(fork)).count() >= majority(voters.len())
        };
        let has_answered = |voter: &NodeName| voter == node || others.contains_key(voter);
        Some(if has_majority(own, &own.voters) {
            Verdict::Upheld
        } else if has_majority(rival, &rival.voters) || has_majority(rival, &own.voters) {
            Verdict::Diverged
        } else if own.voters.iter().all(has_answered) {
            Verdict::Tied
        } else {
            Verdict::Disputed
        })
    };
    let verdicts = others.values().filter_map(|rival| against(rival));
    verdicts.max().unwrap_or(Verdict::Agreed)
}

/// The end of a log that the cluster is not known to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unshared {
    /// It follows this entry.
    pub after: Lsn,
    /// From here on the cluster certainly lacks the entries.
    pub lacking_from: Option<Lsn>,
}

/// What a node that has diverged in any stream must keep of this one. `is_growing`: the log may
/// have got entries since the others answered.
pub fn unshared(own: &History, others: &Others<'_>, is_growing: bool) -> Unshared {
    let forks = others
        .values()
        .filter_map(|other| Some((own.fork_from(other)?, own.shared_with(other))));
    if let Some((fork, shared)) = forks.min() {
        return Unshared {
            after: shared.unwrap_or_default(),
            lacking_from: Some(fork),
        };
    }
    let shared = others.values().filter_map(|other| own.shared_with(other));
    let after = shared.max().unwrap_or_default();
    // A range that nobody has used since the loss has no second branch yet.
    let compared = own
        .voters
        .iter()
        .filter_map(|voter| own.shared_with(others.get(voter)?));
    let is_certain = !is_growing && compared.count() >= majority(own.voters.len());
    Unshared {
        after,
        lacking_from: is_certain.then(|| after.next()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes() -> [NodeName; 3] {
        ["a", "b", "c"].map(NodeName::from)
    }

    /// A log that begins with epoch 1. `later` has the epoch, lsn and timestamp of further starts.
    fn log(later: &[(u64, u64, u64)], committed: u64, last: u64) -> History {
        let starts = [(1, 1, 1)]
            .iter()
            .chain(later)
            .map(|&(epoch, lsn, timestamp)| EpochStart {
                at: Position::new(epoch, lsn),
                timestamp: Timestamp(timestamp),
            });
        History {
            base: Position::START,
            starts: starts.collect(),
            last: Lsn(last),
            committed: Lsn(committed),
            voters: nodes().to_vec(),
            gaps: BTreeSet::new(),
        }
    }

    fn rebuilt_after(base: Position, last: u64) -> History {
        History {
            base,
            starts: Vec::new(),
            ..log(&[], last, last)
        }
    }

    #[test]
    fn only_what_no_takeover_explains_is_a_fork() {
        let present = log(&[(3, 6, 30)], 20, 20);
        for (what, own, fork) in [
            ("it lags", log(&[], 4, 4), None),
            ("entries were in flight", log(&[], 5, 9), None),
            ("a candidate failed", log(&[(2, 6, 20)], 5, 6), None),
            ("nothing overlaps", rebuilt_after(Position::new(4, 30), 40), None),
            ("a lower epoch has committed", log(&[], 6, 9), Some(6)),
            ("a higher one has", log(&[(4, 8, 20)], 9, 9), Some(6)),
            ("an epoch is used twice", log(&[(3, 6, 20)], 0, 9), Some(6)),
            (
                "the fork is forgotten",
                rebuilt_after(Position::new(1, 8), 9),
                Some(8),
            ),
        ] {
            assert_eq!(own.fork_from(&present), fork.map(Lsn), "{what}");
            assert_eq!(present.fork_from(&own), fork.map(Lsn), "{what}");
        }
    }

    #[test]
    fn only_a_majority_decides_against_a_log() {
        let [a, b, c] = nodes();
        let own = log(&[], 9, 9);
        let present = log(&[(2, 6, 30)], 20, 20);
        let with = |third: Option<&History>| {
            let mut others = Others::from([(&b, &present)]);
            others.extend(third.map(|third| (&c, third)));
            judge(&a, &own, &others)
        };
        assert_eq!(with(None), Verdict::Disputed);
        assert_eq!(with(Some(&History::default())), Verdict::Tied);
        assert_eq!(with(Some(&own)), Verdict::Upheld);
        assert_eq!(with(Some(&present)), Verdict::Diverged);
        assert_eq!(
            with(Some(&rebuilt_after(Position::new(2, 15), 20))),
            Verdict::Diverged
        );
    }

    #[test]
    fn commits_of_an_unused_range_are_lost_if_a_majority_lacks_them() {
        let [_, b, c] = nodes();
        let own = log(&[], 9, 9);
        let older = log(&[], 5, 5);
        let both = Others::from([(&b, &older), (&c, &older)]);
        assert_eq!(unshared(&own, &both, false).lacking_from, Some(Lsn(6)));
        let uncertain = Unshared {
            after: Lsn(5),
            lacking_from: None,
        };
        assert_eq!(unshared(&own, &both, true), uncertain);
        assert_eq!(unshared(&own, &Others::from([(&b, &older)]), false), uncertain);
    }

    #[test]
    fn a_history_is_not_extended_across_a_gap() {
        let mut restarted = rebuilt_after(Position::new(2, 15), 20);
        restarted.extend_back(&log(&[], 5, 5));
        assert_eq!(restarted, rebuilt_after(Position::new(2, 15), 20));
        restarted.extend_back(&log(&[(2, 6, 30)], 15, 15));
        assert_eq!(restarted, log(&[(2, 6, 30)], 20, 20));
    }
}
