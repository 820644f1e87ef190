//! Connections of the simulated network, behind the interface that services use.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use meridian_rpc::network::{Connect, Silence, channel_over, tuned};
use meridian_rpc::{Dialer, listen::Io};
use meridian_types::NodeName;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;
use tonic::transport::{Channel, Endpoint};
use turmoil::net::TcpStream;

use super::firewall::{Block, Filter, Firewall};
use super::sockets::{PORT, Sockets};
use crate::trace::Trace;

/// Connections that break at random, or are blocked. Shared by the whole run.
#[derive(Clone)]
pub struct Cuts {
    /// How long a connection lives on average.
    pub mean: Option<Duration>,
    /// Whether connections break now.
    pub active: Arc<AtomicBool>,
    /// Which connections are blocked.
    pub firewall: Firewall,
}

/// Opens connections for one node or client.
#[derive(Clone)]
pub struct SimDialer {
    from: Arc<str>,
    /// `None` for a client, which runs on the host of the simulated network itself.
    sockets: Option<Sockets>,
    trace: Trace,
    cuts: Cuts,
    rng: Arc<Mutex<StdRng>>,
}

impl SimDialer {
    /// Opens connections for `from`.
    pub fn new(from: &str, sockets: Option<Sockets>, trace: Trace, cuts: Cuts, rng: StdRng) -> Self {
        Self {
            from: from.into(),
            sockets,
            trace,
            cuts,
            rng: Arc::new(Mutex::new(rng)),
        }
    }

    /// A channel to the host, which connects when it is first used.
    pub fn channel(&self, host: &str) -> Option<Channel> {
        Some(channel_over(&endpoint(host)?, self.connector(host)))
    }

    fn connector(&self, host: &str) -> Connect {
        let (host, dialer) = (Arc::<str>::from(host), self.clone());
        Box::new(move |_| {
            let (host, dialer) = (host.clone(), dialer.clone());
            Box::pin(async move { Ok(Box::pin(dialer.connect(host).await?) as Io) })
        })
    }

    async fn connect(&self, host: Arc<str>) -> io::Result<Wire> {
        let mut filter = self.cuts.firewall.filter((self.from.clone(), host.clone()));
        std::future::poll_fn(|cx| match filter.block(cx) {
            None => Poll::Ready(Ok(())),
            Some(Block::Dropped) => Poll::Pending,
            Some(Block::Refused) => Poll::Ready(Err(io::ErrorKind::ConnectionRefused)),
        })
        .await?;
        let stream = match &self.sockets {
            Some(sockets) => Box::pin(sockets.connect(host.clone()).await?) as Io,
            None => Box::pin(TcpStream::connect((host.to_string(), PORT)).await?),
        };
        Ok(Wire {
            stream: Some(stream),
            from: self.from.clone(),
            to: host,
            filter: Some(filter),
            trace: self.trace.clone(),
            breaks: self.lifetime().map(|life| Box::pin(tokio::time::sleep(life))),
            cuts: self.cuts.active.clone(),
        })
    }

    fn lifetime(&self) -> Option<Duration> {
        let mean = self.cuts.mean?;
        let mut rng = self.rng.lock();
        let share: f64 = rng.random_range(0.0..2.0);
        Some(mean.mul_f64(share))
    }
}

impl Dialer for SimDialer {
    fn dial(&self, node: &NodeName) -> Option<Channel> {
        self.channel(&node.0)
    }

    fn dial_probed(&self, node: &NodeName, silence: &Silence) -> Option<Channel> {
        Some(silence.channel(endpoint(&node.0)?, self.connector(&node.0)))
    }
}

fn endpoint(host: &str) -> Option<Endpoint> {
    Endpoint::from_shared(format!("http://{host}:{PORT}"))
        .ok()
        .map(tuned)
}

/// One end of a connection.
struct Wire {
    /// `None` once the connection is broken.
    stream: Option<Io>,
    from: Arc<str>,
    to: Arc<str>,
    trace: Trace,
    breaks: Option<Pin<Box<Sleep>>>,
    cuts: Arc<AtomicBool>,
    /// `None` at the end that has accepted the connection.
    filter: Option<Filter>,
}

impl Wire {
    /// The stream, unless the connection breaks now. Then everything on its way is lost.
    fn poll_stream(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut Io>>> {
        match self.filter.as_mut().and_then(|filter| filter.block(cx)) {
            None => {}
            Some(Block::Dropped) => return Poll::Pending,
            Some(Block::Refused) => self.stream = None,
        }
        if let Some(breaks) = &mut self.breaks
            && breaks.as_mut().poll(cx).is_ready()
        {
            self.breaks = None;
            if self.cuts.load(Ordering::Relaxed) {
                tracing::debug!(to = %self.to, "the connection breaks");
                self.stream = None;
            }
        }
        match &mut self.stream {
            Some(stream) => Poll::Ready(Ok(Pin::new(stream))),
            None => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
        }
    }
}

impl AsyncRead for Wire {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(cx))?.poll_read(cx, buffer)
    }
}

impl AsyncWrite for Wire {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(self.poll_stream(cx))?.poll_write(cx, bytes);
        if let Poll::Ready(Ok(count)) = &written {
            let sent = bytes.get(..*count).unwrap_or_default();
            self.trace.wire(&self.from, &self.to, sent);
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(cx))?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(cx))?.poll_shutdown(cx)
    }
}

/// The connections that `node` accepts.
pub fn accept(node: Arc<str>, sockets: &Sockets, trace: Trace) -> BoxStream<'static, io::Result<Io>> {
    let accepted = sockets.listen().map(move |(stream, peer)| {
        Ok(Box::pin(Wire {
            stream: Some(Box::pin(stream)),
            from: node.clone(),
            to: peer.into(),
            trace: trace.clone(),
            breaks: None,
            filter: None,
            cuts: Arc::default(),
        }) as Io)
    });
    accepted.boxed()
}
