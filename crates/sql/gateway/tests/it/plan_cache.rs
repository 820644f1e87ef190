//! Plans for the values of parameters, and those that text statements share.

use tokio_postgres::Client;
use tokio_postgres::error::{ErrorPosition, SqlState};
use tokio_postgres::types::Type;

use crate::server::{Server, code, error, rows};

/// From this execution on, a text statement finds a plan.
const WARM: usize = 3;

async fn open() -> (Server, Client) {
    fill(Server::open().await).await
}

async fn fill(server: Server) -> (Server, Client) {
    let client = server.connect().await;
    let setup = "CREATE TABLE t (id int PRIMARY KEY, n smallint, name varchar(5), at timestamptz)
            WITH (autovacuum_enabled = false);
        INSERT INTO t SELECT g, g, 'n' || g FROM generate_series(1, 1000) g;
        SET pg_stat_statements.track_planning = on";
    rows(&client, setup).await;
    rows(&client, "ANALYZE t").await;
    (server, client)
}

/// The calls and the plans of the statements that begin with a text.
async fn counts(client: &Client, start: &str) -> String {
    let query = format!("SELECT sum(calls), sum(plans) FROM pg_stat_statements WHERE query LIKE '{start}%'");
    rows(client, &query).await.concat()
}

async fn uses(client: &Client, statement: &str, index: &str) -> bool {
    rows(client, &format!("EXPLAIN {statement}"))
        .await
        .concat()
        .contains(index)
}

#[tokio::test]
async fn an_optional_condition_has_one_plan_for_each_case() {
    let (_server, client) = open().await;
    for (name, condition) in [
        ("a", "$1 IS NULL OR id = $1"),
        ("b", "id = coalesce($1, id)"),
        ("c", "CASE WHEN $1 > 0 THEN id = $1 ELSE true END"),
        ("d", "CASE $1 / $1 WHEN 1 THEN id = $1 ELSE true END"),
    ] {
        rows(
            &client,
            &format!("PREPARE {name} (int) AS SELECT sum(n) FROM t WHERE {condition}"),
        )
        .await;
        for (value, sum) in [("1", "1"), ("NULL", "500500"), ("7", "7")].repeat(2) {
            assert_eq!(rows(&client, &format!("EXECUTE {name} ({value})")).await, [sum]);
        }
        assert_eq!(
            counts(&client, &format!("PREPARE {name} ")).await,
            "6|2",
            "{condition}"
        );
        assert!(
            uses(&client, &format!("EXECUTE {name} (1)"), "t_pkey").await,
            "{condition}"
        );
    }
}

#[tokio::test]
async fn a_limit_and_a_partial_index_have_a_plan_for_each_kind_of_value() {
    let (_server, client) = open().await;
    rows(
        &client,
        "PREPARE l (int) AS SELECT id FROM t ORDER BY name LIMIT $1",
    )
    .await;
    for count in [900, 2, 800, 3] {
        assert_eq!(rows(&client, &format!("EXECUTE l ({count})")).await.len(), count);
    }
    assert_eq!(counts(&client, "PREPARE l ").await, "4|2");
    rows(&client, "CREATE INDEX low ON t (n) WHERE n < 10").await;
    rows(&client, "ANALYZE t").await;
    rows(&client, "PREPARE p (int) AS SELECT id FROM t WHERE n = $1").await;
    for n in ["500", "1", "600", "2"] {
        assert_eq!(rows(&client, &format!("EXECUTE p ({n})")).await, [n]);
    }
    assert_eq!(counts(&client, "PREPARE p ").await, "4|2");
}

#[tokio::test]
async fn constant_sort_keys_keep_the_order_of_an_index() {
    let (_server, client) = open().await;
    let setup = "PREPARE s (bool) AS SELECT id FROM t ORDER BY CASE WHEN $1 THEN name END, id LIMIT 2";
    rows(&client, setup).await;
    for (statement, sorts, ids) in [
        ("EXECUTE s (false)", false, ["1", "2"]),
        ("EXECUTE s (true)", true, ["1", "10"]),
        (
            "SELECT id FROM t ORDER BY NULL::text, id DESC LIMIT 2",
            false,
            ["1000", "999"],
        ),
        (
            "SELECT id FROM t ORDER BY now() DESC, id LIMIT 2",
            false,
            ["1", "2"],
        ),
        (
            "SELECT id FROM t ORDER BY NULL::text, -n LIMIT 2",
            true,
            ["1000", "999"],
        ),
    ] {
        assert_eq!(uses(&client, statement, "Sort").await, sorts, "{statement}");
        assert_eq!(rows(&client, statement).await, ids, "{statement}");
    }
}

