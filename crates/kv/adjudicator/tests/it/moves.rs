//! Streams that move between groups of real journal nodes (R32, R33).

use std::time::Duration;

use meridian_adjudicator::Config;
use meridian_rpc::groups::changes_to_wire;
use meridian_rpc::internal::change_request::Change;
use meridian_rpc::internal::outcome_answer::Outcome;
use meridian_rpc::internal::{
    ChangeRequest, CheckpointedRequest, CommittedPosition, SplitRange, StateRequest, StreamState,
};
use meridian_rpc::members::change_to_wire;
use meridian_types::{
    ClusterVersion, GroupChange, GroupId, KeyRange, Member, MemberChange, MemberState, Members, NodeName,
    Role, StreamId,
};
use tokio::time::sleep;

use super::cluster::{Cluster, Decider, REGION, STREAM, Txn};
use super::real_journal::RealJournal;

const OLD: [&str; 3] = ["j1", "j2", "j3"];
const NEW: [&str; 3] = ["j4", "j5", "j6"];

pub fn member(name: &str, role: Role) -> Member {
    Member {
        name: name.into(),
        region: REGION.to_owned(),
        address: format!("{name}:1"),
        roles: [role].into(),
        keys: KeyRange::all(),
        state: MemberState::Active,
        disk: None,
    }
}

/// A cluster that was created with [`OLD`], and that [`NEW`] have joined. a1 owns its range.
struct Grown {
    cluster: Cluster,
    journal: RealJournal,
    owner: Decider,
    committed: Vec<Txn>,
}

impl Grown {
    async fn start() -> Self {
        let names = OLD.map(NodeName::from).to_vec();
        let config = Config {
            tail_bytes: 2 << 10,
            ..Config::default()
        };
        let mut cluster = Cluster::bare(names.clone(), &["a1", "a2"], config);
        let config = meridian_journal::Config {
            segment_bytes: 4 << 10,
            trim_min_age_ms: 500,
            ..meridian_journal::Config::default()
        };
        let mut journal = RealJournal::start_with(&cluster, &names, config).await;
        for name in ["a1", "a2"] {
            cluster.start_adjudicator(name).await;
        }
        cluster.follow_map();
        cluster
            .change("a1", Change::RaiseVersion(ClusterVersion::ELASTIC.0))
            .await;
        let others = [
            ("a1", Role::Adjudicator),
            ("a2", Role::Adjudicator),
            ("s1", Role::Storage),
        ];
        let first = OLD.map(|name| (name, Role::Journal)).into_iter().chain(others);
        let configured = Members::configured(first.map(|(name, role)| member(name, role)));
        for name in NEW {
            let disk = Some(journal.add(&cluster, name).await);
            let joining = Member {
                disk,
                ..member(name, Role::Journal)
            };
            for change in [MemberChange::Join(joining), MemberChange::Activate(name.into())] {
                let change = Change::Members(change_to_wire(&configured, &change));
                assert_eq!(cluster.change("a1", change).await.refused, "");
            }
        }
        let owner = cluster.decider("a1").await;
        sleep(Duration::from_millis(50)).await;
        let committed = Vec::new();
        Self {
            cluster,
            journal,
            owner,
            committed,
        }
    }

    /// Commits in the owner's first epoch: any refusal fails the test.
    async fn commit(&mut self, count: usize) {
        for _ in 0..count {
            let txn = Txn::writing(self.cluster.new_txn(), self.cluster.now(), "k");
            self.owner.commit(&txn).await;
            self.committed.push(txn);
        }
    }

    /// Orders all streams to these nodes.
    async fn order(&self, nodes: [&str; 3]) {
        let (map, nodes) = (self.cluster.map(), nodes.map(NodeName::from).into());
        let known = map.journal.find(&nodes);
        let streams = map.streams().into_iter().chain([StreamId::META]).collect();
        let mut changes = Vec::from_iter(known.is_none().then_some(GroupChange::Add(nodes)));
        changes.push(GroupChange::Move(streams, known.unwrap_or(map.journal.next_id())));
        let request = ChangeRequest {
            known_version: map.version,
            change: Some(Change::Groups(changes_to_wire(&changes))),
        };
        let answer = self.cluster.change_once("a1", request).await;
        assert!(answer.version > map.version, "{answer:?}");
        let is_known = |cluster: &Cluster| cluster.map().version >= answer.version;
        self.cluster.until("the order is known", is_known).await;
    }

    async fn arrive(&self) {
        let has_ended = |cluster: &Cluster| cluster.map().journal.moves.is_empty();
        self.cluster.until("the moves end", has_ended).await;
    }

    async fn kill(&mut self, nodes: &[&str]) {
        for node in nodes {
            self.journal.kill(&self.cluster, node).await;
        }
    }

    /// Another adjudicator takes over, and knows every commit.
    async fn check_takeover(&mut self) {
        self.cluster.kill("a1").await;
        sleep(Duration::from_millis(5)).await;
        self.cluster.decider("a2").await;
        for txn in &self.committed {
            let answer = self.cluster.outcome("a2", txn.id, txn.start).await;
            assert_eq!(answer.outcome(), Outcome::Committed);
        }
    }

