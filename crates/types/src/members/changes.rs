//! Decides which nodes may join and leave (R30, R31).

use super::{Member, MemberState, Members};
use crate::mutation::{Rule, is_broken};
use crate::{ChangeRefused, NodeName, Role};

const FIXED_VOTERS: &str = "the journal nodes of a cluster are fixed. One can move to another machine, and \
    `meridian init --replace-lost-disk` replaces its disk";

/// A change of the members. Each can be repeated without effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a node.
    Join(Member),
    /// A joining node is ready.
    Activate(NodeName),
    /// Decommissions a node. The sender has found the others able to do its work, with
    /// [`Members::check_removal`] at this version of the members.
    Leave(NodeName, u64),
    /// A leaving node has stopped.
    Remove(NodeName),
    /// Adds a storage node without a replica: it gets shards later.
    JoinEmpty(Member),
    /// Changes the replicas of shards. A repetition is refused.
    Place(super::PlacementChange),
}

impl Members {
    /// The members after a change; the same ones if they contain it already.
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
                self.check_removal(node, |_, _| Ok(()))?;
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

    fn member(&self, node: &NodeName) -> Result<&Member, ChangeRefused> {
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
        let region = &new.region;
        Some(if new.has(Role::Journal) {
            FIXED_VOTERS.to_owned()
        } else if let Some(other) = self.present().find(|other| other.address == new.address) {
            format!(
                "{} has the address {}. Choose another, or decommission that node first",
                other.name, new.address
            )
        } else if self.serving(Role::Query).all(|other| other.region != *region) {
            format!("region {region} is a witness or does not exist. Name an active region")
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
    fn sources_of<'a>(&'a self, new: &'a Member) -> impl Iterator<Item = &'a Member> {
        self.serving(Role::Storage)
            .filter(|other| self.active_keys(other).any(|keys| keys.includes(&new.keys)))
    }

    /// Whether other members can do all the work of this one. `check_able` says why an active
    /// member cannot be relied on in a role at present.
    pub fn check_removal(
        &self,
        node: &NodeName,
        check_able: impl Fn(&Member, Role) -> Result<(), String>,
    ) -> Result<(), ChangeRefused> {
        let member = self.member(node)?;
        // Nothing relies on a node that gets no work.
        if member.state != MemberState::Active {
            return Ok(());
        }
        let archives = member.has(self.archiving_role()).then_some(Role::Archive);
        let mut roles = member.roles.iter().copied().chain(archives);
        roles
            .try_for_each(|role| self.check_successors(member, role, &check_able))
            .map_err(|why| ChangeRefused(format!("{node} cannot be decommissioned: {why}")))
    }

    fn check_successors(
        &self,
        member: &Member,
        role: Role,
        check_able: &impl Fn(&Member, Role) -> Result<(), String>,
    ) -> Result<(), String> {
        let region = &member.region;
        let others: Vec<&Member> = match role {
            Role::Journal => return Err(FIXED_VOTERS.to_owned()),
            Role::Sql => return Ok(()),
            Role::Archive => self.serving(self.archiving_role()).collect(),
            Role::Adjudicator | Role::Storage | Role::Query | Role::Router => self
                .serving(role)
                .filter(|other| other.region == *region)
                .collect(),
        };
        let (mut able, mut reasons) = (Vec::new(), Vec::new());
        for other in others.into_iter().filter(|other| other.name != member.name) {
            match check_able(other, role) {
                Err(why) if !is_broken(Rule::Successors) => reasons.push(format!("{} {why}", other.name)),
                _ => able.push(&other.keys),
            }
        }
        let lack = match role {
            Role::Storage => {
                self.check_copies_continue(member)?;
                let key = member.keys.first_outside(able);
                key.map(|key| match key.0.is_empty() {
                    true => format!("no other storage node of region {region} can take over its keys"),
                    false => format!("no other storage node of region {region} can take over key {key}"),
                })
            }
            Role::Archive => able
                .is_empty()
                .then(|| "no other node can write the archive".to_owned()),
            _ => able
                .is_empty()
                .then(|| format!("no other node of region {region} can take over the role {role}")),
        };
        match lack {
            None => Ok(()),
            Some(lack) if reasons.is_empty() => {
                Err(format!("{lack}. Let one join, and wait until it is active"))
            }
            Some(lack) => Err(format!("{lack}: {}", reasons.join("; "))),
        }
    }

    /// Refuses to take away the only store from which a joining node can copy.
    fn check_copies_continue(&self, leaving: &Member) -> Result<(), String> {
        let is_stranded = |new: &&Member| {
            new.state == MemberState::Joining
                && new.has(Role::Storage)
                && self.sources_of(new).all(|source| source.name == leaving.name)
        };
        match self.nodes.values().find(is_stranded) {
            Some(new) => Err(format!(
                "{} copies its store. Wait until that node is active",
                new.name
            )),
            None => Ok(()),
        }
    }
}
