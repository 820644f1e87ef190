//! Transactions whose locks and changes are compatible neither wait for each other nor fail.

use super::script::{Sessions, by_default, read_committed};
use crate::nodes::answer;

/// Begins a transaction that is not replayed, so that every conflict shows.
const BEGIN: &str = "BEGIN; SAVEPOINT s; ROLLBACK TO s";
const TRIGGER: &str = "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN new; END';";

/// Two open transactions commit in both orders. `#` stands for a number that is new each time.
async fn assert_compatible(sessions: &mut Sessions, pairs: &[(&str, &str)]) {
    let mut number = 10;
    for (one, other) in pairs {
        for commits in ["a: COMMIT\nb: COMMIT", "b: COMMIT\na: COMMIT"] {
            number += 1;
            let script = format!("\na: {BEGIN}; {one}\nb: {BEGIN}; {other}\n{commits}");
            sessions.run(&script.replace('#', &number.to_string())).await;
        }
    }
}

#[tokio::test]
async fn writers_commit_beside_changes_that_do_not_concern_them() {
    let pairs = [
        "ALTER TABLE t VALIDATE CONSTRAINT positive",
        "COMMENT ON TABLE t IS '#'; SELECT FROM t WHERE id = 1",
        "COMMENT ON INDEX t_pkey IS '#'",
        "GRANT SELECT ON t TO PUBLIC",
        "ALTER TABLE t ALTER n SET STATISTICS #, SET (fillfactor = #)",
    ]
    .map(|change| (change, "INSERT INTO t VALUES (#, 1)"));
    for mut sessions in [Sessions::read_committed().await, Sessions::by_default().await] {
        sessions
            .run("a: ALTER TABLE t ADD CONSTRAINT positive CHECK (n > 0) NOT VALID")
            .await;
        assert_compatible(&mut sessions, &pairs).await;
        sessions.run("c: SELECT count(*) FROM t => 14").await;
    }
}

#[tokio::test]
async fn holders_of_rows_commit_beside_holders_of_share() {
    let share = "LOCK t IN SHARE MODE";
    let mut pairs = vec![(share, share)];
    for table in [
        share,
        "LOCK t IN SHARE ROW EXCLUSIVE MODE",
        "CREATE INDEX ON t (n)",
        "CREATE TRIGGER r# BEFORE INSERT ON t EXECUTE FUNCTION f()",
        "ALTER TABLE t ADD FOREIGN KEY (u) REFERENCES t",
    ] {
        for row in [
            "SELECT FROM t WHERE id = 9 FOR UPDATE",
            "SELECT FROM t WHERE id = 9 FOR SHARE",
            "INSERT INTO child VALUES (#, 9)",
        ] {
            pairs.push((table, row));
        }
    }
    let mut sessions = Sessions::read_committed().await;
    sessions
        .run(&format!("a: {TRIGGER} INSERT INTO t VALUES (9)"))
        .await;
    assert_compatible(&mut sessions, &pairs).await;
}

