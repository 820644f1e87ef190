//! Queries give the same answers with and without pushdown to the storage nodes.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use meridian::embedded::{Cluster, Options};
use meridian_client::Builder;
use meridian_client::fake::FakeCluster;
use meridian_storage::store::FjallStore;
use meridian_types::TableKey;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};
use tokio_util::sync::CancellationToken;

use crate::sql_node::sql_node;

const SCHEMA: &str = "
    CREATE TYPE size AS ENUM ('small', 'medium', 'large');
    CREATE TABLE parcel (id int PRIMARY KEY, depot int, size size, fee numeric(8, 2), weight float8,
        code char(4), note text, sent date, took interval, is_paid bool, tags text[], extra jsonb);
    INSERT INTO parcel SELECT i, nullif(i % 7, 3), (enum_range(NULL::size))[1 + i % 3], i % 50 / 4.0,
        i % 13 * 0.25, 'c' || i % 5, repeat('n', i % 4 * 200) || i, date '2030-01-01' + i % 90,
        i % 9 * interval '1 hour', nullif(i % 4, 0) > 1, ARRAY['t' || i % 3], jsonb_build_object('k', i % 6)
        FROM generate_series(1, 1200) i;
    CREATE INDEX by_depot ON parcel (depot, fee DESC, size);
    ALTER TABLE parcel ADD COLUMN zone int DEFAULT 5;
    UPDATE parcel SET zone = nullif(id % 3, 0) WHERE id % 100 < 3;
    UPDATE parcel SET note = repeat('long', 5000) WHERE id = 1190";

const QUERIES: &[&str] = &[
    "SELECT count(*), count(depot), sum(id), avg(id), sum(fee), avg(fee), sum(took), sum(id::bigint) FROM parcel",
    "SELECT min(size), max(size), min(code), max(sent), max(tags), bool_and(is_paid), bit_xor(id) FROM parcel",
    "SELECT count(*), sum(id), avg(fee), min(note) FROM parcel WHERE id % 2 = 5",
    "SELECT size, zone, count(*), sum(fee * 2) FILTER (WHERE is_paid) FROM parcel GROUP BY 1, 2",
    "SELECT depot, code, grouping(depot, code), count(*) FROM parcel GROUP BY ROLLUP (depot, code) ORDER BY 3, 1, 2",
    "SELECT extract(month FROM sent), count(*) FROM parcel GROUP BY 1 HAVING max(fee) > 1",
    "SELECT id, sum(fee) FROM parcel GROUP BY id",
    "SELECT sum(weight), avg(weight), count(DISTINCT depot) FROM parcel WHERE size > 'small'",
    "SELECT size, sum(fee), max(id) FROM parcel WHERE depot IN (1, 4, 6) GROUP BY size ORDER BY 1",
    "SELECT id, fee, size FROM parcel WHERE depot = 2 AND fee < 3 ORDER BY id",
    "SELECT id, size, zone FROM parcel WHERE zone IS DISTINCT FROM 5 OR note LIKE '%n11_'",
    "SELECT id, tags FROM parcel WHERE extra ->> 'k' = '2' AND tags @> '{t2}' AND md5(note) < '4'",
    "SELECT id FROM parcel WHERE CASE depot WHEN 1 THEN fee WHEN 2 THEN 0 END BETWEEN 1 AND 2 AND code = 'c1'",
    "SELECT id FROM parcel WHERE size::text = 'large' AND sent > now() - interval '500 years' AND id % 40 = 2",
    "SELECT * FROM parcel WHERE id > 1100",
    "SELECT id, fee FROM parcel WHERE weight > 2 ORDER BY id",
    "SELECT id, fee FROM parcel WHERE weight > 2 ORDER BY id DESC",
    r#"SELECT count(*) FROM parcel WHERE lower(CASE WHEN is_paid THEN 'É' END COLLATE "C") = 'é'"#,
    "SELECT id, fee FROM parcel ORDER BY depot DESC, fee NULLS FIRST LIMIT 7 OFFSET 3",
    "SELECT id, size FROM parcel WHERE is_paid ORDER BY weight - id LIMIT 5",
    "SELECT id FROM parcel WHERE 100 / (id - 900) <= 0 LIMIT 3",
    "SELECT id FROM parcel WHERE 100 / (id - 900) <= 0",
    "SELECT sum(100 / (id - 900)) FROM parcel",
    "SELECT depot, (SELECT count(*) FROM parcel WHERE zone = p.id) FROM parcel p WHERE id < 6",
    "SELECT count(*), sum(a.fee) FROM parcel a JOIN parcel b ON b.depot = a.id WHERE b.is_paid",
];