#[tokio::test]
async fn plan_cache_mode_decides_what_a_plan_knows() {
    let (_server, client) = open().await;
    let setup = "PREPARE p (int) AS SELECT n FROM t WHERE $1 IS NULL OR id = $1;
        CREATE FUNCTION f(k int) RETURNS bigint LANGUAGE plpgsql
            AS 'BEGIN k := k + 1; RETURN (SELECT sum(n) FROM t WHERE k IS NULL OR id = k); END'";
    rows(&client, setup).await;
    for (mode, has_index, plans) in [
        ("auto", true, "3|0"),
        ("force_generic_plan", false, "6|0"),
        ("force_custom_plan", true, "6|3"),
    ] {
        rows(&client, &format!("SET plan_cache_mode = {mode}")).await;
        assert_eq!(rows(&client, "EXECUTE p (1); EXECUTE p (2)").await, ["1", "2"]);
        assert_eq!(
            uses(&client, "EXECUTE p (1)", "t_pkey").await,
            has_index,
            "{mode}"
        );
        let counted = "SELECT generic_plans, custom_plans FROM pg_prepared_statements";
        assert_eq!(rows(&client, counted).await, [plans]);
        assert_eq!(rows(&client, "SELECT f(1), f(NULL), f(2)").await, ["2|500500|3"]);
    }
}

#[tokio::test]
async fn texts_that_differ_in_their_values_share_a_plan() {
    let (_server, client) = open().await;
    for n in 1..=6_i32 {
        rows(
            &client,
            &format!("INSERT INTO t VALUES (-{n}, {n}, 'x''{n}', 'now')"),
        )
        .await;
        rows(&client, &format!("UPDATE t SET n = n + {n} WHERE id = -{n}")).await;
        let found = rows(&client, &format!("SELECT n, name FROM t WHERE id = '-{n}'")).await;
        assert_eq!(found, [format!("{}|x'{n}", 2 * n)]);
        let found = client
            .query_typed("SELECT id FROM t WHERE id = $1", &[(&n, Type::INT4)])
            .await;
        assert_eq!(found.unwrap()[0].get::<_, i32>(0), n);
    }
    for start in ["INSERT INTO t VALUES", "UPDATE", "SELECT n,", "SELECT id"] {
        assert_eq!(counts(&client, start).await, "6|2", "{start}");
    }
}

#[tokio::test]
async fn literals_keep_their_meaning_and_their_errors() {
    let (_server, client) = open().await;
    let cases = [
        ("SELECT count(*) FROM t WHERE id < 3", "2"),
        ("SELECT count(*) FROM t WHERE id < 3.4", "3"),
        ("SELECT count(*) FROM t WHERE id < 3000000000", "1000"),
        (
            "SELECT id, -id FROM t WHERE id IN (1, 2) ORDER BY 1 LIMIT 1",
            "1|-1",
        ),
        (
            "SELECT id, -id FROM t WHERE id IN (1, 2) ORDER BY 2 LIMIT 1",
            "2|-2",
        ),
        ("SELECT id / 5 FROM t WHERE id < 3 GROUP BY id / 5", "0"),
        ("SELECT 'now'::timestamptz = now()", "t"),
        ("UPDATE t SET at = 'now' WHERE id = 1 RETURNING at = now()", "t"),
        ("UPDATE t SET n = 1, name = 'a' WHERE id = 0", ""),
    ];
    for (text, expected) in cases.repeat(WARM) {
        assert_eq!(rows(&client, text).await.concat(), expected, "{text}");
    }
    let large = "UPDATE t SET n = 70000, name = 'a' WHERE id = 0";
    assert_eq!(code(&client, large).await, SqlState::NUMERIC_VALUE_OUT_OF_RANGE);
    let long = "UPDATE t SET n = 1, name = 'abcdef' WHERE id = 0";
    assert_eq!(code(&client, long).await, SqlState::STRING_DATA_RIGHT_TRUNCATION);
    let wrong = error(&client, "UPDATE t SET at = 'x' WHERE id = 1 RETURNING at = now()").await;
    assert_eq!(wrong.position(), Some(&ErrorPosition::Original(19)));
}

