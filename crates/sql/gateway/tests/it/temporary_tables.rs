//! The temporary tables of one node cost the statements of another no request, and yet each
//! statement that can tell sees them. The nodes of this file get no handovers, so they lag.

mod handovers;

use std::sync::Arc;

use meridian_sql::SqlResult;
use meridian_sql::engine::EngineSession;
use meridian_sql::session::{Execution, Prepared, Session, is_misdescribed};

use crate::embedded::{Embedded, Layout};
use crate::incremental_catalog::{lines, node, run};

const LEVELS: [&str; 3] = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"];

async fn execute(session: &mut EngineSession, prepared: Arc<Prepared>) -> SqlResult<Vec<String>> {
    session.expect_sync();
    let mut rows = Vec::new();
    match session.execute(prepared, Vec::new()).await? {
        Execution::Done(_) => {}
        Execution::Rows(portal) => {
            loop {
                let batch = session.fetch(portal, 0).await?;
                rows.extend(batch.rows.iter().map(|row| format!("{row:?}")));
                if batch.done.is_some() {
                    break;
                }
            }
            session.close(portal);
        }
        Execution::CopyIn(_) => {
            session.copy_in("1\n".into()).await?;
            session.copy_end(None).await?;
        }
        Execution::CopyOut(_, portal) => while session.copy_out(portal).await?.1.is_none() {},
    }
    Ok(rows)
}

/// Sends each statement as a simple query, and returns the rows of all.
async fn send(session: &mut EngineSession, text: &str) -> SqlResult<Vec<String>> {
    let mut rows = Vec::new();
    for statement in session.parse(text)? {
        let presumed = match session.presume(&statement, &[]) {
            Some(prepared) => Some(execute(session, prepared).await),
            None => None,
        };
        let result = match presumed.filter(|result| !result.as_ref().is_err_and(is_misdescribed)) {
            Some(result) => result,
            None => match session.prepare(&statement, &[]).await {
                Ok(prepared) => execute(session, prepared).await,
                Err(error) => Err(error),
            },
        };
        session.sync().await?;
        rows.extend(result?);
    }
    Ok(rows)
}

/// Describes each statement before it runs it, as most drivers do.
async fn describe_and_send(session: &mut EngineSession, text: &str) -> SqlResult<Vec<String>> {
    let mut rows = Vec::new();
    for statement in session.parse(text)? {
        let prepared = session.prepare(&statement, &[]).await;
        session.sync().await?;
        let result = execute(session, prepared?).await;
        session.sync().await?;
        rows.extend(result?);
    }
    Ok(rows)
}

/// Sends a text in one of the two ways.
async fn send_as(is_described: bool, session: &mut EngineSession, text: &str) -> SqlResult<Vec<String>> {
    match is_described {
        true => Box::pin(describe_and_send(session, text)).await,
        false => Box::pin(send(session, text)).await,
    }
}

async fn prepare(session: &mut EngineSession, text: &str) -> Arc<Prepared> {
    let statement = session.parse(text).unwrap().remove(0);
    let prepared = session.prepare(&statement, &[]).await.unwrap();
    session.sync().await.unwrap();
    prepared
}

/// How many requests with a reply some work sends to the store.
async fn requests(cluster: &Embedded, work: impl Future<Output = SqlResult<Vec<String>>>) -> u64 {
    let count = || {
        let sent = cluster.relay.requests();
        sent.reads + sent.gets + sent.commits
    };
    let before = count();
    Box::pin(work).await.unwrap();
    count() - before
}

/// A session that has a temporary table, and one on another node.
async fn two_nodes(cluster: &Embedded) -> (EngineSession, EngineSession) {
    with_tables(node(cluster), node(cluster)).await
}

async fn with_tables(mut here: EngineSession, mut there: EngineSession) -> (EngineSession, EngineSession) {
    let schema = "CREATE TABLE t (id int PRIMARY KEY, n int CHECK (n >= 0)); INSERT INTO t VALUES (1, 0);
        CREATE TABLE child (id serial PRIMARY KEY, parent int REFERENCES t); CREATE VIEW v AS TABLE t";
    run(&mut here, schema).await;
    run(&mut there, "CREATE TEMP TABLE first (a int)").await;
    run(&mut here, "ANALYZE").await;
    (here, there)
}

