//! Asks the owners of all ranges up to which timestamp the past is complete.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::try_join_all;
use meridian_rpc::Env;
use meridian_rpc::internal::adjudicator_client::AdjudicatorClient;
use meridian_rpc::internal::{CloseThroughRequest, CloseThroughResponse, Closure};
use meridian_rpc::owner::Owners;
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Epoch, Lsn, NodeName, StreamId, Timestamp};
use tokio::time::timeout;
use tonic::{Response, Status};

const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Every transaction with `commit <= through` is recorded at or before `ends`.
#[derive(Clone, Debug, Default)]
pub struct Cut {
    /// The lowest closed timestamp of all ranges.
    pub through: Timestamp,
    /// The last entry of each stream that the closed timestamps name.
    pub ends: BTreeMap<StreamId, Lsn>,
}

impl Cut {
    /// Combines closed timestamps whose ranges cover all keys (R13).
    fn of(closed_timestamps: &[Closure]) -> Self {
        let mut ends = BTreeMap::new();
        for after in closed_timestamps.iter().flat_map(|closed_ts| &closed_ts.after) {
            let end = ends.entry(StreamId(after.stream)).or_default();
            *end = Lsn(after.lsn).max(*end);
        }
        let closed = closed_timestamps
            .iter()
            .map(|closed_ts| Timestamp(closed_ts.closed));
        let through = match is_broken(Rule::CommitCut) {
            true => closed.max(),
            false => closed.min(),
        };
        Self {
            through: through.unwrap_or_default(),
            ends,
        }
    }

    /// A cut near the present. An old range map is harmless: an ended stream gives no closed
    /// timestamp. Leaves out the retired streams that have no commit after `position`.
    pub async fn take(env: &Env, owners: &Owners, position: Timestamp) -> Result<Self, String> {
        let map = owners.map();
        let closed_timestamps = map.entries.iter().map(|range| async move {
            let closed = close(env, owners, range.stream).await;
            closed.map_err(|why| format!("range {} cannot be closed: {why}", range.id))
        });
        let mut cut = Self::of(&try_join_all(closed_timestamps).await?);
        for (stream, retired) in &owners.map().reshaping.retired {
            if Timestamp::ZERO < retired.floor && retired.floor <= position {
                cut.ends.remove(stream);
            }
        }
        Ok(cut)
    }
}

async fn close(env: &Env, owners: &Owners, stream: StreamId) -> Result<Closure, String> {
    let request = request(stream, env.clock.now().earliest);
    let call = |owner: NodeName| {
        let mut client = AdjudicatorClient::new(env.network.transport(&owner));
        async move { client.close_through(request).await.map(Response::into_inner) }
    };
    ask_owner(owners, stream, call).await
}

/// A request to close the range of a stream through a timestamp.
pub(crate) fn request(stream: StreamId, through: Timestamp) -> CloseThroughRequest {
    CloseThroughRequest {
        stream: stream.0,
        timestamp: through.0,
        // No read waits for this closed timestamp, so it must not influence the lead (R16).
        journal: String::new(),
        // Spares the owner the list of keys in flight.
        applied: u64::MAX,
        follower: String::new(),
    }
}

/// Gets a closed timestamp from the stream's owner with `call`. After a failure the next one looks
/// for the owner again.
pub(crate) async fn ask_owner<F: Future<Output = Result<CloseThroughResponse, Status>>>(
    owners: &Owners,
    stream: StreamId,
    call: impl FnOnce(NodeName) -> F,
) -> Result<Closure, String> {
    let owner = owners.owner(stream).await.map_err(|error| error.to_string())?;
    let why = match timeout(CLOSE_TIMEOUT, call(owner.node.clone())).await {
        Ok(Ok(answer)) => {
            if let Some(closed_ts) = answer.closure {
                return Ok(closed_ts);
            }
            owners.learn(stream, &answer.owner, Epoch(answer.epoch));
            "it does not own the range any more".to_owned()
        }
        Ok(Err(status)) => status.message().to_owned(),
        Err(_) => format!("no answer in {CLOSE_TIMEOUT:?}"),
    };
    owners.forget(stream, owner.epoch);
    Err(format!("{}: {why}", owner.node))
}
