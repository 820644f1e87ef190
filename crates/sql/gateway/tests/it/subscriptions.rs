//! Subscriptions to a scripted publisher.

mod events;
mod owners;
mod partitions;
mod publisher;

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_postgres::client::Connection;
use meridian_sql::SqlResult;
use meridian_sql::catalog::keys;
use meridian_sql::conninfo::Conninfo;
use meridian_sql::engine::{Engine, Engines, Options};
use meridian_sql::execute::TempSpace;
use meridian_sql::jobs::Kind;
use meridian_sql::publisher::Subscriber;
use meridian_sql::session::Session;
use meridian_sql::store::{Begin, Store, read_range};
use meridian_sql::transaction::{Clock, Thresholds};
use meridian_sql_gateway::ClientStore;
use meridian_types::ClusterVersion;
use tokio::task::JoinHandle;
use tokio_postgres::Client;

use self::publisher::{LATER, PASSWORD, Publisher};
use crate::embedded::{Embedded, Layout};
use crate::nodes::answer;
use crate::server::{Server, rows};

const TABLES: &str = "CREATE TABLE t (id int PRIMARY KEY, n numeric, big text, own int DEFAULT 5);
    CREATE TABLE f (a int, j json);
    CREATE TABLE p (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY)";
const POSITION: &str = "SELECT latest_end_lsn FROM pg_stat_subscription";

