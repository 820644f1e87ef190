//! A catalog that follows changes equals one that is read anew, and no statement about one object
//! visits the others.

mod casts;

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_client::Key;
use meridian_sql::SqlResult;
use meridian_sql::catalog::{self, Basis, Catalog, keys};
use meridian_sql::engine::{Engine, EngineSession, Options};
use meridian_sql::session::{Execution, Session};
use meridian_sql::store::{Begin, Store};
use meridian_sql_gateway::ClientStore;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::embedded::{Embedded, Layout, overwrite};

fn store(cluster: &Embedded) -> ClientStore {
    ClientStore::new(cluster.relay.client())
}

/// A session on a new node.
pub(crate) fn node(cluster: &Embedded) -> EngineSession {
    let engine = Engine::new(Arc::new(store(cluster)), Arc::new(|| 0), Options::default());
    engine.session("ann", &[]).unwrap()
}

pub(crate) async fn try_run(session: &mut EngineSession, text: &str) -> SqlResult<Vec<String>> {
    let mut rows = Vec::new();
    let statements = Box::pin(async {
        for statement in session.parse(text)? {
            let prepared = session.prepare(&statement, &[]).await?;
            let execution = session.execute(prepared, Vec::new()).await?;
            while let Execution::Rows(portal) = execution {
                let batch = session.fetch(portal, 0).await?;
                rows.extend(batch.rows.iter().map(|row| format!("{row:?}")));
                if batch.done.is_some() {
                    break;
                }
            }
        }
        SqlResult::Ok(())
    });
    let result = statements.await;
    result.and(session.sync().await).map(|_| rows)
}

pub(crate) async fn run(session: &mut EngineSession, text: &str) -> Vec<String> {
    let result = try_run(session, text).await;
    result.unwrap_or_else(|error| panic!("{text}: {error}"))
}

/// How many descriptors and entries of their index a text visits. Loading one visits it, too.
async fn visits(session: &mut EngineSession, text: &str) -> usize {
    Basis::of(&Arc::default(), run(session, text)).await.1.visits()
}

async fn load(store: &ClientStore, known: &Arc<Catalog>) -> Arc<Catalog> {
    let txn = store.begin(Begin::default()).await.unwrap();
    catalog::load(&*txn, known).await.unwrap()
}

pub(crate) fn lines(script: &str) -> impl Iterator<Item = &str> {
    script.lines().map(str::trim).filter(|line| !line.is_empty())
}

/// `#` and `@` stand for digits.
const RANDOM_CHANGES: &str = "
    CREATE TABLE t# (id serial PRIMARY KEY, a int CHECK (a > 0)); INSERT INTO t# (a) VALUES (1)
    CREATE TABLE t# (id int PRIMARY KEY, a int REFERENCES t@)
    CREATE TABLE t# AS SELECT 1 AS id, 2 AS a
    CREATE TEMP TABLE x# (id serial)
    DROP TABLE x#
    DROP TABLE t# CASCADE
    ALTER TABLE t# RENAME TO swap; ALTER TABLE t@ RENAME TO t#; ALTER TABLE swap RENAME TO t@
    ALTER TABLE t# ADD e e@
    ALTER TABLE t# OWNER TO user@
    ALTER TABLE t# SET SCHEMA s@
    TRUNCATE t# CASCADE
    CREATE INDEX CONCURRENTLY ON t# (a)
    GRANT SELECT ON t# TO PUBLIC
    CREATE OR REPLACE VIEW v# AS SELECT id FROM t@
    CREATE TYPE e# AS ENUM ('a')
    ALTER TYPE e# ADD VALUE 'b@'
    DROP TYPE e# CASCADE
    CREATE DOMAIN d# AS e@ CHECK (VALUE = 'a')
    CREATE OR REPLACE FUNCTION f#() RETURNS int RETURN @
    CREATE SCHEMA s#
    DROP SCHEMA s# CASCADE
    COMMENT ON SCHEMA public IS '#'
    ALTER DATABASE meridian OWNER TO user#
    BEGIN; COMMENT ON TABLE t# IS '@'; SAVEPOINT s
    BEGIN ISOLATION LEVEL READ COMMITTED; CREATE SEQUENCE q#@; SAVEPOINT s
    ROLLBACK TO s
    COMMIT
    COMMIT";

#[tokio::test]
async fn a_catalog_that_follows_random_changes_equals_one_that_is_read_anew() {
    let changes = Vec::from_iter(lines(RANDOM_CHANGES));
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let client = cluster.store();
    for seed in 0..4 {
        cluster.clear().await;
        let mut rng = StdRng::seed_from_u64(seed);
        let (store, mut nodes) = (store(&cluster), [node(&cluster), node(&cluster)]);
        for node in &mut nodes {
            run(node, "SET lock_timeout = 10").await;
        }
        let mut seen = vec![Arc::<Catalog>::default()];
        for step in 0..150 {
            let mut text = changes[rng.random_range(0..changes.len())].to_owned();
            for mark in ['#', '@'] {
                text = text.replace(mark, &rng.random_range(0..2).to_string());
            }
            if step == 120 {
                text = "DROP SCHEMA public CASCADE; CREATE SCHEMA public".to_owned();
            }
            let node = &mut nodes[rng.random_range(0..2)];
            if try_run(node, &text).await.is_err() && try_run(node, "ROLLBACK TO s").await.is_err() {
                run(node, "ROLLBACK").await;
            }
            let last = seen.last().unwrap();
            if rng.random_bool(0.1) {
                // A node of an earlier release leaves no record.
                let record = Key(keys::catalog_change(last.version.try_into().unwrap()));
                let deleted = client.transact(|txn| {
                    let record = record.clone();
                    async move { txn.delete(record).await }
                });
                deleted.await.unwrap();
            }
            let base = seen.iter().rev().nth(rng.random_range(0..6)).unwrap_or(last);
            let (followed, anew) = (load(&store, base).await, load(&store, &Arc::default()).await);
            assert!(
                followed.has_contents_of(&anew),
                "seed {seed}, step {step}: {text}"
            );
            let all = followed
                .objects()
                .chain(last.objects())
                .map(|object| object.oid());
            let differing = all
                .filter(|oid| followed.object(*oid).map(Arc::as_ptr) != last.object(*oid).map(Arc::as_ptr));
            assert_eq!(followed.differences(last), BTreeSet::from_iter(differing));
            let txn = store.begin(Begin::only_reading()).await.unwrap();
            let roles = ["user0".to_owned(), "user1".to_owned()];
            let naming = async |known| catalog::read_naming(&*txn, (0, 0), known, &roles).await.unwrap();
            assert_eq!(
                naming(Some(base.clone())).await,
                naming(None).await,
                "seed {seed}, step {step}"
            );
            let record = txn
                .get(vec![keys::catalog_version()], false)
                .await
                .unwrap()
                .remove(0);
            for old in seen
                .iter()
                .filter(|old| catalog::is_sufficient(old, record.as_ref()))
            {
                assert!(
                    old.has_permanent_objects_of(&anew),
                    "seed {seed}, step {step}: {text}"
                );
            }
            seen.push(followed);
        }
        let versions = BTreeSet::from_iter(seen.iter().map(|catalog| catalog.version));
        assert!(
            versions.len() > 15,
            "seed {seed} has committed too little: {versions:?}"
        );
    }
}

