//! Chooses the node of a journal group whose feed is followed: the nearest one that keeps up.
//!
//! The node returns to a nearer journal node when that one holds everything that is applied here.
//! It leaves the current one when reads wait for entries that another journal node has and the
//! current one lacks, for example because it is cut off from an owner or its replaced disk is being
//! rebuilt. The same holds for the end of a retired stream, which every later read needs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use meridian_rpc::Network;
use meridian_rpc::internal::journal_client::JournalClient;
use meridian_rpc::internal::{StateRequest, StateResponse};
use meridian_types::{Lsn, NodeName, RangeId, StreamId, Timestamp};
use tokio::time::{sleep, timeout};

use super::subscription::Subscription;
use crate::shared::Shared;

/// The timeout of a state request to a journal node.
const STATE_TIMEOUT: Duration = Duration::from_secs(2);

/// Compares the nodes of a group with one another and with this node.
#[derive(Clone)]
pub(super) struct FeedSelector {
    pub shared: Arc<Shared>,
    pub network: Network,
    pub subscription: Arc<Subscription>,
}

/// The last committed entry of each stream.
type Committed = BTreeMap<StreamId, Lsn>;

impl FeedSelector {
    /// Waits until a nearer journal node than the one at `index` has everything that is applied
    /// here, and returns its index. Checks every `pause`.
    pub async fn wait_for_nearer(self, index: usize, pause: Duration) -> usize {
        if index == 0 {
            return std::future::pending().await;
        }
        loop {
            sleep(pause).await;
            for (nearer, journal) in self.subscription.journals.iter().enumerate().take(index) {
                let mut applied = self.shared.applied();
                applied.retain(|stream, _| self.subscription.has(*stream));
                if let Some(committed) = self.committed(journal).await
                    && !is_ahead(&applied, &committed)
                {
                    return nearer;
                }
            }
        }
    }

    /// Waits until another journal node has had entries that reads here wait for, for longer than a
    /// normal delay, while the one at `index` lacks them. Returns the index of the other node.
    pub async fn wait_for_one_ahead(self, index: usize) -> usize {
        let quiet = Duration::from_millis(self.shared.config.feed_quiet_ms);
        loop {
            let before = self.waiting();
            sleep(quiet).await;
            if !self.is_stuck(&before) {
                continue;
            }
            let others: Vec<_> = (0..self.subscription.journals.len())
                .filter(|other| *other != index)
                .collect();
            let asked = others
                .iter()
                .filter_map(|other| self.subscription.journals.get(*other));
            let committed = join_all(asked.map(|journal| self.committed(journal))).await;
            let applied = self.shared.applied();
            let further = others.into_iter().zip(committed).find_map(|(other, committed)| {
                let committed = committed?;
                is_ahead(&committed, &applied).then_some((other, committed))
            });
            let Some((other, committed)) = further else {
                continue;
            };
            // Wait once more: a delay between regions is normal.
            sleep(quiet).await;
            if !self.is_stuck(&before) || !is_ahead(&committed, &self.shared.applied()) {
                continue;
            }
            // Stay with a journal node that has the entries and only sends them slowly.
            let present = match self.subscription.journals.get(index) {
                Some(journal) => self.committed(journal).await,
                None => None,
            };
            if present.is_none_or(|present| is_ahead(&committed, &present)) {
                return other;
            }
        }
    }

    /// The ranges that reads wait for, with their closed timestamps.
    fn waiting(&self) -> BTreeMap<RangeId, Timestamp> {
        let closed = self.shared.closed.borrow();
        let open = self.shared.wanted.open(&closed);
        open.into_keys()
            .map(|range| (range, closed.closed(range)))
            .collect()
    }

    /// Whether reads still wait for one of these ranges and its closed timestamp has not risen, or
    /// the end of a retired stream is missing.
    fn is_stuck(&self, before: &BTreeMap<RangeId, Timestamp>) -> bool {
        let now = self.waiting();
        let is_stuck = |(range, closed): (&RangeId, &Timestamp)| now.get(range) == Some(closed);
        before.iter().any(is_stuck) || self.lacks_an_end()
    }

    fn lacks_an_end(&self) -> bool {
        let map = self.shared.owners.map();
        let mut retired = map.reshaping.retired.iter();
        retired.any(|(stream, retired)| {
            self.subscription.has(*stream) && self.shared.applied_of(*stream) < retired.last
        })
    }

    /// The journal node's committed entries. `None` if it does not answer or is being rebuilt.
    async fn committed(&self, journal: &NodeName) -> Option<Committed> {
        let state = self.state(journal).await.filter(|state| !state.rejoining)?;
        let streams = state.streams.into_iter();
        Some(
            streams
                .map(|state| (StreamId(state.stream), Lsn(state.committed_lsn)))
                .collect(),
        )
    }

    /// The state of the group's streams at one of its nodes. `None` if it does not answer.
    pub async fn state(&self, journal: &NodeName) -> Option<StateResponse> {
        let request = StateRequest {
            streams: self.subscription.streams.iter().map(|stream| stream.0).collect(),
            ..StateRequest::default()
        };
        let mut client = JournalClient::new(self.network.transport(journal));
        let answer = timeout(STATE_TIMEOUT, client.state(request)).await;
        Some(answer.ok()?.ok()?.into_inner())
    }
}

/// Whether `one` has more entries than `other` in any stream.
fn is_ahead(one: &Committed, other: &Committed) -> bool {
    let mut streams = one.iter();
    streams.any(|(stream, lsn)| *lsn > other.get(stream).copied().unwrap_or_default())
}
