//! `kv-bench balance`: how soon ranges follow their load. An embedded cluster of three regions
//! begins with one range and the default settings, and each active region puts keys of its own.

use std::time::Duration;

use clap::Args;
use futures::future::{try_join, try_join_all};
use meridian::embedded::{Cluster, Delay, Options};
use meridian_client::Client;
use tokio::time::Instant;

use super::args::{FilesArgs, seconds};
use crate::error::{Error, Result};
use crate::output::print;
use crate::report::{Row, table};

/// The time that one row of the table covers.
const WINDOW: Duration = Duration::from_secs(5);

/// The flags of `kv-bench balance`.
#[derive(Debug, Args)]
pub struct BalanceArgs {
    /// Clients in each region.
    #[arg(long, default_value = "16", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub clients: u32,
    /// Length of the run.
    #[arg(long, default_value = "60", value_parser = seconds)]
    pub seconds: Duration,
    /// Delay between two regions, one way.
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "LINK=MS",
        default_value = "a-b=30ms,a-w=10ms,b-w=25ms"
    )]
    pub delay: Vec<Delay>,
    /// Files.
    #[command(flatten)]
    pub files: FilesArgs,
}

/// Prints the latencies over time, and the changes that the cluster has made.
///
/// # Errors
/// The cluster does not start, or a put fails.
pub async fn run(args: &BalanceArgs) -> Result<()> {
    let dir = args.files.create_dir()?;
    let options = Options::new(dir.path()).regions(3).delays(args.delay.clone());
    let cluster = Cluster::start(options)
        .await
        .map_err(Error::system("dev", "the cluster does not start"))?;
    let report = measure(&cluster, args).await;
    cluster.shutdown().await;
    print(&report.map_err(Error::system("dev", "a call failed"))?)
}

async fn measure(cluster: &Cluster, args: &BalanceArgs) -> meridian_client::Result<String> {
    let (a, b) = (cluster.client_in("a")?, cluster.client_in("b")?);
    let (began, mut rows) = (Instant::now(), Vec::new());
    while began.elapsed() < args.seconds {
        let (in_a, in_b) = try_join(window(&a, "a", args.clients), window(&b, "b", args.clients)).await?;
        rows.push(
            [
                vec![("until s", began.elapsed().as_secs().to_string())],
                in_a,
                in_b,
            ]
            .concat(),
        );
    }
    let nodes = a.cluster_status().await?.nodes.into_iter();
    let logs = nodes
        .flat_map(|node| node.services)
        .map(|service| service.balancer_log);
    let mut lines = vec![table(0, rows)];
    lines.extend(
        logs.max_by_key(Vec::len)
            .into_iter()
            .flatten()
            .map(|note| note.reason),
    );
    Ok(lines.join("\n"))
}

/// The cells of one region for one window.
async fn window(client: &Client, region: &str, clients: u32) -> meridian_client::Result<Row<'static>> {
    let began = Instant::now();
    let puts = (0..clients).map(|_| async move {
        let mut times = Vec::new();
        while began.elapsed() < WINDOW {
            let (key, sent) = (format!("{region}/{:05}", rand::random::<u16>()), Instant::now());
            client.put(key, "value").await?;
            times.push(sent.elapsed());
        }
        Ok::<_, meridian_client::Error>(times)
    });
    let mut times = try_join_all(puts).await?.concat();
    times.sort();
    let millis = |time: Option<&Duration>| format!("{:.1}", time.map_or(0.0, Duration::as_secs_f64) * 1e3);
    let rate = times.len() as f64 / began.elapsed().as_secs_f64();
    let title = if region == "a" { "a: puts/s" } else { "b: puts/s" };
    Ok(vec![
        (title, format!("{rate:.0}")),
        ("p50 ms", millis(times.get(times.len() / 2))),
        ("max ms", millis(times.last())),
    ])
}
