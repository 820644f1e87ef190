//! `scale`: what Meridian costs as it grows, in ranges, nodes, keys, open transactions and log.
//!
//! Every node is a process, so that processor time and memory can be measured by role. The load has
//! a fixed rate, and the result is the cost of an operation. Throughput would say little about
//! size, because all nodes share the processors of one machine.
//!
//! ```text
//! growth         a cluster for each layout: put, get, txn
//! idle           the clusters that vary in ranges alone, without load
//! memory         one cluster: more and more keys
//! transactions   the same cluster: more and more open transactions
//! recovery       one cluster: a longer and longer log; each time all processes are killed, and then the storage node loses its files
//! takeover       one cluster: more and more recent transactions; each time the range's owner is killed, and comes back
//! large          one cluster: load many keys, read them with and without the page cache, restart
//! ```

mod args;
mod by_role;
mod cluster;
mod growth;
mod large;
mod layout;
mod memory;
mod page_cache;
mod recovery;
mod result;
mod tables;
mod takeover;

use std::fs;
use std::path::Path;

pub use args::{Part, ScaleArgs};

use self::cluster::Cluster;
use self::layout::Layout;
use self::result::Measurement;
use crate::error::Result;
use crate::output::{note, print};
use crate::report::json_line;
use crate::system::Cgroup;

/// Measures the chosen parts. Prints the results of each part when it is complete.
///
/// # Errors
/// A cluster does not start, its data cannot be loaded, or acknowledged data is lost.
pub async fn run(args: &ScaleArgs) -> Result<()> {
    args.check()?;
    // Opened first, so that a wrong one is reported before the long loading.
    let cgroup = args.cgroup.as_deref().map(Cgroup::open).transpose()?;
    note_load_average();
    let files = args.files.create_dir()?;
    if args.has(Part::Growth) || args.has(Part::Idle) {
        let (growth, idle) = growth::measure_layouts(files.path(), args).await?;
        show(&growth, args)?;
        show(&idle, args)?;
    }
    if args.has(Part::Memory) || args.has(Part::Transactions) {
        let (keys, transactions) = memory::measure_memory(files.path(), args).await?;
        show(&keys, args)?;
        show(&transactions, args)?;
    }
    if args.has(Part::Recovery) {
        show(&recovery::measure_recovery(files.path(), args).await?, args)?;
    }
    if args.has(Part::Takeover) {
        show(&takeover::measure_takeover(files.path(), args).await?, args)?;
    }
    if args.has(Part::Large) {
        let mut cluster = if let Some(dir) = &args.reuse {
            large::reuse(dir, args).await?
        } else {
            let layout = Layout {
                is_colocated: args.colocated,
                ..Layout::default()
            };
            let cluster = Cluster::start(files.path(), args, layout).await?;
            show(&large::measure_loading(&cluster, args).await?, args)?;
            cluster
        };
        show(&large::measure_reads(&cluster, args, cgroup).await?, args)?;
        show(&large::measure_restarts(&mut cluster, args).await?, args)?;
    }
    note_load_average();
    Ok(())
}

fn show(measurements: &[Measurement], args: &ScaleArgs) -> Result<()> {
    if args.json {
        return measurements.iter().try_for_each(|one| print(&json_line(one)));
    }
    if measurements.is_empty() {
        return Ok(());
    }
    print(&tables::table(measurements))
}

/// Reports the load average, because other work on the machine distorts the results.
fn note_load_average() {
    let load = fs::read_to_string(Path::new("/proc/loadavg")).unwrap_or_default();
    let averages: Vec<&str> = load.split_whitespace().take(3).collect();
    note(&format!("load average: {}", averages.join(" ")));
}
