//! MERGE and triggers with concurrent sessions.

use super::script::{Sessions, connect, read_committed};
use crate::nodes::answer;
use crate::server::Server;

#[tokio::test]
async fn a_merge_that_has_waited_chooses_its_clause_again() {
    let merge = "MERGE INTO t USING (VALUES (1), (2)) v (k) ON id = k \
        WHEN MATCHED AND n = 11 THEN DELETE WHEN MATCHED THEN UPDATE SET n = 0 \
        WHEN NOT MATCHED THEN INSERT VALUES (k, 99)";
    let script = format!(
        "a: BEGIN; UPDATE t SET n = 11 WHERE id = 1; DELETE FROM t WHERE id = 2
         b: BEGIN; {merge} => waits
         a: COMMIT
         b resumes
         b: COMMIT; SELECT n FROM t ORDER BY id => 99 30 40"
    );
    read_committed(&script).await;
}

const TALLY: &str = "CREATE FUNCTION tally() RETURNS trigger LANGUAGE plpgsql \
    AS 'BEGIN UPDATE t SET n = n * 2 WHERE id = 1; RETURN NULL; END'";

#[tokio::test]
async fn a_trigger_that_has_waited_has_its_effect_once() {
    let script = format!(
        "a: {TALLY}; CREATE TRIGGER tally AFTER INSERT ON child FOR EACH ROW EXECUTE FUNCTION tally()
         a: BEGIN; UPDATE t SET n = 11 WHERE id = 1
         b: BEGIN; INSERT INTO child VALUES (1) => waits
         a: COMMIT
         b resumes
         b: COMMIT; SELECT n FROM t WHERE id = 1 => 22"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_deferred_trigger_waits_for_its_row() {
    let script = format!(
        "a: {TALLY}
         a: CREATE CONSTRAINT TRIGGER tally AFTER INSERT ON child INITIALLY DEFERRED \
            FOR EACH ROW EXECUTE FUNCTION tally()
         b: BEGIN; INSERT INTO child VALUES (1); SELECT n FROM t WHERE id = 1 => 10
         a: BEGIN; UPDATE t SET n = 11 WHERE id = 1
         b: COMMIT => waits
         a: COMMIT
         b resumes
         b: SELECT n FROM t WHERE id = 1 => 22"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_replay_fires_triggers_on_the_new_rows() {
    for kind in ["", "INITIALLY DEFERRED"] {
        let script = format!(
            "a: {TALLY}
             a: CREATE CONSTRAINT TRIGGER tally AFTER INSERT ON child {kind} \
                FOR EACH ROW EXECUTE FUNCTION tally()
             b: BEGIN; INSERT INTO child VALUES (1)
             a: UPDATE t SET n = 11 WHERE id = 1
             b: COMMIT; SELECT n FROM t WHERE id = 1 => 22"
        );
        Sessions::by_default().await.run(&script).await;
    }
}

/// A commit that is refused after a replay is redone, and must keep what its triggers have written.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deferred_triggers_of_contending_commits_all_count() {
    let server = Server::open().await;
    let node = server.config();
    let observer = connect(&node).await;
    let create = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0);
        CREATE TABLE event (n int);
        CREATE FUNCTION tally() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN UPDATE t SET n = n + 1 WHERE id = 1; RETURN NULL; END';
        CREATE CONSTRAINT TRIGGER tally AFTER INSERT ON event INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION tally()";
    observer.batch_execute(create).await.unwrap();
    let insert = |_| async {
        let client = connect(&node).await;
        for _ in 0..12 {
            client
                .batch_execute("BEGIN; INSERT INTO event VALUES (1)")
                .await
                .unwrap();
            let outcome = answer(&client, "COMMIT").await;
            assert!(outcome.is_empty() || outcome.contains("40001"), "{outcome}");
        }
    };
    futures::future::join_all((0..3).map(insert)).await;
    let lost = "SELECT (SELECT count(*) FROM event) - n FROM t";
    assert_eq!(answer(&observer, lost).await, "0");
}

#[tokio::test]
async fn the_role_of_the_session_chooses_the_triggers() {
    let script = format!(
        "a: {TALLY}; CREATE TRIGGER tally AFTER DELETE ON child EXECUTE FUNCTION tally()
         b: SET session_replication_role = replica; DELETE FROM child; SELECT n FROM t WHERE id = 1 => 10
         a: ALTER TABLE child ENABLE REPLICA TRIGGER tally
         a: DELETE FROM child; SELECT n FROM t WHERE id = 1 => 10
         b: DELETE FROM child; SELECT n FROM t WHERE id = 1 => 20
         a: ALTER TABLE child ENABLE ALWAYS TRIGGER tally
         b: DELETE FROM child; SELECT n FROM t WHERE id = 1 => 40"
    );
    read_committed(&script).await;
}
