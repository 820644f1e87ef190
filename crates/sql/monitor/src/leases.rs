//! Asks the other SQL nodes to vouch for their liveness leases, which wakes no range.

use futures::future::join_all;
use serde::{Deserialize, Serialize};

use super::gather::encode;
use super::{Monitor, Question};

/// Asks a node for the number of the lease that it keeps.
#[derive(Serialize, Deserialize)]
pub(super) struct Vouch {}

impl Question for Vouch {
    const TOPIC: &'static str = "liveness lease";
    type Answer = Option<u64>;

    fn answer(self, node: &Monitor) -> Option<u64> {
        node.liveness.get()?.vouch()
    }
}

impl Monitor {
    /// The leases for which other nodes vouch now.
    pub async fn vouched_leases(&self) -> Vec<u64> {
        let (Some(peers), Ok(question)) = (&self.peers, encode(&Vouch {})) else {
            return Vec::new();
        };
        let (others, mut calls) = (peers.others(), Vec::new());
        for peer in &others {
            calls.push(peers.ask(peer, question.clone()));
        }
        let replies = join_all(calls).await.into_iter().flatten();
        let answers = replies.flat_map(|reply| serde_json::from_slice::<Result<Option<u64>, String>>(&reply));
        answers.flatten().flatten().collect()
    }
}
