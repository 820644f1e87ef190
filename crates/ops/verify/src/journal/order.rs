//! The rules within one stream: epochs never fall, and commit timestamps rise (I3, R2). No I/O.

use std::sync::Arc;

use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::{Entry, LeaseRecord};
use meridian_rpc::write_set;
use meridian_types::{NodeName, StreamId, Timestamp};
use prost::Message;

use crate::finding::Finding;

/// An entry of a stream.
pub(super) struct Record {
    pub(super) stream: StreamId,
    pub(super) entry: Entry,
    /// The owner that has appended it. If no entry so far names that: the nodes that hold it.
    nodes: Arc<[NodeName]>,
}

impl Record {
    pub(super) fn commit(&self) -> Timestamp {
        Timestamp(self.entry.timestamp)
    }

    /// `what` continues a sentence about the entry. The finding has its first key.
    pub(super) fn violation(&self, rule: &'static str, what: &str) -> Finding {
        let Entry { lsn, epoch, .. } = self.entry;
        let what = format!("entry {lsn} of stream {} in epoch {epoch} {what}", self.stream);
        let finding = Finding::violation(rule, what).on(self.nodes.iter());
        let payload = (self.entry.kind() == Kind::Commit).then(|| self.entry.payload.clone());
        let set = write_set::decode(payload.unwrap_or_default()).unwrap_or_default();
        match (set.writes.into_iter().next(), set.deleted.into_iter().next()) {
            (Some(write), _) => finding.of_key(write.key, write.value),
            (None, range) => finding.of_key(range.unwrap_or_default().start, None),
        }
    }
}

/// What the entries of a stream so far demand of the next one.
#[derive(Default)]
pub(super) struct Order {
    epoch: u64,
    /// That of this epoch.
    owner: Option<Arc<[NodeName]>>,
    last_commit: Timestamp,
    is_sealed: bool,
}

impl Order {
    /// Checks the next entries, and returns the commits among them. `floor`: the one that the
    /// stream has got from those whose keys it took over.
    pub(super) fn check(
        &mut self,
        stream: StreamId,
        floor: Timestamp,
        entries: Vec<Entry>,
        holders: &[NodeName],
        findings: &mut Vec<Finding>,
    ) -> Vec<Record> {
        let (holders, mut commits) = (Arc::<[NodeName]>::from(holders), Vec::new());
        for entry in entries {
            let (kind, before) = (entry.kind(), std::mem::replace(&mut self.epoch, entry.epoch));
            if before != entry.epoch {
                self.owner = None;
            }
            if self.owner.is_none() && matches!(kind, Kind::Opened | Kind::Lease) {
                let lease = LeaseRecord::decode(entry.payload.clone()).ok();
                self.owner = lease.map(|lease| Arc::from([NodeName(lease.owner)]));
            }
            let nodes = self.owner.as_ref().unwrap_or(&holders).clone();
            let record = Record { stream, entry, nodes };
            if self.epoch < before {
                findings.push(record.violation("epoch-order", &format!("follows one of epoch {before}")));
            }
            match kind {
                Kind::Commit => {
                    let broken = self.check_commit(record.commit(), floor);
                    findings.extend(broken.map(|what| record.violation("commit-order", &what)));
                    commits.push(record);
                }
                Kind::Sealed => self.is_sealed = true,
                Kind::Unspecified => {
                    let what = "some entries are of a kind that this router does not know: upgrade it";
                    findings.push(Finding::unchecked(super::RULE, what));
                }
                Kind::Lease | Kind::Opened | Kind::Barred | Kind::Released | Kind::Map => {}
            }
        }
        commits
    }

    fn check_commit(&mut self, commit: Timestamp, floor: Timestamp) -> Option<String> {
        let before = std::mem::replace(&mut self.last_commit, commit);
        if commit <= before {
            Some(format!(
                "commits at {commit}, not after the one before it at {before} (I3)"
            ))
        } else if commit <= floor {
            Some(format!(
                "commits at {commit}, not above the floor {floor} of the streams before it"
            ))
        } else {
            self.is_sealed
                .then(|| "commits although the stream is sealed".to_owned())
        }
    }
}
