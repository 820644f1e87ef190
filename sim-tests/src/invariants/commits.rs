//! The committed transactions with their values, as a watch reports them.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_types::{Key, KeyRange, Timestamp, TxnId, Write};

use super::Log;
use crate::cluster::watched::Values;

/// The value of each key, with its commit timestamp.
pub type Rows = BTreeMap<Key, (Timestamp, Bytes)>;

/// One transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// Its commit timestamp.
    pub at: Timestamp,
    /// Its id.
    pub id: TxnId,
    /// It first deleted these ranges.
    pub cleared: Vec<KeyRange>,
    /// Then it wrote these keys, which are ascending.
    pub writes: Vec<Write>,
}

impl Commit {
    /// What it did to these keys, if anything.
    pub fn within(&self, keys: &KeyRange) -> Option<Self> {
        let cleared = self.cleared.iter().filter_map(|range| range.intersection(keys));
        let writes = self.writes.iter().filter(|write| keys.contains(&write.key.0));
        let part = Self {
            at: self.at,
            id: self.id,
            cleared: cleared.collect(),
            writes: writes.cloned().collect(),
        };
        (!part.cleared.is_empty() || !part.writes.is_empty()).then_some(part)
    }

    /// Changes the rows as it did.
    pub fn apply(&self, rows: &mut Rows) {
        for range in &self.cleared {
            rows.retain(|key, _| !range.contains(&key.0));
        }
        for write in &self.writes {
            match &write.value {
                Some(value) => rows.insert(write.key.clone(), (self.at, value.clone())),
                None => rows.remove(&write.key),
            };
        }
    }
}

/// The transactions of a finished simulation in commit order, without the keys of SQL and of the
/// system. Keys and timestamps come from the owners' decisions, values from storage nodes.
pub fn of_log(log: &Log<'_>, values: &Values) -> Result<Vec<Commit>, String> {
    let visible = KeyRange::new(Key::default(), Key::from_static(&[0xff]));
    let mut commits = Vec::new();
    for (_, decided) in log.committed() {
        let mut writes = Vec::new();
        for key in decided.written.iter().filter(|key| visible.contains(&key.0)) {
            let Some(value) = values.get(&(key.clone(), decided.commit)).cloned() else {
                return Err(format!(
                    "no storage node has applied {key} as of {}",
                    decided.commit
                ));
            };
            let key = key.clone();
            writes.push(Write { key, value });
        }
        writes.sort_by(|one, other| one.key.cmp(&other.key));
        let commit = Commit {
            at: decided.commit,
            id: decided.txn,
            cleared: decided.deleted.clone(),
            writes,
        };
        commits.extend(commit.within(&visible));
    }
    commits.sort_by_key(|commit| commit.at);
    Ok(commits)
}

/// For tests: a transaction that writes one key.
#[cfg(test)]
pub(super) fn commit(at: u64, key: Key, value: Option<&str>) -> Commit {
    let value = value.map(|value| Bytes::from(value.to_owned()));
    Commit {
        at: Timestamp(at),
        id: TxnId::default(),
        cleared: Vec::new(),
        writes: vec![Write { key, value }],
    }
}
