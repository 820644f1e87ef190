//! `meridian.v1.Node`: reports the status of this process.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use meridian_access::Rights;
use meridian_clock::SharedClock;
use meridian_files::Space;
use meridian_rpc::convert::range_to_bytes;
use meridian_rpc::figure;
use meridian_rpc::guard::Membership;
use meridian_rpc::v1::node_server::{Node, NodeServer};
use meridian_rpc::v1::{NodeStatus, NodeStatusRequest, ServiceStatus, StorageKeys};
use meridian_rpc::{Identity, Service};
use meridian_tls::NodeTls;
use meridian_types::{ClusterVersion, KeyRange, nanos};
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use crate::config::{Role, TlsMode};
use crate::disk::DiskMonitor;

/// The encryption of a node, as far as its status shows it.
#[derive(Clone)]
pub struct TlsStatus {
    /// How strictly TLS is required.
    pub mode: TlsMode,
    /// The node's certificates.
    pub tls: Arc<NodeTls>,
}

/// Seconds since 1970; 0 for none.
fn seconds(time: Option<SystemTime>) -> u64 {
    let since = time.and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
    since.map_or(0, |since| since.as_secs())
}

/// Reports the status of one node.
#[derive(Clone)]
pub struct NodeReport {
    identity: Identity,
    region: String,
    address: String,
    clock: SharedClock,
    services: Arc<[Arc<dyn Service>]>,
    files: Option<PathBuf>,
    disk: Option<DiskMonitor>,
    tls: Option<TlsStatus>,
    membership: Option<Arc<Membership>>,
    archive_configured: bool,
    storage_keys: Option<StorageKeys>,
    started: Instant,
}

impl NodeReport {
    /// The report of a node that runs these services.
    pub fn new(
        identity: Identity,
        region: String,
        address: String,
        clock: SharedClock,
        services: Vec<Arc<dyn Service>>,
    ) -> Self {
        Self {
            identity,
            region,
            address,
            clock,
            services: services.into(),
            files: None,
            disk: None,
            tls: None,
            membership: None,
            archive_configured: false,
            storage_keys: None,
            started: Instant::now(),
        }
    }

    /// Also reports the size and free space of the file system that holds this directory.
    #[must_use]
    pub fn with_files(self, dir: Option<PathBuf>) -> Self {
        Self { files: dir, ..self }
    }

    /// Also reports the room for new data, as a figure of the services that keep files.
    pub(crate) fn with_disk(self, disk: Option<DiskMonitor>) -> Self {
        Self { disk, ..self }
    }

    fn status_of(&self, service: &dyn Service) -> ServiceStatus {
        let mut status = service.status();
        let keeps_files = [Role::Journal, Role::Storage]
            .map(Role::name)
            .contains(&service.role());
        if let Some(room) = self.disk.as_ref().filter(|_| keeps_files).map(DiskMonitor::room) {
            status.figures.extend([
                (figure::DISK_ROOM_BYTES.to_owned(), room.growth_bytes),
                (figure::DISK_RESERVE_BYTES.to_owned(), room.reserve_bytes),
            ]);
        }
        status
    }

    /// Also reports how strictly TLS is required, and when the node's certificate expires.
    #[must_use]
    pub fn with_tls(self, tls: Option<TlsStatus>) -> Self {
        Self { tls, ..self }
    }

    /// Also reports the voters and the cluster version.
    #[must_use]
    pub fn with_membership(self, membership: Arc<Membership>) -> Self {
        let membership = Some(membership);
        Self { membership, ..self }
    }

    /// Also reports whether the configuration names an archive, which some node must then write.
    #[must_use]
    pub fn with_configured_archive(self, archive_configured: bool) -> Self {
        Self {
            archive_configured,
            ..self
        }
    }

    /// Also reports the `storage_keys` of the configuration.
    #[must_use]
    pub fn with_storage_keys(self, keys: KeyRange) -> Self {
        let (start, end) = range_to_bytes(keys);
        let storage_keys = Some(StorageKeys { start, end });
        Self { storage_keys, ..self }
    }

