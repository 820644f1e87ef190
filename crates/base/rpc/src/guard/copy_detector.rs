//! Detects callers that belong to a copy of the cluster which was started with the original's ids.
//!
//! The nodes of the copy and of the original have the same names. If both configurations share an
//! address, nodes of one call nodes of the other and would write into its journal. Then two
//! processes use one name, which the called node can detect:
//!
//! ```text
//! caller says "adjudicator-1 at B"    this node's configuration has it at A    ── ask the process at A for its status
//!     it says that it is at B         one process, its address spelled differently ── serve
//!     it says that it is at A         two processes                                ── refuse
//!     nothing answers at A            the node moved or is restarting              ── serve after ABSENCE
//! ```
//!
//! Caveat: this distinguishes a copy from a moved node only while the original runs. Only an
//! identity of its own (`meridian init --new-identity`) reliably separates a copy.

use std::collections::BTreeMap;
use std::time::Duration;

use http::HeaderMap;
use meridian_types::NodeName;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{ADDRESS, Identity, NODE};
use crate::error::KvError;
use crate::network::Network;
use crate::timeout::answer_within;
use crate::v1::NodeStatusRequest;
use crate::v1::node_client::NodeClient;

/// How long the node at the configured address may take to answer. The caller waits for it.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the configured address must be silent before another address is accepted. Longer than a
/// restart of a cluster, so that a restarting node does not lose its name to another process.
const ABSENCE: Duration = Duration::from_secs(30);
/// How long a result is kept. A refusal ends soon after one of the two processes was stopped.
const REFUSED_FOR: Duration = Duration::from_secs(1);
const SERVED_FOR: Duration = Duration::from_secs(60);
/// Bounds the memory that callers can fill.
const MAX_KNOWN: usize = 1_000;

/// A caller whose address differs from this node's configuration.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Caller {
    name: NodeName,
    address: String,
}

/// Compares the addresses of callers with the configuration, and remembers the result for those
/// that differ.
pub struct CopyDetector {
    network: Network,
    addresses: BTreeMap<NodeName, String>,
    known: Mutex<BTreeMap<Caller, Finding>>,
}

#[derive(Clone, Copy)]
struct Finding {
    verdict: Verdict,
    until: Instant,
    /// Since when nothing has answered at the configured address.
    absent_since: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// The caller is the configured node.
    Genuine,
    /// Another process uses its name.
    Copy,
    /// The configured node may still return to its address.
    Undecided,
}

impl CopyDetector {
    /// `network` must not send an address (see [`Network::with_caller_address`]): otherwise the
    /// node that is asked for its status would ask back.
    pub fn new(network: Network, addresses: BTreeMap<NodeName, String>) -> Self {
        Self {
            network,
            addresses,
            known: Mutex::default(),
        }
    }

    fn address(&self, node: &NodeName) -> Option<String> {
        let configured = self.addresses.get(node).cloned();
        configured.or_else(|| self.network.stored_address(node))
    }

    /// The caller, if it is a known node that calls from another address than configured.
    pub(super) fn moved_caller(&self, headers: &HeaderMap) -> Option<Caller> {
        let text = |name| headers.get(name)?.to_str().ok();
        let (name, address) = (text(NODE)?, text(ADDRESS)?);
        let name = NodeName::from(name);
        (self.address(&name)? != address).then(|| Caller {
            name,
            address: address.to_owned(),
        })
    }

    /// Returns an error if another process uses the caller's name, or may use it.
    pub(super) async fn check(&self, ours: &Identity, caller: Caller) -> Result<(), KvError> {
        let verdict = self.verdict(ours, &caller).await;
        let Caller { name, address } = caller;
        let configured = self.address(&name).unwrap_or_default();
        match verdict {
            Verdict::Genuine => Ok(()),
            Verdict::Copy => Err(KvError::WrongCluster {
                node: ours.node.to_string(),
                ours: ours.cluster.to_string(),
                theirs: format!(
                    "a copy of it with the same id: {name} runs at {configured} and at {address}. Stop the copy and give it its own identity with \
                     `meridian init --new-identity`"
                ),
            }),
            Verdict::Undecided => Err(KvError::unavailable(format!(
                "{name} calls from {address}, but the configuration of {} has it at {configured}, where nothing answers. If it has moved, its calls are accepted in \
                 {} s, or at once when {} is restarted with the new address",
                ours.node,
                ABSENCE.as_secs(),
                ours.node
            ))),
        }
    }

