//! A cascade that locks a row sooner than PostgreSQL, and so has to give way. There the mover
//! reaches the second bolt only after the trigger for the first rack, which waits for the fitter.
//!
//! ```text
//! fitter ── tally ─────────────────────────────── second bolt ── COMMIT
//! mover  ────────── both racks, both bolts, tally ── waits ── gives way ── runs again ── COMMIT
//!
//! without faults: neither gets 40P01 or 40001
//! in every snapshot: each bolt is at its rack, and tally = 2 × moves + turns of the second bolt
//! ```

use std::time::Duration;

use futures::future::join;
use meridian_sql::SqlResult;
use meridian_sql::error::state;
use rand::RngExt;
use tokio::time::sleep;

use super::Process;
use super::session::{Level, Session, integer};
use crate::workload::Phase;

const NO_DEADLOCK: &str = "SQL: the order of a statement's locks causes no deadlock";
const NO_LOSS: &str = "SQL: a statement that gives way loses no update, and does not fail";

const PAUSE: Duration = Duration::from_millis(300);
/// The longest time for which the fitter lets the mover go ahead.
const HEAD_START: Duration = Duration::from_millis(600);

pub(super) const SETUP: &str = "
    CREATE TABLE tally (id int PRIMARY KEY, n int); INSERT INTO tally VALUES (1, 0);
    CREATE TABLE rack (id int PRIMARY KEY); INSERT INTO rack VALUES (1), (2);
    CREATE TABLE bolt (id int PRIMARY KEY, rack int REFERENCES rack ON UPDATE CASCADE, turns int);
    CREATE TABLE plate (rack int PRIMARY KEY REFERENCES rack ON UPDATE CASCADE);
    INSERT INTO bolt VALUES (1, 1, 0), (2, 2, 0); INSERT INTO plate VALUES (1), (2);
    CREATE FUNCTION tallies() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN UPDATE tally SET n = n + 1 WHERE id = 1; RETURN NEW; END';
    CREATE TRIGGER tallies BEFORE UPDATE ON plate FOR EACH ROW EXECUTE FUNCTION tallies();";
const MOVE: &str = "UPDATE rack SET id = id + 10";
const HOLD: &str = "BEGIN; SAVEPOINT s; UPDATE tally SET n = n + 1 WHERE id = 1";
/// How the fitter goes on. The second way leaves the tally unchanged, so only the locks that the
/// mover takes again can tell it of the changed bolt.
const TURNS: [&str; 2] = [
    "UPDATE bolt SET turns = turns + 1 WHERE id = 2; COMMIT",
    "SELECT FROM bolt WHERE id = 2 FOR UPDATE; ROLLBACK TO s;
    UPDATE bolt SET turns = turns WHERE id = 2; COMMIT",
];
const COUNTS: &str = "
    SELECT n, 2 * (rack / 10) + turns, (SELECT count(*) FROM bolt JOIN rack ON bolt.rack = rack.id)
    FROM tally, bolt WHERE bolt.id = 2";

/// Plays rounds until the faults would end.
pub(super) async fn run(process: &Process) {
    let (notes, mut rng) = (&process.notes, process.rng("sql-offers"));
    let mut mover = Session::new("sql-offers-mover", process, Level::ReadCommitted);
    let mut fitter = Session::new("sql-offers-fitter", process, Level::ReadCommitted);
    fitter.node += 1;
    notes.ready().await;
    notes.changers.set(notes.changers.get() + 1);
    while process.control.phase.get() < Phase::Calm {
        let begun = fitter.run(HOLD).await;
        let turn = TURNS[usize::from(rng.random_bool(0.6))];
        let (is_block, head_start) = (
            rng.random_bool(0.8),
            rng.random_range(Duration::ZERO..=HEAD_START),
        );
        let moving = async {
            let moved = match is_block {
                true => mover.write_slowly(MOVE).await,
                false => mover.run(MOVE).await.map(drop),
            };
            end(process, &mut mover, moved).await;
        };
        let fitting = async {
            sleep(head_start).await;
            let turned = match begun {
                Ok(_) => fitter.run(turn).await,
                failed => failed,
            };
            end(process, &mut fitter, turned.map(drop)).await;
        };
        join(moving, fitting).await;
        let checked = check(process, &mut mover).await;
        end(process, &mut mover, checked).await;
        sleep(PAUSE).await;
    }
    notes.changers.set(notes.changers.get() - 1);
}

async fn check(process: &Process, session: &mut Session) -> SqlResult<()> {
    let rows = session.run(COUNTS).await?;
    let [tally, changes, bolts] = [0, 1, 2].map(|column| integer(&rows, column));
    if (tally, bolts) != (changes, 2) {
        let what = format!("the tally is {tally} after {changes} changes, and {bolts} bolts have a rack");
        process.notes.report(NO_LOSS, what);
    }
    Ok(())
}

/// Judges the result of a transaction, and releases its locks.
async fn end(process: &Process, session: &mut Session, result: SqlResult<()>) {
    let notes = &process.notes;
    if let Err(error) = result {
        let what = format!("{} got {}: {}", session.name, error.code, error.message);
        match error.code {
            state::DEADLOCK_DETECTED if notes.is_quiet.get() => notes.report(NO_DEADLOCK, what),
            state::SERIALIZATION_FAILURE if notes.is_quiet.get() => notes.report(NO_LOSS, what),
            // A fault can take a sign or a plea away.
            _ => notes.judge(&session.name, &error, &[state::DEADLOCK_DETECTED]),
        }
    }
    session.leave().await;
}
