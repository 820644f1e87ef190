//! Changes of the placement, as the owner of the meta stream checks them (R34).
//!
//! ```text
//! Add ─▶ joining ── Activate ─▶ active ── Leave ─▶ leaving ── Remove ─▶ gone
//!           └─────────────────────┴─── Abandon ───────┴──────────────────▲
//! ```
//! The sender judges which replicas can be relied on (R35). The owner knows only the members, and
//! keeps every key in an active replica.

use super::{Member, MemberChange, MemberState, Members, Replica};
use crate::mutation::{Rule, is_broken};
use crate::{ChangeRefused, Key, KeyRange, NodeName, ReplicaId, limits};

/// Steps that are applied atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlacementChange {
    /// The version of the members for which they were chosen. Any other refuses them.
    pub version: u64,
    /// In order.
    pub steps: Vec<PlacementStep>,
}

/// One step of a change of the placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlacementStep {
    /// A new shard begins at this key. The replicas of the old one serve until they are replaced.
    Split(Key),
    /// The shard that begins at this key joins the one before it. Their replicas serve until they
    /// are replaced. Needs [`ClusterVersion::SHARD_MERGES`](crate::ClusterVersion::SHARD_MERGES).
    Merge(Key),
    /// The node gets a replica of the shard with these keys.
    Add(NodeName, KeyRange),
    /// A joining replica is ready.
    Activate(NodeName, ReplicaId),
    /// The replica gets no more reads. Others of its region take over.
    Leave(NodeName, ReplicaId),
    /// A leaving replica is deleted.
    Remove(NodeName, ReplicaId),
    /// A replica of a dead node is given up, even if it is the last one of its region.
    Abandon(NodeName, ReplicaId),
}

fn refused<T>(why: String) -> Result<T, ChangeRefused> {
    Err(ChangeRefused(why))
}

impl Members {
    /// The members after a change of the placement.
    pub(super) fn placed(&self, change: &PlacementChange) -> Result<Self, ChangeRefused> {
        if change.version != self.version {
            return refused("the members have changed meanwhile: try again".to_owned());
        }
        let mut next = self.listed();
        for step in &change.steps {
            next.take(step)?;
        }
        next.version += u64::from(next != *self);
        Ok(next)
    }

    /// The members after a node has joined without a replica.
    pub(super) fn joined_empty(&self, new: &Member) -> Result<Self, ChangeRefused> {
        let join = MemberChange::Join(new.clone());
        if self.nodes.contains_key(&new.name) || !new.is_placed() {
            return self.changed(&join);
        }
        let mut next = self.listed();
        let whole = is_broken(Rule::EmptyJoin).then(|| Replica {
            node: new.name.clone(),
            id: ReplicaId::CONFIGURED,
            keys: KeyRange::all(),
            state: MemberState::Joining,
        });
        next.placement
            .nodes
            .insert(new.name.clone(), Vec::from_iter(whole));
        next.changed(&join)
    }

    /// The same replicas, listed for every node that takes shards, and for none that is removed.
    fn listed(&self) -> Self {
        let mut next = self.clone();
        let lists = &mut next.placement.nodes;
        lists.retain(|node, _| self.state(node) != Some(MemberState::Removed));
        for node in self.present().filter(|node| node.takes_shards()) {
            let list = lists.entry(node.name.clone());
            list.or_insert_with(|| self.replicas_of(&node.name));
        }
        next
    }

    fn take(&mut self, step: &PlacementStep) -> Result<(), ChangeRefused> {
        match step {
            PlacementStep::Split(key) => {
                if key.0.is_empty() || key.0.len() > limits::MAX_SPLIT_KEY_BYTES {
                    return refused(format!("no shard can begin with a key of {} bytes", key.0.len()));
                }
                self.placement.borders.insert(key.clone());
            }
            PlacementStep::Merge(key) => {
                if !self.placement.borders.remove(key) {
                    return refused(format!("no shard follows another one at {key:?}"));
                }
            }
            PlacementStep::Add(node, keys) => self.add(node, keys)?,
            PlacementStep::Activate(node, id) => {
                self.check_takes_shards(node)?;
                let replica = self.replica_mut(node, *id)?;
                replica.state = replica.state.max(MemberState::Active);
            }
            PlacementStep::Leave(node, id) => {
                let region = self.nodes.get(node).map(|member| member.region.clone());
                self.retire(node, *id, region.as_deref())?;
            }
            PlacementStep::Remove(node, id) => {
                if self.replica_mut(node, *id)?.state != MemberState::Leaving {
                    return refused(format!("replica {id} of {node} is not leaving"));
                }
                self.replicas_mut(node)?.retain(|replica| replica.id != *id);
            }
            PlacementStep::Abandon(node, id) => {
                self.retire(node, *id, None)?;
                self.replicas_mut(node)?.retain(|replica| replica.id != *id);
            }
        }
        Ok(())
    }

