//! Tables that earlier versions have stored are read completely. The fixture of a format holds all
//! keys and values of SQL, in hexadecimal. `WRITE_FORMAT=NAME` writes it, once for each format.

mod further_types;

mod collations;

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use meridian_client::{KeyRange, ScanOptions};
use meridian_sql::Oid;
use meridian_sql::catalog::{self, Catalog, keys};
use meridian_sql::liveness::{AT_REST, Claim, Liveness, Stamp};
use meridian_sql::store::{Begin, Store};
use meridian_sql_gateway::ClientStore;
use meridian_types::ClusterVersion;
use tokio_postgres::{NoTls, SimpleQueryMessage};
use tokio_util::sync::CancellationToken;

use crate::embedded::{Embedded, Layout, overwrite};
use crate::incremental_catalog;
use crate::waits::script::Sessions;

/// All keys of SQL begin with these bytes.
const PREFIX: &[u8] = &[0xff, b'S'];

/// A table with every kind of column, index and constraint, and what refers to it.
const SCHEMA: &str = "
    CREATE TYPE mood AS ENUM ('sad', 'ok');
    CREATE TABLE parent (id int PRIMARY KEY, name varchar(20) UNIQUE);
    INSERT INTO parent VALUES (1, 'a'), (2, NULL), (3, NULL);
    CREATE TABLE t (
        id bigserial PRIMARY KEY, parent int REFERENCES parent ON DELETE CASCADE, m mood, moods mood[],
        b boolean, i2 smallint, i4 integer, f4 real, f8 double precision, n numeric(12, 3), big numeric,
        txt text, c char(4), by bytea, d date, ti time, ts timestamp, tz timestamptz, iv interval,
        u uuid, j json, jb jsonb, a int[], ta text[],
        total integer GENERATED ALWAYS AS (i4 * 2) STORED, CHECK (i4 < 1000)
    );
    INSERT INTO t (parent, m, moods, b, i2, i4, f4, f8, n, big, txt, c, by, d, ti, ts, tz, iv, u, j, jb, a, ta) VALUES
        (1, 'ok', '{sad,ok}', true, -5, 7, 1.5, -2.25, 12.5, 1e30, 'tëxt', 'ab', '\\x00ff', '2024-02-29', '12:34:56.789',
         '2024-02-29 12:00', '2024-02-29 12:00+02', '1 mon 2 days 03:00', 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11',
         '{\"a\": 1}', '{\"b\": [1, null, \"x\"]}', '{{1,2},{3,4}}', '{a,NULL,\"b c\"}'),
        (NULL, 'sad', '{}', false, 32767, -7, 'Infinity', 'NaN', -0.001, 'NaN', '', '', '', '0044-03-15 BC', '24:00',
         'infinity', '-infinity', '-1 day', '00000000-0000-0000-0000-000000000000', 'null', '1.50', '{}', '{}');
    ALTER TABLE t ADD COLUMN late int DEFAULT 42;
    INSERT INTO t (txt, late) VALUES ('after', NULL);
    CREATE INDEX t_n ON t (n DESC, txt) WHERE b;
    CREATE UNIQUE INDEX t_lower ON t (lower(txt));
    CREATE TABLE keyless (x text);
    INSERT INTO keyless VALUES ('first'), ('second');
    CREATE VIEW v AS SELECT t.id, parent.name FROM t LEFT JOIN parent ON parent.id = t.parent;
    CREATE SEQUENCE s START 10 INCREMENT 3;
    SELECT nextval('s');
";

/// The types that came after the first fixtures, in rows and in keys.
const NEW_TYPES: &str = "
    CREATE TABLE device (id int PRIMARY KEY, address macaddr UNIQUE, others macaddr[]);
    INSERT INTO device VALUES (1, '00:1b:ff:00:00:07', '{02:00:00:00:00:01}'), (2, NULL, NULL);
    CREATE VIEW v_device AS SELECT * FROM device WHERE address = '001b.ff00.0007';
";

/// What is read of [`SCHEMA`], also through its indexes.
const QUERIES: &[&str] = &[
    "SELECT * FROM t ORDER BY id",
    "SELECT txt FROM t WHERE b AND n > 0 ORDER BY n DESC",
    "SELECT id FROM t WHERE lower(txt) = 'after'",
    "SELECT * FROM parent WHERE name = 'a'",
    "SELECT * FROM keyless",
    "SELECT * FROM v ORDER BY id",
    "SELECT table_name, column_name, data_type, column_default FROM information_schema.columns
        WHERE table_schema = 'public' ORDER BY 1, ordinal_position",
    "SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint ORDER BY 1",
];

async fn rows(cluster: &Embedded, text: &str) -> Vec<String> {
    run(cluster, text)
        .await
        .unwrap_or_else(|error| panic!("{text}: {error:?}"))
}

async fn error_code(cluster: &Embedded, text: &str) -> String {
    run(cluster, text)
        .await
        .expect_err(text)
        .code()
        .unwrap()
        .code()
        .to_owned()
}

async fn run(cluster: &Embedded, text: &str) -> Result<Vec<String>, tokio_postgres::Error> {
    run_in(cluster, "meridian", text).await
}

async fn run_in(
    cluster: &Embedded,
    database: &str,
    text: &str,
) -> Result<Vec<String>, tokio_postgres::Error> {
    let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = socket.local_addr().unwrap().port();
    let shutdown = CancellationToken::new();
    let served = meridian_sql_gateway::serve(
        Default::default(),
        socket,
        cluster.relay.client(),
        None,
        None,
        shutdown.clone(),
    );
    let served = tokio::spawn(served);
    let config = format!("host=127.0.0.1 port={port} user=me dbname={database}");
    let (client, connection) = tokio_postgres::connect(&config, NoTls).await.unwrap();
    tokio::spawn(connection);
    let messages = client.simple_query(text).await;
    let row = |message: SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => {
            let fields = (0..row.len()).map(|index| row.get(index).unwrap_or("NULL").to_owned());
            Some(fields.collect::<Vec<_>>().join("|"))
        }
        _ => None,
    };
    let rows = messages.map(|messages| messages.into_iter().filter_map(row).collect());
    drop(client);
    shutdown.cancel();
    served.await.unwrap().unwrap();
    rows
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap();
        text
    })
}

