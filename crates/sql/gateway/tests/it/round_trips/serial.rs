//! The commits and reads of inserts with serial keys. The tests decide when background work runs.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use meridian_client::KvError;
use meridian_sql::SqlResult;
use meridian_sql::engine::{Engine, Options};
use meridian_sql::session::Session;
use meridian_sql::store::{Begin, Store, Transaction};
use meridian_sql_gateway::ClientStore;
use parking_lot::Mutex;

use super::{Counting, Database, Reads};
use crate::embedded::relay::Fault;
use crate::embedded::{Embedded, Layout};

const TABLE: &str = "CREATE TABLE t (id serial PRIMARY KEY, n int)";
const WITH_PARENT: &str = "CREATE TABLE parent (n int PRIMARY KEY); INSERT INTO parent VALUES (1);
    CREATE TABLE t (id serial PRIMARY KEY, n int REFERENCES parent)";
const INSERT: &str = "INSERT INTO t (n) VALUES (1)";
const READ_COMMITTED: &str = "SET meridian.read_committed = on; BEGIN ISOLATION LEVEL READ COMMITTED;";

type Task = Shared<BoxFuture<'static, SqlResult<()>>>;

/// A store whose background work runs only when the engine or the test awaits it.
struct Delaying {
    inner: Counting<ClientStore>,
    tasks: Mutex<Vec<Task>>,
}

impl Store for Delaying {
    fn begin(&self, begin: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        self.inner.begin(begin)
    }

    fn spawn(&self, work: BoxFuture<'static, SqlResult<()>>) -> BoxFuture<'static, SqlResult<()>> {
        let task = work.shared();
        self.tasks.lock().push(task.clone());
        task.boxed()
    }
}

struct Node {
    database: Database,
    store: Arc<Delaying>,
    seconds: Arc<AtomicI64>,
}

impl Node {
    fn on(cluster: &Embedded) -> Self {
        let client = cluster.relay.client();
        let (reads, seconds) = (Arc::<Reads>::default(), Arc::<AtomicI64>::default());
        let store = Arc::new(Delaying {
            inner: Counting(ClientStore::new(client), reads.clone()),
            tasks: Mutex::default(),
        });
        let time = seconds.clone();
        let clock = Arc::new(move || time.load(Relaxed) * 1_000_000);
        let engine = Engine::new(store.clone(), clock, Options::default());
        let session = engine.session("me", &[]).unwrap();
        let database = Database {
            engine,
            session,
            reads,
        };
        Self {
            database,
            store,
            seconds,
        }
    }

    /// Runs statements that were prepared before. Returns how often the last one has read.
    async fn run(&mut self, text: &str) -> usize {
        let Database { session, reads, .. } = &mut self.database;
        for statement in session.parse(text).unwrap() {
            let prepared = session.prepare(&statement, &[]).await.unwrap();
            session.sync().await.unwrap();
            reads.calls.store(0, Relaxed);
            session.execute(prepared, Vec::new()).await.expect(text);
            session.sync().await.expect(text);
        }
        reads.calls.load(Relaxed)
    }

    async fn assert(&mut self, query: &str) {
        self.run(&format!("DO $$ BEGIN ASSERT (SELECT {query}); END $$"))
            .await;
    }

    /// Takes these values one by one.
    async fn takes(&mut self, first: i64, last: i64) {
        let each = format!("FOR i IN {first}..{last} LOOP ASSERT nextval('t_id_seq') = i; END LOOP");
        self.run(&format!("DO $$ BEGIN {each}; END $$")).await;
    }

