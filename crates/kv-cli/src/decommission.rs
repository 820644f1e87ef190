//! `node decommission`: asks for the removal of a node, and waits until it is complete.

use std::time::Duration;

use meridian_client::Client;
use tokio::time::{Instant, sleep};

use crate::failure::{Code, Failure};
use crate::shell::remark;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// After this time the command says why it still runs.
const SHORT_WAIT: Duration = Duration::from_secs(5);

/// Returns when the node is removed, however long its data takes to move. Fails if no router has
/// answered for `limit`.
pub(crate) async fn complete(client: &Client, node: &str, limit: Duration) -> Result<(), Failure> {
    let mut is_removed = client.decommission_node(node).await?;
    let (mut began, mut answered) = (Some(Instant::now()), Instant::now());
    while !is_removed {
        if began.take_if(|began| began.elapsed() >= SHORT_WAIT).is_some() {
            remark(&format!(
                "{node} hands over its data: `status` shows the moves, which continue if you stop this command"
            ));
        }
        sleep(POLL_INTERVAL).await;
        match client.decommission_node(node).await {
            Ok(removed) => (is_removed, answered) = (removed, Instant::now()),
            // The change is recorded, so a router that fails now is no reason to give up.
            Err(_) if answered.elapsed() < limit => {}
            Err(error) => {
                let what = format!("{node} is leaving, but it is not known whether it is removed: {error}");
                return Err(Failure::new(Code::Unavailable, what)
                    .advise("the cluster continues with it: `status` lists the node until it is removed"));
            }
        }
    }
    Ok(())
}
