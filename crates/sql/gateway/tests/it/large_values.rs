//! Values that are stored beside their rows, in chunks.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::{SinkExt, TryStreamExt};
use meridian_client::{Key, KeyRange, ScanOptions};
use meridian_sql::catalog::keys;
use meridian_sql::engine::{Engine, Options};
use meridian_sql_gateway::ClientStore;
use meridian_types::ClusterVersion;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::embedded::{Embedded, Layout, overwrite};
use crate::nodes::answer;
use crate::server::{Server, error, rows};

/// Two chunks for `body`, and one for `data`.
const TABLE: &str = "
    CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p VALUES (1), (2);
    CREATE TABLE t (id int PRIMARY KEY, body text NOT NULL, p int REFERENCES p ON UPDATE CASCADE ON DELETE CASCADE,
        data bytea, n int UNIQUE CHECK (n > 0));
    INSERT INTO t VALUES (1, repeat('a', 300000), 1, repeat('b', 70000)::bytea, 1), (2, 'small', 2, NULL, 2)";

async fn chunks(server: &Server) -> Vec<Key> {
    let tables = KeyRange::prefix([keys::PREFIX, b"t"].concat().into());
    let all = server.store().scan(tables, ScanOptions::default()).await;
    let keys = all.unwrap().into_iter().map(|row| row.key);
    keys.filter(|key| keys::index_of(&key.0) == Some(keys::LARGE_VALUES))
        .collect()
}

async fn run(client: &Client, script: &str) {
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (text, expected) = line.split_once(" => ").unwrap_or((line, ""));
        assert_eq!(answer(client, text).await, expected, "{line}");
    }
}

#[tokio::test]
async fn every_kind_of_query_reads_them() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, TABLE).await;
    let script = "
        SELECT length(body), length(data), n FROM t ORDER BY id DESC => 5|NULL|2 300000|70000|1
        SELECT length(body) FROM t WHERE n = 1 => 300000
        SELECT length(body) FROM t WHERE n = 1 OR id = 2 ORDER BY 1 => 5 300000
        SELECT length(data) FROM t WHERE body LIKE 'aa%' => 70000
        SET enable_hashjoin = off; SELECT sum(length(body)) FROM p JOIN t USING (id) => 300005
        SELECT (SELECT length(body) FROM t WHERE n = p.id) FROM p ORDER BY id => 300000 5
        SELECT length(t::text) FROM t WHERE id = 1 => 440014
        BEGIN; SELECT n FROM t WHERE id = 1 FOR UPDATE; COMMIT; SELECT length(body) FROM t WHERE id = 1 => 1 300000
        ANALYZE t; SELECT null_frac, avg_width > 100000 FROM pg_stats WHERE attname = 'body' => 0|t
        CREATE UNIQUE INDEX ON t (md5(body)) INCLUDE (data)
        BEGIN; CREATE INDEX ON t (length(data)) WHERE body > 'a'; COMMIT
        SELECT length(data) FROM t WHERE md5(body) = md5(repeat('a', 300000)) => 70000
        INSERT INTO t VALUES (3, repeat('a', 300000)) => error 23505
        ALTER TABLE t ADD CHECK (length(body) < 100) => error 23514
        CREATE INDEX ON t (repeat(body, 4)) => error 54000
        WITH gone AS (DELETE FROM t RETURNING id) SELECT sum(length(body)) FROM gone JOIN t USING (id) => 300005";
    for pushdown in ["off", "always"] {
        rows(&client, &format!("SET meridian.pushdown = {pushdown}")).await;
        let scans = "
            SELECT count(*), sum(n), max(length(body)), count(data) FROM t => 2|3|300000|1
            SELECT id, length(body) FROM t WHERE p > 0 ORDER BY p LIMIT 1 => 1|300000
            SELECT id FROM t WHERE body <> 'small' => 1";
        run(&client, scans).await;
    }
    // From its second run on, a point query begins without a transaction.
    let point = client.prepare("SELECT body FROM t WHERE id = $1").await.unwrap();
    for _ in 0..3 {
        let body: String = client.query_one(&point, &[&1]).await.unwrap().get(0);
        assert!(body == "a".repeat(300_000));
    }
    run(&client, script).await;
    assert_eq!(chunks(&server).await, []);
    server.verify().await;
}

