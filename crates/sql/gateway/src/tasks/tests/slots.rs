//! A replication slot costs nothing between two commits, and has one user at a time.

use meridian_sql::session::{Confirm, Reply, Wal};
use tokio::sync::mpsc::{Receiver, channel};

use super::claims::is_true;
use super::*;

const PUBLISH: &str = "CREATE TABLE t (id int); CREATE PUBLICATION p FOR TABLE t";
const START: &str = "START_REPLICATION SLOT s LOGICAL 0/0 (proto_version '1', publication_names 'p')";
const IS_ACTIVE: &str = "(SELECT active FROM pg_replication_slots)";

/// Reads the slot until it is dropped.
struct Consumer {
    steps: Receiver<Wal>,
    confirm: Confirm,
    _reading: JoinSet<()>,
}

impl Consumer {
    async fn start(node: &Node) -> SqlResult<Self> {
        let mut session = node.session("meridian", "").await;
        session.allow_replication()?;
        let Reply::Stream(mut stream) = session.replicate(START).unwrap().await? else {
            panic!("the command begins no stream");
        };
        let ((sender, steps), mut reading) = (channel(100_000), JoinSet::new());
        reading.spawn(async move {
            while let Some(step) = stream.steps.next().await {
                sender.send(step.unwrap()).await.unwrap();
            }
        });
        Ok(Self {
            steps,
            confirm: stream.confirm,
            _reading: reading,
        })
    }

    /// The one-digit values that were inserted since the last call, and the last position.
    fn received(&mut self) -> (String, Option<u64>) {
        let steps = Vec::from_iter(std::iter::from_fn(|| self.steps.try_recv().ok()));
        let messages = steps.iter().filter_map(|step| step.data.as_ref());
        let inserts = messages.filter(|message| message[0] == b'I');
        let values = inserts.map(|message| char::from(*message.last().unwrap()));
        (values.collect(), steps.last().map(|step| step.position))
    }
}

/// Whether the nodes come to hold no lock, and to begin no transaction.
async fn rests(cluster: &FakeCluster) -> bool {
    pass(300).await;
    let begun = cluster.counters().begun;
    pass(300).await;
    cluster.counters().begun == begun && cluster.client().locks().await.unwrap().is_empty()
}

fn create(is_temporary: bool) -> String {
    format!("DO $$ BEGIN PERFORM pg_create_logical_replication_slot('s', 'pgoutput', {is_temporary}); END $$")
}

async fn exists(cluster: &FakeCluster, key: Bytes) -> bool {
    cluster.client().get(Key(key)).await.unwrap().is_some()
}

#[tokio::test(start_paused = true)]
async fn a_slot_and_the_changes_that_wait_for_it_let_the_jobs_rest() {
    let cluster = FakeCluster::new();
    let [a, b] = Node::linked(&cluster);
    let mut session = a.session("meridian", &create(false)).await;
    // The staged events of a large transaction, which the slot has not passed.
    let mark = keys::retained_events(7);
    let found = [u64::MAX, 0].map(u64::to_be_bytes).concat();
    cluster.client().put(Key(mark.clone()), found).await.unwrap();
    pass(900).await;
    let begun = cluster.counters().begun;
    pass(3_600).await;
    assert_eq!(cluster.counters().begun, begun);
    assert!(exists(&cluster, mark.clone()).await);

    let runs = || [Kind::SlotChecks, Kind::WalHead].map(|kind| b.job(kind).runs);
    let before = runs();
    cluster.client().put("other", "").await.unwrap();
    pass(100).await;
    assert!(runs().iter().zip(before).all(|(now, before)| *now > before));

    let removal = "DO $$ BEGIN PERFORM pg_drop_replication_slot('s'); END $$";
    run(&mut session, removal).await.unwrap();
    pass(200).await;
    assert!(!exists(&cluster, mark).await);
}

#[tokio::test(start_paused = true)]
async fn the_garbage_collector_sleeps_until_row_events_are_due() {
    let cluster = FakeCluster::new();
    let node = Node::start(&cluster);
    // The turn of this generation comes after 14 minutes, as if its writer's clock were ahead.
    let event = Bytes::from(
        [
            &keys::outbox_generation(5 * keys::GENERATION_MICROS)[..],
            b"event",
        ]
        .concat(),
    );
    // This mark is found after a minute, and is kept for ten more.
    let mark = keys::retained_events(7);
    for key in [&event, &mark] {
        cluster.client().put(Key(key.clone()), "").await.unwrap();
    }
    pass(200).await;
    let begun = cluster.counters().begun;
    pass(440).await;
    assert_eq!(cluster.counters().begun, begun);
    assert!(exists(&cluster, mark.clone()).await);
    pass(100).await;
    assert!(!exists(&cluster, mark).await);
    assert!(exists(&cluster, event.clone()).await);
    pass(170).await;
    assert!(!exists(&cluster, event).await);
    assert_eq!(node.job(Kind::Garbage).failures, 0);
}

