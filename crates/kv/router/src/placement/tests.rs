//! Runs the policy against a model of the storage nodes, with the checks of the owner of `meta`.

use std::collections::{BTreeMap, BTreeSet};

use meridian_rpc::v1::{NodeStatus, ReplicaStatus};
use meridian_types::{
    Key, KeyRange, Member, MemberChange, MemberState, Members, NodeName, PlacementChange, PlacementStep,
    Replica, ReplicaId, Role, limits,
};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};

use super::layout::{Health, Survey, SurveyedNode, quotas};
use super::policy::{Decision, decide};
use super::{PlacementSettings, check_heirs, check_sources, joins_empty};

/// The keys are the numbers below this, in four bytes. Each has one byte of data.
const KEYS: u64 = 1 << 30;

/// The first letter of the name is the region.
pub(super) fn member(name: &str) -> Member {
    Member {
        name: name.into(),
        region: name[..1].to_owned(),
        address: name.to_owned(),
        roles: [Role::Storage].into(),
        keys: KeyRange::all(),
        state: MemberState::Active,
        disk: None,
    }
}

fn key(number: u64) -> Key {
    (&(number as u32).to_be_bytes()).into()
}

fn numbers(keys: &KeyRange) -> (u64, u64) {
    let number = |key: &Key| key.0.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
    (number(&keys.start), keys.end.as_ref().map_or(KEYS, number))
}

struct World {
    members: Members,
    settings: PlacementSettings,
    down: BTreeMap<NodeName, Health>,
    full: BTreeSet<NodeName>,
    /// So many keys at the start get this load, evenly.
    hot: (u64, u64),
    /// The keys from this one on are deleted.
    end: u64,
    /// What the last decision has found small. The pairs merge in the next one.
    small: BTreeSet<KeyRange>,
    /// A placed replica is ready after one round, and recoverable after two.
    ages: BTreeMap<ReplicaId, u32>,
    copied_bytes: u64,
}

impl World {
    fn new(names: &[&str]) -> Self {
        Self {
            members: Members::configured(names.iter().copied().map(member)),
            settings: PlacementSettings::default(),
            down: BTreeMap::new(),
            full: BTreeSet::new(),
            hot: (KEYS, 0),
            end: KEYS,
            small: BTreeSet::new(),
            ages: BTreeMap::new(),
            copied_bytes: 0,
        }
    }

    fn change(&mut self, change: MemberChange) {
        self.members = self
            .members
            .changed(&change)
            .unwrap_or_else(|why| panic!("{change:?}: {why}"));
    }

    fn join(&mut self, name: &str) {
        self.change(MemberChange::JoinEmpty(member(name)));
        self.change(MemberChange::Activate(name.into()));
    }

    fn leave(&mut self, name: &str) {
        self.change(MemberChange::Leave(name.into(), self.members.version));
    }

    fn load(&self, keys: &KeyRange) -> u64 {
        let ((start, end), (hot, load)) = (numbers(keys), self.hot);
        (end.min(hot).saturating_sub(start)) * load / hot
    }

    fn status(&self, replica: &Replica) -> ReplicaStatus {
        let age = match replica.id {
            ReplicaId::CONFIGURED => u32::MAX,
            id => self.ages.get(&id).copied().unwrap_or_default(),
        };
        let (start, end) = numbers(&replica.keys);
        let end = end.min(self.end).max(start);
        ReplicaStatus {
            id: replica.id.0,
            ready: age >= 1,
            measured: age >= 1,
            recoverable: age >= 2,
            bytes: end - start,
            split_by_size: (1..16)
                .map(|part| key(start + (end - start) * part / 16).0)
                .collect(),
            split_by_load: key((start + end.min(self.hot.0)) / 2).0,
            ..ReplicaStatus::default()
        }
    }

    fn survey(&self) -> Survey {
        let mut survey = Survey::default();
        for name in self.members.nodes.keys() {
            let health = self.down.get(name).copied().unwrap_or(Health::Answers);
            let replicas = self.members.replicas_of(name);
            survey
                .unused
                .extend(replicas.iter().map(|replica| (name.clone(), replica.id)));
            let running = replicas.iter().filter(|_| health == Health::Answers);
            let node = SurveyedNode {
                health,
                free_bytes: if self.full.contains(name) { 0 } else { u64::MAX },
                replicas: running.map(|replica| self.status(replica)).collect(),
            };
            survey.nodes.insert(name.clone(), node);
        }
        let shards = self.members.placement.shards().into_iter();
        survey.mergeable = self.small.clone();
        survey.loads = shards.map(|keys| (keys.clone(), self.load(&keys))).collect();
        survey
    }

