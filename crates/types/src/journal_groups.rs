//! Journal groups: which journal nodes replicate which stream.

use std::collections::{BTreeMap, BTreeSet};

use crate::{GroupId, NodeName, StreamId};

/// The group of one stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamGroup {
    /// The group whose nodes are its voters.
    pub group: GroupId,
    /// The group to which its owner is to move it.
    pub moving_to: Option<GroupId>,
}

/// The journal groups of a cluster, and their streams.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalGroups {
    /// The nodes of each group. They never change, an id is never used again, and a node may be in
    /// several groups. Empty until the first change: all streams are then on the journal nodes that
    /// the cluster was created with, which become group 0.
    pub groups: BTreeMap<GroupId, BTreeSet<NodeName>>,
    /// The group of each stream, including `meta` and retired ones. One that is absent is in group 0.
    pub streams: BTreeMap<StreamId, StreamGroup>,
}

impl JournalGroups {
    /// The group of the stream.
    pub fn of(&self, stream: StreamId) -> StreamGroup {
        self.streams.get(&stream).copied().unwrap_or_default()
    }

    /// The nodes of the stream's group. `None` while no groups are stored.
    pub fn voters(&self, stream: StreamId) -> Option<&BTreeSet<NodeName>> {
        self.groups.get(&self.of(stream).group)
    }

    /// The nodes of the group to which the stream is moving.
    pub fn next_voters(&self, stream: StreamId) -> Option<&BTreeSet<NodeName>> {
        self.groups.get(&self.of(stream).moving_to?)
    }
}
