//! Several databases in one cluster.

mod sql_ascii;
mod templates;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_client::Key;
use meridian_sql::catalog::{Database, keys};
use meridian_sql::engine::Engines;
use meridian_sql::store::{Begin, Store, Transaction};
use meridian_sql::transaction::has_no_layers;
use meridian_sql::{SqlError, SqlResult};
use meridian_sql_gateway::ClientStore;
use tokio_postgres::error::SqlState;

use crate::builds::run;
use crate::builds::sorted::sorting_engine;
use crate::embedded::overwrite;
use crate::server::{Server, code, error, rows};

#[tokio::test]
async fn databases_have_tables_of_their_own() {
    let server = Server::open().await;
    let first = server.connect().await;
    let refused = server.try_connect("shop").await.err().unwrap();
    let refused = refused.as_db_error().unwrap();
    assert_eq!(refused.code(), &SqlState::INVALID_CATALOG_NAME);
    // The hint works.
    assert_eq!(
        refused.hint().unwrap(),
        "Connect to meridian and use CREATE DATABASE."
    );
    let create =
        "CREATE DATABASE shop WITH OWNER me ENCODING 'UTF8' TEMPLATE = template0 CONNECTION LIMIT = -1";
    first.batch_execute(create).await.unwrap();
    assert_eq!(
        code(&first, "CREATE DATABASE shop").await,
        SqlState::DUPLICATE_DATABASE
    );
    let shop = server.try_connect("shop").await.unwrap();
    assert_eq!(rows(&shop, "SELECT current_database()").await, ["shop"]);
    for (client, value) in [(&first, 1), (&shop, 2)] {
        let change = format!(
            "CREATE TABLE t (id serial PRIMARY KEY, v int UNIQUE); INSERT INTO t (v) VALUES ({value});
             CREATE INDEX ON t (v)"
        );
        client.batch_execute(&change).await.unwrap();
    }
    assert_eq!(rows(&first, "SELECT v FROM t WHERE v > 0").await, ["1"]);
    assert_eq!(rows(&shop, "SELECT v FROM t WHERE v > 0").await, ["2"]);
    let all = "SELECT datname FROM pg_database ORDER BY 1";
    assert_eq!(rows(&first, all).await, ["meridian", "shop"]);
    assert_eq!(rows(&shop, all).await, ["meridian", "shop"]);
    // Locks are separate, too.
    first.batch_execute("SELECT pg_advisory_lock(1)").await.unwrap();
    assert_eq!(rows(&shop, "SELECT pg_try_advisory_lock(1)").await, ["t"]);
    // A conflict names the row of this database.
    shop.batch_execute("BEGIN; SELECT v FROM t; UPDATE t SET v = 3")
        .await
        .unwrap();
    let other = server.try_connect("shop").await.unwrap();
    other.batch_execute("UPDATE t SET v = 4").await.unwrap();
    let conflict = error(&shop, "COMMIT").await;
    // The row and its unique key are in different ranges, and either may refuse first.
    let names = |key: &str| {
        conflict
            .detail()
            .unwrap()
            .contains(&format!("{key} of table \"t\""))
    };
    assert!(names("(id)=(1)") || names("(v)=(2)"), "{conflict:?}");
}

#[tokio::test]
async fn a_lock_keeps_a_database_unless_the_drop_is_forced() {
    let server = Server::open().await;
    let first = server.connect().await;
    rows(&first, "CREATE DATABASE shop").await;
    let shop = server.try_connect("shop").await.unwrap();
    rows(&shop, "SELECT pg_advisory_lock(1)").await;
    assert_eq!(code(&first, "DROP DATABASE shop").await, SqlState::OBJECT_IN_USE);
    rows(&shop, "SELECT 1").await;
    rows(&first, "DROP DATABASE shop WITH (FORCE)").await;
    assert!(server.try_connect("shop").await.is_err());
}

