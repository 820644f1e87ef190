use meridian_client::proto::{
    AppliedStatus, JournalGroupStatus, OwnedRangeStatus, ServiceStatus, StreamStatus,
};

use super::*;

const GIB: u64 = 1 << 30;

fn service(role: &str) -> ServiceStatus {
    ServiceStatus {
        role: role.to_owned(),
        state: "ready".to_owned(),
        ..ServiceStatus::default()
    }
}

fn node(name: &str, region: &str, services: Vec<ServiceStatus>) -> NodeStatus {
    NodeStatus {
        node: name.to_owned(),
        region: region.to_owned(),
        address: format!("{name}:7400"),
        version: "0.1.0".to_owned(),
        clock_bound: 50_000,
        clock_healthy: true,
        clock_earliest: 1_000_000,
        clock_latest: 1_100_000,
        asked: 1_050_000,
        answered: 1_400_000,
        disk_bytes: 100 * GIB,
        disk_free_bytes: 50 * GIB,
        services,
        ..NodeStatus::default()
    }
}

/// A healthy cluster with two regions and a witness.
fn healthy() -> Vec<NodeStatus> {
    let mut nodes = Vec::new();
    let journal = || ServiceStatus {
        streams: vec![StreamStatus {
            stream: 1,
            last_lsn: 20_000,
            committed_lsn: 20_000,
            ..StreamStatus::default()
        }],
        ..service("journal")
    };
    for region in ["a", "b"] {
        let storage = ServiceStatus {
            applied: vec![AppliedStatus {
                stream: 1,
                applied_lsn: 19_990,
                ..AppliedStatus::default()
            }],
            ..service("storage")
        };
        let adjudicator = ServiceStatus {
            ranges: vec![OwnedRangeStatus {
                replicas: ["1", "2", "3"].map(|name| (name.to_owned(), 0)).into(),
                ..OwnedRangeStatus::default()
            }],
            ..service("adjudicator")
        };
        let all = vec![
            journal(),
            adjudicator,
            storage,
            service("query"),
            service("archive"),
            service("router"),
        ];
        nodes.push(node(region, region, all));
    }
    nodes.push(node("w", "w", vec![journal()]));
    nodes
}

fn found(change: impl FnOnce(&mut Vec<NodeStatus>)) -> Vec<(Severity, &'static str)> {
    let mut nodes = healthy();
    change(&mut nodes);
    let found = examine(&nodes);
    found
        .iter()
        .map(|finding| (finding.severity, finding.kind))
        .collect()
}

#[test]
fn a_healthy_cluster_has_no_findings() {
    assert_eq!(found(|_| {}), []);
}

#[test]
fn replaced_entries_are_reported_once_they_are_large() {
    let with = |bytes: u64, disk_bytes: u64| {
        found(|nodes| {
            nodes[2].disk_bytes = disk_bytes;
            nodes[2].disk_free_bytes = disk_bytes / 2;
            nodes[2].services[0]
                .figures
                .insert("replaced_bytes".to_owned(), bytes);
        })
    };
    let warning = (Severity::Warning, "replaced-entries");
    assert_eq!(with(GIB - 1, 100 * GIB), []);
    assert_eq!(with(GIB, 100 * GIB), [warning]);
    assert!(with(GIB - 1, 16 * GIB).contains(&warning));
}

#[test]
fn each_journal_group_needs_its_own_majority() {
    use Severity::{Note, Problem, Warning};
    let with = |silent: &[&str], arriving: &[u64]| {
        let mut kinds = found(|nodes| {
            nodes.extend(["x", "y", "z"].map(|name| node(name, "w", vec![service("journal")])));
            let groups = [(["a", "b", "w"], 1, &[][..]), (["x", "y", "z"], 2, arriving)];
            for (members, (names, stream, arriving)) in nodes.chunks_mut(3).zip(groups) {
                for node in members {
                    node.journal_groups.push(JournalGroupStatus {
                        group: stream,
                        nodes: names.map(str::to_owned).into(),
                        streams: vec![stream],
                        arriving: arriving.into(),
                    });
                    if silent.contains(&node.node.as_str()) {
                        (node.unreachable, node.services) = ("refused".to_owned(), Vec::new());
                    }
                }
            }
        });
        kinds.retain(|(_, kind)| *kind != "unreachable");
        kinds
    };
    assert_eq!(with(&[], &[]), []);
    assert_eq!(with(&[], &[1]), [(Note, "streams-moving")]);
    assert_eq!(with(&["w", "x"], &[]), [(Warning, "quorum-at-risk"); 2]);
    assert_eq!(with(&["x", "y"], &[]), [(Problem, "no-quorum")]);
}

