//! Advisory locks of sessions and of transactions, exclusive and shared.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use meridian_sql::catalog::keys::{self, AdvisoryLock};
use meridian_sql::execute::lock_on;
use meridian_sql::store::{Begin, Locker, Store, read_range};
use meridian_sql_gateway::ClientStore;
use meridian_types::{LockMode, LockRequest, LockWait, LockerId};
use tokio::time::timeout;
use tokio_postgres::Client;

use super::script::{Sessions, by_default, read_committed};
use crate::embedded::Layout;
use crate::nodes::answer;
use crate::server::Server;

#[tokio::test]
async fn all_functions_conflict_unless_both_are_shared() {
    let kinds = ["lock", "xact_lock", "lock_shared", "xact_lock_shared"];
    for mut sessions in [Sessions::read_committed().await, Sessions::by_default().await] {
        for (held, key) in kinds.iter().flat_map(|kind| [(kind, "-7"), (kind, "7, -8")]) {
            let mut script = format!("\na: BEGIN; SELECT pg_advisory_{held}({key})\n");
            for tried in kinds {
                let is_free = held.ends_with("shared") && tried.ends_with("shared");
                let answer = if is_free { "t" } else { "f" };
                script += &format!(
                    "b: SELECT pg_try_advisory_{tried}({key}) => {answer}
                    b: SELECT pg_try_advisory_{tried}(9) => t
                    b: SELECT pg_advisory_unlock_all()\n"
                );
            }
            sessions
                .run(&(script + "a: COMMIT; SELECT pg_advisory_unlock_all()"))
                .await;
        }
    }
}

#[tokio::test]
async fn a_session_lock_is_counted_for_each_mode_and_outlives_a_rollback() {
    let script = "
        a: BEGIN; SELECT pg_try_advisory_lock(1), pg_try_advisory_lock(1) => t|t
        a: SELECT pg_try_advisory_lock_shared(1) => t
        a: ROLLBACK; SELECT pg_advisory_unlock(1) => t
        b: SELECT pg_try_advisory_lock_shared(1), pg_advisory_unlock(1) => f|f
        a: SELECT pg_advisory_unlock(1), pg_advisory_unlock(1) => t|f
        b: SELECT pg_try_advisory_lock(1), pg_try_advisory_lock_shared(1) => f|t
        a: SELECT pg_advisory_unlock_shared(1), pg_advisory_unlock_shared(1) => t|f
        b: SELECT pg_try_advisory_lock(1) => t
        b: DISCARD ALL
        a: SELECT pg_try_advisory_lock(1) => t";
    read_committed(script).await;
    by_default(script).await;
}

#[tokio::test]
async fn a_transaction_lock_ends_only_with_its_transaction() {
    let script = "
        a: BEGIN; SELECT pg_advisory_xact_lock(1)
        a: SELECT pg_advisory_unlock(1) => f
        a: SELECT pg_try_advisory_lock(1), pg_try_advisory_lock(2), pg_try_advisory_xact_lock(2) => t|t|t
        a: SELECT pg_advisory_unlock(1) => t
        b: SELECT pg_try_advisory_xact_lock(1) => f
        a: COMMIT
        b: SELECT pg_try_advisory_xact_lock(1), pg_try_advisory_xact_lock(2) => t|f
        a: SELECT pg_try_advisory_xact_lock(1) => t";
    read_committed(script).await;
    by_default(script).await;
}

#[tokio::test]
async fn a_session_lock_is_waited_for_in_both_modes() {
    let script = "
        a: SELECT pg_advisory_lock_shared(1)
        b: SELECT pg_advisory_lock(1) => waits
        c: SELECT pg_advisory_lock_shared(1) => waits
        c waits for b
        a: SELECT pg_advisory_unlock_shared(1) => t
        b resumes
        b: SELECT pg_advisory_unlock(1) => t
        c resumes";
    read_committed(script).await;
    by_default(script).await;
}

#[tokio::test]
async fn the_next_holder_sees_what_the_last_has_committed() {
    let script = "
        a: BEGIN; SELECT pg_advisory_xact_lock(1); INSERT INTO t VALUES (5)
        b: BEGIN; SELECT count(*) FROM t => 4
        b: SELECT pg_advisory_xact_lock(1) => waits
        a: COMMIT
        b resumes
        b: SELECT count(*) FROM t => 5
        b: INSERT INTO t VALUES (6); COMMIT";
    read_committed(script).await;
}

#[tokio::test]
async fn a_statement_that_has_waited_for_a_row_takes_its_session_lock_once() {
    let script = "
        a: BEGIN; UPDATE t SET n = 11 WHERE id = 1
        b: BEGIN; SELECT pg_try_advisory_lock(1), (SELECT n FROM t WHERE id = 1 FOR UPDATE) => waits
        a: COMMIT
        b resumes => t|11
        b: COMMIT; SELECT pg_advisory_unlock(1), pg_advisory_unlock(1) => t|f";
    read_committed(script).await;
}