async fn eventually(client: &Client, query: &str, expected: &str) {
    for _ in 0..1_200 {
        if answer(client, query).await == expected {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let status = answer(client, "SELECT * FROM pg_stat_subscription").await;
    assert_eq!(answer(client, query).await, expected, "{query}: {status}");
}

/// A node that runs subscriptions without a key file, which an embedded cluster always has.
async fn node_without_key() -> Server {
    let cluster = Arc::new(Embedded::start(Layout::WITHOUT_SQL).await);
    let options = meridian_sql_gateway::Options::default().subscriptions("one".to_owned(), None);
    Server::beside(&cluster, options, None)
}

#[tokio::test]
async fn tables_are_copied_and_then_follow_what_postgresql_has_sent() {
    let publisher = Publisher::start().await;
    let [node, server] = Server::open_two().await;
    let (admin, other) = (node.connect().await, server.connect().await);
    rows(&admin, TABLES).await;
    let triggers = "ALTER TABLE p ADD FOREIGN KEY (id) REFERENCES t;
        CREATE TABLE log (name text);
        CREATE FUNCTION log() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN INSERT INTO public.log VALUES (tg_name); RETURN NULL; END';
        CREATE TRIGGER origin AFTER INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION log();
        CREATE TRIGGER rows AFTER UPDATE ON t FOR EACH ROW EXECUTE FUNCTION log();
        CREATE TRIGGER statements AFTER UPDATE ON t EXECUTE FUNCTION log();
        ALTER TABLE t ENABLE REPLICA TRIGGER rows, ENABLE ALWAYS TRIGGER statements";
    rows(&admin, triggers).await;
    rows(&admin, &publisher.subscription("copy_data")).await;
    let copied = "SELECT srrelid::regclass, srsubstate, srrows FROM pg_subscription_rel ORDER BY srrelid";
    eventually(&other, copied, "t|r|2 f|r|4 p|r|2").await;
    // Only a superuser sees `srrows`, which is no part of a row's version.
    let versions = "SELECT xmin FROM pg_subscription_rel ORDER BY srrelid";
    let without_rows = format!("CREATE ROLE guest; SET ROLE guest; {versions}; RESET ROLE");
    assert_eq!(
        answer(&other, &without_rows).await,
        answer(&other, versions).await
    );
    assert_eq!(answer(&other, "SELECT id FROM p ORDER BY id").await, "1 11");
    let counted = "SELECT n_tup_ins, n_tup_upd > 0 FROM pg_stat_user_tables WHERE relname = 't'";
    eventually(&admin, counted, "2|f").await;

    publisher.stream_recorded();
    eventually(&other, "SELECT id FROM p ORDER BY id", "2 3").await;
    eventually(&admin, &counted.replace("n_tup_ins, ", ""), "t").await;
    let all = "SELECT id, n, length(big), own FROM t ORDER BY id; SELECT * FROM f ORDER BY a; TABLE log";
    assert_eq!(
        answer(&other, all).await,
        "1|1.50|2040|5 2|0|3|5 3|3|3|5 1|{} 3|[] 6|{} 9|1 rows rows rows"
    );
    for _ in (0..1_200).take_while(|_| publisher.confirmed.load(SeqCst) < LATER) {
        publisher.keepalive(LATER);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(answer(&other, POSITION).await, "1/0");
    server.verify().await;

    let store = ClientStore::new(server.store());
    let txn = store.begin(Begin::default()).await.unwrap();
    let range = (Bytes::from_static(keys::PREFIX), keys::prefix_end(keys::PREFIX));
    for (_, value) in read_range(&*txn, range).await.unwrap() {
        assert!(!String::from_utf8_lossy(&value).contains(PASSWORD));
    }
    rows(&admin, "DROP SUBSCRIPTION s").await;
    assert_eq!(publisher.count("DROP_REPLICATION_SLOT \"s\" WAIT"), 1);
    assert_eq!(answer(&other, "SELECT count(*) FROM pg_subscription").await, "0");
}

#[tokio::test]
async fn an_error_stops_before_its_transaction_which_can_be_skipped() {
    let publisher = Publisher::start().await;
    let node = Server::open().await;
    let admin = node.connect().await;
    rows(&admin, TABLES).await;
    rows(&admin, "INSERT INTO t VALUES (1, 0, repeat('x', 100000))").await;
    let transactions = [
        (1, [(b'U', ["1", "1", ""]), (b'U', ["1", "2", ""])]),
        (3, [(b'I', ["2", "0", "lost"]), (b'I', ["1", "0", "twice"])]),
        (5, [(b'I', ["3", "0", "new"]), (b'U', ["4", "0", "missing"])]),
    ];
    for (commit, changes) in transactions {
        publisher.begin(LATER + commit, "t", &["id", "n", "big"]);
        for (kind, values) in changes {
            publisher.change(kind, &values);
        }
        publisher.commit(LATER + commit);
    }
    rows(
        &admin,
        &publisher.subscription("copy_data = false, disable_on_error"),
    )
    .await;
    eventually(&admin, "SELECT subenabled FROM pg_subscription", "f").await;
    let failure = "SELECT latest_end_lsn, last_error_code, last_error LIKE '%finished at 1/3%'
        FROM pg_stat_subscription";
    let all = "SELECT id, n, length(big) FROM t ORDER BY id";
    assert_eq!(answer(&admin, failure).await, "1/2|23505|t");
    assert_eq!(answer(&admin, all).await, "1|2|100000");

    rows(
        &admin,
        "ALTER SUBSCRIPTION s SKIP (lsn = '1/3'); ALTER SUBSCRIPTION s ENABLE",
    )
    .await;
    eventually(&admin, failure, "1/6|NULL|NULL").await;
    assert_eq!(answer(&admin, all).await, "1|2|100000 3|0|3");
    node.verify().await;
}

#[tokio::test]
async fn a_full_replica_identity_finds_rows_through_any_index() {
    let publisher = Publisher::start().await;
    let node = Server::open().await;
    let admin = node.connect().await;
    rows(&admin, TABLES).await;
    rows(&admin, "CREATE INDEX ON f (a DESC)").await;
    rows(&admin, &publisher.subscription("copy_data")).await;
    eventually(&admin, "SELECT count(*) FROM p", "2").await;
    publisher.stream_recorded();
    let counted = "SELECT n_tup_del > 0, idx_scan >= 3 FROM pg_stat_user_tables WHERE relname = 'f'";
    eventually(&admin, counted, "t|t").await;
    eventually(&admin, "SELECT * FROM f ORDER BY a", "1|{} 3|[] 6|{} 9|1").await;
    node.verify().await;
}

#[tokio::test]
async fn a_full_replica_identity_tells_apart_rows_that_differ_in_padding() {
    let publisher = Publisher::start().await;
    let node = Server::open().await;
    let admin = node.connect().await;
    rows(
        &admin,
        &TABLES.replace("(a int,", "(id int PRIMARY KEY, a bpchar,"),
    )
    .await;
    rows(&admin, "CREATE INDEX ON f (a)").await;
    rows(
        &admin,
        "INSERT INTO f VALUES (1, 'x '), (2, 'x '), (3, 'x'), (4, 'x  ')",
    )
    .await;
    rows(&admin, &publisher.subscription("copy_data = false")).await;
    publisher.begin_with_identity(LATER, "f", &["a"], b'f');
    for value in ["x ", "x ", "x"] {
        publisher.change(b'D', &[value]);
    }
    publisher.commit(LATER);
    eventually(&admin, "SELECT id FROM f", "4").await;
    node.verify().await;
}

#[tokio::test]
async fn a_routine_is_checked_without_running() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, TABLES).await;
    let routine = "CREATE PROCEDURE work() LANGUAGE plpgsql AS $$ DECLARE r record; BEGIN
        INSERT INTO t VALUES (1) RETURNING * INTO r;
        IF false THEN PERFORM lower(r.id); END IF;
        PERFORM lower(r.big);
        EXECUTE 'TABLE f' INTO r;
        PERFORM r.a; END $$";
    rows(&client, routine).await;
    let defects = "SELECT line, sqlstate FROM meridian.check_routine('work()'); SELECT count(*) FROM t";
    assert_eq!(answer(&client, defects).await, "3|42883 5|01000 6|01000 0");
}

#[tokio::test]
async fn an_infinite_interval_is_not_stored_beside_older_nodes() {
    let [server] = Server::relayed().await;
    server.relay().disable_locks();
    let client = server.connect().await;
    rows(
        &client,
        "CREATE TABLE spans (id int PRIMARY KEY, spans interval[])",
    )
    .await;
    rows(&client, "INSERT INTO spans VALUES (1, '{1 day}')").await;
    assert_eq!(
        answer(&client, "UPDATE spans SET spans = '{infinity}'").await,
        "error 0A000"
    );
}

/// A process of the cluster with this id.
#[derive(Debug)]
struct Process(&'static str);

impl Subscriber for Process {
    fn cluster(&self) -> &str {
        self.0
    }

    fn connect<'a>(
        &'a self,
        to: &'a Conninfo,
        parameters: &'a [(&'a str, &'a str)],
    ) -> BoxFuture<'a, SqlResult<Box<dyn meridian_sql::publisher::Publisher>>> {
        Box::pin(async move {
            let connection: Box<dyn meridian_sql::publisher::Publisher> =
                Box::new(Connection::open(to, parameters).await?);
            Ok(connection)
        })
    }

    fn has_secret_key(&self) -> bool {
        true
    }

    fn encrypt(&self, password: &str) -> SqlResult<String> {
        Ok(password.to_owned())
    }

    fn decrypt(&self, stored: &str) -> SqlResult<String> {
        Ok(stored.to_owned())
    }
}

