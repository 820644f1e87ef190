//! The real jobs in simulated time, over a store in memory.
#![allow(clippy::unwrap_used)]

mod claims;
mod slots;
mod waits;

use std::future::pending;
use std::task::Waker;

use bytes::Bytes;
use meridian_client::fake::FakeCluster;
use meridian_client::{Builder, Key, KvError};
use meridian_sql::catalog::keys;
use meridian_sql::engine::EngineSession;
use meridian_sql::jobs::Status;
use meridian_sql::peers::{Peer, Peers};
use meridian_sql::session::Session;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::*;
use crate::Responder;

/// Reaches one other node.
#[derive(Debug)]
struct Link(Responder);

fn peer(name: &str) -> Peer {
    Peer {
        name: name.to_owned(),
        region: String::new(),
    }
}

impl Peers for Link {
    fn own(&self) -> Peer {
        peer("own")
    }

    fn others(&self) -> Vec<Peer> {
        vec![peer("other")]
    }

    fn ask<'a>(&'a self, _: &'a Peer, question: Bytes) -> BoxFuture<'a, Result<Bytes, String>> {
        self.0.answer(question)
    }
}

struct Node {
    tasks: Arc<Tasks>,
    running: JoinSet<()>,
}

impl Node {
    fn start(cluster: &FakeCluster) -> Self {
        Self::with_options(cluster, Options::within(Arc::default()))
    }

    /// Two nodes that can call each other.
    fn linked(cluster: &FakeCluster) -> [Self; 2] {
        Self::linked_with(cluster, None)
    }

    fn linked_with(cluster: &FakeCluster, activity: Option<&Activity>) -> [Self; 2] {
        let [a, b] = [(); 2].map(|()| Responder::default());
        [(a.clone(), b.clone()), (b, a)].map(|(own, other)| {
            let options = Options::within(Arc::default()).peers(Arc::new(Link(other)), own);
            Self::with_activity(cluster, options, activity)
        })
    }

    fn with_options(cluster: &FakeCluster, options: Options) -> Self {
        Self::with_activity(cluster, options, None)
    }

    /// The count of the store's commits takes the place of the journal.
    fn with_activity(cluster: &FakeCluster, options: Options, activity: Option<&Activity>) -> Self {
        let began = Instant::now();
        let engines = crate::engines(
            cluster.client_with(Builder::default().changes_tables()),
            None,
            Arc::new(move || began.elapsed().as_micros() as i64),
            options.clone(),
        );
        let mut tasks = Tasks::new(engines.clone(), &options);
        Arc::get_mut(&mut tasks).unwrap().activity = activity.cloned();
        let mut running = JoinSet::new();
        let own = tasks.clone();
        running.spawn(async move { own.run().await });
        let cluster = cluster.clone();
        running.spawn(async move {
            loop {
                let before = cluster.counters().commits;
                pass(1).await;
                let is_active = cluster.counters().commits > before;
                let signal = &engines.jobs().is_cluster_active;
                signal.send_if_modified(|known| std::mem::replace(known, is_active) != is_active);
            }
        });
        Self { tasks, running }
    }

    async fn session(&self, database: &str, text: &str) -> EngineSession {
        let engine = self.tasks.engines.find(database, "me").await.unwrap();
        let mut session = engine.connect("me", "", &[]).await.unwrap();
        run(&mut session, text).await.unwrap();
        session
    }

    fn jobs(&self) -> Vec<Status> {
        self.tasks
            .engines
            .jobs()
            .all()
            .iter()
            .map(|job| job.status(0))
            .collect()
    }

    fn job(&self, kind: Kind) -> Status {
        self.jobs()
            .into_iter()
            .find(|status| status.job == kind.name())
            .unwrap()
    }
}

