//! What several services need to know about commits that the cluster has lost (R40).

use std::time::Duration;

use meridian_types::NodeName;
use meridian_types::limits::MAX_MESSAGE_BYTES;
use tonic::Status;

use crate::internal::Comparison;
use crate::internal::divergence_client::DivergenceClient;
use crate::network::Network;
use crate::timeout::in_time;

/// In the status of a journal node, a figure with this prefix and a node's name counts the commits
/// of an alarm about that node.
pub const FIGURE_PREFIX: &str = "lost_commits_on_";

/// What an operator does about a journal node that has diverged.
pub fn advice(node: &str) -> String {
    format!(
        "keep the disk of {node}, which may have the only copy. On its machine, save the output of `kv-cli \
         lost-commits export DATA_DIR`. Then stop it, run `meridian init --replace-lost-disk {node}` on the same \
         directory, start it, and run `kv-cli lost-commits dismiss {node}`"
    )
}

/// Sends a comparison to a journal node, and returns that node's own.
pub async fn compare(
    network: &Network,
    journal: &NodeName,
    sent: Comparison,
    timeout: Duration,
) -> Result<Comparison, Status> {
    let mut client =
        DivergenceClient::new(network.transport(journal)).max_decoding_message_size(MAX_MESSAGE_BYTES);
    Ok(in_time(timeout, client.compare(sent)).await?.into_inner())
}