    /// Whether each key has a replica that runs, and is recoverable.
    fn is_safe(&self) -> bool {
        let mut replicas = self.members.replicas();
        replicas.retain(|replica| {
            let is_old = replica.id == ReplicaId::CONFIGURED || self.ages.get(&replica.id) >= Some(&2);
            is_old && !self.down.contains_key(&replica.node)
        });
        KeyRange::all()
            .first_outside(replicas.iter().map(|replica| &replica.keys).collect())
            .is_none()
    }

    /// Returns whether the policy has made a step.
    fn round(&mut self) -> bool {
        let (was_safe, version) = (self.is_safe(), self.members.version);
        let Decision { steps, small, .. } = decide(&self.members, &self.survey(), &self.settings);
        self.small = small;
        for replica in self
            .members
            .replicas()
            .iter()
            .filter(|replica| !self.down.contains_key(&replica.node))
        {
            *self.ages.entry(replica.id).or_default() += 1;
        }
        if steps.is_empty() {
            return false;
        }
        for step in &steps {
            if let PlacementStep::Add(_, keys) = step {
                self.copied_bytes += numbers(keys).1 - numbers(keys).0;
            }
        }
        self.change(MemberChange::Place(PlacementChange { version, steps }));
        assert!(!was_safe || self.is_safe());
        for replicas in self.members.placement.nodes.values() {
            let copies = replicas
                .iter()
                .filter(|replica| replica.state == MemberState::Joining);
            assert!(copies.count() <= self.settings.copies_per_node);
        }
        true
    }

    fn settle(&mut self) {
        let mut idle = 0;
        for _ in 0..500 {
            idle = if self.round() { 0 } else { idle + 1 };
            if idle == 4 {
                return;
            }
        }
        panic!("the placement does not settle: {:?}", self.members.placement);
    }

    /// The largest part of the bytes, and of the load, that one node has.
    fn largest_parts(&self) -> (f64, f64) {
        let largest = |of: &dyn Fn(&KeyRange) -> u64| {
            let sum = |node| {
                self.members
                    .replicas_of(node)
                    .iter()
                    .map(|replica| of(&replica.keys))
                    .sum::<u64>()
            };
            self.members.nodes.keys().map(sum).max().unwrap() as f64 / of(&KeyRange::all()).max(1) as f64
        };
        (
            largest(&|keys| numbers(keys).1 - numbers(keys).0),
            largest(&|keys| self.load(keys)),
        )
    }

    /// The regions of the replicas, which must be the same for all shards.
    fn regions(&self) -> String {
        let mut by_shard: BTreeMap<KeyRange, String> = BTreeMap::new();
        for replica in self.members.replicas() {
            assert_eq!(replica.state, MemberState::Active, "{replica:?}");
            by_shard
                .entry(replica.keys)
                .or_default()
                .push_str(&replica.node.0[..1]);
        }
        assert!(by_shard.keys().eq(&self.members.placement.shards()));
        let regions: BTreeSet<String> = by_shard.into_values().collect();
        assert_eq!(regions.len(), 1, "{regions:?}");
        regions.into_iter().collect()
    }
}

#[test]
fn the_loss_of_one_of_several_regions_leaves_two_replicas_if_there_are_enough_nodes() {
    for (names, expected) in [
        (&["a1"][..], "a"),
        (&["a1", "a2", "a3", "a4"], "aaa"),
        (&["a1", "a2", "a3", "b1"], "aab"),
        (&["a1", "a2", "a3", "b1", "b2", "b3"], "aabb"),
        (&["a1", "a2", "b1", "b2", "c1", "c2", "d1"], "abcd"),
    ] {
        let mut world = World::new(names);
        world.settle();
        assert_eq!(world.regions(), expected);
    }
}

#[test]
fn nothing_changes_in_a_cluster_with_few_nodes_or_hardly_any_data_or_without_placement() {
    let six = ["a1", "a2", "a3", "a4", "a5", "a6"];
    let (mut tiny, mut off) = (World::new(&six), World::new(&six));
    tiny.settings.min_shard_bytes = KEYS;
    off.settings.enabled = false;
    for mut world in [
        World::new(&six[..3]),
        World::new(&["a1", "a2", "b1", "b2"]),
        tiny,
        off,
    ] {
        world.settle();
        assert_eq!(world.members.version, 0);
    }
}

