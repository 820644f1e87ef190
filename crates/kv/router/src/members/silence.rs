//! Failure detection: tells nodes that stay dead from those that only restart, and chooses the
//! router that acts on it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use meridian_types::Role;
use tokio::time::Instant;

use crate::admin::ask;
use crate::router::Router;

/// Since when something has held without a break.
pub(crate) struct Since<K>(BTreeMap<K, Instant>);

impl<K: Ord + Clone> Since<K> {
    pub(crate) fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Notes for what it holds now, and returns for what it has held that long.
    pub(crate) fn lasting(
        &mut self,
        keys: impl Iterator<Item = K>,
        length: Duration,
        now: Instant,
    ) -> BTreeSet<K> {
        let since = keys.map(|key| (self.0.get(&key).copied().unwrap_or(now), key));
        self.0 = since.map(|(since, key)| (key, since)).collect();
        let old = self
            .0
            .iter()
            .filter(|(_, since)| now.saturating_duration_since(**since) >= length);
        old.map(|(key, _)| key.clone()).collect()
    }
}

/// Whether this is the first active router that answers. Two may act concurrently without harm, but
/// they would undo each other's changes if they reach different nodes.
pub(crate) async fn acts(router: &Arc<Router>) -> bool {
    let members = router.members();
    for other in members.serving(Role::Router) {
        if other.name == *router.env.network.node() {
            return true;
        }
        let status = ask(router.clone(), other.clone(), &[Role::Router]).await;
        if status.unreachable.is_empty() {
            return false;
        }
    }
    false
}