async fn connect(address: SocketAddr, database: &str) -> Client {
    let config = format!("host=127.0.0.1 port={} user=me dbname={database}", address.port());
    let (client, connection) = tokio_postgres::connect(&config, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
        .batch_execute("SET meridian.pushdown = always")
        .await
        .unwrap();
    client
}

async fn start() -> (tempfile::TempDir, Cluster, SocketAddr) {
    let dir = tempfile::tempdir().unwrap();
    let options = Options::new(dir.path()).postgres((Ipv4Addr::LOCALHOST, 0).into());
    let cluster = Cluster::start(options).await.unwrap();
    let (_, address) = cluster.postgres_addresses().remove(0);
    (dir, cluster, address)
}

async fn start_fake() -> (FakeCluster, SocketAddr, CancellationToken) {
    let socket = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .unwrap();
    let (address, stop) = (socket.local_addr().unwrap(), CancellationToken::new());
    let cluster = FakeCluster::new();
    let store = cluster.client_with(Builder::default().changes_tables());
    tokio::spawn(meridian_sql_gateway::serve(
        Default::default(),
        socket,
        store,
        None,
        None,
        stop.clone(),
    ));
    (cluster, address, stop)
}

/// A line for each row, or the code of the error.
async fn answer(client: &Client, text: &str) -> String {
    let line = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => {
            let fields = (0..row.len()).map(|place| row.get(place).unwrap_or("NULL"));
            Some(fields.collect::<Vec<_>>().join("|"))
        }
        _ => None,
    };
    match client.simple_query(text).await {
        Ok(messages) => messages.iter().filter_map(line).collect::<Vec<_>>().join("\n"),
        Err(error) => format!("error {}", error.code().unwrap().code()),
    }
}

/// Runs all queries with and without pushdown, in the open transaction.
async fn compare(client: &Client) {
    for query in QUERIES {
        let mut answers = Vec::new();
        for setting in ["off", "always"] {
            let text = format!("SAVEPOINT query; SET LOCAL meridian.pushdown = {setting}; {query}");
            answers.push(answer(client, &text).await);
            client.batch_execute("ROLLBACK TO query").await.unwrap();
        }
        assert_eq!(answers[0], answers[1], "{query}");
        let fails = query.contains("100 / ") && !query.contains("LIMIT");
        assert_eq!(
            answers[0].strip_prefix("error "),
            fails.then_some("22012"),
            "{query}"
        );
    }
}

