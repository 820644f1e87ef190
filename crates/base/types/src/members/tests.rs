use proptest::prelude::*;

use super::*;
use crate::{ClusterVersion, GroupId, Key, RangeMap, StreamGroup, StreamId};

const NEEDED: [Role; 4] = [Role::Adjudicator, Role::Storage, Role::Query, Role::Router];
const REGIONS: [&str; 2] = ["a", "b"];

/// The region is the first letter of the name.
fn node(name: &str, roles: &[Role]) -> Member {
    Member {
        name: name.into(),
        region: name[..1].to_owned(),
        address: format!("{name}:1"),
        roles: roles.iter().copied().collect(),
        keys: KeyRange::all(),
        disk: None,
        state: MemberState::Active,
    }
}

fn holding(name: &str, start: &str, end: &str) -> Member {
    let (start, end) = (start.into(), (!end.is_empty()).then(|| Key::from(end)));
    Member {
        keys: KeyRange { start, end },
        ..node(name, &[Role::Storage])
    }
}

fn configured() -> Members {
    Members::configured([
        node("a1", &NEEDED),
        node("b1", &NEEDED),
        node("w1", &[Role::Journal]),
    ])
}

fn map() -> RangeMap {
    let map = RangeMap::divided(["m".into()], |_| vec!["a1".into(), "b1".into()]);
    map.with_cluster_version(ClusterVersion::STORED_MEMBERS).unwrap()
}

fn with_active(members: &Members, new: Member) -> Members {
    let name = new.name.clone();
    let joined = members.changed(&MemberChange::Join(new)).unwrap();
    joined.changed(&MemberChange::Activate(name)).unwrap()
}

fn map_of(members: &Members) -> RangeMap {
    let map = RangeMap {
        members: members.clone(),
        ..map()
    };
    map.with_cluster_version(ClusterVersion::ELASTIC).unwrap()
}

fn refusal(members: &Members, change: MemberChange) -> String {
    map_of(members).with_members(members, &change).unwrap_err().0
}

fn journal(name: &str, disk: u128) -> Member {
    Member {
        disk: Some(DiskId(uuid::Uuid::from_u128(disk))),
        ..node(name, &[Role::Journal])
    }
}

/// A cluster that was created with the first journal nodes, and that the others have joined.
fn grown(founders: &[&str], joined: &[&str]) -> RangeMap {
    let founders = founders.iter().map(|name| node(name, &[Role::Journal]));
    let first = Members::configured(founders.chain([node("a", &NEEDED)]));
    joined.iter().fold(map_of(&first), |map, name| {
        let map = map
            .with_members(&first, &MemberChange::Join(journal(name, 1)))
            .unwrap();
        map.with_members(&first, &MemberChange::Activate((*name).into()))
            .unwrap()
    })
}

fn leave(members: &Members, name: &str) -> MemberChange {
    MemberChange::Leave(name.into(), members.version)
}

#[test]
fn a_refused_join_names_its_reason() {
    let members = configured();
    let at = |name: &str, address: &str| Member {
        address: address.to_owned(),
        ..node(name, &NEEDED)
    };
    for (new, reason) in [
        (node("a2", &[Role::Journal]), "it is no member"),
        (journal("w1", 1), "--replace-lost-disk w1"),
        (node("w2", &[Role::Router]), "no node with the role query"),
        (node("c1", &[Role::Query]), "no node with the role storage"),
        (
            node("a2", &[Role::Archive]),
            "storage nodes of this cluster write",
        ),
        (node("a1", &[Role::Query]), "differs in `roles`"),
        (at("a1", "other:1"), "a member at a1:1 has this name"),
        (at("a2", "b1:1"), "b1 has the address"),
    ] {
        let said = refusal(&members, MemberChange::Join(new));
        assert!(said.contains(reason), "{said}");
    }
    let divided = [
        node("a1", &[Role::Query]),
        holding("a2", "", "m"),
        holding("a3", "m", ""),
    ];
    let said = refusal(
        &Members::configured(divided),
        MemberChange::Join(holding("a4", "f", "t")),
    );
    assert!(said.contains("could not copy"), "{said}");
}

