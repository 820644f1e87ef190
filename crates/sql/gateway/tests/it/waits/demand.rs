//! A locking clause neither locks nor waits for the rows that its reader never gets to.

use super::script::{Sessions, read_committed};

const ALL: &str = "SELECT id FROM t ORDER BY id FOR UPDATE";

/// `a` runs a statement while `b` holds the last row, and then has locked only so many rows.
async fn assert_locks(sessions: &mut Sessions, statement: &str, locked: usize) {
    let script = format!(
        "
        b: BEGIN; SELECT FROM t WHERE id = 100 FOR UPDATE
        a: BEGIN; SET LOCAL lock_timeout = '20s'; {statement}
        c: SELECT 99 - count(*) FROM (SELECT FROM t FOR UPDATE SKIP LOCKED) free => {locked}
        a: ROLLBACK
        b: ROLLBACK"
    );
    sessions.run(&script).await;
}

async fn with_100_rows(mut sessions: Sessions) -> Sessions {
    let rows = "a: INSERT INTO t SELECT generate_series(5, 100)";
    sessions.run(rows).await;
    sessions
}

fn block(body: &str) -> String {
    format!("DO $$ DECLARE x int; BEGIN {body}; END $$")
}

#[tokio::test]
async fn a_query_locks_only_the_rows_that_are_read() {
    for sessions in [Sessions::read_committed().await, Sessions::by_default().await] {
        let mut sessions = with_100_rows(sessions).await;
        let function = format!("a: CREATE FUNCTION head() RETURNS int LANGUAGE sql AS '{ALL}'");
        sessions.run(&function).await;
        let with = "WITH m AS MATERIALIZED (SELECT 0 AS k) SELECT id FROM t WHERE id > (TABLE m) ORDER BY id";
        for (statement, locked) in [
            (format!("SELECT WHERE EXISTS ({ALL})"), 1),
            (format!("SELECT WHERE NOT EXISTS ({ALL} LIMIT 200)"), 1),
            (format!("SELECT WHERE EXISTS ({ALL} SKIP LOCKED LIMIT 5)"), 1),
            (format!("SELECT WHERE EXISTS ({with} FOR UPDATE)"), 1),
            (
                "SELECT FROM (VALUES (3), (7)) v (k) \
                 WHERE NOT EXISTS (SELECT FROM t WHERE id >= k ORDER BY id FOR UPDATE)"
                    .to_owned(),
                2,
            ),
            (format!("SELECT FROM ({ALL}) s LIMIT 1 OFFSET 2"), 3),
            (
                format!("SELECT FROM ({ALL} LIMIT 200) s WHERE id % 3 = 0 LIMIT 1 OFFSET 1"),
                6,
            ),
            // The last request is for rows 42 to 51.
            (
                format!("SELECT FROM ({ALL} LIMIT 200) s WHERE id % 45 = 0 LIMIT 1"),
                51,
            ),
            (
                format!("SELECT FROM (SELECT generate_series(id, id) FROM ({ALL}) s) g LIMIT 1"),
                1,
            ),
            (
                format!("SELECT FROM ({ALL}) s, LATERAL generate_series(3, id) LIMIT 1"),
                3,
            ),
            (
                format!("SELECT FROM ({ALL}) s JOIN t ON t.u = s.id - 1 LIMIT 1"),
                2,
            ),
            ("SELECT WHERE head() = 1".to_owned(), 1),
            (block(&format!("{ALL} INTO x")), 1),
            (block(&format!("{ALL} NOWAIT INTO x")), 1),
            (block(&format!("IF EXISTS ({ALL}) THEN END IF")), 1),
        ] {
            assert_locks(&mut sessions, &statement, locked).await;
        }
    }
}