#[tokio::test]
async fn keys_of_two_integers_are_other_locks_and_null_is_none() {
    let script = "
        a: SELECT pg_try_advisory_lock(4294967298), pg_try_advisory_lock(NULL) => t|NULL
        b: SELECT pg_try_advisory_lock(1, 2), pg_try_advisory_lock(2) => t|t";
    read_committed(script).await;
}

#[tokio::test]
async fn read_only_transactions_can_lock() {
    let script = "
        a: BEGIN READ ONLY; SELECT pg_try_advisory_xact_lock(1) => t
        b: SELECT pg_try_advisory_xact_lock(1) => f
        a: COMMIT";
    read_committed(script).await;
}

#[tokio::test]
async fn a_session_can_take_a_lock_again_within_a_transaction() {
    let script = "
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s
        a: SELECT pg_try_advisory_lock(1); SELECT pg_advisory_unlock(1); SELECT pg_try_advisory_lock(1) => t t t
        a: UPDATE t SET n = 11 WHERE id = 1; COMMIT
        b: SELECT n, pg_try_advisory_lock(1) FROM t WHERE id = 1 => 11|f";
    by_default(script).await;
}

#[tokio::test]
async fn a_waiter_sees_the_rows_of_a_holder_that_disconnects() {
    for mut sessions in [Sessions::read_committed().await, Sessions::by_default().await] {
        let script = "
            a: SELECT pg_advisory_lock(1)
            b: BEGIN; SELECT pg_advisory_lock(1) => waits
            a: INSERT INTO t VALUES (5)";
        sessions.run(script).await;
        sessions.disconnect("a");
        let script = "
            b resumes
            b: SELECT count(*) FROM t; INSERT INTO t VALUES (6); COMMIT => 5";
        sessions.run(script).await;
    }
}

#[tokio::test]
async fn names_are_hashed_to_keys() {
    let script = "
        a: BEGIN; SELECT pg_advisory_xact_lock(hashtext('room'))
        b: SELECT pg_try_advisory_lock(hashtext('room')), pg_try_advisory_lock(hashtext('hall')) => f|t";
    read_committed(script).await;
}

#[tokio::test]
async fn an_unlock_takes_effect_once_although_the_second_of_three_runs_skips_it() {
    for (calls, left) in [
        ("pg_advisory_unlock(1)", "t|f|f"),
        ("pg_try_advisory_lock(1) AND pg_advisory_unlock(1)", "t|t|f"),
    ] {
        let script = format!(
            "b: SELECT pg_try_advisory_lock(1), pg_try_advisory_lock(1) => t|t
             a: UPDATE t SET n = 1 WHERE id = 4
             a: BEGIN; UPDATE t SET n = 2 WHERE id IN (1, 4)
             c: BEGIN; UPDATE t SET n = 0 WHERE id = 2
             b: BEGIN
             b: UPDATE t SET n = CASE id WHEN 2 THEN 0 ELSE ({calls})::int END \
                 WHERE id = (SELECT n FROM t WHERE id = 4) RETURNING id => waits
             a: COMMIT
             b waits for c
             c: UPDATE t SET n = 3 WHERE id = 4; COMMIT
             b resumes => 3
             b: SELECT pg_advisory_unlock(1), pg_advisory_unlock(1), pg_advisory_unlock(1) => {left}"
        );
        read_committed(&script).await;
    }
}

const NO_REPLAY: &str = "BEGIN; SAVEPOINT s; ROLLBACK TO s; SELECT 1 FROM t WHERE false";
const WRITE: &str = "INSERT INTO t VALUES (1); COMMIT";
const LISTED: &str = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'";

/// A key of the lock with the number 1.
fn part(part: u8) -> bytes::Bytes {
    let (has_two_parts, number) = (false, 1);
    keys::advisory(
        AdvisoryLock {
            has_two_parts,
            number,
        },
        part,
    )
}

/// Two nodes with the table `t`. The second is far from the only owner.
struct Regions {
    store: ClientStore,
    near: Client,
    far: [Client; 2],
    _nodes: [Server; 2],
}

impl Regions {
    async fn start() -> Self {
        let layout = Layout {
            delay_ms: 10,
            cut_objects: 0,
            ..Layout::TWO_NODES
        };
        let nodes = Server::nodes(layout).await;
        let near = nodes[0].connect().await;
        assert_eq!(answer(&near, "CREATE TABLE t (n int)").await, "");
        Self {
            store: ClientStore::new(nodes[0].cluster.store()),
            near,
            far: [nodes[1].connect().await, nodes[1].connect().await],
            _nodes: nodes,
        }
    }