#[test]
fn twice_the_nodes_have_half_the_bytes_and_load_each() {
    for hot in [KEYS, KEYS / 50] {
        let mut world = World::new(&["a1", "a2", "a3"]);
        world.hot = (hot, 10_000);
        ["a4", "a5", "a6"].into_iter().for_each(|name| world.join(name));
        world.settle();
        let (bytes, load) = world.largest_parts();
        assert!(bytes <= 0.6 && load <= 0.6, "{bytes} {load}");
        assert_eq!(world.regions(), "aaa");
        ["a1", "a2", "a3"].into_iter().for_each(|name| world.leave(name));
        world.settle();
        assert_eq!(
            (world.regions().as_str(), world.members.replicas_of(&"a2".into())),
            ("aaa", vec![])
        );
    }
}

#[test]
fn a_dead_node_is_replaced_and_gets_shards_again_when_it_returns() {
    let mut world = World::new(&["a1", "a2", "a3", "a4"]);
    world.settle();
    let (before, node) = (world.members.clone(), NodeName::from("a1"));
    world.down.insert(node.clone(), Health::Silent);
    world.settle();
    assert_eq!(world.members, before);
    assert!(decide(&world.members, &world.survey(), &world.settings).under_replicated > 0);
    world.down.insert(node.clone(), Health::Dead);
    world.settle();
    assert_eq!(
        (world.regions().as_str(), world.members.replicas_of(&node)),
        ("aaa", vec![])
    );
    world.down.clear();
    world.settle();
    assert!(world.largest_parts().0 < 0.9 && !world.members.replicas_of(&node).is_empty());
}

#[test]
fn a_dead_node_is_given_up_without_a_replacement_but_never_the_last_one() {
    let mut world = World::new(&["a1", "a2", "a3"]);
    world.join("a4");
    world.full.insert("a4".into());
    world.settings.min_shard_bytes = KEYS;
    for (dead, left) in [("a1", "aa"), ("a2", "a"), ("a3", "a")] {
        world.down.insert(dead.into(), Health::Dead);
        world.settle();
        assert_eq!(world.regions(), left);
    }
}

#[test]
fn a_shard_returns_to_the_node_that_it_is_leaving_if_its_only_successor_dies() {
    let mut world = World::new(&["a1", "a2", "b1", "c1"]);
    world.settings.min_shard_bytes = KEYS / 2;
    world.round();
    let state = |node: &str| world.members.replicas_of(&node.into())[0].state;
    let (old, new) = match state("a1") {
        MemberState::Leaving => ("a1", "a2"),
        _ => ("a2", "a1"),
    };
    assert_eq!(state(old), MemberState::Leaving);
    world.down.insert(new.into(), Health::Dead);
    world.settle();
    assert_eq!(
        (world.regions().as_str(), world.members.replicas_of(&new.into())),
        ("abc", vec![])
    );
}

#[test]
fn the_only_replica_of_a_region_is_copied_again_if_it_keeps_failing() {
    let world = World::new(&["a1", "b1"]);
    let mut survey = world.survey();
    survey.broken.insert(("a1".into(), ReplicaId::CONFIGURED));
    survey.nodes.get_mut(&"a1".into()).unwrap().replicas[0].ready = false;
    let steps = decide(&world.members, &survey, &world.settings).steps;
    assert_eq!(
        steps,
        [PlacementStep::Abandon("a1".into(), ReplicaId::CONFIGURED)]
    );
    survey.nodes.get_mut(&"b1".into()).unwrap().replicas[0].recoverable = false;
    assert_eq!(decide(&world.members, &survey, &world.settings).steps, []);
}

#[test]
fn a_node_that_leaves_a_lost_region_waits_for_no_heir_there() {
    let mut world = World::new(&["a1", "a2", "b1", "b2"]);
    world.join("a3");
    world.settle();
    for node in ["b1", "b2"] {
        world.down.insert(node.into(), Health::Silent);
    }
    world.leave("b1");
    world.settle();
    let held = world.members.replicas_of(&"b1".into());
    assert!(!held.is_empty(), "the region may only be cut off");
    let mut survey = world.survey();
    survey.lost.insert("b".to_owned());
    let abandoned = held
        .into_iter()
        .map(|replica| PlacementStep::Abandon(replica.node, replica.id));
    assert_eq!(
        decide(&world.members, &survey, &world.settings).steps,
        abandoned.collect::<Vec<_>>()
    );
}

