//! Encodes the placement of shards, and its changes.

use std::collections::BTreeSet;

use meridian_types::{
    Key, KeyRange, MemberState, NodeName, Placement, PlacementChange, PlacementStep, Replica, ReplicaId,
};

use crate::convert::{range_from_bytes, range_to_bytes};
use crate::error::{KvError, KvResult};
use crate::internal::map_member::State;
use crate::internal::placement_step::Kind;
use crate::internal::{self, ChangePlacement, MapNodeReplicas, MapPlacement, MapReplica};

impl From<&Placement> for MapPlacement {
    fn from(placement: &Placement) -> Self {
        let replicas = placement.nodes.values().flatten();
        let bounds = replicas.flat_map(|replica| replica.keys.end.iter().chain([&replica.keys.start]));
        let borders: BTreeSet<&Key> = bounds.chain(&placement.borders).collect();
        let borders: Vec<&Key> = borders.into_iter().filter(|key| !key.0.is_empty()).collect();
        let number = |key: &Key| borders.partition_point(|border| *border <= key) as u64;
        let replica = |replica: &Replica| MapReplica {
            id: replica.id.0,
            start: number(&replica.keys.start),
            end: replica.keys.end.as_ref().map_or(0, number),
            state: match replica.state {
                MemberState::Joining => State::Joining,
                MemberState::Active => State::Active,
                MemberState::Leaving | MemberState::Removed => State::Leaving,
            }
            .into(),
        };
        let nodes = placement.nodes.iter().map(|(node, replicas)| MapNodeReplicas {
            node: node.0.clone(),
            replicas: replicas.iter().map(replica).collect(),
        });
        let merged = borders.iter().filter(|key| !placement.borders.contains(**key));
        Self {
            merged: merged.map(|key| number(key)).collect(),
            nodes: nodes.collect(),
            borders: borders.iter().map(|key| key.0.clone()).collect(),
            last_id: placement.last_id.0,
        }
    }
}

impl TryFrom<MapPlacement> for Placement {
    type Error = KvError;

    fn try_from(placement: MapPlacement) -> KvResult<Self> {
        let borders: Vec<Key> = placement.borders.into_iter().map(Key).collect();
        let nodes = placement.nodes.into_iter().map(|listed| {
            let node = NodeName(listed.node);
            let replicas = listed.replicas.iter();
            let replicas: Option<Vec<Replica>> = replicas
                .map(|replica| replica_from_wire(&node, replica, &borders))
                .collect();
            match replicas {
                Some(replicas) => Ok((node, replicas)),
                None => Err(KvError::invalid(format!(
                    "a replica of {node} has unknown keys or an unknown state"
                ))),
            }
        });
        let nodes = nodes.collect::<KvResult<_>>()?;
        let numbered = (1..).zip(borders);
        let borders = numbered.filter(|(number, _)| !placement.merged.contains(number));
        Ok(Self {
            nodes,
            last_id: ReplicaId(placement.last_id),
            borders: borders.map(|(_, key)| key).collect(),
        })
    }
}

fn replica_from_wire(node: &NodeName, replica: &MapReplica, borders: &[Key]) -> Option<Replica> {
    let border = |number: u64| match usize::try_from(number).ok()?.checked_sub(1) {
        None => Some(None),
        Some(place) => borders.get(place).cloned().map(Some),
    };
    Some(Replica {
        node: node.clone(),
        id: ReplicaId(replica.id),
        keys: KeyRange {
            start: border(replica.start)?.unwrap_or_default(),
            end: border(replica.end)?,
        },
        state: match State::try_from(replica.state).ok()? {
            State::Joining => MemberState::Joining,
            State::Active => MemberState::Active,
            State::Leaving => MemberState::Leaving,
            State::Removed => return None,
        },
    })
}

impl From<&PlacementChange> for ChangePlacement {
    fn from(change: &PlacementChange) -> Self {
        Self {
            version: change.version,
            steps: change.steps.iter().map(step_to_wire).collect(),
        }
    }
}

