//! Long statements show their progress and can be cancelled; the sessions of dead nodes leave
//! nothing behind.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::SinkExt;
use meridian_client::KvError;
use meridian_sql::engine::{Engine, Engines, Options};
use meridian_sql::jobs::Kind;
use meridian_sql::session::Session;
use meridian_sql_gateway::ClientStore;
use tokio_postgres::{Client, NoTls};

use crate::embedded::relay::Fault;
use crate::nodes::{Nodes, answer};
use crate::server::{Server, rows};

pub async fn eventually(client: &Client, query: &str, expected: &str) {
    for _ in 0..6_000 {
        if answer(client, query).await == expected {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(answer(client, query).await, expected, "{query}");
}

#[tokio::test]
async fn another_node_sees_how_far_a_copy_is() {
    let Nodes { a, b, .. } = &Nodes::open().await;
    rows(a, "CREATE TABLE t (n int)").await;
    let pid = answer(a, "SELECT pg_backend_pid()").await;
    let mut sink = pin!(a.copy_in("COPY t FROM STDIN").await.unwrap());
    sink.send(Bytes::from("1\n22\n333\n")).await.unwrap();
    let shown =
        "SELECT pid, relid::regclass, command, type, bytes_processed, tuples_processed, tuples_excluded
        FROM pg_stat_progress_copy";
    eventually(b, shown, &format!("{pid}|t|COPY FROM|PIPE|9|3|0")).await;
    assert_eq!(sink.finish().await.unwrap(), 3);
    eventually(b, shown, "").await;
}

#[tokio::test]
async fn a_long_statement_is_shown_and_can_be_cancelled() {
    let server = Server::open().await;
    let (client, other) = (server.connect().await, server.connect().await);
    rows(&client, "CREATE TABLE t (n bigint)").await;
    rows(&client, "BEGIN; INSERT INTO t VALUES (0); SAVEPOINT s").await;
    let endless = "INSERT INTO t SELECT generate_series(1, 1000000000000)";
    let cancel = async {
        let shown = "SELECT usename, command, relname, phase, elapsed > '0' FROM sys.progress WHERE done > 0";
        eventually(&other, shown, "me|INSERT|t|writing|t").await;
        client.cancel_token().cancel_query(NoTls).await.unwrap();
    };
    assert_eq!(tokio::join!(answer(&client, endless), cancel).0, "error 57014");
    assert_eq!(answer(&other, "SELECT count(*) FROM sys.progress").await, "0");
    rows(&client, "ROLLBACK TO s; SET LOCAL statement_timeout = 50").await;
    assert_eq!(answer(&client, endless).await, "error 57014");
    assert_eq!(
        answer(&client, "ROLLBACK TO s; COMMIT; SELECT n FROM t").await,
        "0"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_function_that_does_not_yield_can_be_cancelled() {
    let server = Server::open().await;
    let client = server.connect().await;

    let endless = r"SELECT repeat('a', 200) || 'b' || repeat('a', 201) || 'c' ~ '^(a*)*(a*)*\1\2b\1c'";
    let cancel = async {
        loop {
            tokio::time::sleep(Duration::from_millis(100)).await;
            client.cancel_token().cancel_query(NoTls).await.unwrap();
        }
    };
    tokio::select! {
        ended = answer(&client, endless) => assert_eq!(ended, "error 57014"),
        () = cancel => {}
    }
}

/// An engine over the store of a server, whose clock shows these seconds.
fn engine(server: &Server, seconds: &Arc<AtomicI64>) -> Arc<Engine> {
    let store = ClientStore::new(server.relay().client());
    let seconds = seconds.clone();
    let clock = move || seconds.load(Ordering::Relaxed) * 1_000_000;
    Engine::new(Arc::new(store), Arc::new(clock), Options::default())
}

/// Runs statements that return no rows. Returns the code of the first error.
async fn execute(session: &mut impl Session, text: &str) -> Result<(), &'static str> {
    let run = async {
        for statement in session.parse(text)? {
            let prepared = session.prepare(&statement, &[]).await?;
            session.execute(prepared, Vec::new()).await?;
        }
        session.sync().await
    };
    run.await.map_err(|error| error.code)
}

#[tokio::test]
async fn only_the_limits_of_dsql_end_an_old_transaction() {
    let (server, seconds) = (Server::open().await, Arc::default());
    let mut session = engine(&server, &seconds).session("me", &[]).unwrap();
    execute(&mut session, "CREATE TABLE t (n int)").await.unwrap();
    for (limits, end, expected) in [
        ("default", "COMMIT", Ok(())),
        ("dsql", "COMMIT", Err("54000")),
        ("dsql", "DELETE FROM t", Err("54000")),
    ] {
        execute(&mut session, &format!("SET meridian.limits = '{limits}'"))
            .await
            .unwrap();
        execute(&mut session, "BEGIN; INSERT INTO t VALUES (1)")
            .await
            .unwrap();
        seconds.fetch_add(301, Ordering::Relaxed);
        assert_eq!(execute(&mut session, end).await, expected);
        execute(&mut session, "ROLLBACK").await.unwrap();
    }
    assert_eq!(
        answer(&server.connect().await, "SELECT count(*) FROM t").await,
        "1"
    );
}

#[tokio::test]
async fn temporary_tables_go_with_their_process() {
    let (server, _) = Server::with_engine(Options::default()).await;
    let client = server.connect().await;
    let seconds = Arc::new(AtomicI64::new(0));
    let [owner, other] = [(); 2].map(|()| engine(&server, &seconds));
    let mut session = owner.session("me", &[]).unwrap();
    execute(&mut session, "CREATE TEMP TABLE mine AS SELECT 1")
        .await
        .unwrap();
    let tables = async || answer(&client, "SELECT count(*) FROM pg_class WHERE relname = 'mine'").await;
    let [node, challenger] = [&owner, &other].map(|engine| Engines::new(engine.clone()));
    let challenges = challenger.jobs().of_node(Kind::Challenges);
    // The owner stands still after five minutes. It renews once more just after a failed drop.
    // The nodes cannot call each other, so its lease is challenged whenever it rests.
    for minute in 1..=10 {
        seconds.store(60 * minute, Ordering::Relaxed);
        if minute <= 5 {
            owner.keep_sessions().await.unwrap();
            node.renew_liveness().await.unwrap();
            owner.drop_abandoned().await.unwrap();
        }
        challenger.challenge_leases(&challenges, &mut None).await.unwrap();
        if minute == 7 {
            server.relay().inject(Fault::Refuse(KvError::invalid("refused")));
            other.drop_abandoned().await.unwrap_err();
            owner.keep_sessions().await.unwrap();
            node.renew_liveness().await.unwrap();
        } else {
            other.drop_abandoned().await.unwrap();
        }
        other.collect_garbage().await.unwrap();
        assert_eq!(
            tables().await,
            if minute < 10 { "1" } else { "0" },
            "minute {minute}"
        );
    }
}