const ORDINARY: &str = "
    SELECT n FROM t WHERE id = 1
    SELECT n FROM t WHERE id BETWEEN 1 AND 3
    SELECT count(*), now() FROM v
    UPDATE t SET n = n + 1 WHERE id = 1
    BEGIN; INSERT INTO child (parent) VALUES (1); DELETE FROM child; COMMIT
    BEGIN ISOLATION LEVEL READ COMMITTED; TABLE t; UPDATE t SET n = 0 WHERE id = 1; COMMIT
    BEGIN ISOLATION LEVEL SERIALIZABLE; TABLE t; UPDATE t SET n = 0 WHERE id = 1; COMMIT";

const ROUTINES: &str = "
    CREATE TABLE log (who text, what jsonb);
    CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO log VALUES (current_user || current_setting('work_mem'), to_jsonb(NEW)); RETURN NEW; END $$;
    CREATE TABLE noted (id int PRIMARY KEY);
    CREATE TRIGGER note AFTER INSERT ON noted FOR EACH ROW WHEN (NEW.id > 0) EXECUTE FUNCTION note();
    CREATE TABLE below (id int REFERENCES noted ON DELETE CASCADE CHECK (id > 0));
    CREATE TABLE spread (id int PRIMARY KEY CHECK (id > 0)) PARTITION BY LIST (id);
    CREATE TABLE spread_1 PARTITION OF spread FOR VALUES IN (1);
    CREATE TRIGGER note BEFORE INSERT ON spread_1 FOR EACH ROW EXECUTE FUNCTION note();
    CREATE FUNCTION total(k int) RETURNS bigint LANGUAGE plpgsql AS $$
        DECLARE sum bigint := 0; r t%ROWTYPE;
        BEGIN
            FOR r IN TABLE t LOOP sum := sum + r.n + k; END LOOP;
            EXECUTE format('SELECT n FROM %I', 't') INTO k;
            RETURN sum + k;
        EXCEPTION WHEN division_by_zero THEN RETURN 0;
        END $$;
    CREATE FUNCTION opened() RETURNS refcursor LANGUAGE plpgsql
        AS $$ DECLARE c refcursor := 'c'; BEGIN OPEN c FOR TABLE t; RETURN c; END $$;
    CREATE PROCEDURE bump() LANGUAGE sql AS 'UPDATE t SET n = n + 1; NOTIFY bumped';
    PREPARE one (int) AS SELECT n FROM t WHERE id = $1";

const BEYOND_ONE_PLAN: &str = "
    SELECT total(1)
    INSERT INTO noted VALUES (1); INSERT INTO below VALUES (1); DELETE FROM noted
    INSERT INTO spread VALUES (1); TABLE spread; DELETE FROM spread
    CALL bump()
    DO 'BEGIN SET LOCAL work_mem = 8000; LOCK t; CALL bump(); END'
    SET work_mem = 9000; SHOW work_mem; RESET work_mem; NOTIFY news
    BEGIN; LOCK t; SAVEPOINT s; SET CONSTRAINTS ALL DEFERRED; TABLE t; ROLLBACK TO s; COMMIT
    PREPARE two (int) AS SELECT $1 FROM t; EXECUTE two(1); EXECUTE one(1); DEALLOCATE two
    BEGIN ISOLATION LEVEL REPEATABLE READ; DECLARE c CURSOR FOR TABLE t; FETCH c; CLOSE c; COMMIT
    BEGIN; SELECT opened(); FETCH ALL c; COMMIT
    COPY t TO STDOUT; COPY (SELECT total(1)) TO STDOUT
    COPY noted FROM STDIN; DELETE FROM noted";

const TEMPORARY: &str = "
    CREATE TEMP TABLE x (id serial PRIMARY KEY)
    ALTER TABLE x ADD n int
    TRUNCATE x
    DISCARD TEMP";

#[tokio::test]
async fn a_temporary_table_costs_another_node_no_request_from_cluster_version_23() {
    for (version, is_described, is_free) in [(22, false, false), (23, false, true), (23, true, true)] {
        let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
        cluster.relay.set_version(version);
        let (mut here, mut there) = two_nodes(&cluster).await;
        for text in lines(ORDINARY) {
            let mut usual = 0;
            for _ in 0..4 {
                usual = requests(&cluster, send_as(is_described, &mut here, text)).await;
            }
            for change in lines(TEMPORARY) {
                run(&mut there, change).await;
                let sent = requests(&cluster, send_as(is_described, &mut here, text)).await;
                assert_eq!(
                    sent <= usual,
                    is_free,
                    "{version}, {is_described}, {change}: {text}: {sent}, {usual}"
                );
            }
        }
    }
}

