//! PostgreSQL's protocol, version 3.0: gives its drivers and tools sessions of the SQL engine.
//!
//! ```text
//! connection ──greeting──> login ──> Session ──> messages ⇄ statements and portals ──> rows
//!                 │
//!                 └──> cancels a statement of another connection
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `server` | accepts connections, and bounds their number |
//! | `listener` | where connections come from |
//! | `logins` | bounds the connections that have not logged in |
//! | `connection_slots` | bounds those that have, and shares the last connection slots among users |
//! | `greeting` | encryption, login, first settings |
//! | `connection` | takes the messages of a client: simple, extended and replication protocol |
//! | `statements` | prepared statements and portals by name |
//! | `channel` | runs statements and carries rows and the data of COPY |
//! | `interrupts` | cancelling, timeouts, the end of the server |
//! | [`scheduler`] | moves long statements off the runtime, and watches their time and memory |
//! | `io` | reads and writes the socket |
//! | `values` | values and texts in the client's formats |
//! | `wire` | the messages. Only this module uses the crate `pgwire` |
//! | [`local`] | connections within the process |
//! | [`client`] | the other side: connects to a publisher |
//!
//! Invariants: nothing here knows how a statement is executed, only the trait [`Session`]. Rows are
//! read only when the socket has taken the last ones (backpressure), so a client that does not read
//! stalls nobody else.
#![forbid(unsafe_code)]

mod channel;
pub mod client;
mod connection;
mod connection_slots;
mod greeting;
mod interrupts;
mod io;
mod listener;
pub mod local;
mod logins;
pub mod scheduler;
mod server;
mod statements;
mod stop;
mod values;
mod wire;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use meridian_sql_types::SqlResult;
use meridian_sql_types::session::{Refusal, Session};

pub use listener::{Listener, Pipes};
use scheduler::Scheduler;
pub use server::{Limits, serve_and_drain};

/// Decides who may connect, and opens their sessions.
pub trait Gate: Send + Sync {
    /// The stored password of a user, as `SCRAM-SHA-256$ITERATIONS:SALT$STORED:SERVER`. `None` if
    /// there is no such user, or the user has no password.
    fn verifier(&self, user: &str) -> Option<String>;

    /// Whether clients must log in, with a password or a certificate.
    fn needs_login(&self) -> bool;

    /// Whether clients must encrypt their connections. Without TLS this has no effect.
    fn needs_tls(&self) -> bool {
        false
    }

    /// Refuses a login before the password is checked, for example while the users are unknown.
    fn check_login(&self, user: &str, address: IpAddr) -> SqlResult<()> {
        let _ = (user, address);
        Ok(())
    }

    /// Learns whether the password was right. Returns for how long to hold back the answer.
    fn login_ended(&self, user: &str, address: IpAddr, is_right: bool) -> Duration {
        let _ = (user, address, is_right);
        Duration::ZERO
    }

    /// Learns that a client has logged in with a certificate.
    fn certificate_accepted(&self, user: &str, address: IpAddr) {
        let _ = (user, address);
    }

    /// Learns that a client gets no session, also if the gate itself has refused it.
    fn refused(&self, why: Refusal) {
        let _ = why;
    }

    /// Schedules the statements of its sessions.
    fn scheduler(&self) -> Arc<Scheduler> {
        Scheduler::new(None)
    }

    /// Opens a session. Refuses unknown databases and users. `verifier`: what the client's password
    /// was checked against, if it has sent one. The password may have changed since.
    fn open(
        &self,
        user: &str,
        verifier: Option<String>,
        address: IpAddr,
        database: &str,
        settings: &[(String, String)],
    ) -> BoxFuture<'_, SqlResult<Box<dyn Session>>>;
}
