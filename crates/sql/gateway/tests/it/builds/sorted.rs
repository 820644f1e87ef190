//! Builds and rewrites whose keys are sorted in temporary files, and committed in many chunks.

use std::sync::Arc;

use futures::channel::{mpsc, oneshot};
use futures::future::BoxFuture;
use meridian_client::fake::FakeCluster;
use meridian_sql::SqlResult;
use meridian_sql::engine::{Engine, Options};
use meridian_sql::execute::TempSpace;
use meridian_sql::store::{Begin, Locker, Store, Transaction};
use meridian_sql::transaction::Thresholds;
use meridian_sql_gateway::ClientStore;
use meridian_types::LockerId;

use super::watched::{self, Held, Moment};
use super::{engine, run};
use crate::server::AnyCluster;

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, a int, b int);
    INSERT INTO t SELECT n, n * 37 % 101, n % 5 FROM generate_series(0, 100) n";

fn sorting_engine(store: impl Store + 'static, minute: i64) -> Arc<Engine> {
    let options = Options {
        temp_space: Some(TempSpace::in_memory(1 << 20)),
        transactions: Thresholds {
            buffer_bytes: 1_000,
            commit_keys: 80,
            ..Thresholds::default()
        },
        ..Options::default()
    };
    Engine::new(Arc::new(store), Arc::new(move || minute * 60_000_000), options)
}

/// Holds the transactions that must begin after a timestamp, as those of chunks do.
struct HeldChunks(ClientStore, mpsc::UnboundedSender<Held>);

impl Store for HeldChunks {
    fn begin(&self, begin: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        Box::pin(async move {
            if begin.min_start.is_some() {
                let (sender, receiver) = oneshot::channel();
                self.1.unbounded_send((Moment::Before, sender)).unwrap();
                receiver.await.unwrap();
            }
            self.0.begin(begin).await
        })
    }

    fn locker(&self, id: LockerId) -> Option<Arc<dyn Locker>> {
        self.0.locker(id)
    }
}

#[tokio::test]
async fn a_pass_writes_no_entry_that_writers_have_outdated_since_its_snapshot() {
    let write = "DELETE FROM t WHERE id % 7 = 0; UPDATE t SET a = a + 200 WHERE id % 7 = 1;
        UPDATE t SET b = 9 WHERE id % 7 = 2; UPDATE t SET id = -id WHERE id = 3;
        INSERT INTO t VALUES (500, 0, 0)";
    for (kind, columns, dies) in [
        ("", "(a)", false),
        ("", "(id, b)", false),
        ("", "USING gin ((ARRAY[a, b]))", false),
        ("UNIQUE", "(a) INCLUDE (b)", false),
        ("UNIQUE", "(a)", true),
    ] {
        let cluster = FakeCluster::new();
        let store = || ClientStore::new(cluster.sql_client());
        let writing = engine(store(), 0);
        let mut user = writing.session("me", &[]).unwrap();
        run(&mut user, TABLE).await.unwrap();
        let create = format!("CREATE {kind} INDEX ASYNC built ON t {columns}");
        run(&mut user, &create).await.unwrap();
        let (sender, mut held) = mpsc::unbounded();
        let builder = sorting_engine(HeldChunks(store(), sender), 1);
        let mut chunks = 0;
        let on_held = async |_: Moment| {
            chunks += 1;
            if chunks == 1 {
                run(&mut user, write).await.unwrap();
            }
            !dies || chunks < 4
        };
        let built = watched::run(builder.continue_building(), &mut held, on_held).await;
        assert_eq!(built.transpose().unwrap().is_none(), dies, "{columns}");
        assert!(chunks >= 4, "{columns}");
        sorting_engine(store(), 2).continue_building().await.unwrap();
        let valid = "SELECT 1 FROM pg_index WHERE indisvalid AND indexrelid = 'built'::regclass";
        assert_eq!(run(&mut user, valid).await.unwrap().len(), 1, "{columns}");
        assert_eq!(writing.verify().await.unwrap(), [""; 0], "{columns}");
    }
}

#[tokio::test]
async fn duplicates_are_found_within_a_chunk_and_across_chunks() {
    let cluster = FakeCluster::new();
    let sorting = sorting_engine(ClientStore::new(cluster.sql_client()), 0);
    let mut user = sorting.session("me", &[]).unwrap();
    let table = "CREATE TABLE t AS SELECT n AS id, (306 + n * 37) % 307 AS a FROM generate_series(0, 307) n";
    run(&mut user, table).await.unwrap();
    // A chunk has 20 entries.
    for value in [5, 19] {
        let repeat = format!("UPDATE t SET a = {value} WHERE id = 307");
        run(&mut user, &repeat).await.unwrap();
        for text in [
            "CREATE UNIQUE INDEX CONCURRENTLY ON t (a)",
            "ALTER TABLE t ADD PRIMARY KEY (a)",
        ] {
            let mut session = sorting.session("me", &[]).unwrap();
            let error = run(&mut session, text).await.unwrap_err();
            assert_eq!(
                error.detail,
                Some(format!("Key (a)=({value}) is duplicated.")),
                "{text}"
            );
        }
    }
    run(&mut user, "DELETE FROM t WHERE id = 307").await.unwrap();
    run(&mut user, "ALTER TABLE t ADD PRIMARY KEY (a)").await.unwrap();
    assert_eq!(run(&mut user, "TABLE t").await.unwrap().len(), 307);
}