#[tokio::test]
async fn the_holder_of_a_row_writes_it_for_an_index_that_was_built_meanwhile() {
    let script = format!(
        "
        a: {BEGIN}; SELECT FROM t WHERE id = 1 FOR UPDATE
        b: BEGIN; CREATE UNIQUE INDEX ON t (n)
        a: UPDATE t SET n = 11 WHERE id = 1 => waits
        b: COMMIT
        a resumes
        a: COMMIT
        c: INSERT INTO t VALUES (5, 11) => error 23505
        c: INSERT INTO t VALUES (5, 10)"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_grant_waits_for_a_change_of_its_table_instead_of_failing_it() {
    let script = format!(
        "
        a: SET meridian.read_committed = on
        a: {BEGIN}; ALTER TABLE t ADD more int
        b: GRANT SELECT ON t TO PUBLIC => waits
        a: COMMIT
        b resumes"
    );
    by_default(&script).await;
}

#[tokio::test]
async fn key_share_commits_beside_updates_of_other_columns() {
    let lock = "SELECT FROM t WHERE id = 1 FOR KEY SHARE";
    let pairs = [
        (lock, "UPDATE t SET n = # WHERE id = 1"),
        (lock, "UPDATE t SET n = #"),
        (lock, "SELECT FROM t WHERE id = 1 FOR NO KEY UPDATE"),
    ];
    for mut sessions in [Sessions::read_committed().await, Sessions::by_default().await] {
        for setup in [
            "a: INSERT INTO t SELECT generate_series(5, 150)",
            "a: DROP TABLE child",
        ] {
            sessions.run(setup).await;
            assert_compatible(&mut sessions, &pairs).await;
        }
    }
}

#[tokio::test]
async fn the_holder_of_key_share_changes_a_row_after_others() {
    let script = format!(
        "
        a: {BEGIN}; SELECT id FROM t WHERE id < 3 ORDER BY id FOR KEY SHARE => 1 2
        b: UPDATE t SET n = 0
        a: UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n => 1
        a: SELECT n FROM t WHERE id = 2 FOR UPDATE => 0
        a: COMMIT"
    );
    read_committed(&script).await;
}

/// The other transaction ends before the lock is taken, as if the lock had been lost.
#[tokio::test]
async fn the_commit_finds_what_a_row_lock_should_have_excluded() {
    let mut sessions = Sessions::by_default().await;
    for other in [
        "UPDATE t SET u = 9 WHERE id = 1",
        "BEGIN; LOCK t IN EXCLUSIVE MODE; COMMIT; BEGIN; LOCK t IN SHARE MODE; COMMIT",
        "DELETE FROM t WHERE id = 1",
    ] {
        let script = format!(
            "
            a: {BEGIN}; SELECT count(*) FROM t => 4
            b: {other}
            a: SELECT id FROM t WHERE id = 1 FOR KEY SHARE => 1
            a: COMMIT => error 40001"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_new_trigger_for_columns_fails_only_their_writers() {
    let upsert = "INSERT INTO x (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET a = 2";
    let merge = "MERGE INTO x USING t ON x.id = t.id WHEN MATCHED THEN UPDATE SET a = 2";
    let conflict = "error 40001";
    let mut sessions = Sessions::by_default().await;
    sessions.run(&format!("a: {TRIGGER}")).await;
    for (write, events, expected) in [
        ("UPDATE x SET a = 2", "INSERT OR UPDATE OF id, b", ""),
        ("UPDATE x SET a = a", "UPDATE OF b, a", conflict),
        ("UPDATE x SET a = 2", "UPDATE OF g", conflict),
        ("UPDATE x SET b = 2; UPDATE x SET a = 2", "UPDATE OF b", conflict),
        ("DELETE FROM x", "DELETE OR UPDATE OF b", conflict),
        (upsert, "UPDATE OF b", ""),
        (upsert, "UPDATE OF a", conflict),
        (merge, "UPDATE OF b", ""),
        (merge, "UPDATE OF a", conflict),
    ] {
        let script = format!(
            "
            a: CREATE TABLE x (id int PRIMARY KEY, gone int, a int, b int, g int GENERATED ALWAYS AS (a) STORED)
            a: ALTER TABLE x DROP gone; INSERT INTO x (id, a, b) VALUES (1, 1, 1)
            a: {BEGIN}; {write}
            b: CREATE TRIGGER r AFTER {events} ON x FOR EACH ROW EXECUTE FUNCTION f()
            a: COMMIT => {expected}
            b: DROP TABLE x"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_writer_without_a_replay_fails_only_if_its_rows_do_not_fit_the_change() {
    let writes = [
        "INSERT INTO x VALUES (3, 3, NULL)",
        "UPDATE x SET a = 3 WHERE id = 1",
        "DELETE FROM x WHERE id = 2",
    ];
    let mut sessions = Sessions::by_default().await;
    sessions.run(&format!("a: {TRIGGER}")).await;
    // An `X` for each write that fails.
    for (verdicts, change) in [
        ("...", "ALTER TABLE x ADD c int NOT NULL DEFAULT 7"),
        ("...", "ALTER TABLE x ALTER a SET DEFAULT 7"),
        ("X..", "ALTER TABLE x ALTER b SET NOT NULL"),
        ("...", "ALTER TABLE x ALTER a SET NOT NULL"),
        ("...", "ALTER TABLE x ADD FOREIGN KEY (a) REFERENCES t"),
        (".X.", "ALTER TABLE x ADD FOREIGN KEY (a) REFERENCES x NOT VALID"),
        ("...", "ALTER TABLE child ADD FOREIGN KEY (id) REFERENCES x"),
        ("XX.", "ALTER TABLE x ADD CHECK (a < 3) NOT VALID"),
        ("...", "ALTER TABLE x ADD CHECK (a < 4)"),
        ("...", "CREATE INDEX ON x (b) INCLUDE (a)"),
        ("...", "CREATE INDEX ON x (b) WHERE a = 3"),
        ("...", "CREATE INDEX ON x USING gin ((ARRAY[a, id]))"),
        ("...", "ALTER TABLE x ADD UNIQUE (a)"),
        ("X..", "CREATE UNIQUE INDEX ON x ((a % 2))"),
        (
            "XXX",
            "CREATE TRIGGER r AFTER INSERT OR UPDATE OR DELETE ON x EXECUTE FUNCTION f()",
        ),
        ("XXX", "ALTER TABLE x ADD c int; UPDATE x SET c = a WHERE a > 2"),
        ("XX.", "ALTER TABLE x RENAME a TO c"),
        ("XX.", "ALTER TABLE x DROP a"),
        ("XXX", "ALTER TABLE x DROP b, ADD b int"),
        (".X.", "CREATE TRIGGER r AFTER UPDATE ON x EXECUTE FUNCTION f()"),
        (
            "...",
            "CREATE INDEX ON x (a); ALTER TABLE x ADD CHECK (a < 4); UPDATE t SET n = 0",
        ),
        (
            "XXX",
            "CREATE INDEX ON x (a); UPDATE t SET n = (SELECT sum(a) FROM x)",
        ),
        (
            "XXX",
            "UPDATE t SET n = (SELECT sum(a) FROM x); CREATE INDEX ON x (a)",
        ),
        ("XXX", "BEGIN; LOCK x; COMMIT; ALTER TABLE x ADD c int"),
    ] {
        for (write, verdict) in writes.iter().zip(verdicts.chars()) {
            let expected = if verdict == 'X' { "error 40001" } else { "" };
            let script = format!(
                "
                a: CREATE TABLE x (id int PRIMARY KEY, a int, b int); INSERT INTO x VALUES (1, 1, 1), (2, 2, 2)
                a: {BEGIN}; {write}
                b: {change}
                a: COMMIT => {expected}"
            );
            sessions.run(&script).await;
            sessions.verify().await;
            sessions.run("b: DROP TABLE x CASCADE").await;
        }
    }
}

#[tokio::test]
async fn a_writer_passes_the_changes_of_what_it_does_not_need() {
    let mut sessions = Sessions::by_default().await;
    let setup = format!(
        "
        a: {TRIGGER} CREATE DOMAIN d AS int CHECK (VALUE > 0); CREATE TYPE pair AS (l int, r int)
        a: CREATE TABLE x (id serial PRIMARY KEY, n d DEFAULT 1, p pair, parent int REFERENCES t)
        a: ALTER TABLE x ADD at timestamptz DEFAULT now(), ADD twice int GENERATED ALWAYS AS (id * 2) STORED
        a: CREATE INDEX ON x (at); CREATE TRIGGER r BEFORE INSERT ON x EXECUTE FUNCTION f()"
    );
    sessions.run(&setup).await;
    for change in [
        "ALTER TABLE x ALTER id SET NOT NULL",
        "ALTER TABLE x RENAME CONSTRAINT x_pkey TO x_key",
        "ALTER TABLE x RENAME at TO created",
        "ALTER TABLE x DROP created",
        "ALTER TABLE x ALTER twice DROP EXPRESSION",
        "ALTER TABLE x REPLICA IDENTITY USING INDEX x_key",
        "ALTER TABLE x SET UNLOGGED",
        "ALTER TABLE x ADD more d",
        "ALTER DOMAIN d ADD CHECK (VALUE < 99); INSERT INTO child VALUES (1)",
        "ALTER TYPE pair RENAME TO couple; ALTER TABLE x ADD last int",
        "DROP TYPE couple CASCADE",
        "ALTER TABLE t RENAME TO renamed",
        "ALTER TRIGGER r ON x RENAME TO q",
        "ALTER TABLE x DISABLE TRIGGER ALL",
        "DROP TRIGGER q ON x",
        "ALTER TABLE x ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON x USING (true)",
        "ALTER TABLE x OWNER TO pg_read_all_data",
    ] {
        let script = format!(
            "
            a: {BEGIN}; UPDATE x SET n = n + 1; INSERT INTO x (parent) VALUES (1)
            b: {change}
            a: COMMIT"
        );
        sessions.run(&script).await;
    }
    let script = format!(
        "
        b: SELECT count(*), max(n) FROM x => 17|17
        b: ALTER TABLE x ALTER last SET DEFAULT current_setting('app.unset')::int
        a: {BEGIN}; UPDATE x SET n = 1
        b: ALTER TABLE x DROP last
        a: COMMIT"
    );
    sessions.run(&script).await;
    sessions.verify().await;
}

#[tokio::test]
async fn no_row_commits_after_a_policy_that_may_forbid_it() {
    let mut sessions = Sessions::by_default().await;
    let setup = "
        b: CREATE ROLE ann; CREATE ROLE bob; CREATE TABLE x (n int); GRANT ALL ON x TO PUBLIC
        b: CREATE ROLE service BYPASSRLS; CREATE ROLE deputy IN ROLE bob
        b: ALTER TABLE x OWNER TO bob; CREATE POLICY p ON x USING (n > 0)";
    sessions.run(setup).await;
    let refused = "error 40001";
    // The last query keeps the next round from counting as a retry, which would take locks.
    for (user, change, expected) in [
        ("ann", "ALTER TABLE x ENABLE ROW LEVEL SECURITY", refused),
        ("ann", "CREATE POLICY q ON x USING (n < 9)", ""),
        ("ann", "ALTER POLICY q ON x RENAME TO r", ""),
        ("ann", "DROP POLICY r ON x", refused),
        (
            "ann",
            "CREATE POLICY q ON x AS RESTRICTIVE USING (n > 1)",
            refused,
        ),
        ("service", "ALTER POLICY p ON x USING (n > 2)", ""),
        ("deputy", "ALTER POLICY p ON x USING (n > 3)", ""),
        ("bob", "ALTER POLICY p ON x USING (false)", ""),
        ("bob", "ALTER TABLE x OWNER TO ann", refused),
        ("ann", "ALTER TABLE x FORCE ROW LEVEL SECURITY", refused),
    ] {
        let script = format!(
            "
            a: {BEGIN}; SET LOCAL ROLE {user}; INSERT INTO x VALUES (1); RESET ROLE
            b: {change}
            a: COMMIT => {expected}
            a: TABLE child"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_writer_passes_a_wider_column_but_no_new_name() {
    let script = format!(
        "
        a: CREATE TABLE x (s varchar(3))
        a: {BEGIN}; INSERT INTO x VALUES ('one')
        b: ALTER TABLE x ALTER s TYPE varchar(9)
        a: COMMIT
        a: {BEGIN}; INSERT INTO x VALUES ('two')
        b: ALTER TABLE x RENAME TO y
        b: CREATE TABLE z AS TABLE y
        a: COMMIT => error 40001
        b: TABLE z => one"
    );
    by_default(&script).await;
}

#[tokio::test]
async fn a_replay_accepts_the_same_values_in_a_wider_type() {
    let mut sessions = Sessions::by_default().await;
    sessions.run("a: CREATE TABLE x (id int, s varchar(3))").await;
    for (change, expected) in [
        ("id TYPE bigint, ALTER s TYPE text", ""),
        // Its values have the checksums of integers.
        ("id TYPE oid", "error 40001"),
    ] {
        let writer = sessions.client("a");
        writer.batch_execute("BEGIN").await.unwrap();
        let insert = "INSERT INTO x VALUES (1, 'one') RETURNING *";
        writer.query(insert, &[]).await.unwrap();
        let script = format!(
            "
            b: ALTER TABLE x ALTER {change}
            a: COMMIT => {expected}
            b: TABLE x => 1|one"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_replay_keeps_the_values_of_a_widened_sequence_but_not_of_a_restarted_one() {
    let script = "
        a: CREATE TABLE x (id int GENERATED ALWAYS AS IDENTITY)
        a: BEGIN; INSERT INTO x VALUES (DEFAULT), (DEFAULT) RETURNING id::text => 1 2
        b: ALTER TABLE x ALTER id TYPE bigint
        a: COMMIT
        a: BEGIN; INSERT INTO x DEFAULT VALUES
        b: TRUNCATE x RESTART IDENTITY
        b: ALTER TABLE x ALTER id TYPE int
        a: COMMIT; TABLE x => 1";
    by_default(script).await;
}

#[tokio::test]
async fn a_writer_passes_new_names_in_expressions() {
    let mut sessions = Sessions::by_default().await;
    let setup = "
        a: CREATE FUNCTION f(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1'
        a: CREATE TYPE mood AS ENUM ('sad')
        a: CREATE TABLE x (id serial PRIMARY KEY CHECK (f(id) > 0), m mood DEFAULT 'sad'::mood)
        a: CREATE INDEX ON x (f(id))";
    sessions.run(setup).await;
    for change in [
        "ALTER FUNCTION f RENAME TO g",
        "ALTER TYPE mood RENAME TO humour",
        "ALTER TYPE humour RENAME VALUE 'sad' TO 'low'",
    ] {
        let script = format!(
            "
            a: {BEGIN}; INSERT INTO x DEFAULT VALUES
            b: {change}
            a: INSERT INTO x DEFAULT VALUES; COMMIT"
        );
        sessions.run(&script).await;
    }
    sessions
        .run("c: SELECT count(*) FROM x WHERE m = 'low' => 6")
        .await;
}

#[tokio::test]
async fn rows_swap_the_keys_of_a_new_unique_index_across_batches() {
    let mut sessions = Sessions::by_default().await;
    let script = format!(
        "
        a: CREATE TABLE x AS SELECT generate_series(1, 300) AS n
        a: {BEGIN}; UPDATE x SET n = 301 - n
        b: CREATE UNIQUE INDEX ON x (n)
        a: COMMIT"
    );
    sessions.run(&script).await;
    sessions.verify().await;
}

#[tokio::test]
async fn a_writer_follows_unique_constraints_that_come_and_go() {
    let mut sessions = Sessions::by_default().await;
    let script = format!(
        "
        a: {BEGIN}; UPDATE t SET u = 9 WHERE id = 1
        b: REINDEX INDEX t_u_key
        a: COMMIT
        b: SELECT id FROM t WHERE u = 9 => 1
        a: {BEGIN}; INSERT INTO t VALUES (5, 50, 7)
        b: INSERT INTO t VALUES (6, 60, 7)
        b: ALTER TABLE t DROP CONSTRAINT t_u_key
        a: COMMIT
        a: {BEGIN}; INSERT INTO t VALUES (7, 10)
        b: ALTER TABLE t ADD CONSTRAINT later UNIQUE (n) DEFERRABLE
        a: COMMIT => error 40001
        b: ALTER TABLE t DROP CONSTRAINT later
        a: {BEGIN}; INSERT INTO t VALUES (7, 70), (8, 70)
        b: CREATE UNIQUE INDEX ON t (n)
        a: COMMIT => error 40001"
    );
    sessions.run(&script).await;
    sessions.verify().await;
}

#[tokio::test]
async fn a_refit_reads_large_values_unless_another_writer_has_replaced_them() {
    let mut sessions = Sessions::by_default().await;
    let script = format!(
        "
        a: CREATE TABLE x AS SELECT 1 AS n, repeat('a', 200000) AS body
        a: {BEGIN}; UPDATE x SET body = body || 'b'
        b: CREATE INDEX ON x (length(body))
        a: COMMIT
        a: {BEGIN}; UPDATE x SET n = 2"
    );
    sessions.run(&script).await;
    sessions
        .client("a")
        .batch_execute("SHOW meridian.commit_token")
        .await
        .unwrap();
    sessions.verify().await;
    let script = "
        b: UPDATE x SET body = ''
        b: CREATE INDEX ON x (n)
        a: COMMIT => error 40001";
    sessions.run(script).await;
    sessions.verify().await;
}

#[tokio::test]
async fn a_writer_that_finds_a_new_table_still_passes_a_new_index() {
    let mut sessions = Sessions::by_default().await;
    let script = format!(
        "
        a: {BEGIN}; UPDATE t SET n = 11 WHERE id = 1
        b: CREATE INDEX ON t (n); CREATE TABLE x (n int)
        a: SELECT n FROM x
        a: UPDATE t SET n = 12 WHERE n = 11; COMMIT
        b: SELECT id FROM t WHERE n = 12 => 1"
    );
    sessions.run(&script).await;
    sessions.verify().await;
}

#[tokio::test]
async fn writers_meet_each_other_in_a_new_exclusion_constraint() {
    let mut sessions = Sessions::by_default().await;
    let script = format!(
        "
        a: CREATE TABLE x (nights int4range); INSERT INTO x VALUES ('[1,3)')
        a: {BEGIN}; UPDATE x SET nights = '[2,6)'
        c: {BEGIN}; INSERT INTO x VALUES ('[5,7)')
        b: ALTER TABLE x ADD EXCLUDE USING gist (nights WITH &&)
        b: {BEGIN}; INSERT INTO x VALUES ('[4,5)')
        a: COMMIT
        b: COMMIT => error 40001
        c: COMMIT => error 40001"
    );
    sessions.run(&script).await;
    sessions.verify().await;
}

#[tokio::test]
async fn a_deletion_conflicts_with_the_children_of_a_new_foreign_key() {
    let script = format!(
        "
        a: CREATE TABLE x (id int PRIMARY KEY); INSERT INTO x VALUES (1), (2)
        a: {BEGIN}; DELETE FROM x WHERE id = 1
        c: {BEGIN}; DELETE FROM x WHERE id = 2
        b: CREATE TABLE part (whole int REFERENCES x ON DELETE CASCADE)
        b: INSERT INTO part VALUES (2)
        c: COMMIT => error 40001
        b: {BEGIN}; INSERT INTO part VALUES (1)
        a: COMMIT
        b: COMMIT => error 40001"
    );
    by_default(&script).await;
}

#[tokio::test]
async fn a_deletion_passes_the_loss_of_the_index_in_which_it_has_searched() {
    let mut sessions = Sessions::by_default().await;
    let plain = "CREATE TABLE part (whole int REFERENCES x ON DELETE CASCADE)";
    let partitioned =
        format!("{plain} PARTITION BY LIST (whole); CREATE TABLE rest PARTITION OF part DEFAULT");
    for (table, change) in [
        (plain, "DROP INDEX i"),
        (plain, "REINDEX INDEX CONCURRENTLY i"),
        (partitioned.as_str(), "DROP INDEX i"),
    ] {
        for (whole, expected, left) in [(2, "", "2 2"), (1, "error 40001", "1 1 2")] {
            let script = format!(
                "
                a: CREATE TABLE x (id int PRIMARY KEY); INSERT INTO x VALUES (1), (2)
                a: {table}; CREATE INDEX i ON part (whole); INSERT INTO part VALUES (1), (2)
                a: {BEGIN}; DELETE FROM x WHERE id = 1
                b: {change}
                b: INSERT INTO part VALUES ({whole})
                a: COMMIT => {expected}
                b: TABLE part ORDER BY 1 => {left}"
            );
            sessions.run(&script).await;
            sessions.verify().await;
            sessions.run("b: DROP TABLE x, part").await;
        }
    }
}

/// Finding the table `found` makes it note the first change, which needs a refit of its own.
#[tokio::test]
async fn a_deletion_searches_again_after_an_earlier_change_of_its_table() {
    let script = format!(
        "
        a: CREATE INDEX i ON child (parent)
        a: {BEGIN}; DELETE FROM t WHERE id = 1
        b: CREATE INDEX ON t (n); CREATE TABLE found ()
        a: TABLE found
        b: DROP INDEX i
        b: INSERT INTO child VALUES (1, 1)
        a: COMMIT => error 40001"
    );
    by_default(&script).await;
}

#[tokio::test]
async fn a_deletion_searches_again_although_its_session_has_become_a_replica() {
    for (parent, expected) in [(1, "error 40001"), (2, "")] {
        let script = format!(
            "
            a: CREATE INDEX i ON child (parent)
            a: {BEGIN}; DELETE FROM t WHERE id = 1; SET LOCAL session_replication_role = replica
            b: DROP INDEX i
            b: INSERT INTO child VALUES (1, {parent})
            a: COMMIT => {expected}"
        );
        by_default(&script).await;
    }
}

#[tokio::test]
async fn a_serializable_search_does_not_pass_the_loss_of_its_index() {
    let script = "
        a: CREATE INDEX i ON child (parent); SET enable_seqscan = off
        a: BEGIN ISOLATION LEVEL SERIALIZABLE; SAVEPOINT s; ROLLBACK TO s
        a: SELECT id FROM child WHERE parent = 1; INSERT INTO child VALUES (1, 2)
        b: DROP INDEX i
        b: INSERT INTO child VALUES (2, 1)
        a: COMMIT => error 40001";
    by_default(script).await;
}

#[tokio::test]
async fn a_writer_passes_a_new_domain_or_collation_if_its_rows_fit() {
    let mut sessions = Sessions::by_default().await;
    let setup = "
        a: CREATE DOMAIN short AS text CHECK (length(VALUE) < 2) NOT NULL
        a: CREATE DOMAIN worded AS text COLLATE \"en-x-icu\"";
    sessions.run(setup).await;
    let collated = "text COLLATE \"en-x-icu\"";
    for (old, new, value, expected) in [
        ("text", "short", "'A'", ""),
        ("text", "short", "'AB'", "error 40001"),
        ("text", "short", "NULL", "error 40001"),
        ("short", "text", "'A'", ""),
        ("text", collated, "'A'", ""),
        ("text", collated, "'Z'", "error 40001"),
        ("text", "worded", "'Z'", "error 40001"),
    ] {
        let script = format!(
            "
            a: CREATE TABLE x (s {old} CHECK (s < 'm'))
            a: {BEGIN}; INSERT INTO x VALUES ({value})
            b: ALTER TABLE x ALTER s TYPE {new}
            a: COMMIT => {expected}
            b: DROP TABLE x"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_writer_with_a_token_passes_a_new_column_and_its_index() {
    let mut sessions = Sessions::by_default().await;
    let begin = "BEGIN; INSERT INTO t VALUES (5); SHOW meridian.commit_token";
    sessions.client("a").batch_execute(begin).await.unwrap();
    let script = "
        b: ALTER TABLE t ADD more int NOT NULL DEFAULT 7
        b: CREATE INDEX ON t (more)
        a: COMMIT
        b: SELECT more FROM t WHERE id = 5 => 7";
    sessions.run(script).await;
    sessions.verify().await;
}

#[tokio::test]
async fn a_replay_reuses_random_values_and_clock_readings() {
    let mut sessions = Sessions::by_default().await;
    sessions
        .run("a: CREATE TABLE x (token uuid, fraction float8, at timestamptz)")
        .await;
    let seeded = "SELECT setseed(0.5); SELECT random(), random()";
    sessions.client("c").batch_execute(seeded).await.unwrap();
    let third = answer(sessions.client("c"), "SELECT random()").await;
    sessions.run("a: BEGIN; SELECT setseed(0.5)").await;
    let insert = "INSERT INTO x SELECT gen_random_uuid(), random(), clock_timestamp()
        FROM generate_series(1, 2) RETURNING *";
    let returned = answer(sessions.client("a"), insert).await;
    let script = format!(
        "
        b: CREATE UNIQUE INDEX ON x (token)
        a: COMMIT
        a: TABLE x => {returned}
        a: SELECT random() => {third}
        b: INSERT INTO x SELECT * FROM x LIMIT 1 => error 23505"
    );
    sessions.run(&script).await;
}

#[tokio::test]
async fn a_deletion_does_not_pass_the_foreign_key_of_a_table_that_it_finds_later() {
    let script = format!(
        "
        a: {BEGIN}; DELETE FROM t WHERE id = 1
        b: CREATE TABLE part (whole int REFERENCES t)
        b: INSERT INTO part VALUES (1)
        a: SELECT count(*) FROM part => 0
        b: ALTER TABLE t ADD more int
        a: COMMIT => error 40001"
    );
    by_default(&script).await;
}

#[tokio::test]
async fn a_writer_with_a_token_does_not_commit_into_a_table_that_was_replaced() {
    let mut sessions = Sessions::by_default().await;
    let begin = "BEGIN; TABLE t; SHOW meridian.commit_token";
    sessions.client("a").batch_execute(begin).await.unwrap();
    let script = "
        b: TRUNCATE t CASCADE
        a: LOCK t IN ROW EXCLUSIVE MODE; INSERT INTO t VALUES (5)
        a: COMMIT => error 40001";
    sessions.run(script).await;
}

#[tokio::test]
async fn a_write_after_a_new_index_waits_for_a_second_index() {
    let script = format!(
        "
        a: SET meridian.read_committed = on
        b: SET meridian.read_committed = on
        a: {BEGIN}; CREATE INDEX ON t (n, u)
        b: {BEGIN}; CREATE UNIQUE INDEX ON t (n)
        a: INSERT INTO t VALUES (5, 50); COMMIT => waits
        b: COMMIT
        a resumes
        c: INSERT INTO t VALUES (6, 50) => error 23505"
    );
    by_default(&script).await;
}

#[tokio::test]
async fn a_writer_that_began_beside_older_nodes_passes_no_version() {
    let mut sessions = Sessions::relayed().await;
    for (first, last, expected) in [(11, 11, "error 40001"), (11, 12, "error 40001"), (12, 12, "")] {
        sessions.cluster().relay.set_version(first);
        let script = format!(
            "
            a: {BEGIN}; INSERT INTO t VALUES (5)
            b: ALTER TABLE t ADD more_{first}_{last} int"
        );
        sessions.run(&script).await;
        sessions.cluster().relay.set_version(last);
        sessions.run(&format!("a: COMMIT => {expected}")).await;
    }
}

#[tokio::test]
async fn beside_older_nodes_a_schema_change_waits_for_the_holders_of_rows() {
    let mut sessions = Sessions::relayed().await;
    sessions.cluster().relay.set_version(11);
    for change in [
        "COMMENT ON TABLE t IS 'new'",
        "BEGIN; CREATE INDEX ON t (n); COMMIT",
        "CREATE TABLE other (id int REFERENCES t)",
    ] {
        let script = format!(
            "
            a: {BEGIN}; SELECT FROM t WHERE id = 1 FOR SHARE
            b: {change} => waits
            a: COMMIT
            b resumes"
        );
        sessions.run(&script).await;
    }
}

/// Runs each write beside its change, and compares the answers to COMMIT.
async fn assert_commits(tables: &str, cases: &[(&str, &str, &str)]) {
    let mut sessions = Sessions::by_default().await;
    let (mut found, mut wanted) = (Vec::new(), Vec::new());
    for (write, change, expected) in cases {
        let script = format!(
            "
            a: RESET ALL; CREATE SCHEMA s; SET search_path = s; {tables}
            a: {BEGIN}; {write}
            b: SET search_path = s; {change}"
        );
        sessions.run(&script).await;
        found.push((write, change, answer(sessions.client("a"), "COMMIT").await));
        wanted.push((write, change, (*expected).to_owned()));
        sessions.verify().await;
        sessions.run("b: DROP SCHEMA s CASCADE").await;
    }
    assert_eq!(found, wanted);
}

#[tokio::test]
async fn a_new_foreign_key_applies_by_the_replication_role_of_the_write() {
    let tables = "CREATE TABLE whole (id int PRIMARY KEY); INSERT INTO whole VALUES (1), (2), (3); \
        CREATE TABLE part (id int); INSERT INTO part VALUES (1); \
        CREATE PROCEDURE forced(what text) SET session_replication_role = replica \
        LANGUAGE plpgsql AS 'BEGIN EXECUTE what; END'";
    let replica = "SET LOCAL session_replication_role = replica";
    let (orphaning, refused) = ("DELETE FROM whole WHERE id = 1", "error 40001");
    let writes = [
        (format!("{orphaning}; {replica}"), refused),
        (format!("INSERT INTO part VALUES (9); {replica}"), refused),
        (format!("DELETE FROM whole WHERE id = 2; {replica}"), ""),
        (format!("{replica}; {orphaning}"), ""),
        (format!("CALL forced('{orphaning}')"), ""),
        (
            format!("CALL forced('DELETE FROM whole WHERE id = 2'); {orphaning}; {replica}"),
            refused,
        ),
        (
            format!("{orphaning}; {replica}; DELETE FROM whole WHERE id = 2"),
            refused,
        ),
        (format!("SET CONSTRAINTS ALL DEFERRED; {orphaning}"), refused),
    ];
    let change = "ALTER TABLE part ADD FOREIGN KEY (id) REFERENCES whole DEFERRABLE";
    let cases = Vec::from_iter(writes.iter().map(|(write, end)| (write.as_str(), change, *end)));
    assert_commits(tables, &cases).await;
}

#[tokio::test]
async fn a_new_rule_applies_with_the_settings_of_the_write() {
    let tables = "CREATE TABLE x (at timestamptz, zone text DEFAULT current_setting('timezone')); \
        CREATE TABLE days (day date PRIMARY KEY); INSERT INTO days VALUES ('2020-01-02')";
    let (tokyo, refused) = ("SET LOCAL TIME ZONE 'Asia/Tokyo'", "error 40001");
    // That is the midnight which begins January 2 in Tokyo.
    let insert = "INSERT INTO x VALUES ('2020-01-01 15:00+00')";
    let (before, after) = (
        format!("{insert}; {tokyo}"),
        format!("{tokyo}; {insert}; SET LOCAL TIME ZONE 'UTC'"),
    );
    let both = format!("{tokyo}; {insert}; SET LOCAL TIME ZONE 'UTC'; {insert}; {tokyo}");
    let same = format!("{tokyo}; {insert}; SET LOCAL TIME ZONE 'UTC'; {tokyo}; {insert}");
    let given = format!("INSERT INTO x VALUES (NULL, 'Asia/Tokyo'); {tokyo}");
    let check = "ALTER TABLE x ADD CHECK (at::date = '2020-01-02')";
    let key = "ALTER TABLE x ADD FOREIGN KEY (at) REFERENCES days";
    let lost = "ALTER TABLE x DROP zone";
    let plain = "ALTER TABLE x ADD CHECK (length(zone) > 2); CREATE INDEX ON x (lower(zone))";
    let cases: [(&str, _, _); _] = [
        (&before, check, refused),
        (&after, check, ""),
        (&both, check, refused),
        (&same, check, ""),
        (&before, key, refused),
        (&after, key, ""),
        (&both, key, refused),
        (&before, lost, ""),
        (&given, lost, refused),
        (&both, lost, refused),
        (&both, plain, ""),
    ];
    assert_commits(tables, &cases).await;
}

#[tokio::test]
async fn a_setting_between_two_writes_fails_only_the_rules_that_can_read_it() {
    let tables = "CREATE TABLE x (id int, at timestamptz DEFAULT now()); CREATE TABLE log (id int); \
        CREATE FUNCTION half(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN n / 2; END'; \
        CREATE FUNCTION most() RETURNS int STABLE \
        LANGUAGE plpgsql AS 'BEGIN RETURN current_setting(''app.most''); END'";
    let insert = "INSERT INTO x VALUES (2)";
    let between = |what| format!("SET LOCAL app.most = 5; {insert}; {what}; {insert}");
    let custom = between("DO $$BEGIN PERFORM set_config('app.most', '1', true); END$$");
    let timeout = between("SET LOCAL statement_timeout = '1h'; SET LOCAL application_name = other");
    let search = between("SET LOCAL default_text_search_config = simple");
    let elsewhere = format!("INSERT INTO log VALUES (1); SET LOCAL TIME ZONE 'Asia/Tokyo'; {insert}");
    let undone = format!("SAVEPOINT s; {insert}; ROLLBACK TO s; SET LOCAL TIME ZONE 'Asia/Tokyo'; {insert}");
    let unwritten = "DELETE FROM x; INSERT INTO log VALUES (1)";
    let rules = "ALTER TABLE x ADD CHECK (at <= now()); CREATE INDEX ON x (half(id), (id::text))";
    let asks = "ALTER TABLE x ADD CHECK (id <= current_setting('app.most')::int)";
    let stems = "ALTER TABLE x ADD CHECK (to_tsvector('cats' || left('', id)) = 'cat:1')";
    let cases: [(&str, _, _); _] = [
        (&custom, rules, ""),
        (&timeout, rules, ""),
        (&elsewhere, rules, ""),
        (&undone, rules, ""),
        (unwritten, rules, ""),
        (&custom, "ALTER TABLE x DROP at", ""),
        (&custom, asks, "error 40001"),
        (&custom, "ALTER TABLE x ADD CHECK (id <= most())", "error 40001"),
        (&search, stems, "error 40001"),
    ];
    assert_commits(tables, &cases).await;
}

#[tokio::test]
async fn a_new_index_gets_the_entries_that_the_write_would_have_made() {
    let (insert, escape) = ("INSERT INTO x VALUES ('a')", "SET LOCAL bytea_output = escape");
    let index = "CREATE INDEX ON x ((bytes::text))";
    let before = format!("{insert}; {escape}");
    let both = format!("{escape}; {insert}; RESET bytea_output; {insert}");
    let cases: [(&str, _, _); _] = [(&before, index, ""), (&both, index, "error 40001")];
    assert_commits("CREATE TABLE x (bytes bytea)", &cases).await;
}

#[tokio::test]
async fn a_lost_column_has_the_default_of_the_role_that_has_written() {
    let tables = "CREATE TABLE x (author name DEFAULT current_user); \
        GRANT ALL ON SCHEMA s TO PUBLIC; GRANT ALL ON x TO PUBLIC";
    let write = |value| format!("SET LOCAL ROLE pg_monitor; INSERT INTO x VALUES ({value}); RESET ROLE");
    let (omitted, given) = (write("DEFAULT"), write("session_user"));
    let lost = "ALTER TABLE x DROP author";
    let cases: [(&str, _, _); _] = [(&omitted, lost, ""), (&given, lost, "error 40001")];
    assert_commits(tables, &cases).await;
}
