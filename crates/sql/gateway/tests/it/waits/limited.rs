//! A locking clause in WITH, in UNION ALL or below a left join locks only the rows that are read.

use super::script::Sessions;

const ALL: &str = "SELECT id FROM t ORDER BY id FOR UPDATE";

#[tokio::test]
async fn a_limit_reaches_a_locking_clause_through_operators_that_drop_no_row() {
    let mut sessions = Sessions::read_committed().await;
    sessions
        .run("a: INSERT INTO t SELECT generate_series(5, 100)")
        .await;
    let with = format!("WITH w AS ({ALL})");
    let lateral = "LATERAL (SELECT n FROM t WHERE id >= w.id ORDER BY id LIMIT 1) l";
    for (query, answer, locked) in [
        (format!("{with} SELECT id FROM w LIMIT 2"), "1 2", 2),
        (
            format!("WITH w AS ({ALL} SKIP LOCKED) TABLE w LIMIT 3"),
            "1 2 3",
            3,
        ),
        (
            format!("{with}, v AS MATERIALIZED (TABLE w) TABLE v LIMIT 1"),
            "1",
            1,
        ),
        (
            format!("{with} SELECT id FROM w WHERE EXISTS (TABLE t UNION ALL TABLE t) LIMIT 2"),
            "1 2",
            2,
        ),
        (format!("{with} SELECT EXISTS (TABLE w)"), "t", 1),
        (format!("SELECT EXISTS ({with} TABLE w)"), "t", 1),
        (
            format!("{with} SELECT (TABLE w LIMIT 1), (SELECT count(*) FROM w)"),
            "1|100",
            100,
        ),
        (
            format!("{with} SELECT n FROM w LEFT JOIN {lateral} ON true LIMIT 2"),
            "10 20",
            2,
        ),
        (
            format!("SELECT 0 UNION ALL SELECT id FROM ({ALL}) w LIMIT 3"),
            "0 1 2",
            2,
        ),
    ] {
        let script = format!(
            "
            a: BEGIN; {query} => {answer}
            b: SELECT 100 - count(*) FROM (SELECT FROM t FOR UPDATE SKIP LOCKED) free => {locked}
            a: ROLLBACK"
        );
        sessions.run(&script).await;
    }
}
