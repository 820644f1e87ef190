//! Measures a store that does not fit into memory: loading it in random order, reading it, and
//! restarting its nodes.

use std::path::PathBuf;
use std::time::Duration;

use meridian::config::Role;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::time::{Instant, sleep};

use super::args::ScaleArgs;
use super::cluster::Cluster;
use super::page_cache;
use super::recovery::{time_to_read, time_to_write};
use super::result::{LoadingRate, Measurement, ReadTimes, RestartTimes};
use crate::data::load_users;
use crate::error::{Error, Result};
use crate::load::ArrivalTimer;
use crate::measure::{LoadOptions, measure};
use crate::output::note;
use crate::system::Regions;
use crate::timer;
use crate::workload::{DataSize, Generators, Workload};

/// The loading rate is reported for this many parts.
const PARTS: u64 = 6;
/// The keys that are generated at once.
const BATCH: u64 = 500_000;
const CLIENTS: [usize; 2] = [1, 64];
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
            load_users(
                cluster,
                &Regions::default(),
                batch,
                value_bytes,
                args.seed ^ loaded,
            )
            .await?;
            let readable = time_to_read(cluster, Instant::now(), loaded).await?;
            readable.ok_or_else(|| Error::System {
                system: "meridian",
                what: format!("key {loaded} cannot be read a minute after it was written"),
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

/// Reads random keys with the page cache and without it, and then random blocks of the same files.
pub(super) async fn measure_reads(cluster: &Cluster, args: &ScaleArgs) -> Result<Vec<Measurement>> {
    let dirs = cluster.dirs(&[Role::Storage]);
    let mut results = Vec::new();
    for (clients, number) in CLIENTS.into_iter().zip(0..) {
        results.extend(read_keys(cluster, args, "get, with page cache", clients, number).await?);
    }
    for (clients, number) in CLIENTS.into_iter().zip(100..) {
        tokio::select! {
            failed = keep_evicting(&dirs) => failed?,
            read = read_keys(cluster, args, "get, from the disk", clients, number) => results.extend(read?),
        }
    }
    let times = page_cache::read_blocks(&dirs, BLOCKS, &mut SmallRng::seed_from_u64(args.seed))
        .map_err(Error::system("meridian", "cannot read the files of storage"))?;
    results.push(ReadTimes {
        what: "4 KiB of a file, from the disk",
        clients: 1,
        ops_per_s: BLOCKS as f64 / times.iter().sum::<Duration>().as_secs_f64(),
        p50_ms: times[BLOCKS / 2].as_secs_f64() * 1e3,
        p99_ms: times[BLOCKS * 99 / 100].as_secs_f64() * 1e3,
        errors: 0,
    });
    Ok(results.into_iter().map(Measurement::LargeReads).collect())
}

/// Each `number` reads other keys.
async fn read_keys(
    cluster: &Cluster,
    args: &ScaleArgs,
    what: &'static str,
    clients: usize,
    number: u32,
) -> Result<Option<ReadTimes>> {
    let size = DataSize {
        keys: args.large_keys,
        ..args.data_size()
    };
    let load = LoadOptions {
        generators: Generators::new(Workload::Get, size, args.seed, number),
        clients,
        warm_up: args.seconds,
        length: args.seconds,
        rate: None,
    };
    let (summaries, _) = measure(cluster, &[None], load, &ArrivalTimer::Exact(timer::exact()?)).await?;
    Ok(summaries.into_values().next().map(|summary| ReadTimes {
        what,
        clients,
        ops_per_s: summary.rate(),
        p50_ms: summary.quantile_ms(0.5),
        p99_ms: summary.quantile_ms(0.99),
        errors: summary.errors,
    }))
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
        let began = Instant::now();
        cluster.start_stopped()?;
        let (read_s, written_s) = tokio::try_join!(
            time_to_read(cluster, began, args.large_keys),
            time_to_write(cluster, began)
        )?;
        results.push(Measurement::Restart(RestartTimes {
            killed,
            read_s,
            written_s,
        }));
    }
    Ok(results)
}
