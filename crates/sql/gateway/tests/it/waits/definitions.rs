//! READ COMMITTED: statements that fail on a definition which another transaction is changing.

use std::pin::pin;

use bytes::Bytes;
use futures::SinkExt;

use super::script::{Sessions, connect, eventually, read_committed, until_done_or_waiting};

const SETUP: &str = "c: CREATE SCHEMA s; \
    CREATE TABLE s.r (id int PRIMARY KEY, n int NOT NULL CHECK (n > 0), u int, v varchar(2)); \
    CREATE UNIQUE INDEX by_u ON s.r (u); INSERT INTO s.r VALUES (1, 1, 1), (2, 2, 2); \
    CREATE VIEW s.w AS SELECT id FROM s.r; CREATE TABLE s.f (id int CONSTRAINT fk REFERENCES s.r); \
    CREATE TABLE s.q (k int PRIMARY KEY) PARTITION BY LIST (k); CREATE TABLE s.g (k int REFERENCES s.q); \
    CREATE TABLE s.p (k int, v int) PARTITION BY LIST (k); \
    CREATE TABLE s.p1 PARTITION OF s.p FOR VALUES IN (1); INSERT INTO s.p VALUES (1, 0); \
    CREATE TABLE s.p2 PARTITION OF s.p FOR VALUES IN (2) PARTITION BY LIST (v)";
const ADD_5: &str = "CREATE TABLE s.p5 PARTITION OF s.p FOR VALUES IN (5)";
const ADD_COLUMN: &str = "ALTER TABLE s.r ADD more int DEFAULT 7";

/// Each statement waits for its change, in autocommit and in a block. It has the error with this
/// code after a rollback, and none after a commit.
async fn wait_for_changes(cases: &[(&str, &str, &str)]) {
    let mut sessions = Sessions::read_committed().await;
    for (change, statement, code) in cases {
        // ROLLBACK TO rules out a replay.
        for (begin, end) in [("", ""), ("b: BEGIN; SAVEPOINT s; ROLLBACK TO s", "b: COMMIT")] {
            let start = format!("a: BEGIN; {change}\n{begin}\nb: {statement} => waits");
            let script = format!(
                "{SETUP}
                {start}
                a: ROLLBACK
                b resumes => error {code}
                {end}
                {start}
                a: COMMIT
                b resumes
                {end}
                c: DROP SCHEMA s CASCADE"
            );
            sessions.run(&script).await;
        }
    }
}

#[tokio::test]
async fn a_row_waits_for_its_new_partition() {
    let merge = "MERGE INTO s.p USING (VALUES (5)) v (n) ON k = n WHEN NOT MATCHED THEN INSERT VALUES (n)";
    let below = "CREATE TABLE s.p20 PARTITION OF s.p2 FOR VALUES IN (0)";
    let handled = "DO $$ BEGIN INSERT INTO s.p VALUES (5); EXCEPTION WHEN check_violation THEN RAISE division_by_zero; END $$";
    let filled = "CREATE TABLE s.q5 PARTITION OF s.q FOR VALUES IN (5); INSERT INTO s.q VALUES (5)";
    wait_for_changes(&[
        (filled, "INSERT INTO s.g VALUES (5)", "23503"),
        (ADD_5, "INSERT INTO s.p VALUES (1), (5)", "23514"),
        (ADD_5, "UPDATE s.p SET k = 5", "23514"),
        (ADD_5, merge, "23514"),
        (ADD_5, handled, "22012"),
        (below, "INSERT INTO s.p VALUES (2, 0)", "23514"),
    ])
    .await;
}

