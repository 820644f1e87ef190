//! Chooses the node of a journal group whose feed is followed: the nearest one that keeps up.
//!
//! While reads wait, or the end of a retired stream is missing, the followed node has to
//! [race](meridian_rpc::journals::race) the others. It may be slow, be cut off from an owner, or
//! have a stalled disk. The node returns to a nearer one when that keeps up again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::Network;
use meridian_rpc::journals::race::{Lsns, Race};
use meridian_rpc::network::links::Fitness;
use meridian_types::{NodeName, RangeId, Timestamp};
use tokio::time::sleep;

use super::subscription::Subscription;
use crate::shared::Shared;

/// The margin of a race is this part of `feed_quiet_ms`.
const MARGIN_PART: u32 = 10;

/// Compares the nodes of a group with one another and with this node.
#[derive(Clone)]
pub(super) struct FeedSelector {
    pub shared: Arc<Shared>,
    pub network: Network,
    pub subscription: Arc<Subscription>,
}

impl FeedSelector {
    /// Waits until a nearer journal node keeps up with the followed one, and returns its index.
    /// Checks every `pause`.
    pub async fn wait_for_nearer(&self, followed: &NodeName, pause: Duration) -> usize {
        let journals = &self.subscription.journals;
        let Some(index @ 1..) = journals.iter().position(|journal| journal == followed) else {
            return std::future::pending().await;
        };
        let race = self.race();
        loop {
            sleep(pause).await;
            for (nearer, journal) in journals.iter().enumerate().take(index) {
                if race.keeps_up(journal, followed, &self.applied()).await {
                    return nearer;
                }
            }
        }
    }

    /// Waits until another journal node is clearly faster than the followed one, and returns its
    /// index.
    pub async fn wait_for_faster(&self, followed: &NodeName) -> usize {
        let race = self.race();
        loop {
            self.network.activity().sleep(self.quiet()).await;
            if self.is_suspect(followed, race.margin).await
                && let Some(other) = race
                    .faster(followed, &self.subscription.journals, &self.applied())
                    .await
            {
                return other;
            }
        }
    }

    pub fn race(&self) -> Race {
        Race {
            network: self.network.clone(),
            streams: self.subscription.streams.clone(),
            margin: self.quiet() / MARGIN_PART,
        }
    }

    fn quiet(&self) -> Duration {
        Duration::from_millis(self.shared.config.feed_quiet_ms)
    }

    fn applied(&self) -> Lsns {
        let mut applied = self.shared.applied();
        applied.retain(|stream, _| self.subscription.has(*stream));
        applied
    }

    /// Whether a race is worth its messages. Reads need not wait for a slow node: the automatic
    /// lead (R16) may make commits wait instead. So its fitness counts too.
    async fn is_suspect(&self, followed: &NodeName, margin: Duration) -> bool {
        if self.lacks_an_end() || self.network.links().fitness(followed) != Fitness::Steady {
            return true;
        }
        let awaited = self.awaited();
        if awaited.is_empty() {
            return false;
        }
        sleep(margin).await;
        awaited
            .into_iter()
            .any(|(range, at)| self.shared.closed(range) < at)
    }

    /// The closed timestamps that reads wait for.
    fn awaited(&self) -> BTreeMap<RangeId, Timestamp> {
        let open = self.shared.wanted.open(&self.shared.closed.borrow());
        open.into_iter()
            .map(|(range, wanted)| (range, wanted.at))
            .collect()
    }

    fn lacks_an_end(&self) -> bool {
        let map = self.shared.owners.map();
        let mut retired = map.reshaping.retired.iter();
        retired.any(|(stream, retired)| {
            self.subscription.has(*stream) && self.shared.applied_of(*stream) < retired.last
        })
    }
}
