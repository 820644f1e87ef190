//! A statement that waits holds no lock that PostgreSQL would take only later.

use super::script::{Sessions, read_committed};

/// The summary is older than `item`, so its keys come first.
const TABLES: &str = "a: CREATE TABLE summary (id int PRIMARY KEY, n int); INSERT INTO summary VALUES (1, 0)
    a: CREATE TABLE item (id int PRIMARY KEY, n int, u int UNIQUE); \
        CREATE TABLE part (id int PRIMARY KEY, item int REFERENCES item ON DELETE CASCADE)
    a: CREATE FUNCTION tally() RETURNS int LANGUAGE sql AS 'UPDATE summary SET n = n + 1 RETURNING n'
    a: CREATE FUNCTION adds() RETURNS trigger LANGUAGE plpgsql \
        AS 'BEGIN PERFORM tally(); RETURN coalesce(NEW, OLD); END'
    a: CREATE FUNCTION locks() RETURNS trigger LANGUAGE plpgsql \
        AS 'BEGIN PERFORM FROM summary FOR UPDATE; PERFORM tally(); RETURN coalesce(NEW, OLD); END'
    a: CREATE FUNCTION refuses() RETURNS trigger LANGUAGE plpgsql \
        AS 'BEGIN PERFORM tally(); ASSERT OLD.n > 0; RETURN OLD; END'";
const LOCK: &str = "SELECT FROM item WHERE id = 1 FOR UPDATE";
const UPDATE: &str = "UPDATE item SET n = n + 1 WHERE id = 1";
const DELETE: &str = "DELETE FROM item WHERE id = 1";
const TALLY: &str = "UPDATE summary SET n = n + 1";

/// Each case has a trigger, what `b` does first, the statement of `a` that waits for it, what `b`
/// does then, and the summary in the end. `a` runs in a block, and with and without a timeout.
async fn no_deadlock(cases: &[(&str, &str, &str, &str, i32)]) {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(TABLES).await;
    for (trigger, first, statement, then, summary) in cases {
        let (create, drop) = match trigger.split_once(": ") {
            Some((when, function)) => (
                format!("CREATE TRIGGER g {when} FOR EACH ROW EXECUTE FUNCTION {function}()"),
                format!("DROP TRIGGER g ON {}", when.rsplit(' ').next().unwrap()),
            ),
            None => Default::default(),
        };
        for begin in ["BEGIN", "SET lock_timeout = '50s'", "RESET lock_timeout"] {
            let script = format!(
                "
                a: DELETE FROM item; INSERT INTO item VALUES (1, 0, 1), (2, 0, 2); \
                    INSERT INTO part VALUES (1, 1); UPDATE summary SET n = 0; {create}
                a: {begin}
                b: BEGIN; {first}
                a: {statement} => waits
                b: {then}; COMMIT
                a resumes
                a: COMMIT; TABLE summary => 1|{summary}
                a: RESET lock_timeout; {drop}"
            );
            sessions.run(&script).await;
        }
    }
}

#[tokio::test]
async fn a_row_is_locked_before_its_triggers_run() {
    let upsert = "INSERT INTO item VALUES (1) ON CONFLICT (id) DO UPDATE SET n = 5";
    let merge = "MERGE INTO item USING (VALUES (1)) v (k) ON id = k WHEN MATCHED THEN UPDATE SET n = 5";
    no_deadlock(&[
        ("BEFORE UPDATE ON item: adds", LOCK, UPDATE, UPDATE, 2),
        ("BEFORE UPDATE ON item: adds", LOCK, upsert, UPDATE, 2),
        ("BEFORE UPDATE ON item: adds", LOCK, merge, UPDATE, 2),
        ("BEFORE DELETE ON item: adds", LOCK, DELETE, TALLY, 2),
        ("AFTER UPDATE ON item: adds", LOCK, UPDATE, UPDATE, 2),
        ("BEFORE UPDATE ON item: locks", LOCK, UPDATE, UPDATE, 2),
        ("AFTER UPDATE ON item: locks", LOCK, UPDATE, UPDATE, 2),
    ])
    .await;
}

