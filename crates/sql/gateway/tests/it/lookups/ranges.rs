//! Short range queries. Clients cannot tell their path from the executor's, but the store can.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use futures::future::BoxFuture;
use meridian_sql::engine::{Engine, EngineSession, Options};
use meridian_sql::error::state;
use meridian_sql::session::{Execution, Prepared, Session};
use meridian_sql::store::{Begin, Store, Transaction};
use meridian_sql::{Datum, SqlError, SqlResult};
use meridian_sql_gateway::ClientStore;
use meridian_sql_types::interrupt::{self, Handler};
use tokio_postgres::Client;

use super::{TABLES, texts};
use crate::server::{Server, rows};

struct Watched {
    store: ClientStore,
    /// Only the executor begins transactions that may write.
    has_used_executor: AtomicBool,
}

impl Store for Watched {
    fn begin(&self, begin: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        self.has_used_executor.fetch_or(!begin.read_only, Relaxed);
        self.store.begin(begin)
    }
}

/// A prepared query with one integer and a column of text, on a SQL node of its own.
struct Query {
    store: Arc<Watched>,
    session: EngineSession,
    prepared: Arc<Prepared>,
}

impl Query {
    async fn new(server: &Server, text: &str) -> Self {
        let store = Arc::new(Watched {
            store: ClientStore::new(server.store()),
            has_used_executor: AtomicBool::new(false),
        });
        let engine = Engine::new(store.clone(), Arc::new(|| 0), Options::default());
        let mut session = engine.session("me", &[]).unwrap();
        let statement = session.parse(text).unwrap().remove(0);
        let prepared = session.prepare(&statement, &[]).await.unwrap();
        session.sync().await.unwrap();
        Self {
            store,
            session,
            prepared,
        }
    }

    async fn run(&mut self, id: i32) -> SqlResult<Vec<String>> {
        self.store.has_used_executor.store(false, Relaxed);
        let session = &mut self.session;
        session.expect_sync();
        let started = session
            .execute(self.prepared.clone(), vec![Datum::Int4(id)])
            .await?;
        let Execution::Rows(portal) = started else {
            panic!("the query has no result")
        };
        let mut found = Vec::new();
        loop {
            let batch = session.fetch(portal, 100).await?;
            found.extend(batch.rows.iter().map(|row| match &row[0] {
                Datum::Text(text) => text.to_string(),
                other => panic!("{other:?} is no text"),
            }));
            if batch.done.is_some() {
                break;
            }
        }
        session.close(portal);
        session.sync().await?;
        Ok(found)
    }

    /// Whether its last execution has bypassed the executor.
    fn was_short(&self) -> bool {
        !self.store.has_used_executor.load(Relaxed)
    }

    /// The result of the first execution that bypasses the executor, which needs a cached plan.
    async fn run_short(&mut self, id: i32) -> Option<Vec<String>> {
        for _ in 0..9 {
            let found = self.run(id).await.unwrap();
            if self.was_short() {
                return Some(found);
            }
        }
        None
    }
}

async fn with_tables() -> (Server, Client) {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, TABLES).await;
    (server, client)
}

#[tokio::test]
async fn short_ranges_give_the_results_of_a_transaction() {
    let (server, client) = with_tables().await;
    rows(&client, "BEGIN").await;
    for text in [
        "SELECT n::text FROM a WHERE id BETWEEN $1 AND $1 + 3",
        "SELECT n::text FROM a WHERE code BETWEEN $1 AND $1 + 3 AND c > 0",
        "SELECT concat(n) FROM a WHERE code BETWEEN $1 AND $1 + 3 ORDER BY code DESC",
        "SELECT code::text FROM a WHERE code BETWEEN $1 AND 3",
        // The later results outgrow a batch.
        "SELECT repeat('x', id * 30000) FROM a WHERE id BETWEEN $1 AND $1 + 3",
    ] {
        let statement = client.prepare(text).await.unwrap();
        let mut query = Query::new(&server, text).await;
        let expected = texts(&client, &statement, 1).await;
        assert_eq!(query.run_short(1).await, Some(expected), "{text}");
        for id in 0..6 {
            let expected = texts(&client, &statement, id).await;
            assert_eq!(query.run(id).await.unwrap(), expected, "{text}, {id}");
        }
    }
}

#[tokio::test]
async fn short_ranges_follow_the_schema_and_report_errors() {
    let (server, client) = with_tables().await;
    let text = "SELECT (6 / c)::text FROM a WHERE id BETWEEN $1 AND $1 + 1";
    let mut query = Query::new(&server, text).await;
    assert_eq!(query.run_short(2).await.unwrap(), ["3", "2"]);
    rows(&client, "TRUNCATE a; INSERT INTO a (id, c) VALUES (3, 1), (4, 0)").await;
    assert_eq!(query.run(2).await.unwrap(), ["6"]);
    assert_eq!(query.run_short(2).await.unwrap(), ["6"]);
    assert_eq!(query.run(3).await.unwrap_err().code, state::DIVISION_BY_ZERO);
}

struct Cancelled;

impl Handler for Cancelled {
    fn check(&self) -> SqlResult<()> {
        Err(SqlError::new(state::QUERY_CANCELED, "cancelled"))
    }
}

/// Cancels `work` at the first step that it counts after a wait.
async fn cancel_after_wait<T>(work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    assert!(futures::poll!(work.as_mut()).is_pending());
    let unchecked_steps = interrupt::with_handler(Arc::new(Cancelled), || {
        (0..usize::MAX)
            .take_while(|_| interrupt::spend(1).is_ok())
            .count()
    });
    poll_fn(|task| {
        interrupt::with_handler(Arc::new(Cancelled), || {
            interrupt::spend(unchecked_steps).unwrap();
            work.as_mut().poll(task)
        })
    })
    .await
}

#[tokio::test]
async fn short_ranges_end_at_a_cancellation_and_keep_their_path() {
    let (server, _client) = with_tables().await;
    let text = "SELECT 'x'::text FROM a WHERE id BETWEEN $1 AND $1 + 1";
    let mut query = Query::new(&server, text).await;
    assert_eq!(query.run_short(2).await.unwrap(), ["x", "x"]);
    let error = cancel_after_wait(query.run(2)).await.unwrap_err();
    assert_eq!(error.code, state::QUERY_CANCELED);
    assert!(query.was_short(), "the executor has started it again");
    query.session.sync().await.unwrap();
    assert_eq!(query.run(2).await.unwrap(), ["x", "x"]);
    assert!(query.was_short(), "its plan has stayed in the executor");
}
