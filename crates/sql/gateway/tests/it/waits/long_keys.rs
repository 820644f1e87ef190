//! Rows whose primary keys differ only after 1,500 bytes.

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql::catalog::keys;
use meridian_sql::error::state;
use meridian_sql::store::{Begin, Store, Transaction, last_key};
use meridian_sql_gateway::ClientStore;

use super::script::{Sessions, read_committed};
use crate::builds::sorted::{NoFolds, has_layer, sorting_engine};
use crate::builds::{engine, run};
use crate::embedded::{Embedded, Layout};
use crate::nodes::answer;

/// `key(n)` is the primary key of the row with the id `n`. No key sorts after that of row 2.
const TABLES: &str = "
    c: CREATE FUNCTION key(int) RETURNS text IMMUTABLE RETURN repeat('x', 1500) || $1
    c: CREATE TABLE kid (k text); CREATE TABLE long (k text PRIMARY KEY, id int, n int)
    c: ALTER TABLE kid ADD FOREIGN KEY (k) REFERENCES long
    c: INSERT INTO long VALUES (key(1), 1, 0), (key(2), 2, 0)";
const RESTORE: &str = "
    a: ROLLBACK
    c: DELETE FROM kid; DELETE FROM child
    c: INSERT INTO long VALUES (key(1), 1, 0), (key(2), 2, 0) ON CONFLICT DO NOTHING";

const REFER: &str = "INSERT INTO kid VALUES (key(#))";
const KEY_SHARE: &str = "SELECT FROM long WHERE k = key(#) FOR KEY SHARE";
const SHARE: &str = "SELECT FROM long WHERE k = key(#) FOR SHARE";
const LOCK: &str = "SELECT FROM long WHERE k = key(#) FOR UPDATE";
const UPDATE: &str = "UPDATE long SET n = n + 1 WHERE k = key(#)";
const DELETE: &str = "DELETE FROM long WHERE k = key(#)";
/// With so many rows, a commit checks the markers of the whole table first.
const UPDATE_MANY: &str = "UPDATE long SET n = n + 1 WHERE k = key(#) OR id BETWEEN 3 AND 200";
/// This commit needs a layer.
const UPDATE_ALL: &str = "UPDATE long SET n = n + 1 WHERE k = key(#) OR id > 2";
const MORE_ROWS: &str = "c: INSERT INTO long SELECT g, g, 0 FROM generate_series(3, 10100) g";

/// After `a` has counted the rows of `child`, a new one keeps it from being replayed.
const COUNT: &str = "\na: SELECT count(*) FROM child => 0";
const SPOIL: &str = "INSERT INTO child VALUES (1)";

fn on(statement: &str, id: u32) -> String {
    statement.replace('#', &id.to_string())
}

#[tokio::test]
async fn a_lock_holds_up_no_other_row() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(TABLES).await;
    for (held, other) in [
        (KEY_SHARE, DELETE),
        (KEY_SHARE, LOCK),
        (REFER, DELETE),
        (REFER, LOCK),
        (DELETE, DELETE),
        (DELETE, KEY_SHARE),
        (DELETE, REFER),
        (LOCK, LOCK),
        (LOCK, REFER),
        (UPDATE, SHARE),
    ] {
        let (held, other) = (on(held, 1), on(other, 2));
        let script = format!(
            "
            a: BEGIN; {held}{COUNT}
            b: BEGIN; {other}; {SPOIL}; COMMIT
            a: COMMIT{RESTORE}"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_duplicate_waits_only_for_the_remover_of_its_row() {
    let script = "
        a: BEGIN; DELETE FROM long WHERE k = key(1)
        b: INSERT INTO long VALUES (key(2)) => error 23505
        b: INSERT INTO long VALUES (key(2)) ON CONFLICT DO NOTHING RETURNING 1
        b: INSERT INTO long VALUES (key(1), 3) RETURNING id => waits
        a: COMMIT
        b resumes => 3";
    read_committed(&format!("{TABLES}{script}")).await;
}

#[tokio::test]
async fn a_lock_holds_up_its_own_row() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(TABLES).await;
    for (held, other, expected) in [
        (KEY_SHARE, DELETE, ""),
        (SHARE, UPDATE, ""),
        (REFER, DELETE, "error 23503"),
        (REFER, LOCK, ""),
        (DELETE, REFER, "error 23503"),
    ] {
        let (held, other) = (on(held, 1), on(other, 1));
        let script = format!(
            "
            a: BEGIN; {held}
            b: {other} => waits
            a: COMMIT
            b resumes => {expected}{RESTORE}"
        );
        sessions.run(&script).await;
    }
}

