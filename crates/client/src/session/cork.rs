//! Batches a session's operations: holds them back while callers take their replies.
//!
//! The callers that one message wakes send their next operations within moments. If the first of
//! these left alone, it would cost every node a message, and every journal node a sync.
//!
//! No timer is involved, and nothing waits for a caller that leaves its reply unread.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, ready};

use futures::task::AtomicWaker;
use futures::{Stream, StreamExt, stream};

/// Stops one stream for a moment.
#[derive(Default)]
pub(super) struct Cork {
    is_in: AtomicBool,
    /// It was put in since the last message left. Further replies must not delay the next message.
    is_used: AtomicBool,
    sender: AtomicWaker,
}

impl Cork {
    /// Stops the stream until the runtime has begun to run the tasks that `wake` wakes.
    pub(super) fn while_waking(self: &Arc<Self>, wake: impl FnOnce()) {
        if self.is_used.swap(true, Ordering::Relaxed) {
            return wake();
        }
        self.is_in.store(true, Ordering::Release);
        wake();
        let cork = self.clone();
        tokio::spawn(async move {
            behind_ready_tasks().await;
            cork.is_in.store(false, Ordering::Release);
            cork.sender.wake();
        });
    }

    /// The same stream, which is not polled while the cork is in.
    pub(super) fn on<S: Stream + Unpin>(self: Arc<Self>, mut messages: S) -> impl Stream<Item = S::Item> {
        stream::poll_fn(move |cx| {
            self.sender.register(cx.waker());
            if self.is_in.load(Ordering::Acquire) {
                return Poll::Pending;
            }
            let message = ready!(messages.poll_next_unpin(cx));
            self.is_used.store(false, Ordering::Relaxed);
            Poll::Ready(message)
        })
    }
}

/// Goes to the end of this thread's queue. After tokio's `yield_now` no other thread could take the
/// task, so a caller that computes for long would stop the whole session.
fn behind_ready_tasks() -> impl Future<Output = ()> {
    let mut has_yielded = false;
    poll_fn(move |cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt;
    use tokio::sync::{mpsc, watch};
    use tokio::task::yield_now;

    use super::*;

    /// A thread of this runtime runs the task that was woken last first, which is the sender.
    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_operations_of_woken_callers_leave_together() {
        let test = tokio::spawn(async {
            let cork = Arc::<Cork>::default();
            let (queue, mut queued) = mpsc::channel(8);
            let mut messages = cork.clone().on(stream::poll_fn(move |cx| {
                queued.poll_recv_many(cx, &mut Vec::new(), 8).map(Some)
            }));
            for _ in 0..2 {
                let replies = watch::Sender::new(());
                for _ in 0..8 {
                    let (queue, mut reply) = (queue.clone(), replies.subscribe());
                    tokio::spawn(async move { queue.send(reply.changed().await).await });
                }
                yield_now().await;
                cork.while_waking(|| replies.send_replace(()));
                assert_eq!(messages.next().await, Some(8));
            }
        });
        test.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_is_held_back_only_once() {
        let cork = Arc::<Cork>::default();
        let mut messages = cork.clone().on(stream::iter([1]));
        cork.while_waking(|| ());
        assert_eq!(messages.next().now_or_never(), None);
        tokio::time::sleep(Duration::from_millis(1)).await;
        cork.while_waking(|| ());
        assert_eq!(messages.next().now_or_never(), Some(Some(1)));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_caller_that_blocks_its_thread_does_not_stop_the_stream() {
        // Which thread runs the caller is up to the runtime.
        for _ in 0..50 {
            let cork = Arc::<Cork>::default();
            let mut messages = cork.clone().on(stream::iter([()]));
            let (sent, is_sent) = std::sync::mpsc::channel();
            let (callers, mut caller) = mpsc::unbounded_channel();
            let blocks = async move { is_sent.recv_timeout(Duration::from_secs(60)) };
            tokio::spawn(async move { cork.while_waking(|| callers.send(tokio::spawn(blocks)).unwrap()) });
            let caller = caller.recv().await.unwrap();
            sent.send(messages.next().await).unwrap();
            assert_eq!(caller.await.unwrap(), Ok(Some(())));
        }
    }
}
