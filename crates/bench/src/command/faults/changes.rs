//! An operator changes the ranges or the members while READ COMMITTED transactions hold locks: how
//! long clients pause, and whether anything fails.

use std::time::Duration;

use meridian_client::KvError;
use tokio::time::{Instant, sleep};
use tokio_postgres::error::SqlState;

use super::cases::Change;
use super::clients::{BEGIN, Clients, READ_COMMITTED};
use super::cluster::{Cluster, POLL_INTERVAL};
use super::result::Figures;
use crate::error::{Error, Result};
use crate::system::{Region, SqlSession, output_of};

const THINK_TIME: Duration = Duration::from_millis(50);
/// The clients run so long before the change.
const BEFORE: Duration = Duration::from_secs(1);
/// The clients run so long after the change.
const AFTERWARDS: Duration = Duration::from_secs(3);
/// The rows that stay locked throughout, one in each half of the table.
const HELD: [u32; 2] = [25, 75];

pub(super) async fn measure(cluster: &mut Cluster, change: Change) -> Result<Figures> {
    match change {
        Change::Merge => apply(cluster, Change::Split).await?,
        Change::Decommission => apply(cluster, Change::Join).await?,
        Change::Split | Change::Move | Change::Join => {}
    }
    let clients = Clients::start(cluster, THINK_TIME).await?;
    let holder = transaction(cluster).await?;
    for row in HELD {
        holder
            .query_first(&format!("UPDATE item SET n = 1 WHERE id = {row}"))
            .await?;
    }
    sleep(BEFORE).await;
    let began = Instant::now();
    cluster.log.write("the change begins");
    apply(cluster, change).await?;
    cluster.log.write("the change is complete");
    sleep(AFTERWARDS).await;
    let released = check_and_commit(cluster, &holder).await;
    if let Err(error) = &released {
        cluster.log.write(&format!("the holder of the locks: {error}"));
    }
    let history = clients.stop().await;
    Ok(Figures::Change {
        longest_pause_s: history.longest_pause(began).as_secs_f64(),
        round_before_s: history.mean_round_s(&(began - BEFORE..began)),
        errors: history.errors + usize::from(released.is_err()),
    })
}

async fn transaction(cluster: &Cluster) -> Result<SqlSession> {
    let session = cluster.session(cluster.trial.observer()).await?;
    session.query_first(READ_COMMITTED).await?;
    session.query_first(BEGIN).await?;
    Ok(session)
}

/// Fails unless the holder still has its locks, and can commit.
async fn check_and_commit(cluster: &Cluster, holder: &SqlSession) -> Result<()> {
    for row in HELD {
        let lock = format!("SELECT n FROM item WHERE id = {row} FOR UPDATE NOWAIT");
        match transaction(cluster).await?.client.batch_execute(&lock).await {
            Err(error) if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) => {}
            answer => return Err(Error::system("sql", "a lock is not held")(format!("{answer:?}"))),
        }
    }
    holder.query_first("COMMIT").await.map(drop)
}

/// Returns when the change is complete.
async fn apply(cluster: &mut Cluster, change: Change) -> Result<()> {
    let line = match change {
        Change::Split => "split --table item 50".to_owned(),
        Change::Merge => "merge --table item 50".to_owned(),
        Change::Move => format!(
            "move {} {}",
            cluster.until_first_node_owns().await?.range,
            Region::B.node()
        ),
        Change::Join => return cluster.join("n4").await,
        Change::Decommission => return decommission(cluster).await,
    };
    output_of(cluster.kv_cli(&line)?).await.map(drop)
}

async fn decommission(cluster: &Cluster) -> Result<()> {
    let operator = cluster.library(cluster.trial.observer())?;
    loop {
        match operator.decommission_node(Region::A.node()).await {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(error) if matches!(error.kv(), Some(KvError::Unavailable { .. })) => {
                cluster.log.write(&format!("the decommission waits: {error}"));
            }
            Err(error) => return Err(Error::system("meridian", "cannot decommission")(error)),
        }
        sleep(POLL_INTERVAL).await;
    }
}
