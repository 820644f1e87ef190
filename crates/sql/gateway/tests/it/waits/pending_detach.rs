//! Transactions beside a partition whose concurrent detach is pending (R36a).

use super::script::{Sessions, by_default, read_committed};

/// Rules out a replay, which would hide what the commit decides.
const NO_REPLAY: &str = "SAVEPOINT s; ROLLBACK TO s";
const PLAIN: &str = "c: CREATE TABLE p (k int PRIMARY KEY, v int) PARTITION BY LIST (k); \
    CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1, 2); \
    CREATE TABLE p3 PARTITION OF p FOR VALUES IN (3, 4); INSERT INTO p VALUES (1, 1), (3, 3)";
/// The leaves of `p3` keep their descriptors, because no constraint stands for a hash bound.
const NESTED: &str = "c: CREATE TABLE p (k int PRIMARY KEY, v int) PARTITION BY HASH (k); \
    CREATE TABLE p3 PARTITION OF p FOR VALUES WITH (MODULUS 1, REMAINDER 0) PARTITION BY LIST (k); \
    CREATE TABLE leaf PARTITION OF p3 DEFAULT; INSERT INTO p VALUES (3, 3)";
const DETACH: &str = "ALTER TABLE p DETACH PARTITION p3 CONCURRENTLY";
const FINALIZE: &str = "ALTER TABLE p DETACH PARTITION p3 FINALIZE";
const PENDING: &str = "SELECT inhrelid::regclass FROM pg_inherits WHERE inhdetachpending";

/// Session `b` leaves the detach of `p3` pending behind a reader.
fn interrupted() -> String {
    format!(
        "a: BEGIN; SELECT count(*) FROM p WHERE k = 3 => 1
        b: {DETACH} => waits
        a: SELECT pg_cancel_backend($b) => t
        b resumes => error 57014
        a: COMMIT"
    )
}

#[tokio::test]
async fn a_cancelled_detach_stays_pending_until_it_is_finalized() {
    let script = format!(
        "{PLAIN}
        c: CREATE TRIGGER quiet BEFORE UPDATE ON p FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()
        c: {FINALIZE} => error 55000
        {}
        c: {PENDING} => p3
        c: SELECT relispartition, pg_get_expr(relpartbound, oid) FROM pg_class WHERE relname = 'p3' => t|FOR VALUES IN (3, 4)
        c: SELECT relid FROM pg_partition_tree('p') => p p1
        c: SELECT relid, parentrelid IS NULL FROM pg_partition_tree('p3') => p3|t
        c: SELECT inhparent::regclass FROM pg_inherits WHERE inhrelid = 'p3_pkey'::regclass => p_pkey
        c: SELECT tgparentid <> 0 FROM pg_trigger WHERE tgrelid = 'p3'::regclass => t
        c: SELECT k FROM p => 1
        c: INSERT INTO p VALUES (4, 0) => error 23514
        c: INSERT INTO p3 VALUES (5, 0) => error 23514
        c: INSERT INTO p3 VALUES (4, 0); TRUNCATE p
        c: ALTER TABLE p3 ADD w int => error 55000
        c: ALTER TABLE p DETACH PARTITION p3 => error 55000
        c: ALTER TABLE p DETACH PARTITION p1 CONCURRENTLY => error 55000
        c: ALTER TABLE p ATTACH PARTITION p3 FOR VALUES IN (7) => error 42809
        c: CREATE TABLE p4 PARTITION OF p FOR VALUES IN (4, 5) => error 42P17
        c: DROP TRIGGER quiet ON p3 => error 2BP01
        c: BEGIN; DROP TABLE p; SELECT to_regclass('p3') IS NULL => t
        c: ROLLBACK
        c: BEGIN; {FINALIZE}; COMMIT
        c: SELECT count(*) FROM pg_inherits WHERE inhrelid IN ('p3'::regclass, 'p3_pkey'::regclass) => 0
        c: SELECT count(*) FROM pg_trigger WHERE tgrelid = 'p3'::regclass => 0
        c: DROP TABLE p; SELECT k FROM p3 ORDER BY k => 3 4",
        interrupted()
    );
    by_default(&script).await;
    read_committed(&script).await;
}

#[tokio::test]
async fn older_writers_commit_their_rows_into_the_pending_partition() {
    for setup in [PLAIN, NESTED] {
        let script = format!(
            "{setup}
            c: ALTER TABLE p ADD FOREIGN KEY (v) REFERENCES t; CREATE TABLE r (k int REFERENCES p)
            c: CREATE TRIGGER quiet BEFORE UPDATE ON p FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()
            a: BEGIN; {NO_REPLAY}; INSERT INTO p VALUES (4, 4); UPDATE p SET v = 2 WHERE k = 3
            b: {DETACH} => waits
            c: {PENDING} => p3
            c: SELECT count(*) FROM p WHERE k > 2 => 0
            a: COMMIT
            b resumes
            c: SELECT * FROM p3 ORDER BY k => 3|2 4|4"
        );
        by_default(&script).await;
        read_committed(&script).await;
    }
}

