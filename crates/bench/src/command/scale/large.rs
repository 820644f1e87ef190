//! Measures a store that does not fit into memory: loading it in random order, reading it, and
//! restarting its nodes.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use meridian::config::Role;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use super::args::ScaleArgs;
use super::cluster::Cluster;
use super::page_cache::{self, Disk};
use super::recovery::{restart, time_to_read};
use super::result::{LoadingRate, Measurement, ReadTimes, RestartTimes};
use crate::data::load_users;
use crate::error::{Error, Result};
use crate::measure::{LoadOptions, measure};
use crate::output::note;
use crate::system::Cgroup;
use crate::workload::{DataSize, Workload, keys};

/// The loading rate is reported for this many parts.
const PARTS: u64 = 6;
/// The keys that are generated in one batch.
const BATCH: u64 = 500_000;
/// Many clients first: they warm the caches for the single one.
const CLIENTS: [usize; 2] = [64, 1];
/// The blocks that measure the disk.
const BLOCKS: usize = 2_000;
/// The pause between two evictions of the page cache.
const EVICTION_PAUSE: Duration = Duration::from_millis(250);

/// Loads the keys. A batch counts when storage has applied it.
pub(super) async fn measure_loading(cluster: &Cluster, args: &ScaleArgs) -> Result<Vec<Measurement>> {
    let (mut loaded, mut results) = (0, Vec::new());
    for part in 1..=PARTS {
        let (first, keys, began) = (loaded, args.large_keys * part / PARTS, Instant::now());
        while loaded < keys {
            let batch = loaded..keys.min(loaded + BATCH);
            loaded = batch.end;
            let value_bytes = args.value_bytes as usize;
            load_users(cluster, None, batch, value_bytes, args.seed ^ loaded).await?;
            let readable = time_to_read(cluster, Instant::now(), loaded).await?;
            readable.ok_or_else(|| {
                Error::Failed(format!(
                    "meridian: key {loaded} cannot be read a minute after it was written"
                ))
            })?;
        }
        let keys_per_s = ((keys - first) as f64 / began.elapsed().as_secs_f64()).round();
        note(&format!("{keys} keys loaded, {keys_per_s}/s"));
        let rss_mb = cluster.resident_mb();
        results.push(Measurement::Loading(LoadingRate {
            keys,
            keys_per_s,
            rss_mb,
        }));
    }
    Ok(results)
}

/// Starts the cluster of an earlier run, which must hold all keys: missing ones are read faster.
pub(super) async fn reuse(dir: &Path, args: &ScaleArgs) -> Result<Cluster> {
    let cluster = Cluster::resume(args.files.programs.programs().meridian()?, dir).await?;
    let last = cluster.client(1)?.get(keys::user(args.large_keys - 1)).await;
    match last.map_err(Error::system("meridian", "cannot read a key"))? {
        Some(_) => Ok(cluster),
        None => Err(Error::Usage(format!(
            "{} has fewer than {} keys: pass the --large-keys with which it was loaded",
            dir.display(),
            args.large_keys
        ))),
    }
}

/// Reads random keys with all files in the page cache, with none, and with as much as `cgroup`
/// allows. Then reads random blocks of the same files.
pub(super) async fn measure_reads(
    cluster: &Cluster,
    args: &ScaleArgs,
    cgroup: Option<Cgroup>,
) -> Result<Vec<Measurement>> {
    let dirs = cluster.dirs(&[Role::Storage]);
    let mut results = Vec::new();
    for (clients, number) in CLIENTS.into_iter().zip(0..) {
        // Some systems drop pages that were not used for a while.
        page_cache::fill(&dirs).map_err(unreadable())?;
        results.push(read_keys(cluster, args, "get, with page cache", clients, number).await?);
    }
    let names = [
        "in turns, with page cache: any key",
        "in turns, with page cache: a cached key",
        "in turns, with page cache: 4 KiB from the disk",
    ];
    results.extend(read_in_turns(cluster, args, names, 1).await?);
    for (clients, number) in CLIENTS.into_iter().zip(100..) {
        tokio::select! {
            failed = keep_evicting(&dirs) => failed?,
            read = read_keys(cluster, args, "get, from the disk", clients, number) => results.push(read?),
        }
    }
    if let Some(cgroup) = cgroup {
        for pid in cluster.pids_of(Role::Storage) {
            cgroup.add(pid)?;
        }
        // Pages that are cached already would not count towards the limit.
        evict(&dirs)?;
        for (clients, number) in CLIENTS.into_iter().zip(200..) {
            results.push(read_keys(cluster, args, "get, with limited memory", clients, number).await?);
        }
        let names = [
            "in turns, with limited memory: any key",
            "in turns, with limited memory: a cached key",
            "in turns, with limited memory: 4 KiB from the disk",
        ];
        results.extend(read_in_turns(cluster, args, names, 2).await?);
    }
    let disk = Disk::open(&dirs).map_err(unreadable())?;
    let mut random = SmallRng::seed_from_u64(args.seed);
    let times: io::Result<_> = (0..BLOCKS).map(|_| disk.time_read(&mut random)).collect();
    results.push(ReadTimes {
        disk_kib: Some(page_cache::BLOCK_BYTES as f64 / 1024.0),
        ..summarise("4 KiB of a file, from the disk", times.map_err(unreadable())?)
    });
    Ok(results.into_iter().map(Measurement::LargeReads).collect())
}

