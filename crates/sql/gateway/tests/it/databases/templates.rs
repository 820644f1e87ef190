//! CREATE DATABASE … TEMPLATE.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use futures::StreamExt;
use futures::channel::{mpsc, oneshot};
use futures::future::BoxFuture;
use meridian_client::Key;
use meridian_sql::SqlResult;
use meridian_sql::catalog::keys;
use meridian_sql::engine::Engines;
use meridian_sql::store::{Begin, Store, Transaction, read_range};
use meridian_sql_gateway::ClientStore;
use tokio::sync::Notify;
use tokio_postgres::error::SqlState;

use super::LongFold;
use crate::builds::run;
use crate::builds::sorted::{sorting_engine, sorting_engine_at};
use crate::server::{Server, code, rows};

#[tokio::test]
async fn a_copy_has_what_was_committed_and_then_goes_its_own_way() {
    let server = Server::open().await;
    let first = server.connect().await;
    rows(&first, "CREATE DATABASE model LOCALE 'de_DE.UTF-8'").await;
    rows(&first, "ALTER DATABASE model SET work_mem = '77MB'").await;
    let model = server.try_connect("model").await.unwrap();
    let objects =
        "CREATE TABLE t (id serial PRIMARY KEY, s text UNIQUE, long text); GRANT SELECT ON t TO PUBLIC;
        INSERT INTO t (s, long) VALUES ('B', repeat('long', 300000)), ('a', NULL);
        CREATE VIEW v AS SELECT s FROM t ORDER BY s; CREATE TEMP TABLE scratch AS SELECT 1";
    rows(&model, objects).await;
    rows(&model, "SELECT pg_advisory_lock(1)").await;
    rows(&model, "BEGIN; DELETE FROM t").await;
    rows(&first, "CREATE DATABASE copy TEMPLATE model").await;
    rows(&model, "COMMIT").await;
    let copy = server.try_connect("copy").await.unwrap();
    for (query, expected) in [
        ("INSERT INTO t (s) VALUES ('c') RETURNING id", "3"),
        ("SELECT string_agg(s, '') FROM v", "aBc"),
        ("SELECT long = repeat('long', 300000) FROM t WHERE s = 'B'", "t"),
        ("SELECT has_table_privilege('public', 't', 'SELECT')", "t"),
        ("SELECT count(*) FROM pg_class WHERE relname = 'scratch'", "0"),
        (
            "SELECT pg_try_advisory_lock(1), current_setting('work_mem') = '77MB'",
            "t|f",
        ),
    ] {
        assert_eq!(rows(&copy, query).await, [expected], "{query}");
    }
    assert_eq!(
        code(&copy, "INSERT INTO t (s) VALUES ('a')").await,
        SqlState::UNIQUE_VIOLATION
    );
    assert_eq!(rows(&model, "SELECT count(*) FROM t").await, ["0"]);
    assert_eq!(
        code(&first, "CREATE DATABASE copy TEMPLATE model").await,
        SqlState::DUPLICATE_DATABASE
    );
    rows(&model, "SELECT pg_advisory_unlock_all()").await;
    rows(&first, "DROP DATABASE model").await;
    assert_eq!(rows(&copy, "SELECT count(*) FROM t").await, ["3"]);
    server.verify().await;
}

#[tokio::test]
async fn a_copy_has_the_large_commits_that_are_not_folded_yet() {
    let (plain, _) = Server::with_engine(Default::default()).await;
    rows(&plain.connect().await, "CREATE DATABASE model").await;
    let fold = LongFold {
        client: plain.store(),
        store: Arc::new(ClientStore::new(plain.store())),
        list: Key(keys::outer(1, &keys::layers())),
        remaining: Arc::default(),
    };
    let engines = Engines::new(sorting_engine(fold.clone(), 0));
    let mut model = engines
        .find("model", "me")
        .await
        .unwrap()
        .session("me", &[])
        .unwrap();
    for text in [
        "CREATE TABLE t (id int PRIMARY KEY)",
        "INSERT INTO t VALUES (0)",
        "DELETE FROM t; INSERT INTO t SELECT generate_series(1, 100)",
        "CREATE DATABASE copy TEMPLATE model",
    ] {
        run(&mut model, text).await.unwrap();
    }
    assert!(fold.layers().await.is_some());
    let copy = Engines::new(sorting_engine(ClientStore::new(plain.store()), 0))
        .find("copy", "me")
        .await
        .unwrap();
    let found = run(&mut copy.session("me", &[]).unwrap(), "SELECT id FROM t")
        .await
        .unwrap();
    assert!(found.iter().map(|row| row[0].as_int().unwrap()).eq(1..=100));
}

/// Of the transactions that may write, this store lets so many begin, holds the next one for ever,
/// and lets the later ones begin again, as its counter wraps.
struct Dying(ClientStore, AtomicUsize, Arc<Notify>);

impl Store for Dying {
    fn begin(&self, begin: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        if !begin.read_only && self.1.fetch_sub(1, Relaxed) == 0 {
            self.2.notify_one();
            return Box::pin(std::future::pending());
        }
        self.0.begin(begin)
    }

