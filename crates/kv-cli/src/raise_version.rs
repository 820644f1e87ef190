//! `raise-version`: finishes an upgrade.

use meridian_client::Client;
use meridian_client::proto::NodeStatus;

use crate::failure::Failure;

/// Raises the cluster version, and returns it.
pub(crate) async fn run(client: &Client) -> Result<u32, Failure> {
    let version = client.raise_cluster_version().await?;
    // A router reports success at the highest version of its own program, which may be the old one.
    check_reached(version, &client.cluster_status().await?.nodes)?;
    Ok(version)
}

/// Fails if a node supports a higher version than the cluster has.
pub fn check_reached(version: u32, nodes: &[NodeStatus]) -> Result<(), Failure> {
    let answering = || nodes.iter().filter(|node| node.unreachable.is_empty());
    let newest = answering().map(|node| node.supported_version).max();
    let Some(newest) = newest.filter(|newest| *newest > version) else {
        return Ok(());
    };
    let old = answering().filter(|node| node.supported_version < newest);
    let names: Vec<&str> = old.map(|node| node.node.as_str()).collect();
    let names = match names.is_empty() {
        true => "the router that has answered".to_owned(),
        false => names.join(", "),
    };
    let what = format!("the cluster version is {version}, not {newest}: an older program runs on {names}");
    Err(Failure::failed(what).advise("upgrade all nodes, then run raise-version again"))
}
