//! Every version of every key, from what clients wrote and the commit timestamps that they learnt.

use std::collections::BTreeMap;
use std::ops::Bound;

use meridian_client::Timestamp;

use super::super::Anomaly;
use crate::history::{Found, Op, Outcome, Part, Txn};

/// One version.
#[derive(Clone, Copy, Debug)]
pub struct Version<'a> {
    /// `None` for a deletion.
    pub value: Option<&'a str>,
    /// The writer; `None` if no transaction can have written it.
    pub writer: Option<usize>,
}

/// A row: key, value and commit timestamp, which is zero for an own write.
pub type Row<'a> = (&'a str, &'a str, Timestamp);

/// The versions of all keys.
#[derive(Default)]
pub struct Versions<'a> {
    keys: BTreeMap<&'a str, BTreeMap<Timestamp, Version<'a>>>,
    /// The commit timestamp of each transaction, by its index in the history, if it wrote something
    /// and the timestamp is known.
    commits: Vec<Option<Timestamp>>,
}

impl<'a> Versions<'a> {
    /// Reads the whole history. If the client does not know the outcome or the timestamp, the first
    /// transaction that read the writes gives the timestamp.
    pub fn new(txns: &'a [Txn], anomalies: &mut Vec<Anomaly>) -> Self {
        let mut versions = Self {
            keys: BTreeMap::new(),
            commits: txns.iter().map(Txn::commit).collect(),
        };
        for txn in txns {
            if let Some(commit) = txn.commit() {
                versions.add(txn, commit, anomalies);
            }
        }
        versions.resolve(txns, anomalies);
        versions.resolve_deletions(txns);
        versions
    }

    /// Places deletions whose outcome nobody knows any more. A deletion cannot be read, only
    /// missed. If a later reader found the key missing, the deletion counts as committed just after
    /// the last snapshot that still had the deleted value. (For some readers only a lower bound of
    /// the snapshot is known.)
    fn resolve_deletions(&mut self, txns: &'a [Txn]) {
        let is_open = |txn: &&Txn| txn.outcome == Outcome::Unknown && self.commit(txn.id).is_none();
        let lowest = |txn: &Txn| txn.snapshot().unwrap_or(txn.snapshot_not_before());
        let mut found: Vec<(&str, Timestamp, usize)> = Vec::new();
        for txn in txns.iter().filter(is_open) {
            let start = lowest(txn);
            for (key, _) in txn.effects().into_iter().filter(|(_, value)| value.is_none()) {
                let lacks = |reader: &Txn, deleted: Timestamp| {
                    let at = lowest(reader);
                    // Skip readers that prove nothing: those of an earlier snapshot, which had no
                    // value to miss, and those of an unknown snapshot, which may have seen a later
                    // deletion.
                    let is_later = match reader.snapshot() {
                        Some(at) => start < at,
                        None => {
                            self.was_there_before(txns, key, deleted, reader)
                                && !self.may_miss_later(txns, key, at, reader)
                        }
                    };
                    let sees = self.get(key, at.max(start)).map(|(_, version)| version);
                    // A deletion cannot explain what its own transaction missed.
                    reader.id != txn.id && is_later && sees == Some(deleted) && reader.misses(key)
                };
                // A transaction that read something deleted what its snapshot showed (I2). Without
                // a read, it may have deleted a later version.
                let at_start = self.get(key, start).map(|(_, at)| at);
                let later = self
                    .after(key, start)
                    .filter(|(_, version)| version.value.is_some());
                let later = later.filter(|_| txn.is_blind()).map(|(at, _)| *at);
                let mut deleted = at_start.into_iter().chain(later);
                if let Some(deleted) =
                    deleted.find(|deleted| txns.iter().any(|reader| lacks(reader, *deleted)))
                {
                    let has = |reader: &Txn| {
                        let mut others = reader.ops.iter().flat_map(others);
                        others.any(|(other, found)| other == key && found.timestamp == deleted)
                    };
                    let last = txns.iter().filter(|reader| has(reader)).map(lowest).max();
                    let behind = last.unwrap_or_default().max(start).max(deleted);
                    found.push((key, Timestamp(behind.0.saturating_add(1)), txn.id));
                }
            }
        }
        for (key, at, writer) in found {
            let version = Version {
                value: None,
                writer: Some(writer),
            };
            self.keys.entry(key).or_default().entry(at).or_insert(version);
        }
    }

    /// The versions of a key committed after this timestamp.
    fn after(&self, key: &str, at: Timestamp) -> impl Iterator<Item = (&Timestamp, &Version<'a>)> {
        let later = (Bound::Excluded(at), Bound::Unbounded);
        let versions = self.keys.get(key).into_iter();
        versions.flat_map(move |versions| versions.range(later))
    }

    /// Whether the version was acknowledged before a reader with an unknown snapshot began. A
    /// reader of the present must see it.
    fn was_there_before(&self, txns: &[Txn], key: &str, version: Timestamp, reader: &Txn) -> bool {
        let writer = self.at_exactly(key, version).and_then(|version| version.writer);
        let acknowledged = writer.and_then(|id| txns.get(id)?.ended);
        reader.mode.past.is_none() && acknowledged.is_some_and(|ended| ended <= reader.began)
    }

    /// Whether a deletion committed after this timestamp, by a transaction that began before the
    /// reader ended.
    fn may_miss_later(&self, txns: &[Txn], key: &str, at: Timestamp, reader: &Txn) -> bool {
        self.after(key, at).any(|(_, version)| {
            let writer = version.writer.and_then(|id| txns.get(id));
            let is_after =
                writer.is_some_and(|writer| reader.ended.is_some_and(|ended| ended < writer.began));
            version.value.is_none() && !is_after
        })
    }

