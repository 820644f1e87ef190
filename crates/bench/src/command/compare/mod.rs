//! `run` and `compare`: measure every workload with every number of clients on every system.

mod args;
mod plot;

use std::path::Path;

pub use args::{CompareArgs, LoadArgs, RunArgs};

use self::plot::plot;
use super::args::CommonArgs;
pub use super::result::WorkloadResult;
use super::result::table;
use super::running::RunningSystems;
use super::turns::{Measurement, in_turns, show_result};
use crate::data::check_bank;
use crate::error::{Error, Result};
use crate::load::ArrivalTimer;
use crate::measure::{LoadOptions, measure};
use crate::output::print;
use crate::system::SystemKind;
use crate::timer;
use crate::workload::{Generators, Workload};

/// Starts the systems, measures them and prints the results.
///
/// # Errors
/// A system does not start, a measurement fails, or the results cannot be written.
pub async fn run(kinds: &[SystemKind], load: &LoadArgs, common: &CommonArgs) -> Result<()> {
    let running = RunningSystems::start(kinds, common, load.rounds.most_clients()).await?;
    let mut printed = Ok(());
    let results = measure_all(&running, load, common, |result| {
        printed = show_result(result, common.json);
    });
    let results = results.await;
    running.stop().await;
    let results = results?;
    printed?;
    if !common.json {
        print(&table(&results))?;
    }
    if let Some(path) = &load.plot {
        write_file(path, &plot(&results))?;
    }
    Ok(())
}

fn write_file(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).map_err(Error::io("write", path))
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
    let timer = ArrivalTimer::Exact(timer::exact()?);
    let (mut results, mut number) = (Vec::new(), 0);
    for workload in &load.workload {
        let repeated = |clients| std::iter::repeat_n(clients, load.repeat.into());
        for clients in load.rounds.clients.iter().flat_map(repeated) {
            let measurement = Measurement {
                workload: workload.name(),
                clients: *clients as usize,
                rounds: load.rounds.rounds,
                rate: load.rate,
            };
            let measured = in_turns(running, measurement, async |system, round| {
                let number = number + round + 1;
                let options = LoadOptions {
                    generators: Generators::new(*workload, common.data_size(), common.seed, number),
                    clients: measurement.clients,
                    warm_up: load.rounds.warm_up,
                    length: load.rounds.seconds,
                    rate: load.rate,
                };
                let measured = measure(system, &running.regions.of_clients(), options, &timer).await?;
                if *workload == Workload::Bank {
                    check_bank(system, &running.regions).await?;
                }
                Ok(measured)
            });
            let measured = measured.await?;
            number += load.rounds.rounds;
            measured.iter().for_each(&mut show);
            results.extend(measured);
        }
    }
    Ok(results)
}
