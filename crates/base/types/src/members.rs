//! The members of a cluster: its nodes, with their roles and states.
//!
//! ```text
//! join ─▶ joining ── it is ready ─▶ active ── decommission ─▶ leaving ── it has stopped ─▶ removed
//!            └──────────────────── decommission ──────────────────▲
//! ```
//! Only the state of a member changes, and only in this direction. A removed member stays in the
//! list, so that its name is never used again. So an old list may lack a node, but never describes
//! one wrongly.

mod changes;
mod journal;
mod placing;
mod removal;
mod replicas;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub use changes::MemberChange;
pub use journal::JournalShape;
pub use placing::{PlacementChange, PlacementStep};
pub use removal::RemovalRefused;
pub use replicas::{Placement, Replica};

use crate::{Adjudicators, DiskId, KeyRange, NodeName, Role};

/// How far a node is a part of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberState {
    /// It gets no work yet. The journal keeps what its store needs.
    Joining,
    /// It gets work.
    Active,
    /// It gets no new work, hands over what it has, and stops.
    Leaving,
    /// The others refuse its calls, and keep nothing for it.
    Removed,
}

impl MemberState {
    /// The state's name, as in `kv-cli status`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Active => "active",
            Self::Leaving => "leaving",
            Self::Removed => "removed",
        }
    }
}

/// One node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its name.
    pub name: NodeName,
    /// Its region.
    pub region: String,
    /// Where others reach it, unless their configuration files name another address.
    pub address: String,
    /// What it does.
    pub roles: BTreeSet<Role>,
    /// The keys that it holds, if it is a storage node.
    pub keys: KeyRange,
    /// The disk with which a journal node has joined. `None` for those that the cluster was created
    /// with, whose disks the configuration names.
    pub disk: Option<DiskId>,
    /// Its state.
    pub state: MemberState,
}

impl Member {
    /// Whether it has the role.
    pub fn has(&self, role: Role) -> bool {
        self.roles.contains(&role)
    }

    /// Whether it has the role, and gets work.
    pub fn serves(&self, role: Role) -> bool {
        self.state == MemberState::Active && self.has(role)
    }

    /// Whether it calls nodes with this role, and only those of its region.
    fn needs(&self, role: Role) -> bool {
        match role {
            Role::Storage => self.has(Role::Query),
            Role::Query => self.has(Role::Router) || self.has(Role::Sql),
            _ => false,
        }
    }

    /// In what the node's own configuration differs so that others would be misled. They do not
    /// depend on routers and SQL nodes, and their files may override its address.
    pub fn difference(&self, configured: &Self) -> Option<&'static str> {
        let mut other_roles = self.roles.symmetric_difference(&configured.roles);
        if other_roles.any(|role| !matches!(role, Role::Router | Role::Sql)) {
            Some("roles")
        } else if self.region != configured.region {
            Some("region")
        } else {
            (self.keys != configured.keys).then_some("storage_keys")
        }
    }
}

/// All nodes that are or were members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Rises with every change. 0 until the first one: each node then follows its configuration.
    pub version: u64,
    /// The nodes by name.
    pub nodes: BTreeMap<NodeName, Member>,
    /// The replicas of shards. Their changes raise `version` too.
    pub placement: Placement,
}

impl Members {
    /// The members as a configuration lists them.
    pub fn configured(nodes: impl IntoIterator<Item = Member>) -> Self {
        let named = nodes.into_iter().map(|node| (node.name.clone(), node));
        Self {
            version: 0,
            nodes: named.collect(),
            placement: Placement::default(),
        }
    }

    /// These members, if the meta stream holds them.
    pub fn stored(&self) -> Option<&Self> {
        (self.version > 0).then_some(self)
    }

    /// The state of a node; `None` if it has never joined.
    pub fn state(&self, node: &NodeName) -> Option<MemberState> {
        self.nodes.get(node).map(|member| member.state)
    }

    /// All that are not removed.
    pub fn present(&self) -> impl Iterator<Item = &Member> {
        self.nodes
            .values()
            .filter(|node| node.state != MemberState::Removed)
    }

    /// Those that get work in this role.
    pub fn serving(&self, role: Role) -> impl Iterator<Item = &Member> {
        self.nodes.values().filter(move |node| node.serves(role))
    }

    /// Those that get work in this role: in the region, and elsewhere. The first list begins with
    /// `own` or the next name after it, which spreads the load.
    pub fn near_and_far(&self, role: Role, own: &NodeName, region: &str) -> (Vec<&Member>, Vec<&Member>) {
        let (mut near, far): (Vec<&Member>, Vec<&Member>) =
            self.serving(role).partition(|node| node.region == region);
        let before = near.partition_point(|node| node.name < *own);
        near.rotate_left(before);
        (near, far)
    }

    /// The role whose nodes write the archive.
    pub fn archiving_role(&self) -> Role {
        match self.present().any(|node| node.has(Role::Archive)) {
            true => Role::Archive,
            false => Role::Storage,
        }
    }

    /// The names of all that have the role and are not removed, sorted.
    pub fn with_role(&self, role: Role) -> Vec<NodeName> {
        let nodes = self.present().filter(|node| node.has(role));
        nodes.map(|node| node.name.clone()).collect()
    }

    /// The adjudicators that may own ranges.
    pub fn adjudicators(&self) -> Adjudicators {
        let nodes = self.serving(Role::Adjudicator);
        nodes
            .map(|node| (node.name.clone(), node.region.clone()))
            .collect()
    }
}