#[test]
fn a_node_leaves_only_if_able_ones_take_over_all_of_its_work() {
    let members = configured();
    assert!(refusal(&members, leave(&members, "w1")).contains("no other journal node"));
    assert!(refusal(&members, leave(&members, "a1")).contains("the role adjudicator"));
    let members = with_active(
        &members,
        node("a2", &[Role::Adjudicator, Role::Query, Role::Router]),
    );
    let members = with_active(&members, holding("a3", "", "m"));
    assert!(refusal(&members, leave(&members, "a1")).contains("key m"));
    let members = with_active(&members, holding("a4", "g", ""));
    assert!(
        map_of(&members)
            .with_members(&members, &leave(&members, "a1"))
            .is_ok()
    );

    let all_but_a4 = |other: &Member, _: Role| match other.name.0 == "a4" {
        true => Err("does not answer".to_owned()),
        false => Ok(()),
    };
    let said = map_of(&members)
        .check_removal(&"a1".into(), all_but_a4)
        .unwrap_err()
        .to_string();
    assert!(said.ends_with("key m: a4 does not answer"), "{said}");
}

#[test]
fn of_two_nodes_that_rely_on_each_other_only_one_leaves() {
    let members = with_active(
        &with_active(&configured(), node("a2", &NEEDED)),
        node("a3", &NEEDED),
    );
    let (first, second) = (leave(&members, "a1"), leave(&members, "a2"));
    let left = members.changed(&first).unwrap();
    assert_eq!(left.changed(&first), Ok(left.clone()));
    // a3 may have been down when the sender looked.
    assert!(refusal(&left, second).contains("changed meanwhile"));
}

#[test]
fn the_first_change_stores_the_configuration_and_needs_the_cluster_version() {
    let join = MemberChange::Join(node("a2", &NEEDED));
    let old = RangeMap::single(vec!["a1".into()]);
    assert!(
        old.with_members(&configured(), &join)
            .unwrap_err()
            .0
            .contains("raise-version")
    );
    let joined = map().with_members(&configured(), &join).unwrap();
    assert_eq!((joined.version, joined.members.nodes.len()), (2, 4));
    assert_eq!(joined.entries, map().entries, "it is not active yet");
    assert_eq!(
        joined.with_members(&Members::default(), &join),
        Ok(joined.clone())
    );
    let adopted = joined.with_adjudicators(&vec![("x".into(), "a".to_owned())]);
    assert_eq!(adopted, Ok(joined.clone()), "files no longer count");

    let recorded = RangeMap {
        members: joined.members.clone(),
        ..map()
    };
    let earlier = map().split(&"f".into()).unwrap();
    assert_eq!(recorded.updated(&earlier).unwrap().members, joined.members);
}

#[test]
fn journal_nodes_and_regions_need_the_cluster_version() {
    for new in [journal("a2", 1), node("c1", &NEEDED)] {
        let join = MemberChange::Join(new);
        let said = map().with_members(&configured(), &join).unwrap_err().0;
        assert!(said.contains("raise-version"), "{said}");
        assert!(map_of(&configured()).with_members(&configured(), &join).is_ok());
    }
}

#[test]
fn a_journal_node_joins_again_only_with_its_own_disk() {
    let map = grown(&["a1"], &["a2"]);
    assert_eq!(map.journal.groups, [(GroupId(0), ["a1".into()].into())].into());
    let again = |new| map.with_members(&configured(), &MemberChange::Join(new));
    assert_eq!(again(journal("a2", 1)), Ok(map.clone()));
    assert_eq!(again(node("a2", &[Role::Journal])), Ok(map.clone()));
    assert!(again(journal("a2", 2)).is_err());
}

