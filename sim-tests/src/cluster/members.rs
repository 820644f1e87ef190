//! What the operator, the nodes and the faults tell each other about membership changes.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use meridian::config::File;
use meridian_rpc::Network;
use meridian_types::{DiskId, MemberState, RangeMap};

use super::{Role, Shared, config};
use crate::plan::Plan;

/// The state of the changes.
#[derive(Default)]
pub struct MemberChanges {
    /// The files of the nodes that may join. No other file names them.
    files: BTreeMap<String, File>,
    /// The nodes that the operator has started, until the router has answered them.
    pub asking: RefCell<BTreeSet<String>>,
    /// The map that each node has recorded.
    records: RefCell<BTreeMap<String, Arc<RangeMap>>>,
    /// The journal nodes that have died for good.
    pub abandoned: RefCell<BTreeSet<String>>,
    /// Whether the operator may still ask for a change.
    pub is_operating: Cell<bool>,
    /// Whether the operator has asked to decommission a storage node. No store may be lost after
    /// that: the request may have counted on it.
    pub removes_storage: Cell<bool>,
    /// The nodes that the plan of the placement has killed for good, and the number of events
    /// before.
    pub dead: RefCell<BTreeSet<String>>,
    pub(crate) events_before_death: Cell<usize>,
    /// Whether a storage node has lost its disk.
    pub has_lost_store: Cell<bool>,
}

impl MemberChanges {
    pub(super) fn new(plan: &Plan) -> Result<Self, String> {
        let file = |node: (String, Vec<Role>)| Ok((node.0.clone(), config::file(plan, Some(node))?));
        Ok(Self {
            files: plan
                .joining()
                .into_iter()
                .map(file)
                .collect::<Result<_, String>>()?,
            is_operating: Cell::new(plan.joins.is_some()),
            ..Self::default()
        })
    }

    /// Whether the node is not one of those that the cluster was created with.
    pub fn is_new(&self, node: &str) -> bool {
        self.files.contains_key(node)
    }

    pub(super) fn record(&self, node: &str, map: &Arc<RangeMap>) {
        self.records.borrow_mut().insert(node.to_owned(), map.clone());
    }
}

impl Shared {
    pub(super) fn file_of(&self, node: &str) -> &File {
        self.members.files.get(node).unwrap_or(&self.file)
    }

    /// The state of a node, as far as any node knows. `None` if it has not joined.
    pub fn state_of(&self, node: &str) -> Option<MemberState> {
        match self.newest_map().members.stored() {
            Some(members) => members.state(&node.into()),
            None => (!self.members.is_new(node)).then_some(MemberState::Active),
        }
    }

    /// Whether a node has been decommissioned, and has nothing left to hand over.
    pub fn is_dismissed(&self, node: &str) -> bool {
        self.state_of(node) >= Some(MemberState::Leaving) && self.newest_map().duty_of(&node.into()).is_none()
    }

    /// Whether the node's region has no active query processor yet, and one is still to join. If
    /// the region lost its storage nodes, that one would wait for another, which no plan has.
    pub fn awaits_first_query_processor(&self, node: &str) -> bool {
        let region_of = |node: &str| Some(self.file_of(node).node(node).ok()?.region.clone());
        let mut queries = self.plan.node_counts.nodes();
        queries.retain(|(name, roles)| roles.contains(&Role::Query) && region_of(name) == region_of(node));
        let is_coming = |name: &str| self.state_of(name) < Some(MemberState::Active);
        !queries.is_empty() && queries.iter().all(|(name, _)| is_coming(name))
    }

    /// Whether every stream has a quorum without any one of its journal nodes.
    pub fn is_journal_redundant(&self) -> bool {
        let map = self.newest_map();
        let mut groups = map.journal.groups.iter();
        match map.journal.groups.is_empty() {
            true => self.names(Role::Journal).len() >= 3,
            false => groups.all(|(group, nodes)| nodes.len() >= 3 || !map.journal.uses(*group)),
        }
    }

    /// Whether no membership change is under way.
    pub fn are_members_settled(&self) -> bool {
        let map = self.newest_map();
        let is_asking = self.members.is_operating.get() || !self.members.asking.borrow().is_empty();
        !is_asking
            && are_groups_settled(&map)
            && map
                .members
                .present()
                .all(|member| member.state == MemberState::Active)
    }

    /// Returns the map that a node starts with, if not that of its file. A new node first waits for
    /// the operator, and joins with its `disk`; if it is refused, it never starts.
    pub(super) async fn join(&self, node: &str, disk: DiskId, network: &Network) -> Option<RangeMap> {
        let recorded = self.members.records.borrow().get(node).cloned();
        if recorded.is_some() || !self.members.is_new(node) {
            let are_recorded = self.plan.joins.as_ref().is_none_or(|joins| joins.are_recorded);
            return recorded.filter(|_| are_recorded).map(Arc::unwrap_or_clone);
        }
        loop {
            while !self.members.asking.borrow().contains(node) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            let file = self.file_of(node);
            let router = self.names(Role::Router).into_iter().next().unwrap_or_default();
            let joined = match file.node(node) {
                Ok(section) => {
                    let mut member = section.member();
                    member.disk = section.has(Role::Journal).then_some(disk);
                    meridian::join::register(network, &router, file, &member).await
                }
                Err(error) => Err(error),
            };
            self.members.asking.borrow_mut().remove(node);
            match joined {
                Ok(map) => {
                    self.count_change("NodeJoin");
                    self.members.record(node, &Arc::new(map.clone()));
                    return Some(map);
                }
                Err(error)
                    if ["cannot join", "decommissioned"]
                        .iter()
                        .any(|why| error.to_string().contains(why)) =>
                {
                    self.count_change("NodeRefused");
                }
                Err(error) => self.alarm(format!("{node} cannot join: {error}")),
            }
        }
    }
}

/// Whether no stream moves, every group has the cluster's shape, and as many have ranges as can.
fn are_groups_settled(map: &RangeMap) -> bool {
    let journal = &map.journal;
    if journal.groups.is_empty() {
        return true;
    }
    let shape = map.journal_shape();
    let has_shape = |nodes: &BTreeSet<_>| {
        let active = || {
            map.members
                .serving(Role::Journal)
                .filter(|node| nodes.contains(&node.name))
        };
        let mut seats = shape.seats.iter();
        active().count() == nodes.len()
            && seats.all(|(region, seats)| active().filter(|node| node.region == *region).count() == *seats)
    };
    let used: BTreeSet<_> = map
        .entries
        .iter()
        .map(|range| journal.of(range.stream).group)
        .collect();
    journal.moves.is_empty()
        && journal.groups.values().all(has_shape)
        && used.len() == shape.groups.min(map.entries.len())
}
