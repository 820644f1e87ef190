//! Expressions as long and as deep as programs write them.

use crate::server::{Server, code, rows};

const TABLE: &str = "CREATE TABLE t (a int); INSERT INTO t VALUES (1)";

#[tokio::test]
async fn the_longest_chains_run() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, TABLE).await;
    let chain = |count| format!("SELECT a{} FROM t", " + a".repeat(count));
    assert_eq!(rows(&client, &chain(4_000)).await, ["4001"]);
    assert_eq!(code(&client, &chain(4_300)).await.code(), "54001");
}

#[tokio::test]
async fn the_expressions_of_nested_queries_do_not_become_one_tree() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, TABLE).await;
    // As one tree, it would have 40 to the power of 8 leaves.
    let level = format!("SELECT a{} AS a FROM (", " * a".repeat(39));
    let nested = |inner: &str| format!("{}{inner}{}", level.repeat(8), ") q".repeat(8));
    for query in [
        format!("{} ORDER BY 1 LIMIT 1", nested("TABLE t")),
        format!("{} ORDER BY 1 FETCH FIRST ROW WITH TIES", nested("TABLE t")),
        format!(
            "CREATE FUNCTION f(int) RETURNS int LANGUAGE sql AS '{}'; SELECT f(a) FROM t",
            nested("SELECT $1 AS a")
        ),
    ] {
        assert_eq!(rows(&client, &query).await, ["1"]);
    }
}

#[tokio::test]
async fn the_columns_of_written_views_are_limited_by_their_nodes_alone() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, "CREATE TABLE v0 (a int, n int DEFAULT -7)").await;
    let calls = |count: usize| format!("{}n{}", "abs(".repeat(count), ")".repeat(count));
    for view in 1..=11 {
        rows(&client, &format!("CREATE VIEW v{view} AS TABLE v{}", view - 1)).await;
    }
    // The column of v10 has 10,000 nodes, and as many levels. From the top, no statement binds the
    // calls of another.
    for (below, count) in (0..11).rev().zip([1, 999].into_iter().chain([1_000; 9])) {
        let (view, column) = (below + 1, calls(count));
        let replace = format!("CREATE OR REPLACE VIEW v{view} AS SELECT a, {column} AS n FROM v{below}");
        rows(&client, &replace).await;
    }
    let insert = format!("INSERT INTO v10 (a) VALUES (1) RETURNING {}", calls(1_000));
    assert_eq!(rows(&client, &insert).await, ["7"]);
    assert_eq!(rows(&client, "UPDATE v10 SET a = n RETURNING a").await, ["7"]);
    assert_eq!(code(&client, "DELETE FROM v11").await.code(), "54001");
    assert_eq!(
        rows(&client, "DELETE FROM v3 WHERE n = 7 RETURNING a").await,
        ["7"]
    );
}

#[tokio::test]
async fn high_columns_of_written_views_have_subqueries_and_rows() {
    let server = Server::open().await;
    let client = server.connect().await;
    let chain = " + 1".repeat(610);
    let create = format!(
        "{TABLE}; CREATE VIEW v AS SELECT a, a{chain} AS n FROM t;
        CREATE VIEW w AS SELECT a, (SELECT n{chain}) AS n FROM v;
        CREATE TYPE pair AS (x int, y int);
        CREATE VIEW r AS SELECT a, ROW(n{chain}, a)::pair AS p FROM v"
    );
    rows(&client, &create).await;
    assert_eq!(rows(&client, "UPDATE w SET a = 2 RETURNING n").await, ["1222"]);
    assert_eq!(
        rows(&client, "UPDATE r SET a = 1 RETURNING (p).x").await,
        ["1221"]
    );
    assert_eq!(rows(&client, "DELETE FROM v RETURNING n").await, ["611"]);
}

#[tokio::test]
async fn calls_and_conditionals_nest_deeply() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, TABLE).await;
    for (open, close) in [("abs(", ")"), ("CASE WHEN a = 0 THEN 0 ELSE ", " END")] {
        let query = format!("SELECT {}a{} FROM t", open.repeat(1_000), close.repeat(1_000));
        assert_eq!(rows(&client, &query).await, ["1"], "{open}");
    }
}

#[tokio::test]
async fn conditions_that_are_nested_to_the_right_are_one_list() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, "CREATE TABLE t AS SELECT generate_series(0, 1001) AS a").await;
    for (link, last, count) in [("= {} OR", "a = 0", "1001"), ("<> {} AND", "a <> 0", "1")] {
        let open: String = (1..=1_000)
            .map(|n| format!("a {} (", link.replace("{}", &n.to_string())))
            .collect();
        let query = format!("SELECT count(*) FROM t WHERE {open}{last}{}", ")".repeat(1_000));
        assert_eq!(rows(&client, &query).await, [count], "{link}");
    }
    let chain = |levels| format!("{}a < 2{}", "a > 0 AND (".repeat(levels), ")".repeat(levels));
    for key in [chain(1), chain(120)] {
        let grouped = format!("SELECT true AND ({key}) FROM t GROUP BY {key} ORDER BY 1");
        assert_eq!(rows(&client, &grouped).await, ["f", "t"]);
    }
    let selected = format!("SELECT {} FROM t WHERE a = 1", chain(500));
    assert_eq!(rows(&client, &selected).await, ["t"]);
}

