//! How many entries a query reads if it needs few rows, or none.

use std::ops::RangeInclusive;

use tokio_postgres::Client;

use super::server::{Server, rows};

const ROWS: u64 = 6_000;
/// Only the first ten rows have the tenant 1, and the first one with the state `new` is the eighth.
const TABLE: &str = "
    CREATE TYPE state AS ENUM ('new', 'done');
    CREATE TABLE t (id int PRIMARY KEY, tenant int, state state, name text, data jsonb);
    INSERT INTO t SELECT i, CASE WHEN i <= 10 THEN 1 ELSE i END,
        CASE i WHEN 8 THEN 'new' ELSE 'done' END::state, i || '.', CASE i WHEN 7 THEN '{\"k\": \"x\"}'::jsonb END
        FROM generate_series(1, 6000) i;
    CREATE INDEX ON t (name); ANALYZE t";

async fn open() -> (Server, Client) {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, TABLE).await;
    (server, client)
}

async fn entries(client: &Client) -> u64 {
    let counted = "SELECT seq_tup_read + (SELECT sum(idx_tup_read) FROM pg_stat_user_indexes)
        FROM pg_stat_user_tables";
    rows(client, counted).await.concat().parse().unwrap()
}

/// Asserts the rows of a query, and how many entries it reads. The lower bound shows that they are
/// counted.
async fn check(client: &Client, query: &str, expected: &str, bounds: RangeInclusive<u64>) {
    let before = entries(client).await;
    assert_eq!(rows(client, query).await.join(" "), expected, "{query}");
    let read = entries(client).await - before;
    assert!(bounds.contains(&read), "{read} entries for {query}");
}

#[tokio::test]
async fn a_locking_join_reads_nothing_for_a_recheck_that_it_never_makes() {
    let (_server, client) = open().await;
    let query =
        "SELECT a.id, CASE WHEN false THEN b.name END IS NULL FROM t a LEFT JOIN t b ON b.id = a.tenant + 20
        WHERE a.id <= 2 ORDER BY a.id FOR UPDATE OF a";
    check(&client, query, "1|t 2|t", 2..=2).await;
}

#[tokio::test]
async fn a_pushed_filter_is_evaluated_only_until_the_reader_has_its_rows() {
    let (_server, client) = open().await;
    let first = "SELECT id FROM t WHERE tenant = 1";
    for (query, expected, bounds) in [
        (format!("{first} AND id % 10 = 0"), "10", ROWS..=ROWS),
        (format!("{first} LIMIT 1"), "1", 1..=1),
        (format!("{first} ORDER BY id LIMIT 2 OFFSET 3"), "4 5", 5..=5),
        (format!("{first} LIMIT (SELECT 1)"), "1", 1..=1),
        (format!("{first} UNION ALL {first} LIMIT 1"), "1", 1..=1),
        (format!("SELECT EXISTS ({first})"), "t", 1..=1),
        (
            "SELECT unnest(ARRAY[id]) FROM t WHERE tenant = 1 LIMIT 1".into(),
            "1",
            1..=1,
        ),
        (
            "SELECT id FROM t WHERE tenant = 5000 LIMIT 1".into(),
            "5000",
            5_000..=5_000,
        ),
        // Storage cannot tell which of its rows are the last that are needed.
        (
            format!("{first} AND md5(name) = md5('8.') LIMIT 1"),
            "8",
            8..=ROWS / 2,
        ),
        // A page that ends without its rows is not the last.
        (
            format!("{first} AND id > 9 OR tenant = 6000 LIMIT 5"),
            "10 6000",
            ROWS..=ROWS,
        ),
    ] {
        check(&client, &query, expected, bounds).await;
    }
    let policy = "CREATE ROLE entries_reader; GRANT SELECT ON t TO entries_reader;
        ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON t USING (tenant = 1);
        SET ROLE entries_reader";
    rows(&client, policy).await;
    check(
        &client,
        "SELECT id FROM t WHERE state = 'new' LIMIT 1",
        "8",
        8..=ROWS / 2,
    )
    .await;
}

#[tokio::test]
async fn a_partial_index_finds_the_head_of_a_queue_behind_its_finished_rows() {
    let (_server, client) = open().await;
    let backlog = "UPDATE t SET state = CASE WHEN id > 3000 THEN 'new' ELSE 'done' END::state;
        CREATE INDEX ON t (id) WHERE state = 'new'; ANALYZE t";
    rows(&client, backlog).await;
    let head = "SELECT name FROM t WHERE state = 'new' ORDER BY id LIMIT 1";
    for query in [head, &format!("{head} FOR UPDATE SKIP LOCKED")] {
        check(&client, query, "3001.", 1..=ROWS / 10).await;
    }
}

