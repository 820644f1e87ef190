//! The row events that commits leave in the outbox. Ordinary commits take 20 keys and 4 KiB of
//! events here.

mod partitions;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use bytes::Bytes;
use futures::SinkExt;
use meridian_client::{Key, KeyRange, ScanOptions};
use meridian_sql::catalog::{FIRST_AHEAD, keys};
use meridian_sql::engine::{Engine, Options};
use meridian_sql::events::{Change, Decoder, Step, Value};
use meridian_sql::execute::TempSpace;
use meridian_sql::transaction::Thresholds;
use meridian_sql_gateway::ClientStore;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::embedded::{Embedded, Layout};
use crate::server::{Server, code, rows};

struct Publisher {
    engine: Arc<Engine>,
    server: Server,
    store: meridian_client::Client,
    micros: Arc<AtomicI64>,
    /// How many transactions with events were returned.
    seen: usize,
}

fn shown_row(values: &[Value]) -> String {
    let shown = |value: &Value| match value {
        Value::Null => "-".to_owned(),
        Value::Unchanged => "=".to_owned(),
        Value::Text(text) if text.len() > 100 => format!("{} bytes", text.len()),
        Value::Text(text) => String::from_utf8(text.to_vec()).unwrap(),
    };
    values.iter().map(shown).collect::<Vec<_>>().join("|")
}

fn shown(change: &Change) -> String {
    match change {
        Change::Insert { relation, new } => format!("I {} {}", relation.name, shown_row(new)),
        Change::Update { relation, old, new } => {
            let old = old.as_ref().map(|old| shown_row(old) + ">").unwrap_or_default();
            format!("U {} {old}{}", relation.name, shown_row(new))
        }
        Change::Delete { relation, old } => format!("D {} {}", relation.name, shown_row(old)),
        Change::Truncate { relations, .. } => {
            let names: Vec<&str> = relations.iter().map(|table| table.name.as_str()).collect();
            format!("T {}", names.join(" "))
        }
    }
}

impl Publisher {
    /// With the table `t`, and a session.
    async fn open(publication: &str) -> (Self, Client) {
        let options = Options {
            temp_space: Some(TempSpace::in_memory(64 << 20)),
            transactions: Thresholds {
                buffer_bytes: 4 << 10,
                commit_keys: 20,
                ..Thresholds::default()
            },
            load_rows: 10,
            ..Options::default()
        };
        let cluster = Arc::new(Embedded::start(Layout::WITHOUT_SQL).await);
        let (store, micros) = (cluster.store(), Arc::new(AtomicI64::new(1)));
        let now = micros.clone();
        let clock = Arc::new(move || now.load(Relaxed));
        let engine = Engine::new(Arc::new(ClientStore::new(store.clone())), clock, options);
        let server = Server::of_engine(cluster, engine.clone()).await;
        let session = server.connect().await;
        rows(&session, "CREATE TABLE t (id int PRIMARY KEY, v text)").await;
        rows(&session, &format!("CREATE PUBLICATION p {publication}")).await;
        let publisher = Self {
            engine,
            server,
            store,
            micros,
            seen: 0,
        };
        (publisher, session)
    }

    /// The values in a range, in the order of their commits.
    async fn stored(&self, range: KeyRange) -> Vec<Bytes> {
        let mut found = self.store.scan(range, ScanOptions::default()).await.unwrap();
        found.sort_by_key(|row| row.timestamp);
        found.into_iter().map(|row| row.value).collect()
    }

    async fn outbox(&self) -> Vec<Bytes> {
        self.stored(KeyRange::prefix(Key(keys::outbox()))).await
    }

    /// The changes of each transaction since the last call.
    async fn changes(&mut self) -> Vec<String> {
        let mut transactions = Vec::new();
        for value in self.outbox().await.into_iter().skip(self.seen) {
            let mut decoder = Decoder::new(value, &["p".to_owned()]).unwrap();
            let mut changes = Vec::new();
            loop {
                match decoder.step().unwrap() {
                    Step::Change(change) => changes.push(shown(&change)),
                    Step::Filtered(_) => unreachable!("the tests of filters read a slot"),
                    Step::Read(key) => {
                        let part = self.store.get(Key(key)).await.unwrap();
                        decoder.feed(part).unwrap();
                    }
                    Step::End => break,
                }
            }
            transactions.push(changes.join(", "));
        }
        self.seen += transactions.len();
        transactions
    }

    /// Runs lines of the form `statements => changes`.
    async fn run(&mut self, session: &Client, script: &str) {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (text, expected) = line.split_once(" => ").unwrap_or((line, ""));
            rows(session, text).await;
            assert_eq!(self.changes().await.join("; "), expected, "{text}");
        }
    }
}

