//! Conditions reach indexes through functions in SQL, policies and security barriers.

use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use super::server::{Server, code, rows};

const SCHEMA: &str = "
    CREATE TABLE doc (id int PRIMARY KEY, owner int, mail text, at timestamp, is_open bool);
    INSERT INTO doc SELECT i, i, 'm' || i, now() - i * interval '1 day', i % 2 = 1 FROM generate_series(1, 2000) i;
    CREATE INDEX by_owner ON doc (owner); CREATE INDEX by_mail ON doc (mail); CREATE INDEX by_time ON doc (at);
    CREATE ROLE inline_reader; GRANT ALL ON doc TO inline_reader; SET app.id = 7;
    CREATE FUNCTION me() RETURNS int STABLE RETURN current_setting('app.id')::int;
    CREATE FUNCTION mine(o int) RETURNS bool STABLE LANGUAGE sql AS 'SELECT o = me()';
    CREATE FUNCTION seven() RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN RETURN 7; END';
    CREATE FUNCTION alarm() RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN RAISE ''called''; END';
    ANALYZE doc";

async fn client_with(server: &Server, more: &str) -> Client {
    let client = server.connect().await;
    rows(&client, SCHEMA).await;
    rows(&client, more).await;
    client
}

/// Asserts that a statement returns 7, and that no operator of its plan has more than a few rows.
async fn finds_seven(client: &Client, statement: &str) {
    let text = format!("BEGIN; EXPLAIN (ANALYZE, VERBOSE, TIMING OFF, COSTS OFF) {statement}; ROLLBACK");
    let plan = rows(client, &text).await.join("\n");
    let mut counts = plan
        .split("actual rows=")
        .skip(1)
        .map(|rest| rest.split(' ').next().unwrap());
    assert!(
        counts.all(|count| count.parse::<f64>().unwrap() < 10.0),
        "{statement}\n{plan}"
    );
    assert!(plan.contains("Index Cond"), "{statement}\n{plan}");
    assert_eq!(
        rows(client, &format!("BEGIN; {statement}; ROLLBACK")).await,
        ["7"],
        "{statement}"
    );
}

#[tokio::test]
async fn conditions_reach_indexes_through_functions() {
    let server = Server::open().await;
    let setup = "
        CREATE FUNCTION same(anyelement, anyelement) RETURNS bool STRICT LANGUAGE sql AS 'SELECT $2 = $1';
        CREATE FUNCTION near(a int, b int) RETURNS bool BEGIN ATOMIC SELECT a >= b AND a < b + 1; END;
        CREATE OPERATOR =~ (leftarg = int, rightarg = int, function = near);
        CREATE FUNCTION docs(low int) RETURNS SETOF doc STABLE LANGUAGE sql AS 'SELECT * FROM doc WHERE id > low';
        CREATE FUNCTION pairs() RETURNS SETOF record STABLE LANGUAGE sql AS 'SELECT id, mail FROM docs(0)';
        CREATE FUNCTION loud(text) RETURNS text IMMUTABLE RETURN upper($1);
        CREATE FUNCTION odd(int) RETURNS bool IMMUTABLE LANGUAGE sql AS 'SELECT $1 % 2 = 1';
        CREATE INDEX ON doc (loud(mail)) WHERE odd(id);
        CREATE FUNCTION owned(doc) RETURNS bool STRICT LANGUAGE sql AS 'SELECT $1.owner = 7';
        CREATE FUNCTION sent(d doc) RETURNS bool LANGUAGE sql AS 'SELECT d.mail = ''m7'' AND d.is_open';
        CREATE FUNCTION kept(d doc) RETURNS bool LANGUAGE sql AS 'SELECT owned(d)';
        CREATE FUNCTION key(doc) RETURNS int STRICT RETURN $1.id;
        CREATE FUNCTION replies(doc) RETURNS SETOF doc STABLE LANGUAGE sql AS 'SELECT * FROM doc WHERE owner = $1.id';
        CREATE VIEW own AS SELECT id FROM doc WHERE mine(owner);
        ALTER TABLE doc ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON doc USING (mine(owner))";
    let client = client_with(&server, setup).await;
    for from in [
        "own",
        "doc WHERE owned(doc)",
        "doc WHERE sent(doc)",
        "doc WHERE kept(doc)",
        "doc WHERE owned(ROW(NULL, id, NULL, NULL, NULL))",
        "doc WHERE same(mail, 'm7')",
        "doc WHERE owner =~ 7",
        "docs(3) WHERE owner = 7",
        "pairs() AS (id int, mail text) WHERE mail = 'm7'",
        "doc WHERE loud(mail) = 'M7' AND odd(id)",
        "docs(0) WHERE loud(mail) = 'M7' AND odd(id)",
    ] {
        finds_seven(&client, &format!("SELECT id FROM {from}")).await;
    }
    for from in [
        "doc a LEFT JOIN doc b ON b.owner = a.id WHERE key(b) = 7",
        "doc a, replies(a) b WHERE b.id = 7",
    ] {
        finds_seven(&client, &format!("SELECT a.id FROM {from}")).await;
    }
    rows(&client, "SET ROLE inline_reader").await;
    finds_seven(&client, "SELECT id FROM doc").await;
    finds_seven(&client, "SELECT id FROM docs(0)").await;
}

