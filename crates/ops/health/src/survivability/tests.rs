use meridian_client::proto::{JournalGroupStatus, StorageKeys};

use super::*;
use crate::sample::{LSN, REGIONS, cluster, kill, node, replica, service_of};

type Change = fn(&mut [NodeStatus]);

/// What is fatal when only region a can serve clients.
const ONLY_A: &str = "query-a1 router-a1 storage-a1 a";

/// The nodes and regions whose loss is not survived; with `!` if commits may be lost too.
fn fatal_losses(nodes: &[NodeStatus]) -> String {
    let found = Survivability::of(nodes);
    if !found.now.survives() {
        return "stopped".to_owned();
    }
    let all = found.nodes.iter().chain(&found.regions);
    let fatal = all.filter(|(_, verdict)| !verdict.survives());
    let fatal =
        fatal.map(|(name, verdict)| format!("{name}{}", if verdict.keeps_commits { "" } else { "!" }));
    fatal.collect::<Vec<_>>().join(" ")
}

fn after(names: &str, change: Change) -> Vec<NodeStatus> {
    let mut nodes = cluster(names);
    change(&mut nodes);
    nodes
}

fn check(names: &str, cases: &[(Change, &str)]) {
    for (index, (change, expected)) in cases.iter().enumerate() {
        assert_eq!(fatal_losses(&after(names, *change)), *expected, "case {index}");
    }
}

#[test]
fn two_regions_and_a_witness_survive_any_one_failure() {
    let found = Survivability::of(&cluster(&format!("{REGIONS} archive-a1")));
    assert_eq!(
        found.summary(),
        "the cluster survives the loss of any one node or region"
    );
    assert!(found.any_node() && found.any_region());
    assert_eq!((found.any_two_nodes, found.example()), (Some(false), None));
    assert!(found.now.effects.is_empty() && found.regions["w"].effects.is_empty());
    assert_eq!(
        found.regions["a"].effects,
        [
            "the clients of region a need another region",
            "the archive is not written"
        ]
    );
}

#[test]
fn a_journal_node_counts_only_if_it_could_vote_at_once() {
    // A node that may have forgotten entries also endangers what is committed.
    let (unfit, forgetful) = ("journal-a1 journal-b1 a b", "journal-a1! journal-b1! a! b!");
    const W: &str = "journal-w1";
    check(
        REGIONS,
        &[
            (|nodes| kill(nodes, W), forgetful),
            (|nodes| service_of(nodes, W).state = "rejoining".into(), forgetful),
            (|nodes| service_of(nodes, W).streams.clear(), forgetful),
            (|nodes| service_of(nodes, W).streams[0].last_lsn = LSN / 2, unfit),
            (|nodes| service_of(nodes, W).streams[0].last_lsn = LSN - 5, ""),
            (|nodes| node(nodes, W).clock_healthy = false, unfit),
            (|nodes| node(nodes, W).disk_bytes = 1 << 40, unfit),
            (|nodes| node(nodes, W).supported_version = 7, unfit),
            (|nodes| node(nodes, W).member_state = "leaving".into(), ""),
            (|nodes| node(nodes, W).voters.truncate(1), "stopped"),
        ],
    );
}

#[test]
fn a_node_does_not_count_once_its_certificate_has_expired() {
    let mut nodes = cluster(REGIONS);
    for (now_s, fatal) in [(99, ""), (101, "journal-a1 journal-b1 a b")] {
        let witness = node(&mut nodes, "journal-w1");
        (witness.certificate_expires, witness.clock_latest) = (100, now_s * 1_000_000_000);
        assert_eq!(fatal_losses(&nodes), fatal);
    }
}

#[test]
fn journal_nodes_that_are_no_voters_do_not_count() {
    let mut nodes = cluster(&format!("{REGIONS} journal-w2"));
    nodes.iter_mut().for_each(|node| node.voters.truncate(3));
    kill(&mut nodes, "journal-w1");
    assert_eq!(fatal_losses(&nodes), "journal-a1! journal-b1! a! b!");
}

#[test]
fn every_journal_group_needs_its_majority_also_one_that_streams_move_to() {
    let mut nodes = cluster(&format!("{REGIONS} journal-a2 journal-a3 journal-b2"));
    let groups = [
        (["journal-a1", "journal-b1", "journal-w1"], vec![0, 1], vec![]),
        (["journal-a2", "journal-a3", "journal-b2"], vec![], vec![1]),
    ];
    for ((names, streams, arriving), group) in groups.into_iter().zip(1..) {
        let group = JournalGroupStatus {
            group,
            nodes: names.map(str::to_owned).into(),
            streams,
            arriving,
        };
        for name in names {
            node(&mut nodes, name).journal_groups.push(group.clone());
        }
    }
    let found = Survivability::of(&nodes);
    assert_eq!(
        found.summary(),
        "the cluster survives the loss of any one node, but not of region a"
    );
    assert_eq!(
        found.example().unwrap(),
        "without region a, fewer than 2 of the 3 nodes of journal group 2 can vote"
    );
}