fn bytes(hex: &str) -> Vec<u8> {
    let digits = |index: usize| u8::from_str_radix(&hex[index..index + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(digits).collect()
}

async fn write_fixture(name: &str, cluster: &Embedded, answers: Vec<String>) {
    let mut text = String::new();
    for row in answers {
        writeln!(text, "= {row}").unwrap();
    }
    let client = cluster.store();
    let all = client.scan(KeyRange::prefix(PREFIX.to_vec().into()), ScanOptions::default());
    for row in all.await.unwrap() {
        writeln!(text, "{} {}", hex(&row.key.0), hex(&row.value)).unwrap();
    }
    std::fs::write(path_of(name), text).unwrap();
}

fn path_of(name: &str) -> PathBuf {
    Path::new("tests/formats").join(name).with_extension("txt")
}

fn is_to_be_written(name: &str) -> bool {
    std::env::var("WRITE_FORMAT").is_ok_and(|wanted| wanted == name)
}

/// A cluster with the data of a fixture, and the answers of the program that wrote it.
async fn load(name: &str) -> (Embedded, Vec<String>) {
    let text = std::fs::read_to_string(path_of(name)).unwrap();
    let (mut stored, mut expected) = (Vec::new(), Vec::new());
    for line in text.lines() {
        if let Some(row) = line.strip_prefix("= ") {
            expected.push(row.to_owned());
            continue;
        }
        let (key, value) = line.split_once(' ').unwrap();
        stored.push((bytes(key), bytes(value)));
    }
    let (cluster, stored) = (Embedded::start(Layout::WITHOUT_SQL).await, &stored);
    let client = cluster.store();
    let written = client.transact(|txn| async move {
        for (key, value) in stored {
            txn.put(key.clone(), value.clone()).await?;
        }
        Ok(())
    });
    written.await.unwrap();
    (cluster, expected)
}

async fn answers(cluster: &Embedded) -> Vec<String> {
    let mut found = Vec::new();
    for query in QUERIES {
        found.extend(
            rows(cluster, query)
                .await
                .into_iter()
                .map(|row| row.replace('\n', " ")),
        );
    }
    found
}

#[tokio::test]
async fn tables_of_every_format_are_read_completely() {
    if is_to_be_written("1") {
        let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
        rows(&cluster, SCHEMA).await;
        write_fixture("1", &cluster, answers(&cluster).await).await;
    }
    let (cluster, expected) = load("1").await;
    assert_eq!(answers(&cluster).await, expected);
    // Everything can also be written: unique keys and references are still known.
    let changed = "UPDATE t SET i4 = 8 WHERE parent = 1 RETURNING total; DELETE FROM parent WHERE id = 1;
        SELECT count(*) FROM t; INSERT INTO t (txt) VALUES ('new') RETURNING id > 3;";
    assert_eq!(rows(&cluster, changed).await, ["16", "2", "t"]);
}

const INCLUDING: &str = "
    CREATE TABLE t (id int PRIMARY KEY, a int, b text, c numeric, UNIQUE (b) INCLUDE (c));
    CREATE INDEX t_a ON t (a) INCLUDE (c, b);
    INSERT INTO t VALUES (1, 5, 'included', 1.50), (2, 5, NULL, NULL);";

/// How many values of the store have the text of the first row of [`INCLUDING`].
async fn copies(cluster: &Embedded) -> usize {
    let client = cluster.store();
    let tables = KeyRange::prefix([PREFIX, b"t"].concat().into());
    let all = client.scan(tables, ScanOptions::default()).await.unwrap();
    let has_text = |value: &[u8]| value.windows(8).any(|part| part == b"included");
    all.iter().filter(|row| has_text(&row.value)).count()
}

async fn check_including(cluster: &Embedded) {
    let text = "SELECT id, b, c FROM t WHERE a = 5 ORDER BY id;
        INSERT INTO t VALUES (3, 0, 'included', 0) ON CONFLICT (b) DO UPDATE SET c = t.c RETURNING id;
        SELECT a, c FROM t WHERE b = 'included'";
    assert_eq!(
        rows(cluster, text).await,
        ["1|included|1.50", "2|NULL|NULL", "1", "5|1.50"]
    );
}

#[tokio::test]
async fn entries_with_included_columns_are_read() {
    if is_to_be_written("included") {
        let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
        rows(&cluster, INCLUDING).await;
        write_fixture("included", &cluster, Vec::new()).await;
    }
    let (cluster, _) = load("included").await;
    assert_eq!(copies(&cluster).await, 2);
    check_including(&cluster).await;
}

#[tokio::test]
async fn entries_get_included_columns_only_with_the_cluster_version_and_a_reindex() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    cluster.relay.disable_locks();
    rows(&cluster, INCLUDING).await;
    check_including(&cluster).await;
    cluster.relay.set_version(ClusterVersion::SUPPORTED.0);
    rows(&cluster, "UPDATE t SET c = c + 1; UPDATE t SET c = c - 1").await;
    assert_eq!(copies(&cluster).await, 1);
    rows(&cluster, "REINDEX INDEX t_a").await;
    assert_eq!(copies(&cluster).await, 2);
    check_including(&cluster).await;
}

/// Indexes with each kind of code. The deleted rows leave only their centroids behind.
const VECTOR_INDEXES: &str = "
    CREATE INDEX t_v ON t USING hnsw (v vector_cosine_ops);
    CREATE INDEX ON t USING ivfflat ((v::halfvec(32)) halfvec_ip_ops);
    CREATE INDEX ON t USING hnsw ((v::sparsevec(32)) sparsevec_l2_ops);
    CREATE INDEX ON t USING hnsw ((binary_quantize(v)::bit(32)) bit_jaccard_ops);
    DELETE FROM t WHERE id > 11;
    CREATE TABLE other (h halfvec UNIQUE, s sparsevec(5000));
    CREATE INDEX ON other USING hnsw (s sparsevec_cosine_ops);
    INSERT INTO other VALUES ('[1.5,-0]', '{2:-1,4000:3}/5000'), (NULL, NULL), ('[2]', '{}/5000')";

#[tokio::test]
async fn vectors_get_the_entries_that_were_stored_for_them() {
    use crate::vectors::{insert, vector};
    if is_to_be_written("vectors") {
        let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
        let table = "CREATE EXTENSION vector; CREATE TABLE t (id int PRIMARY KEY, n int, v vector(32))";
        rows(&cluster, &format!("{table}; {}", insert(0..1_000))).await;
        rows(&cluster, VECTOR_INDEXES).await;
        write_fixture("vectors", &cluster, Vec::new()).await;
    }
    let (cluster, _) = load("vectors").await;
    let query = format!(
        "SET enable_seqscan = off; SELECT id FROM t ORDER BY v <=> {} LIMIT 1;
        SELECT * FROM other WHERE h = '[1.5,0]'",
        vector(47)
    );
    assert_eq!(rows(&cluster, &query).await, ["7", "[1.5,-0]|{2:-1,4000:3}/5000"]);
    let store = ClientStore::new(cluster.store());
    let clock = Arc::new(|| 0);
    let engine = meridian_sql::engine::Engine::new(Arc::new(store), clock, Default::default());
    assert_eq!(engine.verify().await.unwrap(), [""; 0]);
}

#[tokio::test]
async fn vectors_need_their_cluster_version() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    cluster.relay.set_version(ClusterVersion::FURTHER_OBJECTS.0 - 1);
    assert_eq!(error_code(&cluster, "CREATE EXTENSION vector").await, "0A000");
}