#[tokio::test]
async fn set_operations_that_are_nested_to_the_left_are_one_chain() {
    let server = Server::open().await;
    let client = server.connect().await;
    let close: String = (1..=400).map(|n| format!(") UNION (SELECT {})", n / 2)).collect();
    let create = format!("CREATE VIEW v AS {}SELECT 0{close}", "(".repeat(400));
    rows(&client, &create).await;
    assert_eq!(rows(&client, "SELECT count(*) FROM v").await, ["201"]);
    // Clauses and other operators end a chain.
    for (query, count) in [
        ("(SELECT 1 UNION SELECT 2 LIMIT 1) UNION SELECT 3", 2),
        ("(SELECT 1 UNION SELECT 1) UNION ALL SELECT 1", 2),
        ("(SELECT 1 UNION SELECT 2) EXCEPT SELECT 1", 1),
        ("(VALUES (1), (2), (3) EXCEPT SELECT 1) EXCEPT SELECT 2", 1),
    ] {
        assert_eq!(rows(&client, query).await.len(), count, "{query}");
    }
}

#[tokio::test]
async fn a_definition_that_is_too_large_is_named() {
    let server = Server::open().await;
    let client = server.connect().await;
    let create = format!(
        "CREATE FUNCTION f() RETURNS text RETURN '{}'",
        "x".repeat(1 << 20)
    );
    let error = client.batch_execute(&create).await.unwrap_err();
    let error = error.as_db_error().unwrap();
    assert_eq!(error.code().code(), "54000");
    assert_eq!(error.message(), "the definition of function \"f\" is too large");
}

#[tokio::test]
async fn a_view_with_a_long_chain_is_dumped_and_restored() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, TABLE).await;
    let half = " + a".repeat(300);
    rows(
        &client,
        &format!("CREATE VIEW v AS SELECT a{half} + 0.5{half} AS n FROM t"),
    )
    .await;
    let dumped = rows(&client, "SELECT pg_get_viewdef('v')").await.remove(0);
    // The sum of the first half is cast, and each operand of the second.
    assert_eq!(dumped.matches("::numeric").count(), 301);
    rows(&client, &format!("CREATE VIEW w AS {dumped}")).await;
    assert_eq!(rows(&client, "TABLE w").await, ["601.5"]);
}

#[tokio::test]
async fn expressions_of_tables_have_long_chains() {
    let server = Server::open().await;
    let client = server.connect().await;
    let chain = " + 1".repeat(200);
    let create = format!(
        "CREATE TABLE t (a int DEFAULT 0{chain} CHECK (a{chain} = 400),
            b int GENERATED ALWAYS AS (a{chain}) STORED)"
    );
    rows(&client, &create).await;
    rows(&client, "ALTER TABLE t RENAME a TO c").await;
    assert_eq!(
        rows(&client, "INSERT INTO t DEFAULT VALUES RETURNING b").await,
        ["400"]
    );
    assert_eq!(code(&client, "INSERT INTO t VALUES (1)").await.code(), "23514");
}

#[tokio::test]
async fn and_and_or_have_any_number_of_operands() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, "CREATE TABLE t AS SELECT true AS a").await;
    for part in [" OR a", " AND a"] {
        let query = format!("SELECT a FROM t WHERE a{}", part.repeat(10_001));
        assert_eq!(rows(&client, &query).await, ["t"]);
    }
}

#[tokio::test]
async fn definitions_suit_older_nodes_before_cluster_version_15() {
    let [server] = Server::relayed().await;
    server.relay().set_version(14);
    let client = server.connect().await;
    for (query, refusal) in [
        (format!("SELECT 1{}", " + 1".repeat(200)), "54001"),
        (format!("SELECT true{}", " OR true".repeat(10_000)), "0A000"),
    ] {
        assert_eq!(rows(&client, &query).await.len(), 1);
        assert_eq!(
            code(&client, &format!("CREATE VIEW v AS {query}")).await.code(),
            refusal
        );
    }
}

#[tokio::test]
async fn the_text_of_a_long_jsonpath_is_read_back_and_stored_from_cluster_version_15() {
    let path = format!(
        "'$ ? (@ == 0{})'::jsonpath::text::jsonpath",
        " || @ == 1".repeat(100)
    );
    let insert = format!("INSERT INTO t VALUES ({path}) RETURNING '1'::jsonb @? p");
    let [server] = Server::relayed().await;
    server.relay().set_version(14);
    let client = server.connect().await;
    rows(&client, "CREATE TABLE t (p jsonpath)").await;
    assert_eq!(code(&client, &insert).await.code(), "0A000");
    server.relay().set_version(15);
    assert_eq!(rows(&client, &insert).await, ["t"]);
}
