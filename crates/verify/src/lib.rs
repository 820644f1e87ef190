//! Checks a running cluster against the invariants of its specification: the service of routers
//! behind `kv-cli verify`.
//!
//! ```text
//! journal   every copy of every stream ─> equal? ─> in order? ─> merged by timestamp ─> conflicts?
//! storage   the same page from every node that holds it, at one timestamp ─> equal?
//! sql       a page of rows or index entries ─> the engine compares them in one snapshot
//! ```
//! Each check goes in steps of bounded size, and has a position from which any router continues.
//! No step needs the snapshot of an earlier one, so a pass may outlast the retention.
//!
//! | module | purpose |
//! |---|---|
//! | `service` | the call, its metrics, and the router's status |
//! | `run` | repeats the steps of a check, and retries them |
//! | `throttle` | the pauses between steps |
//! | `journal`, `storage`, `tables` | the checks: they read, and their submodules decide without I/O |
//! | `finding` | what they report |
//!
//! Invariant: it writes nothing, and whatever it leaves out becomes a finding.
#![forbid(unsafe_code)]

mod finding;
mod journal;
mod run;
mod service;
mod storage;
mod tables;
mod throttle;

use meridian_rpc::Network;
use meridian_types::{KeyRange, MemberState, NodeName, Role};

pub use service::Verifier;

/// The nodes of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// The journal nodes that the cluster was created with.
    pub journals: Vec<NodeName>,
    /// The active replicas: each with its node and its keys, in the order of the nodes.
    pub storage: Vec<(NodeName, KeyRange)>,
    /// The query processors, the nearest first.
    pub queries: Vec<NodeName>,
}

impl Members {
    /// Those that the cluster has stored, or else these configured ones.
    fn present(&self, network: &Network) -> Self {
        let map = network.map().borrow().clone();
        let Some(stored) = map.members.stored() else {
            return self.clone();
        };
        let replicas = stored.replicas().into_iter();
        let active = replicas.filter(|replica| replica.state == MemberState::Active);
        Self {
            journals: self.journals.clone(),
            storage: active.map(|replica| (replica.node, replica.keys)).collect(),
            queries: network.nearest(Role::Query, &self.queries),
        }
    }
}
