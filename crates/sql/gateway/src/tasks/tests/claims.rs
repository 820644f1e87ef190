//! The claims of a node last while it lives, and end when it dies or abandons them.

use meridian_client::fake::Fault;
use meridian_client::{KeyRange, KvError, ScanOptions};
use meridian_sql::liveness::Liveness;

use super::*;
use crate::ClientStore;

const LOCK: &str = "DO $$ BEGIN PERFORM pg_advisory_lock(7); END $$";

fn two_nodes(has_liveness: bool) -> (FakeCluster, Node, Node) {
    let cluster = FakeCluster::new();
    if !has_liveness {
        cluster.disable_locks();
    }
    let [a, b] = [(); 2].map(|()| Node::start(&cluster));
    (cluster, a, b)
}

pub(super) async fn is_true(session: &mut EngineSession, condition: &str) -> bool {
    let result = run(session, &format!("DO $$ BEGIN ASSERT {condition}; END $$")).await;
    if let Err(error) = &result {
        assert_eq!(error.code, "P0004", "{error}");
        run(session, "ROLLBACK").await.unwrap();
    }
    result.is_ok()
}

async fn count(cluster: &FakeCluster, (start, end): (Bytes, Bytes)) -> usize {
    let range = KeyRange::new(Key(start), Key(end));
    cluster
        .client()
        .scan(range, ScanOptions::default())
        .await
        .unwrap()
        .len()
}