#[tokio::test]
async fn a_dropped_database_leaves_nothing() {
    let server = Server::open().await;
    let first = server.connect().await;
    first.batch_execute("CREATE DATABASE shop").await.unwrap();
    let shop = server.try_connect("shop").await.unwrap();
    shop.batch_execute("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
        .await
        .unwrap();
    assert_eq!(code(&shop, "DROP DATABASE shop").await, SqlState::OBJECT_IN_USE);
    assert_eq!(
        code(&shop, "DROP DATABASE meridian").await,
        SqlState::OBJECT_IN_USE
    );
    let within = code(&first, "BEGIN; DROP DATABASE shop").await;
    assert_eq!(within, SqlState::ACTIVE_SQL_TRANSACTION);
    first.batch_execute("ROLLBACK").await.unwrap();
    shop.batch_execute("BEGIN; INSERT INTO t VALUES (2)")
        .await
        .unwrap();
    first.batch_execute("DROP DATABASE shop").await.unwrap();
    // Its sessions are still open.
    assert_eq!(code(&shop, "COMMIT").await, SqlState::T_R_SERIALIZATION_FAILURE);
    assert_eq!(code(&shop, "SELECT * FROM t").await, SqlState::UNDEFINED_TABLE);
    let create = code(&shop, "CREATE TABLE s (id int)").await;
    assert_eq!(create, SqlState::INVALID_CATALOG_NAME);
    assert!(server.try_connect("shop").await.is_err());
    assert_eq!(
        code(&first, "DROP DATABASE shop").await,
        SqlState::INVALID_CATALOG_NAME
    );
    first
        .batch_execute("DROP DATABASE IF EXISTS shop WITH (FORCE)")
        .await
        .unwrap();
    first.batch_execute("CREATE DATABASE shop").await.unwrap();
    let shop = server.try_connect("shop").await.unwrap();
    assert_eq!(code(&shop, "SELECT * FROM t").await, SqlState::UNDEFINED_TABLE);
}

#[tokio::test]
async fn each_database_knows_the_size_of_the_others() {
    let server = Server::open().await;
    let first = server.connect().await;
    first.batch_execute("CREATE DATABASE shop").await.unwrap();
    let shop = server.try_connect("shop").await.unwrap();
    for (client, rows) in [(&first, 125), (&shop, 250)] {
        for name in ["a", "b"] {
            let create =
                format!("CREATE TABLE {name} AS SELECT repeat('x', 4000) FROM generate_series(1, {rows})");
            client.batch_execute(&create).await.unwrap();
        }
    }
    let megabytes = "SELECT datname || ' ' || pg_database_size(oid) / 1000000 FROM pg_database ORDER BY 1";
    for client in [&first, &shop] {
        assert_eq!(rows(client, megabytes).await, ["meridian 1", "shop 2"]);
    }
}

#[tokio::test]
async fn the_locale_and_the_settings_of_a_database_apply_to_its_sessions() {
    let server = Server::open().await;
    let first = server.connect().await;
    for statement in [
        "CREATE DATABASE plain TEMPLATE template0 LC_COLLATE 'C' LC_CTYPE 'C'",
        "CREATE DATABASE german TEMPLATE template0 LOCALE 'de_DE.UTF-8' IS_TEMPLATE true",
        "ALTER DATABASE german SET timezone = 'Europe/Berlin'",
        "COMMENT ON DATABASE german IS 'noted'",
    ] {
        first.batch_execute(statement).await.unwrap();
    }
    let effects = "SELECT concat_ws(' ', datctype, upper('ä'), 'a' < 'B', current_setting('timezone'),
                   shobj_description(oid, 'pg_database'))
                   FROM pg_database WHERE datname = current_database()";
    for (name, expected) in [
        ("plain", "C ä f UTC"),
        ("german", "de_DE.UTF-8 Ä t Europe/Berlin noted"),
    ] {
        let client = server.try_connect(name).await.unwrap();
        assert_eq!(rows(&client, effects).await, [expected]);
    }
    for (statement, expected) in [
        ("CREATE DATABASE d LOCALE 'xx_YY'", SqlState::WRONG_OBJECT_TYPE),
        ("CREATE DATABASE d ENCODING 'morse'", SqlState::UNDEFINED_OBJECT),
        (
            "CREATE DATABASE d ENCODING 'LATIN1'",
            SqlState::FEATURE_NOT_SUPPORTED,
        ),
        (
            "CREATE DATABASE d TEMPLATE german LOCALE 'C'",
            SqlState::INVALID_PARAMETER_VALUE,
        ),
        ("CREATE DATABASE d TABLESPACE fast", SqlState::UNDEFINED_OBJECT),
        ("CREATE DATABASE d OWNER a OWNER b", SqlState::SYNTAX_ERROR),
        ("DROP DATABASE german", SqlState::WRONG_OBJECT_TYPE),
    ] {
        assert_eq!(code(&first, statement).await, expected, "{statement}");
    }
}

#[tokio::test]
async fn what_a_new_database_has_stays_dropped() {
    let server = Server::open().await;
    let first = server.connect().await;
    let extensions = "SELECT extname FROM pg_extension ORDER BY 1";
    first.batch_execute("CREATE EXTENSION pgcrypto").await.unwrap();
    assert_eq!(rows(&first, extensions).await, ["pgcrypto", "plpgsql"]);
    assert_eq!(
        code(&first, "DROP SCHEMA public").await,
        SqlState::DEPENDENT_OBJECTS_STILL_EXIST
    );
    first
        .batch_execute("DROP SCHEMA public CASCADE; DROP EXTENSION plpgsql")
        .await
        .unwrap();

    let second = server.connect().await;
    assert!(rows(&second, extensions).await.is_empty());
    assert_eq!(
        code(&second, "CREATE TABLE t (n int)").await,
        SqlState::INVALID_SCHEMA_NAME
    );
    let again = "CREATE SCHEMA public; CREATE EXTENSION plpgsql; CREATE TABLE t AS SELECT 1";
    second.batch_execute(again).await.unwrap();
    assert_eq!(rows(&first, "TABLE public.t").await, ["1"]);
    assert_eq!(rows(&first, extensions).await, ["plpgsql"]);
}