    /// Lets the first far session release the lock. That stays pending until the result unlocks,
    /// because it keeps every commit from deleting the record.
    async fn release(&self, text: &str) -> Arc<dyn Locker> {
        let txn = self.store.begin(Begin::only_reading()).await.unwrap();
        let record = read_range(&*txn, (part(b'a'), part(b'z'))).await.unwrap();
        let locks = record
            .into_iter()
            .map(|(key, _)| lock_on(key, LockMode::ForUpdate));
        let request = LockRequest {
            locks: locks.collect(),
            watched: Vec::new(),
            wait: LockWait::Patiently,
            is_firm: true,
        };
        let obstacle = self.store.locker(LockerId { session: 1, scope: 1 }).unwrap();
        obstacle.lock(request).await.unwrap();
        self.far[0].batch_execute(text).await.unwrap();
        let tried = "SELECT pg_try_advisory_xact_lock(1)";
        assert_eq!(answer(&self.near, tried).await, "f", "{text} is pending");
        obstacle
    }
}

/// The answer to statements that wait for the release behind this obstacle.
async fn after_release(obstacle: Arc<dyn Locker>, client: &Client, text: &str) -> String {
    let mut answered = pin!(answer(client, text));
    let early = timeout(Duration::from_millis(100), &mut answered).await;
    assert!(early.is_err(), "{text} gives {early:?} before the release");
    obstacle.unlock_all().await;
    answered.await
}

#[tokio::test]
async fn a_node_sees_a_lock_free_while_its_release_is_under_way() {
    let regions = Regions::start().await;
    let [holder, other] = &regions.far;
    let tried = "SELECT pg_try_advisory_lock(1) AND pg_advisory_unlock(1)";
    let tried_for_transaction = "SELECT pg_try_advisory_xact_lock(1)";
    for (lock, release, check) in [
        ("lock", "SELECT pg_advisory_unlock(1)", tried),
        ("lock", "SELECT pg_advisory_unlock_all()", tried_for_transaction),
        (
            "lock_shared",
            "SELECT pg_advisory_unlock_shared(1)",
            tried_for_transaction,
        ),
        ("lock_shared", "DISCARD ALL", tried),
    ] {
        let take = format!("SELECT pg_try_advisory_{lock}(1)");
        assert_eq!(answer(holder, &take).await, "t");
        let obstacle = regions.release(release).await;
        let listed = format!(
            "{LISTED} AND pid = {}",
            answer(holder, "SELECT pg_backend_pid()").await
        );
        assert_eq!(answer(&regions.near, &listed).await, "1");
        assert_eq!(answer(other, &listed).await, "0");
        assert_eq!(after_release(obstacle, other, check).await, "t", "{release}");
    }
}

#[tokio::test]
async fn a_release_under_way_spares_the_next_lock_of_its_session() {
    let regions = Regions::start().await;
    let (holder, tried) = (&regions.far[0], "SELECT pg_try_advisory_lock(1)");
    assert_eq!(answer(holder, &format!("{NO_REPLAY}; {tried}")).await, "t");
    let obstacle = regions.release("SELECT pg_advisory_unlock(1)").await;
    assert_eq!(after_release(obstacle, holder, tried).await, "t");
    assert_eq!(answer(holder, WRITE).await, "");
    // This commit checks the record.
    assert_eq!(answer(holder, "INSERT INTO t VALUES (1)").await, "");
    assert_eq!(answer(&regions.near, tried).await, "f");
}

#[tokio::test]
async fn a_block_that_begins_during_a_release_can_lock_and_write() {
    let regions = Regions::start().await;
    for (held, release, session, taken) in [
        ("lock", "SELECT pg_advisory_unlock(1)", 0, "lock"),
        ("lock", "DISCARD ALL", 1, "lock_shared"),
        ("lock", "SELECT pg_advisory_unlock_all()", 1, "xact_lock"),
        ("lock_shared", "SELECT pg_advisory_unlock_shared(1)", 1, "lock"),
        ("lock_shared", "SELECT pg_advisory_unlock_all()", 0, "xact_lock"),
    ] {
        let [holder, next] = [0, session].map(|session| &regions.far[session]);
        let work = format!("SELECT pg_advisory_{held}(1); INSERT INTO t VALUES (1)");
        assert_eq!(answer(holder, &work).await, "");
        let obstacle = regions.release(release).await;
        assert_eq!(answer(next, NO_REPLAY).await, "");
        obstacle.unlock_all().await;
        let work = format!("SELECT pg_advisory_{taken}(1); {WRITE}");
        assert_eq!(answer(next, &work).await, "", "{held}, {taken}");
        assert_eq!(answer(next, "SELECT pg_advisory_unlock_all()").await, "");
    }
}

