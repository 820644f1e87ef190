//! The owner loses its locks: the holder fails if it has asked for them, and never commits wrongly.

use std::time::Duration;

use meridian_client::{Key, KeyRange, ScanOptions};
use meridian_sql::catalog::keys;
use tokio::time::sleep;

use super::script::Sessions;
use crate::embedded::relay::Fault;
use crate::nodes::answer;
use crate::server::error;

/// What the holder does first, what another transaction commits, and what the holder does then.
const CASES: [(&str, &str, &str); 17] = [
    (
        "SELECT n FROM t WHERE id = 1 FOR UPDATE",
        UPDATE,
        "UPDATE t SET n = 11 WHERE id = 1",
    ),
    (
        "SELECT n FROM t WHERE id = 1 FOR UPDATE",
        UPDATE,
        "DELETE FROM t WHERE id = 1",
    ),
    ("SELECT n FROM t WHERE id = 1 FOR UPDATE", UPDATE, OTHER),
    ("SELECT n FROM t WHERE id = 1 FOR SHARE", UPDATE, OTHER),
    (
        "SELECT n FROM t WHERE id = 1 FOR SHARE",
        UPDATE,
        "UPDATE t SET n = 11 WHERE id = 1",
    ),
    (
        "SELECT n FROM t WHERE id = 1 FOR SHARE",
        UPDATE,
        "SELECT FROM t WHERE id = 1 FOR UPDATE",
    ),
    (
        "UPDATE t SET n = 11 WHERE id = 1 RETURNING u",
        "UPDATE t SET u = 9 WHERE id = 1",
        "UPDATE t SET n = 12 WHERE id = 1",
    ),
    (
        "UPDATE t SET n = 0 WHERE id = 1; SELECT count(*) FROM child",
        "SELECT FROM t WHERE id = 1 FOR SHARE; INSERT INTO child VALUES (1)",
        OTHER,
    ),
    (
        "LOCK t IN EXCLUSIVE MODE; SELECT count(*) FROM t",
        "INSERT INTO t VALUES (5)",
        OTHER,
    ),
    (
        "SELECT pg_advisory_xact_lock(1); SELECT count(*) FROM child",
        "SELECT pg_advisory_xact_lock(1); INSERT INTO child VALUES (1)",
        OTHER,
    ),
    (
        "SELECT pg_advisory_xact_lock(1); SELECT count(*) FROM child",
        "SELECT pg_advisory_xact_lock(1); INSERT INTO child VALUES (1)",
        "SELECT pg_advisory_xact_lock(1); INSERT INTO t VALUES (9)",
    ),
    (
        "INSERT INTO t VALUES (5, 0, 5)",
        "INSERT INTO t VALUES (6, 0, 5)",
        OTHER,
    ),
    (
        "INSERT INTO child VALUES (1, 1)",
        "DELETE FROM t WHERE id = 1",
        OTHER,
    ),
    (
        "DELETE FROM t WHERE id = 1",
        "INSERT INTO child VALUES (1, 1)",
        OTHER,
    ),
    ("ALTER TABLE t ADD CHECK (n < 50)", UPDATE, OTHER),
    (
        "UPDATE t SET n = 60 WHERE id = 1",
        "ALTER TABLE t ADD CHECK (n < 50)",
        OTHER,
    ),
    (
        "CREATE TABLE part (whole int REFERENCES t); INSERT INTO part VALUES (1)",
        "DELETE FROM t WHERE id = 1",
        OTHER,
    ),
];
const UPDATE: &str = "UPDATE t SET n = 99 WHERE id = 1";
const OTHER: &str = "INSERT INTO t VALUES (9)";

/// Returns the holder's last answer.
async fn lose_locks(sessions: &mut Sessions, first: &str, meanwhile: &str, then: &str) -> String {
    commit_meanwhile(sessions, first, meanwhile).await;
    answer(sessions.client("a"), &format!("{then}; COMMIT")).await
}

