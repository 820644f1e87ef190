//! In each round, a session changes a permanent object and then creates a temporary table. Another
//! node may pass such tables with an older catalog, but must not pass the change with them.
//!
//! ```text
//! printer ── edition n ── CREATE TEMP TABLE ──────────────────────────── DROP TABLE
//! reader  ──────────────────────────────────── edition? ── pg_class? ──
//!
//! a statement sees every schema change that was acknowledged before it
//! a query of the catalog, also in a routine, sees a temporary table that has existed throughout
//! ```

use meridian_sql::error::state;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::{PAUSE, Verdict, ensure, insist, session, until};
use crate::sql::Process;
use crate::sql::session::{Level, Session, integer};
use crate::workload::Phase;

const RULE: &str = "SQL: a statement has the catalog of its snapshot, as far as it can tell";
const SETUP: &str = "
    CREATE TABLE poster (id int PRIMARY KEY, edition int); INSERT INTO poster VALUES (1, 0);
    CREATE VIEW leaflet AS SELECT 0 AS edition;
    CREATE FUNCTION listed(wanted text) RETURNS SETOF oid LANGUAGE plpgsql
        AS 'BEGIN RETURN QUERY SELECT oid FROM pg_class WHERE relname = wanted; END'";
/// Each change publishes the edition `#`, which its query returns. The first is a point query.
const EDITIONS: [(&str, &str); 2] = [
    (
        "ALTER TABLE poster DROP edition; ALTER TABLE poster ADD edition int DEFAULT #",
        "SELECT edition FROM poster WHERE id = 1",
    ),
    (
        "CREATE OR REPLACE VIEW leaflet AS SELECT # AS edition",
        "SELECT edition FROM leaflet",
    ),
];
/// Makes one commit change both kinds of objects.
const PROOF: &str = "; DROP TABLE IF EXISTS proof; CREATE TEMP TABLE proof (a int)";

pub(in crate::sql) async fn run(process: &Process) {
    process.notes.ready().await;
    if let Err(what) = until(process, Phase::Finish, play(process)).await {
        process.notes.report(RULE, what);
    }
}

async fn play(process: &Process) -> Verdict {
    let mut rng = process.rng("sql-posters");
    let (mut printer, mut reader) = (session(process, "printer", 0), session(process, "reader", 1));
    reader.level = Level::ReadCommitted;
    ensure(process, &mut printer, SETUP, &[state::DUPLICATE_TABLE]).await;
    for edition in 1.. {
        publish(process, [&mut printer, &mut reader], edition, &mut rng).await?;
        sleep(PAUSE).await;
    }
    Ok(())
}

async fn publish(
    process: &Process,
    [printer, reader]: [&mut Session; 2],
    edition: i64,
    rng: &mut StdRng,
) -> Verdict {
    let (change, query) = EDITIONS[usize::from(rng.random_bool(0.5))];
    if rng.random_bool(0.3) {
        ensure(process, reader, &format!("BEGIN; {query}"), &[]).await;
    }
    let mut change = change.replace('#', &edition.to_string());
    if rng.random_bool(0.3) {
        change += PROOF;
    }
    ensure(process, printer, &change, &[]).await;
    let draft = format!("draft_{edition}");
    let create = format!("CREATE TEMP TABLE IF NOT EXISTS {draft} (a int)");
    ensure(process, printer, &create, &[]).await;
    let answer = match rng.random_bool(0.5) {
        true => reader.repeat(query, Vec::new()).await,
        false => reader.run(query).await,
    };
    match answer {
        Ok(rows) if integer(&rows, 0) == edition => {}
        Ok(rows) => return Err(format!("`{query}` gives {rows:?} after the edition {edition}")),
        Err(error) => {
            process.notes.judge(&reader.name, &error, &[]);
            reader.leave().await;
        }
    }
    let listing = match edition % 2 {
        0 => format!("SELECT FROM pg_class WHERE relname = '{draft}'"),
        _ => format!("SELECT FROM listed('{draft}')"),
    };
    let listed = insist(process, reader, &listing, &[]).await;
    reader.leave().await;
    // The table ends with the printer's connection, so only this tells that it was there.
    let dropped = insist(
        process,
        printer,
        &format!("DROP TABLE {draft}"),
        &[state::UNDEFINED_TABLE],
    )
    .await;
    match dropped.is_ok() && listed.is_ok_and(|rows| rows.is_empty()) {
        true => Err(format!("pg_class lacks the temporary table {draft}")),
        false => Ok(()),
    }
}
