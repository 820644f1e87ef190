//! Large, small and long transactions on one table. With the tiny thresholds of such a run, the
//! large ones spill and commit as layers, and storage validates the long ones.
//!
//! ```text
//! in every snapshot: sum(n) = LOTS × START, by the table and by its index
//! in every snapshot: there are LOTS shelves, though schema changes truncate and refill them
//! every acknowledged transaction has its voucher, and no refused one has
//! the rows of the ballast exist exactly if a transaction with them has its voucher
//! a long reader gets the same rows again, or 72000
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_sql::SqlResult;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::notes::Notes;
use super::session::{Session, integer};

pub(super) const RULE: &str = "SQL: a large transaction is seen as a whole, and loses no update";
const LOTS: i64 = 16;
const START: i64 = 100;
const BALLAST_ROWS: usize = 96;
/// The vouchers below this one belong to transactions with the ballast.
const FIRST_PLAIN_VOUCHER: i64 = 1 << 48;

pub(super) const SETUP: &str = "
    CREATE TABLE lot (id int PRIMARY KEY, n int NOT NULL, note text);
    CREATE INDEX lot_n ON lot (n);
    CREATE TABLE voucher (id bigint PRIMARY KEY);
    CREATE TABLE shelf (id int PRIMARY KEY);
    INSERT INTO shelf SELECT generate_series(1, 16);
    INSERT INTO lot SELECT id, 100 FROM generate_series(1, 16) AS id;";

pub(super) async fn step(session: &mut Session, rng: &mut StdRng, notes: &Notes) -> SqlResult<()> {
    let shares_tables = notes.large.get().is_some_and(|large| large.shares_tables);
    if shares_tables && rng.random_bool(0.9) {
        return shift(session, rng, notes).await;
    }
    match rng.random_range(0..20) {
        0 => read_long(session, rng, notes).await,
        1..8 => {
            let voucher = rng.random_range(FIRST_PLAIN_VOUCHER..i64::MAX);
            let result = gather(session, rng, Some(voucher)).await;
            notes.receipts.add(voucher, &result);
            result?;
            let found = session
                .run(&format!("SELECT count(*) FROM voucher WHERE id = {voucher}"))
                .await?;
            if integer(&found, 0) != 1 {
                notes.report(RULE, format!("{} misses its voucher {voucher}", session.name));
            }
            Ok(())
        }
        _ => move_one(session, rng).await,
    }
}

async fn add(session: &mut Session, rng: &mut StdRng, amount: i64) -> SqlResult<()> {
    let id = rng.random_range(1..=LOTS);
    let text = format!(
        "INSERT INTO lot VALUES ({id}, {amount}) ON CONFLICT (id) DO UPDATE SET n = lot.n + {amount}"
    );
    session.run(&text).await.map(drop)
}

/// Sometimes longer than the retention, and rarely so long that the transaction is suspended.
async fn linger(rng: &mut StdRng) {
    let max_ms = match rng.random_range(0..40) {
        0 => 7_000,
        1..3 => 3_000,
        _ => 80,
    };
    sleep(Duration::from_millis(rng.random_range(max_ms * 3 / 4..max_ms))).await;
}

/// A large transaction: takes 1 from many lots, and adds that to one.
pub(super) async fn gather(session: &mut Session, rng: &mut StdRng, voucher: Option<i64>) -> SqlResult<()> {
    let first = rng.random_range(1..=LOTS - 6);
    let some = format!("id BETWEEN {first} AND {}", first + 6);
    session.run("BEGIN").await?;
    let taken = session
        .run(&format!("UPDATE lot SET n = n - 1 WHERE {some} RETURNING 1"))
        .await?;
    if rng.random_bool(0.3) {
        let undone = format!(
            "SAVEPOINT s; UPDATE lot SET n = 0 WHERE {some}; DELETE FROM lot WHERE id = {first}; ROLLBACK TO s"
        );
        session.run(&undone).await?;
    }
    add(session, rng, i64::try_from(taken.len()).unwrap_or_default()).await?;
    if let Some(voucher) = voucher {
        session
            .run(&format!("INSERT INTO voucher VALUES ({voucher})"))
            .await?;
        linger(rng).await;
    }
    session.run("COMMIT").await.map(drop)
}

