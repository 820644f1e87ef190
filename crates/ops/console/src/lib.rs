//! The web console: its pages, and the HTTP API behind them.
//!
//! ```text
//! browser ─► server ─► guard ─► assets
//!                        └────► api ─► logins ─► overview ─► a router
//!                                         ├────► sql ──────► a SQL server, through its gate
//!                                         └────► faults ───► the embedded cluster
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `server` | accepts connections, encrypts them, and ends slow ones |
//! | `limits` | bounds connections, and the requests of each user |
//! | `guard` | refuses foreign host names and origins: pure decisions |
//! | `assets` | the files of the pages |
//! | `api`, `failure` | the calls, and their errors |
//! | `logins` | bearer tokens |
//! | `overview`, `cached` | the cluster's status, shared by all who may see it |
//! | `sql` | the sessions of the panels and of the SQL box |
//! | `faults` | kills and restores regions of an embedded cluster |
//!
//! Invariants: SQL runs only in sessions of the user who has logged in. The status is read with the
//! rights of a node, so the user's permission is checked at each request. No password is kept.
//! Without a login, the console does nothing in the background.
#![forbid(unsafe_code)]

mod api;
mod assets;
mod cached;
mod failure;
mod faults;
mod guard;
mod limits;
mod logins;
mod overview;
mod server;
mod sql;

use std::sync::Arc;

use meridian_access::Access;
use meridian_rpc::Transport;
use meridian_rpc::v1::faults_server::Faults;
use meridian_sql_gateway::Entrance;
use meridian_tls::NodeTls;
use meridian_types::Role;

pub use guard::is_host_name;
pub use server::serve;

/// What a console shows, and to whom.
pub struct Config {
    /// How it reaches the cluster.
    pub cluster: Arc<dyn Cluster>,
    /// The names by which browsers may reach it, besides `localhost` and IP addresses. `*.` at the
    /// beginning stands for one label.
    pub hosts: Vec<String>,
    /// The cluster's users. If they have to log in, it serves only HTTPS.
    pub access: Option<Access>,
    /// The node's certificate.
    pub tls: Option<Arc<NodeTls>>,
    /// The fault injection of an embedded cluster.
    pub faults: Option<Arc<dyn Faults>>,
}

/// The cluster as the console's process reaches it. The answers may change from call to call.
pub trait Cluster: Send + Sync {
    /// The SQL servers of this process that can be used, the preferred one first.
    fn sql_servers(&self) -> Vec<SqlServer>;

    /// The nodes with this role, the preferred one first, to be called as a node.
    fn nodes(&self, role: Role) -> Vec<Transport>;
}

/// A SQL server of this process.
#[derive(Clone, Debug)]
pub struct SqlServer {
    /// Its region.
    pub region: String,
    /// Opens its sessions.
    pub entrance: Entrance,
}
