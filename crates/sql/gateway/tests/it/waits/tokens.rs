//! A commit token holds for every attempt of its transaction (R22a).

use super::script::Sessions;
use crate::nodes::answer;

/// Leaves `a` in a COMMIT whose first attempt a lock of `b` has refused. Returns the question for
/// its outcome.
async fn refused_once(sessions: &mut Sessions) -> String {
    let script = "
        b: BEGIN; LOCK child IN SHARE MODE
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
            b: {change}; COMMIT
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
