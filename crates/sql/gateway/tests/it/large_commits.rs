//! Transactions that commit as layers, on two nodes whose ordinary commits take 20 keys.

mod undo;
mod unpublished;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures::SinkExt;
use futures::future::{BoxFuture, join};
use meridian_client::{Key, KeyRange, RangeChange, ScanOptions};
use meridian_sql::SqlResult;
use meridian_sql::catalog::{FIRST_AHEAD, keys};
use meridian_sql::engine::{Engine, Options};
use meridian_sql::execute::TempSpace;
use meridian_sql::roles::SharedDirectory;
use meridian_sql::store::{Begin, Found, Locker, Store, Transaction};
use meridian_sql::transaction::{Thresholds, listed_layers};
use meridian_sql_gateway::ClientStore;
use meridian_sql_types::memory::{Budget, Held};
use meridian_types::{Lock, LockEntry, LockMode, LockRequest, LockWait, LockerId};
use tokio::sync::{Mutex, Notify};
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::builds::sorted::{NoFolds, has_layer, sorting_engine};
use crate::embedded::{Embedded, Layout};
use crate::nodes::answer;
use crate::server::{Server, code, error, rows};
use crate::waits::script::eventually;

const SUMS: &str = "SELECT count(*), sum(n) FROM t";

/// Lets a test act between a commit's listing of the locks and its publication.
#[derive(Default)]
struct Listings {
    made: Notify,
    /// No listing returns while this is locked.
    gate: Mutex<()>,
    /// No task starts while this is locked, and so no fold.
    tasks: Mutex<()>,
    /// Counts the pauses before chunks, which are too small for a whole millisecond.
    pauses: AtomicUsize,
}

struct PausingStore(ClientStore, Arc<Listings>);

impl Store for PausingStore {
    fn begin(&self, begin: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        self.0.begin(begin)
    }

    fn read(&self, keys: Vec<Bytes>, at: Option<u64>) -> BoxFuture<'_, SqlResult<Option<Found>>> {
        self.0.read(keys, at)
    }

    fn locker(&self, id: LockerId) -> Option<Arc<dyn Locker>> {
        self.0.locker(id)
    }

    fn locks(&self) -> BoxFuture<'_, SqlResult<Vec<LockEntry>>> {
        Box::pin(async {
            let listed = self.0.locks().await;
            self.1.made.notify_waiters();
            drop(self.1.gate.lock().await);
            listed
        })
    }

    fn spawn(&self, work: BoxFuture<'static, SqlResult<()>>) -> BoxFuture<'static, SqlResult<()>> {
        let listings = self.1.clone();
        self.0.spawn(Box::pin(async move {
            drop(listings.tasks.lock().await);
            work.await
        }))
    }

    fn sleep(&self, millis: u64) -> BoxFuture<'_, ()> {
        self.1.pauses.fetch_add(usize::from(millis == 0), Relaxed);
        self.0.sleep(millis)
    }
}

struct Cluster {
    /// Those of the first node.
    listings: Arc<Listings>,
    engine: Arc<Engine>,
    servers: Vec<Server>,
}

impl Cluster {
    /// With a table of 200 rows, and a session on each node.
    async fn open(parameters: &str) -> (Self, Client, Client) {
        Self::within(Arc::default(), parameters).await
    }

    async fn within(budget: Arc<Budget>, parameters: &str) -> (Self, Client, Client) {
        let cluster = Arc::new(Embedded::start(Layout::WITHOUT_SQL).await);
        let (mut engines, mut servers) = (Vec::new(), Vec::new());
        let listings = Arc::<Listings>::default();
        for is_first in [true, false] {
            let options = Options {
                temp_space: Some(TempSpace::in_memory(256 << 10)),
                transactions: Thresholds {
                    buffer_bytes: 4 << 10,
                    commit_keys: 20,
                    ..Thresholds::default()
                },
                load_rows: 10,
                ..Options::default()
            };
            let store = ClientStore::new(cluster.store());
            let store: Arc<dyn Store> = if is_first {
                Arc::new(PausingStore(store, listings.clone()))
            } else {
                Arc::new(store)
            };
            let engine = Engine::with_budget(
                store,
                Arc::new(|| 1),
                options,
                SharedDirectory::default(),
                budget.clone(),
            );
            servers.push(Server::of_engine(cluster.clone(), engine.clone()).await);
            engines.push(engine);
        }
        let (a, b) = (
            servers[0].connect_with(parameters).await,
            servers[1].connect_with(parameters).await,
        );
        let schema = "CREATE TABLE t (id int PRIMARY KEY, code int UNIQUE, n int); CREATE INDEX ON t (n)";
        rows(&a, schema).await;
        rows(&a, "INSERT INTO t SELECT g, g, 1 FROM generate_series(1, 200) g").await;
        let engine = engines.remove(0);
        (
            Self {
                listings,
                engine,
                servers,
            },
            a,
            b,
        )
    }

    /// A session on a further node, whose commits of over 80 keys leave their layers unfolded.
    async fn connect_without_folds(&mut self, parameters: &str) -> Client {
        let cluster = self.servers[0].cluster.clone();
        let engine = sorting_engine(NoFolds(Arc::new(ClientStore::new(cluster.store()))), 0);
        let server = Server::of_engine(cluster, engine).await;
        let client = server.connect_with(parameters).await;
        self.servers.push(server);
        client
    }