/// In the default mode, writers take no locks, so only their commits can find these conflicts.
#[tokio::test]
async fn other_rows_conflict_only_if_both_transactions_began_below_version_16() {
    let mut sessions = Sessions::relayed().await;
    sessions.run(TABLES).await;
    for (first, second) in [(15, 15), (15, 16), (16, 15), (16, 16)] {
        for (open, passing) in [(REFER, DELETE), (UPDATE, SHARE), (DELETE, KEY_SHARE)] {
            for id in [1, 2] {
                let is_conflict = id == 1 || (first, second) == (15, 15);
                let (open, passing) = (on(open, 1), on(passing, id));
                sessions.cluster().relay.set_version(first);
                sessions.run(&format!("a: BEGIN; {open}{COUNT}")).await;
                sessions.cluster().relay.set_version(second);
                sessions
                    .run(&format!("b: BEGIN; {passing}; {SPOIL}; COMMIT"))
                    .await;
                assert_eq!(
                    answer(sessions.client("a"), "COMMIT").await,
                    if is_conflict { "error 40001" } else { "" },
                    "{open} at {first}, {passing} at {second}"
                );
                sessions.run(RESTORE).await;
            }
        }
    }
}

#[tokio::test]
async fn a_key_share_passes_an_update_of_its_row_in_every_version() {
    let mut sessions = Sessions::relayed().await;
    sessions.run(TABLES).await;
    let (update, key_share) = (on(UPDATE, 1), on(KEY_SHARE, 1));
    for version in [15, 16] {
        sessions.cluster().relay.set_version(version);
        let script = format!(
            "
            a: BEGIN; {update}{COUNT}
            b: BEGIN; {key_share}; {SPOIL}; COMMIT
            a: COMMIT{RESTORE}"
        );
        sessions.run(&script).await;
    }
}

/// A node of release 0.1.34, as far as it concerns row 2. It has its own copy of that format.
struct OlderNode {
    store: ClientStore,
    row: Bytes,
}

impl OlderNode {
    async fn beside(sessions: &mut Sessions) -> Self {
        sessions.cluster().relay.set_version(15);
        sessions.run(TABLES).await;
        Self::of(&sessions.cluster()).await
    }

    async fn of(cluster: &Embedded) -> Self {
        let store = ClientStore::new(cluster.store());
        let reader = store.begin(Begin::only_reading()).await.unwrap();
        let last = last_key(&*reader, keys::table(0).0, keys::table(u32::MAX).0).await;
        let (start, end) = keys::entries(keys::storage(&last.unwrap().unwrap()).unwrap(), 1);
        let row = last_key(&*reader, start, end).await.unwrap().unwrap();
        assert!(row.ends_with(b"x2\0"));
        Self { store, row }
    }

    fn key(&self, kind: &[u8], suffix: &[u8]) -> Bytes {
        let prefix = keys::index(keys::storage(&self.row).unwrap(), 0);
        let cut = &keys::after_index(&self.row)[..512];
        [&prefix[..], kind, cut, suffix].concat().into()
    }

    async fn begin(&self) -> Box<dyn Transaction> {
        let txn = self.store.begin(Begin::default()).await.unwrap();
        txn.get(vec![self.row.clone()], false).await.unwrap();
        txn
    }
}

