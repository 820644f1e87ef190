//! Asks for the statuses of other nodes, and makes them safe to read.
//!
//! tonic panics when it reads `grpc-status-details-bin` that is not valid base64. Without this
//! check, a faulty node could crash the router, or a client behind it.

use std::task::{Context, Poll};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::HeaderName;
use http::{HeaderMap, Request, Response};
use http_body::Frame;
use http_body_util::BodyExt;
use meridian_rpc::Transport;
use meridian_rpc::v1::NodeStatusRequest;
use meridian_types::Role;
use tonic::body::Body;
use tonic::metadata::{MetadataMap, MetadataValue};
use tower::Service;

pub(crate) const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const DETAILS: HeaderName = HeaderName::from_static("grpc-status-details-bin");

/// Limits a node's status to the services that these headers name. An older node reports all.
pub const ROLE_HEADER: &str = "meridian-role";

/// Asks for the services with these roles, or for all if none is named. The figures of all services
/// cost more than the call.
pub(crate) fn status_request(roles: &[Role]) -> tonic::Request<NodeStatusRequest> {
    let mut request = tonic::Request::new(NodeStatusRequest {});
    for role in roles {
        let name = MetadataValue::from_static(role.name());
        request.metadata_mut().append(ROLE_HEADER, name);
    }
    request
}

/// Removes the details of a status if they cannot be decoded.
pub(crate) fn remove_broken_details(headers: &mut HeaderMap) {
    let is_sound = |value: &http::HeaderValue| {
        let alone = MetadataMap::from_headers(HeaderMap::from_iter([(DETAILS, value.clone())]));
        // Uses the same decoder as tonic.
        alone
            .get_bin(DETAILS.as_str())
            .is_some_and(|details| details.to_bytes().is_ok())
    };
    if !headers.get_all(DETAILS).iter().all(is_sound) {
        headers.remove(DETAILS);
    }
}

/// A transport whose responses are safe to read.
#[derive(Clone)]
pub(crate) struct SafeTransport(pub(crate) Transport);

impl Service<Request<Body>> for SafeTransport {
    type Response = Response<Body>;
    type Error = tonic::transport::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let answer = self.0.call(request);
        async move {
            let mut response = answer.await?;
            remove_broken_details(response.headers_mut());
            Ok(response.map(|body| Body::new(body.map_frame(safe_frame))))
        }
        .boxed()
    }
}

fn safe_frame(mut frame: Frame<Bytes>) -> Frame<Bytes> {
    if let Some(trailers) = frame.trailers_mut() {
        remove_broken_details(trailers);
    }
    frame
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_rpc::KvError;
    use tonic::Status;

    #[test]
    fn sound_details_stay() {
        let error = KvError::unavailable("x");
        let response = Status::from(error.clone()).into_http::<Body>();
        let mut headers = response.headers().clone();
        remove_broken_details(&mut headers);
        assert_eq!(&headers, response.headers());
        let status = Status::from_header_map(&headers).unwrap();
        assert_eq!(KvError::from_status(&status), Some(error));
    }

    #[test]
    fn invalid_details_are_removed_and_the_rest_stays() {
        for broken in ["***", "A", "AAAAA", "====", "AA=A"] {
            let mut headers = HeaderMap::new();
            headers.insert(GRPC_STATUS, "14".parse().unwrap());
            headers.insert(DETAILS, broken.parse().unwrap());
            remove_broken_details(&mut headers);
            let status = Status::from_header_map(&headers).unwrap();
            assert_eq!(status.code(), tonic::Code::Unavailable, "{broken}");
            assert!(status.details().is_empty(), "{broken}");
        }
    }
}
