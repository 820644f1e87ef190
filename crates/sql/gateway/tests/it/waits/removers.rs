//! Every way to meet a duplicate key waits for a transaction that is deleting it.

use bytes::Bytes;
use futures::SinkExt;

use super::script::{Sessions, eventually, read_committed};
use crate::nodes::answer;

#[tokio::test]
async fn do_nothing_waits_for_a_deletion_but_for_no_mere_lock() {
    let script = "
        a: BEGIN; SELECT FROM t WHERE id = 1 FOR UPDATE
        b: INSERT INTO t VALUES (1) ON CONFLICT DO NOTHING RETURNING id
        a: DELETE FROM t WHERE id = 2
        b: INSERT INTO t VALUES (2) ON CONFLICT DO NOTHING RETURNING id => waits
        a: ROLLBACK
        b resumes
        a: BEGIN; DELETE FROM t WHERE id = 2
        b: BEGIN; INSERT INTO t (id, u) VALUES (1, 1), (7, 2), (8, 8) ON CONFLICT DO NOTHING RETURNING id => waits
        a: INSERT INTO t VALUES (8); COMMIT
        b resumes => 7
        b: COMMIT";
    read_committed(script).await;
}

#[tokio::test]
async fn deferrable_keys_wait_for_a_deletion() {
    let mut sessions = Sessions::read_committed().await;
    let table = "a: CREATE TABLE d (u int UNIQUE INITIALLY DEFERRED); INSERT INTO d VALUES (1)";
    sessions.run(table).await;
    for statements in [
        "INSERT INTO d VALUES (1)",
        "BEGIN; INSERT INTO d VALUES (1); COMMIT",
        "BEGIN; INSERT INTO d VALUES (1); SET CONSTRAINTS ALL IMMEDIATE; COMMIT",
        "BEGIN; SET CONSTRAINTS ALL IMMEDIATE; INSERT INTO d VALUES (1); COMMIT",
    ] {
        for (end, result) in [("ROLLBACK", "error 23505"), ("COMMIT", "")] {
            let script = format!(
                "
                a: BEGIN; DELETE FROM d
                b: {statements} => waits
                a: {end}
                b resumes => {result}
                b: ROLLBACK; SELECT count(*) FROM d => 1"
            );
            sessions.run(&script).await;
        }
    }
}

#[tokio::test]
async fn copy_waits_for_a_deletion() {
    let sessions = Sessions::read_committed().await;
    let [a, b, c] = ["a", "b", "c"].map(|name| sessions.client(name));
    let pid = answer(b, "SELECT pg_backend_pid()").await;
    let is_blocked = format!("SELECT cardinality(pg_blocking_pids({pid}))");
    for begin in ["SELECT", "BEGIN"] {
        for (end, copied) in [("ROLLBACK", None), ("COMMIT", Some(2))] {
            a.batch_execute("DELETE FROM t WHERE id = 9").await.unwrap();
            a.batch_execute("BEGIN; DELETE FROM t WHERE id = 1")
                .await
                .unwrap();
            b.batch_execute(begin).await.unwrap();
            let copy = async {
                let mut sink = Box::pin(b.copy_in("COPY t (id) FROM STDIN").await.unwrap());
                sink.send(Bytes::from_static(b"9\n1\n")).await.unwrap();
                sink.as_mut().finish().await.ok()
            };
            let remove = async {
                eventually(c, &is_blocked, "1").await;
                a.batch_execute(end).await.unwrap();
            };
            assert_eq!(tokio::join!(copy, remove).0, copied, "{begin}, {end}");
            b.batch_execute("COMMIT").await.unwrap();
        }
        assert_eq!(answer(c, "SELECT id FROM t ORDER BY id").await, "1 2 3 4 9");
    }
}
