//! `node decommission`: asks for the removal of a node, and waits until it is complete.

use std::time::Duration;

use meridian_client::Client;
use tokio::time::{Instant, sleep};

use crate::failure::{Code, Failure};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns when the node is removed.
pub(crate) async fn complete(client: &Client, node: &str, limit: Duration) -> Result<(), Failure> {
    let mut is_removed = client.decommission_node(node).await?;
    let end = Instant::now() + limit;
    while !is_removed {
        if Instant::now() >= end {
            let what = format!(
                "{node} is leaving, but not removed after {} s",
                limit.as_secs_f64()
            );
            return Err(Failure::new(Code::Unavailable, what)
                .advise("the cluster continues with it: `status` lists the node until it is removed"));
        }
        sleep(POLL_INTERVAL).await;
        // The change is recorded, so a router that fails now is no reason to give up.
        is_removed = client.decommission_node(node).await.unwrap_or(false);
    }
    Ok(())
}
