//! `run` and `compare`: measure every workload with every number of clients on every system.

mod args;
mod plot;

pub use args::{CompareArgs, LoadArgs, RunArgs};

use self::plot::plot;
use super::args::CommonArgs;
pub use super::result::WorkloadResult;
use super::result::table;
use super::running::RunningSystems;
use super::turns::{Work, in_turns, show_result};
use crate::error::{Error, Result};
use crate::measure::LoadOptions;
use crate::output::print;
use crate::system::SystemKind;

/// Starts the systems, measures them and prints the results.
///
/// # Errors
/// A system does not start, a measurement fails, or the results cannot be written.
pub async fn run(kinds: &[SystemKind], load: &LoadArgs, common: &CommonArgs) -> Result<()> {
    let running = RunningSystems::start(kinds, common, load.rounds.most_clients()).await?;
    let mut printed = Ok(());
    let results = measure_all(&running, load, common, |result| {
        if printed.is_ok() {
            printed = show_result(result, common.json);
        }
    });
    let results = results.await;
    running.stop().await;
    let results = results?;
    printed?;
    if !common.json {
        print(&table(&results))?;
    }
    if let Some(path) = &load.plot {
        std::fs::write(path, plot(&results)).map_err(Error::io("write", path))?;
    }
    Ok(())
}

/// Makes all measurements, and passes each result to `show` as soon as it is complete.
///
/// # Errors
/// Clients cannot connect, or the bank's total changed.
pub async fn measure_all(
    running: &RunningSystems,
    load: &LoadArgs,
    common: &CommonArgs,
    mut show: impl FnMut(&WorkloadResult),
) -> Result<Vec<WorkloadResult>> {
    let (mut results, mut number) = (Vec::new(), 1);
    for workload in &load.workload {
        let repeated = |clients| std::iter::repeat_n(clients, load.repeat.into());
        for clients in load.rounds.clients.iter().flat_map(repeated) {
            let options = LoadOptions {
                rate: load.rate,
                ..load.rounds.load(*clients, common.seed, number)
            };
            let work = Work::Keys(*workload, common.data_size());
            let measured = in_turns(running, work, load.rounds.rounds, options).await?;
            number += load.rounds.rounds;
            measured.iter().for_each(&mut show);
            results.extend(measured);
        }
    }
    Ok(results)
}
