use std::collections::BTreeMap;

use meridian_rpc::v1::{NodeStatus, OwnedRangeStatus, ServiceStatus, StreamStatus};
use meridian_types::{
    ClusterVersion, DiskId, GroupChange, Key, KeyRange, Member, MemberChange, MemberState, Members, NodeName,
    RangeMap, Role, StreamId,
};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};

use super::policy::{Survey, plan};
use super::{LOAD_INTERVAL, Loads};

/// A range map, and owners that carry its moves out at once.
struct Cluster {
    map: RangeMap,
    survey: Survey,
}

/// The region is the first letter of the name.
fn node(name: &str, role: Role) -> Member {
    Member {
        name: name.into(),
        region: name[..1].to_owned(),
        address: name.to_owned(),
        roles: [role].into(),
        keys: KeyRange::all(),
        disk: Some(DiskId::default()),
        state: MemberState::Active,
    }
}

impl Cluster {
    fn new(founders: &str, ranges: u8) -> Self {
        let journals = founders.split(' ').map(|name| node(name, Role::Journal));
        let splits = (1..ranges).map(|key| Key::from(vec![key]));
        let map = RangeMap {
            cluster_version: ClusterVersion::ELASTIC,
            members: Members {
                version: 1,
                ..Members::configured(journals.chain([node("owner", Role::Adjudicator)]))
            },
            ..RangeMap::divided(splits, |_| vec!["owner".into()])
        };
        let survey = Survey::default();
        Self { map, survey }
    }

    fn change(&mut self, change: MemberChange) -> bool {
        let next = self.map.with_members(&Members::default(), &change);
        next.map(|next| self.map = next).is_ok()
    }

    fn join(&mut self, names: &str) {
        for name in names.split(' ') {
            assert!(self.change(MemberChange::Join(node(name, Role::Journal))));
            assert!(self.change(MemberChange::Activate(name.into())));
        }
    }

    fn leave(&mut self, name: &str) -> bool {
        self.change(MemberChange::Leave(name.into(), self.map.members.version))
    }

    fn kill(&mut self, name: &str) {
        self.survey.silent.insert(name.into());
        self.survey.dead.insert(name.into());
    }

    /// Makes the next changes, and returns them.
    fn step(&mut self) -> Vec<GroupChange> {
        let changes = plan(&self.map, &self.survey);
        self.map = self.map.with_groups(self.map.version, &changes).unwrap();
        changes
    }

    fn arrive(&mut self, stream: StreamId) {
        self.map = self.map.arrived(stream, self.map.version);
    }

    /// Returns how many streams have moved.
    fn settle(&mut self) -> usize {
        let mut moved = 0;
        while !self.step().is_empty() || !self.map.journal.moves.is_empty() {
            for stream in Vec::from_iter(self.map.journal.moves.keys().copied()) {
                self.arrive(stream);
                moved += 1;
            }
            assert!(moved < 500, "{:?}", self.map.journal);
        }
        moved
    }

    /// The nodes of each group, with the number of its ranges.
    fn groups(&self) -> Vec<String> {
        let journal = &self.map.journal;
        let shown = journal.groups.iter().map(|(group, nodes)| {
            let ranges = self.map.entries.iter();
            let count = ranges
                .filter(|range| journal.of(range.stream).group == *group)
                .count();
            format!(
                "{}: {count}",
                Vec::from_iter(nodes.iter().map(|node| node.0.as_str())).join(" ")
            )
        });
        let mut shown: Vec<String> = shown.collect();
        shown.sort();
        shown
    }

    fn settled(&mut self) -> Vec<String> {
        self.settle();
        self.groups()
    }
}

#[test]
fn one_node_grows_to_nine_and_shrinks_to_three() {
    let mut cluster = Cluster::new("a1", 12);
    cluster.join("a2");
    assert_eq!(cluster.settled(), ["a1: 12"]);
    cluster.join("a3");
    assert_eq!(cluster.settled(), ["a1 a2 a3: 12"]);
    cluster.join("a4 a5");
    assert_eq!(cluster.settle(), 0);
    cluster.join("a6");
    assert_eq!(cluster.settle(), 6);
    cluster.join("a7 a8 a9");
    assert_eq!(cluster.settle(), 4);
    assert_eq!(cluster.groups(), ["a1 a2 a3: 4", "a4 a5 a6: 4", "a7 a8 a9: 4"]);
    for name in ["a1", "a2", "a4", "a5", "a7", "a8"] {
        assert!(cluster.leave(name));
        cluster.settle();
        assert!(cluster.change(MemberChange::Remove(name.into())));
    }
    assert_eq!(cluster.groups(), ["a3 a6 a9: 12"]);
    assert!(!cluster.leave("a3"));
}

