//! The users of a cast between built-in types are found by the conversions that descriptors record.

use meridian_sql::engine::EngineSession;

use super::{lines, node, run, try_run, visits};
use crate::embedded::{Embedded, Layout};

const IMPLICIT: &str = "CREATE CAST (text AS int) WITH INOUT AS IMPLICIT";
const DROP_IMPLICIT: &str = "DROP CAST (text AS int)";
/// It replaces the conversion through the text form.
const REPLACING: &str = "CREATE FUNCTION spell(int) RETURNS text IMMUTABLE RETURN '1';
    CREATE CAST (int AS text) WITH FUNCTION spell AS ASSIGNMENT";

/// They convert between the types of the casts below, and use none. `#` stands for a number.
const BYSTANDERS: &str = "
    CREATE TABLE t# (id serial PRIMARY KEY, n int DEFAULT 1 CHECK (n > 0), day date DEFAULT now(),
        t text DEFAULT 1 CHECK (t::int > 0), b bool CHECK (day::text > b::text));
    CREATE INDEX ON t# ((n::text), (t::int));
    CREATE VIEW v# AS SELECT n::text, t::int FROM t#";

const ABOUT_ONE_CAST: &str = "
    CREATE TABLE user_of_old (t text CHECK (abs(t) > 0))
    SELECT * FROM pg_depend WHERE refobjid = (SELECT max(oid) FROM pg_cast)
    DROP CAST (text AS int) CASCADE
    DROP TABLE user_of_old
    CREATE SCHEMA s; CREATE FUNCTION s.f(int) RETURNS date RETURN current_date
    CREATE CAST (int AS date) WITH FUNCTION s.f AS ASSIGNMENT
    CREATE TABLE user_of_new (day date DEFAULT 1)
    DROP FUNCTION s.f CASCADE
    CREATE FUNCTION s.f(text) RETURNS date RETURN current_date; ALTER FUNCTION s.f OWNER TO bob
    CREATE CAST (text AS date) WITH FUNCTION s.f
    DROP OWNED BY bob CASCADE
    CREATE FUNCTION s.f(bigint) RETURNS text RETURN 'a'
    CREATE CAST (bigint AS text) WITH FUNCTION s.f AS IMPLICIT
    DROP SCHEMA s CASCADE
    DROP TABLE user_of_new";

#[tokio::test]
async fn creating_and_dropping_a_cast_visits_only_its_users() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let session = &mut node(&cluster);
    let mut counts = [Vec::new(), Vec::new()];
    for (numbers, counts) in [0..4_u32, 4..20].into_iter().zip(&mut counts) {
        for number in numbers.clone() {
            if number == numbers.start.midpoint(numbers.end) {
                run(session, IMPLICIT).await;
            }
            run(session, &BYSTANDERS.replace('#', &number.to_string())).await;
        }
        for text in lines(ABOUT_ONE_CAST) {
            counts.push((text, visits(session, text).await));
        }
    }
    let [few, many] = counts;
    let growing = Vec::from_iter(few.iter().zip(&many).filter(|(few, many)| many.1 > few.1));
    assert!(growing.is_empty(), "{growing:#?}");
}

#[tokio::test]
async fn dropping_a_cast_visits_no_descriptor_of_an_earlier_version() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let session = &mut node(&cluster);
    let mut counts = Vec::new();
    for numbers in [0..2_u32, 2..10] {
        cluster.relay.set_version(23);
        for number in numbers {
            run(session, &BYSTANDERS.replace('#', &number.to_string())).await;
        }
        cluster.relay.set_version(24);
        run(session, IMPLICIT).await;
        counts.push(visits(session, DROP_IMPLICIT).await);
    }
    assert_eq!(counts[0], counts[1]);
}

