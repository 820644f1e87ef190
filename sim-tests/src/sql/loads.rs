//! COPY into a table that was emptied in the same transaction. It is a bulk load.
//!
//! ```text
//! in every snapshot: the table is empty, or has all rows of one COPY
//! after the first COPY: it is never empty again, while clocks keep their bounds
//! a long value is that of its COPY, also after an update has kept it
//! ```

use std::fmt::Write;

use meridian_sql::SqlResult;
use rand::RngExt;
use rand::rngs::StdRng;

use super::notes::Notes;
use super::session::{Session, integer};

/// How many rows each COPY has.
const ROWS: i64 = 12;
/// In one of so many batches, the first row has a value that is compressed and stored out of line.
const LONG_EVERY: u32 = 4;
/// How often that value repeats the number of its batch.
const REPEATS: usize = 450;

pub(super) const SETUP: &str = "CREATE TABLE load (id int PRIMARY KEY, batch bigint NOT NULL, body text);";

pub(super) async fn step(session: &mut Session, rng: &mut StdRng, notes: &Notes) -> SqlResult<()> {
    // Another client may be between its COPY and the end of its commit.
    let is_loaded = notes.is_loaded.get() && !notes.may_miss_commits.get();
    if let Some(what) = check(session, is_loaded).await? {
        notes.report("SQL: COPY is seen as a whole", what);
    }
    let batch = rng.random::<u32>();
    let has_long = batch.is_multiple_of(LONG_EVERY);
    let mut data = String::new();
    for id in 0..ROWS {
        let body = match has_long && id == 0 {
            true => format!("{batch} ").repeat(REPEATS),
            false => "\\N".to_owned(),
        };
        // Writing to a string does not fail.
        let _ = writeln!(data, "{id}\t{batch}\t{body}");
    }
    session.run("BEGIN; TRUNCATE load").await?;
    session.load("COPY load FROM STDIN", &data).await?;
    session.run("COMMIT").await?;
    notes.is_loaded.set(true);
    if has_long {
        session
            .run("UPDATE load SET body = lower(body) WHERE id = 0")
            .await?;
    }
    Ok(())
}

/// `is_loaded`: a COPY was committed before the session's snapshot.
pub(super) async fn check(session: &mut Session, is_loaded: bool) -> SqlResult<Option<String>> {
    let body = format!(
        "CASE WHEN id = 0 AND batch % {LONG_EVERY} = 0 THEN repeat(batch::text || ' ', {REPEATS}) END"
    );
    let wrong = format!("count(*) FILTER (WHERE body IS DISTINCT FROM {body})");
    let text = format!("SELECT count(*), count(DISTINCT batch), {wrong} FROM load");
    let rows = session.run(&text).await?;
    if integer(&rows, 2) > 0 {
        return Ok(Some("a long value is not that of its COPY".to_owned()));
    }
    let (count, batches) = (integer(&rows, 0), integer(&rows, 1));
    let is_right = (count, batches) == (ROWS, 1) || (count == 0 && !is_loaded);
    Ok((!is_right).then(|| format!("{count} rows of {batches} COPYs instead of {ROWS} of one")))
}
