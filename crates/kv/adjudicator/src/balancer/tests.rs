//! The policy against workloads, round by round.

mod schemas;

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use meridian_rpc::internal::{LoadResponse, LoadSample, StreamLoad};
use meridian_types::{
    ClusterVersion, GroupId, Key, KeyRange, Member, MemberState, Members, NodeName, RangeId, RangeMap,
    RangeMapEntry, Role, StreamEnd, TableKey, Timestamp,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::policy::{ClusterLoad, Policy, may_rest};
use crate::config::Balance;
use crate::meter::SAMPLES;

const MINUTE: usize = 15;
const HOT: u64 = 20_000;
/// The requests that stand for the load of a round.
const DRAWN: u64 = 1_000;

struct World {
    map: RangeMap,
    policy: Policy,
    rng: StdRng,
}

fn put(region: &str, key: String) -> LoadSample {
    commit(region, vec![key.into()])
}

fn commit(region: &str, mut keys: Vec<Bytes>) -> LoadSample {
    keys.sort();
    LoadSample {
        keys,
        region: region.to_owned(),
        ..LoadSample::default()
    }
}

fn any_key(rng: &mut StdRng) -> String {
    format!("{:06}", rng.random_range(0..1_000_000))
}

fn own_keys(rng: &mut StdRng) -> LoadSample {
    let region = if rng.random_bool(0.75) { "a" } else { "b" };
    put(region, format!("user/{region}/{}", any_key(rng)))
}

impl World {
    /// The first letter of a node is its region.
    fn new(nodes: &[&str]) -> Self {
        Self {
            map: RangeMap::single(nodes.iter().map(|node| (*node).into()).collect()),
            policy: Policy::new(Balance {
                merge_after_s: 120,
                ..Balance::default()
            }),
            rng: StdRng::seed_from_u64(1),
        }
    }

    /// One whose ranges can be any sets of keys.
    fn newest(nodes: &[&str]) -> Self {
        let mut world = Self::new(nodes);
        world.map.cluster_version = ClusterVersion::SUPPORTED;
        world
    }

    /// Returns the number of changes.
    fn run(&mut self, rounds: usize, rate: u64, mut draw: impl FnMut(&mut StdRng) -> LoadSample) -> usize {
        let mut changes = 0;
        for _ in 0..rounds {
            let drawn: Vec<_> = (0..DRAWN.min(rate)).map(|_| draw(&mut self.rng)).collect();
            if let Some(due) = self.policy.round(&self.map, &self.load(rate, &drawn)) {
                self.map = self
                    .map
                    .rebalanced(self.map.version, &due.change, Timestamp(1), &due.reason)
                    .unwrap();
                self.finish();
                changes += 1;
            }
        }
        changes
    }

    fn load(&self, rate: u64, drawn: &[LoadSample]) -> ClusterLoad {
        let of_node = |node: &NodeName| {
            let owned = self
                .map
                .entries
                .iter()
                .filter(|entry| entry.candidates[0] == *node);
            let streams = owned.map(|entry| self.load_of(entry, rate, drawn));
            (
                node.clone(),
                LoadResponse {
                    region: node.0[..1].to_owned(),
                    streams: streams.collect(),
                },
            )
        };
        self.map.adjudicators().into_iter().map(of_node).collect()
    }

    /// What the meter of a range would report.
    fn load_of(&self, entry: &RangeMapEntry, rate: u64, drawn: &[LoadSample]) -> StreamLoad {
        let (mut requests, mut samples) = (HashMap::<String, u64>::new(), Vec::new());
        for commit in drawn {
            let (keys, others): (Vec<_>, Vec<_>) =
                commit.keys.iter().partition(|key| entry.set.contains(key));
            if keys.is_empty() {
                continue;
            }
            let count = requests.entry(commit.region.clone()).or_default();
            *count += 1;
            let stream = |key: &Bytes| self.map.lookup_bytes(key).unwrap().stream.0;
            samples.extend((*count <= SAMPLES as u64).then(|| LoadSample {
                keys: keys.into_iter().cloned().collect(),
                others: others.into_iter().map(stream).collect(),
                ..commit.clone()
            }));
        }
        StreamLoad {
            stream: entry.stream.0,
            requests_per_s: rate * requests.values().sum::<u64>() / drawn.len().max(1) as u64,
            samples,
            requests,
        }
    }

    fn owner_of(&self, key: &[u8]) -> &str {
        &self.map.lookup_bytes(key).unwrap().candidates[0].0
    }

    fn finish(&mut self) {
        for source in self
            .map
            .reshaping
            .pending
            .clone()
            .into_iter()
            .flat_map(|pending| pending.sources)
        {
            self.map = self.map.sealed(source, StreamEnd::default()).unwrap();
        }
    }

    fn owners(&self) -> Vec<&str> {
        self.map
            .entries
            .iter()
            .map(|entry| entry.candidates[0].0.as_str())
            .collect()
    }
}

#[test]
fn each_region_gets_its_own_keys_and_then_nothing_changes() {
    let mut world = World::new(&["a1", "b1"]);
    assert_eq!(world.run(MINUTE / 2, 500, own_keys), 2);
    assert_eq!(world.owners(), ["a1", "b1"]);
    assert_eq!(world.map.entries[1].keys.start, Key::from("user/b"));
    assert_eq!(world.run(5 * MINUTE, 500, own_keys), 0);
}

#[test]
fn keys_of_a_region_between_those_of_another_are_found() {
    let mut world = World::new(&["a1", "b1"]);
    world.run(MINUTE, 900, |rng| {
        let part = rng.random_range(0..3);
        put(["a", "b", "a"][part], format!("{part}/{}", any_key(rng)))
    });
    assert_eq!(world.owners(), ["a1", "b1", "a1"]);
}

#[test]
fn a_hot_range_spreads_over_the_adjudicators_of_its_region() {
    for count in 2..=5 {
        let nodes = &["b1", "a1", "a2", "a3", "a4", "a5"][..=count];
        let mut world = World::new(nodes);
        world.run(3 * MINUTE, HOT, |rng| put("a", any_key(rng)));
        let owners = world.owners();
        assert!(
            nodes.iter().all(|node| owners.contains(node) != (*node == "b1")),
            "{owners:?}"
        );
        // Shares near the threshold are corrected when chance confirms them.
        assert!(world.run(7 * MINUTE, HOT, |rng| put("a", any_key(rng))) <= count);
        assert_eq!(world.run(3 * MINUTE, HOT, |rng| put("a", any_key(rng))), 0);
    }
}

#[test]
fn a_busy_range_is_split_right_after_its_move() {
    let mut world = World::new(&["a1", "a2", "a3", "a4"]);
    world.run(MINUTE, HOT, |rng| put("a", any_key(rng)));
    let mut owners = world.owners();
    owners.sort_unstable();
    assert_eq!(owners, ["a1", "a2", "a3", "a4"]);
    assert_eq!(world.run(5 * MINUTE, HOT, |rng| put("a", any_key(rng))), 0);
}

#[test]
fn keys_of_another_region_leave_before_a_busy_owner_shares_its_load() {
    let mut world = World::new(&["a1", "a2", "b1"]);
    // Region a is busy only as long as it also orders the keys of b.
    let changes = world.run(5 * MINUTE, 6_000, |rng| {
        let region = if rng.random_bool(0.65) { "a" } else { "b" };
        put(region, format!("{region}/{}", any_key(rng)))
    });
    assert_eq!((changes, world.owners()), (2, vec!["a1", "b1"]));
}

#[test]
fn nothing_changes_where_it_would_not_help() {
    let changes = |rate, draw: &mut dyn FnMut(&mut StdRng) -> LoadSample| {
        World::new(&["a1", "a2", "b1"]).run(10 * MINUTE, rate, draw)
    };
    let mut shared = |rng: &mut StdRng| put(["a", "b"][rng.random_range(0..2)], any_key(rng));
    assert_eq!(changes(500, &mut shared), 0);
    assert_eq!(changes(HOT, &mut |_| put("a", "one".to_owned())), 0);
    let mut rising = 0..;
    assert_eq!(
        changes(HOT, &mut |_| put("a", format!("{:09}", rising.next().unwrap()))),
        0
    );
    let mut wide = |rng: &mut StdRng| commit("a", vec![any_key(rng).into(), "z".into()]);
    assert_eq!(changes(HOT, &mut wide), 0);
    assert_eq!(
        changes(3, &mut |rng| put("b", any_key(rng))),
        0,
        "too few to tell"
    );
}

#[test]
fn bursts_move_nothing_and_a_moved_range_rests() {
    let mut world = World::new(&["a1", "b1"]);
    let mut run = |rounds, region| world.run(rounds, 100, |rng| put(region, any_key(rng)));
    assert_eq!(run(2, "b") + run(1, "a") + run(2, "b"), 0);
    assert_eq!(run(1, "b"), 1);
    assert_eq!(run(MINUTE, "a"), 0);
    assert_eq!(run(3, "a"), 1);
}

#[test]
fn pins_and_the_borders_of_operators_stay() {
    let mut world = World::new(&["a1", "b1"]);
    world.map = world
        .map
        .with_pin(RangeId(1), true)
        .unwrap()
        .split(&"m".into())
        .unwrap();
    world.finish();
    assert_eq!(world.run(MINUTE, 500, own_keys), 0);
    for range in [2, 3] {
        world.map = world.map.with_pin(RangeId(range), false).unwrap();
    }
    assert_eq!(world.run(MINUTE, 500, own_keys), 2);
    assert_eq!(world.run(2 * MINUTE, 0, own_keys), 0);
    assert_eq!(world.run(10 * MINUTE, 0, own_keys), 1);
    assert_eq!(
        world.map.entries[1].keys,
        KeyRange {
            start: "m".into(),
            end: None
        }
    );
}

#[test]
fn the_number_of_ranges_is_limited() {
    let mut world = World::new(&["a1", "a2", "a3", "a4"]);
    world.policy = Policy::new(Balance {
        max_ranges: 2,
        ..Balance::default()
    });
    world.run(5 * MINUTE, HOT, |rng| put("a", any_key(rng)));
    assert_eq!(world.owners().len(), 2);
}

fn table_key(table: u8, index: u8, rest: &[u8]) -> Bytes {
    [&[0xff, b'S', b't', 0, 0, 0, table, 0, 0, 0, index], rest]
        .concat()
        .into()
}

/// A write of a row, and of an entry in the index with this number.
fn row(table: u8, last_index: u8, rng: &mut StdRng) -> LoadSample {
    let keys = (1..=last_index).map(|index| table_key(table, index, any_key(rng).as_bytes()));
    commit("a", keys.collect())
}

/// For each border, its table and how many bytes it has within that.
fn borders_after(mut draw: impl FnMut(&mut StdRng) -> LoadSample) -> Vec<(u32, usize)> {
    let mut world = World::new(&["a1", "a2"]);
    world.map.cluster_version = ClusterVersion::ELASTIC;
    world.run(2 * MINUTE, HOT, &mut draw);
    let borders = world.map.entries.iter().skip(1);
    let borders = borders.map(|entry| TableKey::parse(entry.keys.start.as_ref()).unwrap());
    borders.map(|key| (key.storage, key.rest.len())).collect()
}

#[test]
fn before_key_sets_a_table_is_split_at_a_row_if_nothing_else_helps() {
    assert_eq!(borders_after(|rng| row(1, 1, rng)), [(1, 4 + 1)]);
    let two_tables = |rng: &mut StdRng| row(if rng.random_bool(0.42) { 1 } else { 2 }, 1, rng);
    assert_eq!(borders_after(two_tables), [(2, 0)]);
    assert_eq!(
        borders_after(|rng| row(1, 2, rng)),
        [],
        "each write needs the index"
    );
    let few_indexed = |rng: &mut StdRng| row(1, if rng.random_bool(0.08) { 2 } else { 1 }, rng);
    assert_eq!(borders_after(few_indexed), [(1, 4 + 1)]);
}

#[test]
fn pinned_keys_go_to_their_region_and_stay_there() {
    let table = |table| KeyRange::prefix(table_key(table, 0, &[]).slice(..7).into()).into();
    let mut world = World::newest(&["a1", "b1"]);
    world.map = world.map.with_pin(RangeId(1), true).unwrap();
    world.policy = Policy::new(Balance {
        enabled: false,
        ..Balance::default()
    });
    let owners =
        |world: &World| [1, 2, 3, 4].map(|table| world.owner_of(&table_key(table, 1, b"k")).to_owned());
    for number in [2, 4] {
        let regions = BTreeMap::from([("b".to_owned(), table(number))]);
        world.map = world.map.with_regions(&table(number), &regions).unwrap();
        assert_eq!(world.run(2, 0, own_keys), 1);
    }
    assert_eq!(owners(&world), ["a1", "b1", "a1", "b1"]);
    assert_eq!(world.owners().len(), 2, "one range collects them");
    assert!(may_rest(&world.map, &ClusterLoad::new()));

    world.policy = World::new(&[]).policy;
    world.map.balance.pinned.clear();
    world.map = world.map.with_regions(&table(4), &BTreeMap::new()).unwrap();
    let mut both = |rng: &mut StdRng| row(if rng.random() { 2 } else { 4 }, 1, rng);
    assert_eq!(world.run(2 * MINUTE, 500, &mut both), 1);
    world.run(10 * MINUTE, 0, both);
    assert_eq!(owners(&world), ["a1", "b1", "a1", "a1"]);
}

#[test]
fn pins_that_change_all_the_time_are_followed_ever_more_slowly() {
    let mut world = World::newest(&["a1", "b1"]);
    for round in 0..400 {
        let keys = KeyRange::prefix(format!("{round:03}").into()).into();
        let regions = BTreeMap::from([("b".to_owned(), keys)]);
        world.map = world
            .map
            .with_regions(&meridian_types::KeySet::all(), &regions)
            .unwrap();
        world.run(1, 0, own_keys);
    }
    assert!((200..240).contains(&world.map.reshaping.retired.len()));
}

#[test]
fn a_busy_cluster_gets_a_range_for_each_journal_group() {
    for (groups, rate, ranges) in [(1, HOT, 1), (3, HOT, 3), (3, 500, 1), (18, 10 * HOT, 18)] {
        let mut world = World::new(&["a1"]);
        world.map.cluster_version = ClusterVersion::ELASTIC;
        world.map.members = Members::configured((0..3 * groups).map(|number| Member {
            name: NodeName(format!("j{number}")),
            region: "a".to_owned(),
            address: String::new(),
            roles: [Role::Journal].into(),
            keys: KeyRange::all(),
            disk: None,
            state: MemberState::Active,
        }));
        let founders = ["j0", "j1", "j2"].map(NodeName::from);
        world.map.journal.groups.insert(GroupId(0), founders.into());
        world.run(3 * MINUTE, rate, |rng| put("a", any_key(rng)));
        let found = world.owners().len();
        assert!(
            (ranges..=ranges + ranges / 4).contains(&found),
            "{groups}: {found}"
        );
    }
}

#[test]
fn the_balancer_rests_only_without_load_and_without_a_split_to_undo() {
    let mut world = World::new(&["a1", "b1"]);
    let idle = ClusterLoad::from([("a1".into(), LoadResponse::default())]);
    assert!(may_rest(&world.map, &idle));
    assert!(!may_rest(
        &world.map,
        &world.load(1, &[put("a", "key".to_owned())])
    ));
    world.run(MINUTE, 1_000, own_keys);
    assert!(!may_rest(&world.map, &idle));
}