async fn pass(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

/// Commits each statement.
async fn run(session: &mut EngineSession, text: &str) -> SqlResult<()> {
    for statement in session.parse(text)? {
        let prepared = session.prepare(&statement, &[]).await?;
        session.execute(prepared, Vec::new()).await.map(drop)?;
        session.sync().await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_idle_node_begins_no_transaction_and_its_listener_misses_nothing() {
    let cluster = FakeCluster::new();
    let [a, b] = Node::linked(&cluster);
    let mut listener = a.session("meridian", "CREATE DATABASE shop; LISTEN x").await;
    let work = "CREATE TABLE t AS SELECT generate_series(1, 100); CREATE TABLE u (); DROP TABLE u;
        CREATE EXTENSION vector; CREATE TABLE v AS SELECT ARRAY[n, 1]::vector(2) e FROM generate_series(1, 9) n;
        CREATE INDEX ON v USING ivfflat (e)";
    let mut pooled = a.session("shop", work).await;
    let mut sender = b
        .session("meridian", "CREATE ROLE ann LOGIN CONNECTION LIMIT 1")
        .await;
    // No commit follows this notification until the garbage collector deletes it.
    pass(80).await;
    run(&mut sender, "NOTIFY x, '1'").await.unwrap();
    pass(300).await;

    let counts = |periodic: &[&str]| {
        let all = [a.jobs(), b.jobs()].into_iter().flatten();
        let runs = all
            .filter(|status| !periodic.contains(&status.job.as_str()))
            .map(|status| (status.job, status.runs));
        (Vec::from_iter(runs), cluster.counters().begun)
    };
    let before = counts(&["slot reports"]);
    pass(3_600).await;
    assert_eq!(counts(&["slot reports"]), before);

    // With claims, each node tends its lease in memory, and asks the other to vouch.
    let claims = "CREATE TEMP TABLE mine (); ALTER DATABASE shop CONNECTION LIMIT 5";
    run(&mut pooled, claims).await.unwrap();
    let _ann = b.tasks.engines.opened()[0].connect("ann", "", &[]).await.unwrap();
    pass(300).await;
    let periodic = ["challenges", "liveness", "slot reports"];
    let before = counts(&periodic);
    pass(600).await;
    assert_eq!(counts(&periodic), before);
    run(&mut pooled, "TABLE mine").await.unwrap();
    assert!(a.job(Kind::SlotReports).runs >= 60);
    let trimmed = cluster.client().get(Key(keys::notifications())).await.unwrap();
    assert!(trimmed.is_some());

    cluster.expire_snapshots();
    // The time of this store advances only with its requests.
    for _ in 0..100 {
        cluster.client().put("other", "").await.unwrap();
    }
    run(&mut sender, "NOTIFY x, '2'").await.unwrap();
    run(&mut listener, "NOTIFY x, '3'").await.unwrap();
    run(&mut sender, "NOTIFY x, '4'").await.unwrap();
    pass(2).await;
    let inbox = &listener.context().objects.inbox;
    assert_eq!(inbox.poll_arrival(Waker::noop()), Ok(()).into());
    let payloads = Vec::from_iter(inbox.take().iter().map(|got| got.payload.clone()));
    assert_eq!(payloads, ["1", "2", "3", "4"]);
}

#[tokio::test(start_paused = true)]
async fn the_job_of_the_listeners_shows_its_error_and_then_delivers() {
    let cluster = FakeCluster::new();
    let [a, b] = Node::linked(&cluster);
    let listener = a.session("meridian", "LISTEN x").await;
    let mut sender = b.session("meridian", "").await;
    pass(200).await;
    run(&mut sender, "NOTIFY x, 'late'").await.unwrap();
    cluster.set_down(Some(KvError::invalid("down")));
    cluster.kill_sessions();
    pass(100).await;
    let failing = a.job(Kind::Notifications);
    assert!(failing.last_error.is_some() && failing.failing_since.is_some());
    assert!(failing.failures <= 200, "{failing:?}");
    let inbox = &listener.context().objects.inbox;
    assert!(inbox.take().is_empty());

    cluster.set_down(None);
    pass(60).await;
    assert_eq!(a.job(Kind::Notifications).failing_since, None);
    let payloads = Vec::from_iter(inbox.take().iter().map(|got| got.payload.clone()));
    assert_eq!(payloads, ["late"]);
}

#[tokio::test(start_paused = true)]
async fn a_listener_costs_one_read_in_each_interval_until_it_leaves() {
    let cluster = FakeCluster::new();
    let node = Node::start(&cluster);
    let listener = node.session("meridian", "LISTEN x").await;
    let runs_while_busy = async || {
        let before = node.job(Kind::Notifications).runs;
        for _ in 0..20 {
            cluster.client().put("other", "").await.unwrap();
            sleep(Duration::from_millis(500)).await;
        }
        node.job(Kind::Notifications).runs - before
    };
    runs_while_busy().await;
    let runs = runs_while_busy().await;
    assert!((190..=200).contains(&runs), "{runs}");
    drop(listener);
    assert_eq!(runs_while_busy().await, 1);
}

#[tokio::test(start_paused = true)]
async fn claims_of_an_idle_session_last_until_its_node_dies() {
    let cluster = FakeCluster::new();
    let [mut a, b] = Node::linked(&cluster);
    let mut holder = a.session("meridian", "").await;
    let mut other = b.session("meridian", "").await;
    let tables = |count: u8| {
        format!("DO $$ BEGIN ASSERT (SELECT count(*) FROM pg_class WHERE relname = 'mine') = {count}; END $$")
    };
    pass(200).await;
    for claim in [
        "CREATE TEMP TABLE mine ()",
        "DO $$ BEGIN PERFORM pg_advisory_lock(7); END $$",
        "DO $$ BEGIN PERFORM pg_advisory_unlock(7); END $$",
    ] {
        run(&mut holder, claim).await.unwrap();
        pass(300).await;
        run(&mut holder, &tables(1)).await.unwrap();
    }
    a.running.abort_all();
    pass(300).await;
    run(&mut other, &tables(0)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn garbage_is_collected_at_its_due_time() {
    let cluster = FakeCluster::new();
    let client = cluster.client();
    let mark = Key(keys::garbage(7));
    client
        .put(mark.clone(), 600_000_000_i64.to_be_bytes().to_vec())
        .await
        .unwrap();
    let node = Node::start(&cluster);
    pass(590).await;
    assert_eq!(node.job(Kind::Garbage).runs, 1);
    pass(15).await;
    assert_eq!(node.job(Kind::Garbage).progress, Some((1, None)));
    assert!(client.get(mark).await.unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn stuck_runs_hold_up_no_other_and_a_dropped_database_loses_its_jobs() {
    let mut node = Node::start(&FakeCluster::new());
    for _ in 0..20 {
        let engines = node.tasks.engines.clone();
        node.running
            .spawn(async move { engines.jobs().throttled(pending()).await });
    }
    let runs_in_shop = || {
        let of_shop = node
            .jobs()
            .into_iter()
            .filter(|status| status.object.as_deref() == Some("shop"));
        of_shop.map(|status| status.runs).min()
    };
    let mut session = node.session("meridian", "CREATE DATABASE shop").await;
    pass(80).await;
    assert_eq!(runs_in_shop(), Some(1));
    run(&mut session, "DROP DATABASE shop").await.unwrap();
    pass(15).await;
    assert_eq!(runs_in_shop(), None);
}

#[tokio::test(start_paused = true)]
async fn a_lasting_failure_is_reported_and_stops_no_other_work() {
    let cluster = FakeCluster::new();
    let client = cluster.client();
    let (damaged, row) = (Key(keys::database("damaged")), Key(keys::index(7, 1).into()));
    client.put(damaged.clone(), "no record").await.unwrap();
    client.put(row.clone(), "of a dropped table").await.unwrap();
    client.put(Key(keys::garbage(7)), "").await.unwrap();
    let node = Node::start(&cluster);
    let tasks = &node.tasks;
    let figure = |name: &str| BTreeMap::from_iter(tasks.figures())[name];

    pass(700).await;
    assert!(figure("garbage_failing_s") > 600, "{:?}", tasks.figures());
    assert_eq!(figure("locks_failing_s"), 0);
    assert!(client.get(row).await.unwrap().is_none());

    client.delete(damaged).await.unwrap();
    pass(70).await;
    assert!(tasks.figures().iter().all(|(_, seconds)| *seconds == 0));

    let mut session = node.session("meridian", "CREATE ROLE ann").await;
    for (role, jobs, errors) in [("NONE", 1, 1), ("pg_read_all_stats", 1, 0), ("ann", 0, 0)] {
        let check = format!(
            "SET ROLE {role}; DO $$ BEGIN ASSERT (SELECT count(*) = {jobs} AND count(last_error) = {errors}
             FROM meridian.jobs WHERE job = 'databases' AND failures > 0); END $$"
        );
        assert_eq!(run(&mut session, &check).await, Ok(()), "{role}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_open_session_keeps_no_job_of_a_dropped_database_listed() {
    let cluster = FakeCluster::new();
    let [a, b] = [(); 2].map(|()| Node::start(&cluster));
    let is_listed = || a.jobs().iter().any(|job| job.object.as_deref() == Some("shop"));
    let mut owner = b.session("meridian", "CREATE DATABASE shop").await;
    let _open = a.session("shop", "").await;
    pass(15).await;
    assert!(is_listed());
    run(&mut owner, "DROP DATABASE shop").await.unwrap();
    pass(15).await;
    assert!(!is_listed());
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_slot_report_is_read_again_without_a_commit() {
    let cluster = FakeCluster::new();
    let damaged = Key(keys::subscription(0, "damaged"));
    cluster.client().put(damaged, "no record").await.unwrap();
    let node = Node::start(&cluster);
    pass(300).await;
    let before = cluster.counters().begun;
    pass(30).await;
    assert!(cluster.counters().begun > before);
    assert_eq!(node.job(Kind::SlotReports).failures, 0);
}

#[tokio::test(start_paused = true)]
async fn users_that_arrive_in_an_idle_cluster_wake_their_jobs() {
    let mut node = Node::start(&FakeCluster::new());
    let (learned, changes) = watch::channel(());
    let tasks = node.tasks.clone();
    node.running
        .spawn(async move { tasks.follow_users(Some(changes)).await });
    pass(300).await;
    let runs = || [Kind::Removals, Kind::RoleLimits].map(|kind| node.job(kind).runs);
    let before = runs();
    learned.send(()).unwrap();
    pass(10).await;
    assert_eq!(runs(), before.map(|count| count + 1));
}

#[tokio::test(start_paused = true)]
async fn jobs_sleep_through_unrelated_commits_and_find_the_build_of_another_node() {
    let cluster = FakeCluster::new();
    let [mut a, b] = [(); 2].map(|()| Node::start(&cluster));
    a.running.abort_all();
    drop(a.session("meridian", "CREATE DATABASE shop").await);
    let mut writer = a.session("shop", "CREATE TABLE t AS SELECT 1 n").await;
    let _pooled = b.session("shop", "").await;
    pass(200).await;
    let runs = || {
        let periodic = [Kind::Databases, Kind::SlotReports].map(Kind::name);
        let mut jobs = b.jobs();
        jobs.retain(|status| !periodic.contains(&status.job.as_str()));
        Vec::from_iter(jobs.into_iter().map(|status| (status.job, status.runs)))
    };
    let before = runs();
    for _ in 0..20 {
        run(&mut writer, "INSERT INTO t VALUES (2)").await.unwrap();
        pass(5).await;
    }
    assert_eq!(runs(), before);
    let subscriptions = b.tasks.engines.jobs().of_node(Kind::Subscriptions);
    assert!(!subscriptions.is_woken());

    run(&mut writer, "CREATE INDEX ASYNC ON t (n)").await.unwrap();
    pass(15).await;
    let is_built = "DO $$ BEGIN ASSERT (SELECT status FROM sys.jobs) = 'completed'; END $$";
    run(&mut writer, is_built).await.unwrap();

    cluster
        .client()
        .put(Key(keys::subscription(0, "new")), "")
        .await
        .unwrap();
    pass(12).await;
    assert!(subscriptions.is_woken());
}

#[tokio::test(start_paused = true)]
async fn whatever_a_dead_node_leaves_wakes_the_garbage_collector() {
    let cluster = FakeCluster::new();
    let client = cluster.client();
    let node = Node::start(&cluster);
    let left = [
        keys::garbage(7),
        keys::dropped_index(7, 2),
        keys::progress().into(),
        keys::heartbeat(meridian_sql::Oid(7)),
        [&keys::notifications()[..], &[1; 16]].concat().into(),
        keys::outbox_generation(0).into(),
        keys::retained_events(7),
    ];
    for key in left {
        pass(300).await;
        let before = node.job(Kind::Garbage);
        assert_eq!(before.state, "idle", "{key:?}");
        client.put(Key(key.clone()), "").await.unwrap();
        pass(12).await;
        assert_eq!(node.job(Kind::Garbage).runs, before.runs + 1, "{key:?}");
        client.delete(Key(key)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn roles_are_followed_from_the_first_one_while_a_session_is_open() {
    let cluster = FakeCluster::new();
    let [a, b] = [(); 2].map(|()| Node::start(&cluster));
    let mut admin = a.session("meridian", "").await;
    let mut session = b.session("meridian", "").await;
    let directory = session.context().directory.clone();
    pass(100).await;
    for (role, seconds) in [("ann", 12), ("bob", 3), ("cy", 3)] {
        run(&mut admin, &format!("CREATE ROLE {role}")).await.unwrap();
        pass(seconds).await;
        assert!(directory.0.roles().exists(role), "{role}");

        drop(session);
        pass(100).await;
        // This commit ends the following, and makes `databases` pause.
        cluster.client().put("other", "").await.unwrap();
        pass(3).await;
        session = b.session("meridian", "").await;
        pass(2).await;
    }
}
