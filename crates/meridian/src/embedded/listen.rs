//! Makes the routers of an embedded cluster reachable for other processes.

use std::net::SocketAddr;

use meridian_types::NodeName;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::config::{File, Role};
use crate::error::Error;

/// A running listener of a region.
pub(super) struct Listening {
    pub(super) region: String,
    pub(super) address: SocketAddr,
    pub(super) stop: CancellationToken,
    pub(super) task: JoinHandle<std::io::Result<()>>,
}

/// A bound address for a router that does not run yet.
pub(super) struct BoundSocket {
    pub(super) router: NodeName,
    pub(super) socket: TcpListener,
    pub(super) address: SocketAddr,
}

/// Binds an address for the router of each region and writes it into the configuration. This
/// happens first, because an address in use is the most likely reason for a failed start.
pub(super) async fn bind_all(file: &mut File, listen: Option<SocketAddr>) -> Result<Vec<BoundSocket>, Error> {
    let mut sockets = Vec::new();
    let routers = file.nodes.iter_mut().filter(|node| node.has(Role::Router));
    let Some(first) = listen else { return Ok(sockets) };
    for (node, number) in routers.zip(0..) {
        let (socket, address) = bind(first, number).await?;
        node.address = address.to_string();
        sockets.push(BoundSocket {
            router: node.node_name(),
            socket,
            address,
        });
    }
    Ok(sockets)
}

/// Binds a port this far above the first one, or any free port if the first is 0.
pub(super) async fn bind(first: SocketAddr, number: u16) -> Result<(TcpListener, SocketAddr), Error> {
    let port = match first.port() {
        0 => 0,
        port => port.saturating_add(number),
    };
    let address = SocketAddr::new(first.ip(), port);
    let listen_error = Error::listen(address);
    let socket = TcpListener::bind(address).await.map_err(listen_error)?;
    let address = socket.local_addr().map_err(listen_error)?;
    Ok((socket, address))
}
