//! A new table refers to a row that an open transaction has deleted. The random changes of
//! `families` rarely meet in this order, and their orphans soon get another parent.
//!
//! ```text
//! deleter ── DELETE ─────────────────────────── COMMIT ── no heir lacks its founder
//! author  ───────────── CREATE TABLE, INSERT ──
//! ```

use std::time::Duration;

use meridian_sql::SqlResult;
use meridian_sql::error::state;

use super::session::{Level, Session, integer};
use super::{Process, families};
use crate::workload::Phase;

const PAUSE: Duration = Duration::from_secs(1);

const RESET: &str = "
    DROP TABLE IF EXISTS heir; CREATE TABLE IF NOT EXISTS founder (id int PRIMARY KEY);
    INSERT INTO founder VALUES (1) ON CONFLICT DO NOTHING";
const NEW_TABLE: &str = "
    CREATE TABLE IF NOT EXISTS heir (founder int PRIMARY KEY REFERENCES founder ON DELETE CASCADE);
    INSERT INTO heir (SELECT id FROM founder) ON CONFLICT DO NOTHING";
const ORPHANS: &str = "SELECT count(*) FROM heir WHERE founder NOT IN (SELECT id FROM founder)";

/// A statement whose answer was lost can take effect in a later round.
const AFTER_LATE_COMMIT: [&str; 2] = [state::UNDEFINED_TABLE, state::FOREIGN_KEY_VIOLATION];

/// Plays rounds until the run ends.
pub(super) async fn run(process: &Process) {
    let notes = &process.notes;
    let mut deleter = Session::new("sql-heirs-deleter", process, Level::Snapshot);
    let mut author = Session::new("sql-heirs-author", process, Level::Snapshot);
    author.node += 1;
    notes.ready().await;
    notes.changers.set(notes.changers.get() + 1);
    while process.control.phase.get() < Phase::Finish {
        match orphans_of_round(&mut deleter, &mut author).await {
            Ok(0) => {}
            Ok(orphans) => notes.report(families::RULE, format!("{orphans} heirs have no founder")),
            Err(error) => notes.judge("sql-heirs", &error, &AFTER_LATE_COMMIT),
        }
        deleter.leave().await;
        tokio::time::sleep(PAUSE).await;
    }
    notes.changers.set(notes.changers.get() - 1);
}

async fn orphans_of_round(deleter: &mut Session, author: &mut Session) -> SqlResult<i64> {
    author.run(RESET).await?;
    deleter.run("BEGIN; DELETE FROM founder").await?;
    author.run(NEW_TABLE).await?;
    deleter.commit().await?;
    Ok(integer(&deleter.run(ORPHANS).await?, 0))
}