#[tokio::test(start_paused = true)]
async fn an_advisory_lock_ends_with_its_node_whose_lease_is_collected() {
    for has_liveness in [true, false] {
        let (cluster, mut a, b) = two_nodes(has_liveness);
        let mut holder = a.session("meridian", LOCK).await;
        let mut other = b.session("meridian", "").await;
        pass(60).await;
        assert!(is_true(&mut holder, "true").await);
        assert_eq!(
            count(&cluster, keys::liveness_leases()).await,
            usize::from(has_liveness)
        );
        run(&mut holder, &LOCK.replace('7', "8")).await.unwrap();
        pass(3).await;
        a.running.abort_all();
        for is_free in [false, true] {
            pass(5).await;
            // Only the record is left to keep the lock.
            cluster.forget_locks();
            assert_eq!(is_true(&mut other, "pg_try_advisory_lock(7)").await, is_free);
        }
        assert_eq!(run(&mut holder, LOCK).await.unwrap_err().code, "08006");
        drop((holder, other));
        pass(3_800).await;
        assert_eq!(count(&cluster, keys::liveness_leases()).await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_release_frees_its_lock_and_no_other() {
    for has_liveness in [true, false] {
        let (cluster, a, b) = two_nodes(has_liveness);
        let mut holder = a.session("meridian", LOCK).await;
        run(&mut holder, &LOCK.replace('7', "8")).await.unwrap();
        let mut other = b.session("meridian", "").await;
        sleep(Duration::from_millis(30_500)).await;
        cluster.inject([Fault::Refuse(KvError::invalid("refused"))]);
        run(&mut holder, &LOCK.replace("_lock", "_unlock"))
            .await
            .unwrap_err();
        pass(10).await;
        cluster.forget_locks();
        assert!(
            is_true(
                &mut other,
                "pg_try_advisory_lock(7) AND NOT pg_try_advisory_lock(8)"
            )
            .await
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_count_of_connections_ends_with_its_node_and_returns_with_it() {
    let (_cluster, mut a, b) = two_nodes(true);
    drop(a.session("meridian", LIMITED).await);
    let _holder = log_in(&a).await.unwrap();
    pass(100).await;
    a.running.abort_all();
    pass(20).await;
    assert_eq!(log_in(&b).await.err().unwrap().code, "53300");
    pass(11).await;
    drop(log_in(&b).await.unwrap());
    let tasks = a.tasks.clone();
    a.running.spawn(async move { tasks.run().await });
    pass(100).await;
    assert_eq!(log_in(&b).await.err().unwrap().code, "53300");
}

const LIMITED: &str = "CREATE ROLE ann LOGIN CONNECTION LIMIT 1";

async fn log_in(node: &Node) -> SqlResult<EngineSession> {
    node.tasks.engines.opened()[0].connect("ann", "", &[]).await
}

async fn commits_within(cluster: &FakeCluster, seconds: u64) -> u64 {
    let before = cluster.counters().commits;
    pass(seconds).await;
    cluster.counters().commits - before
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_session_releases_each_kind_of_claim_in_an_idle_cluster() {
    for (setup, user, work) in [
        (LIMITED, "ann", ""),
        (
            "CREATE ROLE ann LOGIN; ALTER DATABASE meridian CONNECTION LIMIT 1",
            "ann",
            "",
        ),
        ("", "me", "CREATE TEMP TABLE mine ()"),
        ("", "me", LOCK),
    ] {
        let cluster = FakeCluster::new();
        let [a, _b] = Node::linked(&cluster);
        drop(a.session("meridian", setup).await);
        let mut holder = a.tasks.engines.opened()[0].connect(user, "", &[]).await.unwrap();
        run(&mut holder, work).await.unwrap();
        pass(200).await;
        assert_eq!(count(&cluster, keys::liveness_leases()).await, 1, "{setup}{work}");
        drop(holder);
        pass(3).await;
        assert_eq!(count(&cluster, keys::liveness_leases()).await, 0, "{setup}{work}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_dies_at_rest_loses_its_claims_after_their_term() {
    let cluster = FakeCluster::new();
    let [a, b] = Node::linked(&cluster);
    drop(a.session("meridian", LIMITED).await);
    let _holder = log_in(&a).await.unwrap();
    pass(100).await;
    assert_eq!(commits_within(&cluster, 100).await, 0);
    drop(a);
    pass(25).await;
    assert_eq!(log_in(&b).await.err().unwrap().code, "53300");
    pass(6).await;
    drop(log_in(&b).await.unwrap());
    pass(3_800).await;
    assert_eq!(count(&cluster, keys::liveness_leases()).await, 0);
}

#[tokio::test(start_paused = true)]
async fn quiescent_nodes_seldom_tend_leases_and_still_notice_a_death() {
    let cluster = FakeCluster::new();
    let [a, b] = Node::linked_with(&cluster, Some(&Activity::default()));
    drop(a.session("meridian", LIMITED).await);
    let _holder = log_in(&a).await.unwrap();
    pass(100).await;
    let runs = || [a.job(Kind::Liveness).runs, b.job(Kind::Challenges).runs];
    let before = runs();
    assert_eq!(commits_within(&cluster, 90).await, 0);
    // A fifth of the count's term is 6 s, and a quiescent tick 15 s.
    assert_eq!(runs(), [before[0] + 15, before[1] + 6]);
    drop(a);
    pass(25).await;
    assert_eq!(log_in(&b).await.err().unwrap().code, "53300");
    pass(17).await;
    drop(log_in(&b).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_node_that_cannot_be_asked_keeps_its_claims_by_answering_challenges() {
    let (cluster, a, b) = two_nodes(true);
    let mut holder = a
        .session("meridian", &format!("{LIMITED}; CREATE TEMP TABLE mine ()"))
        .await;
    let _ann = log_in(&a).await.unwrap();
    pass(100).await;
    for round in 0..30 {
        assert!(commits_within(&cluster, 13).await > 0);
        assert_eq!(log_in(&b).await.err().unwrap().code, "53300");
        if round == 15 {
            run(&mut holder, LOCK).await.unwrap();
        }
    }
    assert!(is_true(&mut holder, "NOT EXISTS (TABLE mine)").await);
}

#[tokio::test(start_paused = true)]
async fn a_lease_rests_from_version_22_and_with_an_advisory_lock_from_24() {
    let cluster = FakeCluster::new();
    cluster.set_cluster_version(21);
    let [a, _b] = Node::linked(&cluster);
    let mut holder = a.session("meridian", "CREATE TEMP TABLE mine ()").await;
    let rests = async || {
        pass(100).await;
        commits_within(&cluster, 30).await == 0
    };
    assert!(!rests().await);
    cluster.set_cluster_version(22);
    assert!(rests().await);
    run(&mut holder, LOCK).await.unwrap();
    cluster.set_cluster_version(23);
    assert!(!rests().await);
    cluster.set_cluster_version(24);
    assert!(rests().await);
    run(&mut holder, &LOCK.replace("_lock", "_unlock")).await.unwrap();
    assert!(rests().await);
}

#[tokio::test(start_paused = true)]
async fn a_lock_at_rest_passes_on_soon_after_its_node_has_stalled_and_its_holder_is_closed() {
    for phase_ms in (0..4_000).step_by(500) {
        let cluster = FakeCluster::new();
        let [mut a, b] = Node::linked(&cluster);
        let mut holder = a.session("meridian", LOCK).await;
        let mut other = b.session("meridian", "").await;
        pass(100).await;
        assert_eq!(commits_within(&cluster, 100).await, 0);
        assert!(
            is_true(
                &mut holder,
                "EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory')"
            )
            .await
        );
        sleep(Duration::from_millis(phase_ms)).await;
        // The node still vouches for some seconds, which is the slowest case.
        a.running.abort_all();
        let (stalled_at, closed) = (Instant::now(), tokio::spawn(holder.revoked()));
        // Only the record is left to keep the lock.
        cluster.forget_locks();
        while is_true(&mut other, "NOT pg_try_advisory_lock(7)").await {
            assert!(stalled_at.elapsed() < Duration::from_secs(16), "{phase_ms}");
            sleep(Duration::from_millis(100)).await;
            cluster.forget_locks();
        }
        assert!(closed.is_finished(), "{phase_ms}");
        assert_eq!(closed.await.unwrap().code, "08006");
    }
}

#[tokio::test(start_paused = true)]
async fn the_terms_of_a_guarded_lease_begin_after_a_commit_of_its_challenge() {
    let cluster = FakeCluster::new();
    let a = Node::start(&cluster);
    let _holder = a.session("meridian", LOCK).await;
    pass(100).await;
    let client = cluster.client_with(Builder::default().changes_tables());
    let (store, counted) = (Arc::new(ClientStore::new(client)), cluster.clone());
    // The time of this node is the number of commits.
    let other = Liveness::new(store, Arc::new(move || counted.counters().commits as i64), || ());
    let node = other.others().await.unwrap().resting[0];
    let before = cluster.counters().commits;
    other.challenge(node, 1_000).await.unwrap();
    let lease = cluster.client().get(Key(keys::liveness_lease(node))).await;
    assert_eq!(lease.unwrap().unwrap()[..8], (before + 1).to_be_bytes());
}

#[tokio::test(start_paused = true)]
async fn temporary_tables_outlast_a_late_commit_and_an_outage() {
    let (cluster, a, _b) = two_nodes(true);
    let mut holder = a.session("meridian", "BEGIN; CREATE TEMP TABLE mine ()").await;
    pass(90).await;
    run(&mut holder, "COMMIT").await.unwrap();
    pass(400).await;
    cluster.set_down(Some(KvError::invalid("down")));
    cluster.kill_sessions();
    pass(400).await;
    cluster.set_down(None);
    pass(400).await;
    assert!(is_true(&mut holder, "NOT EXISTS (TABLE mine)").await);
}

#[tokio::test(start_paused = true)]
async fn staged_rows_outlast_their_node_by_their_term() {
    let (cluster, mut a, _b) = two_nodes(true);
    // The store in memory clears at most 10,000 keys at once.
    let _holder = a
        .session(
            "meridian",
            "BEGIN; CREATE TABLE t AS SELECT generate_series(1, 9000), repeat('x', 1000)",
        )
        .await;
    pass(900).await;
    a.running.abort_all();
    pass(450).await;
    assert_eq!(count(&cluster, keys::all_garbage()).await, 1);
    pass(220).await;
    assert_eq!(count(&cluster, keys::all_garbage()).await, 0);
}

#[tokio::test(start_paused = true)]
async fn an_index_build_is_taken_over_only_from_a_dead_node_or_a_stopped_builder() {
    for fate in ["dies", "is dropped", "stalls"] {
        let (_cluster, mut a, b) = two_nodes(true);
        let mut builder = a
            .session("meridian", "CREATE TABLE t AS SELECT generate_series(1, 5000) n")
            .await;
        let mut other = b.session("meridian", "").await;
        let mut building = Box::pin(run(&mut builder, "CREATE INDEX CONCURRENTLY ON t (n)"));
        let is_begun = "EXISTS (SELECT FROM pg_stat_progress_create_index WHERE tuples_done > 0)";
        while !is_true(&mut other, is_begun).await {
            assert!(building.as_mut().now_or_never().is_none());
        }
        // The builder stands still from now on.
        pass(60).await;
        assert!(is_true(&mut other, is_begun).await);
        match fate {
            "dies" => a.running.abort_all(),
            "is dropped" => drop(building),
            _ => pass(70).await,
        }
        pass(25).await;
        assert!(is_true(&mut other, "(SELECT status FROM sys.jobs) = 'completed'").await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_rests_after_its_claims_in_a_dropped_database() {
    let (cluster, a, b) = two_nodes(true);
    let mut owner = b
        .session("meridian", "CREATE DATABASE shop CONNECTION LIMIT 5")
        .await;
    let holder = a
        .session("shop", &format!("CREATE TEMP TABLE mine (); {LOCK}"))
        .await;
    pass(60).await;
    assert_eq!(count(&cluster, keys::liveness_leases()).await, 1);
    run(&mut owner, "DROP DATABASE shop").await.unwrap();
    pass(60).await;
    drop(holder);
    pass(200).await;
    assert_eq!(count(&cluster, keys::liveness_leases()).await, 0);
    let begun = cluster.counters().begun;
    pass(4_000).await;
    assert_eq!(cluster.counters().begun, begun);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_leaves_frees_what_its_closed_sessions_had_and_nothing_else() {
    for has_liveness in [true, false] {
        let (cluster, mut a, b) = two_nodes(has_liveness);
        let holder = a
            .session("meridian", &format!("CREATE TEMP TABLE mine (); {LOCK}"))
            .await;
        let mut other = b.session("meridian", "").await;
        pass(50).await;
        a.running.shutdown().await;
        a.tasks.leave().await;
        // Only the record is left to keep the lock.
        cluster.forget_locks();
        assert!(is_true(&mut other, "NOT pg_try_advisory_lock(7)").await);

        drop(holder);
        a.tasks.leave().await;
        assert_eq!(count(&cluster, keys::liveness_leases()).await, 0);
        cluster.forget_locks();
        assert!(is_true(&mut other, "pg_try_advisory_lock(7)").await);
        assert!(
            is_true(
                &mut other,
                "NOT EXISTS (SELECT FROM pg_class WHERE relname = 'mine')"
            )
            .await
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_leaves_gives_back_sequence_values_unless_later_ones_are_reserved() {
    let (_cluster, mut a, b) = two_nodes(true);
    drop(a.session("meridian", "CREATE DATABASE shop").await);
    let work = "CREATE SEQUENCE own; CREATE SEQUENCE shared;
        DO $$ BEGIN PERFORM nextval('own') FROM generate_series(1, 500); PERFORM nextval('shared'); END $$";
    let mut others = Vec::new();
    for database in ["meridian", "shop"] {
        drop(a.session(database, work).await);
        others.push(
            b.session(database, "CREATE TABLE t AS SELECT nextval('shared') AS n")
                .await,
        );
    }
    a.running.shutdown().await;
    a.tasks.leave().await;
    for other in &mut others {
        assert!(is_true(other, "nextval('own') = 501").await);
        assert!(is_true(other, "(SELECT last_value >= n FROM shared, t)").await);
    }
}