#[tokio::test]
async fn a_violation_waits_for_the_change_of_its_rule() {
    let trigger = "CREATE FUNCTION s.fill() RETURNS trigger LANGUAGE plpgsql AS \
        'BEGIN NEW.n = 1; RETURN NEW; END'; \
        CREATE TRIGGER fill BEFORE INSERT ON s.r FOR EACH ROW EXECUTE FUNCTION s.fill()";
    let (null, negative) = ("INSERT INTO s.r VALUES (3)", "INSERT INTO s.r VALUES (3, -1)");
    let widen = "ALTER TABLE s.r ALTER v TYPE varchar(9)";
    wait_for_changes(&[
        ("ALTER TABLE s.r ALTER n DROP NOT NULL", null, "23502"),
        (trigger, null, "23502"),
        ("ALTER TABLE s.r DROP CONSTRAINT r_n_check", negative, "23514"),
        ("DROP INDEX s.by_u", "UPDATE s.r SET u = 1", "23505"),
        (
            "ALTER TABLE s.f DROP CONSTRAINT fk",
            "INSERT INTO s.f VALUES (9)",
            "23503",
        ),
        (widen, "INSERT INTO s.r VALUES (3, 3, 3, 'long')", "22001"),
        (widen, "UPDATE s.r SET v = id || 'long'", "22001"),
    ])
    .await;
}

#[tokio::test]
async fn a_statement_that_cannot_be_bound_waits_for_its_relations() {
    let upsert = "INSERT INTO s.f VALUES (1) ON CONFLICT (id) DO NOTHING";
    let unique = "CREATE UNIQUE INDEX ON s.f (id)";
    let anew = "DROP TABLE s.f; CREATE TABLE s.f (id text)";
    let view = "CREATE OR REPLACE VIEW s.w AS SELECT id, n FROM s.r";
    wait_for_changes(&[
        (
            ADD_COLUMN,
            "INSERT INTO s.r (id, n, more) VALUES (3, 3, 3)",
            "42703",
        ),
        (ADD_COLUMN, "SELECT FROM s.r WHERE more = 0", "42703"),
        (ADD_COLUMN, "DO 'BEGIN UPDATE s.r SET more = 1; END'", "42703"),
        (unique, upsert, "42P10"),
        (unique, &format!("WITH w AS ({upsert}) SELECT LIMIT 0"), "42P10"),
        (anew, "INSERT INTO s.f VALUES ('one')", "22P02"),
        (view, "SELECT n FROM s.w LIMIT 0", "42703"),
    ])
    .await;
}

#[tokio::test]
async fn a_schema_change_that_fails_waits_for_its_relations() {
    let check = "ALTER TABLE s.f ADD CONSTRAINT c FOREIGN KEY (id) REFERENCES t NOT VALID";
    wait_for_changes(&[
        (ADD_COLUMN, "CREATE INDEX ON s.r (more)", "42703"),
        (ADD_COLUMN, "COMMENT ON COLUMN s.r.more IS 'new'", "42703"),
        (ADD_COLUMN, "CREATE VIEW s.x AS SELECT more FROM s.r", "42703"),
        (ADD_COLUMN, "CREATE TABLE s.x AS SELECT more FROM s.r", "42703"),
        (ADD_COLUMN, "DO 'BEGIN ALTER TABLE s.r DROP more; END'", "42703"),
        ("ALTER TABLE s.r DROP v", "ALTER TABLE s.r ADD v text", "42701"),
        (
            "CREATE UNIQUE INDEX ON s.r (n)",
            "CREATE TABLE s.x (n int REFERENCES s.r (n))",
            "42830",
        ),
        (check, "ALTER TABLE s.f VALIDATE CONSTRAINT c", "42704"),
        (
            "DROP TABLE s.p1",
            "CREATE TABLE s.x PARTITION OF s.p FOR VALUES IN (1)",
            "42P17",
        ),
    ])
    .await;
}

