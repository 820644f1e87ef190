//! `grpc.health.v1`: the liveness and the readiness of the process.
//!
//! | service | SERVING when |
//! |---|---|
//! | `""` and `live` | the process answers |
//! | `ready` | all of its services are ready, it knows the cluster version, is an active member, and is not draining |
//! | `disk` | its disk has room for new data. A full node stays ready, because it serves reads and deletions |
//! | a role, such as `storage` | that service is ready |
//!
//! The services are checked when a request arrives, not in the background. A request needs neither
//! TLS nor a login, because load balancers rarely have them.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use meridian_rpc::Service;
use meridian_types::{MemberState, NodeName, RangeMap};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::disk::DiskMonitor;
use crate::version_gate::VersionGate;

/// How often a watched service is checked.
const WATCH_INTERVAL: Duration = Duration::from_millis(200);
/// The health service that answers whether the process is alive.
const LIVE: &str = "live";
/// The health service that answers whether all services of the process can work.
const READY: &str = "ready";
/// The health service that answers whether the disk has room.
pub(crate) const DISK: &str = "disk";

/// Answers the health checks of one node.
#[derive(Clone)]
pub struct NodeHealth {
    services: Arc<[Arc<dyn Service>]>,
    draining: CancellationToken,
    gate: Option<VersionGate>,
    disk: Option<DiskMonitor>,
    member: Option<(NodeName, watch::Receiver<Arc<RangeMap>>)>,
}

impl NodeHealth {
    /// The health of these services. After `draining` is cancelled the node is alive but not ready.
    pub fn new(services: Vec<Arc<dyn Service>>, draining: CancellationToken) -> Self {
        Self {
            services: services.into(),
            draining,
            gate: None,
            disk: None,
            member: None,
        }
    }

    /// The node is not ready while this gate is closed.
    pub(crate) fn behind(self, gate: VersionGate) -> Self {
        let gate = Some(gate);
        Self { gate, ..self }
    }

    /// The node is not ready while the map lists members, and it is not an active one.
    pub(crate) fn with_members(self, node: NodeName, map: watch::Receiver<Arc<RangeMap>>) -> Self {
        let member = Some((node, map));
        Self { member, ..self }
    }

    pub(crate) fn with_disk(self, disk: Option<DiskMonitor>) -> Self {
        Self { disk, ..self }
    }

    fn lacks_membership(&self) -> Option<String> {
        let (node, map) = self.member.as_ref()?;
        let state = map.borrow().members.stored()?.state(node);
        match state {
            Some(MemberState::Active) => None,
            Some(state) => Some(format!("its membership ({})", state.name())),
            None => Some("its membership (no other node calls it: start it with --join)".to_owned()),
        }
    }

    fn waits_for_version(&self) -> bool {
        self.gate.as_ref().is_some_and(|gate| !gate.is_open())
    }

    /// As a gRPC service.
    pub fn server(&self) -> HealthServer<Self> {
        HealthServer::new(self.clone())
    }

    /// Whether all services are ready and the node is not draining.
    pub fn is_ready(&self) -> bool {
        !self.draining.is_cancelled()
            && !self.waits_for_version()
            && self.lacks_membership().is_none()
            && self.services.iter().all(|service| service.is_ready())
    }

    /// The roles that are not ready, each with its reported state.
    pub fn not_ready(&self) -> Vec<String> {
        self.services
            .iter()
            .filter(|service| !service.is_ready())
            .map(|service| format!("{} ({})", service.role(), service.status().state))
            .chain(self.waits_for_version().then(|| "the cluster version".to_owned()))
            .chain(self.lacks_membership())
            .collect()
    }

    fn status(&self, name: &str) -> Option<ServingStatus> {
        let is_serving = match name {
            "" | LIVE => true,
            READY => self.is_ready(),
            DISK => self.disk.as_ref().is_none_or(|disk| disk.room().growth_bytes > 0),
            role => {
                let service = self.services.iter().find(|service| service.role() == role)?;
                service.is_ready() && !self.draining.is_cancelled()
            }
        };
        Some(if is_serving {
            ServingStatus::Serving
        } else {
            ServingStatus::NotServing
        })
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        ["", LIVE, READY]
            .into_iter()
            .chain(self.services.iter().map(|service| service.role()))
            .chain(self.disk.as_ref().map(|_| DISK))
    }
}

