//! Groups queued messages into batches for long-lived streams. A batch takes whatever queued up
//! while the previous one was being sent; there is no timer that waits for a batch to fill. Before
//! it takes a batch, the sender yields once to tasks that are ready to run: most were woken by the
//! same message as the task that queued the first item, and are about to queue more.
//!
//! A yield also wakes another thread, which only delays a single client. So after some yields that
//! brought nothing, the sender tries only now and then.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::Stream;
use tokio::sync::mpsc;

/// After so many batches that gained nothing from a yield, only one in so many yields.
const FUTILE_BATCHES: u64 = 16;
/// The same for a longer run of them, as under a single client.
const LONE_BATCHES: u64 = 128;

/// A stream of batches over a bounded queue. A batch ends when the queue is empty, when it holds
/// `max_items`, or when the sum of `size` reaches `max_bytes`. It always holds at least one item.
pub struct Batches<T> {
    queue: mpsc::Receiver<T>,
    max_items: usize,
    max_bytes: usize,
    size: fn(&T) -> usize,
    /// The length of the queue before other tasks got their chance to add to the next batch.
    before_yield: Option<usize>,
    /// The batches since a yield last brought more items.
    futile: u64,
}

impl<T> Batches<T> {
    /// Batches of the queue's items.
    pub fn new(queue: mpsc::Receiver<T>, max_items: usize, max_bytes: usize, size: fn(&T) -> usize) -> Self {
        Self {
            queue,
            max_items,
            max_bytes,
            size,
            before_yield: None,
            futile: 0,
        }
    }
}

impl<T: Unpin> Stream for Batches<T> {
    type Item = Vec<T>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Vec<T>>> {
        let this = self.get_mut();
        let may_gain = match this.futile {
            0..FUTILE_BATCHES => true,
            FUTILE_BATCHES..LONE_BATCHES => this.futile.is_multiple_of(FUTILE_BATCHES),
            _ => this.futile.is_multiple_of(LONE_BATCHES),
        };
        if may_gain && this.before_yield.is_none() && !this.queue.is_empty() {
            this.before_yield = Some(this.queue.len());
            crate::carry::yield_to_runtime(cx);
            return Poll::Pending;
        }
        let Some(first) = ready!(this.queue.poll_recv(cx)) else {
            return Poll::Ready(None);
        };
        let mut bytes = (this.size)(&first);
        let mut batch = Vec::with_capacity(this.max_items.min(this.queue.len() + 1));
        batch.push(first);
        while batch.len() < this.max_items && bytes < this.max_bytes {
            match this.queue.try_recv() {
                Ok(item) => {
                    bytes = bytes.saturating_add((this.size)(&item));
                    batch.push(item);
                }
                Err(_) => break,
            }
        }
        let has_gained = this
            .before_yield
            .take()
            .is_some_and(|before| batch.len() > before);
        this.futile = if has_gained { 0 } else { this.futile + 1 };
        Poll::Ready(Some(batch))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::{FutureExt, StreamExt};

    #[test]
    fn a_lone_sender_yields_ever_less_often() {
        let (sender, receiver) = mpsc::channel(1);
        let mut batches = Batches::new(receiver, 3, 10, |item: &usize| *item);
        let mut yields = 0;
        for _ in 0..1_024 {
            sender.try_send(1).unwrap();
            while batches.next().now_or_never().is_none() {
                yields += 1;
            }
        }
        assert_eq!(yields, 16 + 7 + 7);
    }

    #[tokio::test]
    async fn a_batch_takes_what_is_queued_within_its_bounds() {
        let (sender, receiver) = mpsc::channel(16);
        let mut batches = Batches::new(receiver, 3, 10, |item: &usize| *item);
        for item in [1, 1, 1, 1, 9, 9, 50] {
            sender.send(item).await.unwrap();
        }
        drop(sender);
        let all: Vec<_> = batches.by_ref().collect().await;
        assert_eq!(all, [vec![1, 1, 1], vec![1, 9], vec![9, 50]]);
    }
}
