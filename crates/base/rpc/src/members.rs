//! Encodes the members of a cluster, and lets services follow them.

use std::sync::Arc;
use std::time::Duration;

use meridian_types::{DiskId, Member, MemberChange, MemberState, Members, NodeName, Placement, RangeMap};
use prost::Message;
use tokio::sync::watch;

use crate::convert::{range_from_bytes, range_to_bytes};
use crate::error::{KvError, KvResult};
use crate::internal::change_members::Change;
use crate::internal::map_member::State;
use crate::internal::{ChangeMembers, MapMember, MapMembers};

/// The retry delay of a decommission that waits for other members. A shorter one concerns only the
/// router that answers.
pub const DECOMMISSION_DELAY: Duration = Duration::from_secs(1);

/// Calls `apply` with the stored members, if there are any, and after each of their changes.
pub async fn follow(mut map: watch::Receiver<Arc<RangeMap>>, mut apply: impl FnMut(&Members)) -> ! {
    let mut applied = 0;
    loop {
        if map.wait_for(|map| map.members.version > applied).await.is_err() {
            break;
        }
        let newer = map.borrow().clone();
        applied = newer.members.version;
        apply(&newer.members);
    }
    std::future::pending().await
}

/// The names of these members.
pub fn names<'a>(members: impl IntoIterator<Item = &'a Member>) -> Vec<NodeName> {
    members.into_iter().map(|member| member.name.clone()).collect()
}

/// Encodes the members for a node's file.
pub fn encode(members: &Members) -> Vec<u8> {
    MapMembers::from(members).encode_to_vec()
}

/// The inverse of [`encode`].
pub fn decode(bytes: &[u8]) -> KvResult<Members> {
    let unreadable = |error| KvError::invalid(format!("the members cannot be read: {error}"));
    MapMembers::decode(bytes).map_err(unreadable)?.try_into()
}

impl From<&Member> for MapMember {
    fn from(member: &Member) -> Self {
        let (start, end) = range_to_bytes(member.keys.clone());
        let state = match member.state {
            MemberState::Joining => State::Joining,
            MemberState::Active => State::Active,
            MemberState::Leaving => State::Leaving,
            MemberState::Removed => State::Removed,
        };
        Self {
            node: member.name.0.clone(),
            region: member.region.clone(),
            address: member.address.clone(),
            roles: member.roles.iter().map(ToString::to_string).collect(),
            start,
            end,
            state: state.into(),
            disk: member.disk.map(DiskId::to_bytes).unwrap_or_default(),
        }
    }
}

impl TryFrom<MapMember> for Member {
    type Error = KvError;

    fn try_from(member: MapMember) -> KvResult<Self> {
        let state = match State::try_from(member.state) {
            Ok(State::Joining) => MemberState::Joining,
            Ok(State::Active) => MemberState::Active,
            Ok(State::Leaving) => MemberState::Leaving,
            Ok(State::Removed) => MemberState::Removed,
            Err(_) => return Err(KvError::invalid(format!("{} has an unknown state", member.node))),
        };
        let roles: Result<_, String> = member.roles.iter().map(|role| role.parse()).collect();
        Ok(Self {
            name: NodeName(member.node),
            region: member.region,
            address: member.address,
            roles: roles.map_err(KvError::invalid)?,
            keys: range_from_bytes(member.start, member.end),
            disk: DiskId::from_slice(&member.disk),
            state,
        })
    }
}

impl From<&Members> for MapMembers {
    fn from(members: &Members) -> Self {
        Self {
            version: members.version,
            nodes: members.nodes.values().map(MapMember::from).collect(),
            placement: (members.placement != Placement::default()).then(|| (&members.placement).into()),
        }
    }
}

impl TryFrom<MapMembers> for Members {
    type Error = KvError;

    fn try_from(members: MapMembers) -> KvResult<Self> {
        let nodes: KvResult<Vec<Member>> = members.nodes.into_iter().map(Member::try_from).collect();
        Ok(Self {
            version: members.version,
            placement: members.placement.unwrap_or_default().try_into()?,
            ..Self::configured(nodes?)
        })
    }
}

/// Encodes a change for the owner of the range map.
pub fn change_to_wire(configured: &Members, change: &MemberChange) -> ChangeMembers {
    let (change, checked_version) = match change {
        MemberChange::Join(member) => (Change::Join(member.into()), 0),
        MemberChange::JoinEmpty(member) => (Change::JoinEmpty(member.into()), 0),
        MemberChange::Place(change) => (Change::Place(change.into()), 0),
        MemberChange::Activate(node) => (Change::Activate(node.0.clone()), 0),
        MemberChange::Leave(node, version) => (Change::Leave(node.0.clone()), *version),
        MemberChange::Remove(node) => (Change::Remove(node.0.clone()), 0),
    };
    ChangeMembers {
        configured: Some(configured.into()),
        checked_version,
        change: Some(change),
    }
}

/// The inverse of [`change_to_wire`].
pub fn change_from_wire(request: ChangeMembers) -> KvResult<(Members, MemberChange)> {
    let change = match request.change {
        Some(Change::Join(member)) => MemberChange::Join(member.try_into()?),
        Some(Change::JoinEmpty(member)) => MemberChange::JoinEmpty(member.try_into()?),
        Some(Change::Place(change)) => MemberChange::Place(change.try_into()?),
        Some(Change::Activate(node)) => MemberChange::Activate(NodeName(node)),
        Some(Change::Leave(node)) => MemberChange::Leave(NodeName(node), request.checked_version),
        Some(Change::Remove(node)) => MemberChange::Remove(NodeName(node)),
        None => return Err(KvError::invalid("no change of the members is named")),
    };
    Ok((request.configured.unwrap_or_default().try_into()?, change))
}

#[cfg(test)]
mod tests {
    use meridian_types::{KeyRange, Role};

    use super::*;

    #[test]
    fn stored_members_stay_readable() {
        let member = Member {
            name: "s".into(),
            region: "r".to_owned(),
            address: "h:1".to_owned(),
            roles: [Role::Storage].into(),
            keys: KeyRange::new("a".into(), "m".into()),
            disk: None,
            state: MemberState::Leaving,
        };
        let members = Members {
            version: 3,
            ..Members::configured([member])
        };
        let stored =
            b"\x08\x03\x12\x1c\x0a\x01s\x12\x01r\x1a\x03h:1\x22\x07storage\x2a\x01a\x32\x01m\x38\x02";
        assert_eq!(decode(stored), Ok(members.clone()));
        assert_eq!(encode(&members), stored);
        let map = RangeMap {
            members,
            ..RangeMap::single(vec!["a".into()])
        };
        assert_eq!(crate::meta::decode(&crate::meta::encode(&map)), Ok(map));
    }
}
