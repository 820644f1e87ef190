//! Changes the states of members, and decides which nodes may join (R30).

use super::{Member, MemberState, Members};
use crate::{ChangeRefused, KeyRange, NodeName, Role};

/// A change of the members. Each is idempotent, except `Place`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a node.
    Join(Member),
    /// A joining node is ready.
    Activate(NodeName),
    /// Decommissions a node. The sender has found the others able to do its work, with
    /// [`RangeMap::check_removal`](crate::RangeMap::check_removal) at this version of the members.
    Leave(NodeName, u64),
    /// A leaving node has stopped.
    Remove(NodeName),
    /// Adds a storage node without a replica: it gets shards later.
    JoinEmpty(Member),
    /// Changes the replicas of shards. A repetition is refused.
    Place(super::PlacementChange),
}

impl Members {
    /// The members after a change; the same ones if they contain it already. The range map checks
    /// whether a node may leave.
    pub fn changed(&self, change: &MemberChange) -> Result<Self, ChangeRefused> {
        use MemberState::{Active, Joining, Leaving, Removed};
        let (member, state) = match change {
            MemberChange::JoinEmpty(member) => return self.joined_empty(member),
            MemberChange::Place(change) => return self.placed(change),
            MemberChange::Join(member) => match self.check_join(member)? {
                Some(_) => return Ok(self.clone()),
                None => (member, Joining),
            },
            MemberChange::Activate(node) => (self.member(node)?, Active),
            MemberChange::Leave(node, version) => {
                let member = self.member(node)?;
                if member.state < Leaving && *version != self.version {
                    return Err(ChangeRefused(
                        "the members have changed meanwhile: try again".to_owned(),
                    ));
                }
                (member, Leaving)
            }
            MemberChange::Remove(node) => match self.member(node)? {
                member if member.state >= Leaving => (member, Removed),
                _ => return Err(ChangeRefused(format!("{node} is not being decommissioned"))),
            },
        };
        let mut next = self.clone();
        if self.state(&member.name) < Some(state) {
            next.version += 1;
            let member = Member {
                state,
                ..member.clone()
            };
            next.nodes.insert(member.name.clone(), member);
        }
        Ok(next)
    }

    pub(super) fn member(&self, node: &NodeName) -> Result<&Member, ChangeRefused> {
        let unknown = || ChangeRefused(format!("there is no node {node}: `kv-cli status` lists them"));
        self.nodes.get(node).ok_or_else(unknown)
    }

    /// Whether the node may join. Returns its entry if it has done so before.
    fn check_join(&self, new: &Member) -> Result<Option<&Member>, ChangeRefused> {
        let known = self.nodes.get(&new.name);
        let obstacle = match known {
            Some(known) if known.state >= MemberState::Leaving => {
                Some("it was decommissioned, and a name is never used again. Choose another".to_owned())
            }
            Some(known) if known.address != new.address => Some(format!(
                "a member at {} has this name. Choose another",
                known.address
            )),
            Some(known) if new.disk.is_some() && new.disk != known.disk => Some(format!(
                "it is a member with another journal disk, whose promises an empty one has forgotten. Mount \
                 the right disk, or, if that is lost, run `meridian init --replace-lost-disk {}`",
                new.name
            )),
            Some(known) => known
                .difference(new)
                .map(|what| format!("a member with this name differs in `{what}`. Choose another name")),
            None => self.obstacle_to_new(new),
        };
        match obstacle {
            Some(why) => Err(ChangeRefused(format!("{} cannot join: {why}", new.name))),
            None => Ok(known),
        }
    }

    fn obstacle_to_new(&self, new: &Member) -> Option<String> {
        Some(if new.has(Role::Journal) && new.disk.is_none() {
            "its journal directory was used before, but it is no member. Start it on an empty directory"
                .to_owned()
        } else if let Some(other) = self.present().find(|other| other.address == new.address) {
            format!(
                "{} has the address {}. Choose another, or decommission that node first",
                other.name, new.address
            )
        } else if let Some(role) = self.awaited_by(new) {
            format!(
                "region {} has no node with the role {role}. Let one join first",
                new.region
            )
        } else if new.has(Role::Archive) && self.archiving_role() != Role::Archive {
            "the storage nodes of this cluster write the archive. Remove the role archive".to_owned()
        } else if new.has(Role::Storage)
            && !self.placement.nodes.contains_key(&new.name)
            && self.sources_of(new).next().is_none()
        {
            "no storage node holds all of its keys, so it could not copy them. Narrow its `storage_keys`"
                .to_owned()
        } else {
            return None;
        })
    }

    /// The storage nodes from whose checkpoints this one can fill its store.
    pub(super) fn sources_of<'a>(&'a self, new: &'a Member) -> impl Iterator<Item = &'a Member> {
        self.serving(Role::Storage)
            .filter(|other| self.active_keys(other).any(|keys| keys.includes(&new.keys)))
    }

    /// A role that the node needs in its region, and that no member has there.
    pub fn awaited_by(&self, new: &Member) -> Option<Role> {
        let near = || {
            self.present()
                .chain([new])
                .filter(|node| node.region == new.region)
        };
        let mut needed = Role::ALL.into_iter().filter(|role| new.needs(*role));
        needed.find(|role| !near().any(|node| node.has(*role)))
    }

    /// Whether a joining node would find all keys in its region, if it reads any. Storage nodes
    /// with a query processor count while they join, or each would wait for the others.
    pub fn can_activate(&self, new: &Member) -> bool {
        let counts = |node: &&Member| match node.state {
            MemberState::Joining => node.has(Role::Query),
            state => state == MemberState::Active,
        };
        let storage = self.present().filter(|node| node.has(Role::Storage));
        let near = storage.filter(|node| node.region == new.region).filter(counts);
        let held = near.flat_map(|node| {
            let is_listed = self.placement.nodes.contains_key(&node.name);
            self.active_keys(node).chain((!is_listed).then_some(&node.keys))
        });
        !new.needs(Role::Storage) || KeyRange::all().first_outside(held.collect()).is_none()
    }
}
