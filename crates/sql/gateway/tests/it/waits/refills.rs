//! A row that its own transaction has changed does not count against the LIMIT of a query that has
//! locked its rows first.

use std::future::poll_fn;

use tokio_postgres::{AsyncMessage, NoTls};

use super::script::{Sessions, connect, eventually, read_committed};

const ROWS: &str = "
    a: INSERT INTO t SELECT i, 10 * i FROM generate_series(5, 200) i
    a: CREATE TABLE pair AS SELECT i / 2 AS id, i AS x FROM generate_series(2, 401) i
    a: CREATE FUNCTION same(i int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN i; END'
    a: CREATE SEQUENCE drawn; CREATE TABLE log (id int)
    a: CREATE FUNCTION logged(i int) RETURNS int LANGUAGE plpgsql \
        AS 'BEGIN INSERT INTO log VALUES (i); RETURN i; END'
    a: CREATE FUNCTION looked(i int) RETURNS int LANGUAGE plpgsql \
        AS 'BEGIN PERFORM FROM log; RETURN i; END'";

/// Each returns 10, 20 and 30.
const QUERIES: [&str; 8] = [
    "SELECT n FROM t WHERE n > 0 ORDER BY id FETCH FIRST 3 ROWS WITH TIES FOR UPDATE",
    "SELECT n FROM t WHERE n > 0 AND nextval('drawn') > 0 ORDER BY id LIMIT 3 FOR UPDATE",
    "SELECT looked(n) FROM t WHERE n > 0 ORDER BY id LIMIT 3 FOR UPDATE",
    "SELECT same(n) FROM t WHERE n > 0 ORDER BY id LIMIT 3 FOR UPDATE",
    "SELECT n FROM t WHERE n > 0 ORDER BY id + random() / 2 LIMIT 3 FOR UPDATE",
    "SELECT n FROM t WHERE n > 0 ORDER BY id LIMIT (SELECT min(x) + 1 FROM pair) FOR UPDATE",
    "SELECT n FROM t WHERE n > 0 ORDER BY id OFFSET 0 LIMIT 3 FOR UPDATE SKIP LOCKED",
    "SELECT n FROM t JOIN (SELECT id, count(*) FROM pair GROUP BY id) s USING (id) \
        WHERE n > count ORDER BY id LIMIT 3 FOR UPDATE OF t",
];

/// So do these, but no row of them can be rechecked.
const WITHOUT_RECHECK: [&str; 2] = [
    "SELECT n FROM t WHERE EXISTS (SELECT FROM pair WHERE id = t.id FOR SHARE) ORDER BY id LIMIT 3 FOR UPDATE",
    "SELECT s.n FROM t LEFT JOIN LATERAL (SELECT t.n + 0 * x AS n FROM pair WHERE x = 2) s ON true \
        ORDER BY id LIMIT 3 FOR UPDATE OF t",
];

#[tokio::test]
async fn later_rows_move_up_at_every_level() {
    for (mut sessions, level) in [
        (Sessions::read_committed().await, ""),
        (
            Sessions::read_committed().await,
            "ISOLATION LEVEL REPEATABLE READ",
        ),
        (Sessions::by_default().await, ""),
    ] {
        sessions.run(ROWS).await;
        let plain = "SELECT n FROM t ORDER BY id LIMIT 3 FOR UPDATE";
        for query in QUERIES.into_iter().chain(WITHOUT_RECHECK).chain([plain]) {
            // PostgreSQL also locks the row that ends the ties.
            let free = if query.contains("TIES") { 103 } else { 102 };
            let script = format!(
                "
                a: BEGIN {level}; DECLARE k CURSOR FOR {query}; FETCH k => 10
                a: UPDATE t SET n = n WHERE id = 2 OR id BETWEEN 4 AND 100; INSERT INTO t VALUES (0, 5)
                a: FETCH k => 30
                a: FETCH ALL k => 1010
                b: SELECT min(id) FROM (SELECT id FROM t WHERE id IN (101, {free}) FOR UPDATE SKIP LOCKED) free => {free}
                a: DELETE FROM t WHERE id = 0; COMMIT"
            );
            sessions.run(&script).await;
        }
    }
}

#[tokio::test]
async fn a_row_that_moves_up_is_awaited_and_rechecked() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(ROWS).await;
    for query in QUERIES.iter().filter(|query| !query.contains("SKIP")) {
        let script = format!(
            "
            a: BEGIN; DECLARE k CURSOR FOR {query}; DELETE FROM t WHERE id < 3
            b: INSERT INTO t VALUES (0, 5); DELETE FROM t WHERE id = 4; UPDATE t SET n = 0 WHERE id = 5
            b: BEGIN; UPDATE t SET n = 61 WHERE id = 6
            a: FETCH k => 30
            a: FETCH k => waits
            b: COMMIT
            a resumes => 61
            a: UPDATE t SET n = 62 WHERE CURRENT OF k RETURNING id => 6
            a: FETCH ALL k => 70
            a: COMMIT; DELETE FROM t WHERE id < 7; INSERT INTO t SELECT i, 10 * i FROM generate_series(1, 6) i"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_volatile_column_is_computed_once_for_each_row() {
    read_committed(
        "
        a: CREATE SEQUENCE s
        a: BEGIN; DECLARE k CURSOR FOR SELECT id, nextval('s') FROM t ORDER BY id LIMIT 2 FOR UPDATE
        a: DELETE FROM t WHERE id = 1
        a: FETCH ALL k => 2|2 3|3
        a: COMMIT; SELECT nextval('s') => 4",
    )
    .await;
}

#[tokio::test]
async fn a_volatile_function_in_a_condition_is_called_once_for_each_row() {
    read_committed(
        "
        a: CREATE SEQUENCE s
        a: CREATE FUNCTION counted(i int) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN RETURN nextval('s') > 0; END $$
        a: BEGIN; DECLARE k CURSOR FOR SELECT id FROM t WHERE counted(id) ORDER BY id LIMIT 2 FOR UPDATE
        a: DELETE FROM t WHERE id = 1; FETCH k => 2
        a: FETCH ALL k => 3
        a: COMMIT; SELECT last_value <= 4 FROM s => t",
    )
    .await;
}

#[tokio::test]
async fn a_join_goes_on_with_the_next_partner() {
    let script = format!(
        "{ROWS}
        a: BEGIN ISOLATION LEVEL REPEATABLE READ
        a: DECLARE k CURSOR FOR SELECT x FROM t JOIN pair USING (id) ORDER BY x LIMIT 3 FOR UPDATE OF t
        a: DELETE FROM t WHERE id = 1; DELETE FROM pair
        a: FETCH ALL k => 4 5 6
        a: COMMIT"
    );
    read_committed(&script).await;
}

/// The LIMIT ends between the two partners of row 7, and each run may order these differently.
#[tokio::test]
async fn a_join_repeats_no_row_after_a_tie() {
    let script = format!(
        "{ROWS}
        a: DO $$ DECLARE r record; got int[]; BEGIN FOR round IN 1..12 LOOP got := NULL; \
            FOR r IN SELECT x FROM t JOIN pair USING (id) ORDER BY id, random() LIMIT 13 FOR UPDATE OF t LOOP \
                ASSERT array_position(got, r.x) IS NULL, got::text; got := got || r.x; \
                IF r.x = 2 THEN UPDATE t SET n = n WHERE id = 6; END IF; \
            END LOOP; \
            ASSERT cardinality(got) = 13 AND 12 <> ALL (got), got::text; END LOOP; END $$"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_queue_does_not_go_back_to_the_rows_that_it_has_passed() {
    let script = format!(
        "{ROWS}
        b: BEGIN; SELECT count(*) FROM (SELECT FROM t WHERE id <= 100 OR id = 104 FOR UPDATE) busy => 101
        a: BEGIN; DECLARE k CURSOR FOR SELECT id FROM t ORDER BY id OFFSET 1 LIMIT 2 FOR UPDATE SKIP LOCKED
        a: FETCH k => 102
        a: DELETE FROM t WHERE id = 103
        a: FETCH ALL k => 105"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn no_later_commit_moves_up_after_a_bulk_load() {
    read_committed(
        "
        a: BEGIN; CREATE TABLE copy AS TABLE t
        a: DECLARE k CURSOR FOR SELECT id FROM t WHERE id < 3 ORDER BY id LIMIT 2 FOR UPDATE
        b: INSERT INTO t VALUES (0, 5)
        a: DELETE FROM t WHERE id = 1; FETCH ALL k => 2
        a: COMMIT",
    )
    .await;
}

#[tokio::test]
async fn later_rows_move_up_in_a_portal() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(ROWS).await;
    let mut client = connect(sessions.config()).await;
    let writes = "SELECT logged(n) FROM t ORDER BY id LIMIT 3 FOR UPDATE";
    for query in QUERIES.into_iter().chain([writes]) {
        let transaction = client.transaction().await.unwrap();
        let portal = transaction.bind(query, &[]).await.unwrap();
        let fetch = async |limit| {
            let rows = transaction.query_portal(&portal, limit).await.unwrap();
            Vec::<i32>::from_iter(rows.iter().map(|row| row.get(0)))
        };
        assert_eq!(fetch(1).await, [10]);
        let change = "DELETE FROM t WHERE id = 2";
        transaction.batch_execute(change).await.unwrap();
        assert_eq!(fetch(0).await, [30, 40], "{query}");
        transaction.rollback().await.unwrap();
    }
}

#[tokio::test]
async fn later_rows_move_up_in_the_loops_of_routines() {
    let query = "SELECT id FROM t ORDER BY id LIMIT 12 FOR UPDATE";
    for mut sessions in [Sessions::read_committed().await, Sessions::by_default().await] {
        sessions.run(ROWS).await;
        for (before, rows, exit) in [
            ("", query, ""),
            ("", query, "EXIT WHEN r.id = 0;"),
            ("", "k", ""),
            ("COMMIT;", "k", ""),
            ("COMMIT;", query, ""),
        ] {
            let script = format!(
                "a: DO $$ DECLARE k CURSOR FOR {query}; r record; got int[]; BEGIN {before} \
                    FOR r IN {rows} LOOP got := got || r.id; \
                    UPDATE t SET n = n WHERE id IN (11, 13) AND r.id = 1; {exit} END LOOP; \
                    ASSERT got[10:] = '{{10, 12, 14}}', got::text; END $$"
            );
            sessions.run(&script).await;
        }
    }
}

#[tokio::test]
async fn ties_are_those_of_the_last_row_that_counts() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(ROWS).await;
    let mut client = connect(sessions.config()).await;
    let query = "SELECT id / 3 FROM t ORDER BY id / 3 FETCH FIRST 4 ROWS WITH TIES FOR UPDATE";
    for (deleted, expected) in [
        ("4", "0 0 1 1"),
        ("3, 4", "0 0 1 2 2 2"),
        ("3, 4, 5, 7", "0 0 2 2"),
    ] {
        let delete = format!("DELETE FROM t WHERE id IN ({deleted})");
        let script = format!(
            "
            a: BEGIN; DECLARE k CURSOR FOR {query}; {delete}; FETCH ALL k => {expected}
            a: ROLLBACK"
        );
        sessions.run(&script).await;
        for limit in [1, 2, 9] {
            let transaction = client.transaction().await.unwrap();
            let portal = transaction.bind(query, &[]).await.unwrap();
            let mut rows = transaction.query_portal(&portal, 1).await.unwrap();
            transaction.batch_execute(&delete).await.unwrap();
            for _ in 0..7 {
                rows.extend(transaction.query_portal(&portal, limit).await.unwrap());
            }
            let found = Vec::from_iter(rows.iter().map(|row| row.get::<_, i32>(0).to_string()));
            assert_eq!(found.join(" "), expected, "{limit}");
            transaction.rollback().await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_function_that_writes_runs_once_for_each_row() {
    let script = format!(
        "{ROWS}
        a: BEGIN; DECLARE k CURSOR FOR SELECT logged(id) FROM t ORDER BY id LIMIT 2 FOR UPDATE
        a: DELETE FROM t WHERE id = 1; FETCH ALL k => 2 3
        a: COMMIT; TABLE log ORDER BY id => 1 2 3"
    );
    read_committed(&script).await;
}

/// PostgreSQL returns the new row.
#[tokio::test]
async fn a_changed_row_beyond_the_limit_is_an_error_if_the_query_cannot_repeat_it() {
    let mut sessions = Sessions::by_default().await;
    sessions.run(ROWS).await;
    let writes = "SELECT logged(n) FROM t ORDER BY id LIMIT 3 FOR UPDATE";
    for query in WITHOUT_RECHECK.into_iter().chain([writes]) {
        let script = format!(
            "
            a: SET meridian.read_committed = on
            a: BEGIN; DECLARE k CURSOR FOR {query}; DELETE FROM t WHERE id = 1
            b: SET meridian.read_committed = on
            b: BEGIN; UPDATE t SET n = n + 1 WHERE id = 4
            a: FETCH ALL k => waits
            b: COMMIT
            a resumes => error 40001
            a: ROLLBACK"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn later_rows_move_up_after_a_bulk_load() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(ROWS).await;
    for from in [
        "copy",
        "t JOIN copy USING (id)",
        "t WHERE (SELECT count(*) FROM copy WHERE id = t.id) = 1",
    ] {
        let table = from.split(' ').next().unwrap();
        let script = format!(
            "
            a: BEGIN; CREATE TABLE copy AS TABLE t; SELECT count(*) FROM copy => 200
            a: DECLARE k CURSOR FOR SELECT id FROM {from} ORDER BY id LIMIT 2 FOR UPDATE
            b: DELETE FROM t WHERE id = 0; INSERT INTO pair VALUES (0)
            a: DELETE FROM {table} WHERE id BETWEEN 2 AND 150; FETCH ALL k => 1 151
            a: ROLLBACK"
        );
        sessions.run(&script).await;
    }
}

/// The query pauses before it has looked up most of its rows, and long before its last page.
#[tokio::test]
async fn a_later_row_comes_from_the_snapshot_of_the_query() {
    read_committed(
        "
        a: INSERT INTO t SELECT i, i, i FROM generate_series(5, 5000) i
        a: INSERT INTO child SELECT i, i FROM generate_series(1, 5000) i; ANALYZE
        a: BEGIN; DECLARE k CURSOR FOR SELECT id, (SELECT parent FROM child WHERE id = t.id) \
            FROM t ORDER BY u LIMIT 2 FOR UPDATE
        b: DELETE FROM child; DELETE FROM t WHERE id BETWEEN 2 AND 4990; INSERT INTO t VALUES (0, 0, 4000)
        a: SELECT count(*) FROM child => 0
        a: FETCH ALL k => 1|1 4991|4991",
    )
    .await;
}

#[tokio::test]
async fn many_queries_can_pause_at_their_limits() {
    let declare = |k| format!("DECLARE k{k} CURSOR FOR SELECT id FROM t ORDER BY id LIMIT 1 FOR UPDATE;");
    let all = String::from_iter((0..150).map(declare));
    let script = format!(
        "
        a: INSERT INTO t SELECT generate_series(5, 5000)
        a: BEGIN; {all} DELETE FROM t WHERE id < 3000; FETCH k0 => 3000
        a: FETCH k149 => 3000
        a: COMMIT"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn later_rows_move_up_behind_large_ones() {
    read_committed(
        "
        a: INSERT INTO t SELECT generate_series(5, 50)
        a: BEGIN ISOLATION LEVEL REPEATABLE READ
        a: DECLARE k CURSOR FOR SELECT id, CASE WHEN id < 40 THEN repeat(id::text, 1 << 19) END \
            FROM t ORDER BY id LIMIT 40 FOR UPDATE
        a: DELETE FROM t WHERE id = 1; MOVE 39 k; FETCH ALL k => 41|NULL",
    )
    .await;
}

#[tokio::test]
async fn later_rows_move_up_in_a_trigger_with_a_transition_table() {
    read_committed(
        "
        a: CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ DECLARE got int[]; \
            k CURSOR FOR SELECT t.id FROM t JOIN added ON parent = t.id ORDER BY 1 LIMIT 2 FOR UPDATE OF t; \
            BEGIN FOR r IN k LOOP got := got || r.id; UPDATE t SET n = n WHERE id = 2; END LOOP; \
            ASSERT got = '{1, 3}', got::text; RETURN NULL; END $$
        a: CREATE TRIGGER f AFTER INSERT ON child REFERENCING NEW TABLE AS added EXECUTE FUNCTION f()
        a: INSERT INTO child SELECT id, id FROM t",
    )
    .await;
}

/// The fetch restarts for row 5, when it has already computed row 4.
#[tokio::test]
async fn rows_beyond_the_limit_keep_their_advisory_locks_when_a_fetch_restarts() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(ROWS).await;
    for query in [
        "SELECT n FROM t WHERE pg_try_advisory_xact_lock(id)",
        "SELECT CASE WHEN pg_try_advisory_xact_lock(id) THEN n END FROM t",
    ] {
        let script = format!(
            "
            a: BEGIN; DECLARE k CURSOR FOR {query} ORDER BY id LIMIT 3 FOR UPDATE; DELETE FROM t WHERE id < 3
            b: BEGIN; UPDATE t SET n = 51 WHERE id = 5
            a: FETCH ALL k => waits
            b: COMMIT
            a resumes => 30 40 51
            b: SELECT pg_try_advisory_xact_lock(4), pg_try_advisory_xact_lock(5) => f|f
            a: ROLLBACK; UPDATE t SET n = 50 WHERE id = 5"
        );
        sessions.run(&script).await;
    }
}

/// As above. The new row 5 is computed twice, as in PostgreSQL, and row 4 once.
#[tokio::test]
async fn a_fetch_that_restarts_leaves_the_effects_of_a_row_once() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(ROWS).await;
    let count = "id <> 4 OR set_config('my.four', current_setting('my.four') || '+', false) > ''";
    let counted = "SELECT current_setting('my.four') => +";
    let locked = "SELECT pg_advisory_unlock(4), pg_advisory_unlock(4) => t|f";
    for (condition, check) in [
        (count.to_owned(), counted),
        (format!("pg_try_advisory_xact_lock(id) AND ({count})"), counted),
        ("pg_try_advisory_lock(id)".to_owned(), locked),
    ] {
        let script = format!(
            "
            a: SET my.four = ''
            a: BEGIN; DECLARE k CURSOR FOR SELECT n, {condition} FROM t ORDER BY id LIMIT 3 FOR UPDATE
            a: DELETE FROM t WHERE id < 3
            b: BEGIN; UPDATE t SET n = 51 WHERE id = 5
            a: FETCH ALL k => waits
            b: COMMIT
            a resumes => 30|t 40|t 51|t
            a: {check}
            a: ROLLBACK; UPDATE t SET n = 50 WHERE id = 5"
        );
        sessions.run(&script).await;
    }
}

/// The restart undoes the transaction's lock on 4, and not what else that row has done. PostgreSQL
/// returns the rows.
#[tokio::test]
async fn a_fetch_that_restarts_fails_rather_than_repeat_a_lasting_effect() {
    let mut sessions = Sessions::by_default().await;
    sessions.run(ROWS).await;
    let create = "
        a: CREATE FUNCTION taken(i int) RETURNS bool LANGUAGE plpgsql \
            AS 'BEGIN RETURN pg_try_advisory_lock(i); END'
        a: SET meridian.read_committed = on
        b: SET meridian.read_committed = on";
    sessions.run(create).await;
    for (effect, count) in [
        ("pg_try_advisory_lock(-id)", "t|t|f"),
        ("taken(-id)", "t|t|f"),
        ("pg_advisory_unlock(-id)", "f|f|f"),
    ] {
        let script = format!(
            "
            a: SELECT pg_advisory_lock(-4)
            a: BEGIN; DECLARE k CURSOR FOR SELECT pg_try_advisory_xact_lock(id), {effect} \
                FROM t ORDER BY id LIMIT 3 FOR UPDATE
            a: DELETE FROM t WHERE id < 3
            b: BEGIN; UPDATE t SET n = n + 1 WHERE id = 5
            a: FETCH ALL k => waits
            b: COMMIT
            a resumes => error 40001
            a: ROLLBACK; SELECT pg_advisory_unlock(-4), pg_advisory_unlock(-4), pg_advisory_unlock(-4) => {count}"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_fetch_that_restarts_sends_the_messages_of_a_row_once() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(ROWS).await;
    let create = "a: CREATE FUNCTION told(i int) RETURNS bool LANGUAGE plpgsql \
        AS $$ BEGIN RAISE NOTICE '%', i; RETURN true; END $$";
    sessions.run(create).await;
    let (client, mut connection) = tokio_postgres::connect(sessions.config(), NoTls).await.unwrap();
    let (sender, mut messages) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await {
            match message {
                AsyncMessage::Notice(notice) => sender.send(notice.message().to_owned()).unwrap(),
                AsyncMessage::Notification(sent) => sender.send(sent.payload().to_owned()).unwrap(),
                _ => {}
            }
        }
    });
    client.batch_execute("LISTEN c").await.unwrap();
    for columns in [
        "told(id)",
        "told(id), pg_try_advisory_xact_lock(id)",
        "pg_notify('c', id::text)",
    ] {
        let declare = format!(
            "BEGIN; DECLARE k CURSOR FOR SELECT {columns} FROM t ORDER BY id LIMIT 3 FOR UPDATE;
            UPDATE t SET n = n WHERE id < 3"
        );
        client.batch_execute(&declare).await.unwrap();
        sessions
            .run("b: BEGIN; UPDATE t SET n = n + 1 WHERE id = 5")
            .await;
        let commit = async {
            let waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted";
            eventually(sessions.client("c"), waiting, "1").await;
            sessions.run("b: COMMIT").await;
        };
        let fetch = client.batch_execute("FETCH ALL k; NOTIFY c, 'end'; COMMIT");
        tokio::join!(fetch, commit).0.unwrap();
        let mut count = 0;
        while let Some(text) = messages.recv().await.filter(|text| text != "end") {
            count += usize::from(text == "4");
        }
        assert_eq!(count, 1, "{columns}");
    }
}

#[tokio::test]
async fn a_loop_that_commits_spills_large_rows() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(ROWS).await;
    if std::env::var("POSTGRES").is_err() {
        sessions
            .run("a: ALTER ROLE ALL SET meridian.user_memory_limit = '16MB'")
            .await;
        sessions.reconnect().await;
        sessions.run("a: SHOW meridian.user_memory_limit => 16MB").await;
    }
    sessions
        .run("a: CREATE PROCEDURE finish() LANGUAGE plpgsql AS 'BEGIN COMMIT; END'")
        .await;
    // Row 120 changes before the first transaction ends, and row 130 afterwards. The last rows are
    // small, because those beyond a LIMIT are computed ahead, and cannot spill.
    for (before, limit, end, expected) in [
        ("", "", "COMMIT", "198 200"),
        ("", "LIMIT 150", "COMMIT", "150 152"),
        ("", "LIMIT 150", "ROLLBACK", "150 152"),
        ("COMMIT;", "LIMIT 150", "CALL finish()", "150 152"),
        ("COMMIT;", "LIMIT 150", "NULL", "150 153"),
    ] {
        let script = format!(
            "a: DO $$ DECLARE r record; got int := 0; BEGIN {before} \
                FOR r IN SELECT id, CASE WHEN id < 156 THEN repeat(id::text, 40000) END \
                    FROM t ORDER BY id {limit} FOR UPDATE LOOP \
                    got := got + 1; \
                    IF got = 1 THEN UPDATE t SET n = n WHERE id IN (2, 120); END IF; \
                    IF got = 60 THEN UPDATE t SET n = n WHERE id = 130; END IF; \
                    IF got % 50 = 0 THEN {end}; END IF; \
                END LOOP; ASSERT got || ' ' || r.id = '{expected}', got || ' ' || r.id; END $$"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_loop_awaits_and_rechecks_the_rows_that_move_up() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(ROWS).await;
    for (before, end) in [("", ""), ("", "COMMIT;"), ("COMMIT;", ""), ("COMMIT;", "COMMIT;")] {
        let script = format!(
            "
            b: BEGIN; UPDATE t SET n = 41 WHERE id = 4
            a: DO $$ DECLARE r record; got int[]; BEGIN {before} \
                FOR r IN SELECT id, n FROM t ORDER BY id LIMIT 3 FOR UPDATE LOOP got := got || r.n; \
                    UPDATE t SET n = n WHERE id = 2 AND r.id = 1; {end} \
                END LOOP; ASSERT got = '{{10, 30, 41}}', got::text; END $$ => waits
            b: COMMIT
            a resumes
            a: UPDATE t SET n = 40 WHERE id = 4"
        );
        sessions.run(&script).await;
    }
}

/// Keys of 7,440 characters for 8,000 rows need over 64 MiB. A longer value would count only once.
#[tokio::test]
async fn a_loop_fills_its_limit_however_large_its_keys_are() {
    let columns = String::from_iter((1..32).map(|at| format!("k{at} char(240) DEFAULT '', ")));
    let key = String::from_iter((1..32).map(|at| format!(", k{at}")));
    let script = format!(
        "
        a: CREATE TABLE wide (id int, {columns} PRIMARY KEY (id{key})); INSERT INTO wide VALUES (1), (2), (3)
        a: DO $$ DECLARE r record; got int := 0; BEGIN \
            FOR r IN SELECT id FROM wide, generate_series(1, CASE id WHEN 1 THEN 7999 ELSE 1 END) \
                ORDER BY id LIMIT 8000 FOR UPDATE OF wide LOOP \
                got := got + 1; \
                IF got = 1 THEN UPDATE wide SET k1 = k1 WHERE id = 2; COMMIT; END IF; \
            END LOOP; ASSERT got = 8000 AND r.id = 3, got::text; END $$"
    );
    read_committed(&script).await;
}

/// If a joined column fails, the query runs again. One that must not does without those columns.
#[tokio::test]
async fn a_volatile_query_rechecks_a_later_row_with_the_columns_that_it_joins() {
    let mut sessions = Sessions::by_default().await;
    sessions.run(ROWS).await;
    let create = "
        a: CREATE FUNCTION taken(i int) RETURNS bool LANGUAGE plpgsql \
            AS 'BEGIN RETURN pg_try_advisory_lock(i); END'
        a: CREATE FUNCTION passed(i int) RETURNS bool BEGIN ATOMIC SELECT 1; SELECT taken(i); END
        a: SET meridian.read_committed = on
        b: SET meridian.read_committed = on";
    sessions.run(create).await;
    let rows = "20|3 30|4 41|5";
    for (condition, expected) in [
        ("same(n) > 0", rows),
        ("random() < 1 AND clock_timestamp() IS NOT NULL", rows),
        ("nextval('drawn') > 0", rows),
        ("pg_try_advisory_xact_lock(id)", rows),
        ("passed(id)", "error 40001"),
    ] {
        let script = format!(
            "
            a: BEGIN; DECLARE k CURSOR FOR SELECT CASE WHEN {condition} THEN n END, y FROM t \
                LEFT JOIN (SELECT x AS id, x + 1 AS y FROM pair) s USING (id) ORDER BY id LIMIT 3 FOR UPDATE OF t
            a: DELETE FROM t WHERE id = 1
            b: BEGIN; UPDATE t SET n = 41 WHERE id = 4
            a: FETCH ALL k => waits
            b: COMMIT
            a resumes => {expected}
            a: ROLLBACK; UPDATE t SET n = 40 WHERE id = 4"
        );
        sessions.run(&script).await;
    }
}

/// Rows 4 and 5 move up, while another transaction changes row 5.
#[tokio::test]
async fn job_queues_fill_their_limits_in_cursors_and_portals() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(ROWS).await;
    let mut client = connect(sessions.config()).await;
    for (column, condition) in [
        ("0", "pg_try_advisory_lock(id)"),
        ("0", "pg_try_advisory_xact_lock(id)"),
        ("random(), clock_timestamp(), nextval('drawn')", "true"),
        ("nextval('drawn'), same(id)", "pg_try_advisory_lock(id)"),
        ("nextval('drawn'), same(id)", "pg_try_advisory_xact_lock(id)"),
    ] {
        for (option, expected) in [("", "30 40 51"), ("SKIP LOCKED", "30 40 60")] {
            for is_portal in [false, true] {
                let query = format!(
                    "SELECT n, {column} FROM t WHERE {condition} ORDER BY id LIMIT 4 FOR UPDATE {option}"
                );
                let transaction = client.transaction().await.unwrap();
                if !is_portal {
                    let declare = format!("DECLARE k CURSOR FOR {query}");
                    transaction.batch_execute(&declare).await.unwrap();
                }
                let portal = transaction.bind(&query, &[]).await.unwrap();
                let fetch = async |limit| {
                    let rows = match is_portal {
                        true => transaction.query_portal(&portal, limit).await,
                        false => transaction.query(&format!("FETCH {limit} k"), &[]).await,
                    };
                    let rows = rows.unwrap_or_else(|error| panic!("{query}: {error:?}"));
                    Vec::from_iter(rows.iter().map(|row| row.get::<_, i32>(0).to_string())).join(" ")
                };
                assert_eq!(fetch(1).await, "10");
                let change = "DELETE FROM t WHERE id = 2";
                transaction.batch_execute(change).await.unwrap();
                sessions.run("b: BEGIN; UPDATE t SET n = 51 WHERE id = 5").await;
                let commit = async {
                    if option.is_empty() {
                        let waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted";
                        eventually(sessions.client("c"), waiting, "1").await;
                        sessions.run("b: COMMIT; BEGIN").await;
                    }
                };
                assert_eq!(tokio::join!(fetch(9), commit).0, expected, "{query}");
                transaction.rollback().await.unwrap();
                sessions.run("b: UPDATE t SET n = 50 WHERE id = 5; COMMIT").await;
            }
        }
    }
}

/// The restart undoes what row 4 has done to a large object.
#[tokio::test]
async fn a_fetch_that_restarts_loses_nothing_of_a_large_object() {
    let mut sessions = Sessions::by_default().await;
    sessions.run(ROWS).await;
    let create = "
        a: SELECT lo_from_bytea(7, 'abcdefgh') => 7
        a: SET meridian.read_committed = on
        b: SET meridian.read_committed = on";
    sessions.run(create).await;
    for (column, expected) in [
        ("lo_put(7, id, 'x')", "error 40001"),
        ("lo_create(100 + id)", "error 40001"),
        ("lo_open(7, 262144)", "2 3 4"),
    ] {
        let script = format!(
            "
            a: BEGIN; DECLARE k CURSOR FOR SELECT {column} FROM t ORDER BY id LIMIT 3 FOR UPDATE
            a: DELETE FROM t WHERE id < 3
            b: BEGIN; UPDATE t SET n = n + 1 WHERE id = 5
            a: FETCH ALL k => waits
            b: COMMIT
            a resumes => {expected}
            a: ROLLBACK"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_joined_column_that_fails_repeats_no_effect() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(ROWS).await;
    let create = "a: SET my.count = ''; CREATE FUNCTION taken(i int) RETURNS bool LANGUAGE plpgsql \
        AS 'BEGIN RETURN pg_try_advisory_lock(i); END'";
    sessions.run(create).await;
    let unlock = "pg_advisory_unlock(1), pg_advisory_unlock(1) => t|f";
    for (effect, check) in [
        ("pg_try_advisory_lock(id)", unlock),
        ("taken(id)", unlock),
        (
            "setval('drawn', nextval('drawn') + 1) > 0",
            "currval('drawn') => 6",
        ),
        (
            "set_config('my.count', current_setting('my.count') || id, false) > ''",
            "current_setting('my.count') => 123",
        ),
    ] {
        let script = format!(
            "
            a: BEGIN; DECLARE k CURSOR FOR SELECT {effect}, CASE WHEN id <> 2 THEN y END FROM t \
                LEFT JOIN (SELECT x AS id, 2 / (x - 2) AS y FROM pair) s USING (id) ORDER BY id LIMIT 3 FOR UPDATE OF t
            a: FETCH ALL k => t|NULL t|NULL t|2
            a: SELECT {check}
            a: ROLLBACK"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn later_rows_move_up_under_the_limit_of_an_outer_query() {
    read_committed(
        "
        a: CREATE VIEW locking AS SELECT id, n + 1 AS m FROM t ORDER BY id FOR UPDATE
        a: BEGIN; DECLARE k CURSOR FOR SELECT m FROM locking LIMIT 2; FETCH k => 11
        a: DELETE FROM t WHERE id = 2; FETCH ALL k => 31
        b: SELECT id FROM t ORDER BY id FOR UPDATE SKIP LOCKED => 4
        a: ROLLBACK; INSERT INTO t SELECT generate_series(5, 20)
        a: DO $$ DECLARE r record; got int[]; BEGIN \
            FOR r IN SELECT id FROM (SELECT id FROM t ORDER BY id FOR UPDATE) s LIMIT 12 LOOP \
                got := got || r.id; DELETE FROM t WHERE id = 11; \
            END LOOP; ASSERT got[10:] = '{10, 12, 13}', got::text; END $$",
    )
    .await;
}
