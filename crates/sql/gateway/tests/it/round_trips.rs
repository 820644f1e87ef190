//! How often statements that write many rows read from the store, and how much.

mod serial;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use meridian_client::KvError;
use meridian_sql::catalog::{self, Catalog};
use meridian_sql::engine::{Engine, EngineSession, Options};
use meridian_sql::session::{Execution, Session};
use meridian_sql::store::{Begin, Found, KeyValue, Pages, Scan, Store, Transaction, Validation};
use meridian_sql::{Datum, SqlResult};
use meridian_sql_gateway::ClientStore;
use tokio_postgres::error::SqlState;

use super::server::{Server, code, rows};
use crate::embedded::relay::Fault;
use crate::embedded::{Embedded, Layout};

#[derive(Default)]
struct Reads {
    /// Each running `get` holds a clone.
    running: Arc<()>,
    most_running: AtomicUsize,
    calls: AtomicUsize,
    keys: AtomicUsize,
    transactions: AtomicUsize,
    /// The transactions that may write, as the executor's do.
    writable: AtomicUsize,
}

/// A store, transaction or scan whose reads are counted.
struct Counting<T>(T, Arc<Reads>);

impl Store for Counting<ClientStore> {
    fn begin(&self, begin: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        let wrap = |txn| Box::new(Counting(txn, self.1.clone())) as Box<dyn Transaction>;
        self.1.transactions.fetch_add(1, Relaxed);
        self.1.writable.fetch_add(usize::from(!begin.read_only), Relaxed);
        self.0.begin(begin).map_ok(wrap).boxed()
    }
    fn read(&self, keys: Vec<Bytes>, at: Option<u64>) -> BoxFuture<'_, SqlResult<Option<Found>>> {
        self.1.calls.fetch_add(1, Relaxed);
        self.1.keys.fetch_add(keys.len(), Relaxed);
        self.0.read(keys, at)
    }
}

impl Counting<Box<dyn Transaction>> {
    fn pages(&self, pages: Box<dyn Pages>) -> Box<dyn Pages> {
        self.1.calls.fetch_add(1, Relaxed);
        Box::new(Counting(pages, self.1.clone()))
    }
}

impl Transaction for Counting<Box<dyn Transaction>> {
    fn get(&self, keys: Vec<Bytes>, for_update: bool) -> BoxFuture<'_, SqlResult<Vec<Option<Bytes>>>> {
        self.1.calls.fetch_add(1, Relaxed);
        self.1.keys.fetch_add(keys.len(), Relaxed);
        Box::pin(async move {
            let running = self.1.running.clone();
            self.1
                .most_running
                .fetch_max(Arc::strong_count(&running) - 1, Relaxed);
            tokio::task::yield_now().await;
            self.0.get(keys, for_update).await
        })
    }
    fn scan(&self, scan: Scan) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        self.0.scan(scan).map_ok(|pages| self.pages(pages)).boxed()
    }
    fn scan_ranges(&self, ranges: Vec<(Bytes, Bytes)>) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        self.0
            .scan_ranges(ranges)
            .map_ok(|pages| self.pages(pages))
            .boxed()
    }
    fn put(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.0.put(key, value)
    }
    fn delete(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.0.delete(key)
    }
    fn validation(&self) -> Option<&dyn Validation> {
        self.0.validation()
    }
    fn commit(&self) -> BoxFuture<'_, SqlResult<()>> {
        self.0.commit()
    }
    fn rollback(&self) -> BoxFuture<'_, ()> {
        self.0.rollback()
    }
}

impl Pages for Counting<Box<dyn Pages>> {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Vec<KeyValue>>> {
        let count = |page: &Vec<KeyValue>| _ = self.1.keys.fetch_add(page.len(), Relaxed);
        self.0.next().inspect_ok(count).boxed()
    }
}

struct Database {
    engine: Arc<Engine>,
    session: EngineSession,
    reads: Arc<Reads>,
}

impl Database {
    /// A session on a new node of this cluster.
    fn on(cluster: &Embedded) -> Self {
        let client = cluster.relay.client();
        let reads = Arc::<Reads>::default();
        let store = Arc::new(Counting(ClientStore::new(client), reads.clone()));
        let engine = Engine::new(store, Arc::new(|| 0), Options::default());
        let session = engine.session("me", &[]).unwrap();
        Self {
            engine,
            session,
            reads,
        }
    }

    /// Runs statements without results. Returns how often they have read, and how many keys.
    async fn run(&mut self, text: &str) -> (usize, usize) {
        for statement in self.session.parse(text).unwrap() {
            let prepared = self.session.prepare(&statement, &[]).await.unwrap();
            self.session.execute(prepared, Vec::new()).await.unwrap();
            self.session.sync().await.unwrap();
        }
        (
            self.reads.calls.swap(0, Relaxed),
            self.reads.keys.swap(0, Relaxed),
        )
    }
}