/// Each stores the expression `#`, an integer. Some then move or copy it.
const DEFINITIONS: &str = "
    CREATE TABLE a (n int DEFAULT #)
    CREATE TABLE a (n int CHECK (n > #))
    CREATE TABLE a (n int, m int GENERATED ALWAYS AS (n + #) STORED)
    CREATE TABLE a (n int) PARTITION BY LIST ((n + #))
    CREATE TEMP TABLE a (n int DEFAULT #)
    CREATE SCHEMA z CREATE TABLE a (n int DEFAULT #)
    CREATE INDEX ON t ((n + #))
    CREATE INDEX ON t (n) WHERE n > #
    ALTER TABLE t ADD m int DEFAULT #
    CREATE POLICY p ON t USING (n > #)
    CREATE POLICY p ON t WITH CHECK (n > #)
    CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW WHEN (NEW.n > #) EXECUTE FUNCTION pass()
    CREATE VIEW a AS SELECT # AS n
    CREATE VIEW a AS SELECT # AS n; CREATE OR REPLACE VIEW a AS SELECT # AS n
    CREATE VIEW a AS TABLE t; ALTER VIEW a ALTER n SET DEFAULT #
    CREATE MATERIALIZED VIEW a AS SELECT # AS n; REFRESH MATERIALIZED VIEW a
    CREATE DOMAIN a AS int DEFAULT #
    CREATE DOMAIN a AS int CHECK (VALUE > #)
    CREATE FUNCTION a(n int DEFAULT #) RETURNS int RETURN n
    CREATE FUNCTION a() RETURNS int RETURN #
    CREATE PROCEDURE a() BEGIN ATOMIC INSERT INTO t VALUES (#); END
    CREATE TABLE a (n int CHECK (n > #)); CREATE TABLE b (LIKE a INCLUDING ALL); DROP TABLE a
    CREATE TABLE a (n int DEFAULT #) PARTITION BY LIST (n); CREATE TABLE b PARTITION OF a DEFAULT
    CREATE VIEW a AS SELECT n + # AS m FROM t; ALTER TABLE t RENAME n TO k; ALTER TABLE t RENAME TO u
    ALTER TABLE t ADD CHECK (n > #); TRUNCATE t; GRANT ALL ON t TO PUBLIC; ALTER TABLE t ADD PRIMARY KEY (n)
    CREATE VIEW a AS SELECT 1 AS n; CREATE VIEW b AS TABLE a; CREATE OR REPLACE VIEW a AS SELECT # AS n FROM b; CREATE OR REPLACE VIEW b AS SELECT 1 AS n";

/// Only the assignment to the declared type converts the text.
const ASSIGNMENTS: &str = "
    CREATE TABLE a (n int DEFAULT lower('1'))
    CREATE TABLE a (t text, n int GENERATED ALWAYS AS (t) STORED)
    CREATE TABLE a (n text DEFAULT lower('1')); ALTER TABLE a ALTER n TYPE int
    CREATE DOMAIN a AS int DEFAULT lower('1')
    CREATE FUNCTION a(n int DEFAULT lower('1')) RETURNS int RETURN n
    CREATE PROCEDURE a() BEGIN ATOMIC INSERT INTO t VALUES (lower('1')); END";

const SHARED: &str = "CREATE TABLE t (n int);
    CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'";

/// Checks that the index finds the same users of each cast as a search of all objects, and returns
/// their number.
async fn users(session: &mut EngineSession) -> usize {
    let mut count = 0;
    let casts = run(session, "SELECT oid::int8 FROM pg_cast WHERE oid >= 16384").await;
    for oid in casts.iter().filter_map(|row| row.split(['(', ')']).nth(1)) {
        let query = |condition| format!("SELECT * FROM pg_depend WHERE {condition} = '{oid}'");
        let all = run(session, &query("refobjid::int8 + 0")).await;
        assert_eq!(run(session, &query("refobjid")).await, all);
        count += all.len();
    }
    count
}

async fn is_refused(session: &mut EngineSession, text: &str) -> bool {
    (try_run(session, text).await).is_err_and(|error| error.code == "2BP01")
}

/// With the cluster version 23, descriptors record nothing.
#[tokio::test]
async fn each_kind_of_definition_keeps_its_cast() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let session = &mut node(&cluster);
    run(session, SHARED).await;
    let implicit = DEFINITIONS.replace('#', "abs(lower('1'))");
    for version in [23, 24] {
        cluster.relay.set_version(version);
        for text in lines(&implicit).chain(lines(ASSIGNMENTS)) {
            run(session, &format!("BEGIN; {IMPLICIT}; {text}")).await;
            assert!(users(session).await > 0, "{version}: {text}");
            assert!(is_refused(session, DROP_IMPLICIT).await, "{version}: {text}");
            run(session, "ROLLBACK").await;
        }
    }
}

#[tokio::test]
async fn each_kind_of_definition_keeps_its_meaning() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let session = &mut node(&cluster);
    run(session, SHARED).await;
    for text in lines(&DEFINITIONS.replace('#', "length(abs(1)::text)")) {
        run(session, &format!("BEGIN; {text}")).await;
        assert!(is_refused(session, REPLACING).await, "{text}");
        run(session, "ROLLBACK").await;
    }
    let arrays = "BEGIN; CREATE TABLE a (n int[], m int8[] CHECK (cardinality(coalesce(n, m)) > 0));
        CREATE FUNCTION narrow(int8[]) RETURNS int[] RETURN ARRAY[1]";
    run(session, arrays).await;
    for way in ["FUNCTION narrow", "INOUT"] {
        let narrowing = format!("SAVEPOINT s; CREATE CAST (int8[] AS int[]) WITH {way} AS IMPLICIT");
        assert!(is_refused(session, &narrowing).await, "{way}");
        run(session, "ROLLBACK TO s").await;
    }
    let position = "CREATE CAST (int AS text) WITH INOUT AS IMPLICIT; CREATE TABLE b AS SELECT NULL::jsonb j;
        UPDATE b SET j[0] = '7'; SELECT FROM b WHERE j = '[7]'";
    assert_eq!(run(session, position).await.len(), 1);
}

#[tokio::test]
async fn what_an_earlier_version_has_stored_still_counts() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let session = &mut node(&cluster);
    cluster.relay.set_version(23);
    let table = "CREATE TABLE t (n int DEFAULT lower('1'), t text DEFAULT 1)";
    run(session, &format!("{IMPLICIT}; {table}")).await;
    cluster.relay.set_version(24);
    for change in ["TABLE t", "COMMENT ON TABLE t IS 'recorded'"] {
        run(session, change).await;
        assert!(is_refused(session, DROP_IMPLICIT).await, "{change}");
        assert!(is_refused(session, REPLACING).await, "{change}");
    }
}

#[tokio::test]
async fn a_transaction_that_knows_an_older_cluster_version_keeps_the_records() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let session = &mut node(&cluster);
    for (first, lagging, refused) in [
        (
            "CREATE TABLE t (n int DEFAULT 1)",
            "ALTER TABLE t ADD t text DEFAULT 1",
            REPLACING,
        ),
        (
            IMPLICIT,
            "CREATE TABLE u (n int DEFAULT lower('1'))",
            DROP_IMPLICIT,
        ),
    ] {
        for (version, text) in [(24, first), (23, lagging)] {
            cluster.relay.set_version(version);
            run(session, text).await;
        }
        assert!(is_refused(session, refused).await, "{lagging}");
    }
}

#[tokio::test]
async fn a_constant_follows_the_operator_of_an_extension_that_moves() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let session = &mut node(&cluster);
    let text = "CREATE SCHEMA z; CREATE EXTENSION pg_trgm;
        CREATE TABLE t (o regoperator DEFAULT '%(text,text)'); ALTER EXTENSION pg_trgm SET SCHEMA z;
        INSERT INTO t DEFAULT VALUES; SELECT FROM t WHERE o = 'z.%(text,text)'::regoperator";
    assert_eq!(run(session, text).await.len(), 1);
}

#[tokio::test]
async fn a_record_follows_the_type_of_a_field_that_it_selects() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let session = &mut node(&cluster);
    let text = "CREATE TABLE r (n int); CREATE FUNCTION make() RETURNS r LANGUAGE sql AS 'TABLE r';
        CREATE TABLE t (n int DEFAULT (make()).n); ALTER TABLE r ALTER n TYPE text";
    run(session, &format!("{IMPLICIT}; {text}")).await;
    assert_eq!(users(session).await, 1);
    assert!(is_refused(session, DROP_IMPLICIT).await);
}

#[tokio::test]
async fn a_cast_is_refused_if_it_would_compete_with_one_that_a_definition_uses() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let session = &mut node(&cluster);
    run(session, "CREATE TYPE e AS ENUM ('1')").await;
    for version in [23, 24] {
        cluster.relay.set_version(version);
        for from in ["text", "e"] {
            let [used, harmless, rival] = ["int", "date", "float8"]
                .map(|to| format!("CREATE CAST ({from} AS {to}) WITH INOUT AS IMPLICIT"));
            let table = format!("CREATE TABLE t (a {from} CHECK (abs(a) > 0))");
            run(
                session,
                &format!("BEGIN; {used}; {table}; {harmless}; SAVEPOINT s"),
            )
            .await;
            assert!(is_refused(session, &rival).await, "{version}: {from}");
            run(
                session,
                &format!("ROLLBACK TO s; DROP TABLE t; {rival}; ROLLBACK"),
            )
            .await;
        }
    }
}

#[tokio::test]
async fn a_concurrent_cast_changes_no_new_definition() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let rival = "CREATE CAST (text AS float8) WITH INOUT AS IMPLICIT";
    let ambiguous = "CREATE TABLE t (a text CHECK (abs(a) > 0))";
    let converting = "CREATE TABLE t (a text CHECK (length(a)::text = '2'))";
    let unrelated = "CREATE TABLE t (a text CHECK (a > '0'))";
    for (cast, table) in [(rival, ambiguous), (REPLACING, converting), (rival, unrelated)] {
        for (last, first) in [(cast, table), (table, cast)] {
            cluster.clear().await;
            let (here, there) = (&mut node(&cluster), &mut node(&cluster));
            run(here, &format!("{IMPLICIT}; CREATE TABLE seen (n int)")).await;
            run(here, "SET meridian.read_committed = on").await;
            // A replay would repeat the query, and find another result.
            run(here, &format!("BEGIN; {last}; TABLE seen")).await;
            run(there, first).await;
            run(there, "INSERT INTO seen VALUES (1)").await;
            let committed = try_run(here, "COMMIT").await;
            assert_eq!(committed.is_ok(), table == unrelated, "{last}: {committed:?}");
            if first == table {
                run(there, "INSERT INTO t VALUES ('12')").await;
            }
        }
    }
}

#[tokio::test]
async fn a_merge_keeps_the_cast_of_a_side_that_knows_an_older_cluster_version() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (here, there) = (&mut node(&cluster), &mut node(&cluster));
    cluster.relay.set_version(23);
    let tables = "CREATE TABLE a (t text, n int DEFAULT 1); CREATE TABLE seen (n int)";
    run(here, &format!("{IMPLICIT}; {tables}")).await;
    run(here, "SET meridian.read_committed = on").await;
    // A replay would repeat the query, and find another result.
    run(here, "BEGIN; CREATE INDEX ON a (abs(t)); TABLE seen").await;
    cluster.relay.set_version(24);
    run(there, "GRANT ALL ON a TO PUBLIC").await;
    run(there, "INSERT INTO seen VALUES (1)").await;
    run(here, "COMMIT").await;
    assert!(is_refused(there, DROP_IMPLICIT).await);
}

#[tokio::test]
async fn merged_changes_of_one_object_keep_both_records() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let casts = format!("{IMPLICIT}; CREATE CAST (text AS bool) WITH INOUT AS IMPLICIT");
    for (object, ours, theirs, count) in [
        (
            "CREATE TABLE a (t text)",
            "CREATE INDEX i ON a (abs(t))",
            "CREATE INDEX j ON a (booleq(t, true))",
            2,
        ),
        (
            "CREATE DOMAIN a AS int DEFAULT lower('1')",
            "ALTER DOMAIN a ADD CHECK (VALUE > abs(lower('1')))",
            "ALTER DOMAIN a SET DEFAULT 1",
            1,
        ),
    ] {
        cluster.clear().await;
        let (here, there) = (&mut node(&cluster), &mut node(&cluster));
        run(here, &format!("{casts}; {object}; CREATE TABLE seen (n int)")).await;
        for session in [&mut *here, &mut *there] {
            run(
                session,
                "SET meridian.read_committed = on; SET lock_timeout = '10s'",
            )
            .await;
        }
        // A replay would repeat the query, and find another result.
        let block = format!("BEGIN; {ours}; TABLE seen");
        run(here, &block).await;
        run(there, theirs).await;
        run(there, "INSERT INTO seen VALUES (1)").await;
        run(here, "COMMIT").await;
        assert_eq!(users(&mut node(&cluster)).await, count, "{object}");
    }
}
