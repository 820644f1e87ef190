//! The services that clients of an embedded cluster call: those of a region's router, whether or
//! not it is running, and the fault service.

use std::sync::Weak;

use axum::extract::Request;
use meridian_access::as_open_client;
use meridian_rpc::Transport;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower::{Service, service_fn};

use super::Inner;
use super::faults::FaultService;

/// The services of the given router, and the fault service of the whole cluster.
///
/// `is_local`: for a client in this process, who need not log in.
pub(super) fn routes(mut router: Transport, cluster: Weak<Inner>, is_local: bool) -> Routes {
    let faults = Routes::new(FaultService::server(cluster)).prepare();
    let forward = service_fn(move |mut request: Request| {
        if is_local {
            as_open_client(request.headers_mut());
        }
        // The transport is always ready.
        let answer = router.call(request.map(Body::new));
        // Without error details, so clients must assume that the call may have been applied.
        async move {
            Ok(answer
                .await
                .unwrap_or_else(|error| Status::from_error(Box::new(error)).into_http()))
        }
    });
    Routes::from(faults.into_axum_router().fallback_service(forward))
}
