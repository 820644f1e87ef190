//! The keys of new tables and indexes need no layer (R29a).

use bytes::Bytes;
use futures::future::join;
use meridian_client::{Key, KeyRange, ScanOptions};
use meridian_sql::catalog::keys;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use super::{Cluster, READ_COMMITTED};
use crate::embedded::overwrite;
use crate::server::{code, rows};
use crate::waits::script::eventually;

/// A rollback to a savepoint rules a replay out.
const NO_REPLAY: &str = "SAVEPOINT s; ROLLBACK TO s";
const SERIALIZABLE: &str = "BEGIN ISOLATION LEVEL SERIALIZABLE";
const INDEX: &str = "CREATE INDEX ON t (n, code)";
const NEW_TABLE: &str = "CREATE TABLE e (id int PRIMARY KEY, code int UNIQUE)";
const FILL: &str = "INSERT INTO e SELECT g, -g FROM generate_series(1, 30) g";
/// The id of the next index of `t`.
const NEXT_ID: u32 = 4;
/// The mark of a lease in release 0.1.30: its first term, its node and its claim.
const STAMP: &[u8] = b"\0\0\0\0\x23\xc3\x46\0\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x01";

impl Cluster {
    /// Each layer and each bulk load changes it.
    async fn next_layer(&self) -> Option<Bytes> {
        self.servers[0]
            .store()
            .get(Key(keys::next_ahead()))
            .await
            .unwrap()
    }

    async fn count_keys(&self, (start, end): (Bytes, Bytes)) -> usize {
        let (client, range) = (self.servers[0].store(), KeyRange::new(Key(start), Key(end)));
        client.scan(range, ScanOptions::default()).await.unwrap().len()
    }

    async fn put_key(&self, key: Bytes, value: &[u8]) {
        overwrite(&self.servers[0].store(), &Key(key), value).await;
    }

    /// No mark is left, and garbage collection has taken nothing that is published.
    async fn assert_collected(&self) {
        self.engine.collect_garbage().await.unwrap();
        let marks = (keys::all_garbage().0, keys::all_dropped_indexes().1);
        assert_eq!(self.count_keys(marks).await, 0);
        self.assert_clean().await;
    }
}

/// For a table that was never truncated or rewritten.
async fn storage_of(client: &Client, table: &str) -> u32 {
    rows(client, &format!("SELECT '{table}'::regclass::oid")).await[0]
        .parse()
        .unwrap()
}

async fn commit_without_layers(parameters: &str, begin: &str) {
    let (cluster, a, b) = Cluster::open(parameters).await;
    let before = cluster.next_layer().await;
    for statements in [
        format!("{NEW_TABLE}; {FILL}; DELETE FROM e WHERE id = 3"),
        format!("TRUNCATE e; {FILL}; UPDATE t SET n = 2 WHERE id = 1"),
        "CREATE INDEX pair ON e (code, id)".to_owned(),
        "ALTER TABLE e ADD UNIQUE (id, code); INSERT INTO e VALUES (31, -31)".to_owned(),
        "REINDEX INDEX pair; REINDEX INDEX pair".to_owned(),
    ] {
        rows(&a, &format!("{begin}; {NO_REPLAY}; {statements}")).await;
        rows(&a, "SELECT count(*) FROM e WHERE code < 0; COMMIT").await;
        assert_eq!(cluster.next_layer().await, before, "{statements}");
    }
    cluster.assert_collected().await;
    assert_eq!(rows(&b, "SELECT count(*), sum(code) FROM e").await, ["31|-496"]);
}

#[tokio::test]
async fn new_tables_and_indexes_need_no_layer() {
    commit_without_layers("", "BEGIN").await;
}

#[tokio::test]
async fn chunks_pass_the_locks_of_their_transaction() {
    commit_without_layers(READ_COMMITTED, "BEGIN").await;
}

#[tokio::test]
async fn chunks_do_not_conflict_with_the_reads_of_their_transaction() {
    commit_without_layers("", SERIALIZABLE).await;
}

