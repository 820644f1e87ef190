//! Loads the tables of suites, and times their queries.

use super::args::SqlArgs;
use super::query_result::{QueryResult, SuiteResult, query_table, suite_table};
use crate::command::running::RunningSystems;
use crate::error::{Error, Result};
use crate::measure::sql::queries::time_query;
use crate::measure::sql::scripts::load;
use crate::output::{note, print};
use crate::report::json_line;

/// Times the loading of the tables, and the queries of all chosen suites.
///
/// # Errors
/// Tables cannot be loaded. A query that fails has a result that says so.
pub async fn measure_suites(running: &RunningSystems, args: &SqlArgs) -> Result<Vec<QueryResult>> {
    let (mut results, mut loaded) = (Vec::new(), Vec::new());
    for suite in args.suites() {
        for script in suite.tables() {
            if loaded.contains(&script.name) {
                continue;
            }
            loaded.push(script.name);
            let mut timed = Vec::new();
            for system in &running.systems {
                note(&format!("{}: loading {}", system.kind(), script.name));
                let time = load(system.as_ref(), suite.schema(), *script, args.variables()).await?;
                timed.push((system.kind(), Ok(vec![time])));
            }
            results.extend(QueryResult::of("load", script.name, &timed));
        }
        note(&format!("{}: timing the queries", suite.name()));
        for query in suite.queries().blocks(args.variables()) {
            let timed = time_query(&running.systems, suite.schema(), &query, args.limits()).await?;
            for (system, timed) in &timed {
                if let Err(why) = timed {
                    note(&format!("{system} {}, {}: {why}", suite.name(), query.name));
                }
            }
            results.extend(QueryResult::of(suite.name(), query.name, &timed));
        }
    }
    Ok(results)
}

/// Prints the results of the queries, and then those of the suites.
pub(super) fn print_suites(running: &RunningSystems, args: &SqlArgs, results: &[QueryResult]) -> Result<()> {
    let systems: Vec<_> = running.systems.iter().map(|system| system.kind()).collect();
    let mut suites = Vec::new();
    for suite in args.suites() {
        suites.extend(
            systems
                .iter()
                .filter_map(|system| SuiteResult::of(results, suite.name(), *system)),
        );
    }
    if args.common.json {
        let mut lines = results.iter().map(json_line).chain(suites.iter().map(json_line));
        return lines.try_for_each(|line| print(&line));
    }
    if !results.is_empty() {
        print(&query_table(results, &systems))?;
    }
    if !suites.is_empty() {
        print(&format!("\n{}", suite_table(&suites)))?;
    }
    Ok(())
}

/// An error if a query has failed.
pub(super) fn require_success(results: &[QueryResult]) -> Result<()> {
    match results.iter().filter(|result| result.failure.is_some()).count() {
        0 => Ok(()),
        failures => Err(Error::Failed(format!(
            "sql: {failures} of the queries failed; the reasons are above"
        ))),
    }
}
