//! A future that continues in its own task if its caller stops waiting.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::future::BoxFuture;
use tokio::runtime::Handle;

/// Runs inside the caller's task, which saves a task and its wake-ups for each commit. If dropped
/// before it is done, it continues in a task of its own.
pub(super) struct DetachOnDrop(Option<BoxFuture<'static, ()>>);

impl DetachOnDrop {
    pub(super) fn new(work: BoxFuture<'static, ()>) -> Self {
        Self(Some(work))
    }
}

impl Future for DetachOnDrop {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(work) = &mut self.0 {
            ready!(work.as_mut().poll(cx));
            self.0 = None;
        }
        Poll::Ready(())
    }
}

impl Drop for DetachOnDrop {
    fn drop(&mut self) {
        // Without a runtime the process is ending, and the work ends with it.
        if let Some(work) = self.0.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(work);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::oneshot;
    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_work_continues_after_its_caller_stops_waiting() {
        let work = |done: oneshot::Sender<()>| async move {
            sleep(Duration::from_secs(1)).await;
            let _ = done.send(());
        };
        let (done, ended) = oneshot::channel();
        DetachOnDrop::new(Box::pin(work(done))).await;
        assert_eq!(ended.await, Ok(()));

        let (done, ended) = oneshot::channel();
        let left = timeout(Duration::from_millis(1), DetachOnDrop::new(Box::pin(work(done)))).await;
        assert!(left.is_err());
        assert_eq!(ended.await, Ok(()));
    }
}
