//! Makes the servers of an embedded cluster reachable for other processes.

use std::net::SocketAddr;

use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::error::Error;

/// A running listener of a region.
pub(super) struct Listening {
    pub(super) region: String,
    pub(super) address: SocketAddr,
    pub(super) stop: CancellationToken,
    pub(super) task: JoinHandle<std::io::Result<()>>,
}

impl Listening {
    /// Connections and statements that do not end in time are dropped.
    pub(super) async fn close(self) {
        self.stop.cancel();
        if let Err(error) = self.task.await.map_err(std::io::Error::from).flatten() {
            tracing::warn!(address = %self.address, %error, "a server of the embedded cluster has failed");
        }
    }

    pub(super) fn region_and_address(&self) -> (String, SocketAddr) {
        (self.region.clone(), self.address)
    }
}

/// A bound address for a server that does not run yet.
pub(super) struct BoundSocket {
    pub(super) region: String,
    pub(super) socket: TcpListener,
    pub(super) address: SocketAddr,
}

/// Binds `first` for the first region and the following ports for the others, or any free ports if
/// the first is 0.
pub(super) async fn bind_all(
    regions: &[String],
    first: Option<SocketAddr>,
) -> Result<Vec<BoundSocket>, Error> {
    let mut sockets = Vec::new();
    let Some(mut address) = first else {
        return Ok(sockets);
    };
    for region in regions {
        let listen_error = Error::listen(address);
        let socket = TcpListener::bind(address).await.map_err(listen_error)?;
        sockets.push(BoundSocket {
            region: region.clone(),
            address: socket.local_addr().map_err(listen_error)?,
            socket,
        });
        if address.port() != 0 {
            address.set_port(address.port().saturating_add(1));
        }
    }
    Ok(sockets)
}
