//! Replication slots whose lock or whose changes are gone.

mod positions;

use std::sync::Arc;
use std::time::Duration;

use meridian_client::Key;
use meridian_postgres::client::Connection;
use meridian_sql::Context;
use meridian_sql::catalog::keys;
use meridian_sql::conninfo::Conninfo;
use meridian_sql::execute::slots::{Claimant, Listing, NewSlot, PLUGIN, Slot};
use meridian_sql::execute::{Releases, SessionLocks};
use meridian_sql::liveness::Liveness;
use meridian_sql::publisher::Publisher;
use meridian_sql_gateway::ClientStore;
use tokio_postgres::error::SqlState;

use crate::embedded::{Embedded, Layout, overwrite};
use crate::peers::Pair;
use crate::server::{Server, code, rows};
use crate::waits::script::eventually;

const SETUP: &str = "CREATE TABLE t (id int PRIMARY KEY); CREATE PUBLICATION p FOR TABLE t";
const CREATE: &str = "SELECT slot_name FROM pg_create_logical_replication_slot('s', 'pgoutput')";
const START: &str = "START_REPLICATION SLOT s LOGICAL 0/0 (proto_version '1', publication_names 'p')";

async fn consumer(server: &Server) -> Connection {
    let port = server.address.port();
    let target = format!("host=127.0.0.1 port={port} user=me dbname=meridian sslmode=disable");
    let target = Conninfo::parse(&target).unwrap();
    Connection::open(&target, &[("replication", "database")])
        .await
        .unwrap()
}

#[tokio::test]
async fn a_consumer_that_has_lost_its_lock_to_another_confirms_nothing() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let store = Arc::new(ClientStore::new(cluster.store()));
    let claimant = Arc::new(Claimant {
        liveness: Liveness::new(store.clone(), Arc::new(|| 0), || ()),
        clock: Arc::new(|| 0),
        doubt_leases: Box::new(|| ()),
    });
    let [a, b] = [1, 2]
        .map(|session| SessionLocks::new(store.clone(), claimant.clone(), session, Releases::default()));
    let new = NewSlot {
        name: "s",
        plugin: PLUGIN,
        database: 0,
        is_temporary: false,
    };
    let context = Context::default();
    let reserved = a.slots.reserve(new, &context).await.unwrap();
    let anchor = reserved.start;
    let start = a.slots.complete(reserved, &context).await.unwrap();
    let first = a.slots.acquire("s", 0).await.unwrap();
    assert_eq!(first.confirm(start + 20, anchor).await.unwrap(), start + 20);

    let second = cluster.losing_locks(b.slots.acquire("s", 0)).await.unwrap();
    assert_eq!(first.confirm(start + 30, anchor).await.unwrap_err().code, "55006");
    assert_eq!(second.confirm(start + 15, anchor).await.unwrap(), start + 20);
}

#[tokio::test]
async fn a_slot_whose_changes_are_trimmed_is_lost_instead_of_skipping_them() {
    let [server] = Server::relayed().await;
    let sql = server.connect().await;
    for text in [SETUP, CREATE, "INSERT INTO t VALUES (1)"] {
        rows(&sql, text).await;
    }
    server.relay().expire_snapshots().await;
    let first = consumer(&server).await;
    first.begin_copy(START).await.unwrap();
    let error = loop {
        match first.receive().await {
            Ok(message) => assert_eq!(message.unwrap()[0], b'k', "only keepalives come"),
            Err(error) => break error,
        }
    };
    assert_eq!(error.code, "55000");
    let status = "SELECT wal_status FROM pg_replication_slots";
    assert_eq!(rows(&sql, status).await, ["lost"]);
    let second = consumer(&server).await;
    assert_eq!(second.begin_copy(START).await.unwrap_err().code, "55000");
}

#[tokio::test]
async fn a_silent_consumer_is_asked_for_a_reply_and_then_closed() {
    let server = Server::open().await;
    let sql = server.connect().await;
    for text in [SETUP, CREATE] {
        rows(&sql, text).await;
    }
    let silent = consumer(&server).await;
    silent.query("SET wal_sender_timeout = '4s'").await.unwrap();
    silent.begin_copy(START).await.unwrap();
    let mut requests = 0;
    let error = loop {
        match silent.receive().await {
            Ok(keepalive) => requests += keepalive.unwrap().last().unwrap(),
            Err(error) => break error,
        }
    };
    assert!(error.message.contains("replication timeout"), "{error}");
    assert_eq!(requests, 1);
}