/// A large transaction on neighbouring lots, so that it often leaves those of another one alone.
async fn shift(session: &mut Session, rng: &mut StdRng, notes: &Notes) -> SqlResult<()> {
    let lots = if rng.random_bool(0.25) { 12 } else { 3 };
    let first = rng.random_range(1..=LOTS - lots + 1);
    let last = first + lots - 1;
    let take = format!("BEGIN; UPDATE lot SET n = n - 1 WHERE id BETWEEN {first} + 1 AND {last} RETURNING 1");
    let taken = session.run(&take).await?.len();
    let give = format!(
        "INSERT INTO lot VALUES ({first}, {taken}) ON CONFLICT (id) DO UPDATE SET n = lot.n + {taken}"
    );
    session.run(&give).await?;
    let mut voucher = rng.random_range(FIRST_PLAIN_VOUCHER..i64::MAX);
    if lots == 3 && rng.random_bool(0.2) {
        voucher = rng.random_range(1..FIRST_PLAIN_VOUCHER);
        // With these rows, the fold lasts until the next writer of its lots is published.
        let ballast = format!(
            "INSERT INTO voucher SELECT generate_series(-{BALLAST_ROWS}, -1) \
             ON CONFLICT (id) DO UPDATE SET id = excluded.id"
        );
        session.run(&ballast).await?;
    }
    let commit = format!("INSERT INTO voucher VALUES ({voucher}); COMMIT");
    let result = session.run(&commit).await.map(drop);
    notes.receipts.add(voucher, &result);
    result
}

/// A small transaction: moves a whole lot or a part of it to another one.
async fn move_one(session: &mut Session, rng: &mut StdRng) -> SqlResult<()> {
    // One lot is hot, so that updates meet its deletion.
    let id = if rng.random_bool(0.7) {
        1
    } else {
        rng.random_range(1..=LOTS)
    };
    session
        .run(&format!(
            "INSERT INTO lot VALUES ({id}, 0) ON CONFLICT DO NOTHING"
        ))
        .await?;
    let take = match rng.random_bool(0.3) {
        true => format!("DELETE FROM lot WHERE id = {id} RETURNING n"),
        false => format!("UPDATE lot SET n = n - 7 WHERE id = {id} RETURNING 7"),
    };
    session.run("BEGIN").await?;
    let amount = integer(&session.run(&take).await?, 0);
    add(session, rng, amount).await?;
    if rng.random_bool(0.3) && take.starts_with("UPDATE") {
        linger(rng).await;
    }
    session.run("COMMIT").await.map(drop)
}

/// Reads through a cursor and again later, in a snapshot that outlives the retention.
async fn read_long(session: &mut Session, rng: &mut StdRng, notes: &Notes) -> SqlResult<()> {
    const ALL: &str = "SELECT id, n FROM lot WHERE n % 1000 <> 999 ORDER BY id";
    session.run("BEGIN ISOLATION LEVEL REPEATABLE READ").await?;
    let first = session.run(ALL).await?;
    let mut fetched = session
        .run(&format!("DECLARE c CURSOR FOR {ALL}; FETCH 3 FROM c"))
        .await?;
    sleep(Duration::from_millis(rng.random_range(2_000..4_000))).await;
    fetched.extend(session.run("FETCH ALL FROM c").await?);
    let again = session.run(ALL).await?;
    let [first, fetched, again] = [first, fetched, again].map(|rows| format!("{rows:?}"));
    if first != fetched || first != again {
        let what = format!("{} reads {first}, then {fetched} and {again}", session.name);
        notes.report("SQL: a pinned read is exact or refused", what);
    }
    session.run("COMMIT").await.map(drop)
}

pub(super) async fn check(session: &mut Session) -> SqlResult<Option<String>> {
    // No index has `note`, so the last filter needs the rows of its entries.
    for (setting, filter) in [
        ("", ""),
        ("", "WHERE n > -1000000"),
        (
            "SET LOCAL enable_seqscan = off; ",
            "WHERE n > -1000000 AND note IS NULL",
        ),
    ] {
        let sum = integer(
            &session
                .run(&format!("{setting}SELECT sum(n)::bigint FROM lot {filter}"))
                .await?,
            0,
        );
        if sum != LOTS * START {
            return Ok(Some(format!(
                "the lots have {sum} instead of {} {filter}",
                LOTS * START
            )));
        }
    }
    let shelves = integer(&session.run("SELECT count(*) FROM shelf").await?, 0);
    Ok((shelves != LOTS).then(|| format!("there are {shelves} shelves instead of {LOTS}")))
}

/// Compares the receipts with what clients were told.
pub(super) async fn check_end(session: &mut Session, notes: &Notes) -> SqlResult<Option<String>> {
    let rows = session.run("SELECT id FROM voucher").await?;
    let ids = rows.chunks(1).map(|row| integer(row, 0));
    let found: BTreeMap<i64, i64> = ids.filter(|id| *id > 0).map(|id| (id, 1)).collect();
    let ballast = rows.len() - found.len();
    let has_ballast = found.keys().any(|voucher| *voucher < FIRST_PLAIN_VOUCHER);
    let expected = if has_ballast { BALLAST_ROWS } else { 0 };
    if ballast != expected {
        return Ok(Some(format!(
            "the ballast has {ballast} rows instead of {expected}"
        )));
    }
    Ok(notes.receipts.refute(&found))
}