#[tokio::test]
async fn the_template_makes_databases_but_takes_no_objects() {
    let server = Server::open().await;
    let template = server.try_connect("template1").await.unwrap();
    for statement in ["CREATE DATABASE shop", "ALTER DATABASE shop CONNECTION LIMIT 5"] {
        template.batch_execute(statement).await.unwrap();
    }
    let refused = code(&template, "CREATE TABLE t (id int)").await;
    assert_eq!(refused, SqlState::FEATURE_NOT_SUPPORTED);
}

#[tokio::test]
async fn many_rows_and_entries_stay_in_their_database() {
    let server = Server::open().await;
    let first = server.connect().await;
    rows(&first, "CREATE DATABASE shop").await;
    let shop = server.try_connect("shop").await.unwrap();
    for (client, count) in [(&first, 100), (&shop, 300)] {
        rows(
            client,
            "CREATE TABLE t (id int PRIMARY KEY, v int UNIQUE); CREATE INDEX ON t ((-v))",
        )
        .await;
        let fill = format!("INSERT INTO t SELECT g, nullif(g % 2, 0) * g FROM generate_series(1, {count}) g");
        rows(client, &fill).await;
        rows(client, "SET enable_seqscan = off").await;
    }
    for (client, count) in [(&first, 100), (&shop, 300)] {
        for (filter, start) in [("id % 2 = 1", 1), ("v > 0", 1), ("-v < 0", 1), ("v IS NULL", 2)] {
            let expected: Vec<String> = (start..=count).step_by(2).map(|id: i32| id.to_string()).collect();
            let query = format!("SELECT id FROM t WHERE {filter} ORDER BY id + 0");
            assert_eq!(rows(client, &query).await, expected, "{filter}");
        }
    }
}

/// Folds no layer of a database, and never sleeps. A write there overtakes so many transactions, as
/// the commits of a long fold would.
#[derive(Clone)]
struct LongFold {
    client: meridian_client::Client,
    store: Arc<ClientStore>,
    /// The key of the database's list of layers.
    list: Key,
    remaining: Arc<AtomicUsize>,
}

impl LongFold {
    async fn layers(&self) -> Option<Bytes> {
        let list = self.client.get(self.list.clone()).await.unwrap();
        list.filter(|list| !has_no_layers(Some(list)))
    }
}

impl Store for LongFold {
    fn begin(&self, begin: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        Box::pin(async move {
            let txn = self.store.begin(begin).await?;
            if !begin.read_only && self.remaining.load(Relaxed) > 0 {
                self.remaining.fetch_sub(1, Relaxed);
                let list = txn.get(vec![self.list.0.clone()], false).await?.remove(0);
                overwrite(&self.client, &self.list, &list.unwrap()).await;
            }
            Ok(txn)
        })
    }

    fn spawn(&self, work: BoxFuture<'static, SqlResult<()>>) -> BoxFuture<'static, SqlResult<()>> {
        let this = self.clone();
        self.store.spawn(Box::pin(async move {
            match this.layers().await {
                Some(_) => Err(SqlError::internal("this process folds no layer")),
                None => work.await,
            }
        }))
    }
}

/// A server with the database `shop`, in which these statements of `ann` have left a layer.
async fn with_layer(statements: &[&str]) -> (Server, LongFold) {
    let (plain, _) = Server::with_engine(Default::default()).await;
    rows(&plain.connect().await, "CREATE DATABASE shop").await;
    let store = Arc::new(ClientStore::new(plain.store()));
    let reader = store.begin(Begin::only_reading()).await.unwrap();
    let shop = Database::named(&*reader, "shop", false).await.unwrap().unwrap();
    let fold = LongFold {
        client: plain.store(),
        store,
        list: Key(keys::outer(shop.number, &keys::layers())),
        remaining: Arc::default(),
    };
    let engine = sorting_engine(fold.clone(), 0);
    let engines = Engines::new(engine.clone());
    let mut loader = engines
        .find("shop", "me")
        .await
        .unwrap()
        .session("ann", &[])
        .unwrap();
    for text in statements {
        run(&mut loader, text).await.unwrap();
    }
    let server = Server::of_engine(plain.cluster.clone(), engine).await;
    assert!(fold.layers().await.is_some());
    (server, fold)
}

#[tokio::test]
async fn large_objects_that_a_layer_has_deleted_are_no_uses_of_their_owner() {
    let mut statements = vec!["SELECT lo_creat(-1)"; 100];
    statements.push("SELECT lo_unlink(oid) FROM pg_largeobject_metadata");
    let (server, _) = with_layer(&statements).await;
    let node = Server::beside(&server.cluster, Default::default(), None);
    let client = node.connect().await;
    rows(&client, "CREATE ROLE ann").await;
    // It succeeds once that node has folded the layer.
    if let Err(refusal) = client.batch_execute("DROP ROLE ann").await {
        assert_eq!(refusal.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE));
    }
}