/// Their columns, aliases and strings have the names of the objects below, and depend on none.
/// `#` stands for a number.
const LOOKALIKES: &str = "
    CREATE TABLE t# (id serial PRIMARY KEY, n int CHECK (n > 0) REFERENCES t0, t int CHECK (t > 0),
        mood text DEFAULT 't i v mv s z f h humour pair positive label operator home tagged', j jsonb);
    CREATE INDEX ON t# USING gin (j);
    CREATE VIEW v# AS SELECT other.t AS i, other.mood AS humour, 'z' AS s FROM t# AS other";

const ABOUT_ONE_OBJECT: &str = "
    CREATE SCHEMA s
    CREATE TYPE mood AS ENUM ('ok')
    CREATE DOMAIN positive AS int CHECK (VALUE > 0)
    CREATE TYPE pair AS (x int)
    CREATE TABLE t (id serial PRIMARY KEY, m mood, p positive, q pair, n int CHECK (n > 0) REFERENCES kept)
    INSERT INTO t DEFAULT VALUES
    CREATE INDEX i ON t (n)
    CREATE INDEX CONCURRENTLY ON t (m)
    CREATE VIEW v AS SELECT id, m FROM t
    CREATE MATERIALIZED VIEW mv AS TABLE v
    CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'
    CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION f()
    CREATE POLICY p ON t USING (id > 0)
    INSERT INTO t DEFAULT VALUES
    ALTER TABLE t ADD c int
    ALTER TABLE t ALTER c TYPE bigint
    ALTER TABLE t RENAME c TO d
    BEGIN ISOLATION LEVEL READ COMMITTED; ALTER TABLE t DROP d; COMMIT
    ALTER TABLE t OWNER TO bob
    ALTER SEQUENCE t_id_seq RESTART
    ALTER TYPE mood ADD VALUE 'sad'
    ALTER TYPE mood RENAME TO humour
    ALTER TYPE pair ADD ATTRIBUTE y int
    ALTER DOMAIN positive ADD CHECK (VALUE < 9)
    ALTER FUNCTION f RENAME TO h
    ALTER VIEW v SET SCHEMA s
    ALTER SCHEMA s RENAME TO z
    GRANT SELECT ON t TO PUBLIC
    COMMENT ON TABLE t IS 'a'
    ANALYZE t
    SELECT * FROM pg_stats WHERE schemaname = 'public' AND tablename = 't'
    SELECT * FROM pg_stat_user_tables WHERE relname = 't'
    SELECT * FROM pg_stat_user_indexes WHERE relid = 't'::regclass
    CREATE PUBLICATION pub FOR TABLE t
    ALTER PUBLICATION pub ADD TABLES IN SCHEMA z
    TABLE pg_publication_tables
    DROP PUBLICATION pub
    CREATE FUNCTION label(humour) RETURNS text RETURN 'a'
    CREATE OPERATOR !! (rightarg = humour, function = label)
    CREATE CAST (humour AS text) WITH FUNCTION label
    ALTER TYPE humour RENAME VALUE 'sad' TO 'low'
    ALTER OPERATOR !! (NONE, humour) SET SCHEMA z
    DROP OPERATOR z.!! (NONE, humour)
    DROP CAST (humour AS text)
    CREATE EXTENSION hstore
    ALTER EXTENSION hstore UPDATE
    CREATE TABLE z.tagged (id int PRIMARY KEY, tags hstore)
    CREATE VIEW z.labels AS SELECT 'a=>1'::hstore AS tags, 'hstore'::regtype::text AS name
    ALTER EXTENSION hstore SET SCHEMA pg_catalog
    ALTER EXTENSION hstore SET SCHEMA z
    TABLE z.labels
    DROP EXTENSION hstore CASCADE
    REINDEX SCHEMA z
    ALTER TABLE z.tagged OWNER TO carol
    REASSIGN OWNED BY carol TO dave
    DROP OWNED BY dave
    SELECT pg_stat_get_numscans('i'::regclass), pg_stat_get_live_tuples('t'::regclass)
    SELECT pg_stat_get_numscans('t'::regclass), pg_stat_get_numscans('kept'::regclass)
    CREATE SCHEMA home; CREATE EXTENSION hstore SCHEMA home
    DROP SCHEMA home CASCADE
    SELECT pg_get_userbyid(7)
    BEGIN; LOCK t; TABLE pg_locks; COMMIT
    SELECT c.oid, nspname, pg_get_userbyid(relowner) FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relname ~ '^(t)$' AND pg_table_is_visible(c.oid)
    SELECT * FROM pg_class WHERE oid = 't'::regclass
    SELECT *, format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 't'::regclass
    SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = 't'::regclass
    SELECT pg_get_indexdef(indexrelid) FROM pg_index WHERE indrelid = 't'::regclass
    SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conname = 't_pkey'
    SELECT * FROM pg_type t LEFT JOIN pg_range ON rngtypid = t.oid WHERE typname = 'humour'
    SELECT * FROM pg_depend WHERE refobjid = 't'::regclass
    SELECT rolname, pg_get_serial_sequence('t', 'id') FROM pg_roles, pg_extension
    SELECT * FROM information_schema.columns WHERE table_name = 't'
    SELECT * FROM information_schema.table_constraints c JOIN information_schema.key_column_usage USING (constraint_name) WHERE c.table_name = 't'
    CREATE TEMP TABLE x (a int) ON COMMIT DELETE ROWS
    INSERT INTO x VALUES (1)
    DISCARD TEMP
    TRUNCATE t
    DROP INDEX i
    DROP FUNCTION h CASCADE
    DROP SCHEMA z CASCADE
    DROP TYPE humour, pair, positive CASCADE
    ALTER TABLE t ADD FOREIGN KEY (n) REFERENCES kept
    ALTER TABLE t RENAME TO v
    ALTER TABLE v RENAME TO t
    DROP TABLE t";