#[tokio::test]
async fn into_strict_locks_two_rows() {
    let script = format!(
        "
        b: BEGIN; SELECT FROM t WHERE id = 3 FOR UPDATE
        a: {strict} => error P0003
        a: {after_commit} => error P0003
        b: SELECT FROM t WHERE id = 2 FOR UPDATE
        a: {strict} => waits
        b: DELETE FROM t WHERE id > 1; COMMIT
        a resumes",
        strict = block(&format!("{ALL} INTO STRICT x")),
        after_commit = block(&format!("COMMIT; {ALL} INTO STRICT x")),
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_loop_with_an_exit_locks_ten_rows_and_then_fifty() {
    let mut sessions = with_100_rows(Sessions::read_committed().await).await;
    for (body, locked) in [
        (format!("FOR x IN {ALL} LOOP EXIT; END LOOP"), 10),
        (format!("FOR x IN {ALL} LOOP EXIT WHEN x = 10; END LOOP"), 10),
        (
            format!("FOR x IN EXECUTE '{ALL}' LOOP EXIT WHEN x = 11; END LOOP"),
            60,
        ),
        (
            format!("FOR x IN {ALL} LOOP IF x = 60 THEN RETURN; END IF; END LOOP"),
            60,
        ),
        (
            format!("<<l>> FOR k IN 1..2 LOOP FOR x IN {ALL} LOOP CONTINUE l; END LOOP; END LOOP"),
            10,
        ),
    ] {
        assert_locks(&mut sessions, &block(&body), locked).await;
    }
}

#[tokio::test]
async fn a_reader_that_stops_early_gets_the_newest_row_that_matches() {
    let mut sessions = Sessions::read_committed().await;
    let query = "SELECT id FROM t WHERE n > 0 ORDER BY id FOR UPDATE";
    let update = "UPDATE t SET n = n + 1 WHERE id = x";
    for body in [
        format!("{query} INTO x; {update}"),
        format!("FOR x IN {query} LOOP {update}; EXIT; END LOOP"),
    ] {
        let script = format!(
            "
            b: UPDATE t SET n = 10
            b: BEGIN; UPDATE t SET n = 100 * (id - 1) WHERE id <= 2
            a: BEGIN; {} => waits
            b: COMMIT
            a resumes
            a: COMMIT; SELECT n FROM t ORDER BY id => 0 101 10 10",
            block(&body)
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_loop_skips_the_locked_rows_that_its_body_has_changed() {
    let first = |statement: &str| format!("IF x = 1 THEN {statement}; END IF");
    let undone = "BEGIN DELETE FROM t; RAISE 'undo'; EXCEPTION WHEN OTHERS THEN END";
    let joined = "SELECT id FROM t LEFT JOIN (VALUES (1)) v (k) ON k = id ORDER BY id FOR SHARE OF t";
    // The visits of a loop that could commit, and of one in a transaction block.
    let cases = [
        (ALL, "DELETE FROM t WHERE id = x + 1".to_owned(), [50, 98]),
        (ALL, first("DELETE FROM t") + "; EXIT WHEN x > 99", [1, 10]),
        (ALL, "UPDATE t SET n = -x WHERE x = 11".to_owned(), [11, 60]),
        (ALL, "UPDATE t SET n = -1 WHERE id = x".to_owned(), [100, 100]),
        (ALL, first(undone), [100, 100]),
        (joined, first("DELETE FROM t"), [1, 10]),
        ("SELECT id FROM t ORDER BY id", first("DELETE FROM t"), [100, 100]),
    ];
    for sessions in [Sessions::read_committed().await, Sessions::by_default().await] {
        let mut sessions = with_100_rows(sessions).await;
        for (query, body, [alone, in_block]) in &cases {
            let counting = |end: &str, visits: &i32| {
                format!(
                    "DO $$ DECLARE x int; seen int := 0; BEGIN UPDATE t SET n = 7 WHERE id = 99; \
                     FOR x IN {query} LOOP seen := seen + 1; {body}; END LOOP; \
                     ASSERT seen = {visits}, seen; {end} END $$"
                )
            };
            let script = format!(
                "
                a: {}
                a: BEGIN; {}; ROLLBACK",
                counting("ROLLBACK;", alone),
                counting("", in_block),
            );
            sessions.run(&script).await;
        }
        let committing = format!("FOR x IN {ALL} LOOP UPDATE t SET n = -1 WHERE id = x; COMMIT; END LOOP");
        let script = format!("a: {}\na: SELECT sum(n) FROM t => -100", block(&committing));
        sessions.run(&script).await;
    }
}
