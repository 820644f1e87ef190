//! Serves a router and a query processor on one port.
//!
//! Both implement the same public interface: clients call the router, and routers call query
//! processors. On a node that has both roles, calls from clients go to its router, and calls from
//! other nodes go to its query processor:
//!
//! ```text
//! client ────────> router's Kv ──as this node──> Kv of a query processor (perhaps this node's)
//! another router ────────────────────────────────^
//! ```

use futures::FutureExt;
use http::Request;
use meridian_rpc::guard::is_from_node;
use meridian_rpc::middleware::intercept;
use tonic::body::Body;
use tonic::service::Routes;
use tower::Service;

/// Implemented by routers and query processors.
pub(crate) const KV: &str = "/meridian.v1.Kv/";
/// Implemented by routers only.
const OF_ROUTERS: [&str; 2] = ["/meridian.v1.Admin/", "/meridian.internal.v1.Joining/"];

/// Sends clients' calls of the public interface to `front`, all others to `back`.
pub(crate) fn combine(front: Routes, back: Routes) -> Routes {
    let mut back = back.prepare();
    intercept(front, move |request, front| {
        if is_for_front(&request) {
            let answer = front.call(request);
            return async move { Ok(answer.await?.map(Body::new)) }.boxed();
        }
        back.call(request).boxed()
    })
}

fn is_for_front<B>(request: &Request<B>) -> bool {
    let path = request.uri().path();
    OF_ROUTERS.iter().any(|service| path.starts_with(service))
        || (path.starts_with(KV) && !is_from_node(request.headers()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_reach_the_router_and_nodes_the_query_processor() {
        let request = |path: &str, node: Option<&str>| {
            let mut request = Request::builder().uri(path);
            if let Some(node) = node {
                request = request.header("meridian-node", node);
            }
            request.body(()).unwrap()
        };
        assert!(is_for_front(&request("/meridian.v1.Kv/Get", None)));
        assert!(!is_for_front(&request("/meridian.v1.Kv/Get", Some("router-2"))));
        assert!(is_for_front(&request(
            "/meridian.v1.Admin/ClusterStatus",
            Some("x")
        )));
        assert!(!is_for_front(&request(
            "/meridian.internal.v1.Journal/Fence",
            None
        )));
        assert!(!is_for_front(&request("/meridian.v1.Node/Status", None)));
    }
}
