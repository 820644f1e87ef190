//! Measures the cost of operations in each layout, and the cost of idle ranges.

use std::path::Path;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::args::{Part, ScaleArgs};
use super::by_role::{ByRole, slopes};
use super::cluster::Cluster;
use super::layout::Layout;
use super::result::{IdleCost, IdleRangeCost, Measurement, OperationCost};
use crate::data::load_all;
use crate::error::Result;
use crate::measure::{LoadOptions, measure};
use crate::output::{note, note_errors};
use crate::report::rounded;
use crate::system::Regions;
use crate::workload::Workload;

const WORKLOADS: [Workload; 3] = [Workload::Put, Workload::Get, Workload::Txn];
/// The limit of operations in flight.
const IN_FLIGHT: usize = 64;
const WARM_UP: Duration = Duration::from_millis(500);
/// A cluster is idle after this time: it sends nothing for a range that was not used for three
/// seconds.
const UNTIL_IDLE: Duration = Duration::from_secs(4);

/// Measures the layouts that the chosen parts need. Returns the costs of operations, and those of
/// idle clusters.
pub(super) async fn measure_layouts(
    dir: &Path,
    args: &ScaleArgs,
) -> Result<(Vec<Measurement>, Vec<Measurement>)> {
    let is_needed = |layout: &Layout| args.has(Part::Growth) || is_for_idle(layout, args);
    let (mut growth, mut idle) = (Vec::new(), Vec::new());
    for layout in Layout::series(&args.ranges, &args.nodes)
        .into_iter()
        .filter(is_needed)
    {
        let cluster = Cluster::start(dir, args, layout).await?;
        load_all(&cluster, &Regions::default(), args.data_size(), args.seed).await?;
        if args.has(Part::Growth) {
            for (number, workload) in (1..).zip(WORKLOADS) {
                let cost = measure_workload(&cluster, layout, args, workload, number).await?;
                note(&format!(
                    "{workload}: {:.0} us of all servers",
                    cost.cpu_us_per_op.total
                ));
                growth.push(Measurement::Growth(cost));
            }
        }
        if is_for_idle(&layout, args) {
            idle.push(measure_idle(&cluster, layout, args.seconds * 2).await);
        }
    }
    let per_range = idle_range_cost(&idle).map(Measurement::IdleRange);
    let idle = idle.into_iter().map(Measurement::Idle).chain(per_range);
    Ok((growth, idle.collect()))
}

fn is_for_idle(layout: &Layout, args: &ScaleArgs) -> bool {
    args.has(Part::Idle) && layout.is_single() && args.ranges.contains(&layout.ranges)
}

async fn measure_workload(
    cluster: &Cluster,
    layout: Layout,
    args: &ScaleArgs,
    workload: Workload,
    number: u32,
) -> Result<OperationCost> {
    let load = LoadOptions {
        seed: args.seed,
        number,
        clients: IN_FLIGHT,
        warm_up: WARM_UP,
        length: args.seconds,
        rate: Some(args.rate),
    };
    let begin = Instant::now() + WARM_UP;
    let (measured, cpu) = tokio::join!(
        measure(cluster, &[None], workload, args.data_size(), load),
        cpu_micros_in(cluster, begin, args.seconds)
    );
    let (summaries, _) = measured?;
    let summary = &summaries[0];
    note_errors(workload.name(), &summary.error_counts);
    // Estimate the operations within the time for which processor time was measured: on a slow
    // machine the last ones end after it.
    let operations = (summary.rate() * args.seconds.as_secs_f64()).max(1.0);
    Ok(OperationCost {
        ranges: layout.ranges,
        adjudicators: layout.adjudicators,
        storage_nodes: layout.storages,
        query_processors: layout.queries,
        workload: workload.name(),
        ops_per_s: rounded(summary.rate(), 10.0),
        p50_ms: rounded(summary.quantile_ms(0.5), 1e3),
        p99_ms: rounded(summary.quantile_ms(0.99), 1e3),
        errors: summary.errors,
        cpu_us_per_op: cpu.times(1.0 / operations).rounded(10.0),
    })
}

/// Processor time of the cluster from `begin` on.
async fn cpu_micros_in(cluster: &Cluster, begin: Instant, length: Duration) -> ByRole {
    sleep_until(begin).await;
    let before = cluster.cpu_micros();
    sleep_until(begin + length).await;
    cluster.cpu_micros().minus(&before)
}

async fn measure_idle(cluster: &Cluster, layout: Layout, length: Duration) -> IdleCost {
    sleep(UNTIL_IDLE).await;
    let cpu = cpu_micros_in(cluster, Instant::now(), length).await;
    let idle = IdleCost {
        ranges: layout.ranges,
        cpu_ms_per_s: cpu.times(1e-3 / length.as_secs_f64()).rounded(100.0),
        rss_mb: cluster.resident_mb().rounded(10.0),
    };
    note(&format!(
        "idle: {:.1} ms per second of all servers",
        idle.cpu_ms_per_s.total
    ));
    idle
}

/// `None` if there is only one number of ranges.
fn idle_range_cost(idle: &[IdleCost]) -> Option<IdleRangeCost> {
    let points = |of: fn(&IdleCost) -> ByRole| -> Vec<(f64, ByRole)> {
        idle.iter()
            .map(|idle| (f64::from(idle.ranges), of(idle)))
            .collect()
    };
    Some(IdleRangeCost {
        cpu_us_per_s: slopes(&points(|idle| idle.cpu_ms_per_s))?
            .times(1e3)
            .rounded(10.0),
        rss_kb: slopes(&points(|idle| idle.rss_mb))?.times(1024.0).rounded(10.0),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_more_idle_range_costs_the_slope() {
        let idle = |ranges: u32| IdleCost {
            ranges,
            cpu_ms_per_s: ByRole::new(|_| 2.0 + 0.25 * f64::from(ranges)),
            rss_mb: ByRole::new(|_| 10.0 + f64::from(ranges)),
        };
        let more = idle_range_cost(&[idle(1), idle(4), idle(16)]).unwrap();
        assert_eq!(
            (more.cpu_us_per_s.journal, more.cpu_us_per_s.total),
            (250.0, 1_250.0)
        );
        assert_eq!(more.rss_kb.router, 1_024.0);
        assert_eq!(idle_range_cost(&[idle(4)]), None);
    }
}