#[tokio::test(start_paused = true)]
async fn a_temporary_slot_rests_from_version_23_and_is_deleted_after_its_session_or_its_node() {
    for (version, node_dies) in [(22, false), (23, false), (23, true)] {
        let cluster = FakeCluster::new();
        cluster.set_cluster_version(version);
        let [mut a, b] = Node::linked(&cluster);
        let mut owner = a.session("meridian", &create(true)).await;
        let mut other = b.session("meridian", "").await;
        assert_eq!(rests(&cluster).await, version == 23);
        cluster.set_cluster_version(23);
        assert!(is_true(&mut other, IS_ACTIVE).await);
        assert_eq!(run(&mut other, &create(false)).await.unwrap_err().code, "42710");
        let advance = "DO $$ BEGIN PERFORM pg_replication_slot_advance('s', pg_current_wal_lsn()); END $$";
        run(&mut owner, advance).await.unwrap();
        if node_dies {
            a.running.abort_all();
        } else {
            drop(owner);
        }
        pass(150).await;
        assert!(!exists(&cluster, keys::slot("s")).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_owner_leaves_the_slot_alone_that_has_got_the_name_of_its_temporary_one() {
    let cluster = FakeCluster::new();
    let [mut a, b] = Node::linked(&cluster);
    let mut owner = a.session("meridian", &create(true)).await;
    pass(60).await;
    a.running.abort_all();
    pass(5).await;
    drop(b.session("meridian", &create(false)).await);
    let removal = "DO $$ BEGIN PERFORM pg_drop_replication_slot('s'); END $$";
    assert_eq!(run(&mut owner, removal).await.unwrap_err().code, "42704");
    assert_eq!(run(&mut owner, &create(true)).await.unwrap_err().code, "42710");
    drop(owner);
    pass(150).await;
    assert!(exists(&cluster, keys::slot("s")).await);
}

#[tokio::test(start_paused = true)]
async fn a_consumer_rests_once_the_version_is_raised_and_misses_no_change() {
    let cluster = FakeCluster::new();
    cluster.set_cluster_version(22);
    let [a, b] = Node::linked(&cluster);
    let mut writer = b
        .session("meridian", &format!("{PUBLISH}; {}", create(false)))
        .await;
    let mut consumer = Consumer::start(&a).await.unwrap();
    for (value, version) in [("1", 22), ("2", 23), ("3", 23)] {
        cluster.set_cluster_version(version);
        run(&mut writer, &format!("INSERT INTO t VALUES ({value})"))
            .await
            .unwrap();
        pass(2).await;
        let (values, position) = consumer.received();
        assert_eq!(values, value);
        (consumer.confirm)(position.unwrap()).await.unwrap();
        assert_eq!(rests(&cluster).await, version == 23);
        assert_eq!(consumer.received().0, "");
        assert!(is_true(&mut writer, IS_ACTIVE).await);
        assert_eq!(Consumer::start(&b).await.err().unwrap().code, "55006");
        pass(60).await;
        assert_eq!(consumer.received().1, None, "the sender does not watch");
    }

    drop(consumer);
    let mut consumer = Consumer::start(&b).await.unwrap();
    run(&mut writer, "INSERT INTO t VALUES (4)").await.unwrap();
    assert!(rests(&cluster).await);
    assert_eq!(consumer.received().0, "4");
    drop(consumer);
    sleep(Duration::from_millis(100)).await;
    assert!(!is_true(&mut writer, IS_ACTIVE).await);
}

#[tokio::test(start_paused = true)]
async fn the_first_attempt_takes_a_slot_from_a_silent_node_whose_consumer_is_then_fenced() {
    // The first claim is not in a lease yet, and nobody asks for the lease of the second.
    for seconds in [3, 6, 300] {
        let cluster = FakeCluster::new();
        let [mut a, b] = Node::linked(&cluster);
        let work = format!("{PUBLISH}; {}; INSERT INTO t VALUES (1)", create(false));
        drop(b.session("meridian", &work).await);
        let mut late = Consumer::start(&a).await.unwrap();
        pass(seconds).await;
        a.running.abort_all();
        let stopped = Instant::now();
        // Unlike a dead one, this node still vouches for a while.
        sleep(Duration::from_millis(3_100)).await;
        let mut next = Consumer::start(&b).await.unwrap();
        assert!(stopped.elapsed() <= Duration::from_millis(8_200), "{seconds}");
        let (_, position) = late.received();
        let fenced = (late.confirm)(position.unwrap()).await;
        assert_eq!(fenced.unwrap_err().code, "55006");
        pass(1).await;
        assert_eq!(next.received().0, "1");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stalls_just_before_a_challenge_keeps_its_slot_for_four_seconds() {
    let cluster = FakeCluster::new();
    let (mut a, mut b) = (Node::start(&cluster), Node::start(&cluster));
    b.running.abort_all();
    let work = format!("{PUBLISH}; {}", create(false));
    drop(a.session("meridian", &work).await);
    let _late = Consumer::start(&a).await.unwrap();
    assert!(rests(&cluster).await);
    a.running.abort_all();
    let (stopped, tasks) = (Instant::now(), b.tasks.clone());
    b.running.spawn(async move { tasks.run().await });
    Consumer::start(&b).await.unwrap();
    assert!(stopped.elapsed() >= Duration::from_secs(4));
}

#[tokio::test(start_paused = true)]
async fn a_position_that_is_a_timestamp_advances_in_an_idle_cluster() {
    let cluster = FakeCluster::new();
    cluster.set_cluster_version(8);
    let node = Node::start(&cluster);
    let work = format!("{PUBLISH}; {}", create(false));
    drop(node.session("meridian", &work).await);
    let mut consumer = Consumer::start(&node).await.unwrap();
    pass(300).await;
    consumer.received();
    pass(10).await;
    assert!(consumer.received().1.is_some());
}