#[tokio::test]
async fn statements_about_one_object_visit_no_others_on_any_node() {
    let mut counts = [Vec::new(), Vec::new()];
    for (tables, counts) in [10, 60].into_iter().zip(&mut counts) {
        let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
        let (mut here, mut there) = (node(&cluster), node(&cluster));
        for number in 0..tables {
            run(&mut here, &LOOKALIKES.replace('#', &number.to_string())).await;
        }
        run(&mut here, "CREATE TABLE kept (id int PRIMARY KEY)").await;
        run(&mut there, "TABLE kept").await;
        for text in lines(ABOUT_ONE_OBJECT) {
            counts.push((
                text,
                visits(&mut here, text).await,
                visits(&mut there, "TABLE kept").await,
            ));
        }
    }
    let [few, many] = counts;
    assert!(few.iter().all(|(_, here, _)| *here > 0));
    let growing = Vec::from_iter(
        few.iter()
            .zip(&many)
            .filter(|(few, many)| many.1 > few.1 || many.2 > few.2),
    );
    assert!(growing.is_empty(), "{growing:#?}");
}

const ABOUT_PUBLIC: &str = "
    CREATE TYPE public.mood AS ENUM ('ok'); CREATE EXTENSION hstore SCHEMA public
    CREATE VIEW shown AS SELECT 'ok'::mood, akeys('a=>1'), 'public'::regnamespace::text AS place
    ALTER EXTENSION hstore SET SCHEMA far
    ALTER SCHEMA public RENAME TO common
    TABLE shown
    DROP SCHEMA common CASCADE
    CREATE TABLE shown (a int)";

#[tokio::test]
async fn a_change_of_the_schema_public_visits_only_what_uses_it() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let mut counts = [Vec::new(), Vec::new()];
    for (tables, counts) in [3, 12].into_iter().zip(&mut counts) {
        cluster.clear().await;
        let session = &mut node(&cluster);
        run(session, "CREATE SCHEMA far; SET search_path = far, public").await;
        for number in 0..tables {
            run(session, &LOOKALIKES.replace('#', &number.to_string())).await;
        }
        for text in lines(ABOUT_PUBLIC) {
            counts.push((text, visits(session, text).await));
        }
    }
    let [few, many] = counts;
    let growing = Vec::from_iter(few.iter().zip(&many).filter(|(few, many)| many.1 > few.1));
    assert!(growing.is_empty(), "{growing:#?}");
}

const BESIDE_FOREIGN_KEYS: &str = "
    ALTER TABLE hub ADD c int DEFAULT 1 CHECK (c > 0)
    CREATE INDEX i ON hub (c)
    DROP INDEX i
    ALTER TABLE hub DROP CONSTRAINT hub_c_check
    ALTER TABLE hub RENAME c TO d
    ALTER TABLE hub RENAME TO center
    ALTER TABLE center RENAME TO hub
    ALTER TABLE hub DROP d";

#[tokio::test]
async fn a_change_that_concerns_no_foreign_key_visits_no_referring_table() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let session = &mut node(&cluster);
    run(session, "CREATE TABLE hub (id int PRIMARY KEY)").await;
    let mut counts = [Vec::new(), Vec::new()];
    for (numbers, counts) in [0..3, 3..20].into_iter().zip(&mut counts) {
        for number in numbers {
            run(session, &format!("CREATE TABLE t{number} (n int REFERENCES hub)")).await;
        }
        for text in lines(BESIDE_FOREIGN_KEYS) {
            counts.push((text, visits(session, text).await));
        }
    }
    let [few, many] = counts;
    let growing = Vec::from_iter(few.iter().zip(&many).filter(|(few, many)| many.1 > few.1));
    assert!(growing.is_empty(), "{growing:#?}");
}

/// `#` stands for a number.
const OF_EACH_KIND: &str = "
    CREATE DOMAIN d# AS int CHECK (VALUE > 0); CREATE TYPE c# AS (x int); CREATE TYPE e# AS ENUM ('a');
    CREATE FUNCTION f#(a int) RETURNS int RETURN a;
    CREATE FUNCTION g#() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
    CREATE TABLE t# (id int PRIMARY KEY DEFAULT 1 CHECK (f#(id) > 0)); CREATE VIEW v# AS SELECT f#(1);
    CREATE TRIGGER g# BEFORE INSERT ON t# FOR EACH ROW EXECUTE FUNCTION g#();
    CREATE POLICY p# ON t# USING (true); ALTER PUBLICATION pub ADD TABLE t#";

const QUERIES_BY_KEY: &str = "
    SELECT * FROM pg_proc WHERE oid = 'f0'::regproc
    SELECT * FROM pg_proc WHERE proname = 'lower'
    SELECT pg_get_function_arguments(p.oid) FROM pg_proc p LEFT JOIN pg_namespace n ON n.oid = pronamespace WHERE proname ~ '^(f0)$' AND pg_function_is_visible(p.oid)
    SELECT * FROM pg_proc WHERE proname LIKE 'f0%'
    SELECT proname FROM pg_trigger JOIN pg_proc p ON p.oid = tgfoid WHERE tgname = 'g0'
    SELECT * FROM pg_operator WHERE oprname = '||'
    SELECT * FROM pg_shdepend WHERE objid = 't0'::regclass
    SELECT * FROM pg_shdepend WHERE refobjid = 'bob'::regrole
    SELECT * FROM pg_depend WHERE objid = 't0'::regclass
    SELECT * FROM pg_type t LEFT JOIN pg_range ON rngtypid = t.oid WHERE typname = 'int4range'
    SELECT relname FROM pg_type t JOIN pg_class ON reltype = t.oid WHERE typname = 'c0'
    SELECT * FROM pg_enum a JOIN pg_enum b ON b.oid = a.oid WHERE a.enumtypid = 'e0'::regtype
    SELECT * FROM pg_policy WHERE polname = 'p0'
    SELECT * FROM pg_policies WHERE policyname = 'p0'
    SELECT * FROM pg_publication_rel WHERE prrelid = 't0'::regclass
    SELECT * FROM pg_publication_tables WHERE tablename = 't0'
    SELECT * FROM information_schema.routines JOIN information_schema.parameters USING (specific_name) WHERE routine_name = 'f0'
    SELECT * FROM information_schema.routine_privileges WHERE routine_name = 'f0'
    SELECT * FROM information_schema.view_routine_usage WHERE table_name = 'v0'
    SELECT * FROM information_schema.check_constraint_routine_usage WHERE constraint_name = 't0_id_check'
    SELECT * FROM information_schema.triggers WHERE trigger_name = 'g0'
    SELECT * FROM information_schema.domains WHERE domain_name = 'd0'
    SELECT * FROM information_schema.domain_constraints WHERE domain_name = 'd0'
    SELECT * FROM information_schema.attributes WHERE udt_name = 'c0'
    SELECT * FROM information_schema.user_defined_types WHERE user_defined_type_name = 'c0'
    SELECT * FROM information_schema.udt_privileges WHERE udt_name = 'c0'";

