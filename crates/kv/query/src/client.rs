//! The client of a request: what it may do, and what it uses of this node, so that one client
//! cannot use up everything. Each connection counts as a client, because a router opens one
//! connection per client.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use http::Extensions;
use meridian_access::Rights;
use meridian_rpc::Connection;
use tokio::sync::Semaphore;

/// The client that sent a request. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Client {
    pub(crate) usage: Arc<ClientUsage>,
    pub(crate) rights: Rights,
    /// In a session: permits for commits that wait for their turn or for a lock. They must leave
    /// room for the operations of the transactions for which they wait.
    pub(crate) session_waits: Option<Arc<Semaphore>>,
}

/// The resources that one client uses.
#[derive(Debug, Default)]
pub(crate) struct ClientUsage {
    /// Its open transactions.
    pub(crate) transactions: AtomicUsize,
    /// The bytes that those transactions hold.
    pub(crate) bytes: AtomicUsize,
    /// Its watches, and the calls that carry them.
    pub(crate) watches: AtomicUsize,
}

impl Client {
    /// The client that sent this request.
    pub(crate) fn of(request: &Extensions) -> Self {
        let connection = request.get::<Connection>();
        Self {
            usage: connection.map_or_else(Arc::default, Connection::client_data),
            rights: Rights::of(request),
            session_waits: None,
        }
    }
}