    /// No commit can fold the only layer as a whole while the returned locker has its lock.
    async fn stall_awaited_fold(&self) -> Arc<dyn Locker> {
        let client = self.servers[1].store();
        let list = client.get(Key(keys::layers())).await.unwrap();
        let (number, _) = listed_layers(list.as_ref()).unwrap()[0];
        let request = LockRequest {
            locks: vec![Lock {
                key: Key(keys::table_version(number)),
                mode: LockMode::Exclusive,
            }],
            watched: Vec::new(),
            wait: LockWait::Patiently,
            is_firm: true,
        };
        let (session, scope) = (1, 0);
        let locker = ClientStore::new(client)
            .locker(LockerId { session, scope })
            .unwrap();
        locker.lock(request).await.unwrap();
        locker
    }

    /// Indexes match their tables, and no block or abandoned row is left.
    async fn assert_clean(&self) {
        assert_eq!(self.engine.verify().await.unwrap(), [""; 0]);
        self.engine.fold_layers().await.unwrap();
        self.engine.collect_garbage().await.unwrap();
        let leased = KeyRange::new(Key(keys::table(FIRST_AHEAD).0), Key(keys::table(u32::MAX).0));
        let client = self.servers[0].store();
        assert!(
            client
                .scan(leased, ScanOptions::default())
                .await
                .unwrap()
                .is_empty()
        );
    }
}

const READ_COMMITTED: &str = "options='-c meridian.read_committed=on'";

async fn copy(client: &Client, table: &str, ids: std::ops::Range<i32>) -> u64 {
    let sink = client
        .copy_in(&format!("COPY {table} (id) FROM STDIN"))
        .await
        .unwrap();
    let mut sink = std::pin::pin!(sink);
    let data: String = ids.map(|id| format!("{id}\n")).collect();
    sink.send(Bytes::from(data)).await.unwrap();
    sink.finish().await.unwrap()
}

#[tokio::test]
async fn a_large_transaction_reads_its_writes_and_shows_them_at_its_commit() {
    let (cluster, a, b) = Cluster::open("").await;
    rows(
        &a,
        "BEGIN; UPDATE t SET n = 2, code = -code; SAVEPOINT s; DELETE FROM t WHERE id > 10",
    )
    .await;
    assert_eq!(rows(&a, SUMS).await, ["10|20"]);
    rows(&a, "ROLLBACK TO s").await;
    assert_eq!(
        code(
            &a,
            "INSERT INTO t SELECT g, 900 - 2 * g FROM generate_series(201, 500) g"
        )
        .await,
        SqlState::UNIQUE_VIOLATION
    );
    rows(&a, "ROLLBACK TO s; DELETE FROM t WHERE code < -150").await;
    assert_eq!(
        rows(&a, "SELECT min(code), max(id) FROM t WHERE n = 2").await,
        ["-150|150"]
    );
    rows(&b, &format!("BEGIN; {SUMS}")).await;
    rows(&a, "COMMIT").await;
    assert_eq!(
        rows(&b, &format!("{SUMS}; COMMIT; {SUMS}")).await,
        ["200|200", "150|300"]
    );
    cluster.assert_clean().await;
}

#[tokio::test]
async fn writers_of_other_rows_need_no_replay() {
    let (cluster, a, b) = Cluster::open("").await;
    // A rollback to a savepoint rules a replay out.
    let begin = "BEGIN; SAVEPOINT s; ROLLBACK TO s";
    for (first, second) in [(&a, &b), (&b, &a)] {
        rows(&a, &format!("{begin}; UPDATE t SET n = n + 1 WHERE id <= 100")).await;
        rows(&b, &format!("{begin}; UPDATE t SET n = n + 10 WHERE id = 150")).await;
        rows(first, "COMMIT").await;
        rows(second, "COMMIT").await;
    }
    assert_eq!(rows(&a, SUMS).await, ["200|420"]);
    cluster.assert_clean().await;
}

#[tokio::test]
async fn a_shared_lock_on_another_row_needs_no_replay() {
    let (cluster, a, b) = Cluster::open("").await;
    rows(&a, "BEGIN; SAVEPOINT s; ROLLBACK TO s").await;
    rows(&a, "UPDATE t SET n = 2 WHERE id <= 150").await;
    rows(&b, "BEGIN; SELECT FROM t WHERE id = 170 FOR SHARE").await;
    rows(&b, "INSERT INTO t VALUES (201, 201, 1); COMMIT").await;
    rows(&a, "COMMIT").await;
    assert_eq!(rows(&a, SUMS).await, ["201|351"]);
    cluster.assert_clean().await;
}

#[tokio::test]
async fn a_conflict_names_the_row_and_leaves_nothing() {
    let (cluster, a, b) = Cluster::open("").await;
    rows(&a, &format!("BEGIN; UPDATE t SET n = n + 1; {SUMS}")).await;
    rows(&b, "UPDATE t SET n = 11 WHERE id = 77").await;
    let refused = error(&a, "COMMIT").await;
    assert!(refused.detail().unwrap().contains("(id)=(77)"), "{refused:?}");
    assert_eq!(rows(&a, SUMS).await, ["200|210"]);
    cluster.assert_clean().await;
}