#[test]
fn only_a_node_that_is_alone_gets_the_address_in_its_file() {
    let at = |address: &str| {
        let address = address.to_owned();
        Members::configured([Member {
            address,
            ..node("a1", &NEEDED)
        }])
    };
    let mut map = map_of(&Members {
        version: 1,
        ..at("loopback")
    });
    for (new, address) in [("a2", "reachable"), ("a3", "another")] {
        let join = MemberChange::Join(node(new, &NEEDED));
        map = map.with_members(&at(address), &join).unwrap();
        assert_eq!(map.members.nodes[&"a1".into()].address, "reachable");
    }
}

#[test]
fn the_shape_of_groups_follows_the_nodes_and_their_regions() {
    for (founders, joined, expected) in [
        ("a1", "a2", "1 of a1"),
        ("a1", "a2 a3", "1 of a3"),
        ("a1", "a2 a3 a4 a5 a6 a7 a8 a9", "3 of a3"),
        ("a1 a2 a3 a4 a5", "a6", "1 of a5"),
        ("a1", "b1", "1 of a1"),
        ("a1 a2 a3", "b1 b2 b3", "1 of a3"),
        ("a1 a2 a3", "b1 w1", "1 of a1 b1 w1"),
        ("a1 b1 w1", "a2 b2 w2 a3", "2 of a1 b1 w1"),
        ("a1 a2 a3 a4 a5", "b1 b2 w1", "1 of a2 b2 w1"),
        ("b1 c1 d1", "a1", "1 of a1 b1 c1"),
    ] {
        let names = |names: &'static str| Vec::from_iter(names.split(' '));
        let shape = grown(&names(founders), &names(joined)).journal_shape();
        let seats = shape
            .seats
            .iter()
            .map(|(region, seats)| format!(" {region}{seats}"));
        assert_eq!(
            format!("{} of{}", shape.groups, seats.collect::<String>()),
            expected
        );
    }
}

#[test]
fn a_journal_node_leaves_only_if_its_streams_stay_as_safe() {
    let refusal = |map: &RangeMap, node: &str, silent: &str| {
        let check_able = |other: &Member, _: Role| match other.name.0 == silent {
            true => Err("does not answer".to_owned()),
            false => Ok(()),
        };
        map.check_removal(&node.into(), check_able).err()
    };
    let is_impossible = |refused: Option<RemovalRefused>, reason: &str| match refused {
        Some(RemovalRefused::Impossible(why)) => why.contains(reason),
        _ => false,
    };
    let three = grown(&["a1", "a2", "a3"], &[]);
    assert!(is_impossible(refusal(&three, "a1", ""), "never shrinks"));
    let four = grown(&["a1", "a2", "a3"], &["a4"]);
    assert_eq!(refusal(&four, "a1", "a1"), None);
    assert_eq!(refusal(&four, "a4", "a2"), None, "a spare");
    assert!(matches!(
        refusal(&four, "a1", "a2"),
        Some(RemovalRefused::NotYet(_))
    ));
    let regions = grown(&["a1", "b1", "w1"], &["a2"]);
    assert_eq!(refusal(&regions, "a1", ""), None);
    assert!(is_impossible(
        refusal(&regions, "w1", ""),
        "loss of any one region"
    ));
}

#[test]
fn a_leaving_journal_node_is_removed_only_after_its_last_stream() {
    let map = grown(&["a1"], &["a2"]);
    let mut map = map
        .with_members(&configured(), &leave(&map.members, "a1"))
        .unwrap();
    map.journal.groups.insert(GroupId(1), ["a2".into()].into());
    let remove = MemberChange::Remove("a1".into());
    for stream in (0..=2).map(StreamId) {
        assert!(map.with_members(&configured(), &remove).is_err());
        let moved = StreamGroup {
            group: GroupId(1),
            moving_to: None,
        };
        map.journal.streams.insert(stream, moved);
    }
    assert!(map.with_members(&configured(), &remove).is_ok());
}

