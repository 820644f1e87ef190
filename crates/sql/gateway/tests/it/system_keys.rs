//! Lookups in system relations find what a filter over all their rows would.

use std::collections::BTreeMap;

use meridian_sql::builtins;
use tokio_postgres::Client;

use super::server::{Server, rows};

const SCHEMA: &str = "
    CREATE EXTENSION pgcrypto; CREATE SCHEMA other; CREATE TYPE mood AS ENUM ('ok');
    CREATE TABLE t (id serial PRIMARY KEY, m mood DEFAULT 'ok', tags int[] NOT NULL, CHECK (id > 0));
    CREATE TABLE other.t (id int GENERATED ALWAYS AS IDENTITY UNIQUE, t int REFERENCES t,
        twice int GENERATED ALWAYS AS (t * 2) STORED);
    CREATE TABLE t_2 (id int CONSTRAINT t_id_check CHECK (id < 9) REFERENCES other.t (id));
    CREATE INDEX ON t_2 ((id + 1)); CREATE VIEW v AS SELECT id FROM t; CREATE SEQUENCE s;
    COMMENT ON TABLE t IS 'a'; COMMENT ON COLUMN t.m IS 'b'; COMMENT ON INDEX t_pkey IS 'c';
    COMMENT ON CONSTRAINT t_id_check ON t IS 'd';
    ALTER TABLE t_2 RENAME TO t_3; ALTER TABLE t ADD UNIQUE (m); ALTER TABLE t DROP CONSTRAINT t_m_key;
    CREATE MATERIALIZED VIEW mv AS SELECT 1 AS one; CREATE POLICY p ON other.t USING (id > 0);
    CREATE DOMAIN d AS int CHECK (VALUE > 0); CREATE TYPE c AS (x d); CREATE TABLE w (x d);
    CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
    CREATE TRIGGER g BEFORE UPDATE OF t ON other.t FOR EACH ROW EXECUTE FUNCTION f();
    CREATE TABLE whole (k int PRIMARY KEY) PARTITION BY LIST (k); CREATE TABLE part PARTITION OF whole DEFAULT;
    CREATE FUNCTION add(a int, b int) RETURNS int RETURN a + b;
    CREATE OPERATOR ### (leftarg = int, rightarg = int, function = add);
    CREATE FUNCTION other.add(a int) RETURNS bigint RETURN (SELECT add(a, id) + nextval('s') FROM t);
    CREATE VIEW sums AS SELECT add(1, 2); ALTER TABLE w ADD CHECK (add(x, 1) > 0);
    CREATE TYPE span AS RANGE (subtype = int); CREATE PUBLICATION pub FOR TABLE t, whole;
    CREATE ROLE ann; CREATE ROLE bob; ALTER TYPE c OWNER TO ann; GRANT SELECT (id) ON t TO bob;
    CREATE POLICY q ON t TO ann USING (true); GRANT USAGE ON SCHEMA other TO bob;
    INSERT INTO t (tags) VALUES ('{}'); ANALYZE t";

async fn connect() -> (Server, Client) {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, SCHEMA).await;
    (server, client)
}

#[tokio::test]
async fn each_key_finds_all_rows_with_its_value() {
    let (_server, client) = connect().await;
    for relation in builtins().relations() {
        let schema = if relation.oid > 13_000 {
            "information_schema"
        } else {
            "pg_catalog"
        };
        for key in relation.keys {
            let all = format!(
                "SELECT {}::text || ' ', * FROM {schema}.{}",
                key.column, relation.name
            );
            let (mut values, mut expected) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
            for row in rows(&client, &all).await {
                let value = row.split(" |").next().unwrap().to_owned();
                values.extend((!expected.contains_key(&value)).then(|| value.clone()));
                expected.entry(value).or_default().push(row);
            }
            assert!(!values.is_empty(), "{all}");
            // The many built-in objects come first or last.
            let last = values.iter().skip(20).rev().take(5);
            for value in values.iter().take(20).chain(last) {
                let lookup = format!("{all} WHERE {} = '{value}'", key.column);
                assert_eq!(rows(&client, &lookup).await, expected[value], "{lookup}");
            }
        }
    }
}