/// Keys that are unpadded or hashed from cluster version 9 on.
const KEY_FORMS: &str = "
    CREATE TABLE code (c bpchar PRIMARY KEY, url text); CREATE INDEX code_url ON code USING hash (url);
    CREATE TABLE item (c bpchar REFERENCES code); CREATE INDEX ON item (c);
    INSERT INTO code VALUES ('a ', 'short'), ('b', repeat('long', 10)); INSERT INTO item VALUES ('a ');
";
const LONG_URL: &str = "INSERT INTO code VALUES ('c', repeat('long', 300000))";

async fn check_key_forms(cluster: &Embedded) {
    for (url, code) in [("'short'", "a "), ("repeat('long', 10)", "b")] {
        let query = format!("SELECT c FROM code WHERE url = {url}");
        assert_eq!(rows(cluster, &query).await, [code]);
        assert!(
            rows(cluster, &format!("EXPLAIN {query}"))
                .await
                .concat()
                .contains("code_url")
        );
    }
    assert_eq!(
        error_code(cluster, "INSERT INTO code VALUES ('a ')").await,
        "23505"
    );
    assert_eq!(error_code(cluster, "DELETE FROM code").await, "23503");
}

#[tokio::test]
async fn unpadded_and_hashed_keys_are_read() {
    if is_to_be_written("key-forms") {
        let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
        rows(&cluster, KEY_FORMS).await;
        write_fixture("key-forms", &cluster, Vec::new()).await;
    }
    check_key_forms(&load("key-forms").await.0).await;
}

#[tokio::test]
async fn keys_change_their_form_only_with_the_cluster_version_and_a_reindex() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    cluster.relay.disable_locks();
    rows(&cluster, &format!("{KEY_FORMS} INSERT INTO code VALUES ('b ')")).await;
    cluster.relay.set_version(ClusterVersion::SUPPORTED.0);
    check_key_forms(&cluster).await;
    assert_eq!(error_code(&cluster, LONG_URL).await, "54000");
    rows(&cluster, "REINDEX INDEX code_url").await;
    rows(&cluster, LONG_URL).await;
    check_key_forms(&cluster).await;
    assert_eq!(error_code(&cluster, "REINDEX TABLE code").await, "23505");
    rows(&cluster, "DELETE FROM code WHERE url IS NULL").await;
    rows(&cluster, "REINDEX TABLE code").await;
    assert_eq!(
        error_code(&cluster, "INSERT INTO code VALUES ('b ')").await,
        "23505"
    );
    // The index of the referencing table still has its padding.
    check_key_forms(&cluster).await;
}

/// Every kind of bound, and a partition with its parent's index, foreign key and trigger.
const PARTITIONS: &str = "
    CREATE TABLE region (name text PRIMARY KEY);
    INSERT INTO region VALUES ('east'), ('west');
    CREATE TABLE sale (region text REFERENCES region, day date, id int, PRIMARY KEY (region, day, id))
        PARTITION BY LIST (region);
    CREATE TRIGGER quiet BEFORE UPDATE ON sale FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
    CREATE TABLE east PARTITION OF sale FOR VALUES IN ('east', NULL) PARTITION BY RANGE (day);
    CREATE TABLE east_old PARTITION OF east FOR VALUES FROM (MINVALUE) TO ('2030-01-01');
    CREATE TABLE east_new PARTITION OF east FOR VALUES FROM ('2030-01-01') TO (MAXVALUE);
    CREATE TABLE rest PARTITION OF sale DEFAULT PARTITION BY HASH (id);
    CREATE TABLE rest_0 PARTITION OF rest FOR VALUES WITH (MODULUS 2, REMAINDER 0);
    CREATE TABLE rest_1 PARTITION OF rest FOR VALUES WITH (MODULUS 2, REMAINDER 1);
    INSERT INTO sale VALUES
        ('east', '2029-12-31', 1), ('east', '2030-01-01', 2), ('west', '2030-01-01', 1), ('west', '2030-01-01', 3);
