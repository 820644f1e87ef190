//! Serves the web console of an embedded cluster. It belongs to no region, so it outlives each.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use meridian_console::{Config, SqlServer};
use meridian_rpc::Transport;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::faults::FaultService;
use super::listen::{BoundSocket, Listening, bind_all};
use super::{Cluster, Inner, Options, active_regions};
use crate::config::Role;
use crate::error::Error;

/// The cluster as its own process reaches it.
struct FromProcess {
    cluster: Weak<Inner>,
    servers: Vec<SqlServer>,
}

impl meridian_console::Cluster for FromProcess {
    fn sql_servers(&self) -> Vec<SqlServer> {
        let Some(cluster) = self.cluster.upgrade() else {
            return Vec::new();
        };
        let server = |region: &String| self.servers.iter().find(|server| server.region == *region);
        let regions = cluster.regions_running(Role::Query);
        regions.iter().filter_map(server).cloned().collect()
    }

    fn nodes(&self, role: Role) -> Vec<Transport> {
        let Some(cluster) = self.cluster.upgrade() else {
            return Vec::new();
        };
        let mut transports = Vec::new();
        for region in cluster.regions_running(role) {
            let network = cluster.hub.client_network(&region);
            let nodes = cluster.with_role(&region, role);
            transports.extend(nodes.iter().map(|node| network.transport(node)));
        }
        transports
    }
}

impl Inner {
    /// The regions in which a node with this role runs. Those with the fewest cut links come first:
    /// from one that is cut off, the rest of the cluster would look dead.
    fn regions_running(&self, role: Role) -> Vec<String> {
        let mut regions = active_regions(&self.file);
        regions.retain(|region| {
            let nodes = self.with_role(region, role);
            nodes.iter().any(|node| self.node(&node.0).is_some())
        });
        let links = self.hub.links.all();
        regions.sort_by_key(|region| {
            let own = links
                .iter()
                .filter(|((from, to), _)| from == region || to == region);
            own.filter(|(_, link)| link.is_cut).count()
        });
        regions
    }
}

/// Binds the console's address, if there is one.
pub(super) async fn bind_console(
    options: &Options,
    address: Option<SocketAddr>,
) -> Result<Option<BoundSocket>, Error> {
    match (address, options.postgres) {
        (None, _) | (_, Some(_)) => Ok(bind_all(&[String::new()], address).await?.pop()),
        (Some(_), None) => Err(Error::Usage(
            "the web console needs SQL: set Options::postgres too, for example to 127.0.0.1:0".to_owned(),
        )),
    }
}

impl Cluster {
    /// Starts to serve the console. The SQL servers must have been started.
    pub(super) fn serve_console(&mut self, socket: TcpListener, address: SocketAddr) {
        let security = self.inner.security.as_ref();
        let config = Config {
            cluster: Arc::new(FromProcess {
                cluster: Arc::downgrade(&self.inner),
                servers: self.sql_servers.clone(),
            }),
            hosts: Vec::new(),
            access: security.map(|security| security.access.clone()),
            tls: security.map(|security| security.tls.clone()),
            faults: Some(Arc::new(FaultService(Arc::downgrade(&self.inner)))),
        };
        let stop = CancellationToken::new();
        let served = meridian_console::serve(socket, config, stop.clone());
        self.console = Some(Listening {
            region: String::new(),
            address,
            stop,
            task: tokio::spawn(async move {
                served.await;
                Ok(())
            }),
        });
    }

    /// The address of the web console. A secure cluster serves HTTPS there, any other HTTP.
    pub fn console_address(&self) -> Option<SocketAddr> {
        self.console.as_ref().map(|listening| listening.address)
    }
}
