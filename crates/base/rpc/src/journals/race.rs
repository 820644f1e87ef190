//! Finds out which node of a journal group would serve a reader sooner.
//!
//! ```text
//! rival    ── asked ── names its commits
//! subject                 └── margin ── asked ── has lost, unless it names them about as quickly
//! ```
//! A race moves only positions, so each entry still travels once. It notices a late network, a
//! starved process and a stalled disk alike. It has no winner if all nodes are slow, or if the
//! reader itself has a backlog.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use meridian_types::{Lsn, NodeName, StreamId};
use tokio::time::{Instant, sleep, timeout};

use super::journal_client;
use crate::internal::{StateRequest, StateResponse};
use crate::network::Network;
use crate::timeout::answer_within;

/// The usual [`Race::margin`]: far more than a sync takes.
pub const MARGIN: Duration = Duration::from_millis(50);
/// A result must repeat so often, because one slow sync is no reason to change the node.
const ROUNDS: usize = 3;
const STATE_TIMEOUT: Duration = Duration::from_secs(2);

/// The last entry of each stream.
pub type Lsns = BTreeMap<StreamId, Lsn>;

/// Compares journal nodes for one reader.
#[derive(Clone)]
pub struct Race {
    /// The reader's network.
    pub network: Network,
    /// The streams that it reads. Empty: all.
    pub streams: Vec<StreamId>,
    /// By how much a node may be later than another one.
    pub margin: Duration,
}

impl Race {
    /// The index of a node of `group` that is clearly faster than `followed`. `read`: how far the
    /// reader has got.
    pub async fn faster(&self, followed: &NodeName, group: &[NodeName], read: &Lsns) -> Option<usize> {
        let mut races = FuturesUnordered::new();
        for (index, rival) in group.iter().enumerate() {
            if rival != followed {
                races.push(async move { self.outruns(rival, followed, read).await.then_some(index) });
            }
        }
        while let Some(winner) = races.next().await {
            if winner.is_some() {
                return winner;
            }
        }
        None
    }

    /// Whether `nearer` has all that was read, and answers about as quickly as `followed`. It gets
    /// half the margin, so that a reader does not keep changing between two nodes.
    pub async fn keeps_up(&self, nearer: &NodeName, followed: &NodeName, read: &Lsns) -> bool {
        for _ in 0..ROUNDS {
            let began = Instant::now();
            self.state(followed).await;
            if !self.names(nearer, read, began.elapsed() + self.margin / 2).await {
                return false;
            }
        }
        true
    }

    /// The state of the streams at a node. `None` if it does not answer.
    pub async fn state(&self, node: &NodeName) -> Option<StateResponse> {
        let request = StateRequest {
            streams: self.streams.iter().map(|stream| stream.0).collect(),
            ..StateRequest::default()
        };
        let mut client = journal_client(&self.network, node);
        answer_within(STATE_TIMEOUT, node, client.state(request)).await
    }

    async fn outruns(&self, rival: &NodeName, subject: &NodeName, read: &Lsns) -> bool {
        for _ in 0..ROUNDS {
            let began = Instant::now();
            let Some(mut news) = self.committed(rival).await else {
                return false;
            };
            // A node that has restarted may not know how far an idle stream is committed.
            news.retain(|stream, lsn| !reaches(read, *stream, *lsn));
            // A rival with a stalled disk answers quickly, but has nothing to offer.
            if news.is_empty() || self.names(subject, &news, began.elapsed() + self.margin).await {
                return false;
            }
        }
        true
    }

    /// Whether the node, asked after the margin, names these commits within `patience`.
    async fn names(&self, node: &NodeName, wanted: &Lsns, patience: Duration) -> bool {
        sleep(self.margin).await;
        let named = timeout(patience, self.committed(node)).await.ok().flatten();
        named.is_some_and(|named| wanted.iter().all(|(stream, lsn)| reaches(&named, *stream, *lsn)))
    }

    /// `None` if the node does not answer or is being rebuilt.
    async fn committed(&self, node: &NodeName) -> Option<Lsns> {
        let state = self.state(node).await.filter(|state| !state.rejoining)?;
        let streams = state.streams.into_iter();
        Some(
            streams
                .map(|state| (StreamId(state.stream), Lsn(state.committed_lsn)))
                .collect(),
        )
    }
}

fn reaches(lsns: &Lsns, stream: StreamId, lsn: Lsn) -> bool {
    lsn <= lsns.get(&stream).copied().unwrap_or_default()
}
