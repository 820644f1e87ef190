//! The transaction ids of large entries. A takeover needs the id of every recent commit, and would
//! otherwise read their payloads from the disk: gigabytes after a bulk load.

use std::collections::BTreeMap;

use meridian_rpc::internal::Entry;
use meridian_types::{Epoch, Lsn, Position, TxnId};

/// Ids by position. A position names one entry for ever, so a cut or an undo makes no id wrong.
#[derive(Default)]
pub struct LargeEntries(BTreeMap<(Lsn, Epoch), TxnId>);

impl LargeEntries {
    /// Keeps the entry's id, if it has one.
    pub fn note(&mut self, entry: &Entry) {
        if let Some(txn) = TxnId::from_slice(&entry.txn) {
            self.0.insert((Lsn(entry.lsn), Epoch(entry.epoch)), txn);
        }
    }

    /// The id of the entry at this position, if it is kept.
    pub fn txn(&self, position: Position) -> Option<TxnId> {
        self.0.get(&(position.lsn, position.epoch)).copied()
    }

    /// Forgets the entries up to `last`.
    pub fn trim(&mut self, last: Lsn) {
        self.0 = self.0.split_off(&(last.next(), Epoch(0)));
    }
}
