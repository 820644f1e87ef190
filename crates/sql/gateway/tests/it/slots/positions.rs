//! The positions of changes: each has its own, which counts bytes and never changes.

use std::time::Duration;

use futures::{StreamExt, stream};
use meridian_client::Key;
use meridian_sql::catalog::keys;
use meridian_sql::engine::Options;
use meridian_sql::execute::slots::{Anchor, Listing, Trail, WalReader, advance_head};
use meridian_sql::publisher::Publisher;
use meridian_sql::store::Committed::{self, Events, Head, Through};
use meridian_sql_gateway::ClientStore;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use super::{CREATE, SETUP, START, consumer};
use crate::embedded::overwrite;
use crate::server::{Server, code, rows};

const OPTIONS: &str = "'proto_version', '1', 'publication_names', 'p'";
const CURRENT: &str = "SELECT pg_current_wal_lsn() - '0/0'::pg_lsn";
const LAG: &str = "SELECT pg_wal_lsn_diff(pg_current_wal_lsn(), restart_lsn) FROM pg_replication_slots";

type Messages = Vec<(char, u64)>;

fn lsn(position: u64) -> String {
    format!("{:X}/{:X}", position >> 32, position as u32)
}

async fn number(sql: &Client, text: &str) -> u64 {
    rows(sql, text).await[0].parse().unwrap()
}

/// The messages of `peek` or `get`, without descriptions.
async fn polled(sql: &Client, verb: &str, limits: &str) -> Messages {
    let text = format!(
        "SELECT chr(get_byte(data, 0)) || (lsn - '0/0'::pg_lsn)
        FROM pg_logical_slot_{verb}_binary_changes('s', {limits}, {OPTIONS})"
    );
    let found = rows(sql, &text).await;
    let messages = found
        .iter()
        .map(|row| (char::from(row.as_bytes()[0]), row[1..].parse().unwrap()));
    messages.filter(|(kind, _)| *kind != 'R').collect()
}

/// The same for the first transaction of a stream from a position.
async fn resumed(server: &Server, from: u64) -> Messages {
    let connection = consumer(server).await;
    connection
        .begin_copy(&START.replace("0/0", &lsn(from)))
        .await
        .unwrap();
    let mut messages = Messages::new();
    while !matches!(messages.last(), Some(('C', _))) {
        let data = connection.receive().await.unwrap().unwrap();
        if data[0] == b'w' && data[25] != b'R' {
            messages.push((
                data[25].into(),
                u64::from_be_bytes(data[1..9].try_into().unwrap()),
            ));
        }
    }
    messages
}

/// Writes the record of the slot `s` as 0.1.15 does.
async fn store_old_slot(server: &Server, confirmed: u64) {
    let record = [&b"\x01\0\0\0\0"[..], &confirmed.to_be_bytes(), &[0; 17]].concat();
    overwrite(&server.store(), &Key(keys::slot("s")), &record).await;
}

#[tokio::test]
async fn a_consumer_that_resumes_or_confirms_anywhere_gets_the_same_positions() {
    let server = Server::open().await;
    let sql = server.connect().await;
    for text in [
        SETUP,
        CREATE,
        "INSERT INTO t VALUES (1), (2)",
        "DELETE FROM t WHERE id = 1; TRUNCATE t",
    ] {
        rows(&sql, text).await;
    }
    let all = polled(&sql, "peek", "NULL, NULL").await;
    assert_eq!(String::from_iter(all.iter().map(|(kind, _)| kind)), "BIICBDTC");
    assert!(all.is_sorted_by(|a, b| a.1 < b.1), "{all:?}");
    assert_eq!(number(&sql, CURRENT).await, all[7].1);
    assert_eq!(polled(&sql, "peek", "NULL, 1").await, all[..4]);
    assert_eq!(
        polled(&sql, "peek", &format!("'{}', NULL", lsn(all[5].1))).await,
        all[..4]
    );
    for (index, (_, position)) in all[..7].iter().enumerate() {
        let rest = &all[if index < 3 { 0 } else { 4 }..];
        assert_eq!(resumed(&server, *position).await, rest[..4]);
        rows(
            &sql,
            &format!("SELECT pg_replication_slot_advance('s', '{}')", lsn(*position)),
        )
        .await;
        assert_eq!(polled(&sql, "peek", "NULL, NULL").await, rest);
    }
    assert_eq!(polled(&sql, "get", "NULL, NULL").await, all[4..]);
    assert!(polled(&sql, "get", "NULL, NULL").await.is_empty());
}

