//! Creates the tables, and checks the invariants of all workloads while they run and at the end.

use std::time::Duration;

use meridian_sql::SqlResult;
use meridian_sql::error::state;
use rand::RngExt;

use super::session::{Level, Session, integer};
use super::stored::Inspector;
use super::{
    Feature, HOST, Process, Work, bales, counters, families, forms, gauges, lots, seats, shelves, stock,
};
use crate::plan::{ClientHost, TableSplits};
use crate::workload::{Connect, Connector, Phase};

/// The longest pause between two checks.
const PAUSE: Duration = Duration::from_millis(800);
/// How long after the last client the nodes may take to finish what others have abandoned.
const CLEANUP_LIMIT: Duration = Duration::from_secs(25);

/// Works until everything is checked.
pub(super) async fn run(process: &Process) {
    if let Err(error) = audit(process).await {
        process
            .notes
            .report("SQL: the auditor gets answers", error.to_string());
    }
}

async fn audit(process: &Process) -> Result<(), Box<dyn std::error::Error>> {
    let Process { control, notes, .. } = process;
    let mut session = Session::new("sql-auditor", process, Level::Snapshot);
    let mut rng = process.rng(&session.name);
    let connector = Connector::new(HOST, &process.shared, &ClientHost::plain()).for_sql();
    let inspector = Inspector::new(connector.client()?);
    set_up(process, &mut session).await;
    while process.plan.splits == TableSplits::BeforeWork && control.is_operating.get() {
        tokio::time::sleep(PAUSE / 10).await;
    }
    notes.is_ready.set(true);
    while control.phase.get() < Phase::Finish {
        tokio::time::sleep(rng.random_range(Duration::ZERO..=PAUSE)).await;
        // Faults may prevent it. The next one comes soon.
        judge(process, check(process, &mut session, &inspector).await);
        session.leave().await;
    }
    control.reached(Phase::Audit).await;
    // The rows that a change has loaded belong to no table until it commits.
    while notes.changers.get() > 0 {
        tokio::time::sleep(PAUSE / 10).await;
    }
    let deadline = process.time.elapsed() + CLEANUP_LIMIT;
    while !judge(
        process,
        check_end(process, &mut session, &inspector, deadline).await,
    ) {
        session.leave().await;
        tokio::time::sleep(PAUSE / 10).await;
    }
    notes.is_audited.set(true);
    Ok(())
}

async fn set_up(process: &Process, session: &mut Session) {
    let texts: Vec<&str> = process.plan.works.iter().map(|work| work.setup()).collect();
    let mut text = texts.concat() + super::gates::SETUP + process.plan.feature.map_or("", Feature::setup);
    if process.plan.has_offers {
        text = text + ";" + super::offers::SETUP;
    }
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
    inspector: &Inspector,
) -> SqlResult<Option<(&'static str, String)>> {
    session.run("BEGIN READ ONLY").await?;
    for work in &process.plan.works {
        if let Some(what) = work.check(session).await? {
            return Ok(Some((rule(*work), what)));
        }
    }
    session.run("COMMIT").await?;
    let wrong = inspector.verify().await?;
    Ok(wrong
        .into_iter()
        .next()
        .map(|what| ("SQL: indexes and rows agree", what)))
}

/// The same, with what clients were told, and with what is left after a day.
async fn check_end(
    process: &Process,
    session: &mut Session,
    inspector: &Inspector,
    deadline: Duration,
) -> SqlResult<Option<(&'static str, String)>> {
    if let Some(wrong) = check_receipts(process, session).await? {
        return Ok(Some(wrong));
    }
    while let Some(left) = abandoned(process, session, inspector).await? {
        if process.time.elapsed() > deadline {
            return Ok(Some(left));
        }
        tokio::time::sleep(PAUSE).await;
    }
    // Again, because a layer may have hidden rows that its rollback has failed to delete.
    match check_receipts(process, session).await? {
        None => check(process, session, inspector).await,
        wrong => Ok(wrong),
    }
}

/// Compares the tables with what clients were told.
async fn check_receipts(
    process: &Process,
    session: &mut Session,
) -> SqlResult<Option<(&'static str, String)>> {
    for work in &process.plan.works {
        let what = match work {
            Work::Counters => counters::check_end(session, &process.notes).await?,
            Work::Forms => forms::check_end(session, &process.notes).await?,
            Work::Stock => stock::check_end(session, &process.notes).await?,
            Work::Lots => lots::check_end(session, &process.notes).await?,
            Work::Bales => bales::check_end(session, &process.notes).await?,
            Work::Gauges => gauges::check_end(session, &process.notes).await?,
            _ => None,
        };
        if let Some(what) = what {
            return Ok(Some((rule(*work), what)));
        }
    }
    Ok(None)
}

/// Work that the background tasks of the nodes have yet to finish, with the rule that demands it.
async fn abandoned(
    process: &Process,
    session: &mut Session,
    inspector: &Inspector,
) -> SqlResult<Option<(&'static str, String)>> {
    inspector.collect_tomorrow().await?;
    if process.notes.large.get().is_some()
        && let Some(what) = inspector.leftover().await?
    {
        return Ok(Some(("SQL: abandoned layers disappear", what)));
    }
    if process.plan.feature == Some(Feature::SessionLocks)
        && integer(&session.run("SELECT pg_try_advisory_xact_lock(7)::int").await?, 0) == 0
    {
        let what = "the advisory lock has outlived its sessions".to_owned();
        return Ok(Some(("SQL: abandoned claims expire", what)));
    }
    if let Some(node) = inspector.resting_leases().await?.first() {
        let what = format!("the liveness lease {node} rests, although it has no holder");
        return Ok(Some(("SQL: abandoned claims expire", what)));
    }
    let text = "SELECT count(*) FROM sys.jobs WHERE status NOT IN ('completed', 'failed', 'cancelled')";
    let builds = integer(&session.run(text).await?, 0);
    Ok((builds > 0).then(|| ("SQL: abandoned index builds end", format!("{builds} still run"))))
}

const fn rule(work: Work) -> &'static str {
    match work {
        Work::Transfers => "SQL: the sum of all accounts is constant",
        Work::Names => "SQL: names are unique and allowed",
        Work::Families => families::RULE,
        Work::Counters => "SQL: every increment counts once",
        Work::Forms => "SQL: rows fit the schema",
        Work::Loads => "SQL: COPY is seen as a whole",
        Work::Piles => "SQL: a bulk load loses no row of others",
        Work::Rooms => "SQL: locks and SERIALIZABLE prevent write skew",
        Work::Payments => "SQL: migrations lose no row of others",
        Work::Jobs => "SQL: every job is done once",
        Work::Desks | Work::Permits => "SQL: locks exclude each other at every level",
        Work::Stock => stock::RULE,
        Work::Lots => lots::RULE,
        Work::Bales => bales::RULE,
        Work::Gauges => gauges::RULE,
        Work::Seats => seats::RULE,
        Work::Shelves => shelves::RULE,
    }
}
