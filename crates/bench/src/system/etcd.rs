//! etcd: three members. Reads are linearizable. Transactions are optimistic: the writes succeed
//! only if the keys still have the revisions that were read.
//!
//! The leader is moved to region `a`, where the primary of PostgreSQL is.

mod client;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use tonic::transport::{Channel, Endpoint};

use super::api::{Client, ClientOptions, StartOptions, System};
use super::kind::SystemKind;
use super::meridian_client::connection_count;
use super::nodes::Nodes;
use super::process::wait_until_ready;
use super::region::Region;
use super::routes::address_per_region;
use crate::error::{Error, Result};
use client::{EtcdClient, proto};

/// etcd's default. Its documentation asks for at least one round trip.
const HEARTBEAT: Duration = Duration::from_millis(100);
/// etcd's default. Its documentation asks for at least ten round trips.
const ELECTION: Duration = Duration::from_secs(1);
/// The largest database that etcd recommends. A long run reaches the default of 2 GB, beyond which
/// a member refuses writes.
const QUOTA_BYTES: u64 = 8 << 30;

pub(crate) struct Etcd {
    pub(crate) nodes: Nodes,
    clients: BTreeMap<Region, SocketAddr>,
}

impl Etcd {
    pub(crate) async fn start(options: StartOptions) -> Result<Self> {
        let program = options.programs.etcd()?;
        let clients = address_per_region()?;
        let advertised = address_per_region()?;
        let mut nodes = Nodes::new(&options)?;
        let url = |address: &SocketAddr| format!("http://{address}");
        let members = advertised
            .iter()
            .map(|(region, address)| format!("{}={}", region.node(), url(address)));
        let cluster = members.collect::<Vec<_>>().join(",");
        let round_trip = options.regions.longest_round_trip();
        let millis = |duration: Duration| duration.as_millis().to_string();
        for (&region, address) in &advertised {
            let listening = nodes.place(region.node(), region, *address).await?;
            let at = |addresses: &BTreeMap<Region, SocketAddr>| {
                addresses.get(&region).map(url).unwrap_or_default()
            };
            let mut command = Command::new(&program);
            command.arg("--data-dir").arg(options.dir.join(region.node()));
            command.args(["--name", region.node(), "--log-level", "warn"]);
            command.args(["--initial-cluster-state", "new", "--initial-cluster", &cluster]);
            command.args([
                "--listen-client-urls",
                &at(&clients),
                "--advertise-client-urls",
                &at(&clients),
            ]);
            command.args(["--listen-peer-urls", &url(&listening)]);
            command.args(["--initial-advertise-peer-urls", &at(&advertised)]);
            command.args(["--heartbeat-interval", &millis(HEARTBEAT.max(round_trip))]);
            command.args(["--election-timeout", &millis(ELECTION.max(round_trip * 10))]);
            command.args(["--quota-backend-bytes", &QUOTA_BYTES.to_string()]);
            // The default since etcd 3.5. Without it, a member that is cut off deposes a healthy
            // leader.
            command.arg("--pre-vote");
            nodes.start(region.node(), command, Signal::KILL)?;
        }
        wait_until_ready(nodes.processes(), "etcd", || move_leader(&clients)).await?;
        Ok(Self { nodes, clients })
    }

    /// A client of one member.
    pub(crate) fn client_at(&self, region: Region) -> Result<Arc<dyn Client>> {
        Ok(Arc::new(EtcdClient::new(self.channel(region)?)))
    }

    fn channel(&self, region: Region) -> Result<Channel> {
        let address = self.clients.get(&region).copied();
        channel(address.ok_or_else(|| Error::Usage(format!("no member in region {region}")))?)
    }
}

/// A channel that connects at its first use.
fn channel(address: SocketAddr) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"));
    let endpoint = endpoint.map_err(Error::system("etcd", "not an address"))?;
    Ok(endpoint.tcp_nodelay(true).connect_lazy())
}

/// Makes the member in region `a` the leader. Returns an error until it is.
async fn move_leader(clients: &BTreeMap<Region, SocketAddr>) -> Result<()> {
    use proto::maintenance_client::MaintenanceClient;
    let failed = |what| Error::system::<tonic::Status>("etcd", what);
    let mut members = BTreeMap::new();
    for (region, address) in clients {
        let mut client = MaintenanceClient::new(channel(*address)?);
        let status = client.status(proto::StatusRequest {}).await;
        let status = status.map_err(failed("a member does not answer"))?.into_inner();
        let id = status.header.unwrap_or_default().member_id;
        members.insert(*region, (id, status.leader, client));
    }
    let wanted = members.get(&Region::A).map_or(0, |(id, ..)| *id);
    if members.values().all(|(_, leader, _)| *leader == wanted) {
        return Ok(());
    }
    for (id, leader, client) in members.values_mut() {
        if id == leader {
            let request = proto::MoveLeaderRequest { target_id: wanted };
            client
                .move_leader(request)
                .await
                .map_err(failed("the leader does not move"))?;
        }
    }
    Err(Error::Failed(
        "etcd: the leader is not in region a yet".to_owned(),
    ))
}

#[tonic::async_trait]
impl System for Etcd {
    fn kind(&self) -> SystemKind {
        SystemKind::Etcd
    }

    fn pids(&self) -> Vec<u32> {
        self.nodes.pids()
    }

    /// Clients use the member of their region, or all members in turn if there are no delays.
    async fn connect(&self, options: ClientOptions) -> Result<Vec<Arc<dyn Client>>> {
        let regions = match options.region {
            Some(region) => vec![region],
            None => Region::ALL.to_vec(),
        };
        let fewest = regions.len().min(options.count);
        let connections = connection_count(options.connections_of).max(fewest);
        let channels: Result<Vec<_>> = regions
            .into_iter()
            .cycle()
            .take(connections)
            .map(|region| self.channel(region))
            .collect();
        let channels = channels?;
        let each = channels.iter().cycle().take(options.count);
        Ok(each
            .map(|channel| Arc::new(EtcdClient::new(channel.clone())) as Arc<dyn Client>)
            .collect())
    }
}
