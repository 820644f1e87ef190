//! Connections within the process, for a part of it that has logged its user in by itself.
//!
//! They use the protocol over a pipe, so their statements are timed out, cancelled and terminated
//! exactly like those of other clients.

use std::io;
use std::sync::Arc;

use meridian_sql_types::session::Session;
use tokio::io::DuplexStream;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::channel::Channel;
use crate::connection::Connection;
use crate::interrupts::{Interrupts, Shutdown};
use crate::io::Io;
use crate::scheduler::Scheduler;

/// How much a pipe holds in each direction.
const PIPE_BYTES: usize = 64 << 10;

/// The client's end of a connection.
pub struct Client {
    /// There is no startup phase: the server's first messages lead up to ReadyForQuery. Dropping it
    /// ends the session.
    pub pipe: DuplexStream,
    /// The session's `pg_backend_pid`.
    pub process: i32,
    /// Cancels the running statement, if there is one.
    pub cancel: Arc<dyn Fn() + Send + Sync>,
}

/// Serves a session in one of `tasks`, until the client leaves or `end` is cancelled.
///
/// # Errors
/// If the system has no random numbers.
pub fn connect(
    session: Box<dyn Session>,
    scheduler: &Arc<Scheduler>,
    end: &CancellationToken,
    tasks: &TaskTracker,
) -> io::Result<Client> {
    let shutdown = Shutdown {
        draining: end.clone(),
        expired: end.clone(),
    };
    let (pipe, own) = tokio::io::duplex(PIPE_BYTES);
    let mut io = Io::new(Either::Right(Either::Right(own)));
    io.responses.charset = session.context().client_encoding;
    let channel = Channel::new(io, session);
    let interrupts = Interrupts::new(&channel, scheduler, Arc::default(), &shutdown)?;
    let (process, _) = interrupts.key;
    let cancel = Arc::new(interrupts.canceller());
    tasks.spawn(Connection::new(channel, interrupts).run());
    Ok(Client {
        pipe,
        process,
        cancel,
    })
}