#[tokio::test]
async fn a_text_follows_the_role_and_the_search_path() {
    let (_server, client) = open().await;
    rows(&client, "PREPARE p AS SELECT n::int FROM t WHERE id = 1").await;
    for (change, expected) in [
        ("CREATE ROLE ann; GRANT SELECT ON t TO ann; SET ROLE ann", "1"),
        ("RESET ROLE; ALTER TABLE t ENABLE ROW LEVEL SECURITY", "1"),
        ("SET ROLE ann", ""),
        ("RESET ROLE; SET search_path = s, public", "1"),
        ("CREATE SCHEMA s; CREATE TABLE s.t AS SELECT 1 id, 2 n", "2"),
        ("CREATE TEMP TABLE t AS SELECT 1 id, 3 n", "3"),
        ("DISCARD TEMP", "2"),
        ("BEGIN; ALTER SCHEMA s RENAME TO other", "1"),
        ("ROLLBACK", "2"),
    ] {
        rows(&client, change).await;
        assert_eq!(rows(&client, "EXECUTE p").await.concat(), expected, "{change}");
        for _ in 0..WARM {
            assert_eq!(
                rows(&client, "SELECT n FROM t WHERE id = 1").await.concat(),
                expected,
                "{change}"
            );
        }
    }
}

#[tokio::test]
async fn a_text_sees_a_schema_change_that_its_node_has_not_heard_of() {
    let servers = Server::relayed::<2>().await;
    let (here, there) = (servers[0].connect().await, servers[1].connect().await);
    rows(
        &there,
        "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0)",
    )
    .await;
    let (read, write) = (
        "SELECT * FROM t WHERE id = 1",
        "UPDATE t SET n = n + 1 WHERE id = 1 RETURNING *",
    );
    let mut columns = 2;
    for (text, is_simple) in [(read, true), (read, false), (write, true), (write, false)] {
        for round in 0..=WARM {
            if round == WARM {
                columns += 1;
                rows(&there, &format!("ALTER TABLE t ADD c{columns} int")).await;
            }
            let found = match is_simple {
                true => rows(&here, text).await[0].split('|').count(),
                false => here.query_typed(text, &[]).await.unwrap()[0].len(),
            };
            assert_eq!(found, columns, "{text}");
        }
    }
    assert_eq!(rows(&here, "SELECT n FROM t").await, ["8"]);
}

#[tokio::test]
async fn a_replay_has_the_literals_of_each_statement() {
    let (server, client) = open().await;
    let other = server.connect().await;
    for end in ["COMMIT", "DISCARD PLANS; COMMIT"] {
        rows(&client, "BEGIN").await;
        for id in 1..=4 {
            rows(&client, &format!("UPDATE t SET n = n * {id} WHERE id = {id}")).await;
        }
        rows(&other, "UPDATE t SET n = 10 WHERE id <= 4").await;
        rows(&client, end).await;
        assert_eq!(
            rows(&client, "SELECT n FROM t WHERE id <= 4 ORDER BY id").await,
            ["10", "20", "30", "40"]
        );
    }
}

#[tokio::test]
async fn a_string_is_read_for_each_column_that_it_is_compared_with() {
    let (_server, client) = open().await;
    let setup = "CREATE TABLE p (d date, ts timestamp, r real, f float8);
        INSERT INTO p VALUES ('2020-01-01', '2020-01-01 06:00', 0, 0.1)";
    rows(&client, setup).await;
    // The first value is the same in both types.
    for (test, first, second, expected) in [
        ("BETWEEN d AND ts", "2020-01-01", "2020-01-01 12:00", "0"),
        ("BETWEEN r AND f", "0", "0.1", "1"),
        ("IN (r, f)", "0", "0.1", "1"),
    ] {
        let query = |value: &str| format!("SELECT count(*) FROM p WHERE '{value}' {test}");
        for _ in 0..WARM {
            assert_eq!(rows(&client, &query(first)).await, ["1"], "{test}");
        }
        assert_eq!(rows(&client, &query(second)).await, [expected], "{test}");
    }
}