#[tokio::test]
async fn policies_and_barriers_keep_indexes_and_hide_their_rows() {
    let server = Server::open().await;
    let setup = "
        CREATE VIEW shown WITH (security_barrier) AS SELECT *, id + 1 AS next FROM doc WHERE is_open;
        CREATE VIEW joined WITH (security_barrier) AS
            SELECT a.id, a.mail, b.owner FROM doc a JOIN doc b USING (id) WHERE b.is_open;
        GRANT ALL ON shown, joined TO inline_reader;
        ALTER TABLE doc ENABLE ROW LEVEL SECURITY; CREATE POLICY open ON doc USING (is_open);
        SET ROLE inline_reader";
    let client = client_with(&server, setup).await;
    for condition in [
        "id = (SELECT 7)",
        "mine(owner)",
        "owner = seven()",
        "mail = lower('M' || me())",
        "id = ANY (ARRAY[me(), me() + 1])",
        "at > now() - interval '8 days' AND id + 0 > 5",
    ] {
        for statement in [
            "SELECT id FROM doc WHERE ?",
            "SELECT next - 1 FROM shown WHERE ?",
            "UPDATE doc SET is_open = true WHERE ? RETURNING id",
            "DELETE FROM shown WHERE ? RETURNING id",
        ] {
            finds_seven(&client, &statement.replace('?', condition)).await;
        }
    }
    finds_seven(&client, "SELECT id FROM joined WHERE owner = seven()").await;
    let join = "SELECT b.id FROM doc a JOIN doc b ON b.owner = a.id + 2 WHERE a.id = me() - 2";
    finds_seven(&client, join).await;
    assert!(rows(&client, &join.replace("+ 2", "+ 3")).await.is_empty());
    for statement in [
        "SELECT max(id) FROM doc WHERE id < 9",
        "SELECT max(owner) - 1992 FROM doc",
        "SELECT min(owner) FROM shown WHERE owner >= me() - 1",
        "SELECT max(owner) - min(id) - 1991 FROM shown",
    ] {
        let plan = rows(&client, &format!("EXPLAIN {statement}")).await.join("\n");
        assert!(
            plan.contains("Limit") && !plan.contains("Sort"),
            "{statement}\n{plan}"
        );
        assert_eq!(rows(&client, statement).await, ["7"], "{statement}");
    }
    // A hidden row gives the same outcome as a missing one.
    for relation in ["doc", "shown", "joined"] {
        for test in [
            "owner = alarm()",
            "owner <> 1 / (me() - 7)",
            "(id < 0 OR owner = alarm())",
        ] {
            let mut outcomes = Vec::new();
            for mail in ["m8", "m8x"] {
                let query = format!("SELECT id FROM {relation} WHERE mail = '{mail}' AND {test}");
                outcomes.push(client.query(&query, &[]).await.ok().map(|found| found.len()));
            }
            assert_eq!(outcomes[0], outcomes[1], "{relation}: {test}");
        }
    }
}

#[tokio::test]
async fn policies_keep_the_indexes_of_any_type_and_of_joins() {
    let server = Server::open().await;
    let setup = "
        CREATE TYPE state AS ENUM ('new', 'done');
        CREATE TABLE task (id int PRIMARY KEY, state state, took interval, name text, part int);
        INSERT INTO task SELECT id, CASE id WHEN 7 THEN 'new' ELSE 'done' END::state,
            id * interval '1 s', id || '.', id / 10 FROM doc;
        CREATE INDEX ON task (state); CREATE INDEX ON task (took); CREATE INDEX ON task (name);
        CREATE INDEX ON task (part); ANALYZE task; GRANT SELECT ON task TO inline_reader;
        CREATE FUNCTION may_see(id int) RETURNS bool STABLE SECURITY DEFINER RETURN id > 6;
        ALTER TABLE task ENABLE ROW LEVEL SECURITY; CREATE POLICY seen ON task USING (may_see(id));
        SET ROLE inline_reader";
    let client = client_with(&server, setup).await;
    for from in [
        "task WHERE state = 'new'",
        "task WHERE took = '7 s'",
        "task WHERE starts_with(name, '7.')",
        "task WHERE name LIKE '7.%'",
        "doc LEFT JOIN task ON task.id = doc.owner WHERE doc.id < 8 ORDER BY 1 LIMIT 1",
    ] {
        finds_seven(&client, &format!("SELECT task.id FROM {from}")).await;
    }
    let exists =
        "EXPLAIN SELECT EXISTS (SELECT FROM task WHERE part = doc.id AND name > '') FROM doc WHERE id < 4";
    let plan = rows(&client, exists).await.join("\n");
    assert!(plan.contains("task_part_idx"), "{plan}");
    let first = "SELECT doc.id FROM task JOIN doc ON doc.owner = task.id ORDER BY took LIMIT 1";
    let plan = rows(&client, &format!("EXPLAIN {first}")).await.join("\n");
    assert!(!plan.contains("Sort"), "{plan}");
    assert_eq!(rows(&client, first).await, ["7"]);
    // EXPLAIN ANALYZE would count the hidden rows that contain a text.
    let trigrams = "
        RESET ROLE; CREATE EXTENSION pg_trgm; CREATE INDEX parts ON task USING gin (name gin_trgm_ops);
        DROP INDEX task_name_idx; SET ROLE inline_reader";
    client.batch_execute(trigrams).await.unwrap();
    let search = "EXPLAIN SELECT id FROM task WHERE name LIKE (SELECT '%123%')";
    let plan = rows(&client, search).await.join("\n");
    assert!(!plan.contains("parts"), "{plan}");
}

