//! Journal groups: which journal nodes replicate which stream.

use std::collections::{BTreeMap, BTreeSet};

use crate::{GroupId, NodeName, StreamId};

/// The group of one stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamGroup {
    /// The group whose nodes are its voters.
    pub group: GroupId,
    /// The group to which its owner is to move it. The same as `group` if a move was cancelled,
    /// until the owner confirms that.
    pub moving_to: Option<GroupId>,
}

/// A move that the stream's owner has not ended yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamMove {
    /// The version of the map that named the present target.
    pub since: u64,
    /// Earlier targets. The owner may have made their nodes voters before it learned of the change.
    pub abandoned: BTreeSet<GroupId>,
}

/// A change of the journal groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupChange {
    /// Adds a group of these nodes, with the id [`JournalGroups::next_id`].
    Add(BTreeSet<NodeName>),
    /// Moves streams to the group, instead of any other target. A stream's own group cancels its
    /// move.
    Move(Vec<StreamId>, GroupId),
    /// Removes a group that no stream uses.
    Remove(GroupId),
}

/// The journal groups of a cluster, and their streams.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalGroups {
    /// The nodes of each group. They never change, an id is never used again, and a node may be in
    /// several groups. Empty until the first change: all streams are then on the journal nodes that
    /// the cluster was created with, which become group 0.
    pub groups: BTreeMap<GroupId, BTreeSet<NodeName>>,
    /// The group of each stream, including `meta` and retired ones. One that is absent is in group
    /// 0.
    pub streams: BTreeMap<StreamId, StreamGroup>,
    /// Exactly the streams that have a `moving_to`.
    pub moves: BTreeMap<StreamId, StreamMove>,
    /// The highest id that a group has ever had.
    pub last_id: GroupId,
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

    /// The groups whose nodes may be voters of the stream (R33).
    pub fn groups_of(&self, stream: StreamId) -> impl Iterator<Item = GroupId> + '_ {
        let StreamGroup { group, moving_to } = self.of(stream);
        let abandoned = self.moves.get(&stream).into_iter();
        let abandoned = abandoned.flat_map(|moving| moving.abandoned.iter().copied());
        std::iter::once(group).chain(moving_to).chain(abandoned)
    }

    /// The nodes that may be voters of the stream. None while no groups are stored.
    pub fn holders(&self, stream: StreamId) -> BTreeSet<&NodeName> {
        let groups = self.groups_of(stream).filter_map(|group| self.groups.get(&group));
        groups.flatten().collect()
    }

    /// Whether the group's nodes may be voters of a stream. Once groups are stored, `streams` lists
    /// every stream.
    pub fn uses(&self, group: GroupId) -> bool {
        let mut streams = self.streams.keys();
        streams.any(|stream| self.groups_of(*stream).any(|used| used == group))
    }

    /// Whether the node is in a group.
    pub fn holds_any(&self, node: &NodeName) -> bool {
        self.groups.values().any(|nodes| nodes.contains(node))
    }

    /// The group of exactly these nodes.
    pub fn find(&self, nodes: &BTreeSet<NodeName>) -> Option<GroupId> {
        let mut groups = self.groups.iter();
        groups.find(|(_, of)| *of == nodes).map(|(group, _)| *group)
    }

    /// The id that the next group gets.
    pub fn next_id(&self) -> GroupId {
        let highest = self.groups.keys().next_back().copied().unwrap_or_default();
        GroupId(self.last_id.max(highest).0 + 1)
    }
}