#[tokio::test]
async fn it_costs_no_request_in_routines_cascades_partitions_or_utility_statements() {
    let mut dearer = Vec::new();
    for is_described in [false, true] {
        let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
        let (mut here, mut there) = two_nodes(&cluster).await;
        run(&mut here, ROUTINES).await;
        run(&mut here, "ANALYZE").await;
        for text in lines(BEYOND_ONE_PLAN) {
            let mut usual = 0;
            for _ in 0..4 {
                usual = requests(&cluster, send_as(is_described, &mut here, text)).await;
            }
            for change in lines(TEMPORARY) {
                run(&mut there, change).await;
                let sent = requests(&cluster, send_as(is_described, &mut here, text)).await;
                dearer.extend(
                    (sent > usual).then(|| format!("{is_described}, {change}: {text}: {sent}, {usual}")),
                );
            }
        }
    }
    assert!(dearer.is_empty(), "{dearer:#?}");
}

#[tokio::test]
async fn a_prepared_statement_reads_the_catalog_only_after_many_temporary_tables() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut here, mut there) = two_nodes(&cluster).await;
    let query = prepare(&mut here, "SELECT count(*) FROM t").await;
    let mut counts = Vec::new();
    for round in 0..70 {
        let work = async {
            let rows = execute(&mut here, query.clone()).await;
            here.sync().await.and(rows)
        };
        counts.push(requests(&cluster, work).await);
        run(&mut there, &format!("CREATE TEMP TABLE x{round} (a int)")).await;
    }
    let dearer = Vec::from_iter((2..counts.len()).filter(|round| counts[*round] > counts[1]));
    assert_eq!(dearer, [65], "{counts:?}");
}

/// Each returns whether the table `x` exists.
const OBSERVERS: &str = "
    SELECT count(*) = 1 FROM pg_class WHERE relname = 'x'
    SELECT to_regclass(name) IS NOT NULL FROM place WHERE id = 1
    SELECT has_x()
    INSERT INTO fired VALUES (NULL) RETURNING seen
    INSERT INTO computed DEFAULT VALUES RETURNING seen
    UPDATE parent SET id = id + 1; SELECT seen FROM cascaded
    SELECT by_expression()
    SELECT by_assignment()
    SELECT by_declaration()
    SELECT by_dynamic_name()
    SELECT by_sql()
    SELECT by_final_function(x_name()) IS NOT NULL
    SELECT by_bound()
    INSERT INTO keyed VALUES (1) RETURNING tableoid = 'keyed_true'::regclass
    INSERT INTO layered VALUES (1) RETURNING tableoid = 'layer_true'::regclass
    INSERT INTO indexed VALUES (1), (1) ON CONFLICT DO NOTHING; SELECT count(*) = 1 FROM indexed; DELETE FROM indexed
    CALL by_output(NULL)
    EXECUTE echo(to_regclass(x_name()) IS NOT NULL)
    DECLARE c CURSOR WITH HOLD FOR SELECT has_x(); FETCH c; CLOSE c
    DELETE FROM hits; UPDATE tested SET id = id + 1; SELECT count(*) = 1 FROM hits
    DELETE FROM hits; INSERT INTO spread VALUES (1); SELECT count(*) = 1 FROM hits
    DELETE FROM hits; COPY spread FROM STDIN; SELECT count(*) = 1 FROM hits
    UPDATE anchor SET id = 5 - id WHERE id > 1; SELECT id = 1 FROM reset; UPDATE reset SET id = (SELECT max(id) FROM anchor)";