#[test]
fn a_node_is_decommissioned_only_if_its_keys_can_be_copied() {
    let mut world = World::new(&["a1", "a2"]);
    world.join("a3");
    let may_leave = |answering: [&str; 2]| {
        let statuses = answering.map(|node| NodeStatus {
            node: node.to_owned(),
            ..NodeStatus::default()
        });
        check_sources(&world.members, &statuses, &"a1".into()).is_ok()
    };
    assert!(may_leave(["a1", "a3"]) && may_leave(["a2", "a3"]));
    assert!(!may_leave(["a3", "w1"]));
}

#[test]
fn a_node_is_decommissioned_only_if_a_node_that_lacks_its_shard_has_room() {
    let mut world = World::new(&["a1", "a2", "a3"]);
    world.join("a4");
    let may_leave =
        |world: &World| check_heirs(&world.members, &world.survey(), &world.settings, &"a1".into()).is_ok();
    world.full = ["a2".into(), "a3".into()].into();
    assert!(may_leave(&world));
    world.full = ["a4".into()].into();
    assert!(!may_leave(&world));
    world.down.insert("a1".into(), Health::Silent);
    assert!(may_leave(&world), "it would keep the journal from trimming");
}

#[test]
fn a_copy_needs_room_for_old_versions_and_is_given_up_if_it_keeps_failing() {
    let mut world = World::new(&["a1"]);
    world.join("a2");
    let (a2, used) = (NodeName::from("a2"), 10 * KEYS);
    let steps = |free_bytes: u64| {
        let mut survey = world.survey();
        let source = &mut survey.nodes.get_mut(&"a1".into()).unwrap().replicas[0];
        (source.disk_bytes, source.checkpoint_bytes) = (used / 2, used / 2);
        survey.nodes.get_mut(&a2).unwrap().free_bytes = free_bytes;
        decide(&world.members, &survey, &world.settings).steps
    };
    assert_eq!(steps(used - 1), []);
    assert_eq!(steps(used), [PlacementStep::Add(a2.clone(), KeyRange::all())]);
    world.round();
    let (mut survey, id) = (world.survey(), world.members.replicas_of(&a2)[0].id);
    survey.broken.insert((a2.clone(), id));
    assert_eq!(
        decide(&world.members, &survey, &world.settings).steps,
        [PlacementStep::Abandon(a2, id)]
    );
}

#[test]
fn without_placement_a_node_can_replace_one_whose_shards_were_split() {
    let mut world = World::new(&["a1"]);
    world.settings.max_shard_bytes = KEYS / 2;
    assert!(!joins_empty(&world.members, &member("a2"), &world.settings));
    world.settle();
    world.settings.enabled = false;
    assert!(joins_empty(&world.members, &member("a2"), &world.settings));
    world.join("a2");
    world.leave("a1");
    world.settle();
    assert_eq!(
        (world.regions().as_str(), world.members.replicas_of(&"a1".into())),
        ("a", vec![])
    );
}

#[test]
fn a_shard_is_split_at_a_sixteenth_of_the_largest_node_while_its_copies_fit() {
    let world = World::new(&["a1", "a2"]);
    // In MiB: the shard, and the room on each node.
    for (shard, rooms, borders) in [
        (100, [1_400, 1_400], 0),
        (100, [1_300, 1_300], 1),
        (100, [400, 1_400], 0),
        (100, [200, 200], 0),
        (60, [400, 400], 0),
    ] {
        let mut survey = world.survey();
        for (node, room) in survey.nodes.values_mut().zip(rooms) {
            node.free_bytes = room << 20;
            let replica = &mut node.replicas[0];
            replica.bytes = shard << 20;
            replica.disk_bytes = replica.bytes;
            replica.checkpoint_bytes = replica.bytes;
        }
        let steps = decide(&world.members, &survey, &world.settings).steps;
        assert_eq!(steps.len(), borders, "{shard} {rooms:?}: {steps:?}");
    }
}

