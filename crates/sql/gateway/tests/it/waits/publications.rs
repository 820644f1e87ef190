//! Changes of publications pass writers, whose rows reach the existing slots.

use super::script::{Sessions, read_committed};
use crate::nodes::answer;

const NO_REPLAY: &str = "BEGIN; SAVEPOINT s; ROLLBACK TO s";
const CREATE_SLOT: &str = "SELECT slot_name FROM pg_create_logical_replication_slot('s', 'pgoutput', true)";
const COUNT_INSERTS: &str = "SELECT count(*) FROM pg_logical_slot_peek_binary_changes('s', NULL, NULL, \
    'proto_version', '1', 'publication_names', 'p') WHERE get_byte(data, 0) = ascii('I')";

#[tokio::test]
async fn a_publication_passes_a_writer_and_gets_all_its_rows() {
    let script = format!(
        "
        b: {CREATE_SLOT} => s
        a: {NO_REPLAY}; INSERT INTO t VALUES (5); CREATE TABLE x AS SELECT 1
        b: {NO_REPLAY}; CREATE PUBLICATION p FOR ALL TABLES
        c: INSERT INTO t VALUES (6); CREATE TABLE y (n int)
        c: {NO_REPLAY}; INSERT INTO y VALUES (1); SAVEPOINT early
        b: COMMIT
        a: INSERT INTO t VALUES (7)
        a: DELETE FROM t WHERE id = 7
        a: COMMIT
        b: {COUNT_INSERTS} => 3
        c: INSERT INTO y VALUES (2)
        c: ROLLBACK TO early; COMMIT
        b: {COUNT_INSERTS} => 4"
    );
    Sessions::read_committed().await.run(&script).await;
}

#[tokio::test]
async fn a_row_filter_passes_a_writer_and_judges_its_earlier_rows() {
    for earlier in ["CREATE PUBLICATION other", "CREATE PUBLICATION other FOR TABLE t"] {
        let script = format!(
            "
            b: {earlier}
            b: {CREATE_SLOT} => s
            a: {NO_REPLAY}; INSERT INTO t VALUES (5), (6)
            b: CREATE PUBLICATION p FOR TABLE t (id) WHERE (id > 5)
            a: COMMIT
            b: {COUNT_INSERTS} => 1"
        );
        Sessions::read_committed().await.run(&script).await;
    }
}

#[tokio::test]
async fn the_events_of_a_writer_name_the_new_domain_of_a_column() {
    let count_types = COUNT_INSERTS.replace("'I'", "'Y'");
    let script = format!(
        "
        b: CREATE DOMAIN amount AS int; CREATE PUBLICATION p FOR TABLE t
        b: {CREATE_SLOT} => s
        a: {NO_REPLAY}; INSERT INTO t VALUES (5)
        b: ALTER TABLE t ALTER n TYPE amount
        a: COMMIT
        b: {COUNT_INSERTS} => 1
        b: {count_types} => 1"
    );
    Sessions::by_default().await.run(&script).await;
}

#[tokio::test]
async fn a_row_filter_is_not_merged_with_the_drop_of_its_column() {
    let script = "
        a: CREATE TABLE item (id int PRIMARY KEY, n int)
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s; CREATE PUBLICATION p FOR TABLE item WHERE (n > 5)
        b: ALTER TABLE item DROP n
        a: COMMIT => error 40001";
    Sessions::by_default().await.run(script).await;
}

#[tokio::test]
async fn a_column_list_is_not_merged_with_a_change_that_voids_it() {
    for other in [
        "SET (publish_via_partition_root = false)",
        "ADD TABLES IN SCHEMA public",
        "DROP TABLE tree",
    ] {
        let script = format!(
            "
            a: CREATE TABLE tree (id int PRIMARY KEY, secret text) PARTITION BY HASH (id)
            a: CREATE PUBLICATION p FOR TABLE tree WITH (publish_via_partition_root)
            a: {NO_REPLAY}; ALTER PUBLICATION p SET TABLE tree (id)
            b: ALTER PUBLICATION p {other}
            a: COMMIT => error 40001"
        );
        Sessions::by_default().await.run(&script).await;
    }
}

