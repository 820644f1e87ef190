//! Single rows and bulk loads into a table that is often empty. Each transaction also counts its
//! rows, in a row of its own, so that only the table itself can cause conflicts.
//!
//! ```text
//! in every snapshot: the table has as many rows as were counted
//! ```

use std::fmt::Write;

use meridian_sql::SqlResult;
use rand::RngExt;
use rand::rngs::StdRng;

use super::session::{Session, integer};

/// How many rows a load has: enough for a bulk load.
const ROWS: u32 = 8;

pub(super) const SETUP: &str = "
    CREATE TABLE pile (id bigint PRIMARY KEY);
    CREATE TABLE counted (id bigint PRIMARY KEY, n int NOT NULL);";

pub(super) async fn step(session: &mut Session, rng: &mut StdRng) -> SqlResult<()> {
    let id = u64::from(rng.random::<u32>()) * 100;
    let count = |n: u32| format!("INSERT INTO counted VALUES ({id}, {n})");
    match rng.random_range(0..6) {
        0 | 1 => {
            let text = format!("BEGIN; INSERT INTO pile VALUES ({id}); {}; COMMIT", count(1));
            session.run(&text).await?;
        }
        2 | 3 => {
            session.run(&format!("BEGIN; {}", count(ROWS))).await?;
            let mut data = String::new();
            for row in 0..u64::from(ROWS) {
                // Writing to a string does not fail.
                let _ = writeln!(data, "{}", id + row);
            }
            session.load("COPY pile FROM STDIN", &data).await?;
            session.run("COMMIT").await?;
        }
        _ => {
            session
                .run("BEGIN; DELETE FROM pile; DELETE FROM counted; COMMIT")
                .await?;
        }
    }
    Ok(())
}

pub(super) async fn check(session: &mut Session) -> SqlResult<Option<String>> {
    let rows = session
        .run("SELECT (SELECT count(*) FROM pile), (SELECT coalesce(sum(n), 0)::bigint FROM counted)")
        .await?;
    let (found, counted) = (integer(&rows, 0), integer(&rows, 1));
    Ok((found != counted).then(|| format!("{found} rows, of which {counted} were counted")))
}
