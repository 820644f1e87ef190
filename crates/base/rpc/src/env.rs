//! The environment of a service: clock, randomness and network. All of it is injected, so that a
//! simulation can replace it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::BoxFuture;
use meridian_clock::SharedClock;
use meridian_types::{NodeName, TxnId};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::network::Network;

/// Points inside services where a simulation can inject faults, for example between deciding and
/// appending or between persisting and acknowledging. A real node has none.
pub trait FaultPoints: Send + Sync + 'static {
    /// Called when a service reaches the named point. The service continues when the returned
    /// future is done.
    fn reached(&self, point: &'static str) -> Option<BoxFuture<'static, ()>>;

    /// Whether the named fault, which the service causes itself, happens now.
    fn happens(&self, _fault: &'static str) -> bool {
        false
    }
}

/// The environment of one node. Cheap to clone.
#[derive(Clone)]
pub struct Env {
    /// This node's name.
    pub node: NodeName,
    /// The node's region.
    pub region: String,
    /// The node's clock.
    pub clock: SharedClock,
    /// Calls to other nodes.
    pub network: Network,
    seed: u64,
    streams: Arc<AtomicU64>,
    fault_points: Option<Arc<dyn FaultPoints>>,
}

impl Env {
    /// Creates a node's environment. All randomness of the node derives from `seed`.
    pub fn new(node: NodeName, region: String, clock: SharedClock, network: Network, seed: u64) -> Self {
        Self {
            node,
            region,
            clock,
            network,
            seed,
            streams: Arc::default(),
            fault_points: None,
        }
    }

    /// The same environment with fault points.
    pub fn with_fault_points(self, points: Arc<dyn FaultPoints>) -> Self {
        Self {
            fault_points: Some(points),
            ..self
        }
    }

    /// Marks a fault point: see [`FaultPoints`]. Costs nothing on a real node.
    pub async fn reached(&self, point: &'static str) {
        if let Some(wait) = self
            .fault_points
            .as_ref()
            .and_then(|points| points.reached(point))
        {
            wait.await;
        }
    }

    /// See [`FaultPoints::happens`]. Never true on a real node.
    pub fn happens(&self, fault: &'static str) -> bool {
        self.fault_points
            .as_ref()
            .is_some_and(|points| points.happens(fault))
    }

    /// A new random generator. Each call returns a different one; runs with the same seed and the
    /// same order of calls get the same ones.
    pub fn rng(&self) -> StdRng {
        let stream = self.streams.fetch_add(1, Ordering::Relaxed);
        // Odd multiplier: distinct streams give distinct seeds.
        StdRng::seed_from_u64(self.seed ^ stream.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    /// Creates a transaction id from the node's clock and randomness.
    pub fn new_txn_id(&self, rng: &mut StdRng) -> TxnId {
        let mut random = [0; 10];
        rng.fill_bytes(&mut random);
        let millis = self.clock.now().latest.0 / 1_000_000;
        TxnId(uuid::Builder::from_unix_timestamp_millis(millis, &random).into_uuid())
    }
}