#[test]
fn every_finding_has_its_cause() {
    use Severity::{Note, Problem, Warning};
    let one = |change: fn(&mut Vec<NodeStatus>)| found(change);
    assert_eq!(
        one(|nodes| nodes[1].version = "0.2.0".to_owned()),
        [(Note, "version-mix")]
    );
    assert_eq!(
        one(|nodes| nodes[2].services[0].streams.clear()),
        [(Warning, "replica-missing")]
    );
    // The router of a drained region is not ready on purpose.
    assert_eq!(
        one(|nodes| {
            let router = nodes[0].services.last_mut().unwrap();
            router.state = "its region is drained: clients are sent to others".to_owned();
            router.figures.insert("region_drained".to_owned(), 1);
        }),
        [(Note, "region-drained")]
    );
    assert_eq!(
        one(|nodes| nodes[0].clock_healthy = false),
        [(Problem, "clock-unhealthy")]
    );
    assert_eq!(
        one(|nodes| nodes[0].clock_bound = 30_000_000),
        [(Warning, "clock-bound-wide")]
    );
    for (source, kind) in [("lost", "clock-lost"), ("assumed", "clock-assumed")] {
        let findings = found(|nodes| nodes[0].clock_source = source.to_owned());
        assert_eq!(findings, [(Warning, kind)]);
    }
    assert_eq!(
        one(|nodes| nodes[2].asked = 1_100_001),
        [(Problem, "clocks-disagree")]
    );
    assert_eq!(
        one(|nodes| nodes[2].answered = 999_999),
        [(Problem, "clocks-disagree")]
    );
    assert_eq!(
        one(|nodes| nodes[0].disk_free_bytes = GIB),
        [(Warning, "disk-nearly-full")]
    );
    assert_eq!(
        one(|nodes| nodes[0].disk_free_bytes = GIB / 10),
        [(Problem, "disk-nearly-full")]
    );
    assert_eq!(
        one(|nodes| nodes[0].services[0]
            .figures
            .extend([("disk_room_bytes".to_owned(), 0)])),
        [(Problem, "disk-full")]
    );
    assert_eq!(
        one(|nodes| nodes[0].services[2].applied[0].applied_lsn = 9_999),
        [(Warning, "storage-behind")]
    );
    for (seconds, expected) in [(60, vec![]), (660, vec![(Warning, "sql-task-fails")])] {
        let sql = ServiceStatus {
            role: "sql".to_owned(),
            state: "ready".to_owned(),
            figures: [("garbage_failing_s".to_owned(), seconds)].into(),
            ..ServiceStatus::default()
        };
        assert_eq!(found(|nodes| nodes[0].services.push(sql.clone())), expected);
    }
    assert_eq!(
        one(|nodes| nodes[2].services[0].streams[0].last_lsn = 18_000),
        [(Warning, "replica-behind")]
    );
    assert_eq!(
        one(|nodes| nodes[0].services[3].state = "draining".to_owned()),
        [(Warning, "not-ready"), (Warning, "region-incomplete")]
    );
}

