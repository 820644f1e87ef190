//! Changes of the members, the drained regions and the cluster version, as operators request
//! them. Each is a pure function that returns the next map.

use std::collections::BTreeSet;

use super::changes::refused;
use super::{ChangeRefused, RangeMap};
use crate::{ClusterVersion, Member, MemberChange, Members, NodeName, Role};

/// Adjudicators with their regions, in an order that is the same for all nodes with the same
/// configuration.
pub type Adjudicators = Vec<(NodeName, String)>;

impl RangeMap {
    /// Raises the cluster version; it never falls. The map's own version stays, so a map that
    /// exists only in the configuration goes on following it.
    pub fn with_cluster_version(&self, version: ClusterVersion) -> Result<Self, ChangeRefused> {
        if version > ClusterVersion::SUPPORTED {
            return refused(format!(
                "the owner of the range map does not support cluster version {version}: upgrade it first"
            ));
        }
        Ok(Self {
            cluster_version: self.cluster_version.max(version),
            ..self.clone()
        })
    }

    /// This map after a record of the meta stream has arrived; `None` if that says nothing new.
    pub fn updated(&self, record: &Self) -> Option<Self> {
        let newer = if record.version > self.version {
            record
        } else {
            self
        };
        let cluster_version = self.cluster_version.max(record.cluster_version);
        let is_new = newer.version > self.version || cluster_version > self.cluster_version;
        // A node starts with the members that it has recorded, and may then read older records.
        let members = std::cmp::max_by_key(&self.members, &newer.members, |members| members.version);
        is_new.then(|| Self {
            cluster_version,
            members: members.clone(),
            ..newer.clone()
        })
    }

    /// Changes the members, and with them the adjudicators that may own ranges. The first change
    /// begins with those of the sender's configuration.
    pub fn with_members(&self, configured: &Members, change: &MemberChange) -> Result<Self, ChangeRefused> {
        if self.cluster_version < ClusterVersion::STORED_MEMBERS {
            return refused(format!(
                "nodes can join and be decommissioned from cluster version {} on: upgrade all nodes, then run `kv-cli raise-version`",
                ClusterVersion::STORED_MEMBERS
            ));
        }
        let places = matches!(change, MemberChange::JoinEmpty(_) | MemberChange::Place(_));
        if places && self.cluster_version < ClusterVersion::ELASTIC {
            return refused(format!(
                "shards are placed from cluster version {} on",
                ClusterVersion::ELASTIC
            ));
        }
        let before = &self.members_before(configured);
        let mut members = before.changed(change)?;
        members.version = members.version.max(1);
        if members == self.members {
            return Ok(self.clone());
        }
        let mut next = self.next();
        next.members.clone_from(before);
        match change {
            MemberChange::Join(new) | MemberChange::JoinEmpty(new) => next.check_version_allows(new)?,
            MemberChange::Leave(node, _) => next.check_removal(node, |_, _| Ok(()))?,
            MemberChange::Remove(node) => {
                if let Some(duty) = next.duty_of(node) {
                    return refused(format!("{node} cannot be removed: {duty}"));
                }
            }
            MemberChange::Activate(_) | MemberChange::Place(_) => {}
        }
        let mut journals = members.nodes.values().filter(|node| node.has(Role::Journal));
        if journals.any(|node| before.state(&node.name) != Some(node.state)) {
            next.store_first_group(before);
        }
        next.members = members;
        Ok(Self {
            version: next.version,
            ..next.with_adjudicators(&next.members.adjudicators())?
        })
    }

    /// The members to change. A cluster's only node is the sender, and nobody else knows its
    /// address, so it may have got one that other machines can reach.
    fn members_before(&self, configured: &Members) -> Members {
        let mut members = self.members.stored().unwrap_or(configured).clone();
        let is_alone = members.nodes.len() == 1;
        for member in members.nodes.values_mut().filter(|_| is_alone) {
            if let Some(configured) = configured.nodes.get(&member.name) {
                member.address.clone_from(&configured.address);
            }
        }
        members
    }

    /// Refuses a new journal node, or a new region, that older programs would not know.
    fn check_version_allows(&self, new: &Member) -> Result<(), ChangeRefused> {
        let mut queries = self.members.serving(Role::Query);
        let needs_version = new.has(Role::Journal) || queries.all(|other| other.region != new.region);
        let is_new = self.members.state(&new.name).is_none();
        if is_new && needs_version && self.cluster_version < ClusterVersion::ELASTIC {
            return refused(format!(
                "{} cannot join: journal nodes and regions can be added from cluster version {} on. Upgrade all nodes, then run `kv-cli raise-version`",
                new.name,
                ClusterVersion::ELASTIC
            ));
        }
        Ok(())
    }