#[tokio::test]
async fn the_lag_is_the_size_of_the_unconfirmed_events_in_every_database() {
    let server = Server::open().await;
    let monitor = server.connect().await;
    rows(&monitor, "CREATE DATABASE shop").await;
    let sql = server.try_connect("shop").await.unwrap();
    let before = number(&monitor, CURRENT).await;
    for text in [
        SETUP,
        CREATE,
        "ALTER TABLE t ADD note text",
        "CREATE TABLE private AS SELECT 1",
    ] {
        rows(&sql, text).await;
    }
    assert!(number(&monitor, CURRENT).await >= before);
    assert_eq!(number(&monitor, LAG).await, 0);
    rows(
        &sql,
        "INSERT INTO t SELECT n, repeat('x', 100000) FROM generate_series(1, 12) n",
    )
    .await;
    let lag = number(&monitor, LAG).await;
    assert!((1_200_000..1_201_000).contains(&lag), "{lag}");
    assert_eq!(number(&sql, LAG).await, lag);

    rows(&monitor, SETUP).await;
    rows(&monitor, "INSERT INTO t VALUES (1)").await;
    let all = polled(&sql, "get", "NULL, NULL").await;
    assert!(all.len() == 14 && all.is_sorted_by(|a, b| a.1 < b.1), "{all:?}");
    assert_eq!(number(&monitor, LAG).await, 0);
}

#[tokio::test]
async fn positions_from_before_the_counting_stay_valid() {
    let (server, _) = Server::with_engine(Options::default()).await;
    let sql = server.connect().await;
    rows(&sql, SETUP).await;
    store_old_slot(&server, number(&sql, CURRENT).await).await;
    rows(&sql, "INSERT INTO t VALUES (1), (2)").await;
    let between = number(&sql, CURRENT).await;
    rows(&sql, "INSERT INTO t VALUES (3), (4)").await;
    let timed = polled(&sql, "peek", "NULL, NULL").await;

    advance_head(&ClientStore::new(server.store()), None)
        .await
        .unwrap();
    rows(&sql, "INSERT INTO t VALUES (5)").await;
    let all = polled(&sql, "peek", "NULL, NULL").await;
    assert!(all.len() == 11 && all.is_sorted_by(|a, b| a.1 < b.1), "{all:?}");
    assert_eq!(all[..8], timed);
    assert_eq!(resumed(&server, between).await, all[4..8]);
    // 0.1.15 has sent all changes with the commit timestamp.
    assert_eq!(resumed(&server, all[3].1 - 1).await, all[..4]);

    assert_eq!(polled(&sql, "get", "NULL, 1").await, all[..4]);
    let record = server.store().get(Key(keys::slot("s"))).await.unwrap().unwrap();
    assert_eq!(record[0], 1, "0.1.15 can read it");
    // As if an earlier commit had ended at the position of a change.
    store_old_slot(&server, all[5].1).await;
    assert_eq!(resumed(&server, all[5].1).await[1], ('I', all[5].1 - 1));
    polled(&sql, "get", "NULL, NULL").await;
    assert_eq!(number(&sql, LAG).await, 0);
}

