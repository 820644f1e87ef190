//! Serves gRPC on connections that the caller supplies, so that tests and simulations can supply
//! their own.

mod accept;
mod calls;
mod connection;
mod http2;
mod ping_timer;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt, TryStreamExt};
use meridian_tls::{NodeTls, Peer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;

use crate::activity::Activity;
use crate::carry;
use accept::accepted;
use connection::Accepted;

pub use connection::{Connection, Remote};

/// How long open calls may continue after shutdown begins.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection over any transport.
pub type Io = Pin<Box<dyn ReadWrite>>;

/// The traits that a connection must have.
pub trait ReadWrite: AsyncRead + AsyncWrite + Send {}
impl<T: AsyncRead + AsyncWrite + Send> ReadWrite for T {}

/// The source of connections.
pub enum Listener {
    /// A bound TCP socket.
    Tcp(TcpListener),
    /// A bound TCP socket that accepts encrypted connections, and others too: the services decide
    /// what those may do.
    Tls(TcpListener, Arc<NodeTls>),
    /// Any other source of connections, all from this process: their other ends count as nodes.
    Incoming(BoxStream<'static, io::Result<Io>>),
    /// No connections: only nodes of the same process call this node.
    Local,
}

/// How a server treats the connections that it has accepted.
#[derive(Clone, Default)]
pub struct ConnectionPolicy {
    /// The client of an older connection is asked to open a new one. Open calls continue. A node is
    /// never asked: its next calls would fail, and its lasting streams would keep both connections.
    pub max_age: Option<Duration>,
    /// The server's pings rest while this activity is quiescent.
    pub activity: Option<Activity>,
}

/// Serves until `shutdown` is cancelled. Open calls may then continue for up to five seconds.
pub async fn serve(listener: Listener, routes: Routes, shutdown: CancellationToken) -> io::Result<()> {
    serve_with(listener, routes, ConnectionPolicy::default(), shutdown).await
}

/// Like [`serve`], with a policy for the connections.
pub fn serve_with(
    listener: Listener,
    routes: Routes,
    policy: ConnectionPolicy,
    shutdown: CancellationToken,
) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(accept_and_serve(listener, routes, policy, shutdown).map(Ok))
}

async fn accept_and_serve(
    listener: Listener,
    routes: Routes,
    policy: ConnectionPolicy,
    shutdown: CancellationToken,
) {
    match listener {
        Listener::Tcp(socket) => serve_incoming(accepted(socket, None), routes, policy, shutdown).await,
        Listener::Tls(socket, tls) => {
            serve_incoming(accepted(socket, Some(tls)), routes, policy, shutdown).await
        }
        Listener::Incoming(incoming) => {
            let inside = Remote {
                address: None,
                peer: Some(Peer::Node),
            };
            let incoming = incoming.map_ok(move |io| Accepted::new(io, inside.clone(), None));
            serve_incoming(incoming, routes, policy, shutdown).await
        }
        Listener::Local => shutdown.cancelled().await,
    }
}

async fn serve_incoming<T>(
    incoming: impl Stream<Item = io::Result<Accepted<T>>> + Send + 'static,
    routes: Routes,
    policy: ConnectionPolicy,
    shutdown: CancellationToken,
) where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (routes, connections) = (routes.prepare(), TaskTracker::new());
    let shutdown = shutdown.child_token();
    // Connections also close if their source ends, or if this future is dropped.
    let closes = shutdown.clone().drop_guard();
    // The end of this statement closes the socket, so that clients do not wait for it in vain.
    incoming
        .take_until(shutdown.cancelled())
        .for_each(|accepted| {
            match accepted {
                Ok(accepted) => {
                    let served = http2::serve(accepted, routes.clone(), policy.clone(), shutdown.clone());
                    connections.spawn(carry::connection(served));
                }
                Err(error) => tracing::debug!(%error, "a connection was not accepted"),
            }
            std::future::ready(())
        })
        .await;
    drop(closes);
    connections.close();
    if tokio::time::timeout(DRAIN_TIMEOUT, connections.wait())
        .await
        .is_err()
    {
        tracing::debug!(open = connections.len(), "connections did not end in time");
    }
}
