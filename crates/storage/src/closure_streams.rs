//! Carries requests for closures to owners. Under writes nearly every read needs one, so each range
//! keeps a stream open: a message on it costs much less than a call.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use futures::{StreamExt, stream};
use meridian_rpc::direct::{self, Messages};
use meridian_rpc::internal::adjudicator_client::AdjudicatorClient;
use meridian_rpc::internal::closures_client::ClosuresClient;
use meridian_rpc::internal::{CloseThroughRequest, CloseThroughResponse};
use meridian_rpc::{Network, Transport};
use meridian_types::NodeName;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::shared::lock;

/// The most ranges with a stream. A connection carries a limited number of them.
const MAX_STREAMS: usize = 256;
/// For this long an unused stream keeps its place, and single calls replace one that has failed.
const KEPT_FOR: Duration = Duration::from_secs(10);

/// The streams to owners.
pub(crate) struct ClosureStreams {
    network: Network,
    /// By the journal's stream of the range. A stream is taken out while a request is on it, so
    /// that it is dropped with a request that is given up.
    kept: Mutex<BTreeMap<u64, Kept>>,
}

struct Kept {
    owner: NodeName,
    since: Instant,
    /// `None` after a failure. Older versions do not serve these streams.
    stream: Option<ClosureStream>,
}

struct ClosureStream {
    requests: mpsc::Sender<CloseThroughRequest>,
    answers: Messages<CloseThroughResponse>,
}

impl ClosureStream {
    /// Sends the first request without waiting for the stream to open.
    async fn open(transport: Transport, first: CloseThroughRequest) -> Option<Self> {
        let (requests, queue) = mpsc::channel(1);
        let all = stream::iter([first]).chain(ReceiverStream::new(queue));
        let mut client = ClosuresClient::new(transport);
        let opened = client.close_through(direct::request(all.boxed())).await;
        let answers = direct::replies(opened.ok()?);
        Some(Self { requests, answers })
    }

    fn send(self, request: CloseThroughRequest) -> Option<Self> {
        self.requests.try_send(request).is_ok().then_some(self)
    }
}

impl ClosureStreams {
    pub fn new(network: Network) -> Self {
        Self {
            network,
            kept: Mutex::default(),
        }
    }

    /// Asks the owner, which may get the request twice. Cancel safe.
    pub async fn ask(
        &self,
        owner: &NodeName,
        request: CloseThroughRequest,
    ) -> Result<CloseThroughResponse, Status> {
        let (id, transport) = (request.stream, || self.network.transport(owner));
        let kept = lock(&self.kept).remove(&id);
        let is_valid = |kept: &Kept| kept.stream.is_some() || kept.since.elapsed() < KEPT_FOR;
        let mut since = Instant::now();
        let mut stream = match kept.filter(|kept| kept.owner == *owner && is_valid(kept)) {
            Some(Kept {
                stream: Some(stream), ..
            }) => stream.send(request.clone()),
            Some(failed) => {
                since = failed.since;
                None
            }
            None if self.has_room() => Box::pin(ClosureStream::open(transport(), request.clone())).await,
            None => None,
        };
        let answer = match &mut stream {
            Some(stream) => stream.answers.next().await.and_then(Result::ok),
            None => None,
        };
        if self.has_room() {
            let (owner, stream) = (owner.clone(), stream.filter(|_| answer.is_some()));
            lock(&self.kept).insert(id, Kept { owner, since, stream });
        }
        if let Some(answer) = answer {
            return Ok(answer);
        }
        let mut client = AdjudicatorClient::new(transport());
        Ok(Box::pin(client.close_through(request)).await?.into_inner())
    }

    fn has_room(&self) -> bool {
        let mut kept = lock(&self.kept);
        if kept.len() >= MAX_STREAMS {
            kept.retain(|_, kept| kept.since.elapsed() < KEPT_FOR);
        }
        kept.len() < MAX_STREAMS
    }
}