    fn check_takes_shards(&self, node: &NodeName) -> Result<(), ChangeRefused> {
        match self.nodes.get(node).is_some_and(Member::takes_shards) {
            true => Ok(()),
            false => refused(format!("{node} takes no shards")),
        }
    }

    fn add(&mut self, node: &NodeName, keys: &KeyRange) -> Result<(), ChangeRefused> {
        self.check_takes_shards(node)?;
        if self.placement.shard_of(&keys.start) != *keys {
            return refused(format!("the keys from {:?} are no shard", keys.start));
        }
        let id = ReplicaId(self.placement.last_id.0 + 1);
        self.placement.last_id = id;
        let replicas = self.replicas_mut(node)?;
        let is_same = |replica: &Replica| replica.keys == *keys && replica.state < MemberState::Leaving;
        if replicas.iter().any(is_same) {
            return refused(format!("{node} has the shard from {:?} already", keys.start));
        }
        replicas.push(Replica {
            node: node.clone(),
            id,
            keys: keys.clone(),
            state: MemberState::Joining,
        });
        Ok(())
    }

    /// Lets a replica leave, if other active ones have its keys: in this region, or in any.
    fn retire(&mut self, node: &NodeName, id: ReplicaId, region: Option<&str>) -> Result<(), ChangeRefused> {
        let replica = self.replica_mut(node, id)?;
        if std::mem::replace(&mut replica.state, MemberState::Leaving) != MemberState::Active {
            return Ok(());
        }
        let keys = replica.keys.clone();
        let near = self
            .present()
            .filter(|other| region.is_none_or(|region| other.region == region));
        let others = near.flat_map(|other| self.active_keys(other));
        match keys.first_outside(others.filter(|other| other.overlaps(&keys)).collect()) {
            Some(key) => refused(format!("replica {id} of {node} is the last one with key {key:?}")),
            None => Ok(()),
        }
    }

    fn replicas_mut(&mut self, node: &NodeName) -> Result<&mut Vec<Replica>, ChangeRefused> {
        let unknown = || {
            ChangeRefused(format!(
                "{node} is no storage node whose shards the cluster places"
            ))
        };
        self.placement.nodes.get_mut(node).ok_or_else(unknown)
    }