#[tokio::test]
async fn a_query_by_key_visits_no_other_object_of_any_kind() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let session = &mut node(&cluster);
    run(session, "CREATE PUBLICATION pub").await;
    let mut counts = [Vec::new(), Vec::new()];
    for (numbers, counts) in [0..3, 3..12].into_iter().zip(&mut counts) {
        for number in numbers {
            run(session, &OF_EACH_KIND.replace('#', &number.to_string())).await;
        }
        run(session, "GRANT SELECT ON t0 TO bob").await;
        for text in lines(QUERIES_BY_KEY) {
            assert!(!run(session, text).await.is_empty(), "{text}");
            counts.push((text, visits(session, text).await));
        }
    }
    let [few, many] = counts;
    let growing = Vec::from_iter(few.iter().zip(&many).filter(|(few, many)| many.1 > few.1));
    assert!(growing.is_empty(), "{growing:#?}");
}

/// `#` stands for a number.
const IN_A_LONG_BLOCK: &str = "
    CREATE TABLE t# (id serial PRIMARY KEY, n int REFERENCES kept)
    INSERT INTO t# DEFAULT VALUES
    CREATE INDEX ON t# (n)
    ALTER TABLE t# ADD c int CHECK (c > 0)
    CREATE VIEW v# AS TABLE t#
    SELECT count(*) FROM v#
    GRANT SELECT ON t# TO PUBLIC
    ALTER TABLE old# ADD c int
    DO 'BEGIN CREATE TABLE inner# (id int PRIMARY KEY); END'
    DROP TABLE inner#
    SAVEPOINT s; DROP VIEW v#; ROLLBACK TO s; RELEASE s";

#[tokio::test]
async fn a_statement_does_not_visit_the_earlier_changes_of_its_transaction() {
    const ROUNDS: usize = 12;
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    for level in ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"] {
        cluster.clear().await;
        let mut session = node(&cluster);
        run(&mut session, "CREATE TABLE kept (id int PRIMARY KEY)").await;
        for round in 0..ROUNDS {
            run(&mut session, &format!("CREATE TABLE old{round} (id int)")).await;
        }
        run(&mut session, &format!("BEGIN ISOLATION LEVEL {level}")).await;
        let mut rounds = Vec::new();
        for round in 0..ROUNDS {
            let mut counts = Vec::new();
            for text in lines(IN_A_LONG_BLOCK) {
                let numbered = text.replace('#', &round.to_string());
                counts.push((text, visits(&mut session, &numbered).await));
            }
            rounds.push(counts);
        }
        run(&mut session, "COMMIT").await;
        let pairs = rounds[1].iter().zip(&rounds[ROUNDS - 1]);
        let growing = Vec::from_iter(pairs.filter(|(early, late)| late.1 > early.1));
        assert!(growing.is_empty(), "{level}: {growing:#?}");
    }
}

#[tokio::test]
async fn a_plan_lasts_until_something_changes_that_it_has_read_or_missed() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut here, mut there) = (node(&cluster), node(&cluster));
    let query = "SELECT f(a) FROM t WHERE a > 0";
    let schema = "CREATE SCHEMA first; CREATE TABLE t AS SELECT 1 AS a;
        CREATE FUNCTION f(a bigint) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN a; END'";
    run(&mut there, schema).await;
    run(
        &mut here,
        "SET search_path = first, public; SET pg_stat_statements.track_planning = on",
    )
    .await;
    run(&mut here, &format!("PREPARE p AS {query}; EXECUTE p")).await;
    let plans = "SELECT sum(plans) FROM pg_stat_statements WHERE query LIKE '%f(a) FROM t%'";
    for (change, result, is_related) in [
        ("CREATE TEMP TABLE t (a int); DROP TABLE t", 1, false),
        ("CREATE TABLE u (a int); GRANT ALL ON u TO PUBLIC", 1, false),
        ("CREATE FUNCTION g() RETURNS int RETURN 1", 1, false),
        ("TRUNCATE t; INSERT INTO t VALUES (2)", 2, true),
        ("CREATE TABLE first.t AS SELECT 3 AS a", 3, true),
        ("CREATE FUNCTION f(a int) RETURNS int RETURN 4", 4, true),
        ("DROP FUNCTION f(int)", 3, true),
    ] {
        let before = run(&mut here, plans).await;
        run(&mut there, change).await;
        assert_eq!(
            run(&mut here, "EXECUTE p").await,
            [format!("[Int4({result})]")],
            "{change}"
        );
        assert_eq!(run(&mut here, plans).await != before, is_related, "{change}");
    }
}

#[tokio::test]
async fn the_index_finds_dependents_that_do_not_name_what_they_need() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let mut session = node(&cluster);
    let schema = r#"
        CREATE SCHEMA s; CREATE TYPE s.mood AS ENUM ('ok'); CREATE TYPE pair AS (m s.mood[], n int);
        CREATE TYPE span AS RANGE (subtype = int, multirange_type_name = s.spans);
        CREATE TABLE "it's a ""T""" (id serial PRIMARY KEY, p pair); CREATE TABLE typed OF pair;
        CREATE VIEW v AS SELECT (p).m = '{ok}' AS b FROM "it's a ""T""" GROUP BY id;
        CREATE FUNCTION make() RETURNS pair IMMUTABLE RETURN NULL::pair;
        CREATE TABLE checked (a int CHECK (a > (make()).n)); CREATE INDEX i ON checked (a);
        CREATE FUNCTION near(int, int) RETURNS bool RETURN true;
        CREATE OPERATOR <~> (leftarg = int, rightarg = int, function = near);
        CREATE DOMAIN d AS int CHECK (VALUE <~> 1);
        CREATE FUNCTION size(pair) RETURNS int RETURN 1; CREATE CAST (pair AS int) WITH FUNCTION size AS IMPLICIT;
        CREATE FUNCTION feel(int) RETURNS s.mood RETURN 'ok'::s.mood; CREATE CAST (int AS s.mood) WITH FUNCTION feel AS IMPLICIT;
        CREATE FUNCTION is_ok(s.mood) RETURNS bool RETURN true; CREATE OPERATOR !! (rightarg = s.mood, function = is_ok);
        CREATE VIEW source AS SELECT near(make(), 1); CREATE VIEW target AS SELECT !! 1 AS b;
        CREATE TABLE literals (a oid DEFAULT 'i'::regclass, b oid DEFAULT 'd[]'::regtype, c text DEFAULT '{}'::s.spans);
        CREATE POLICY p ON literals USING (EXISTS (TABLE v));
        CREATE PROCEDURE fill() BEGIN ATOMIC INSERT INTO checked VALUES (1); END"#;
    run(&mut session, schema).await;
    compare_with_exhaustive_search(&mut session).await;
}