#[tokio::test]
async fn statements_that_do_not_use_one_neither_read_nor_write_it() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, TABLE).await;
    let (store, before) = (server.store(), chunks(&server).await);
    assert_eq!(before.len(), 3);
    for key in &before {
        overwrite(&store, key, b"damaged").await;
    }
    let script = "
        SELECT id, n FROM t WHERE id = 1; SELECT count(*) FROM t WHERE p = 1 => 1|1 1
        SELECT body FROM t WHERE p = 2 => small
        SET meridian.pushdown = always; SELECT body FROM t WHERE p + 0 = 2; SELECT sum(n) FROM t => small 3
        UPDATE t SET n = n + 2 WHERE id = 1 RETURNING n => 3
        UPDATE t SET id = id + 10 FROM generate_series(1, 2); UPDATE p SET id = id + 5
        INSERT INTO t VALUES (0, '', NULL, NULL, 3) ON CONFLICT (n) DO UPDATE SET n = 4 RETURNING id, p => 11|6
        CREATE INDEX ON t (p); ALTER TABLE t ALTER n SET NOT NULL; ANALYZE t
        SELECT length(body) FROM t => error XX001";
    run(&client, script).await;
    let failing = error(&client, "UPDATE t SET n = 0 WHERE id = 11").await;
    assert_eq!(
        failing.detail(),
        Some("Failing row contains (11, ..., 6, ..., 0).")
    );
    assert_eq!(chunks(&server).await, before);
    // As the error advises.
    rows(&client, "UPDATE t SET body = 'new' WHERE id = 11").await;
    assert_eq!(rows(&client, "SELECT body FROM t WHERE id = 11").await, ["new"]);
    assert_eq!(chunks(&server).await.len(), 1);
    rows(&client, "DELETE FROM t WHERE n = 4").await;
    assert_eq!(chunks(&server).await, []);
}

#[tokio::test]
async fn chunks_live_as_long_as_their_rows_refer_to_them() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, TABLE).await;
    for (statement, count) in [
        ("UPDATE t SET body = body || body WHERE id = 1", 4),
        ("BEGIN; SAVEPOINT s; DELETE FROM t; ROLLBACK TO s; COMMIT", 4),
        ("INSERT INTO t SELECT * FROM t ON CONFLICT DO NOTHING", 4),
        (
            "INSERT INTO t SELECT 2, data::text FROM t WHERE id = 1 ON CONFLICT (id) DO UPDATE SET body = excluded.body",
            5,
        ),
        ("SET meridian.spill_rows = 1; UPDATE t SET id = 3 - id", 5),
        ("ALTER TABLE t DROP data; UPDATE t SET n = n", 4),
        ("DELETE FROM p WHERE id = 1", 1),
        (
            "ALTER TABLE t DROP body; CREATE INDEX ON t (p, n); SET enable_seqscan = off; DELETE FROM t WHERE p = 2",
            0,
        ),
        ("CREATE TEMP TABLE e (v text) ON COMMIT DELETE ROWS", 0),
        ("INSERT INTO e VALUES (repeat('e', 70000))", 0),
    ] {
        rows(&client, statement).await;
        assert_eq!(chunks(&server).await.len(), count, "{statement}");
        server.verify().await;
    }
}

#[tokio::test]
async fn values_of_all_long_types_outlive_a_rewrite() {
    let server = Server::open().await;
    let client = server.connect().await;
    let script = "
        CREATE TYPE mood AS ENUM ('ok')
        CREATE TABLE t AS SELECT 1 id, json_agg(g) j, jsonb_agg(g) b, array_agg(g) a, array_agg('ok'::mood) m FROM generate_series(1, 20000) g
        ALTER TABLE t ADD late int DEFAULT 7; UPDATE t SET id = 2
        ALTER TABLE t ALTER j TYPE jsonb, ALTER id TYPE bigint
        SELECT id, j = b, b -> -1, a[20000], m[20000], late FROM t => 2|t|20000|20000|ok|7";
    run(&client, script).await;
    let columns = (0..20).map(|number| format!("repeat('w', 60000) c{number}"));
    rows(
        &client,
        &format!(
            "CREATE TABLE wide AS SELECT {}",
            Vec::from_iter(columns).join(", ")
        ),
    )
    .await;
    assert_eq!(
        answer(&client, "SELECT length(wide::text) FROM wide").await,
        "1200021"
    );
    server.verify().await;
}

