//! Reports the positions in the checkpoint to the journal nodes, which trim only what all storage
//! nodes have in theirs. Their answers say whether this node could be the only one with its keys.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use meridian_rpc::Network;
use meridian_rpc::convert::range_to_bytes;
use meridian_rpc::internal::journal_client::JournalClient;
use meridian_rpc::internal::{CheckpointedRequest, CommittedPosition};
use meridian_types::NodeName;
use tokio::time::{sleep, timeout};

use crate::config::Origin;
use crate::shared::Shared;

/// The pause between two reports. They repeat because a journal node forgets them when it restarts.
const PAUSE: Duration = Duration::from_secs(2);

/// Runs until shutdown.
pub(crate) async fn report_to_journals(shared: Arc<Shared>, network: Network, journals: Vec<NodeName>) {
    let shutdown = shared.shutdown.clone();
    let work = async {
        loop {
            let request = request(&shared);
            // The journal lacks the data that a restored cluster began with.
            let lacks_origin =
                matches!(shared.config.origin, Origin::Restored) && shared.checkpoints.verified().is_none();
            let reports = journals
                .iter()
                .map(|journal| report_to(&shared, &network, journal, &request));
            let is_continued = join_all(reports).await.into_iter().all(|continues| continues);
            let recoverable = u64::from(is_continued && !lacks_origin);
            shared.figures.recoverable.store(recoverable, Ordering::Relaxed);
            sleep(PAUSE).await;
        }
    };
    tokio::select! {
        biased;
        () = shutdown.cancelled() => {}
        () = work => {}
    }
}

/// Without a checkpoint, it names no positions.
fn request(shared: &Shared) -> CheckpointedRequest {
    let checkpoint = shared.checkpoints.verified();
    let progress = checkpoint
        .iter()
        .flat_map(|checkpoint| &checkpoint.header.progress);
    let positions = progress.map(|(stream, progress)| CommittedPosition {
        stream: stream.0,
        position: Some(progress.position.into()),
    });
    let (start, end) = range_to_bytes(shared.config.keys.clone());
    CheckpointedRequest {
        node: shared.node.0.clone(),
        positions: positions.collect(),
        deletes_ranges: true,
        start,
        end,
        members_version: shared.owners.map().members.version,
        replicas: Vec::new(),
    }
}

/// Returns whether the journal node keeps all entries after the checkpoint.
async fn report_to(
    shared: &Shared,
    network: &Network,
    journal: &NodeName,
    request: &CheckpointedRequest,
) -> bool {
    let mut client = JournalClient::new(network.transport(journal));
    let answer = timeout(PAUSE, client.checkpointed(request.clone())).await;
    let why = match answer {
        Ok(Ok(answer)) => return answer.get_ref().continues,
        Ok(Err(status)) => status.to_string(),
        Err(_) => format!("no answer in {PAUSE:?}"),
    };
    tracing::debug!(node = %shared.node, %journal, why, "cannot report the checkpoint to a journal node");
    false
}