/// Looks up the dependents of each object, and finds them again among all dependencies.
async fn compare_with_exhaustive_search(session: &mut EngineSession) {
    let all = run(session, "SELECT refobjid::int8, * FROM pg_depend").await;
    let needed = BTreeSet::from_iter(all.iter().filter_map(|row| row.split(['(', ')']).nth(1)));
    assert!(needed.len() > 12, "{needed:?}");
    for oid in needed {
        let lookup = format!("SELECT refobjid::int8, * FROM pg_depend WHERE refobjid = '{oid}'");
        let start = format!("[Int8({oid})");
        let filtered = Vec::from_iter(all.iter().filter(|row| row.starts_with(&start)).cloned());
        assert_eq!(run(session, &lookup).await, filtered);
    }
}

/// Objects in the schema `@`, whose names begin with `#`.
const NAMED: &str = r##"
    CREATE SCHEMA "@"; SET search_path = "@", public;
    CREATE TABLE "#t" (id int PRIMARY KEY, n int); CREATE INDEX "#i" ON "#t" (n); CREATE SEQUENCE "#q";
    CREATE TYPE "#e" AS ENUM ('a'); CREATE DOMAIN "#d" AS int; CREATE TYPE "#r" AS RANGE (subtype = int);
    CREATE FUNCTION "#f"(a int) RETURNS int IMMUTABLE RETURN a; CREATE COLLATION "#c" FROM "C";
    CREATE AGGREGATE "#a"(int) (sfunc = int4pl, stype = int);
    CREATE OPERATOR !! (rightarg = int, function = "#f")"##;

/// The ways in which an expression reaches them. `%` stands for `#` within an array.
const REFERENCES: &str = r##"
    $$"#t"$$::regclass
    $$"#i"$$::regclass
    nextval($$"#q"$$)
    $$"#t"$$::regtype
    $$"#e"[]$$::regtype
    $$"#f"$$::regproc
    $$"#f"(int)$$::regprocedure
    $$"@"$$::regnamespace
    $${"\"%t\"",pg_class}$$::regclass[]
    $${int4,"\"%e\""}$$::regtype[]
    $${"\"%f\""}$$::regproc[]
    $${0, log}$$::regtype[]
    NULL::"#t"
    'a'::"#e"
    1::"#d"
    "#r"(1, 2)
    "#f"(1)
    !! 1
    'a' COLLATE "#c"
    (SELECT n FROM "#t")
    (SELECT "#a"(1))"##;

/// The definitions that can hold an expression `?`. `#` stands for a number.
const HOLDERS: [&str; 4] = [
    "CREATE VIEW public.v# AS SELECT (?) IS NULL AS b",
    "CREATE FUNCTION public.f#() RETURNS bool RETURN (?) IS NULL",
    "CREATE PROCEDURE public.p#() BEGIN ATOMIC DELETE FROM public.log WHERE (?) IS NULL; END",
    "CREATE TABLE public.t# (b bool DEFAULT ((?) IS NULL))",
];

#[tokio::test]
async fn the_index_finds_each_kind_of_reference_to_any_name() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    for (schema, prefix) in [("s", "x"), ("My.Schema", "a b."), ("it's \"", "\"'\\ü-")] {
        cluster.clear().await;
        let session = &mut node(&cluster);
        let [schema, prefix] = [schema, prefix].map(|name| name.replace('"', "\"\""));
        let in_array = prefix.replace('\\', "\\\\").replace('"', "\\\"");
        let named = |text: &str| {
            text.replace('@', &schema)
                .replace('#', &prefix)
                .replace('%', &in_array)
        };
        run(session, "CREATE TABLE log (n int)").await;
        run(session, &named(NAMED)).await;
        for (number, reference) in lines(REFERENCES).enumerate() {
            // A default can have no subquery.
            let count = HOLDERS.len() - usize::from(reference.contains("SELECT"));
            for holder in &HOLDERS[..count] {
                let holder = holder.replace('#', &number.to_string());
                run(session, &holder.replace('?', &named(reference))).await;
            }
        }
        let carried = r#"CREATE TABLE public.places (at regnamespace); CREATE FUNCTION public.bare() RETURNS int RETURN 1;
            CREATE VIEW public.carried AS SELECT coalesce(at, $$"@"$$) IS NULL AS b FROM places;
            CREATE TABLE public.mixed (a regproc[] DEFAULT '{now, bare}')"#;
        run(session, &named(carried)).await;
        compare_with_exhaustive_search(session).await;
        let refused = try_run(session, &named(r##"DROP INDEX "#i""##)).await;
        assert_eq!(refused.unwrap_err().code, "2BP01");
    }
}

#[tokio::test]
async fn a_new_schema_hides_the_type_of_a_variable() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let session = &mut node(&cluster);
    let create = "CREATE DOMAIN d AS int; CREATE FUNCTION f() RETURNS text LANGUAGE plpgsql \
        AS $$ DECLARE x d := '01'; BEGIN RETURN x::text; END $$; SET search_path = early, public";
    run(session, create).await;
    assert_eq!(run(session, "SELECT f()").await, run(session, "SELECT '1'").await);
    run(session, "CREATE SCHEMA early; CREATE DOMAIN early.d AS text").await;
    assert_eq!(
        run(session, "SELECT f()").await,
        run(session, "SELECT '01'").await
    );
}

/// DROP ROLE and RENAME make this search. These engines have no record of roles for them to change.
#[tokio::test]
async fn the_search_for_the_uses_of_a_role_visits_no_other_objects() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let session = &mut node(&cluster);
    let uses = "CREATE TABLE a (n int); GRANT SELECT (n) ON a TO bob;
        CREATE TABLE b (n int); ALTER TABLE b OWNER TO bob";
    run(session, uses).await;
    let mut counts = BTreeSet::new();
    for number in 0..3 {
        run(session, &format!("CREATE TABLE t{number} (n int)")).await;
        let catalog = load(&store(&cluster), &Arc::default()).await;
        let (found, basis) = Basis::of_call(&catalog, || catalog.objects_naming("bob").count());
        assert_eq!(found, 2);
        counts.insert(basis.visits());
    }
    assert_eq!(counts.len(), 1, "{counts:?}");
}

/// How many commits a block sends, if another node runs a text while it is open.
async fn attempts_to_commit(cluster: &Embedded, block: &str, meanwhile: &str) -> u64 {
    cluster.clear().await;
    let (mut here, mut there) = (node(cluster), node(cluster));
    run(
        &mut here,
        "CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE u (id int)",
    )
    .await;
    for session in [&mut here, &mut there] {
        run(session, "CREATE TEMP TABLE old (a int)").await;
    }
    run(&mut here, block).await;
    run(&mut there, meanwhile).await;
    let before = cluster.relay.requests().commits;
    run(&mut here, "COMMIT").await;
    cluster.relay.requests().commits - before
}