    async fn verdict(&self, ours: &Identity, caller: &Caller) -> Verdict {
        let before = self.known(caller);
        if let Some(known) = before.filter(|known| Instant::now() < known.until) {
            return known.verdict;
        }
        let at = self.configured_node(ours, caller).await;
        let now = Instant::now();
        let absent_since = match (&at, before) {
            (None, Some(known)) => known.absent_since,
            _ => now,
        };
        let verdict = match at {
            Some(address) if address == caller.address => Verdict::Genuine,
            Some(_) => Verdict::Copy,
            None if now.duration_since(absent_since) >= ABSENCE => Verdict::Genuine,
            None => Verdict::Undecided,
        };
        let lasts = match verdict {
            Verdict::Genuine => SERVED_FOR,
            Verdict::Copy | Verdict::Undecided => REFUSED_FOR,
        };
        let known = Finding {
            verdict,
            until: now + lasts,
            absent_since,
        };
        self.remember(caller.clone(), known);
        verdict
    }

    fn known(&self, caller: &Caller) -> Option<Finding> {
        let known = self.known.lock();
        known.get(caller).copied()
    }

    fn remember(&self, caller: Caller, found: Finding) {
        let mut known = self.known.lock();
        if known.len() >= MAX_KNOWN {
            known.clear();
        }
        known.insert(caller, found);
    }

    /// Asks the process at the caller's configured address where it is. `None` if it does not
    /// answer or is another node.
    async fn configured_node(&self, ours: &Identity, caller: &Caller) -> Option<String> {
        let mut node = NodeClient::new(self.network.transport(&caller.name));
        let status = answer_within(STATUS_TIMEOUT, &caller.name, node.status(NodeStatusRequest {})).await?;
        let is_meant = status.node == caller.name.0 && status.cluster_id == ours.cluster.to_string();
        is_meant.then_some(status.address)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use meridian_types::ClusterId;
    use tonic::service::Routes;
    use tonic::{Request, Response, Status};
    use uuid::Uuid;

    use super::*;
    use crate::network::{LocalNodes, TcpDialer};
    use crate::v1::NodeStatus;
    use crate::v1::node_server::{Node, NodeServer};

    /// Answers with this address and this cluster id.
    struct FakeNode(&'static str, String);

    #[tonic::async_trait]
    impl Node for FakeNode {
        async fn status(&self, _: Request<NodeStatusRequest>) -> Result<Response<NodeStatus>, Status> {
            Ok(Response::new(NodeStatus {
                node: "n2".to_owned(),
                address: self.0.to_owned(),
                cluster_id: self.1.clone(),
                ..NodeStatus::default()
            }))
        }
    }

    fn identity(node: &str) -> Identity {
        Identity {
            cluster: ClusterId(Uuid::from_u128(1)),
            node: node.into(),
            region: String::new(),
        }
    }

    /// Simulates calls from n2 to n1, whose configuration has n2 at the address `old`.
    struct Fixture {
        nodes: LocalNodes,
        copy_detector: CopyDetector,
    }

    impl Fixture {
        fn new() -> Self {
            let nodes = LocalNodes::default();
            let network = Network::new(&identity("n1"), nodes.clone(), Arc::new(TcpDialer::default()));
            let addresses = BTreeMap::from([("n2".into(), "old".to_owned())]);
            let copy_detector = CopyDetector::new(network, addresses);
            Self { nodes, copy_detector }
        }

        fn answers(&self, address: &'static str) {
            let status = FakeNode(address, identity("n2").cluster.to_string());
            self.nodes
                .register("n2".into(), Routes::new(NodeServer::new(status)));
        }

        async fn call(&self, address: &str) -> Result<(), KvError> {
            let mut headers = identity("n2").headers();
            headers.insert(ADDRESS, address.parse().unwrap());
            match self.copy_detector.moved_caller(&headers) {
                Some(caller) => self.copy_detector.check(&identity("n1"), caller).await,
                None => Ok(()),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_configured_node_is_served_even_if_it_spells_its_address_differently() {
        let asked = Fixture::new();
        assert_eq!(asked.call("old").await, Ok(()), "no node is asked");
        asked.answers("new");
        assert_eq!(asked.call("new").await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_second_process_with_the_same_name_is_refused_even_while_the_first_restarts() {
        let asked = Fixture::new();
        asked.answers("old");
        let refused = asked.call("new").await.unwrap_err();
        assert!(matches!(refused, KvError::WrongCluster { .. }), "{refused}");
        assert!(
            refused.to_string().contains("n2 runs at old and at new"),
            "{refused}"
        );
        asked.nodes.remove(&"n2".into());
        for _ in 0..10 {
            tokio::time::sleep(ABSENCE / 20).await;
            assert!(asked.call("new").await.is_err());
        }
        asked.answers("old");
        tokio::time::sleep(REFUSED_FOR).await;
        assert!(matches!(
            asked.call("new").await,
            Err(KvError::WrongCluster { .. })
        ));
    }

    #[tokio::test(start_paused = true)]
    async fn a_moved_node_is_served_after_a_while() {
        let asked = Fixture::new();
        let refused = asked.call("new").await.unwrap_err();
        assert!(refused.is_retryable(), "{refused}");
        tokio::time::sleep(ABSENCE).await;
        assert_eq!(asked.call("new").await, Ok(()));
    }
}
