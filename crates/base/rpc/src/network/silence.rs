//! Breaks a connection that leaves a probe unanswered.
//!
//! The pings of tonic's client would do that too, but they cannot rest during
//! [quiescence](crate::activity), and then take most of a node's processor time. Probes do rest.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::{BoxFuture, maybe_done};
use futures::{FutureExt, TryFutureExt};
use http::Response;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::sleep;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint, Error};

use super::{Connect, Network, channel_over, links};
use crate::listen::Io;

/// A connection on which nothing arrives for this long after a probe counts as broken.
const MAX_SILENCE: Duration = Duration::from_millis(2_500);
/// The last part of that time. A process that was paused reads in it what has arrived meanwhile.
const LAST_STEP: Duration = Duration::from_millis(100);
/// Pings remain for connections without probes: while this node starts, to a node that is no
/// member, or to one for which it only relays. Probes come more often, also during quiescence.
const PING_INTERVAL: Duration = Duration::from_secs(30);
const BROKEN: &str = "the node answers no probe";

/// The same network for a node with a failure detector, whose probes take the place of pings.
pub fn with_probes(network: &Network) -> Network {
    network.with(|inner| inner.has_probes = true)
}

/// A call that still waits for its answer when a silence breaks its connection gets the status
/// `UNAVAILABLE`, as after an unanswered ping.
pub(super) fn as_unavailable(answer: Result<Response<Body>, Error>) -> Result<Response<Body>, Error> {
    answer.or_else(|error| {
        let mut causes = std::iter::successors(std::error::Error::source(&error), |error| error.source());
        // HTTP/2 keeps only the kind and the text of the connection's error.
        if causes.any(|cause| cause.to_string() == BROKEN) {
            return Ok(links::broken().into_http());
        }
        Err(error)
    })
}

/// Whether nothing has arrived on a channel since a probe. All clones share the state.
#[derive(Clone, Default)]
pub struct Silence(Arc<AtomicBool>);

impl Silence {
    /// A channel that connects on first use, and whose connections this silence breaks.
    pub fn channel(&self, endpoint: Endpoint, connect: Connect) -> Channel {
        let silence = self.clone();
        let watched: Connect = Box::new(move |uri| {
            let silence = silence.clone();
            let watch = |io| {
                Box::pin(Watched {
                    io,
                    silence,
                    deadline: None,
                }) as Io
            };
            connect(uri).map_ok(watch).boxed()
        });
        channel_over(&endpoint.http2_keep_alive_interval(PING_INTERVAL), watched)
    }

    /// Notes that a probe is about to be sent. Sending it wakes the connection's task.
    pub(super) fn begin(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

struct Watched {
    io: Io,
    silence: Silence,
    deadline: Option<BoxFuture<'static, ()>>,
}

impl Watched {
    /// Passes on the result of a read or a write, or fails one that waits past the deadline. Writes
    /// count too, because HTTP/2 stops reading while it cannot write what it owes.
    fn or_broken<T>(&mut self, polled: Poll<io::Result<T>>, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        if polled.is_ready() || !self.silence.0.load(Ordering::Relaxed) {
            return polled;
        }
        let deadline = self.deadline.get_or_insert_with(|| {
            let steps = sleep(MAX_SILENCE - LAST_STEP).then(|()| sleep(LAST_STEP));
            // A broken connection may be polled again.
            maybe_done(steps).boxed()
        });
        ready!(deadline.poll_unpin(cx));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, BROKEN)))
    }
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = self.io.as_mut().poll_read(cx, buf);
        if polled.is_ready() {
            self.silence.0.store(false, Ordering::Relaxed);
            self.deadline = None;
        }
        self.or_broken(polled, cx)
    }
}

impl AsyncWrite for Watched {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let polled = self.io.as_mut().poll_write(cx, buf);
        self.or_broken(polled, cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = self.io.as_mut().poll_write_vectored(cx, bufs);
        self.or_broken(polled, cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = self.io.as_mut().poll_flush(cx);
        self.or_broken(polled, cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io.as_mut().poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests;