#[tokio::test]
async fn an_idle_slot_follows_other_commits_but_not_that_of_the_head() {
    let server = Server::open().await;
    let (sql, client) = (server.connect().await, server.store());
    let store = ClientStore::new(client.clone());
    let restart = async || Listing::records(&store).await.unwrap().unwrap().slots[0].restart;
    let of_job = |value: &str| format!("SELECT {value} FROM meridian.jobs WHERE job = 'wal head'");
    rows(&sql, CREATE).await;
    let first = restart().await;
    for _ in 0..60 {
        if restart().await > first {
            break;
        }
        client.put("unrelated", "").await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert!(restart().await > first);

    // Each move wakes the job again. Other jobs may still commit for a while.
    for _ in 0..10 {
        let before = restart().await;
        let begun = rows(&sql, &of_job("runs + (state = 'running')::int")).await;
        eventually(&sql, &of_job(&format!("runs > {}", begun[0])), "t").await;
        if restart().await == before {
            return;
        }
    }
    panic!("every run of the job commits");
}

#[tokio::test]
async fn the_record_of_version_23_is_read_and_its_expired_claim_is_passed() {
    let server = Server::open().await;
    let sql = server.connect().await;
    let numbers = |numbers: &[u64]| Vec::from_iter(numbers.iter().flat_map(|number| number.to_be_bytes()));
    let record = [
        &b"\x03\0\0\0\0"[..],
        &numbers(&[256, 4, 0]),
        &[0],
        &numbers(&[9, 256, 5, 6, 7, 8]),
    ]
    .concat();
    let slot = Slot::decode("s", &record).unwrap();
    let claim = slot.claim.unwrap();
    assert_eq!((slot.restart.at, claim.session, claim.stamp.until), (9, 5, 6));
    assert_eq!(slot.encode(), record);
    assert!(Slot::decode("s", &record[..record.len() - 1]).is_err());

    overwrite(&server.store(), &Key(keys::slot("s")), &record).await;
    assert_eq!(rows(&sql, "SELECT active FROM pg_replication_slots").await, ["f"]);
    rows(&sql, "SELECT pg_drop_replication_slot('s')").await;
}

#[tokio::test]
async fn a_consumer_at_rest_keeps_its_slot_has_no_lag_and_gets_the_next_change() {
    let server = Server::open().await;
    let sql = server.connect().await;
    for text in [SETUP, CREATE] {
        rows(&sql, text).await;
    }
    let connection = consumer(&server).await;
    connection.begin_copy(START).await.unwrap();
    let store = ClientStore::new(server.store());
    let is_claimed = async || {
        Listing::records(&store).await.unwrap().unwrap().slots[0]
            .claim
            .is_some()
    };
    while !is_claimed().await {
        assert_eq!(connection.receive().await.unwrap().unwrap()[0], b'k');
    }
    let removal = "SELECT pg_drop_replication_slot('s')";
    assert_eq!(code(&sql, removal).await, SqlState::OBJECT_IN_USE);
    let user = "SELECT active FROM pg_replication_slots JOIN pg_stat_replication ON pid = active_pid";
    assert_eq!(rows(&sql, user).await, ["t"]);

    let lag = "SELECT write_lag FROM pg_stat_replication";
    while rows(&sql, lag).await != ["00:00:00"] {
        let keepalive = connection.receive().await.unwrap().unwrap();
        let update = [&b"r"[..], &keepalive[1..9], &[0; 25]].concat();
        connection.send(update.into()).await.unwrap();
    }
    rows(&sql, "INSERT INTO t VALUES (1)").await;
    while connection.receive().await.unwrap().unwrap().get(25) != Some(&b'I') {}
    drop(connection);
    eventually(&sql, "SELECT active FROM pg_replication_slots", "f").await;
    rows(&sql, removal).await;
}

#[tokio::test]
async fn a_publication_keeps_its_name_while_a_slot_may_read_it() {
    let server = Server::open().await;
    let sql = server.connect().await;
    rows(&sql, SETUP).await;
    rows(&sql, CREATE).await;
    let rename = "ALTER PUBLICATION p RENAME TO q";
    assert_eq!(code(&sql, rename).await, SqlState::OBJECT_IN_USE);
    rows(&sql, "SELECT pg_drop_replication_slot('s')").await;
    rows(&sql, rename).await;
}

#[tokio::test]
async fn another_node_shows_how_far_a_consumer_has_come() {
    let pair = Pair::open().await;
    let sql = pair.a.connect().await;
    for text in [SETUP, CREATE, "INSERT INTO t VALUES (1)"] {
        rows(&sql, text).await;
    }
    let state = "SELECT usename, state, sent_lsn IS NOT NULL FROM pg_stat_replication";
    eventually(&sql, state, "").await;
    let connection = consumer(&pair.b).await;
    eventually(&sql, state, "me|startup|f").await;
    connection.begin_copy(START).await.unwrap();
    eventually(&sql, state, "me|streaming|t").await;
    let kind = "SELECT backend_type FROM pg_stat_activity JOIN pg_stat_replication USING (pid, client_port)";
    eventually(&sql, kind, "walsender").await;

    let numbers = [3_u64, 2, 0, 0].map(u64::to_be_bytes).concat();
    let update = [&b"r"[..], &numbers[..], &[0][..]].concat();
    connection.send(update.into()).await.unwrap();
    let positions =
        "SELECT write_lsn, flush_lsn, replay_lsn, flush_lag > '0', replay_lag FROM pg_stat_replication";
    eventually(&sql, positions, "0/3|0/2|NULL|t|NULL").await;
    drop(connection);
    eventually(&sql, state, "").await;
}