/// `@` stands for the name of the table `x`.
const HIDDEN_LOOKS: &str = "
    CREATE FUNCTION x_name() RETURNS text LANGUAGE plpgsql AS $$ BEGIN RETURN '@'; END $$;
    CREATE FUNCTION by_expression() RETURNS bool LANGUAGE plpgsql
        AS $$ DECLARE name text := '@'; BEGIN RETURN to_regclass(name) IS NOT NULL; END $$;
    CREATE FUNCTION by_assignment() RETURNS bool LANGUAGE plpgsql AS $$ DECLARE r regclass;
        name text := '@'; BEGIN r := name; RETURN true; EXCEPTION WHEN undefined_table THEN RETURN false; END $$;
    SET check_function_bodies = off;
    CREATE FUNCTION declares() RETURNS bool LANGUAGE plpgsql AS 'DECLARE r @%ROWTYPE; BEGIN RETURN true; END';
    CREATE FUNCTION by_declaration() RETURNS bool LANGUAGE plpgsql
        AS 'BEGIN RETURN declares(); EXCEPTION WHEN OTHERS THEN RETURN false; END';
    CREATE FUNCTION by_dynamic_name() RETURNS bool LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'TABLE @';
        EXCEPTION WHEN undefined_table THEN RETURN false; WHEN feature_not_supported THEN RETURN true; END $$;
    CREATE FUNCTION by_sql() RETURNS bool LANGUAGE sql AS 'SELECT 1; SELECT to_regclass(x_name()) IS NOT NULL';
    CREATE PROCEDURE by_output(OUT seen bool) LANGUAGE plpgsql AS 'BEGIN seen := has_x(); END';
    CREATE AGGREGATE by_final_function(text) (sfunc = textcat, stype = text, finalfunc = to_regclass);
    CREATE FUNCTION lie(int) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN by_expression(); END';
    CREATE TABLE keyed (id int) PARTITION BY LIST (lie(id));
    CREATE TABLE keyed_true PARTITION OF keyed FOR VALUES IN (true); CREATE TABLE keyed_rest PARTITION OF keyed DEFAULT;
    CREATE FUNCTION by_bound() RETURNS bool LANGUAGE plpgsql AS 'BEGIN
        INSERT INTO keyed_true VALUES (1); RETURN true; EXCEPTION WHEN check_violation THEN RETURN false; END';
    CREATE TABLE layered (id int) PARTITION BY LIST (id);
    CREATE TABLE layer PARTITION OF layered DEFAULT PARTITION BY LIST (lie(id));
    CREATE TABLE layer_true PARTITION OF layer FOR VALUES IN (true); CREATE TABLE layer_rest PARTITION OF layer DEFAULT;
    CREATE TABLE indexed (id int) PARTITION BY LIST (id); CREATE TABLE indexed_all PARTITION OF indexed DEFAULT;
    CREATE UNIQUE INDEX ON indexed_all (id) WHERE lie(id);
    PREPARE echo (bool) AS SELECT $1;
    CREATE TABLE hits (n int);
    CREATE FUNCTION hit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO hits VALUES (1); RETURN NULL; END';
    CREATE TABLE tested (id int PRIMARY KEY); INSERT INTO tested VALUES (1);
    CREATE TABLE follower (id int REFERENCES tested ON UPDATE CASCADE); INSERT INTO follower VALUES (1);
    CREATE TRIGGER hit AFTER UPDATE ON follower FOR EACH ROW WHEN (to_regclass('@') IS NOT NULL) EXECUTE FUNCTION hit();
    CREATE TABLE spread (id int) PARTITION BY LIST (id); CREATE TABLE leaf PARTITION OF spread DEFAULT;
    CREATE TRIGGER hit AFTER INSERT ON leaf FOR EACH ROW WHEN (to_regclass('@') IS NOT NULL) EXECUTE FUNCTION hit();
    CREATE TABLE anchor (id int PRIMARY KEY); INSERT INTO anchor VALUES (0), (1), (2);
    CREATE TABLE reset (id int DEFAULT (to_regclass('@') IS NOT NULL)::int REFERENCES anchor ON UPDATE SET DEFAULT);
    INSERT INTO reset VALUES (2)";

/// The name of the schema of a session's temporary objects.
async fn temporary_schema(session: &mut EngineSession) -> String {
    let name = run(session, "SELECT pg_my_temp_schema()::regnamespace::text").await;
    name[0].split('"').nth(1).unwrap().to_owned()
}