/// The transaction of the holder `a` stays open.
async fn commit_meanwhile(sessions: &mut Sessions, first: &str, meanwhile: &str) {
    sessions
        .run("a: SET meridian.read_committed = on\nb: SET meridian.read_committed = on")
        .await;
    let (holder, other) = (sessions.client("a"), sessions.client("b"));
    holder.batch_execute(&format!("BEGIN; {first}")).await.unwrap();
    let meanwhile = format!("BEGIN; {meanwhile}; COMMIT");
    let committing = other.batch_execute(&meanwhile);
    sessions.cluster().losing_locks(committing).await.unwrap();
}

#[tokio::test]
async fn the_holder_does_not_commit_after_a_transaction_that_it_should_have_excluded() {
    let mut sessions = Sessions::by_default().await;
    let restore = "
        a: ROLLBACK
        c: ALTER TABLE t DROP CONSTRAINT IF EXISTS t_n_check; DELETE FROM child; DELETE FROM t
        c: INSERT INTO t SELECT g, 10 * g, g FROM generate_series(1, 4) g";
    for (first, meanwhile, then) in CASES {
        let answer = lose_locks(&mut sessions, first, meanwhile, then).await;
        let is_refused = answer == "error 40001" || answer.starts_with("error 23");
        assert!(is_refused, "{first} | {meanwhile} | {then}: {answer}");
        sessions.run(restore).await;
    }
}

#[tokio::test]
async fn a_packed_lock_for_update_conflicts_with_a_key_share() {
    // Only the second commit needs a layer.
    for count in [9_100, 10_100] {
        let first = format!(
            "CREATE TABLE many (id int PRIMARY KEY); INSERT INTO many SELECT generate_series(1, {count});
             COMMIT; BEGIN; SELECT count(*) FROM (SELECT FROM many FOR NO KEY UPDATE) s;
             SELECT FROM t WHERE id = 1 FOR UPDATE; SELECT count(*) FROM child"
        );
        let meanwhile = "SELECT FROM t WHERE id = 1 FOR KEY SHARE; INSERT INTO child VALUES (1)";
        assert_eq!(
            lose_locks(&mut Sessions::by_default().await, &first, meanwhile, OTHER).await,
            "error 40001",
            "{count}"
        );
    }
}

/// Here the table of the packed lock becomes the layer.
#[tokio::test]
async fn a_layer_of_rows_for_update_conflicts_with_a_key_share_or_a_reference() {
    let share = "SELECT FROM many WHERE id = 10099 FOR KEY SHARE";
    let delete = "DELETE FROM many WHERE id = 10099;";
    for (change, meanwhile, expected) in [
        ("", share, "40001"),
        (delete, share, "40001"),
        (delete, "INSERT INTO part VALUES (10099)", "23503"),
    ] {
        let first = format!(
            "CREATE TABLE many (id int PRIMARY KEY); INSERT INTO many SELECT generate_series(1, 10100);
             CREATE TABLE part (whole int REFERENCES many);
             COMMIT; BEGIN; SELECT count(*) FROM (SELECT FROM many ORDER BY id FOR UPDATE) s;
             {change} SELECT count(*) FROM child"
        );
        let meanwhile = format!("{meanwhile}; INSERT INTO child VALUES (1)");
        let mut sessions = Sessions::by_default().await;
        commit_meanwhile(&mut sessions, &first, &meanwhile).await;
        let refused = error(sessions.client("a"), &format!("{OTHER}; COMMIT")).await;
        // A periodic confirmation may find the loss before the commit finds the conflict (R23a).
        assert!(
            refused.code().code() == expected || refused.message().ends_with("has lost a lock"),
            "{change} | {meanwhile}: {refused}"
        );
    }
}

#[tokio::test]
async fn a_key_change_among_many_updates_conflicts_with_a_key_share() {
    // Only the second commit needs a layer.
    for count in [200, 10_100] {
        let first = format!(
            "CREATE TABLE many (id int PRIMARY KEY, u int UNIQUE, n int);
             INSERT INTO many SELECT g, g FROM generate_series(1, {count}) g;
             COMMIT; BEGIN; UPDATE many SET n = 1;
             UPDATE many SET u = 0 WHERE id = 150; SELECT count(*) FROM child"
        );
        let meanwhile = "SELECT FROM many WHERE id = 150 FOR KEY SHARE; INSERT INTO child VALUES (1)";
        assert_eq!(
            lose_locks(&mut Sessions::by_default().await, &first, meanwhile, OTHER).await,
            "error 40001",
            "{count}"
        );
    }
}

