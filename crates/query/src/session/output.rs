//! Sends the replies of a session.

use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::KvError;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{GetResponse, SessionReply};
use tokio::sync::mpsc;

use crate::processor::Processor;

/// A reply on its way to the client.
pub(super) struct Queued {
    pub(super) reply: SessionReply,
    /// Another reply will follow, and the client does nothing before it has that one.
    pub(super) is_interim: bool,
}

impl Queued {
    pub(super) fn new(id: u64, reply: Reply) -> Self {
        let reply = Some(reply);
        Self {
            reply: SessionReply { id, reply },
            is_interim: false,
        }
    }

    /// Whether it may wait for the next reply. Only for small ones.
    pub(super) fn interim(self, is_interim: bool) -> Self {
        Self { is_interim, ..self }
    }
}

/// The sender of replies. Cheap to clone.
#[derive(Clone)]
pub(super) struct Output {
    queue: mpsc::Sender<Queued>,
    slow_client: Duration,
    /// Counts errors.
    processor: Arc<Processor>,
}

impl Output {
    /// Gives up on a client that reads nothing for `slow_client_ms`.
    pub(super) fn new(queue: mpsc::Sender<Queued>, processor: Arc<Processor>) -> Self {
        Self {
            queue,
            slow_client: Duration::from_millis(processor.config.slow_client_ms),
            processor,
        }
    }

    /// Sends a reply; waits for room. Returns `false` if the client is gone or reads nothing.
    pub(super) async fn send(&self, id: u64, reply: Reply) -> bool {
        self.enqueue(Queued::new(id, reply)).await
    }

    /// Like [`Self::send`].
    pub(super) async fn enqueue(&self, queued: Queued) -> bool {
        self.queue.send_timeout(queued, self.slow_client).await.is_ok()
    }

    /// Sends the result of an operation.
    pub(super) async fn answer(&self, id: u64, result: Result<Reply, KvError>) -> bool {
        self.processor.figures.count_answer(&result);
        let reply = result.unwrap_or_else(|error| Reply::Error(error.to_proto()));
        self.send(id, reply).await
    }

    /// Returns when the client is gone.
    pub(super) async fn closed(&self) {
        self.queue.closed().await;
    }
}

/// Approximate size of a reply in a message, in bytes.
pub(super) fn size(queued: &Queued) -> usize {
    let value = |got: &GetResponse| got.value.as_ref().map_or(0, bytes::Bytes::len) + 16;
    let content = match &queued.reply.reply {
        Some(Reply::Value(got)) => value(got),
        Some(Reply::Values(got)) => got.values.iter().map(value).sum(),
        Some(Reply::Executed(executed)) => executed.values.iter().map(value).sum(),
        Some(Reply::Page(page)) => page
            .rows
            .iter()
            .map(|row| row.key.len() + row.value.len() + 24)
            .sum(),
        Some(Reply::Error(_)) => 256,
        _ => 0,
    };
    content + 64
}