#[tonic::async_trait]
impl Health for NodeHealth {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let name = request.into_inner().service;
        match self.status(&name) {
            Some(status) => Ok(Response::new(answer(status))),
            None => {
                let known: Vec<_> = self.names().map(|name| format!("{name:?}")).collect();
                let known = known.join(", ");
                Err(Status::not_found(format!(
                    "no service {name:?} here: use one of {known}"
                )))
            }
        }
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    /// Sends the status immediately and after each change. A service that does not exist is
    /// SERVICE_UNKNOWN, as the health protocol requires.
    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let name = request.into_inner().service;
        let watch = Watch {
            health: self.clone(),
            name,
            last: None,
        };
        let changes = futures::stream::unfold(watch, |mut watch| async move {
            let status = watch.next().await?;
            Some((Ok(answer(status)), watch))
        });
        Ok(Response::new(changes.boxed()))
    }
}

/// The state of one watching client.
struct Watch {
    health: NodeHealth,
    name: String,
    last: Option<ServingStatus>,
}

impl Watch {
    /// Waits for a status that differs from the last one. Returns `None` when the node drains and
    /// the client has received that status.
    async fn next(&mut self) -> Option<ServingStatus> {
        loop {
            let status = self
                .health
                .status(&self.name)
                .unwrap_or(ServingStatus::ServiceUnknown);
            if self.last != Some(status) {
                self.last = Some(status);
                return Some(status);
            }
            if self.health.draining.is_cancelled() {
                return None;
            }
            // Draining interrupts the pause, so that a watching client does not delay the shutdown.
            tokio::select! {
                biased;
                () = self.health.draining.cancelled() => {}
                () = tokio::time::sleep(WATCH_INTERVAL) => {}
            }
        }
    }
}

fn answer(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse {
        status: status.into(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use meridian_rpc::v1::ServiceStatus;
    use tonic::service::RoutesBuilder;

    use super::*;

    struct Fake {
        role: &'static str,
        is_ready: AtomicBool,
    }

    impl Service for Fake {
        fn role(&self) -> &'static str {
            self.role
        }

        fn register(&self, _: &mut RoutesBuilder) {}

        fn status(&self) -> ServiceStatus {
            ServiceStatus::default()
        }

        fn is_ready(&self) -> bool {
            self.is_ready.load(Ordering::SeqCst)
        }
    }

    async fn status_of(health: &NodeHealth, service: &str) -> Result<ServingStatus, tonic::Code> {
        let request = HealthCheckRequest {
            service: service.to_owned(),
        };
        let answer = health.check(Request::new(request)).await;
        answer
            .map(|answer| answer.into_inner().status())
            .map_err(|status| status.code())
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_can_be_live_and_not_ready() {
        let slow = Arc::new(Fake {
            role: "storage",
            is_ready: AtomicBool::new(false),
        });
        let quick = Arc::new(Fake {
            role: "query",
            is_ready: AtomicBool::new(true),
        });
        let draining = CancellationToken::new();
        let health = NodeHealth::new(vec![slow.clone(), quick], draining.clone());
        let (serving, not_serving) = (Ok(ServingStatus::Serving), Ok(ServingStatus::NotServing));
        for (service, expected) in [
            ("", serving),
            ("live", serving),
            ("ready", not_serving),
            ("storage", not_serving),
            ("query", serving),
        ] {
            assert_eq!(status_of(&health, service).await, expected, "{service}");
        }
        assert_eq!(status_of(&health, "journal").await, Err(tonic::Code::NotFound));

        let request = HealthCheckRequest {
            service: "ready".to_owned(),
        };
        let mut watch = health.watch(Request::new(request)).await.unwrap().into_inner();
        let mut next = async || watch.next().await.map(|answer| answer.unwrap().status());
        assert_eq!(next().await, Some(ServingStatus::NotServing));
        slow.is_ready.store(true, Ordering::SeqCst);
        assert_eq!(next().await, Some(ServingStatus::Serving));
        draining.cancel();
        assert_eq!(next().await, Some(ServingStatus::NotServing));
        assert_eq!(next().await, None);
        assert_eq!(status_of(&health, "live").await, serving);
        assert_eq!(status_of(&health, "query").await, not_serving);
    }
}
