//! A process with all roles and PostgreSQL clients.

use std::fs;
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use meridian::archive::Location;
use meridian_client::Timestamp;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Error, NoTls};

use crate::process::{PATIENCE, Process};

/// A node that is not started yet, and its port for PostgreSQL clients.
pub(crate) fn sql_node() -> (Process, u16) {
    let process = Process::create();
    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let path = process.dir.path().join("cluster.toml");
    let config = fs::read_to_string(&path).unwrap();
    let config = config.replace(
        "\"router\"]",
        &format!("\"router\", \"sql\"]\npostgres = \"{address}\""),
    );
    fs::write(
        path,
        config.replace("[cluster]", "[cluster]\narchive = \"files\""),
    )
    .unwrap();
    (process, address.port())
}

async fn connect(port: u16) -> Result<(Client, JoinHandle<Result<(), Error>>), Error> {
    let config = format!("host=127.0.0.1 port={port} user=me dbname=meridian");
    let (client, connection) = tokio_postgres::connect(&config, NoTls).await?;
    Ok((client, tokio::spawn(connection)))
}

async fn text(client: &Client, query: &str) -> String {
    client.query_one(query, &[]).await.unwrap().get(0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sigterm_lets_open_transactions_end() {
    let (mut process, port) = sql_node();
    process.start().await;
    let ((open, open_end), (idle, idle_end)) = (connect(port).await.unwrap(), connect(port).await.unwrap());
    idle.batch_execute("create table t (n int)").await.unwrap();
    open.batch_execute("begin; insert into t values (1)")
        .await
        .unwrap();
    let location = Location::new(process.dir.path().join("files").display().to_string());

    let clients = async {
        let closed = idle_end.await.unwrap().unwrap_err();
        assert_eq!(closed.code(), Some(&SqlState::ADMIN_SHUTDOWN));
        let refused = connect(port).await.unwrap_err();
        assert_eq!(refused.code(), Some(&SqlState::CANNOT_CONNECT_NOW));
        // Longer than the node's query processor would wait, if it drained at the same time.
        tokio::time::sleep(Duration::from_millis(3_200)).await;
        open.batch_execute("insert into t select n + 1 from t")
            .await
            .unwrap();
        let before = std::time::UNIX_EPOCH.elapsed().unwrap();
        open.batch_execute("commit").await.unwrap();
        let closed = open_end.await.unwrap().unwrap_err();
        assert_eq!(closed.code(), Some(&SqlState::ADMIN_SHUTDOWN));
        Timestamp(before.as_nanos().try_into().unwrap())
    };
    let (code, before_commit) = tokio::join!(process.stop(), clients);
    assert_eq!(code, Some(0));
    let archive = location.open().await.unwrap();
    let mut later = archive.transactions(before_commit, None).await.unwrap();
    assert!(
        later.next().await.unwrap().is_some(),
        "the commit is not archived"
    );

    process.start().await;
    let (client, _) = connect(port).await.unwrap();
    assert_eq!(text(&client, "select sum(n)::text from t").await, "3");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_configuration_gives_settings_their_defaults() {
    let (mut process, port) = sql_node();
    let path = process.dir.path().join("cluster.toml");
    let config = fs::read_to_string(&path).unwrap();
    fs::write(path, config + "\n[cluster.sql]\nmeridian.read_committed = true\n").unwrap();
    process.start().await;
    let (client, _) = connect(port).await.unwrap();
    client.batch_execute("create table t (n int)").await.unwrap();
    assert_eq!(
        text(&client, "show transaction_isolation").await,
        "read committed"
    );
}

/// A file in the format TZif for a zone that is always seven hours east of UTC.
fn seven_hours_east() -> Vec<u8> {
    let counts = [0_u32, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
    [
        b"TZif".as_slice(),
        &[0; 16],
        &counts,
        &25_200_i32.to_be_bytes(),
        b"\0\0ODD\0",
    ]
    .concat()
}

#[tokio::test]
async fn the_time_zones_of_the_machine_are_not_used() {
    let (mut process, port) = sql_node();
    // These take the place of /usr/share/zoneinfo: one zone is wrong, and all others are missing.
    let zones = process.dir.path().join("zoneinfo");
    fs::create_dir_all(zones.join("Europe")).unwrap();
    fs::write(zones.join("Europe/Berlin"), seven_hours_east()).unwrap();
    let mut serve: Command = process.command("serve");
    serve
        .args(["--node", "all"])
        .env("TZDIR", zones)
        .stderr(Stdio::null());
    process.child = Some(serve.spawn().unwrap());
    let deadline = Instant::now() + PATIENCE;
    let client = loop {
        match connect(port).await {
            Ok((client, _)) => break client,
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    let berlin = "select (timestamptz '2020-07-01 12:00Z' at time zone 'Europe/Berlin')::text";
    assert_eq!(text(&client, berlin).await, "2020-07-01 14:00:00");
    client
        .batch_execute("set timezone = 'America/Lima'")
        .await
        .unwrap();
    let lima = "select (timestamptz '2020-07-01 12:00Z')::text";
    assert_eq!(text(&client, lima).await, "2020-07-01 07:00:00-05");
}

/// The types of the messages up to ReadyForQuery.
async fn answers(stream: &mut TcpStream) -> String {
    let mut kinds = String::new();
    while !kinds.ends_with('Z') {
        kinds.push(stream.read_u8().await.unwrap().into());
        let mut body = vec![0; stream.read_u32().await.unwrap() as usize - 4];
        stream.read_exact(&mut body).await.unwrap();
    }
    kinds
}

#[tokio::test]
async fn clients_hear_only_of_settings_that_have_changed() {
    let (mut process, port) = sql_node();
    process.start().await;
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    stream
        .write_all(b"\0\0\0\x14\0\x03\0\0user\0alice\0\0")
        .await
        .unwrap();
    answers(&mut stream).await;
    for (query, expected) in [
        ("select * from missing", "EZ"),
        ("begin; set timezone = 'Asia/Tokyo'", "CCSZ"),
        ("rollback", "CSZ"),
        ("set timezone = 'UTC'", "CZ"),
    ] {
        let length = u32::try_from(query.len() + 5).unwrap().to_be_bytes();
        stream
            .write_all(&[b"Q".as_slice(), &length, query.as_bytes(), b"\0"].concat())
            .await
            .unwrap();
        assert_eq!(answers(&mut stream).await, expected, "{query}");
    }
}
