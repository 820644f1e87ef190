//! `faults`: what the clients of healthy nodes notice while a node, a link, a disk or a query
//! misbehaves. docs/availability.md has the method and the targets.
//!
//! Each trial has a new cluster, because a cluster remembers a fault for longer than a start takes.
//! Clusters that run side by side start together and stop together, so that neither disturbs a
//! measurement.

mod args;
mod cases;
mod changes;
mod clients;
mod cluster;
mod failures;
mod gray;
mod history;
mod result;
mod runaways;

use std::fs;
use std::num::NonZeroUsize;
use std::path::Path;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use tokio::time::timeout;

pub use self::args::FaultsArgs;
use self::cases::{CASES, Fault, Trial};
pub use self::cases::{Layout, Part};
use self::cluster::Cluster;
use self::result::{Figures, Outcome};
use crate::error::{Error, Result};
use crate::output::{note, print};
use crate::report::{json_line, table};
use crate::system::SystemKind;

/// A start or a measurement that takes longer is stuck.
const TIMEOUT: Duration = Duration::from_secs(90);

/// Runs the chosen trials, and prints each result as soon as it is known. A missed target is a
/// result too.
///
/// # Errors
/// No trial could be measured.
pub async fn run(args: &FaultsArgs) -> Result<()> {
    if args.list {
        let rows = CASES
            .iter()
            .map(|case| vec![("case", case.name.into()), ("what happens", case.what.into())]);
        return print(&table(2, rows.collect()));
    }
    let mut trials = args.trials()?;
    let is_etcd = |trial: &Trial| trial.system == SystemKind::Etcd;
    if trials.iter().any(is_etcd)
        && let Err(missing) = args.files.programs.programs().etcd()
    {
        note(&format!("etcd is left out: {missing}"));
        trials.retain(|trial| !is_etcd(trial));
    }
    let mut dir = args.files.create_dir()?;
    let mut outcomes = Vec::new();
    for group in trials.chunk_by(|one, next| one.group() == next.group()) {
        let at_once = args
            .at_once
            .map_or(group[0].case.part().at_once(processors()), NonZeroUsize::get);
        for batch in group.chunks(at_once) {
            for (trial, outcome) in batch.iter().zip(run_batch(batch, args, dir.path()).await?) {
                let files = dir.path().join(trial.to_string());
                if !outcome.missed.is_empty() {
                    dir.disable_cleanup(true);
                    note(&format!("keeping the logs in {}", files.display()));
                } else if !args.files.keep {
                    fs::remove_dir_all(&files).map_err(Error::io("remove the directory", &files))?;
                }
                outcomes.push(outcome);
            }
        }
    }
    if outcomes
        .iter()
        .all(|outcome| matches!(outcome.figures, Figures::Unmeasured { .. }))
    {
        return Err(Error::Usage("no case could be measured".to_owned()));
    }
    let missed = outcomes.iter().filter(|outcome| !outcome.missed.is_empty());
    note(&format!(
        "{} of {} missed a target",
        missed.count(),
        outcomes.len()
    ));
    Ok(())
}

async fn run_batch(batch: &[Trial], args: &FaultsArgs, dir: &Path) -> Result<Vec<Outcome>> {
    let starting = batch
        .iter()
        .map(|trial| in_time(Cluster::start(*trial, args, dir.join(trial.to_string()))));
    let mut clusters = join_all(starting).await;
    let measuring = batch
        .iter()
        .zip(&mut clusters)
        .map(|(trial, cluster)| async move {
            let figures = match cluster {
                Ok(cluster) => in_time(measure(cluster)).await.map_err(|error| error.to_string()),
                Err(error) => Err(format!("the cluster does not start: {error}")),
            };
            let outcome = Outcome::new(
                trial,
                figures.unwrap_or_else(|failure| Figures::Unmeasured { failure }),
            );
            if args.json {
                note(&outcome.to_string());
                print(&json_line(&outcome))?;
            } else {
                print(&outcome.to_string())?;
            }
            Ok(outcome)
        });
    try_join_all(measuring).await
}

async fn measure(cluster: &mut Cluster) -> Result<Figures> {
    match cluster.trial.case.fault {
        Fault::Outage(outage) => failures::measure(cluster, outage).await,
        Fault::Gray(node, slowness) => gray::measure(cluster, node, slowness).await,
        Fault::Change(change) => changes::measure(cluster, change).await,
        Fault::Runaway(query) => runaways::measure(cluster, query).await,
    }
}

async fn in_time<T>(step: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(TIMEOUT, step)
        .await
        .map_err(Error::system("the trial", "it is stuck"))?
}

fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, NonZeroUsize::get)
}