#[tokio::test]
async fn a_key_finds_the_policies_and_privileges_that_the_snapshot_has() {
    let (server, client) = connect().await;
    rows(&client, "SET ROLE ann").await;
    rows(&client, "BEGIN ISOLATION LEVEL REPEATABLE READ").await;
    let lookups = async || {
        let text = "SELECT (SELECT count(*) FROM pg_policy WHERE polname = 'q'),
            (SELECT count(*) FROM pg_policy WHERE oid = (SELECT max(oid) FROM pg_policy)),
            (SELECT count(*) FROM pg_shdepend WHERE refobjid = 'bob'::regrole),
            (SELECT count(*) FROM pg_policies WHERE policyname = 'q')";
        rows(&client, text).await
    };
    assert_eq!(lookups().await, ["1|1|2|1"]);
    let removal = "DROP POLICY q ON t; REVOKE SELECT (id) ON t FROM bob";
    rows(&server.connect().await, removal).await;
    // Only the view shows the newest privileges.
    assert_eq!(lookups().await, ["1|1|2|0"]);
}

#[tokio::test]
async fn questions_about_one_table_compute_no_rows_of_others() {
    let (_server, client) = connect().await;
    let queries = [
        "SELECT relname FROM pg_class c LEFT JOIN pg_namespace n ON n.oid = relnamespace WHERE relname ~ '^(t)$'",
        r"SELECT relname FROM pg_class WHERE relname LIKE 't\__'",
        "SELECT attname, (SELECT count(*) FROM pg_attrdef WHERE adrelid = attrelid AND adnum = attnum)
            FROM pg_attribute WHERE attrelid = 't'::regclass",
        "SELECT attname, description FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
            LEFT JOIN pg_description ON objoid = attrelid AND objsubid = attnum WHERE relname IN ('t', 'v')",
        "SELECT i.relname, conname FROM pg_class c, pg_class i, pg_index
            LEFT JOIN pg_constraint ON conrelid = indrelid AND conindid = indexrelid
            WHERE c.relname = 't' AND c.oid = indrelid AND indexrelid = i.oid",
        "SELECT conname FROM pg_constraint WHERE confrelid IN (SELECT 't'::regclass UNION ALL VALUES ('v'::regclass))",
        "SELECT relname, (SELECT count(*) FROM pg_attribute WHERE attrelid = c.oid) FROM pg_class c WHERE relname = 't'",
        "SELECT columns FROM pg_class c JOIN (SELECT indrelid, array_agg(attname ORDER BY attname) AS columns
            FROM pg_index JOIN pg_attribute ON attrelid = indexrelid GROUP BY 1) i ON indrelid = c.oid
            WHERE relname = 't'",
        "SELECT s.relname FROM pg_class s JOIN pg_depend ON objid = s.oid WHERE refobjid = 't'::regclass",
        "SELECT u.table_name, k.column_name FROM information_schema.table_constraints c
            JOIN information_schema.key_column_usage k USING (constraint_name)
            JOIN information_schema.constraint_column_usage u USING (constraint_name) WHERE c.table_name = 't_3'",
    ];
    let is_keyed = |name: &str| {
        builtins()
            .relations()
            .any(|it| it.name == name && !it.keys.is_empty())
    };
    for query in queries {
        let plan = rows(&client, &format!("EXPLAIN (ANALYZE, COSTS OFF) {query}")).await;
        for line in &plan {
            let scanned = line
                .split_once("System Scan on ")
                .and_then(|(_, rest)| rest.split(' ').next());
            let is_whole = scanned.is_some_and(is_keyed);
            assert!(
                !is_whole || line.contains("never executed"),
                "{query}\n{}",
                plan.join("\n")
            );
        }
        let sorted = format!("{query} ORDER BY 1");
        let mut found = rows(&client, &sorted).await;
        let mut expected = rows(&client, &format!("SET LOCAL meridian.optimizer = off; {sorted}")).await;
        found.sort();
        expected.sort();
        assert!(!found.is_empty(), "{query}");
        assert_eq!(found, expected, "{query}");
    }
}

#[tokio::test]
async fn an_outer_join_keeps_the_rows_without_a_match() {
    let (_server, client) = connect().await;
    let all = rows(&client, "SELECT count(*) FROM pg_index").await;
    for join in ["LEFT", "FULL"] {
        let query = format!(
            "SELECT count(*) FROM pg_index {join} JOIN (SELECT oid FROM pg_class WHERE relname = 't_3') c ON oid = indrelid"
        );
        assert_eq!(rows(&client, &query).await, all);
    }
}
