//! Encodes the journal groups of the range map, and their changes.

use std::collections::BTreeSet;

use meridian_types::{GroupChange, GroupId, JournalGroups, NodeName, StreamGroup, StreamId, StreamMove};

use crate::convert::names_to_wire;
use crate::error::{KvError, KvResult};
use crate::internal::change_group::{Add, Change, Move};
use crate::internal::{ChangeGroup, ChangeGroups, MapGroup, MapJournal, MapMove, MapStreamGroup};

/// Encodes the groups for the range map; `None` while none are stored.
pub(crate) fn to_wire(journal: &JournalGroups) -> Option<MapJournal> {
    let groups = journal.groups.iter().map(|(group, nodes)| MapGroup {
        group: group.0,
        nodes: names_to_wire(nodes),
    });
    let streams = journal.streams.iter().map(|(stream, placed)| MapStreamGroup {
        stream: stream.0,
        group: placed.group.0,
        moving: placed.moving_to.map(|to| {
            let moving = journal.moves.get(stream).cloned().unwrap_or_default();
            MapMove {
                to: to.0,
                since: moving.since,
                abandoned: moving.abandoned.iter().map(|group| group.0).collect(),
            }
        }),
    });
    (!journal.groups.is_empty()).then(|| MapJournal {
        groups: groups.collect(),
        streams: streams.collect(),
        last_id: journal.last_id.0,
    })
}

/// The inverse of [`to_wire`].
pub(crate) fn from_wire(journal: Option<MapJournal>) -> JournalGroups {
    let wire = journal.unwrap_or_default();
    let groups = wire.groups.into_iter();
    let groups = groups.map(|group| (GroupId(group.group), nodes(group.nodes)));
    let mut journal = JournalGroups {
        groups: groups.collect(),
        last_id: GroupId(wire.last_id),
        ..JournalGroups::default()
    };
    for placed in wire.streams {
        let (stream, group) = (StreamId(placed.stream), GroupId(placed.group));
        let moving_to = placed.moving.as_ref().map(|moving| GroupId(moving.to));
        journal.streams.insert(stream, StreamGroup { group, moving_to });
        if let Some(MapMove { since, abandoned, .. }) = placed.moving {
            let abandoned = abandoned.into_iter().map(GroupId).collect();
            journal.moves.insert(stream, StreamMove { since, abandoned });
        }
    }
    journal
}

/// Encodes changes for the owner of the range map.
pub fn changes_to_wire(changes: &[GroupChange]) -> ChangeGroups {
    let to_wire = |change: &GroupChange| ChangeGroup {
        change: Some(match change {
            GroupChange::Add(nodes) => Change::Add(Add {
                nodes: names_to_wire(nodes),
            }),
            GroupChange::Move(streams, to) => Change::Move(Move {
                streams: streams.iter().map(|stream| stream.0).collect(),
                to: to.0,
            }),
            GroupChange::Remove(group) => Change::Remove(group.0),
        }),
    };
    ChangeGroups {
        changes: changes.iter().map(to_wire).collect(),
    }
}

/// The inverse of [`changes_to_wire`].
pub fn changes_from_wire(changes: ChangeGroups) -> KvResult<Vec<GroupChange>> {
    let from_wire = |change: ChangeGroup| match change.change {
        Some(Change::Add(add)) => Ok(GroupChange::Add(nodes(add.nodes))),
        Some(Change::Move(Move { streams, to })) => {
            let streams = streams.into_iter().map(StreamId).collect();
            Ok(GroupChange::Move(streams, GroupId(to)))
        }
        Some(Change::Remove(group)) => Ok(GroupChange::Remove(GroupId(group))),
        None => Err(KvError::invalid("no change of the journal groups is named")),
    };
    changes.changes.into_iter().map(from_wire).collect()
}

fn nodes(names: Vec<String>) -> BTreeSet<NodeName> {
    names.into_iter().map(NodeName).collect()
}

#[cfg(test)]
mod tests {
    use meridian_types::RangeMap;
    use prost::Message;

    use super::*;
    use crate::meta;

    #[test]
    fn stored_groups_stay_readable() {
        let (group, moving_to) = (GroupId(1), Some(GroupId(2)));
        let (since, abandoned) = (7, [GroupId(3)].into());
        let journal = JournalGroups {
            groups: [(group, ["a".into()].into())].into(),
            streams: [(StreamId(4), StreamGroup { group, moving_to })].into(),
            moves: [(StreamId(4), StreamMove { since, abandoned })].into(),
            last_id: GroupId(3),
        };
        let stored =
            b"\x0a\x05\x08\x01\x12\x01a\x12\x0d\x08\x04\x10\x01\x1a\x07\x08\x02\x10\x07\x1a\x01\x03\x18\x03";
        assert_eq!(from_wire(MapJournal::decode(&stored[..]).ok()), journal);
        let map = RangeMap {
            journal,
            ..RangeMap::single(vec!["a".into()])
        };
        assert_eq!(meta::decode(&meta::encode(&map)), Ok(map));
    }

    #[test]
    fn changes_are_decoded() {
        let changes = vec![
            GroupChange::Add(["a".into(), "b".into()].into()),
            GroupChange::Move(vec![StreamId(0), StreamId(3)], GroupId(0)),
            GroupChange::Remove(GroupId(0)),
        ];
        assert_eq!(changes_from_wire(changes_to_wire(&changes)), Ok(changes));
    }
}