";

#[tokio::test]
async fn partitions_are_found_by_their_stored_bounds() {
    if is_to_be_written("partitions") {
        let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
        rows(&cluster, PARTITIONS).await;
        write_fixture("partitions", &cluster, Vec::new()).await;
    }
    let cluster = &load("partitions").await.0;
    let found = "SELECT s.tableoid::regclass FROM sale t, LATERAL (
        SELECT tableoid FROM sale WHERE (region, day, id) = (t.region, t.day, t.id) OFFSET 0) s ORDER BY 1";
    assert_eq!(
        rows(cluster, found).await,
        ["east_old", "east_new", "rest_0", "rest_1"]
    );
    let duplicate = "INSERT INTO sale VALUES ('west', '2030-01-01', 3)";
    assert_eq!(error_code(cluster, duplicate).await, "23505");
    assert_eq!(error_code(cluster, "DELETE FROM region").await, "23503");
    assert_eq!(error_code(cluster, "DROP TRIGGER quiet ON rest_0").await, "2BP01");
}

#[tokio::test]
async fn partitions_need_their_cluster_version() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    cluster.relay.set_version(ClusterVersion::UNDO_LAYERS.0);
    assert_eq!(error_code(&cluster, PARTITIONS).await, "0A000");
    cluster.relay.set_version(ClusterVersion::PARTITIONS.0);
    rows(&cluster, PARTITIONS).await;
}

const SELECTION: &str = "
    CREATE TABLE sale (id int, region text COLLATE \"C\", secret text, PRIMARY KEY (region, id));
    CREATE PUBLICATION p FOR TABLE sale (id, region) WHERE (region < 'a' AND id > 0);
";

#[tokio::test]
async fn stored_row_filters_and_column_lists_decide_what_is_sent() {
    if is_to_be_written("selections") {
        let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
        rows(&cluster, SELECTION).await;
        rows(&cluster, "ALTER TABLE sale RENAME region TO area").await;
        write_fixture("selections", &cluster, Vec::new()).await;
    }
    let cluster = &load("selections").await.0;
    assert_eq!(
        rows(cluster, "SELECT attnames, rowfilter FROM pg_publication_tables").await,
        ["{id,area}|((area < 'a'::text) AND (id > 0))"]
    );
    rows(
        cluster,
        "SELECT pg_create_logical_replication_slot('s', 'pgoutput')",
    )
    .await;
    rows(cluster, "INSERT INTO sale VALUES (1, 'Z', 's'), (2, 'b', 's')").await;
    let sent = "SELECT encode(substr(data, 7), 'hex') FROM pg_logical_slot_peek_binary_changes(
        's', NULL, NULL, 'proto_version', '1', 'publication_names', 'p') WHERE get_byte(data, 0) = ascii('I')";
    assert_eq!(rows(cluster, sent).await, ["000274000000013174000000015a"]);
}

#[tokio::test]
async fn a_row_filter_holds_no_names_of_objects() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    rows(&cluster, "CREATE TABLE t (source regclass, id oid)").await;
    for filter in ["source IS NULL", "id = 't'::regclass"] {
        let text = format!("CREATE PUBLICATION p FOR TABLE t WHERE ({filter})");
        assert_eq!(error_code(&cluster, &text).await, "0A000");
    }
}

#[tokio::test]
async fn row_filters_and_column_lists_need_their_cluster_version() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    cluster.relay.set_version(ClusterVersion::PINNED_REGIONS.0);
    rows(
        &cluster,
        "CREATE TABLE t (id int); CREATE PUBLICATION whole FOR TABLE t",
    )
    .await;
    for selection in ["(id)", "WHERE (id > 0)"] {
        let text = format!("ALTER PUBLICATION whole SET TABLE t {selection}");
        assert_eq!(error_code(&cluster, &text).await, "0A000");
    }
    cluster.relay.set_version(ClusterVersion::FURTHER_OBJECTS.0);
    rows(&cluster, SELECTION).await;
}

/// Keys whose hashes depend on the cluster version.
const HASHED: &str = r#"
    CREATE EXTENSION hstore;
    CREATE TABLE h (c "char", s hstore) PARTITION BY HASH (c, s);
    CREATE TABLE h0 PARTITION OF h FOR VALUES WITH (MODULUS 2, REMAINDER 0);
    CREATE TABLE h1 PARTITION OF h FOR VALUES WITH (MODULUS 2, REMAINDER 1);
    INSERT INTO h SELECT chr(96 + i)::"char", hstore('k', i::text) FROM generate_series(1, 12) i;
"#;

#[tokio::test]
async fn hash_partitions_keep_the_hashes_of_their_cluster_version() {
    let places = "SELECT string_agg(right(tableoid::regclass::text, 1), '' ORDER BY c) FROM h";
    let mut all = Vec::new();
    for (name, version) in [
        ("hashes-1", ClusterVersion::PINNED_REGIONS),
        ("hashes-2", ClusterVersion::FURTHER_OBJECTS),
    ] {
        if is_to_be_written(name) {
            let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
            cluster.relay.set_version(version.0);
            rows(&cluster, HASHED).await;
            write_fixture(name, &cluster, rows(&cluster, places).await).await;
        }
        let (cluster, stored) = load(name).await;
        let again = format!("WITH old AS (DELETE FROM h RETURNING *) INSERT INTO h TABLE old; {places}");
        assert_eq!(rows(&cluster, &again).await, stored);
        all.push(stored);
    }
    assert_ne!(all[0], all[1]);
}

