//! Tells readers of the journal which nodes hold a stream, and keeps their tasks in step with the
//! range map.
//!
//! A stream is read from the group that the map names. While it moves, that group still gets all
//! entries; the next one has them before the map names it. With an old map a reader asks former
//! voters, which lag for ever but tell nothing wrong.

pub mod race;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_types::{GroupId, MemberState, NodeName, RangeMap, Role, StreamId, limits};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::internal::StreamState;
use crate::internal::journal_client::JournalClient;
use crate::network::{Network, Transport};

/// A client for the journal node `node`, which takes the largest messages.
pub fn journal_client(network: &Network, node: &NodeName) -> JournalClient<Transport> {
    JournalClient::new(network.transport(node))
        .max_decoding_message_size(limits::MAX_MESSAGE_BYTES)
        .max_encoding_message_size(limits::MAX_MESSAGE_BYTES)
}

/// The journal nodes as one node sees them. Lists begin with the nearest, and leave removed nodes
/// out.
#[derive(Clone, Debug)]
pub struct JournalNodes {
    own: NodeName,
    region: String,
    /// Those that the cluster was created with, the nearest first.
    founders: Vec<NodeName>,
}

impl JournalNodes {
    /// `founders`, the nearest first, hold every stream while the map has no groups.
    pub fn new(network: &Network, founders: Vec<NodeName>) -> Self {
        Self::seen_from(network.node().clone(), network.region().to_owned(), founders)
    }

    /// The same for a node of this name and region.
    pub fn seen_from(own: NodeName, region: String, founders: Vec<NodeName>) -> Self {
        Self {
            own,
            region,
            founders,
        }
    }

    /// All journal nodes, whether they hold streams or not.
    pub fn all(&self, map: &RangeMap) -> Vec<NodeName> {
        if map.journal.groups.is_empty() {
            return self.founders.clone();
        }
        self.nearest_first(map, &map.members.with_role(Role::Journal))
    }

    /// The nodes of a group.
    pub fn of_group(&self, map: &RangeMap, group: GroupId) -> Vec<NodeName> {
        match map.journal.groups.get(&group) {
            Some(nodes) => self.nearest_first(map, nodes),
            None => self.founders.clone(),
        }
    }

    /// The nodes from which the stream is read.
    pub fn voters(&self, map: &RangeMap, stream: StreamId) -> Vec<NodeName> {
        self.of_group(map, map.journal.of(stream).group)
    }

    /// How many nodes are a majority of the stream's group.
    pub fn majority(&self, map: &RangeMap, stream: StreamId) -> usize {
        let voters = map.journal.voters(stream);
        voters.map_or(self.founders.len(), BTreeSet::len) / 2 + 1
    }

    /// Whether these are exactly the nodes of the stream's group, including removed ones.
    pub fn are_voters(&self, map: &RangeMap, stream: StreamId, nodes: &[String]) -> bool {
        let voters: BTreeSet<&String> = match map.journal.voters(stream) {
            Some(voters) => voters.iter().map(|node| &node.0).collect(),
            None => self.founders.iter().map(|node| &node.0).collect(),
        };
        voters == nodes.iter().collect()
    }

    /// Whether a stream is in the map's group and in no other, as far as the map and one node's log
    /// say. Otherwise its newest entries may be on a majority of another group only.
    pub fn is_settled(&self, map: &RangeMap, state: &StreamState) -> bool {
        let stream = StreamId(state.stream);
        let is_of_group = match &state.voters {
            Some(voters) => voters.next.is_empty() && self.are_voters(map, stream, &voters.current),
            None => map.journal.of(stream).group == GroupId::default(),
        };
        is_of_group && !state.voters_unknown && map.journal.of(stream).moving_to.is_none()
    }

    fn nearest_first<'a>(
        &self,
        map: &RangeMap,
        nodes: impl IntoIterator<Item = &'a NodeName>,
    ) -> Vec<NodeName> {
        let is_near = |node: &NodeName| {
            let member = map.members.nodes.get(node);
            member.is_some_and(|member| member.region == self.region)
        };
        let is_present = |node: &&NodeName| map.members.state(node) != Some(MemberState::Removed);
        let (mut near, far): (Vec<_>, Vec<_>) =
            nodes.into_iter().filter(is_present).cloned().partition(is_near);
        // Spreads the readers over a group. It must not depend on other members, or each join would
        // move feeds.
        let spread: usize = self.own.0.bytes().map(usize::from).sum();
        let own = near.iter().position(|node| *node == self.own);
        let first = own.or(spread.checked_rem(near.len())).unwrap_or_default();
        near.rotate_left(first);
        near.extend(far);
        near
    }
}