#[tokio::test]
async fn large_statements_get_through_on_a_busy_table() {
    for parameters in ["", READ_COMMITTED] {
        let (cluster, a, b) = Cluster::open(parameters).await;
        let large = async {
            for _ in 0..3 {
                rows(&a, "UPDATE t SET n = n + 1").await;
            }
        };
        let small = async {
            for id in 1..=60 {
                rows(
                    &b,
                    &format!("BEGIN; UPDATE t SET n = n + 1 WHERE id = {id}; COMMIT"),
                )
                .await;
            }
        };
        join(large, small).await;
        assert_eq!(rows(&b, SUMS).await, ["200|860"]);
        cluster.assert_clean().await;
    }
}

/// A transaction that changes an old row needs an ordinary layer for its new ones too.
const TOUCH: &str = "UPDATE t SET n = n WHERE id = 200";

/// Inserts 1,000 rows beside another writer, so that the commit leaves its fold behind.
async fn leave_fold(cluster: &Cluster, a: &Client, b: &Client) {
    rows(
        a,
        &format!("BEGIN; {TOUCH}; INSERT INTO t SELECT g, g, 1 FROM generate_series(201, 1200) g"),
    )
    .await;
    rows(b, "UPDATE t SET n = 2 WHERE id = 1").await;
    rows(a, "COMMIT").await;
    let layers = cluster.servers[0].store().get(Key(keys::layers())).await.unwrap();
    assert!(!meridian_sql::transaction::has_no_layers(layers.as_ref()));
}

#[tokio::test]
async fn analyze_counts_the_rows_of_a_layer() {
    let (cluster, a, b) = Cluster::open("").await;
    leave_fold(&cluster, &a, &b).await;
    rows(&a, "ANALYZE t").await;
    assert_eq!(
        rows(&a, "SELECT reltuples FROM pg_class WHERE relname = 't'").await,
        ["1200"]
    );
}

#[tokio::test]
async fn lock_timeout_does_not_fail_a_schema_change_on_the_fold_of_its_backfill() {
    for parameters in ["", READ_COMMITTED] {
        let (cluster, a, b) = Cluster::open(parameters).await;
        leave_fold(&cluster, &a, &b).await;
        rows(&a, "SET lock_timeout = 20; ALTER TABLE t ALTER n SET NOT NULL").await;
        assert_eq!(rows(&b, SUMS).await, ["1200|1201"]);
        cluster.assert_clean().await;
    }
}

#[tokio::test]
async fn lock_timeout_ends_the_wait_of_a_commit_for_a_fold_if_its_locks_stop_writers() {
    let (mut cluster, _, b) = Cluster::open("").await;
    let loader = cluster.connect_without_folds("").await;
    // The second commit is cautious, and locks only after a refusal.
    for (round, first) in [(1, "SELECT pg_advisory_xact_lock(1);"), (2, "")] {
        let change = format!("BEGIN; {first} ALTER TABLE t ADD more int; SET LOCAL lock_timeout = 1");
        rows(&b, &change).await;
        let load = format!("{TOUCH}; INSERT INTO t SELECT {round}000 + generate_series(1, 100)");
        rows(&loader, &load).await;
        let fold = cluster.stall_awaited_fold().await;
        // This timeout only ends a failed test.
        let found = tokio::time::timeout(Duration::from_secs(30), answer(&b, "COMMIT")).await;
        assert_eq!(found.unwrap(), "error 55P03", "{first}");
        fold.unlock_all().await;
        cluster.engine.fold_layers().await.unwrap();
    }
}

#[tokio::test]
async fn large_commits_pass_an_unfolded_layer_of_their_table() {
    for parameters in ["", READ_COMMITTED] {
        let (mut cluster, _, b) = Cluster::open(parameters).await;
        let loader = cluster.connect_without_folds(parameters).await;
        let insert = |ids: &str, n: i32| {
            format!("{TOUCH}; INSERT INTO t SELECT g, g, {n} FROM generate_series({ids}) g")
        };
        rows(&loader, &insert("1001, 1100", 2)).await;
        rows(&b, &insert("1101, 1200", 3)).await;
        rows(&b, "UPDATE t SET n = n + 1 WHERE id BETWEEN 1091 AND 1110").await;
        let twin = "INSERT INTO t SELECT g + 2000, g, 1 FROM generate_series(970, 1001) g";
        assert_eq!(answer(&b, twin).await, "error 23505");
        assert!(has_layer(&ClientStore::new(cluster.servers[1].store())).await);
        assert_eq!(rows(&b, SUMS).await, ["400|720"]);
        assert_eq!(rows(&b, "SELECT count(*) FROM t WHERE n = 3").await, ["100"]);
        cluster.assert_clean().await;
        assert_eq!(rows(&b, SUMS).await, ["400|720"]);
    }
}

#[tokio::test]
async fn staging_pauses_for_a_writer_of_another_node_except_under_a_table_lock() {
    let (cluster, a, b) = Cluster::open("").await;
    rows(&a, "CREATE TABLE other ()").await;
    let pauses = async |lock: &str| {
        rows(
            &a,
            &format!("BEGIN; {lock}; UPDATE t SET n = n + 1 WHERE id > 100"),
        )
        .await;
        rows(&b, "UPDATE t SET n = n + 1 WHERE id = 1").await;
        cluster.listings.pauses.store(0, Relaxed);
        rows(&a, "COMMIT").await;
        cluster.listings.pauses.load(Relaxed)
    };
    // The repetition of a refused commit counts as one.
    assert!(pauses("LOCK other IN SHARE MODE").await <= 1);
    // On a slow machine, the write can be too old by the time that staging looks for it.
    for _ in 0..20 {
        if pauses("LOCK other IN ROW SHARE MODE").await > 2 {
            return;
        }
    }
    panic!("staging never pauses");
}