#[tokio::test]
async fn a_selection_refuses_earlier_records_that_it_would_misread() {
    let swap = "INSERT INTO item VALUES (2); ALTER TABLE item RENAME shown TO other; \
        ALTER TABLE item RENAME secret TO shown; ALTER TABLE item RENAME other TO secret";
    // The record of the update lacks the large value, which the insert would need.
    for (writes, selection) in [
        (swap, "(id, shown)"),
        ("UPDATE item SET id = 2", "WHERE (id > 1)"),
    ] {
        let script = format!(
            "
            a: CREATE TABLE item (id int PRIMARY KEY, shown text, secret text)
            a: INSERT INTO item VALUES (1, repeat('ab', 50000)); CREATE PUBLICATION p FOR TABLE item
            a: {NO_REPLAY}; {writes}
            b: ALTER PUBLICATION p SET TABLE item {selection}
            a: COMMIT => error 40001"
        );
        Sessions::by_default().await.run(&script).await;
    }
}

#[tokio::test]
async fn an_update_into_a_row_filter_sends_its_unchanged_large_values() {
    let script = format!(
        "
        a: CREATE TABLE item (id int PRIMARY KEY, body text)
        a: INSERT INTO item SELECT n, repeat('ab', 50000) FROM generate_series(1, 2) n
        a: CREATE PUBLICATION p FOR TABLE item WHERE (id > 5)
        a: {CREATE_SLOT} => s
        a: UPDATE item SET id = 6 WHERE id = 1
        a: INSERT INTO item VALUES (2) ON CONFLICT (id) DO UPDATE SET id = 7
        a: {COUNT_INSERTS} AND length(data) > 100000 => 2"
    );
    Sessions::by_default().await.run(&script).await;
}