/// These streams by the group from which they are read.
pub fn by_group(
    map: &RangeMap,
    streams: impl IntoIterator<Item = StreamId>,
) -> BTreeMap<GroupId, Vec<StreamId>> {
    let mut groups: BTreeMap<GroupId, Vec<StreamId>> = BTreeMap::new();
    for stream in streams {
        let group = map.journal.of(stream).group;
        groups.entry(group).or_default().push(stream);
    }
    groups
}

/// Keeps one task running for each element of `wanted`, through all changes of the map, until
/// `stop` is cancelled. `start` spawns a task, which must end when its token is cancelled.
pub(crate) fn keep_running<K: Ord + Send + 'static>(
    mut map: watch::Receiver<Arc<RangeMap>>,
    stop: CancellationToken,
    wanted: impl Fn(&RangeMap) -> BTreeSet<K> + Send + 'static,
    start: impl Fn(&K, CancellationToken) + Send + 'static,
) {
    let mut running: BTreeMap<K, CancellationToken> = BTreeMap::new();
    let parent = stop.clone();
    let mut adjust = move |map: Arc<RangeMap>| {
        let mut before = std::mem::take(&mut running);
        for key in wanted(&map) {
            let token = before.remove(&key).unwrap_or_else(|| {
                let token = parent.child_token();
                start(&key, token.clone());
                token
            });
            running.insert(key, token);
        }
        before.values().for_each(CancellationToken::cancel);
    };
    let first = map.borrow_and_update().clone();
    adjust(first);
    tokio::spawn(async move {
        while let Some(Ok(())) = stop.run_until_cancelled(map.changed()).await {
            let newer = map.borrow_and_update().clone();
            adjust(newer);
        }
    });
}

#[cfg(test)]
pub(crate) mod tests {
    use meridian_types::{Members, StreamGroup};

    use super::*;
    use crate::internal::MapMember;

    /// One range, in the last of these groups. A node's region is its first letter.
    pub(crate) fn grouped(groups: &[&[&str]]) -> RangeMap {
        let member = |name: &&str| MapMember {
            node: (*name).to_owned(),
            region: name[..1].to_owned(),
            roles: vec![Role::Journal.to_string()],
            ..MapMember::default()
        };
        let members = groups.iter().copied().flatten().map(member);
        let mut map = RangeMap::single(Vec::new());
        map.members = Members::configured(members.map(|member| member.try_into().unwrap()));
        for (id, nodes) in (0..).map(GroupId).zip(groups) {
            let nodes = nodes.iter().copied().map(NodeName::from);
            map.journal.groups.insert(id, nodes.collect());
            let group = StreamGroup {
                group: id,
                moving_to: None,
            };
            map.journal.streams.insert(StreamId(1), group);
        }
        map
    }

    fn seen_from(own: &str) -> JournalNodes {
        JournalNodes::seen_from(own.into(), own[..1].to_owned(), vec!["b0".into(), "a0".into()])
    }

    fn listed(nodes: Vec<NodeName>) -> String {
        let names: Vec<_> = nodes.into_iter().map(|node| node.0).collect();
        names.join(" ")
    }

    #[test]
    fn the_founders_hold_every_stream_until_groups_are_stored() {
        let (nodes, map) = (seen_from("b7"), RangeMap::single(Vec::new()));
        assert_eq!(listed(nodes.voters(&map, StreamId(1))), "b0 a0");
        assert_eq!(listed(nodes.all(&map)), "b0 a0");
        assert_eq!(nodes.majority(&map, StreamId(1)), 2);
    }

    #[test]
    fn a_stream_is_read_from_the_nearest_present_node_of_its_group() {
        let mut map = grouped(&[&["a0"], &["a1", "b1", "w1"]]);
        let nodes = seen_from("b7");
        assert_eq!(listed(nodes.voters(&map, StreamId(1))), "b1 a1 w1");
        assert_eq!(listed(nodes.voters(&map, StreamId::META)), "a0");
        map.members.nodes.get_mut(&"a1".into()).unwrap().state = MemberState::Removed;
        assert_eq!(listed(nodes.all(&map)), "b1 a0 w1");
        assert_eq!(nodes.majority(&map, StreamId(1)), 2);
    }

    #[test]
    fn readers_of_one_region_spread_over_a_group_and_prefer_their_own_node() {
        let map = grouped(&[&["a1", "a2", "a3"]]);
        let first = |own| seen_from(own).voters(&map, StreamId(1)).remove(0);
        assert_eq!(BTreeSet::from(["a7", "a8", "a9"].map(first)).len(), 3);
        assert_eq!(first("a2"), "a2".into());
    }
}
