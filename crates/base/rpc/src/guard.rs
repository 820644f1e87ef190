//! Refuses calls from other clusters and from incompatible versions. Every call between nodes
//! carries the caller's cluster, node and format version.
//!
//! These names are in the call's metadata, so a long-lived stream is checked once, when it opens.
//! `copy_detector` finds callers that belong to a copy of the cluster with the same id.
//! `membership` finds those that count other voters, are too old for the cluster version, or were
//! decommissioned.

mod copy_detector;
mod membership;

use std::str::FromStr;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::{BoxFuture, Either, Ready, ready};
use http::{HeaderMap, HeaderValue, Request, Response};
use meridian_types::{ClusterId, ClusterVersion, NodeName};
use tonic::Status;
use tonic::service::Routes;
use tower::{Layer, Service};

use crate::FORMAT_VERSION;
use crate::error::KvError;
use membership::check_callee;

pub use copy_detector::CopyDetector;
pub use membership::Membership;
pub(crate) use membership::listed;

const CLUSTER: &str = "meridian-cluster";
/// The header that names the calling node.
pub const NODE: &str = "meridian-node";
const REGION: &str = "meridian-region";
const FORMAT: &str = "meridian-format";
/// The caller's address according to its own configuration.
pub(crate) const ADDRESS: &str = "meridian-address";
/// The journal nodes in the caller's configuration.
pub(crate) const VOTERS: &str = "meridian-voters";
/// The node that a call to [`JOURNAL_PATH`] is meant for.
pub(crate) const CALLEE: &str = "meridian-callee";
/// The service whose answers count as those of a voter.
pub(crate) const JOURNAL_PATH: &str = "/meridian.internal.v1.Journal/";
/// The highest cluster version that the caller supports.
const SUPPORTED: &str = "meridian-supported";
/// Calls to these packages must name a cluster. Clients need not, but a name that they send must
/// match.
const INTERNAL_PATH: &str = "/meridian.internal.";

/// The node's cluster, name and region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node's name in it.
    pub node: NodeName,
    /// The node's region; empty if it is not sent.
    pub region: String,
}

impl Identity {
    /// The metadata that identifies this node as the caller.
    pub(crate) fn headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::with_capacity(5);
        // The configuration refuses names that do not fit into a header, and a receiver refuses
        // calls without a name.
        let names = [
            (CLUSTER, self.cluster.to_string()),
            (NODE, self.node.to_string()),
            (REGION, self.region.clone()),
        ];
        for (name, value) in names {
            if let Ok(value) = HeaderValue::from_str(&value) {
                headers.insert(name, value);
            }
        }
        headers.insert(FORMAT, HeaderValue::from(FORMAT_VERSION));
        headers.insert(SUPPORTED, HeaderValue::from(ClusterVersion::SUPPORTED.0));
        headers
    }

    /// Whether this node may serve a call with this metadata.
    pub fn check(&self, path: &str, headers: &HeaderMap) -> Result<(), KvError> {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let internal = path.starts_with(INTERNAL_PATH);
        match text(FORMAT) {
            None if !internal => {}
            Some(format) if format.parse() == Ok(FORMAT_VERSION) => {}
            other => {
                return Err(KvError::UnsupportedFormat {
                    node: self.node.to_string(),
                    ours: FORMAT_VERSION,
                    theirs: other.unwrap_or("none").to_owned(),
                });
            }
        }
        match text(CLUSTER) {
            None if !internal => Ok(()),
            Some(cluster) if ClusterId::from_str(cluster).is_ok_and(|theirs| theirs == self.cluster) => {
                Ok(())
            }
            other => Err(KvError::WrongCluster {
                node: self.node.to_string(),
                ours: self.cluster.to_string(),
                theirs: other.unwrap_or("none").to_owned(),
            }),
        }
    }
}

/// The region that the caller says it is in; empty if it names none.
pub fn caller_region(headers: &HeaderMap) -> &str {
    headers
        .get(REGION)
        .and_then(|region| region.to_str().ok())
        .unwrap_or_default()
}

/// Whether the caller is a node, of any cluster, and not a client. The guard checks the cluster.
pub fn is_from_node(headers: &HeaderMap) -> bool {
    headers.contains_key(NODE)
}

/// Adds the check to a node's services.
pub fn guarded(routes: Routes, identity: Identity) -> Routes {
    guarded_with(routes, identity, None, None)
}

/// Like [`guarded`], but also refuses callers that belong to a copy of the cluster, and nodes that
/// cannot be members.
pub fn guarded_for_members(
    routes: Routes,
    identity: Identity,
    copy_detector: CopyDetector,
    membership: Arc<Membership>,
) -> Routes {
    guarded_with(routes, identity, Some(Arc::new(copy_detector)), Some(membership))
}