/// An engine whose clock stands at this minute, so that the leases of earlier ones have expired.
fn engine(cluster: &Embedded, id: &'static str, minute: i64) -> Arc<Engine> {
    engine_with(cluster, id, Arc::new(move || minute * 60_000_000))
}

fn engine_with(cluster: &Embedded, id: &'static str, clock: Clock) -> Arc<Engine> {
    let options = Options {
        subscriber: Some(Arc::new(Process(id))),
        temp_space: Some(TempSpace::in_memory(16 << 20)),
        transactions: Thresholds {
            buffer_bytes: 16 << 10,
            commit_keys: 400,
            ..Thresholds::default()
        },
        load_rows: 2,
        ..Options::default()
    };
    Engine::new(Arc::new(ClientStore::new(cluster.store())), clock, options)
}

async fn run(engine: &Arc<Engine>, text: &str) {
    let mut session = engine.session("me", &[]).unwrap();
    for statement in session.parse(text).unwrap() {
        let prepared = session.prepare(&statement, &[]).await.unwrap();
        session.execute(prepared, Vec::new()).await.map(drop).unwrap();
    }
    session.sync().await.unwrap();
}

async fn worker(engine: Arc<Engine>) -> Option<JoinHandle<SqlResult<()>>> {
    let engines = Engines::new(engine);
    let due = engines.due_subscriptions().await.unwrap().pop();
    due.map(|due| tokio::spawn(due.work))
}