#[tokio::test]
async fn every_kind_of_write_is_recorded_in_the_order_of_its_statements() {
    let (mut publisher, a) = Publisher::open("FOR ALL TABLES").await;
    let script = "
        INSERT INTO t VALUES (2, 'b'), (1, NULL) => I t 2|b, I t 1|-
        UPDATE t SET v = 'a' WHERE id = 1; UPDATE t SET id = 3 WHERE id = 2 => U t 1|a, U t 2|->3|b
        INSERT INTO t VALUES (4, 'd'), (1, 'x') ON CONFLICT (id) DO UPDATE SET v = 'c' => I t 4|d, U t 1|c
        INSERT INTO t VALUES (4, 'x') ON CONFLICT DO NOTHING; SELECT * FROM t FOR UPDATE
        MERGE INTO t USING (VALUES (4), (5)) s (n) ON id = n WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (n) => D t 4|-, I t 5|-
        CREATE TABLE child (id int PRIMARY KEY REFERENCES t ON DELETE CASCADE, twice int GENERATED ALWAYS AS (id * 2) STORED)
        INSERT INTO child VALUES (5); DELETE FROM t WHERE id = 5 => I child 5, D t 5|-, D child 5
        BEGIN; SAVEPOINT s; DELETE FROM t; ROLLBACK TO s; UPDATE t SET v = 'e' WHERE id = 3; COMMIT => U t 3|e
        BEGIN; SAVEPOINT s; DELETE FROM t; ROLLBACK TO s; COMMIT
        CREATE TABLE log AS SELECT 0 AS id => I log 0
        CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO log VALUES (NEW.id); RETURN NEW; END'
        CREATE TRIGGER note BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION note()
        INSERT INTO t VALUES (6), (7) => I log 6, I t 6|-, I log 7, I t 7|-
        ALTER TABLE log REPLICA IDENTITY FULL; UPDATE log SET id = 8 WHERE id = 7 => U log 7>8
        ALTER TABLE log ALTER id TYPE bigint; CREATE INDEX ON log (id)
        CREATE TEMP TABLE own AS SELECT 1; CREATE MATERIALIZED VIEW kept AS SELECT 1
        TRUNCATE t CASCADE => T t child
        ALTER PUBLICATION p SET (publish = 'delete'); INSERT INTO log VALUES (9); DELETE FROM log WHERE id = 9 => D log 9
        DROP PUBLICATION p; DELETE FROM log";
    publisher.run(&a, script).await;
}

#[tokio::test]
async fn values_do_not_depend_on_the_session_and_large_ones_are_sent_once() {
    let (mut publisher, a) = Publisher::open("FOR ALL TABLES").await;
    let script = r"
        CREATE TYPE mood AS ENUM ('sad'); CREATE TABLE odd (at timestamptz, b bytea, m mood, r regclass)
        SET TimeZone = 'Asia/Tokyo'; SET DateStyle = German; SET bytea_output = 'escape'
        INSERT INTO odd VALUES ('2020-01-02 09:00', 'a', 'sad', 't') => I odd 2020-01-02 00:00:00+00|\x61|sad|public.t
        ALTER TABLE t ADD n int
        INSERT INTO t VALUES (1, repeat('x', 70000), 0), (2, 'b', 0) => I t 1|70000 bytes|0, I t 2|b|0
        UPDATE t SET n = n + 1 WHERE id = 1 => U t 1|=|1
        UPDATE t SET id = id + 1 => D t 1|-|-, U t 2|-|->3|b|0, I t 2|70000 bytes|1
        INSERT INTO t VALUES (9, repeat('x', 9000), 0) => I t 9|9000 bytes|0
        UPDATE t SET n = 1 WHERE id = 9 => U t 9|9000 bytes|1
        ALTER TABLE t REPLICA IDENTITY FULL; DELETE FROM t WHERE id = 2 => D t 2|70000 bytes|1";
    publisher.run(&a, script).await;
}

#[tokio::test]
async fn a_row_that_waits_for_its_key_is_recorded_when_the_key_is_free() {
    let (mut publisher, a) = Publisher::open("FOR TABLE t").await;
    let script = "
        INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'c') => I t 1|a, I t 2|b, I t 3|c
        SET meridian.spill_rows = 2
        UPDATE t SET id = id + 1 => D t 1|-, D t 2|-, I t 2|a, U t 3|->4|c, I t 3|b
        UPDATE t SET id = id - 1 => U t 2|->1|a, U t 3|->2|b, U t 4|->3|c";
    publisher.run(&a, script).await;
}

