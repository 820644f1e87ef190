//! A TCP proxy that simulates a link: bytes arrive in order after its delay, however many there
//! are, unless the link has failed. All systems but `dev` use it.
//!
//! ```text
//! region a            |  this process             |  region b
//! node or client ---> read, note the time ---> wait until it is due ---> node
//! ```
//!
//! The proxy accepts connections immediately, so opening one costs no round trip.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian::embedded::Timer;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use super::region::LinkDelays;

/// The maximum size of a chunk.
const CHUNK_BYTES: usize = 64 << 10;
/// The limit of chunks in flight in one direction of a connection, for backpressure.
const MAX_CHUNKS: usize = 1_024;

/// What happens to the connections that one node opens to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    /// The delay of each direction. One that has none holds its bytes back, as TCP does while
    /// packets are lost.
    Open {
        request: Option<Duration>,
        response: Option<Duration>,
    },
    /// They are closed at once.
    Refused,
}

impl Link {
    fn request(self) -> Option<Duration> {
        match self {
            Self::Open { request, .. } => request,
            Self::Refused => None,
        }
    }

    fn response(self) -> Option<Duration> {
        match self {
            Self::Open { response, .. } => response,
            Self::Refused => None,
        }
    }
}

/// Finds the link of a connection by the address that it comes from, or `None` to close it. It may
/// block.
pub type FindLink = Arc<dyn Fn(SocketAddr) -> Option<watch::Receiver<Link>> + Send + Sync>;

/// Gives all connections these delays.
pub fn fixed(delays: LinkDelays) -> FindLink {
    let link = watch::Sender::new(Link::Open {
        request: Some(delays.request),
        response: Some(delays.response),
    });
    Arc::new(move |_| Some(link.subscribe()))
}

/// A proxy to one node. Dropping it closes all of its connections.
pub struct Proxy {
    _task: AbortOnDropHandle<()>,
}

impl Proxy {
    /// Passes the connections to `address` on to `target`.
    ///
    /// # Errors
    /// The address is not free.
    pub async fn start(
        address: SocketAddr,
        target: SocketAddr,
        find: FindLink,
        timer: Timer,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        let task = tokio::spawn(serve(listener, target, find, timer));
        Ok(Self {
            _task: AbortOnDropHandle::new(task),
        })
    }
}

async fn serve(listener: TcpListener, target: SocketAddr, find: FindLink, timer: Timer) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = connections.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok((near, _)) => {
                    connections.spawn(relay(near, target, find.clone(), timer.clone()));
                }
                // Probably out of file descriptors, which may pass.
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            },
        }
    }
}

/// Forwards both directions until both have ended. Closes the connection immediately if the node
/// cannot be reached.
async fn relay(mut near: TcpStream, target: SocketAddr, find: FindLink, timer: Timer) -> io::Result<()> {
    let client = near.peer_addr()?;
    let Some(link) = tokio::task::spawn_blocking(move || find(client)).await? else {
        return Ok(());
    };
    let passing = async {
        // A handshake needs both directions.
        until(&link, |link| link.request().and(link.response())).await;
        let mut far = TcpStream::connect(target).await?;
        near.set_nodelay(true)?;
        far.set_nodelay(true)?;
        let (near_read, near_write) = near.split();
        let (far_read, far_write) = far.split();
        tokio::join!(
            forward(near_read, far_write, &link, Link::request, &timer),
            forward(far_read, near_write, &link, Link::response, &timer)
        );
        Ok(())
    };
    tokio::select! {
        biased;
        () = until(&link, |link| (link == Link::Refused).then_some(())) => Ok(()),
        ended = passing => ended,
    }
}

/// Waits until `wanted` finds something in the state of the link.
async fn until<T>(link: &watch::Receiver<Link>, wanted: fn(Link) -> Option<T>) -> T {
    let mut link = link.clone();
    loop {
        if let Some(found) = wanted(*link.borrow_and_update()) {
            return found;
        }
        if link.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Forwards one direction until its end has arrived.
async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    link: &watch::Receiver<Link>,
    direction: fn(Link) -> Option<Duration>,
    timer: &Timer,
) {
    let (sender, mut in_flight) = mpsc::channel::<(Instant, Vec<u8>)>(MAX_CHUNKS);
    let read = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            // A connection that was reset has ended too.
            let length = from.read(&mut buffer).await.unwrap_or(0);
            let chunk = buffer[..length].to_vec();
            let is_end = length == 0;
            let delay = until(link, direction).await;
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
    use crate::system::routes::free_address;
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

    async fn proxied(target: SocketAddr, delays: LinkDelays) -> (Proxy, TcpStream) {
        let address = free_address().unwrap();
        let proxy = Proxy::start(address, target, fixed(delays), timer::exact().unwrap()).await;
        (proxy.unwrap(), TcpStream::connect(address).await.unwrap())
    }

    #[tokio::test]
    async fn all_bytes_arrive_in_order_after_the_delay() {
        let (_proxy, mut stream) = proxied(echo().await, delays(30, 20)).await;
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
        let (_proxy, mut stream) = proxied(echo().await, delays(50, 0)).await;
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
        let (_proxy, mut stream) = proxied(echo().await, delays(5, 5)).await;
        stream.write_all(b"last").await.unwrap();
        stream.shutdown().await.unwrap();
        let mut echoed = Vec::new();
        stream.read_to_end(&mut echoed).await.unwrap();
        assert_eq!(echoed, b"last");
        let (_proxy, mut stream) = proxied(free_address().unwrap(), delays(0, 0)).await;
        assert!(matches!(stream.read(&mut [0; 1]).await, Ok(0) | Err(_)));
    }
}
