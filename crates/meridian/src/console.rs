//! Serves the web console beside the role `sql` of a node.

use std::sync::Arc;

use meridian_console::{Cluster, Config, SqlServer};
use meridian_rpc::{Env, ServiceFailure, Started, Transport, members};
use meridian_sql_gateway::Entrance;
use meridian_types::RangeMap;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::config::{File, NodeSection, Role};
use crate::error::Error;
use crate::node::NodeStart;
use crate::security::host;
use crate::services::SharedParts;

/// A console whose address is bound.
pub(crate) struct Console {
    socket: TcpListener,
    config: Config,
}

/// The cluster as a node reaches it.
struct FromNode {
    env: Env,
    map: watch::Receiver<Arc<RangeMap>>,
    /// They name the members until these are stored.
    file: File,
    section: NodeSection,
    entrance: Entrance,
}

impl Cluster for FromNode {
    fn sql_servers(&self) -> Vec<SqlServer> {
        vec![SqlServer {
            region: self.env.region.clone(),
            entrance: self.entrance.clone(),
        }]
    }

    fn nodes(&self, role: Role) -> Vec<Transport> {
        let map = self.map.borrow().clone();
        let names = match map.members.stored() {
            Some(stored) => {
                let (near, far) = stored.near_and_far(role, &self.env.node, &self.env.region);
                members::names(near.into_iter().chain(far))
            }
            None => self.file.nearest(role, &self.section),
        };
        names
            .iter()
            .map(|name| self.env.network.transport(name))
            .collect()
    }
}

impl Console {
    /// `None` unless the node is configured to have one. A simulated machine has no sockets.
    pub(crate) async fn bind(
        node: &NodeStart<'_>,
        common: &SharedParts,
        entrance: &Entrance,
    ) -> Result<Option<Self>, Error> {
        let (Some(address), None) = (&node.node.console, &common.simulated) else {
            return Ok(None);
        };
        let socket = TcpListener::bind(address.as_str()).await;
        let socket = socket.map_err(Error::listen(address))?;
        tracing::info!(node = %node.node.name, %address, "web console");
        let cluster = FromNode {
            env: common.env.clone(),
            map: common.map.clone(),
            file: node.file.clone(),
            section: node.node.clone(),
            entrance: entrance.clone(),
        };
        let config = Config {
            cluster: Arc::new(cluster),
            hosts: hosts(node.file, node.node),
            access: node.access.clone(),
            tls: node.tls.as_ref().map(|status| status.tls.clone()),
            faults: None,
        };
        Ok(Some(Self { socket, config }))
    }

    /// Serves for as long as the SQL service runs. That counts as stopped when both have.
    pub(crate) fn serve_beside(self, sql: Started, shutdown: &CancellationToken) -> Started {
        let Started { service, stopped } = sql;
        let stop = shutdown.child_token();
        let console = tokio::spawn(meridian_console::serve(self.socket, self.config, stop.clone()));
        let stopped = tokio::spawn(async move {
            let ended = stopped.await;
            stop.cancel();
            // The node can do without its console.
            if let Err(error) = console.await {
                tracing::warn!(%error, "the console's task has failed");
            }
            ended.unwrap_or_else(|error| {
                Err(ServiceFailure {
                    role: Role::Sql.name(),
                    what: format!("its task ended: {error}"),
                })
            })
        });
        Started { service, stopped }
    }
}

/// The names of the node in its addresses and in its certificate, and the configured ones.
fn hosts(file: &File, node: &NodeSection) -> Vec<String> {
    let mut hosts = node.console_hosts.clone();
    hosts.push(host(&node.address).to_owned());
    hosts.extend(node.console.as_deref().map(|address| host(address).to_owned()));
    if let Some(tls) = &file.cluster.tls {
        let certificate = tls.dir.join(format!("{}.crt", node.name));
        // The node would not have started with a certificate that cannot be read.
        match meridian_tls::issue::hosts_of(&certificate) {
            Ok(names) => hosts.extend(names),
            Err(error) => {
                tracing::warn!(%error, "the console does not know the host names of the certificate")
            }
        }
    }
    hosts
}
