//! Changes of the journal groups (R33). Each is a pure function that returns the next map.
//!
//! ```text
//! in a group ── Move ──> moving ── its owner reports that it has arrived ──> in the target group
//!                        ^    └── Move again: the former target is abandoned
//!                        └────┘
//! ```
//! Only the stream's log knows how far a move has come. So only its owner ends a move, also a
//! cancelled one, and the map keeps every group that the log may name until then.

use std::collections::BTreeSet;

use super::changes::refused;
use super::{ChangeRefused, RangeMap, Reshape};
use crate::{ClusterVersion, GroupChange, GroupId, Members, NodeName, Role, StreamGroup, StreamId};

/// An append names the voters of two groups in 64 bits.
const MAX_GROUP_NODES: usize = 15;

impl RangeMap {
    /// Applies changes that were chosen for this `version` of the map, atomically.
    pub fn with_groups(&self, version: u64, changes: &[GroupChange]) -> Result<Self, ChangeRefused> {
        if self.cluster_version < ClusterVersion::ELASTIC {
            return refused(format!(
                "journal groups need cluster version {}: upgrade all nodes, then run `kv-cli raise-version`",
                ClusterVersion::ELASTIC
            ));
        }
        if version != self.version {
            return refused("the range map has changed meanwhile: try again");
        }
        let Some(members) = self.members.stored() else {
            return refused("the range map lists no members yet: let a journal node join first");
        };
        let mut next = self.next();
        next.store_first_group(members);
        for change in changes {
            match change {
                GroupChange::Add(nodes) => next.add_group(nodes)?,
                GroupChange::Move(streams, to) => {
                    streams
                        .iter()
                        .try_for_each(|stream| next.move_stream(*stream, *to))?;
                }
                GroupChange::Remove(group) => next.remove_group(*group)?,
            }
        }
        Ok(if next.journal == self.journal {
            self.clone()
        } else {
            next
        })
    }

    /// Ends the move of a stream whose log has committed the voters that `version` of the map asked
    /// for. Returns the same map if the move has ended, or has got another target since.
    #[must_use]
    pub fn arrived(&self, stream: StreamId, version: u64) -> Self {
        let moving = self.journal.moves.get(&stream);
        let is_current = moving.is_some_and(|moving| moving.since <= version);
        let Some(group) = self.journal.of(stream).moving_to.filter(|_| is_current) else {
            return self.clone();
        };
        let mut next = self.next();
        let moving_to = None;
        next.journal
            .streams
            .insert(stream, StreamGroup { group, moving_to });
        next.journal.moves.remove(&stream);
        next
    }

    /// Makes the journal nodes among these members group 0, unless groups are stored. Until then no
    /// journal node has joined or left, so they are those that the cluster was created with.
    pub(super) fn store_first_group(&mut self, members: &Members) {
        if self.journal.groups.is_empty() {
            let founders = members.with_role(Role::Journal).into_iter().collect();
            self.journal.groups.insert(GroupId(0), founders);
            for stream in self.streams().into_iter().chain([StreamId::META]) {
                self.journal.streams.entry(stream).or_default();
            }
        }
    }

    /// New streams begin in the group of the source that they continue, and move where it was to
    /// move.
    pub(super) fn pass_on_group(&mut self, done: &Reshape) {
        for target in &done.targets {
            let source = self.continued_by(done, target);
            let Some(source) = source.filter(|_| !self.journal.groups.is_empty()) else {
                return;
            };
            let StreamGroup { group, moving_to } = self.journal.of(source.stream);
            let moving_to = moving_to.filter(|to| *to != group);
            let born = StreamGroup { group, moving_to };
            self.journal.streams.insert(target.stream, born);
            if moving_to.is_some() {
                self.journal.moves.entry(target.stream).or_default().since = self.version;
            }
        }
    }

    fn add_group(&mut self, nodes: &BTreeSet<NodeName>) -> Result<(), ChangeRefused> {
        if !(1..=MAX_GROUP_NODES).contains(&nodes.len()) {
            return refused(format!("a journal group has 1 to {MAX_GROUP_NODES} nodes"));
        }
        let journals = self.members.with_role(Role::Journal);
        if let Some(node) = nodes.iter().find(|node| !journals.contains(node)) {
            return refused(format!("{node} is no journal node of this cluster"));
        }
        if let Some(group) = self.journal.find(nodes) {
            return refused(format!("journal group {group} has these nodes already"));
        }
        self.journal.last_id = self.journal.next_id();
        self.journal.groups.insert(self.journal.last_id, nodes.clone());
        Ok(())
    }

