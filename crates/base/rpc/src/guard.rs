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

use futures::FutureExt;
use futures::future::{Either, ready};
use http::{HeaderMap, HeaderValue, Response};
use meridian_types::{ClusterId, ClusterVersion, NodeName};
use tonic::Status;
use tonic::service::Routes;
use tower::Service;

use crate::FORMAT_VERSION;
use crate::error::KvError;
use crate::middleware::intercept;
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

/// Adds the check to a node's services. It also refuses callers that belong to a copy of the
/// cluster, and nodes that cannot be members.
pub fn guarded(
    routes: Routes,
    identity: Identity,
    copy_detector: CopyDetector,
    membership: Arc<Membership>,
) -> Routes {
    let identity = Arc::new(identity);
    let copy_detector = Arc::new(copy_detector);
    intercept(routes, move |request, route| {
        let path = request.uri().path();
        if let Err(error) = check_caller(&identity, &membership, path, request.headers()) {
            return Either::Left(Either::Left(ready(Ok(refuse(&identity, path, error)))));
        }
        let Some(caller) = copy_detector.moved_caller(request.headers()) else {
            return Either::Left(Either::Right(route.call(request)));
        };
        let mut route = route.clone();
        let identity = identity.clone();
        let copy_detector = copy_detector.clone();
        let served = async move {
            match copy_detector.check(&identity, caller).await {
                Ok(()) => route.call(request).await,
                Err(error) => Ok(refuse(&identity, request.uri().path(), error)),
            }
        };
        Either::Right(served.boxed())
    })
}

fn check_caller(
    identity: &Identity,
    membership: &Membership,
    path: &str,
    headers: &HeaderMap,
) -> Result<(), KvError> {
    identity.check(path, headers)?;
    // The status stays open to all nodes, so that `doctor` can show who differs.
    if !path.starts_with(INTERNAL_PATH) {
        return Ok(());
    }
    membership.check(&identity.node, headers)?;
    check_callee(&identity.node, path, headers)?;
    membership.check_not_removed(path, headers)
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