#[test]
fn a_group_spreads_once_there_are_three_regions() {
    let mut cluster = Cluster::new("a1 a2 a3", 4);
    cluster.join("b1 b2 b3");
    assert_eq!(cluster.settle(), 0);
    cluster.join("w1");
    assert_eq!(cluster.settled(), ["a1 b1 w1: 4"]);
    cluster.join("w2");
    assert_eq!(cluster.settled(), ["a1 b1 w1: 2", "a2 b2 w2: 2"]);
    // Another region's node must not take the seat.
    cluster.kill("w1");
    cluster.kill("w2");
    assert_eq!(cluster.settled(), ["a1 b1 w1: 2", "a2 b2 w2: 2"]);
}

#[test]
fn groups_of_five_stay_so() {
    let mut cluster = Cluster::new("a1 a2 a3 a4 a5", 2);
    cluster.join("a6 a7 a8 a9");
    assert_eq!(cluster.settle(), 0);
    assert!(cluster.leave("a1"));
    assert_eq!(cluster.settled(), ["a2 a3 a4 a5 a6: 2"]);
}

#[test]
fn a_spare_replaces_a_node_that_stays_dead_and_keeps_its_seat() {
    let mut cluster = Cluster::new("a1 a2 a3", 8);
    cluster.join("a4");
    cluster.survey.silent.insert("a2".into());
    assert_eq!(cluster.settle(), 0);
    cluster.kill("a2");
    cluster.step();
    assert_eq!(cluster.map.journal.moves.len(), 4, "a few at a time");
    assert_eq!(cluster.step(), []);
    cluster.survey = Survey::default();
    assert_eq!(cluster.settled(), ["a1 a3 a4: 8"]);
}

#[test]
fn without_a_spare_the_other_group_takes_over_and_a_dead_target_is_given_up() {
    let mut cluster = Cluster::new("a1 a2 a3", 4);
    cluster.join("a4 a5 a6");
    cluster.step();
    cluster.kill("a5");
    cluster.step();
    let journal = &cluster.map.journal;
    assert_eq!(journal.moves.len(), 2);
    assert!(
        journal
            .moves
            .keys()
            .all(|stream| journal.next_voters(*stream) == journal.voters(*stream))
    );
    cluster.survey = Survey::default();
    assert_eq!(cluster.settled(), ["a1 a2 a3: 2", "a4 a5 a6: 2"]);
    cluster.kill("a1");
    assert_eq!(cluster.settled(), ["a4 a5 a6: 4"]);
}

#[test]
fn busy_ranges_are_spread_and_varying_loads_move_nothing() {
    let mut cluster = Cluster::new("a1 a2 a3", 8);
    cluster.join("a4 a5 a6");
    cluster.settle();
    let first = |cluster: &Cluster, stream| cluster.map.journal.of(stream).group.0 == 0;
    let busy = (1..=8).map(StreamId).filter(|stream| first(&cluster, *stream));
    let busy: Vec<StreamId> = busy.collect();
    let mut rng = StdRng::seed_from_u64(1);
    let mut moved = Vec::new();
    for _ in 0..50 {
        let loads = busy.iter().map(|stream| (*stream, rng.random_range(950..1_050)));
        cluster.survey.loads = loads.collect();
        moved.push(cluster.settle());
    }
    assert_eq!(busy.iter().filter(|stream| first(&cluster, **stream)).count(), 2);
    assert!(moved[10..].iter().all(|count| *count == 0), "{moved:?}");
}

#[test]
fn ranges_that_are_too_heavy_to_move_alone_trade_places() {
    let mut cluster = Cluster::new("a1 a2 a3", 4);
    cluster.join("a4 a5 a6");
    cluster.settle();
    let group = |cluster: &Cluster, stream| cluster.map.journal.of(stream).group;
    let mut streams = [1, 2, 3, 4].map(StreamId);
    streams.sort_by_key(|stream| group(&cluster, *stream));
    let mut rng = StdRng::seed_from_u64(1);
    let mut moved = Vec::new();
    for _ in 0..50 {
        let loads = [350, 270, 200, 180].map(|load| load + rng.random_range(0..20));
        cluster.survey.loads = streams.into_iter().zip(loads).collect();
        moved.push(cluster.settle());
    }
    let [heaviest, .., lightest] = streams.map(|stream| group(&cluster, stream));
    assert_eq!(heaviest, lightest);
    assert_eq!((moved[0], moved.iter().sum()), (2, 2), "{moved:?}");
}

