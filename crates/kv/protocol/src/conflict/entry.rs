//! The recent writes of one key.

use meridian_types::{Attempt, Key, Timestamp, TxnId};

use super::{Conflict, RecentWrite};

/// The newest committed write, and the promises to open attempts.
///
/// Promises are stored separately from the committed write, so that an abort restores exactly that,
/// in whatever order the attempts end.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Entry {
    /// Tells it from other entries with the same timestamp.
    pub(super) number: u64,
    committed: Option<(Timestamp, TxnId)>,
    /// Nearly always at most one: another attempt gets a promise only if it began after this one.
    promised: Vec<(Attempt, Timestamp)>,
}

impl Entry {
    pub(super) fn new(number: u64) -> Self {
        Self {
            number,
            ..Self::default()
        }
    }

    /// The newest timestamp, which counts in checks and for eviction. `None` if there is nothing to
    /// remember.
    pub(super) fn newest(&self) -> Option<Timestamp> {
        self.all().map(|recent| recent.timestamp()).max()
    }

    /// The write that counts in checks.
    pub(super) fn recent(&self) -> Option<RecentWrite> {
        self.all().max_by_key(RecentWrite::timestamp)
    }

    /// The newest committed write.
    pub(super) fn committed(&self) -> Option<(Timestamp, TxnId)> {
        self.committed
    }

    /// The open attempts that may write the key after this timestamp.
    pub(super) fn promised_after(&self, at: Timestamp) -> impl Iterator<Item = Attempt> {
        let later = self.promised.iter().filter(move |(_, promise)| *promise > at);
        later.map(|(attempt, _)| *attempt)
    }

    fn all(&self) -> impl Iterator<Item = RecentWrite> {
        let committed = self.committed.map(|(at, txn)| RecentWrite::Committed { at, txn });
        let promised = self.promised.iter().copied();
        committed
            .into_iter()
            .chain(promised.map(|(attempt, promise)| RecentWrite::Promised { attempt, promise }))
    }

    /// The write that conflicts with a transaction with this start. Committed writes do not
    /// conflict with a blind one, which has read nothing.
    pub(super) fn conflict(
        &self,
        txn: TxnId,
        start: Timestamp,
        is_blind: bool,
        key: &Key,
    ) -> Option<Conflict> {
        self.all()
            .filter(|recent| recent.timestamp() > start)
            .map(|recent| Conflict::new(txn, key, recent))
            .filter(|conflict| !(is_blind && conflict.is_final()))
            .max_by_key(Conflict::rank)
    }

    pub(super) fn commit(&mut self, at: Timestamp, txn: TxnId) {
        if self.committed.is_none_or(|(before, _)| before < at) {
            self.committed = Some((at, txn));
        }
    }

    pub(super) fn promise(&mut self, attempt: Attempt, promise: Timestamp) {
        self.promised.retain(|(other, _)| *other != attempt);
        self.promised.push((attempt, promise));
    }

    /// Removes the promise of an attempt. Returns whether there was one.
    pub(super) fn end(&mut self, attempt: &Attempt) -> bool {
        let before = self.promised.len();
        self.promised.retain(|(other, _)| other != attempt);
        if self.promised.is_empty() {
            self.promised = Vec::new();
        }
        before > 0 && self.promised.len() < before
    }
}