#[tokio::test]
async fn no_older_writer_reaches_the_partition_after_its_detach() {
    for setup in [PLAIN, NESTED] {
        for write in ["INSERT INTO p VALUES (4, 0)", "DELETE FROM p WHERE k = 3"] {
            let script = format!(
                "{setup}
                a: BEGIN; {NO_REPLAY}; SELECT count(*) > 0 FROM t => t
                b: {DETACH}
                a: {write}
                a: COMMIT => error 40001
                c: SELECT k FROM p3 => 3"
            );
            by_default(&script).await;
        }
    }
}

#[tokio::test]
async fn no_reference_to_a_pending_partition_commits() {
    for setup in [PLAIN, NESTED] {
        for reference in [
            "INSERT INTO r VALUES (3)",
            "INSERT INTO p VALUES (4, 0); INSERT INTO r VALUES (4)",
            "TRUNCATE r; INSERT INTO r VALUES (3)",
            "CREATE TABLE s (k int REFERENCES p); INSERT INTO s VALUES (3)",
        ] {
            let script = format!(
                "{setup}; CREATE TABLE r (k int REFERENCES p)
                a: BEGIN; {NO_REPLAY}; SELECT count(*) FROM p WHERE k = 3 => 1
                b: {DETACH} => waits
                c: INSERT INTO r VALUES (3) => error 23503
                a: {reference}
                a: COMMIT => error 40001
                b resumes"
            );
            by_default(&script).await;
        }
    }
    let script = format!(
        "{PLAIN}; CREATE TABLE r (k int REFERENCES p)
        a: BEGIN; INSERT INTO r VALUES (3)
        b: {DETACH} => waits
        a: COMMIT
        b resumes => error 23503
        c: SELECT count(*) FROM p => 2"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_detach_validates_a_foreign_key_that_commits_first() {
    for setup in [PLAIN, NESTED] {
        let script = format!(
            "{setup}; CREATE TABLE r (k int); INSERT INTO r VALUES (3)
            a: SET meridian.read_committed = on
            a: BEGIN; ALTER TABLE r ADD FOREIGN KEY (k) REFERENCES p
            b: {DETACH} => waits
            a: COMMIT
            b resumes => error 23503
            c: {PENDING}"
        );
        by_default(&script).await;
        read_committed(&script).await;
    }
}

#[tokio::test]
async fn the_foreign_keys_of_a_pending_partition_keep_their_rows() {
    let script = format!(
        "{PLAIN}; ALTER TABLE p ADD FOREIGN KEY (v) REFERENCES t ON UPDATE CASCADE
        {}
        c: DELETE FROM t WHERE id = 3 => error 23503
        c: UPDATE t SET id = 30 WHERE id = 3; SELECT v FROM p3 => 30
        c: INSERT INTO p3 VALUES (4, 99) => error 23503",
        interrupted()
    );
    by_default(&script).await;
}

#[tokio::test]
async fn a_detach_follows_a_rename_and_reports_a_removal_during_its_wait() {
    for (change, outcome) in [
        ("ALTER TABLE p3 RENAME TO other", ""),
        ("DROP TABLE p3", " => error 55000"),
    ] {
        let script = format!(
            "{PLAIN}
            a: BEGIN; SELECT count(*) FROM p => 2
            b: {DETACH} => waits
            c: {change}
            a: COMMIT
            b resumes{outcome}
            c: SELECT inhrelid::regclass FROM pg_inherits WHERE inhparent = 'p'::regclass => p1"
        );
        by_default(&script).await;
    }
}

#[tokio::test]
async fn below_cluster_version_21_a_detach_waits_first_and_is_never_pending() {
    let mut sessions = Sessions::relayed().await;
    sessions.cluster().relay.set_version(20);
    // These nodes cannot ask each other, so the sessions that meet are those of one node.
    let script = format!(
        "{PLAIN}
        a: BEGIN; {NO_REPLAY}; INSERT INTO p VALUES (4, 0)
        c: SET lock_timeout = 20
        c: {DETACH} => error 55P03
        c: {FINALIZE} => error 55000
        c: RESET lock_timeout
        c: {DETACH} => waits
        b: SELECT count(*) FROM p => 2
        a: COMMIT
        c resumes
        b: SELECT count(*) FROM p; SELECT count(*) FROM p3 => 1 2
        b: SELECT relispartition FROM pg_class WHERE relname = 'p3' => f"
    );
    sessions.run(&script).await;
}
