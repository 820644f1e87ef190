//! A short-lived cache of one value. Concurrent callers share one fetch (single flight).

use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::time::Instant;

/// A value, and when it arrived.
type Fetch<T> = Shared<BoxFuture<'static, (T, Instant)>>;

/// The last value of a fetch.
pub(crate) struct Cached<T> {
    lifetime: Duration,
    last: Mutex<Option<Fetch<T>>>,
}

impl<T: Clone + Send + Sync + 'static> Cached<T> {
    pub(crate) fn new(lifetime: Duration) -> Self {
        Self {
            lifetime,
            last: Mutex::new(None),
        }
    }

    /// The value. Calls `fetch` unless there is a recent one, or one in flight.
    pub(crate) fn get(&self, fetch: impl FnOnce() -> BoxFuture<'static, T>) -> BoxFuture<'static, T> {
        let mut last = self.last.lock();
        let is_fresh = |last: &Fetch<T>| last.peek().is_none_or(|(_, at)| at.elapsed() < self.lifetime);
        let current = last.take().filter(is_fresh).unwrap_or_else(|| {
            let started = fetch().map(|value| (value, Instant::now())).boxed().shared();
            // If it waited for a caller who has left, the next one would get an old value as new.
            tokio::spawn(started.clone());
            started
        });
        *last = Some(current.clone());
        current.map(|(value, _)| value).boxed()
    }

    /// Invalidates the value, so that the next caller fetches it.
    pub(crate) fn forget(&self) {
        *self.last.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn callers_share_a_fetch_until_its_value_is_old() {
        let cached = Cached::new(Duration::from_secs(1));
        let get = |value: u8| {
            cached.get(|| {
                let slow = tokio::time::sleep(Duration::from_secs(5));
                slow.map(move |()| value).boxed()
            })
        };
        let (first, second) = (get(1), get(2));
        assert_eq!((first.await, second.await, get(3).await), (1, 1, 1));
        tokio::time::sleep(Duration::from_secs(1)).await;
        drop(get(4));
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(get(5).await, 5, "the abandoned one has ended long ago");
        cached.forget();
        assert_eq!(get(6).await, 6);
    }
}
