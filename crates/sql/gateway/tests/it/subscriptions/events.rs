//! A worker learns of changes from events, instead of reading its records again and again.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use meridian_client::fake::FakeCluster;
use meridian_client::{Builder, Timestamp};
use meridian_sql::SqlResult;
use meridian_sql::engine::{Engine, Engines, Options};
use meridian_sql::execute::slots::present;
use meridian_sql::jobs::Kind;
use meridian_sql::peers::{Peer, Peers};
use meridian_sql::store::{Begin, Store, Transaction};
use meridian_sql_gateway::ClientStore;
use parking_lot::Mutex;

use super::publisher::{LATER, Publisher};
use super::{POSITION, Process, TABLES, engine, eventually, run};
use crate::server::{Server, rows};

/// Counts its transactions and its timers.
struct Counted(ClientStore, Arc<AtomicUsize>, Arc<AtomicUsize>);

impl Store for Counted {
    fn begin(&self, begin: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        self.1.fetch_add(1, SeqCst);
        self.0.begin(begin)
    }

    fn sleep(&self, millis: u64) -> BoxFuture<'_, ()> {
        self.2.fetch_add(1, SeqCst);
        self.0.sleep(millis)
    }
}

/// Its timers run ten times as fast.
struct Hurried(ClientStore);

impl Store for Hurried {
    fn begin(&self, begin: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        self.0.begin(begin)
    }

    fn sleep(&self, millis: u64) -> BoxFuture<'_, ()> {
        self.0.sleep(millis / 10)
    }
}

/// Keeps the questions for one other node.
#[derive(Debug, Default)]
struct Questions(Mutex<Vec<Bytes>>);

fn peer(name: &str) -> Peer {
    Peer {
        name: name.to_owned(),
        region: String::new(),
    }
}

impl Peers for Questions {
    fn own(&self) -> Peer {
        peer("own")
    }

    fn others(&self) -> Vec<Peer> {
        vec![peer("other")]
    }

    fn ask<'a>(&'a self, _: &'a Peer, question: Bytes) -> BoxFuture<'a, Result<Bytes, String>> {
        self.0.lock().push(question);
        Box::pin(ready(Ok(Bytes::new())))
    }
}

fn subscriber(store: impl Store + 'static, peers: Option<Arc<dyn Peers>>) -> Arc<Engine> {
    let options = Options {
        subscriber: Some(Arc::new(Process("one"))),
        peers,
        ..Options::default()
    };
    Engine::new(Arc::new(store), Arc::new(|| 60_000_000), options)
}

#[tokio::test]
async fn an_idle_worker_reads_nothing_until_the_job_of_its_node_has_run() {
    let (server, _) = Server::with_engine(Options::default()).await;
    let publisher = Publisher::start().await;
    let client = server.connect().await;
    rows(&client, TABLES).await;
    let other = engine(&server.cluster, "one", 0);
    run(&other, &publisher.subscription("copy_data = false")).await;
    let begun = Arc::new(AtomicUsize::new(0));
    let timers = Arc::new(AtomicUsize::new(0));
    let store = Counted(ClientStore::new(server.store()), begun.clone(), timers.clone());
    let node = Engines::new(subscriber(store, None));
    let work = tokio::spawn(node.due_subscriptions().await.unwrap().remove(0).work);
    publisher.keepalive(LATER);
    eventually(&client, POSITION, "1/0").await;
    eventually(&client, "SELECT received_lsn FROM pg_stat_subscription", "1/0").await;
    let before = begun.load(SeqCst);
    let timers_before = timers.load(SeqCst);
    publisher.answer_pings(4, LATER).await;
    // The last report may have stored a status that changed while it ran, and is then repeated.
    assert!(begun.load(SeqCst) - before <= 1);
    // A pause follows each ping, and each of these two reports. One ping may be on its way.
    let timers = timers.load(SeqCst) - timers_before;
    assert!(timers <= 4 + 2 + 1, "{timers}");

    run(&other, "ALTER SUBSCRIPTION s DISABLE").await;
    let job = node.jobs().of_node(Kind::Subscriptions);
    job.run(Box::pin(ready(Ok(())))).await;
    work.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_worker_ends_when_its_claim_is_not_renewed() {
    let (server, _) = Server::with_engine(Options::default()).await;
    let publisher = Publisher::start().await;
    rows(&server.connect().await, TABLES).await;
    let began = Instant::now();
    let clock = move || 10 * began.elapsed().as_micros() as i64;
    let options = Options {
        subscriber: Some(Arc::new(Process("one"))),
        ..Options::default()
    };
    let store = Hurried(ClientStore::new(server.store()));
    let own = Engine::new(Arc::new(store), Arc::new(clock), options);
    run(&own, &publisher.subscription("copy_data = false")).await;
    let work = Engines::new(own)
        .due_subscriptions()
        .await
        .unwrap()
        .remove(0)
        .work;
    let claimed_at = clock();
    work.await.unwrap();
    assert!(clock() - claimed_at >= 30_000_000);
}

#[tokio::test]
async fn an_idle_worker_pins_no_snapshot() {
    let (cluster, publisher) = (FakeCluster::new(), Publisher::start().await);
    let client = cluster.client_with(Builder::default().changes_tables());
    let own = subscriber(ClientStore::new(client.clone()), None);
    run(&own, TABLES).await;
    run(&own, &publisher.subscription("copy_data = false")).await;
    let node = Engines::new(own);
    let work = tokio::spawn(node.due_subscriptions().await.unwrap().remove(0).work);
    publisher.answer_pings(1, LATER).await;

    // A client pins its oldest snapshot, when that is a minute old.
    let (_later, snapshot) = present(&ClientStore::new(client)).await.unwrap();
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(70)).await;
    tokio::time::resume();
    for _ in (0..30).take_while(|_| cluster.pins() != [Timestamp(snapshot)]) {
        publisher.answer_pings(1, LATER).await;
    }
    assert_eq!(cluster.pins(), [Timestamp(snapshot)]);
    assert!(!work.is_finished());
    work.abort();
}

#[tokio::test]
async fn each_commit_that_changes_a_subscription_wakes_the_job_of_other_nodes() {
    let (server, _) = Server::with_engine(Options::default()).await;
    let publisher = Publisher::start().await;
    rows(&server.connect().await, TABLES).await;
    let questions = Arc::new(Questions::default());
    let own = subscriber(ClientStore::new(server.store()), Some(questions.clone()));
    for (text, expected) in [
        (publisher.subscription("copy_data = false").as_str(), 1),
        ("GRANT SELECT ON t TO PUBLIC", 0),
        ("BEGIN; ALTER SUBSCRIPTION s DISABLE; ROLLBACK", 0),
        ("ALTER SUBSCRIPTION s SET (disable_on_error)", 1),
        // The first commit lets the worker give up the slot.
        ("DROP SUBSCRIPTION s", 2),
    ] {
        run(&own, text).await;
        let mut asked = std::mem::take(&mut *questions.0.lock());
        asked.retain(|question| {
            let other = Engines::new(engine(&server.cluster, "one", 0));
            other.monitor().answer(question);
            other.jobs().of_node(Kind::Subscriptions).status(0).state == "scheduled"
        });
        assert_eq!(asked.len(), expected, "{text}");
    }
}
