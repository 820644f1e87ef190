//! Counters that are incremented without a retry loop.
//!
//! ```text
//! at the end: n = the increments whose clients were told "committed", plus some of those in doubt
//! always: `UPDATE … SET n = n + 1` never fails with 40001
//! always: a statement of READ COMMITTED finds the increments that were acknowledged before it
//! always: a cursor that locks returns each row once, while others change the primary keys
//! ```

use std::collections::BTreeMap;

use meridian_sql::error::state;
use meridian_sql::{Datum, SqlError, SqlResult};
use rand::RngExt;
use rand::rngs::StdRng;

use super::notes::Notes;
use super::session::{Level, Session, integer};

/// How many counters all processes increment. The others belong to `crowd`.
pub(super) const COUNTERS: i64 = 2;
pub(super) const INCREMENT: &str = "UPDATE counter SET n = n + 1 WHERE id = $1";

pub(super) const SETUP: &str = "
    CREATE TABLE counter (id int PRIMARY KEY, n int NOT NULL);
    INSERT INTO counter VALUES (0, 0), (1, 0), (2, 0), (3, 0);
    CREATE TABLE runner (place int PRIMARY KEY, name int NOT NULL);
    INSERT INTO runner VALUES (0, 0), (1, 1), (2, 2);";

pub(super) async fn step(session: &mut Session, rng: &mut StdRng, notes: &Notes) -> SqlResult<()> {
    if session.level == Level::ReadCommitted && rng.random_bool(0.2) {
        return follow_runners(session, notes).await;
    }
    let id = rng.random_range(0..COUNTERS);
    if session.level == Level::ReadCommitted && rng.random_bool(0.5) {
        return in_block(session, id, notes).await;
    }
    let result = match rng.random_bool(0.7) {
        true => {
            let result = session.repeat(INCREMENT, vec![Datum::Int8(id)]).await;
            // A node was lost before the commit, or while the engine replayed the statement.
            let is_lost = |error: &SqlError| {
                let has = |text: &Option<String>, part| text.as_ref().is_some_and(|text| text.contains(part));
                has(&error.detail, "was rolled back") || has(&error.hint, "could not finish")
            };
            if let Err(error) = &result
                && error.code == state::SERIALIZATION_FAILURE
                && !is_lost(error)
            {
                let what = format!("{}: {} {:?}", session.name, error.message, error.detail);
                notes.report("SQL: an increment never conflicts", what);
            }
            result.map(|_| ())
        }
        false => read_and_write(session, id).await,
    };
    notes.increments.add(id, &result);
    result
}

/// The client computes the new value. If the transaction is replayed on another one, it must not
/// commit.
async fn read_and_write(session: &mut Session, id: i64) -> SqlResult<()> {
    session.run("BEGIN").await?;
    let lock = match session.level {
        Level::Snapshot => "",
        Level::ReadCommitted => "FOR UPDATE",
    };
    let read = format!("SELECT n FROM counter WHERE id = {id} {lock}");
    let rows = if session.level == Level::ReadCommitted && id == 1 {
        // Others may increment it before the cursor locks it.
        session.run(&format!("DECLARE k CURSOR FOR {read}")).await?;
        session.think().await;
        session.run("FETCH k").await?
    } else {
        session.run(&read).await?
    };
    let next = integer(&rows, 0) + 1;
    let write = format!("UPDATE counter SET n = {next} WHERE id = {id}");
    session.run(&write).await?;
    session.run("COMMIT").await.map(|_| ())
}

/// Moves each runner to the next place, and then fetches them while others do the same.
async fn follow_runners(session: &mut Session, notes: &Notes) -> SqlResult<()> {
    session.run("UPDATE runner SET place = (place + 1) % 4").await?;
    session.run("BEGIN").await?;
    session
        .run("DECLARE k CURSOR FOR SELECT name FROM runner ORDER BY name FOR UPDATE")
        .await?;
    session.think().await;
    let rows = session.run("FETCH ALL k").await?;
    if !rows.iter().filter_map(|row| row.first()?.as_int()).eq(0..3) {
        let what = format!("{} has fetched the runners {rows:?}", session.name);
        notes.report("SQL: a cursor follows its rows", what);
    }
    session.run("COMMIT").await.map(|_| ())
}

/// Watches another counter before and after its increment.
async fn in_block(session: &mut Session, id: i64, notes: &Notes) -> SqlResult<()> {
    let other = (id + 1) % COUNTERS;
    session.run("BEGIN").await?;
    read_recent(session, other, notes).await?;
    session.repeat(INCREMENT, vec![Datum::Int8(id)]).await?;
    session.think().await;
    read_recent(session, other, notes).await?;
    let result = session.run("COMMIT").await.map(|_| ());
    notes.increments.add(id, &result);
    result
}

/// Reads a counter in a statement that takes a new snapshot.
pub(super) async fn read_recent(session: &mut Session, id: i64, notes: &Notes) -> SqlResult<()> {
    let least = notes.increments.acknowledged(id);
    let text = "SELECT n FROM counter WHERE id = $1";
    let rows = session.repeat(text, vec![Datum::Int8(id)]).await?;
    if !notes.may_miss_commits.get() && (rows.len() != 1 || integer(&rows, 0) < least) {
        let what = format!(
            "{}: counter {id} is {rows:?} after {least} increments",
            session.name
        );
        notes.report("SQL: a read sees what was acknowledged", what);
    }
    Ok(())
}

/// Compares the counters with what clients were told.
pub(super) async fn check_end(session: &mut Session, notes: &Notes) -> SqlResult<Option<String>> {
    let rows = session.run("SELECT id, n FROM counter").await?;
    let pair = |row: &Vec<Datum>| Some((row.first()?.as_int()?, row.get(1)?.as_int()?));
    let found: BTreeMap<i64, i64> = rows.iter().filter_map(pair).collect();
    Ok(notes.increments.refute(&found))
}
