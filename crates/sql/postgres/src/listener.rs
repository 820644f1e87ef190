//! Where the connections of a server come from.

use std::future::pending;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use tokio::io::DuplexStream;
use tokio::net::TcpListener;
use tokio::sync::{Mutex, mpsc};
use tokio_util::either::Either;

use crate::io::Socket;

/// The server's ends of new connections in memory.
pub type Pipes = Arc<Mutex<mpsc::Receiver<DuplexStream>>>;

/// Where clients connect.
pub enum Listener {
    /// A port of the machine.
    Tcp(TcpListener),
    /// The local sockets of a simulated machine. They cannot be encrypted.
    Pipes(Pipes),
}

impl From<TcpListener> for Listener {
    fn from(socket: TcpListener) -> Self {
        Self::Tcp(socket)
    }
}

impl Listener {
    /// The next connection, with the address of its client. Cancel-safe.
    pub(crate) async fn accept(&self) -> io::Result<(Socket, SocketAddr)> {
        match self {
            Self::Tcp(socket) => {
                let (stream, address) = socket.accept().await?;
                Ok((Either::Left(stream), address))
            }
            Self::Pipes(pipes) => {
                let Some(pipe) = pipes.lock().await.recv().await else {
                    return pending().await;
                };
                Ok((
                    Either::Right(Either::Right(pipe)),
                    (Ipv4Addr::LOCALHOST, 0).into(),
                ))
            }
        }
    }
}