const PARENT: &str = "CREATE TABLE parent (a int, b int, PRIMARY KEY (a, b));
    INSERT INTO parent SELECT n, n FROM generate_series(1, 2000) n";

#[tokio::test]
async fn referring_rows_are_found_in_batches_through_any_index_that_helps() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let mut database = Database::on(&cluster);
    database.run(PARENT).await;
    for index in [
        "(a, b)",
        "(b DESC, a)",
        "(b)",
        "(a, id)",
        "(a, b) WHERE b IS NOT NULL",
    ] {
        for action in ["CASCADE", "NO ACTION"] {
            let first = if action == "CASCADE" { 1 } else { 101 };
            let child = format!(
                "CREATE TABLE child (id int PRIMARY KEY, a int, b int, FOREIGN KEY (a, b) REFERENCES parent ON DELETE {action});
                CREATE INDEX ON child {index};
                INSERT INTO child SELECT n, n, n FROM generate_series({first}, 2000) n"
            );
            database.run(&child).await;
            let (calls, keys) = database.run("DELETE FROM parent WHERE a <= 100").await;
            assert!(
                calls < 15 && keys < 500,
                "{index}, {action}: {calls} calls, {keys} keys"
            );
            database
                .run("DROP TABLE child; INSERT INTO parent SELECT n, n FROM generate_series(1, 100) n")
                .await;
        }
    }
}

#[tokio::test]
async fn long_values_are_read_for_many_rows_at_once() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let mut database = Database::on(&cluster);
    let tables = "CREATE TABLE author (id int PRIMARY KEY, n int);
        CREATE TABLE post (id int PRIMARY KEY, n int, body text,
            author int DEFAULT 0 REFERENCES author ON DELETE CASCADE);
        CREATE INDEX ON post (length(body));
        INSERT INTO author SELECT generate_series(0, 60);
        INSERT INTO post SELECT id, 0, repeat('x', 5000 * least(id, 1)) FROM author";
    database.run(tables).await;
    let mut reads = Vec::new();
    for id in [0, 1] {
        let update = format!("UPDATE post SET n = 1 WHERE id = {id}");
        database.run(&update).await;
        reads.push(database.run(&update).await.0);
    }
    assert!(reads[1] <= reads[0], "{reads:?}");
    for text in [
        "UPDATE author SET n = (SELECT length(body) FROM post WHERE post.id = author.id LIMIT 1)",
        "UPDATE post SET body = repeat('x', 5000)",
        "INSERT INTO post SELECT * FROM post ON CONFLICT (id) DO UPDATE SET body = excluded.body",
        "DELETE FROM author WHERE id = 0",
    ] {
        let (calls, _) = database.run(text).await;
        assert!(calls < 30, "{text}: {calls} calls");
    }
}

#[tokio::test]
async fn comments_are_read_from_the_store_only_for_large_objects() {
    async fn calls(database: &mut Database, filter: &str) -> usize {
        let query = format!("DO 'BEGIN PERFORM FROM pg_description WHERE {filter}; END'");
        database.run(&query).await;
        database.run(&query).await.0
    }
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let database = &mut Database::on(&cluster);
    let none = calls(database, "false").await;
    assert_eq!(calls(database, "objoid = 7").await, none);
    assert_eq!(calls(database, "true").await, none);
    database
        .run("DO 'BEGIN PERFORM lo_create(7); END'; COMMENT ON LARGE OBJECT 7 IS 'seven'")
        .await;
    assert_eq!(calls(database, "classoid = ''pg_class''::regclass").await, none);
    assert_eq!(calls(database, "objoid = 7").await, none + 1);
}

#[tokio::test]
async fn foreign_keys_with_many_parents_read_concurrently() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let mut database = Database::on(&cluster);
    database.run(PARENT).await;
    let child = "CREATE TABLE child (a int, b int,
        FOREIGN KEY (a, b) REFERENCES parent, FOREIGN KEY (b, a) REFERENCES parent)";
    database.run(child).await;
    database.reads.most_running.store(0, Relaxed);
    database
        .run("INSERT INTO child SELECT n, n FROM generate_series(1, 600) n")
        .await;
    assert_eq!(database.reads.most_running.load(Relaxed), 2);
}

#[tokio::test]
async fn referenced_rows_are_read_together() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let mut database = Database::on(&cluster);
    database.run(PARENT).await;
    database
        .run("CREATE TABLE child (a int, b int, FOREIGN KEY (a, b) REFERENCES parent)")
        .await;
    let (calls, _) = database
        .run("INSERT INTO child SELECT n, n FROM generate_series(1, 500) n")
        .await;
    assert!(calls < 6, "{calls} calls");
}

