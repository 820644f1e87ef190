//! Adds what the failure detector knows to the status and the readiness of services. A service that
//! is not ready for this reason still answers what it can, such as reads of the past.

use std::sync::Arc;

use meridian_rpc::Service;
use meridian_rpc::v1::ServiceStatus;
use meridian_types::{Member, Role};
use tonic::service::RoutesBuilder;

use super::Detector;

impl Detector {
    /// The service, as health checks and the node's status are to see it.
    pub(crate) fn observed(self: &Arc<Self>, role: Role, service: Arc<dyn Service>) -> Arc<dyn Service> {
        Arc::new(Observed {
            detector: self.clone(),
            role,
            service,
        })
    }

    /// Why the links keep this role from its work, if they do.
    pub(super) fn obstacle(&self, role: Role) -> Option<&'static str> {
        let own = &self.env.node;
        let has_failed = self.env.network.links().has_failed(own);
        let is_unproven = || !self.peers.lock().has_heard_journal(&self.groups(&self.map()));
        match role {
            Role::Journal | Role::Archive => None,
            _ if self.is_probing && !has_failed && is_unproven() => {
                Some("waits for a majority of the journal nodes to answer")
            }
            Role::Adjudicator | Role::Storage | Role::Query => {
                has_failed.then_some("cannot call a majority of the journal nodes")
            }
            Role::Sql => {
                let map = self.map();
                let can_serve = |query: &Member| {
                    if query.name == *own {
                        !has_failed
                    } else {
                        self.peers.lock().can_serve(&query.name)
                    }
                };
                // A node that joins may know no query processor yet.
                let queries = Vec::from_iter(self.members(&map).serving(Role::Query));
                (!queries.is_empty() && !queries.into_iter().any(can_serve))
                    .then_some("cannot call a query processor that reaches the journal")
            }
            // A router follows the readiness of its query processors by itself.
            Role::Router => None,
        }
    }
}

struct Observed {
    detector: Arc<Detector>,
    role: Role,
    service: Arc<dyn Service>,
}

impl Service for Observed {
    fn role(&self) -> &'static str {
        self.service.role()
    }

    fn register(&self, routes: &mut RoutesBuilder) {
        self.service.register(routes);
    }

    fn status(&self) -> ServiceStatus {
        let mut status = self.service.status();
        if let Some(obstacle) = self.detector.obstacle(self.role)
            && self.service.is_ready()
        {
            obstacle.clone_into(&mut status.state);
        }
        let mut faults = self.detector.outliers.lock().faults();
        faults.extend(self.detector.peers.lock().faults());
        status.figures.extend(faults.into_iter().map(|fault| (fault, 1)));
        status
    }

    fn is_ready(&self) -> bool {
        self.service.is_ready() && self.detector.obstacle(self.role).is_none()
    }

    fn is_off(&self) -> bool {
        self.service.is_off()
    }
}