#[tokio::test]
async fn a_table_that_ends_with_its_transaction_conflicts_with_no_schema_change() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let transient = "CREATE TEMP TABLE x (a int) ON COMMIT DROP; INSERT INTO x VALUES (1)";
    let lasting = "ALTER TABLE t ADD a int";
    for (block, meanwhile) in [
        (transient, transient),
        (transient, lasting),
        (lasting, transient),
        (lasting, "CREATE TEMP TABLE x AS SELECT 1 AS a; DROP TABLE x"),
    ] {
        let attempts = attempts_to_commit(&cluster, &format!("BEGIN; {block}"), meanwhile).await;
        assert_eq!(attempts, 1, "{block} | {meanwhile}");
    }
}

#[tokio::test]
async fn a_node_does_not_take_an_unpublished_version_for_the_next_one() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut here, mut there) = (node(&cluster), node(&cluster));
    run(&mut here, "CREATE TEMP TABLE old (a int)").await;
    run(&mut here, "CREATE TEMP TABLE x (a int); DROP TABLE x").await;
    run(&mut there, "CREATE TABLE t (a int); CREATE TABLE u (b int)").await;
    run(&mut here, "SELECT a, b FROM t, u").await;
}

#[tokio::test]
async fn a_temporary_table_conflicts_with_no_writer() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    for level in [
        "REPEATABLE READ",
        "SERIALIZABLE",
        "SERIALIZABLE; SHOW meridian.commit_token",
    ] {
        let block = format!("BEGIN ISOLATION LEVEL {level}; TABLE u; INSERT INTO t VALUES (1)");
        for meanwhile in ["CREATE TEMP TABLE x (a int)", "DROP TABLE old", "DISCARD TEMP"] {
            assert_eq!(
                attempts_to_commit(&cluster, &block, meanwhile).await,
                1,
                "{level}: {meanwhile}"
            );
        }
    }
}

#[tokio::test]
async fn a_serializable_writer_fails_only_if_a_schema_change_takes_the_rows_that_it_has_read() {
    for (change, fails) in [
        ("TRUNCATE u", true),
        ("DROP TABLE u", true),
        ("ALTER TABLE u ADD b int", false),
    ] {
        let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
        let (mut here, mut there) = (node(&cluster), node(&cluster));
        run(
            &mut here,
            "CREATE TABLE t (a int); CREATE TABLE u (a int); INSERT INTO u VALUES (1)",
        )
        .await;
        run(
            &mut here,
            "BEGIN ISOLATION LEVEL SERIALIZABLE; TABLE u; INSERT INTO t VALUES (1)",
        )
        .await;
        run(&mut there, change).await;
        let code = try_run(&mut here, "COMMIT").await.err().map(|error| error.code);
        assert_eq!(code, fails.then_some("40001"), "{change}");
    }
}

#[tokio::test]
async fn the_index_finds_the_users_of_an_extension_that_do_not_name_it() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let session = &mut node(&cluster);
    let schema = "CREATE EXTENSION hstore; CREATE TABLE t (id int, h hstore[]);
        CREATE VIEW by_column AS SELECT h[1] = 'a=>b' AS b FROM t;
        CREATE VIEW by_function AS SELECT akeys('a=>b') AS k;
        CREATE VIEW by_operator AS SELECT %% 'a=>b' AS k;
        CREATE VIEW by_literal AS SELECT 'hstore[]'::regtype::text AS k";
    run(session, schema).await;
    let views = "SELECT relname FROM pg_class WHERE relname LIKE 'by%'";
    assert_eq!(run(session, views).await.len(), 4);
    run(session, "DROP EXTENSION hstore CASCADE").await;
    assert_eq!(run(session, views).await, Vec::<String>::new());
}

#[tokio::test]
async fn a_serializable_writer_with_a_token_has_no_write_skew_through_a_view() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut here, mut there) = (node(&cluster), node(&cluster));
    run(
        &mut here,
        "CREATE TABLE t (a int); CREATE VIEW v AS SELECT 1 AS a",
    )
    .await;
    for session in [&mut here, &mut there] {
        run(session, "BEGIN ISOLATION LEVEL SERIALIZABLE").await;
    }
    run(
        &mut here,
        "INSERT INTO t SELECT a FROM v; SHOW meridian.commit_token",
    )
    .await;
    run(
        &mut there,
        "TABLE t; CREATE OR REPLACE VIEW v AS SELECT 2 AS a; COMMIT",
    )
    .await;
    assert_eq!(try_run(&mut here, "COMMIT").await.unwrap_err().code, "40001");
}

/// The error code of a serializable writer of `t` that runs `block`, if another transaction reads
/// `t` and commits `change` first.
async fn code_after_change(cluster: &Embedded, block: &str, change: &str) -> Option<&'static str> {
    let (mut here, mut there) = (node(cluster), node(cluster));
    run(
        &mut here,
        "DROP SCHEMA IF EXISTS public, s, z CASCADE; CREATE SCHEMA public",
    )
    .await;
    let schema = "CREATE TABLE t (a int); CREATE VIEW v AS SELECT 1 AS a; CREATE VIEW above AS TABLE v;
        CREATE FUNCTION f() RETURNS int IMMUTABLE RETURN 1; CREATE TABLE filled (a int DEFAULT f());
        CREATE FUNCTION of_both() RETURNS int LANGUAGE plpgsql
            AS 'DECLARE n int := (SELECT a FROM v); BEGIN RETURN n + f(); END'";
    run(&mut here, schema).await;
    let tables = "CREATE SCHEMA s; CREATE TABLE s.one AS SELECT 1 AS a; CREATE TABLE s.two (a int);
        ALTER TABLE s.one ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON s.one USING (false);
        CREATE TABLE pair (a int, b int, c varchar(5)); INSERT INTO pair VALUES (1, 2, 'x');
        CREATE VIEW duo AS SELECT 1 AS a, 2 AS b";
    run(&mut here, tables).await;
    run(&mut here, "PREPARE p AS TABLE v").await;
    // Cached plans must count, too.
    run(&mut here, "EXECUTE p; SELECT of_both()").await;
    for session in [&mut here, &mut there] {
        run(session, "BEGIN ISOLATION LEVEL SERIALIZABLE").await;
    }
    run(&mut here, &format!("{block}; INSERT INTO t VALUES (1)")).await;
    run(&mut there, &format!("TABLE t; {change}; COMMIT")).await;
    try_run(&mut here, "COMMIT").await.err().map(|error| error.code)
}