#[tokio::test]
async fn a_volatile_function_without_tables_lets_keys_be_read_together() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let mut database = Database::on(&cluster);
    let setup = "CREATE FUNCTION new_key() RETURNS text LANGUAGE plpgsql
            AS 'BEGIN RETURN extract(epoch FROM now()) || gen_random_uuid()::text; END';
        CREATE TABLE item (key text PRIMARY KEY DEFAULT new_key())";
    database.run(setup).await;
    let (calls, _) = database
        .run("INSERT INTO item SELECT FROM generate_series(1, 100)")
        .await;
    assert!(calls < 6, "{calls} calls");
}

/// The reads and the new transactions of a prepared statement with one integer, once it has a plan.
async fn when_planned(database: &mut Database, text: &str) -> (usize, usize) {
    let Database { session, reads, .. } = database;
    let statement = session.parse(text).unwrap().remove(0);
    let prepared = session.prepare(&statement, &[]).await.unwrap();
    session.sync().await.unwrap();
    let mut counts = (0, 0);
    for id in 1..10 {
        session.expect_sync();
        let started = session.execute(prepared.clone(), vec![Datum::Int4(id)]).await;
        if let Execution::Rows(portal) = started.unwrap() {
            let batch = session.fetch(portal, 9).await.unwrap();
            assert_eq!(batch.rows[0][0].as_int(), Some(id.into()));
            session.close(portal);
        }
        session.sync().await.unwrap();
        counts = (reads.calls.swap(0, Relaxed), reads.transactions.swap(0, Relaxed));
    }
    counts
}

#[tokio::test]
async fn a_short_range_needs_only_a_snapshot() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let mut database = Database::on(&cluster);
    let setup = "CREATE TABLE t (id int PRIMARY KEY, code int UNIQUE, n int);
        INSERT INTO t SELECT i, i, i FROM generate_series(1, 600) i;
        ANALYZE t";
    database.run(setup).await;
    for (text, needs_executor) in [
        ("SELECT n FROM t WHERE id BETWEEN $1 AND $1 + 3", false),
        ("SELECT n FROM t WHERE code BETWEEN $1 AND $1 + 3", false),
        ("SELECT code FROM t WHERE code BETWEEN $1 AND $1 + 3", false),
        ("SELECT min(n) FROM t WHERE id BETWEEN $1 AND $1 + 3", true),
    ] {
        database.reads.writable.store(0, Relaxed);
        when_planned(&mut database, text).await;
        // The first of the nine executions has no plan yet, so it always needs the executor.
        let writable = database.reads.writable.load(Relaxed);
        assert_eq!(writable >= 9, needs_executor, "{text}: {writable}");
    }
}

#[tokio::test]
async fn a_snapshot_is_taken_by_the_first_read_of_its_statement() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let mut database = Database::on(&cluster);
    database.run("CREATE TABLE t (id int PRIMARY KEY, n int)").await;
    assert_eq!(when_planned(&mut database, "SELECT $1::int").await, (1, 0));
    let insert = "INSERT INTO t VALUES ($1, 0)";
    assert_eq!(when_planned(&mut database, insert).await.0, 1);
    database
        .run("SET meridian.read_committed = on; BEGIN ISOLATION LEVEL READ COMMITTED")
        .await;
    for text in [
        "SELECT id FROM t WHERE id = $1",
        "SELECT id FROM t WHERE id = $1 LIMIT 1",
    ] {
        assert_eq!(when_planned(&mut database, text).await, (1, 0), "{text}");
    }
}

#[tokio::test]
async fn a_commit_reads_nothing() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let mut database = Database::on(&cluster);
    database.run(PARENT).await;
    database
        .run("CREATE TABLE child (a int, b int, FOREIGN KEY (a, b) REFERENCES parent)")
        .await;
    database
        .run("BEGIN; INSERT INTO child VALUES (1, 1), (2, 2)")
        .await;
    assert_eq!(database.run("COMMIT").await, (0, 0));
}

#[tokio::test]
async fn a_load_does_not_ask_the_store_whether_its_keys_are_new() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let mut database = Database::on(&cluster);
    database
        .run("CREATE TABLE t (id int PRIMARY KEY, code text UNIQUE, n int)")
        .await;
    let load = "INSERT INTO t SELECT n, md5(n::text), n % 7 FROM generate_series(1, 20000) n";
    let (_, keys) = database.run(load).await;
    // Only for its first rows.
    assert!(keys < 3_000, "{keys} keys");
    database.run("CREATE INDEX ON t (n) INCLUDE (code)").await;
    assert_eq!(database.engine.verify().await.unwrap(), [""; 0]);
}

