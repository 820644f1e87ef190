//! The local sockets at which SQL nodes accept their clients.
//!
//! They bypass the simulated network, which has neither retransmission nor keepalive: one lost
//! segment would leave a session and its locks behind for ever.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_sql::transaction::Thresholds;
use meridian_sql_gateway::Simulated;
use tokio::io::DuplexStream;
use tokio::sync::{Mutex, mpsc};
use tokio_util::sync::CancellationToken;

use super::Role;
use crate::plan::{Plan, Scenario};
use crate::sql::Work;

/// How many connections may wait for a process to accept them.
const BACKLOG: usize = 256;
/// The buffer of a socket, in each direction.
const BUFFER_BYTES: usize = 64 << 10;
/// The number of rows from which a COPY is a bulk load.
const LOAD_ROWS: usize = 5;
/// Less than the long notifications of [`Work::Gauges`], so that those are staged.
const GAUGES_BUFFER_BYTES: usize = 7_000;

fn thresholds(plan: &Plan) -> Thresholds {
    let mut thresholds = plan.large.map(|large| large.thresholds).unwrap_or_default();
    if plan
        .sql
        .as_ref()
        .is_some_and(|sql| sql.works.contains(&Work::Gauges))
    {
        thresholds.buffer_bytes = thresholds.buffer_bytes.min(GAUGES_BUFFER_BYTES);
    }
    thresholds
}

/// The port of the last process of each SQL node.
#[derive(Default)]
pub struct Ports(RefCell<BTreeMap<String, Port>>);

impl Ports {
    /// Opens the port of a new process, which cancels `ending` when it dies or begins to stop.
    pub(super) fn listen(&self, node: &str, plan: &Plan, ending: CancellationToken) -> Simulated {
        let (backlog, pipes) = mpsc::channel(BACKLOG);
        self.0
            .borrow_mut()
            .insert(node.to_owned(), Port { backlog, ending });
        Simulated {
            pipes: Arc::new(Mutex::new(pipes)),
            load_rows: match plan.scenario {
                Some(Scenario::RoundTrips) => meridian_sql::engine::Options::default().load_rows,
                _ => LOAD_ROWS,
            },
            transactions: thresholds(plan),
            cleanup_interval: Duration::from_secs(if plan.large.is_some() { 1 } else { 2 }),
        }
    }

    /// The ports of all nodes that have started, from the node with this index on.
    pub fn beginning_with(&self, first: usize, plan: &Plan) -> Vec<Port> {
        let services = plan.node_counts.names(Role::Sql);
        let rotated = services.iter().cycle().skip(first).take(services.len());
        let nodes = rotated.filter_map(|service| plan.node_counts.node_of(service));
        nodes
            .filter_map(|node| self.0.borrow().get(&node).cloned())
            .collect()
    }
}

/// Where one process listens.
#[derive(Clone)]
pub struct Port {
    backlog: mpsc::Sender<DuplexStream>,
    ending: CancellationToken,
}

impl Port {
    /// The client's end of a new connection. It is closed if the process does not listen.
    pub fn connect(&self) -> DuplexStream {
        let (client, server) = tokio::io::duplex(BUFFER_BYTES);
        drop(self.backlog.try_send(server));
        client
    }

    /// Whether the process has died or begun to stop.
    pub fn is_ending(&self) -> bool {
        self.ending.is_cancelled()
    }
}