#[tokio::test]
async fn a_serializable_block_has_no_write_skew_through_a_view_or_routine() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let view = "CREATE OR REPLACE VIEW v AS SELECT 2 AS a";
    let routine = "CREATE OR REPLACE FUNCTION f() RETURNS int IMMUTABLE RETURN 2";
    for (block, change) in [
        ("TABLE v", view),
        ("TABLE above", view),
        ("TABLE above", "DROP VIEW above"),
        ("EXECUTE p", view),
        ("SAVEPOINT s; TABLE v; ROLLBACK TO s", view),
        ("SELECT of_both()", view),
        ("SELECT of_both()", routine),
        ("SELECT f()", routine),
        ("INSERT INTO filled DEFAULT VALUES RETURNING a", routine),
    ] {
        assert_eq!(
            code_after_change(&cluster, block, change).await,
            Some("40001"),
            "{block}: {change}"
        );
    }
}

#[tokio::test]
async fn a_serializable_block_has_no_write_skew_through_a_name_or_policy() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let restricted = "SET ROLE pg_read_all_data; TABLE s.one; RESET ROLE";
    for (block, change) in [
        (
            "TABLE s.one",
            "ALTER TABLE s.one RENAME TO three; ALTER TABLE s.two RENAME TO one",
        ),
        ("TABLE s.one", "ALTER TABLE s.one SET SCHEMA public"),
        ("TABLE s.one", "ALTER SCHEMA s RENAME TO z"),
        ("TABLE above", "ALTER VIEW above RENAME TO below"),
        ("SELECT f()", "ALTER FUNCTION f RENAME TO g"),
        (restricted, "ALTER TABLE s.one OWNER TO pg_read_all_data"),
        (restricted, "ALTER POLICY p ON s.one USING (true)"),
        (restricted, "ALTER TABLE s.one DISABLE ROW LEVEL SECURITY"),
    ] {
        assert_eq!(
            code_after_change(&cluster, block, change).await,
            Some("40001"),
            "{change}"
        );
    }
}

#[tokio::test]
async fn a_serializable_block_has_no_write_skew_through_the_name_of_a_column() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    for (block, change) in [
        (
            "SELECT a FROM pair",
            "ALTER TABLE pair RENAME a TO z; ALTER TABLE pair RENAME b TO a",
        ),
        (
            "SELECT a FROM pair",
            "ALTER TABLE pair DROP a; ALTER TABLE pair ADD a int",
        ),
        (
            "SELECT a FROM duo",
            "ALTER VIEW duo RENAME COLUMN a TO z; ALTER VIEW duo RENAME COLUMN b TO a",
        ),
    ] {
        assert_eq!(
            code_after_change(&cluster, block, change).await,
            Some("40001"),
            "{change}"
        );
    }
    let unreplayable = "SELECT a FROM pair; SAVEPOINT s; ROLLBACK TO s";
    for action in ["ADD z int", "DROP b", "RENAME b TO z", "ALTER c TYPE text"] {
        let change = format!("ALTER TABLE pair {action}");
        assert_eq!(
            code_after_change(&cluster, unreplayable, &change).await,
            None,
            "{change}"
        );
    }
}

#[tokio::test]
async fn a_serializable_block_passes_compatible_changes_of_views_and_routines() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let unreplayable = "SELECT a, f() FROM v; SAVEPOINT s; ROLLBACK TO s";
    for change in [
        "COMMENT ON VIEW v IS 'one'; GRANT SELECT ON v TO PUBLIC",
        "CREATE OR REPLACE VIEW v AS SELECT 1 AS a",
        "CREATE OR REPLACE VIEW above AS SELECT 2 AS a",
        "ALTER FUNCTION f() COST 5",
        "DROP FUNCTION of_both()",
    ] {
        assert_eq!(
            code_after_change(&cluster, unreplayable, change).await,
            None,
            "{change}"
        );
    }
    let wider = "CREATE OR REPLACE VIEW v AS SELECT 1 AS a, 2 AS b";
    assert_eq!(code_after_change(&cluster, "SELECT a FROM v", wider).await, None);
}

#[tokio::test]
async fn writers_rely_on_the_guard_key_only_if_they_begin_after_the_raise_to_version_11() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    for (version, change, is_refused) in [
        // An older node may have made this change, so only the catalog's version tells of it.
        (10, "CREATE TEMP TABLE x (a int)", true),
        (11, "CREATE TEMP TABLE x (a int)", false),
        (10, "TRUNCATE u", true),
        (11, "TRUNCATE u", true),
    ] {
        cluster.clear().await;
        cluster.relay.set_version(10);
        let (mut here, mut there) = (node(&cluster), node(&cluster));
        run(&mut here, "CREATE TABLE t (a int); CREATE TABLE u (a int)").await;
        run(&mut there, "CREATE TEMP TABLE old (a int)").await;
        // The change begins before the raise, and commits after it.
        run(&mut there, &format!("BEGIN; {change}")).await;
        cluster.relay.set_version(version);
        // A block would check the descriptors that it has used instead.
        run(&mut here, "SET default_transaction_isolation = serializable").await;
        for statement in here
            .parse("INSERT INTO t TABLE u; INSERT INTO t VALUES (1)")
            .unwrap()
        {
            let prepared = here.prepare(&statement, &[]).await.unwrap();
            here.execute(prepared, Vec::new()).await.unwrap();
        }
        cluster.relay.set_version(11);
        run(&mut there, "COMMIT").await;
        let before = cluster.relay.requests().commits;
        here.sync().await.unwrap();
        let attempts = cluster.relay.requests().commits - before;
        assert_eq!(attempts > 1, is_refused, "{version}: {change}");
    }
}

#[tokio::test]
async fn a_query_of_the_catalog_keeps_its_plan_until_that_has_grown_much() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut here, mut there) = (node(&cluster), node(&cluster));
    run(
        &mut here,
        "CREATE TABLE t (a int); SET pg_stat_statements.track_planning = on",
    )
    .await;
    // `lower` forces a scan. The plan of a lookup by name does not depend on the catalog's size.
    let query = "SELECT attname FROM pg_class c JOIN pg_attribute ON attrelid = c.oid
        WHERE lower(relname) = 'x' AND attnum > 0";
    run(&mut here, &format!("PREPARE p AS {query}; EXECUTE p")).await;
    let plans = "SELECT sum(plans) FROM pg_stat_statements WHERE query LIKE '%attname FROM%'";
    let many = Vec::from_iter((0..110).map(|number| format!("CREATE SCHEMA s{number}"))).join(";");
    for (change, rows, is_replanned) in [
        ("CREATE TEMP TABLE x (a int PRIMARY KEY)", 1, false),
        ("DISCARD TEMP", 0, false),
        (many.as_str(), 0, true),
    ] {
        let before = run(&mut here, plans).await;
        run(&mut there, change).await;
        assert_eq!(run(&mut here, "EXECUTE p").await.len(), rows, "{change}");
        assert_eq!(run(&mut here, plans).await != before, is_replanned, "{change}");
    }
}