#[tokio::test]
async fn dropping_a_role_passes_the_subscriptions_of_others() {
    let server = node_without_key().await;
    let (first, second) = (server.connect().await, server.connect().await);
    rows(&first, "SET meridian.read_committed = on; CREATE ROLE r").await;
    rows(&first, "BEGIN; SAVEPOINT s; ROLLBACK TO s; DROP ROLE r").await;
    let create = "CREATE SUBSCRIPTION s CONNECTION 'host=127.0.0.1' PUBLICATION p WITH (connect = false)";
    rows(&second, create).await;
    assert_eq!(answer(&first, "COMMIT").await, "");
}

#[tokio::test]
async fn the_second_creator_of_a_name_waits_for_the_first() {
    let server = node_without_key().await;
    let (first, second) = (server.connect().await, server.connect().await);
    for client in [&first, &second] {
        rows(client, "SET meridian.read_committed = on").await;
    }
    let create = "CREATE SUBSCRIPTION s CONNECTION 'host=127.0.0.1' PUBLICATION p WITH (connect = false)";
    rows(&first, &format!("BEGIN; {create}")).await;
    let commit = async {
        eventually(&first, "SELECT count(*) FROM pg_locks WHERE NOT granted", "1").await;
        rows(&first, "COMMIT").await;
    };
    assert_eq!(tokio::join!(answer(&second, create), commit).0, "error 42710");

    rows(&first, "BEGIN; ALTER SUBSCRIPTION s RENAME TO r").await;
    let create = create.replace(" s ", " r ");
    let commit = async {
        eventually(&first, "SELECT count(*) FROM pg_locks WHERE NOT granted", "1").await;
        rows(&first, "COMMIT").await;
    };
    assert_eq!(tokio::join!(answer(&second, &create), commit).0, "error 42710");
}

#[tokio::test]
async fn the_commit_of_a_block_wakes_the_job_that_starts_workers() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let create = "CREATE SUBSCRIPTION s CONNECTION 'host=127.0.0.1' PUBLICATION p WITH (connect = false)";
    run(&engine(&cluster, "one", 0), create).await;
    let own = engine(&cluster, "one", 0);
    let node = Engines::new(own.clone());
    let job = node.jobs().of_node(Kind::Subscriptions);
    for (end, state) in [("ROLLBACK", "idle"), ("COMMIT", "scheduled")] {
        run(&own, &format!("BEGIN; ALTER SUBSCRIPTION s ENABLE; {end}")).await;
        assert_eq!(job.status(0).state, state);
    }
}