#[tokio::test]
async fn a_stored_detach_is_still_pending() {
    if is_to_be_written("pending-detach") {
        let mut sessions = Sessions::by_default().await;
        let script = format!(
            "a: {}
            a: BEGIN; SELECT count(*) FROM sale => 4
            b: SET lock_timeout = 100
            b: ALTER TABLE east DETACH PARTITION east_old CONCURRENTLY => error 55P03",
            PARTITIONS.replace('\n', " ")
        );
        sessions.run(&script).await;
        write_fixture("pending-detach", &sessions.cluster(), Vec::new()).await;
    }
    let cluster = &load("pending-detach").await.0;
    let state = "SELECT count(*) FROM sale; SELECT count(*) FROM east_old;
        SELECT inhrelid::regclass FROM pg_inherits WHERE inhdetachpending;
        SELECT tgname FROM pg_trigger WHERE tgrelid = 'east_old'::regclass";
    assert_eq!(rows(cluster, state).await, ["3", "1", "east_old", "quiet"]);
    rows(cluster, "ALTER TABLE east DETACH PARTITION east_old FINALIZE").await;
    assert_eq!(rows(cluster, state).await, ["3", "1"]);
}

#[tokio::test]
async fn large_values_are_read_from_their_chunks() {
    // Two chunks, and a row that has only small values.
    let body = "repeat('ab', 131072) || 'end'";
    if is_to_be_written("large") {
        let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
        let create = "CREATE TABLE t (id int PRIMARY KEY, body text, n int)";
        rows(
            &cluster,
            &format!("{create}; INSERT INTO t VALUES (1, {body}, 7), (2, 'small', 8)"),
        )
        .await;
        write_fixture("large", &cluster, Vec::new()).await;
    }
    let (cluster, _) = load("large").await;
    let text = format!("UPDATE t SET n = n + 1; SELECT id, body = {body}, n FROM t ORDER BY id");
    assert_eq!(rows(&cluster, &text).await, ["1|t|8", "2|f|9"]);
}

/// Rows with and without a stamp, and a large object with a hole, a privilege and a comment.
const STAMPS_AND_LARGE_OBJECTS: &str = "
    CREATE TABLE t (id int PRIMARY KEY, n int);
    INSERT INTO t VALUES (1, 0), (2, 0);
    UPDATE t SET n = n + 1 WHERE id = 1;
    SELECT lo_from_bytea(7, 'first'), lo_put(7, 5000, 'last');
    GRANT SELECT ON LARGE OBJECT 7 TO ann;
    COMMENT ON LARGE OBJECT 7 IS 'seven';
";

#[tokio::test]
async fn stamps_and_large_objects_are_read() {
    let read = "SELECT id, xmin FROM t ORDER BY id;
        SELECT oid, lomacl, obj_description(oid, 'pg_largeobject'), md5(lo_get(oid)) FROM pg_largeobject_metadata";
    if is_to_be_written("large_objects") {
        let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
        rows(&cluster, STAMPS_AND_LARGE_OBJECTS).await;
        write_fixture("large_objects", &cluster, rows(&cluster, read).await).await;
    }
    let (cluster, expected) = load("large_objects").await;
    assert_eq!(expected.len(), 3);
    assert_ne!(expected[0][2..], expected[1][2..]);
    assert_eq!(rows(&cluster, read).await, expected);
}

#[tokio::test]
async fn stamps_and_large_objects_need_their_cluster_version() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    cluster.relay.set_version(ClusterVersion::PINNED_REGIONS.0);
    assert_eq!(error_code(&cluster, "SELECT lo_creat(-1)").await, "0A000");
    let create = "CREATE TABLE t (n int); INSERT INTO t VALUES (1); SELECT xmin FROM t";
    let (first, read) = (rows(&cluster, create).await, "SELECT xmin FROM t");
    let update = "UPDATE t SET n = 3 RETURNING xmin";
    assert_eq!(error_code(&cluster, update).await, "0A000");
    rows(&cluster, "UPDATE t SET n = 2").await;
    let second = rows(&cluster, read).await;
    assert_ne!(first, second);
    cluster.relay.set_version(ClusterVersion::FURTHER_OBJECTS.0);
    assert_eq!(rows(&cluster, read).await, second);
    assert_eq!(rows(&cluster, update).await, rows(&cluster, read).await);
}

#[tokio::test]
async fn a_liveness_lease_at_rest_is_read() {
    assert_eq!(challenged_at("resting-lease", Claim::allow_rest).await, 1_000 - 4);
    assert_eq!(
        challenged_at("guarded-lease", Claim::allow_guarded_rest).await,
        1_000
    );
}

/// The time of the lease in a fixture, after a challenge at 1,000 that finds a silence of 4.
async fn challenged_at(fixture: &str, allow_rest: fn(&Claim)) -> i64 {
    const TERM_MICROS: i64 = 10;
    let key = keys::heartbeat(Oid(7));
    if is_to_be_written(fixture) {
        let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
        let (store, time) = (Arc::new(ClientStore::new(cluster.store())), AtomicI64::new(0));
        let clock = Arc::new(move || time.fetch_add(60_000_000, Ordering::Relaxed));
        let liveness = Liveness::new(store.clone(), clock, || ());
        let txn = store.begin(Begin::default()).await.unwrap();
        txn.get(vec![key.clone()], false).await.unwrap();
        let claim = liveness.claim(&*txn, TERM_MICROS);
        allow_rest(&claim);
        txn.put(key.clone(), claim.stamp.encode()).await.unwrap();
        txn.commit().await.unwrap();
        liveness.renew().await.unwrap();
        write_fixture(fixture, &cluster, Vec::new()).await;
    }
    let (cluster, _) = load(fixture).await;
    let store = Arc::new(ClientStore::new(cluster.store()));
    let expiry = async || {
        let txn = store.begin(Begin::only_reading()).await.unwrap();
        let found = txn.get(vec![key.clone()], false).await.unwrap();
        let stamp = Stamp::decode(found[0].as_ref().unwrap());
        stamp.expiry(&*txn, TERM_MICROS).await.unwrap()
    };
    assert_eq!(expiry().await, AT_REST);
    let other = Liveness::new(store.clone(), Arc::new(|| 1_000), || ());
    for node in other.others().await.unwrap().resting {
        other.challenge(node, 4).await.unwrap();
    }
    expiry().await - TERM_MICROS
}