#[tokio::test]
async fn a_commit_below_version_16_finds_the_guards_and_markers_of_older_nodes() {
    let mut sessions = Sessions::relayed().await;
    let older = OlderNode::beside(&mut sessions).await;
    sessions.run(MORE_ROWS).await;
    let (share, key_share) = (older.key(b"s", b"\0a marker"), older.key(b"s", b"\x01a marker"));
    for version in [15, 16] {
        sessions.cluster().relay.set_version(version);
        for (open, written, is_excluded) in [
            (REFER, &older.key(b"g", b""), true),
            (SHARE, &older.key(b"s", &[0; 9]), true),
            (UPDATE, &share, true),
            (UPDATE, &key_share, false),
            (DELETE, &key_share, true),
            (UPDATE_MANY, &share, true),
            (UPDATE_MANY, &key_share, false),
            (UPDATE_ALL, &share, true),
        ] {
            let open = on(open, 2);
            sessions
                .run(&format!("a: BEGIN; {open}{COUNT}\nb: {SPOIL}"))
                .await;
            let txn = older.begin().await;
            txn.delete(written.clone()).await.unwrap();
            txn.commit().await.unwrap();
            let is_conflict = is_excluded && version == 15;
            assert_eq!(
                answer(sessions.client("a"), "COMMIT").await,
                if is_conflict { "error 40001" } else { "" },
                "{open} at {version}"
            );
            sessions.run(RESTORE).await;
        }
    }
}

/// Beside a layer, a commit replaces its check of the table's markers by those of its rows.
#[tokio::test]
async fn a_commit_beside_a_layer_finds_the_markers_of_older_nodes() {
    for (version, is_key_share, is_conflict) in [(15, false, true), (15, true, false), (16, false, false)] {
        let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
        cluster.relay.set_version(version);
        let store = || NoFolds(Arc::new(ClientStore::new(cluster.relay.client())));
        let mut writer = engine(store(), 0).session("me", &[]).unwrap();
        let mut other = sorting_engine(store(), 0).session("me", &[]).unwrap();
        let more_rows = MORE_ROWS.replace("10100", "200");
        for statement in ["CREATE TABLE child (id int)", TABLES, &more_rows] {
            run(&mut writer, &statement.replace("c: ", ";")).await.unwrap();
        }
        let older = OlderNode::of(&cluster).await;
        let layer = "INSERT INTO long SELECT generate_series(1000, 1200)";
        run(&mut other, layer).await.unwrap();
        let open = format!("BEGIN; {}; SELECT count(*) FROM child", on(UPDATE_MANY, 2));
        run(&mut writer, &open).await.unwrap();
        run(&mut other, SPOIL).await.unwrap();
        let marker = older.key(b"s", &[u8::from(is_key_share); 9]);
        let txn = older.begin().await;
        txn.delete(marker).await.unwrap();
        txn.commit().await.unwrap();
        assert!(has_layer(&older.store).await);
        assert_eq!(
            run(&mut writer, "COMMIT").await.err().map(|error| error.code),
            is_conflict.then_some(state::SERIALIZATION_FAILURE),
            "{version} {is_key_share}"
        );
    }
}

#[tokio::test]
async fn older_nodes_find_the_guards_and_markers_of_a_commit_below_version_16() {
    let mut sessions = Sessions::relayed().await;
    let older = OlderNode::beside(&mut sessions).await;
    for version in [15, 16] {
        sessions.cluster().relay.set_version(version);
        for (statement, start, end) in [
            (DELETE, older.key(b"g", b""), older.key(b"g", b"\0")),
            (SHARE, older.key(b"s", b""), older.key(b"s", b"\x01")),
            (KEY_SHARE, older.key(b"s", b"\x01"), older.key(b"s", b"\x02")),
        ] {
            let txn = older.begin().await;
            txn.check_ranges(vec![(start, end)]).await.unwrap();
            txn.delete(keys::garbage(u32::MAX)).await.unwrap();
            let script = format!("a: BEGIN; {}; COMMIT{RESTORE}", on(statement, 2));
            sessions.run(&script).await;
            let is_refused = txn.commit().await.is_err_and(|error| error.is_refusal());
            assert_eq!(is_refused, version == 15, "{statement} at {version}");
        }
    }
}
