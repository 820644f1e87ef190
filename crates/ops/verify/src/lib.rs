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
//! | `lost_commits` | reads the alarms of the journal nodes, and serves the call that dismisses one |
//! | `finding` | what they report |
//!
//! A violation names its rule, and the nodes that hold the fault:
//!
//! | check | rule | what must hold | the nodes named |
//! |---|---|---|---|
//! | journal | `journal-copy` | all journal nodes have the same committed entries (I8) | those outside the majority, or else all |
//! | | `lost-commits` | no journal node holds commits that the cluster has lost (I7) | the one that holds them |
//! | | `conflict` | no other commit has written a commit's keys since its start (I2) | the owner of its stream |
//! | | `commit-order`, `epoch-order` | commit timestamps rise and lie after the start (I3, R2); epochs never fall | the same |
//! | | `applied-twice`, `record` | a transaction commits once (I9), and its record can be read | the same |
//! | storage | `replica` | all storage nodes of a key have the same version at one timestamp | those outside the majority, or else all |
//! | sql | `index` | each row has its entries, and each entry its row. While an index is built: the rows that the builder has passed | the storage nodes that hold the fault |
//! | | `row`, `primary-key` | each row can be read, with its large values, and lies under its key | the same |
//! | | `not-null`, `check`, `domain`, `unique`, `foreign-key`, `exclusion` | the constraint, unless it is `NOT VALID` | the same |
//! | | `partition` | each row of a partition lies within its bounds | the same |
//!
//! Invariant: a check writes nothing, and whatever it leaves out becomes a finding.
#![forbid(unsafe_code)]
#![expect(
    clippy::result_large_err,
    reason = "a finding is rare, and follows a call over the network"
)]

mod finding;
mod journal;
mod lost_commits;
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
