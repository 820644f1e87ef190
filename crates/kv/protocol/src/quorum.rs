//! Finds which entries of a stream are committed.
//!
//! An entry is committed when it is of the **current** epoch and persisted on a quorum; entries
//! before it are committed with it. Copies of an older epoch's entry do not count by themselves: an
//! owner of an epoch in between can still replace that entry.

use std::collections::BTreeSet;

use meridian_types::Lsn;
use meridian_types::mutation::{Rule, is_broken};

/// The smallest number of replicas such that any two sets of that size share one.
pub const fn majority(replicas: usize) -> usize {
    replicas / 2 + 1
}

/// The highest lsn persisted on `quorum` of the replicas, if it is not before `epoch_start`, the
/// first lsn of the current epoch.
///
/// `matched` holds one lsn per replica: how far its log is known to be persisted and equal to the
/// owner's. Returns `None` if no entry of the current epoch is on a quorum yet, or if `quorum` is
/// zero or more than the number of replicas.
///
/// This runs for every reply of every replica. There are few replicas, so it compares all pairs and
/// allocates nothing.
pub fn committed(matched: impl Iterator<Item = Lsn> + Clone, quorum: usize, epoch_start: Lsn) -> Option<Lsn> {
    let quorum = if is_broken(Rule::Quorum) { 1 } else { quorum };
    let is_of_epoch = |lsn: Lsn| lsn >= epoch_start || is_broken(Rule::CurrentEpoch);
    let has_quorum = |lsn: &Lsn| matched.clone().filter(|other| other >= lsn).count() >= quorum;
    let on_quorum = matched.clone().filter(has_quorum).max().filter(|_| quorum > 0)?;
    (is_of_epoch(on_quorum) && on_quorum > Lsn(0)).then_some(on_quorum)
}

/// The replicas of a stream that vote, by their numbers (R32). All others are learners.
///
/// In a *joint* configuration a quorum is a majority of the current voters and one of the next.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Voters {
    /// Ascending.
    current: Vec<usize>,
    /// Ascending, and empty unless the configuration is joint.
    next: Vec<usize>,
}

impl Voters {
    /// These replicas alone.
    pub fn of(replicas: impl IntoIterator<Item = usize>) -> Self {
        Self::joint(replicas, [])
    }

    /// Both sets jointly; the first alone if the second is empty.
    pub fn joint(current: impl IntoIterator<Item = usize>, next: impl IntoIterator<Item = usize>) -> Self {
        Self {
            current: Vec::from_iter(BTreeSet::from_iter(current)),
            next: Vec::from_iter(BTreeSet::from_iter(next)),
        }
    }

    /// The voters; of a joint configuration, the old ones.
    pub fn current(&self) -> &[usize] {
        &self.current
    }

    /// The new voters of a joint configuration; otherwise none.
    pub fn next(&self) -> &[usize] {
        &self.next
    }

    /// Whether the configuration is joint.
    pub fn is_joint(&self) -> bool {
        !self.next.is_empty()
    }

    /// Each voter once.
    pub fn all(&self) -> impl Iterator<Item = usize> + '_ {
        let added = self.next.iter().filter(|replica| !self.current.contains(replica));
        self.current.iter().chain(added).copied()
    }

    /// Whether the replica votes.
    pub fn contains(&self, replica: usize) -> bool {
        self.current.contains(&replica) || self.next.contains(&replica)
    }

    /// Whether the replicas for which `has` is true are a quorum.
    pub fn is_quorum(&self, has: impl Fn(usize) -> bool) -> bool {
        let is_majority =
            |set: &[usize]| set.iter().filter(|replica| has(**replica)).count() >= majority(set.len());
        is_majority(&self.current) && (!self.is_joint() || is_majority(&self.next))
    }

    /// [`committed`] for these voters. `matched` returns the lsn of a replica.
    pub fn committed(&self, matched: impl Fn(usize) -> Lsn, epoch_start: Lsn) -> Option<Lsn> {
        let on_majority = |set: &[usize]| {
            let lsns = set.iter().map(|replica| matched(*replica));
            committed(lsns, majority(set.len()), epoch_start)
        };
        let current = on_majority(&self.current)?;
        match self.is_joint() {
            true => Some(current.min(on_majority(&self.next)?)),
            false => Some(current),
        }
    }
}
