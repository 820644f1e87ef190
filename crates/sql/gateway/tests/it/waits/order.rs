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
                    INSERT INTO part VALUES (0, 2), (1, 1); UPDATE summary SET n = 0; {create}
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
    let (refer, parts) = (
        "INSERT INTO part VALUES (2, 1)",
        "SELECT FROM part WHERE id = 1 FOR UPDATE",
    );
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
async fn foreign_keys_and_triggers_take_turns_row_by_row() {
    let (refer, reversed) = (
        "INSERT INTO part VALUES (2, 1), (3, 2)",
        "INSERT INTO part VALUES (2, 2), (3, 1)",
    );
    let second = "SELECT FROM item WHERE id = 2 FOR UPDATE";
    let [of_second, of_first] = [0, 1].map(|id| format!("SELECT FROM part WHERE id = {id} FOR UPDATE"));
    let (all, of_first, of_second) = ("DELETE FROM item", of_first.as_str(), of_second.as_str());
    no_deadlock(&[
        ("", second, reversed, LOCK, 0),
        ("AFTER INSERT ON part: adds", TALLY, refer, second, 3),
        ("AFTER INSERT ON part: locks", TALLY, refer, second, 3),
        ("AFTER INSERT ON part: adds", LOCK, refer, TALLY, 3),
        ("", of_first, all, of_second, 0),
        ("AFTER DELETE ON item: adds", TALLY, all, of_second, 3),
        ("AFTER DELETE ON item: locks", TALLY, all, of_second, 3),
        ("AFTER DELETE ON part: adds", of_second, all, TALLY, 3),
    ])
    .await;
}