#[test]
fn a_long_key_is_cut_to_become_a_border() {
    let mut world = World::new(&["a1"]);
    world.settings.max_shard_bytes = KEYS / 2;
    let steps = |bytes: usize| {
        let mut survey = world.survey();
        let node = survey.nodes.get_mut(&"a1".into()).unwrap();
        node.replicas[0].split_by_size = vec![vec![1_u8; bytes].into()];
        decide(&world.members, &survey, &world.settings).steps
    };
    let longest = steps(limits::MAX_SPLIT_KEY_BYTES);
    assert!(!longest.is_empty());
    assert_eq!(steps(limits::MAX_KEY_BYTES + 1), longest);
}

#[test]
fn a_node_whose_keys_were_set_by_hand_keeps_a_source() {
    let mut world = World::new(&["a1", "a2", "a3", "a4", "a5"]);
    let keys = KeyRange::new(Key::default(), key(KEYS / 2));
    world.members.nodes.get_mut(&"a5".into()).unwrap().keys = keys.clone();
    world.settle();
    assert!(!world.members.placement.borders.is_empty());
    let replicas = world.members.replicas();
    assert_eq!(
        replicas
            .iter()
            .filter(|replica| replica.keys.includes(&keys))
            .count(),
        4
    );
}

#[test]
fn a_hundred_nodes_with_two_thousand_shards_take_a_new_one_and_lose_another_with_few_copies() {
    let names: Vec<String> = (0..100).map(|number| format!("a{number}")).collect();
    let mut world = World::new(&names.iter().map(String::as_str).collect::<Vec<_>>());
    world.settings.copies_per_node = 20;
    // None is small enough to merge.
    world.settings.max_shard_bytes = KEYS / 1_000;
    let placement = &mut world.members.placement;
    placement.borders = (1..2_000).map(|shard| key(shard * KEYS / 2_000)).collect();
    let replicas = placement
        .shards()
        .into_iter()
        .flat_map(|keys| [keys.clone(), keys.clone(), keys]);
    for (number, keys) in (1..).zip(replicas) {
        let (node, id) = (NodeName(names[number as usize % 100].clone()), ReplicaId(number));
        let (list, state) = (
            placement.nodes.entry(node.clone()).or_default(),
            MemberState::Active,
        );
        list.push(Replica {
            node,
            id,
            keys,
            state,
        });
        placement.last_id = id;
        world.ages.insert(id, 2);
    }
    world.join("a100");
    world.down.insert("a7".into(), Health::Dead);
    world.settle();
    assert_eq!(world.regions(), "aaa");
    let share = 0.03;
    assert!(world.largest_parts().0 < 1.15 * share);
    assert!((world.copied_bytes as f64) < 2.0 * share * KEYS as f64);
}

#[test]
fn after_any_events_the_placement_settles_with_full_quotas() {
    for seed in 0..40 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut world = World::new(&["a1", "a2", "b1"][..rng.random_range(1..=3)]);
        world.settings.max_shard_bytes = KEYS / rng.random_range(1..6);
        world.hot = (KEYS / rng.random_range(1..20), rng.random_range(0..2_000));
        for number in 10..22 {
            let staying = world.members.present().filter(|node| node.takes_shards());
            let some = staying.choose(&mut rng).unwrap().name.clone();
            if rng.random_bool(0.3) {
                world.end = KEYS >> rng.random_range(0..8);
            }
            match rng.random_range(0..7) {
                0..3 => world.join(&format!(
                    "{}{number}",
                    ["a", "a", "b", "c"][rng.random_range(0..4)]
                )),
                3 => drop(world.down.insert(some, Health::Dead)),
                4 => drop(world.down.insert(some, Health::Silent)),
                5 if some.0 != "a1" && !world.members.placement.nodes.is_empty() => world.leave(&some.0),
                _ => world.down.clear(),
            }
            for _ in 0..rng.random_range(0..8) {
                world.round();
            }
        }
        world.down.clear();
        world.settle();
        let quotas = quotas(&world.members, 3).into_iter();
        let expected: String = quotas.map(|(region, quota)| region.repeat(quota)).collect();
        assert_eq!(world.regions(), expected, "seed {seed}");
    }
}

