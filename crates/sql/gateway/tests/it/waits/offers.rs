//! A statement that may lock out of PostgreSQL's order gives its locks up rather than deadlock.

use super::script::{Sessions, WAITS_APART, eventually, read_committed};

/// These tables lie in another range than `t`, unless there is only one.
const TABLES: &str = "a: CREATE TABLE item (id int PRIMARY KEY); INSERT INTO item VALUES (1), (2)
    a: CREATE TABLE part (id int PRIMARY KEY, item int REFERENCES item ON DELETE CASCADE ON UPDATE CASCADE)
    a: CREATE FUNCTION passes() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN OLD; END'
    a: CREATE FUNCTION adds() RETURNS trigger LANGUAGE plpgsql \
        AS 'BEGIN UPDATE t SET n = n + 1 WHERE id = 4; RETURN coalesce(NEW, OLD); END'
    a: CREATE FUNCTION locks() RETURNS trigger LANGUAGE plpgsql \
        AS 'BEGIN PERFORM FROM t WHERE id = 4 FOR UPDATE; UPDATE t SET n = n + 1 WHERE id = 4; \
        RETURN coalesce(NEW, OLD); END'";
/// PostgreSQL fires the trigger of the first item before it reaches the part of the second.
const EARLY_CASCADE: &str = "a: INSERT INTO part VALUES (2, 2)
    a: CREATE TABLE piece (item int REFERENCES item ON DELETE CASCADE)
    a: CREATE TRIGGER g BEFORE DELETE ON piece FOR EACH ROW EXECUTE FUNCTION passes()
    a: CREATE TRIGGER g AFTER DELETE ON item FOR EACH ROW EXECUTE FUNCTION adds()";
const DEFERRED: &str = "a: CREATE TABLE tag (id int PRIMARY KEY, n int, \
        item int REFERENCES item INITIALLY DEFERRED)
    a: CREATE CONSTRAINT TRIGGER g AFTER INSERT ON child INITIALLY DEFERRED \
        FOR EACH ROW EXECUTE FUNCTION adds()";
const TALLY: &str = "UPDATE t SET n = n + 1 WHERE id = 4";
const SUM: &str = "SELECT n FROM t WHERE id = 4";
const LOCK_PART: &str = "SELECT FROM part WHERE id = 2 FOR UPDATE";

fn is_postgres() -> bool {
    std::env::var_os("POSTGRES").is_some()
}

/// An owner finds a cycle in its range at once, and a waiter one across ranges by a search.
async fn in_both_layouts(script: &str) {
    let script = format!("{TABLES}\n{script}");
    read_committed(&script).await;
    if !is_postgres() {
        Sessions::with_far_owner().await.run(&script).await;
    }
}

#[tokio::test]
async fn deferred_triggers_give_way_to_the_checks_before_them() {
    let mut script = format!(
        "{DEFERRED}
        a: CREATE TABLE slot (id int PRIMARY KEY, k int UNIQUE INITIALLY DEFERRED)"
    );
    for (removed, write, end) in [
        ("slot", "INSERT INTO slot VALUES (2, 1)", "COMMIT"),
        ("tag", "DELETE FROM item WHERE id = 1", "COMMIT"),
        ("tag", "DELETE FROM item", "SET CONSTRAINTS ALL IMMEDIATE; COMMIT"),
    ] {
        script = format!(
            "{script}
            a: DELETE FROM slot; DELETE FROM tag; DELETE FROM child; UPDATE t SET n = 0
            a: INSERT INTO item VALUES (1) ON CONFLICT DO NOTHING
            a: INSERT INTO slot VALUES (1, 1); INSERT INTO tag VALUES (1, 0, 1)
            b: BEGIN; DELETE FROM {removed}
            a: BEGIN; {write}; INSERT INTO child VALUES (1)
            a: {end} => waits
            b: {TALLY}; COMMIT
            a resumes
            a: {SUM} => 2"
        );
    }
    in_both_layouts(&script).await;
}

#[tokio::test]
async fn the_deferred_reference_of_an_updated_row_gives_way_to_a_trigger() {
    let script = format!(
        "{DEFERRED}
        a: BEGIN; INSERT INTO tag VALUES (1, 0, 1); INSERT INTO child VALUES (1); UPDATE tag SET n = 1
        b: BEGIN; {TALLY}
        a: COMMIT => waits
        b: @; COMMIT"
    );
    let lock = script.replace('@', "SELECT FROM item WHERE id = 1 FOR UPDATE");
    in_both_layouts(&format!("{lock}\na resumes\na: {SUM} => 42")).await;
    let delete = script.replace('@', "DELETE FROM item WHERE id = 1");
    in_both_layouts(&format!("{delete}\na resumes => error 23503\na: {SUM} => 41")).await;
}