fn guarded_with(
    routes: Routes,
    identity: Identity,
    copy_detector: Option<Arc<CopyDetector>>,
    membership: Option<Arc<Membership>>,
) -> Routes {
    Routes::from(routes.prepare().into_axum_router().layer(GuardLayer {
        identity: Arc::new(identity),
        copy_detector,
        membership,
    }))
}

#[derive(Clone)]
struct GuardLayer {
    identity: Arc<Identity>,
    copy_detector: Option<Arc<CopyDetector>>,
    membership: Option<Arc<Membership>>,
}

impl<S> Layer<S> for GuardLayer {
    type Service = Guard<S>;

    fn layer(&self, inner: S) -> Guard<S> {
        Guard {
            inner,
            identity: self.identity.clone(),
            copy_detector: self.copy_detector.clone(),
            membership: self.membership.clone(),
        }
    }
}

#[derive(Clone)]
struct Guard<S> {
    inner: S,
    identity: Arc<Identity>,
    copy_detector: Option<Arc<CopyDetector>>,
    membership: Option<Arc<Membership>>,
}

impl<S, B, R> Service<Request<B>> for Guard<S>
where
    S: Service<Request<B>, Response = Response<R>> + Clone + Send + 'static,
    S::Future: Send,
    B: Send + 'static,
    R: Default,
{
    type Response = Response<R>;
    type Error = S::Error;
    /// Boxed only if the caller's address must be checked.
    type Future = Either<
        Either<Ready<Result<Response<R>, S::Error>>, S::Future>,
        BoxFuture<'static, Result<Response<R>, S::Error>>,
    >;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let (path, headers) = (request.uri().path(), request.headers());
        let is_member = || match &self.membership {
            // The status stays open to all nodes, so that `doctor` can show who differs.
            Some(membership) if path.starts_with(INTERNAL_PATH) => {
                membership.check(&self.identity.node, headers)?;
                check_callee(&self.identity.node, path, headers)?;
                membership.check_not_removed(path, headers)
            }
            _ => Ok(()),
        };
        if let Err(error) = self.identity.check(path, headers).and_then(|()| is_member()) {
            let refused = refuse(&self.identity, path, error);
            return Either::Left(Either::Left(ready(Ok(refused))));
        }
        let moved = self.copy_detector.as_ref().and_then(|copy_detector| {
            let caller = copy_detector.moved_caller(request.headers())?;
            Some((copy_detector.clone(), caller))
        });
        let Some((copy_detector, caller)) = moved else {
            return Either::Left(Either::Right(self.inner.call(request)));
        };
        // Only the instance that `poll_ready` was called on may be called, so it moves into the
        // future.
        let next = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, next);
        let identity = self.identity.clone();
        let served = async move {
            match copy_detector.check(&identity, caller).await {
                Ok(()) => inner.call(request).await,
                Err(error) => Ok(refuse(&identity, request.uri().path(), error)),
            }
        };
        Either::Right(served.boxed())
    }
}

fn refuse<R: Default>(identity: &Identity, path: &str, error: KvError) -> Response<R> {
    tracing::warn!(node = %identity.node, path, %error, "call refused");
    Status::from(error).into_http()
}

#[cfg(test)]
mod tests {
    use super::*;
    use uuid::Uuid;

    fn identity(cluster: u128) -> Identity {
        Identity {
            cluster: ClusterId(Uuid::from_u128(cluster)),
            node: "n1".into(),
            region: "home".to_owned(),
        }
    }

    #[test]
    fn services_of_another_cluster_or_format_are_refused() {
        let path = "/meridian.internal.v1.Journal/Fence";
        let ours = identity(1);
        assert_eq!(ours.check(path, &identity(1).headers()), Ok(()));
        let foreign = ours.check(path, &identity(2).headers());
        assert!(
            matches!(foreign, Err(KvError::WrongCluster { .. })),
            "{foreign:?}"
        );
        let mut headers = identity(1).headers();
        headers.insert(FORMAT, HeaderValue::from(FORMAT_VERSION + 1));
        assert!(matches!(
            ours.check(path, &headers),
            Err(KvError::UnsupportedFormat { .. })
        ));
        assert!(
            ours.check(path, &HeaderMap::new()).is_err(),
            "a node must name its cluster"
        );
    }

    #[test]
    fn clients_may_omit_the_cluster_but_a_wrong_one_is_refused() {
        let path = "/meridian.v1.Kv/Get";
        assert_eq!(identity(1).check(path, &HeaderMap::new()), Ok(()));
        assert!(identity(1).check(path, &identity(2).headers()).is_err());
    }

    #[test]
    fn a_caller_is_in_this_region_only_if_both_name_it() {
        let headers = identity(1).headers();
        assert_eq!(caller_region(&headers), "home");
        let unnamed = Identity {
            region: String::new(),
            ..identity(1)
        };
        assert_eq!(caller_region(&unnamed.headers()), "");
        assert_eq!(caller_region(&HeaderMap::new()), "");
    }
}
