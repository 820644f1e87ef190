//! Meridian embedded in this process, as `kv-cli dev` runs it. It delays messages between regions
//! itself, without the proxy.

use std::net::SocketAddr;
use std::sync::Arc;

use meridian::embedded::{Cluster, Options};

use super::api::{Client, ClientOptions, StartOptions, System};
use super::kind::SystemKind;
use super::meridian_client;
use super::region::Region;
use crate::error::{Error, Result};

pub(super) struct Dev {
    cluster: Cluster,
}

impl Dev {
    pub(super) async fn start(options: StartOptions) -> Result<Self> {
        if options.meridian.engine.is_some() || !options.meridian.settings.is_empty() {
            let what = "--engine and --set need --system meridian: the embedded cluster has no configuration";
            return Err(Error::Usage(what.to_owned()));
        }
        let mut embedded = Options::new(options.dir.join("data")).listen(([127, 0, 0, 1], 0).into());
        if options.regions.have_delays() {
            let delays = options.regions.given().iter().cloned();
            embedded = embedded.regions(3).delays(delays);
        }
        if options.meridian.serves_sql {
            embedded = embedded.postgres(([127, 0, 0, 1], 0).into());
        }
        embedded = embedded.split_at(options.meridian.range_starts.iter().copied());
        let cluster = Cluster::start(embedded).await;
        let cluster = cluster.map_err(Error::system("dev", "the cluster does not start"))?;
        Ok(Self { cluster })
    }
}

#[tonic::async_trait]
impl System for Dev {
    fn kind(&self) -> SystemKind {
        SystemKind::Dev
    }

    fn pids(&self) -> Vec<u32> {
        Vec::new()
    }

    fn sql_addresses(&self, region: Option<Region>) -> Result<Vec<SocketAddr>> {
        let all = self.cluster.postgres_addresses().into_iter();
        let in_region = all.filter(|(name, _)| region.is_none_or(|region| region.name() == *name));
        Ok(in_region.map(|(_, address)| address).collect())
    }

    /// Clients call the cluster without a socket. Those that do not retry refusals need their own
    /// settings, and therefore a connection.
    async fn connect(&self, options: ClientOptions) -> Result<Vec<Arc<dyn Client>>> {
        let all = self.cluster.addresses().into_iter();
        let mut in_region =
            all.filter(|(name, _)| options.region.is_none_or(|region| region.name() == *name));
        let client = match (options.region, in_region.next()) {
            (_, Some((_, address))) if !options.retries_refusals => meridian_client::builder(options, 1)
                .endpoint(address.to_string())
                .connect_lazy(),
            (Some(region), _) => self.cluster.client_in(region.name()),
            (None, _) => self.cluster.client(),
        };
        let client = client.map_err(Error::system("dev", "cannot create a client"))?;
        Ok(meridian_client::share(&[client], options.count))
    }

    async fn stop(self: Box<Self>) {
        self.cluster.shutdown().await;
    }
}