/// The figures of reads that ran one after the other. There must be at least one.
fn summarise(what: &'static str, mut times: Vec<Duration>) -> ReadTimes {
    times.sort_unstable();
    let count = times.len();
    ReadTimes {
        what,
        clients: 1,
        ops_per_s: count as f64 / times.iter().sum::<Duration>().as_secs_f64(),
        p50_ms: times[count / 2].as_secs_f64() * 1e3,
        p99_ms: times[count * 99 / 100].as_secs_f64() * 1e3,
        disk_kib: None,
        errors: 0,
    }
}

/// One client reads a random key, then always the same one, and so on, with a block of a file in
/// between. The difference of the keys is the cost of the engine and the disk. Between two runs,
/// the speeds of machine and disk change by more than that.
async fn read_in_turns(
    cluster: &Cluster,
    args: &ScaleArgs,
    [any_name, cached_name, block_name]: [&'static str; 3],
    number: u64,
) -> Result<[ReadTimes; 3]> {
    let client = cluster.client(1)?;
    let mut random = SmallRng::seed_from_u64(args.seed ^ number);
    let disk = Disk::open(&cluster.dirs(&[Role::Storage])).map_err(unreadable())?;
    let (mut any, mut cached, mut blocks) = (Vec::new(), Vec::new(), Vec::new());
    let end = Instant::now() + args.seconds;
    while any.is_empty() || Instant::now() < end {
        let drawn = random.random_range(0..args.large_keys.max(1));
        for (index, times) in [(drawn, &mut any), (0, &mut cached)] {
            let (key, began) = (keys::user(index), Instant::now());
            client
                .get(key)
                .await
                .map_err(Error::system("meridian", "cannot read a key"))?;
            times.push(began.elapsed());
            // After each, so that both keys find the servers equally idle.
            blocks.push(disk.time_read(&mut random).map_err(unreadable())?);
        }
    }
    Ok([
        summarise(any_name, any),
        summarise(cached_name, cached),
        summarise(block_name, blocks),
    ])
}

/// Each `number` reads other keys.
async fn read_keys(
    cluster: &Cluster,
    args: &ScaleArgs,
    what: &'static str,
    clients: usize,
    number: u32,
) -> Result<ReadTimes> {
    let size = DataSize {
        keys: args.large_keys,
        ..args.data_size()
    };
    let load = LoadOptions {
        seed: args.seed,
        number,
        clients,
        warm_up: args.seconds,
        length: args.seconds,
        rate: None,
    };
    let (summaries, usage) = measure(cluster, &[None], Workload::Get, size, load).await?;
    let disk_bytes = usage
        .disk_read_bytes
        .and_then(|bytes| bytes.checked_div(usage.operations));
    let summary = &summaries[0];
    Ok(ReadTimes {
        what,
        clients,
        ops_per_s: summary.rate(),
        p50_ms: summary.quantile_ms(0.5),
        p99_ms: summary.quantile_ms(0.99),
        disk_kib: disk_bytes.map(|bytes| bytes as f64 / 1024.0),
        errors: summary.errors,
    })
}

fn unreadable() -> impl FnOnce(io::Error) -> Error {
    Error::system("meridian", "cannot read the files of storage")
}

fn evict(dirs: &[PathBuf]) -> Result<()> {
    page_cache::evict(dirs).map_err(Error::system(
        "meridian",
        "cannot drop its files from the page cache",
    ))
}

/// Ends only with an error.
async fn keep_evicting(dirs: &[PathBuf]) -> Result<()> {
    loop {
        evict(dirs)?;
        sleep(EVICTION_PAUSE).await;
    }
}

/// Kills the storage node, and then all nodes.
pub(super) async fn measure_restarts(cluster: &mut Cluster, args: &ScaleArgs) -> Result<Vec<Measurement>> {
    let mut results = Vec::new();
    for (killed, roles) in [("storage", &[Role::Storage][..]), ("all", &Role::ALL)] {
        cluster.kill(roles);
        evict(&cluster.dirs(roles))?;
        let (read_s, written_s) = restart(cluster, args.large_keys).await?;
        results.push(Measurement::Restart(RestartTimes {
            killed,
            read_s,
            written_s,
        }));
    }
    Ok(results)
}
