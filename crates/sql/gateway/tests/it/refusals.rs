//! What cannot get the right answer, or not in time, gets an error that names the cause.

use crate::nodes::{Nodes, code};

#[tokio::test]
async fn ctid_is_not_compared_with_physical_locations() {
    let nodes = Nodes::open().await;
    let script = r#"
        a: CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2), (3)
        a: CREATE VIEW v AS SELECT ctid AS place FROM t; CREATE TABLE saved AS TABLE v
        a: SELECT id FROM t WHERE ctid BETWEEN '(0,0)' AND '(9,0)' => error 0A000
        a: DELETE FROM t WHERE '(0,1)' <> ctid => error 0A000
        a: SELECT id FROM t WHERE ctid IN ('(0,1)', '(0,2)') => error 0A000
        a: SELECT id FROM t WHERE ctid = ANY ('{"(0,1)"}') => error 0A000
        a: SELECT id FROM t WHERE ctid IN (SELECT format('(0,%s)', id) FROM t) => error 0A000
        a: SELECT id FROM t WHERE (ctid, id) > ('(0,1)', 0) => error 0A000
        a: SELECT id FROM t WHERE ctid::text LIKE '(0,%' => error 0A000
        a: SELECT id FROM t WHERE ctid::text NOT LIKE ALL (ARRAY['%,1)']) => error 0A000
        a: SELECT id FROM t WHERE ctid::text ~ '^\(0,' => error 0A000
        a: SELECT count(*) FROM t WHERE ctid::text LIKE '_%' AND ctid::text ~ '(.+)' => 3
        a: SELECT max(ctid) < '(1,0)' FROM t => error 0A000
        a: SELECT * FROM v WHERE place < '(1,0)' => error 0A000
        a: WITH w AS (SELECT ctid FROM t) SELECT * FROM w WHERE ctid < '(1,0)' => error 0A000
        a: SELECT id FROM t WHERE ctid > '(0,0)' ORDER BY ctid LIMIT 2 => 1 2
        a: SELECT count(*) FROM t WHERE ctid = ANY (ARRAY(SELECT ctid FROM t LIMIT 2)) => 2
        a: SELECT count(*) FROM t WHERE '(a)' || ctid::text <> '(a)' => 3
        a: SELECT count(*) FROM t JOIN saved ON t.ctid = place => 3"#;
    nodes.run(script).await;
    let first: String = nodes
        .a
        .query_one("SELECT min(ctid) FROM t", &[])
        .await
        .unwrap()
        .get(0);
    let after = "SELECT id FROM t WHERE ctid > $1";
    assert_eq!(nodes.a.query(after, &[&first]).await.unwrap().len(), 2);
    assert_eq!(
        code(&nodes.a.query(after, &[&"(0,1)"]).await.unwrap_err()),
        "error 0A000"
    );
}

#[tokio::test]
async fn huge_numerics_heed_the_timeout() {
    let nodes = Nodes::open().await;
    nodes.run("a: SET statement_timeout = 20").await;
    for work in [
        "factorial(30000 + n)",
        "9::numeric ^ (130000 + n)",
        "(1e60000 + n) * (1e60000 - n)",
        "repeat('7', 100000 + n)::numeric",
    ] {
        // Fewer rows than an operator takes before it yields.
        nodes
            .run(&format!(
                "a: SELECT count({work}) FROM generate_series(1, 200) n => error 57014"
            ))
            .await;
    }
}

#[tokio::test]
async fn no_empty_view_says_that_no_table_is_being_analyzed() {
    let script = "a: TABLE pg_stat_progress_analyze => error 0A000";
    Nodes::open().await.run(script).await;
}

#[tokio::test]
async fn a_routine_is_not_taken_for_its_twin_in_an_extension() {
    let script = "
        a: CREATE FUNCTION armor(bytea) RETURNS text RETURN 'own'; CREATE EXTENSION pgcrypto
        a: REVOKE ALL ON FUNCTION armor(bytea) FROM PUBLIC
        a: SELECT armor('a'), has_function_privilege('public', 'armor(bytea)', 'EXECUTE') => own|f";
    Nodes::open().await.run(script).await;
}

#[tokio::test]
async fn missing_functions_of_extensions_are_not_taken_for_misspelt() {
    let script = "
        a: SELECT gin_numeric_cmp(1, 2) => error 42883
        a: CREATE EXTENSION pgcrypto; CREATE EXTENSION btree_gin
        a: SELECT gin_numeric_cmp(1, 2) => error 0A000
        a: SELECT public.pgp_pub_encrypt('a', 'b') => error 0A000";
    Nodes::open().await.run(script).await;
}

/// PostgreSQL describes these parameters as domains, for which this driver takes no `i32`.
#[tokio::test]
async fn parameters_without_a_cast_are_refused_only_by_the_checks_of_their_domain() {
    let nodes = Nodes::open().await;
    let script = "
        a: CREATE DOMAIN age AS int CHECK (VALUE >= 0); CREATE TABLE person (years age)
        a: CREATE FUNCTION older(age) RETURNS int LANGUAGE sql AS 'SELECT $1 + 1'";
    nodes.run(script).await;
    for text in [
        "INSERT INTO person VALUES ($1)",
        "UPDATE person SET years = $1",
        "SELECT older($1)",
    ] {
        assert_eq!(nodes.a.execute(text, &[&7_i32]).await.unwrap(), 1);
        let error = nodes.a.execute(text, &[&-1_i32]).await.unwrap_err();
        assert_eq!(code(&error), "error 23514", "{text}");
    }
}

#[tokio::test]
async fn texts_that_are_equal_get_no_different_hashes() {
    let script = r#"
        a: CREATE COLLATION ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false)
        a: SELECT hashtext('a' COLLATE ci) => error 0A000
        a: SELECT hashtext(lower('A' COLLATE ci) COLLATE "C") = hashtext('a') => t"#;
    Nodes::open().await.run(script).await;
}

#[tokio::test]
async fn merge_returns_no_new_stamp_for_a_deleted_row() {
    let script = "
        a: CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)
        a: MERGE INTO t USING (VALUES (1)) s ON true WHEN MATCHED THEN DELETE RETURNING t.xmin => error 0A000
        a: MERGE INTO t USING (VALUES (1)) s ON true WHEN MATCHED THEN DELETE RETURNING t.id => 1";
    Nodes::open().await.run(script).await;
}
