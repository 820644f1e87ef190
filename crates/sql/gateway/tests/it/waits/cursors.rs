//! A cursor or portal locks a row when it is fetched, and returns it as it is by then.

use futures::TryStreamExt;
use tokio_postgres::Transaction;

use super::script::{Sessions, by_default, connect, read_committed};

const FREE: &str = "SELECT id FROM t ORDER BY id FOR UPDATE SKIP LOCKED";
const OPEN: &str = "CREATE FUNCTION opened(k refcursor) RETURNS refcursor LANGUAGE plpgsql \
    AS $$ BEGIN OPEN k FOR SELECT n FROM t ORDER BY id FOR UPDATE; RETURN k; END $$";

#[tokio::test]
async fn a_cursor_locks_and_awaits_only_the_rows_that_it_passes() {
    let script = format!(
        "
        b: BEGIN; SELECT FROM t WHERE id = 4 FOR UPDATE
        a: BEGIN; DECLARE k CURSOR FOR SELECT id FROM t ORDER BY id FOR UPDATE
        c: {FREE} => 1 2 3
        c: BEGIN; LOCK t NOWAIT => error 55P03
        c: ROLLBACK
        a: FETCH k => 1
        a: UPDATE t SET n = 0 WHERE CURRENT OF k
        c: {FREE} => 2 3
        a: FETCH ABSOLUTE 3 k => 3
        c: {FREE}
        a: FETCH ALL k => waits
        b: COMMIT
        a resumes => 4
        a: COMMIT; SELECT n FROM t ORDER BY id => 0 20 30 40"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_fetch_rechecks_a_row_that_another_has_changed() {
    read_committed(
        "
        a: BEGIN; DECLARE k CURSOR FOR SELECT n + 1 FROM t WHERE n > 0 ORDER BY id FOR UPDATE
        b: DELETE FROM t WHERE id = 1; UPDATE t SET n = 0 WHERE id = 2; INSERT INTO t VALUES (5, 50)
        b: BEGIN; UPDATE t SET n = 300 WHERE id = 3
        a: FETCH k => waits
        b: COMMIT
        a resumes => 301
        a: UPDATE t SET n = n + 1 WHERE CURRENT OF k
        b: UPDATE t SET n = 400 WHERE id = 4
        a: SELECT n FROM t WHERE id = 4 => 400
        a: FETCH 5 k => 401
        a: COMMIT; SELECT n FROM t ORDER BY id => 0 301 400 50",
    )
    .await;
}

#[tokio::test]
async fn a_row_does_not_depend_on_later_writes_to_other_tables() {
    let has_child = "CREATE FUNCTION has_child(i int) RETURNS bool STABLE LANGUAGE plpgsql \
        AS $$ BEGIN RETURN EXISTS (SELECT FROM child WHERE parent = i); END $$";
    for rows in [
        "t JOIN child ON parent = t.id",
        "t WHERE id IN (SELECT parent FROM child)",
        "t WHERE has_child(id)",
    ] {
        let script = format!(
            "
            a: {has_child}; INSERT INTO child VALUES (1, 1)
            b: BEGIN; UPDATE t SET n = 100 WHERE id = 1
            a: BEGIN; DECLARE k CURSOR FOR SELECT n FROM {rows} FOR UPDATE OF t; DELETE FROM child; FETCH ALL k => waits
            b: COMMIT
            a resumes => 100
            a: COMMIT"
        );
        read_committed(&script).await;
    }
}

#[tokio::test]
async fn a_recheck_knows_new_labels() {
    read_committed(
        "
        a: CREATE TYPE e AS ENUM ('old'); ALTER TABLE t ADD v e DEFAULT 'old'
        a: BEGIN; DECLARE k CURSOR FOR SELECT v FROM t WHERE n = 20 FOR UPDATE
        b: ALTER TYPE e ADD VALUE 'new'
        b: UPDATE t SET v = 'new'
        a: FETCH k => new
        a: COMMIT",
    )
    .await;
}

/// In PostgreSQL, REINDEX waits for the cursor.
#[tokio::test]
async fn a_recheck_outlasts_the_index_of_its_query() {
    by_default(
        "
        a: CREATE UNIQUE INDEX i ON t (n); SET meridian.read_committed = on
        a: BEGIN; DECLARE k CURSOR FOR SELECT u FROM t WHERE n = 20 FOR UPDATE
        b: REINDEX TABLE t
        b: UPDATE t SET u = 22 WHERE id = 2
        a: FETCH k => 22
        a: COMMIT",
    )
    .await;
}

#[tokio::test]
async fn a_join_that_repeats_a_changed_row_misses_none_of_its_partners() {
    read_committed(
        "
        a: INSERT INTO child VALUES (1, 2), (2, 2), (3, 2)
        b: BEGIN; UPDATE t SET n = 200 WHERE id = 2
        a: BEGIN; DECLARE k CURSOR FOR SELECT n + c.id FROM t JOIN child c ON parent = t.id ORDER BY c.id FOR UPDATE OF t; FETCH k => waits
        b: COMMIT
        a resumes => 201
        a: DELETE FROM child WHERE id = 1; FETCH ALL k => 202 203
        a: COMMIT",
    )
    .await;
}

#[tokio::test]
async fn a_cursor_takes_one_job_of_a_queue_at_a_time() {
    for mut sessions in [Sessions::read_committed().await, Sessions::by_default().await] {
        let script = format!(
            "
            a: BEGIN; DECLARE k CURSOR FOR {FREE}; FETCH k => 1
            a: DELETE FROM t WHERE CURRENT OF k
            b: BEGIN; DECLARE k CURSOR FOR {FREE}; FETCH k => 2
            b: DELETE FROM t WHERE CURRENT OF k
            a: FETCH k => 3
            b: FETCH ALL k => 4
            a: FETCH k
            a: COMMIT
            b: COMMIT; SELECT id FROM t ORDER BY id => 3 4"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_cursor_skips_the_rows_that_its_transaction_has_written() {
    for mut sessions in [Sessions::read_committed().await, Sessions::by_default().await] {
        let routine = "DO $$ DECLARE k CURSOR FOR SELECT id FROM t ORDER BY id FOR UPDATE; x int; \
            k2 CURSOR FOR TABLE t ORDER BY id FOR SHARE; \
            BEGIN OPEN k; DELETE FROM t WHERE id < 3; FETCH k INTO x; ASSERT x = 3, x; \
            FOR r IN k2 LOOP DELETE FROM t; ASSERT r.id = 3; END LOOP; END $$";
        let script = format!(
            "
            a: BEGIN; UPDATE t SET n = 1 WHERE id = 1; DECLARE k CURSOR FOR SELECT id FROM t ORDER BY id FOR UPDATE
            a: UPDATE t SET n = n WHERE id = 2; SAVEPOINT s; DELETE FROM t WHERE id = 3; ROLLBACK TO s
            a: FETCH 2 k => 1 3
            a: FETCH ABSOLUTE 3 k => 4
            a: ROLLBACK; BEGIN; {routine}; ROLLBACK"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_routine_locks_few_rows_beyond_those_that_it_fetches() {
    let open = "CREATE FUNCTION head(k refcursor, count int) RETURNS int LANGUAGE plpgsql AS $$ DECLARE x int; \
        BEGIN OPEN k FOR SELECT n FROM t ORDER BY id FOR UPDATE; \
        FOR i IN 1..count LOOP FETCH k INTO x; END LOOP; RETURN x; END $$";
    let next = "CREATE FUNCTION next(k refcursor) RETURNS int LANGUAGE plpgsql \
        AS $$ DECLARE x int; BEGIN FETCH k INTO x; RETURN x; END $$";
    let script = format!(
        "
        a: {open}; {next}
        a: BEGIN; SELECT head('k', 2) => 20
        c: {FREE} => 3 4
        b: BEGIN; UPDATE t SET n = 300 WHERE id = 3
        a: SELECT next('k') => waits
        b: COMMIT
        a resumes => 300
        a: FETCH k => 40
        a: COMMIT
        b: BEGIN; SELECT FROM t WHERE id = 4 FOR UPDATE
        a: DO $$ DECLARE k CURSOR FOR TABLE t ORDER BY id FOR UPDATE; BEGIN FOR r IN k LOOP EXIT; END LOOP; END $$"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_loop_of_a_procedure_stops_locking_at_its_exit() {
    read_committed(
        "
        a: INSERT INTO t SELECT generate_series(5, 100)
        b: BEGIN; SELECT FROM t WHERE id = 100 FOR UPDATE
        a: DO $$ DECLARE x int; BEGIN FOR x IN SELECT id FROM t ORDER BY id FOR UPDATE LOOP EXIT; END LOOP; COMMIT; END $$",
    )
    .await;
}

#[tokio::test]
async fn a_fetch_that_waits_in_a_procedure_or_a_stable_function_gets_the_new_row() {
    let next = "CREATE FUNCTION next() RETURNS int STABLE LANGUAGE plpgsql \
        AS $$ DECLARE k refcursor := 'k'; x int; BEGIN FETCH k INTO x; RETURN x; END $$";
    let script = format!(
        "
        a: {OPEN}; {next}
        b: BEGIN; UPDATE t SET n = 200 WHERE id = 2
        a: DO $$ DECLARE k refcursor; x int; BEGIN COMMIT; k := opened('k'); MOVE k; FETCH k INTO x; UPDATE t SET n = x + 1 WHERE id = 2; END $$ => waits
        b: COMMIT
        a resumes
        b: BEGIN; UPDATE t SET n = n + 1 WHERE id = 2
        a: DO $$ BEGIN COMMIT; PERFORM opened('k'); PERFORM next(); ASSERT next() = 202; END $$ => waits
        b: COMMIT
        a resumes
        b: BEGIN; UPDATE t SET n = n + 1 WHERE id = 2
        a: BEGIN; SELECT opened('k') => k
        a: SELECT next() => 10
        a: SELECT next() => waits
        b: COMMIT
        a resumes => 203
        a: COMMIT"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_cursor_that_has_ended_survives_a_replay() {
    let script = format!(
        "
        a: INSERT INTO child VALUES (1, 1)
        a: BEGIN; DECLARE k CURSOR FOR {FREE}; FETCH ALL k => 1 2 3 4
        b: UPDATE child SET parent = NULL
        a: SELECT parent IS NULL FROM child FOR UPDATE => t
        a: FETCH k
        a: COMMIT"
    );
    by_default(&script).await;
}

/// PostgreSQL refuses all of this.
#[tokio::test]
async fn the_cursor_of_a_routine_goes_back_and_outlasts_a_commit() {
    let script = format!(
        "
        a: {OPEN}; SET meridian.read_committed = on
        a: BEGIN; SELECT opened('k') => k
        b: DELETE FROM t WHERE id = 2; UPDATE t SET n = n + 1 WHERE id > 2
        a: FETCH 2 k => 10 31
        a: UPDATE t SET n = 0 WHERE CURRENT OF k
        a: FETCH PRIOR k => 10
        c: {FREE}
        a: FETCH ALL k => 31 41
        a: FETCH LAST k => 41
        a: DELETE FROM t WHERE CURRENT OF k
        a: COMMIT; SELECT n FROM t ORDER BY id => 10 0
        a: DO $$ DECLARE k refcursor := opened('k'); x int; BEGIN COMMIT; FETCH k INTO x; ASSERT x = 10; END $$"
    );
    by_default(&script).await;
}

/// PostgreSQL refuses the COMMIT.
#[tokio::test]
async fn a_loop_keeps_its_rows_if_a_dynamic_statement_commits() {
    let query = "SELECT 0 UNION ALL SELECT id FROM t WHERE id = 5";
    let script = format!(
        "a: DO $$ DECLARE x int; BEGIN INSERT INTO t VALUES (5); FOR x IN {query} LOOP \
        EXECUTE 'DO $x$ BEGIN COMMIT; END $x$'; END LOOP; ASSERT x = 5; END $$"
    );
    by_default(&script).await;
}

#[tokio::test]
async fn a_cursor_returns_the_unchanged_rows_of_a_bulk_load() {
    for mut sessions in [Sessions::read_committed().await, Sessions::by_default().await] {
        let script = "
            a: BEGIN; CREATE TABLE copy AS TABLE t; SELECT count(*) FROM copy => 4
            a: DECLARE k CURSOR FOR SELECT id FROM copy ORDER BY id FOR UPDATE
            b: INSERT INTO child VALUES (1)
            a: DELETE FROM copy WHERE id = 3; FETCH ALL k => 1 2 4
            a: COMMIT";
        sessions.run(script).await;
    }
}

#[tokio::test]
async fn a_cursor_takes_single_rows_from_a_queue_whatever_its_query() {
    for query in [
        "SELECT t.id FROM t JOIN t u USING (id) ORDER BY t.id FOR UPDATE OF t",
        "SELECT id FROM t WHERE EXISTS (SELECT FROM t u WHERE u.id = t.id) ORDER BY id FOR UPDATE",
        "WITH u AS (SELECT id FROM t) SELECT id FROM t WHERE id IN (TABLE u) ORDER BY id FOR UPDATE",
        "SELECT id FROM t ORDER BY id + random() / 2 FOR UPDATE",
    ] {
        let script = format!(
            "
            a: BEGIN; DECLARE k CURSOR FOR {query} SKIP LOCKED
            a: FETCH k => 1
            a: UPDATE t SET n = 0 WHERE id = 1
            b: {FREE} => 2 3 4
            b: DELETE FROM t WHERE id = 2
            b: BEGIN; SELECT FROM t WHERE id = 3 FOR UPDATE
            a: FETCH ALL k => 4
            b: {FREE} => 3
            a: COMMIT
            b: COMMIT"
        );
        read_committed(&script).await;
        by_default(&script).await;
    }
}

#[tokio::test]
async fn a_queue_with_a_join_returns_no_row_that_another_has_finished() {
    let script = "
        a: BEGIN; DECLARE k CURSOR FOR SELECT t.id FROM t JOIN t u USING (id) WHERE t.n > 0 \
            ORDER BY t.id FOR UPDATE OF t SKIP LOCKED
        a: FETCH k => 1
        b: UPDATE t SET n = 0 WHERE id = 2
        a: FETCH ALL k => 3 4
        a: COMMIT";
    read_committed(script).await;
    by_default(script).await;
}

async fn fetch(transaction: &Transaction<'_>, portal: &tokio_postgres::Portal, limit: i32) -> Vec<i32> {
    let rows = transaction.query_portal(portal, limit).await.unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

#[tokio::test]
async fn a_portal_locks_the_rows_of_each_part() {
    for wait in ["", "SKIP LOCKED"] {
        let mut sessions = Sessions::read_committed().await;
        let mut client = connect(sessions.config()).await;
        let transaction = client.transaction().await.unwrap();
        let query = format!("SELECT n FROM t WHERE n > $1 ORDER BY id FOR UPDATE {wait}");
        let portal = transaction.bind(&query, &[&0]).await.unwrap();
        assert_eq!(fetch(&transaction, &portal, 1).await, [10]);
        transaction
            .batch_execute("UPDATE t SET n = 1 WHERE id = 1")
            .await
            .unwrap();
        let script = format!("b: {FREE} => 2 3 4\nb: UPDATE t SET n = 100 * (id - 2) WHERE id IN (2, 3)");
        sessions.run(&script).await;
        assert_eq!(fetch(&transaction, &portal, 1).await, [100]);
        sessions.run("b: UPDATE t SET n = 400 WHERE id = 4").await;
        assert_eq!(fetch(&transaction, &portal, 0).await, [400]);
        transaction.commit().await.unwrap();
    }
}

const ALL: &str = "BEGIN; DECLARE k CURSOR FOR SELECT id, n FROM t WHERE id < 100 ORDER BY id FOR UPDATE";

#[tokio::test]
async fn a_fetch_follows_a_row_to_its_new_primary_key() {
    let script = format!(
        "
        a: {ALL}
        b: BEGIN; UPDATE t SET id = 5 WHERE id = 1
        a: FETCH k => waits
        b: COMMIT
        a resumes => 5|10
        c: {FREE} => 2 3 4
        a: UPDATE t SET n = 11 WHERE CURRENT OF k
        b: UPDATE t SET id = 6 WHERE id = 2
        b: BEGIN; UPDATE t SET id = 7, n = 21 WHERE id = 6
        a: FETCH k => waits
        b: COMMIT
        a resumes => 7|21
        b: UPDATE t SET id = 8 WHERE id = 3
        a: UPDATE t SET n = 31 WHERE id = 8; DELETE FROM t WHERE CURRENT OF k; FETCH k => 4|40
        a: UPDATE t SET n = 41 WHERE CURRENT OF k
        a: COMMIT; SELECT id, n FROM t ORDER BY id => 4|41 5|11 8|31"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn each_row_comes_once_whatever_keys_it_has_had() {
    let moved = |pairs: &[(u8, u8)], separator: &str| {
        let update = |(old, new): &(u8, u8)| format!("UPDATE t SET id = {new} WHERE id = {old}");
        pairs.iter().map(update).collect::<Vec<_>>().join(separator)
    };
    let mut histories = vec![
        ("UPDATE t SET id = id - 1".to_owned(), "0|10 1|20 2|30 3|40"),
        (moved(&[(1, 100)], ""), "2|20 3|30 4|40"),
        (
            "BEGIN; SAVEPOINT s; UPDATE t SET id = 5 WHERE id = 1; ROLLBACK TO s; \
            UPDATE t SET id = 6 WHERE id = 1; INSERT INTO t VALUES (1, 0), (5, 0); COMMIT"
                .to_owned(),
            "6|10 2|20 3|30 4|40",
        ),
        (
            "INSERT INTO t VALUES (1) ON CONFLICT (id) DO UPDATE SET id = 5; \
            MERGE INTO t USING (SELECT 2 AS old) s ON id = old WHEN MATCHED THEN UPDATE SET id = 6"
                .to_owned(),
            "5|10 6|20 3|30 4|40",
        ),
    ];
    // In one transaction, and in several.
    for then in ["; ", "\nb: "] {
        let deleted = |id: u8, pair| format!("DELETE FROM t WHERE id = {id}{then}{}", moved(&[pair], ""));
        histories.extend([
            (moved(&[(1, 9), (2, 1), (9, 2)], then), "2|10 1|20 3|30 4|40"),
            (moved(&[(2, 9), (1, 2)], then), "2|10 9|20 3|30 4|40"),
            (moved(&[(1, 9), (9, 1), (1, 9)], then), "9|10 2|20 3|30 4|40"),
            (moved(&[(1, 9), (9, 1), (1, 5)], then), "5|10 2|20 3|30 4|40"),
            (deleted(1, (2, 1)), "1|20 3|30 4|40"),
            (deleted(2, (1, 2)), "2|10 3|30 4|40"),
        ]);
    }
    let mut sessions = Sessions::read_committed().await;
    for (history, expected) in histories {
        let script = format!(
            "
            a: {ALL}
            b: {history}
            a: FETCH ALL k => {expected}
            a: COMMIT; DELETE FROM t; INSERT INTO t SELECT i, 10 * i FROM generate_series(1, 4) i"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_fetch_follows_a_cascade_and_tells_equal_rows_apart() {
    read_committed(
        "
        a: CREATE TABLE only_key (id int PRIMARY KEY REFERENCES t ON UPDATE CASCADE)
        a: INSERT INTO only_key VALUES (1), (2), (3)
        a: BEGIN; DECLARE k CURSOR FOR TABLE only_key ORDER BY id FOR SHARE
        b: UPDATE t SET id = id - 1
        a: FETCH k => 0
        a: FETCH ALL k => 1 2
        a: COMMIT",
    )
    .await;
}

#[tokio::test]
async fn a_moved_row_is_locked_as_the_clause_says() {
    for (clause, expected) in [("NOWAIT", "error 55P03"), ("SKIP LOCKED", "6|20")] {
        let script = format!(
            "
            a: {ALL} {clause}
            b: UPDATE t SET id = id + 4 WHERE id < 3
            b: BEGIN; SELECT FROM t WHERE id = 5 FOR SHARE
            a: FETCH k => {expected}"
        );
        read_committed(&script).await;
    }
}

#[tokio::test]
async fn a_routine_updates_the_rows_that_it_has_followed() {
    read_committed(
        "
        b: BEGIN; UPDATE t SET id = id + 10 WHERE id IN (2, 3)
        a: CREATE FUNCTION pass(k refcursor) RETURNS int LANGUAGE plpgsql AS $$ DECLARE x int; BEGIN \
            FETCH k INTO x; EXECUTE 'UPDATE t SET n = 0 WHERE CURRENT OF k'; RETURN x; END $$
        a: BEGIN; DECLARE k CURSOR FOR SELECT id FROM t ORDER BY id FOR UPDATE
        a: SELECT pass('k') FROM generate_series(1, 3) => waits
        b: COMMIT
        a resumes => 1 12 13
        a: COMMIT; SELECT id FROM t WHERE n = 0 ORDER BY id => 1 12 13",
    )
    .await;
}

/// PostgreSQL refuses an update that needs a key before it has freed it.
#[tokio::test]
async fn rows_that_wait_for_their_keys_move_at_once() {
    let script = format!(
        "
        a: SET meridian.read_committed = on
        a: {ALL}
        b: SET meridian.spill_rows = 2; UPDATE t SET id = id + 1
        a: FETCH ALL k => 2|10 3|20 4|30 5|40"
    );
    by_default(&script).await;
}

const LONG: &str = "
    a: CREATE TABLE long (id text PRIMARY KEY, n int)
    a: INSERT INTO long VALUES ('short', 1), (repeat('x', 2100) || 'a', 2), (repeat('x', 2100) || 'b', 3)";

#[tokio::test]
async fn a_fetch_follows_a_long_primary_key() {
    let mut sessions = Sessions::read_committed().await;
    for (change, expected) in [
        ("id = repeat('y', 2100) WHERE n = 1", "1|2100 2|2101 3|2101"),
        ("id = repeat('x', 2200) WHERE n = 1", "1|2200 2|2101 3|2101"),
        ("id = 'tiny' WHERE n = 2", "1|5 2|4 3|2101"),
        ("id = id || 'c' WHERE n = 2", "1|5 2|2102 3|2101"),
        ("id = repeat('y', 2200) WHERE n = 3", "1|5 2|2101 3|2200"),
    ] {
        let script = format!(
            "{LONG}
            a: BEGIN; DECLARE k CURSOR FOR SELECT n, length(id) FROM long ORDER BY n FOR UPDATE
            b: UPDATE long SET {change}
            a: FETCH ALL k => {expected}
            a: COMMIT; DROP TABLE long"
        );
        sessions.run(&script).await;
    }
}

/// PostgreSQL follows these too.
#[tokio::test]
async fn a_fetch_fails_if_it_cannot_tell_changed_long_keys_apart() {
    let script = format!(
        "{LONG}
        a: SET meridian.read_committed = on
        a: BEGIN; DECLARE k CURSOR FOR SELECT n FROM long FOR UPDATE
        b: UPDATE long SET id = id || 'c'
        a: FETCH ALL k => error 40001"
    );
    by_default(&script).await;
}

#[tokio::test]
async fn a_cursor_locks_all_rows_first_below_cluster_version_16() {
    let mut sessions = Sessions::relayed().await;
    sessions.cluster().relay.set_version(15);
    let script = format!(
        "
        a: SET meridian.read_committed = on
        a: {ALL}
        b: {FREE}
        b: BEGIN; UPDATE t SET id = 5 WHERE id = 1; COMMIT => waits
        a: FETCH k => 1|10
        a: COMMIT
        b resumes"
    );
    sessions.run(&script).await;
}

fn fetcher(volatility: &str) -> String {
    format!(
        "CREATE OR REPLACE FUNCTION next() RETURNS int {volatility} LANGUAGE plpgsql \
        AS $$ DECLARE k refcursor := 'k'; x int; y int; BEGIN FETCH k INTO x, y; RETURN y; END $$"
    )
}

#[tokio::test]
async fn copy_sends_a_row_as_it_is_when_it_is_locked() {
    let mut sessions = Sessions::read_committed().await;
    let lock = "SELECT n FROM t WHERE id = 1 FOR UPDATE";
    let update = "UPDATE t SET n = n WHERE id = 1 RETURNING n";
    for (before, volatility, query) in [
        (ALL, "STABLE", "SELECT next()"),
        (ALL, "VOLATILE", "SELECT next()"),
        (ALL, "STABLE", lock),
        (ALL, "STABLE", update),
        ("RESET work_mem", "STABLE", lock),
        ("RESET work_mem", "STABLE", update),
    ] {
        let script = format!(
            "
            a: {}; UPDATE t SET n = 10 WHERE id = 1
            a: {before}
            b: BEGIN; UPDATE t SET n = 11 WHERE id = 1",
            fetcher(volatility)
        );
        sessions.run(&script).await;
        let copied = async {
            let copy = format!("COPY ({query}) TO STDOUT");
            let stream = sessions.client("a").copy_out(&copy).await.unwrap();
            stream.try_collect::<Vec<_>>().await.unwrap().concat()
        };
        let commit = async {
            let waits = "SELECT count(*) > 0 FROM pg_stat_activity \
                WHERE datname = current_database() AND cardinality(pg_blocking_pids(pid)) > 0";
            super::script::eventually(sessions.client("c"), waits, "t").await;
            sessions.client("b").batch_execute("COMMIT").await.unwrap();
        };
        assert_eq!(tokio::join!(copied, commit).0, b"11\n", "{volatility} {query}");
        sessions.run("a: COMMIT").await;
    }
}

#[tokio::test]
async fn a_volatile_cursor_that_fetches_gets_a_row_as_it_is_when_it_is_locked() {
    for (volatility, value) in [
        ("VOLATILE", "next()"),
        ("STABLE", "next() + floor(random())::int"),
        ("VOLATILE", "logged()"),
    ] {
        let script = format!(
            "
            a: {}; CREATE TABLE log (n int)
            a: CREATE FUNCTION fill() RETURNS trigger LANGUAGE plpgsql \
                AS 'BEGIN NEW.n := next(); RETURN NEW; END'
            a: CREATE TRIGGER fill BEFORE INSERT ON log FOR EACH ROW EXECUTE FUNCTION fill()
            a: CREATE FUNCTION logged() RETURNS int LANGUAGE sql AS 'INSERT INTO log VALUES (0) RETURNING n'
            a: {ALL}
            a: DECLARE h CURSOR FOR SELECT random()
            c: {FREE} => 1 2 3 4
            b: BEGIN; UPDATE t SET n = n + 1 WHERE id < 3
            a: DECLARE v CURSOR FOR SELECT {value} FROM generate_series(1, 2); FETCH ALL v => waits
            b: COMMIT
            a resumes => 11 21
            a: COMMIT",
            fetcher(volatility)
        );
        read_committed(&script).await;
    }
}

#[tokio::test]
async fn a_conflict_on_a_pointer_is_not_blamed_on_a_table_lock() {
    let mut sessions = Sessions::by_default().await;
    // Without a foreign key, the row has no guard key to conflict on.
    let script = "
        a: DROP TABLE child
        a: BEGIN; SELECT min(id) FROM t => 1
        b: UPDATE t SET id = 5 WHERE id = 1
        a: LOCK t; INSERT INTO t VALUES (6, 60)";
    sessions.run(script).await;
    let error = sessions.client("a").batch_execute("COMMIT").await.unwrap_err();
    let detail = error.as_db_error().unwrap().detail().unwrap();
    assert!(detail.starts_with("Another transaction has changed"), "{detail}");
}

/// Each row of `t` has a child with the same id, and the last one a second.
const CHILDREN: &str = "INSERT INTO child VALUES (1, 1), (2, 2), (3, 3), (4, 4), (5, 4)";

#[tokio::test]
async fn a_fetch_locks_and_rechecks_one_row_whatever_the_query() {
    let mut sessions = Sessions::read_committed().await;
    let setup = format!(
        "a: {CHILDREN}; CREATE VIEW v AS SELECT t.id, n FROM t JOIN child c ON c.id = t.id
        a: CREATE VIEW hiding WITH (security_barrier) AS SELECT * FROM t WHERE n > 0 AND id IN (SELECT id FROM child)
        a: CREATE FUNCTION same(i int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN i; END'
        a: CREATE FUNCTION children() RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN RETURN count(*) FROM child; END'"
    );
    sessions.run(&setup).await;
    for query in [
        "SELECT n FROM t WHERE n > 0 ORDER BY id LIMIT 3 FOR UPDATE",
        "SELECT n FROM t WHERE n > 0 ORDER BY id + 1 OFFSET 0 FOR UPDATE",
        "SELECT n FROM t JOIN child USING (id) WHERE n > 0 ORDER BY id FOR UPDATE",
        "SELECT n FROM child JOIN t USING (id) WHERE n > parent ORDER BY id LIMIT 3 FOR UPDATE OF t",
        "SELECT n FROM t LEFT JOIN child c ON c.id = n WHERE n > 0 ORDER BY t.id FOR UPDATE OF t",
        "SELECT n FROM child c RIGHT JOIN t ON c.id = n WHERE n > 0 ORDER BY t.id FOR UPDATE OF t",
        "SELECT n FROM t, generate_series(1, 9) i WHERE id = i AND n > i ORDER BY id FOR UPDATE OF t",
        "SELECT n FROM t JOIN (SELECT parent, count(*) FROM child GROUP BY 1) s ON parent = id AND n > count \
            ORDER BY id FOR UPDATE OF t",
        "SELECT n FROM t, LATERAL (SELECT FROM child c WHERE c.id = t.id AND c.id < n) s ORDER BY id FOR UPDATE OF t",
        "SELECT n FROM t WHERE EXISTS (SELECT FROM child c WHERE c.id = t.id AND c.id < n) ORDER BY id FOR UPDATE",
        "SELECT (SELECT n FROM child WHERE id = 1) FROM t WHERE n > (SELECT min(id) FROM child) ORDER BY id FOR UPDATE",
        "WITH c AS MATERIALIZED (TABLE child) SELECT n FROM t JOIN c USING (id) \
            WHERE n > (SELECT count(*) FROM c) ORDER BY id FOR UPDATE OF t",
        "SELECT n FROM (SELECT * FROM t WHERE n > 0 ORDER BY id FOR UPDATE) s",
        "SELECT n FROM v WHERE n > 0 ORDER BY id FOR UPDATE",
        "SELECT same(n) FROM t WHERE same(n) > 0 ORDER BY id FOR UPDATE",
        "SELECT n FROM t WHERE n > children() ORDER BY id LIMIT 3 FOR UPDATE",
    ] {
        let script = format!(
            "
            a: UPDATE t SET n = 10 * id
            a: BEGIN; DECLARE k CURSOR FOR {query}
            c: {FREE} => 1 2 3 4
            a: FETCH k => 10
            c: {FREE} => 2 3 4
            b: BEGIN; UPDATE t SET n = 300 * (id - 2) WHERE id IN (2, 3)
            a: FETCH k => waits
            b: COMMIT
            a resumes => 300
            c: {FREE} => 4
            a: FETCH ALL k => 40
            a: COMMIT"
        );
        sessions.run(&script).await;
    }
    let hidden = "
        a: BEGIN; DECLARE k CURSOR FOR SELECT id FROM hiding, (VALUES (1)) one WHERE id > 2 AND 600 / n > 0 FOR UPDATE OF hiding
        b: UPDATE t SET n = 0 WHERE id = 3
        a: FETCH ALL k => 4";
    sessions.run(hidden).await;
}

#[tokio::test]
async fn a_recheck_keeps_the_rows_of_unlocked_tables() {
    let script = format!(
        "
        a: {CHILDREN}
        a: BEGIN; DECLARE k CURSOR FOR SELECT n, c.id, coalesce(one, 0) FROM t \
            LEFT JOIN (SELECT *, 1 AS one FROM child WHERE id > 1) c ON parent = u ORDER BY t.id, c.id FOR UPDATE OF t
        b: UPDATE t SET n = n + 1; UPDATE t SET u = 9 WHERE id = 2; UPDATE t SET u = 2 WHERE id = 1
        b: DELETE FROM child WHERE id = 3; UPDATE child SET id = 6 WHERE id = 5
        a: FETCH 3 k => 11|NULL|0 21|NULL|0 31|3|1
        c: SELECT count(*) FROM (SELECT FROM child FOR UPDATE NOWAIT) free => 4
        a: FETCH ALL k => 41|4|1 41|5|1"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_recheck_takes_the_newest_row_of_each_locked_table() {
    let script = format!(
        "
        a: {CHILDREN}; ALTER TABLE child DROP CONSTRAINT child_parent_fkey; INSERT INTO child VALUES (6, 4)
        a: BEGIN; DECLARE k CURSOR FOR SELECT c.id, n FROM child c JOIN t ON parent = u ORDER BY c.id \
            FOR UPDATE OF c FOR SHARE OF t
        a: FETCH k => 1|10
        c: SELECT id FROM child ORDER BY id FOR UPDATE SKIP LOCKED => 2 3 4 5 6
        b: UPDATE child SET parent = 1 WHERE id = 2; DELETE FROM child WHERE id = 5
        b: BEGIN; UPDATE child SET id = 13, parent = 7 WHERE id = 3; UPDATE t SET id = 8, n = 31, u = 7 WHERE id = 3
        a: FETCH k => waits
        b: COMMIT
        a resumes => 13|31
        c: SELECT FROM t WHERE id = 8 FOR UPDATE NOWAIT => error 55P03
        c: SELECT id FROM t WHERE id = 8 FOR SHARE NOWAIT => 8
        a: DELETE FROM child WHERE CURRENT OF k RETURNING id => 13
        b: UPDATE t SET n = 41 WHERE id = 4
        a: FETCH ALL k => 4|41 6|41"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_subquery_of_a_recheck_sees_what_the_query_has_seen() {
    read_committed(
        "
        a: INSERT INTO child VALUES (1), (2)
        a: BEGIN; INSERT INTO child VALUES (4)
        a: DECLARE k CURSOR FOR SELECT n, (SELECT sum(id) FROM child WHERE id < n), \
            (SELECT sum(n) FROM t other WHERE other.id <= t.id) FROM t WHERE id < 3 ORDER BY id FOR UPDATE
        a: DELETE FROM child WHERE id IN (1, 4); INSERT INTO child VALUES (8)
        b: DELETE FROM child WHERE id = 2; INSERT INTO child VALUES (16); UPDATE t SET n = 3 WHERE id = 1
        b: UPDATE t SET n = 100 WHERE id = 2
        a: FETCH ALL k => 3|3|10 100|7|30",
    )
    .await;
}

/// The new index has no entries in that snapshot.
#[tokio::test]
async fn a_stable_function_of_a_recheck_sees_what_the_query_has_seen() {
    let script = format!(
        "
        a: {CHILDREN}; CREATE TABLE rate (id int, factor int); INSERT INTO rate VALUES (1, 2), (2, 3), (3, 4)
        a: CREATE FUNCTION factor(i int) RETURNS int STABLE SET enable_seqscan = off LANGUAGE plpgsql \
            AS 'BEGIN RETURN (SELECT factor FROM rate WHERE id = i); END'
        a: BEGIN; DECLARE k CURSOR FOR SELECT n * factor(id) FROM t ORDER BY id LIMIT 2 FOR UPDATE
        b: UPDATE rate SET factor = 0; CREATE INDEX ON rate (id)
        b: UPDATE t SET n = 100 WHERE id = 1; UPDATE t SET n = 0 WHERE id = 4
        a: DELETE FROM child; DELETE FROM t WHERE id = 2
        a: FETCH ALL k => 200 120
        a: COMMIT"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_skipped_row_does_not_count_against_a_limit() {
    let mut sessions = Sessions::read_committed().await;
    let script = "
        a: INSERT INTO t SELECT i, 10 * i FROM generate_series(5, 200) i
        a: BEGIN; DECLARE k CURSOR FOR SELECT n FROM t WHERE n > 0 ORDER BY id OFFSET 1 LIMIT 4 FOR UPDATE
        a: FETCH k => 20
        b: DELETE FROM t WHERE id = 3; UPDATE t SET n = 0 WHERE id BETWEEN 5 AND 150; INSERT INTO t VALUES (0, 1)
        a: FETCH k => 40
        a: UPDATE t SET n = 41 WHERE CURRENT OF k RETURNING id => 4
        a: UPDATE t SET n = 1 WHERE id = 151
        b: UPDATE t SET n = 2 WHERE id = 152
        a: FETCH k => 2
        a: FETCH ALL k => 1530
        a: FETCH k
        c: SELECT min(id) FROM (SELECT id FROM t WHERE id > 150 FOR UPDATE SKIP LOCKED) free => 154
        a: COMMIT
        a: BEGIN; DECLARE k CURSOR FOR SELECT id FROM t WHERE id > 196 ORDER BY id LIMIT 3 FOR UPDATE
        b: DELETE FROM t WHERE id IN (197, 199); INSERT INTO t VALUES (201, 1)
        a: FETCH 2 k => 198 200
        a: FETCH k
        a: COMMIT";
    sessions.run(script).await;
}

#[tokio::test]
async fn a_limit_takes_each_row_of_a_join_once() {
    read_committed(
        "
        a: INSERT INTO child VALUES (1, 1), (2, 2), (3, 2), (4, 2), (5, 3)
        a: CREATE FUNCTION total(k refcursor) RETURNS int LANGUAGE plpgsql AS $$ DECLARE x int; sum int := 0; \
            BEGIN LOOP FETCH k INTO x; EXIT WHEN NOT FOUND; sum := sum + x; END LOOP; RETURN sum; END $$
        a: BEGIN; DECLARE k CURSOR FOR SELECT 1 << c.id FROM t JOIN child c ON parent = t.id AND n > 0 \
            ORDER BY t.id LIMIT 3 FOR UPDATE OF t
        b: UPDATE t SET n = 0 WHERE id = 1
        b: BEGIN; UPDATE t SET n = 21 WHERE id = 2
        a: SELECT total('k') => waits
        b: COMMIT
        a resumes => 28
        c: SELECT id FROM t WHERE id = 3 FOR UPDATE NOWAIT => 3",
    )
    .await;
}

#[tokio::test]
async fn a_limit_locks_first_only_if_a_partner_beyond_it_could_fail() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(&format!("a: {CHILDREN}")).await;
    for join in [
        "JOIN (SELECT parent, string_agg(id::text, '') AS x FROM child GROUP BY 1) c ON parent = id",
        "JOIN (SELECT id, row_number() OVER () AS x FROM child) c USING (id)",
        "JOIN (SELECT DISTINCT ON (parent) parent, id AS x FROM child) c ON parent = id",
        "JOIN LATERAL (SELECT c.id AS x FROM child c WHERE parent = t.id LIMIT 1) c ON true",
        "JOIN child c (x) ON x = (SELECT id FROM child WHERE parent = t.id LIMIT 1)",
        "LEFT JOIN (SELECT id, id + 1 AS x FROM child) c USING (id)",
        "JOIN computed USING (id)",
    ] {
        let with = match join.contains("computed") {
            true => "WITH computed AS (SELECT id, id + 1 AS x FROM child)",
            false => "",
        };
        let is_computed = join.contains("id + 1") || join.contains("computed");
        let free = if is_computed { "3 4" } else { "1 2 3 4" };
        let script = format!(
            "
            a: BEGIN; DECLARE k CURSOR FOR {with} SELECT n, x IS NULL FROM t {join} \
                ORDER BY t.id LIMIT 2 FOR UPDATE OF t
            c: {FREE} => {free}
            a: FETCH ALL k => 10|f 20|f
            a: COMMIT"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_refill_does_not_fail_on_a_row_beyond_the_limit() {
    read_committed(
        "
        a: INSERT INTO t SELECT i, i - 20 FROM generate_series(5, 200) i; ANALYZE t
        a: BEGIN; DECLARE k CURSOR FOR SELECT 120 / n FROM t ORDER BY id LIMIT 2 FOR UPDATE
        b: DELETE FROM t WHERE id IN (1, 3)
        a: FETCH ALL k => 6 3",
    )
    .await;
}

#[tokio::test]
async fn a_refill_returns_no_row_that_the_offset_has_skipped() {
    read_committed(
        "
        a: CREATE TABLE pairs (id int PRIMARY KEY, pair int, x int, y int); CREATE INDEX ON pairs (pair, x)
        a: INSERT INTO pairs SELECT i, (i + 1) / 2, -i, i FROM generate_series(1, 300) i; ANALYZE pairs
        a: BEGIN; DECLARE k CURSOR FOR SELECT pair FROM pairs WHERE y % 1000 > 0 \
            ORDER BY pair OFFSET 1 LIMIT 2 FOR UPDATE
        a: FETCH k => 1
        b: DELETE FROM pairs WHERE pair = 2
        a: FETCH ALL k => 3",
    )
    .await;
}

#[tokio::test]
async fn the_limit_of_a_cursor_may_read_a_with_query() {
    read_committed(
        "
        a: BEGIN; DECLARE k CURSOR FOR WITH wanted AS MATERIALIZED (SELECT 2) \
            SELECT id FROM t ORDER BY id LIMIT (TABLE wanted) FOR UPDATE
        a: FETCH ALL k => 1 2",
    )
    .await;
}

#[tokio::test]
async fn a_queue_with_a_limit_takes_one_job_at_a_time() {
    let script = format!(
        "
        a: BEGIN; DECLARE k CURSOR FOR {FREE} LIMIT 2; FETCH k => 1
        b: BEGIN; DECLARE k CURSOR FOR {FREE} LIMIT 2; FETCH k => 2
        a: FETCH ALL k => 3
        c: {FREE} => 4
        b: FETCH ALL k => 4"
    );
    read_committed(&script).await;
}

/// PostgreSQL refuses both.
#[tokio::test]
async fn a_limited_cursor_of_a_routine_goes_back_and_outlasts_a_commit() {
    let open = OPEN.replace("FOR UPDATE", "LIMIT 3 FOR UPDATE");
    let script = format!(
        "
        a: {open}; SET meridian.read_committed = on
        a: DO $$ DECLARE k refcursor := opened('k'); x int; BEGIN UPDATE t SET u = 5 WHERE id = 1; \
            FETCH k INTO x; ASSERT x = 20, x; COMMIT; FETCH k INTO x; ASSERT x = 30, x; END $$
        a: BEGIN; SELECT opened('k') => k
        b: DELETE FROM t WHERE id = 2
        a: FETCH 2 k => 10 30
        a: FETCH PRIOR k => 10
        a: FETCH ALL k => 30 40"
    );
    by_default(&script).await;
}

#[tokio::test]
async fn a_locking_join_computes_no_unused_column() {
    let script = format!(
        "
        a: {CHILDREN}
        a: SELECT n FROM (SELECT n, ratio + 1 FROM t JOIN (SELECT id, 1 / (id - 1) AS ratio FROM child) c USING (id) \
            WHERE id = 1 FOR UPDATE OF t) s => 10"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_locking_join_computes_a_column_only_where_it_is_needed() {
    for ratios in [
        "(SELECT id, 6 / (id - 1) AS ratio FROM child) c",
        "((SELECT id, 6 / (id - 1) AS ratio FROM child) c JOIN child d USING (id))",
    ] {
        let query = format!(
            "SELECT CASE WHEN id > 1 THEN n + ratio END FROM t JOIN {ratios} USING (id) ORDER BY id FOR UPDATE OF t"
        );
        let script = format!(
            "
            a: {CHILDREN}
            a: {query} => NULL 26 33 42
            a: BEGIN; DECLARE k CURSOR FOR {query}; FETCH k => NULL
            b: UPDATE t SET n = 100 WHERE id = 3; DELETE FROM child WHERE id = 3
            a: FETCH ALL k => 26 103 42"
        );
        read_committed(&script).await;
    }
}

#[tokio::test]
async fn a_join_whose_partners_fail_locks_its_rows_first() {
    let mut sessions = Sessions::read_committed().await;
    let ratios = "SELECT id, 6 / (id - 1) AS ratio FROM child";
    let setup = format!("a: {CHILDREN}; CREATE VIEW hiding WITH (security_barrier) AS {ratios}");
    sessions.run(&setup).await;
    for join in [
        format!("LEFT JOIN ({ratios}) c"),
        format!("JOIN ({ratios} ORDER BY parent) c"),
        format!("JOIN ({ratios} UNION ALL SELECT 0, 0) c"),
        "JOIN ratios c".into(),
        "JOIN hiding c".into(),
    ] {
        let rows = |value: &str| {
            format!(
                "WITH ratios AS ({ratios}) SELECT n, {value} FROM t {join} USING (id) ORDER BY id FOR UPDATE OF t"
            )
        };
        let (spared, needed) = (rows("CASE WHEN false THEN ratio END"), rows("ratio"));
        let script = format!(
            "
            a: {spared} => 10|NULL 20|NULL 30|NULL 40|NULL
            a: BEGIN; DECLARE k CURSOR FOR {spared}; FETCH k => 10|NULL
            c: {FREE}
            a: FETCH ALL k => 20|NULL 30|NULL 40|NULL
            a: DECLARE l CURSOR FOR {needed}; FETCH l => error 22012
            a: ROLLBACK"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn an_unused_outer_join_gives_no_partners() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(&format!("a: {CHILDREN}")).await;
    let failing = "(SELECT id FROM child WHERE 1 / (parent - 3) < 9) c";
    for rows in [
        format!("t LEFT JOIN {failing}"),
        format!("{failing} RIGHT JOIN t"),
    ] {
        let script = format!(
            "
            a: BEGIN; DECLARE k CURSOR FOR SELECT t.id FROM {rows} ON c.id = t.id WHERE n > 0 \
                ORDER BY t.id LIMIT 2 FOR UPDATE OF t
            b: UPDATE t SET n = id - 1
            a: FETCH ALL k => 2 3
            a: COMMIT; UPDATE t SET n = 10 * id"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_recheck_of_a_self_join_keeps_the_unlocked_side() {
    read_committed(
        "
        a: BEGIN; DECLARE k CURSOR FOR SELECT * FROM (SELECT id, n FROM t) one \
            JOIN (SELECT id, n, n + 1 FROM t) other USING (id) WHERE id < 3 ORDER BY id FOR UPDATE OF one
        b: UPDATE t SET n = n + 5
        a: FETCH ALL k => 1|15|10|11 2|25|20|21",
    )
    .await;
}

#[tokio::test]
async fn a_portal_with_a_join_and_a_limit_locks_the_rows_of_each_part() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(&format!("a: {CHILDREN}")).await;
    let mut client = connect(sessions.config()).await;
    let transaction = client.transaction().await.unwrap();
    let query = "SELECT n + c.id FROM t JOIN child c ON parent = t.id WHERE n > $1 \
        ORDER BY c.id LIMIT $2 FOR UPDATE OF t";
    let portal = transaction.bind(query, &[&5, &3_i64]).await.unwrap();
    assert_eq!(fetch(&transaction, &portal, 1).await, [11]);
    let script = format!("b: {FREE} => 2 3 4\nb: UPDATE t SET n = 100 * (id - 2) + 5 WHERE id IN (2, 3)");
    sessions.run(&script).await;
    assert_eq!(fetch(&transaction, &portal, 1).await, [108]);
    sessions.run(&format!("b: {FREE} => 4")).await;
    assert_eq!(fetch(&transaction, &portal, 0).await, [44]);
    let whole = transaction.query(query, &[&5, &1_i64]).await.unwrap();
    assert_eq!(Vec::from_iter(whole.iter().map(tokio_postgres::Row::len)), [1]);
}

#[tokio::test]
async fn a_subquery_of_a_recheck_reads_old_partitions_and_large_values() {
    read_committed(
        "
        a: CREATE TABLE p (id int PRIMARY KEY, body text) PARTITION BY LIST (id)
        a: CREATE TABLE rest PARTITION OF p DEFAULT; CREATE TABLE one PARTITION OF p FOR VALUES IN (1)
        a: INSERT INTO p SELECT i, (SELECT string_agg(md5(j::text), '') FROM generate_series(1, 9000 * i) j) \
            FROM generate_series(1, 2) i
        a: BEGIN; CREATE TEMP TABLE wanted (id int); INSERT INTO wanted VALUES (1), (2)
        a: DECLARE k CURSOR FOR SELECT (SELECT length(body) FROM p WHERE p.id = t.n - 100) \
            FROM t JOIN wanted USING (id) WHERE id IN (TABLE wanted) ORDER BY id FOR UPDATE OF t
        a: DELETE FROM wanted; DELETE FROM p WHERE id = 1
        b: UPDATE p SET body = '' WHERE id = 2; UPDATE t SET n = 103 - id
        a: FETCH ALL k => 576000 288000
        a: COMMIT",
    )
    .await;
}

#[tokio::test]
async fn a_recheck_applies_a_policy_with_a_subquery() {
    let script = format!(
        "
        a: {CHILDREN}; ALTER TABLE t ENABLE ROW LEVEL SECURITY
        a: CREATE POLICY own ON t USING (u IN (SELECT id FROM child))
        a: BEGIN; CREATE ROLE fetcher; GRANT ALL ON t, child TO fetcher; SET LOCAL ROLE fetcher
        a: DECLARE k CURSOR FOR SELECT 100 / n FROM t WHERE 100 / n > 0 ORDER BY id FOR UPDATE
        a: FETCH k => 10
        b: UPDATE t SET n = 0, u = 9 WHERE id = 2; UPDATE t SET n = 1, u = 5 WHERE id = 3
        a: FETCH k => 100
        c: {FREE} => 4
        a: ROLLBACK"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_cursor_that_reads_a_bulk_load_again_loses_no_row() {
    read_committed(
        "
        a: BEGIN; CREATE TABLE copy AS TABLE t
        a: DECLARE k CURSOR FOR SELECT n FROM t WHERE id IN (SELECT id FROM copy) ORDER BY id FOR UPDATE
        b: UPDATE t SET n = n WHERE id IN (SELECT id FROM t FOR UPDATE SKIP LOCKED)
        a: FETCH ALL k => 10 20 30 40",
    )
    .await;
}

#[tokio::test]
async fn a_routine_skips_its_changes_of_the_rows_that_a_subquery_locks() {
    let mut sessions = Sessions::read_committed().await;
    sessions
        .run("a: INSERT INTO t SELECT generate_series(5, 13)")
        .await;
    for (query, expected) in [
        (
            "SELECT id FROM (TABLE t ORDER BY id FOR UPDATE) s WHERE id > 0",
            "{10, 12, 13}",
        ),
        (
            "SELECT id FROM (TABLE t ORDER BY id LIMIT 11 FOR UPDATE) s",
            "{10, 12}",
        ),
    ] {
        for rows in [query, "k"] {
            let script = format!(
                "a: BEGIN; DO $$ DECLARE k CURSOR FOR {query}; r record; got int[]; BEGIN \
                    FOR r IN {rows} LOOP got := got || r.id; DELETE FROM t WHERE id = 11; END LOOP; \
                    ASSERT got[10:] = '{expected}', got::text; END $$; ROLLBACK"
            );
            sessions.run(&script).await;
        }
    }
}

#[tokio::test]
async fn a_loop_skips_the_rows_that_are_changed_when_its_transaction_ends() {
    for mut sessions in [Sessions::read_committed().await, Sessions::by_default().await] {
        for (limit, expected) in [("", "{1, 3, 4}"), ("LIMIT 2", "{1, 3}")] {
            let query = format!("SELECT id FROM t ORDER BY id {limit} FOR UPDATE");
            for (before, rows, end) in [
                ("", &*query, "COMMIT"),
                ("", &*query, "ROLLBACK"),
                ("", "k", "COMMIT"),
                ("COMMIT;", &*query, "COMMIT"),
            ] {
                let script = format!(
                    "a: DO $$ DECLARE k CURSOR FOR {query}; r record; got int[]; BEGIN {before} \
                        FOR r IN {rows} LOOP got := got || r.id; \
                        UPDATE t SET n = n WHERE id IN (r.id, 2); {end}; UPDATE t SET n = n; END LOOP; \
                        ASSERT got = '{expected}', got::text; END $$"
                );
                sessions.run(&script).await;
            }
        }
    }
}
