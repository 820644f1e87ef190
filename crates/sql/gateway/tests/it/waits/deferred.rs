//! Deferred foreign keys. `SET CONSTRAINTS … IMMEDIATE` checks them against what others have
//! committed, and like the commit it waits only where PostgreSQL does.

use super::script::{Sessions, read_committed};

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

#[tokio::test]
async fn a_check_does_not_wait_for_a_row_that_is_no_longer_referred_to() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(DEFER).await;
    let alter = "ALTER TABLE child ALTER parent SET DEFAULT 2;";
    for (first, change) in [
        ("", "DELETE FROM child"),
        ("", "UPDATE child SET parent = 2"),
        ("", "UPDATE child SET parent = NULL"),
        ("", "UPDATE child SET id = 2; UPDATE child SET parent = 2"),
        ("", "UPDATE child SET id = 2; DELETE FROM child"),
        (alter, "DELETE FROM child"),
    ] {
        for check in ["", "SET CONSTRAINTS ALL IMMEDIATE;"] {
            let script = format!(
                "
                a: DELETE FROM child
                a: BEGIN; {first} INSERT INTO child VALUES (1, 1); {change}; UPDATE t SET n = 0 WHERE id = 3
                b: BEGIN; SELECT FROM t WHERE id = 1 FOR UPDATE
                b: UPDATE t SET n = 1 WHERE id = 3 => waits
                a: {check} COMMIT
                b resumes
                b: COMMIT"
            );
            sessions.run(&script).await;
        }
    }
}

#[tokio::test]
async fn a_reference_that_outlasts_the_changes_of_its_row_is_checked() {
    let mut sessions = Sessions::read_committed().await;
    let tables = "a: CREATE TABLE keyless (id int, parent int REFERENCES t INITIALLY DEFERRED)
        a: CREATE TABLE swappable (id int PRIMARY KEY DEFERRABLE, parent int REFERENCES t INITIALLY DEFERRED)";
    sessions.run(&format!("{DEFER}\n{tables}")).await;
    for table in ["child", "keyless", "swappable"] {
        for change in [
            "UPDATE @ SET parent = parent",
            "DELETE FROM @ WHERE id = 2",
            "UPDATE @ SET id = 3 WHERE id = 1",
            "UPDATE @ SET id = 3 WHERE id = 1; UPDATE @ SET id = 1 WHERE id = 2",
            "UPDATE @ SET id = 3 WHERE id = 1; UPDATE @ SET id = 4 WHERE id = 3",
            "INSERT INTO @ SELECT generate_series(3, 1100); UPDATE @ SET id = -id WHERE id > 1; \
                UPDATE @ SET id = 0 WHERE id = 1",
            "UPDATE @ SET parent = 1; UPDATE @ SET parent = 9",
            "SAVEPOINT s; DELETE FROM @; SET CONSTRAINTS ALL IMMEDIATE; ROLLBACK TO s",
            "INSERT INTO @ VALUES (3, 9); DELETE FROM @ WHERE id = 1",
        ] {
            let script = format!(
                "
                a: BEGIN; INSERT INTO @ VALUES (1, 9), (2, 2); {change}
                a: COMMIT => error 23503"
            );
            sessions.run(&script.replace('@', table)).await;
        }
    }
}

const TALLY: &str = "a: CREATE FUNCTION tally() RETURNS trigger LANGUAGE plpgsql \
    AS 'BEGIN UPDATE t SET n = n + 1 WHERE id = 4; RETURN NULL; END'";

/// `b` holds the row that `a` needs first, and then takes the one that it needs next.
#[tokio::test]
async fn references_and_triggers_lock_in_the_order_of_their_events() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(&format!("{DEFER}\n{TALLY}")).await;
    let (one, two) = (
        "INSERT INTO child VALUES (1, 1)",
        "INSERT INTO child VALUES (2, 2)",
    );
    let (both, apart) = ("INSERT INTO child VALUES (1, 1), (2, 2)", format!("{one}; {two}"));
    for (name, fires, statements, first, next) in [
        ("g", "true", one, 1, 4),
        ("\"Early\"", "true", one, 4, 1),
        ("g", "true", both, 1, 4),
        ("g", "true", both, 4, 2),
        ("g", "true", &apart, 4, 2),
        ("g", "NEW.id = 2", both, 2, 4),
        ("\"Early\"", "NEW.id = 2", &apart, 1, 4),
    ] {
        for end in ["COMMIT", "SET CONSTRAINTS ALL IMMEDIATE; COMMIT"] {
            let script = format!(
                "
                a: CREATE CONSTRAINT TRIGGER {name} AFTER INSERT ON child INITIALLY DEFERRED \
                    FOR EACH ROW WHEN ({fires}) EXECUTE FUNCTION tally()
                a: BEGIN; {statements}
                b: BEGIN; SELECT FROM t WHERE id = {first} FOR UPDATE
                a: {end} => waits
                b: SELECT FROM t WHERE id = {next} FOR UPDATE; COMMIT
                a resumes
                a: DELETE FROM child; DROP TRIGGER {name} ON child"
            );
            sessions.run(&script).await;
        }
    }
}

#[tokio::test]
async fn a_reference_is_checked_after_the_wait_that_precedes_its_trigger() {
    let script = format!(
        "
        {DEFER}
        {TALLY}
        a: CREATE CONSTRAINT TRIGGER g AFTER INSERT ON child INITIALLY DEFERRED \
            FOR EACH ROW EXECUTE FUNCTION tally()
        a: BEGIN; INSERT INTO child VALUES (1, 1)
        b: BEGIN; DELETE FROM t WHERE id = 1
        a: COMMIT => waits
        b: UPDATE t SET n = 0 WHERE id = 4; COMMIT
        a resumes => error 23503
        a: SELECT n FROM t WHERE id = 4 => 0"
    );
    read_committed(&script).await;
}