#[tokio::test]
async fn the_version_of_a_change_of_temporary_objects_is_read() {
    if is_to_be_written("temporary-version") {
        let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
        let session = &mut incremental_catalog::node(&cluster);
        for change in [
            "CREATE TABLE t AS SELECT 1 AS a",
            "CREATE TEMP TABLE x ()",
            "DISCARD TEMP",
        ] {
            incremental_catalog::run(session, change).await;
        }
        write_fixture("temporary-version", &cluster, Vec::new()).await;
    }
    let (cluster, _) = load("temporary-version").await;
    let store = ClientStore::new(cluster.store());
    let txn = store.begin(Begin::only_reading()).await.unwrap();
    let record = txn
        .get(vec![keys::catalog_version()], false)
        .await
        .unwrap()
        .remove(0);
    let is_sufficient = |version: &u64| catalog::is_sufficient(&Catalog::new(*version, []), record.as_ref());
    assert_eq!(Vec::from_iter((0..6).filter(is_sufficient)), [1, 2, 3]);
    assert_eq!(rows(&cluster, "TABLE t").await, ["1"]);
}

/// These keys are never stored with a value, so no file can hold them.
#[test]
fn the_keys_beside_a_long_row_are_those_of_release_0_1_35() {
    let sha256_of_abc = bytes("ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
    let (side, plain) = (keys::index(7, 0), [b'x'; 512]);
    let row = [&keys::index(7, 1)[..], &plain, b"abc"].concat();
    let marker = keys::share_marker(&row, true, 9);
    for (key, kind, suffix) in [
        (keys::guard(&row), b"g", &b""[..]),
        (marker, b"s", &b"\x01\0\0\0\0\0\0\0\x09"[..]),
    ] {
        let cut = [&side[..], kind, &plain].concat();
        assert_eq!(key, [&cut[..], b"\xff", &sha256_of_abc, suffix].concat());
        let twin = keys::cut_twin(&key).unwrap();
        assert_eq!(twin, [&cut[..], suffix].concat());
        assert_eq!(keys::cut_twin(&twin), None);
    }
    let short = &row[..row.len() - 3];
    assert_eq!(keys::guard(short), [&side[..], b"g", &plain].concat());
    let longer = [&row[..], &[b'y'; 509]].concat();
    assert_eq!(keys::cut_twin(&longer), None);
    let removed = [&longer[..1_024], b"abc"].concat();
    assert_eq!(
        keys::removal(&removed),
        [&longer[..1_024], b"\xff", &sha256_of_abc, b"\0removal"].concat()
    );
}

/// Like those keys, the pointers of a changed primary key are only ever deleted.
#[test]
fn the_pointers_of_a_moved_row_are_those_of_release_0_1_35() {
    let row = |key: &[u8]| [&keys::index(7, 1)[..], key].concat();
    let (side, step) = (keys::index(7, 0), bytes("00000000000000000000000000000009"));
    let departure = [&side[..], b"mold", &step, b"\0new"].concat();
    let arrival = [&side[..], b"mnew", &step, b"\x01"].concat();
    let (old, new) = (row(b"old"), row(b"new"));
    assert_eq!(keys::Move::pointers(&old, &new, 9), [&departure[..], &arrival]);
    assert_eq!(keys::Move::read(&new, &arrival), Some(keys::Move::Replaced));
    assert_eq!(
        keys::Move::read(&old, &departure),
        Some(keys::Move::To(new.into(), 9))
    );
    // Both row keys are cut, so such a pointer leads to the beginning of its new key.
    let (long, cut) = (row(&[b'x'; 2_001]), [b'x'; 2_000]);
    let departure = [&side[..], b"m", &cut, &step, b"\0", &cut].concat();
    assert_eq!(keys::Move::pointers(&long, &long, 9)[0], departure);
    let (start, _) = keys::Move::alike(&long).unwrap();
    assert_eq!(
        keys::Move::read(&long, &departure),
        Some(keys::Move::To(start, 9))
    );
}

#[test]
fn the_pointer_of_a_row_that_leaves_its_partition_is_that_of_release_0_1_47() {
    let row = |key: &[u8]| [&keys::index(7, 1)[..], key].concat();
    let (side, step) = (keys::index(7, 0), bytes("00000000000000000000000000000009"));
    let (old, exit) = (row(b"old"), [&side[..], b"mold", &step].concat());
    assert_eq!(keys::Move::exit(&old, 9), exit);
    assert_eq!(keys::Move::read(&old, &exit), Some(keys::Move::Left));
    let [_, arrival] = keys::Move::pointers(&row(b"other"), &old, 9);
    assert!(exit[..] < arrival[..]);
}

/// The rows of all views, for a session that reads dates otherwise than their author did.
async fn view_rows(cluster: &Embedded) -> Vec<String> {
    let mut found = Vec::new();
    for view in rows(
        cluster,
        "SELECT viewname FROM pg_views WHERE schemaname = 'public'",
    )
    .await
    {
        let query = format!("SET datestyle = 'ISO, DMY'; SET search_path = ''; SELECT * FROM public.{view}");
        let answer = run(cluster, &query)
            .await
            .unwrap_or_else(|error| vec![format!("{error:?}")]);
        found.extend(answer.iter().map(|row| format!("{view}: {row}")));
    }
    found.sort();
    found
}

/// Checks a fixture that holds `formats/definitions.sql`.
async fn check_definitions(name: &str) {
    let (cluster, expected) = load(name).await;
    assert_eq!(view_rows(&cluster).await, expected);
    let changes = "ALTER TABLE stock ADD n int; ALTER TABLE item RENAME n TO amount; ALTER TABLE item RENAME id TO code;
        ALTER TABLE item RENAME name TO title; ALTER TABLE item RENAME TO article; ALTER SCHEMA shop RENAME TO store";
    rows(&cluster, changes).await;
    assert_eq!(view_rows(&cluster).await, expected);
    let defaults = "SET datestyle = 'ISO, DMY';
        INSERT INTO article (code, amount) VALUES (9, 2) RETURNING title, size, day, at, wait, square, ticket > 72";
    assert_eq!(
        rows(&cluster, defaults).await,
        [r"it's\|it's big|2025-03-04|2025-01-01 10:00:00+00|3 days|4|t"]
    );
    for (statement, code) in [
        ("INSERT INTO article (code, title) VALUES (10, ' AXE')", "23505"),
        ("UPDATE article SET amount = 101", "23514"),
        ("UPDATE article SET title = '5%' WHERE code = 1", "23514"),
        ("ALTER TABLE article DROP CONSTRAINT item_pkey", "2BP01"),
        ("ALTER TABLE stock DROP count", "2BP01"),
        ("DROP SEQUENCE store.tickets", "2BP01"),
    ] {
        assert_eq!(error_code(&cluster, statement).await, code, "{statement}");
    }
}

/// The server of commit 892bf71 wrote this fixture, from `definitions.sql` and `refused.sql`.
#[tokio::test]
async fn definitions_of_version_1_keep_their_meaning() {
    check_definitions("definitions-1").await;
}

#[tokio::test]
async fn definitions_of_version_2_keep_their_meaning() {
    if is_to_be_written("definitions-2") {
        let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
        rows(
            &cluster,
            &std::fs::read_to_string("tests/formats/definitions.sql").unwrap(),
        )
        .await;
        rows(&cluster, NEW_TYPES).await;
        write_fixture("definitions-2", &cluster, view_rows(&cluster).await).await;
    }
    check_definitions("definitions-2").await;
}

#[tokio::test]
async fn a_database_of_version_18_keeps_its_definitions() {
    let read = |name: &str| std::fs::read_to_string(Path::new("tests/formats").join(name)).unwrap();
    let questions = read("version-18-queries.sql");
    if is_to_be_written("version-18") {
        let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
        let create = "CREATE DATABASE newer TEMPLATE template0 LOCALE_PROVIDER builtin
            BUILTIN_LOCALE 'C.UTF-8' meridian.postgres_version = 18";
        rows(&cluster, create).await;
        run_in(&cluster, "newer", &read("version-18.sql")).await.unwrap();
        let answers = run_in(&cluster, "newer", &questions).await.unwrap();
        write_fixture("version-18", &cluster, answers).await;
    }
    let (cluster, expected) = load("version-18").await;
    assert_eq!(run_in(&cluster, "newer", &questions).await.unwrap(), expected);
    for (statement, code) in [
        ("INSERT INTO room VALUES (1, '[2025-06-01,)', 1)", "23P01"),
        ("INSERT INTO room VALUES (2, '[2025-06-01,)', NULL)", "23502"),
    ] {
        let error = run_in(&cluster, "newer", statement).await.unwrap_err();
        assert_eq!(error.code().unwrap().code(), code, "{statement}");
    }
}

#[tokio::test]
async fn expressions_that_are_refused_now_are_still_computed() {
    let (cluster, _) = load("definitions-1").await;
    for rename in [
        "ALTER TABLE event RENAME at TO moment",
        "ALTER TABLE stock RENAME TO supply",
    ] {
        // An entry that DELETE does not find would refuse the new row.
        let again = "SET datestyle = German; DELETE FROM event;
            INSERT INTO event VALUES (1, '2025-01-02', '2025-01-02 12:00+00', 'Äb') RETURNING label, items, fourfold, seen = now()";
        assert_eq!(rows(&cluster, again).await, ["2025-01-02|2|4|t"]);
        rows(&cluster, rename).await;
        for duplicate in [
            "'2025-01-02'",
            "NULL, '2025-01-02 15:00+00'",
            "NULL, NULL, 'äB'",
            "NULL, NULL, 'Äb2025-01-02'",
        ] {
            let insert = format!("INSERT INTO event VALUES (2, {duplicate})");
            assert_eq!(error_code(&cluster, &insert).await, "23505", "{insert}");
        }
    }
}

/// In 0.1.15, `btree_gist` had no `<->`.
#[tokio::test]
async fn a_users_operator_precedes_that_of_btree_gist() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let own = "CREATE OPERATOR <-> (leftarg = int, rightarg = int, function = int4pl)";
    rows(&cluster, &format!("{own}; CREATE EXTENSION btree_gist")).await;
    assert_eq!(rows(&cluster, "SELECT 5 <-> 8").await, ["13"]);
    assert_eq!(rows(&cluster, "SELECT 5::int8 <-> 8::int8").await, ["3"]);
}

