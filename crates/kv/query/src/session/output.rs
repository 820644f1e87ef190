//! Sends the replies of a session.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, Either, Ready, ready};
use meridian_rpc::KvError;
use meridian_rpc::direct::Inbox;
use meridian_rpc::v1::SessionReply;
use meridian_rpc::v1::session_reply::Reply;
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

/// Says whether the client got a reply: `false` if it is gone or reads nothing. The right side
/// waits for room in the queue. It is boxed, because it would be a large part of every operation.
pub(super) type Sending = Either<Ready<bool>, BoxFuture<'static, bool>>;

/// The sender of replies.
pub(super) struct Output {
    queue: ReplyQueue,
    /// Takes the replies instead of `queue`, if the client is in this process.
    local: Option<Inbox<SessionReply>>,
    pub(super) processor: Arc<Processor>,
}

struct ReplyQueue {
    sender: mpsc::Sender<Queued>,
    /// How long a reply waits for room.
    max_wait: Duration,
    /// Each reply that waits has a clone. Later replies must not overtake it.
    waiters: Arc<()>,
}

impl ReplyQueue {
    fn new(sender: mpsc::Sender<Queued>, max_wait: Duration) -> Self {
        Self {
            sender,
            max_wait,
            waiters: Arc::default(),
        }
    }

    fn send(&self, queued: Queued) -> Sending {
        if Arc::strong_count(&self.waiters) == 1
            && let Ok(room) = self.sender.try_reserve()
        {
            room.send(queued);
            return Either::Left(ready(true));
        }
        let (sender, max_wait, waiter) = (self.sender.clone(), self.max_wait, self.waiters.clone());
        Either::Right(Box::pin(async move {
            let sent = sender.send_timeout(queued, max_wait).await;
            drop(waiter);
            sent.is_ok()
        }))
    }
}

impl Output {
    /// Gives up on a client that reads nothing for `slow_client_ms`.
    pub(super) fn new(
        sender: mpsc::Sender<Queued>,
        local: Option<Inbox<SessionReply>>,
        processor: Arc<Processor>,
    ) -> Self {
        let queue = ReplyQueue::new(sender, Duration::from_millis(processor.config.slow_client_ms));
        Self {
            queue,
            local,
            processor,
        }
    }

    /// Whether the client is in this process.
    pub(super) fn is_local(&self) -> bool {
        self.local.is_some()
    }

    /// Sends a reply immediately if it can. Otherwise the result must be awaited.
    pub(super) fn send(&self, queued: Queued) -> Sending {
        let Some(local) = &self.local else {
            return self.queue.send(queued);
        };
        local(queued.reply);
        Either::Left(ready(true))
    }

    /// Sends the result of an operation.
    pub(super) fn answer(&self, id: u64, result: Result<Reply, KvError>) -> Sending {
        self.processor.figures.count_answer(&result);
        let reply = result.unwrap_or_else(|error| Reply::Error(error.to_proto()));
        self.send(Queued::new(id, reply))
    }

    /// Returns when the client is gone.
    pub(super) async fn closed(&self) {
        self.queue.sender.closed().await;
    }
}

#[cfg(test)]
mod tests {
    use meridian_rpc::v1::SessionClosing;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_reply_does_not_overtake_one_that_waits_for_room() {
        let (sender, mut replies) = mpsc::channel(2);
        let queue = ReplyQueue::new(sender, Duration::from_secs(1));
        let send = |id| queue.send(Queued::new(id, Reply::Closing(SessionClosing {})));
        let mut take = || std::iter::from_fn(|| Some(replies.try_recv().ok()?.reply.id)).collect::<Vec<_>>();
        assert!(send(1).await && send(2).await);
        let third = send(3);
        assert_eq!(take(), [1, 2]);
        let fourth = send(4);
        assert!(third.await && fourth.await);
        assert!(!send(5).await, "the client reads nothing");
        assert_eq!(take(), [3, 4]);
        assert!(matches!(send(6), Either::Left(_)), "no reply waits any more");
    }
}
