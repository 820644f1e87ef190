//! The state of each accepted connection: its open calls, how long it has been idle, and the
//! connections to other nodes that carry only its calls.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::task::AtomicWaker;
use http::{Extensions, HeaderMap};
use meridian_tls::Peer;
use meridian_types::NodeName;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;
use tonic::transport::Channel;

use crate::descriptors::DescriptorPermit;
use crate::guard::is_from_node;

/// One accepted connection. Every request that arrives over it has this among its extensions. Cheap
/// to clone.
#[derive(Clone)]
pub struct Connection(Arc<Inner>);

/// The other end of a connection.
#[derive(Clone, Debug, Default)]
pub struct Remote {
    /// Its address; `None` in a simulation.
    pub address: Option<SocketAddr>,
    /// Whose it is; `None` if the connection is not encrypted.
    pub peer: Option<Peer>,
}

struct Inner {
    remote: Remote,
    calls: AtomicUsize,
    /// When the last call ended, or when the connection was accepted if it has had none.
    last_used: Mutex<Instant>,
    is_closing: AtomicBool,
    /// Whether a call has named a node as its caller. That proves nothing, so it grants no right.
    is_of_node: AtomicBool,
    reader: AtomicWaker,
    /// Connections to other nodes that carry only this connection's calls. They close with it.
    channels: Mutex<BTreeMap<NodeName, (Channel, DescriptorPermit)>>,
    /// Data that services of this node keep for this connection's client.
    client_data: Mutex<Extensions>,
}

/// A connection that may have closed.
pub(super) struct WeakConnection(Weak<Inner>);

impl WeakConnection {
    pub(super) fn upgrade(&self) -> Option<Connection> {
        self.0.upgrade().map(Connection)
    }

    pub(super) fn is_open(&self) -> bool {
        self.0.strong_count() > 0
    }
}

impl Connection {
    pub(super) fn new(remote: Remote) -> Self {
        Self(Arc::new(Inner {
            remote,
            calls: AtomicUsize::new(0),
            last_used: Mutex::new(Instant::now()),
            is_closing: AtomicBool::new(false),
            is_of_node: AtomicBool::new(false),
            reader: AtomicWaker::new(),
            channels: Mutex::default(),
            client_data: Mutex::default(),
        }))
    }

    pub(super) fn downgrade(&self) -> WeakConnection {
        WeakConnection(Arc::downgrade(&self.0))
    }

    /// What is known about the other end.
    pub fn remote(&self) -> &Remote {
        &self.0.remote
    }

    /// Calls and streams open on it.
    pub fn calls(&self) -> usize {
        self.0.calls.load(Ordering::Relaxed)
    }

    /// The data that a service keeps for this connection's client, shared by all of its calls.
    /// Created when it is first asked for.
    pub fn client_data<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        let mut client_data = self.0.client_data.lock();
        client_data.get_or_insert_default::<Arc<T>>().clone()
    }

    pub(super) fn is_of_node(&self) -> bool {
        self.0.is_of_node.load(Ordering::Relaxed)
    }

    pub(super) fn note_caller(&self, headers: &HeaderMap) {
        if !self.is_of_node() && is_from_node(headers) {
            self.0.is_of_node.store(true, Ordering::Relaxed);
        }
    }

    pub(super) fn on_call(&self) {
        self.0.calls.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn on_call_end(&self) {
        *self.0.last_used.lock() = Instant::now();
        self.0.calls.fetch_sub(1, Ordering::Relaxed);
    }

    /// How long it has had no open call; `None` while it has one.
    pub(super) fn idle(&self) -> Option<Duration> {
        (self.calls() == 0).then(|| self.0.last_used.lock().elapsed())
    }

    /// Closes it as if the peer had: open calls on it break.
    pub(super) fn close(&self) {
        self.0.is_closing.store(true, Ordering::Release);
        self.0.reader.wake();
    }

    pub(super) fn is_closing(&self) -> bool {
        self.0.is_closing.load(Ordering::Relaxed)
    }

    /// The channel to a node that carries only this connection's calls; `dial` opens it. `None` if
    /// `dial` fails or descriptors are short.
    pub(crate) fn channel(&self, node: &NodeName, dial: impl FnOnce() -> Option<Channel>) -> Option<Channel> {
        let mut channels = self.0.channels.lock();
        if let Some((channel, _)) = channels.get(node) {
            return Some(channel.clone());
        }
        let permit = DescriptorPermit::try_take()?;
        let channel = dial()?;
        channels.insert(node.clone(), (channel.clone(), permit));
        Some(channel)
    }
}

/// The byte stream of an accepted connection, with its state.
pub(super) struct Accepted<T> {
    io: T,
    pub(super) connection: Connection,
    /// `None` for a connection without a file descriptor, as in a simulation.
    _permit: Option<DescriptorPermit>,
}

impl<T> Accepted<T> {
    pub(super) fn new(io: T, remote: Remote, permit: Option<DescriptorPermit>) -> Self {
        Self {
            io,
            connection: Connection::new(remote),
            _permit: permit,
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Accepted<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.io).poll_read(cx, buf);
        if polled.is_pending() {
            let inner = &self.connection.0;
            inner.reader.register(cx.waker());
            if inner.is_closing.load(Ordering::Acquire) {
                // Reading nothing means that the stream has ended.
                return Poll::Ready(Ok(()));
            }
        }
        polled
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Accepted<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}
