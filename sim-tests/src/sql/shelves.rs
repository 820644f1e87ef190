//! Shelves in a partitioned table, with labels that refer to them. Sessions add, move, fill and
//! remove shelves, while partitions are created, attached and detached (R36a). The default
//! partition has partitions of its own.
//!
//! ```text
//! in every snapshot: each shelf is in the partition for its id
//!                    ∀ label: ∃ shelf with label.shelf = shelf.id
//!                    Σ shelf.books + Σ ledger.books = 0
//! always: a cursor that locks returns each porter once or fails, while others move them
//! ```

pub(super) mod annex;

use std::time::Duration;

use meridian_sql::SqlResult;
use meridian_sql::error::state;
use rand::RngExt;
use rand::rngs::StdRng;

use super::Process;
use super::notes::Notes;
use super::session::{Level, Session, integer};
use crate::workload::Phase;

pub(super) const RULE: &str = "SQL: partitions keep their bounds, rows and references";

/// How many shelves there can be.
const SHELVES: u32 = 6;
/// The pause between two rounds of [`race`].
const PAUSE: Duration = Duration::from_millis(700);

pub(super) const SETUP: &str = "
    CREATE TABLE shelf (id int PRIMARY KEY, books int NOT NULL) PARTITION BY LIST (id);
    CREATE TABLE shelf_0 PARTITION OF shelf FOR VALUES IN (0, 1);
    CREATE TABLE shelf_rest PARTITION OF shelf DEFAULT PARTITION BY RANGE (id);
    CREATE TABLE shelf_low PARTITION OF shelf_rest FOR VALUES FROM (0) TO (4);
    CREATE TABLE shelf_far PARTITION OF shelf_rest FOR VALUES FROM (9) TO (10);
    CREATE TABLE label (id bigint PRIMARY KEY, shelf int NOT NULL REFERENCES shelf ON UPDATE CASCADE);
    CREATE TABLE ledger (books int NOT NULL);
    CREATE TABLE porter (floor int, name int, PRIMARY KEY (floor, name)) PARTITION BY LIST (floor);
    CREATE TABLE porter_low PARTITION OF porter FOR VALUES IN (0, 1);
    CREATE TABLE porter_high PARTITION OF porter DEFAULT;
    INSERT INTO porter VALUES (0, 0), (1, 1), (2, 2);";

/// The rows of a detached partition return to the default one.
pub(super) const CHANGES: &[&str] = &[
    "CREATE TABLE shelf_2 PARTITION OF shelf FOR VALUES IN (2)",
    "ALTER TABLE shelf DETACH PARTITION shelf_2; INSERT INTO shelf TABLE shelf_2; DROP TABLE shelf_2",
    "CREATE TABLE shelf_3 (books int NOT NULL, id int NOT NULL);
     WITH moved AS (DELETE FROM shelf WHERE id = 3 RETURNING books, id) INSERT INTO shelf_3 TABLE moved;
     ALTER TABLE shelf ATTACH PARTITION shelf_3 FOR VALUES IN (3)",
    "ALTER TABLE shelf DETACH PARTITION shelf_3;
     INSERT INTO shelf SELECT id, books FROM shelf_3; DROP TABLE shelf_3",
    "CREATE TABLE shelf_high PARTITION OF shelf_rest FOR VALUES FROM (4) TO (9)",
    "ALTER TABLE shelf_rest DETACH PARTITION shelf_high;
     INSERT INTO ledger SELECT books FROM shelf_high; DROP TABLE shelf_high",
    "DROP INDEX IF EXISTS shelf_books; CREATE INDEX shelf_books ON shelf (books)",
];

/// The errors of a change that the present partitions or rows rule out.
pub(super) const OBSTACLES: &[&str] = &[
    state::DUPLICATE_TABLE,
    state::UNDEFINED_TABLE,
    state::CHECK_VIOLATION,
    state::FOREIGN_KEY_VIOLATION,
    state::UNIQUE_VIOLATION,
    state::DEADLOCK_DETECTED,
];

/// One statement, so that it has one snapshot at both levels. A partition is named after its id.
const FAULTS: &str = "SELECT
    (SELECT count(*) FROM shelf_rest WHERE to_regclass('shelf_' || id) IS NOT NULL),
    (SELECT count(*) FROM label WHERE shelf NOT IN (SELECT id FROM shelf)),
    (SELECT sum(books) FROM (SELECT books FROM shelf UNION ALL TABLE ledger) entries)";