#[tokio::test]
async fn a_strict_call_with_a_null_parameter_reads_nothing() {
    let (_server, client) = open().await;
    let function = "CREATE FUNCTION has(j jsonb, k text) RETURNS bool STRICT STABLE LANGUAGE plpgsql
        AS 'BEGIN RETURN j ? k; END'";
    rows(&client, function).await;
    for (condition, with_value, with_null, read) in [
        ("data ->> $1 = 'x'", "7", "", 0),
        ("data ->> nullif($1, '') = 'x'", "7", "", 0),
        ("has(data, $1)", "7", "", 0),
        ("NOT (id <> 7 OR name = $1)", "7", "", 0),
        ("id = 3 OR data ? $1", "3 7", "3", 1),
        ("id = 3 OR tenant = 1 AND data ? $1", "3 7", "3", 1),
        ("id = 7 AND data ->> $1 IS NULL", "", "7", 1),
        ("id = 7 AND concat(name, $1) = '7.'", "", "7", 1),
    ] {
        let prepare = format!("PREPARE p (text) AS SELECT id FROM t WHERE {condition} ORDER BY id");
        rows(&client, &prepare).await;
        // Neither plan may serve the other kind of value.
        for _ in 0..2 {
            check(&client, "EXECUTE p (NULL)", with_null, read..=read).await;
            check(&client, "EXECUTE p ('k')", with_value, 1..=ROWS).await;
        }
        rows(&client, "DEALLOCATE p").await;
    }
}

#[tokio::test]
async fn the_values_of_a_query_with_one_row_reach_indexes() {
    let (_server, client) = open().await;
    for query in [
        "WITH p AS (SELECT 5 AS id, ? AS pat) SELECT t.id FROM t, p WHERE name LIKE pat",
        "SELECT id FROM (VALUES (?)) p (pat) JOIN t ON name LIKE pat",
        "SELECT id FROM (SELECT ? AS pat) p LEFT JOIN t ON name LIKE pat",
        "SELECT id FROM t, (SELECT ?::text AS pat) p WHERE pat IS NULL OR name LIKE pat",
        "WITH a AS (SELECT ?::text AS start), p AS (SELECT start || '%' AS pat FROM a)
            SELECT id FROM t, p WHERE name LIKE pat",
        "SELECT (SELECT id FROM t WHERE pat IS NULL OR name LIKE pat) FROM (SELECT ?::text AS pat) p",
    ] {
        check(&client, &query.replace('?', "'7.%'"), "7", 1..=1).await;
        rows(
            &client,
            &format!("PREPARE p (text) AS {}", query.replace('?', "$1")),
        )
        .await;
        check(&client, "EXECUTE p ('7.%')", "7", 1..=1).await;
        check(&client, "EXECUTE p ('8.%'); DEALLOCATE p", "8", 1..=1).await;
    }
    let indexes = "CREATE INDEX ON t (id) WHERE state = 'new'; CREATE INDEX ON t ((data ->> 'k')); ANALYZE t";
    rows(&client, indexes).await;
    for (query, expected) in [
        ("(SELECT 'k' AS key) p WHERE data ->> key = 'x'", "7"),
        ("(VALUES ('new'::state)) p (wanted) WHERE state = wanted", "8"),
        (
            "(SELECT true AS by_name) p ORDER BY CASE WHEN by_name THEN name END LIMIT 1",
            "1",
        ),
    ] {
        check(&client, &format!("SELECT id FROM t, {query}"), expected, 1..=2).await;
    }
    for (query, expected, least) in [
        (
            "t LEFT JOIN (SELECT 5 AS n) p ON id <> 7 WHERE n IS NULL",
            "1",
            ROWS,
        ),
        ("(SELECT 5 AS n) p FULL JOIN t ON id = n WHERE n = 5", "1", 0),
        ("t, (SELECT 0 AS n LIMIT 0) p WHERE id > 1 / n", "0", 0),
        ("t, (VALUES (1), (2)) p (n) WHERE id = n", "2", 2),
        (
            "(SELECT DISTINCT (SELECT random() WHERE n = 5) FROM t, (SELECT 5 AS n) p WHERE id < 4) r",
            "3",
            3,
        ),
    ] {
        check(
            &client,
            &format!("SELECT count(*) FROM {query}"),
            expected,
            least..=ROWS,
        )
        .await;
    }
}

#[tokio::test]
async fn the_condition_of_a_full_join_keeps_the_columns_of_a_query_with_one_row() {
    let (_server, client) = open().await;
    let given = "(t CROSS JOIN (SELECT 0 AS n) p)";
    for join in [format!("{given} FULL JOIN t u"), format!("t u FULL JOIN {given}")] {
        let query = format!("SELECT count(*) FROM {join} ON u.tenant = n");
        let plan = rows(&client, &format!("EXPLAIN {query}")).await.concat();
        assert!(plan.contains("Hash Full Join"), "{plan}");
        let guarded = format!("{query} AND CASE WHEN u.id < 0 THEN 1 / n > 0 END");
        assert_eq!(rows(&client, &guarded).await.concat(), (2 * ROWS).to_string());
    }
}
