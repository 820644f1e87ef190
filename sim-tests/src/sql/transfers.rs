//! Transfers between accounts.
//!
//! ```text
//! in every snapshot: sum(balance) = ACCOUNTS × START, and balance >= 0
//! the same for what a transfer sees after its own updates, if it then commits
//! ```

use meridian_sql::SqlResult;
use rand::RngExt;
use rand::rngs::StdRng;

use super::notes::Notes;
use super::session::{Level, Session, integer};

/// How many accounts there are.
const ACCOUNTS: i64 = 6;
/// What each has at the beginning.
const START: i64 = 50;

pub(super) const SETUP: &str = "
    CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL CHECK (balance >= 0));
    INSERT INTO account SELECT id, 50 FROM generate_series(1, 6) AS id;";

pub(super) async fn step(session: &mut Session, rng: &mut StdRng, notes: &Notes) -> SqlResult<()> {
    let from = rng.random_range(1..=ACCOUNTS);
    let to = (from + rng.random_range(0..ACCOUNTS - 1)) % ACCOUNTS + 1;
    let amount = rng.random_range(1..=30);
    match rng.random_range(0..3) {
        0 => {
            let text = format!(
                "UPDATE account SET balance = balance + CASE id WHEN {from} THEN -{amount} ELSE {amount} END
                 WHERE id IN ({from}, {to})"
            );
            session.run(&text).await?;
        }
        1 => {
            session.run("BEGIN").await?;
            let updates = [(from, '-'), (to, '+')].map(|(id, sign)| {
                format!("UPDATE account SET balance = balance {sign} {amount} WHERE id = {id}")
            });
            // Statements that arrive together ask another region for their locks once (R23b).
            let is_group = session.level == Level::ReadCommitted && amount % 2 == 0;
            for sent in updates.chunks(if is_group { 2 } else { 1 }) {
                session.run(&sent.join("; ")).await?;
            }
            let wrong = match rng.random_bool(0.3) {
                true => check(session).await?,
                false => None,
            };
            session.run("COMMIT").await?;
            if let Some(what) = wrong {
                let what = format!("{}: {what}", session.name);
                notes.report("SQL: a statement sees one snapshot and its own writes", what);
            }
        }
        // The client computes the balances. If the transaction is replayed on others, it must not
        // commit.
        _ => {
            let is_locking = session.level == Level::ReadCommitted || rng.random_bool(0.3);
            let lock = if is_locking { "FOR UPDATE" } else { "" };
            session.run("BEGIN").await?;
            if rng.random_bool(0.2) {
                let undone =
                    format!("SAVEPOINT s; UPDATE account SET balance = 0 WHERE id = {to}; ROLLBACK TO s");
                session.run(&undone).await?;
            }
            for (id, change) in [(from, -amount), (to, amount)] {
                let read = format!("SELECT balance FROM account WHERE id = {id} {lock}");
                let balance = integer(&session.run(&read).await?, 0) + change;
                if is_locking {
                    session.think().await;
                }
                let write = format!("UPDATE account SET balance = {balance} WHERE id = {id}");
                session.run(&write).await?;
            }
            session.run("COMMIT").await?;
        }
    }
    Ok(())
}

pub(super) async fn check(session: &mut Session) -> SqlResult<Option<String>> {
    // The predicate lets the second query use the index on balances, if there is one.
    for filter in ["", "WHERE balance >= 0"] {
        let text = format!("SELECT count(*), sum(balance)::bigint FROM account {filter}");
        let rows = session.run(&text).await?;
        let (count, sum) = (integer(&rows, 0), integer(&rows, 1));
        if (count, sum) != (ACCOUNTS, ACCOUNTS * START) {
            let expected = ACCOUNTS * START;
            return Ok(Some(format!(
                "{count} accounts have {sum} instead of {expected} {filter}"
            )));
        }
    }
    Ok(None)
}
