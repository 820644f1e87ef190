//! Vector indexes: their plans, their recall, and that they keep every row however it was written.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures::future::{join, join_all};
use meridian_sql::engine::{Engine, Options};
use meridian_sql::types::binary;
use meridian_sql::types::vector::{elements, rounded};
use meridian_sql::{Datum, Oid};
use postgres_protocol::message::frontend;
use tokio_postgres::Client;

use super::blocks::wire::Wire;
use super::server::{Server, code, rows};

const TABLE: &str = "CREATE EXTENSION vector; CREATE TABLE t (id int PRIMARY KEY, n int, v vector(32))";
const INDEX: &str = "CREATE INDEX t_v ON t USING hnsw (v vector_l2_ops)";

/// The literal of a vector in one of 40 clusters.
pub fn vector(id: u64) -> String {
    let noise = |seed: u64| {
        let mixed = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        ((mixed ^ (mixed >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 54) as i64 - 512
    };
    let element = |at: u64| (2 * noise(id % 40 * 32 + at) + noise((id + 40) * 32 + at)).to_string();
    format!("'[{}]'", Vec::from_iter((0..32).map(element)).join(","))
}

pub fn insert(ids: std::ops::Range<u64>) -> String {
    let values = ids.map(|id| format!("({id}, {}, {})", id % 101, vector(id)));
    format!("INSERT INTO t VALUES {}", Vec::from_iter(values).join(","))
}

async fn plan(client: &Client, query: &str) -> String {
    rows(client, &format!("EXPLAIN (COSTS OFF) {query}"))
        .await
        .join("\n")
}

/// The query uses an index, and returns what a scan does.
async fn check(client: &Client, query: &str) {
    rows(client, "SET enable_seqscan = off").await;
    let plan = plan(client, query).await;
    assert!(plan.contains("Index Scan using t_v"), "{plan}");
    let found = rows(client, query).await;
    let scanned = format!("SET meridian.optimizer = off; {query}; RESET meridian.optimizer");
    assert_eq!(found, rows(client, &scanned).await, "{query}");
}

fn nearest(id: u64, condition: &str, limit: u64) -> String {
    let query = vector(id);
    format!("SELECT id FROM t WHERE {condition} ORDER BY v <-> {query}, id LIMIT {limit}")
}

/// How many entries and rows have been read through the index.
async fn reads(client: &Client) -> [u64; 2] {
    let counts = "SELECT idx_tup_read FROM pg_stat_user_indexes WHERE indexrelname = 't_v';
        SELECT idx_tup_fetch FROM pg_stat_user_tables WHERE relname = 't'";
    let counts = rows(client, counts).await;
    [0, 1].map(|at| counts[at].parse().unwrap())
}

/// How many entries a query reads.
async fn entries_read(client: &Client) -> u64 {
    let [before, _] = reads(client).await;
    rows(
        client,
        &format!("SET enable_seqscan = off; {}", nearest(7, "true", 5)),
    )
    .await;
    reads(client).await[0] - before
}

async fn run_jobs(engine: &Arc<Engine>) {
    engine.refresh_statistics().await.unwrap();
    engine.continue_building().await.unwrap();
}

#[tokio::test]
async fn every_way_to_write_keeps_the_entries() {
    let server = Server::open().await;
    let (client, other) = (server.connect().await, server.connect().await);
    rows(&client, &format!("{TABLE}; {}", insert(0..1_200))).await;
    rows(&client, INDEX).await;
    let snapshot = "BEGIN ISOLATION LEVEL REPEATABLE READ; SET enable_seqscan = off";
    let before = rows(&other, &format!("{snapshot}; {}", nearest(3, "true", 10))).await;
    let changes = format!(
        "UPDATE t SET v = v + array_fill(9, '{{32}}')::vector WHERE id % 40 = 3;
        UPDATE t SET v = {}, id = -id WHERE id = 5; UPDATE t SET v = NULL WHERE id IN (43, 44);
        DELETE FROM t WHERE id IN (3, 83); INSERT INTO t VALUES (5000, 0, {})",
        vector(3),
        vector(5_003),
    );
    for end in ["ROLLBACK", "COMMIT"] {
        rows(&client, &format!("BEGIN; {changes}")).await;
        check(&client, &nearest(3, "true", 10)).await;
        rows(&client, end).await;
        check(&client, &nearest(3, "true", 10)).await;
    }
    assert_eq!(rows(&other, &nearest(3, "true", 10)).await, before);
    rows(&other, "COMMIT").await;
    server.verify().await;
    // A filter that hardly any row passes, and all rows with the NULLs at their end.
    check(&client, &nearest(3, "n = 43", 20)).await;
    check(&client, &nearest(3, "true", 2_000)).await;
    for change in [
        "BEGIN; REINDEX INDEX t_v; COMMIT",
        "ALTER TABLE t ALTER n TYPE bigint",
    ] {
        rows(&client, change).await;
        check(&client, &nearest(9, "true", 10)).await;
    }
    server.verify().await;
}

#[tokio::test]
async fn an_index_that_has_grown_is_trained_beside_its_writers() {
    let (server, engine) = Server::with_engine(Options::default()).await;
    let client = server.connect().await;
    rows(&client, &format!("{TABLE}; {INDEX}")).await;
    rows(&client, &insert(0..2_400)).await;
    assert_eq!(entries_read(&client).await, 2_400);
    let (open, server) = (server.connect().await, &server);
    rows(&open, &format!("BEGIN; {}", insert(9_000..9_003))).await;
    let writers = (0..2).map(|writer| async move {
        let client = server.connect().await;
        rows(&client, &format!("SET meridian.read_committed = {writer}")).await;
        for id in (0..30).map(|step| 2 * step + writer) {
            let (new, moved) = (insert(3_000 + id..3_001 + id), vector(4_001 + id));
            let text = format!("BEGIN; {new}; UPDATE t SET v = {moved} WHERE id = {id}; COMMIT");
            rows(&client, &text).await;
        }
    });
    join(run_jobs(&engine), join_all(writers)).await;
    rows(&open, "COMMIT").await;
    let indexes = "SELECT indexname FROM pg_indexes WHERE tablename = 't' ORDER BY 1";
    assert_eq!(rows(&client, indexes).await, ["t_pkey", "t_v"]);
    assert!(entries_read(&client).await < 1_600);
    for id in [9_001, 3_007, 4_020] {
        check(&client, &nearest(id, "true", 10)).await;
    }
    server.verify().await;
}

#[tokio::test]
async fn a_rebuild_that_waits_for_a_writer_holds_up_no_other() {
    let (server, engine) = Server::with_engine(Options::default()).await;
    let (client, open) = (server.connect().await, server.connect().await);
    let schema = "CREATE EXTENSION vector; CREATE TABLE a (v vector(1)); CREATE TABLE b (v vector(1));
        CREATE INDEX ON a USING ivfflat (v); CREATE INDEX ON b USING ivfflat (v)";
    rows(&client, schema).await;
    rows(&open, "SET meridian.read_committed = on").await;
    rows(&open, "BEGIN; INSERT INTO a VALUES ('[0]')").await;
    let rebuilt = "SELECT tablename FROM pg_indexes WHERE indexname LIKE '%ccnew' ORDER BY 1";
    let grow = async |table: &str| {
        let insert = format!("INSERT INTO {table} SELECT ARRAY[i] FROM generate_series(1, 1200) i");
        rows(&client, &insert).await;
        engine.refresh_statistics().await.unwrap();
        assert_eq!(rows(&client, rebuilt).await.last().unwrap(), table);
    };
    grow("a").await;
    let others = async {
        grow("b").await;
        while rows(&client, rebuilt).await != ["a"] {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        rows(&open, "COMMIT").await;
    };
    let both = tokio::time::timeout(Duration::from_secs(60), join(engine.continue_building(), others));
    both.await.unwrap().0.unwrap();
    assert_eq!(rows(&client, rebuilt).await, [""; 0]);
    server.verify().await;
}

/// The test runs no job, so the automatic rebuild stays announced until REINDEX meets it.
#[tokio::test]
async fn reindex_trains_an_index_again_whose_rebuild_has_begun() {
    let (server, engine) = Server::with_engine(Options::default()).await;
    let client = server.connect().await;
    rows(&client, "CREATE EXTENSION vector; SET enable_seqscan = off").await;
    let indexes = "SELECT indexname FROM pg_indexes WHERE tablename = 't' ORDER BY 1";
    for reindex in ["REINDEX INDEX CONCURRENTLY t_v", "BEGIN; REINDEX TABLE t; COMMIT"] {
        let fill = "INSERT INTO t SELECT ARRAY[i] FROM generate_series(1, 1200) i";
        rows(&client, &format!("CREATE TABLE t (v vector(1)); {INDEX}")).await;
        rows(&client, fill).await;
        engine.refresh_statistics().await.unwrap();
        assert_eq!(rows(&client, indexes).await, ["t_v", "t_v_ccnew"]);
        // The centroids of that rebuild would put all of these into one list.
        rows(&client, "UPDATE t SET v = v + '[5000]'").await;
        rows(&client, reindex).await;
        assert_eq!(rows(&client, indexes).await, ["t_v"], "{reindex}");
        engine.continue_building().await.unwrap();
        let [before, _] = reads(&client).await;
        let query = "SELECT v FROM t ORDER BY v <-> '[5007]' LIMIT 1";
        assert_eq!(rows(&client, query).await, ["[5007]"]);
        assert!(reads(&client).await[0] - before < 1_200, "{reindex}");
        server.verify().await;
        rows(&client, "DROP TABLE t").await;
    }
}

#[tokio::test]
async fn reindex_that_meets_a_rebuild_keeps_the_earlier_work_of_its_pipeline() {
    let (server, engine) = Server::with_engine(Options::default()).await;
    let mut wire = Wire::connect(server.address).await;
    wire.send("Q CREATE EXTENSION vector").await;
    for (earlier, kept) in [
        (
            "SET application_name = 'kept'",
            "current_setting('application_name') = 'kept'",
        ),
        ("COPY t FROM STDIN", "count(*) = 1201"),
    ] {
        let fill = "INSERT INTO t SELECT ARRAY[i] FROM generate_series(1, 1200) i";
        wire.send(&format!("Q CREATE TABLE t (v vector(1)); {INDEX}"))
            .await;
        wire.send(&format!("Q {fill}")).await;
        engine.refresh_statistics().await.unwrap();
        assert!(
            wire.send("Q SELECT to_regclass('t_v_ccnew')")
                .await
                .contains("t_v_ccnew")
        );
        let mut out = BytesMut::new();
        for statement in [earlier, "REINDEX INDEX t_v"] {
            frontend::parse("", statement, [], &mut out).unwrap();
            out.extend_from_slice(b"B\0\0\0\x0c\0\0\0\0\0\0\0\0");
            frontend::execute("", 0, &mut out).unwrap();
            if statement.starts_with("COPY") {
                frontend::CopyData::new(&b"[0]\n"[..]).unwrap().write(&mut out);
                frontend::copy_done(&mut out);
            }
        }
        frontend::sync(&mut out);
        assert!(wire.responses(&out).await.iter().all(|(kind, _)| *kind != b'E'));
        let check = format!("Q SELECT CASE WHEN {kept} THEN 'yes' END FROM t GROUP BY ()");
        assert!(wire.send(&check).await.contains("yes"), "{earlier}");
        wire.send("Q DROP TABLE t").await;
    }
}

/// Wrong lists or codes would lose near rows, or have to read far more.
#[tokio::test]
async fn a_search_reads_little_and_finds_the_nearest_rows() {
    const ROWS: u64 = 2_400;
    const QUERIES: u64 = 10;
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, &format!("{TABLE}; {}", insert(0..ROWS))).await;
    for (method, class, operator, thorough) in [
        ("hnsw", "ip", "<#>", "hnsw.ef_search = 100"),
        ("ivfflat", "cosine", "<=>", "ivfflat.probes = 100"),
        ("hnsw", "l2", "<->", "hnsw.ef_search = 100"),
    ] {
        let create = format!("CREATE INDEX t_v ON t USING {method} (v vector_{class}_ops)");
        rows(&client, &format!("{create}; SET enable_seqscan = off")).await;
        let query = |id, term| {
            let query = vector(ROWS + id);
            format!("SELECT id FROM t ORDER BY (v {operator} {query}) {term} LIMIT 10")
        };
        let (mut found, mut entries, mut fetched) = (0, 0, 0);
        for id in 0..QUERIES {
            let exact = rows(&client, &query(id, "+ 0")).await;
            let before = reads(&client).await;
            let near = rows(&client, &query(id, "")).await;
            let after = reads(&client).await;
            found += near.iter().filter(|id| exact.contains(id)).count() as u64;
            entries += after[0] - before[0];
            fetched += after[1] - before[1];
        }
        assert!(found >= 95 * QUERIES / 10, "{class}: {found}");
        assert!(entries < QUERIES * ROWS * 2 / 3, "{class}: {entries}");
        assert!((10..50).contains(&(fetched / QUERIES)), "{class}: {fetched}");
        let [before, _] = reads(&client).await;
        rows(&client, &format!("SET {thorough}; {}", query(0, ""))).await;
        assert_eq!(reads(&client).await[0] - before, ROWS, "{thorough}");
        rows(&client, "RESET ALL; DROP INDEX t_v").await;
    }
}

#[test]
fn every_half_is_kept_and_other_numbers_round_to_the_nearest() {
    // By the definition of IEEE 754. The infinite half counts as 65,536.
    let magnitude = |bits: u16| match (bits >> 10, f32::from(bits & 0x3ff)) {
        (0, fraction) => fraction / 16_777_216.0,
        (exponent, fraction) => (1_024.0 + fraction) * (1_u32 << exponent) as f32 / 33_554_432.0,
    };
    for half in 0..=u16::MAX {
        let (bits, sign) = (half & 0x7fff, if half >> 15 == 0 { 1.0 } else { -1.0 });
        let sent = [[0, 1], [0, 0], half.to_be_bytes()].concat();
        let received = binary::parse(&sent, Oid::HALFVEC.into());
        assert_eq!(received.is_ok(), bits < 0x7c00, "{half:x}");
        let Ok(value @ Datum::Opaque(_, stored)) = &received else {
            continue;
        };
        let (own, next) = (magnitude(bits), magnitude(bits + 1));
        let element = elements(Oid::HALFVEC, stored)[0];
        assert_eq!(element.to_bits(), own.copysign(sign).to_bits(), "{half:x}");
        let mut returned = Vec::new();
        binary::write(value, Oid::HALFVEC.into(), &mut returned).unwrap();
        assert_eq!(returned, sent);
        let middle = own.midpoint(next);
        let next = if next > 65_504.0 { f32::INFINITY } else { next };
        let even = if bits % 2 == 0 { own } else { next };
        for (number, nearest) in [
            (middle.next_down(), own),
            (middle, even),
            (middle.next_up(), next),
        ] {
            let found = rounded(Oid::HALFVEC, number.copysign(sign));
            assert_eq!(found.to_bits(), nearest.copysign(sign).to_bits(), "{number}");
        }
    }
}

#[tokio::test]
async fn it_serves_the_forms_of_queries_and_indexes_that_applications_use() {
    let server = Server::open().await;
    let client = server.connect().await;
    let schema = "CREATE EXTENSION vector;
        CREATE TABLE t (id int, n int, v vector(32)) PARTITION BY HASH (id);
        CREATE TABLE t0 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 0);
        CREATE TABLE t1 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 1);
        CREATE INDEX t_v ON t USING ivfflat (v); ALTER INDEX t0_v_idx RENAME TO t_v0;
        CREATE INDEX t_v_angle ON t0 USING hnsw ((v::halfvec(32)) halfvec_cosine_ops) WHERE n > 9;
        CREATE INDEX t_v_bits ON t0 USING hnsw ((binary_quantize(v)::bit(32)) bit_hamming_ops);
        CREATE INDEX t_v_sparse ON t0 USING hnsw ((v::sparsevec(32)) sparsevec_l1_ops);
        CREATE INDEX t_v_product ON t0 USING hnsw (v vector_ip_ops)";
    rows(&client, &format!("{schema}; {}", insert(0..200))).await;
    rows(&client, "INSERT INTO t0 VALUES (1, 50, array_fill(0, '{32}'))").await;
    let query = vector(500);
    check(&client, &nearest(500, "n < 50", 7)).await;
    for rest in [
        format!("WHERE n > 9 ORDER BY v::halfvec(32) <=> {query} LIMIT 500"),
        format!("ORDER BY binary_quantize(v)::bit(32) <~> binary_quantize({query}::vector), id LIMIT 9"),
        format!("ORDER BY v::sparsevec(32) <+> {query}::vector LIMIT 5 OFFSET 2"),
        format!("ORDER BY {query} <#> v FETCH FIRST 3 ROWS WITH TIES"),
        "ORDER BY v <-> (SELECT v FROM t1 ORDER BY id LIMIT 1) LIMIT 4".to_owned(),
        "ORDER BY v <-> (SELECT v FROM t1 WHERE id < 0), id LIMIT 4".to_owned(),
    ] {
        check(&client, &format!("SELECT id FROM t0 {rest}")).await;
    }
    for order in ["DESC LIMIT 3", "NULLS FIRST LIMIT 3", ""] {
        let plan = plan(
            &client,
            &format!("SELECT id FROM t0 ORDER BY v <-> {query} {order}"),
        )
        .await;
        assert!(plan.contains("Seq Scan"), "{plan}");
    }
    let short = "SELECT id FROM t0 ORDER BY v <-> '[1]' LIMIT 1";
    assert_eq!(code(&client, short).await.code(), "22000");
    server.verify().await;
}
