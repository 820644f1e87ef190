//! MERGE and triggers beside other sessions.

use super::script::{Sessions, read_committed};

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