    /// The adjudicators among the stored members; without those, the configured ones.
    fn adjudicators_or(&self, configured: &Adjudicators) -> Adjudicators {
        let stored = self.members.stored();
        stored.map_or_else(|| configured.clone(), Members::adjudicators)
    }

    /// Whether the adjudicator is in a drained region.
    pub fn is_drained(&self, node: &NodeName) -> bool {
        self.drained.values().any(|nodes| nodes.contains(node))
    }

    /// Drains the region until [`Self::with_undrained`]. Returns the same map if it is already
    /// drained.
    pub fn with_drained(&self, region: &str, adjudicators: &Adjudicators) -> Result<Self, ChangeRefused> {
        let adjudicators = &self.adjudicators_or(adjudicators);
        let of_region = adjudicators.iter().filter(|(_, of)| of == region);
        let nodes: BTreeSet<NodeName> = of_region.map(|(node, _)| node.clone()).collect();
        if nodes.is_empty() {
            return refused(format!("region {region} has no adjudicators"));
        }
        if self.drained.get(region) == Some(&nodes) {
            return Ok(self.clone());
        }
        let mut next = self.next();
        next.drained.insert(region.to_owned(), nodes);
        let is_left = |(node, _): &(NodeName, String)| !next.is_drained(node);
        // A region that is still being built cannot take the clients.
        let mut routers = self.members.serving(Role::Router);
        let has_router = self.members.stored().is_none()
            || routers.any(|router| !next.drained.contains_key(&router.region));
        if !adjudicators.iter().any(is_left) || !has_router {
            return refused(format!("no other region would be left: {region} is not drained"));
        }
        Ok(next)
    }

    /// Ends the draining of a region. Its ranges get back the preference that they had.
    pub fn with_undrained(&self, region: &str) -> Result<Self, ChangeRefused> {
        if !self.drained.contains_key(region) {
            return Ok(self.clone());
        }
        let mut next = self.next();
        next.drained.remove(region);
        Ok(next)
    }

    /// Replaces the adjudicators: all others own nothing from now on, and new ones may own any
    /// range, after those of their region.
    ///
    /// The first call changes the map even if the adjudicators stay the same. From then on nodes
    /// follow the map and not their own configurations, which may differ while adjudicators are
    /// added.
    pub fn with_adjudicators(&self, adjudicators: &Adjudicators) -> Result<Self, ChangeRefused> {
        let adjudicators = &self.adjudicators_or(adjudicators);
        if adjudicators.is_empty() {
            return refused("a cluster needs an adjudicator");
        }
        let mut next = self.next();
        let reshaping = &mut next.reshaping;
        let entries = next.entries.iter_mut().map(|entry| &mut entry.candidates);
        let retired = reshaping
            .retired
            .values_mut()
            .map(|retired| &mut retired.candidates)
            // Any adjudicator may own it.
            .filter(|candidates| !candidates.is_empty());
        let targets = reshaping
            .pending
            .iter_mut()
            .flat_map(|reshape| &mut reshape.targets);
        let targets = targets.map(|target| &mut target.candidates);
        for candidates in entries.chain(retired).chain(targets) {
            *candidates = adopted(candidates, adjudicators);
        }
        for (region, nodes) in &mut next.drained {
            let of_region = adjudicators.iter().filter(|(_, of)| of == region);
            *nodes = of_region.map(|(node, _)| node.clone()).collect();
        }
        next.drained.retain(|_, nodes| !nodes.is_empty());
        if adjudicators.iter().all(|(node, _)| next.is_drained(node)) {
            return refused("all adjudicators that would be left are in drained regions");
        }
        let is_written = self.version > Self::CONFIGURED;
        if is_written
            && next.entries == self.entries
            && next.reshaping == self.reshaping
            && next.drained == self.drained
        {
            return Ok(self.clone());
        }
        Ok(next)
    }
}

