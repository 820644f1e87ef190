//! Exclusion constraints and inverted indexes between transactions.

use super::script::{by_default, read_committed};

const NETS: &str = "a: CREATE TABLE net (n inet, EXCLUDE USING gist (n inet_ops WITH &&))";

#[tokio::test]
async fn the_second_of_two_overlapping_rows_cannot_commit() {
    let script = format!(
        "
        {NETS}
        a: BEGIN; INSERT INTO net VALUES ('10.0.0.0/8')
        b: BEGIN; INSERT INTO net VALUES ('10.1.2.3')
        c: BEGIN; INSERT INTO net VALUES ('192.168.0.0/16')
        a: COMMIT
        c: COMMIT"
    );
    let end = "c: SELECT count(*) FROM net => 2";
    by_default(&format!("{script}\nb: COMMIT => error 40001\n{end}")).await;
    // PostgreSQL lets the INSERT wait, and fail.
    if std::env::var_os("POSTGRES").is_none() {
        read_committed(&format!("{script}\nb: COMMIT => error 23P01\n{end}")).await;
    }
}

#[tokio::test]
async fn an_update_that_keeps_its_entry_conflicts_too() {
    // Both ranges have the same start, and lengths of the same magnitude.
    let script = "
        a: CREATE TABLE span (r int4range, EXCLUDE USING gist (r WITH &&))
        a: INSERT INTO span VALUES ('[1000,1600)')
        b: BEGIN; INSERT INTO span VALUES ('[1650,1660)')
        a: UPDATE span SET r = '[1000,1700)'
        b: COMMIT => error 40001
        c: SELECT count(*) FROM span => 1";
    by_default(script).await;
}

#[tokio::test]
async fn read_committed_waits_for_a_row_with_the_same_values() {
    let script = format!(
        "
        {NETS}
        a: BEGIN; INSERT INTO net VALUES ('10.0.0.0/8')
        b: BEGIN; INSERT INTO net VALUES ('10.0.0.0/8') ON CONFLICT DO NOTHING => waits
        a: COMMIT
        b resumes
        b: COMMIT; SELECT count(*) FROM net => 1"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn read_committed_waits_for_an_overlapping_range_only() {
    let script = "
        a: CREATE TABLE stay (r tsrange, EXCLUDE USING gist (r WITH &&))
        a: BEGIN; INSERT INTO stay VALUES ('[2030-01-01 10:00,2030-01-01 12:00)')
        c: BEGIN; INSERT INTO stay VALUES ('[2030-01-01 12:00,2030-01-01 13:00)')
        b: BEGIN; INSERT INTO stay VALUES ('[2030-01-01 09:00,2030-01-01 10:30)') => waits
        a: COMMIT
        b resumes => error 23P01
        b: ROLLBACK
        b: BEGIN; INSERT INTO stay VALUES ('[2030-01-01 12:59,)') => waits
        c: ROLLBACK
        b resumes
        b: COMMIT; SELECT count(*) FROM stay => 2";
    read_committed(script).await;
}

#[tokio::test]
async fn a_new_constraint_binds_open_writers() {
    let script = "
        b: BEGIN; INSERT INTO t VALUES (5, 10, 5)
        a: ALTER TABLE t ADD EXCLUDE (n WITH =)
        b: COMMIT => error 40001
        c: SELECT count(*) FROM t => 4";
    by_default(script).await;
}

#[tokio::test]
async fn writers_of_the_same_item_do_not_conflict() {
    // A transaction whose savepoint was used is not replayed.
    let script = "
        a: CREATE TABLE tagged (tags text[]); CREATE INDEX ON tagged USING gin (tags)
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s; INSERT INTO tagged VALUES ('{x,y}')
        b: BEGIN; SAVEPOINT s; ROLLBACK TO s; INSERT INTO tagged VALUES ('{x,y}')
        a: COMMIT
        b: COMMIT
        c: SELECT count(*) FROM tagged WHERE tags @> '{x}' => 2";
    by_default(script).await;
}
