//! The two directions of a connection.
//!
//! While a statement runs or a result is being written, the connection goes on reading, up to a
//! limit. So a client that disappears is noticed, and one that sends a long pipeline before it
//! reads is not stuck.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures::FutureExt;
use meridian_sql_types::backends::Ssl;
use meridian_sql_types::memory::{Budget, Held};
use meridian_tls::Negotiated;
use parking_lot::Mutex;
use tokio::io::{AsyncWrite, AsyncWriteExt, DuplexStream, Interest};
use tokio::net::TcpStream;
use tokio::task::unconstrained;
use tokio::time::{Interval, MissedTickBehavior, interval, timeout};
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use tokio_util::io::poll_read_buf;

use crate::stop::Stop;
use crate::wire::opening::{self, Opening};
use crate::wire::request::{self, Request};
use crate::wire::response::Responses;

/// A connection without TLS, with TLS, or within the process.
pub(crate) type Socket = Either<TcpStream, Either<Box<TlsStream<TcpStream>>, DuplexStream>>;

const READ_BYTES: usize = 16 << 10;
/// The read-ahead limit.
const READ_AHEAD_BYTES: usize = 256 << 10;
/// Beyond this size, results go to the socket before more rows are read.
const WRITE_BYTES: usize = 64 << 10;
/// Longer messages count against the memory of the process, so many times: their values are copied,
/// and may grow when they are parsed.
const LONG_BYTES: usize = 256 << 10;
const LONG_COPIES: usize = 3;
/// How often the state of the connection is checked while nothing can be read ahead.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The two directions of a connection.
pub(crate) struct Io {
    socket: Arc<Mutex<Socket>>,
    input: BytesMut,
    pub(crate) responses: Responses,
    check: Option<Interval>,
    budget: Option<Arc<Budget>>,
    long: Long,
}

/// Finds out whether the client has gone, without reading what it has sent.
pub(crate) struct Probe(Weak<Mutex<Socket>>);

impl Probe {
    /// Only for the task of the connection while it computes, because it may replace a waker.
    pub(crate) fn is_gone(&self) -> bool {
        let mut task = Context::from_waker(Waker::noop());
        self.0
            .upgrade()
            .is_none_or(|socket| is_closed(&mut socket.lock(), &mut task))
    }
}

fn is_closed(socket: &mut Socket, cx: &mut Context<'_>) -> bool {
    let stream = match socket {
        Either::Left(stream) => &*stream,
        Either::Right(Either::Left(stream)) => stream.get_ref().0,
        Either::Right(Either::Right(pipe)) => {
            let write = pin!(unconstrained(pipe.write(&[])));
            return matches!(write.poll(cx), Poll::Ready(Err(_)));
        }
    };
    let ready = unconstrained(stream.ready(Interest::READABLE)).now_or_never();
    ready.is_some_and(|ready| ready.map_or(true, |ready| ready.is_read_closed()))
}

/// A long message of the client, and its memory.
#[derive(Default)]
enum Long {
    #[default]
    None,
    Arriving(Held),
    /// It counts until the next one is asked for.
    Taken {
        _held: Held,
    },
    /// So many bytes of it are still to be dropped.
    Skipped(usize),
}

impl Io {
    pub(crate) fn new(socket: Socket) -> Self {
        Self {
            socket: Arc::new(Mutex::new(socket)),
            input: BytesMut::new(),
            responses: Responses::default(),
            check: None,
            budget: None,
            long: Long::None,
        }
    }

    /// The socket, to encrypt it. `None` if the client has sent more already: that could be
    /// plaintext which an attacker injects before the handshake.
    pub(crate) fn into_socket(self) -> Option<Socket> {
        let socket = Arc::into_inner(self.socket)?.into_inner();
        self.input.is_empty().then_some(socket)
    }

    pub(crate) fn probe(&self) -> Probe {
        Probe(Arc::downgrade(&self.socket))
    }

