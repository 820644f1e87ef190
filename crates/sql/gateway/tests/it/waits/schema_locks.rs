//! Crosses schema changes with the modes of LOCK TABLE. `schema_locks.txt` has the verdicts.

use super::script::Sessions;

const MODES: [&str; 8] = [
    "ACCESS SHARE",
    "ROW SHARE",
    "ROW EXCLUSIVE",
    "SHARE UPDATE EXCLUSIVE",
    "SHARE",
    "SHARE ROW EXCLUSIVE",
    "EXCLUSIVE",
    "ACCESS EXCLUSIVE",
];

/// Runs each statement while another session holds all modes that it passes, and at first also the
/// weakest one that it waits for. A request that conflicts with that one conflicts with the others.
async fn cross(mut sessions: Sessions, is_postgres: bool) {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/waits/schema_locks.txt");
    let cases = std::fs::read_to_string(path).unwrap();
    for line in cases
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        let [verdicts, relation, statement] = line.split(" | ").collect::<Vec<_>>()[..] else {
            sessions.run(&format!("b: {line}")).await;
            continue;
        };
        let waits = |verdict| verdict == 'X' || verdict == if is_postgres { 'p' } else { 'm' };
        let locks = |is_awaited: bool| {
            let modes = MODES.iter().zip(verdicts.chars());
            modes
                .filter(move |(_, verdict)| waits(*verdict) == is_awaited)
                .map(move |(mode, _)| format!("LOCK {relation} IN {mode} MODE;"))
        };
        let passed: String = locks(false).collect();
        // PostgreSQL's concurrent commands wait for the transaction of a holder, not for its lock.
        let release = if is_postgres && statement.contains("CONCURRENTLY") {
            "ROLLBACK"
        } else {
            "ROLLBACK TO s"
        };
        let change = match locks(true).next() {
            Some(lock) => format!("a: SAVEPOINT s; {lock}\nb: {statement} => waits\na: {release}\nb resumes"),
            None => format!("b: {statement}"),
        };
        sessions
            .run(&format!("a: BEGIN; {passed}\n{change}\na: ROLLBACK"))
            .await;
    }
}

#[tokio::test]
async fn schema_changes_wait_for_table_locks_by_default() {
    cross(Sessions::by_default().await, false).await;
}

#[tokio::test]
async fn schema_changes_wait_for_table_locks_under_read_committed() {
    cross(
        Sessions::read_committed().await,
        std::env::var("POSTGRES").is_ok(),
    )
    .await;
}