#[tokio::test]
async fn the_lease_of_its_node_keeps_a_worker_until_that_is_dropped() {
    let (server, _) = Server::with_engine(Options::default()).await;
    let publisher = Publisher::start().await;
    let (cluster, client) = (&*server.cluster, server.connect().await);
    rows(&client, TABLES).await;
    let minute = Arc::new(AtomicI64::new(0));
    let shown = minute.clone();
    let own = engine_with(cluster, "one", Arc::new(move || shown.load(SeqCst) * 60_000_000));
    run(&own, &publisher.subscription("copy_data")).await;
    let node = Engines::new(own);
    let mut work = node.due_subscriptions().await.unwrap().remove(0).work;
    // The worker stands still after its copy.
    tokio::select! {
        ended = &mut work => panic!("{ended:?}"),
        () = eventually(&client, "SELECT count(*) FROM f", "4") => {}
    }
    let is_due = async |minute| {
        let other = Engines::new(engine(cluster, "one", minute));
        !other.due_subscriptions().await.unwrap().is_empty()
    };
    minute.store(1, SeqCst);
    node.renew_liveness().await.unwrap();
    assert!(!is_due(1).await && is_due(2).await);
    drop(work);
    node.renew_liveness().await.unwrap();
    assert!(is_due(1).await);
}

#[tokio::test]
async fn an_idle_worker_stores_keepalives_until_version_22_and_then_rests_until_a_challenge() {
    let (server, _) = Server::with_engine(Options::default()).await;
    let publisher = Publisher::start().await;
    let client = server.connect().await;
    rows(&client, TABLES).await;
    let second = Arc::new(AtomicI64::new(0));
    let shown = second.clone();
    let clock = Arc::new(move || shown.load(SeqCst) * 1_000_000);
    let cluster = &server.cluster;
    cluster.relay.set_version(ClusterVersion::RESTING_LEASES.0 - 1);
    let options = Options {
        subscriber: Some(Arc::new(Process("one"))),
        ..Options::default()
    };
    let own = Engine::new(Arc::new(ClientStore::new(cluster.relay.client())), clock, options);
    run(&own, &publisher.subscription("copy_data = false")).await;
    let beside = Server::of_engine(cluster.clone(), own.clone()).await;
    let node = Engines::new(own);
    let work = tokio::spawn(node.due_subscriptions().await.unwrap().remove(0).work);
    let stored = "SELECT extract(epoch FROM last_msg_receipt_time - '2000-01-01Z')::int
        FROM pg_stat_subscription";
    publisher.keepalive(LATER);
    eventually(&client, stored, "0").await;
    for (now, lsn, expected) in [(20, LATER, "0"), (30, LATER, "30"), (31, LATER + 1, "31")] {
        second.store(now, SeqCst);
        node.renew_liveness().await.unwrap();
        publisher.keepalive(lsn);
        publisher.answer_pings(2, lsn).await;
        eventually(&client, stored, expected).await;
    }

    cluster.relay.set_version(ClusterVersion::RESTING_LEASES.0);
    let at_minute = |minute| Engines::new(engine(cluster, "one", minute));
    let is_due = async |minute| !at_minute(minute).due_subscriptions().await.unwrap().is_empty();
    let job = node.jobs().of_node(Kind::Subscriptions);
    while is_due(60).await {
        // After a run of this job, the worker finds that it only waits.
        job.run(Box::pin(async { Ok(()) })).await;
        publisher.answer_pings(1, LATER + 1).await;
        assert!(second.fetch_add(2, SeqCst) < 58, "the lease does not rest");
        node.renew_liveness().await.unwrap();
    }
    for now in [60, 80] {
        second.store(now, SeqCst);
        node.renew_liveness().await.unwrap();
    }
    publisher.answer_pings(2, LATER + 1).await;
    eventually(&beside.connect().await, stored, "80").await;
    assert_eq!(answer(&client, stored).await, "31");

    let other = at_minute(60);
    let job = other.jobs().of_node(Kind::Challenges);
    other.challenge_leases(&job, &mut None).await.unwrap();
    assert!(!is_due(60).await && is_due(61).await);
    work.abort();
}

