//! `SET CONSTRAINTS … IMMEDIATE` checks the foreign keys against what others have committed.

use super::script::read_committed;

const DEFER: &str = "a: ALTER TABLE child ALTER CONSTRAINT child_parent_fkey INITIALLY DEFERRED";

#[tokio::test]
async fn it_sees_the_commits_since_the_last_statement() {
    let script = format!(
        "
        {DEFER}
        a: BEGIN; INSERT INTO child VALUES (1, 1)
        b: DELETE FROM t WHERE id = 1
        a: SET CONSTRAINTS ALL IMMEDIATE => error 23503
        a: ROLLBACK; BEGIN; INSERT INTO child VALUES (1, 9)
        b: INSERT INTO t VALUES (9)
        a: SET CONSTRAINTS ALL IMMEDIATE
        a: COMMIT; SELECT parent FROM child => 9"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn it_checks_again_after_waiting_for_a_parent() {
    let script = format!(
        "
        {DEFER}
        a: BEGIN; INSERT INTO child VALUES (1, 1)
        b: BEGIN; DELETE FROM t WHERE id = 1
        a: SET CONSTRAINTS ALL IMMEDIATE => waits
        b: COMMIT
        a resumes => error 23503
        a: ROLLBACK; BEGIN; INSERT INTO child VALUES (1, 2); SAVEPOINT s
        b: BEGIN; UPDATE t SET id = 8 WHERE id = 2
        a: SET CONSTRAINTS ALL IMMEDIATE => waits
        b: COMMIT
        a resumes => error 23503
        a: ROLLBACK TO s; UPDATE child SET parent = 3
        b: BEGIN; DELETE FROM t WHERE id = 3
        a: SET CONSTRAINTS ALL IMMEDIATE => waits
        b: ROLLBACK
        a resumes
        a: COMMIT; SELECT parent FROM child => 3"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn it_finds_a_child_that_a_delete_has_waited_for() {
    let script = format!(
        "
        {DEFER}
        b: BEGIN; INSERT INTO child VALUES (1, 1); SET CONSTRAINTS ALL IMMEDIATE
        a: BEGIN; DELETE FROM t WHERE id = 1 => waits
        b: COMMIT
        a resumes
        a: SET CONSTRAINTS ALL IMMEDIATE => error 23503"
    );
    read_committed(&script).await;
}