#[tokio::test]
async fn triggers_wait_for_references_and_cascades() {
    let (refer, parts) = ("INSERT INTO part VALUES (2, 1)", "SELECT FROM part FOR UPDATE");
    let (both, rekey) = (format!("{TALLY}; {UPDATE}"), "UPDATE item SET u = 9 WHERE id = 1");
    no_deadlock(&[
        ("BEFORE DELETE ON item: adds", refer, DELETE, both.as_str(), 2),
        ("BEFORE UPDATE ON item: adds", refer, rekey, UPDATE, 2),
        ("BEFORE DELETE ON item: refuses", UPDATE, DELETE, TALLY, 2),
        ("BEFORE DELETE ON part: adds", parts, DELETE, TALLY, 2),
        ("AFTER DELETE ON item: adds", parts, DELETE, TALLY, 2),
    ])
    .await;
}

#[tokio::test]
async fn the_parts_of_a_statement_lock_in_their_order() {
    let upsert = "INSERT INTO item VALUES (1) ON CONFLICT (id) DO UPDATE SET n = tally()";
    let with = format!("WITH later AS ({TALLY}) {UPDATE}");
    let merge = "MERGE INTO item USING (VALUES (1), (2)) v (k) ON id = k \
        WHEN MATCHED AND k = 1 THEN UPDATE SET n = 5 WHEN MATCHED THEN DELETE";
    let (add, rekey) = (
        "INSERT INTO item VALUES (3, 0, 11)",
        "UPDATE item SET u = u + 10 WHERE id < 3",
    );
    let second = "UPDATE item SET n = 5 WHERE id = 2; DELETE FROM item WHERE id = 3";
    let (other, refer) = ("INSERT INTO part VALUES (2, 2)", "INSERT INTO part VALUES (2, 1)");
    let retract = format!("{LOCK}; DELETE FROM part WHERE id = 2");
    no_deadlock(&[
        ("", LOCK, upsert, TALLY, 2),
        ("", LOCK, with.as_str(), TALLY, 2),
        ("", "LOCK summary", with.as_str(), UPDATE, 1),
        ("", LOCK, merge, second, 0),
        ("", add, rekey, second, 0),
        ("", other, refer, retract.as_str(), 0),
    ])
    .await;
}

#[tokio::test]
async fn skipped_and_undone_writes_wait_before_a_locking_clause() {
    let lock = "PERFORM FROM summary FOR UPDATE";
    let skip = format!("DO $$ BEGIN INSERT INTO item VALUES (1) ON CONFLICT DO NOTHING; {lock}; END $$");
    let undo = format!(
        "DO $$ DECLARE v int; BEGIN BEGIN {UPDATE} RETURNING n INTO v; RAISE 'undo'; \
            EXCEPTION WHEN raise_exception THEN END; {lock}; UPDATE summary SET n = n + v; END $$"
    );
    no_deadlock(&[
        ("", DELETE, skip.as_str(), TALLY, 1),
        ("", UPDATE, undo.as_str(), TALLY, 3),
    ])
    .await;
}

const AT_ONCE: &str = "BEGIN UPDATE t SET n = 0 WHERE id = 2; EXCEPTION WHEN deadlock_detected THEN END";

#[tokio::test]
async fn an_autocommit_statement_does_not_lock_an_undone_write() {
    let script = format!(
        "
        b: BEGIN; UPDATE t SET n = 5 WHERE id = 2
        a: DO $$ BEGIN BEGIN UPDATE t SET n = 0 WHERE id = 1; RAISE 'undo'; \
            EXCEPTION WHEN raise_exception THEN END; {AT_ONCE}; END $$ => waits
        b: SELECT n FROM t WHERE id = 1 FOR UPDATE NOWAIT => 10
        b: COMMIT
        a resumes"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn an_autocommit_statement_upgrades_the_lock_of_a_row_that_it_deletes() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run("a: DROP TABLE child").await;
    for first in [AT_ONCE, "PERFORM FROM t WHERE id = 2 FOR NO KEY UPDATE"] {
        let script = format!(
            "
            b: BEGIN; SELECT n FROM t WHERE id = 2 FOR KEY SHARE => 20
            a: DO $$ BEGIN {first}; DELETE FROM t WHERE id = 2; END $$ => waits
            b: COMMIT
            a resumes
            a: INSERT INTO t VALUES (2, 20, 2)"
        );
        sessions.run(&script).await;
    }
}
