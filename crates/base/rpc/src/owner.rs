//! Finds the owner of a stream: a cache that follows redirects.
//!
//! The cached owner is a hint. If it is wrong, the call is refused with the name of the current
//! owner; safety does not depend on it.

mod search;

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_types::{Epoch, NodeName, RangeMap, StreamId};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::error::{KvError, KvResult};
use crate::network::Network;
use search::NotFound;

/// A stream's owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The adjudicator.
    pub node: NodeName,
    /// Its epoch.
    pub epoch: Epoch,
}

/// The known owners by stream. Cheap to clone: all clones share the cache.
#[derive(Clone)]
pub struct Owners {
    network: Network,
    map: watch::Receiver<Arc<RangeMap>>,
    known: Arc<Mutex<BTreeMap<StreamId, Owner>>>,
}

impl Owners {
    /// Creates an empty cache.
    pub fn new(network: Network, map: watch::Receiver<Arc<RangeMap>>) -> Self {
        Self {
            network,
            map,
            known: Arc::default(),
        }
    }

    /// The current range map.
    pub fn map(&self) -> Arc<RangeMap> {
        self.map.borrow().clone()
    }

    /// A receiver that wakes when the range map changes.
    pub fn map_changes(&self) -> watch::Receiver<Arc<RangeMap>> {
        self.map.clone()
    }

    /// Returns the cached owner, or asks the stream's candidates. Fails with `Unavailable` if none
    /// of them names an owner; the caller has then sent nothing.
    pub async fn owner(&self, stream: StreamId) -> KvResult<Owner> {
        if let Some(owner) = self.known(stream) {
            return Ok(owner);
        }
        let candidates = self.fittest_first(stream);
        // Boxed because the owner is nearly always known.
        match Box::pin(search::find(&self.network, stream, &candidates)).await {
            Ok(found) => {
                self.learn(stream, &found.node.0, found.epoch);
                // Another call may have learned of a later owner meanwhile.
                Ok(self.known(stream).unwrap_or(found))
            }
            Err(NotFound { why, retry_after }) => {
                tracing::debug!(%stream, %why, "no owner was found");
                let what = format!("no owner of stream {stream} was found ({why})");
                let unavailable = KvError::unavailable(what.clone());
                Err(
                    retry_after.map_or(unavailable, |retry_after| KvError::Unavailable {
                        what,
                        retry_after,
                    }),
                )
            }
        }
    }

    /// The stream's candidates. Within an `async fn`, calling crates would compile the sort again.
    fn fittest_first(&self, stream: StreamId) -> Vec<NodeName> {
        let mut candidates = self.map().candidates(stream);
        candidates.sort_by_cached_key(|node| self.network.links().fitness(node));
        candidates
    }

    /// Asks the stream's candidates even if an owner is cached, so that one of them opens it.
    pub async fn find_again(&self, stream: StreamId) -> KvResult<Owner> {
        if let Some(owner) = self.known(stream) {
            self.forget(stream, owner.epoch);
        }
        self.owner(stream).await
    }

    /// Records the owner that a refusal named. Ignores an older epoch than the known one; an empty
    /// name removes the entry.
    pub fn learn(&self, stream: StreamId, node: &str, epoch: Epoch) {
        let mut known = self.known.lock();
        if node.is_empty() {
            known.remove(&stream);
        } else if known.get(&stream).is_none_or(|owner| owner.epoch <= epoch) {
            known.insert(
                stream,
                Owner {
                    node: node.into(),
                    epoch,
                },
            );
        }
    }

    /// Removes an owner that did not answer, unless a newer one is known.
    pub fn forget(&self, stream: StreamId, epoch: Epoch) {
        let mut known = self.known.lock();
        if known.get(&stream).is_some_and(|owner| owner.epoch <= epoch) {
            known.remove(&stream);
        }
    }

    /// The cached owner, unless it has failed (R39). Asks no other node.
    pub fn known(&self, stream: StreamId) -> Option<Owner> {
        self.known
            .lock()
            .get(&stream)
            .filter(|owner| !self.network.links().has_failed(&owner.node))
            .cloned()
    }
}

#[cfg(test)]
mod tests;
