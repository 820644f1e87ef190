//! One node runs, adds and deletes replicas as the map says.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::KvError;
use meridian_rpc::internal::ScanKeys;
use meridian_rpc::internal::storage_read_reply::Result as Answer;
use meridian_rpc::v1::ReplicaStatus;
use meridian_types::MemberState::{self, Active, Joining, Leaving};
use meridian_types::{ClusterVersion, Key, KeyRange, Member, Members, Replica, ReplicaId, Role};
use tempfile::TempDir;

use crate::journal::Mood;
use crate::owner::Manner;
use crate::pins::{pin, search};
use crate::world::{NOW, Node, World, eventually, get, got};

/// Old enough that R4 needs no wait.
const AGO: u64 = NOW - 10_000_000;

/// A replica: its id, its first key and its end, and its state.
type Listed = (u64, &'static str, &'static str, MemberState);

const HALVES: [Listed; 2] = [(1, "", "m", Active), (2, "m", "", Active)];

struct Placed {
    world: World,
    dir: TempDir,
}

impl Placed {
    /// A cluster in which `k` and `x` are 1.
    fn new() -> Self {
        let world = World::new();
        let raised = world.map.borrow().with_cluster_version(ClusterVersion::ELASTIC);
        world.map.send_replace(Arc::new(raised.unwrap()));
        world.commit(AGO, &[("k", Some("1")), ("x", Some("1"))]);
        world.close(AGO);
        let dir = tempfile::tempdir().unwrap();
        Self { world, dir }
    }

    /// Lists the replicas of `st1`, after ids up to `last_id` were given.
    fn list(&self, last_id: u64, replicas: &[Listed]) {
        let mut members = Members::configured([Member {
            name: "st1".into(),
            region: "home".to_owned(),
            address: "st1:1".to_owned(),
            roles: [Role::Storage].into(),
            keys: KeyRange::all(),
            state: Active,
            disk: None,
        }]);
        let replicas = replicas.iter().map(|&(id, start, end, state)| Replica {
            node: "st1".into(),
            id: ReplicaId(id),
            keys: KeyRange {
                start: start.into(),
                end: (!end.is_empty()).then(|| Key::from(end)),
            },
            state,
        });
        members.placement.nodes.insert("st1".into(), replicas.collect());
        members.placement.last_id = ReplicaId(last_id);
        members.version = self.world.map.borrow().members.version + 1;
        self.set(members);
    }

    fn set_mood(&self, mood: Mood) {
        for journal in &self.world.journals {
            journal.mood.send_replace(mood);
        }
    }

    fn set(&self, members: Members) {
        self.world
            .map
            .send_modify(|map| Arc::make_mut(map).members = members);
    }

