//! A TCP proxy that simulates the delay between two regions: bytes arrive in order after the delay,
//! however many there are. All systems but `dev` use it.
//!
//! ```text
//! region a            |  this process             |  region b
//! node or client ---> read, note the time ---> wait until it is due ---> node
//! ```
//!
//! A proxy leads to one node. Normally each region has its own proxy to a node. If all nodes must
//! know a node by the same address, they share one proxy, and it finds the delay by the process
//! that connects ([`DelayRule::ByProcess`]).
//!
//! The proxy accepts connections immediately, so opening one costs no round trip.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use meridian::embedded::Timer;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

use super::region::LinkDelays;
use crate::procfs::owns_connection;

/// The maximum size of a chunk.
const CHUNK_BYTES: usize = 64 << 10;
/// The limit of chunks in flight in one direction of a connection, for backpressure.
const MAX_CHUNKS: usize = 1_024;

/// Which delays a connection gets.
#[derive(Clone)]
pub enum DelayRule {
    /// The same for all connections.
    Fixed(LinkDelays),
    /// Those listed for the process that connects, or none.
    ByProcess(Arc<Mutex<BTreeMap<u32, LinkDelays>>>),
}

impl DelayRule {
    fn of(&self, client: SocketAddr) -> LinkDelays {
        match self {
            Self::Fixed(delays) => *delays,
            Self::ByProcess(listed) => {
                let listed = listed.lock().unwrap_or_else(PoisonError::into_inner);
                let found = listed.iter().find(|(pid, _)| owns_connection(**pid, client));
                found.map(|(_, delays)| *delays).unwrap_or_default()
            }
        }
    }
}

/// A proxy to one node. Dropping it closes all of its connections.
pub struct Proxy {
    address: SocketAddr,
    task: AbortHandle,
}

impl Proxy {
    /// Listens on a free port of this machine.
    ///
    /// # Errors
    /// None is free.
    pub async fn start(target: SocketAddr, rule: DelayRule, timer: Timer) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let task = tokio::spawn(serve(listener, target, rule, timer)).abort_handle();
        Ok(Self { address, task })
    }

    /// The address to connect to instead of the node's.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn serve(listener: TcpListener, target: SocketAddr, rule: DelayRule, timer: Timer) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = connections.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok((near, client)) => {
                    connections.spawn(relay(near, target, rule.of(client), timer.clone()));
                }
                // Probably out of file descriptors, which may pass.
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            },
        }
    }
}

/// Forwards both directions until both have ended. Closes the connection immediately if the node
/// cannot be reached.
async fn relay(near: TcpStream, target: SocketAddr, delays: LinkDelays, timer: Timer) -> io::Result<()> {
    let far = TcpStream::connect(target).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let (near_read, near_write) = near.into_split();
    let (far_read, far_write) = far.into_split();
    tokio::join!(
        forward(near_read, far_write, delays.request, &timer),
        forward(far_read, near_write, delays.response, &timer)
    );
    Ok(())
}

/// Forwards one direction until its end has arrived.
async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    delay: Duration,
    timer: &Timer,
) {
    let (sender, mut in_flight) = mpsc::channel::<(Instant, Vec<u8>)>(MAX_CHUNKS);
    let read = async move {
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            let read = from.read_buf(&mut chunk).await;
            // Most chunks are small, and many may be in flight.
            chunk.shrink_to_fit();
            let is_end = !matches!(read, Ok(1..));
            // The end of the stream is delayed as well.
            if sender.send((Instant::now() + delay, chunk)).await.is_err() || is_end {
                return;
            }
        }
    };
    let write = async {
        while let Some((due, chunk)) = in_flight.recv().await {
            timer.at(due).await;
            if to.write_all(&chunk).await.is_err() {
                break;
            }
        }
        // The sender must not wait for a receiver that has stopped reading.
        drop(in_flight);
        let _ = to.shutdown().await;
    };
    tokio::join!(read, write);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timer;

    /// Sends back what it receives.
    async fn echo() -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let (mut read, mut write) = stream.into_split();
                    let _ = tokio::io::copy(&mut read, &mut write).await;
                });
            }
        });
        address
    }

    fn delays(request: u64, response: u64) -> LinkDelays {
        LinkDelays {
            request: Duration::from_millis(request),
            response: Duration::from_millis(response),
        }
    }

    async fn proxied(rule: DelayRule) -> (Proxy, TcpStream) {
        let proxy = Proxy::start(echo().await, rule, timer::exact().unwrap()).await;
        let proxy = proxy.unwrap();
        let stream = TcpStream::connect(proxy.address()).await.unwrap();
        (proxy, stream)
    }

    #[tokio::test]
    async fn all_bytes_arrive_in_order_after_the_delay() {
        let (_proxy, mut stream) = proxied(DelayRule::Fixed(delays(30, 20))).await;
        let sent: Vec<u8> = (0..1_000_000_u32).map(|number| number as u8).collect();
        let began = Instant::now();
        let (mut read, mut write) = stream.split();
        let (mut first, mut rest) = ([0; 1], vec![0; sent.len() - 1]);
        let both = tokio::join!(write.write_all(&sent), async {
            read.read_exact(&mut first).await.unwrap();
            let after = began.elapsed();
            read.read_exact(&mut rest).await.unwrap();
            after
        });
        assert!(both.0.is_ok());
        assert!(both.1 >= Duration::from_millis(50), "{:?}", both.1);
        assert_eq!([first.as_slice(), rest.as_slice()].concat(), sent);
    }

    /// A thousand small messages that are sent together are delayed together.
    #[tokio::test]
    async fn delays_of_messages_do_not_add_up() {
        let (_proxy, mut stream) = proxied(DelayRule::Fixed(delays(50, 0))).await;
        stream.set_nodelay(true).unwrap();
        let began = Instant::now();
        for _ in 0..1_000 {
            stream.write_all(&[7]).await.unwrap();
        }
        let mut echoed = vec![0; 1_000];
        stream.read_exact(&mut echoed).await.unwrap();
        let took = began.elapsed();
        assert!(
            took >= Duration::from_millis(50) && took < Duration::from_secs(20),
            "{took:?}"
        );
    }

    #[tokio::test]
    async fn the_end_of_a_stream_arrives_and_an_unreachable_node_closes_the_connection() {
        let (_proxy, mut stream) = proxied(DelayRule::Fixed(delays(5, 5))).await;
        stream.write_all(b"last").await.unwrap();
        stream.shutdown().await.unwrap();
        let mut echoed = Vec::new();
        stream.read_to_end(&mut echoed).await.unwrap();
        assert_eq!(echoed, b"last");
        let unused = TcpListener::bind("127.0.0.1:0")
            .await
            .unwrap()
            .local_addr()
            .unwrap();
        let timer = timer::exact().unwrap();
        let proxy = Proxy::start(unused, DelayRule::Fixed(delays(0, 0)), timer)
            .await
            .unwrap();
        let mut stream = TcpStream::connect(proxy.address()).await.unwrap();
        assert!(matches!(stream.read(&mut [0; 1]).await, Ok(0) | Err(_)));
    }

    #[tokio::test]
    async fn the_delay_depends_on_the_process_that_connects() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let client = stream.local_addr().unwrap();
        let listed =
            |pid| DelayRule::ByProcess(Arc::new(Mutex::new(BTreeMap::from([(pid, delays(20, 30))]))));
        assert_eq!(listed(std::process::id()).of(client), delays(20, 30));
        assert_eq!(listed(1).of(client), LinkDelays::default());
        assert_eq!(DelayRule::Fixed(delays(1, 2)).of(client), delays(1, 2));
    }
}
