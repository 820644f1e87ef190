//! The status that a simulated node reports to others.

use std::sync::Arc;

use meridian_rpc::Service;
use meridian_rpc::v1::ServiceStatus;
use tonic::service::RoutesBuilder;

/// A service whose status follows from the seed alone. The files of a real storage engine have
/// another size in every run.
pub struct Repeatable(pub Arc<dyn Service>);

impl Service for Repeatable {
    fn role(&self) -> &'static str {
        self.0.role()
    }

    fn register(&self, routes: &mut RoutesBuilder) {
        self.0.register(routes);
    }

    fn status(&self) -> ServiceStatus {
        let mut status = self.0.status();
        status.figures.remove("disk_bytes");
        status
    }

    fn is_ready(&self) -> bool {
        self.0.is_ready()
    }

    fn is_off(&self) -> bool {
        self.0.is_off()
    }
}