#[tokio::test]
async fn the_job_that_starts_workers_waits_for_the_expiry_of_their_claims() {
    let publisher = Publisher::start().await;
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, TABLES).await;
    rows(&client, &publisher.subscription("copy_data = false")).await;
    publisher.answer_pings(1, LATER).await;
    let runs = async || {
        let query = "SELECT runs FROM meridian.jobs WHERE job = 'subscriptions'";
        answer(&client, query).await.parse::<u64>().unwrap()
    };
    let before = runs().await;
    publisher.answer_pings(6, LATER).await;
    let count = runs().await - before;
    assert!(count <= 3, "{count} runs");
}

#[tokio::test]
async fn a_large_transaction_is_applied_once_despite_a_crash_and_two_workers() {
    let (server, _) = Server::with_engine(Options::default()).await;
    let publisher = Publisher::start().await;
    let (cluster, client) = (&*server.cluster, server.connect().await);
    rows(&client, TABLES).await;
    run(&engine(cluster, "one", 0), &publisher.subscription("copy_data")).await;
    let first = worker(engine(cluster, "one", 0)).await.unwrap();
    publisher.begin(LATER, "f", &["a"]);
    for number in 0..2_500 {
        publisher.change(b'I', &[&number.to_string()]);
    }
    publisher.keepalive(LATER + 1);
    eventually(&client, "SELECT received_lsn FROM pg_stat_subscription", "1/1").await;
    assert!(worker(engine(cluster, "one", 0)).await.is_none());
    first.abort();
    assert_eq!(answer(&client, "SELECT count(*) FROM f").await, "4");
    assert!(publisher.confirmed.load(SeqCst) < LATER);

    publisher.commit(LATER);
    let second = worker(engine(cluster, "one", 1)).await.unwrap();
    while publisher.count("START_REPLICATION") < 2 {
        assert!(!second.is_finished());
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let third = worker(engine(cluster, "one", 2)).await.unwrap();
    eventually(&client, POSITION, "1/1").await;
    run(&engine(cluster, "one", 2), "ALTER SUBSCRIPTION s DISABLE").await;
    publisher.begin(LATER + 1, "f", &["a"]);
    publisher.change(b'I', &["-1"]);
    publisher.commit(LATER + 1);
    for worker in [second, third] {
        // One may lose its last conflict with the other.
        let _ = worker.await.unwrap();
    }
    assert_eq!(answer(&client, "SELECT count(*) FROM f").await, "2504");
    server.verify().await;
}

#[tokio::test]
async fn a_restored_cluster_leaves_the_slot_to_the_original() {
    let (server, _) = Server::with_engine(Options::default()).await;
    let publisher = Publisher::start().await;
    let (cluster, client) = (&*server.cluster, server.connect().await);
    rows(&client, TABLES).await;
    let (original, restored) = (engine(cluster, "one", 0), engine(cluster, "two", 0));
    run(&original, &publisher.subscription("copy_data = false")).await;
    assert!(worker(restored.clone()).await.is_none());
    assert_eq!(
        answer(&client, "SELECT subenabled FROM pg_subscription").await,
        "f"
    );

    publisher.confirmed.store(LATER, SeqCst);
    run(&restored, "ALTER SUBSCRIPTION s ENABLE").await;
    let ended = worker(restored).await.unwrap().await.unwrap();
    assert_eq!(ended.unwrap_err().code, "55000");
    run(&engine(cluster, "three", 0), "DROP SUBSCRIPTION s").await;
    assert_eq!(
        publisher.count("START_REPLICATION") + publisher.count("DROP_REPLICATION_SLOT"),
        0
    );
}

#[tokio::test]
async fn a_password_is_refused_without_a_key_file() {
    let node = node_without_key().await;
    let client = node.connect().await;
    let create =
        |to: &str| format!("CREATE SUBSCRIPTION s CONNECTION '{to}' PUBLICATION p WITH (connect = false)");
    assert_eq!(answer(&client, &create("password=s3cret")).await, "error 55000");
    rows(&client, &create("host=127.0.0.1")).await;
    let alter = "ALTER SUBSCRIPTION s CONNECTION 'postgres://me:s3cret@127.0.0.1'";
    assert_eq!(answer(&client, alter).await, "error 55000");
}

#[tokio::test]
async fn statements_are_checked_and_transactional() {
    let node = Server::open().await;
    let (client, other) = (node.connect().await, node.connect().await);
    let create = "CREATE SUBSCRIPTION s CONNECTION 'host=127.0.0.1 password=s3cret' PUBLICATION p";
    let script = format!(
        "{create}, p WITH (connect = false) => error 42710
        {create} WITH (connect = false, enabled) => error 42601
        {create} WITH (slot_name = NONE) => error 42601
        {create} WITH (connect = false, slot_name = 'A') => error 42602
        {create} WITH (connect = false, binary) => error 0A000
        SELECT 1; {create} => error 25001
        BEGIN; {create} WITH (connect = false); ROLLBACK; SELECT count(*) FROM pg_subscription => 0
        {create} WITH (connect = false, slot_name = NONE, streaming = off)
        {create} WITH (connect = false) => error 42710
        ALTER SUBSCRIPTION s ENABLE => error 55000
        ALTER SUBSCRIPTION s REFRESH PUBLICATION => error 55000
        ALTER SUBSCRIPTION s DROP PUBLICATION p WITH (refresh = false) => error 42P17
        ALTER SUBSCRIPTION s SET (enabled = false) => error 42601
        ALTER SUBSCRIPTION s SKIP (lsn = '0/0') => error 22023
        COMMENT ON SUBSCRIPTION s IS 'x' => error 0A000
        ALTER SUBSCRIPTION s ADD PUBLICATION q WITH (refresh = false)
        ALTER SUBSCRIPTION s RENAME TO r
        ALTER SUBSCRIPTION s DISABLE => error 42704
        SELECT subname, subconninfo, subpublications FROM pg_subscription => r|host=127.0.0.1|{{p,q}}
        ALTER SUBSCRIPTION r CONNECTION 'host=127.0.0.1 password=s3cret sslrootcert=system'
        SELECT subconninfo LIKE '%sslmode=verify-full%' FROM pg_subscription => t
        ALTER SUBSCRIPTION r CONNECTION 'host=127.0.0.1 password=s3cret'
        CREATE ROLE dan
        ALTER SUBSCRIPTION r OWNER TO dan => error 42501
        SET ROLE dan
        {create} WITH (connect = false) => error 42501
        DROP SUBSCRIPTION r => error 42501
        SELECT subname, subconninfo FROM pg_subscription => r|NULL
        RESET ROLE
        CREATE ROLE ann SUPERUSER
        ALTER SUBSCRIPTION r OWNER TO ann
        ALTER ROLE ann RENAME TO eve
        SELECT subowner::regrole FROM pg_subscription => eve
        DROP ROLE eve => error 2BP01
        REASSIGN OWNED BY eve TO dan => error 42501
        REASSIGN OWNED BY eve TO stranger
        SELECT count(*) FROM pg_subscription JOIN pg_roles r ON r.oid = subowner => 1
        DROP ROLE eve
        DROP SUBSCRIPTION IF EXISTS s
        DROP SUBSCRIPTION r
        CREATE DATABASE shop"
    );
    for line in script.lines().map(str::trim) {
        let (text, expected) = line.split_once(" => ").unwrap_or((line, ""));
        assert_eq!(answer(&client, text).await, expected, "{line}");
    }
    let shop = node.try_connect("shop").await.unwrap();
    rows(&shop, &format!("{create} WITH (connect = false)")).await;
    let shown = "SELECT query FROM pg_stat_activity WHERE datname = 'shop'";
    assert_eq!(
        answer(&other, shown).await,
        "CREATE SUBSCRIPTION s CONNECTION ? PUBLICATION p WITH (connect = false)"
    );
    assert_eq!(answer(&client, "DROP DATABASE shop").await, "error 55006");
}