#[tokio::test]
async fn a_row_that_begins_to_refer_to_deleted_ones_stops_their_deletion() {
    for index in ["(a, b)", "(a)"] {
        let server = Server::open().await;
        let (deleting, other) = (server.connect().await, server.connect().await);
        let schema = format!(
            "CREATE TABLE parent (a int, b int, PRIMARY KEY (a, b));
            CREATE TABLE child (id int PRIMARY KEY, a int, b int, FOREIGN KEY (a, b) REFERENCES parent);
            CREATE INDEX ON child {index};
            INSERT INTO parent VALUES (1, 1), (1, 2), (2, 2); INSERT INTO child VALUES (1, 1, 1)"
        );
        rows(&other, &schema).await;
        rows(&deleting, "BEGIN; DELETE FROM parent WHERE b = 2").await;
        rows(&other, "UPDATE child SET b = 2").await;
        let refused = code(&deleting, "COMMIT").await;
        let codes = [
            SqlState::T_R_SERIALIZATION_FAILURE,
            SqlState::FOREIGN_KEY_VIOLATION,
        ];
        assert!(codes.contains(&refused), "{index}: {refused:?}");
        assert_eq!(rows(&other, "SELECT count(*) FROM parent").await, ["3"]);
    }
}

/// It needs the current catalog, with all temporary tables.
const LOOKING_BLOCK: &str = "DO $$ BEGIN DELETE FROM t WHERE id = 1; PERFORM to_regclass('x'); END $$";

#[tokio::test]
async fn another_node_reads_a_temporary_table_only_for_a_look_and_only_if_it_lasts() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut here, mut there) = (Database::on(&cluster), Database::on(&cluster));
    there
        .run("CREATE TABLE t (id int PRIMARY KEY); CREATE TEMP TABLE old (a int)")
        .await;
    let (plain, routine) = ("DELETE FROM t WHERE id = 1", LOOKING_BLOCK);
    here.run(routine).await;
    here.run(plain).await;
    let usual = (here.run(plain).await, here.run(routine).await);
    for (change, lasts) in [
        ("CREATE TEMP TABLE x (a int) ON COMMIT DROP", false),
        ("BEGIN; CREATE TEMP TABLE x (a int); DROP TABLE x; COMMIT", false),
        ("CREATE TEMP TABLE x (a int)", true),
        ("DROP TABLE x", true),
    ] {
        there.run(change).await;
        assert_eq!(here.run(plain).await, usual.0, "{change}");
        let further_reads = here.run(routine).await.0 - usual.1.0;
        assert_eq!(further_reads > 0, lasts, "{change}");
        assert!(further_reads <= 3, "{change}: {further_reads}");
        assert_eq!(here.run(routine).await, usual.1, "{change}");
    }
}

#[tokio::test]
async fn another_node_reads_as_much_after_many_changes_in_one_commit_as_after_one() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut here, mut there) = (Database::on(&cluster), Database::on(&cluster));
    there
        .run("CREATE TABLE t (id int PRIMARY KEY); CREATE TEMP TABLE x (a int)")
        .await;
    let statement = LOOKING_BLOCK;
    here.run(statement).await;
    there.run("TRUNCATE x").await;
    let after_one = here.run(statement).await;
    for changes in [
        "BEGIN; TRUNCATE x; SAVEPOINT s; DROP TABLE x; ROLLBACK TO s; ALTER TABLE x ADD b int; COMMIT",
        "DO $$ BEGIN FOR i IN 1..20 LOOP TRUNCATE x; END LOOP; END $$",
    ] {
        there.run(changes).await;
        assert_eq!(here.run(statement).await, after_one, "{changes}");
    }
    // Neither node takes the version of a statement for that of a later commit.
    here.run("ALTER TABLE t ADD c int").await;
    there.run("INSERT INTO t (id, c) SELECT a, b FROM x").await;
}

async fn stored_catalog(cluster: &Embedded) -> Arc<Catalog> {
    let store = ClientStore::new(cluster.store());
    let txn = store.begin(Begin::default()).await.unwrap();
    catalog::load(&*txn, &Arc::default()).await.unwrap()
}

#[tokio::test]
async fn ended_sessions_lose_their_tables_in_batches_or_after_a_failure_one_by_one() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let failure = Some(Fault::Refuse(KvError::invalid("refused")));
    for (sessions, fault, commits) in [(3, None, 1), (130, None, 2), (3, failure, 3)] {
        cluster.clear().await;
        let mut node = Database::on(&cluster);
        // The last session stays open.
        for _ in 0..=sessions {
            node.session = node.engine.session("me", &[]).unwrap();
            node.run("CREATE TEMP TABLE x (a int)").await;
        }
        let before = stored_catalog(&cluster).await;
        if let Some(fault) = fault {
            cluster.relay.inject(fault);
        }
        node.engine.collect_garbage().await.unwrap();
        let after = stored_catalog(&cluster).await;
        assert_eq!(after.version - before.version, commits, "{sessions} sessions");
        assert_eq!(after.tables().count(), 1);
        node.run("INSERT INTO x VALUES (1)").await;
    }
}
