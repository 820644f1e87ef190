//! The positions that storage nodes have in their checkpoints. Kept in memory only: after a restart
//! nothing is trimmed until all storage nodes have reported again.

use std::collections::{BTreeMap, BTreeSet};

use meridian_rpc::KvError;
use meridian_rpc::convert::range_from_bytes;
use meridian_rpc::internal::{CheckpointedRequest, CheckpointedResponse};
use meridian_types::{Lsn, NodeName, Position, StreamId};

use super::Journal;
use crate::stream::Stream;

/// For each storage node, the last entry of each stream in its checkpoint, as far as this log
/// confirms it.
#[derive(Default)]
pub struct Checkpoints {
    by_node: BTreeMap<NodeName, BTreeMap<StreamId, Lsn>>,
    /// The storage nodes that do not understand deletions of key ranges.
    outdated: BTreeSet<NodeName>,
    /// The last entry of each stream that a pass of the trimmer was allowed to remove. A pass under
    /// way does not wait for a node that joins meanwhile.
    released: BTreeMap<StreamId, Lsn>,
}

impl Checkpoints {
    /// No storage node has reported yet.
    pub fn new(storage: &[NodeName]) -> Self {
        let none = |node: &NodeName| (node.clone(), BTreeMap::new());
        Self {
            by_node: storage.iter().map(none).collect(),
            ..Self::default()
        }
    }

    /// The storage nodes for which entries are kept.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeName> {
        self.by_node.keys()
    }

    /// Whether entries are kept for this node.
    pub fn counts(&self, node: &NodeName) -> bool {
        self.by_node.contains_key(node)
    }

    /// Keeps entries for exactly these storage nodes from now on.
    pub fn count_only(&mut self, storage: &[NodeName]) {
        self.by_node.retain(|node, _| storage.contains(node));
        self.outdated.retain(|node| storage.contains(node));
        for node in storage {
            self.by_node.entry(node.clone()).or_default();
        }
    }

    /// Notes that the trimmer may remove a stream's entries up to this one.
    pub fn release(&mut self, stream: StreamId, lsn: Lsn) {
        let released = self.released.entry(stream).or_default();
        *released = lsn.max(*released);
    }

    /// The last entry that may be trimmed without another report of this node.
    fn unprotected(&self, node: &NodeName, stream: StreamId) -> Lsn {
        let reported = self.by_node.get(node).and_then(|held| held.get(&stream));
        reported
            .max(self.released.get(&stream))
            .copied()
            .unwrap_or_default()
    }

    /// The last entry that all storage nodes have. `None` until all have reported, or if there are
    /// none.
    pub fn of_all(&self, stream: StreamId) -> Option<Lsn> {
        let mut lowest = None;
        for held in self.by_node.values() {
            let held = *held.get(&stream)?;
            lowest = Some(lowest.map_or(held, |lowest: Lsn| lowest.min(held)));
        }
        lowest
    }

    /// The last entry that any storage node has. It is committed, even if this node does not know
    /// that yet.
    pub fn highest(&self, stream: StreamId) -> Lsn {
        let held = self.by_node.values().filter_map(|held| held.get(&stream));
        held.max().copied().unwrap_or_default()
    }

    /// The storage nodes that do not understand deletions of key ranges.
    pub fn outdated(&self) -> &BTreeSet<NodeName> {
        &self.outdated
    }

    fn note(&mut self, node: &NodeName, stream: StreamId, lsn: Lsn) {
        if let Some(held) = self.by_node.get_mut(node) {
            let highest = held.entry(stream).or_default();
            *highest = lsn.max(*highest);
        }
    }
}

impl Journal {
    /// Handles a storage node's report of its checkpoint. Ignores positions that this log does not
    /// confirm; the storage node reports them again.
    pub fn checkpointed(&self, request: CheckpointedRequest) -> Result<CheckpointedResponse, KvError> {
        let limit = self.config.max_streams;
        if request.positions.len() > limit {
            return Err(KvError::LimitExceeded {
                limit: "streams of a checkpoint".to_owned(),
                allowed: limit as u64,
                got: request.positions.len() as u64,
            });
        }
        let node = NodeName(request.node);
        self.learn_members();
        let mut guard = self.lock();
        let state = &mut *guard;
        state.check_serving()?;
        if !state.checkpoints.counts(&node) {
            return Err(KvError::invalid(
                "the node that reports its checkpoint is not one of the storage nodes that this journal node knows",
            ));
        }
        let (keys, members) = (
            range_from_bytes(request.start, request.end),
            &state.members.members,
        );
        if members
            .nodes
            .get(&node)
            .is_some_and(|member| !keys.includes(&member.keys))
        {
            return Err(KvError::invalid(format!(
                "{node} holds fewer keys than it is a member with: undo the change of its `storage_keys`"
            )));
        }
        let is_current = self.knows_members(state) && members.version >= request.members_version;
        let mut positions = BTreeMap::new();
        match request.deletes_ranges {
            true => state.checkpoints.outdated.remove(&node),
            false => state.checkpoints.outdated.insert(node.clone()),
        };
        for reported in request.positions {
            let id = StreamId(reported.stream);
            let Some(position) = reported.position.map(Position::from) else {
                continue;
            };
            positions.insert(id, position.lsn);
            let is_held = state
                .streams
                .get(&id)
                .is_some_and(|stream| is_held(stream, position));
            if is_held {
                state.checkpoints.note(&node, id, position.lsn);
            }
        }
        let mut streams = state.streams.iter().filter(|(id, _)| **id != StreamId::META);
        let reaches = streams.all(|(id, stream)| {
            let gone = state
                .checkpoints
                .unprotected(&node, *id)
                .max(stream.index.base().position.lsn);
            positions.get(id).copied().unwrap_or_default() >= gone
        });
        Ok(CheckpointedResponse {
            continues: is_current && reaches,
            ..CheckpointedResponse::default()
        })
    }
}

/// Whether this log durably holds the same entry. Then both agree on everything up to it, and all
/// of it is committed.
fn is_held(stream: &Stream, position: Position) -> bool {
    if position.lsn <= stream.index.base().position.lsn {
        return true;
    }
    let slot = stream.index.get(position.lsn);
    let is_same = stream.log.epoch_at(position.lsn) == Some(position.epoch);
    is_same && slot.is_some_and(|slot| slot.location.is_placed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_report_counts_and_reports_never_fall() {
        let (first, second) = (NodeName::from("s1"), NodeName::from("s2"));
        let mut checkpoints = Checkpoints::new(&[first.clone(), second.clone()]);
        let stream = StreamId(1);
        checkpoints.note(&first, stream, Lsn(5));
        assert_eq!(
            (checkpoints.of_all(stream), checkpoints.highest(stream)),
            (None, Lsn(5))
        );
        checkpoints.note(&second, stream, Lsn(3));
        checkpoints.note(&second, stream, Lsn(2));
        checkpoints.note(&NodeName::from("s3"), stream, Lsn(1));
        assert_eq!(checkpoints.of_all(stream), Some(Lsn(3)));
        assert_eq!(checkpoints.of_all(StreamId(2)), None);
        assert_eq!(
            Checkpoints::new(&[]).of_all(stream),
            None,
            "without storage nodes nothing is trimmed"
        );
    }
}