    async fn start(&self) -> Node {
        self.world.start_in("st1", self.dir.path()).await
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn has(&self, id: u64) -> bool {
        self.path(&format!("replicas/st1/p{id}")).exists()
    }
}

fn replicas(node: &Node) -> Vec<ReplicaStatus> {
    node.started.service.status().replicas
}

async fn ready(node: &Node, ids: &[u64]) {
    let ready = || replicas(node).into_iter().filter(|replica| replica.ready);
    eventually("ready", || {
        ready().map(|replica| replica.id).eq(ids.iter().copied())
    })
    .await;
}

#[tokio::test]
async fn a_split_brings_pinned_versions_and_deleted_ranges_and_deletes_only_the_old_store() {
    let placed = Placed::new();
    let world = &placed.world;
    world.delete_from(AGO + 1, "j");
    world.commit(AGO + 2, &[("a", Some("2")), ("b", Some("2")), ("z", Some("2"))]);
    world.close(AGO + 2);
    let node = placed.start().await;
    ready(&node, &[0]).await;
    let mut reader = node.reader().await;
    pin(&mut reader, 1, AGO).await;
    world.clock.advance(Duration::from_secs(3_600));
    fs::write(placed.path("notes"), "of an operator").unwrap();
    for journal in &world.journals {
        journal.base.send_replace(3);
    }

    placed.list(
        2,
        &[(0, "", "", Active), (1, "", "m", Joining), (2, "m", "", Joining)],
    );
    assert_eq!(reader.get("x", AGO).await, Ok(Some("1".to_owned())));
    assert!(node.started.service.is_ready(), "joining replicas do not count");
    ready(&node, &[0, 1, 2]).await;
    placed.list(2, &HALVES);
    eventually("deleted", || !placed.has(0)).await;
    assert!(!placed.path("fjall").exists() && !placed.path("checkpoint").exists());
    assert!(placed.path("notes").exists());
    assert_eq!((node.figure("fills"), node.figure("versions_applied")), (2, 6));

    let reads = [
        ("k", AGO),
        ("x", AGO),
        ("k", AGO + 2),
        ("x", AGO + 2),
        ("z", AGO + 2),
    ];
    let mut values = Vec::new();
    for id in reader.send(reads.map(|(key, at)| get(key, at)).to_vec()).await {
        values.push(got(reader.answer(id).await.unwrap()).values.remove(0).value);
    }
    assert_eq!(
        values,
        [Some("1".into()), Some("1".into()), None, None, Some("2".into())]
    );
    let changed = reader.one(search(AGO, AGO + 2)).await;
    assert!(matches!(changed, Ok(Answer::Changed(change)) if change.timestamp == AGO + 1));
    let across = reader.scan(AGO + 2, ScanKeys::default()).await;
    assert!(matches!(across, Err(KvError::Unavailable { .. })), "{across:?}");
    assert!(node.shortcut().await.unwrap()(&get("z", AGO + 2)).is_some());

    eventually("measured", || {
        replicas(&node).iter().all(|replica| replica.measured)
    })
    .await;
    let sizes = replicas(&node)
        .into_iter()
        .map(|replica| (replica.bytes, replica.split_by_size));
    assert_eq!(sizes.collect::<Vec<_>>(), [(4, vec!["b".into()]), (2, vec![])]);
    node.stop().await;
}

#[tokio::test]
async fn files_outlast_an_old_or_missing_list_and_are_set_aside_if_no_list_names_them() {
    let placed = Placed::new();
    placed.list(2, &HALVES);
    let node = placed.start().await;
    ready(&node, &[1, 2]).await;
    assert!(!placed.path("fjall").exists());
    node.stop().await;

    placed.set(Members::default());
    let node = placed.start().await;
    assert!(!node.started.service.is_ready() && replicas(&node).is_empty());
    placed.list(1, &HALVES[..1]);
    ready(&node, &[1]).await;
    node.stop().await;
    assert!(placed.has(1) && placed.has(2));

    // The configured store of another node, on a disk that was mounted by mistake.
    for dir in ["checkpoint", "replicas/st2/p0", "replicas/st1/p0"] {
        fs::create_dir_all(placed.path(dir)).unwrap();
    }
    placed.list(2, &[]);
    let node = placed.start().await;
    eventually("deleted", || (0..=2).all(|id| !placed.has(id))).await;
    assert!(placed.path("checkpoint").exists());
    assert!(placed.path("replicas/st1/p2.aside-1/keys").exists());
    assert!(node.started.service.is_ready());
    let refused = node.reader().await.get("k", AGO).await.unwrap_err();
    assert!(
        refused.to_string().contains("no ready replica for key k"),
        "{refused}"
    );
    node.stop().await;
}

#[tokio::test]
async fn the_last_replica_is_rebuilt_on_an_empty_disk_only_from_an_untrimmed_journal() {
    for base in [0, 1] {
        let placed = Placed::new();
        placed.list(1, &[(1, "", "", Active)]);
        for journal in &placed.world.journals {
            journal.base.send_replace(base);
        }
        let node = placed.start().await;
        if base == 0 {
            ready(&node, &[1]).await;
            assert_eq!(node.reader().await.get("k", AGO).await, Ok(Some("1".to_owned())));
        } else {
            let state = || node.started.service.status().state;
            eventually("advised", || state().contains("restore the archive")).await;
        }
        node.stop().await;
    }
}

#[tokio::test]
async fn a_removed_replica_finishes_its_reads() {
    let placed = Placed::new();
    placed.list(1, &[(1, "", "", Leaving)]);
    let node = placed.start().await;
    ready(&node, &[1]).await;
    for owner in &placed.world.owners {
        owner.manner.send_replace(Manner::Waits);
    }
    let at = NOW + 1_000_001;
    let mut reader = node.reader().await;
    let ids = reader.send(vec![get("k", at)]).await;
    eventually("waits", || node.figure("reads_open") == 1).await;
    placed.list(1, &[]);
    ready(&node, &[]).await;
    assert!(reader.get("k", AGO).await.is_err());
    assert!(placed.has(1));
    placed.world.close(at);
    assert!(reader.answer(ids[0]).await.is_ok());
    eventually("deleted", || !placed.has(1)).await;
    assert!(!placed.path("replicas/st1/p1.aside-1").exists());
    node.stop().await;
}

#[tokio::test]
async fn a_replica_that_cannot_start_leaves_the_others_alone_and_is_tried_again() {
    let placed = Placed::new();
    fs::create_dir_all(placed.path("replicas/st1")).unwrap();
    fs::write(placed.path("replicas/st1/p2"), "no directory").unwrap();
    placed.list(2, &HALVES);
    let node = placed.start().await;
    ready(&node, &[1]).await;
    eventually("failed", || node.figure("replicas_failed") == 1).await;
    let state = node.started.service.status().state;
    assert!(
        state.starts_with("failed: cannot create") && state.ends_with("(replica p2)"),
        "{state}"
    );
    assert_eq!(node.reader().await.get("k", AGO).await, Ok(Some("1".to_owned())));
    fs::remove_file(placed.path("replicas/st1/p2")).unwrap();
    ready(&node, &[1, 2]).await;
    assert!(node.started.service.is_ready());
    node.stop().await;
}

#[tokio::test]
async fn a_replica_that_must_restore_its_store_restarts_without_its_node() {
    let placed = Placed::new();
    let world = &placed.world;
    let older = world.log.copy();
    world.commit(AGO + 1, &[("k", Some("2"))]);
    world.close(AGO + 1);
    placed.list(1, &[(1, "", "", Active)]);
    let node = placed.start().await;
    ready(&node, &[1]).await;
    let mut reader = node.reader().await;
    assert_eq!(reader.get("k", AGO + 1).await, Ok(Some("2".to_owned())));
    placed.set_mood(Mood::Down);
    ready(&node, &[]).await;
    world.log.put_back(older);
    placed.set_mood(Mood::Well);
    eventually("restored", || {
        node.applied_lsn() == 1 && node.started.service.is_ready()
    })
    .await;
    assert_eq!(reader.get("k", AGO + 1).await, Ok(Some("1".to_owned())));
    node.stop().await;
}

#[tokio::test]
async fn a_replica_that_is_removed_before_it_follows_a_feed_is_deleted_only_if_the_journal_has_its_entries() {
    for (id, is_journal_older) in [(0, false), (0, true), (1, false), (1, true)] {
        let placed = Placed::new();
        let world = &placed.world;
        let older = world.log.copy();
        world.commit(AGO + 1, &[("k", Some("2"))]);
        world.close(AGO + 1);
        placed.list(id, &[(id, "", "", Active)]);
        let node = placed.start().await;
        eventually("applied", || node.applied_lsn() == 2 && placed.has(id)).await;
        node.stop().await;

        placed.set_mood(Mood::Down);
        if is_journal_older {
            world.log.put_back(older);
        }
        let node = placed.start().await;
        placed.list(id, &[]);
        eventually("stopped", || replicas(&node).is_empty()).await;
        assert!(placed.has(id));
        placed.set_mood(Mood::Well);
        // Another map spares the pause before the next attempt.
        placed.list(id, &[]);
        eventually("given up", || !placed.has(id)).await;
        let store = if id == 0 {
            "fjall"
        } else {
            "replicas/st1/p1.aside-1/fjall"
        };
        eventually("disposed of", || placed.path(store).exists() == is_journal_older).await;
        node.stop().await;
        assert_eq!(placed.path(store).exists(), is_journal_older);
    }
}

#[tokio::test]
async fn a_map_that_the_journal_lacks_deletes_nothing() {
    let placed = Placed::new();
    let world = &placed.world;
    placed.list(1, &[(1, "", "", Active)]);
    let older = world.map.borrow().clone();
    let node = placed.start().await;
    ready(&node, &[1]).await;
    world.map.send_modify(|map| Arc::make_mut(map).version += 1);
    placed.list(2, &[]);
    // Unlike a report of checkpoints, the question for the map names no members.
    let is_asked = || {
        let mut reported = world
            .journals
            .iter()
            .flat_map(|journal| journal.reported.lock().clone());
        reported.any(|report| report.members_version == 0)
    };
    eventually("asked", is_asked).await;
    node.stop().await;
    assert!(placed.has(1));

    world.map.send_replace(older);
    let node = placed.start().await;
    ready(&node, &[1]).await;
    assert_eq!(node.figure("versions_applied"), 0, "it has its store");
    node.stop().await;
}

#[tokio::test]
async fn a_running_replica_does_not_pass_for_another_one_with_its_id() {
    let placed = Placed::new();
    placed.list(1, &[(1, "", "m", Active)]);
    let node = placed.start().await;
    ready(&node, &[1]).await;
    placed.list(1, &[(1, "m", "", Active)]);
    eventually("set aside", || {
        placed.path("replicas/st1/p1.aside-1/fjall").exists()
    })
    .await;
    ready(&node, &[1]).await;
    assert_eq!(node.reader().await.get("x", AGO).await, Ok(Some("1".to_owned())));
    node.stop().await;
}