#[tokio::test]
async fn a_block_that_cannot_see_the_work_of_a_holder_commits_no_writes() {
    let mut sessions = Sessions::by_default().await;
    let work = "UPDATE t SET n = n + 1 WHERE id = 1; COMMIT";
    let shared = "SELECT pg_advisory_lock_shared(1)";
    let release = "SELECT pg_advisory_unlock_all()";
    for taken in [
        "SELECT pg_advisory_lock(1)",
        "SELECT pg_advisory_xact_lock(1)",
        "SAVEPOINT t; SELECT pg_advisory_lock(1); ROLLBACK TO t",
        "DO $$ BEGIN PERFORM pg_advisory_lock(1); RAISE 'undone'; EXCEPTION WHEN others THEN END $$",
    ] {
        // With a shared lock, the block releases last. That is harmless, unlike the other's end.
        for (other, held, own) in [
            ("a", "SELECT pg_advisory_lock(1)", release),
            ("a", shared, shared),
            ("b", shared, shared),
            ("b", "BEGIN; SELECT pg_advisory_xact_lock_shared(1)", shared),
        ] {
            let script = format!(
                "{other}: {held}
                 c: {NO_REPLAY}
                 c: {own}
                 {other}: {work}
                 {other}: {release}
                 c: {release}
                 c: {taken}
                 c: INSERT INTO t VALUES (5); COMMIT => error 40001
                 c: {release}"
            );
            sessions.run(&script).await;
        }
    }
}

#[tokio::test]
async fn a_release_in_an_old_block_stands_for_the_work_of_other_sessions() {
    by_default(
        "a: BEGIN; SELECT pg_advisory_lock(1)
         c: BEGIN; SELECT pg_try_advisory_lock(1) => f
         b: UPDATE t SET n = 11 WHERE id = 1
         a: SELECT pg_advisory_unlock(1); COMMIT => t
         c: SELECT pg_try_advisory_lock(1) => t
         c: SELECT n FROM t WHERE id = 1 => 11",
    )
    .await;
}

#[tokio::test]
async fn a_block_that_cannot_see_the_work_of_an_expired_holder_commits_no_writes() {
    let regions = Regions::start().await;
    let next = &regions.near;
    for taken in ["xact_lock", "xact_lock_shared", "lock"] {
        // A record without a stamp has expired.
        let txn = regions.store.begin(Begin::default()).await.unwrap();
        txn.put(part(b'h'), "a dead session".into()).await.unwrap();
        txn.commit().await.unwrap();
        assert_eq!(answer(next, NO_REPLAY).await, "");
        let work = format!("SELECT pg_advisory_{taken}(1); {WRITE}");
        assert_eq!(answer(next, &work).await, "error 40001", "{taken}");
    }
}

#[tokio::test]
async fn a_refused_session_lock_does_not_fail_the_holder() {
    let mut sessions = Sessions::by_default().await;
    for (id, (held, own, tried)) in (5..).zip([
        ("xact_lock", "", "lock"),
        ("xact_lock", "", "lock_shared"),
        ("xact_lock_shared", "", "lock"),
        ("xact_lock_shared", "SELECT pg_advisory_lock_shared(1)", "lock"),
        (
            "xact_lock_shared",
            "SELECT pg_advisory_xact_lock_shared(1)",
            "lock",
        ),
    ]) {
        let script = format!(
            "b: BEGIN; {own}
             a: BEGIN; SAVEPOINT s; ROLLBACK TO s; SELECT pg_advisory_{held}(1)
             b: SELECT pg_try_advisory_{tried}(1) => f
             b: SELECT pg_advisory_{tried}(1) => waits
             a: INSERT INTO t VALUES ({id}); COMMIT
             b resumes
             b: ROLLBACK; SELECT pg_advisory_unlock_all()"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_free_session_lock_advances_the_snapshot_to_its_last_holder() {
    let mut sessions = Sessions::by_default().await;
    for (id, (held, taken)) in (5..).zip([
        ("lock", "lock"),
        ("lock_shared", "lock"),
        ("xact_lock", "lock"),
        ("xact_lock_shared", "lock"),
        ("lock", "lock_shared"),
        ("xact_lock", "lock_shared"),
    ]) {
        let script = format!(
            "b: BEGIN; SELECT count(*) FROM child => 0
             a: SELECT pg_advisory_{held}(1); INSERT INTO t VALUES ({id})
             a: SELECT pg_advisory_unlock_all()
             b: SELECT pg_advisory_{taken}(1)
             b: SELECT max(id) FROM t; COMMIT => {id}
             b: SELECT pg_advisory_unlock_all()"
        );
        sessions.run(&script).await;
    }
}