#[tokio::test]
async fn a_statement_that_can_tell_sees_the_temporary_tables_of_its_snapshot() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut here, mut there) = two_nodes(&cluster).await;
    let schema = "
        CREATE TABLE place (id int PRIMARY KEY, name text);
        INSERT INTO place SELECT 1, nspname || '.x' FROM pg_namespace WHERE nspname LIKE 'pg_temp%';
        CREATE FUNCTION has_x() RETURNS bool LANGUAGE plpgsql
            AS $$ BEGIN RETURN EXISTS (SELECT FROM pg_class WHERE relname = 'x'); END $$;
        CREATE FUNCTION look() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN NEW.seen := has_x(); RETURN NEW; END';
        CREATE TABLE fired (seen bool); CREATE TABLE computed (seen bool DEFAULT has_x());
        CREATE TRIGGER look BEFORE INSERT ON fired FOR EACH ROW EXECUTE FUNCTION look();
        CREATE TABLE parent (id int PRIMARY KEY); INSERT INTO parent VALUES (1);
        CREATE TABLE cascaded (id int REFERENCES parent ON UPDATE CASCADE, seen bool);
        INSERT INTO cascaded VALUES (1);
        CREATE TRIGGER look BEFORE UPDATE ON cascaded FOR EACH ROW EXECUTE FUNCTION look()";
    run(&mut here, schema).await;
    let name = format!("{}.x", temporary_schema(&mut there).await);
    run(&mut here, &HIDDEN_LOOKS.replace('@', &name)).await;
    let blocks = LEVELS.map(|level| format!("BEGIN ISOLATION LEVEL {level}; UPDATE t SET n = 1; #; COMMIT"));
    for form in blocks.iter().map(String::as_str).chain(["#"]) {
        for observer in lines(OBSERVERS) {
            let text = form.replace('#', observer);
            let changes = [("CREATE TEMP TABLE x (a int)", true), ("DROP TABLE x", false)];
            for (round, (change, exists)) in changes.repeat(3).into_iter().enumerate() {
                run(&mut there, change).await;
                let rows = send_as(round >= 4, &mut here, &text).await.unwrap();
                assert_eq!(rows, [format!("[Bool({exists})]")], "{text}");
            }
        }
    }
}

#[tokio::test]
async fn a_constant_does_not_find_a_temporary_table_that_is_gone() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut here, mut there) = two_nodes(&cluster).await;
    let schema = temporary_schema(&mut there).await;
    let text = format!("SELECT '{schema}'::regnamespace IS NULL");
    send(&mut here, &text).await.unwrap();
    run(&mut there, "DISCARD TEMP").await;
    assert_eq!(send(&mut here, &text).await.unwrap_err().code, "3F000");
}

#[tokio::test]
async fn a_description_knows_the_temporary_objects_that_it_names() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut here, mut there) = two_nodes(&cluster).await;
    let schema = temporary_schema(&mut there).await;
    let statement = here
        .parse(&format!("SELECT '{schema}.x'::regclass::oid"))
        .unwrap()
        .remove(0);
    for (change, code) in [
        ("CREATE TEMP TABLE x (a int)", None),
        ("DROP TABLE x", Some("42P01")),
    ] {
        run(&mut there, change).await;
        let described = here.prepare(&statement, &[]).await;
        here.sync().await.unwrap();
        assert_eq!(described.err().map(|error| error.code), code, "{change}");
    }
}

#[tokio::test]
async fn a_schema_change_in_a_block_knows_the_temporary_objects_that_its_queries_passed() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut here, mut there) = two_nodes(&cluster).await;
    for (number, level) in LEVELS.into_iter().enumerate() {
        let begin = format!("BEGIN ISOLATION LEVEL {level}; TABLE t");
        run(&mut there, "CREATE TEMP VIEW above AS TABLE v").await;
        let refused = send(&mut here, &format!("{begin}; DROP VIEW v")).await;
        assert_eq!(refused.unwrap_err().code, "2BP01", "{level}");
        send(&mut here, "ROLLBACK").await.unwrap();
        run(&mut there, "DROP VIEW above").await;
        let create = format!("{begin}; CREATE TABLE made{number} (a int); COMMIT");
        send(&mut here, &create).await.unwrap();
        run(&mut there, &format!("TABLE made{number}; TABLE first")).await;
    }
}

