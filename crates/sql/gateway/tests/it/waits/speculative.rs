//! ON CONFLICT holds no key of its new row while it waits for an arbiter.

use super::script::{Sessions, read_committed};

/// `b` waits for one key of its row, whose holder goes on to write the other.
#[tokio::test]
async fn the_holder_of_an_arbiter_may_write_the_other_keys() {
    let mut sessions = Sessions::read_committed().await;
    let (insert, nothing) = ("INSERT INTO t VALUES (6, 1, 5)", "ON CONFLICT DO NOTHING");
    for (statement, rows) in [
        (format!("{insert} {nothing}"), "0 0"),
        (format!("{insert} ON CONFLICT (u) DO NOTHING"), "0 0"),
        (format!("{insert} ON CONFLICT (u) DO UPDATE SET n = 2"), "2 0"),
        (
            format!("{insert} {nothing}; UPDATE t SET n = 3 WHERE id = 5"),
            "3 0",
        ),
        (format!("{insert}, (1, 1, 1), (7, 7, 7) {nothing}"), "0 0 7"),
        (
            format!("DO $$ BEGIN {insert} {nothing}; PERFORM FROM t WHERE id = 1 FOR UPDATE; END $$"),
            "0 0",
        ),
    ] {
        let script = format!(
            "
            a: BEGIN; INSERT INTO t VALUES (5, 0, 5)
            b: BEGIN; {statement} => waits
            a: INSERT INTO t VALUES (6, 0, 6) {nothing}
            a: COMMIT
            b resumes
            b: COMMIT; SELECT n FROM t WHERE id > 4 ORDER BY id; DELETE FROM t WHERE id > 4 => {rows}"
        );
        sessions.run(&script).await;
    }
    sessions.verify().await;
}

#[tokio::test]
async fn it_waits_for_another_key_only_if_the_arbiter_stays_free() {
    let script = "
        a: BEGIN; INSERT INTO t VALUES (5, 0, 5)
        c: BEGIN; INSERT INTO t VALUES (6, 0, 6)
        b: BEGIN; INSERT INTO t VALUES (6, 1, 5) ON CONFLICT (u) DO NOTHING => waits
        b waits for a
        a: COMMIT
        b resumes
        a: BEGIN; INSERT INTO t VALUES (7, 0, 7)
        b: INSERT INTO t VALUES (6, 1, 7) ON CONFLICT (u) DO NOTHING => waits
        a: ROLLBACK
        b waits for c
        c: COMMIT
        b resumes => error 23505";
    read_committed(script).await;
}

#[tokio::test]
async fn it_waits_for_one_arbiter_after_the_other() {
    let script = "
        a: BEGIN; INSERT INTO t VALUES (5, 0, 5)
        c: BEGIN; INSERT INTO t VALUES (6, 0, 6)
        b: BEGIN; INSERT INTO t VALUES (5, 1, 6) ON CONFLICT DO NOTHING => waits
        a: ROLLBACK
        b waits for c
        c: INSERT INTO t VALUES (5, 0, 5); ROLLBACK
        b resumes
        b: COMMIT; SELECT n FROM t WHERE id > 4 => 1";
    read_committed(script).await;
}