#[tokio::test]
async fn the_records_of_version_9_are_read_and_an_idle_slot_follows_the_head_unless_only_that_was_committed()
{
    let (server, _) = Server::with_engine(Options::default()).await;
    let client = server.store();
    let anchor = b"\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\x01\0";
    let slot = [&b"\x02\0\0\0\0\0\0\0\0\0\0\x01\0"[..], &[0; 17], anchor].concat();
    let head = [&b"\x01"[..], anchor].concat();
    for (key, value) in [(keys::slot("s"), slot), (keys::wal_head(), head)] {
        overwrite(&client, &Key(key), &value).await;
    }
    let store = ClientStore::new(client.clone());
    let before = Listing::records(&store).await.unwrap().unwrap();
    assert_eq!(
        before.slots[0].restart,
        Anchor {
            at: 9,
            counted: Some(256)
        }
    );
    advance_head(&store, None).await.unwrap();
    let after = Listing::records(&store).await.unwrap().unwrap();
    assert!(after.slots[0].restart.at > before.snapshot);
    assert_eq!(number(&server.connect().await, CURRENT).await, 256);

    let unrelated = client.put("unrelated", "").await.unwrap().timestamp.0;
    let mut log = WalReader::new(&store, after.slots[0].restart);
    let of_head = loop {
        if let Some(commit) = log.step().await.unwrap() {
            break commit.timestamp;
        }
    };
    let listing = async || Listing::records(&store).await.unwrap().unwrap();
    // A younger head stays in any case.
    while listing().await.snapshot < of_head + 5_000_000_000 {
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
    advance_head(&store, Some(of_head)).await.unwrap();
    assert_eq!(listing().await.slots, after.slots);
    advance_head(&store, Some(unrelated)).await.unwrap();
    assert!(listing().await.slots[0].restart.at > unrelated);
}

#[tokio::test]
async fn a_new_slot_works_beside_one_whose_loss_was_not_noticed() {
    let [server] = Server::relayed().await;
    let sql = server.connect().await;
    for text in [SETUP, &CREATE.replace("'s'", "'old'"), "INSERT INTO t VALUES (1)"] {
        rows(&sql, text).await;
    }
    server.relay().expire_snapshots().await;
    rows(&sql, CREATE).await;
    let status = "SELECT wal_status FROM pg_replication_slots ORDER BY slot_name";
    assert_eq!(rows(&sql, status).await, ["lost", "reserved"]);
    rows(&sql, "INSERT INTO t VALUES (2)").await;
    assert_eq!(polled(&sql, "get", "NULL, NULL").await.len(), 3);
}

#[tokio::test]
async fn polling_takes_options_needs_the_right_and_gives_a_replay_the_same_changes() {
    let server = Server::open().await;
    let sql = server.connect().await;
    for text in [
        SETUP,
        CREATE,
        "INSERT INTO t VALUES (258)",
        "CREATE TABLE tally AS SELECT 1 AS n",
    ] {
        rows(&sql, text).await;
    }
    let call = format!("binary_changes('s', NULL, NULL, {OPTIONS}, 'binary', 'on')");
    let peek = format!("SELECT encode(substr(data, 9), 'hex') FROM pg_logical_slot_peek_{call}");
    assert_eq!(rows(&sql, &peek).await[2], "620000000400000102");
    assert_eq!(
        code(&sql, &peek.replace(", 'on'", "")).await,
        SqlState::INVALID_PARAMETER_VALUE
    );

    rows(&sql, "BEGIN").await;
    rows(
        &sql,
        &format!("UPDATE tally SET n = n * (SELECT count(*) FROM pg_logical_slot_get_{call})"),
    )
    .await;
    rows(&server.connect().await, "UPDATE tally SET n = 2").await;
    rows(&sql, "COMMIT").await;
    assert_eq!(number(&sql, "SELECT n FROM tally").await, 2 * 4);

    rows(&sql, "CREATE ROLE plain").await;
    rows(&sql, "SET ROLE plain").await;
    assert_eq!(code(&sql, &peek).await, SqlState::INSUFFICIENT_PRIVILEGE);
}

#[tokio::test]
async fn commits_with_equal_or_adjacent_timestamps_have_the_same_positions_from_every_anchor() {
    let events = |at, size| Events(at, 0, vec![0; size].into());
    let mut feed = vec![
        events(100, 30),
        Head(200),
        events(200, 10),
        Through(250),
        events(300, 40),
        Through(299),
        events(300, 20),
        events(301, 50),
        Head(302),
        events(303, 10),
        Through(400),
    ];
    let expected = [
        (100, 71, 30),
        (200, 191, 10),
        (300, 201, 20),
        (300, 221, 40),
        (301, 261, 50),
        (303, 311, 10),
    ];
    let reader = |feed: &[Committed], anchor: Anchor| {
        let mut rest = feed.to_vec();
        rest.retain(|(Events(at, ..) | Head(at) | Through(at))| *at >= anchor.at);
        WalReader::of_feed(stream::iter(rest).map(Ok).boxed(), anchor)
    };
    for at in 1..=400 {
        let anchor = reader(&feed, Anchor::timed(1)).anchor_at(at).await.unwrap();
        feed.swap(4, 6);
        let mut reader = reader(&feed, anchor);
        let mut found = Vec::new();
        while reader.anchor.at <= 400 {
            if let Some(commit) = reader.step().await.unwrap() {
                let events = commit.events.iter();
                found.extend(events.map(|(start, _, value)| (commit.timestamp, *start, value.len())));
            }
        }
        assert_eq!(found, expected[expected.partition_point(|event| event.0 < at)..]);
        assert_eq!(reader.anchor.counted, Some(321));
    }
}

#[test]
fn the_restart_follows_a_consumer_that_is_always_far_behind_and_never_passes_it() {
    const BEHIND: u64 = 10_000;
    let anchor = |at| Anchor {
        at,
        counted: Some(10 * at),
    };
    let mut trail = Trail::new(anchor(0));
    for sent in 1..10 * BEHIND {
        trail.push(anchor(sent));
        let confirmed = sent.saturating_sub(BEHIND);
        let restart = trail.confirm(10 * confirmed + 5).at;
        assert!(restart <= confirmed && confirmed <= restart + BEHIND);
    }
}
