//! `pg_export_snapshot` and SET TRANSACTION SNAPSHOT, across two nodes. With `POSTGRES='host=…
//! user=…'`, the first two tests run on that PostgreSQL server, which checks them.

use tokio_postgres::Client;

use crate::server::{Server, code, error, rows};
use crate::waits::script::connect;

const BEGIN: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ";

struct Nodes {
    servers: [Server; 2],
    /// An exporter, an importer on another node, and a third session in the same database.
    sessions: [Client; 3],
    elsewhere: Client,
}

async fn nodes(servers: [Server; 2], postgres: Option<String>) -> Nodes {
    let [one, other] = servers
        .each_ref()
        .map(|server| postgres.clone().unwrap_or_else(|| server.config()));
    let elsewhere = connect(&one).await;
    let name = rows(&elsewhere, "SELECT 'exports_' || md5(random()::text)")
        .await
        .remove(0);
    rows(&elsewhere, &format!("CREATE DATABASE {name}")).await;
    let open = async |node: &str| connect(&format!("{node} dbname={name}")).await;
    let sessions = [open(&one).await, open(&other).await, open(&one).await];
    rows(
        &sessions[2],
        "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 1), (2, 2)",
    )
    .await;
    Nodes {
        servers,
        sessions,
        elsewhere,
    }
}

/// Returns the statement that imports the snapshot.
async fn export(exporter: &Client, begin: &str) -> String {
    let identifier = rows(exporter, &format!("{begin}; SELECT pg_export_snapshot()"))
        .await
        .remove(0);
    format!("SET TRANSACTION SNAPSHOT '{identifier}'")
}

#[tokio::test]
async fn an_importer_reads_the_exporters_snapshot_outlives_it_and_writes() {
    let nodes = nodes(Server::open_two().await, std::env::var("POSTGRES").ok()).await;
    let [exporter, importer, other] = &nodes.sessions;
    let import = export(exporter, BEGIN).await;
    rows(exporter, "INSERT INTO t VALUES (3, 3)").await;
    rows(other, "UPDATE t SET n = 10 WHERE id = 1").await;
    rows(importer, &format!("{BEGIN}; {import}")).await;
    let lost_update = importer
        .simple_query("UPDATE t SET n = n + 1 WHERE id = 1; COMMIT")
        .await;
    assert_eq!(lost_update.unwrap_err().code().unwrap().code(), "40001");

    rows(
        importer,
        &format!("ROLLBACK; {BEGIN}; LOCK TABLE t IN ACCESS SHARE MODE; {import}"),
    )
    .await;
    rows(exporter, "COMMIT").await;
    assert_eq!(rows(importer, "SELECT sum(n) FROM t").await, ["3"]);
    rows(importer, "UPDATE t SET n = 20 WHERE id = 2; COMMIT").await;
    assert_eq!(rows(importer, "SELECT sum(n) FROM t").await, ["33"]);
    assert_eq!(
        code(importer, &format!("{BEGIN}; {import}")).await.code(),
        "22023"
    );
}

#[tokio::test]
async fn imports_and_exports_are_refused_as_in_postgresql() {
    let nodes = nodes(Server::open_two().await, std::env::var("POSTGRES").ok()).await;
    let [exporter, importer, other] = &nodes.sessions;
    let import = export(exporter, BEGIN).await;
    let read_only = export(other, "BEGIN ISOLATION LEVEL SERIALIZABLE READ ONLY").await;
    let serializable = "BEGIN ISOLATION LEVEL SERIALIZABLE";
    let mut forged = import.clone();
    forged.replace_range(import.len() - 8..import.len() - 3, "FFFFF");
    for (session, text, expected, part) in [
        (
            importer,
            format!("{BEGIN}; SELECT 1; {import}"),
            "25001",
            "before any query",
        ),
        (
            importer,
            format!("{BEGIN}; SAVEPOINT s; {import}"),
            "25001",
            "before any query",
        ),
        (
            importer,
            format!("{BEGIN}; {import}; {import}"),
            "25001",
            "before any query",
        ),
        (
            importer,
            format!("{BEGIN}; {import}; SET TRANSACTION ISOLATION LEVEL SERIALIZABLE"),
            "25001",
            "before any query",
        ),
        (
            importer,
            format!("BEGIN ISOLATION LEVEL READ COMMITTED; {import}"),
            "0A000",
            "isolation level",
        ),
        (
            importer,
            format!("{serializable}; {import}"),
            "0A000",
            "non-serializable",
        ),
        (
            importer,
            format!("{serializable}; {read_only}"),
            "0A000",
            "non-read-only",
        ),
        (
            importer,
            format!("{serializable} READ ONLY DEFERRABLE; {read_only}"),
            "0A000",
            "DEFERRABLE",
        ),
        (
            importer,
            format!("{BEGIN}; SET TRANSACTION SNAPSHOT 'x'"),
            "22023",
            "invalid snapshot identifier",
        ),
        (
            importer,
            format!("{BEGIN}; {forged}"),
            "22023",
            "invalid snapshot identifier",
        ),
        (
            importer,
            format!("{BEGIN}; SAVEPOINT s; SELECT pg_export_snapshot()"),
            "25001",
            "subtransaction",
        ),
        (
            &nodes.elsewhere,
            format!("{BEGIN}; {import}"),
            "0A000",
            "different database",
        ),
    ] {
        let refusal = error(session, &text).await;
        assert!(
            refusal.code().code() == expected && refusal.message().contains(part),
            "{text}: {refusal}"
        );
        rows(session, "ROLLBACK").await;
    }
    rows(
        importer,
        &format!("{serializable} READ ONLY; {read_only}; COMMIT"),
    )
    .await;
}

#[tokio::test]
async fn an_export_survives_a_takeover_and_a_lost_snapshot_says_what_to_do() {
    let nodes = nodes(Server::relayed().await, None).await;
    let [exporter, importer, _] = &nodes.sessions;
    let import = export(exporter, BEGIN).await;
    let cluster = &nodes.servers[0].cluster;
    cluster.losing_locks(async { cluster.relay.disconnect() }).await;
    rows(importer, &format!("{BEGIN}; {import}")).await;
    cluster.relay.expire_snapshots().await;
    let refusal = error(importer, "SELECT * FROM t").await;
    assert_eq!(refusal.code().code(), "72000");
    assert!(refusal.hint().unwrap().starts_with("Begin a new transaction"));
    assert_eq!(rows(importer, "ROLLBACK; SELECT sum(n) FROM t").await, ["3"]);
}
