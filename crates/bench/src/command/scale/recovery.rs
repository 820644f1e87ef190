//! Measures how long recovery takes as the log grows: after all processes were killed, and after
//! the storage node lost its files.

use std::path::Path;
use std::time::Duration;

use meridian::config::Role;
use meridian_client::Client;
use tokio::time::{Instant, sleep, timeout};

use super::args::{ScaleArgs, ascending};
use super::cluster::Cluster;
use super::layout::Layout;
use super::result::{Measurement, RecoveryTimes};
use crate::data::load_users;
use crate::error::{Error, Result};
use crate::output::note;
use crate::workload::keys;

/// The length of values. Longer values need fewer writes for a long log.
const VALUE_BYTES: usize = 1_000;
/// Gives up after this time.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(20);

/// Measures one cluster with a longer and longer log.
pub(super) async fn measure_recovery(dir: &Path, args: &ScaleArgs) -> Result<Vec<Measurement>> {
    let mut cluster = Cluster::start(dir, args, Layout::default()).await?;
    let (mut loaded, mut results) = (0, Vec::new());
    for log_mb in ascending(&args.log_mb) {
        let count = (log_mb * 1_000_000).div_ceil(VALUE_BYTES as u64).max(1);
        note(&format!("writing a log of {log_mb} MB"));
        load_users(&cluster, None, loaded..count, VALUE_BYTES, args.seed).await?;
        loaded = count;
        cluster.kill(&Role::ALL);
        let (read_s, written_s) = restart(&mut cluster, loaded).await?;
        cluster.kill(&[Role::Storage]);
        cluster.remove_files(Role::Storage)?;
        let began = Instant::now();
        cluster.start_stopped()?;
        let times = RecoveryTimes {
            log_mb,
            read_s,
            written_s,
            rebuilt_s: time_to_read(&cluster, began, loaded).await?,
        };
        note(&format!("{times:?}"));
        results.push(Measurement::Recovery(times));
    }
    Ok(results)
}

/// The time until the key that was written last can be read. `None`: more than a minute.
pub(super) async fn time_to_read(cluster: &Cluster, began: Instant, loaded: u64) -> Result<Option<f64>> {
    let client = cluster.client(1)?;
    let key = keys::user(loaded.saturating_sub(1));
    while began.elapsed() < TIMEOUT {
        match timeout(ATTEMPT_TIMEOUT, client.get(key.clone())).await {
            Ok(Ok(Some(_))) => return Ok(Some(seconds(began))),
            Ok(Ok(None)) => {
                return Err(Error::Failed(
                    "meridian: a write that was acknowledged before the crash is lost".to_owned(),
                ));
            }
            Ok(Err(_)) | Err(_) => sleep(PAUSE).await,
        }
    }
    Ok(None)
}

/// The time until a write is acknowledged. `None`: more than a minute.
pub(super) async fn time_to_write(
    client: &Client,
    key: &'static str,
    pause: Duration,
    began: Instant,
) -> Option<f64> {
    while began.elapsed() < TIMEOUT {
        if let Ok(Ok(_)) = timeout(ATTEMPT_TIMEOUT, client.put(key, "yes")).await {
            return Some(seconds(began));
        }
        sleep(pause).await;
    }
    None
}

/// Starts the killed nodes. Returns the times to the first read and to the first write.
pub(super) async fn restart(cluster: &mut Cluster, loaded: u64) -> Result<(Option<f64>, Option<f64>)> {
    let began = Instant::now();
    cluster.start_stopped()?;
    let client = cluster.client(1)?;
    let written = async { Ok::<_, Error>(time_to_write(&client, "recovered", PAUSE, began).await) };
    tokio::try_join!(time_to_read(cluster, began, loaded), written)
}

pub(super) fn seconds(began: Instant) -> f64 {
    (began.elapsed().as_secs_f64() * 1e3).round() / 1e3
}
