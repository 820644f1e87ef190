//! The temporary tables of one node cost the statements of another no request, and yet each
//! statement that can tell sees them.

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
    if let Execution::Rows(portal) = session.execute(prepared, Vec::new()).await? {
        loop {
            let batch = session.fetch(portal, 0).await?;
            rows.extend(batch.rows.iter().map(|row| format!("{row:?}")));
            if batch.done.is_some() {
                break;
            }
        }
        session.close(portal);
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
    let (mut here, mut there) = (node(cluster), node(cluster));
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
    UPDATE parent SET id = id + 1; SELECT seen FROM cascaded";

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
    let name = run(&mut there, "SELECT pg_my_temp_schema()::regnamespace::text").await;
    let schema = name[0].split('"').nth(1).unwrap();
    let text = format!("SELECT '{schema}'::regnamespace IS NULL");
    send(&mut here, &text).await.unwrap();
    run(&mut there, "DISCARD TEMP").await;
    assert_eq!(send(&mut here, &text).await.unwrap_err().code, "3F000");
}

#[tokio::test]
async fn a_description_knows_the_temporary_objects_that_it_names() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (mut here, mut there) = two_nodes(&cluster).await;
    let name = run(&mut there, "SELECT pg_my_temp_schema()::regnamespace::text").await;
    let schema = name[0].split('"').nth(1).unwrap();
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