#[tokio::test]
async fn the_cascade_of_a_later_row_gives_way_to_another_foreign_key() {
    let script = format!(
        "a: CREATE TABLE note (item int PRIMARY KEY REFERENCES item ON UPDATE CASCADE)
        a: CREATE TRIGGER g BEFORE UPDATE ON note FOR EACH ROW EXECUTE FUNCTION adds()
        a: INSERT INTO part VALUES (1, 1), (2, 2); INSERT INTO note VALUES (1), (2)
        b: BEGIN; {TALLY}
        a: BEGIN; UPDATE item SET id = id + 10 => waits
        b: UPDATE part SET id = 3 WHERE id = 2; COMMIT
        a resumes
        a: COMMIT; TABLE part ORDER BY id; {SUM} => 1|11 3|12 43"
    );
    in_both_layouts(&script).await;
}

#[tokio::test]
async fn a_cascade_gives_way_to_the_trigger_of_an_earlier_row_and_no_deadlock_is_counted() {
    let script = format!(
        "{EARLY_CASCADE}
        b: BEGIN; {TALLY}
        a: BEGIN; DELETE FROM item => waits
        b: UPDATE part SET item = NULL; COMMIT
        a resumes
        a: COMMIT; TABLE part; {SUM} => 2|NULL 43
        b: SELECT deadlocks FROM pg_stat_database WHERE datname = current_database() => 0"
    );
    in_both_layouts(&script).await;
}

/// The request of the first trigger includes the part. A later one waits.
#[tokio::test]
async fn a_statement_holds_the_locks_of_its_earlier_requests_again_when_it_ends() {
    for early in [
        "PERFORM FROM t WHERE id = 3 FOR UPDATE",
        "BEGIN UPDATE t SET n = 0 WHERE id = 3; EXCEPTION WHEN deadlock_detected THEN END",
    ] {
        let script = format!(
            "a: INSERT INTO part VALUES (2, 2)
            a: CREATE FUNCTION early() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {early}; RETURN OLD; END'
            a: CREATE TRIGGER g BEFORE DELETE ON part FOR EACH ROW EXECUTE FUNCTION early()
            a: CREATE TRIGGER g AFTER DELETE ON item FOR EACH ROW EXECUTE FUNCTION locks()
            b: BEGIN; {TALLY}
            a: BEGIN; DELETE FROM item => waits
            b: {LOCK_PART}
            b: SELECT FROM t WHERE id = 3 FOR UPDATE; ROLLBACK
            a resumes
            c: {LOCK_PART} NOWAIT => error 55P03
            c: SELECT FROM t WHERE id = 3 FOR UPDATE NOWAIT => error 55P03
            a: COMMIT; {SUM} => 42"
        );
        in_both_layouts(&script).await;
    }
}

#[tokio::test]
async fn a_large_statement_gives_up_the_rows_behind_a_busy_key() {
    let script = "
        a: CREATE TABLE many (id int PRIMARY KEY, u int UNIQUE, n int)
        a: INSERT INTO many SELECT g, g, 0 FROM generate_series(1, 5000) g
        b: BEGIN; INSERT INTO many VALUES (0, 14500, 0)
        a: BEGIN; UPDATE many SET u = u + 10000 => waits
        b: UPDATE many SET n = 1 WHERE id = 4600; DELETE FROM many WHERE id = 0; COMMIT
        a resumes
        c: SELECT id FROM many FOR UPDATE SKIP LOCKED
        a: COMMIT; SELECT min(u), sum(n) FROM many => 10001|1";
    read_committed(script).await;
}

#[tokio::test]
async fn a_statement_gives_way_in_a_cycle_of_three_and_when_it_closes_the_cycle_itself() {
    let script = format!(
        "{EARLY_CASCADE}
        b: BEGIN; {TALLY}
        c: BEGIN; SELECT pg_advisory_xact_lock(1)
        a: BEGIN; DELETE FROM item => waits
        c: {LOCK_PART}; COMMIT => waits
        b: SELECT pg_advisory_xact_lock(1); COMMIT
        c resumes
        a resumes
        a: ROLLBACK; INSERT INTO part VALUES (3, 2)
        b: BEGIN; {TALLY}
        c: BEGIN; SELECT FROM part WHERE id = 3 FOR UPDATE
        a: BEGIN; DELETE FROM item => waits
        b: {LOCK_PART}; COMMIT => waits
        c: COMMIT
        b resumes
        a resumes
        a: COMMIT; {SUM} => 44"
    );
    // There `c` and `b` get their parts without a wait.
    if !is_postgres() {
        in_both_layouts(&script).await;
    }
}