#[tokio::test]
async fn a_temporary_table_fails_no_schema_change_that_has_a_token() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    for level in ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"] {
        for change in ["ALTER TABLE t ADD a int", "DROP TABLE old"] {
            let block = format!("BEGIN ISOLATION LEVEL {level}; {change}; SHOW meridian.commit_token");
            attempts_to_commit(&cluster, &block, "CREATE TEMP TABLE x (a int)").await;
        }
    }
}

#[tokio::test]
async fn a_schema_change_with_a_token_keeps_its_other_conflicts() {
    for meanwhile in ["INSERT INTO t VALUES (1)", "TRUNCATE u"] {
        let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
        let (mut here, mut there) = (node(&cluster), node(&cluster));
        run(
            &mut here,
            "CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE u (id int)",
        )
        .await;
        let block = "BEGIN ISOLATION LEVEL SERIALIZABLE; TABLE u; INSERT INTO t VALUES (1);
            CREATE TABLE v (a int); SHOW meridian.commit_token";
        run(&mut here, block).await;
        run(&mut there, meanwhile).await;
        let error = try_run(&mut here, "COMMIT").await.unwrap_err();
        assert_eq!(error.code, "40001", "{meanwhile}");
        run(&mut there, "CREATE TABLE v (a int)").await;
    }
}

const ABOUT_ONE_PARTITION: &str = "
    INSERT INTO spread VALUES (3, 0), (4, 0)
    SELECT n FROM spread WHERE id = 3
    SELECT sum(n) FROM spread WHERE id BETWEEN 2 AND 4
    UPDATE spread SET n = n + 1 WHERE id = 3
    UPDATE spread SET id = 5 WHERE id = 4
    INSERT INTO pointer VALUES (3)
    DELETE FROM pointer
    DELETE FROM spread WHERE id IN (3, 5)
    CREATE TABLE brief PARTITION OF logged FOR VALUES IN (-1)
    ALTER TABLE logged DETACH PARTITION brief
    ALTER TABLE logged ATTACH PARTITION brief FOR VALUES IN (-1)
    TRUNCATE brief
    DROP TABLE brief";

#[tokio::test]
async fn a_statement_about_one_partition_visits_no_other() {
    let mut counts = Vec::new();
    for partitions in [10, 80] {
        let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
        let session = &mut node(&cluster);
        let mut schema = "
            CREATE TABLE spread (id int PRIMARY KEY, n int) PARTITION BY RANGE (id);
            CREATE TABLE logged (id int PRIMARY KEY) PARTITION BY LIST (id);
            CREATE TABLE pointer (id int REFERENCES spread);"
            .to_owned();
        for n in 0..partitions {
            schema += &format!(
                "CREATE TABLE spread_{n} PARTITION OF spread FOR VALUES FROM ({n}) TO ({n} + 1);
                CREATE TABLE logged_{n} PARTITION OF logged FOR VALUES IN ({n});"
            );
        }
        run(session, &schema).await;
        let mut visited = Vec::new();
        // The first round leaves the statistics that planning waits for once.
        for text in lines(ABOUT_ONE_PARTITION).chain(lines(ABOUT_ONE_PARTITION)) {
            visited.push((text, visits(session, text).await));
        }
        counts.push(visited.split_off(visited.len() / 2));
    }
    assert_eq!(counts[0], counts[1]);
}

#[tokio::test]
async fn the_constraints_that_stand_for_partitions_have_distinct_oids() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let site = "CREATE TABLE site (id int PRIMARY KEY) PARTITION BY LIST (id)";
    run(&mut node(&cluster), site).await;
    // The multiples of 509 * 32,749 give nine pairs of a key and a partition the same home. The two
    // short distances make pairs collide under a multiplicative hash of the key's OID.
    for distance in [0, 16_120, 46_368, 509 * 32_749, 2 * 509 * 32_749_u64] {
        let counter = (50_000 + distance).to_be_bytes();
        overwrite(&cluster.relay.client(), &Key(keys::next_oid()), &counter).await;
        let pair = format!(
            "CREATE TABLE site_{distance} PARTITION OF site FOR VALUES IN ({distance});
            CREATE TABLE route_{distance} (at int REFERENCES site)"
        );
        run(&mut node(&cluster), &pair).await;
    }
    let found_by_oid = "SELECT DISTINCT oid FROM pg_constraint c
        WHERE contype = 'f' AND pg_get_constraintdef(oid) LIKE '% ' || confrelid::regclass || '(id)'";
    assert_eq!(run(&mut node(&cluster), found_by_oid).await.len(), 5 + 5 * 5);
}

#[tokio::test]
async fn defaults_and_labels_have_distinct_oids_which_only_a_collision_moves() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let labels = Vec::from_iter((0..4_200).map(|number| format!("'{number}'"))).join(", ");
    // The labels of a long enum reach those of the next one, and the products of OIDs that are 2²¹
    // apart are equal.
    for round in 0..3_u64 {
        let counter = (50_000 + (round << 21)).to_be_bytes();
        overwrite(&cluster.relay.client(), &Key(keys::next_oid()), &counter).await;
        let objects = format!(
            "CREATE TABLE t{round} (a int DEFAULT 1, b int DEFAULT 2);
            CREATE TYPE long{round} AS ENUM ({labels}); CREATE TYPE short{round} AS ENUM ('a', 'b')"
        );
        run(&mut node(&cluster), &objects).await;
    }
    let session = &mut node(&cluster);
    for condition in [
        "SELECT count(DISTINCT oid) = 6 FROM pg_attrdef",
        "SELECT count(DISTINCT oid) = 3 * 4202 FROM pg_enum",
        "SELECT array_agg(DISTINCT adrelid) = ARRAY['t0'::regclass::oid] FROM pg_attrdef
            WHERE oid::int8 = (adrelid::int8 * 2048 + adnum) % 4294967296",
        "SELECT bool_and(oid::int8 = enumtypid::int8 * 2048 + enumlabel::text::int + 1) FROM pg_enum
            WHERE enumtypid = 'long0'::regtype",
        "SELECT bool_and(pg_describe_object('pg_attrdef'::regclass, oid, 0) LIKE '% ' || adrelid::regclass)
            FROM pg_attrdef",
        "SELECT count(*) = 2 AND bool_and(refobjid = adrelid) FROM pg_attrdef a
            JOIN pg_depend ON objid = a.oid AND classid = 'pg_attrdef'::regclass WHERE adrelid = 't2'::regclass",
        "SELECT count(*) = 2 FROM pg_enum
            WHERE oid = ANY (ARRAY (SELECT oid FROM pg_enum WHERE enumtypid = 'short2'::regtype))",
    ] {
        assert_eq!(run(session, condition).await, ["[Bool(true)]"], "{condition}");
    }
}
