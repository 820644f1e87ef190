//! Additions, which owners repeat on newer values (R26): to a number with bounds, and to a counter
//! that serves as a mutex for two lamps.
//!
//! ```text
//! in every snapshot: 0 ≤ n ≤ LIMIT, and a lamp is on
//! at the end: n = the additions whose clients were told "committed", plus some of those in doubt
//! ```

use std::collections::BTreeMap;

use meridian_sql::{Datum, SqlResult};
use rand::RngExt;
use rand::rngs::StdRng;

use super::notes::Notes;
use super::session::{Session, integer};

/// The upper bound in the CHECK constraint.
const LIMIT: i64 = 5;

pub(super) const RULE: &str = "SQL: additions count once, within their bounds and their mutex";

pub(super) const SETUP: &str = "
    CREATE TABLE stock (id int PRIMARY KEY, n int NOT NULL CHECK (n >= 0 AND n <= 5), name text);
    INSERT INTO stock VALUES (0, 0, 'bolts');
    CREATE TABLE mutex (id int PRIMARY KEY, n bigint NOT NULL);
    INSERT INTO mutex VALUES (0, 0);
    CREATE TABLE lamp (id int PRIMARY KEY, is_on boolean NOT NULL);
    INSERT INTO lamp VALUES (0, true), (1, true);";

pub(super) async fn step(session: &mut Session, rng: &mut StdRng, notes: &Notes) -> SqlResult<()> {
    match rng.random_range(0..10) {
        0..6 => add(session, rng, notes).await,
        6..9 => switch(session, rng.random_range(0..2)).await,
        // An ordinary write, on which no addition may build as if it had not happened.
        _ => {
            let text = "UPDATE stock SET n = 1 + n * 1 WHERE name = 'bolts'";
            let result = session.run(text).await.map(|_| ());
            notes.stock.add_amount(0, 1, &result);
            result
        }
    }
}

async fn add(session: &mut Session, rng: &mut StdRng, notes: &Notes) -> SqlResult<()> {
    let amount = rng.random_range(1..=3) * if rng.random() { 1 } else { -1 };
    let text = "UPDATE stock SET n = n + $1::int WHERE id = 0";
    let result = session.repeat(text, vec![Datum::Int8(amount)]).await.map(|_| ());
    notes.stock.add_amount(0, amount, &result);
    result?;
    // The next addition may bring it back within its bounds before the auditor comes.
    if let Some(what) = check(session).await? {
        notes.report(RULE, what);
    }
    Ok(())
}

/// Switches a lamp if the other one is on. Once both are off they stay so, for the auditor.
async fn switch(session: &mut Session, lamp: u32) -> SqlResult<()> {
    session
        .run("BEGIN; UPDATE mutex SET n = n + 1 WHERE id = 0")
        .await?;
    let other = format!("SELECT is_on::int FROM lamp WHERE id = {}", 1 - lamp);
    if integer(&session.run(&other).await?, 0) == 1 {
        session.think().await;
        let text = format!("UPDATE lamp SET is_on = NOT is_on WHERE id = {lamp}");
        session.run(&text).await?;
    }
    session.run("COMMIT").await.map(|_| ())
}

pub(super) async fn check(session: &mut Session) -> SqlResult<Option<String>> {
    let text = "SELECT n::int, (SELECT count(*) FROM lamp WHERE is_on) FROM stock";
    let rows = session.run(text).await?;
    Ok(match (integer(&rows, 0), integer(&rows, 1)) {
        (_, 0) => Some("both lamps are off".to_owned()),
        (0..=LIMIT, _) => None,
        (n, _) => Some(format!("the stock is {n}")),
    })
}

/// Compares the stock with what clients were told.
pub(super) async fn check_end(session: &mut Session, notes: &Notes) -> SqlResult<Option<String>> {
    let n = integer(&session.run("SELECT n::int FROM stock").await?, 0);
    Ok(notes.stock.refute(&BTreeMap::from([(0, n)])))
}
