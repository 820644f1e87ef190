//! Statements that compute without end leave the runtime to others, and can be stopped.

use std::time::Duration;

use bytes::Bytes;
use futures::SinkExt;
use meridian_sql_gateway::Options;
use tokio::task::JoinHandle;
use tokio_postgres::{Client, NoTls};

use crate::nodes::{answer, code};
use crate::progress::eventually;
use crate::server::{Server, rows};

/// A function in a generated column cannot yield.
const SCHEMA: &str = "
    CREATE FUNCTION spin(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN LOOP END LOOP; END';
    CREATE TABLE t (n int, g int GENERATED ALWAYS AS (spin(n)) STORED)";
const ENDLESS: &str = "INSERT INTO t VALUES (1)";
const RUNNING: &str = "FROM pg_stat_activity WHERE state = 'active' AND pid <> pg_backend_pid()";

async fn open() -> (Server, Client) {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, SCHEMA).await;
    (server, client)
}

fn start(client: Client, text: &'static str) -> JoinHandle<String> {
    tokio::spawn(async move { answer(&client, text).await })
}

async fn until_running(client: &Client, count: usize) {
    eventually(client, &format!("SELECT count(*) {RUNNING}"), &count.to_string()).await;
    // A statement shows before it computes.
    tokio::time::sleep(Duration::from_millis(20)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn others_commit_and_send_signals() {
    let (server, client) = open().await;
    for (signal, expected) in [("cancel", "error 57014"), ("terminate", "error 57P01")] {
        let mut running = Vec::new();
        for _ in 0..4 {
            running.push(start(server.connect().await, ENDLESS));
        }
        until_running(&client, 4).await;
        rows(&client, &format!("CREATE TABLE {signal} AS SELECT 1")).await;
        rows(&client, &format!("SELECT pg_{signal}_backend(pid) {RUNNING}")).await;
        for statement in running {
            assert_eq!(statement.await.unwrap(), expected);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_statement_ends_with_its_client() {
    let (server, client) = open().await;
    let config = format!(
        "host=127.0.0.1 port={} user=me dbname=meridian",
        server.address.port()
    );
    let (leaving, connection) = tokio_postgres::connect(&config, NoTls).await.unwrap();
    let connection = tokio::spawn(connection);
    tokio::spawn(async move { leaving.batch_execute(ENDLESS).await });
    until_running(&client, 1).await;
    connection.abort();
    until_running(&client, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_cancelled_deferred_trigger_commits_nothing() {
    let (server, client) = open().await;
    let setup = "CREATE TABLE u (n int);
        CREATE FUNCTION late() RETURNS trigger LANGUAGE plpgsql AS
            'BEGIN INSERT INTO t VALUES (1); EXCEPTION WHEN OTHERS OR query_canceled THEN RETURN NULL; END';
        CREATE CONSTRAINT TRIGGER late AFTER INSERT ON u INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION late()";
    rows(&client, setup).await;
    let writer = server.connect().await;
    rows(&writer, "BEGIN; INSERT INTO u VALUES (1)").await;
    let token = writer.cancel_token();
    let commit = start(writer, "COMMIT");
    until_running(&client, 1).await;
    token.cancel_query(NoTls).await.unwrap();
    assert_eq!(commit.await.unwrap(), "error 57014");
    assert_eq!(answer(&client, "SELECT count(*) FROM u").await, "0");
}

#[tokio::test]
async fn timeouts_need_no_other_thread() {
    // Only this kind of server runs on the single thread of the test.
    let [server] = Server::relayed().await;
    rows(&server.connect().await, SCHEMA).await;
    let client = server.connect_with("options='-c statement_timeout=200'").await;
    assert_eq!(answer(&client, ENDLESS).await, "error 57014");
    let copy = async {
        let mut sink = std::pin::pin!(client.copy_in("COPY t (n) FROM STDIN").await?);
        sink.send(Bytes::from("1\n")).await?;
        sink.finish().await
    };
    assert_eq!(code(&copy.await.unwrap_err()), "error 57014");
    let client = server.connect_with("options='-c transaction_timeout=100'").await;
    assert_eq!(answer(&client, ENDLESS).await, "error 25P04");
}

#[tokio::test]
async fn a_compressed_message_without_contents_is_interrupted() {
    // It consists of empty blocks. CBC over a block of zeros and the text gives the mask of CFB.
    let setup = r"CREATE EXTENSION pgcrypto; CREATE TABLE sealed AS
        SELECT '\xc30404070002d2ff' || int4send(n + 1) || '\x01' || substr(varbit_send(bits # mask), 5) AS m
        FROM decode(repeat('00', 18) || 'a301' || repeat('0208208000', 60000) || '0300d314', 'hex') covered,
            byteacat(covered, digest(covered, 'sha1')) plain, length(plain) n,
            encrypt(decode(repeat('00', 16), 'hex') || plain, substr(digest('k', 'sha1'), 1, 16), 'aes') cbc,
            CAST(('x' || encode(plain, 'hex')) AS varbit) bits,
            CAST(('x' || encode(substr(cbc, 1, n), 'hex')) AS varbit) mask";
    let server = Server::open().await;
    rows(&server.connect().await, setup).await;
    let client = server.connect_with("options='-c statement_timeout=300'").await;
    let decrypt = "SELECT pgp_sym_decrypt(m, 'k') FROM sealed";
    assert_eq!(answer(&client, decrypt).await, "error 57014");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn memory_that_is_not_accounted_for_has_a_limit() {
    // Other tests fill this process too, so the setup runs without a limit.
    let [unlimited] = Server::relayed().await;
    let server = Server::beside(&unlimited.cluster, Options::for_process(Some(128 << 20)), None);
    // Each level keeps the error that it handles.
    let hog = "CREATE FUNCTION hog(n int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN
        RAISE 'large' USING DETAIL = repeat(repeat('x', 1000), 5000);
        EXCEPTION WHEN OTHERS THEN RETURN CASE n WHEN 0 THEN 0 ELSE hog(n - 1) END; END $$";
    rows(&unlimited.connect().await, hog).await;
    let client = server.connect().await;
    let error = crate::server::error(&client, "SELECT hog(200)").await;
    assert!(error.message().contains("of its 128 MiB"), "{error}");
    assert_eq!(error.code().code(), "53200");
    assert_eq!(answer(&client, "SELECT length(repeat('x', 1000))").await, "1000");
}