#[tokio::test]
async fn parameters_and_copy_carry_them() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, "CREATE TABLE t (body text, data bytea)").await;
    let (body, data) = (
        "\"é\n".repeat(100_000),
        Vec::from_iter((0..1_100_000_u32).map(|at| (at % 251) as u8)),
    );
    client
        .execute("INSERT INTO t VALUES ($1, $2)", &[&body, &data])
        .await
        .unwrap();
    for format in ["text", "csv", "binary"] {
        let dumped = client
            .copy_out(&format!("COPY t TO STDOUT (FORMAT {format})"))
            .await
            .unwrap();
        let dumped = dumped.try_collect::<Vec<Bytes>>().await.unwrap().concat();
        rows(&client, "DELETE FROM t").await;
        let mut sink = pin!(
            client
                .copy_in(&format!("COPY t FROM STDIN (FORMAT {format})"))
                .await
                .unwrap()
        );
        for part in dumped.chunks(65_000) {
            sink.send(Bytes::copy_from_slice(part)).await.unwrap();
        }
        assert_eq!(sink.finish().await.unwrap(), 1);
    }
    let row = client.query_one("SELECT * FROM t", &[]).await.unwrap();
    assert!(row.get::<_, &str>(0) == body && row.get::<_, &[u8]>(1) == data);
}

#[tokio::test]
async fn a_value_beyond_a_limit_fails_its_statement() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(
        &client,
        "CREATE TABLE t (a text, b text, c text); SET meridian.max_value_size = '100kB'",
    )
    .await;
    let script = "
        BEGIN; INSERT INTO t VALUES (repeat('x', 102400)); SAVEPOINT s
        UPDATE t SET a = a || 'x' => error 54000
        ROLLBACK TO s; UPDATE t SET b = 'x'; SET meridian.max_value_size = '256MB'; UPDATE t SET a = a || b; COMMIT
        SET meridian.max_value_size = '257MB' => error 22023
        SET meridian.limits = 'dsql'
        INSERT INTO t VALUES (repeat('x', 1048576), repeat('y', 1000000))
        INSERT INTO t VALUES (repeat('x', 1048577)) => error 54000
        INSERT INTO t SELECT v, v, v FROM repeat('x', 1000000) v => error 54000
        INSERT INTO t SELECT repeat('x', 1000000) FROM generate_series(1, 11) => error 54000
        SELECT length(a) FROM t ORDER BY 1 => 102401 1048576";
    run(&client, script).await;
}

#[tokio::test]
async fn they_need_the_cluster_version() {
    let [server] = Server::relayed().await;
    server.relay().disable_locks();
    let client = server.connect().await;
    rows(&client, TABLE).await;
    assert_eq!(chunks(&server).await, []);
    let grow = "UPDATE t SET body = repeat(body, 4) WHERE id = 1";
    let refused = error(&client, grow).await;
    assert_eq!(*refused.code(), SqlState::PROGRAM_LIMIT_EXCEEDED);
    assert!(refused.hint().unwrap().contains("raise the cluster version"));
    server.relay().set_version(ClusterVersion::SUPPORTED.0);
    rows(&client, grow).await;
    assert_eq!(
        answer(&client, "SELECT length(body), length(data) FROM t WHERE id = 1").await,
        "1200000|70000"
    );
    assert_eq!(chunks(&server).await.len(), 6);
}

/// Three rows, each with two values out of line.
const ARTICLES: &str = "
    CREATE TABLE t (id int PRIMARY KEY, views int, body text, doc jsonb);
    INSERT INTO t SELECT g, 0, repeat('ab', 24000), to_jsonb(repeat('c', 5000)) FROM generate_series(1, 3) g";

async fn table_bytes(client: &Client) -> usize {
    answer(client, "SELECT pg_table_size('t')").await.parse().unwrap()
}

#[tokio::test]
async fn long_values_are_compressed_from_cluster_version_14() {
    for (version, count, bytes) in [(13, 0, 159_000..200_000), (14, 6, 1..20_000)] {
        let [server] = Server::relayed().await;
        server.relay().set_version(version);
        let client = server.connect().await;
        rows(&client, ARTICLES).await;
        assert_eq!(chunks(&server).await.len(), count);
        assert!(bytes.contains(&table_bytes(&client).await));
        let point = client.prepare("SELECT body FROM t WHERE id = $1").await.unwrap();
        for id in 1..=3 {
            let body: String = client.query_one(&point, &[&id]).await.unwrap().get(0);
            assert!(body == "ab".repeat(24_000));
        }
        let script = "
            ALTER TABLE t ALTER body SET STORAGE EXTERNAL
            UPDATE t SET body = body || 'c'";
        run(&client, script).await;
        assert!(table_bytes(&client).await > 144_000);
    }
}