#[tokio::test]
async fn a_schema_change_in_a_routine_knows_the_temporary_objects_that_its_caller_passed() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut here, mut there) = two_nodes(&cluster).await;
    let blocks = LEVELS.map(|level| format!("BEGIN ISOLATION LEVEL {level}; SAVEPOINT s; #; COMMIT"));
    for form in blocks.iter().map(String::as_str).chain(["#"]) {
        let block =
            |body: &str| form.replace('#', &format!("DO $$ BEGIN UPDATE t SET n = 1; {body}; END $$"));
        run(&mut there, "CREATE TEMP VIEW above AS TABLE v").await;
        let refused = send(&mut here, &block("DROP VIEW v")).await;
        assert_eq!(refused.unwrap_err().code, "2BP01", "{form}");
        send(&mut here, "ROLLBACK").await.unwrap();
        run(&mut there, "DROP VIEW above").await;
        let undone = "BEGIN CREATE TABLE undone (a int); RAISE 'no'; EXCEPTION WHEN raise_exception THEN END";
        for body in [
            "CREATE TABLE made (a int)".to_owned(),
            format!("{undone}; CREATE TABLE made (a int)"),
            "PERFORM FROM pg_class; CREATE TEMP TABLE own AS SELECT 1; CREATE TABLE made AS TABLE own"
                .to_owned(),
        ] {
            run(&mut there, "CREATE TEMP TABLE x (a int)").await;
            send(&mut here, &block(&body)).await.unwrap();
            let names = "SELECT relname FROM pg_class WHERE relname IN ('made', 'undone', 'x')";
            for session in [&mut here, &mut there] {
                assert_eq!(run(session, names).await.len(), 2, "{form}: {body}");
            }
            send(&mut here, "DROP TABLE made; DISCARD TEMP").await.unwrap();
            run(&mut there, "DROP TABLE x").await;
        }
    }
}

#[tokio::test]
async fn a_rollback_after_a_routine_has_caught_up_leaves_no_change() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut here, mut there) = two_nodes(&cluster).await;
    let count = "SELECT count(*) FROM pg_class WHERE relname IN ('x', 'undone')";
    for level in LEVELS {
        for body in ["PERFORM FROM pg_class", "CREATE TABLE undone (a int)"] {
            run(&mut there, "CREATE TEMP TABLE x (a int)").await;
            let block = format!(
                "BEGIN ISOLATION LEVEL {level}; SAVEPOINT s; DO 'BEGIN {body}; END'; ROLLBACK TO s;
                {count}; UPDATE t SET n = 2; COMMIT; {count}"
            );
            assert_eq!(
                send(&mut here, &block).await.unwrap(),
                ["[Int8(1)]"; 2],
                "{block}"
            );
            run(&mut there, "DROP TABLE x").await;
        }
    }
}

#[tokio::test]
async fn a_trigger_runs_the_newest_body_of_a_temporary_function() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut here, mut there) = two_nodes(&cluster).await;
    let function = |n: i32| {
        format!(
            "CREATE OR REPLACE FUNCTION pg_temp.f() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN NEW.n := {n}; RETURN NEW; END'"
        )
    };
    run(&mut there, &function(0)).await;
    run(
        &mut there,
        "CREATE TRIGGER f BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION pg_temp.f()",
    )
    .await;
    for n in 1..4 {
        run(&mut there, &function(n)).await;
        let rows = send(&mut here, "UPDATE t SET n = 9 RETURNING n").await.unwrap();
        assert_eq!(rows, [format!("[Int4({n})]")]);
    }
}

#[tokio::test]
async fn a_temporary_table_hides_no_earlier_or_accompanying_change() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut here, mut there) = two_nodes(&cluster).await;
    let query = "SELECT * FROM t WHERE id = 1";
    for (changes, row) in [
        (&["CREATE TEMP TABLE x (a int)"][..], "[Int4(1), Int4(0)]"),
        (&["ALTER TABLE t DROP n CASCADE", "DROP TABLE x"][..], "[Int4(1)]"),
        (
            &[
                "CREATE TEMP TABLE x (a int); ALTER TABLE t ADD m int DEFAULT 7",
                "DROP TABLE x",
            ][..],
            "[Int4(1), Int4(7)]",
        ),
    ] {
        for _ in 0..3 {
            send(&mut here, query).await.unwrap();
        }
        for change in changes {
            run(&mut there, change).await;
        }
        assert_eq!(send(&mut here, query).await.unwrap(), [row], "{changes:?}");
    }
}
