//! What `doctor`, `trace`, `status`, `raise-version` and `bench` compute for their reports.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_cli::doctor::probe::{Failed, Probed, findings, unused_key};
use kv_cli::key_names::KeyNames;
use kv_cli::min_latency::MinLatency;
use kv_cli::raise_version::check_reached;
use kv_cli::status::shards::{copy_rows, node_rows};
use kv_cli::trace::row;
use meridian_client::proto::{NodeStatus, OwnedRangeStatus, ReplicaStatus, ServiceStatus};
use meridian_client::{Hop, HopKind};
use meridian_types::limits::OLD_MAX_KEY_BYTES;

fn range(start: &str, end: &str) -> OwnedRangeStatus {
    OwnedRangeStatus {
        range: 3,
        start: start.to_owned().into(),
        end: end.to_owned().into(),
        ..OwnedRangeStatus::default()
    }
}

#[test]
fn a_probe_uses_a_key_of_its_range() {
    let key = |start, end| unused_key(&range(start, end)).map(|key| key.to_string());
    assert_eq!(key("", "").as_deref(), Some("\\x00meridian-doctor"));
    assert_eq!(key("m", "n").as_deref(), Some("m\\x00meridian-doctor"));
    assert_eq!(key("m", "m\0").as_deref(), Some("m"), "the range's only key");
    assert_eq!(key("", "\0"), None, "no key is empty");
    let long = "m".repeat(OLD_MAX_KEY_BYTES);
    assert_eq!(key(&long, ""), Some(long.clone()));
}

#[test]
fn ranges_with_the_same_problem_are_one_finding() {
    let failed = |number: usize| {
        Probed::Unwritable(Failed {
            range: format!("{number} (a to b)"),
            why: "no owner".to_owned(),
            returns_after: None,
        })
    };
    let mut probed: Vec<Probed> = (1..=7).map(failed).collect();
    probed.extend([Probed::Available, Probed::Skipped]);
    let found = findings(probed);
    let whats: Vec<&str> = found.iter().map(|finding| finding.what.as_str()).collect();
    assert_eq!(
        whats,
        [
            "ranges 1 (a to b), 2 (a to b), 3 (a to b), 4 (a to b), 5 (a to b) and 2 more cannot be written: no owner",
            "ranges not checked, because the others took too long: 1"
        ]
    );
}

fn hop(kind: HopKind, depth: u32, duration_us: u64) -> Hop {
    Hop {
        kind: kind.into(),
        depth,
        duration_us,
        ..Hop::default()
    }
}

#[test]
fn parts_are_indented_and_have_microseconds() {
    assert_eq!(
        row(&hop(HopKind::Call, 0, 12_345_678))[..2],
        ["call", " 12345.678"]
    );
    let vote = Hop {
        node: "adj-b".to_owned(),
        region: "b".to_owned(),
        stream: 2,
        beside: true,
        ..hop(HopKind::Vote, 3, 7)
    };
    assert_eq!(
        row(&vote),
        [
            "      | vote",
            "     0.007",
            "the vote of adj-b in region b, the owner of stream 2"
        ]
    );
}

#[test]
fn a_node_shows_its_sums_and_the_progress_of_its_copies() {
    let ready = ReplicaStatus {
        ready: true,
        measured: true,
        bytes: 1_500,
        ..ReplicaStatus::default()
    };
    let copying = ReplicaStatus {
        id: 7,
        start: "m".into(),
        state: "filling".to_owned(),
        copied_bytes: 500,
        copy_bytes: 2_000,
        ..ReplicaStatus::default()
    };
    let nodes = [NodeStatus {
        node: "s".to_owned(),
        services: vec![ServiceStatus {
            role: "storage".to_owned(),
            replicas: vec![ready.clone(), ready, copying],
            ..ServiceStatus::default()
        }],
        ..NodeStatus::default()
    }];
    assert_eq!(node_rows(&nodes), [["s", "3", "3,000", "0", "0", "0"]]);
    assert_eq!(
        copy_rows(&nodes, &KeyNames::default()),
        [["s", "7", "m", "25 % of 2,000", "filling"]]
    );
}

#[test]
fn latencies_of_two_regions_and_a_witness() {
    let mut delays = BTreeMap::new();
    for (from, to, millis) in [("a", "b", 30), ("a", "w", 10), ("b", "w", 25)] {
        let delay = Duration::from_millis(millis);
        delays.insert((from.to_owned(), to.to_owned()), delay);
        delays.insert((to.to_owned(), from.to_owned()), delay);
    }
    let least = MinLatency::new(delays, &["a".to_owned(), "b".to_owned()]);
    let in_one = |with_lead| {
        [("a", "a"), ("b", "a"), ("b", "b"), ("a", "b")]
            .map(|(from, home)| least.commit(from, home, with_lead).as_millis())
    };
    assert_eq!(in_one(false), [20, 60, 50, 60]);
    assert_eq!(in_one(true), [30, 60, 50, 80]);
    assert_eq!(
        (least.lead("a").as_millis(), least.lead("b").as_millis()),
        (30, 50)
    );
    let across =
        |with_lead| ["a", "b"].map(|from| least.commit_across(from, "a", "b", with_lead).as_millis());
    assert_eq!(across(false), [60, 60]);
    assert_eq!(across(true), [80, 60]);
    assert_eq!(least.read("a", "b", false).as_millis(), 30);
    assert!(least.read("a", "b", true).is_zero());
}

#[test]
fn the_answer_of_an_old_router_is_no_success_beside_newer_nodes() {
    let nodes = [("a", 11), ("b", 11), ("c", 12)].map(|(name, supported_version)| NodeStatus {
        node: name.to_owned(),
        supported_version,
        ..NodeStatus::default()
    });
    assert_eq!(check_reached(11, &nodes[..2]), Ok(()));
    assert_eq!(
        check_reached(11, &nodes).unwrap_err().what,
        "the cluster version is 11, not 12: an older program runs on a, b"
    );
}