    async fn state(&self, node: &str, stream: u64) -> StreamState {
        let request = StateRequest {
            streams: vec![stream],
            ..StateRequest::default()
        };
        let answer = self.cluster.journal(node).state(request).await.unwrap();
        answer.into_inner().streams.remove(0)
    }

    /// Reports a checkpoint of all that `voter` holds. Returns how far `node` then trims.
    async fn trim(&self, node: &str, voter: &str) -> u64 {
        sleep(Duration::from_secs(1)).await;
        let position = self.state(voter, STREAM).await.last;
        let request = CheckpointedRequest {
            node: "s1".to_owned(),
            positions: vec![CommittedPosition {
                stream: STREAM,
                position,
            }],
            deletes_ranges: true,
            ..CheckpointedRequest::default()
        };
        self.cluster.journal(node).checkpointed(request).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        let base = self.state(node, STREAM).await.base;
        base.and_then(|base| base.position).unwrap_or_default().lsn
    }
}

#[tokio::test(start_paused = true)]
async fn a_busy_stream_moves_without_a_refusal_while_an_old_voter_is_dead() {
    let mut grown = Grown::start().await;
    grown.commit(100).await;
    grown.kill(&["j1"]).await;
    grown.order(NEW).await;
    for _ in 0..2_000 {
        grown.commit(1).await;
        if grown.cluster.map().journal.moves.is_empty() {
            break;
        }
    }
    assert_eq!(grown.cluster.map().journal.of(StreamId(STREAM)).group, GroupId(1));
    grown.kill(&["j2", "j3", "j4"]).await;
    grown.commit(10).await;
    grown.check_takeover().await;
    let changed = grown.cluster.change("a2", Change::Pin(1)).await;
    assert!(changed.version > 0, "the meta stream has moved too: {changed:?}");
}

#[tokio::test(start_paused = true)]
async fn a_move_to_a_dead_node_waits_until_it_gets_another_target() {
    let mut grown = Grown::start().await;
    grown.kill(&["j6"]).await;
    for target in [OLD, ["j1", "j4", "j5"]] {
        grown.order(NEW).await;
        sleep(Duration::from_secs(2)).await;
        grown.commit(10).await;
        assert_eq!(grown.cluster.map().journal.moves.len(), 2);
        grown.order(target).await;
        grown.arrive().await;
        assert!(!grown.cluster.map().journal.uses(GroupId(1)));
    }
    grown.kill(&["j1", "j2", "j3"]).await;
    grown.check_takeover().await;
}

#[tokio::test(start_paused = true)]
async fn streams_without_owners_move_to_replaced_disks() {
    let mut grown = Grown::start().await;
    grown.commit(10).await;
    let split = Change::Split(SplitRange { key: "m".into() });
    grown.cluster.change("a1", split).await;
    let is_split = |cluster: &Cluster| cluster.map().entries.len() == 2;
    grown.cluster.until("the split", is_split).await;
    for node in NEW {
        grown.kill(&[node]).await;
        grown.journal.replace_disk(node);
        grown.journal.run(&grown.cluster, node).await;
    }
    grown.order(NEW).await;
    grown.arrive().await;
    grown.kill(&OLD).await;
    grown.check_takeover().await;
    for range in &grown.cluster.map().entries {
        grown.cluster.locate_stream("a2", range.stream.0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_joined_learns_the_meta_stream() {
    let mut grown = Grown::start().await;
    grown.kill(&["j4"]).await;
    grown.cluster.change("a1", Change::Pin(1)).await;
    let pinned = grown.state("j1", 0).await.last.unwrap().lsn;
    grown.cluster.kill("a1").await;
    grown.journal.run(&grown.cluster, "j4").await;
    // No client asks for the stream, which has no owner.
    sleep(Duration::from_secs(30)).await;
    assert!(grown.state("j4", 0).await.committed_lsn >= pinned);
}

#[tokio::test(start_paused = true)]
async fn a_former_voter_trims_after_a_restart_and_can_vote_again() {
    let mut grown = Grown::start().await;
    grown.commit(300).await;
    grown.order(NEW).await;
    grown.arrive().await;
    sleep(Duration::from_secs(3)).await;
    grown.commit(300).await;
    let (left, last) = (grown.state("j1", STREAM).await, grown.state("j4", STREAM).await);
    assert!(left.last.unwrap().lsn + 300 <= last.last.unwrap().lsn);
    assert_eq!(left.voters.unwrap().current, NEW);
    grown.kill(&["j1"]).await;
    grown.journal.run(&grown.cluster, "j1").await;
    assert!(grown.trim("j1", "j4").await > 200);
    for node in NEW {
        assert!(grown.trim(node, node).await > 500);
    }
    // The new voters have trimmed what the old ones lack.
    grown.order(OLD).await;
    grown.arrive().await;
    grown.kill(&NEW).await;
    grown.committed.clear();
    grown.commit(10).await;
    grown.check_takeover().await;
}