#[tokio::test]
async fn an_update_writes_only_the_long_values_that_differ() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, ARTICLES).await;
    let before = chunks(&server).await;
    let script = "
        SET meridian.max_transaction_size = '1kB'
        UPDATE t SET views = views + 1 WHERE id = 1 RETURNING length(body) => 48000
        UPDATE t SET views = 2, body = repeat('ab', 24000), doc = to_jsonb(repeat('c', 5000))
        INSERT INTO t SELECT * FROM t ON CONFLICT (id) DO UPDATE SET body = excluded.body, doc = t.doc
        CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.views = length(NEW.body); RETURN NEW; END'
        CREATE TRIGGER touch BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION touch()
        UPDATE t SET body = body RETURNING views => 48000 48000 48000
        RESET meridian.max_transaction_size
        UPDATE t SET body = CASE id WHEN 2 THEN reverse(body) ELSE body END
        SELECT left(body, 2), length(doc::text) FROM t ORDER BY id => ab|5002 ba|5002 ab|5002";
    run(&client, script).await;
    let after = chunks(&server).await;
    let kept = after.iter().filter(|key| before.contains(key)).count();
    assert_eq!((after.len(), kept), (6, 5));
    server.verify().await;
}

#[tokio::test]
async fn many_medium_values_leave_their_row() {
    let server = Server::open().await;
    let client = server.connect().await;
    let columns = Vec::from_iter((0..20).map(|number| format!("repeat('w', 2000) c{number}")));
    rows(
        &client,
        &format!("CREATE TABLE t AS SELECT 0 n, {}", columns.join(", ")),
    )
    .await;
    let script = "
        CREATE UNIQUE INDEX ON t (c0)
        SET meridian.max_transaction_size = '9kB'
        UPDATE t SET n = 1
        SELECT length(t::text) FROM t WHERE c0 = repeat('w', 2000) => 40023";
    run(&client, script).await;
    assert_eq!(chunks(&server).await.len(), 16);
    server.verify().await;
}

#[tokio::test]
async fn rows_that_an_index_covers_take_their_chunks_along() {
    let server = Server::open().await;
    let client = server.connect().await;
    let script = "
        CREATE TABLE t (id int PRIMARY KEY, a text, b text, c text)
        INSERT INTO t SELECT g, v, v, v FROM repeat('w', 3000) v, generate_series(1, 2) g
        UPDATE t SET b = id::text, c = ''
        CREATE INDEX ON t (b, c, a)
        SET enable_seqscan = off";
    run(&client, script).await;
    assert_eq!(chunks(&server).await.len(), 2);
    let script = "
        DELETE FROM t WHERE b = '1'
        MERGE INTO t USING (VALUES ('2')) s (b) ON t.b = s.b WHEN MATCHED THEN DELETE";
    run(&client, script).await;
    assert_eq!(chunks(&server).await, []);
}

#[tokio::test]
async fn a_unique_key_stays_in_its_row() {
    let server = Server::open().await;
    let client = server.connect().await;
    let script = "
        CREATE TABLE t (url text UNIQUE, a text, b text)
        INSERT INTO t SELECT v || 'w', v, v FROM repeat('w', 3000) v
        UPDATE t SET a = '', b = ''";
    run(&client, script).await;
    assert_eq!(chunks(&server).await, []);
}

#[tokio::test]
async fn additions_commute_beside_unchanged_long_values() {
    let one_range = Layout {
        cut_objects: 0,
        ..Layout::TWO_NODES
    };
    let servers: [Server; 2] = Server::nodes(one_range).await;
    let (a, b) = (servers[0].connect().await, servers[1].connect().await);
    rows(&a, ARTICLES).await;
    let add = "UPDATE t SET views = views + 1 WHERE id = 1";
    let replace = "UPDATE t SET body = reverse(body) WHERE id = 1";
    for (other, end) in [(add, ""), (replace, "error 40001")] {
        // ROLLBACK TO rules out a replay, so only the owner can save the commit.
        rows(&a, &format!("BEGIN; SAVEPOINT s; ROLLBACK TO s; {add}")).await;
        rows(&b, other).await;
        assert_eq!(answer(&a, "COMMIT").await, end);
    }
    run(&a, "SELECT views, left(body, 2) FROM t WHERE id = 1 => 2|ba").await;
}

const BYTES: usize = 1 << 20;