    /// Returns how many tasks were started since the last call.
    async fn finish_background(&self) -> usize {
        let tasks = std::mem::take(&mut *self.store.tasks.lock());
        futures::future::try_join_all(tasks).await.unwrap().len()
    }
}

async fn two_nodes(cluster: &Embedded, schema: &str) -> (Node, Node) {
    cluster.clear().await;
    let (mut a, b) = (Node::on(cluster), Node::on(cluster));
    a.run(schema).await;
    (a, b)
}

#[tokio::test]
async fn a_thousand_rows_need_one_reservation() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let list = |item: &str| vec![item; 1_000].join(",");
    for rows in [
        format!("(n) VALUES {}", list("(1)")),
        format!("VALUES {}", list("(DEFAULT, 1)")),
        format!("(n) SELECT unnest('{{{}}}'::int[])", list("1")),
        "(n) SELECT n FROM generate_series(1, 1000) n".to_owned(),
        "(n) SELECT random() FROM generate_series(1, 1000)".to_owned(),
    ] {
        let (mut a, _) = two_nodes(&cluster, TABLE).await;
        let before = cluster.relay.requests().commits;
        a.run(&format!("INSERT INTO t {rows}")).await;
        a.finish_background().await;
        assert_eq!(cluster.relay.requests().commits - before, 2, "{rows:.40}");
        a.assert("max(id) = 1000 AND count(*) = 1000 FROM t").await;
    }
}

#[tokio::test]
async fn a_copy_of_a_thousand_rows_needs_one_reservation() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut a, _) = two_nodes(&cluster, TABLE).await;
    a.run("INSERT INTO t VALUES (0, 0)").await;
    let (before, session) = (cluster.relay.requests().commits, &mut a.database.session);
    let statements = session.parse("COPY t (n) FROM STDIN").unwrap();
    let prepared = session.prepare(&statements[0], &[]).await.unwrap();
    session.execute(prepared, Vec::new()).await.unwrap();
    session.copy_in("1\n".repeat(1_000).into()).await.unwrap();
    session.copy_end(None).await.unwrap();
    session.sync().await.unwrap();
    assert_eq!(cluster.relay.requests().commits - before, 2);
}

#[tokio::test]
async fn ten_thousand_values_need_one_more_in_the_background() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut a, _) = two_nodes(&cluster, TABLE).await;
    let before = cluster.relay.requests().commits;
    a.assert("max(n) = 10000 FROM (SELECT nextval('t_id_seq') n FROM generate_series(1, 10000)) s")
        .await;
    assert_eq!(a.finish_background().await, 1);
    assert_eq!(cluster.relay.requests().commits - before, 2);
}

#[tokio::test]
async fn steady_inserts_wait_for_no_reservation() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut a, mut b) = two_nodes(&cluster, TABLE).await;
    a.run(INSERT).await;
    for row in 2..=140 {
        a.seconds.store(row / 10, Relaxed);
        let before = cluster.relay.requests().commits;
        a.run(INSERT).await;
        assert_eq!(cluster.relay.requests().commits - before, 1, "row {row}");
        a.finish_background().await;
    }
    a.assert("max(id) = 140 FROM t").await;
    b.assert("last_value = 3 * 64 FROM t_id_seq").await;
}

#[tokio::test]
async fn a_change_voids_the_block_that_is_reserved_ahead() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    for (change, next) in [
        ("DO $$ BEGIN PERFORM setval('t_id_seq', 64); END $$", 65),
        ("DO $$ BEGIN PERFORM setval('t_id_seq', 5, false); END $$", 5),
        ("ALTER SEQUENCE t_id_seq RESTART 7", 7),
        ("ALTER SEQUENCE t_id_seq INCREMENT 10", 50),
    ] {
        for (is_local, is_in_flight) in [(true, true), (true, false), (false, true), (false, false)] {
            let (mut a, mut b) = two_nodes(&cluster, TABLE).await;
            a.takes(1, 40).await;
            if !is_in_flight {
                assert_eq!(a.finish_background().await, 1);
            }
            let changing = if is_local { &mut a } else { &mut b };
            changing.run(change).await;
            a.finish_background().await;
            a.run(INSERT).await;
            a.assert(&format!("id = {next} FROM t")).await;
        }
    }
}