    fn spawn(&self, _: BoxFuture<'static, SqlResult<()>>) -> BoxFuture<'static, SqlResult<()>> {
        Box::pin(async { Ok(()) })
    }
}

async fn stored(server: &Server, range: (Bytes, Bytes)) -> Vec<(Bytes, Bytes)> {
    let store = ClientStore::new(server.store());
    let txn = store.begin(Begin::only_reading()).await.unwrap();
    read_range(&*txn, range).await.unwrap()
}

/// How many keys the second database has.
async fn copied_keys(server: &Server) -> usize {
    let start = Bytes::from(keys::within_database(1));
    stored(server, (start.clone(), keys::prefix_end(&start)))
        .await
        .len()
}

#[tokio::test]
async fn the_copy_of_a_dead_node_is_never_seen_and_is_deleted() {
    let (server, _) = Server::with_engine(Default::default()).await;
    let client = server.connect().await;
    rows(&client, "CREATE TABLE t AS SELECT generate_series(1, 300) id").await;
    let store = || ClientStore::new(server.store());
    let has_died = Arc::new(Notify::new());
    let minute = Arc::new(AtomicI64::new(0));
    let engine = sorting_engine_at(Dying(store(), AtomicUsize::new(6), has_died.clone()), {
        let minute = minute.clone();
        move || minute.load(Relaxed)
    });
    let mut session = engine.session("me", &[]).unwrap();
    let mut copying = Box::pin(run(&mut session, "CREATE DATABASE copy TEMPLATE meridian"));
    tokio::select! {
        result = &mut copying => panic!("{result:?}"),
        () = has_died.notified() => {}
    }
    let copied = async || copied_keys(&server).await;
    assert_eq!(
        rows(&client, "SELECT datname FROM pg_database").await,
        ["meridian"]
    );
    sorting_engine(store(), 9).collect_garbage().await.unwrap();
    assert!((1..300).contains(&copied().await));
    // The lease of its node keeps a copy that commits nothing.
    minute.store(9, Relaxed);
    Engines::new(engine.clone()).renew_liveness().await.unwrap();
    sorting_engine(store(), 18).collect_garbage().await.unwrap();
    assert!((1..300).contains(&copied().await));
    sorting_engine(store(), 20).collect_garbage().await.unwrap();
    assert_eq!(copied().await, 0);
    rows(&client, "CREATE DATABASE copy TEMPLATE meridian").await;
}

/// Holds each transaction that may write after it has got its snapshot, until the test drops its
/// sender.
struct Stepping(ClientStore, mpsc::UnboundedSender<oneshot::Sender<()>>);

impl Store for Stepping {
    fn begin(&self, begin: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        Box::pin(async move {
            let txn = self.0.begin(begin).await?;
            let (hold, released) = oneshot::channel();
            if !begin.read_only {
                txn.get(vec![keys::next_database()], false).await?;
                if self.1.unbounded_send(hold).is_ok() {
                    released.await.unwrap_err();
                }
            }
            Ok(txn)
        })
    }
}

#[tokio::test]
async fn a_chunk_renews_the_mark_for_older_nodes_and_loses_to_a_collector() {
    let (server, _) = Server::with_engine(Default::default()).await;
    let client = server.connect().await;
    rows(&client, "CREATE TABLE t AS SELECT generate_series(1, 300) id").await;
    let store = || ClientStore::new(server.store());
    let (sender, mut steps) = mpsc::unbounded();
    let minute = Arc::new(AtomicI64::new(0));
    let shown = minute.clone();
    let engine = sorting_engine_at(Stepping(store(), sender), move || shown.load(Relaxed));
    let mut session = engine.session("me", &[]).unwrap();
    let collecting = async {
        let mut held = steps.next().await;
        while copied_keys(&server).await == 0 {
            drop(held);
            held = steps.next().await;
        }
        minute.store(8, Relaxed);
        drop(held);
        let held = steps.next().await;
        // Nodes before 0.1.47 read only this time.
        let (_, mark) = stored(&server, keys::unfinished_copies()).await.remove(0);
        assert_eq!(mark[..8], (18 * 60_000_000_i64).to_be_bytes());
        sorting_engine(store(), 17).collect_garbage().await.unwrap();
        assert!(copied_keys(&server).await > 0);
        // The snapshot of the held chunk still has the mark.
        sorting_engine(store(), 19).collect_garbage().await.unwrap();
        drop((steps, held));
    };
    let copying = run(&mut session, "CREATE DATABASE copy TEMPLATE meridian");
    let (copied, ()) = tokio::join!(copying, collecting);
    assert_eq!(copied.unwrap_err().code, "55000");
    assert_eq!(copied_keys(&server).await, 0);
    assert!(stored(&server, keys::unfinished_copies()).await.is_empty());
    assert_eq!(
        rows(&client, "SELECT datname FROM pg_database").await,
        ["meridian"]
    );
}
