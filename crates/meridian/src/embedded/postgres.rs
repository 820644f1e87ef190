//! Serves PostgreSQL clients from an embedded cluster: one address for each active region.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use meridian_console::SqlServer;
use meridian_sql_gateway::{Entrance, Responder};
use meridian_types::Members;
use tokio_util::sync::CancellationToken;

use super::listen::{BoundSocket, Listening};
use super::sql_peers::RegionPeers;
use super::{Cluster, Security};
use crate::config::{NodeSection, Role};
use crate::error::Error;
use crate::files::write_durably;

const KEY_FILE: &str = "subscription.key";

/// The file with the key for the passwords of subscriptions, which is created if it is missing.
fn subscription_key(data_dir: &Path) -> Result<PathBuf, Error> {
    let file = data_dir.join(KEY_FILE);
    if !file.exists() {
        let [high, low]: [u128; 2] = rand::random();
        write_durably(&file, &format!("{high:032x}{low:032x}\n"))?;
    }
    Ok(file)
}

impl Cluster {
    /// Starts to serve PostgreSQL clients. Their statements spill to the disk of `data_dir`.
    pub(super) fn serve_postgres(&mut self, sockets: Vec<BoundSocket>, data_dir: &Path) -> Result<(), Error> {
        if sockets.is_empty() {
            return Ok(());
        }
        let options = meridian_sql_gateway::Options::for_process(crate::memory::available())
            .settings(self.inner.file.cluster.sql.clone())
            .subscriptions(self.id().to_string(), Some(subscription_key(data_dir)?))
            .configured_members(Members::configured(
                self.inner.file.nodes.iter().map(NodeSection::member),
            ))
            .temp_files(data_dir, None);
        let servers = sockets
            .iter()
            .map(|bound| (bound.region.clone(), Responder::default()));
        let servers = Arc::new(BTreeMap::from_iter(servers));
        for BoundSocket {
            region,
            socket,
            address,
        } in sockets
        {
            // Like the role `sql`: without a router, sessions are not encoded.
            let client = self
                .builder_in(&region, Role::Query)
                .changes_tables()
                .pin_holder(format!("SQL in {region}"))
                .connect_lazy();
            let client = client.map_err(|error| Error::Usage(error.to_string()))?;
            let (access, tls) = match &self.inner.security {
                Some(Security { access, tls, .. }) => (Some(access.clone()), Some(tls.clone())),
                None => (None, None),
            };
            let stop = CancellationToken::new();
            let network = self.inner.hub.client_network(&region);
            let network = network.with_members(self.range_map());
            let options = options.clone().journals(network, self.inner.file.founders());
            let peers = RegionPeers {
                region: region.clone(),
                servers: servers.clone(),
                cluster: Arc::downgrade(&self.inner),
            };
            let responder = servers.get(&region).cloned().unwrap_or_default();
            let options = options.peers(Arc::new(peers), responder);
            let entrance = Entrance::default();
            self.sql_servers.push(SqlServer {
                region: region.clone(),
                entrance: entrance.clone(),
            });
            let options = options.entrance(entrance);
            let served = meridian_sql_gateway::serve(options, socket, client, access, tls, stop.clone());
            self.postgres.push(Listening {
                region,
                address,
                stop,
                task: tokio::spawn(served),
            });
        }
        Ok(())
    }

    /// The addresses at which PostgreSQL clients connect, by region.
    pub fn postgres_addresses(&self) -> Vec<(String, SocketAddr)> {
        self.postgres.iter().map(Listening::region_and_address).collect()
    }
}