#[tokio::test]
async fn a_deletion_that_has_waited_for_a_large_commit_cascades_to_its_rows() {
    let (mut cluster, _, b) = Cluster::open(READ_COMMITTED).await;
    let a = cluster.connect_without_folds(READ_COMMITTED).await;
    let observer = cluster.servers[1].connect_with("").await;
    let child = "CREATE TABLE child (id int PRIMARY KEY, parent int REFERENCES t ON DELETE CASCADE);
        CREATE INDEX ON child (parent); INSERT INTO child VALUES (0)";
    rows(&a, child).await;
    let insert =
        "BEGIN; DELETE FROM child; INSERT INTO child SELECT g, 1 + g / 100 FROM generate_series(1, 100) g";
    rows(&a, insert).await;
    let commit = async {
        eventually(&observer, "SELECT count(*) FROM pg_locks WHERE NOT granted", "1").await;
        rows(&a, "COMMIT").await
    };
    join(rows(&b, "BEGIN; DELETE FROM t WHERE id = 2"), commit).await;
    assert!(has_layer(&ClientStore::new(cluster.servers[1].store())).await);
    assert_eq!(rows(&b, "SELECT count(*) FROM child").await, ["99"]);
    rows(&b, "COMMIT").await;
    cluster.assert_clean().await;
}

#[tokio::test]
async fn a_large_deletion_waits_for_key_share() {
    let (_cluster, a, b) = Cluster::open("").await;
    let delete = "DELETE FROM t WHERE id > 1";
    rows(&b, "BEGIN; SELECT n FROM t WHERE id = 7 FOR KEY SHARE").await;
    rows(&a, "SET lock_timeout = 50").await;
    assert_eq!(code(&a, delete).await, SqlState::LOCK_NOT_AVAILABLE);
    rows(&b, "COMMIT").await;
    rows(&a, "RESET lock_timeout").await;
    rows(&a, delete).await;
    assert_eq!(rows(&b, SUMS).await, ["1|1"]);
}

