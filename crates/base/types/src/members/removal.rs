//! Decides whether a node may begin to leave (R31), and when it may stop.

use super::{Member, MemberState, Members};
use crate::mutation::{Rule, is_broken};
use crate::{ChangeRefused, Key, NodeName, RangeMap, Role};

/// The roles with which a region serves clients by itself.
const OF_A_REGION: [Role; 4] = [Role::Adjudicator, Role::Storage, Role::Query, Role::Router];

/// Why a node may not begin to leave.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemovalRefused {
    /// The members are too few, or do not include the node: asking again does not help.
    #[error("{0}")]
    Impossible(String),
    /// It waits for other members, which are starting, copying or down.
    #[error("{0}")]
    NotYet(String),
}

impl From<RemovalRefused> for ChangeRefused {
    fn from(refused: RemovalRefused) -> Self {
        Self(refused.to_string())
    }
}

/// Why the other members cannot do some work of a node.
struct Lack {
    what: String,
    /// Those that could, each with why it cannot be relied on at present.
    unable: Vec<String>,
}

impl RangeMap {
    /// Why a leaving node must keep running. No change gives it a duty again.
    pub fn duty_of(&self, node: &NodeName) -> Option<String> {
        let replicas = self.members.placement.nodes.get(node).into_iter().flatten();
        let shards = replicas
            .filter(|replica| replica.state == MemberState::Active)
            .count();
        if shards > 0 {
            return Some(format!("it still serves {shards} of the shards"));
        }
        let stream = self.journal_duty_of(node)?;
        Some(format!("it is still a voter of stream {stream}"))
    }

    /// Whether other members can do all the work of this one. `check_able` says why an active
    /// member cannot be relied on in a role at present.
    pub fn check_removal(
        &self,
        node: &NodeName,
        check_able: impl Fn(&Member, Role) -> Result<(), String>,
    ) -> Result<(), RemovalRefused> {
        let member = self.members.member(node);
        let member = member.map_err(|unknown| RemovalRefused::Impossible(unknown.0))?;
        // Nothing relies on a node that gets no work.
        if member.state != MemberState::Active {
            return Ok(());
        }
        self.members.check_copies_continue(member)?;
        let archives = member.has(self.members.archiving_role()).then_some(Role::Archive);
        let mut roles = member.roles.iter().copied().chain(archives);
        let checked = roles.try_for_each(|role| self.check_successors(member, role, &check_able));
        checked.map_err(|Lack { what, unable }| match unable.is_empty() {
            true => RemovalRefused::Impossible(format!(
                "{node} cannot be decommissioned: {what}. Let one join, and wait until it is active"
            )),
            false => RemovalRefused::NotYet(format!(
                "{node} cannot be decommissioned yet: {what}: {}",
                unable.join("; ")
            )),
        })
    }

    fn check_successors(
        &self,
        member: &Member,
        role: Role,
        check_able: &impl Fn(&Member, Role) -> Result<(), String>,
    ) -> Result<(), Lack> {
        let is_regional = OF_A_REGION.contains(&role)
            && self.needs_in_region(member, role)
            && !self.is_region_lost(member, check_able);
        let others = self.members.serving(match role {
            Role::Sql => return Ok(()),
            Role::Archive => self.members.archiving_role(),
            role => role,
        });
        let others = others.filter(|other| other.name != member.name);
        // A spare journal node may only not be needed for the streams of another one.
        let is_spare = role == Role::Journal && self.journal_duty_of(&member.name).is_none();
        let (mut able, mut unable) = (Vec::new(), Vec::new());
        for other in others.filter(|other| !is_regional || other.region == member.region) {
            match check_able(other, role) {
                Err(why) if !is_spare && !is_broken(Rule::Successors) => {
                    unable.push(format!("{} {why}", other.name));
                }
                _ => able.push(other),
            }
        }
        let place = match is_regional {
            true => format!(" of region {}", member.region),
            false => String::new(),
        };
        let lack = match role {
            Role::Journal => self.check_journal_successors(&able).err(),
            Role::Storage => {
                let key = self.members.first_without_heir(member, &able);
                key.map(|key| match key.0.is_empty() {
                    true => format!("no other storage node{place} can take over its keys"),
                    false => format!("no other storage node{place} can take over key {key}"),
                })
            }
            _ if !able.is_empty() => None,
            Role::Archive => Some("no other node can write the archive".to_owned()),
            _ => Some(format!("no other node{place} can take over the role {role}")),
        };
        lack.map_or(Ok(()), |what| Err(Lack { what, unable }))
    }

    /// Whether the member's region is drained, and its other nodes do not work. Each of them would
    /// otherwise have to stay for the others.
    fn is_region_lost(
        &self,
        member: &Member,
        check_able: &impl Fn(&Member, Role) -> Result<(), String>,
    ) -> bool {
        let mut others = self.members.present().filter(|other| other.name != member.name);
        let works = |other: &Member| other.roles.iter().any(|role| check_able(other, *role).is_ok());
        self.drained.contains_key(&member.region)
            && !others.any(|other| other.region == member.region && works(other))
    }

    /// Whether the member's region needs the role. One that is drained, or is still being built,
    /// can be taken apart, from its routers down to its storage nodes.
    fn needs_in_region(&self, member: &Member, role: Role) -> bool {
        let (members, region) = (&self.members, &member.region);
        let mut others = members.present().filter(|other| other.name != member.name);
        let has_user = others.any(|other| other.region == *region && other.needs(role));
        let is_open = |region: &String| members.is_complete(region) && !self.drained.contains_key(region);
        let mut elsewhere = members
            .serving(Role::Router)
            .filter(|other| other.region != *region);
        has_user || is_open(region) || !elsewhere.any(|other| is_open(&other.region))
    }
}

impl Members {
    /// Whether the region has active nodes of all roles that its clients need.
    pub fn is_complete(&self, region: &str) -> bool {
        let has = |role: &Role| self.serving(*role).any(|node| node.region == region);
        OF_A_REGION.iter().all(has)
    }

    /// The first of a storage node's keys that none of the others has, or will get. Listed replicas
    /// stay until their shards have moved (R34).
    fn first_without_heir(&self, leaving: &Member, others: &[&Member]) -> Option<Key> {
        let is_listed = self.placement.nodes.contains_key(&leaving.name);
        if is_listed && others.iter().any(|other| other.takes_shards()) {
            return None;
        }
        let held = others.iter().flat_map(|other| self.active_keys(other));
        leaving.keys.first_outside(held.collect())
    }

    /// Refuses to take away the only store from which a joining node can copy.
    fn check_copies_continue(&self, leaving: &Member) -> Result<(), RemovalRefused> {
        let is_stranded = |new: &&Member| {
            new.state == MemberState::Joining
                && new.has(Role::Storage)
                && !self.placement.nodes.contains_key(&new.name)
                && self.sources_of(new).all(|source| source.name == leaving.name)
        };
        match self.nodes.values().find(is_stranded) {
            Some(new) if leaving.has(Role::Storage) => Err(RemovalRefused::NotYet(format!(
                "{} cannot be decommissioned yet: {} copies its store. Wait until that node is active",
                leaving.name, new.name
            ))),
            _ => Ok(()),
        }
    }
}