#[tokio::test]
async fn parameters_reach_indexes_on_expressions_and_through_their_names() {
    let server = Server::open().await;
    let setup = "
        CREATE INDEX ON doc (ltrim(mail, 'm')); ANALYZE doc;
        PREPARE trimmed AS SELECT id FROM doc WHERE ltrim(mail, $1) = $2;
        PREPARE named AS WITH given AS (SELECT $1::int AS id)
            SELECT doc.id FROM doc, given WHERE given.id IS NULL OR doc.id = given.id;
        PREPARE missing AS SELECT doc.id FROM doc LEFT JOIN (SELECT $1::int AS id) given ON doc.id <> 7
            WHERE given.id IS NULL";
    let client = client_with(&server, setup).await;
    for _ in 0..2 {
        assert_eq!(rows(&client, "EXECUTE trimmed('x', 'm8')").await, ["8"]);
        finds_seven(&client, "EXECUTE trimmed('m', '7')").await;
        assert_eq!(rows(&client, "EXECUTE named(NULL)").await.len(), 2000);
        finds_seven(&client, "EXECUTE named(7)").await;
    }
    assert_eq!(rows(&client, "EXECUTE missing(1)").await, ["7"]);
}

#[tokio::test]
async fn a_search_path_does_not_change_what_an_index_holds() {
    let server = Server::open().await;
    let setup = "
        CREATE FUNCTION picked(o int) RETURNS bool IMMUTABLE RETURN o < 4;
        CREATE FUNCTION listed(o int) RETURNS bool IMMUTABLE LANGUAGE sql AS 'SELECT picked(o)';
        CREATE INDEX ON doc (id) WHERE listed(owner); ANALYZE doc;
        CREATE SCHEMA other; GRANT USAGE ON SCHEMA other TO inline_reader;
        CREATE FUNCTION other.picked(o int) RETURNS bool IMMUTABLE RETURN o % 5000 = 7;
        ALTER TABLE doc ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON doc USING (owner % 5000 = 7)";
    let client = client_with(&server, setup).await;
    rows(&client, "SET ROLE inline_reader; SET search_path = other, public").await;
    assert_eq!(rows(&client, "SELECT id FROM doc").await, ["7"]);
}

#[tokio::test]
async fn a_cached_plan_follows_the_function_that_it_has_inlined() {
    let server = Server::open().await;
    let (admin, client) = (server.connect().await, server.connect().await);
    let setup = "CREATE ROLE ann; CREATE FUNCTION f() RETURNS int RETURN 1;
        CREATE VIEW v AS SELECT f(); GRANT SELECT ON v TO ann";
    rows(&admin, setup).await;
    rows(&client, "SET ROLE ann; PREPARE p AS TABLE v").await;
    assert_eq!(rows(&client, "EXECUTE p").await, ["1"]);
    rows(&admin, "CREATE OR REPLACE FUNCTION f() RETURNS int RETURN 2").await;
    assert_eq!(rows(&client, "BEGIN; EXECUTE p").await, ["2"]);
    rows(&admin, "REVOKE EXECUTE ON FUNCTION f FROM public").await;
    assert_eq!(code(&client, "EXECUTE p").await, SqlState::INSUFFICIENT_PRIVILEGE);
}

#[tokio::test]
async fn a_serializable_writer_conflicts_with_the_replacement_of_an_inlined_function() {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    rows(
        &a,
        "CREATE TABLE t (n int); CREATE FUNCTION f() RETURNS int RETURN 1",
    )
    .await;
    rows(&a, "BEGIN ISOLATION LEVEL SERIALIZABLE").await;
    assert_eq!(rows(&a, "INSERT INTO t VALUES (f()) RETURNING n").await, ["1"]);
    rows(&b, "CREATE OR REPLACE FUNCTION f() RETURNS int RETURN 2").await;
    assert_eq!(code(&a, "COMMIT").await, SqlState::T_R_SERIALIZATION_FAILURE);
}