#[tokio::test]
async fn a_delayed_or_refused_reservation_leaves_no_gap() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    for is_refused in [false, true] {
        let (mut a, _) = two_nodes(&cluster, TABLE).await;
        a.takes(1, 40).await;
        if is_refused {
            cluster.relay.inject(Fault::Refuse(KvError::invalid("refused")));
        }
        a.assert("last_value = 40 FROM t_id_seq").await;
        assert_eq!(a.finish_background().await, 1);
        a.takes(41, 100).await;
    }
}

#[tokio::test]
async fn a_trickle_gives_a_large_block_back() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut a, mut b) = two_nodes(&cluster, TABLE).await;
    a.run("INSERT INTO t (n) SELECT generate_series(1, 300)").await;
    b.assert("last_value > 1000 FROM t_id_seq").await;
    for value in 301..380 {
        a.seconds.fetch_add(1, Relaxed);
        a.takes(value, value).await;
        a.finish_background().await;
    }
    b.assert("nextval('t_id_seq') BETWEEN 380 AND 480").await;
}

#[tokio::test]
async fn a_short_sequence_is_not_reserved_ahead() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut a, mut b) = two_nodes(&cluster, TABLE).await;
    a.run("ALTER SEQUENCE t_id_seq MAXVALUE 1000").await;
    a.takes(1, 100).await;
    assert_eq!(a.finish_background().await, 0);
    b.assert("nextval('t_id_seq') < 120").await;
}

#[tokio::test]
async fn an_insert_reads_its_key_its_parent_and_its_epoch_together() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    for begin in ["", READ_COMMITTED] {
        let (mut a, _) = two_nodes(&cluster, WITH_PARENT).await;
        a.run(&format!("{begin} {INSERT}")).await;
        let for_keys_alone = a.run("INSERT INTO parent VALUES (2), (3)").await;
        assert_eq!(a.run(INSERT).await, for_keys_alone, "{begin}");
    }
}

#[tokio::test]
async fn a_first_insert_from_a_query_needs_no_read_for_its_epoch() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut a, _) = two_nodes(&cluster, TABLE).await;
    a.run(INSERT).await;
    let with_given_keys = a.run("INSERT INTO t (id) SELECT generate_series(8, 9)").await;
    let with_serial_keys = a.run("INSERT INTO t (n) SELECT generate_series(8, 9)").await;
    assert_eq!(with_serial_keys, with_given_keys);
}

#[tokio::test]
async fn a_void_value_causes_no_error_and_no_gap_in_another_sequence() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    for check in ["", "CHECK (id <> 2)"] {
        let table = format!("CREATE TABLE t (id serial PRIMARY KEY {check}, other serial, n int)");
        let (mut a, mut b) = two_nodes(&cluster, &table).await;
        a.run(&format!("{READ_COMMITTED} {INSERT}")).await;
        b.run("INSERT INTO t VALUES (3, 0, 0)").await;
        b.assert("setval('t_id_seq', 10) = 10").await;
        a.run("INSERT INTO t (n) VALUES (2), (2)").await;
        a.assert("array_agg(id * 10 + other ORDER BY id) = '{112,123}' FROM t WHERE n = 2")
            .await;
    }
}

#[tokio::test]
async fn a_loop_reads_no_key_for_each_row_and_still_finds_duplicates() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut a, _) = two_nodes(&cluster, WITH_PARENT).await;
    a.run("INSERT INTO t VALUES (100, NULL)").await;
    let body = format!(
        "DO $$ BEGIN
            INSERT INTO t VALUES (150, NULL);
            FOR i IN 1..200 LOOP
                BEGIN {INSERT}; EXCEPTION WHEN unique_violation THEN NULL; END;
            END LOOP;
        END $$"
    );
    let reads = a.run(&body).await;
    assert!(reads < 40, "{reads} reads");
    a.assert("count(*) = 200 AND count(n) = 198 FROM t").await;
}