#[tokio::test]
async fn the_rows_of_a_table_that_is_dropped_again_are_never_written() {
    let (cluster, a, _) = Cluster::open("").await;
    rows(&a, &format!("BEGIN; {NEW_TABLE}; {FILL}")).await;
    let storage = storage_of(&a, "e").await;
    rows(&a, "DROP TABLE e; COMMIT").await;
    assert_eq!(cluster.count_keys(keys::entries(storage, 1)).await, 0);
}

#[tokio::test]
async fn a_redo_publishes_the_same_entries_beside_a_layer_of_their_table() {
    let (cluster, a, b) = Cluster::open("").await;
    rows(
        &a,
        &format!("BEGIN; {NO_REPLAY}; UPDATE t SET n = 2 WHERE id <= 30; {INDEX}"),
    )
    .await;
    rows(&b, NEW_TABLE).await;
    rows(&a, "COMMIT").await;
    cluster.assert_collected().await;
    let entries = keys::entries(storage_of(&a, "t").await, NEXT_ID);
    assert_eq!(cluster.count_keys(entries).await, 200);
}

#[tokio::test]
async fn a_replay_leaves_the_entries_of_the_refused_run_as_garbage() {
    let (cluster, a, b) = Cluster::open("").await;
    let storage = storage_of(&a, "t").await;
    rows(&a, &format!("{SERIALIZABLE}; {INDEX}")).await;
    rows(&b, "DELETE FROM t WHERE id = 7").await;
    rows(&a, "COMMIT").await;
    assert_eq!(cluster.count_keys(keys::entries(storage, NEXT_ID)).await, 200);
    cluster.assert_collected().await;
    assert_eq!(cluster.count_keys(keys::entries(storage, NEXT_ID)).await, 0);
    assert_eq!(cluster.count_keys(keys::entries(storage, NEXT_ID + 1)).await, 199);
}

#[tokio::test]
async fn two_transactions_that_have_chosen_one_id_get_two_indexes() {
    let (cluster, a, b) = Cluster::open("").await;
    rows(&a, &format!("BEGIN; {INDEX}")).await;
    rows(&b, "BEGIN; CREATE INDEX ON t (code, id)").await;
    join(rows(&a, "COMMIT"), rows(&b, "COMMIT")).await;
    assert_eq!(
        rows(&a, "SELECT count(*) FROM pg_indexes WHERE tablename = 't'").await,
        ["5"]
    );
    cluster.assert_collected().await;
}

#[tokio::test]
async fn no_index_takes_the_id_under_which_a_dead_node_has_left_entries() {
    let (cluster, a, _) = Cluster::open("").await;
    let storage = storage_of(&a, "t").await;
    // The first index fits into its commit, and the second does not.
    for (id, last_row) in [(NEXT_ID, 3), (NEXT_ID + 2, 30)] {
        rows(&a, &format!("BEGIN; {INDEX} WHERE id <= {last_row}")).await;
        let (mark, entry) = (keys::dropped_index(storage, id), keys::entries(storage, id).0);
        cluster.put_key(mark.clone(), STAMP).await;
        cluster.put_key(entry, b"left").await;
        rows(&a, "COMMIT").await;
        cluster.assert_clean().await;
        assert_eq!(cluster.count_keys(keys::entries(storage, id)).await, 1);
        cluster.put_key(mark, b"").await;
        cluster.assert_collected().await;
        assert_eq!(cluster.count_keys(keys::entries(storage, id)).await, 0);
        assert_eq!(cluster.count_keys(keys::entries(storage, id + 1)).await, last_row);
    }
}