#[tokio::test]
async fn a_writer_without_a_replay_sends_its_net_changes_to_a_new_publication() {
    let (mut publisher, a) = Publisher::open("").await;
    let b = publisher.server.connect().await;
    let setup = "CREATE UNIQUE INDEX ON t (v); INSERT INTO t VALUES (1, 'a'), (2, 'b');
        CREATE TABLE counter (id int PRIMARY KEY, n int); INSERT INTO counter VALUES (1, 0);
        CREATE TABLE keyless AS SELECT 1 AS n; CREATE TABLE large (id int PRIMARY KEY);
        CREATE TABLE booking (id int PRIMARY KEY, room int, EXCLUDE (room WITH =));
        INSERT INTO booking VALUES (1, 1), (2, 2);
        CREATE TABLE known (id int PRIMARY KEY); CREATE PUBLICATION q FOR TABLE known";
    rows(&a, setup).await;
    let many = Vec::from_iter((1..=300).map(|id| format!("I large {id}"))).join(", ");
    for (table, writes, expected) in [
        (
            "t",
            "DELETE FROM t WHERE id = 2; UPDATE t SET v = 'b'; INSERT INTO t VALUES (0, 'a')",
            "D t 1|-, D t 2|-, I t 0|a, I t 1|b",
        ),
        (
            "counter",
            "UPDATE counter SET n = n + 1 WHERE id = 1",
            "U counter 1|1",
        ),
        (
            "booking",
            "UPDATE booking SET room = 3 WHERE id = 2; UPDATE booking SET room = 2 WHERE id = 1",
            "D booking 1|-, D booking 2|-, I booking 1|2, I booking 2|3",
        ),
        ("keyless", "UPDATE keyless SET n = 2", "U keyless 1>2"),
        (
            "large",
            "INSERT INTO large SELECT generate_series(1, 300)",
            many.as_str(),
        ),
        // These events exist, and only lack the publication's name.
        (
            "known",
            "INSERT INTO known VALUES (1); DELETE FROM known",
            "I known 1, D known 1",
        ),
    ] {
        rows(&a, &format!("BEGIN; SAVEPOINT s; ROLLBACK TO s; {writes}")).await;
        rows(&b, &format!("ALTER PUBLICATION p ADD TABLE {table}")).await;
        publisher.run(&a, &format!("COMMIT => {expected}")).await;
    }
}

#[tokio::test]
async fn net_changes_count_as_the_commands_that_made_them() {
    let (mut publisher, a) = Publisher::open("WITH (publish = 'insert, update')").await;
    let b = publisher.server.connect().await;
    rows(&a, "INSERT INTO t VALUES (1, 'a')").await;
    rows(&a, "BEGIN; SAVEPOINT s; ROLLBACK TO s; UPDATE t SET id = 2").await;
    rows(&b, "ALTER PUBLICATION p ADD TABLE t").await;
    publisher.run(&a, "COMMIT => D t 1|-, I t 2|a").await;
}

#[tokio::test]
async fn unpublished_commands_are_kept_until_the_commit() {
    let (mut publisher, a) = Publisher::open("FOR TABLE t WITH (publish = 'insert')").await;
    let b = publisher.server.connect().await;
    let script = "
        INSERT INTO t VALUES (1, 'a') => I t 1|a
        INSERT INTO t VALUES (1, 'x'), (2, 'b') ON CONFLICT (id) DO UPDATE SET v = 'c' => I t 2|b
        DELETE FROM t";
    publisher.run(&a, script).await;
    assert_eq!(publisher.outbox().await.len(), 2);

    let writes = "INSERT INTO t VALUES (3); UPDATE t SET v = 'd'; DELETE FROM t; INSERT INTO t VALUES (3)";
    rows(&a, &format!("BEGIN; SAVEPOINT s; ROLLBACK TO s; {writes}")).await;
    rows(&b, "ALTER PUBLICATION p SET (publish = 'insert, delete')").await;
    publisher.run(&a, "COMMIT => I t 3|-, D t 3|-, I t 3|-").await;
}

#[tokio::test]
async fn an_addition_from_before_a_publication_is_sent_with_its_sum() {
    let (mut publisher, a) = Publisher::open("").await;
    let b = publisher.server.connect().await;
    rows(&a, "ALTER TABLE t ADD n int; INSERT INTO t VALUES (1, 'a', 0)").await;
    rows(&a, "BEGIN; UPDATE t SET n = n + 1 WHERE id = 1").await;
    rows(&b, "UPDATE t SET n = n + 10 WHERE id = 1").await;
    rows(&b, "ALTER PUBLICATION p ADD TABLE t").await;
    publisher.run(&a, "COMMIT => U t 1|a|11").await;
}