    fn move_stream(&mut self, stream: StreamId, to: GroupId) -> Result<(), ChangeRefused> {
        if stream != StreamId::META && self.keys(stream).is_none() {
            return refused(format!("there is no stream {stream}"));
        }
        if !self.journal.groups.contains_key(&to) {
            return refused(format!("there is no journal group {to}"));
        }
        let placed = self.journal.streams.entry(stream).or_default();
        if placed.moving_to.unwrap_or(placed.group) == to {
            return Ok(());
        }
        let moving = self.journal.moves.entry(stream).or_default();
        moving.since = self.version;
        moving.abandoned.extend(placed.moving_to.replace(to));
        moving
            .abandoned
            .retain(|group| ![placed.group, to].contains(group));
        Ok(())
    }

    fn remove_group(&mut self, group: GroupId) -> Result<(), ChangeRefused> {
        if self.journal.uses(group) {
            return refused(format!(
                "journal group {group} still holds streams: move them first"
            ));
        }
        self.journal.groups.remove(&group);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{JournalGroups, Key, StreamEnd};

    const STREAM: StreamId = StreamId(1);

    /// One range in group 0, and the groups 1 and 2 without streams.
    fn map() -> RangeMap {
        let nodes = |names: [&str; 3]| names.map(NodeName::from).into();
        let groups = [["a", "b", "c"], ["a", "b", "d"], ["d", "e", "f"]];
        RangeMap {
            cluster_version: ClusterVersion::ELASTIC,
            members: Members {
                version: 1,
                ..Members::default()
            },
            journal: JournalGroups {
                groups: (0..).map(GroupId).zip(groups.map(nodes)).collect(),
                streams: [StreamId::META, STREAM]
                    .map(|id| (id, StreamGroup::default()))
                    .into(),
                last_id: GroupId(2),
                ..JournalGroups::default()
            },
            ..RangeMap::single(vec!["a".into()])
        }
    }

    fn changed(map: &RangeMap, change: GroupChange) -> Result<RangeMap, ChangeRefused> {
        map.with_groups(map.version, &[change])
    }

    fn moving(map: &RangeMap, to: u64) -> RangeMap {
        changed(map, GroupChange::Move(vec![STREAM], GroupId(to))).unwrap()
    }

    #[test]
    fn a_move_ends_when_the_owner_reports_it() {
        let begun = moving(&map(), 1);
        assert_eq!(begun.journal.holders(STREAM).len(), 4);
        assert_eq!(moving(&begun, 1), begun, "asked twice");
        let ended = begun.arrived(STREAM, begun.version);
        assert_eq!(ended.journal.groups_of(STREAM).collect::<Vec<_>>(), [GroupId(1)]);
        assert_eq!(ended.arrived(STREAM, begun.version), ended, "reported twice");
        assert!(
            changed(&ended, GroupChange::Remove(GroupId(0))).is_err(),
            "it holds meta"
        );
    }

    #[test]
    fn a_cancelled_target_is_in_use_until_the_owner_confirms() {
        let begun = moving(&map(), 1);
        let cancelled = moving(&begun, 0);
        assert!(changed(&cancelled, GroupChange::Remove(GroupId(1))).is_err());
        assert_eq!(
            cancelled.arrived(STREAM, begun.version),
            cancelled,
            "a late report"
        );
        let ended = cancelled.arrived(STREAM, cancelled.version);
        assert_eq!(ended.journal, map().journal);
        let removed = changed(&ended, GroupChange::Remove(GroupId(2))).unwrap();
        assert_eq!(removed.journal.next_id(), GroupId(3), "an id is never used again");
    }

    #[test]
    fn wrong_changes_are_refused() {
        let map = map();
        for change in [
            GroupChange::Add(BTreeSet::new()),
            GroupChange::Add(["stranger".into()].into()),
            GroupChange::Move(vec![StreamId(9)], GroupId(1)),
            GroupChange::Move(vec![STREAM], GroupId(9)),
        ] {
            assert!(changed(&map, change.clone()).is_err(), "{change:?}");
        }
        assert!(map.with_groups(map.version - 1, &[]).is_err());
        let older = RangeMap {
            cluster_version: ClusterVersion::STORED_MEMBERS,
            ..map
        };
        assert!(older.with_groups(older.version, &[]).is_err());
    }

    #[test]
    fn new_streams_begin_in_the_group_of_their_source() {
        let begun = moving(&map(), 1);
        let onwards = moving(&begun.arrived(STREAM, begun.version), 2);
        let split = onwards.split(&Key::from("m")).unwrap();
        let split = split.sealed(STREAM, StreamEnd::default()).unwrap();
        for entry in &split.entries {
            assert_eq!(split.journal.of(entry.stream), onwards.journal.of(STREAM));
            assert_eq!(split.journal.moves[&entry.stream].since, split.version);
        }
    }
}