#[tokio::test]
async fn a_snapshot_between_the_chunks_and_the_commit_has_an_empty_table() {
    let (cluster, a, _b) = Cluster::open("").await;
    let mut readers = Vec::new();
    for (begin, text, commits) in [
        (SERIALIZABLE, "TABLE e", true),
        ("BEGIN", "INSERT INTO e VALUES (1, 1)", false),
        ("BEGIN", "INSERT INTO e VALUES (31, -1)", false),
        (SERIALIZABLE, "INSERT INTO e VALUES (32, 32)", false),
        ("BEGIN", "ALTER TABLE e ADD CHECK (code > 0)", false),
        ("BEGIN", "ALTER TABLE e ALTER code TYPE text", false),
        ("BEGIN", "INSERT INTO e VALUES (33, 33)", true),
    ] {
        readers.push((cluster.servers[1].connect_with("").await, begin, text, commits));
    }
    // The layer of `t` makes the commit list the locks, after its chunks.
    rows(
        &a,
        &format!("BEGIN; {NEW_TABLE}; {FILL}; UPDATE t SET n = 2 WHERE id <= 30"),
    )
    .await;
    let (gate, listed) = (
        cluster.listings.gate.lock().await,
        cluster.listings.made.notified(),
    );
    let reader = async {
        listed.await;
        for (client, begin, ..) in &readers {
            rows(
                client,
                &format!("{begin}; {NO_REPLAY}; SELECT n FROM t WHERE id = 200"),
            )
            .await;
        }
        drop(gate);
    };
    join(rows(&a, "COMMIT"), reader).await;
    for (client, _, text, commits) in &readers {
        for filter in ["true", "id = 1", "code < 0", "id + code = 0"] {
            let count = format!("SELECT count(*) FROM e WHERE {filter}");
            assert_eq!(rows(client, &count).await, ["0"], "{filter}");
        }
        rows(client, text).await;
        if *commits {
            rows(client, "COMMIT").await;
        } else {
            assert_eq!(
                code(client, "COMMIT").await,
                SqlState::T_R_SERIALIZATION_FAILURE,
                "{text}"
            );
        }
    }
    assert_eq!(rows(&a, "SELECT count(*) FROM e").await, ["31"]);
}

#[tokio::test]
async fn foreign_keys_hold_for_the_rows_that_a_snapshot_hides() {
    const CONFLICT: SqlState = SqlState::T_R_SERIALIZATION_FAILURE;
    let (cluster, a, _b) = Cluster::open("").await;
    rows(&a, "CREATE TABLE p (id int PRIMARY KEY)").await;
    rows(&a, "INSERT INTO p SELECT generate_series(-33, -1)").await;
    let mut writers = Vec::new();
    for (text, expected) in [
        ("DELETE FROM p WHERE id = -1", CONFLICT),
        ("DELETE FROM p WHERE id IN (-2, -3)", CONFLICT),
        ("UPDATE p SET id = 4 WHERE id = -4", CONFLICT),
        (
            "INSERT INTO e VALUES (31, NULL, 1)",
            SqlState::FOREIGN_KEY_VIOLATION,
        ),
    ] {
        writers.push((cluster.servers[1].connect_with("").await, text, expected));
    }
    let mut unrelated = Vec::new();
    for text in [
        "DELETE FROM p WHERE id = -31",
        "INSERT INTO e VALUES (32, -32, 32)",
        "SAVEPOINT t; INSERT INTO e VALUES (1); ROLLBACK TO t; INSERT INTO e VALUES (33, -33)",
    ] {
        unrelated.push((cluster.servers[1].connect_with("").await, text));
    }
    let create = "CREATE TABLE e (id int PRIMARY KEY, code int UNIQUE REFERENCES p ON DELETE CASCADE, \
        parent int REFERENCES e)";
    // The layer of `t` makes the commit list the locks, after its chunks.
    rows(
        &a,
        &format!("BEGIN; {create}; {FILL}; UPDATE t SET n = 2 WHERE id <= 30"),
    )
    .await;
    let stored = keys::entries(storage_of(&a, "e").await, 1);
    let (gate, listed) = (
        cluster.listings.gate.lock().await,
        cluster.listings.made.notified(),
    );
    let begin = async {
        listed.await;
        assert_eq!(cluster.count_keys(stored).await, 30);
        for client in writers
            .iter()
            .map(|it| &it.0)
            .chain(unrelated.iter().map(|it| &it.0))
        {
            rows(
                client,
                &format!("BEGIN; {NO_REPLAY}; SELECT n FROM t WHERE id = 200"),
            )
            .await;
        }
        drop(gate);
    };
    join(rows(&a, "COMMIT"), begin).await;
    for (client, text, expected) in writers {
        assert_eq!(rows(&client, "SELECT count(*) FROM e").await, ["0"]);
        assert_eq!(
            code(&client, &format!("{text}; COMMIT")).await,
            expected,
            "{text}"
        );
    }
    for (client, text) in unrelated {
        assert_eq!(rows(&client, "SELECT count(*) FROM e").await, ["0"]);
        rows(&client, &format!("{text}; COMMIT")).await;
    }
    assert_eq!(rows(&a, "SELECT count(*) FROM p").await, ["32"]);
    let children = "SELECT count(*) FROM e JOIN p ON p.id = code";
    assert_eq!(rows(&a, children).await, ["32"]);
}

