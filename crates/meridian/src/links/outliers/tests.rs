use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// The milliseconds of a message from one node to another.
type Latency = fn(&str, &str) -> u64;

/// Nodes that probe each other. The region of a node is its first letter.
struct Cluster {
    nodes: BTreeMap<&'static str, Outliers>,
    now: Instant,
}

impl Cluster {
    fn new(names: &'static str) -> Self {
        Self {
            nodes: names.split(' ').map(|name| (name, Outliers::default())).collect(),
            now: Instant::now(),
        }
    }

    /// Returns the faults that the nodes report in the end.
    fn run(&mut self, seconds: u32, mut latency: impl FnMut(&str, &str) -> u64) -> String {
        let names = Vec::from_iter(self.nodes.keys().copied());
        for _ in 0..2 * seconds {
            self.now += Duration::from_millis(500);
            for from in &names {
                for to in names.iter().filter(|to| *to != from) {
                    self.probe(from, to, [latency(from, to), latency(to, from)]);
                }
            }
        }
        let faults = self.nodes.iter().flat_map(|(name, node)| {
            node.faults()
                .into_iter()
                .map(move |fault| format!("{name} {fault}"))
        });
        Vec::from_iter(faults).join(", ")
    }

    fn probe(&mut self, from: &str, to: &str, ways_ms: [u64; 2]) {
        let [there, back] = ways_ms.map(Duration::from_millis);
        let timing = Timing {
            round_trip: there + back,
            one_way: Some(there.min(back)),
        };
        let report = self.nodes[to].report_to(&from.into());
        let node = self.nodes.get_mut(from).unwrap();
        let delay = if from[..1] == to[..1] {
            timing.round_trip
        } else {
            node.beyond_distance(&to[..1], timing, self.now)
        };
        node.note(&to.into(), delay, report, self.now);
    }
}

fn distance(from: &str, to: &str) -> u64 {
    match (&from[..1], &to[..1]) {
        (from, to) if from == to => 1,
        ("w", _) | (_, "w") => 160,
        _ => 10,
    }
}

fn late(is_late: bool) -> u64 {
    if is_late { 300 } else { 0 }
}

#[test]
fn only_what_stands_out_is_named() {
    let a1_sends_late: Latency = |from, _| late(from == "a1");
    let cases: [(&str, Latency, &str); 12] = [
        ("a1 a2 a3", a1_sends_late, "a1 node_slow"),
        ("a1 b1 w1", a1_sends_late, "a1 node_slow"),
        ("a1 a2", a1_sends_late, ""),
        ("a1 b1 w1", |_, _| 0, ""),
        ("a1 b1 w1", |from, _| late(from == "w1"), "w1 node_slow"),
        ("a1 a2 a3", |_, _| 300, ""),
        ("a1 b1 w1", |_, _| 300, ""),
        ("a1 a2 a3", |from, _| late(from == "a1") / 10, ""),
        ("a1 a2 a3", |from, _| 30 + late(from == "a1"), "a1 node_slow"),
        (
            "a1 a2 a3",
            |from, to| late((from, to) == ("a1", "a2")),
            "a1 link_slow:a2, a2 link_slow:a1",
        ),
        (
            "a1 a2 a3 a4 a5",
            |from, _| late(from < "a3"),
            "a1 node_slow, a2 node_slow",
        ),
        (
            "a1 a2 b1 b2 w1",
            |from, to| late(from == "b1" || to == "b1"),
            "b1 node_slow",
        ),
    ];
    for (number, (names, fault, expected)) in cases.into_iter().enumerate() {
        for healthy_s in [10, 0] {
            let mut cluster = Cluster::new(names);
            let faulty = |from: &str, to: &str| distance(from, to) + fault(from, to);
            assert_eq!(cluster.run(healthy_s, distance), "");
            for seconds in [6, 60] {
                assert_eq!(
                    cluster.run(seconds, faulty),
                    expected,
                    "case {number} after {healthy_s} s"
                );
            }
            assert_eq!(cluster.run(25, distance), "", "case {number}");
        }
    }
}

#[test]
fn a_node_stays_slow_while_its_fault_flaps_and_across_a_restart() {
    let mut cluster = Cluster::new("a1 a2 a3");
    let fault: Latency = |from, _| late(from == "a1");
    assert_eq!(cluster.run(2, fault), "");
    assert_eq!(cluster.run(10, distance), "", "a short fault");
    for _ in 0..3 {
        assert_eq!(cluster.run(6, fault), "a1 node_slow");
        assert_eq!(cluster.run(15, distance), "a1 node_slow");
    }
    cluster.nodes.insert("a1", Outliers::default());
    for _ in 0..30 {
        cluster.run(1, fault);
        assert_eq!(cluster.nodes["a2"].fitness(&"a1".into()), Fitness::Slow);
        assert_eq!(cluster.nodes["a1"].fitness(&"a2".into()), Fitness::Steady);
    }
}

#[test]
fn chance_makes_no_outlier_in_an_hour_of_common_overload() {
    let mut cluster = Cluster::new("a1 a2 a3");
    let mut rng = StdRng::seed_from_u64(1);
    for second in 0..3_600 {
        let longest_ms = [1, 60, 480][second / 20 % 3];
        assert_eq!(cluster.run(1, |_, _| rng.random_range(0..=longest_ms)), "");
    }
}

#[test]
fn a_longer_way_becomes_the_distance_after_a_day() {
    let mut cluster = Cluster::new("a1 b1 c1");
    let moved: Latency = |from, to| 10 + late(from == "c1" || to == "c1");
    cluster.run(5, distance);
    assert_eq!(cluster.run(60, moved), "c1 node_slow");
    cluster.now += DISTANCE_LIFETIME;
    assert_eq!(cluster.run(25, moved), "");
}

#[test]
fn what_is_no_later_than_the_others_is_slow_no_more() {
    let faults: [Latency; 2] = [
        |from, _| late(from == "a1"),
        |from, to| late((from, to) == ("a1", "a2")),
    ];
    // A link is named only while it stands out fully. Otherwise a slow node's links would be too.
    for (fault, named) in faults.into_iter().zip(["a1 node_slow", ""]) {
        let mut cluster = Cluster::new("a1 a2 a3");
        let found = cluster.run(10, |from, to| 40 + fault(from, to));
        assert_ne!(found, "");
        assert_eq!(cluster.run(60, |from, to| 40 + fault(from, to) / 2), named);
        assert_eq!(cluster.nodes["a2"].fitness(&"a1".into()), Fitness::Slow);
        assert_eq!(cluster.run(25, |_, _| 40), "");
        assert_eq!(cluster.nodes["a2"].fitness(&"a1".into()), Fitness::Steady);
    }
}