#[tokio::test]
async fn a_replay_records_what_is_committed() {
    let (mut publisher, a) = Publisher::open("").await;
    let b = publisher.server.connect().await;
    rows(&a, "ALTER TABLE t ADD n int").await;
    rows(&a, "BEGIN; INSERT INTO t VALUES (1, 'a', 0)").await;
    rows(&b, "ALTER PUBLICATION p ADD TABLE t").await;
    publisher.run(&a, "COMMIT => I t 1|a|0").await;

    // Without the publication, the owner of the row would repeat the addition.
    rows(&a, "BEGIN; UPDATE t SET n = n + 1 WHERE id = 1").await;
    publisher
        .run(&b, "UPDATE t SET n = n + 10 WHERE id = 1 => U t 1|a|10")
        .await;
    publisher.run(&a, "COMMIT => U t 1|a|11").await;

    rows(&a, "BEGIN; CREATE TABLE new (id int); INSERT INTO new VALUES (1)").await;
    rows(&b, "DROP PUBLICATION p; CREATE PUBLICATION p FOR ALL TABLES").await;
    publisher.run(&a, "COMMIT => I new 1").await;
    assert_eq!(
        code(&a, "DELETE FROM new").await,
        SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE
    );
}

#[tokio::test]
async fn a_writer_without_a_replay_brings_its_events_up_to_new_columns() {
    let (mut publisher, a) = Publisher::open("FOR ALL TABLES").await;
    let b = publisher.server.connect().await;
    rows(
        &a,
        "CREATE TYPE mood AS ENUM ('sad'); CREATE TABLE log (id int, m mood)",
    )
    .await;
    rows(&a, "ALTER TABLE log REPLICA IDENTITY FULL").await;
    for (writes, change, expected) in [
        (
            "INSERT INTO t VALUES (5, 'e'); UPDATE t SET id = 6 WHERE id = 5; DELETE FROM t WHERE id = 6",
            "ALTER TABLE t ADD n int DEFAULT 7",
            "I t 5|e|7, U t 5|-|->6|e|7, D t 6|-|-",
        ),
        (
            "INSERT INTO t VALUES (7, repeat('x', 300000)); INSERT INTO log VALUES (1); UPDATE t SET n = 8",
            "ALTER TABLE t ADD m int",
            "I t 7|300000 bytes|7|-, I log 1|-, U t 7|=|8|-",
        ),
        (
            "UPDATE log SET m = 'sad'",
            "ALTER TYPE mood ADD VALUE 'glad'; ALTER TABLE log ADD n int DEFAULT 3",
            "U log 1|-|3>1|sad|3",
        ),
        (
            "UPDATE log SET id = 2",
            "ALTER TABLE log DROP m, ADD z int DEFAULT 4; ALTER TABLE log RENAME n TO k",
            "U log 1|3|4>2|3|4",
        ),
        (
            "INSERT INTO t VALUES (8)",
            "ALTER TABLE t DROP v, REPLICA IDENTITY FULL",
            "I t 8|7|-",
        ),
    ] {
        rows(&a, &format!("BEGIN; SAVEPOINT s; ROLLBACK TO s; {writes}")).await;
        rows(&b, change).await;
        rows(&a, "COMMIT").await;
        assert_eq!(publisher.changes().await.join("; "), expected, "{change}");
    }
}

#[tokio::test]
async fn loads_and_layers_stage_their_events_until_no_slot_needs_them() {
    let (mut publisher, a) = Publisher::open("FOR TABLE t").await;
    let each = |shown: fn(i32) -> String| (1..=600).map(shown).collect::<Vec<_>>().join(", ");
    rows(&a, "BEGIN; TRUNCATE t").await;
    let sink = a.copy_in("COPY t (id) FROM STDIN").await.unwrap();
    let mut sink = std::pin::pin!(sink);
    let data: String = (1..=600).map(|id| format!("{id}\n")).collect();
    sink.send(Bytes::from(data)).await.unwrap();
    sink.finish().await.unwrap();
    rows(&a, "COMMIT").await;
    rows(&a, "UPDATE t SET v = 'v'").await;
    let expected = [
        format!("T t, {}", each(|id| format!("I t {id}|-"))),
        each(|id| format!("U t {id}|v")),
    ];
    assert_eq!(publisher.changes().await, expected);

    // Only staged events are left under leased numbers.
    rows(&a, "DROP TABLE t").await;
    let leased = KeyRange::new(Key(keys::table(FIRST_AHEAD).0), Key(keys::table(u32::MAX).0));
    for (minutes, has_keys, has_parts) in [(0, true, true), (4, false, true), (11, false, false)] {
        publisher.micros.store(1 + minutes * 60_000_000, Relaxed);
        publisher.engine.collect_garbage().await.unwrap();
        let (outbox, parts) = (publisher.outbox().await, publisher.stored(leased.clone()).await);
        assert_eq!(
            (!outbox.is_empty(), !parts.is_empty()),
            (has_keys, has_parts),
            "{minutes}"
        );
    }
}
