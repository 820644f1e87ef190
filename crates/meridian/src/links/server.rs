//! Answers the probes of other nodes, and relays their calls.
//!
//! A relayed call keeps its headers, so its target checks the caller, and the user for whom that
//! acts, as on a direct call. It believes them because a node has sent them. So with TLS, a relay
//! serves only connections with a node's certificate, also while the cluster still admits others.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response};
use meridian_rpc::network::links::{self, PROBE_PATH, Route};
use meridian_rpc::{Connection, Identity, KvError, guard};
use meridian_tls::Peer;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

use super::Detector;
use super::probe::{Answer, RELAYED};
use crate::front::KV;

/// The service for probes and relayed calls. It stands beside the node's access control, which
/// would take a call that a router has made for a user as that user's own.
#[derive(Clone)]
pub(crate) struct LinkServer {
    pub(crate) identity: Identity,
    pub(crate) detector: Arc<Detector>,
    /// Differs from that of the node's earlier processes.
    pub(crate) process: u64,
    pub(crate) has_tls: bool,
    /// Only journal nodes relay. Without TLS, a router would let its clients through a firewall to
    /// the internal services of all nodes.
    pub(crate) is_relay: bool,
    /// Ends the relayed calls, which would delay the end of the process.
    pub(crate) draining: CancellationToken,
}

impl LinkServer {
    async fn answer(self, mut request: Request<Body>) -> Result<Response<Body>, Status> {
        let connection = request.extensions_mut().remove::<Connection>();
        let is_node = connection
            .as_ref()
            .is_some_and(|from| from.remote().peer == Some(Peer::Node));
        if self.has_tls && !is_node {
            return Err(KvError::denied("only nodes of the cluster may call this").into());
        }
        self.identity.check(request.uri().path(), request.headers())?;
        let env = &self.detector.env;
        if request.uri().path() == PROBE_PATH {
            let caller = request
                .headers()
                .get(guard::NODE)
                .and_then(|name| name.to_str().ok());
            let mut response = Status::ok("").into_http();
            let answer = Answer {
                process: Some(self.process),
                fitness: env.network.links().fitness(&env.node),
                report: self
                    .detector
                    .outliers
                    .lock()
                    .report_to(&caller.unwrap_or_default().into()),
                now: Some(env.clock.now()),
            };
            answer.write(response.headers_mut());
            return Ok(response);
        }
        let target = links::unwrap_at_relay(&mut request)
            .filter(|_| self.is_relay)
            .ok_or_else(|| Status::unimplemented("unknown call"))?;
        if request.uri().path() == PROBE_PATH {
            // A cancelled probe gets no answer. If this node calls the target too, its own probes
            // must then keep their connection open.
            env.network.activity().note();
        }
        let mut transport = env.network.transport(&target);
        if let Some(client) = connection.filter(|_| request.uri().path().starts_with(KV)) {
            // As behind a router, a client that reads no answers must stall only its own calls.
            transport = transport.for_client(client);
        }
        let sent = transport
            .send(&Route::Direct, request)
            .ok_or_else(links::broken)?;
        let relayed = async {
            let mut response = sent.await.map_err(|_| links::broken())?;
            response
                .headers_mut()
                .insert(RELAYED, HeaderValue::from_static("1"));
            Ok(response)
        };
        links::until_stopped(relayed, self.draining).await
    }
}

impl NamedService for LinkServer {
    const NAME: &'static str = "meridian.internal.v1.Links";
}

impl Service<Request<Body>> for LinkServer {
    type Response = Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Response<Body>, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let answer = self.clone().answer(request);
        async move { Ok(answer.await.unwrap_or_else(Status::into_http)) }.boxed()
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;
    use crate::links::tests::lone_node;

    #[tokio::test]
    async fn only_a_relay_tries_to_pass_a_call_on() {
        for (is_relay, code) in [(true, Code::Unavailable), (false, Code::Unimplemented)] {
            let (identity, detector) = lone_node(&["a"]);
            let mut request = Request::builder()
                .uri("/meridian.internal.v1.Links/Relay/meridian.internal.v1.Journal/Fence")
                .header("meridian-target", "b")
                .body(Body::empty())
                .unwrap();
            detector.env.network.identify(request.headers_mut());
            let server = LinkServer {
                identity,
                detector,
                process: 1,
                has_tls: false,
                is_relay,
                draining: CancellationToken::new(),
            };
            let refusal = server.answer(request).await.err();
            assert_eq!(refusal.map(|status| status.code()), Some(code));
        }
    }
}