    /// The port of the client, and how its connection is encrypted.
    pub(crate) fn client(&self) -> (Option<u16>, Option<Ssl>) {
        let socket = self.socket.lock();
        let (stream, tls) = match &*socket {
            Either::Left(stream) => (stream, None),
            Either::Right(Either::Left(stream)) => (stream.get_ref().0, Negotiated::of(stream.get_ref().1)),
            Either::Right(Either::Right(_)) => return (None, None),
        };
        let ssl = tls.map(|tls| Ssl {
            version: tls.version.to_owned(),
            cipher: tls.cipher,
            bits: tls.bits,
            client_dn: tls.subject,
            client_serial: tls.serial,
            issuer_dn: tls.issuer,
        });
        (stream.peer_addr().ok().map(|address| address.port()), ssl)
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        matches!(*self.socket.lock(), Either::Right(Either::Left(_)))
    }

    /// The next message of a client without a session.
    pub(crate) async fn opening(&mut self) -> Result<Opening, Stop> {
        loop {
            if let Some(opening) = opening::next(&mut self.input).map_err(Stop::Fatal)? {
                return Ok(opening);
            }
            self.read().await?;
        }
    }

    /// The next message of a login.
    pub(crate) async fn login_message(&mut self) -> Result<BytesMut, Stop> {
        loop {
            if let Some(message) = request::next_of_login(&mut self.input).map_err(Stop::Fatal)? {
                return Ok(message);
            }
            self.read().await?;
        }
    }

    /// The next message of a session. Cancel-safe.
    pub(crate) async fn request(&mut self) -> Result<Request, Stop> {
        loop {
            if let Some(request) = self.next_request()? {
                return Ok(request);
            }
            self.read().await?;
        }
    }

    /// Sends the responses while it waits for the next message. `None`: there were some, and the
    /// socket has taken them first. Cancel-safe.
    pub(crate) async fn request_or_flushed(&mut self) -> Result<Option<Request>, Stop> {
        let has_responses = !self.responses.bytes.is_empty() || !self.responses.parts.is_empty();
        poll_fn(|cx| -> Poll<Result<Option<Request>, Stop>> {
            loop {
                if let Some(request) = self.next_request()? {
                    return Poll::Ready(Ok(Some(request)));
                }
                if self.poll_read(cx)?.is_pending() {
                    break;
                }
            }
            match self.poll_flush(cx)?.is_ready() && has_responses {
                true => Poll::Ready(Ok(None)),
                false => Poll::Pending,
            }
        })
        .await
    }

    /// Whether the responses must go to the socket before more are added.
    pub(crate) fn is_full(&self) -> bool {
        self.responses.bytes.len() >= WRITE_BYTES || !self.responses.parts.is_empty()
    }

    /// The next message if it has arrived already, and if the responses need not be sent first.
    pub(crate) fn arrived(&mut self) -> Result<Option<Request>, Stop> {
        if self.is_full() {
            return Ok(None);
        }
        self.next_request()
    }

    /// Counts long messages against this budget from now on.
    pub(crate) fn count_in(&mut self, budget: Arc<Budget>) {
        self.budget = Some(budget);
    }

    /// The next message if it is complete. A long one for which there is no memory is skipped.
    fn next_request(&mut self) -> Result<Option<Request>, Stop> {
        match &mut self.long {
            Long::Taken { .. } => self.long = Long::None,
            Long::Skipped(rest) => {
                let arrived = self.input.len().min(*rest);
                self.input.advance(arrived);
                *rest -= arrived;
                if *rest > 0 {
                    return Ok(None);
                }
                self.long = Long::None;
            }
            Long::None | Long::Arriving(_) => {}
        }
        if let (Long::None, Some(budget)) = (&self.long, &self.budget)
            && let Some(length) = request::next_length(&self.input).filter(|length| *length > LONG_BYTES)
        {
            match budget.reserve(length.saturating_mul(LONG_COPIES)) {
                Ok(held) => {
                    self.long = Long::Arriving(held);
                    self.input
                        .reserve(length.saturating_sub(self.input.len()) + READ_AHEAD_BYTES);
                }
                Err(error) => {
                    self.long = Long::Skipped(length);
                    return Ok(Some(request::refused(&self.input, error)));
                }
            }
        }
        let request = request::next(&mut self.input, self.responses.charset).map_err(Stop::Fatal)?;
        if request.is_some()
            && let Long::Arriving(held) = std::mem::take(&mut self.long)
        {
            self.long = Long::Taken { _held: held };
            // What follows would keep the whole buffer.
            self.input = BytesMut::from(&self.input[..]);
        }
        Ok(request)
    }

