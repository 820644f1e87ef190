//! Limits the watches of a call and of the node, so that one client cannot use up everything.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_rpc::error::{KvResult, check_limit};
use meridian_rpc::{KvError, fair};

use super::feed::Feed;
use crate::client::ClientUsage;

const MAX_OF_CALL: usize = 10_000;
/// Each call counts as one more watch.
const MAX_OF_NODE: usize = 50_000;
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// What one call counts for.
pub(super) struct Quota {
    feed: Arc<Feed>,
    client: Arc<ClientUsage>,
    held: usize,
}

impl Quota {
    pub fn new(feed: Arc<Feed>, client: Arc<ClientUsage>) -> KvResult<Self> {
        let mut quota = Self {
            feed,
            client,
            held: 0,
        };
        quota.grow()?;
        Ok(quota)
    }

    /// Counts one more watch.
    pub fn grow(&mut self) -> KvResult<()> {
        check_limit("the number of watches in one call", self.held, MAX_OF_CALL)?;
        let free = MAX_OF_NODE.saturating_sub(self.feed.open_watches());
        let own = self.client.watches.load(Ordering::Relaxed) + 1;
        if free == 0 || !fair::leaves_room(MAX_OF_NODE, free, own) {
            let what =
                format!("this node serves at most {MAX_OF_NODE} watches, and leaves some for other clients");
            return Err(KvError::overloaded(what, RETRY_AFTER));
        }
        self.held += 1;
        self.feed.open.fetch_add(1, Ordering::Relaxed);
        self.client.watches.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Gives back what this many watches do not need.
    pub fn shrink_to(&mut self, watches: usize) {
        self.release(self.held.saturating_sub(watches + 1));
    }

    fn release(&mut self, count: usize) {
        if count > 0 {
            self.held -= count;
            self.feed.open.fetch_sub(count, Ordering::Relaxed);
            self.client.watches.fetch_sub(count, Ordering::Relaxed);
        }
    }
}

impl Drop for Quota {
    fn drop(&mut self) {
        self.release(self.held);
    }
}
