//! Large objects beside other sessions.

use super::script::{Sessions, by_default, read_committed};
use crate::nodes::answer;

const CREATE: &str = "c: SELECT lo_from_bytea(7, 'abcdef') => 7";
const SHOW: &str = "c: SELECT encode(lo_get(7), 'escape')";

#[tokio::test]
async fn a_write_that_runs_again_begins_at_the_same_position() {
    let script = format!(
        "{CREATE}
        a: BEGIN; SELECT lo_put(7, 0, 'A')
        b: BEGIN; SELECT lo_open(7, 131072), lo_lseek(0, 2, 0) => 0|2
        b: SELECT lowrite(0, 'CD'), lo_tell(0) => waits
        {SHOW} => abcdef
        a: ROLLBACK
        b resumes => 2|4
        a: BEGIN; SELECT lo_open(7, 131072), lowrite(0, 'AB'), lo_tell(0) => waits
        b: COMMIT
        a resumes => 0|2|2
        a: COMMIT
        {SHOW} => ABCDef"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_replay_repeats_descriptors_and_new_oids() {
    let mut sessions = Sessions::by_default().await;
    sessions.run(CREATE).await;
    let oid = answer(sessions.client("a"), "BEGIN; SELECT lo_from_bytea(0, 'new')").await;
    let script = format!(
        "a: SELECT lo_open(7, 131072), lo_lseek(0, 2, 0) => 0|2
        a: SELECT lowrite(0, 'CD') => 2
        b: SELECT lo_put(7, 0, 'AB')
        a: COMMIT
        {SHOW} => ABCDef
        c: SELECT encode(lo_get({oid}), 'escape') => new"
    );
    sessions.run(&script).await;
    sessions.verify().await;
}

#[tokio::test]
async fn no_page_outlives_its_object() {
    let script = format!(
        "{CREATE}
        a: BEGIN; SELECT lo_put(7, 9000, 'far')
        b: SELECT lo_unlink(7) => 1
        a: COMMIT => error 40001
        c: SELECT count(*) FROM pg_largeobject => 0
        c: SELECT lo_create(7); SELECT lo_create(7) => error 23505
        c: BEGIN READ ONLY; SELECT lo_creat(-1) => error 25006"
    );
    by_default(&script).await;
}

/// PostgreSQL waits for none of them, and keeps the page beyond a truncation or an unlink.
#[tokio::test]
async fn every_change_of_an_object_waits_for_the_writer_of_another_page() {
    let mut sessions = Sessions::read_committed().await;
    for (change, result, pages) in [
        ("SELECT lo_put(7, 0, 'A')", "", "0 4"),
        ("SELECT lo_put(7, 11000, 'A')", "", "0 4 5"),
        ("SELECT lo_truncate(lo_open(7, 131072), 3)", "0", "0"),
        ("GRANT SELECT ON LARGE OBJECT 7 TO PUBLIC", "", "0 4"),
        ("ALTER LARGE OBJECT 7 OWNER TO pg_monitor", "", "0 4"),
        ("COMMENT ON LARGE OBJECT 7 IS 'seven'", "", "0 4"),
        ("SELECT lo_unlink(7)", "1", ""),
    ] {
        let script = format!(
            "{CREATE}
            a: BEGIN; SELECT lo_put(7, 9000, 'far')
            b: {change} => waits
            a: COMMIT
            b resumes => {result}
            c: SELECT pageno FROM pg_largeobject ORDER BY 1 => {pages}
            c: SELECT FROM pg_largeobject_metadata WHERE lo_unlink(oid) = 0"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn first_objects_do_not_conflict() {
    let script = "a: BEGIN; SAVEPOINT s; ROLLBACK TO s; SELECT lo_from_bytea(7, 'abcdef') => 7
        b: BEGIN; SAVEPOINT s; ROLLBACK TO s; SELECT lo_create(8) => 8
        a: COMMIT
        b: COMMIT";
    read_committed(script).await;
}

/// The reader is not in its first snapshot, and the second descriptor has another version.
#[tokio::test]
async fn a_reader_keeps_the_version_that_it_has_opened() {
    let read = |descriptor: i32| format!("encode(loread({descriptor}, 2), 'escape')");
    let (first, second, writer) = (read(0), read(1), read(2));
    let script = format!(
        "a: BEGIN; SELECT count(*) FROM t => 4
        {CREATE}
        a: SELECT lo_open(7, 262144), {first} => 0|ab
        b: SELECT lo_put(7, 0, 'ABCDEFGH')
        a: SELECT lo_open(7, 262144), lo_open(7, 393216) => 1|2
        a: SELECT {first}, {second}, {writer} => cd|AB|AB
        b: SELECT lo_put(7, 0, '1234')
        a: SELECT {second}, {writer}, lo_close(2) => CD|34|0
        b: SELECT lo_unlink(7) => 1
        a: SELECT {first}, {second}, lo_lseek(0, 0, 2), lo_lseek(1, 0, 2) => ef|EF|6|8
        a: INSERT INTO child VALUES (1, 1); COMMIT"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn objects_follow_their_roles_in_all_databases() {
    let mut sessions = Sessions::by_default().await;
    let setup = "a: CREATE ROLE ann; CREATE ROLE bob; CREATE ROLE eve
        a: CREATE DATABASE other";
    sessions.run(setup).await;
    sessions.move_b_to("other").await;
    let listed =
        "b: RESET ROLE; SELECT oid, lomowner::regrole, lomacl FROM pg_largeobject_metadata ORDER BY 1";
    let script = format!(
        "b: SET ROLE ann; SELECT lo_from_bytea(7, 'a'), lo_create(8) => 7|8
        b: GRANT SELECT ON LARGE OBJECT 7 TO bob; SET ROLE bob; SELECT lo_get(7) => \\x61
        b: SELECT lo_get(8) => error 42501
        b: SELECT lo_put(7, 0, 'b') => error 42501
        b: SELECT lo_open(7, 131072) => error 42501
        b: SELECT lo_unlink(7) => error 42501
        b: SELECT * FROM pg_largeobject => error 42501
        b: COMMENT ON LARGE OBJECT 7 IS 'mine' => error 42501
        b: ALTER LARGE OBJECT 7 OWNER TO bob => error 42501
        b: RESET ROLE
        a: DROP ROLE ann => error 2BP01
        a: DROP ROLE bob => error 2BP01
        b: DROP ROLE bob => error 2BP01
        a: ALTER ROLE ann RENAME TO amy
        b: REASSIGN OWNED BY amy TO eve
        {listed} => 7|eve|{{eve=rw/eve,bob=r/eve}} 8|eve|NULL
        a: DROP ROLE amy
        b: DROP OWNED BY bob; DROP ROLE bob
        b: SELECT lo_create(9); DROP OWNED BY eve; DROP ROLE eve => 9
        b: SELECT oid FROM pg_largeobject_metadata UNION ALL SELECT loid FROM pg_largeobject => 9
        a: SELECT count(*) FROM pg_largeobject_metadata => 0"
    );
    sessions.run(&script).await;
}