    /// Whether the next message has arrived and is Sync.
    pub(crate) fn is_sync_next(&self) -> bool {
        request::is_sync(&self.input)
    }

    /// What has arrived of the next messages.
    pub(crate) fn unread(&self) -> &[u8] {
        &self.input
    }

    /// Takes the messages that execute the unnamed statement, if they come next and are short.
    pub(crate) fn take_execution(&mut self) -> Option<BytesMut> {
        let length = request::execution_length(&self.input).filter(|length| *length <= READ_BYTES)?;
        Some(self.input.split_to(length))
    }

    /// The data of a CopyData message, with that of the next ones which have arrived.
    pub(crate) fn join_copy_data(&mut self, first: Bytes) -> Bytes {
        request::join_copy_data(first, &mut self.input)
    }

    /// Lets messages that were taken come next again.
    pub(crate) fn put_back(&mut self, mut messages: BytesMut) {
        messages.unsplit(std::mem::take(&mut self.input));
        self.input = messages;
    }

    async fn read(&mut self) -> io::Result<()> {
        poll_fn(|cx| self.poll_read(cx)).await
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.input.reserve(READ_BYTES);
        match ready!(poll_read_buf(
            Pin::new(&mut *self.socket.lock()),
            cx,
            &mut self.input
        ))? {
            0 => Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
            _ => Poll::Ready(Ok(())),
        }
    }

    /// Reads what has arrived. Ready only when the client has gone.
    fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.input.len() < READ_AHEAD_BYTES {
            if ready!(self.poll_read(cx)).is_err() {
                return Poll::Ready(());
            }
        }
        let check = self.check.get_or_insert_with(|| {
            let mut check = interval(CHECK_INTERVAL);
            check.set_missed_tick_behavior(MissedTickBehavior::Delay);
            check
        });
        loop {
            ready!(check.poll_tick(cx));
            if is_closed(&mut self.socket.lock(), cx) {
                return Poll::Ready(());
            }
        }
    }

    /// Waits for the work of a session, but not if the client goes.
    pub(crate) async fn attend<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Stop> {
        let mut work = pin!(work);
        poll_fn(|cx| {
            if let Poll::Ready(done) = work.as_mut().poll(cx) {
                return Poll::Ready(Ok(done));
            }
            self.poll_gone(cx).map(|()| Err(Stop::Gone))
        })
        .await
    }

    /// Waits until the socket has taken all responses. Cancel-safe.
    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        poll_fn(|cx| {
            let written = self.poll_flush(cx);
            if written.is_pending() {
                // A client that has half-closed the connection still gets its results.
                let _ = self.poll_gone(cx);
            }
            written
        })
        .await
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(part) = self.responses.parts.front() {
            let written = ready!(Pin::new(&mut *self.socket.lock()).poll_write(cx, part))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.responses.parts.advance(written);
        }
        while !self.responses.bytes.is_empty() {
            let written = ready!(Pin::new(&mut *self.socket.lock()).poll_write(cx, &self.responses.bytes))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.responses.bytes.advance(written);
        }
        self.responses.shrink();
        Pin::new(&mut *self.socket.lock()).poll_flush(cx)
    }

    /// Waits for the socket if many responses are ready.
    pub(crate) async fn flush_if_full(&mut self) -> io::Result<()> {
        if self.is_full() {
            self.flush().await?;
        }
        Ok(())
    }

    /// Sends the rest and closes the connection, unless that takes long.
    pub(crate) async fn close(mut self) {
        let close = async {
            self.flush().await?;
            poll_fn(|cx| Pin::new(&mut *self.socket.lock()).poll_shutdown(cx)).await
        };
        if !matches!(timeout(CLOSE_TIMEOUT, close).await, Ok(Ok(()))) {
            tracing::debug!("a client did not take the end of its connection");
        }
    }
}
