//! After all faults and writes, replicas hold the same newest versions of the keys that they share,
//! and no other keys.

use meridian_types::Key;

use crate::invariants::{Evidence, Stored, Violation};

const NAME: &str = "storage nodes converge";

/// Compares all replicas.
pub fn check(evidence: &Evidence<'_>) -> Vec<Violation> {
    let strays = evidence.stores.iter().filter_map(|one| {
        let key = one.content.keys().find(|key| !one.keys.contains(&key.0))?;
        let what = format!("{} has a version of {key}, which it must not hold", one.name);
        Some(Violation::new(NAME, what, []))
    });
    strays.chain(differences(evidence.stores)).collect()
}

/// Whether they hold the same versions of the keys that they share.
pub fn agree(stores: &[Stored]) -> bool {
    differences(stores).next().is_none()
}

fn differences(stores: &[Stored]) -> impl Iterator<Item = Violation> {
    stores.iter().enumerate().flat_map(move |(index, one)| {
        let others = stores.iter().skip(index + 1);
        others.filter_map(move |other| difference(one, other))
    })
}

fn difference(one: &Stored, other: &Stored) -> Option<Violation> {
    let both = one.keys.intersection(&other.keys)?;
    let mut keys = one.content.keys().chain(other.content.keys());
    let differs = |key: &&Key| both.contains(&key.0) && one.content.get(*key) != other.content.get(*key);
    let key = keys.find(differs)?;
    let (first, second) = (one.content.get(key), other.content.get(key));
    let what = format!(
        "{key} is {first:?} at {} and {second:?} at {}",
        one.name, other.name
    );
    Some(Violation::new(NAME, what, []))
}
