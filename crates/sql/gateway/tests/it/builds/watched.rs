//! A store whose commits a test can hold and end.

use bytes::Bytes;
use futures::channel::{mpsc, oneshot};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use meridian_sql::SqlResult;
use meridian_sql::store::{Begin, Pages, Scan, Store, Transaction};

/// When a commit is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// Its transaction has read and written everything.
    Before,
    /// It has succeeded, and its process does not know.
    After,
}

/// A commit that waits. Without an answer it waits forever.
pub type Held = (Moment, oneshot::Sender<()>);

/// Holds all commits, and hands them to the other side of the channel.
pub struct WatchedStore {
    inner: Box<dyn Store>,
    held: mpsc::UnboundedSender<Held>,
}

impl WatchedStore {
    pub fn new(inner: impl Store + 'static) -> (Self, mpsc::UnboundedReceiver<Held>) {
        let (held, receiver) = mpsc::unbounded();
        let inner = Box::new(inner);
        (Self { inner, held }, receiver)
    }
}

impl Store for WatchedStore {
    fn begin(&self, begin: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        async move {
            let inner = self.inner.begin(begin).await?;
            let held = self.held.clone();
            Ok(Box::new(WatchedTransaction { inner, held }) as Box<dyn Transaction>)
        }
        .boxed()
    }
}

struct WatchedTransaction {
    inner: Box<dyn Transaction>,
    held: mpsc::UnboundedSender<Held>,
}

impl WatchedTransaction {
    async fn hold(&self, moment: Moment) {
        let (sender, receiver) = oneshot::channel();
        if self.held.unbounded_send((moment, sender)).is_ok() && receiver.await.is_err() {
            futures::future::pending::<()>().await;
        }
    }
}

impl Transaction for WatchedTransaction {
    fn get(&self, keys: Vec<Bytes>, for_update: bool) -> BoxFuture<'_, SqlResult<Vec<Option<Bytes>>>> {
        self.inner.get(keys, for_update)
    }
    fn scan(&self, scan: Scan) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        self.inner.scan(scan)
    }
    fn put(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.inner.put(key, value)
    }
    fn delete(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.inner.delete(key)
    }
    fn commit(&self) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            self.hold(Moment::Before).await;
            self.inner.commit().await?;
            self.hold(Moment::After).await;
            Ok(())
        }
        .boxed()
    }
    fn rollback(&self) -> BoxFuture<'_, ()> {
        self.inner.rollback()
    }
}

/// Runs `work` until it is ready or `on_held` returns false, which ends it as if its process died.
pub async fn run<T>(
    work: impl Future<Output = T>,
    held: &mut mpsc::UnboundedReceiver<Held>,
    mut on_held: impl AsyncFnMut(Moment) -> bool,
) -> Option<T> {
    let mut work = std::pin::pin!(work.fuse());
    loop {
        futures::select! {
            result = work => return Some(result),
            next = held.next() => {
                let (moment, go_on) = next?;
                if !on_held(moment).await {
                    return None;
                }
                let _ = go_on.send(());
            }
        }
    }
}
