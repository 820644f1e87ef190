//! A set of futures that run within one task.

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

/// Like [`FuturesUnordered`], but it does not wake its task without a cause.
///
/// That set yields whenever it has polled all of its futures: always, if there is only one. The
/// runtime then wakes another thread to take the task over. So this set holds one more future,
/// which is never ready.
pub struct Running<T>(FuturesUnordered<BoxFuture<'static, T>>);

impl<T: Send + 'static> Default for Running<T> {
    fn default() -> Self {
        Self(std::iter::once(std::future::pending().boxed()).collect())
    }
}

impl<T> Running<T> {
    /// Adds a future. It starts with the next call of [`Self::next`].
    pub fn push(&mut self, future: BoxFuture<'static, T>) {
        self.0.push(future);
    }

    /// The number of futures that have not ended.
    pub fn len(&self) -> usize {
        self.0.len() - 1
    }

    /// Whether all futures have ended.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The result of the next future that ends. Waits for ever if there is none. Cancel safe.
    pub async fn next(&mut self) -> T {
        self.0.select_next_some().await
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Poll, Wake};

    use tokio::sync::oneshot;

    use super::*;

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn the_task_is_woken_only_when_its_one_future_can_continue() {
        let wakes = Arc::new(Wakes::default());
        let waker = wakes.clone().into();
        let mut cx = Context::from_waker(&waker);
        let mut running = Running::default();
        assert!(pin!(running.next()).poll(&mut cx).is_pending() && running.is_empty());
        wakes.0.store(0, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        running.push(receiver.boxed());
        assert!(pin!(running.next()).poll(&mut cx).is_pending());
        assert_eq!((running.len(), wakes.0.load(Ordering::Relaxed)), (1, 0));
        sender.send(7).unwrap();
        assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
        assert_eq!(pin!(running.next()).poll(&mut cx), Poll::Ready(Ok(7)));
    }
}
