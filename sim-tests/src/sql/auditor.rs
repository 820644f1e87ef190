//! Creates the tables, and checks the invariants of all workloads while they run and at the end.

use std::sync::Arc;
use std::time::Duration;

use meridian_client::Client;
use meridian_sql::SqlResult;
use meridian_sql::engine::Engine;
use meridian_sql::error::state;
use rand::Rng;

use super::session::{Level, Session};
use super::{Process, Work, counters, forms, gauges, lots, seats, stock, upkeep};
use crate::plan::{SQL_HOST, TableSplits};
use crate::workload::{Connect, Connector, Phase};

/// The longest pause between two checks.
const PAUSE: Duration = Duration::from_millis(800);
/// Bulk-loaded rows, for tables that nobody published, are deleted after a day.
const TOMORROW: Duration = Duration::from_secs(25 * 3_600);

/// Works until everything is checked.
pub(super) async fn run(process: &Process, connector: &Connector) {
    if let Err(error) = audit(process, connector).await {
        process
            .notes
            .report("SQL: the auditor gets answers", error.to_string());
    }
}

async fn audit(process: &Process, connector: &Connector) -> Result<(), Box<dyn std::error::Error>> {
    let Process { control, notes, .. } = process;
    let name = format!("{SQL_HOST}{}-auditor", process.number);
    let mut rng = process.rng(&name);
    // An engine of its own, which knows only what the cluster says.
    let engine_now = process.engine(connector.client()?, Duration::ZERO);
    let mut session = Session::new(&name, &engine_now, Level::Snapshot, process.rng("sql auditor"))?;
    set_up(process, &mut session).await;
    while process.plan.splits == TableSplits::BeforeWork && control.is_operating.get() {
        tokio::time::sleep(PAUSE / 10).await;
    }
    notes.is_ready.set(true);
    while control.phase.get() < Phase::Finish {
        tokio::time::sleep(rng.random_range(Duration::ZERO..=PAUSE)).await;
        // Faults may prevent it. The next one comes soon.
        judge(process, check(process, &mut session, &engine_now).await);
        session.leave().await;
    }
    control.reached(Phase::Audit).await;
    // The rows that a change has loaded belong to no table until it commits.
    while notes.changers.get() > 0 {
        tokio::time::sleep(PAUSE / 10).await;
    }
    let tomorrow = process.engine(connector.client()?, TOMORROW);
    let client = notes.large.get().map(|_| connector.client()).transpose()?;
    while !judge(
        process,
        check_end(process, &mut session, &engine_now, &tomorrow, client.as_ref()).await,
    ) {
        session.leave().await;
        tokio::time::sleep(PAUSE / 10).await;
    }
    notes.is_audited.set(true);
    Ok(())
}

async fn set_up(process: &Process, session: &mut Session) {
    let texts: Vec<&str> = process.plan.works.iter().map(|work| work.setup()).collect();
    let text = texts.concat() + super::gates::SETUP;
    loop {
        match session.run(&text).await {
            Ok(_) => return,
            // The last attempt has committed, although its client was not told.
            Err(error) if error.code == state::DUPLICATE_TABLE => return,
            Err(error) => process.notes.judge(&session.name, &error, &[]),
        }
        tokio::time::sleep(PAUSE / 10).await;
    }
}

/// Whether everything was checked. A violated invariant ends the run.
fn judge(process: &Process, result: SqlResult<Option<(&'static str, String)>>) -> bool {
    match result {
        Ok(None) => true,
        Ok(Some((rule, what))) => {
            process.notes.report(rule, what);
            true
        }
        Err(error) => {
            process.notes.judge("the auditor", &error, &[]);
            false
        }
    }
}

/// The first invariant that does not hold, with what is wrong.
async fn check(
    process: &Process,
    session: &mut Session,
    engine: &Arc<Engine>,
) -> SqlResult<Option<(&'static str, String)>> {
    session.run("BEGIN READ ONLY").await?;
    for work in &process.plan.works {
        if let Some(what) = work.check(session).await? {
            return Ok(Some((rule(*work), what)));
        }
    }
    session.run("COMMIT").await?;
    let wrong = engine.verify().await?;
    Ok(wrong
        .into_iter()
        .next()
        .map(|what| ("SQL: indexes and rows agree", what)))
}

/// The same, with what clients were told, and with what is left after a day.
async fn check_end(
    process: &Process,
    session: &mut Session,
    engine: &Arc<Engine>,
    tomorrow: &Arc<Engine>,
    client: Option<&Client>,
) -> SqlResult<Option<(&'static str, String)>> {
    for work in &process.plan.works {
        let what = match work {
            Work::Counters => counters::check_end(session, &process.notes).await?,
            Work::Forms => forms::check_end(session, &process.notes).await?,
            Work::Stock => stock::check_end(session, &process.notes).await?,
            Work::Lots => lots::check_end(session, &process.notes).await?,
            Work::Gauges => gauges::check_end(session, &process.notes).await?,
            _ => None,
        };
        if let Some(what) = what {
            return Ok(Some((rule(*work), what)));
        }
    }
    tomorrow.collect_garbage().await?;
    if let Some(client) = client {
        engine.fold_layers().await?;
        if let Some(what) = upkeep::leftover(client).await? {
            return Ok(Some(("SQL: abandoned layers disappear", what)));
        }
    }
    // The first call only sees which indexes have no builder any more.
    engine.continue_building().await?;
    engine.continue_building().await?;
    check(process, session, engine).await
}

const fn rule(work: Work) -> &'static str {
    match work {
        Work::Transfers => "SQL: the sum of all accounts is constant",
        Work::Names => "SQL: names are unique",
        Work::Families => "SQL: every child has its parent",
        Work::Counters => "SQL: every increment counts once",
        Work::Forms => "SQL: rows fit the schema",
        Work::Loads => "SQL: COPY is seen as a whole",
        Work::Piles => "SQL: a bulk load loses no row of others",
        Work::Rooms => "SQL: holders of a lock exclude each other",
        Work::Payments => "SQL: migrations lose no row of others",
        Work::Jobs => "SQL: every job is done once",
        Work::Desks => "SQL: locks exclude each other at every level",
        Work::Stock => stock::RULE,
        Work::Lots => lots::RULE,
        Work::Gauges => gauges::RULE,
        Work::Seats => seats::RULE,
    }
}