/// The value of a line of EXPLAIN ANALYZE.
async fn explained(client: &Client, query: &str, label: &str) -> String {
    let plan = answer(client, &format!("EXPLAIN ANALYZE {query}")).await;
    let value = plan
        .lines()
        .find_map(|line| line.trim().strip_prefix(label)?.strip_prefix(": "));
    value.unwrap_or_default().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_are_the_same_with_own_writes() {
    let (_dir, cluster, address) = start().await;
    connect(address, "meridian")
        .await
        .batch_execute("CREATE DATABASE other")
        .await
        .unwrap();
    let client = connect(address, "other").await;
    client.batch_execute(SCHEMA).await.unwrap();
    for change in [
        "BEGIN",
        "UPDATE parcel SET fee = 99, depot = 4 WHERE id IN (1, 600); DELETE FROM parcel WHERE id % 400 = 5;
         INSERT INTO parcel (id, size) VALUES (-1, 'large'), (2000, NULL); SAVEPOINT s",
        "UPDATE parcel SET size = 'small' WHERE id % 3 = 1",
        "ROLLBACK TO s; CREATE TEMP TABLE kept AS TABLE parcel; TRUNCATE parcel; INSERT INTO parcel TABLE kept",
    ] {
        client.batch_execute(change).await.unwrap();
        compare(&client).await;
    }
    let deleting = "WITH gone AS (DELETE FROM parcel WHERE id > 0 RETURNING 1)
        SELECT (SELECT count(*) FROM gone), count(*) FROM parcel";
    assert_eq!(answer(&client, deleting).await, "1198|1199");
    drop(client);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn explain_shows_the_work_of_storage() {
    let (_dir, cluster, address) = start().await;
    let client = connect(address, "meridian").await;
    client.batch_execute(SCHEMA).await.unwrap();
    for (query, pushed) in [
        (
            "SELECT size, avg(fee) FROM parcel WHERE is_paid AND id < 1000 GROUP BY 1",
            "filter, aggregation",
        ),
        (
            "SELECT id FROM parcel WHERE id < 1000 AND fee > 1 AND md5(note) < '4'",
            "part of the filter, projection",
        ),
        (
            "SELECT id FROM parcel WHERE id < 1000 ORDER BY weight LIMIT 3",
            "filter, projection, top-N",
        ),
        ("SELECT id FROM parcel", "projection"),
    ] {
        let shown = explained(&client, query, "Pushdown").await;
        // The bounds of an index may leave no filter.
        assert!(
            shown == pushed || Some(&*shown) == pushed.strip_prefix("filter, "),
            "{query}: {shown}"
        );
        assert_eq!(
            explained(&client, query, "Entries Not Pushed Down").await,
            "0",
            "{query}"
        );
    }
    client
        .batch_execute("BEGIN; UPDATE parcel SET fee = 0 WHERE id = 1200")
        .await
        .unwrap();
    let sum = "SELECT sum(weight::int) FROM parcel WHERE id > 1190";
    assert_eq!(explained(&client, sum, "Entries Not Pushed Down").await, "1");
    // Storage computes with no long number, whether it is stored or read from a text.
    let long = "ROLLBACK; CREATE TABLE long (n numeric, t text); INSERT INTO long VALUES (1e40, '1e40')";
    client.batch_execute(long).await.unwrap();
    let stored = "SELECT count(*) FROM long WHERE n * n > 0";
    assert_eq!(explained(&client, stored, "Entries Not Pushed Down").await, "1");
    let parsed = "SELECT count(*) FROM long WHERE t::numeric > 0";
    assert!(!explained(&client, parsed, "Pushdown").await.contains("filter"));
    client.batch_execute("SET meridian.pushdown = off").await.unwrap();
    assert_eq!(explained(&client, sum, "Pushdown").await, "");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_serializable_transaction_has_read_what_storage_has_rejected() {
    let (_dir, cluster, address) = start().await;
    let (a, b) = (
        connect(address, "meridian").await,
        connect(address, "meridian").await,
    );
    let schema = "CREATE TABLE seat (id int PRIMARY KEY, is_taken bool); INSERT INTO seat VALUES (1, false), (2, false)";
    a.batch_execute(schema).await.unwrap();
    for (client, seat) in [(&a, 1), (&b, 2)] {
        let text = format!(
            "BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT count(*) FROM seat WHERE is_taken;
             UPDATE seat SET is_taken = true WHERE id = {seat}"
        );
        assert_eq!(answer(client, &text).await, "0");
    }
    assert_eq!(answer(&a, "COMMIT").await, "");
    assert_eq!(answer(&b, "COMMIT").await, "error 40001");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_serializable_transaction_can_look_up_any_number_of_keys() {
    let (_dir, cluster, address) = start().await;
    let (a, b) = (
        connect(address, "meridian").await,
        connect(address, "meridian").await,
    );
    a.batch_execute("CREATE TABLE seat (id int PRIMARY KEY)")
        .await
        .unwrap();
    let text = "BEGIN ISOLATION LEVEL SERIALIZABLE; INSERT INTO seat VALUES (-1);
        SELECT count(*) FROM seat WHERE id = ANY (ARRAY(SELECT generate_series(0, 24000, 2)))";
    assert_eq!(answer(&a, text).await, "0");
    assert_eq!(answer(&b, "INSERT INTO seat VALUES (100)").await, "");
    assert_eq!(answer(&a, "COMMIT").await, "error 40001");
    assert_eq!(answer(&a, &format!("{text}; COMMIT")).await, "1");
    cluster.shutdown().await;
}

/// Like an older query processor, the fake knows neither programs nor further ranges.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_executor_does_the_work_that_a_cluster_ignores() {
    let (_cluster, address, stop) = start_fake().await;
    let client = connect(address, "meridian").await;
    client.batch_execute(SCHEMA).await.unwrap();
    let declined = explained(
        &client,
        "SELECT max(weight) FROM parcel",
        "Entries Not Pushed Down",
    )
    .await;
    assert_eq!(declined, "1200");
    client.batch_execute("BEGIN").await.unwrap();
    compare(&client).await;
    stop.cancel();
}

/// Waits until shards begin among the rows and among the chunks of large values.
async fn until_shards_divide_the_table(router: &str) {
    let client = meridian_client::Client::connect([router]).await.unwrap();
    let mut indexes = BTreeSet::new();
    for _ in 0..600 {
        let nodes = client.cluster_status().await.unwrap().nodes;
        let services = nodes.iter().flat_map(|node| &node.services);
        let replicas: Vec<_> = services.flat_map(|service| &service.replicas).collect();
        let index = |start: &[u8]| Some(TableKey::parse(start)?.index()?.0);
        indexes = replicas.iter().filter_map(|shard| index(&shard.start)).collect();
        let is_divided = indexes.contains(&1) && indexes.contains(&(u32::MAX - 1));
        if is_divided && replicas.iter().all(|shard| shard.ready) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("shards begin in the indexes {indexes:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_are_the_same_across_the_borders_of_shards() {
    // An embedded cluster places no shards.
    let (mut process, port) = sql_node();
    let path = process.dir.path().join("cluster.toml");
    let placement = "[cluster.settings.placement]
        max_shard_bytes = 300000
        min_shard_bytes = 30000
        interval_ms = 100";
    let config = std::fs::read_to_string(&path).unwrap();
    std::fs::write(path, format!("{config}\n{placement}")).unwrap();
    process.start().await;
    let (_fake, address, stop) = start_fake().await;
    let whole = connect(address, "meridian").await;
    let divided = connect((Ipv4Addr::LOCALHOST, port).into(), "meridian").await;
    let large = "UPDATE parcel SET note = (SELECT string_agg(md5(i::text), '')
        FROM generate_series(1, 17000) i) WHERE id = 7";
    for client in [&whole, &divided] {
        client.batch_execute(SCHEMA).await.unwrap();
        client.batch_execute(large).await.unwrap();
    }
    until_shards_divide_the_table(&process.address).await;
    let further = [
        "SELECT id, md5(note) FROM parcel ORDER BY id DESC LIMIT 1195",
        "SELECT id FROM parcel WHERE id % 300 = 1 ORDER BY id DESC LIMIT 3",
        "SELECT pg_relation_size('parcel'), pg_table_size('parcel'), pg_indexes_size('parcel')",
    ];
    for query in QUERIES.iter().chain(&further) {
        let expected = answer(&whole, query).await;
        assert_eq!(answer(&divided, query).await, expected, "{query}");
    }
    // The rows that storage nodes do not send are counted too.
    for query in [
        "SELECT sum(weight) FROM parcel WHERE weight < 0",
        "SELECT max(sent) FROM parcel",
    ] {
        divided.batch_execute("SELECT pg_stat_reset()").await.unwrap();
        divided.batch_execute(query).await.unwrap();
        let counts = answer(&divided, "SELECT seq_scan, seq_tup_read FROM pg_stat_user_tables").await;
        assert_eq!(counts, "1|1200", "{query}");
    }
    stop.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_are_the_same_when_a_shard_is_read_in_parallel() {
    let (mut process, port) = sql_node();
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    process.start().await;
    let client = connect(address, "meridian").await;
    client.batch_execute(SCHEMA).await.unwrap();
    client
        .batch_execute("CREATE TABLE filler (id int PRIMARY KEY); INSERT INTO filler VALUES (0)")
        .await
        .unwrap();
    assert_eq!(answer(&client, "SELECT count(*) FROM parcel").await, "1200");
    assert_eq!(process.stop().await, Some(0));

    // Only a table in files and beyond the cache is divided.
    let files = process.dir.path().join("all/storage");
    assert!(files.join("fjall").is_dir());
    let store = FjallStore::open_stepped(&files, 1 << 20, Duration::from_secs(60)).unwrap();
    store.write_out().unwrap();
    drop(store);
    let path = process.dir.path().join("cluster.toml");
    let config = std::fs::read_to_string(&path).unwrap();
    let small = "[node.settings.storage]\nnewest_cache_bytes = 16384\npage_keys = 100";
    std::fs::write(path, format!("{config}\n{small}")).unwrap();
    process.start_logging("info,meridian::paths=trace").await;
    let divisions = || {
        std::fs::read_to_string(process.log())
            .unwrap()
            .matches("scan-divided")
            .count()
    };

    let client = connect(address, "meridian").await;
    for change in [
        "BEGIN",
        "UPDATE parcel SET fee = 99 WHERE id IN (1, 600); DELETE FROM parcel WHERE id % 400 = 5;
         INSERT INTO parcel (id) VALUES (-1), (2000)",
        // So many writes become a layer. The snapshot keeps what is not folded by then.
        "INSERT INTO filler SELECT generate_series(1, 12500); COMMIT;
         BEGIN ISOLATION LEVEL REPEATABLE READ; DELETE FROM parcel WHERE id = 700",
    ] {
        client.batch_execute(change).await.unwrap();
        let before = divisions();
        compare(&client).await;
        assert!(divisions() > before, "{change}");
    }
}

/// The table has too many rows for one step, old rows, NULLs and a value that storage declines.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn indexes_that_are_built_from_random_projections_agree_with_their_table() {
    let (_dir, cluster, address) = start().await;
    connect(address, "meridian")
        .await
        .batch_execute("CREATE DATABASE other")
        .await
        .unwrap();
    let client = connect(address, "other").await;
    for statement in [
        "CREATE TABLE t (id int PRIMARY KEY, gone int, a int, note text, b int)",
        "INSERT INTO t SELECT i, i, nullif(i * 7919 % 101, 3), 'n' || i, i % 7 FROM generate_series(1, 9000) i",
        "ALTER TABLE t DROP COLUMN gone",
        "ALTER TABLE t ADD COLUMN late int DEFAULT 5",
        "UPDATE t SET late = nullif(id % 3, 0) WHERE id % 100 < 3",
        "UPDATE t SET note = (SELECT string_agg(md5(i::text), '') FROM generate_series(1, 40000) i) WHERE id = 8000",
        "SET enable_seqscan = off",
    ] {
        client.batch_execute(statement).await.unwrap();
    }
    let mut terms = ["a", "b", "late", "length(note)", "(id % 11)", "(a + late)"];
    terms.shuffle(&mut StdRng::seed_from_u64(1));
    for pair in terms.chunks(2) {
        let order = format!("{}, id", pair.join(", "));
        let query = format!("SELECT {order} FROM t ORDER BY {order}");
        let expected = answer(&client, &query).await;
        assert_eq!(expected.lines().count(), 9_000);
        client
            .batch_execute(&format!("CREATE INDEX built ON t ({order})"))
            .await
            .unwrap();
        let plan = answer(&client, &format!("EXPLAIN {query}")).await;
        assert!(plan.contains("built"), "{plan}");
        assert!(answer(&client, &query).await == expected, "{order}");
        client.batch_execute("DROP INDEX built").await.unwrap();
    }
    drop(client);
    cluster.shutdown().await;
}
