//! What the scripts for `ltree`, `fuzzystrmatch` and `xml` cannot record from PostgreSQL 15.

use crate::nodes::{Nodes, answer};

/// The answers are those of PostgreSQL 18.
#[tokio::test]
async fn labels_and_functions_of_later_versions_work() {
    let script = "
        a: CREATE EXTENSION ltree; CREATE EXTENSION fuzzystrmatch
        a: SELECT p FROM unnest('{a-,a.b,a-.b,a}'::ltree[]) p ORDER BY p => a a.b a- a-.b
        a: SELECT 'a-b.c'::ltree ~ 'a-*.c' AND 'a-b'::ltree @ 'a-b' => t
        a: SELECT nlevel(repeat('é', 1000)::ltree) => 1
        a: SELECT repeat('a', 1001)::ltree => error 42622
        a: SELECT hash_ltree('a.bc') => 12745431
        a: SELECT hash_ltree_extended('a.bc', 5) => -19010282388474934
        a: CREATE TABLE t (p ltree); CREATE INDEX ON t USING hash (p); INSERT INTO t VALUES ('a'), ('b')
        b: SET enable_seqscan = off; SELECT p FROM t WHERE p = 'b' => b
        a: SELECT daitch_mokotoff('Dąbrowski') => {367974,379745}
        a: SELECT daitch_mokotoff('San Jose') => {464000,464400}
        a: SELECT daitch_mokotoff('François') => {796540,796440}
        a: SELECT daitch_mokotoff('zjz') => {400000,440000}
        a: SELECT daitch_mokotoff('schrserzi') => {494940,494400,440000}
        a: SELECT daitch_mokotoff('orchesjcktch') => {095454,094454,095440,094440}
        a: SELECT daitch_mokotoff('12') IS NULL => t";
    Nodes::open().await.run(script).await;
}

#[tokio::test]
async fn the_planner_chooses_the_index_of_paths() {
    let nodes = Nodes::open().await;
    let script = "
        a: CREATE EXTENSION ltree; CREATE TABLE t (id int PRIMARY KEY, p ltree)
        a: INSERT INTO t SELECT i, format('r.a%s.b%s', i % 50, i)::ltree FROM generate_series(1, 1000) i
        a: CREATE INDEX paths ON t USING gist (p); ANALYZE t
        a: DROP EXTENSION ltree => error 2BP01";
    nodes.run(script).await;
    for (condition, count) in [
        ("p <@ 'r.a1'", "20"),
        ("p @> 'r.a1.b1.c'", "1"),
        ("p ~ 'r.a1.*'", "20"),
        ("p ~ '*.b7'", "1"),
        ("p @ 'b7 | b8'", "2"),
        ("p ? '{r.a1.b1,r.a2.*}'", "21"),
    ] {
        let query = format!("SELECT count(*) FROM t WHERE {condition}");
        assert_eq!(answer(&nodes.a, &query).await, count, "{condition}");
        let plan = answer(&nodes.a, &format!("EXPLAIN {query}")).await;
        assert!(plan.contains("Scan using paths"), "{condition}: {plan}");
    }
}

#[tokio::test]
async fn patterns_and_paths_end_in_time() {
    let script = "
        a: CREATE EXTENSION ltree
        a: SELECT (repeat('a.', 200) || 'a')::ltree ~ (repeat('*.a.', 100) || 'b')::lquery => f
        a: SELECT 'a'::ltree @ (repeat('!(', 5000) || 'a' || repeat(')', 5000))::ltxtquery => t
        a: SELECT xpath(repeat('(', 5000) || '1' || repeat(')', 5000), '<a/>') => error 54001
        a: SET statement_timeout = 200
        a: SELECT (repeat('a.', 60000) || 'a')::ltree ~ (repeat('a{,}.', 60000) || 'b')::lquery => error 57014
        a: SELECT xpath('//*[//*[//*[//*]]]', ('<a>' || repeat('<b/>', 1000) || '</a>')::xml) => error 57014";
    Nodes::open().await.run(script).await;
}

#[tokio::test]
async fn malformed_and_unsupported_xml_is_refused() {
    let script = r#"
        a: SELECT '<a'::xml => error 2200N
        a: SELECT xmlparse(document 'a') => error 2200M
        a: SELECT '<!DOCTYPE a [<!ENTITY e "x" y>]><a/>'::xml => error 2200N
        a: SELECT '<!DOCTYPE a [<!ENTITY e "&">]><a/>'::xml => error 2200N
        a: SELECT * FROM xmltable('/a' PASSING '<a/>' COLUMNS "b c" int) => error 22000
        a: SELECT xpath('/*', '<x:a/>') => error 2200M
        a: SELECT xpath('string(/a)', '<!DOCTYPE a [<!ENTITY e SYSTEM "Cargo.toml">]><a>(&e;)</a>') => {()}
        a: SELECT xpath('//namespace::*', '<a/>') => error 0A000
        a: SELECT xpath('id("a")', '<a/>') => error 0A000
        a: SELECT xmlserialize(content 'a' AS text INDENT) => error 0A000
        a: SELECT query_to_xml('SELECT 1', true, true, '') => error 0A000
        a: CREATE VIEW v AS SELECT 'a'::xml; SET xmloption = document
        a: SELECT 'a'::xml => error 2200M
        a: TABLE v => a"#;
    Nodes::open().await.run(script).await;
}

/// Earlier versions created the extension without its functions, so users wrote their own.
#[tokio::test]
async fn functions_of_users_come_before_those_of_fuzzystrmatch() {
    let script = "
        a: CREATE EXTENSION fuzzystrmatch; CREATE VIEW before AS SELECT soundex('a')
        a: CREATE FUNCTION soundex(text) RETURNS text LANGUAGE sql AS $$SELECT 'own'$$
        a: CREATE VIEW after AS SELECT soundex('a')
        b: SELECT soundex('a') || public.soundex('a') || text_soundex('a') => ownownA000
        b: TABLE before; TABLE after => A000 own
        a: CREATE FUNCTION dmetaphone(varchar) RETURNS text LANGUAGE sql AS $$SELECT 'own'$$
        a: CREATE FUNCTION difference(int, int) RETURNS int LANGUAGE sql AS $$SELECT $1 - $2$$
        b: SELECT dmetaphone('a') || difference('ab', 'ac') || difference(3, 1) => own32
        a: DROP EXTENSION fuzzystrmatch => error 2BP01";
    Nodes::open().await.run(script).await;
}
