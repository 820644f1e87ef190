//! R31 for journal nodes, in every committed range map:
//!
//! - No removed node may be a voter of a stream.
//! - A stream's group never shrinks, and one that survives the loss of any region stays so.

use meridian_types::{MemberState, RangeMap, StreamId};

use super::{Log, Violation};

const NAME: &str = "R31: streams stay as safe when journal nodes change";

/// Checks each map against the one before it.
pub fn check(log: &Log<'_>) -> Vec<Violation> {
    let pairs = log.maps.values().zip(log.maps.values().skip(1));
    let faults = pairs.filter_map(|(before, after)| fault(before, after));
    faults.map(|what| Violation::new(NAME, what, [])).collect()
}

fn fault(before: &RangeMap, after: &RangeMap) -> Option<String> {
    after.journal_streams().into_iter().find_map(|stream| {
        let mut holders = after.journal.holders(stream).into_iter();
        if let Some(node) = holders.find(|node| after.members.state(node) == Some(MemberState::Removed)) {
            return Some(format!(
                "map {}: {node} is removed, and a voter of {stream}",
                after.version
            ));
        }
        let had = safety(before, stream).filter(|_| before.journal.streams.contains_key(&stream))?;
        let has = safety(after, stream)?;
        (has.0 < had.0 || (had.1 && !has.1)).then(|| {
            format!(
                "map {}: the group of {stream} was {had:?}, and is {has:?}",
                after.version
            )
        })
    })
}

/// The number of voters, and whether a quorum is left without any one region.
fn safety(map: &RangeMap, stream: StreamId) -> Option<(usize, bool)> {
    let voters = map.journal.voters(stream)?;
    let members = voters.iter().filter_map(|node| map.members.nodes.get(node));
    let regions: Vec<&String> = members.map(|node| &node.region).collect();
    let is_spared =
        |lost: &&String| 2 * regions.iter().filter(|region| *region != lost).count() > voters.len();
    Some((voters.len(), regions.iter().all(is_spared)))
}

#[cfg(test)]
mod tests {
    use meridian_types::{GroupId, KeyRange, Member, Members, Role};

    use super::*;

    /// The region is the first letter of a name, and `x` marks a removed node.
    fn map(voters: &str) -> RangeMap {
        let member = |name: &str| Member {
            name: name.into(),
            region: name[..1].to_owned(),
            address: name.to_owned(),
            roles: [Role::Journal].into(),
            keys: KeyRange::all(),
            disk: None,
            state: match name.ends_with('x') {
                true => MemberState::Removed,
                false => MemberState::Active,
            },
        };
        let mut map = RangeMap::single(Vec::new());
        map.members = Members::configured(voters.split(' ').map(member));
        let nodes = map.members.nodes.keys().cloned().collect();
        map.journal.groups.insert(GroupId(0), nodes);
        map.journal.streams.entry(StreamId::META).or_default();
        map
    }

    #[test]
    fn a_group_that_is_less_safe_is_found() {
        let is_found = |before, after| fault(&map(before), &map(after)).is_some();
        assert!(!is_found("a1", "a1 a2 a3") && !is_found("a1 b1 w1", "a2 b1 w1"));
        assert!(is_found("a1 a2 a3", "a1"));
        assert!(is_found("a1 b1 w1", "a1 a2 b1"));
        assert!(is_found("a1 a2 ax", "a1 a2 ax"));
    }
}