    /// As a gRPC service.
    pub fn server(&self) -> NodeServer<Self> {
        NodeServer::new(self.clone())
    }

    /// The node's state now.
    pub fn report(&self) -> NodeStatus {
        self.report_roles(&[])
    }

    /// The same with only the services that have these roles, or with all if none is named.
    fn report_roles(&self, roles: &[&str]) -> NodeStatus {
        let now = self.clock.now();
        let bound = self.clock.bound();
        let (disk_bytes, disk_free_bytes) = self.files.as_deref().and_then(disk).unwrap_or_default();
        let membership = self.membership.as_deref();
        let voters = membership.map(Membership::voters).unwrap_or_default();
        NodeStatus {
            cluster_version: membership.map(Membership::version).unwrap_or_default().0,
            members_version: membership.map(Membership::members_version).unwrap_or_default(),
            supported_version: ClusterVersion::SUPPORTED.0,
            voters: voters.iter().map(ToString::to_string).collect(),
            node: self.identity.node.to_string(),
            region: self.region.clone(),
            cluster_id: self.identity.cluster.to_string(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            clock_bound: nanos(bound),
            clock_healthy: self.clock.is_healthy(),
            services: self
                .services
                .iter()
                .filter(|service| !service.is_off() && (roles.is_empty() || roles.contains(&service.role())))
                .map(|service| self.status_of(&**service))
                .collect(),
            address: self.address.clone(),
            clock_earliest: now.earliest.0,
            clock_latest: now.latest.0,
            clock_source: self.clock.source().name().to_owned(),
            disk_bytes,
            disk_free_bytes,
            uptime_s: self.started.elapsed().as_secs(),
            tls: self.tls.as_ref().map_or("off", |tls| tls.mode.name()).to_owned(),
            certificate_expires: seconds(self.tls.as_ref().and_then(|status| status.tls.expires())),
            authority_expires: seconds(
                self.tls
                    .as_ref()
                    .and_then(|status| status.tls.authority_expires()),
            ),
            archive_configured: self.archive_configured,
            storage_keys: self.storage_keys.clone(),
            ..NodeStatus::default()
        }
    }
}

/// The size of the file system, and how much of it this process may still use.
pub(crate) fn disk(dir: &Path) -> Option<(u64, u64)> {
    Space::of(dir).map(|space| (space.size, space.free))
}

#[tonic::async_trait]
impl Node for NodeReport {
    async fn status(&self, request: Request<NodeStatusRequest>) -> Result<Response<NodeStatus>, Status> {
        let rights = Rights::of(request.extensions());
        let named = request.metadata().get_all(meridian_router::ROLE_HEADER);
        let roles = Vec::from_iter(named.iter().filter_map(|role| role.to_str().ok()));
        Ok(Response::new(shown_to(rights.user(), self.report_roles(&roles))))
    }
}

/// The keys at which a replica could be split are stored keys, which a user may not be allowed to
/// read. Only the placement needs them.
fn shown_to(user: Option<&str>, mut status: NodeStatus) -> NodeStatus {
    if user.is_some() {
        for replica in status
            .services
            .iter_mut()
            .flat_map(|service| &mut service.replicas)
        {
            replica.split_by_size.clear();
            replica.split_by_load.clear();
        }
    }
    status
}

#[cfg(test)]
mod tests {
    use meridian_rpc::v1::ReplicaStatus;

    use super::*;

    #[test]
    fn users_see_no_sampled_keys() {
        let of = |replica| NodeStatus {
            services: vec![ServiceStatus {
                replicas: vec![replica],
                ..ServiceStatus::default()
            }],
            ..NodeStatus::default()
        };
        let status = of(ReplicaStatus {
            split_by_size: vec!["a".into()],
            split_by_load: "b".into(),
            ..ReplicaStatus::default()
        });
        assert_eq!(shown_to(None, status.clone()), status);
        assert_eq!(shown_to(Some("alice"), status), of(ReplicaStatus::default()));
    }
}