#[test]
fn unreachable_journal_nodes_endanger_the_quorum() {
    use Severity::{Problem, Warning};
    let silent = |count: usize| {
        found(move |nodes| {
            for node in nodes.iter_mut().rev().take(count) {
                node.unreachable = "connection refused".to_owned();
                node.services.clear();
            }
        })
    };
    assert_eq!(silent(1), [(Problem, "unreachable"), (Warning, "quorum-at-risk")]);
    let two = silent(2);
    assert!(two.contains(&(Problem, "no-quorum")), "{two:?}");
    assert!(two.contains(&(Warning, "one-adjudicator")), "{two:?}");
}

#[test]
fn a_storage_node_without_checkpoints_is_reported() {
    let found = found(|nodes| {
        let mut services = nodes.iter_mut().flat_map(|node| &mut node.services);
        let storage = services.find(|service| service.role == "storage").unwrap();
        storage.figures.insert("checkpoint_failing".to_owned(), 1);
    });
    assert_eq!(found, [(Severity::Warning, "journal-not-trimmed")]);
}

#[test]
fn open_connections_and_ending_certificates_are_reported() {
    use Severity::{Problem, Warning};
    assert_eq!(found(|nodes| nodes[0].tls = "required".to_owned()), []);
    assert_eq!(
        found(|nodes| nodes[0].tls = "optional".to_owned()),
        [(Warning, "tls-optional")]
    );
    let valid_for = |days: u64| found(|nodes| nodes[0].certificate_expires = days * 24 * 60 * 60);
    assert_eq!(valid_for(40), []);
    assert_eq!(valid_for(20), [(Warning, "certificate-expires")]);
    assert_eq!(valid_for(2), [(Problem, "certificate-expires")]);
}

#[test]
fn an_authority_that_ends_is_reported_once_for_all_nodes() {
    let ends_at =
        |seconds: u64| found(|nodes| nodes.iter_mut().for_each(|node| node.authority_expires = seconds));
    assert_eq!(ends_at(40 * 86_400), []);
    assert_eq!(ends_at(20 * 86_400), [(Severity::Warning, "authority-expires")]);
    assert_eq!(ends_at(2 * 86_400), [(Severity::Problem, "authority-expires")]);
}

#[test]
fn a_node_of_another_cluster_is_reported() {
    let refused = meridian_client::KvError::WrongCluster {
        node: "b".to_owned(),
        ours: "1".to_owned(),
        theirs: "2".to_owned(),
    };
    let found = found(|nodes| nodes[1].unreachable = refused.to_string());
    assert!(
        found.contains(&(Severity::Problem, "wrong-cluster")),
        "{found:?} {refused}"
    );
}

#[test]
fn every_finding_is_in_docs_alarms() {
    let alarms = include_str!("../../../../../docs/alarms.md");
    let sources = [
        include_str!("../doctor.rs"),
        include_str!("archive.rs"),
        include_str!("clocks.rs"),
        include_str!("disk_stalls.rs"),
        include_str!("journal.rs"),
        include_str!("links.rs"),
        include_str!("lost_commits.rs"),
        include_str!("members.rs"),
        include_str!("../../../../kv-cli/src/doctor/probe.rs"),
        include_str!("replication.rs"),
        include_str!("shards.rs"),
        include_str!("sql.rs"),
        include_str!("tls.rs"),
        include_str!("verify.rs"),
    ];
    let is_word =
        |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-');
    // In the sources each name is an argument on its own line, or the only string of a short call.
    let kinds: BTreeSet<&str> = sources
        .iter()
        .flat_map(|source| source.lines())
        .filter_map(|line| {
            if line.contains("found.add(Severity::") {
                return line.split('"').nth(1);
            }
            line.trim().strip_prefix('"')?.strip_suffix("\",")
        })
        .filter(|kind| is_word(kind))
        .collect();
    assert!(kinds.len() >= 14, "{kinds:?}");
    for kind in &kinds {
        assert!(
            alarms.contains(&format!("| `{kind}` |")),
            "docs/alarms.md lacks {kind}"
        );
    }
    let listed = alarms
        .lines()
        .filter(|line| line.starts_with("| `") && !line.starts_with("| `Meridian"));
    assert_eq!(
        listed.count(),
        kinds.len(),
        "docs/alarms.md has findings that do not exist"
    );
}
