//! Checks `storage_keys`: the storage nodes of a region must hold all keys together.

use std::collections::BTreeSet;

use meridian_types::KeyRange;

use super::Checker;
use crate::config::{KeysSection, NodeSection, Role};

pub(super) fn check(checker: &mut Checker<'_>) {
    let file = checker.file;
    checker.each_node(&["storage_keys"], problem);
    if !checker.is_whole {
        return;
    }
    let readers = file.nodes.iter().filter(|node| node.has(Role::Query));
    let regions: BTreeSet<&str> = readers.map(|node| node.region.as_str()).collect();
    for region in regions {
        let storage = || {
            let nodes = file.nodes.iter().enumerate();
            nodes.filter(move |(_, node)| node.has(Role::Storage) && node.region == region)
        };
        let held: Vec<KeyRange> = storage()
            .filter_map(|(_, node)| node.storage_keys.range())
            .collect();
        let missing = KeyRange::all().first_outside(held.iter().collect());
        if let (Some(key), Some((index, _))) = (missing, storage().next()) {
            let what = format!(
                "no storage node of region {region:?} holds key {key}: together they must hold all keys"
            );
            checker.node_problem(true, index, &["storage_keys"], what);
        }
    }
}

fn problem(node: &NodeSection) -> Option<&'static str> {
    let is_set = node.storage_keys != KeysSection::default();
    match node.storage_keys.range() {
        None => Some("an escape is malformed: bytes are written \\xNN, a backslash \\\\"),
        Some(keys) if keys.is_empty() => Some("is empty: `to` must be greater than `from`"),
        Some(_) if is_set && !node.has(Role::Storage) => Some("only storage nodes hold keys: remove it"),
        Some(_) => None,
    }
}
