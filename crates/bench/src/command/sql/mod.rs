//! `sql`: runs the same statements through the same driver on Meridian and on PostgreSQL.

mod args;
mod query_result;
mod suites;

pub use args::{Choice, SqlArgs};
pub use query_result::QueryResult;
pub use suites::measure_suites;

use super::result::{WorkloadResult, table};
use super::running::RunningSystems;
use super::turns::{in_turns, show_result};
use crate::error::{Error, Result};
use crate::measure::sql::tpcc::check_tpcc;
use crate::measure::sql::{load_tables, scripts};
use crate::output::{note, print};
use crate::system::{MeridianOptions, System, SystemKind};
use crate::workload::sql::{SqlWorkload, tpcc};

/// The systems that serve SQL to everyone who connects.
const SYSTEMS: [SystemKind; 3] = [SystemKind::Dev, SystemKind::Meridian, SystemKind::Postgres];

/// Starts the systems, measures them and prints the results.
///
/// # Errors
/// A system does not start, a measurement, a query or a check fails, or the results cannot be
/// printed.
pub async fn run(args: &SqlArgs) -> Result<()> {
    let running = start(args).await?;
    let outcome = measure_and_print(&running, args).await;
    running.stop().await;
    outcome
}

async fn measure_and_print(running: &RunningSystems, args: &SqlArgs) -> Result<()> {
    let queries = measure_suites(running, args).await?;
    suites::print_suites(running, args, &queries)?;
    let mut printed = Ok(());
    let results = measure_all(running, args, |result| {
        if printed.is_ok() {
            printed = show_result(result, args.common.json);
        }
    });
    let results = results.await?;
    printed?;
    if !args.common.json && !results.is_empty() {
        print(&table(&results))?;
    }
    check_consistency(running, args).await?;
    suites::require_success(&queries)
}

/// Checks what TPC-C's transactions have left, if they were chosen.
///
/// # Errors
/// A consistency condition does not hold.
pub async fn check_consistency(running: &RunningSystems, args: &SqlArgs) -> Result<()> {
    if args.has_tpcc() {
        for system in &running.systems {
            check_tpcc(system.as_ref(), args.variables()).await?;
            note(&format!("{}: TPC-C's consistency conditions hold", system.kind()));
        }
    }
    Ok(())
}

/// Starts the systems with the tables of the chosen workloads. Suites load their own.
///
/// # Errors
/// A system does not start, or does not serve SQL.
pub async fn start(args: &SqlArgs) -> Result<RunningSystems> {
    if let Some(other) = args.systems.iter().find(|system| !SYSTEMS.contains(system)) {
        return Err(Error::Usage(format!("{other} cannot be measured with SQL")));
    }
    let meridian = MeridianOptions {
        // As PostgreSQL's primary, the owner of all tables is in region a.
        range_starts: &[],
        serves_sql: true,
        ..args.common.meridian_options()
    };
    let most_clients = args.rounds.most_clients();
    let running = RunningSystems::start_with(&args.systems, &args.common, most_clients, meridian).await?;
    for system in &running.systems {
        load(system.as_ref(), args).await?;
    }
    Ok(running)
}

/// Creates the tables of the chosen workloads, except for suites.
pub(super) async fn load(system: &dyn System, args: &SqlArgs) -> Result<()> {
    let operations: Vec<SqlWorkload> = args.operations().collect();
    if !operations.is_empty() {
        note(&format!("{}: creating the tables", system.kind()));
        load_tables(system, &operations, args.size()).await?;
    }
    if args.has_tpcc() {
        note(&format!("{}: loading {}", system.kind(), tpcc::TABLES.name));
        scripts::load(system, tpcc::NAME, tpcc::TABLES, args.variables()).await?;
    }
    Ok(())
}

/// Makes all measurements of throughput, and passes each result to `show` when it is complete.
///
/// # Errors
/// Clients cannot connect.
pub async fn measure_all(
    running: &RunningSystems,
    args: &SqlArgs,
    mut show: impl FnMut(&WorkloadResult),
) -> Result<Vec<WorkloadResult>> {
    let (mut results, mut number) = (Vec::new(), 0);
    for work in args.work() {
        for clients in &args.rounds.clients {
            let load = args.rounds.load(*clients, args.common.seed, number);
            let measured = in_turns(running, work, args.rounds.rounds, load).await?;
            number += args.rounds.rounds;
            measured.iter().for_each(&mut show);
            results.extend(measured);
        }
    }
    Ok(results)
}
