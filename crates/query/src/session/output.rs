//! Sends the replies of a session.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Either, Ready, ready};
use meridian_rpc::KvError;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{GetResponse, SessionReply};
use tokio::sync::mpsc::{self, error::TrySendError};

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

/// Says whether the client got a reply: `false` if it is gone or reads nothing. The right side
/// waits for room in the queue. It is boxed, because it would be a large part of every operation.
pub(super) type Sending = Either<Ready<bool>, BoxFuture<'static, bool>>;

/// The sender of replies.
pub(super) struct Output {
    queue: mpsc::Sender<Queued>,
    pub(super) processor: Arc<Processor>,
}

impl Output {
    pub(super) fn new(queue: mpsc::Sender<Queued>, processor: Arc<Processor>) -> Self {
        Self { queue, processor }
    }

    /// Sends a reply at once if the queue has room. Otherwise the result must be awaited; it gives
    /// up on a client that reads nothing for `slow_client_ms`.
    pub(super) fn send(&self, queued: Queued) -> Sending {
        match self.queue.try_send(queued) {
            Err(TrySendError::Full(queued)) => {
                let queue = self.queue.clone();
                let patience = Duration::from_millis(self.processor.config.slow_client_ms);
                Either::Right(async move { queue.send_timeout(queued, patience).await.is_ok() }.boxed())
            }
            sent => Either::Left(ready(sent.is_ok())),
        }
    }

    /// Sends the result of an operation.
    pub(super) fn answer(&self, id: u64, result: Result<Reply, KvError>) -> Sending {
        self.processor.figures.count_answer(&result);
        let reply = result.unwrap_or_else(|error| Reply::Error(error.to_proto()));
        self.send(Queued::new(id, reply))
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
