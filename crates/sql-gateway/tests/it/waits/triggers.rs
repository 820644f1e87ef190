//! MERGE and triggers beside other sessions.

use super::script::read_committed;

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