#[tokio::test]
async fn a_literal_follows_a_type_that_the_earlier_ones_did_not_need() {
    let servers = Server::relayed::<2>().await;
    let (here, there) = (servers[0].connect().await, servers[1].connect().await);
    let setup = "CREATE TYPE mood AS ENUM ('ok'); CREATE TYPE pair AS (m mood, n int);
        CREATE TABLE t (p pair)";
    rows(&here, setup).await;
    for _ in 0..=WARM {
        rows(&here, "INSERT INTO t VALUES ('(,1)')").await;
    }
    rows(&there, "ALTER TYPE mood RENAME VALUE 'ok' TO 'fine'").await;
    let refused = code(&here, "INSERT INTO t VALUES ('(ok,1)')").await;
    assert_eq!(refused, SqlState::INVALID_TEXT_REPRESENTATION);
}

#[tokio::test]
async fn deep_plans_and_large_values_are_not_shared() {
    let (_server, client) = open().await;
    let parts = Vec::from_iter((0..120).map(|n| format!("c{n} AS (SELECT 1)")));
    let all = Vec::from_iter((0..120).map(|n| format!("TABLE c{n}")));
    let deep = format!("WITH {} {}", parts.join(", "), all.join(" UNION ALL "));
    rows(&client, "CREATE TABLE wide (a char(100000)[])").await;
    for value in ["{}", "{}", "{}", "{a,b,c}"] {
        assert_eq!(rows(&client, &deep).await.len(), 120);
        rows(&client, &format!("INSERT INTO wide VALUES ('{value}')")).await;
    }
    assert_eq!(counts(&client, "WITH c0").await, "4|4");
    assert_eq!(counts(&client, "INSERT INTO wide").await, "4|3");
}

#[tokio::test]
async fn a_cached_point_query_decodes_each_scan_and_follows_its_types() {
    let [server] = Server::relayed().await;
    let (server, client) = fill(server).await;
    let setup = "CREATE TYPE mood AS ENUM ('old'); CREATE TABLE m (id int PRIMARY KEY, mood mood);
        INSERT INTO m SELECT id, 'old'::mood FROM t";
    rows(&client, setup).await;
    rows(&client, "ANALYZE m").await;
    let query = "SELECT b.name, a.n, b.name, m.mood FROM t a
        JOIN t b ON b.id = a.n + 1 JOIN m ON m.id = a.id WHERE a.id = 7";
    let check = async |expected: &str| {
        let mut transactions = Vec::new();
        for _ in 0..30 {
            let before = server.relay().requests().begun;
            assert_eq!(rows(&client, query).await, [expected]);
            transactions.push(server.relay().requests().begun - before);
        }
        // Planning and background jobs add transactions to some.
        assert!(transactions.contains(&0), "{transactions:?}");
    };
    check("n8|7|n8|old").await;
    rows(&client, "ALTER TYPE mood RENAME VALUE 'old' TO 'new'").await;
    check("n8|7|n8|new").await;
}

#[tokio::test]
async fn a_text_point_query_needs_one_read_and_no_transaction() {
    let [server] = Server::relayed().await;
    let client = server.connect().await;
    let setup = "CREATE TABLE t (id int PRIMARY KEY, n int) WITH (autovacuum_enabled = false);
        INSERT INTO t SELECT g, -g FROM generate_series(1, 1000) g";
    rows(&client, setup).await;
    for is_simple in [true, false] {
        let mut requests = Vec::new();
        for id in 1..=30_i32 {
            let before = server.relay().requests();
            let found = if is_simple {
                rows(&client, &format!("SELECT n FROM t WHERE id = {id}"))
                    .await
                    .concat()
            } else {
                let found = client
                    .query_typed("SELECT n FROM t WHERE id = $1", &[(&id, Type::INT4)])
                    .await;
                found.unwrap()[0].get::<_, i32>(0).to_string()
            };
            assert_eq!(found, format!("-{id}"));
            let after = server.relay().requests();
            requests.push((after.begun - before.begun, after.reads - before.reads));
        }
        // Background jobs add requests to some.
        assert_eq!(requests.iter().min(), Some(&(0, 1)), "{requests:?}");
    }
}

/// A new session that counts its plans, after these statements.
async fn session(server: &Server, setup: &str) -> Client {
    let client = server.connect().await;
    rows(&client, "SET pg_stat_statements.track_planning = on").await;
    rows(&client, setup).await;
    client
}

