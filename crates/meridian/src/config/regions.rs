//! Regions, and the key ranges that a cluster starts with.

use meridian_types::{Key, NodeName, RangeMap, candidates};
use serde::{Deserialize, Serialize};

use super::{File, Role};

/// The kind of a region.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum RegionKind {
    /// Has all roles: clients read and write there.
    #[default]
    Active,
    /// Has a journal node only: the third vote of the quorum, which lets either of two active
    /// regions continue without the other.
    Witness,
}

impl RegionKind {
    /// The name used in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Witness => "witness",
        }
    }
}

/// `[[cluster.region]]`: one region.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct RegionSection {
    /// Its name, as in the nodes' `region`.
    pub name: String,
    /// Its kind. Default: active.
    #[serde(default)]
    pub kind: RegionKind,
}

/// `[[cluster.range]]`: one of the key ranges that the cluster starts with. It ends where the next
/// one starts. Ranges are named r1, r2, … and their streams s1, s2, … in key order. Do not change
/// them once the cluster is in use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct RangeSection {
    /// The first key. Bytes that are not text are written `\xNN`, a backslash `\\` (use TOML's
    /// single quotes, which keep backslashes). Empty, the default, for the first range.
    #[serde(default)]
    pub start: String,
    /// The region whose adjudicators should own the range, which pins it. By default the range
    /// follows its load.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}

impl RangeSection {
    /// The first key; `None` if an escape is malformed.
    pub fn start_key(&self) -> Option<Key> {
        Key::from_escaped(&self.start)
    }
}

impl File {
    /// The names of all regions: the listed ones in their order, then those that only nodes name.
    pub fn regions(&self) -> Vec<&str> {
        let listed = self.cluster.regions.iter().map(|region| region.name.as_str());
        let used = self.nodes.iter().map(|node| node.region.as_str());
        let mut names: Vec<&str> = Vec::new();
        for name in listed.chain(used) {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        names
    }

    /// The kind of the region: active unless it is listed as a witness.
    pub fn region_kind(&self, name: &str) -> RegionKind {
        let listed = self.cluster.regions.iter().find(|region| region.name == name);
        listed.map_or(RegionKind::Active, |region| region.kind)
    }

    /// The range map that the cluster starts with, the same at every node. Each range is owned in
    /// its preferred region; ranges without one are spread over all adjudicators.
    pub fn range_map(&self) -> RangeMap {
        let mut ranges: Vec<(Key, Option<&str>)> = self
            .cluster
            .ranges
            .iter()
            .map(|range| (range.start_key().unwrap_or_default(), range.region.as_deref()))
            .collect();
        ranges.sort();
        let adjudicators = self.adjudicators();
        let starts: Vec<Key> = ranges.iter().map(|(start, _)| start.clone()).collect();
        let mut map = RangeMap::divided(starts, |index| {
            let preferred = ranges.get(index).and_then(|(_, region)| *region);
            // Count only ranges with the same preference. Otherwise ranges that alternate between
            // two regions would all get the same adjudicators.
            let earlier = ranges.iter().take(index);
            let rank = earlier.filter(|(_, region)| *region == preferred).count();
            candidates(rank, preferred, &adjudicators)
        });
        let placed = map
            .entries
            .iter()
            .zip(&ranges)
            .filter(|(_, (_, region))| region.is_some());
        map.balance.pinned = placed.map(|(entry, _)| entry.id).collect();
        map
    }

    /// All adjudicators with their regions, sorted by name.
    fn adjudicators(&self) -> Vec<(NodeName, String)> {
        let mut found: Vec<_> = self
            .nodes
            .iter()
            .filter(|node| node.has(Role::Adjudicator))
            .map(|node| (node.node_name(), node.region.clone()))
            .collect();
        found.sort();
        found
    }
}
