//! `spread`: how unchanged schemas divide by themselves, among adjudicators or between regions.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use meridian_client::proto::{NodeStatus, ServiceStatus};
use meridian_client::{Client, RangeChange};
use tokio::time::Instant;

use super::args::seconds;
use super::result::table;
use super::running::RunningSystems;
use super::sql::{self, SqlArgs};
use super::turns::{Work, in_turns};
use crate::error::{Error, Result};
use crate::measure::LoadOptions;
use crate::output::{note, print};
use crate::report::{self, fixed};
use crate::system::{MeridianOptions, Region, Servers, StartOptions, System, SystemKind};
use crate::workload::sql::Isolation;

/// The progress is noted after each such time.
const WINDOW: Duration = Duration::from_secs(15);

/// The flags of `kv-bench spread`.
#[derive(Debug, Args)]
pub struct SpreadArgs {
    /// How long the balancer sees the load before the measurement.
    #[arg(long, default_value = "120", value_parser = seconds)]
    pub settle: Duration,
    /// As for `sql`, with one workload and one number of clients.
    #[command(flatten)]
    pub sql: SqlArgs,
}

/// Starts the systems, lets Meridian's balancer work, measures them and prints the results.
///
/// # Errors
/// A system does not start, or a measurement or a check fails.
pub async fn run(args: &SpreadArgs) -> Result<()> {
    let (Ok([work]), &[clients]) = (
        <[Work; 1]>::try_from(args.sql.work()),
        &args.sql.rounds.clients[..],
    ) else {
        return Err(Error::Usage(
            "name one --workload and one number of --clients".to_owned(),
        ));
    };
    let running = match args.sql.common.region_delays()?.have_delays() {
        true => sql::start(&args.sql).await?,
        false => start_twins(&args.sql).await?,
    };
    let load = args.sql.rounds.load(clients, args.sql.common.seed, 0);
    let outcome = measure(&running, work, load, args).await;
    running.stop().await;
    outcome
}

/// Two clusters of one region, each with four adjudicators and two journal groups of three nodes.
async fn start_twins(args: &SqlArgs) -> Result<RunningSystems> {
    let (dir, regions) = (args.common.files.create_dir()?, args.common.region_delays()?);
    let mut systems: Vec<Box<dyn System>> = Vec::new();
    for name in ["spread", "whole"] {
        let options = StartOptions {
            dir: dir.path().join(name),
            regions: regions.clone(),
            has_faults: false,
            max_clients: args.rounds.most_clients(),
            programs: args.common.files.programs.programs(),
            meridian: MeridianOptions {
                serves_sql: true,
                is_one_region: true,
                ..args.common.meridian_options()
            },
        };
        std::fs::create_dir(&options.dir).map_err(Error::io("create the directory", &options.dir))?;
        let mut servers = Servers::start(SystemKind::Meridian, options).await?;
        servers.join_as("node-4", r#""journal", "adjudicator""#).await?;
        for name in ["node-5", "node-6"] {
            servers.join_as(name, r#""journal""#).await?;
        }
        sql::load(&servers, args).await?;
        systems.push(Box::new(servers));
    }
    Ok(RunningSystems::of(systems, regions, dir))
}

async fn measure(
    running: &RunningSystems,
    work: Work,
    mut load: LoadOptions,
    args: &SpreadArgs,
) -> Result<()> {
    let failed = || Error::system("meridian", "a call failed");
    let spread = running
        .systems
        .iter()
        .find_map(|system| Some((system, system.grpc_address()?)));
    let (system, address) = spread.ok_or_else(|| Error::Usage("--systems lacks meridian".to_owned()))?;
    let client = Client::builder().endpoint(address.to_string()).connect_lazy();
    let client = client.map_err(failed())?;
    // The region in the configuration has pinned the only range.
    client
        .change_ranges(RangeChange::Unpin(1))
        .await
        .map_err(failed())?;
    let (began, of_clients) = (Instant::now(), running.regions.of_clients());
    while began.elapsed() < args.settle {
        let window = LoadOptions {
            warm_up: Duration::ZERO,
            length: WINDOW.min(args.settle.saturating_sub(began.elapsed())),
            ..load
        };
        let (summaries, _) = work.measure(system.as_ref(), &running.regions, window).await?;
        let shown = of_clients.iter().zip(summaries).map(|(region, summary)| {
            let region = region.map_or("all", Region::name);
            format!(
                "{region}: {:.0}/s, p50 {:.1} ms",
                summary.rate(),
                summary.quantile_ms(0.5)
            )
        });
        note(&format!(
            "{} s: {}",
            began.elapsed().as_secs(),
            Vec::from_iter(shown).join("; ")
        ));
        load.number += 1;
    }
    let (before, rounds) = (
        client.cluster_status().await.map_err(failed())?.nodes,
        args.sql.rounds.rounds,
    );
    let mut results = Vec::new();
    if let Work::Tpcc(isolation @ Isolation::ReadCommitted, size) = work
        && running.regions.have_delays()
    {
        results.extend(in_turns(running, Work::LocalOrders(isolation, size), rounds, load).await?);
        load.number += rounds;
    }
    results.extend(in_turns(running, work, rounds, load).await?);
    let after = client.cluster_status().await.map_err(failed())?.nodes;
    print(&table(&results))?;
    print(&shares(&before, &after))?;
    let logs = after
        .iter()
        .flat_map(|node| &node.services)
        .map(|service| &service.balancer_log);
    let log = logs.max_by_key(|log| log.len()).into_iter().flatten();
    print(&Vec::from_iter(log.map(|note| note.reason.as_str())).join("\n"))?;
    sql::check_consistency(running, &args.sql).await
}

/// Each node's share of the checked keys, and of the bytes of all journal groups.
fn shares(before: &[NodeStatus], after: &[NodeStatus]) -> String {
    let figure = |nodes: &[NodeStatus], node: &str, name: &str| -> u64 {
        let services = nodes
            .iter()
            .filter(|own| own.node == node)
            .flat_map(|own| &own.services);
        services
            .filter_map(|service: &ServiceStatus| service.figures.get(name))
            .sum()
    };
    let growth = |node: &NodeStatus, name| {
        figure(after, &node.node, name).saturating_sub(figure(before, &node.node, name)) as f64
    };
    let group = |node: &NodeStatus| node.journal_groups.first().map_or(0, |group| group.group);
    let bytes = BTreeMap::from_iter(
        after
            .iter()
            .map(|node| (group(node), growth(node, "written_bytes"))),
    );
    let all_bytes: f64 = bytes.values().sum();
    let all_keys: f64 = after.iter().map(|node| growth(node, "checked_keys")).sum();
    let row = |node: &NodeStatus| {
        vec![
            ("node", node.node.clone()),
            (
                "checked keys %",
                fixed(100.0 * growth(node, "checked_keys") / all_keys, 1),
            ),
            ("journal group", group(node).to_string()),
            (
                "its bytes %",
                fixed(100.0 * growth(node, "written_bytes") / all_bytes, 1),
            ),
        ]
    };
    report::table(1, after.iter().map(row).collect())
}
