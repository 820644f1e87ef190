//! Checks regions and ranges against the nodes and against each other.

use std::collections::BTreeSet;

use meridian_types::Key;

use super::{Checker, is_valid_name};
use crate::config::{RegionKind, Role};

pub(super) fn check(checker: &mut Checker<'_>) {
    names(checker);
    witnesses(checker);
    if checker.is_whole {
        completeness(checker);
        replicas(checker);
    }
    ranges(checker);
}

/// Each region is listed once, and each node is in a listed region.
fn names(checker: &mut Checker<'_>) {
    let file = checker.file;
    let regions = &file.cluster.regions;
    let mut seen = BTreeSet::new();
    for (index, region) in regions.iter().enumerate() {
        if !is_valid_name(&region.name) {
            let what = "is not a valid name: use letters, digits, '.', '_' or '-'";
            checker.listed_problem("region", index, "name", what);
        }
        if !seen.insert(&region.name) {
            let what = format!("region {:?} is listed twice: remove one", region.name);
            checker.listed_problem("region", index, "name", what);
        }
    }
    if regions.is_empty() {
        return;
    }
    let listed = Vec::from_iter(regions.iter().map(|region| region.name.as_str())).join(", ");
    checker.each_node(&["region"], |node| {
        let region = &node.region;
        (!seen.contains(region)).then(|| {
            format!("{region:?} is not a listed region ({listed}): add it to the list or correct it here")
        })
    });
    if regions.iter().all(|region| region.kind == RegionKind::Witness) {
        let what = "all regions are witnesses, so no client can read or write: make one active";
        checker.cluster_problem(true, &["region"], what);
    }
}

/// Witnesses have journal nodes only.
fn witnesses(checker: &mut Checker<'_>) {
    let file = checker.file;
    for (index, node) in file.nodes.iter().enumerate() {
        let surplus = node.roles.iter().find(|role| **role != Role::Journal);
        if let (RegionKind::Witness, Some(role)) = (file.region_kind(&node.region), surplus) {
            let what = format!(
                "region {:?} is a witness, which has journal nodes only: remove the role {role} or make the region active",
                node.region
            );
            checker.node_problem(true, index, &["roles"], what);
        }
    }
}

/// Each listed region has all roles of its kind.
fn completeness(checker: &mut Checker<'_>) {
    let file = checker.file;
    for (index, region) in file.cluster.regions.iter().enumerate() {
        let has = |role| {
            let mut nodes = file.nodes.iter().filter(|node| node.region == region.name);
            nodes.any(|node| node.has(role))
        };
        let needed: &[Role] = match region.kind {
            RegionKind::Active => &Role::NEEDED,
            RegionKind::Witness => &[Role::Journal],
        };
        let missing: Vec<&str> = needed
            .iter()
            .filter(|role| !has(**role))
            .map(|role| role.name())
            .collect();
        if !missing.is_empty() {
            let what = format!(
                "is {}, but no node in it has the role {}: add one",
                region.kind.name(),
                missing.join(", ")
            );
            checker.listed_problem("region", index, "kind", what);
        }
    }
}

/// In a cluster with several regions each stream has one replica per region, so that no single
/// region holds a majority.
fn replicas(checker: &mut Checker<'_>) {
    let file = checker.file;
    if file.regions().len() < 2 {
        return;
    }
    let mut first = BTreeSet::new();
    for (index, node) in checker.nodes() {
        let region = &node.region;
        if !node.has(Role::Journal) || first.insert(region) {
            continue;
        }
        let what = format!(
            "region {region:?} already has a journal node: with several regions each has exactly one, so that the loss of \
             a region leaves a majority. Further ones can join once the cluster runs"
        );
        checker.node_problem(true, index, &["roles"], what);
    }
}

/// The ranges cover every key once, and each preferred region has an adjudicator.
fn ranges(checker: &mut Checker<'_>) {
    let file = checker.file;
    let ranges = &file.cluster.ranges;
    let mut starts: BTreeSet<Key> = BTreeSet::new();
    for (index, range) in ranges.iter().enumerate() {
        match range.start_key() {
            None => {
                let what = "has a malformed escape: use \\xNN, \\n, \\r, \\t, \\\\, \\' or \\\"";
                checker.listed_problem("range", index, "start", what);
            }
            Some(start) => {
                if !starts.insert(start) {
                    let what = format!("another range already starts at {:?}", range.start);
                    checker.listed_problem("range", index, "start", what);
                }
            }
        }
        let Some(region) = &range.region else { continue };
        let can_own = file
            .nodes
            .iter()
            .any(|node| node.region == *region && node.has(Role::Adjudicator));
        if !can_own && checker.is_whole {
            let what = format!("region {region:?} has no adjudicator: name one that does");
            checker.listed_problem("range", index, "region", what);
        }
    }
    if !ranges.is_empty() && !starts.contains(&Key::default()) {
        let what = "no range holds the smallest keys: one must have start = \"\"";
        checker.listed_problem("range", 0, "start", what);
    }
}