#[tokio::test]
async fn expressions_of_indexes_change_their_meaning_only_with_a_reindex() {
    // Release 0.1.15 has stored this:
    //   CREATE FUNCTION folded(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT lower($1)';
    //   CREATE TABLE word (id int PRIMARY KEY, s text COLLATE "C", c citext);
    //   CREATE UNIQUE INDEX word_s ON word (folded(s));
    //   CREATE INDEX word_c ON word (id) WHERE c ~<~ 'Y';
    //   INSERT INTO word VALUES (1, 'É', 'x');
    let (raised, _) = load("index-collations").await;
    for is_rebuilt in [false, true] {
        if is_rebuilt {
            rows(&raised, "REINDEX TABLE word").await;
        }
        for (condition, index) in [("folded(s) = 'É'", "word_s"), ("c ~<~ 'Y'", "word_c")] {
            let query = format!("SELECT id FROM word WHERE {condition}");
            assert_eq!(rows(&raised, &query).await, ["1"]);
            let plan = rows(&raised, &format!("EXPLAIN {query}")).await.concat();
            assert_eq!(plan.contains(index), is_rebuilt, "{plan}");
        }
        // Under "C", the two letters differ even in lower case.
        let insert = "INSERT INTO word VALUES (2, 'é') ON CONFLICT (folded(s)) DO NOTHING RETURNING id";
        assert_eq!(rows(&raised, insert).await.len(), usize::from(is_rebuilt));
    }
}

