//! A node or a link fails and heals: how long and how often clients pause.

use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{Instant, sleep, timeout};

use super::cases::Outage;
use super::clients::Clients;
use super::cluster::Cluster;
use super::result::Figures;
use crate::error::Result;
use crate::system::{Block, Nodes, Process};

const THINK_TIME: Duration = Duration::from_millis(200);
/// The clients run so long before the fault, and after the cluster has healed.
const MARGIN: Duration = Duration::from_secs(2);
/// Longer than `HOLD_DOWN`, so that a range or a call that returns during the fault shows as a
/// pause.
const LASTING: Duration = Duration::from_secs(28);
/// A flapping network is down and up in turns, each for this long.
const FLAP: Duration = Duration::from_secs(4);
/// Meridian avoids a link or a node for 20 s after a fault.
const HOLD_DOWN: Duration = Duration::from_secs(21);
/// How much longer the range may take to return.
const RETURN: Duration = Duration::from_secs(15);
/// etcd has no hold-down, and its leadership does not return.
const ETCD_HEALING: Duration = Duration::from_secs(3);

pub(super) async fn measure(cluster: &mut Cluster, outage: Outage) -> Result<Figures> {
    let clients = Clients::start(cluster, THINK_TIME).await?;
    sleep(MARGIN).await;
    let began = Instant::now();
    cluster.log.write("the fault begins");
    inject(cluster.nodes(), outage).await?;
    cluster.log.write("the fault has ended");
    if cluster.is_meridian() {
        sleep(HOLD_DOWN).await;
        let returned = timeout(RETURN, cluster.until_first_node_owns()).await;
        cluster
            .log
            .write(&format!("the return of the range: {returned:?}"));
    } else {
        sleep(ETCD_HEALING).await;
    }
    sleep(MARGIN).await;
    let history = clients.stop().await;
    cluster
        .nodes()
        .processes()
        .iter_mut()
        .try_for_each(Process::check)?;
    Ok(Figures::Failure {
        longest_pause_s: history.longest_pause(began).as_secs_f64(),
        pauses: history.pauses(began),
        errors: history.errors,
    })
}

/// Returns when the fault has ended.
async fn inject(nodes: &mut Nodes, outage: Outage) -> Result<()> {
    match outage {
        Outage::Killed(region) => {
            nodes.process(region.node())?.signal(Signal::KILL)?;
            sleep(LASTING).await;
            nodes.restart(region.node())?;
        }
        Outage::Stopped(region) => {
            let process = nodes.process(region.node())?;
            process.signal(Signal::STOP)?;
            sleep(LASTING).await;
            process.signal(Signal::CONT)?;
        }
        Outage::Blocked(links, block) => {
            nodes.firewall.block(&links.pairs(), block);
            sleep(LASTING).await;
            nodes.firewall.open();
        }
        Outage::Flapping(links) => {
            let turns = (LASTING.as_secs() / FLAP.as_secs()) as usize;
            for pairs in [links.pairs(), Vec::new()].into_iter().cycle().take(turns) {
                nodes.firewall.block(&pairs, Block::Dropped);
                sleep(FLAP).await;
            }
            nodes.firewall.open();
        }
    }
    Ok(())
}
