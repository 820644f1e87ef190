//! Schema changes of two open transactions, on two nodes.
//!
//! Each transaction that must not be replayed has a rollback to a savepoint or a temporary table,
//! so that only a merge of the catalogs lets it commit.

use meridian_client::Key;
use meridian_sql::catalog::keys;

use crate::nodes::{Nodes, answer};
use crate::server::Server;

/// Begins a transaction that the engine cannot replay.
const BEGIN: &str = "BEGIN; SAVEPOINT s; ROLLBACK TO s; RELEASE s";

async fn run(script: &str) {
    Nodes::open().await.run(&script.replace("BEGIN!", BEGIN)).await;
}

/// Sessions whose transactions are READ COMMITTED.
async fn read_committed() -> Nodes {
    let nodes = Nodes::open().await;
    let set = "SET meridian.read_committed = on";
    nodes.run(&format!("a: {set}\nb: {set}")).await;
    nodes
}

#[tokio::test]
async fn temporary_tables_of_two_sessions_do_not_conflict() {
    // These are the first objects of the database.
    run("
        a: BEGIN; CREATE TEMP TABLE t (id serial PRIMARY KEY, v text); INSERT INTO t (v) VALUES ('a')
        b: BEGIN; CREATE TEMP TABLE t (id serial PRIMARY KEY, v text); INSERT INTO t (v) VALUES ('b')
        a: COMMIT
        b: COMMIT
        a: BEGIN; CREATE TEMP TABLE u ON COMMIT DROP AS SELECT * FROM t; TRUNCATE t
        b: BEGIN; CREATE TEMP TABLE u ON COMMIT DROP AS SELECT * FROM t; CREATE INDEX ON t (v)
        a: INSERT INTO t (v) SELECT v || v FROM u
        b: COMMIT
        a: COMMIT
        a: SELECT * FROM t => 2|aa
        b: SELECT * FROM t => 1|b
        a: SELECT * FROM u => error 42P01
    ")
    .await;
}

#[tokio::test]
async fn open_transactions_take_different_numbers() {
    let nodes = Nodes::open().await;
    let mut numbers = Vec::new();
    for (client, name) in [(&nodes.a, "x"), (&nodes.b, "y")] {
        let text = format!("BEGIN; CREATE TABLE {name} (n int); SELECT '{name}'::regclass::oid");
        numbers.push(answer(client, &text).await);
    }
    assert_ne!(numbers[0], numbers[1]);
    // The node that has reserved first goes on above what the other has committed.
    nodes
        .run(&format!(
            "a: COMMIT
            b: COMMIT
            a: SELECT 'x'::regclass::oid, 'y'::regclass::oid => {}
            b: CREATE TABLE t1 (n int)
            a: CREATE TABLE t2 (n int)
            b: CREATE TABLE t3 (n int)
            a: CREATE TABLE t4 (n int)
            a: SELECT relname FROM pg_class WHERE relname ~ '^t[1-4]$' AND pg_table_is_visible(oid) ORDER BY oid => t1 t2 t3 t4",
            numbers.join("|")
        ))
        .await;
}

#[tokio::test]
async fn reservations_of_numbers_become_rarer() {
    let server = Server::open().await;
    let (sql, store) = (server.connect().await, server.store());
    assert_eq!(answer(&sql, "CREATE TABLE t (n int)").await, "");
    let schemas = Vec::from_iter((0..60).map(|number| format!("CREATE SCHEMA s{number}"))).join("; ");
    let mut counters = Vec::new();
    for _ in 0..7 {
        assert_eq!(answer(&sql, &format!("BEGIN; {schemas}; ROLLBACK")).await, "");
        counters.push(store.get(Key(keys::next_oid())).await.unwrap());
    }
    counters.dedup();
    assert_eq!(counters.len(), 3, "blocks of 64, 128 and 256");
}

#[tokio::test]
async fn the_keys_of_sql_stay_free_until_the_first_table_is_committed() {
    let server = Server::open().await;
    let (sql, store) = (server.connect().await, server.store());
    let foreign = Key::from(&b"\xffSx"[..]);
    store.put(foreign.clone(), "of a program").await.unwrap();
    assert_eq!(answer(&sql, "CREATE TABLE t (n int)").await, "error 55000");
    assert_eq!(store.get(Key(keys::next_oid())).await.unwrap(), None);
    store.delete(foreign).await.unwrap();
    assert_eq!(answer(&sql, "BEGIN; CREATE TABLE t (n int); ROLLBACK").await, "");
    // An import brings the counter of another cluster.
    let counter = 50_000_u64.to_be_bytes().to_vec();
    store.put(Key(keys::next_oid()), counter).await.unwrap();
    let create = "CREATE TABLE t (n int); SELECT 't'::regclass::oid";
    assert_eq!(answer(&sql, create).await, "50000");
}

#[tokio::test]
async fn models_are_replaced_side_by_side() {
    run("
        a: CREATE TABLE source (n int); INSERT INTO source VALUES (1), (2)
        a: CREATE TABLE x AS SELECT 0 AS n; CREATE VIEW over_x AS SELECT * FROM x
        a: CREATE VIEW y AS SELECT 0 AS n; CREATE VIEW over_y AS SELECT * FROM y
        a: BEGIN!; CREATE TABLE x_new AS SELECT sum(n) AS n FROM source
        b: BEGIN!; CREATE VIEW y_new AS SELECT max(n) AS n FROM source
        a: ALTER TABLE x RENAME TO x_old; ALTER TABLE x_new RENAME TO x
        b: ALTER TABLE y RENAME TO y_old; ALTER TABLE y_new RENAME TO y
        a: COMMIT
        a: BEGIN!; DROP TABLE x_old CASCADE; CREATE VIEW over_x AS SELECT * FROM x
        b: COMMIT
        b: BEGIN!; DROP VIEW y_old CASCADE; CREATE VIEW over_y AS SELECT * FROM y
        b: COMMIT
        a: COMMIT
        a: SELECT * FROM over_x, over_y => 3|2
        b: SELECT * FROM over_x, over_y => 3|2
        b: SELECT to_regclass('x_old'), to_regclass('y_old') => NULL|NULL
    ")
    .await;
}

#[tokio::test]
async fn threads_of_a_migration_see_no_conflict() {
    for nodes in [Nodes::open().await, read_committed().await] {
        let setup = "a: CREATE TABLE source AS SELECT 1 AS n
            a: CREATE TABLE x AS SELECT 0 AS n; CREATE TABLE y AS SELECT 0 AS n";
        nodes.run(setup).await;
        let thread = async |client, name: &str| {
            for _ in 0..8 {
                for text in [
                    BEGIN.to_owned(),
                    format!("CREATE TABLE {name}_new AS SELECT m.n + s.n AS n FROM {name} m, source s"),
                    format!("ALTER TABLE {name} RENAME TO {name}_old"),
                    format!("ALTER TABLE {name}_new RENAME TO {name}"),
                    format!("DROP TABLE {name}_old CASCADE"),
                    format!("CREATE VIEW over_{name} AS SELECT * FROM {name}"),
                    "COMMIT".to_owned(),
                ] {
                    assert_eq!(answer(client, &text).await, "", "{text}");
                }
            }
        };
        futures::join!(thread(&nodes.a, "x"), thread(&nodes.b, "y"));
        nodes.run("a: SELECT * FROM over_x, over_y => 8|8").await;
    }
}

#[tokio::test]
async fn an_open_transaction_finds_a_new_table() {
    run("
        a: CREATE TABLE old (n int)
        a: BEGIN ISOLATION LEVEL REPEATABLE READ; INSERT INTO old VALUES (1); SAVEPOINT s
        b: CREATE TYPE mood AS ENUM ('glad'); CREATE TABLE new (id serial PRIMARY KEY, m mood DEFAULT 'glad')
        b: CREATE VIEW both_tables AS SELECT n, m FROM old, new
        a: SELECT count(*) FROM new => 0
        a: ROLLBACK TO s; INSERT INTO new DEFAULT VALUES
        a: SELECT * FROM both_tables => 1|glad
        a: COMMIT
        b: SELECT * FROM both_tables => 1|glad
    ")
    .await;
}

#[tokio::test]
async fn read_committed_follows_others_after_its_own_changes() {
    let script = "
        a: CREATE TABLE t (n int)
        a: BEGIN; CREATE TABLE kept (n int); SAVEPOINT s; CREATE TABLE undone (n int)
        b: CREATE TABLE theirs AS SELECT 1 AS n
        b: ALTER TABLE t ADD m int DEFAULT 3
        b: INSERT INTO t VALUES (2)
        a: SELECT * FROM theirs, t => 1|2|3
        a: ROLLBACK TO s
        a: COMMIT
        b: SELECT to_regclass('kept'), to_regclass('undone') => kept|NULL
        a: SELECT * FROM theirs, t => 1|2|3
    ";
    read_committed().await.run(script).await;
}

#[tokio::test]
async fn a_restart_of_a_sequence_counts_on_the_node_with_higher_numbers() {
    run("
        a: CREATE TABLE t (n int)
        b: CREATE SEQUENCE s CACHE 10; ALTER SEQUENCE s RESTART 100
        b: SELECT nextval('s') => 100
        a: ALTER SEQUENCE s RESTART 5
        b: SELECT nextval('s') => 5
    ")
    .await;
}

/// PostgreSQL would let the second statement wait, and then fail or see the first.
#[tokio::test]
async fn changes_that_do_not_commute_conflict() {
    let setup = "
        CREATE SCHEMA s; CREATE SCHEMA empty; CREATE TYPE mood AS ENUM ('sad'); CREATE SEQUENCE q;
        CREATE TABLE s.p (id int PRIMARY KEY, u int UNIQUE); CREATE TABLE t (n int);
        CREATE VIEW v AS SELECT 1 AS n; CREATE VIEW w AS SELECT 2 AS n";
    let view = "CREATE VIEW x AS SELECT u FROM s.p";
    let child = "CREATE TABLE x (u int REFERENCES s.p (u))";
    let pairs = [
        ("CREATE TABLE x (n int)", "CREATE VIEW x AS SELECT 1"),
        ("CREATE TABLE x (n int)", "CREATE TYPE x AS ENUM ()"),
        ("CREATE INDEX x ON t (n)", "ALTER SEQUENCE q RENAME TO x"),
        ("CREATE SCHEMA x", "ALTER SCHEMA empty RENAME TO x"),
        ("CREATE EXTENSION pgcrypto", "CREATE EXTENSION pgcrypto SCHEMA s"),
        ("ALTER TABLE t ADD a int", "ALTER TABLE t ADD b int"),
        ("CREATE TABLE empty.x (n int)", "DROP SCHEMA empty CASCADE"),
        (view, "DROP TABLE s.p"),
        (view, "ALTER TABLE s.p RENAME u TO other"),
        (view, "ALTER TABLE s.p ALTER u TYPE text"),
        ("ALTER TYPE mood SET SCHEMA empty", "DROP SCHEMA empty"),
        (child, "ALTER TABLE s.p DROP CONSTRAINT p_u_key"),
        (child, "TRUNCATE s.p"),
        ("CREATE TABLE x (m mood[])", "DROP TYPE mood"),
        (
            "CREATE TEMP TABLE x (n int DEFAULT nextval('q'))",
            "DROP SEQUENCE q",
        ),
        ("ALTER SEQUENCE q OWNED BY t.n", "DROP TABLE t"),
        (
            "CREATE OR REPLACE VIEW v AS TABLE w",
            "CREATE OR REPLACE VIEW w AS TABLE v",
        ),
    ];
    let both_orders = pairs
        .into_iter()
        .flat_map(|(one, other)| [(one, other), (other, one)]);
    let later_only = [
        (
            "GRANT SELECT ON ALL TABLES IN SCHEMA s TO PUBLIC",
            "CREATE TABLE s.x (n int)",
        ),
        (
            "CREATE TABLE x (n int)",
            "ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC",
        ),
    ];
    if std::env::var("POSTGRES").is_ok() {
        return;
    }
    let nodes = Nodes::open().await;
    for (later, earlier) in both_orders.chain(later_only) {
        assert_eq!(answer(&nodes.a, setup).await, "");
        nodes.run(&format!("a: {BEGIN}; {later}\nb: {earlier}")).await;
        assert_eq!(
            answer(&nodes.a, "COMMIT").await,
            "error 40001",
            "{later} after {earlier}"
        );
        nodes
            .run("a: DROP SCHEMA IF EXISTS public, s, empty, x CASCADE; CREATE SCHEMA public")
            .await;
    }
}

/// As the workers of `pg_restore --jobs` do.
#[tokio::test]
async fn a_table_is_emptied_beside_one_that_has_its_row_type() {
    run("
        a: CREATE TABLE book (id int PRIMARY KEY); CREATE TABLE journal (former book)
        a: BEGIN!; TRUNCATE book; INSERT INTO book VALUES (1)
        b: BEGIN!; TRUNCATE journal; INSERT INTO journal VALUES ('(2)')
        a: COMMIT
        b: COMMIT
        a: SELECT * FROM book, journal => 1|(2)
    ")
    .await;
}
