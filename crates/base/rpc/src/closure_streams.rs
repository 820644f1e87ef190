//! Asks owners for closed timestamps. Under writes nearly every read needs one, so each range keeps
//! a stream open: a message on it costs much less than a call.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt, stream};
use meridian_types::NodeName;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::direct::{self, Messages, Shortcut};
use crate::internal::adjudicator_client::AdjudicatorClient;
use crate::internal::closures_client::ClosuresClient;
use crate::internal::{CloseThroughRequest, CloseThroughResponse};
use crate::network::{Network, Transport};

/// The most ranges with a stream. A connection carries a limited number of them.
const MAX_STREAMS: usize = 256;
/// For this long an unused stream keeps its slot, and unary calls replace one that has failed.
const KEPT_FOR: Duration = Duration::from_secs(10);

/// Lets an owner of this process close its range in the caller's task. It reads only `stream`,
/// `timestamp` and `applied`, and answers only if the range is then closed through the timestamp.
pub type CloseNow = Shortcut<CloseThroughRequest, CloseThroughResponse>;

/// The streams to owners.
pub struct ClosureStreams {
    network: Network,
    kept: Mutex<KeptStreams>,
}

impl ClosureStreams {
    /// Without streams: each opens with its first request.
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
        if let Some(answer) = self.ask_on_stream(owner, request.clone()).await {
            return Ok(answer);
        }
        let mut client = AdjudicatorClient::new(self.network.transport(owner));
        Ok(Box::pin(client.close_through(request)).await?.into_inner())
    }

    /// The shortcut of the node that has last answered for a journal's stream, if that node is in
    /// this process.
    pub fn shortcut(&self, stream: u64) -> Option<CloseNow> {
        let kept = self.kept.lock();
        kept.0.get(&stream)?.stream.as_ref()?.shortcut.clone()
    }

    async fn ask_on_stream(
        &self,
        owner: &NodeName,
        request: CloseThroughRequest,
    ) -> Option<CloseThroughResponse> {
        let id = request.stream;
        let way = self.kept.lock().take(id, owner);
        let answered = match way {
            Way::Stream(stream) => stream.ask(request).await,
            Way::NewStream => Box::pin(ClosureStream::open(self.network.transport(owner), request)).await,
            Way::SingleCall => return None,
        };
        let (answer, stream) = answered.unzip();
        self.kept.lock().keep(id, owner, stream);
        answer
    }
}

struct ClosureStream {
    requests: mpsc::Sender<CloseThroughRequest>,
    answers: Messages<CloseThroughResponse>,
    shortcut: Option<CloseNow>,
}

/// An answer, and the stream for the next request.
type Answered = (CloseThroughResponse, ClosureStream);

impl ClosureStream {
    /// Sends the first request without waiting for the stream to open.
    async fn open(transport: Transport, first: CloseThroughRequest) -> Option<Answered> {
        let (requests, queue) = mpsc::channel(1);
        let all = stream::iter([first]).chain(ReceiverStream::new(queue));
        let mut client = ClosuresClient::new(transport);
        let opened = client.close_through(direct::request(all.boxed())).await;
        let opened = opened.inspect_err(log_failure).ok()?;
        let shortcut = direct::shortcut(&opened);
        let answers = direct::replies(opened);
        Self {
            requests,
            answers,
            shortcut,
        }
        .answer()
        .await
    }

    async fn ask(self, request: CloseThroughRequest) -> Option<Answered> {
        self.requests.try_send(request).ok()?;
        self.answer().await
    }

    async fn answer(mut self) -> Option<Answered> {
        Some((self.answers.next().await?.inspect_err(log_failure).ok()?, self))
    }
}

fn log_failure(status: &Status) {
    tracing::debug!(%status, "a stream of closures has failed, so single calls are used");
}

/// How a request reaches the owner.
enum Way {
    Stream(ClosureStream),
    NewStream,
    SingleCall,
}

/// The streams between two requests, by the journal's stream of their range. A stream is taken out
/// while a request is on it, so that it is dropped with a request that is given up.
#[derive(Default)]
struct KeptStreams(BTreeMap<u64, Kept>);

struct Kept {
    owner: NodeName,
    since: Instant,
    /// `None` after a failure. Older versions do not serve these streams.
    stream: Option<ClosureStream>,
}

impl Kept {
    fn is_recent(&self) -> bool {
        self.since.elapsed() < KEPT_FOR
    }
}

impl KeptStreams {
    fn take(&mut self, id: u64, owner: &NodeName) -> Way {
        match self.0.remove(&id).filter(|kept| kept.owner == *owner) {
            Some(Kept {
                stream: Some(stream), ..
            }) => Way::Stream(stream),
            Some(failed) if failed.is_recent() => {
                self.0.insert(id, failed);
                Way::SingleCall
            }
            _ if self.make_room() => Way::NewStream,
            _ => Way::SingleCall,
        }
    }

    fn keep(&mut self, id: u64, owner: &NodeName, stream: Option<ClosureStream>) {
        if self.make_room() {
            let (owner, since) = (owner.clone(), Instant::now());
            self.0.insert(id, Kept { owner, since, stream });
        }
    }

    /// Returns whether there is room for one more stream.
    fn make_room(&mut self) -> bool {
        if self.0.len() >= MAX_STREAMS {
            self.0.retain(|_, kept| kept.is_recent());
        }
        self.0.len() < MAX_STREAMS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn further_ranges_use_single_calls_until_streams_have_been_idle() {
        let (mut kept, owner) = (KeptStreams::default(), NodeName::from("a1"));
        let further = MAX_STREAMS as u64;
        for id in 0..further {
            assert!(matches!(kept.take(id, &owner), Way::NewStream));
            let (requests, answers) = (mpsc::channel(1).0, stream::empty().boxed());
            let stream = ClosureStream {
                requests,
                answers,
                shortcut: None,
            };
            kept.keep(id, &owner, Some(stream));
        }
        assert!(matches!(kept.take(further, &owner), Way::SingleCall));
        tokio::time::advance(KEPT_FOR).await;
        assert!(matches!(kept.take(further, &owner), Way::NewStream));
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_stream_is_opened_again_later_or_at_another_owner() {
        let (mut kept, owner) = (KeptStreams::default(), NodeName::from("a1"));
        kept.keep(1, &owner, None);
        kept.keep(2, &owner, None);
        assert!(matches!(kept.take(2, &"a2".into()), Way::NewStream));
        for _ in 0..2 {
            assert!(matches!(kept.take(1, &owner), Way::SingleCall));
            tokio::time::advance(KEPT_FOR / 2).await;
        }
        assert!(matches!(kept.take(1, &owner), Way::NewStream));
    }
}