#[test]
fn idle_ranges_do_not_outweigh_a_busy_one() {
    let mut cluster = Cluster::new("a1 a2 a3", 16);
    cluster.join("a4 a5 a6");
    cluster.settle();
    let first = |cluster: &Cluster, stream: &StreamId| cluster.map.journal.of(*stream).group.0 == 0;
    let (own, others): (Vec<_>, Vec<_>) = (1..=16).map(StreamId).partition(|it| first(&cluster, it));
    let busy = [
        (own[0], 350),
        (others[0], 250),
        (others[1], 220),
        (others[2], 180),
    ];
    cluster.survey.loads = busy.into();
    cluster.settle();
    let kept = busy.iter().filter(|(stream, _)| first(&cluster, stream));
    assert_eq!(kept.map(|(_, load)| load).sum::<u64>(), 530);
}

#[test]
fn any_history_settles_in_even_groups_of_the_shape() {
    for seed in 0..200 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let regions = &["a", "b", "w", "c"][..rng.random_range(1..=4)];
        let mut cluster = Cluster::new("a0", rng.random_range(1..20));
        cluster.join("a1");
        for number in 2..60 {
            let journals = cluster.map.members.serving(Role::Journal);
            let some: NodeName = journals.choose(rng).unwrap().name.clone();
            match rng.random_range(0..10) {
                0 | 1 => cluster.join(&format!("{}{number}", regions.iter().choose(rng).unwrap())),
                2 => _ = cluster.leave(&some.0),
                3 => cluster.kill(&some.0),
                4 => cluster.survey = Survey::default(),
                5 | 6 => {
                    let moving = cluster.map.journal.moves.keys().copied().choose(rng);
                    moving.into_iter().for_each(|stream| cluster.arrive(stream));
                }
                _ => _ = cluster.step(),
            }
        }
        cluster.survey = Survey::default();
        cluster.settle();
        assert_settled(&cluster.map, seed);
    }
}

fn assert_settled(map: &RangeMap, seed: u64) {
    let (journal, shape) = (&map.journal, map.journal_shape());
    let mut counts = vec![0; shape.groups];
    for ((group, nodes), count) in journal.groups.iter().zip(&mut counts) {
        let mut seats = BTreeMap::new();
        for node in nodes.iter().map(|node| &map.members.nodes[node]) {
            assert!(node.serves(Role::Journal), "{seed}");
            *seats.entry(node.region.clone()).or_default() += 1;
        }
        assert_eq!(seats, shape.seats, "{seed}");
        *count = map
            .entries
            .iter()
            .filter(|range| journal.of(range.stream).group == *group)
            .count();
    }
    assert_eq!(counts.iter().sum::<usize>(), map.entries.len(), "{seed}");
    assert!(
        counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1,
        "{seed}: {counts:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_range_weighs_as_much_as_its_log_grows() {
    let (map, mut loads) = (Cluster::new("a1 a2 a3", 2).map, Loads::default());
    for ends in [[500, 9_000], [900, 9_004]] {
        let range = |(stream, committed_lsn)| OwnedRangeStatus {
            stream,
            committed_lsn,
            load: [("a".to_owned(), 100)].into(),
            ..OwnedRangeStatus::default()
        };
        let services = vec![ServiceStatus {
            ranges: (1..).zip(ends).map(range).collect(),
            ..ServiceStatus::default()
        }];
        let node = NodeStatus {
            services,
            ..NodeStatus::default()
        };
        loads.add(&map, &[node]);
        tokio::time::advance(LOAD_INTERVAL).await;
    }
    assert_eq!(Vec::from_iter(loads.per_stream.into_values()), [100, 1]);
}

#[tokio::test(start_paused = true)]
async fn large_records_weigh_more_also_while_their_log_is_trimmed() {
    let (map, mut loads) = (Cluster::new("a1 a2 a3", 1).map, Loads::default());
    for (lsn, bytes) in [(100, 0), (500, 400 * 768), (900, 0)] {
        let services = vec![ServiceStatus {
            ranges: vec![OwnedRangeStatus {
                stream: 1,
                committed_lsn: lsn,
                ..OwnedRangeStatus::default()
            }],
            streams: vec![StreamStatus {
                stream: 1,
                last_lsn: lsn,
                bytes,
                ..StreamStatus::default()
            }],
            ..ServiceStatus::default()
        }];
        let node = NodeStatus {
            services,
            ..NodeStatus::default()
        };
        loads.add(&map, &[node]);
        tokio::time::advance(LOAD_INTERVAL).await;
    }
    assert_eq!(Vec::from_iter(loads.per_stream.into_values()), [400]);
}
