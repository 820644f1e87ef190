//! TLS handshakes, which run concurrently with accepting further connections.
//!
//! They need processor time, and a client can leave one unfinished. So their duration is bounded,
//! and their number: beyond it, the oldest one of the source with the most handshakes is aborted.
//! Clients elsewhere do not notice.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use meridian_tls::peer::source;
use meridian_tls::{NodeTls, Peer, TLS_FIRST_BYTE};
use tokio::net::TcpStream;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;
use tokio_util::either::Either;

use super::Socket;
use crate::descriptors::DescriptorPermit;
use crate::listen::connection::{Accepted, Remote};

/// How long a client may take until its first call can begin.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_OPEN: usize = 1_024;

/// Handshakes in progress.
pub(super) struct Handshakes {
    tls: Arc<NodeTls>,
    open: JoinSet<Option<Accepted<Socket>>>,
    /// The open ones by their source, the oldest first. Some may have ended since.
    by_source: BTreeMap<IpAddr, VecDeque<AbortHandle>>,
}

impl Handshakes {
    pub(super) fn new(tls: Arc<NodeTls>) -> Self {
        Self {
            tls,
            open: JoinSet::new(),
            by_source: BTreeMap::new(),
        }
    }

    /// Starts the handshake of a new connection.
    pub(super) fn start(&mut self, stream: TcpStream, address: SocketAddr, permit: DescriptorPermit) {
        self.make_room();
        let tls = self.tls.clone();
        let handshake = self.open.spawn(async move {
            match timeout(HANDSHAKE_TIMEOUT, shake_hands(&tls, stream)).await {
                Ok(Ok((socket, peer))) => {
                    let remote = Remote {
                        address: Some(address),
                        peer,
                    };
                    Some(Accepted::new(socket, remote, Some(permit)))
                }
                Ok(Err(error)) => {
                    tracing::info!(%address, %error, "a TLS handshake failed");
                    None
                }
                Err(_) => {
                    tracing::debug!(%address, "a TLS handshake took too long");
                    None
                }
            }
        });
        self.by_source
            .entry(source(address.ip()))
            .or_default()
            .push_back(handshake);
    }

    fn make_room(&mut self) {
        if self.open.len() < MAX_OPEN {
            return;
        }
        self.by_source.retain(|_, open| {
            open.retain(|handshake| !handshake.is_finished());
            !open.is_empty()
        });
        let most = self.by_source.values_mut().max_by_key(|open| open.len());
        if let Some(oldest) = most.and_then(VecDeque::pop_front) {
            oldest.abort();
        }
    }

    /// Waits until a handshake ends, and returns its connection if it succeeded. The outer value is
    /// `None` if no handshake is open.
    pub(super) async fn ended(&mut self) -> Option<Option<Accepted<Socket>>> {
        let ended = self.open.join_next().await?;
        if self.open.is_empty() {
            self.by_source.clear();
        }
        Some(ended.ok().flatten())
    }
}

/// Encrypts the connection if the client wants that.
async fn shake_hands(tls: &NodeTls, stream: TcpStream) -> io::Result<(Socket, Option<Peer>)> {
    let mut first = [0];
    if stream.peek(&mut first).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if first != [TLS_FIRST_BYTE] {
        return Ok((Either::Left(stream), None));
    }
    let (stream, peer) = tls.accept(stream).await?;
    Ok((Either::Right(Box::new(stream)), Some(peer)))
}