#[test]
fn a_load_postpones_a_split_within_bounds() {
    let splits = |writes_per_s: u64, free_bytes: u64, disk_bytes: u64, max_shard_bytes: u64| {
        let mut world = World::new(&["a1"]);
        world.settings.max_shard_bytes = max_shard_bytes;
        let mut survey = world.survey();
        for node in survey.nodes.values_mut() {
            node.free_bytes = free_bytes;
            node.replicas[0].writes_per_s = writes_per_s;
            node.replicas[0].disk_bytes = disk_bytes;
        }
        let steps = decide(&world.members, &survey, &world.settings).steps;
        steps.iter().any(|step| matches!(step, PlacementStep::Split(_)))
    };
    assert!(!splits(100_000, 12 * KEYS, 0, u64::MAX));
    assert!(splits(1_000, 12 * KEYS, 0, u64::MAX), "the load has ended");
    assert!(splits(100_000, 7 * KEYS, 0, u64::MAX), "twice the limit");
    assert!(splits(100_000, 7 * KEYS, 5 * KEYS, u64::MAX), "little room");
    assert!(splits(100_000, 12 * KEYS, 0, KEYS - 1), "the setting");
}

/// Eight shards, of which all but the first have just lost their data.
fn emptied(names: &[&str]) -> World {
    let mut world = World::new(names);
    world.settings.max_shard_bytes = KEYS / 7;
    world.settle();
    assert_eq!(world.members.placement.shards().len(), 8);
    world.end = KEYS / 8;
    world
}

#[test]
fn emptied_shards_merge_and_split_again_when_they_fill() {
    for (names, regions) in [(&["a1"][..], "a"), (&["a1", "a2", "b1", "b2"], "aabb")] {
        let mut world = emptied(names);
        world.settle();
        assert_eq!(world.members.placement.borders, [key(KEYS / 8)].into());
        world.end = 100;
        world.settle();
        assert_eq!(world.members.placement.shards(), [KeyRange::all()]);
        assert_eq!(world.regions(), regions);
        world.end = KEYS;
        world.settle();
        assert_eq!(world.members.placement.shards().len(), 8);
    }
}

#[test]
fn shards_stay_apart_if_they_are_busy_not_small_for_long_or_lack_room() {
    let merges = |change: fn(&mut World)| {
        let mut world = emptied(&["a1", "a2", "a3", "a4"]);
        world.end = 0;
        world.small = decide(&world.members, &world.survey(), &world.settings).small;
        change(&mut world);
        let steps = decide(&world.members, &world.survey(), &world.settings).steps;
        steps.iter().any(|step| matches!(step, PlacementStep::Merge(_)))
    };
    assert!(merges(|_| {}));
    assert!(merges(|world| world.hot = (KEYS, 40)));
    assert!(!merges(|world| world.hot = (KEYS, 150)), "almost busy");
    assert!(!merges(|world| world.small.clear()));
    assert!(!merges(|world| world.full = ["a1".into(), "a2".into()].into()));
    assert!(!merges(|world| world.settings.enabled = false));
    assert!(!merges(
        |world| world.down = [("a1".into(), Health::Silent)].into()
    ));
}

#[test]
fn data_and_load_that_vary_by_a_third_neither_split_nor_merge_again_and_again() {
    let mut world = World::new(&["a1", "a2", "a3", "a4", "a5", "a6"]);
    world.settings.max_shard_bytes = KEYS / 8;
    let swing = |world: &mut World| {
        [3, 2].map(|thirds| {
            (world.end, world.hot) = (KEYS / 3 * thirds, (KEYS / 20, 90 * thirds));
            world.settle();
            let mut borders = world.members.placement.borders.clone();
            borders.retain(|border| *border < key(KEYS / 2));
            borders
        })
    };
    let [_, first] = swing(&mut world);
    assert_eq!(swing(&mut world), [first.clone(), first]);
}

#[test]
fn a_merge_ends_although_a_node_dies_and_counts_the_copies_of_each_part() {
    let mut world = emptied(&["a1", "a2", "a3", "a4"]);
    world.end = 0;
    while world.members.placement.shards().len() == 8 {
        world.round();
    }
    let short = |world: &World| decide(&world.members, &world.survey(), &world.settings).under_replicated;
    assert_eq!(short(&world), 0);
    // Every shard is affected in which the node has a part, even if all four nodes have one.
    let held = world.members.replicas_of(&"a1".into());
    let placement = &world.members.placement;
    let affected = BTreeSet::from_iter(held.iter().map(|replica| placement.shard_of(&replica.keys.start)));
    world.down.insert("a1".into(), Health::Dead);
    assert_eq!(short(&world), affected.len());
    world.settle();
    assert_eq!(
        (world.regions().as_str(), world.members.replicas_of(&"a1".into())),
        ("aaa", vec![])
    );
}