    fn add(&mut self, txn: &'a Txn, commit: Timestamp, anomalies: &mut Vec<Anomaly>) {
        for (key, value) in txn.effects() {
            let version = Version {
                value,
                writer: Some(txn.id),
            };
            let other = self.keys.entry(key).or_default().insert(commit, version);
            if let Some(writer) = other.and_then(|other| other.writer) {
                anomalies.push(Anomaly {
                    name: "one timestamp, two values",
                    what: format!("T{writer} and T{} both committed {key} at {}", txn.id, commit.0),
                    txns: vec![writer, txn.id],
                });
            }
        }
    }

    fn resolve(&mut self, txns: &'a [Txn], anomalies: &mut Vec<Anomaly>) {
        let mut open: BTreeMap<(&str, &str), Vec<usize>> = BTreeMap::new();
        let is_open =
            |txn: &&Txn| txn.outcome == Outcome::Unknown || (txn.is_committed() && txn.commit().is_none());
        for txn in txns.iter().filter(is_open) {
            for (key, value) in txn.effects() {
                if let Some(value) = value {
                    open.entry((key, value)).or_default().push(txn.id);
                }
            }
        }
        for txn in txns {
            for (key, found) in txn.ops.iter().flat_map(others) {
                let known = self.at_exactly(key, found.timestamp);
                if known.is_none() {
                    let candidates = open.get(&(key, found.value.as_str())).into_iter().flatten();
                    let mut candidates = candidates.filter(|id| self.commit(**id).is_none());
                    let writer = candidates.next().and_then(|id| txns.get(*id));
                    self.found(txn, (key, found), writer, anomalies);
                }
            }
        }
    }

    /// Adds a version whose commit timestamp only its reader knows.
    fn found(
        &mut self,
        reader: &Txn,
        (key, found): (&'a str, &'a Found),
        writer: Option<&'a Txn>,
        anomalies: &mut Vec<Anomaly>,
    ) {
        if let Some(writer) = writer {
            if let Some(commit) = self.commits.get_mut(writer.id) {
                *commit = Some(found.timestamp);
            }
            self.add(writer, found.timestamp, anomalies);
            return;
        }
        let version = Version {
            value: Some(&found.value),
            writer: None,
        };
        self.keys.entry(key).or_default().insert(found.timestamp, version);
        anomalies.push(Anomaly {
            name: "garbage",
            what: format!(
                "T{} read {key} = {found}, which no transaction can have written",
                reader.id
            ),
            txns: vec![reader.id],
        });
    }

    /// The commit timestamp of a transaction, if it wrote something and the timestamp is known.
    pub fn commit(&self, id: usize) -> Option<Timestamp> {
        self.commits.get(id).copied().flatten()
    }

    /// The version with exactly this commit timestamp.
    pub fn at_exactly(&self, key: &str, at: Timestamp) -> Option<Version<'a>> {
        self.keys.get(key)?.get(&at).copied()
    }

    /// The value of a key in a snapshot.
    pub fn get(&self, key: &str, at: Timestamp) -> Option<(&'a str, Timestamp)> {
        let (timestamp, version) = self.keys.get(key)?.range(..=at).next_back()?;
        Some((version.value?, *timestamp))
    }

    /// The values of all keys with a prefix in a snapshot.
    pub fn scan(&self, prefix: &str, at: Timestamp) -> BTreeMap<&'a str, (&'a str, Timestamp)> {
        let keys = self.range(prefix);
        keys.filter_map(|(key, _)| Some((key, self.get(key, at)?)))
            .collect()
    }

    /// The first version of a key between two timestamps, both excluded.
    pub fn between(
        &self,
        key: &str,
        after: Timestamp,
        before: Timestamp,
    ) -> Option<(Timestamp, Version<'a>)> {
        let first = Timestamp(after.0.saturating_add(1));
        let mut range = self.keys.get(key)?.range(first..before.max(first));
        range.next().map(|(timestamp, version)| (*timestamp, *version))
    }

    /// The timestamps of later deletions of keys with a prefix.
    pub fn deletions(&self, prefix: &str, after: Timestamp) -> Vec<Timestamp> {
        let deleted = self.range(prefix).flat_map(|(_, versions)| {
            let deleted = versions
                .range(after..)
                .filter(|(_, version)| version.value.is_none());
            deleted.map(|(timestamp, _)| *timestamp)
        });
        deleted.collect()
    }

    fn range<'b>(
        &'b self,
        prefix: &'b str,
    ) -> impl Iterator<Item = (&'a str, &'b BTreeMap<Timestamp, Version<'a>>)> {
        let from = self
            .keys
            .range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.map(|(key, versions)| (*key, versions))
            .take_while(move |(key, _)| key.starts_with(prefix))
    }
}

/// The versions of other transactions that an operation found.
fn others(op: &Op) -> Vec<(&str, &Found)> {
    let rows = match op {
        Op::Read { key, found, .. } => {
            let found = found.iter().map(|found| (key.as_str(), found));
            return found.filter(|(_, found)| !found.is_own()).collect();
        }
        Op::Scan { rows, .. } => rows,
        Op::Part {
            part: Part { keys_only: false, .. },
            rows,
            ..
        } => rows,
        _ => return Vec::new(),
    };
    let rows = rows.iter().map(|(key, found)| (key.as_str(), found));
    rows.filter(|(_, found)| !found.is_own()).collect()
}
