//! Accepts connections, and bounds their number.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use meridian_sql_types::SqlError;
use meridian_sql_types::error::state;
use meridian_sql_types::session::Refusal;
use meridian_tls::NodeTls;
use ring::hmac;
use socket2::{SockRef, TcpKeepalive};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;

use crate::Gate;
use crate::channel::Channel;
use crate::connection::Connection;
use crate::connection_slots::{Slot, Slots};
use crate::greeting::{greet, log_in, refuse};
use crate::interrupts::{Cancels, Interrupts, Shutdown};
use crate::io::{Io, Socket};
use crate::listener::Listener;
use crate::logins::Logins;
use crate::scheduler::Scheduler;
use crate::stop::Stop;

/// How long commits, and the last messages to clients, may take after the drain.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(4);
/// The backoff when no connection can be accepted, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// TCP keepalive finds clients that have disappeared without a word, for example because they lost
/// power.
pub(crate) const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(30))
    .with_interval(Duration::from_secs(10));

/// Bounds what clients can take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The number of connections with a session. The last sixth is for superusers, and for users
    /// and databases that have few.
    pub connections: usize,
    /// The number of connections that have not logged in yet.
    pub logins: usize,
    /// How long a client may take until it has a session.
    pub login_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 6_000,
            logins: 1_024,
            login_timeout: Duration::from_secs(30),
        }
    }
}

/// What all connections share.
pub(crate) struct Server {
    pub(crate) gate: Arc<dyn Gate>,
    /// Prevents user enumeration: see [`crate::wire::scram`].
    pub(crate) login_key: hmac::Key,
    pub(crate) tls: Option<Arc<NodeTls>>,
    login_timeout: Duration,
    scheduler: Arc<Scheduler>,
    slots: Slots,
    logins: Arc<Logins>,
    cancels: Arc<Cancels>,
    shutdown: Shutdown,
}

/// Serves PostgreSQL's protocol. After `shutdown`, open transactions have the time `drain` to end.
/// New sessions are refused with 57P03, and each session ends with 57P01 once it is outside of a
/// transaction. Statements can still be cancelled.
pub fn serve_and_drain(
    limits: Limits,
    drain: Duration,
    socket: impl Into<Listener>,
    gate: Arc<dyn Gate>,
    tls: Option<Arc<NodeTls>>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, io::Result<()>> {
    let socket = socket.into();
    Box::pin(async move {
        let mut key = [0; 32];
        getrandom::fill(&mut key)?;
        let server = Arc::new(Server {
            scheduler: gate.scheduler(),
            gate,
            login_key: hmac::Key::new(hmac::HMAC_SHA256, &key),
            tls,
            login_timeout: limits.login_timeout,
            slots: Slots::new(limits.connections),
            logins: Arc::new(Logins::new(limits.logins)),
            cancels: Arc::default(),
            shutdown: Shutdown {
                draining: shutdown.clone(),
                expired: CancellationToken::new(),
            },
        });
        let mut drained = pin!(async {
            shutdown.cancelled().await;
            let _ = timeout(drain, server.slots.vacated()).await;
        });
        let mut open = JoinSet::new();
        loop {
            tokio::select! {
                () = &mut drained => break,
                Some(ended) = open.join_next() => {
                    if let Err(error) = ended {
                        tracing::error!(%error, "a connection has failed");
                    }
                }
                accepted = socket.accept() => match accepted {
                    Ok((stream, address)) => {
                        open.spawn(connect(stream, address, server.clone()));
                    }
                    Err(error) => {
                        tracing::warn!(%error, "a connection cannot be accepted");
                        sleep(ACCEPT_PAUSE).await;
                    }
                },
            }
        }
        drop(socket);
        server.shutdown.expired.cancel();
        let ended = async { while open.join_next().await.is_some() {} };
        if timeout(SHUTDOWN_TIMEOUT, ended).await.is_err() {
            tracing::warn!(connections = open.len(), "statements did not end in time");
        }
        Ok(())
    })
}

/// Serves one connection until it ends.
async fn connect(stream: Socket, address: SocketAddr, server: Arc<Server>) {
    let login = server.logins.begin(address.ip());
    let entered = tokio::select! {
        biased;
        () = login.ended.cancelled() => return,
        () = server.shutdown.expired.cancelled() => return,
        entered = timeout(server.login_timeout, enter(stream, address.ip(), &server)) => entered,
    };
    drop(login);
    match entered {
        Ok(Ok(Some((connection, _slot)))) => connection.run().await,
        Ok(Ok(None)) => {}
        Ok(Err(stop)) => tracing::debug!(%address, ?stop, "a client left before it had a session"),
        Err(_) => tracing::debug!(%address, "a login took too long"),
    }
}

/// Gives a client a session, or tells it why it gets none.
async fn enter(
    stream: Socket,
    address: IpAddr,
    server: &Server,
) -> Result<Option<(Connection, Slot<'_>)>, Stop> {
    if let Either::Left(stream) = &stream {
        stream.set_nodelay(true)?;
        SockRef::from(stream).set_tcp_keepalive(&KEEPALIVE)?;
    }
    let Some(mut client) = greet(stream, server.tls.as_deref(), &server.cancels).await? else {
        return Ok(None);
    };
    if server.shutdown.draining.is_cancelled() {
        return turn_away(client.io, &shutting_down(), Refusal::Unavailable, server).await;
    }
    let session = match log_in(&mut client, address, server).await {
        Ok(session) => session,
        Err(Stop::Fatal(error) | Stop::Failed(error) | Stop::Refused(error)) => {
            return turn_away(client.io, &error, Refusal::of(&error), server).await;
        }
        Err(Stop::Gone) => return Err(Stop::Gone),
    };
    // Only now, so that clients without a password take no connection slot.
    let context = session.context();
    let user = context.login_user();
    let slot = server
        .slots
        .take(user, &context.database, context.roles.is_superuser(user));
    let slot = match slot {
        Ok(slot) => slot,
        Err(error) => {
            drop(session);
            let (error, why) = match server.shutdown.draining.is_cancelled() {
                true => (shutting_down(), Refusal::Unavailable),
                false => (error, Refusal::MaxConnections),
            };
            return turn_away(client.io, &error, why, server).await;
        }
    };
    let mut channel = Channel::new(client.io, session);
    let interrupts = Interrupts::new(
        &channel,
        &server.scheduler,
        server.cancels.clone(),
        &server.shutdown,
    )?;
    let (process, secret) = interrupts.key;
    channel.io.responses.cancel_key(process, secret);
    Ok(Some((Connection::new(channel, interrupts), slot)))
}

/// With this error, libpq tries the next host of its list.
fn shutting_down() -> SqlError {
    SqlError::new(state::CANNOT_CONNECT_NOW, "the database system is shutting down")
        .hint("Connect to another node.")
}

async fn turn_away<T>(io: Io, error: &SqlError, why: Refusal, server: &Server) -> Result<Option<T>, Stop> {
    server.gate.refused(why);
    refuse(io, error).await;
    Ok(None)
}
