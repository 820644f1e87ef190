//! A commit token holds for every attempt of its transaction (R22a).

use super::script::{Sessions, eventually};
use crate::embedded::Layout;
use crate::nodes::answer;
use crate::server::Server;

/// Leaves `a` in a COMMIT whose first attempt a lock of `b` has refused. Returns the question for
/// its outcome.
async fn refused_once(sessions: &mut Sessions) -> String {
    let script = "
        b: BEGIN; LOCK t IN SHARE MODE
        a: BEGIN; UPDATE t SET n = 0 WHERE id = 1; INSERT INTO child VALUES (7)";
    sessions.run(script).await;
    let token = answer(sessions.client("a"), "SHOW meridian.commit_token").await;
    sessions.run("a: COMMIT => waits").await;
    format!("SELECT meridian.outcome('{token}')")
}

#[tokio::test]
async fn a_commit_passes_a_change_that_commits_during_it() {
    for change in [
        "CREATE INDEX ON child (parent)",
        "CREATE PUBLICATION p FOR TABLE child",
    ] {
        let mut sessions = Sessions::by_default().await;
        let question = refused_once(&mut sessions).await;
        let script = format!(
            "
            c: {change}
            b: ROLLBACK
            a resumes
            b: {question} => committed
            b: SELECT n FROM t WHERE id = 1 => 0"
        );
        sessions.run(&script).await;
        sessions.verify().await;
    }
}

#[tokio::test]
async fn a_question_between_two_attempts_bars_the_second() {
    let mut sessions = Sessions::by_default().await;
    let question = refused_once(&mut sessions).await;
    let script = format!(
        "
        c: {question} => aborted
        b: ROLLBACK
        a resumes => error 40001
        b: {question} => aborted
        b: SELECT n FROM t WHERE id = 1 => 10"
    );
    sessions.run(&script).await;
}

#[tokio::test]
async fn an_addition_still_commutes_after_a_wait_for_a_lock() {
    let one_range = Layout {
        cut_objects: 0,
        ..Layout::TWO_NODES
    };
    let servers: [Server; 2] = Server::nodes(one_range).await;
    let (a, b) = (servers[0].connect().await, servers[1].connect().await);
    let observer = servers[0].connect().await;
    let table = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0)";
    a.batch_execute(table).await.unwrap();
    a.batch_execute("SET lock_timeout = '1min'").await.unwrap();
    let add = "UPDATE t SET n = n + 1 WHERE id = 1";
    for lock in ["LOCK t IN SHARE MODE", "SELECT FROM t FOR UPDATE"] {
        let begin = format!("BEGIN; {add}; SHOW meridian.commit_token");
        a.batch_execute(&begin).await.unwrap();
        b.batch_execute(add).await.unwrap();
        b.batch_execute(&format!("BEGIN; {lock}")).await.unwrap();
        let release = async {
            eventually(&observer, "SELECT bool_or(NOT granted) FROM pg_locks", "t").await;
            b.batch_execute("ROLLBACK").await.unwrap();
        };
        let (committed, ()) = tokio::join!(answer(&a, "COMMIT"), release);
        assert_eq!(committed, "", "{lock}");
    }
    assert_eq!(answer(&a, "SELECT n FROM t").await, "4");
}