#[tokio::test]
async fn plans_outlast_their_sessions_and_the_discards_of_others() {
    let (server, client) = open().await;
    let read = "SELECT n FROM t WHERE id = 1";
    for id in 1..=5 {
        let brief = session(&server, "SET timezone = 'Asia/Tokyo'; RESET timezone").await;
        let found = rows(&brief, &format!("SELECT n FROM t WHERE id = {id}")).await;
        assert_eq!(found, [id.to_string()]);
    }
    let discarding = session(&server, "DISCARD PLANS").await;
    rows(&client, "DISCARD ALL").await;
    rows(&client, "SET pg_stat_statements.track_planning = on").await;
    rows(&client, read).await;
    assert_eq!(counts(&client, "SELECT n ").await, "6|2");
    for _ in 0..WARM {
        rows(&discarding, read).await;
        rows(&client, read).await;
    }
    assert_eq!(counts(&client, "SELECT n ").await, "12|4");
}

#[tokio::test]
async fn sessions_that_differ_neither_get_nor_replace_each_others_plans() {
    let (server, client) = open().await;
    let setup = "CREATE ROLE ann; GRANT SELECT ON t TO ann; ALTER TABLE t ENABLE ROW LEVEL SECURITY;
        CREATE SCHEMA s; CREATE TABLE s.t AS SELECT 1 id, 2 n; CREATE SCHEMA e";
    rows(&client, setup).await;
    let mut sessions = Vec::new();
    for (setup, expected) in [
        ("SET ROLE ann", ""),
        ("SET transform_null_equals = on", "1|f"),
        ("SET transform_null_equals = off", "1|t"),
        ("SET search_path = s", "2|t"),
        ("CREATE TEMP TABLE t AS SELECT 1 id, 3 n", "3|t"),
        ("CREATE TEMP TABLE t AS SELECT 1 id, 4 n", "4|t"),
        ("SET search_path = e, public", "1|t"),
        (
            "BEGIN; SET search_path = e, public; CREATE TABLE e.t AS SELECT 1 id, 5 n",
            "5|t",
        ),
    ] {
        sessions.push((session(&server, setup).await, setup, expected));
    }
    for _ in 0..=WARM {
        for (other, setup, expected) in &sessions {
            let found = rows(other, "SELECT n, (n = NULL) IS NULL FROM t WHERE id = 1").await;
            assert_eq!(found.concat(), *expected, "{setup}");
        }
    }
    rows(&sessions.last().unwrap().0, "ROLLBACK").await;
    assert_eq!(counts(&client, "SELECT n,").await, "32|16");
}

#[tokio::test]
async fn a_shared_plan_ends_with_a_policy_or_a_membership() {
    let (server, client) = open().await;
    let setup = "CREATE ROLE staff; CREATE ROLE ann; GRANT staff TO ann; GRANT SELECT ON t TO staff;
        ALTER TABLE t ENABLE ROW LEVEL SECURITY;
        CREATE POLICY own ON t USING (id = current_setting('app.id')::int)";
    rows(&client, setup).await;
    let read = "SELECT sum(n) FROM t WHERE id < 9";
    for id in 1..=WARM + 1 {
        let ann = session(&server, &format!("SET ROLE ann; SET app.id = '{id}'")).await;
        assert_eq!(rows(&ann, read).await, [id.to_string()]);
    }
    rows(&client, "ALTER POLICY own ON t USING (id = 7)").await;
    let ann = session(&server, "SET ROLE ann").await;
    for _ in 0..WARM {
        assert_eq!(rows(&ann, read).await, ["7"]);
    }
    rows(&client, "REVOKE staff FROM ann").await;
    for ann in [ann, session(&server, "SET ROLE ann").await] {
        assert_eq!(code(&ann, read).await, SqlState::INSUFFICIENT_PRIVILEGE);
    }
}

#[tokio::test]
async fn a_shared_plan_serves_only_its_kind_of_literals() {
    let (server, client) = open().await;
    rows(&client, "CREATE INDEX low ON t (n) WHERE n < 10").await;
    rows(&client, "ANALYZE t").await;
    let other = server.connect().await;
    let below = |limit: &str| format!("SELECT count(*) FROM t WHERE n < {limit}");
    for _ in 0..WARM {
        assert_eq!(rows(&client, &below("3")).await, ["2"]);
    }
    for (limit, expected) in [("900", "899"), ("3.4", "3"), ("3000000000", "1000")] {
        assert_eq!(rows(&other, &below(limit)).await, [expected]);
    }
}