/// PostgreSQL has a deadlock here.
#[tokio::test]
async fn one_of_two_offering_statements_gives_way() {
    let script = "a: CREATE TABLE link (id int PRIMARY KEY, x int REFERENCES item ON DELETE CASCADE, \
            y int REFERENCES item ON DELETE CASCADE, z int REFERENCES item ON DELETE CASCADE)
        a: INSERT INTO link VALUES (1, 1, NULL, 2), (2, 2, NULL, 1), (3, NULL, 1, NULL), (4, NULL, 2, NULL)
        c: BEGIN; SELECT id FROM link WHERE id > 2 ORDER BY id FOR UPDATE => 3 4
        a: BEGIN; DELETE FROM item WHERE id = 1; COMMIT => waits
        b: BEGIN; DELETE FROM item WHERE id = 2; COMMIT => waits
        c: COMMIT
        a resumes
        b resumes
        c: SELECT count(*) FROM link => 0";
    if !is_postgres() {
        in_both_layouts(script).await;
    }
}

/// The first `DELETE` has offered its locks, and the second one does.
#[tokio::test]
async fn the_locks_of_earlier_statements_are_not_given_up() {
    let script = format!(
        "a: SET deadlock_timeout = '1h'
        a: INSERT INTO part VALUES (1, 1), (2, 2)
        a: CREATE TRIGGER g AFTER DELETE ON item FOR EACH ROW WHEN (OLD.id = 1) EXECUTE FUNCTION adds()
        a: BEGIN; DELETE FROM item WHERE id = 2
        b: BEGIN; {TALLY}
        a: DELETE FROM item => waits
        b: {LOCK_PART} => error 40P01
        a resumes
        c: SELECT id FROM part FOR UPDATE SKIP LOCKED
        a: COMMIT; {SUM} => 41"
    );
    in_both_layouts(&script).await;
}

#[tokio::test]
async fn a_timeout_and_a_cancellation_end_the_wait_of_an_offering_statement() {
    let script = format!(
        "{EARLY_CASCADE}
        b: BEGIN; {TALLY}
        a: BEGIN; SELECT FROM t WHERE id = 1 FOR UPDATE; SAVEPOINT s
        a: SET LOCAL lock_timeout = 300; DELETE FROM item => error 55P03
        a: ROLLBACK TO s; DELETE FROM item => waits
        b: {LOCK_PART}
        a waits for b
        c: SELECT count(*) FROM pg_locks WHERE NOT granted AND pid = $a => 1
        c: SELECT pg_cancel_backend($a) => t
        a resumes => error 57014
        a: ROLLBACK TO s
        c: SELECT FROM t WHERE id = 1 FOR UPDATE NOWAIT => error 55P03
        b: COMMIT
        a: DELETE FROM item; COMMIT; {SUM} => 43"
    );
    in_both_layouts(&script).await;
}

/// `b` and `c` take turns in holding the row that `a` waits for.
#[tokio::test]
async fn a_statement_gives_way_only_sixteen_times() {
    if is_postgres() {
        return;
    }
    let mut sessions = Sessions::with_far_owner().await;
    let begin = format!("{TABLES}\n{EARLY_CASCADE}\nb: BEGIN; {TALLY}\na: BEGIN; DELETE FROM item => waits");
    sessions.run(&begin).await;
    for (holder, next) in [("b", "c"), ("c", "b")].repeat(8) {
        let script = format!(
            "
            {next}: BEGIN; {TALLY} => waits
            {holder}: {LOCK_PART}; ROLLBACK
            {next} resumes
            a waits for {next}"
        );
        sessions.run(&script).await;
    }
    let end = format!("a waits for b\nb: {LOCK_PART} => error 40P01\na resumes\na: COMMIT; {SUM} => 42");
    sessions.run(&end).await;
}

/// The commit loses a row each time that it waits for the other, and at last waits for both.
#[tokio::test]
async fn a_refused_commit_gives_up_the_rows_of_one_range_while_it_waits_in_another() {
    // There the commit keeps the first row.
    if is_postgres() {
        return;
    }
    let rows = ["item", "t"].map(|table| format!("SELECT FROM {table} WHERE id = 1 FOR UPDATE"));
    // Its first wait for both rows ends within a second. The later waiter is told of a cycle.
    let has_waited = "SELECT count(*) > 0 FROM pg_locks \
        WHERE NOT granted AND waitstart < clock_timestamp() - interval '1 s'";
    for (first, second) in [(&rows[0], &rows[1]), (&rows[1], &rows[0])] {
        let mut sessions = Sessions::read_committed().await;
        let begin = format!(
            "{TABLES}
            a: CREATE TABLE pair (item int REFERENCES item INITIALLY DEFERRED, \
                t int REFERENCES t INITIALLY DEFERRED)
            b: BEGIN; {first}
            a: BEGIN; INSERT INTO pair VALUES (1, 1)
            a: COMMIT => waits
            c: BEGIN; {second}
            b: COMMIT
            a waits for c"
        );
        let turn = format!("b: BEGIN; {first}\nc: COMMIT\na waits for b");
        for script in [begin, turn] {
            sessions.run(&script).await;
            eventually(sessions.client("b"), has_waited, "t").await;
        }
        let end = format!("b: {second}; COMMIT\na resumes\na: TABLE pair => 1|1");
        sessions.run(&end).await;
    }
}

