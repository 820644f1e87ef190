use proptest::prelude::*;

use super::*;
use crate::{ClusterVersion, Key, RangeMap};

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

fn refusal(members: &Members, change: MemberChange) -> String {
    members.changed(&change).unwrap_err().0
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
        (
            node("a2", &[Role::Journal]),
            "journal nodes of a cluster are fixed",
        ),
        (node("w2", &[Role::Router]), "region w is a witness"),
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
    assert!(refusal(&members, leave(&members, "w1")).contains("are fixed"));
    assert!(refusal(&members, leave(&members, "a1")).contains("the role adjudicator"));
    let members = with_active(
        &members,
        node("a2", &[Role::Adjudicator, Role::Query, Role::Router]),
    );
    let members = with_active(&members, holding("a3", "", "m"));
    assert!(refusal(&members, leave(&members, "a1")).contains("key m"));
    let members = with_active(&members, holding("a4", "g", ""));
    assert!(members.changed(&leave(&members, "a1")).is_ok());

    let all_but_a4 = |other: &Member, _: Role| match other.name.0 == "a4" {
        true => Err("does not answer".to_owned()),
        false => Ok(()),
    };
    let said = members.check_removal(&"a1".into(), all_but_a4).unwrap_err().0;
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
