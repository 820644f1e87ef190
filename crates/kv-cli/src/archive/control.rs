//! `archive start` and `archive stop`.

use std::path::Path;
use std::time::Duration;

use meridian::archive::{Settings, objects, time};
use meridian_client::proto::ArchiveSettings;
use meridian_client::{Client, Timestamp};
use meridian_health::doctor::archive::ArchiveStatus;
use tokio::time::{Instant, sleep, timeout};

use super::args::Start;
use crate::failure::Failure;
use crate::shell::remark;

const POLL: Duration = Duration::from_millis(200);
const REMARK_EVERY: Duration = Duration::from_secs(10);
/// How much longer than its interval a working archive may take to reach the present.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn start(client: &Client, args: Start) -> Result<(), Failure> {
    let url = objects::resolve(&args.url, Path::new(""));
    // Settings that are not named stay: a default could delete what was meant to be kept.
    let running = client.archive().await?.map(Settings::from);
    let is_continued = running.as_ref().is_some_and(|running| running.url == url);
    let mut settings = running.unwrap_or_default();
    if !is_continued {
        settings.keep = Settings::default().keep;
    }
    settings.url = url;
    settings.key_file = args
        .key_file
        .map(std::path::absolute)
        .transpose()?
        .or(settings.key_file);
    settings.interval = args.interval.unwrap_or(settings.interval);
    settings.checkpoint_interval = args.checkpoint_interval.unwrap_or(settings.checkpoint_interval);
    settings.keep = args.keep.unwrap_or(settings.keep);
    settings.keep_daily = args.keep_daily.unwrap_or(settings.keep_daily);
    settings.keep_weekly = args.keep_weekly.unwrap_or(settings.keep_weekly);
    settings.keep_monthly = args.keep_monthly.unwrap_or(settings.keep_monthly);
    settings.check().map_err(Failure::usage)?;
    let mut request = ArchiveSettings::from(settings.clone());
    if !is_continued && args.keep.is_none() {
        // The archivers accept the default only for a new archive.
        request.keep_ms = 0;
    }
    client.set_archive(Some(request)).await?;
    remark(&format!("archiving to {settings}"));
    if !args.no_wait {
        let reached = reach_present(client).await?;
        remark(&format!(
            "every moment from {} on can be restored",
            time::show(reached)
        ));
    }
    Ok(())
}

pub(super) async fn stop(client: &Client) -> Result<(), Failure> {
    if client.archive().await?.is_none() {
        remark("the cluster does not archive");
        return Ok(());
    }
    let reached = reach_present_soon(client).await;
    client.set_archive(None).await?;
    remark(&match reached {
        Ok(end) => format!("stopped; the archive reaches {}", time::show(end)),
        Err(failure) => format!("stopped without the last transactions: {}", failure.what),
    });
    Ok(())
}

/// Like [`reach_present`], but fails if the archive is off or takes unusually long.
pub(super) async fn reach_present_soon(client: &Client) -> Result<Timestamp, Failure> {
    let max_wait = CATCH_UP_TIMEOUT + settings(client).await?.interval;
    timeout(max_wait, reach_present(client))
        .await
        .unwrap_or_else(|_| {
            Err(Failure::failed(format!(
                "the archive did not reach the present within {max_wait:?}"
            ))
            .advise("`kv-cli doctor` names the cause"))
        })
}

/// Waits until everything that is committed by now can be restored. Returns such a moment.
async fn reach_present(client: &Client) -> Result<Timestamp, Failure> {
    let status = client.cluster_status().await?;
    let now = status
        .nodes
        .iter()
        .map(|node| node.answered)
        .max()
        .unwrap_or_default();
    let mut remarked = Instant::now();
    loop {
        let status = client.cluster_status().await?;
        match ArchiveStatus::of(&status.nodes) {
            Some(archive) if archive.restorable_to >= now => return Ok(Timestamp(archive.restorable_to)),
            archive if remarked.elapsed() >= REMARK_EVERY => {
                remarked = Instant::now();
                remark(&format!(
                    "waiting for the archive: {}",
                    archive.map_or("no archiver answers", |archive| archive.state)
                ));
            }
            _ => sleep(POLL).await,
        }
    }
}

pub(super) async fn settings(client: &Client) -> Result<Settings, Failure> {
    client.archive().await?.map(Settings::from).ok_or_else(|| {
        Failure::failed("the cluster does not archive").advise("begin with: kv-cli archive start URL")
    })
}