#[tokio::test]
async fn a_writer_with_a_token_passes_a_publication() {
    for mut sessions in [Sessions::by_default().await, Sessions::read_committed().await] {
        let script = format!("b: {CREATE_SLOT} => s\na: BEGIN; INSERT INTO t VALUES (5)");
        sessions.run(&script).await;
        let token = answer(sessions.client("a"), "SHOW meridian.commit_token").await;
        assert!(!token.starts_with("error"), "{token}");
        let script = format!(
            "
            b: CREATE PUBLICATION p FOR TABLE t
            a: COMMIT
            b: {COUNT_INSERTS} => 1"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn an_insert_with_an_unawaited_lock_passes_a_publication() {
    let script = format!(
        "
        b: CREATE TABLE item (id serial PRIMARY KEY)
        a: {CREATE_SLOT} => s
        b: BEGIN; INSERT INTO item DEFAULT VALUES
        a: CREATE PUBLICATION p FOR TABLE item
        b: SAVEPOINT s; ROLLBACK TO s; COMMIT
        a: {COUNT_INSERTS} => 1"
    );
    Sessions::with_far_owner().await.run(&script).await;
}

#[tokio::test]
async fn a_further_command_of_a_published_table_passes_its_writers() {
    let script = format!(
        "
        b: {CREATE_SLOT} => s
        b: CREATE PUBLICATION p FOR TABLE t WITH (publish = 'delete')
        a: {NO_REPLAY}; INSERT INTO t VALUES (5)
        b: ALTER PUBLICATION p SET (publish = 'insert, delete')
        a: COMMIT
        b: {COUNT_INSERTS} => 1"
    );
    Sessions::read_committed().await.run(&script).await;
}

#[tokio::test]
async fn no_update_that_a_subscriber_cannot_get_commits_after_its_publication() {
    for setup in [
        "CREATE TABLE x AS SELECT 1 AS n, '1'::json AS v",
        "CREATE TABLE x AS SELECT 1 AS n; CREATE PUBLICATION q FOR TABLE x WITH (publish = 'insert')",
    ] {
        let start = format!(
            "
            b: {setup}
            a: {NO_REPLAY}; UPDATE x SET n = 2
            c: {NO_REPLAY}; INSERT INTO x VALUES (3)
            b: CREATE PUBLICATION p FOR TABLE x"
        );
        let locking = format!("{start} => waits\na: COMMIT\nc: COMMIT\nb resumes");
        Sessions::read_committed().await.run(&locking).await;
        let optimistic = format!("{start}\na: COMMIT => error 40001\nc: COMMIT");
        Sessions::by_default().await.run(&optimistic).await;
    }
}

#[tokio::test]
async fn a_publication_passes_an_open_schema_change_and_gets_its_rows() {
    let mut sessions = Sessions::read_committed().await;
    let setup = format!("b: {CREATE_SLOT} => s\nb: CREATE SCHEMA other; CREATE PUBLICATION q FOR TABLE t");
    sessions.run(&setup).await;
    for (count, change) in (1..).zip([
        "ALTER PUBLICATION q DROP TABLE t",
        "LOCK TABLE t",
        "CREATE INDEX ON t (n)",
        "ALTER TABLE t ADD x int DEFAULT 1",
        "ALTER TABLE t REPLICA IDENTITY FULL",
        "ALTER TABLE child SET SCHEMA other",
        "DROP TABLE other.child",
        "ALTER PUBLICATION q ADD TABLE t",
    ]) {
        let script = format!(
            "
            a: {NO_REPLAY}; {change}; INSERT INTO t VALUES (10 + {count})
            b: CREATE PUBLICATION p FOR ALL TABLES
            a: COMMIT
            b: {COUNT_INSERTS} => {count}
            b: DROP PUBLICATION p"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_publication_waits_only_for_changes_whose_rows_it_could_not_send() {
    let script = format!(
        "
        b: {CREATE_SLOT} => s
        a: {NO_REPLAY}; TRUNCATE child
        b: CREATE PUBLICATION p FOR ALL TABLES WITH (publish = 'delete') => waits
        a: COMMIT
        b resumes
        a: {NO_REPLAY}; TRUNCATE child; INSERT INTO child VALUES (1)
        b: ALTER PUBLICATION p SET (publish = 'insert, update')
        a: COMMIT
        b: {COUNT_INSERTS} => 1
        a: {NO_REPLAY}; ALTER TABLE child REPLICA IDENTITY NOTHING; DELETE FROM child
        b: ALTER PUBLICATION p SET (publish = 'delete') => waits
        a: COMMIT
        b resumes"
    );
    Sessions::read_committed().await.run(&script).await;
}

#[tokio::test]
async fn a_publication_waits_for_a_table_lock_whose_holder_keeps_its_snapshot() {
    let script = format!(
        "
        a: {NO_REPLAY}; LOCK TABLE child
        b: CREATE PUBLICATION p FOR ALL TABLES => waits
        a: TRUNCATE child; INSERT INTO child VALUES (1)
        a: COMMIT
        b resumes"
    );
    Sessions::by_default().await.run(&script).await;
}

#[tokio::test]
async fn a_publication_keeps_the_rows_that_precede_the_removal_of_their_table() {
    let script = format!(
        "
        b: {CREATE_SLOT} => s
        b: CREATE SCHEMA other; CREATE PUBLICATION p FOR TABLES IN SCHEMA public
        a: {NO_REPLAY}; INSERT INTO t VALUES (5); ALTER PUBLICATION p SET TABLES IN SCHEMA other
        b: CREATE PUBLICATION q FOR ALL TABLES
        a: COMMIT
        b: {COUNT_INSERTS} => 1
        b: DROP PUBLICATION q; ALTER PUBLICATION p SET TABLE t
        a: {NO_REPLAY}; INSERT INTO t VALUES (6); ALTER PUBLICATION p DROP TABLE t
        a: INSERT INTO t VALUES (7)
        b: CREATE PUBLICATION q FOR ALL TABLES => waits
        a: COMMIT
        b resumes
        b: DROP PUBLICATION q; ALTER PUBLICATION p ADD TABLE t
        a: {NO_REPLAY}; ALTER PUBLICATION p DROP TABLE t; INSERT INTO t VALUES (8)
        a: ALTER PUBLICATION p ADD TABLE t
        b: CREATE PUBLICATION q FOR ALL TABLES => waits
        a: COMMIT
        b resumes
        b: {COUNT_INSERTS} => 2"
    );
    Sessions::read_committed().await.run(&script).await;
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