fn step_to_wire(step: &PlacementStep) -> internal::PlacementStep {
    let mut wire = internal::PlacementStep::default();
    let (kind, node, id) = match step {
        PlacementStep::Split(key) => {
            wire.start = key.0.clone();
            (Kind::Split, None, None)
        }
        PlacementStep::Merge(key) => {
            wire.start = key.0.clone();
            (Kind::Merge, None, None)
        }
        PlacementStep::Add(node, keys) => {
            (wire.start, wire.end) = range_to_bytes(keys.clone());
            (Kind::Add, Some(node), None)
        }
        PlacementStep::Activate(node, id) => (Kind::Activate, Some(node), Some(id)),
        PlacementStep::Leave(node, id) => (Kind::Leave, Some(node), Some(id)),
        PlacementStep::Remove(node, id) => (Kind::Remove, Some(node), Some(id)),
        PlacementStep::Abandon(node, id) => (Kind::Abandon, Some(node), Some(id)),
    };
    internal::PlacementStep {
        kind: kind.into(),
        node: node.map(|node| node.0.clone()).unwrap_or_default(),
        replica: id.map_or(0, |id| id.0),
        ..wire
    }
}

impl TryFrom<ChangePlacement> for PlacementChange {
    type Error = KvError;

    fn try_from(change: ChangePlacement) -> KvResult<Self> {
        let step = |step: internal::PlacementStep| {
            let (kind, node, id) = (step.kind(), NodeName(step.node), ReplicaId(step.replica));
            Ok(match kind {
                Kind::Split => PlacementStep::Split(Key(step.start)),
                Kind::Merge => PlacementStep::Merge(Key(step.start)),
                Kind::Add => PlacementStep::Add(node, range_from_bytes(step.start, step.end)),
                Kind::Activate => PlacementStep::Activate(node, id),
                Kind::Leave => PlacementStep::Leave(node, id),
                Kind::Remove => PlacementStep::Remove(node, id),
                Kind::Abandon => PlacementStep::Abandon(node, id),
                Kind::Unspecified => return Err(KvError::invalid("a step of the placement is unknown")),
            })
        };
        Ok(Self {
            version: change.version,
            steps: change.steps.into_iter().map(step).collect::<KvResult<_>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use meridian_types::Members;

    use super::*;
    use crate::members::{decode, encode};

    #[test]
    fn a_stored_placement_stays_readable() {
        let replica = |id, keys, state| Replica {
            node: "s".into(),
            id: ReplicaId(id),
            keys,
            state,
        };
        let replicas = vec![
            replica(0, KeyRange::all(), MemberState::Leaving),
            replica(7, KeyRange::new("f".into(), "m".into()), MemberState::Active),
        ];
        let placement = Placement {
            nodes: [("s".into(), replicas), ("t".into(), Vec::new())].into(),
            last_id: ReplicaId(7),
            borders: ["f".into(), "m".into()].into(),
        };
        let members = Members {
            version: 3,
            placement,
            ..Members::default()
        };
        let stored = b"\x08\x03\x82\x05\x20\x0a\x01f\x0a\x01m\
            \x12\x11\x0a\x01s\x12\x02\x20\x02\x12\x08\x08\x07\x10\x01\x18\x02\x20\x01\
            \x12\x03\x0a\x01t\x18\x07";
        assert_eq!(decode(stored), Ok(members.clone()));
        assert_eq!(encode(&members), stored);

        let mut merged = members;
        merged.placement.borders.remove(&Key::from("f"));
        assert_eq!(decode(&encode(&merged)), Ok(merged));
    }

    #[test]
    fn every_step_arrives_as_it_was_sent() {
        let (node, id) = (|| NodeName::from("s"), ReplicaId(4));
        let steps = vec![
            PlacementStep::Split("k".into()),
            PlacementStep::Merge("k".into()),
            PlacementStep::Add(node(), KeyRange::prefix("k".into())),
            PlacementStep::Activate(node(), id),
            PlacementStep::Leave(node(), id),
            PlacementStep::Remove(node(), id),
            PlacementStep::Abandon(node(), id),
        ];
        let change = PlacementChange { version: 2, steps };
        assert_eq!(
            PlacementChange::try_from(ChangePlacement::from(&change)),
            Ok(change)
        );
    }
}
