//! Prepares for the streams that follow a split or merge while these are still opening, so that the
//! interrupted transactions need no further round trips. Safety depends on none of it.

use std::time::Duration;

use meridian_rpc::network::links::Fitness;
use meridian_types::{CommitToken, Epoch, RangeMap, StreamId, TxnId};
use tokio::time::Instant;

use crate::processor::Processor;

/// Later, the commits have asked the retired streams themselves.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(500);

impl Processor {
    /// Runs as long as the range map can change.
    pub(crate) async fn follow_range_changes(&self) {
        let mut maps = self.owners.map_changes();
        let mut before = maps.borrow_and_update().clone();
        while maps.changed().await.is_ok() {
            let map = maps.borrow_and_update().clone();
            let mut retired = Vec::new();
            for change in &before.reshaping.pending {
                let is_used = change
                    .sources
                    .iter()
                    .any(|source| self.owners.known(*source).is_some());
                if is_used && change.sources.iter().all(|source| map.is_retired(*source)) {
                    retired.extend(change.sources.iter().copied());
                    for target in &change.targets {
                        self.expect_first_owner(&map, target.stream);
                    }
                }
            }
            self.learn_newest_ids(&map, retired).await;
            before = map;
        }
    }

    /// The first candidate opens a new stream unasked, and holds its requests until it serves.
    fn expect_first_owner(&self, map: &RangeMap, stream: StreamId) {
        if let Some(heir) = map.candidates(stream).first()
            && self.env.network.links().fitness(heir) == Fitness::Steady
            && self.owners.known(stream).is_none()
        {
            self.owners.learn(stream, &heir.0, Epoch(1));
        }
    }

    /// The answer to any search names a retired stream's newest id, which spares all later
    /// transactions their own search (R22).
    async fn learn_newest_ids(&self, map: &RangeMap, retired: Vec<StreamId>) {
        let token = CommitToken {
            txn: TxnId(uuid::Uuid::max()),
            start: self.env.clock.now().latest,
            home: None,
        };
        let deadline = Instant::now() + SEARCH_TIMEOUT;
        if let Err(error) = self.search_streams(map, retired, &token, deadline).await {
            tracing::debug!(%error, "the newest ids of retired streams are not known");
        }
    }
}
