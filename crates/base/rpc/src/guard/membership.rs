//! Refuses nodes of this cluster that must not take part in it.
//!
//! Majorities of different sets of voters need not overlap, so nodes that begin with different
//! journal nodes could commit two histories (split brain). A program that does not support the
//! cluster version could misread what the others write. A node that was decommissioned must not
//! return.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use http::HeaderMap;
use meridian_types::{ClusterVersion, MemberState, NodeName, RangeMap};
use tokio::sync::watch;

use super::{CALLEE, NODE, SUPPORTED, VOTERS};
use crate::error::KvError;

/// A removed node may still read the range map, from which it learns that it has to stop.
const READ_MAP: [&str; 2] = [
    "/meridian.internal.v1.Journal/Feed",
    "/meridian.internal.v1.Joining/Map",
];

/// What a node demands of the nodes that call it.
#[derive(Debug)]
pub struct Membership {
    voters: Vec<NodeName>,
    /// `voters` as in the metadata of a call.
    listed: String,
    version: AtomicU32,
    map: watch::Receiver<Arc<RangeMap>>,
}

/// Names as in the metadata of a call. No name contains a comma.
pub(crate) fn listed(nodes: &[NodeName]) -> String {
    let names: Vec<&str> = nodes.iter().map(|node| node.0.as_str()).collect();
    names.join(",")
}

/// Refuses a call that is meant for another journal node. A new node may have the address of a
/// removed one, and a caller with an old map would count its empty log as that voter's. Such a
/// caller may still read the newer map. Older programs name no callee.
pub(super) fn check_callee(node: &NodeName, path: &str, headers: &HeaderMap) -> Result<(), KvError> {
    match headers.get(CALLEE).and_then(|name| name.to_str().ok()) {
        Some(callee) if callee != node.0 && !READ_MAP.contains(&path) => Err(KvError::unavailable(format!(
            "the call is meant for {callee}, but {node} has this address: if {callee} is still a member, correct \
             its `address` in the caller's file"
        ))),
        _ => Ok(()),
    }
}

impl Membership {
    /// For a node that counts these journal nodes, sorted, and knows of this cluster version.
    pub fn new(voters: Vec<NodeName>, version: ClusterVersion) -> Self {
        Self {
            listed: listed(&voters),
            voters,
            version: AtomicU32::new(version.0),
            map: watch::channel(Arc::default()).1,
        }
    }

    /// Also refuses the nodes that this map lists as removed.
    #[must_use]
    pub fn with_members(self, map: watch::Receiver<Arc<RangeMap>>) -> Self {
        Self { map, ..self }
    }

    /// The version of the members, as far as this node knows.
    pub fn members_version(&self) -> u64 {
        self.map.borrow().members.version
    }

    /// Refuses the calls of a node that was decommissioned.
    pub(super) fn check_not_removed(&self, path: &str, headers: &HeaderMap) -> Result<(), KvError> {
        let Some(caller) = headers.get(NODE).and_then(|name| name.to_str().ok()) else {
            return Ok(());
        };
        if self.map.borrow().members.state(&caller.into()) != Some(MemberState::Removed)
            || READ_MAP.contains(&path)
        {
            return Ok(());
        }
        Err(KvError::invalid(format!(
            "{caller} was decommissioned, and a name is never used again: stop it, or let it join under another name"
        )))
    }

    /// The journal nodes that the cluster was created with.
    pub fn voters(&self) -> &[NodeName] {
        &self.voters
    }

    /// The cluster version, as far as this node knows.
    pub fn version(&self) -> ClusterVersion {
        ClusterVersion(self.version.load(Ordering::Relaxed))
    }

    /// Refuses callers that do not support this version from now on.
    pub fn raise(&self, version: ClusterVersion) {
        self.version.fetch_max(version.0, Ordering::Relaxed);
    }

    /// Whether `node` may serve a call of another node with this metadata. Programs of cluster
    /// version 1 name neither their voters nor a version.
    pub(super) fn check(&self, node: &NodeName, headers: &HeaderMap) -> Result<(), KvError> {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let caller = text(NODE).unwrap_or("the caller");
        let supported = text(SUPPORTED).and_then(|version| version.parse().ok());
        let (supported, version) = (ClusterVersion::from_wire(supported.unwrap_or(0)), self.version());
        if supported < version {
            return Err(KvError::unavailable(format!(
                "the cluster has version {version}, and the program of {caller} supports only {supported}: upgrade it"
            )));
        }
        match text(VOTERS) {
            Some(theirs) if theirs != self.listed => Err(KvError::unavailable(format!(
                "{caller} is configured with the journal nodes {theirs}, but {node} with {}. Give every node the line \
                 `voters` that `meridian init` wrote, and add further journal nodes with `meridian serve --join`",
                self.listed
            ))),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn check(membership: &Membership, metadata: &[(&'static str, &'static str)]) -> Result<(), KvError> {
        let mut headers = HeaderMap::new();
        for (name, value) in metadata {
            headers.insert(*name, HeaderValue::from_static(value));
        }
        membership.check(&"a".into(), &headers)
    }

    #[test]
    fn a_caller_with_other_voters_is_refused() {
        let membership = Membership::new(vec!["a".into(), "b".into()], ClusterVersion::FIRST);
        assert_eq!(check(&membership, &[(VOTERS, "a,b")]), Ok(()));
        for other in ["a", "a,b,c", "a,c"] {
            assert!(check(&membership, &[(VOTERS, other)]).is_err(), "{other}");
        }
    }

    #[test]
    fn a_node_does_not_vote_for_the_one_whose_address_it_has() {
        let fence = "/meridian.internal.v1.Journal/Fence";
        let mut headers = HeaderMap::new();
        assert_eq!(check_callee(&"a.2".into(), fence, &headers), Ok(()));
        headers.insert(CALLEE, HeaderValue::from_static("a"));
        assert_eq!(check_callee(&"a".into(), fence, &headers), Ok(()));
        assert!(check_callee(&"a.2".into(), fence, &headers).is_err());
        assert_eq!(check_callee(&"a.2".into(), READ_MAP[0], &headers), Ok(()));
    }

    #[test]
    fn an_older_program_is_served_until_the_version_is_raised() {
        let membership = Membership::new(vec!["a".into()], ClusterVersion::FIRST);
        assert_eq!(check(&membership, &[]), Ok(()));
        membership.raise(ClusterVersion(2));
        membership.raise(ClusterVersion::FIRST);
        assert!(check(&membership, &[]).is_err());
        assert_eq!(check(&membership, &[(SUPPORTED, "2")]), Ok(()));
        assert_eq!(check(&membership, &[(SUPPORTED, "3")]), Ok(()));
    }
}
