//! The sockets of a node's operating system. They live on the node's host in the simulated network.
//! They continue while the process is paused; after its death they send what it had written, and
//! close.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout_at};
use turmoil::net::tcp::OwnedWriteHalf;
use turmoil::net::{TcpListener, TcpStream};

/// The port of every node.
pub const PORT: u16 = 7400;
/// The buffer of a socket, in each direction.
const BUFFER_BYTES: usize = 64 << 10;
/// The largest segment on the network.
const SEGMENT_BYTES: usize = 8 << 10;

/// An accepted connection, and the peer's address.
pub type Accepted = (DuplexStream, String);

/// A request of the process for a connection.
struct Dial {
    host: Arc<str>,
    answer: oneshot::Sender<io::Result<DuplexStream>>,
}

/// The sockets of one node. Clones share them.
#[derive(Clone, Default)]
pub struct Sockets {
    state: Arc<Mutex<SocketsState>>,
}

#[derive(Default)]
struct SocketsState {
    /// `None` while the machine has no power.
    dials: Option<mpsc::UnboundedSender<Dial>>,
    /// `None` while no process listens.
    listener: Option<mpsc::UnboundedSender<Accepted>>,
    /// How late all bytes leave.
    delay: Duration,
}

impl Sockets {
    /// Connects the node's process to a host.
    pub async fn connect(&self, host: Arc<str>) -> io::Result<DuplexStream> {
        let (answer, connected) = oneshot::channel();
        let dials = self.lock().dials.clone().ok_or(io::ErrorKind::NetworkDown)?;
        dials
            .send(Dial { host, answer })
            .map_err(|_| io::ErrorKind::NetworkDown)?;
        connected.await.map_err(|_| io::ErrorKind::NetworkDown)?
    }

    /// Accepts connections for the node's process from now on.
    pub fn listen(&self) -> impl Stream<Item = Accepted> + Send + use<> {
        let (sender, accepted) = mpsc::unbounded_channel();
        self.lock().listener = Some(sender);
        futures::stream::unfold(accepted, |mut accepted| async move {
            let next = accepted.recv().await?;
            Some((next, accepted))
        })
    }

    /// Refuses connections, because the process is gone.
    pub fn close(&self) {
        self.lock().listener = None;
    }

    /// Runs the node's host in the simulated network.
    pub async fn run(self) -> turmoil::Result {
        let listener = TcpListener::bind(("0.0.0.0", PORT)).await?;
        let (sender, mut dials) = mpsc::unbounded_channel();
        self.lock().dials = Some(sender);
        loop {
            tokio::select! {
                biased;
                Some(dial) = dials.recv() => drop(tokio::spawn(connect(dial, self.clone()))),
                accepted = listener.accept() => {
                    let (stream, peer) = accepted?;
                    let (near, far) = tokio::io::duplex(BUFFER_BYTES);
                    let process = self.lock().listener.clone();
                    // Nothing listens: dropping both ends closes the connection.
                    if process.is_some_and(|process| process.send((far, peer.to_string())).is_ok()) {
                        relay(stream, near, self.clone());
                    }
                }
            }
        }
    }

    /// Delays all that the process sends from here on.
    pub fn delay(&self, delay: Duration) {
        self.lock().delay = delay;
    }

    /// Sends what the process writes, in order, each segment after the delay.
    async fn send(&self, process: &mut ReadHalf<DuplexStream>, net: &mut OwnedWriteHalf) -> io::Result<()> {
        let mut late: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
        let mut buffer = vec![0; SEGMENT_BYTES];
        loop {
            let read = match late.front() {
                Some((due, _)) => timeout_at(*due, process.read(&mut buffer)).await.ok(),
                None => Some(process.read(&mut buffer).await),
            };
            let delay = self.lock().delay;
            match read.transpose()? {
                Some(0) => break,
                Some(count) if delay.is_zero() && late.is_empty() => net.write_all(&buffer[..count]).await?,
                Some(count) => late.push_back((Instant::now() + delay, buffer[..count].to_vec())),
                None => {
                    net.write_all(&late.pop_front().map(|(_, bytes)| bytes).unwrap_or_default())
                        .await?
                }
            }
        }
        for (due, bytes) in late {
            sleep_until(due).await;
            net.write_all(&bytes).await?;
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, SocketsState> {
        self.state.lock()
    }
}

async fn connect(mut dial: Dial, sockets: Sockets) {
    let connected = tokio::select! {
        biased;
        () = dial.answer.closed() => return,
        connected = TcpStream::connect((dial.host.to_string(), PORT)) => connected,
    };
    let answer = connected.map(|stream| {
        let (near, far) = tokio::io::duplex(BUFFER_BYTES);
        relay(stream, near, sockets);
        far
    });
    // The process may have given up or died. Dropping its end closes the connection.
    let _ = dial.answer.send(answer);
}

/// Copies bytes in each direction until it ends.
fn relay(stream: TcpStream, pipe: DuplexStream, sockets: Sockets) {
    let (mut from_net, mut to_net) = stream.into_split();
    let (mut from_process, mut to_process) = tokio::io::split(pipe);
    tokio::spawn(async move {
        // The other side sees an end, whether the connection ended or broke.
        let _ = tokio::io::copy(&mut from_net, &mut to_process).await;
        let _ = to_process.shutdown().await;
    });
    tokio::spawn(async move {
        let _ = sockets.send(&mut from_process, &mut to_net).await;
        let _ = to_net.shutdown().await;
    });
}