#[tokio::test]
async fn a_large_commit_waits_for_the_holder_of_one_of_its_rows() {
    let (cluster, a, b) = Cluster::open(READ_COMMITTED).await;
    rows(&b, "BEGIN; SELECT n FROM t WHERE id = 7 FOR UPDATE").await;
    rows(&a, "SET lock_timeout = 50").await;
    assert_eq!(
        code(&a, "UPDATE t SET n = n * 2").await,
        SqlState::LOCK_NOT_AVAILABLE
    );
    let holder = async {
        while rows(&b, "SELECT count(*) FROM pg_locks WHERE NOT granted").await == ["0"] {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        rows(&b, "UPDATE t SET n = 5 WHERE id = 7; COMMIT").await
    };
    rows(&a, "RESET lock_timeout").await;
    join(rows(&a, "UPDATE t SET n = n * 2"), holder).await;
    assert_eq!(
        rows(&b, "SELECT n FROM t WHERE id IN (7, 8) ORDER BY id").await,
        ["10", "2"]
    );
    cluster.assert_clean().await;
}

#[tokio::test]
async fn a_lock_that_a_large_commit_has_held_up_returns_the_new_row() {
    let (cluster, a, b) = Cluster::open(READ_COMMITTED).await;
    rows(&a, "BEGIN; UPDATE t SET n = 2").await;
    let holder = async {
        while rows(&a, "SELECT count(*) FROM pg_locks WHERE NOT granted").await == ["0"] {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        rows(&a, "COMMIT").await
    };
    // The fold comes to this row last.
    let (locked, _) = join(
        rows(&b, "BEGIN; SELECT n FROM t WHERE id = 200 FOR UPDATE"),
        holder,
    )
    .await;
    assert_eq!(locked, ["2"]);
    rows(&b, "UPDATE t SET n = 3 WHERE id = 200; COMMIT").await;
    cluster.assert_clean().await;
}

#[tokio::test]
async fn cursors_follow_the_keys_that_a_layer_changes_before_and_after_its_fold() {
    let (cluster, a, b) = Cluster::open(READ_COMMITTED).await;
    let declare = |name| format!("DECLARE {name} CURSOR FOR SELECT id - code FROM t ORDER BY id FOR SHARE");
    rows(&b, &format!("BEGIN; {}", declare("early"))).await;
    let listings = &cluster.listings;
    let (gate, listed) = (listings.gate.lock().await, listings.made.notified());
    let reader = async {
        listed.await;
        let _fold = listings.tasks.lock().await;
        drop(gate);
        eventually(&b, "SELECT min(id) FROM t", "2").await;
        rows(&b, &declare("late")).await;
        assert_eq!(rows(&b, "FETCH 5 early").await, ["1"; 5]);
    };
    join(reader, rows(&a, "UPDATE t SET id = id + 1")).await;
    rows(&a, "UPDATE t SET id = 1200 WHERE code = 200").await;
    for (name, unmoved) in [("early", 194), ("late", 199)] {
        let expected = [vec!["1"; unmoved], vec!["1000"]].concat();
        assert_eq!(rows(&b, &format!("FETCH ALL {name}")).await, expected);
    }
    rows(&b, "COMMIT").await;
    cluster.assert_clean().await;
}

#[tokio::test]
async fn two_sessions_load_one_empty_table_concurrently() {
    for parameters in ["", READ_COMMITTED] {
        let (cluster, a, b) = Cluster::open(parameters).await;
        rows(&a, "CREATE TABLE e (id int PRIMARY KEY, number serial UNIQUE)").await;
        for (client, ids) in [(&a, 0..100), (&b, 200..300)] {
            rows(client, "BEGIN").await;
            assert_eq!(copy(client, "e", ids).await, 100);
        }
        join(rows(&a, "COMMIT"), rows(&b, "COMMIT")).await;
        assert_eq!(rows(&a, "SELECT count(DISTINCT number) FROM e").await, ["200"]);
        cluster.assert_clean().await;
    }
}

#[tokio::test]
async fn a_foreign_key_holds_between_large_transactions() {
    for is_child_first in [true, false] {
        let (cluster, a, b) = Cluster::open("").await;
        rows(&a, "CREATE TABLE child (id int PRIMARY KEY REFERENCES t)").await;
        rows(&a, "BEGIN; INSERT INTO child SELECT generate_series(1, 101)").await;
        rows(&b, "BEGIN; DELETE FROM t WHERE id > 100").await;
        let (first, second) = if is_child_first { (&a, &b) } else { (&b, &a) };
        rows(first, "COMMIT").await;
        assert_eq!(code(second, "COMMIT").await, SqlState::T_R_SERIALIZATION_FAILURE);
        cluster.assert_clean().await;
    }
}

#[tokio::test]
async fn a_savepoint_undoes_changes_of_rows_that_were_loaded_in_bulk() {
    let (cluster, a, b) = Cluster::open("").await;
    rows(&a, "BEGIN; CREATE TABLE e (id int PRIMARY KEY)").await;
    copy(&a, "e", 0..100).await;
    rows(
        &a,
        "SAVEPOINT s; DELETE FROM e WHERE id < 90; TRUNCATE e; ROLLBACK TO s; DELETE FROM e WHERE id < 40",
    )
    .await;
    copy(&a, "e", 100..150).await;
    rows(&a, "COMMIT").await;
    cluster.engine.collect_garbage().await.unwrap();
    assert_eq!(
        rows(&b, "SELECT count(*), min(id) FROM e; DROP TABLE e").await,
        ["110|40"]
    );
    cluster.assert_clean().await;
}

#[tokio::test]
async fn the_token_of_a_large_transaction_tells_its_outcome() {
    let (cluster, a, b) = Cluster::open("").await;
    let token = rows(
        &a,
        "BEGIN; UPDATE t SET n = 2 WHERE id <= 100; SHOW meridian.commit_token",
    )
    .await;
    rows(&b, "DELETE FROM t WHERE id = 200").await;
    rows(&a, "COMMIT").await;
    let outcome = format!("SELECT meridian.outcome('{}'); {SUMS}", token[0]);
    assert_eq!(rows(&b, &outcome).await, ["committed", "199|299"]);
    cluster.assert_clean().await;
}

#[tokio::test]
async fn writes_beyond_the_temporary_space_fail_their_statement_with_advice_that_helps() {
    let (_cluster, a, _) = Cluster::open("").await;
    rows(&a, "CREATE TABLE e (id int PRIMARY KEY, pad text DEFAULT (gen_random_uuid()::text || gen_random_uuid()) UNIQUE)").await;
    rows(&a, "BEGIN; UPDATE t SET n = 2; SAVEPOINT s").await;
    let refused = error(&a, "INSERT INTO e SELECT generate_series(1, 1000000)").await;
    assert_eq!(*refused.code(), SqlState::CONFIGURATION_LIMIT_EXCEEDED);
    assert!(
        refused.hint().unwrap().starts_with("Write fewer rows"),
        "{refused:?}"
    );
    rows(
        &a,
        "ROLLBACK TO s; INSERT INTO e SELECT generate_series(1, 100); COMMIT",
    )
    .await;
    assert_eq!(
        rows(&a, &format!("{SUMS}; SELECT count(*) FROM e")).await,
        ["200|400", "100"]
    );
}

#[tokio::test]
async fn a_large_commit_waits_for_one_holder_after_another_and_then_locks_all_its_rows() {
    let (cluster, a, b) = Cluster::open("").await;
    let c = cluster.servers[1].connect_with("").await;
    let pid = rows(&a, "SELECT pg_backend_pid()").await.remove(0);
    let is_awaited = format!("SELECT pg_backend_pid() = ANY (pg_blocking_pids({pid}))");
    let awaited = "SELECT locktype FROM pg_locks WHERE NOT granted";
    let lock = |id: usize| format!("BEGIN; SELECT n FROM t WHERE id = {id} FOR UPDATE");
    rows(&b, &lock(1)).await;
    let holders = async {
        let mut holder = &b;
        let mut next = &c;
        for id in 2..=17 {
            eventually(holder, &is_awaited, "t").await;
            assert_eq!(rows(holder, awaited).await, ["tuple"]);
            rows(next, &lock(id)).await;
            rows(holder, "ROLLBACK").await;
            std::mem::swap(&mut holder, &mut next);
        }
        eventually(holder, &is_awaited, "t").await;
        rows(next, "BEGIN; SELECT FROM t WHERE id = 200 FOR UPDATE; ROLLBACK").await;
        rows(holder, "ROLLBACK").await
    };
    join(rows(&a, "UPDATE t SET n = 2 WHERE id < 200"), holders).await;
    rows(&b, "UPDATE t SET n = 2 WHERE id = 200").await;
    assert_eq!(rows(&a, SUMS).await, ["200|400"]);
}

#[tokio::test]
async fn a_large_commit_releases_its_rows_before_it_waits_for_more() {
    let (cluster, a, b) = Cluster::open("").await;
    let c = cluster.servers[1].connect_with("").await;
    let pid = rows(&a, "SELECT pg_backend_pid()").await.remove(0);
    let is_awaited = format!("SELECT pg_backend_pid() = ANY (pg_blocking_pids({pid}))");
    rows(&b, "BEGIN; SELECT FROM t WHERE id = 1 FOR UPDATE").await;
    let holders = async {
        eventually(&b, &is_awaited, "t").await;
        rows(&c, "BEGIN; SELECT FROM t WHERE id = 2 FOR UPDATE").await;
        rows(&b, "ROLLBACK").await;
        eventually(&c, &is_awaited, "t").await;
        rows(&c, "SELECT FROM t WHERE id = 1 FOR UPDATE NOWAIT; ROLLBACK").await
    };
    join(rows(&a, "UPDATE t SET n = 2"), holders).await;
    assert_eq!(rows(&a, SUMS).await, ["200|400"]);
}

#[tokio::test]
async fn a_large_commit_is_retried_after_a_deadlock_unless_its_client_holds_a_lock() {
    let waiters = "SELECT count(*) FROM pg_locks WHERE NOT granted";
    let block = "BEGIN; UPDATE t SET n = n + 1; COMMIT";
    let locking = "BEGIN; SELECT pg_advisory_xact_lock(1); UPDATE t SET n = n + 1; COMMIT";
    for (statements, expected, sums) in [
        ("UPDATE t SET n = n + 1", "", "200|400"),
        (block, "", "200|400"),
        (locking, "error 40P01", "200|200"),
    ] {
        let (cluster, a, b) = Cluster::open("").await;
        let c = cluster.servers[1].connect_with("").await;
        rows(&b, "BEGIN; SELECT FROM t WHERE id = 1 FOR UPDATE").await;
        rows(&c, "BEGIN; SELECT FROM t WHERE id = 2 FOR UPDATE").await;
        // The commit gets row 1 ahead of `c`, and closes the cycle by waiting for row 2.
        let holders = async {
            eventually(&b, waiters, "1").await;
            let release = async {
                eventually(&b, waiters, "2").await;
                rows(&b, "ROLLBACK").await
            };
            let lock = rows(&c, "SELECT FROM t WHERE id = 1 FOR UPDATE; ROLLBACK");
            join(lock, release).await
        };
        let (found, _) = join(answer(&a, statements), holders).await;
        assert_eq!(found, expected, "{statements}");
        assert_eq!(rows(&b, SUMS).await, [sums], "{statements}");
    }
}

#[tokio::test]
async fn a_row_lock_in_the_last_step_of_a_large_commit_returns_the_new_row() {
    let (cluster, a, b) = Cluster::open("").await;
    let observer = cluster.servers[1].store();
    let observer = ClientStore::new(observer);
    let clauses = [
        "UPDATE",
        "SHARE",
        "KEY SHARE",
        "UPDATE NOWAIT",
        "UPDATE SKIP LOCKED",
    ];
    for (n, clause) in (2..).zip(clauses) {
        let gate = cluster.listings.gate.lock().await;
        let listed = cluster.listings.made.notified();
        let resume = async {
            let is_on_row = |entry: &LockEntry| keys::index_of(&entry.lock.key.0).is_some();
            while !observer.locks().await.unwrap().iter().any(is_on_row) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            drop(gate);
        };
        let holder = async {
            listed.await;
            let lock = format!("BEGIN; SELECT n FROM t WHERE id = 7 FOR {clause}");
            join(rows(&b, &lock), resume).await.0
        };
        let (_, locked) = join(rows(&a, "UPDATE t SET n = n + 1 WHERE id < 30"), holder).await;
        assert_eq!(locked, [n.to_string()], "{clause}");
        rows(&b, "COMMIT").await;
    }
}

#[tokio::test]
async fn packed_locks_hold_up_only_the_writers_of_their_rows() {
    let waiters = "SELECT count(*) FROM pg_locks WHERE NOT granted";
    let (_cluster, a, b) = Cluster::open(READ_COMMITTED).await;
    for statement in [
        "UPDATE t SET n = n + 1 WHERE id % 4 = 0",
        "SELECT FROM t WHERE id % 4 = 0 FOR UPDATE",
        "SELECT FROM t WHERE id % 4 = 0 FOR SHARE",
        "INSERT INTO t SELECT 4 * generate_series(1, 50) ON CONFLICT (id) DO UPDATE SET n = t.n + 1",
    ] {
        rows(&b, "BEGIN; SELECT FROM t WHERE id = 100 FOR UPDATE").await;
        let holder = async {
            eventually(&b, waiters, "1").await;
            rows(&b, "SELECT FROM t WHERE id = 104 FOR UPDATE NOWAIT; ROLLBACK").await
        };
        join(rows(&a, &format!("BEGIN; {statement}")), holder).await;
        rows(&b, "BEGIN; UPDATE t SET n = n + 1 WHERE id = 199; COMMIT").await;
        rows(&b, "UPDATE t SET n = n + 1 WHERE id % 4 = 1").await;
        let commit = async {
            eventually(&a, waiters, "1").await;
            rows(&a, "COMMIT").await
        };
        join(
            rows(&b, "BEGIN; UPDATE t SET n = n + 1 WHERE id = 200; COMMIT"),
            commit,
        )
        .await;
    }
    assert_eq!(rows(&a, SUMS).await, ["200|508"]);
}

#[tokio::test]
async fn a_large_commit_waits_for_packed_locks_until_their_savepoint_is_undone() {
    let (_cluster, a, b) = Cluster::open("").await;
    rows(&b, "BEGIN; SELECT FROM t WHERE id <= 50 FOR UPDATE").await;
    rows(&b, "SAVEPOINT s; SELECT FROM t WHERE id <= 100 FOR UPDATE").await;
    let holder = async {
        eventually(&b, "SELECT count(*) FROM pg_locks WHERE NOT granted", "1").await;
        rows(&b, "ROLLBACK TO s").await
    };
    join(rows(&a, "UPDATE t SET n = 2 WHERE id >= 100"), holder).await;
    let kept = "BEGIN; SELECT FROM t WHERE id = 50 FOR UPDATE NOWAIT";
    assert_eq!(answer(&a, kept).await, "error 55P03");
}

#[tokio::test]
async fn a_purge_passes_new_children_of_other_parents() {
    for (parent, expected, sums) in [(101, "", "100|100"), (100, "error 40001", "200|200")] {
        let (cluster, a, b) = Cluster::open("").await;
        rows(&a, "CREATE TABLE child (id int PRIMARY KEY REFERENCES t)").await;
        rows(
            &a,
            "BEGIN; SAVEPOINT s; ROLLBACK TO s; DELETE FROM t WHERE id % 2 = 0",
        )
        .await;
        rows(&b, &format!("INSERT INTO child VALUES ({parent})")).await;
        assert_eq!(answer(&a, "COMMIT").await, expected);
        assert_eq!(rows(&b, SUMS).await, [sums]);
        cluster.assert_clean().await;
    }
}

#[tokio::test]
async fn the_replay_of_a_large_transaction_passes_an_open_writer_of_another_row() {
    let (cluster, a, b) = Cluster::open("").await;
    let c = cluster.servers[1].connect_with(READ_COMMITTED).await;
    rows(&a, "SET lock_timeout = 5000").await;
    for begin in [
        "BEGIN",
        "BEGIN ISOLATION LEVEL SERIALIZABLE",
        "BEGIN; SELECT pg_advisory_xact_lock(1)",
    ] {
        rows(&a, &format!("{begin}; UPDATE t SET n = n + 1 WHERE id <= 30")).await;
        rows(&b, "UPDATE t SET n = n + 10 WHERE id = 7").await;
        // A lock on the table would wait for this transaction.
        rows(&c, "BEGIN; UPDATE t SET n = n + 5 WHERE id = 150").await;
        rows(&a, "COMMIT").await;
        rows(&c, "COMMIT").await;
    }
    assert_eq!(rows(&b, SUMS).await, ["200|335"]);
    cluster.assert_clean().await;
}

/// Returns when so many sessions wait for locks.
async fn await_waiters(observer: &ClientStore, count: usize) {
    loop {
        let entries = observer.locks().await.unwrap();
        let waiting = entries.iter().filter(|entry| entry.waiting.is_some());
        if BTreeSet::from_iter(waiting.map(|entry| entry.locker.session)).len() == count {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn a_replay_waits_for_a_busy_row_without_its_other_rows_or_its_table() {
    let (cluster, a, b) = Cluster::open("").await;
    let c = cluster.servers[1].connect_with(READ_COMMITTED).await;
    rows(&a, "BEGIN; UPDATE t SET n = n + 1 WHERE id <= 30").await;
    rows(&b, "UPDATE t SET n = 11 WHERE id = 7").await;
    rows(&c, "BEGIN; UPDATE t SET n = 6 WHERE id = 20").await;
    let awaited = "SELECT DISTINCT locktype FROM pg_locks WHERE NOT granted";
    let holders = async {
        // The commit waits for the first holder, and finds its conflict only afterwards.
        eventually(&b, awaited, "tuple").await;
        let gate = cluster.listings.gate.lock().await;
        let listed = cluster.listings.made.notified();
        rows(&c, "COMMIT").await;
        listed.await;
        // This grant is held back until the commit is refused, so the replay meets it.
        let observer = ClientStore::new(cluster.servers[1].store());
        let resume = async {
            let is_shared = |entry: &LockEntry| entry.lock.mode == LockMode::ForShare;
            while !observer.locks().await.unwrap().iter().any(is_shared) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            drop(gate);
        };
        join(rows(&c, "BEGIN; SELECT FROM t WHERE id = 25 FOR SHARE"), resume).await;
        eventually(&b, awaited, "tuple").await;
        rows(&b, "UPDATE t SET n = 2 WHERE id IN (1, 150)").await;
        // The row is never free from now on. The replay passes it on once, and then keeps it.
        let d = cluster.servers[1].connect_with(READ_COMMITTED).await;
        for (holder, next, expected) in [(&c, &d, "1"), (&d, &c, "2")] {
            await_waiters(&observer, 1).await;
            let release = async {
                await_waiters(&observer, 2).await;
                rows(holder, "ROLLBACK").await
            };
            let lock = rows(next, "BEGIN; SELECT n FROM t WHERE id = 25 FOR NO KEY UPDATE");
            assert_eq!(join(lock, release).await.0, [expected]);
        }
        rows(&c, "ROLLBACK").await
    };
    join(rows(&a, "COMMIT"), holders).await;
    assert_eq!(rows(&b, SUMS).await, ["200|247"]);
}

#[tokio::test]
async fn packed_locks_outlast_a_split_and_a_merge() {
    let (cluster, a, b) = Cluster::open(READ_COMMITTED).await;
    let storage = answer(&a, "SELECT 't'::regclass::oid").await.parse().unwrap();
    let cut = Bytes::from([&keys::entries(storage, 1).0[..], b"\x13"].concat());
    rows(&a, "BEGIN; SELECT FROM t FOR UPDATE").await;
    let (store, split) = (cluster.servers[0].store(), RangeChange::Split(cut.clone()));
    // A change is refused until the one before it is complete.
    for change in [split.clone(), RangeChange::Merge(cut), split] {
        let changed = async {
            while store.change_ranges(change.clone()).await.is_err() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), changed)
            .await
            .unwrap();
        assert_eq!(answer(&b, "SELECT id FROM t FOR UPDATE SKIP LOCKED").await, "");
    }
    rows(&a, "COMMIT").await;
}

/// Takes 4/5 of a budget, which is more than one statement may have.
fn make_scarce(budget: &Arc<Budget>) -> [Held; 2] {
    std::array::from_fn(|_| budget.reserve(budget.limit() / 5 * 2).unwrap())
}

#[tokio::test]
async fn a_replay_escalates_when_memory_is_scarce() {
    let budget = Arc::new(Budget::new(2 << 30));
    let (cluster, a, b) = Cluster::within(budget.clone(), "").await;
    let c = cluster.servers[1].connect_with(READ_COMMITTED).await;
    rows(&a, "BEGIN; UPDATE t SET n = n + 1 WHERE id <= 100").await;
    rows(&b, "UPDATE t SET n = 11 WHERE id = 77").await;
    rows(&c, "BEGIN; UPDATE t SET n = 6 WHERE id = 150").await;
    let _taken = make_scarce(&budget);
    let give_way = async {
        eventually(
            &b,
            "SELECT DISTINCT locktype FROM pg_locks WHERE NOT granted",
            "relation",
        )
        .await;
        rows(&c, "COMMIT").await;
    };
    join(rows(&a, "COMMIT"), give_way).await;
    assert_eq!(rows(&b, SUMS).await, ["200|315"]);
}

#[tokio::test]
async fn a_locking_clause_escalates_when_memory_is_scarce() {
    let budget = Arc::new(Budget::new(2 << 30));
    let cluster = Arc::new(Embedded::start(Layout::WITHOUT_SQL).await);
    let (store, users) = (
        Arc::new(ClientStore::new(cluster.store())),
        SharedDirectory::default(),
    );
    let engine = Engine::with_budget(store, Arc::new(|| 1), Options::default(), users, budget.clone());
    let server = Server::of_engine(cluster, engine).await;
    let a = server.connect_with(READ_COMMITTED).await;
    rows(&a, "CREATE TABLE many (id int PRIMARY KEY)").await;
    rows(&a, "INSERT INTO many SELECT generate_series(1, 9100)").await;
    let escalated =
        "SELECT count(*) FROM pg_locks WHERE relation = 'many'::regclass AND mode = 'ExclusiveLock'";
    for (is_scarce, expected) in [(false, "0"), (true, "1")] {
        let _taken = is_scarce.then(|| make_scarce(&budget));
        rows(&a, "BEGIN; SELECT count(*) FROM (SELECT FROM many FOR UPDATE) s").await;
        assert_eq!(answer(&a, escalated).await, expected);
        rows(&a, "ROLLBACK").await;
    }
}

#[tokio::test]
async fn many_key_shares_pass_updates_of_their_rows_but_no_change_of_a_key() {
    let (cluster, a, b) = Cluster::open("").await;
    for (change, expected) in [("n = 2", ""), ("code = 0", "error 40001")] {
        // Without a replay the snapshot stays, so only the commit finds the change.
        rows(&a, &format!("BEGIN; SAVEPOINT s; ROLLBACK TO s; {SUMS}")).await;
        rows(&b, &format!("UPDATE t SET {change} WHERE id = 70")).await;
        rows(&a, "SELECT FROM t WHERE id <= 80 FOR KEY SHARE").await;
        rows(&b, "UPDATE t SET n = 3 WHERE id IN (5, 150)").await;
        assert_eq!(answer(&a, "COMMIT").await, expected, "{change}");
    }
    cluster.assert_clean().await;
}

#[tokio::test]
async fn a_second_large_commit_waits_in_a_mode_that_holds_up_no_writer() {
    let (cluster, a, b) = Cluster::open("").await;
    let observer = ClientStore::new(cluster.servers[1].store());
    let gate = cluster.listings.gate.lock().await;
    let listed = cluster.listings.made.notified();
    let awaited = async {
        loop {
            let entries = observer.locks().await.unwrap();
            if let Some(entry) = entries.iter().find(|entry| entry.waiting.is_some()) {
                drop(gate);
                return entry.lock.mode;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let second = async {
        listed.await;
        join(rows(&b, "UPDATE t SET n = 3 WHERE id > 170"), awaited)
            .await
            .1
    };
    let (_, mode) = join(rows(&a, "UPDATE t SET n = 2 WHERE id <= 30"), second).await;
    assert!(!mode.excludes_checks() && !mode.conflicts_with(LockMode::RowShare));
    assert_eq!(rows(&a, SUMS).await, ["200|290"]);
}
