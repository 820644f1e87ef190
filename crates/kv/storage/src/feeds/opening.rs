//! Opens a feed, after checking that the journal node continues from what was applied.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_rpc::KvError;
use meridian_rpc::direct::{self, Messages};
use meridian_rpc::internal::{FeedBatch, FeedRequest, FeedStart, StateResponse, StreamState};
use meridian_rpc::journals::journal_client;
use meridian_types::{LogBase, Lsn, NodeName, StreamId};
use tokio::time::timeout;
use tonic::Status;

use super::selection::FeedSelector;
use super::{FeedEnd, Restore};
use crate::history::JournalHistory;
use crate::restore::TrimmedStream;
use crate::store::Progress;

/// The timeout for opening a feed.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// One attempt to open a feed.
pub(super) struct Opening {
    pub group: FeedSelector,
    pub journal: NodeName,
    /// The last accepted entry of each stream of the group.
    pub applied: BTreeMap<StreamId, Progress>,
    /// `None` if the streams come straight from other open feeds.
    pub history: Option<JournalHistory>,
    /// Whether a node that is being rebuilt will do.
    pub takes_any: bool,
}

impl Opening {
    pub async fn open(self) -> Result<Messages<FeedBatch>, FeedEnd> {
        if let Some(history) = &self.history {
            self.check(history).await?;
        }
        let (shared, subscription) = (&self.group.shared, &self.group.subscription);
        let start = |stream: &StreamId| FeedStart {
            stream: stream.0,
            after_lsn: self.lsn(*stream).0,
        };
        let request = FeedRequest {
            subscriber: shared.node.to_string(),
            streams: subscription.streams.iter().map(start).collect(),
            is_partial: subscription.is_partial,
            filter: subscription.filter.clone(),
        };
        let mut client = journal_client(&self.group.network, &self.journal);
        match timeout(OPEN_TIMEOUT, client.feed(direct::subscription(request))).await {
            Ok(Ok(feed)) => Ok(direct::replies(feed)),
            Ok(Err(status)) => Err(FeedEnd::Broken(describe(&status))),
            Err(_) => Err(FeedEnd::Broken(format!(
                "did not open the feed in {OPEN_TIMEOUT:?}"
            ))),
        }
    }

    async fn check(&self, history: &JournalHistory) -> Result<(), FeedEnd> {
        let state = self.group.race().state(&self.journal).await;
        let state = state.ok_or_else(FeedEnd::no_answer)?;
        if state.rejoining && !self.takes_any {
            return Err(FeedEnd::Broken("it is being rebuilt".to_owned()));
        }
        let map = self.group.shared.owners.map();
        let trimmed = history.check_feed(&self.journal, &self.applied, &map).await?;
        // A feed says this too, but another feed or an owner may have closed a range by then.
        let trimmed = trimmed.or_else(|| self.trimmed(&state));
        trimmed.map_or(Ok(()), |trimmed| Err(FeedEnd::Restore(Restore::Trimmed(trimmed))))
    }

    /// A stream whose next entry is trimmed, also if nothing of it was applied.
    fn trimmed(&self, state: &StateResponse) -> Option<TrimmedStream> {
        let trimmed = |state: &StreamState| {
            let (stream, base) = (StreamId(state.stream), LogBase::from(state.base?).position);
            let is_followed = self.group.subscription.streams.contains(&stream);
            (is_followed && base.lsn > self.lsn(stream)).then_some(TrimmedStream { stream, base })
        };
        state.streams.iter().find_map(trimmed)
    }

    fn lsn(&self, stream: StreamId) -> Lsn {
        self.applied.get(&stream).map_or(Lsn(0), |at| at.position.lsn)
    }
}

pub(super) fn describe(status: &Status) -> String {
    KvError::from_status(status).map_or_else(|| status.to_string(), |error| error.to_string())
}
