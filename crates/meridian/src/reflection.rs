//! gRPC reflection. Decoding the descriptors takes more processor time than the rest of a node's
//! start, and few nodes are ever asked. So the first call does it.

use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use futures::future::{Either, Ready, ready};
use http::{Request, Response};
use meridian_rpc::DESCRIPTORS;
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::service::RoutesBuilder;
use tonic_reflection::server::{Builder, Error};
use tower::Service;

/// Adds both versions of the service.
pub(crate) fn register(routes: &mut RoutesBuilder) {
    routes.add_service(Lazy::new(|| builder().build_v1()));
    routes.add_service(Lazy::new(|| builder().build_v1alpha()));
}

fn builder() -> Builder<'static> {
    Builder::configure()
        .register_encoded_file_descriptor_set(DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
}

#[derive(Clone)]
struct Lazy<S> {
    build: fn() -> Result<S, Error>,
    built: Arc<OnceLock<Result<S, Error>>>,
}

impl<S> Lazy<S> {
    fn new(build: fn() -> Result<S, Error>) -> Self {
        Self {
            build,
            built: Arc::default(),
        }
    }
}

impl<S: NamedService> NamedService for Lazy<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Lazy<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = !> + Clone,
{
    type Response = Response<Body>;
    type Error = !;
    type Future = Either<S::Future, Ready<Result<Response<Body>, !>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        // Generated servers are always ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match self.built.get_or_init(self.build) {
            Ok(service) => Either::Left(service.clone().call(request)),
            Err(error) => {
                let message =
                    format!("the built-in protobuf descriptors are broken ({error}): report this bug");
                Either::Right(ready(Ok(Status::internal(message).into_http())))
            }
        }
    }
}
