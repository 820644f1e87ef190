//! Changes of publications pass writers, for which a new slot waits.

use super::script::{Sessions, eventually, read_committed};
use crate::nodes::answer;

const NO_REPLAY: &str = "BEGIN; SAVEPOINT s; ROLLBACK TO s";
const CREATE_SLOT: &str = "SELECT slot_name FROM pg_create_logical_replication_slot('s', 'pgoutput', true)";
const COUNT_INSERTS: &str = "SELECT count(*) FROM pg_logical_slot_peek_binary_changes('s', NULL, NULL, \
    'proto_version', '1', 'publication_names', 'p') WHERE get_byte(data, 0) = ascii('I')";

async fn ask_for_token(sessions: &Sessions, name: &str) {
    let token = answer(sessions.client(name), "SHOW meridian.commit_token").await;
    assert!(!token.starts_with("error"), "{token}");
}

#[tokio::test]
async fn the_slot_waits_for_a_writer_and_the_publication_does_not() {
    let script = format!(
        "
        a: {NO_REPLAY}; INSERT INTO t VALUES (5); CREATE TABLE x AS SELECT 1
        b: BEGIN; CREATE PUBLICATION p FOR TABLE t; CREATE PUBLICATION q FOR ALL TABLES
        c: INSERT INTO t VALUES (6)
        b: COMMIT
        b: {CREATE_SLOT} => waits
        c: INSERT INTO t VALUES (7)
        a: COMMIT
        b resumes => s
        a: INSERT INTO t VALUES (8)
        b: {COUNT_INSERTS} => 1"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_new_slot_fails_no_optimistic_writer_with_a_token() {
    let mut sessions = Sessions::by_default().await;
    let script = "
        a: BEGIN; INSERT INTO t VALUES (5)
        c: BEGIN; SELECT count(*) FROM t => 4
        b: CREATE PUBLICATION p FOR TABLE t";
    sessions.run(script).await;
    ask_for_token(&sessions, "a").await;
    ask_for_token(&sessions, "c").await;
    let commit = async {
        let waits = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'relation'";
        eventually(sessions.client("a"), waits, "1").await;
        assert_eq!(answer(sessions.client("a"), "COMMIT").await, "");
    };
    let (created, ()) = tokio::join!(answer(sessions.client("b"), CREATE_SLOT), commit);
    assert_eq!(created, "s");
    // The slot has not waited for the reader, whose snapshot is older than the publication.
    let script = format!(
        "
        c: INSERT INTO t VALUES (6); COMMIT
        b: {COUNT_INSERTS} => 1
        b: SELECT pg_drop_replication_slot('s')
        b: ALTER PUBLICATION p ADD TABLE child
        a: BEGIN; INSERT INTO t VALUES (7)"
    );
    sessions.run(&script).await;
    // This writer has the newest catalog, but its snapshot precedes the fences.
    ask_for_token(&sessions, "a").await;
    let script = format!(
        "
        b: {CREATE_SLOT} => s
        a: COMMIT
        b: {COUNT_INSERTS} => 1"
    );
    sessions.run(&script).await;
}

#[tokio::test]
async fn a_writer_that_the_slot_cannot_wait_for_is_replayed() {
    let script = format!(
        "
        a: BEGIN; INSERT INTO t VALUES (5)
        b: CREATE PUBLICATION p FOR TABLE t
        b: BEGIN; LOCK child
        c: BEGIN; LOCK child => waits
        b: {CREATE_SLOT} => s
        b: ROLLBACK
        c resumes
        c: ROLLBACK
        a: COMMIT
        b: {COUNT_INSERTS} => 1"
    );
    Sessions::by_default().await.run(&script).await;
}

#[tokio::test]
async fn the_members_and_the_options_of_a_publication_have_their_own_locks() {
    let script = format!(
        "
        c: CREATE PUBLICATION p
        a: {NO_REPLAY}; ALTER PUBLICATION p ADD TABLE t
        b: {NO_REPLAY}; ALTER PUBLICATION p SET (publish = 'insert')
        c: {NO_REPLAY}; ALTER PUBLICATION p ADD TABLE child => waits
        a: COMMIT
        c resumes
        b: COMMIT
        c: COMMIT
        c: SELECT count(*) FROM pg_publication_rel, pg_publication WHERE NOT pubupdate => 2
        a: BEGIN; DROP PUBLICATION p
        b: {NO_REPLAY}; ALTER PUBLICATION p DROP TABLE t => waits
        a: COMMIT
        b resumes => error 42704
        b: ROLLBACK
        a: BEGIN; CREATE PUBLICATION p FOR TABLE child
        b: {NO_REPLAY}; ALTER TABLE child SET UNLOGGED => waits
        a: COMMIT
        b resumes => error 55000"
    );
    read_committed(&script).await;
}