pub(super) async fn step(session: &mut Session, rng: &mut StdRng, notes: &Notes) -> SqlResult<()> {
    if session.level == Level::ReadCommitted && rng.random_bool(0.15) {
        return follow_porters(session, rng, notes).await;
    }
    let [id, other] = [(); 2].map(|()| rng.random_range(0..SHELVES));
    let text = match rng.random_range(0..11) {
        0..=2 => {
            let text = format!("INSERT INTO shelf VALUES ({id}, 0) ON CONFLICT DO NOTHING");
            session.write_slowly(&text).await?;
            // A wrong row is usually gone before the auditor looks.
            if let Some(what) = check(session).await? {
                notes.report(RULE, what);
            }
            return Ok(());
        }
        3 => format!("UPDATE shelf SET id = {other} WHERE id = {id}"),
        4 => format!(
            "WITH filled AS (UPDATE shelf SET books = books + 1 WHERE id = {id} RETURNING 1)
             INSERT INTO ledger SELECT -1 FROM filled"
        ),
        5..=7 => format!(
            "WITH gone AS (DELETE FROM shelf WHERE id = {id} RETURNING books)
             INSERT INTO ledger SELECT books FROM gone WHERE books > 0"
        ),
        8 => format!("INSERT INTO label VALUES ({}, {id})", rng.random::<u32>()),
        _ => format!("DELETE FROM label WHERE shelf IN ({id}, {other})"),
    };
    session.write(&text).await
}

/// Moves a porter to the next floor, and then fetches all while others do the same.
async fn follow_porters(session: &mut Session, rng: &mut StdRng, notes: &Notes) -> SqlResult<()> {
    let name = rng.random_range(0..3);
    let moving = format!("UPDATE porter SET floor = (floor + 1) % 4 WHERE name = {name}");
    session.run(&moving).await?;
    session.run("BEGIN").await?;
    session
        .run("DECLARE k CURSOR FOR SELECT name FROM porter ORDER BY name FOR UPDATE")
        .await?;
    session.think().await;
    let rows = session.run("FETCH ALL k").await?;
    if !rows.iter().filter_map(|row| row.first()?.as_int()).eq(0..3) {
        let what = format!("{} has fetched the porters {rows:?}", session.name);
        notes.report("SQL: a cursor follows its rows", what);
    }
    session.run("COMMIT").await.map(drop)
}

/// Creates the partition for a row that an open transaction has put into the default one, again and
/// again. The random changes rarely meet a writer in this order.
pub(super) async fn race(process: &Process) {
    let notes = &process.notes;
    let mut writer = Session::new("sql-shelves-writer", process, Level::Snapshot);
    let mut author = Session::new("sql-shelves-author", process, Level::Snapshot);
    author.node += 1;
    notes.ready().await;
    notes.changers.set(notes.changers.get() + 1);
    while process.control.phase.get() < Phase::Finish {
        match round(&mut writer, &mut author).await {
            Ok(None) => {}
            Ok(Some(what)) => notes.report(RULE, what),
            Err(error) => notes.judge("sql-shelves-race", &error, OBSTACLES),
        }
        writer.leave().await;
        tokio::time::sleep(PAUSE).await;
    }
    notes.changers.set(notes.changers.get() - 1);
}

async fn round(writer: &mut Session, author: &mut Session) -> SqlResult<Option<String>> {
    if integer(&author.run("SELECT count(to_regclass('shelf_9'))").await?, 0) > 0 {
        author
            .run("ALTER TABLE shelf DETACH PARTITION shelf_9; DROP TABLE shelf_9")
            .await?;
    }
    author.run("DELETE FROM shelf WHERE id = 9").await?;
    writer.run("BEGIN; INSERT INTO shelf VALUES (9, 0)").await?;
    author
        .run("CREATE TABLE shelf_9 PARTITION OF shelf FOR VALUES IN (9)")
        .await?;
    writer.commit().await?;
    check(writer).await
}

pub(super) async fn check(session: &mut Session) -> SqlResult<Option<String>> {
    let rows = session.run(FAULTS).await?;
    let [misplaced, orphans, books] = [0, 1, 2].map(|column| integer(&rows, column));
    Ok(((misplaced, orphans, books) != (0, 0, 0)).then(|| {
        format!(
            "{misplaced} shelves are misplaced, {orphans} labels have none, and the books add up to {books}"
        )
    }))
}
