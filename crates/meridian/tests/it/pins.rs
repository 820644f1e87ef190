//! `meridian.region` pins tables, partitions and databases to regions.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use meridian::embedded::{Cluster, Options};
use meridian_client::Key;
use meridian_types::{KeyRange, KeySet, RangeMap, TABLES_PREFIX};
use tokio::time::{sleep, timeout};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, NoTls};

const PATIENCE: Duration = Duration::from_secs(120);

async fn start(dir: &Path) -> Cluster {
    let options = Options::new(dir).regions(2).delays(["a-b=0ms".parse().unwrap()]);
    let any_port = (Ipv4Addr::LOCALHOST, 0).into();
    let mut options = options.listen(any_port).postgres(any_port);
    options.settings.balance.interval_ms = 200;
    Cluster::start(options).await.unwrap()
}

pub(crate) async fn connect(cluster: &Cluster, node: usize, database: &str) -> Client {
    let port = cluster.postgres_addresses()[node].1.port();
    let config = format!("host=127.0.0.1 port={port} user=me dbname={database}");
    let (client, connection) = tokio_postgres::connect(&config, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

async fn text(client: &Client, query: &str) -> String {
    client.query_one(query, &[]).await.unwrap().get(0)
}

/// The keys of a table in the database with this prefix.
pub(crate) async fn keys_of(client: &Client, database: &[u8], table: &str) -> KeyRange {
    let query = format!("SELECT greatest(relfilenode, oid) FROM pg_class WHERE relname = '{table}'");
    let storage: u32 = client.query_one(&query, &[]).await.unwrap().get(0);
    let key = |id: u32| Key([TABLES_PREFIX, database, b"t", &id.to_be_bytes()].concat().into());
    KeyRange::new(key(storage), key(storage + 1))
}

async fn until(cluster: &Cluster, holds: impl Fn(&RangeMap) -> bool) {
    let mut map = cluster.range_map();
    let held = timeout(PATIENCE, map.wait_for(|map| holds(map))).await.is_ok();
    assert!(held, "{:#?}", cluster.range_map().borrow());
}

/// Runs statements, and waits until exactly these tables of the first database are pinned.
async fn pins(cluster: &Cluster, client: &Client, statements: &str, expected: &[(&str, &str)]) {
    client.batch_execute(statements).await.unwrap();
    let mut wanted: BTreeMap<String, KeySet> = BTreeMap::new();
    for (table, region) in expected {
        let keys = wanted.entry((*region).to_owned()).or_default();
        *keys = keys.union(&keys_of(client, b"", table).await.into());
    }
    until(cluster, |map| map.balance.regions == wanted).await;
}

/// Waits until an adjudicator of the region owns the range with a row of these keys.
async fn until_owned(cluster: &Cluster, keys: &KeyRange, region: &str) {
    let row = [&keys.start.0[..], b"\0\0\0\x01row"].concat();
    let (client, node) = (cluster.client().unwrap(), format!("adjudicator-{region}1"));
    let is_owned = async || {
        let stream = cluster.range_map().borrow().lookup_bytes(&row).unwrap().stream;
        let mut nodes = client.cluster_status().await.unwrap().nodes.into_iter();
        let services = nodes.find(|status| status.node == node).unwrap().services;
        let mut ranges = services.iter().flat_map(|service| &service.ranges);
        ranges.any(|range| range.stream == stream.0 && range.role == "owner")
    };
    let owned = async {
        while !is_owned().await {
            sleep(Duration::from_millis(100)).await;
        }
    };
    let is_late = timeout(PATIENCE, owned).await.is_err();
    assert!(!is_late, "{:#?}", cluster.range_map().borrow());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pins_follow_the_schema_and_owners_follow_the_pins() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(dir.path()).await;
    let (a, b) = (
        connect(&cluster, 0, "meridian").await,
        connect(&cluster, 1, "meridian").await,
    );
    a.batch_execute("CREATE TABLE free (id int PRIMARY KEY)")
        .await
        .unwrap();
    let create = "BEGIN; ALTER TABLE free SET (meridian.region = 'b'); ROLLBACK;
        CREATE TABLE t (id int PRIMARY KEY, x int UNIQUE) WITH (meridian.region = 'b');
        INSERT INTO t VALUES (1, 1)";
    pins(&cluster, &a, create, &[("t", "b")]).await;
    until_owned(&cluster, &keys_of(&a, b"", "t").await, "b").await;
    until_owned(&cluster, &keys_of(&a, b"", "free").await, "a").await;
    let shown = "SELECT reloptions::text FROM pg_class WHERE relname = 't'";
    assert_eq!(text(&b, shown).await, "{meridian.region=b}");
    pins(&cluster, &b, "ALTER TABLE t ALTER id TYPE text", &[("t", "b")]).await;
    assert_eq!(text(&a, "SELECT id FROM t WHERE x = 1").await, "1");

    // pg_dump quotes the name.
    let partitioned = "TRUNCATE t;
        CREATE TABLE p (id int) PARTITION BY LIST (id) WITH (\"meridian.region\" = 'a');
        CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1, 2) PARTITION BY LIST (id);
        ALTER TABLE p1 SET (meridian.region = b);
        CREATE TABLE p11 PARTITION OF p1 FOR VALUES IN (1);
        ALTER TABLE p ATTACH PARTITION free DEFAULT";
    let all = [("t", "b"), ("p", "a"), ("p1", "b"), ("p11", "b"), ("free", "a")];
    pins(&cluster, &a, partitioned, &all).await;
    let changes = "DROP TABLE t; ALTER TABLE p DETACH PARTITION free; ALTER TABLE p1 RESET (meridian.region)";
    pins(&cluster, &b, changes, &[("p", "a"), ("p1", "a"), ("p11", "a")]).await;

    // The node may stop before it has told the cluster.
    let last = "DROP TABLE p; ALTER TABLE free SET (meridian.region = 'b')";
    a.batch_execute(last).await.unwrap();
    drop((a, b));
    cluster.shutdown().await;
    let cluster = start(dir.path()).await;
    let a = connect(&cluster, 0, "meridian").await;
    pins(&cluster, &a, "", &[("free", "b")]).await;
    drop(a);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_pin_of_a_database_covers_what_has_no_other_and_ends_with_it() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(dir.path()).await;
    let first = connect(&cluster, 0, "meridian").await;
    first.batch_execute("CREATE DATABASE shop").await.unwrap();
    let shop = connect(&cluster, 1, "shop").await;
    let create = "CREATE TABLE t (id serial); CREATE TABLE u () WITH (meridian.region = 'a');
        ALTER DATABASE shop SET meridian.region = 'b'";
    shop.batch_execute(create).await.unwrap();
    let shown = "SELECT setconfig::text FROM pg_db_role_setting";
    assert_eq!(text(&first, shown).await, "{meridian.region=b}");
    let prefix = b"d\0\0\0\x01";
    let (t, u) = (
        keys_of(&shop, prefix, "t").await,
        keys_of(&shop, prefix, "u").await,
    );
    let part = |kind: &[u8]| KeyRange::prefix(Key([TABLES_PREFIX, prefix, kind].concat().into()));
    until(&cluster, |map| map.balance.regions.len() == 2).await;
    let regions = cluster.range_map().borrow().balance.regions.clone();
    assert_eq!(regions["a"], u.clone().into());
    assert!(
        [&t, &part(b"c"), &part(b"s")]
            .iter()
            .all(|keys| regions["b"].includes(keys))
    );
    assert!(part(b"").includes(&regions["b"].bounds()) && !regions["b"].overlaps(&u));
    until_owned(&cluster, &t, "b").await;
    assert_eq!(
        text(&shop, "INSERT INTO t DEFAULT VALUES RETURNING id::text").await,
        "1"
    );

    for statement in [
        "ALTER DATABASE shop SET meridian.region = 'c'",
        "ALTER ROLE ALL IN DATABASE shop SET meridian.region = 'c'",
        "ALTER TABLE t SET (meridian.region = 'c')",
        "CREATE TABLE v WITH (meridian.region = 'c') AS SELECT 1",
    ] {
        let error = shop.batch_execute(statement).await.unwrap_err();
        let hint = error.as_db_error().unwrap().hint();
        assert_eq!(hint, Some("Available regions: a, b."), "{statement}");
    }
    for statement in [
        "ALTER ROLE ALL SET meridian.region = 'a'",
        "ALTER TABLE t SET (meridian.regions = 'a')",
        "CREATE INDEX ON t (id) WITH (meridian.region = 'a')",
    ] {
        let error = shop.batch_execute(statement).await.unwrap_err();
        assert_eq!(
            error.code(),
            Some(&SqlState::INVALID_PARAMETER_VALUE),
            "{statement}"
        );
    }
    shop.batch_execute("CREATE ROLE guest; SET ROLE guest")
        .await
        .unwrap();
    for statement in [
        "ALTER DATABASE shop SET meridian.region = 'a'",
        "ALTER TABLE t SET (meridian.region = 'a')",
    ] {
        let error = shop.batch_execute(statement).await.unwrap_err();
        assert_eq!(
            error.code(),
            Some(&SqlState::INSUFFICIENT_PRIVILEGE),
            "{statement}"
        );
    }
    drop(shop);
    first.batch_execute("DROP DATABASE shop").await.unwrap();
    until(&cluster, |map| map.balance.regions.is_empty()).await;
    drop(first);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreadable_database_keeps_its_pins_and_holds_up_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(dir.path()).await;
    let first = connect(&cluster, 0, "meridian").await;
    first.batch_execute("CREATE DATABASE shop").await.unwrap();
    let (shop, prefix) = (connect(&cluster, 0, "shop").await, b"d\0\0\0\x01");
    let create = "CREATE TABLE t () WITH (meridian.region = 'b')";
    shop.batch_execute(create).await.unwrap();
    let kept = KeySet::from(keys_of(&shop, prefix, "t").await);
    until(&cluster, |map| map.balance.regions.get("b") == Some(&kept)).await;

    let store = meridian_client::Client::builder().endpoint(cluster.address().unwrap().to_string());
    let store = store.changes_tables().connect_lazy().unwrap();
    let version = &Key([TABLES_PREFIX, prefix, b"c"].concat().into());
    let damaged = store.transact(|txn| async move { txn.put(version.clone(), b"damaged".to_vec()).await });
    damaged.await.unwrap();
    // Afterwards, no node knows that catalog.
    drop((first, shop, store));
    cluster.shutdown().await;
    let cluster = start(dir.path()).await;
    let first = connect(&cluster, 0, "meridian").await;
    first.batch_execute(create).await.unwrap();
    let both = kept.union(&keys_of(&first, b"", "t").await.into());
    until(&cluster, |map| map.balance.regions.get("b") == Some(&both)).await;
    drop(first);
    cluster.shutdown().await;
}
