//! Accepts TCP connections within the limit of file descriptors.
//!
//! When connections use all descriptors that they may have, a new connection waits until another
//! one closes. To make room, connections without an open call are closed, the least recently used
//! first. Their clients reconnect when they have another call.

use std::cmp::Reverse;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use futures::stream::unfold;
use meridian_tls::NodeTls;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep};
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use super::connection::{Accepted, Connection, Remote, WeakConnection};
use crate::descriptors::{self, DescriptorPermit};
use handshakes::Handshakes;

mod handshakes;

/// A plain or an encrypted connection.
type Socket = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// A connection without a call for this long may be closed to make room.
const MIN_IDLE: Duration = Duration::from_secs(1);
/// How many are closed in one batch, because more connections usually follow.
const CLOSE_BATCH: usize = 16;
/// How often a waiting connection looks for a free descriptor.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How often the log warns that descriptors are short.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The connections accepted from a socket, encrypted if `tls` is given and the client wants it.
pub(super) fn accepted(
    socket: TcpListener,
    tls: Option<Arc<NodeTls>>,
) -> impl Stream<Item = io::Result<Accepted<Socket>>> + Send {
    descriptors::raise_limit();
    let acceptor = Acceptor {
        socket,
        waiting: None,
        handshakes: tls.map(Handshakes::new),
        descriptors: Descriptors::default(),
    };
    unfold(acceptor, |mut acceptor| async move {
        let next = acceptor.next().await;
        Some((Ok(next), acceptor))
    })
}

struct Acceptor {
    socket: TcpListener,
    /// An accepted connection that waits for a descriptor.
    waiting: Option<(TcpStream, SocketAddr)>,
    /// `None` if no connection is encrypted.
    handshakes: Option<Handshakes>,
    descriptors: Descriptors,
}

impl Acceptor {
    async fn next(&mut self) -> Accepted<Socket> {
        loop {
            let Self {
                socket,
                waiting,
                handshakes,
                descriptors,
            } = self;
            let accepted = match handshakes {
                None => {
                    let (stream, address, permit) = accept(socket, waiting, descriptors).await;
                    let remote = Remote {
                        address: Some(address),
                        peer: None,
                    };
                    Accepted::new(Either::Left(stream), remote, Some(permit))
                }
                Some(handshakes) => tokio::select! {
                    biased;
                    Some(ended) = handshakes.ended() => match ended {
                        Some(accepted) => accepted,
                        None => continue,
                    },
                    (stream, address, permit) = accept(socket, waiting, descriptors) => {
                        handshakes.start(stream, address, permit);
                        continue;
                    }
                },
            };
            descriptors.open.add(&accepted.connection);
            return accepted;
        }
    }
}

/// The next connection. Nothing is lost if the returned future is dropped.
async fn accept(
    socket: &TcpListener,
    waiting: &mut Option<(TcpStream, SocketAddr)>,
    descriptors: &mut Descriptors,
) -> (TcpStream, SocketAddr, DescriptorPermit) {
    loop {
        if waiting.is_none() {
            match socket.accept().await {
                Ok(accepted) => *waiting = Some(accepted),
                // Only this connection failed; the next one may already wait.
                Err(error) if concerns_only_this_connection(&error) => continue,
                // Usually no descriptor is left, so an immediate retry would fail too.
                Err(error) => {
                    descriptors.make_room(&error.to_string());
                    sleep(RETRY_INTERVAL).await;
                    continue;
                }
            }
        }
        let permit = descriptors.permit().await;
        // Without Nagle's algorithm, small messages leave immediately. Setting this fails if the
        // connection closed while it waited.
        if let Some((stream, address)) = waiting.take()
            && stream.set_nodelay(true).is_ok()
        {
            return (stream, address, permit);
        }
    }
}

/// The descriptors that connections may use.
#[derive(Default)]
struct Descriptors {
    open: OpenConnections,
    /// When the log last warned that descriptors are short.
    last_warning: Option<Instant>,
}

impl Descriptors {
    async fn permit(&mut self) -> DescriptorPermit {
        loop {
            if let Some(permit) = DescriptorPermit::try_take() {
                return permit;
            }
            self.make_room("the remaining ones are reserved for files");
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Closes connections without an open call.
    fn make_room(&mut self, why: &str) {
        let (open, closed) = self.open.close_idle();
        if self
            .last_warning
            .is_none_or(|last_warning| last_warning.elapsed() >= WARNING_INTERVAL)
        {
            self.last_warning = Some(Instant::now());
            tracing::warn!(
                open,
                closed,
                limit = descriptors::raise_limit(),
                why,
                "file descriptors are short: new connections wait, and those without a call are closed. If so many clients are \
                 expected, raise the limit of open files (`ulimit -Hn`, or LimitNOFILE of the service)"
            );
        }
    }
}

/// The accepted connections. Some may have closed since.
#[derive(Default)]
struct OpenConnections {
    connections: Vec<WeakConnection>,
    /// The number of entries at which closed connections are removed.
    prune_at: usize,
}

impl OpenConnections {
    fn add(&mut self, connection: &Connection) {
        if self.connections.len() >= self.prune_at {
            self.connections.retain(WeakConnection::is_open);
            self.prune_at = 2 * self.connections.len() + CLOSE_BATCH;
        }
        self.connections.push(connection.downgrade());
    }

    /// Closes the least recently used connections. Returns how many are open, and how many of those
    /// are now closing.
    fn close_idle(&self) -> (usize, usize) {
        let open: Vec<_> = self
            .connections
            .iter()
            .filter_map(WeakConnection::upgrade)
            .collect();
        let mut idle: Vec<_> = open
            .iter()
            .filter(|connection| !connection.is_closing())
            .filter_map(|connection| Some((connection.idle().filter(|idle| *idle >= MIN_IDLE)?, connection)))
            .collect();
        idle.sort_by_key(|(idle, _)| Reverse(*idle));
        idle.truncate(CLOSE_BATCH);
        for (_, connection) in &idle {
            connection.close();
        }
        (open.len(), idle.len())
    }
}

/// Whether the error concerns only the connection being accepted.
fn concerns_only_this_connection(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset | io::ErrorKind::ConnectionRefused
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_least_recently_used_connections_are_closed_first() {
        let mut open = OpenConnections::default();
        let mut connections = Vec::new();
        let mut connect = || {
            let connection = Connection::new(Remote::default());
            open.add(&connection);
            connections.push(connection);
        };
        for _ in 0..=CLOSE_BATCH {
            connect();
            tokio::time::advance(MIN_IDLE).await;
        }
        connect();
        let all = CLOSE_BATCH + 2;
        assert_eq!(open.close_idle(), (all, CLOSE_BATCH));
        let (closed, others) = connections.split_at(CLOSE_BATCH);
        assert!(closed.iter().all(Connection::is_closing));
        assert!(!others.iter().any(Connection::is_closing));
        // The last connection was used too recently.
        assert_eq!(open.close_idle(), (all, 1));
        assert_eq!(open.close_idle(), (all, 0));
    }

    #[tokio::test]
    async fn closed_connections_are_removed() {
        let mut open = OpenConnections::default();
        for _ in 0..1_000 {
            open.add(&Connection::new(Remote::default()));
        }
        assert!(open.connections.len() <= CLOSE_BATCH);
    }
}