#[tokio::test]
async fn a_database_is_dropped_while_a_large_commit_is_being_folded() {
    let (server, fold) = with_layer(&[
        "CREATE TABLE t (id int PRIMARY KEY)",
        "INSERT INTO t VALUES (0)",
        "DELETE FROM t; INSERT INTO t SELECT generate_series(1, 100)",
    ])
    .await;
    let first = server.connect().await;
    // Without a layer, it gives up after 100.
    fold.remaining.store(105, Relaxed);
    rows(&first, "DROP DATABASE shop").await;
    assert_eq!(fold.remaining.load(Relaxed), 0);
    assert_eq!(
        rows(&first, "SELECT datname FROM pg_database").await,
        ["meridian"]
    );
}

/// A descriptor that cannot be decoded fails every statement that reads it.
#[tokio::test]
async fn dropping_a_role_reads_no_unrelated_descriptor_of_another_database() {
    let [server] = Server::relayed().await;
    let first = server.connect().await;
    rows(&first, "CREATE DATABASE shop").await;
    rows(&first, "CREATE ROLE early; CREATE ROLE late; CREATE ROLE idle").await;
    let shop = server.try_connect("shop").await.unwrap();
    let tables = "CREATE TABLE t (a int); GRANT SELECT ON t TO early; CREATE TABLE unrelated (a int)";
    rows(&shop, tables).await;
    let number = async |text: &str| rows(&shop, text).await[0].parse::<u32>().unwrap();
    let database = number("SELECT oid::int8 - 16384 FROM pg_database WHERE datname = 'shop'").await;
    let unrelated = number("SELECT 'unrelated'::regclass::oid").await;
    let key = keys::outer(database, &keys::descriptor(meridian_sql::Oid(unrelated)));
    overwrite(&server.store(), &Key(key), b"damaged").await;
    let refused = error(&first, "DROP ROLE early").await;
    assert_eq!(refused.detail(), Some("1 object in database shop"));
    rows(&first, "DROP ROLE idle").await;
    rows(
        &first,
        "BEGIN ISOLATION LEVEL READ COMMITTED; DROP ROLE late; COMMIT",
    )
    .await;
    rows(&first, "ALTER ROLE early RENAME TO renamed").await;
}

#[tokio::test]
async fn dropping_a_role_finds_the_uses_that_its_node_has_not_read_yet() {
    let [here, there] = Server::relayed().await;
    let first = here.connect().await;
    rows(&first, "CREATE DATABASE shop").await;
    rows(&first, "CREATE ROLE ann").await;
    rows(&here.try_connect("shop").await.unwrap(), "CREATE TABLE t (a int)").await;
    let shop = there.try_connect("shop").await.unwrap();
    for (change, detail) in [
        ("GRANT SELECT ON t TO ann", "1 object in database shop"),
        (
            "CREATE VIEW v AS TABLE t; ALTER VIEW v OWNER TO ann",
            "2 objects in database shop",
        ),
        ("DROP VIEW v", "1 object in database shop"),
    ] {
        rows(&shop, change).await;
        assert_eq!(error(&first, "DROP ROLE ann").await.detail(), Some(detail));
    }
    rows(&shop, "REVOKE ALL ON t FROM ann").await;
    rows(&first, "DROP ROLE ann").await;
}

#[tokio::test]
async fn dropping_a_role_finds_what_its_transaction_has_renamed_in_another_database() {
    let [server] = Server::relayed().await;
    let first = server.connect().await;
    rows(&first, "CREATE DATABASE shop").await;
    rows(&first, "CREATE ROLE ann").await;
    let shop = server.try_connect("shop").await.unwrap();
    rows(&shop, "CREATE TABLE t (a int); GRANT SELECT ON t TO ann").await;
    rows(&first, "BEGIN; ALTER ROLE ann RENAME TO bea").await;
    // This commit takes the version that the rename has given to the catalog of `shop`.
    rows(&shop, "CREATE TABLE unrelated (a int)").await;
    let refused = error(&first, "DROP ROLE bea").await;
    assert_eq!(refused.detail(), Some("1 object in database shop"));
}