/// Two servers of one cluster. A statement of the second may use three times [`BYTES`].
async fn roomy_and_tight() -> (Server, Server) {
    let options = Options {
        memory: 3 * BYTES,
        ..Options::default()
    };
    let cluster = Arc::new(Embedded::start(Layout::WITHOUT_SQL).await);
    let serve = |options| {
        let store = Arc::new(ClientStore::new(cluster.store()));
        Server::of_engine(cluster.clone(), Engine::new(store, Arc::new(|| 0), options))
    };
    (serve(Options::default()).await, serve(options).await)
}

/// The data of a COPY, or the code of its error.
async fn copy_data(client: &Client, copy: &str) -> Result<Vec<u8>, String> {
    let messages = client.copy_out(copy).await.unwrap();
    match messages.try_collect::<Vec<Bytes>>().await {
        Ok(messages) => Ok(messages.concat()),
        Err(error) => Err(error.code().unwrap().code().to_owned()),
    }
}

#[tokio::test]
async fn returning_one_counts_less_than_three_times_its_size() {
    let (roomy, tight) = roomy_and_tight().await;
    let create = format!("CREATE TABLE t AS SELECT v body, v::bytea AS data FROM repeat('a', {BYTES}) v");
    rows(&roomy.connect().await, &create).await;
    let (client, body) = (tight.connect().await, "a".repeat(BYTES));
    assert!(rows(&client, "SELECT 1, body, 2 FROM t").await == [format!("1|{body}|2")]);
    assert!(rows(&client, "SELECT data FROM t").await == [format!("\\x{}", "61".repeat(BYTES))]);
    let row = client.query_one("SELECT data FROM t", &[]).await.unwrap();
    assert!(row.get::<_, &[u8]>(0) == body.as_bytes());
    let copied = client.copy_out("COPY t (body) TO STDOUT").await.unwrap();
    let copied = copied.try_collect::<Vec<Bytes>>().await.unwrap().concat();
    assert_eq!(copied.len(), BYTES + 1);
    let copied = client.copy_out("COPY t (data) TO STDOUT").await.unwrap();
    let copied = copied.try_collect::<Vec<Bytes>>().await.unwrap().concat();
    assert_eq!(copied.len(), 2 * BYTES + 4);
    let copy = "COPY t (data) TO STDOUT (ENCODING 'LATIN1')";
    let encoded = client.copy_out(copy).await.unwrap();
    assert!(encoded.try_collect::<Vec<Bytes>>().await.unwrap().concat() == copied);
    run(
        &client,
        "SET bytea_output = 'escape'; SET client_encoding = 'LATIN1'",
    )
    .await;
    for query in ["SELECT data FROM t", "SELECT body FROM t"] {
        assert!(rows(&client, query).await == [body.as_str()], "{query}");
    }
}

#[tokio::test]
async fn what_copy_converts_counts_for_its_statement() {
    let (roomy, tight) = roomy_and_tight().await;
    let create = format!("CREATE TABLE t AS SELECT v body, v::bytea AS data FROM repeat('w', {BYTES}) v");
    rows(&roomy.connect().await, &create).await;
    let client = tight.connect().await;
    for (columns, options, fits) in [
        ("data", "FORMAT csv, QUOTE '7'", true),
        ("data, data, data", "FORMAT csv, QUOTE '7'", false),
        ("body", "FORMAT binary, ENCODING 'LATIN1'", true),
        ("body, body, body", "FORMAT binary, ENCODING 'LATIN1'", false),
        // Only the escapes are too much.
        ("body", "FORMAT csv, QUOTE 'w'", false),
    ] {
        let copy = format!("COPY (SELECT {columns} FROM t) TO STDOUT ({options})");
        let code = copy_data(&client, &copy).await.err();
        assert_eq!(code.as_deref(), (!fits).then_some("53200"), "{copy}");
    }
}