#[tokio::test]
async fn the_name_of_a_trigger_can_put_it_before_foreign_keys() {
    let script = format!(
        "{TABLES}
        a: INSERT INTO item VALUES (1)
        a: CREATE TRIGGER \"Early\" AFTER INSERT ON part FOR EACH ROW EXECUTE FUNCTION adds()
        b: BEGIN; {TALLY}
        a: BEGIN; INSERT INTO part VALUES (1, 1) => waits
        b: {LOCK}; COMMIT
        a resumes
        a: COMMIT; TABLE summary => 1|2"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn the_cascades_of_one_row_precede_those_of_the_next() {
    let script = format!(
        "{TABLES}
        a: CREATE TABLE note (item int PRIMARY KEY REFERENCES item ON DELETE CASCADE)
        a: INSERT INTO item VALUES (1), (2); INSERT INTO part VALUES (1, 1), (2, 2); \
            INSERT INTO note VALUES (1), (2)
        b: BEGIN; SELECT FROM note WHERE item = 1 FOR UPDATE
        a: BEGIN; DELETE FROM item => waits
        b: SELECT id FROM part FOR UPDATE SKIP LOCKED => 2
        b: COMMIT
        a resumes
        a: COMMIT; SELECT count(*) FROM part => 0"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn cascades_with_triggers_before_them_run_row_by_row() {
    let script = format!(
        "{TABLES}
        a: CREATE TABLE note (item int PRIMARY KEY REFERENCES item ON DELETE CASCADE)
        a: CREATE TRIGGER g BEFORE DELETE ON note FOR EACH ROW EXECUTE FUNCTION adds()
        a: INSERT INTO item VALUES (1), (2); INSERT INTO part VALUES (1, 1), (2, 2); \
            INSERT INTO note VALUES (1), (2)
        b: BEGIN; {TALLY}
        a: BEGIN; DELETE FROM item => waits
        b: SELECT FROM part WHERE id = 2 FOR UPDATE; COMMIT
        a resumes
        a: COMMIT; SELECT n, (SELECT count(*) FROM part) FROM summary => 3|0
        a: INSERT INTO item SELECT generate_series(1, 300); INSERT INTO note SELECT id FROM item; \
            INSERT INTO part SELECT id, id FROM item
        a: DELETE FROM item
        a: SELECT n, (SELECT count(*) FROM part) FROM summary => 303|0"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_row_that_an_earlier_cascade_has_deleted_is_not_set_to_null() {
    let mut sessions = Sessions::read_committed().await;
    let tables = format!(
        "{TABLES}
        a: CREATE TABLE link (source int REFERENCES item ON DELETE SET NULL, \
            target int REFERENCES item ON DELETE CASCADE)
        a: CREATE TRIGGER g AFTER UPDATE ON link FOR EACH ROW EXECUTE FUNCTION adds()"
    );
    sessions.run(&tables).await;
    for (link, updates) in [("2, 1", 0), ("1, 2", 1), ("1, 1", 1)] {
        for (begin, end) in [("BEGIN;", "COMMIT;"), ("", "")] {
            let script = format!(
                "
                a: INSERT INTO item VALUES (1), (2); INSERT INTO link VALUES ({link}); UPDATE summary SET n = 0
                a: {begin} DELETE FROM item
                a: {end} SELECT n, (SELECT count(*) FROM link) FROM summary => {updates}|0"
            );
            sessions.run(&script).await;
        }
    }
}

/// The first foreign key refers to the second row that is deleted.
#[tokio::test]
async fn triggers_see_the_versions_of_a_row_in_their_order_when_two_cascades_change_it() {
    let script = format!(
        "{TABLES}
        a: CREATE TABLE link (source int REFERENCES item ON DELETE SET NULL, \
            target int REFERENCES item ON DELETE SET NULL)
        a: CREATE FUNCTION copies() RETURNS trigger LANGUAGE plpgsql AS \
            'BEGIN UPDATE summary SET n = num_nulls(NEW.source, NEW.target); RETURN NULL; END'
        a: CREATE TRIGGER g AFTER UPDATE ON link FOR EACH ROW EXECUTE FUNCTION copies()
        a: INSERT INTO item VALUES (1), (2); INSERT INTO link VALUES (2, 1)
        a: BEGIN; DELETE FROM item; COMMIT
        a: TABLE summary => 1|2"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_session_lock_follows_the_earlier_writes_of_its_routine() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(TABLES).await;
    sessions.run("a: INSERT INTO item VALUES (1, 0)").await;
    for (begin, end) in [("BEGIN;", "COMMIT;"), ("", "")] {
        for function in ["pg_advisory_lock", "pg_try_advisory_lock"] {
            let script = format!(
                "
                b: BEGIN; UPDATE item SET n = 10
                a: {begin} DO 'BEGIN UPDATE item SET n = n + 1; PERFORM {function}(1); END' => waits
                b: SELECT pg_try_advisory_lock(1), pg_advisory_unlock(1) => t|t
                b: COMMIT
                a resumes
                a: {end} SELECT n, pg_advisory_unlock(1) FROM item => 11|t
                b: SELECT pg_try_advisory_xact_lock(1) => t"
            );
            sessions.run(&script).await;
        }
    }
}

#[tokio::test]
async fn a_session_lock_follows_the_keys_that_its_routine_has_added() {
    let mut sessions = Sessions::read_committed().await;
    for (theirs, own) in [
        ("(5, 0, 5)", "INSERT INTO t VALUES (5, 0, 6)"),
        ("(7, 0, 7)", "INSERT INTO t VALUES (8, 0, 7)"),
        ("(9, 0, 9)", "UPDATE t SET u = 9 WHERE id = 1"),
    ] {
        let script = format!(
            "
            b: BEGIN; INSERT INTO t VALUES {theirs}
            a: DO 'BEGIN {own}; PERFORM pg_advisory_lock(1); END' => waits
            b: SELECT pg_advisory_xact_lock(1)
            b: ROLLBACK
            a resumes
            a: SELECT pg_advisory_unlock(1) => t"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_session_lock_follows_many_writes_and_handled_ones() {
    let mut sessions = Sessions::read_committed().await;
    let (add, lock) = ("INSERT INTO t VALUES", "SELECT pg_advisory_xact_lock(1)");
    for (theirs, own, then) in [
        ("@ (200)", "INSERT INTO t SELECT generate_series(101, 200)", lock),
        ("@ (5)", "@ (5) ON CONFLICT DO NOTHING", lock),
        (
            "@ (6)",
            "BEGIN @ (6); EXCEPTION WHEN unique_violation THEN END",
            lock,
        ),
        ("@ (7, 0, 7)", "@ (8, 0, 7) ON CONFLICT (u) DO NOTHING", "@ (8)"),
        ("DELETE FROM t WHERE id = 200", "UPDATE t SET n = 0", lock),
        (
            "DELETE FROM t WHERE id = 1",
            "INSERT INTO child VALUES (1, 1)",
            lock,
        ),
    ] {
        let script = format!(
            "
            b: BEGIN; {theirs}
            a: DO 'BEGIN {own}; PERFORM pg_advisory_lock(1); END' => waits
            b: {then}
            b: ROLLBACK
            a resumes
            a: SELECT pg_advisory_unlock(1) => t"
        );
        sessions.run(&script.replace('@', add)).await;
    }
}

#[tokio::test]
async fn a_session_lock_follows_the_writes_of_any_statement_that_reaches_it() {
    let mut sessions = Sessions::read_committed().await;
    let tables = "a: CREATE FUNCTION locks() RETURNS trigger LANGUAGE plpgsql \
            AS 'BEGIN PERFORM pg_advisory_lock(1); RETURN NULL; END'
        a: CREATE TABLE top (id int PRIMARY KEY); INSERT INTO top VALUES (1)
        a: CREATE TABLE middle (id int PRIMARY KEY REFERENCES top ON DELETE CASCADE)
        a: CREATE TABLE low (id int REFERENCES middle ON DELETE SET NULL)
        a: INSERT INTO middle VALUES (1); INSERT INTO low VALUES (1)
        a: CREATE TRIGGER g AFTER INSERT OR UPDATE ON low FOR EACH ROW EXECUTE FUNCTION locks()
        a: CREATE TABLE tree (id int PRIMARY KEY) PARTITION BY RANGE (id)
        a: CREATE TABLE leaf PARTITION OF tree DEFAULT
        a: CREATE TRIGGER g AFTER INSERT ON leaf FOR EACH ROW EXECUTE FUNCTION locks()";
    sessions.run(tables).await;
    let with = "WITH w AS (INSERT INTO t VALUES (5) RETURNING id)";
    for own in [
        format!("{with} SELECT pg_advisory_lock(1) FROM w"),
        format!("{with} INSERT INTO low SELECT NULL FROM w"),
        format!("{with} DELETE FROM top WHERE id < (TABLE w)"),
        "INSERT INTO tree VALUES (5)".to_owned(),
    ] {
        let script = format!(
            "
            b: BEGIN; INSERT INTO t VALUES (5); INSERT INTO leaf VALUES (5); SELECT pg_advisory_unlock(1) => t
            a: {own} => waits
            b: SELECT pg_try_advisory_xact_lock(1) => t
            b: ROLLBACK
            a resumes
            a: SELECT pg_advisory_unlock(1) => t
            a: DELETE FROM t WHERE id = 5"
        );
        sessions.run(&script).await;
    }
}

/// The key in `t` is written before the statement reaches the table whose rule locks.
#[tokio::test]
async fn a_session_lock_of_a_partition_or_a_cascade_follows_the_writes_before_it() {
    let mut sessions = Sessions::read_committed().await;
    let tables = "a: CREATE FUNCTION locks() RETURNS trigger LANGUAGE plpgsql \
            AS 'BEGIN PERFORM pg_advisory_lock(1); RETURN NULL; END'
        a: CREATE FUNCTION locked(n int) RETURNS int LANGUAGE plpgsql \
            AS 'BEGIN IF n > 1 THEN PERFORM pg_advisory_lock(1); END IF; RETURN 1; END'
        a: CREATE DOMAIN locking AS int CHECK (locked(VALUE) = 1)";
    sessions.run(tables).await;
    let tree = "CREATE TABLE top (id int) PARTITION BY RANGE (id); \
        CREATE TABLE low PARTITION OF top FOR VALUES FROM (0) TO (2); \
        CREATE TABLE leaf PARTITION OF top DEFAULT; INSERT INTO top VALUES (1)";
    let parent = "CREATE TABLE top (id int PRIMARY KEY); INSERT INTO top VALUES (0), (1)";
    let (follows, resets) = (
        "REFERENCES top ON UPDATE CASCADE",
        "REFERENCES top ON UPDATE SET DEFAULT",
    );
    let trigger = "CREATE TRIGGER g AFTER INSERT OR UPDATE ON leaf FOR EACH ROW EXECUTE FUNCTION locks()";
    let child =
        |column: String| format!("{parent}; CREATE TABLE leaf (id {column}); INSERT INTO leaf VALUES (1)");
    let (insert, update) = (
        "INSERT INTO top TABLE w",
        "UPDATE top SET id = (TABLE w) WHERE id = 1",
    );
    for (setup, own) in [
        (format!("{tree}; {trigger}"), insert),
        (format!("{tree}; {}", trigger.replace(" OR UPDATE", "")), update),
        (
            format!("{tree}; ALTER TABLE leaf ADD CHECK (locked(id) = 1)"),
            insert,
        ),
        (child(format!("int {follows} CHECK (locked(id) = 1)")), update),
        (child(format!("int {follows} CHECK (id::locking > 0)")), update),
        (child(format!("locking {follows}")), update),
        (
            format!(
                "CREATE TABLE top (id int) PARTITION BY RANGE (id); \
                CREATE TABLE low PARTITION OF top (PRIMARY KEY (id)) DEFAULT; INSERT INTO top VALUES (1); \
                CREATE TABLE leaf (id int REFERENCES low ON UPDATE CASCADE); INSERT INTO leaf VALUES (1); {trigger}"
            ),
            update,
        ),
        (
            child(format!("int {resets} DEFAULT (pg_advisory_lock(1) IS NULL)::int")),
            update,
        ),
        (
            format!(
                "{parent}; CREATE TABLE low (id int {follows}) PARTITION BY RANGE (id); \
                CREATE TABLE leaf PARTITION OF low DEFAULT; INSERT INTO low VALUES (1); {trigger}"
            ),
            update,
        ),
    ] {
        let script = format!(
            "a: {setup}
            b: BEGIN; INSERT INTO t VALUES (5)
            a: WITH w AS (INSERT INTO t VALUES (5) RETURNING id) {own} => waits
            b: SELECT pg_try_advisory_xact_lock(1) => t
            b: ROLLBACK
            a resumes
            a: SELECT pg_advisory_unlock(1) => t
            a: SELECT pg_advisory_unlock_all(); DELETE FROM t WHERE id = 5
            a: DROP TABLE IF EXISTS leaf, low, top CASCADE"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_plan_learns_that_a_partition_takes_a_session_lock() {
    let script = "a: CREATE FUNCTION locks() RETURNS trigger LANGUAGE plpgsql \
            AS 'BEGIN PERFORM pg_advisory_lock(1); RETURN NULL; END'
        a: CREATE TABLE top (id int) PARTITION BY RANGE (id); CREATE TABLE leaf PARTITION OF top DEFAULT
        a: PREPARE p (int) AS WITH w AS (INSERT INTO t VALUES ($1) RETURNING id) INSERT INTO top TABLE w
        a: EXECUTE p (6)
        a: EXECUTE p (7)
        b: CREATE TRIGGER g AFTER INSERT ON leaf FOR EACH ROW EXECUTE FUNCTION locks()
        b: BEGIN; INSERT INTO t VALUES (5)
        a: EXECUTE p (5) => waits
        b: SELECT pg_advisory_xact_lock(1)
        b: ROLLBACK
        a resumes
        a: SELECT pg_advisory_unlock(1) => t";
    read_committed(script).await;
}

#[tokio::test]
async fn a_session_lock_follows_no_key_that_was_undone() {
    let script = "
        b: SELECT pg_advisory_lock(1)
        a: DO $$ BEGIN BEGIN INSERT INTO t VALUES (5); RAISE 'undo'; \
            EXCEPTION WHEN raise_exception THEN END; PERFORM pg_advisory_lock(1); END $$ => waits
        b: BEGIN; INSERT INTO t VALUES (5); ROLLBACK
        b: SELECT pg_advisory_unlock(1) => t
        a resumes";
    read_committed(script).await;
}

/// `c` releases the row with the lower key while the commit waits for the one that it needs first.
#[tokio::test]
async fn a_commit_waits_for_deferred_references_in_their_order() {
    let script = format!(
        "{TABLES}
        a: CREATE TABLE note (item int REFERENCES item DEFERRABLE INITIALLY DEFERRED)
        a: INSERT INTO item VALUES (1), (2)
        b: BEGIN; SELECT FROM item WHERE id = 2 FOR UPDATE
        c: BEGIN; {LOCK}
        a: BEGIN; INSERT INTO note VALUES (2); INSERT INTO note VALUES (1)
        a: COMMIT => waits
        c: COMMIT
        a waits for b
        b: {LOCK}; COMMIT
        a resumes
        a: SELECT count(*) FROM note => 2"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn merge_locks_new_keys_in_the_order_of_its_source() {
    let merge = |source: &str, set: &str| {
        format!(
            "MERGE INTO item USING (VALUES {source}) v (k) ON id = k \
                WHEN MATCHED THEN UPDATE SET {set} WHEN NOT MATCHED THEN INSERT VALUES (k)"
        )
    };
    let (adds, rekeys) = (merge("(3), (2)", "n = 1"), merge("(1), (2)", "u = u + 10"));
    let add = "INSERT INTO item VALUES (3, 0, 11)";
    let second = "UPDATE item SET n = 5 WHERE id = 2; DELETE FROM item WHERE id = 3";
    no_deadlock(&[("", add, &adds, second, 0), ("", add, &rekeys, second, 0)]).await;
}

#[tokio::test]
async fn a_try_follows_the_earlier_writes_of_its_routine() {
    let after = |write: &str, lock: &str| format!("DO $$ BEGIN {write}; {lock}; {TALLY}; END $$");
    let (nowait, skip) = (
        "PERFORM FROM summary FOR UPDATE NOWAIT",
        "INSERT INTO item VALUES (1) ON CONFLICT DO NOTHING",
    );
    let skipping = after(UPDATE, "PERFORM FROM summary FOR UPDATE SKIP LOCKED");
    let advisory = after(UPDATE, "PERFORM pg_try_advisory_xact_lock(1)");
    no_deadlock(&[
        ("", LOCK, &after(UPDATE, nowait), TALLY, 2),
        ("", LOCK, &skipping, TALLY, 2),
        ("", LOCK, &after(UPDATE, "LOCK summary NOWAIT"), TALLY, 2),
        ("", LOCK, &advisory, "SELECT pg_advisory_xact_lock(1)", 1),
        ("", DELETE, &after(skip, nowait), TALLY, 2),
    ])
    .await;
}

/// Its commit waits briefly for `b` and `c`, then for `c` alone, and still finds the summary busy.
#[tokio::test]
async fn an_autocommit_statement_that_waits_long_locks_in_its_own_order() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(TABLES).await;
    sessions.run("a: INSERT INTO item VALUES (1, 0)").await;
    for (timeout, sum) in [("0", 32), ("'50s'", 34)] {
        let script = format!(
            "
            c: BEGIN; {LOCK}
            c: SELECT FROM t WHERE id = 1 FOR UPDATE
            b: BEGIN; {TALLY}; SAVEPOINT s; SELECT FROM t WHERE id = 2 FOR UPDATE
            a: SET lock_timeout = {timeout}
            a: DO 'BEGIN {UPDATE}; {TALLY}; UPDATE t SET n = n + 1 WHERE id < 3; END' => waits
            a waits for c
            b: ROLLBACK TO s
            c: COMMIT
            a waits for b
            b: SELECT FROM t WHERE id = 1 FOR UPDATE NOWAIT
            b: COMMIT
            a resumes
            a: SELECT sum(n) FROM t WHERE id < 3 => {sum}"
        );
        sessions.run(&script).await;
    }
    sessions.run("a: TABLE summary => 1|4").await;
}

/// If it gave up the first row again, writers that take turns with the two rows would starve it.
#[tokio::test]
async fn an_autocommit_statement_loses_its_place_only_once() {
    let mut sessions = Sessions::read_committed().await;
    for (timeout, sum) in [("0", 33), ("'50s'", 36)] {
        let script = format!(
            "
            b: BEGIN; SELECT FROM t WHERE id = 1 FOR UPDATE
            c: BEGIN; UPDATE t SET n = n + 1 WHERE id = 2
            a: SET lock_timeout = {timeout}
            a: UPDATE t SET n = n + 1 WHERE id < 3 => waits
            a waits for b
            b: COMMIT
            a waits for c
            b: SELECT FROM t WHERE id = 1 FOR UPDATE NOWAIT => error 55P03
            c: COMMIT
            a resumes
            a: SELECT sum(n) FROM t WHERE id < 3 => {sum}"
        );
        sessions.run(&script).await;
    }
}

/// The timeouts end before, with and after the brief wait for all rows.
#[tokio::test]
async fn lock_timeout_ends_the_wait_of_an_autocommit_statement_for_several_rows() {
    let mut sessions = Sessions::read_committed().await;
    for timeout_ms in [100, 750, 751] {
        let script = format!(
            "
            b: BEGIN; UPDATE t SET n = 0 WHERE id = 2
            a: SET lock_timeout = {timeout_ms}
            a: UPDATE t SET n = n + 1 WHERE id < 3 => error 55P03
            b: SELECT n FROM t WHERE id = 1 FOR UPDATE => 10
            b: ROLLBACK"
        );
        sessions.run(&script).await;
    }
}

/// The trigger waits, and runs again, after the statement has begun to lock its writes.
#[tokio::test]
async fn an_autocommit_statement_keeps_its_writes_when_its_deferred_trigger_restarts() {
    let script = format!(
        "{TABLES}
        a: CREATE CONSTRAINT TRIGGER g AFTER UPDATE ON t INITIALLY DEFERRED \
            FOR EACH ROW EXECUTE FUNCTION adds()
        b: BEGIN; SELECT FROM t WHERE id = 1 FOR UPDATE
        c: BEGIN; {TALLY}; SAVEPOINT s; SELECT FROM t WHERE id = 2 FOR UPDATE
        a: UPDATE t SET n = n + 1 WHERE id < 3 => waits
        a waits for b
        c: ROLLBACK TO s
        b: COMMIT
        a waits for c
        c: COMMIT
        a resumes
        a: SELECT sum(t.n), min(summary.n) FROM t, summary WHERE t.id < 3 => 32|3"
    );
    read_committed(&script).await;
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
