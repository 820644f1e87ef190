//! In each round, a lock refuses the first attempt of a writer with a commit token. Another node
//! asks for the outcome before, during or after the next attempt.
//!
//! ```text
//! the row exists if the answer is "committed", and never if it is "aborted"
//! ```

use std::time::Duration;

use futures::future::join3;
use meridian_sql::SqlResult;
use rand::RngExt;
use tokio::time::sleep;

use super::{PAUSE, ensure, insist, session};
use crate::sql::Process;
use crate::sql::session::Row;

const RULE: &str = "SQL: a commit token tells the outcome of all attempts";
const SETUP: &str = "CREATE TABLE IF NOT EXISTS stub (id int PRIMARY KEY)";

pub(super) async fn run(process: &Process) {
    ensure(process, &mut session(process, "printer", 0), SETUP, &[]).await;
    let mut rng = process.rng("sql-receipts");
    for round in 0..usize::MAX {
        let delay = rng.random_range(Duration::ZERO..=3 * PAUSE);
        if let Err(error) = race(process, round, delay).await {
            process.notes.judge("sql-receipts", &error, &[]);
        }
        sleep(3 * PAUSE).await;
    }
}

/// `delay`: from the COMMIT to the question.
async fn race(process: &Process, round: usize, delay: Duration) -> SqlResult<()> {
    let mut writer = session(process, "payer", round);
    let mut holder = session(process, "cashier", round + 1);
    let mut asker = session(process, "asker", round + 1);
    let write = format!("BEGIN; INSERT INTO stub VALUES ({round}); SHOW meridian.commit_token");
    let token = writer.run(&write).await?;
    let question = format!("SELECT meridian.outcome('{}')", text(&token));
    holder.run("BEGIN; LOCK stub IN SHARE MODE").await?;
    let release = async {
        sleep(PAUSE).await;
        holder.leave().await;
    };
    let ask = async {
        sleep(delay).await;
        insist(process, &mut asker, &question, &[]).await
    };
    let (committed, (), answer) = join3(writer.run("COMMIT"), release, ask).await;
    let answer = answer?;
    let find = format!("SELECT id FROM stub WHERE id = {round}");
    let rows = insist(process, &mut asker, &find, &[]).await?;
    let is_true = match text(&answer) {
        "committed" => !rows.is_empty(),
        "aborted" => rows.is_empty() && committed.is_err(),
        other => other == "forgotten",
    };
    if !is_true {
        let what = format!("round {round}: {answer:?} after {committed:?}, and the table has {rows:?}");
        process.notes.report(RULE, what);
    }
    committed.map(drop)
}

fn text(rows: &[Row]) -> &str {
    rows.first()
        .and_then(|row| row.first()?.as_text())
        .unwrap_or_default()
}