#[test]
fn a_region_is_taken_apart_only_if_it_is_drained_or_incomplete() {
    let may_leave = |map: &RangeMap, node: &str| map.check_removal(&node.into(), |_, _| Ok(())).is_ok();
    let members = with_active(&configured(), node("c1", &[Role::Storage]));
    assert!(may_leave(&map_of(&members), "c1"));
    let map = map_of(&with_active(&members, node("c2", &[Role::Query])));
    assert!(!may_leave(&map, "c1") && may_leave(&map, "c2") && !may_leave(&map, "b1"));
    let drained = map.with_drained("b", &Adjudicators::new()).unwrap();
    assert!(may_leave(&drained, "b1") && !may_leave(&drained, "a1"));
}

#[test]
fn a_lost_region_is_taken_apart_once_it_is_drained() {
    let members = with_active(&configured(), node("b2", &NEEDED));
    let may_leave = |map: &RangeMap| {
        let check_able = |other: &Member, _: Role| match other.region == "b" {
            true => Err("does not answer".to_owned()),
            false => Ok(()),
        };
        map.check_removal(&"b1".into(), check_able).is_ok()
    };
    let map = map_of(&members);
    let drained = map.with_drained("b", &Adjudicators::new()).unwrap();
    assert!(!may_leave(&map) && may_leave(&drained));
    assert!(drained.with_members(&members, &leave(&members, "b1")).is_ok());
}

fn any_change() -> impl Strategy<Value = MemberChange> {
    let name = || (0..2_usize, 1..5_u8).prop_map(|(region, number)| format!("{}{number}", REGIONS[region]));
    let roles = proptest::sample::subsequence(NEEDED.to_vec(), 1..=4);
    let span = proptest::sample::select(vec![("", ""), ("", "m"), ("m", ""), ("g", "t")]);
    let join = (name(), roles, span).prop_map(|(name, roles, (start, end))| {
        let roles = roles.into_iter().collect();
        MemberChange::Join(Member {
            roles,
            ..holding(&name, start, end)
        })
    });
    prop_oneof![
        join,
        name().prop_map(|name| MemberChange::Activate(NodeName(name))),
        name().prop_map(|name| MemberChange::Leave(NodeName(name), 0)),
        name().prop_map(|name| MemberChange::Remove(NodeName(name))),
    ]
}

fn assert_complete(map: &RangeMap) {
    let members = &map.members;
    for region in REGIONS {
        let serving = |role| members.serving(role).filter(move |node| node.region == region);
        assert!(NEEDED.iter().all(|role| serving(*role).next().is_some()));
        for key in ["", "g", "m", "t"] {
            assert!(serving(Role::Storage).any(|node| node.keys.contains(key.as_bytes())));
        }
    }
    let owners: BTreeSet<&NodeName> = members
        .serving(Role::Adjudicator)
        .map(|node| &node.name)
        .collect();
    for range in &map.entries {
        assert_eq!(range.candidates.iter().collect::<BTreeSet<_>>(), owners);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]
    #[test]
    fn no_changes_leave_a_region_incomplete_or_bring_a_node_back(
        changes in proptest::collection::vec(any_change(), 0..60),
    ) {
        let mut map = map();
        for change in changes {
            let change = match change {
                MemberChange::Leave(node, _) => MemberChange::Leave(node, map.members.version),
                other => other,
            };
            let Ok(next) = map.with_members(&configured(), &change) else { continue };
            assert_complete(&next);
            prop_assert_eq!(next.with_members(&configured(), &change), Ok(next.clone()));
            prop_assert_eq!(next.version > map.version, next.members != map.members);
            prop_assert_eq!(next.version > map.version, next.members.version > map.members.version);
            for (name, before) in &map.members.nodes {
                let after = &next.members.nodes[name];
                prop_assert!(after.state >= before.state);
                prop_assert_eq!(after, &Member { state: after.state, ..before.clone() });
            }
            map = next;
        }
    }
}