/// PostgreSQL's ATTACH PARTITION and GRANT stop no statement either.
#[tokio::test]
async fn an_error_awaits_no_other_holder() {
    let script = format!(
        "{SETUP}; CREATE TABLE s.p5 (k int, v int)
        a: BEGIN; ALTER TABLE s.p ATTACH PARTITION s.p5 FOR VALUES IN (5)
        a: UPDATE s.r SET n = 5; COMMENT ON TABLE s.r IS 'busy'; GRANT SELECT ON s.r TO PUBLIC
        a: CREATE INDEX ON s.f (id)
        b: INSERT INTO s.p VALUES (5) => error 23514
        b: INSERT INTO s.r VALUES (3) => error 23502
        b: INSERT INTO s.r (more) VALUES (3) => error 42703
        b: SELECT more FROM s.f => error 42703
        b: CREATE INDEX ON s.f (more) => error 42703"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_failed_statement_holds_nothing_that_the_change_goes_on_to_need() {
    let script = format!(
        "{SETUP}
        a: BEGIN; {ADD_5}
        b: BEGIN; UPDATE s.p SET k = 5 => waits
        c: UPDATE s.p SET k = 5 => waits
        a: ALTER TABLE s.p ADD more int; UPDATE s.p SET v = 1; COMMIT
        b resumes
        b: COMMIT
        c resumes
        a: SELECT k, v FROM s.p5 => 5|1
        a: BEGIN; {ADD_COLUMN}
        b: SET lock_timeout = 1
        b: SELECT more FROM s.r => error 55P03
        b: RESET lock_timeout; SET statement_timeout = 200
        b: SELECT more FROM s.r => error 57014"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_description_waits_for_a_new_column() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(&format!("{SETUP}\nb: BEGIN; {ADD_COLUMN}")).await;
    let client = connect(sessions.config()).await;
    let mut query = pin!(client.query_one("SELECT more FROM s.r WHERE id = $1", &[&1]));
    let early = async {
        let ended = query.as_mut().await;
        panic!("it has not waited: {ended:?}")
    };
    until_done_or_waiting(sessions.client("c"), early).await;
    sessions.run("b: COMMIT").await;
    assert_eq!(query.await.unwrap().get::<_, i32>(0), 7);
}

#[tokio::test]
async fn a_streamed_copy_waits_for_a_new_partition() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(&format!("{SETUP}\nb: BEGIN; {ADD_5}")).await;
    let client = connect(sessions.config()).await;
    let mut copy = pin!(async {
        let mut sink = pin!(client.copy_in::<_, Bytes>("COPY s.p FROM STDIN").await?);
        sink.send("5\t0\n".repeat(3_000).into()).await?;
        sink.finish().await
    });
    let early = async {
        let ended = copy.as_mut().await;
        panic!("it has not waited: {ended:?}")
    };
    until_done_or_waiting(sessions.client("c"), early).await;
    sessions.run("b: COMMIT").await;
    assert_eq!(copy.await.unwrap(), 3_000);
}

#[tokio::test]
async fn a_row_whose_error_is_caught_waits_for_its_new_partition() {
    let caught = "DO 'BEGIN INSERT INTO s.p VALUES (5); EXCEPTION WHEN check_violation THEN NULL; END'";
    for (begin, end) in [("", ""), ("b: BEGIN; SAVEPOINT s; ROLLBACK TO s", "b: COMMIT")] {
        let script = format!(
            "{SETUP}
            a: BEGIN; {ADD_5}
            {begin}
            b: {caught} => waits
            a: COMMIT
            b resumes
            {end}
            a: SELECT k FROM s.p5 => 5"
        );
        read_committed(&script).await;
    }
}

/// PostgreSQL's PARTITION OF would wait for `a`, so a wait of `a` could be a deadlock.
#[tokio::test]
async fn the_copy_of_an_earlier_writer_awaits_no_new_partition() {
    let mut sessions = Sessions::with_far_owner().await;
    let script = format!(
        "{SETUP}
        a: BEGIN; INSERT INTO s.p VALUES (1)
        c: BEGIN; {ADD_5}
        c: ALTER TABLE s.p ADD more int => waits"
    );
    sessions.run(&script).await;
    let copy = sessions.client("a").copy_in::<_, Bytes>("COPY s.p FROM STDIN");
    let mut sink = pin!(copy.await.unwrap());
    sink.send("1\t0\n".into()).await.unwrap();
    assert_eq!(sink.finish().await.unwrap(), 1);
    sessions.run("a: COMMIT\nc resumes\nc: COMMIT").await;
}

#[tokio::test]
async fn a_failed_update_holds_no_row_while_it_waits_for_its_table() {
    let script = format!(
        "{SETUP}
        a: BEGIN; ALTER TABLE s.r DROP CONSTRAINT r_n_check
        b: UPDATE s.r SET n = n - 1 WHERE id = 1 => waits
        a: UPDATE s.r SET n = -5 WHERE id = 1; COMMIT
        b resumes
        a: SELECT n FROM s.r WHERE id = 1 => -6"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn explain_and_copy_to_wait_for_a_new_column() {
    // Only the new column's type can refuse this constant.
    let query = "SELECT id FROM s.r WHERE more = 'x'";
    for statement in [
        format!("EXPLAIN {query}"),
        format!("EXPLAIN ANALYZE {query}"),
        format!("COPY ({query}) TO STDOUT"),
    ] {
        let script = format!(
            "{SETUP}
            a: BEGIN; {ADD_COLUMN}
            b: {statement} => waits
            c: BEGIN; SAVEPOINT s; ROLLBACK TO s; {statement} => waits
            a: COMMIT
            b resumes => error 22P02
            c resumes => error 22P02"
        );
        read_committed(&script).await;
    }
}

/// The same for a row that fits no partition. With the far owner, `b` has not awaited its lock.
#[tokio::test]
async fn the_row_of_an_earlier_user_awaits_no_new_partition() {
    let below = "CREATE TABLE s.p21 PARTITION OF s.p2 FOR VALUES IN (1)";
    let caught = "DO 'BEGIN INSERT INTO s.p VALUES (5); EXCEPTION WHEN check_violation THEN RAISE division_by_zero; END'";
    let (write, misfit) = ("INSERT INTO s.p VALUES (1)", "INSERT INTO s.p VALUES (5)");
    let (write_below, misfit_below) = ("INSERT INTO s.p VALUES (2, 0)", "INSERT INTO s.p VALUES (2, 1)");
    for mut sessions in [Sessions::read_committed().await, Sessions::with_far_owner().await] {
        let leaf = "CREATE TABLE s.p20 PARTITION OF s.p2 FOR VALUES IN (0)";
        sessions.run(&format!("{SETUP}; {leaf}")).await;
        for (earlier, change, statement, code) in [
            (write, ADD_5, misfit, "23514"),
            (write, ADD_5, caught, "22012"),
            ("LOCK s.p IN ROW SHARE MODE", ADD_5, misfit, "23514"),
            (write_below, below, misfit_below, "23514"),
        ] {
            sessions.run(&format!("b: BEGIN; {earlier}")).await;
            // The request of `a` could overtake a lock that is not awaited.
            let has_arrived = "SELECT count(*) > 0 FROM pg_locks WHERE relation = 's.p'::regclass";
            eventually(sessions.client("c"), has_arrived, "t").await;
            let script = format!(
                "
                a: BEGIN; {change}; LOCK s.p => waits
                b: {statement} => error {code}
                b: ROLLBACK
                a resumes
                a: ROLLBACK"
            );
            sessions.run(&script).await;
        }
    }
}

/// Its locking clause has asked for the table, but PostgreSQL would not have granted that.
#[tokio::test]
async fn a_row_waits_for_its_new_partition_after_a_lock_of_its_own_statement() {
    let insert = "INSERT INTO s.p SELECT 5 FROM s.r FOR UPDATE";
    wait_for_changes(&[(ADD_5, insert, "23514")]).await;
    let script = format!(
        "{SETUP}
        a: BEGIN; {ADD_5}
        b: BEGIN; {insert} => waits
        a: ALTER TABLE s.p ADD more int; UPDATE s.r SET n = 9; COMMIT
        b resumes
        b: COMMIT; SELECT count(*) FROM s.p5 => 2"
    );
    read_committed(&script).await;
}
