//! Lets the pings of a server rest during quiescence.
//!
//! A server pings to free what a lost caller holds, for which no request waits in a quiescent
//! process.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::future::maybe_done;
use hyper::rt::{Sleep, Timer};

use crate::activity::Activity;

/// The timer of an accepted connection, which hyper uses only for pings and their timeouts.
pub(super) struct PingTimer(pub(super) Option<Activity>);

impl Timer for PingTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        let activity = self.0.clone();
        let due = async move {
            if let Some(activity) = activity {
                activity.rest().await;
            }
            tokio::time::sleep_until(deadline.into()).await;
        };
        // A sleep may be polled again after it has ended.
        Box::pin(Due(Box::pin(maybe_done(due))))
    }

    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }
}

struct Due(Pin<Box<dyn Future<Output = ()> + Send + Sync>>);

impl Sleep for Due {}

impl Future for Due {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().poll(cx)
    }
}