#[tokio::test]
async fn jsonb_and_arrays_are_returned_without_being_decoded() {
    let (roomy, tight) = roomy_and_tight().await;
    // Their texts are below `BYTES`, and their decoded forms beyond the limit.
    let create = "CREATE TABLE t (id int PRIMARY KEY, doc jsonb, list text[]);
        INSERT INTO t SELECT 1, to_jsonb(a), a FROM array_fill('ab'::text, ARRAY[60000]) a";
    rows(&roomy.connect().await, create).await;
    let client = tight.connect().await;
    let doc = format!("[{}\"ab\"]", "\"ab\", ".repeat(59_999));
    let list = format!("{{{}ab}}", "ab,".repeat(59_999));
    for (query, expected) in [
        ("SELECT doc FROM t WHERE id = 1", &doc),
        (
            "SELECT list FROM t, generate_series(1, 2) g WHERE g = id ORDER BY -g LIMIT 1",
            &list,
        ),
    ] {
        assert!(rows(&client, query).await == [expected.as_str()], "{query}");
    }
    let row = client.query_one("SELECT list FROM t", &[]).await.unwrap();
    assert!(row.get::<_, Vec<&str>>(0) == vec!["ab"; 60_000]);
    let csv = copy_data(&client, "COPY t (list) TO STDOUT CSV").await.unwrap();
    assert!(csv == format!("\"{list}\"\n").into_bytes());
    let binary = copy_data(&client, "COPY t (doc) TO STDOUT (FORMAT binary)").await;
    assert!(binary.unwrap()[26..].starts_with(doc.as_bytes()));
}

#[tokio::test]
async fn a_returned_array_is_decoded_for_the_operators_that_use_it() {
    let server = Server::open().await;
    let (client, long) = (server.connect().await, "x".repeat(140_000));
    let create =
        "CREATE TABLE t AS SELECT g id, ARRAY[g::text, repeat('x', 140000)] a FROM generate_series(1, 2) g";
    rows(&client, create).await;
    for query in [
        "SELECT a[1], a FROM t WHERE id = 2",
        "SELECT id, a FROM t WHERE a[1] = '2'",
        "SELECT id, a FROM t ORDER BY a[1] DESC LIMIT 1",
        "SELECT id, a FROM t JOIN generate_series(2, 3) g ON g::text = a[1]",
        "SELECT id, a FROM t JOIN generate_series(1, 1) g ON g::text < a[1]",
        "SELECT (SELECT min(e) FROM unnest(a) e), a FROM t WHERE id = 2",
        "SELECT id, a FROM t EXCEPT SELECT 1, ARRAY['1', repeat('x', 140000)]",
    ] {
        assert!(
            rows(&client, query).await == [format!("2|{{2,{long}}}")],
            "{query}"
        );
    }
}

#[tokio::test]
async fn copy_encodes_a_long_text_between_its_characters() {
    let server = Server::open().await;
    let client = server.connect().await;
    let copy = "COPY (SELECT 'a' || repeat('é', 70000)) TO STDOUT (ENCODING 'LATIN1')";
    let copied = client.copy_out(copy).await.unwrap();
    let copied = copied.try_collect::<Vec<Bytes>>().await.unwrap().concat();
    assert!(copied == [vec![b'a'], vec![0xe9; 70_000], vec![b'\n']].concat());
}

#[tokio::test]
async fn copy_writes_long_bytea_like_its_text() {
    let server = Server::open().await;
    let client = server.connect().await;
    for options in [
        "",
        "CSV",
        "CSV FORCE QUOTE *",
        r"CSV NULL '\x'",
        "CSV QUOTE '6'",
        "CSV ESCAPE '6'",
        "ENCODING 'LATIN1'",
    ] {
        let mut lines = Vec::new();
        for ty in ["bytea", "text"] {
            let query =
                format!("SELECT 'é', v::{ty} a, 1, v::{ty} b FROM decode(repeat('61', 131072), 'hex') v");
            let copy = format!("COPY ({query}) TO STDOUT {options}");
            let copied = client.copy_out(&copy).await.unwrap();
            lines.push(copied.try_collect::<Vec<Bytes>>().await.unwrap());
        }
        assert!(lines[0] == lines[1], "{options}");
    }
}

#[tokio::test]
async fn pg_column_compression_tells_how_a_value_is_stored() {
    let server = Server::open().await;
    let script = "
        CREATE TABLE t (id int, body text)
        INSERT INTO t VALUES (1, repeat('a', 9000)), (2, 'short'), (3, NULL)
        ALTER TABLE t ALTER body SET STORAGE EXTERNAL
        INSERT INTO t VALUES (4, repeat('a', 9000))
        SELECT id, pg_column_compression(body) FROM t WHERE pg_column_compression(body) IS NOT NULL => 1|lz4
        SELECT count(pg_column_compression(id)), count(pg_column_compression(body || 'a')) FROM t => 0|0
        SELECT pg_column_compression(body) FROM (TABLE t) s => error 0A000";
    run(&server.connect().await, script).await;
}