    fn replica_mut(&mut self, node: &NodeName, id: ReplicaId) -> Result<&mut Replica, ChangeRefused> {
        let mut replicas = self.replicas_mut(node)?.iter_mut();
        match replicas.find(|replica| replica.id == id) {
            Some(replica) => Ok(replica),
            None => refused(format!("{node} has no replica {id}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::PlacementStep::{Abandon, Activate, Add, Leave, Merge, Remove, Split};
    use super::*;
    use crate::Role;

    const FIRST: ReplicaId = ReplicaId::CONFIGURED;

    /// The first letter of a name is the region.
    fn member(name: &str) -> Member {
        Member {
            name: name.into(),
            region: name[..1].to_owned(),
            address: name.to_owned(),
            roles: [Role::Storage, Role::Query].into(),
            keys: KeyRange::all(),
            disk: None,
            state: MemberState::Active,
        }
    }

    fn after(members: &Members, steps: Vec<PlacementStep>) -> Result<Members, String> {
        let version = members.version;
        let change = MemberChange::Place(PlacementChange { version, steps });
        members.changed(&change).map_err(|why| why.0)
    }

    #[test]
    fn a_replica_leaves_only_when_active_ones_of_its_region_have_all_of_its_keys() {
        let members = Members::configured(["a1", "b1"].map(member));
        let split = after(&members, vec![Split("m".into())]).unwrap();
        let add = |keys| Add("a1".into(), keys);
        let halves = split.placement.shards().into_iter().map(add).collect();
        let added = after(&split, halves).unwrap();
        let (activate, leave) = (
            |id| Activate("a1".into(), ReplicaId(id)),
            Leave("a1".into(), FIRST),
        );
        let refusal = after(&added, vec![activate(1), leave.clone()]).unwrap_err();
        assert!(refusal.ends_with("the last one with key \"m\""), "{refusal}");
        assert!(after(&added, vec![Remove("a1".into(), FIRST)]).is_err());
        let steps = vec![activate(1), activate(2), leave, Remove("a1".into(), FIRST)];
        let done = after(&added, steps).unwrap();
        assert_eq!((done.version, done.replicas().len()), (3, 3));
        assert!(after(&done, vec![add(KeyRange::all())]).is_err(), "no shard");
        assert!(after(&done, vec![add(done.placement.shard_of(&"x".into()))]).is_err());
    }

    #[test]
    fn the_replicas_of_merged_shards_stay_until_one_of_both_is_active() {
        let members = Members::configured([member("a1")]);
        let (add, activate, leave) = (
            |keys| Add("a1".into(), keys),
            |id| Activate("a1".into(), ReplicaId(id)),
            |id| Leave("a1".into(), ReplicaId(id)),
        );
        let split = after(&members, vec![Split("m".into())]).unwrap();
        let mut steps: Vec<_> = split.placement.shards().into_iter().map(add).collect();
        steps.extend([activate(1), activate(2), leave(0)]);
        let split = after(&split, steps).unwrap();
        assert!(after(&split, vec![Merge("k".into())]).is_err());
        let merged = after(&split, vec![Merge("m".into()), add(KeyRange::all())]).unwrap();
        assert_eq!(merged.placement.shards(), [KeyRange::all()]);
        assert!(after(&merged, vec![leave(1)]).is_err());
        assert!(after(&merged, vec![activate(3), leave(1), leave(2)]).is_ok());
    }

    #[test]
    fn the_last_replica_of_a_region_may_be_abandoned_but_not_the_last_of_all() {
        let members = Members::configured(["a1", "b1"].map(member));
        let one = after(&members, vec![Abandon("a1".into(), FIRST)]).unwrap();
        assert_eq!(one.placement.nodes[&"a1".into()], []);
        assert!(after(&one, vec![Abandon("b1".into(), FIRST)]).is_err());
    }

    #[test]
    fn of_two_changes_for_one_version_only_the_first_is_made() {
        let members = Members::configured(["a1", "a2", "a3"].map(member));
        let leave = |node: &str| {
            let steps = vec![Leave(node.into(), FIRST)];
            MemberChange::Place(PlacementChange { version: 0, steps })
        };
        assert!(
            members
                .changed(&leave("a1"))
                .unwrap()
                .changed(&leave("a2"))
                .is_err()
        );
    }

    #[test]
    fn a_node_whose_keys_were_set_by_hand_stays_as_it_is() {
        let mut members = Members::configured(["a1", "a2"].map(member));
        members.nodes.get_mut(&"a2".into()).unwrap().keys = KeyRange::prefix("k".into());
        assert!(after(&members, vec![Leave("a2".into(), FIRST)]).is_err());
        assert!(after(&members, vec![Add("a2".into(), KeyRange::all())]).is_err());
    }

    #[test]
    fn a_node_joins_empty_although_no_replica_has_all_keys() {
        let members = Members::configured([member("a1")]);
        let mut steps = vec![Split("m".into())];
        let shards = after(&members, steps.clone()).unwrap().placement.shards();
        steps.extend(shards.into_iter().map(|keys| Add("a1".into(), keys)));
        steps.extend([1, 2].map(|id| Activate("a1".into(), ReplicaId(id))));
        steps.push(Leave("a1".into(), FIRST));
        let split = after(&members, steps).unwrap();
        assert!(split.changed(&MemberChange::Join(member("a2"))).is_err());
        let join = MemberChange::JoinEmpty(member("a2"));
        let joined = split.changed(&join).unwrap();
        assert_eq!(joined.state(&"a2".into()), Some(MemberState::Joining));
        assert_eq!(joined.replicas_of(&"a2".into()), []);
        assert_eq!(split.changed(&MemberChange::JoinEmpty(member("a1"))), Ok(split));
    }
}