/// PostgreSQL's commit waits for the table first.
#[tokio::test]
async fn a_refused_commit_gives_up_a_row_while_it_waits_for_a_table() {
    for (locked, other) in [("item", "t"), ("t", "item")] {
        let row = format!("SELECT FROM {other} WHERE id = 1 FOR UPDATE");
        let script = format!(
            "{TABLES}
            a: CREATE TABLE pair (x int REFERENCES {locked} INITIALLY DEFERRED, \
                y int REFERENCES {other} INITIALLY DEFERRED)
            a: SET deadlock_timeout = '1h'; BEGIN; INSERT INTO pair VALUES (1, 1)
            c: BEGIN; {row}
            a: COMMIT => waits
            b: BEGIN; LOCK {locked} IN EXCLUSIVE MODE
            c: COMMIT
            a waits for b
            b: {row}; COMMIT
            a resumes
            a: TABLE pair => 1|1"
        );
        if !is_postgres() {
            read_committed(&script).await;
        }
    }
}

/// After its conflict, the statement waits for each row alone, and then for both. The timeout makes
/// it hold the first meanwhile, as it would in another range.
#[tokio::test]
async fn a_large_loser_gives_up_one_row_while_it_waits_for_another() {
    // There the statement keeps the first row.
    if is_postgres() {
        return;
    }
    let [first, second] = [7, 9].map(|id| format!("SELECT FROM many WHERE id = {id} FOR UPDATE"));
    let script = format!(
        "
        a: CREATE TABLE many (id int PRIMARY KEY, n int); SET lock_timeout = '1h'
        a: INSERT INTO many SELECT generate_series(1, 10100), 0
        c: BEGIN; UPDATE many SET n = 5 WHERE id = 9
        a: UPDATE many SET n = n + 1 => waits
        b: BEGIN; {second} => waits
        c: COMMIT
        b resumes
        a waits for b
        c: BEGIN; {first}
        b: COMMIT
        a waits for c
        b: BEGIN; {second}
        c: COMMIT
        a waits for b"
    );
    let mut sessions = Sessions::read_committed().await;
    sessions.run(&script).await;
    // The later waiter is told of a cycle.
    tokio::time::sleep(WAITS_APART).await;
    let end = format!("b: {first}; COMMIT\na resumes\na: SELECT sum(n) FROM many => 10105");
    sessions.run(&end).await;
}

/// At this level only the commit locks the tables. PostgreSQL would not have reached the second.
#[tokio::test]
async fn a_schema_change_gives_up_one_table_while_its_commit_waits_for_another() {
    for (first, second) in [("item", "t"), ("t", "item")] {
        let script = format!(
            "{TABLES}
            b: BEGIN; LOCK {first} IN ROW EXCLUSIVE MODE
            a: BEGIN ISOLATION LEVEL REPEATABLE READ
            a: ALTER TABLE {first} ADD more int; ALTER TABLE {second} ADD more int; COMMIT => waits
            b: LOCK {second} IN ROW EXCLUSIVE MODE; COMMIT
            a resumes
            b: SELECT count(item.more), count(t.more) FROM item, t => 0|0"
        );
        read_committed(&script).await;
    }
}

/// Only a statement that has run before offers the packed locks that its transaction has.
#[tokio::test]
async fn a_statement_that_has_waited_for_a_definition_gives_up_no_earlier_locks() {
    let mut sessions = Sessions::read_committed().await;
    let many = "a: CREATE TABLE many (id int PRIMARY KEY); SET deadlock_timeout = '1h'
        a: INSERT INTO many SELECT generate_series(1, 10100)";
    sessions.run(&format!("{TABLES}\n{many}")).await;
    for prefix in ["", "EXPLAIN ANALYZE"] {
        let script = format!(
            "
            a: BEGIN; SELECT count(*) FROM (SELECT FROM many FOR UPDATE) s => 10100
            b: BEGIN; ALTER TABLE item ADD more int
            c: BEGIN; {TALLY}
            a: {prefix} UPDATE t SET n = (SELECT max(more) FROM item) WHERE id = 4 => waits
            b: COMMIT
            a waits for c
            c: SELECT FROM many WHERE id = 1 FOR UPDATE => error 40P01
            c: ROLLBACK"
        );
        sessions.run(&script).await;
        assert!(!sessions.resume("a").await.starts_with("error"));
        sessions.run("a: ROLLBACK; ALTER TABLE item DROP more").await;
    }
}
