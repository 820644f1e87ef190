//! Batches of new rows in one table. A large one commits beneath an undo layer (R29b), while others
//! insert the same and neighbouring keys, read, and delete whole batches.
//!
//! ```text
//! in every snapshot: a batch has all its rows or none, by the table and by its index
//! in every snapshot: no two rows have the same id or code
//! at the end: a batch has the rows that were inserted and not deleted, as far as clients were told
//! ```

use std::collections::BTreeMap;

use meridian_sql::SqlResult;
use rand::RngExt;
use rand::rngs::StdRng;

use super::notes::Notes;
use super::session::{Row, Session, integer};

pub(super) const RULE: &str = "SQL: a large insert is seen as a whole, and takes no key twice";
/// Batches begin below this id.
const IDS: i64 = 240;
/// The distance of the ids of a batch, which leaves room for those of others.
const STRIDE: i64 = 2;
/// A row has three keys, so these exceed `commit_keys` in every large run.
const LARGE_ROWS: i64 = 6;

pub(super) const SETUP: &str = "
    CREATE TABLE bale (
        id int PRIMARY KEY, code int NOT NULL UNIQUE, batch int NOT NULL, size int NOT NULL, mark int);
    CREATE INDEX bale_batch ON bale (batch);";

pub(super) async fn step(session: &mut Session, rng: &mut StdRng, notes: &Notes) -> SqlResult<()> {
    if rng.random_bool(0.2)
        && let Some(what) = check(session).await?
    {
        notes.report(RULE, what);
    }
    let size = match rng.random_range(0..10) {
        0..2 => return delete(session, rng, notes).await,
        2..6 => 1,
        _ => LARGE_ROWS,
    };
    let first = match rng.random_bool(if size == 1 { 0.6 } else { 0.2 }) {
        true => (notes.newest_bale.get() + rng.random_range(0..LARGE_ROWS * STRIDE)) % IDS,
        false => rng.random_range(0..IDS),
    };
    if size > 1 {
        notes.newest_bale.set(first);
    }
    let batch = rng.random_range(1..i64::from(i32::MAX));
    let result = insert(session, rng, batch, first, size).await;
    notes.bales.add_amount(batch, size, &result);
    result
}

async fn insert(session: &mut Session, rng: &mut StdRng, batch: i64, first: i64, size: i64) -> SqlResult<()> {
    // With an offset, a row has the code of its neighbour.
    let offset = i64::from(rng.random_bool(0.2));
    let rows = (0..size).map(|row| first + row * STRIDE);
    let rows = Vec::from_iter(rows.map(|id| format!("{id},{},{batch},{size}", id + offset)));
    let begin = match rng.random_range(0..10) {
        // Its commit rolls back an undo layer that has a key in this range.
        0..2 => format!("BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT FROM bale WHERE id >= {first}"),
        // It deletes no key, but writes one that exists and must not be hidden.
        2 => format!(
            "BEGIN; UPDATE bale SET mark = {batch} WHERE id = (SELECT min(id) FROM bale WHERE id > {first})"
        ),
        3..7 => "BEGIN".to_owned(),
        _ => return write(session, rng, &rows).await,
    };
    session.run(&begin).await?;
    write(session, rng, &rows).await?;
    session.think().await;
    session.commit().await
}

/// Unlike INSERT, COPY does not lock its keys.
async fn write(session: &mut Session, rng: &mut StdRng, rows: &[String]) -> SqlResult<()> {
    if rng.random() {
        let copy = "COPY bale (id, code, batch, size) FROM STDIN (FORMAT csv)";
        return session.load(copy, &(rows.join("\n") + "\n")).await.map(drop);
    }
    let text = format!("INSERT INTO bale VALUES ({})", rows.join("), ("));
    session.run(&text).await.map(drop)
}

/// Deletes the batches that have a row among some ids.
async fn delete(session: &mut Session, rng: &mut StdRng, notes: &Notes) -> SqlResult<()> {
    let first = rng.random_range(0..4) * IDS / 4;
    let last = first + IDS / 4;
    let batches = format!("SELECT batch FROM bale WHERE id BETWEEN {first} AND {last}");
    let text = format!("BEGIN; DELETE FROM bale WHERE batch IN ({batches}) RETURNING batch");
    let deleted = session.run(&text).await?;
    let result = session.commit().await;
    for (batch, rows) in count(&deleted) {
        notes.bales.add_amount(batch, -rows, &result);
    }
    result
}

/// How often each value of the first column occurs.
fn count(rows: &[Row]) -> BTreeMap<i64, i64> {
    let mut counts = BTreeMap::new();
    for row in rows.chunks(1) {
        *counts.entry(integer(row, 0)).or_default() += 1;
    }
    counts
}

pub(super) async fn check(session: &mut Session) -> SqlResult<Option<String>> {
    for (setting, filter) in [("", ""), ("SET LOCAL enable_seqscan = off; ", "WHERE batch > 0")] {
        let text = format!("{setting}SELECT batch, size, id, code FROM bale {filter}");
        let rows = session.run(&text).await?;
        let counts = count(&rows);
        for (position, row) in rows.chunks(1).enumerate() {
            let [batch, size, id, code] = [0, 1, 2, 3].map(|column| integer(row, column));
            let found = counts[&batch];
            if found != size {
                return Ok(Some(format!("batch {batch} has {found} of {size} rows {filter}")));
            }
            let mut earlier = rows[..position].chunks(1);
            if earlier.any(|other| integer(other, 2) == id || integer(other, 3) == code) {
                return Ok(Some(format!("id {id} or code {code} is taken twice {filter}")));
            }
        }
    }
    Ok(None)
}

/// Compares the batches with what clients were told.
pub(super) async fn check_end(session: &mut Session, notes: &Notes) -> SqlResult<Option<String>> {
    let rows = session.run("SELECT batch FROM bale").await?;
    Ok(notes.bales.refute(&count(&rows)))
}
