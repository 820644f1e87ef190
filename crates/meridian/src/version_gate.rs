//! Holds the first calls of clients until the node's range map has the cluster version that its
//! configuration names.
//!
//! A node starts with a map of version 1, also after a restart, and a new cluster has that version
//! for a moment. Below version 3 a transaction gets no locks, and is not told so. SQL reaches the
//! store through the same interface, so its statements are held too.

use std::sync::Arc;
use std::time::Duration;

use futures::future::Either;
use meridian_rpc::middleware::intercept;
use meridian_types::{ClusterVersion, RangeMap};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tower::Service;

use crate::front::KV;
use crate::health::NodeHealth;

/// How long a node waits that is otherwise ready. Then it serves without the version, if the
/// journal lacks it too, so that a mistake in the configuration stops nothing.
const LONGEST_WAIT: Duration = Duration::from_secs(5);
const READY_INTERVAL: Duration = Duration::from_millis(100);

/// Closed at first, and open for good afterwards.
#[derive(Clone, Default)]
pub(crate) struct VersionGate(CancellationToken);

impl VersionGate {
    pub(crate) fn is_open(&self) -> bool {
        self.0.is_cancelled()
    }

    /// Opens when the map has the version `named`, when the node drains, or [`LONGEST_WAIT`]
    /// after its services have become ready. The last also needs `caught_up`: a node that is cut
    /// off from the journal cannot tell whether the other nodes use the version.
    pub(crate) async fn open_in_time(
        self,
        named: ClusterVersion,
        mut map: watch::Receiver<Arc<RangeMap>>,
        services: NodeHealth,
        caught_up: impl Future<Output = ()>,
        draining: CancellationToken,
    ) {
        let overdue = async {
            while !services.is_ready() {
                tokio::time::sleep(READY_INTERVAL).await;
            }
            tokio::time::sleep(LONGEST_WAIT).await;
            caught_up.await;
        };
        tokio::select! {
            biased;
            _ = map.wait_for(|map| map.cluster_version >= named) => {}
            () = draining.cancelled() => {}
            () = overdue => tracing::warn!(
                "the cluster version of the configuration is not in force yet, so its features are off: see `kv-cli doctor`"
            ),
        }
        self.0.cancel();
    }

    /// Lets the calls of the key-value interface wait while the gate is closed.
    pub(crate) fn hold(&self, routes: Routes) -> Routes {
        let gate = self.clone();
        intercept(routes, move |request, route| {
            if !request.uri().path().starts_with(KV) || gate.is_open() {
                return Either::Left(route.call(request));
            }
            let mut route = route.clone();
            let opened = gate.0.clone();
            Either::Right(Box::pin(async move {
                opened.cancelled().await;
                route.call(request).await
            }))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::FutureExt;
    use http::Request;

    use super::*;

    /// A gate, its routes, and the map that it follows.
    fn started(
        caught_up: impl Future<Output = ()> + Send + 'static,
    ) -> (VersionGate, Routes, watch::Sender<Arc<RangeMap>>) {
        let (gate, draining) = (VersionGate::default(), CancellationToken::new());
        let (sender, map) = watch::channel(Arc::new(RangeMap::single(vec!["a".into()])));
        let services = NodeHealth::new(Vec::new(), draining.clone());
        tokio::spawn(
            gate.clone()
                .open_in_time(ClusterVersion::LOCKS, map, services, caught_up, draining),
        );
        let routes = gate.hold(Routes::default());
        (gate, routes, sender)
    }

    fn request(path: &str) -> Request<tonic::body::Body> {
        Request::builder()
            .uri(path)
            .body(tonic::body::Body::empty())
            .unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn only_calls_for_data_wait_for_the_version() {
        let (_, mut routes, map) = started(ready(()));
        let mut held = Box::pin(routes.call(request("/meridian.v1.Kv/Get")));
        routes.call(request("/meridian.v1.Node/Status")).await.unwrap();
        tokio::time::sleep(LONGEST_WAIT / 2).await;
        assert!((&mut held).now_or_never().is_none());
        map.send_modify(|map| *map = Arc::new(map.with_cluster_version(ClusterVersion::LOCKS).unwrap()));
        tokio::time::sleep(READY_INTERVAL).await;
        assert!(held.now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_version_that_never_comes_stops_nothing() {
        let (gate, _, _map) = started(ready(()));
        tokio::time::sleep(LONGEST_WAIT * 2).await;
        assert!(gate.is_open());
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_cannot_read_the_journal_waits_for_the_version() {
        let (gate, _, map) = started(pending());
        tokio::time::sleep(LONGEST_WAIT * 10).await;
        assert!(!gate.is_open());
        map.send_modify(|map| *map = Arc::new(map.with_cluster_version(ClusterVersion::LOCKS).unwrap()));
        tokio::time::sleep(READY_INTERVAL).await;
        assert!(gate.is_open());
    }
}
