//! Vector indexes: their plans, their recall, and that they keep every row however it was written.

use std::sync::Arc;

use futures::future::{join, join_all};
use meridian_sql::engine::{Engine, Options};
use tokio_postgres::Client;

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

/// How many entries a query reads.
async fn entries_read(client: &Client) -> u64 {
    let count = "SELECT idx_tup_read FROM pg_stat_user_indexes WHERE indexrelname = 't_v'";
    let counted = async || rows(client, count).await.concat().parse::<u64>().unwrap();
    let before = counted().await;
    rows(
        client,
        &format!("SET enable_seqscan = off; {}", nearest(7, "true", 5)),
    )
    .await;
    counted().await - before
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