#[test]
fn the_other_roles_need_one_node_that_gets_work() {
    const ADJUDICATOR: &str = "adjudicator-b1";
    check(
        REGIONS,
        &[
            (|nodes| kill(nodes, ADJUDICATOR), "adjudicator-a1 a"),
            (
                |nodes| node(nodes, ADJUDICATOR).member_state = "joining".into(),
                "adjudicator-a1 a",
            ),
            (
                |nodes| {
                    service_of(nodes, "adjudicator-a1").ranges[0]
                        .candidates
                        .truncate(1)
                },
                "adjudicator-a1 a",
            ),
            (|nodes| kill(nodes, "adjudicator"), "stopped"),
            // The other nodes of the region cannot serve clients without it.
            (|nodes| kill(nodes, "router-b1"), ONLY_A),
            (|nodes| kill(nodes, "query-b1"), ONLY_A),
            (|nodes| node(nodes, "query-b1").clock_healthy = false, ONLY_A),
            (
                |nodes| node(nodes, "query-b1").member_state = "leaving".into(),
                ONLY_A,
            ),
            (
                |nodes| {
                    kill(nodes, "query-a1");
                    kill(nodes, "router-b1");
                },
                "stopped",
            ),
        ],
    );
    assert_eq!(fatal_losses(&cluster(&format!("{REGIONS} sql-a1"))), "sql-a1 a");
    assert_eq!(fatal_losses(&cluster(&format!("{REGIONS} sql-a1 sql-b1"))), "");
}

#[test]
fn a_drained_region_does_not_stand_in_for_another() {
    let nodes = after(REGIONS, |nodes| {
        let router = service_of(nodes, "router-b1");
        router.state = "its region is drained".to_owned();
        router.figures.insert("region_drained".to_owned(), 1);
    });
    assert_eq!(fatal_losses(&nodes), format!("adjudicator-a1 {ONLY_A}"));
}

#[test]
fn a_replica_counts_only_if_it_is_ready_and_gets_reads() {
    const B: &str = "storage-b1";
    let last_copy = "query-a1 router-a1 storage-a1! a!";
    check(
        REGIONS,
        &[
            (|nodes| kill(nodes, B), last_copy),
            (|nodes| service_of(nodes, B).replicas.clear(), last_copy),
            (|nodes| service_of(nodes, B).replicas[0].ready = false, last_copy),
            (
                |nodes| service_of(nodes, B).replicas[0].member_state = "leaving".into(),
                last_copy,
            ),
            (
                |nodes| service_of(nodes, B).replicas[0].member_state = "joining".into(),
                ONLY_A,
            ),
            (|nodes| service_of(nodes, B).applied[0].applied_lsn = 1, ONLY_A),
            (
                |nodes| service_of(nodes, B).replicas = vec![replica("", "m"), replica("m", "")],
                "",
            ),
            (
                |nodes| service_of(nodes, B).replicas = vec![replica("", "m"), replica("n", "")],
                last_copy,
            ),
            // An older program.
            (
                |nodes| {
                    service_of(nodes, B).replicas.clear();
                    service_of(nodes, B).figures.clear();
                    node(nodes, B).storage_keys = Some(StorageKeys::default());
                },
                "",
            ),
        ],
    );
}

#[test]
fn reasons_name_the_keys_and_the_nodes_that_do_not_count() {
    let found = Survivability::of(&after(REGIONS, |nodes| {
        service_of(nodes, "storage-b1").replicas = vec![replica("", "m"), replica("n", "")];
        service_of(nodes, "journal-w1").streams[0].last_lsn = 1;
    }));
    assert_eq!(
        found.regions["a"].reasons,
        [
            "fewer than 2 of the 3 journal nodes can vote (journal-w1 is far behind)",
            "no storage node has a ready replica of the keys from m to n",
            "what the journal has trimmed of the keys from m to n is only on the missing storage nodes",
        ]
    );
}

#[test]
fn after_the_loss_of_a_region_every_other_node_is_needed() {
    let mut nodes = after(REGIONS, |nodes| kill(nodes, "-b"));
    assert_eq!(
        Survivability::of(&nodes).summary(),
        "the cluster does not survive the loss of node adjudicator-a1, journal-a1, journal-w1, query-a1, \
         router-a1 or storage-a1, nor of region a or w"
    );
    kill(&mut nodes, "-w");
    let found = Survivability::of(&nodes);
    assert_eq!(
        found.summary(),
        "reads or commits may have stopped: fewer than 2 of the 3 journal nodes can vote \
         (journal-b1 does not answer; journal-w1 does not answer)"
    );
    assert_eq!((found.any_node(), found.example()), (false, None));
}

#[test]
fn two_nodes_may_be_lost_with_five_journal_nodes_and_three_of_each_other_role() {
    let of_role = |role: &str| format!("{role}-a1 {role}-a2 {role}-a3");
    let others = ["adjudicator", "storage", "query", "router", "journal"].map(of_role);
    let pairs = |more: &str| Survivability::of(&cluster(&(others.join(" ") + more))).any_two_nodes;
    assert_eq!(pairs(""), Some(false));
    assert_eq!(pairs(" journal-a4"), Some(false));
    assert_eq!(pairs(" journal-a4 journal-a5"), Some(true));
}

#[test]
fn nothing_is_promised_without_a_status() {
    let found = Survivability::of(&[]);
    assert!(!found.any_node() && !found.any_region() && !found.now.keeps_commits);
    assert_eq!(found.any_two_nodes, Some(false));
}
