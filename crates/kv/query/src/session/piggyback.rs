//! Lets interim replies share a message with the next reply. A message of their own would cost the
//! server and the client more than the operation does.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::{Stream, StreamExt};
use meridian_rpc::v1::SessionReply;
use tokio::time::{Instant, Sleep, sleep};

use super::output::Queued;

/// How long interim replies wait at most.
const MAX_DELAY: Duration = Duration::from_millis(20);

/// The messages to a client. Replies keep their order.
pub(super) struct Piggyback<S> {
    batches: S,
    held: Vec<SessionReply>,
    max_held: usize,
    /// When the oldest held reply must leave.
    due: Pin<Box<Sleep>>,
}

impl<S> Piggyback<S> {
    /// `batches` must stay at its end once it has ended.
    pub(super) fn new(batches: S, max_held: usize) -> Self {
        Self {
            batches,
            held: Vec::new(),
            max_held,
            due: Box::pin(sleep(MAX_DELAY)),
        }
    }
}

impl<S: Stream<Item = Vec<Queued>> + Unpin> Stream for Piggyback<S> {
    type Item = Vec<SessionReply>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            let batch = match this.batches.poll_next_unpin(cx) {
                Poll::Ready(Some(batch)) => batch,
                ended_or_pending if this.held.is_empty() => return ended_or_pending.map(|_| None),
                Poll::Ready(None) => break,
                Poll::Pending => break ready!(this.due.as_mut().poll(cx)),
            };
            let is_first = this.held.is_empty();
            let may_wait = batch.iter().all(|queued| queued.is_interim);
            this.held.extend(batch.into_iter().map(|queued| queued.reply));
            if !may_wait || this.held.len() >= this.max_held {
                break;
            }
            if is_first {
                this.due.as_mut().reset(Instant::now() + MAX_DELAY);
            }
        }
        Poll::Ready(Some(std::mem::take(&mut this.held)))
    }
}

#[cfg(test)]
mod tests {
    use futures::channel::mpsc;
    use meridian_rpc::v1::SessionClosing;
    use meridian_rpc::v1::session_reply::Reply;

    use super::*;

    /// The next message, and how many milliseconds it took.
    async fn next(messages: &mut (impl Stream<Item = Vec<SessionReply>> + Unpin)) -> (Vec<u64>, u128) {
        let began = Instant::now();
        let ids = messages.next().await.into_iter().flatten().map(|reply| reply.id);
        (ids.collect(), began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn interim_replies_wait_for_the_next_reply_within_limits() {
        let (sender, batches) = mpsc::unbounded();
        let mut messages = Piggyback::new(batches, 3);
        let send = |id, is_interim| {
            let reply = Queued::new(id, Reply::Closing(SessionClosing {}));
            sender.unbounded_send(vec![reply.interim(is_interim)]).unwrap();
        };
        send(1, true);
        send(2, false);
        assert_eq!(next(&mut messages).await, (vec![1, 2], 0));
        sleep(MAX_DELAY * 2).await;
        (3..=6).for_each(|id| send(id, true));
        assert_eq!(next(&mut messages).await, (vec![3, 4, 5], 0), "too many");
        assert_eq!(next(&mut messages).await, (vec![6], 20), "for too long");
        send(7, true);
        drop(sender);
        assert_eq!(next(&mut messages).await, (vec![7], 0), "at the end");
        assert!(messages.next().await.is_none());
    }
}