#[tokio::test]
async fn old_indexes_that_may_have_lost_a_collation_serve_no_query_until_a_reindex() {
    let raised = Embedded::start(Layout::WITHOUT_SQL).await;
    // Replacing the body leaves the entries that a release without the collation has computed.
    let schema = r#"
        CREATE TYPE label AS (s text COLLATE "en-x-icu"); CREATE DOMAIN english AS text COLLATE "en-x-icu";
        CREATE FUNCTION early(s text) RETURNS bool IMMUTABLE LANGUAGE sql AS $$SELECT s < 'B'$$;
        CREATE FUNCTION nested(s text) RETURNS bool IMMUTABLE RETURN early(s);
        CREATE FUNCTION local(n int) RETURNS bool IMMUTABLE LANGUAGE plpgsql
            AS $$DECLARE s english := 'a'; BEGIN RETURN s < 'B'; END$$;
        CREATE FUNCTION plain(s text) RETURNS bool IMMUTABLE LANGUAGE sql AS $$SELECT s > 'B'$$;
        CREATE TABLE word (id int PRIMARY KEY, s text, l label); INSERT INTO word VALUES (1, 'a', '(a)');
        CREATE INDEX by_body ON word ((early(s)::int)); CREATE INDEX by_call ON word (id) WHERE nested(s);
        CREATE INDEX by_domain ON word ((local(id)::int)); CREATE INDEX by_plain ON word ((plain(s)::int));
        CREATE INDEX by_array ON word (id) WHERE ARRAY[l] < '{(B)}';
        CREATE OR REPLACE FUNCTION early(s text) RETURNS bool IMMUTABLE LANGUAGE sql
            AS $$SELECT (ROW(s)::label).s < 'B'$$"#;
    rows(&raised, schema).await;
    mark_indexes_as_old(&raised).await;
    for is_rebuilt in [false, true] {
        if is_rebuilt {
            rows(&raised, "REINDEX TABLE word").await;
        }
        for (condition, index) in [
            ("early(s)::int = 1", "by_body"),
            ("nested(s)", "by_call"),
            ("local(id)::int = 1", "by_domain"),
            ("ARRAY[l] < '{(B)}'", "by_array"),
            ("plain(s)::int = 1", "by_plain"),
        ] {
            let query = format!("SELECT id FROM word WHERE {condition}");
            assert_eq!(rows(&raised, &query).await, ["1"], "{query}");
            let plan = rows(&raised, &format!("EXPLAIN {query}")).await.concat();
            assert_eq!(plan.contains(index), is_rebuilt || index == "by_plain", "{plan}");
        }
    }
}

async fn mark_indexes_as_old(cluster: &Embedded) {
    let client = cluster.store();
    let all = client.scan(KeyRange::prefix(PREFIX.to_vec().into()), ScanOptions::default());
    for row in all.await.unwrap() {
        if let Ok(text) = std::str::from_utf8(&row.value) {
            let old = text.replace(r#","passes_collations":true"#, "");
            if old != text {
                overwrite(&client, &row.key, old.as_bytes()).await;
            }
        }
    }
}

#[tokio::test]
async fn an_old_unique_index_refuses_only_the_keys_that_it_lacks() {
    let raised = Embedded::start(Layout::WITHOUT_SQL).await;
    // Replacing the body leaves the entries that a release without the collation has computed.
    let schema = r#"
        CREATE FUNCTION folded(s text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT s';
        CREATE TABLE word (id int PRIMARY KEY, s text); CREATE UNIQUE INDEX ON word (folded(s));
        INSERT INTO word VALUES (1, 'a'), (2, 'B');
        CREATE OR REPLACE FUNCTION folded(s text) RETURNS text IMMUTABLE LANGUAGE sql
            AS 'SELECT lower(s COLLATE "C")'"#;
    rows(&raised, schema).await;
    mark_indexes_as_old(&raised).await;
    rows(&raised, "INSERT INTO word VALUES (3, 'c')").await;
    let duplicate = "INSERT INTO word VALUES (4, 'b')";
    for statement in [
        duplicate,
        "INSERT INTO word VALUES (4, 'b') ON CONFLICT DO NOTHING",
        "UPDATE word SET s = 'b' WHERE id = 3",
        "BEGIN; DELETE FROM word; ROLLBACK; INSERT INTO word VALUES (4, 'b')",
    ] {
        assert_eq!(error_code(&raised, statement).await, "55000", "{statement}");
    }
    rows(&raised, "REINDEX TABLE word").await;
    assert_eq!(error_code(&raised, duplicate).await, "23505");
}