#[tokio::test]
async fn each_row_has_one_event_also_if_its_publication_is_newer() {
    let (cluster, a, b) = Cluster::open(READ_COMMITTED).await;
    let inserts = "SELECT count(*) FROM pg_logical_slot_peek_binary_changes('s', NULL, NULL, \
        'proto_version', '1', 'publication_names', 'p') WHERE get_byte(data, 0) = ascii('I')";
    rows(
        &b,
        "SELECT slot_name FROM pg_create_logical_replication_slot('s', 'pgoutput')",
    )
    .await;
    rows(&a, &format!("BEGIN; {NO_REPLAY}; {NEW_TABLE}; {FILL}")).await;
    rows(&b, "CREATE PUBLICATION p FOR ALL TABLES").await;
    rows(&a, "COMMIT").await;
    assert_eq!(rows(&b, inserts).await, ["30"]);
    rows(&a, &format!("BEGIN; TRUNCATE e; {FILL}; {INDEX}; COMMIT")).await;
    assert_eq!(rows(&b, inserts).await, ["60"]);
    assert_eq!(cluster.engine.verify().await.unwrap(), [""; 0]);
}

#[tokio::test]
async fn an_index_takes_another_id_if_its_own_is_leased_while_it_waits() {
    let (cluster, a, b) = Cluster::open(READ_COMMITTED).await;
    let storage = storage_of(&a, "t").await;
    rows(&b, "BEGIN; LOCK t IN EXCLUSIVE MODE").await;
    rows(&a, &format!("BEGIN; {NO_REPLAY}")).await;
    let failing_holder = async {
        eventually(&b, "SELECT count(*) > 0 FROM pg_locks WHERE NOT granted", "t").await;
        cluster
            .put_key(keys::dropped_index(storage, NEXT_ID), STAMP)
            .await;
        rows(&b, "ROLLBACK").await;
    };
    join(rows(&a, INDEX), failing_holder).await;
    rows(&a, "COMMIT").await;
    assert_eq!(cluster.count_keys(keys::entries(storage, NEXT_ID + 1)).await, 200);
}

#[tokio::test]
async fn a_refused_commit_ends_only_the_leases_that_it_still_has() {
    let (cluster, a, _b) = Cluster::open("").await;
    let storage = storage_of(&a, "t").await;
    let mark = |offset: u32| keys::dropped_index(storage, NEXT_ID + offset);
    let update = "UPDATE t SET n = 2 WHERE id <= 30";
    rows(
        &a,
        &format!("BEGIN; {NO_REPLAY}; {update}; {INDEX}; {INDEX}; {INDEX}"),
    )
    .await;
    let (gate, listed) = (
        cluster.listings.gate.lock().await,
        cluster.listings.made.notified(),
    );
    let successor = async {
        listed.await;
        cluster.put_key(mark(1), STAMP).await;
        drop(gate);
    };
    join(code(&a, "COMMIT"), successor).await;
    cluster.engine.collect_garbage().await.unwrap();
    for (offset, expected) in [(0, 0), (1, 200), (2, 0)] {
        let entries = keys::entries(storage, NEXT_ID + offset);
        assert_eq!(cluster.count_keys(entries).await, expected, "{offset}");
    }
}