/// The candidates that still exist, in their order, and the new ones: each after the last one of
/// its region, or at the end.
fn adopted(candidates: &[NodeName], adjudicators: &Adjudicators) -> Vec<NodeName> {
    let region_of = |node: &NodeName| {
        let found = adjudicators.iter().find(|(name, _)| name == node);
        found.map(|(_, region)| region)
    };
    let mut all: Vec<NodeName> = candidates
        .iter()
        .filter(|node| region_of(node).is_some())
        .cloned()
        .collect();
    for (node, region) in adjudicators {
        if !all.contains(node) {
            let last = all.iter().rposition(|other| region_of(other) == Some(region));
            all.insert(last.map_or(all.len(), |place| place + 1), node.clone());
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Key, RangeId, StreamId};

    fn adjudicators(names: &[&str]) -> Adjudicators {
        let region = |name: &&str| ((*name).into(), name[..1].to_owned());
        names.iter().map(region).collect()
    }

    /// Two ranges: the first is a's, the second b's.
    fn map() -> RangeMap {
        let orders = [["a1", "a2", "b1", "b2"], ["b1", "b2", "a1", "a2"]];
        RangeMap::divided([Key::from("m")], |index| {
            orders[index].map(NodeName::from).to_vec()
        })
    }

    fn order(map: &RangeMap, stream: u64) -> String {
        let names: Vec<_> = map
            .candidates(StreamId(stream))
            .into_iter()
            .map(|node| node.0)
            .collect();
        names.join(" ")
    }

    #[test]
    fn a_drained_region_comes_last_and_its_preference_comes_back() {
        let all = adjudicators(&["a1", "a2", "b1", "b2"]);
        let drained = map().with_drained("a", &all).unwrap();
        assert_eq!(drained.version, 2);
        assert_eq!(order(&drained, 1), "b1 b2 a1 a2");
        assert_eq!(order(&drained, 2), "b1 b2 a1 a2");
        assert_eq!(
            drained.with_drained("a", &all),
            Ok(drained.clone()),
            "drained twice"
        );
        assert!(
            drained.with_drained("b", &all).is_err(),
            "all adjudicators would be drained"
        );
        assert!(
            map().with_drained("w", &all).is_err(),
            "a witness has no adjudicators"
        );
        assert!(
            drained.moved(RangeId(1), &"a2".into()).is_err(),
            "no range can be moved to a drained region"
        );
        let moved = drained.moved(RangeId(1), &"b2".into()).unwrap();
        assert_eq!(order(&moved, 1), "b2 b1 a1 a2");
        let back = drained.with_undrained("a").unwrap();
        assert_eq!((back.version, order(&back, 1)), (3, order(&map(), 1)));
        assert_eq!(back.with_undrained("a"), Ok(back.clone()));
    }

    #[test]
    fn the_cluster_version_only_rises_and_leaves_a_configured_map_alone() {
        let raised = map().with_cluster_version(ClusterVersion::SUPPORTED).unwrap();
        assert_eq!(raised.version, RangeMap::CONFIGURED);
        assert_eq!(
            raised.with_cluster_version(ClusterVersion::FIRST),
            Ok(raised.clone())
        );
        assert!(raised.with_cluster_version(ClusterVersion(u32::MAX)).is_err());

        let own = RangeMap::single(vec!["c1".into()]);
        let learned = own.updated(&raised).unwrap();
        assert_eq!(learned.entries, own.entries);
        assert_eq!(learned.cluster_version, ClusterVersion::SUPPORTED);
        assert_eq!(learned.updated(&raised), None);
        // The feed of another journal node may be behind.
        let split = map().split(&"f".into()).unwrap();
        let both = learned.updated(&split).unwrap();
        assert_eq!(
            (both.version, both.cluster_version),
            (2, ClusterVersion::SUPPORTED)
        );
    }

    #[test]
    fn adjudicators_come_and_go() {
        let more = map()
            .with_adjudicators(&adjudicators(&["a1", "a2", "a3", "b1", "b2", "c1"]))
            .unwrap();
        assert_eq!(order(&more, 1), "a1 a2 a3 b1 b2 c1");
        assert_eq!(order(&more, 2), "b1 b2 a1 a2 a3 c1");
        let fewer = more.with_adjudicators(&adjudicators(&["a3", "b1"])).unwrap();
        assert_eq!(order(&fewer, 1), "a3 b1");
        assert_eq!(order(&fewer, 2), "b1 a3");
        assert_eq!(
            fewer.with_adjudicators(&adjudicators(&["a3", "b1"])),
            Ok(fewer.clone())
        );
        let other = map().with_adjudicators(&adjudicators(&["c1"])).unwrap();
        assert_eq!(
            order(&other, 1),
            "c1",
            "the new adjudicator is the only candidate"
        );
        assert!(map().with_adjudicators(&Adjudicators::new()).is_err());
    }

    #[test]
    fn the_configured_map_is_written_down_when_adjudicators_are_adopted() {
        let same = adjudicators(&["a1", "a2", "b1", "b2"]);
        let written = map().with_adjudicators(&same).unwrap();
        assert_eq!(written.version, RangeMap::CONFIGURED + 1);
        assert_eq!(written.entries, map().entries);
        assert_eq!(
            written.with_adjudicators(&same),
            Ok(written.clone()),
            "adopted twice"
        );
    }

    #[test]
    fn a_drained_region_stays_drained_when_its_adjudicators_change() {
        let drained = map()
            .with_drained("a", &adjudicators(&["a1", "a2", "b1", "b2"]))
            .unwrap();
        let next = drained
            .with_adjudicators(&adjudicators(&["a1", "a3", "b1"]))
            .unwrap();
        assert_eq!(order(&next, 1), "b1 a1 a3");
        assert!(
            drained.with_adjudicators(&adjudicators(&["a1"])).is_err(),
            "all would be drained"
        );
    }
}