/// The second REINDEX gives up the id of the first, which the other's new index has too.
#[tokio::test]
async fn the_holder_does_not_drop_the_entries_of_an_index_with_its_reserved_id() {
    let first = "SAVEPOINT s; ROLLBACK TO s; REINDEX TABLE t; REINDEX TABLE t";
    // At this level it takes the next id even if a renewal has just restored the reservation.
    let meanwhile = "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; CREATE INDEX ON t (n)";
    let mut sessions = Sessions::by_default().await;
    commit_meanwhile(&mut sessions, first, meanwhile).await;
    let holder = sessions.client("a");
    // The catalogs merge here, so only the commit's look at the dropped ids is left to refuse.
    let indexes = "SELECT count(*) FROM pg_index WHERE indrelid = 't'::regclass";
    assert_eq!(answer(holder, indexes).await, "3");
    let refused = error(holder, "COMMIT").await;
    let why = "Another transaction has changed the indexes of the table.";
    assert_eq!((refused.code().code(), refused.detail()), ("40001", Some(why)));
    sessions.verify().await;
}

#[tokio::test]
async fn a_commit_waits_for_a_lost_lock_so_that_a_deadlock_is_found() {
    let mut sessions = Sessions::by_default().await;
    let script = "
        a: SET meridian.read_committed = on
        b: SET meridian.read_committed = on
        a: BEGIN; UPDATE t SET n = 11 WHERE id = 1";
    sessions.run(script).await;
    let take = "b: BEGIN; SELECT n FROM t WHERE id = 1 FOR UPDATE => 10";
    sessions.cluster().losing_locks(sessions.run(take)).await;
    let script = "
        a: UPDATE t SET n = 21 WHERE id = 2
        b: UPDATE t SET n = 22 WHERE id = 2 => waits
        a: COMMIT => error 40P01
        b resumes
        b: COMMIT
        c: SELECT sum(n) FROM t => 102";
    sessions.run(script).await;
}

#[tokio::test]
async fn a_transaction_that_has_lost_a_requested_lock_is_not_replayed() {
    let mut sessions = Sessions::by_default().await;
    let work = "BEGIN; SELECT pg_advisory_xact_lock(1); INSERT INTO child VALUES";
    sessions.run(&format!("a: {work} (1)")).await;
    let take = format!("b: {work} (2)");
    sessions.cluster().losing_locks(sessions.run(&take)).await;
    let script = format!(
        "
        a: COMMIT => error 40001
        b: COMMIT; SELECT id FROM child => 2
        a: ROLLBACK; {work} (1); COMMIT"
    );
    sessions.run(&script).await;
}

#[tokio::test]
async fn an_advisory_lock_is_renewed_while_other_background_work_hangs() {
    let mut sessions = Sessions::relayed().await;
    let cluster = sessions.cluster();
    sessions.run("c: SELECT pg_advisory_lock(2)").await;
    // The commit that releases the lock of the ended session gets no answer.
    let release = Fault::Silence(|key| keys::advisory_lock(key).is_some());
    cluster.relay.inject(release);
    sessions.disconnect("c");
    while cluster.relay.has_fault() {
        sleep(Duration::from_millis(10)).await;
    }
    sessions.run("a: SELECT pg_advisory_lock(1)").await;
    let (start, end) = keys::liveness_leases();
    let range = KeyRange::new(Key(start), Key(end));
    let client = cluster.store();
    let leases = async || client.scan(range.clone(), ScanOptions::default()).await.unwrap();
    // The lease is written, and then renewed.
    for _ in 0..2 {
        let before = leases().await;
        while leases().await == before {
            sessions.run("a: SELECT FROM pg_sleep(0.1)").await;
        }
    }
    sessions.run("a: SELECT pg_advisory_unlock(1) => t").await;
}
