//! Follows journal nodes to learn which entries are committed.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::TryStreamExt;
use meridian_types::{NodeName, Position, StreamId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;
use tonic::Status;

use super::CommittedWatch;
use crate::backoff::Backoff;
use crate::direct::{self, Messages};
use crate::internal::{WatchBatch, WatchRequest};
use crate::journals::journal_client;
use crate::journals::race::{Lsns, MARGIN, Race};
use crate::network::Network;
use crate::timeout::in_time;

/// How long a journal node may take to start answering.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// How often the nearest node is tried again while the follower reads from another one.
const NEAREST_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// After waiting this long for the nearest journal node, ask the others too. Longer than most
/// commits take.
const LONG_WAIT: Duration = Duration::from_millis(300);

/// Reads committed positions from one node of a journal group at a time, the nearest if possible.
pub(super) struct Follower {
    pub(super) network: Network,
    pub(super) watch: CommittedWatch,
    /// The nearest first.
    pub(super) journals: Vec<NodeName>,
    /// Sorted. Empty: all streams.
    pub(super) streams: Vec<StreamId>,
}

/// Why the follower stops reading from a node.
enum FollowEnd {
    Broke(String),
    /// Another node is better: either the nearest has caught up, or this one is behind. Holds its
    /// index in the list.
    SwitchTo(usize, Messages<WatchBatch>),
}

impl Follower {
    pub(super) async fn run(self, mut rng: StdRng) {
        let first_pauses = Backoff::half_jitter(FIRST_PAUSE, LONGEST_PAUSE);
        let mut pauses = first_pauses.clone();
        loop {
            for (index, node) in self.journals.iter().enumerate() {
                if let Ok(stream) = self.open(node).await {
                    pauses = first_pauses.clone();
                    self.follow(index, stream, &mut rng).await;
                    // Start again with the nearest node.
                    break;
                }
            }
            tokio::time::sleep(pauses.next(&mut rng)).await;
        }
    }

    async fn open(&self, node: &NodeName) -> Result<Messages<WatchBatch>, Status> {
        let mut client = journal_client(&self.network, node);
        let streams = self.streams.iter().map(|stream| stream.0).collect();
        let call = client.watch(direct::subscription(WatchRequest { streams }));
        let opened = in_time(OPEN_TIMEOUT, call).await.map(direct::replies);
        opened.inspect_err(|status| {
            tracing::debug!(journal = %node, %status, "committed positions: the journal node does not answer");
        })
    }

    /// Reads from a node until its stream breaks. Switches to a node that knows more, and back to
    /// the nearest.
    async fn follow(&self, index: usize, stream: Messages<WatchBatch>, rng: &mut StdRng) {
        let (mut index, mut stream) = (index, stream);
        loop {
            let node = self.journals.get(index).cloned().unwrap_or_default();
            tracing::debug!(journal = %node, "committed positions: following a journal node");
            match self.read_until_switch(index, stream, rng).await {
                FollowEnd::Broke(why) => {
                    tracing::debug!(journal = %node, %why, "committed positions: the stream ended");
                    return;
                }
                FollowEnd::SwitchTo(other, opened) => (index, stream) = (other, opened),
            }
        }
    }

    async fn read_until_switch(
        &self,
        index: usize,
        mut stream: Messages<WatchBatch>,
        rng: &mut StdRng,
    ) -> FollowEnd {
        let nearest = self.nearest_caught_up(index, rng.fork());
        let ahead = self.node_ahead(index, rng);
        tokio::pin!(nearest, ahead);
        loop {
            tokio::select! {
                biased;
                stream = &mut nearest => return FollowEnd::SwitchTo(0, stream),
                (other, stream) = &mut ahead => return FollowEnd::SwitchTo(other, stream),
                batch = stream.try_next() => match batch {
                    Ok(Some(batch)) => self.note(&batch),
                    Ok(None) => return FollowEnd::Broke("it ended the stream".to_owned()),
                    Err(status) => return FollowEnd::Broke(status.to_string()),
                },
            }
        }
    }

    /// Returns the nearest node's stream once that node reports every position that still advances.
    /// Never returns if the follower already reads from the nearest.
    async fn nearest_caught_up(&self, index: usize, mut rng: StdRng) -> Messages<WatchBatch> {
        let Some(nearest) = self.journals.first().filter(|_| index > 0) else {
            return std::future::pending().await;
        };
        loop {
            let before = self.watch.positions();
            tokio::time::sleep(NEAREST_RETRY_INTERVAL.mul_f64(rng.random_range(0.5..=1.0))).await;
            let mut wanted = self.watched(self.watch.positions());
            // An idle stream may be known further here than on a node that has not heard from its
            // owner since. Such streams do not count.
            wanted.retain(|stream, last| before.get(stream) != Some(last));
            if !self.is_outrun(nearest, index, &before).await
                && let Ok(mut stream) = self.open(nearest).await
                && self.reports_all(&mut stream, wanted).await
            {
                return stream;
            }
        }
    }

    /// Returns another node's index and stream once that node reports an entry for which a task has
    /// waited too long.
    async fn node_ahead(&self, index: usize, rng: &mut StdRng) -> (usize, Messages<WatchBatch>) {
        loop {
            self.network.activity().sleep(LONG_WAIT).await;
            if let Some(faster) = self.faster_node(index).await {
                return faster;
            }
            let awaited = || self.watched(self.watch.overdue_since(Instant::now() - LONG_WAIT));
            if awaited().is_empty() {
                continue;
            }
            let others = self.journals.iter().enumerate();
            for (other, node) in others.filter(|(other, _)| *other != index) {
                if let Ok(mut stream) = self.open(node).await
                    && let wanted = awaited()
                    && !wanted.is_empty()
                    && self.reports_any(&mut stream, &wanted).await
                {
                    return (other, stream);
                }
            }
            // The other nodes do not know more: the owner is slow or gone.
            tokio::time::sleep(NEAREST_RETRY_INTERVAL.mul_f64(rng.random_range(0.5..=1.0))).await;
        }
    }

    /// A node that is clearly faster than the one at `index`, if a task waits longer than usual.
    async fn faster_node(&self, index: usize) -> Option<(usize, Messages<WatchBatch>)> {
        let overdue = self.watch.overdue_since(Instant::now() - 2 * MARGIN);
        if self.watched(overdue).is_empty() {
            return None;
        }
        let read = lsns(&self.watch.positions());
        let other = self
            .race()
            .faster(self.journals.get(index)?, &self.journals, &read)
            .await?;
        Some((other, self.open(&self.journals[other]).await.ok()?))
    }

    /// Whether the node at `index` is clearly faster than `node` with what follows `read`.
    async fn is_outrun(&self, node: &NodeName, index: usize, read: &BTreeMap<StreamId, Position>) -> bool {
        let rival = &self.journals[index..=index];
        self.race().faster(node, rival, &lsns(read)).await.is_some()
    }

    fn race(&self) -> Race {
        Race {
            network: self.network.clone(),
            streams: self.streams.clone(),
            margin: MARGIN,
        }
    }

    /// Whether a node reports all of `wanted` in time. Everything it reports is recorded in any
    /// case.
    async fn reports_all(
        &self,
        stream: &mut Messages<WatchBatch>,
        mut wanted: BTreeMap<StreamId, Position>,
    ) -> bool {
        let told = async {
            while !wanted.is_empty() {
                let Ok(Some(batch)) = stream.try_next().await else {
                    return false;
                };
                self.note(&batch);
                wanted.retain(|stream, wanted| !reports(&batch, *stream, *wanted));
            }
            true
        };
        tokio::time::timeout(OPEN_TIMEOUT, told).await.unwrap_or(false)
    }

    /// Whether a node's first batch, which holds everything it knows, reports any of `wanted`.
    async fn reports_any(
        &self,
        stream: &mut Messages<WatchBatch>,
        wanted: &BTreeMap<StreamId, Position>,
    ) -> bool {
        let Ok(Ok(Some(batch))) = tokio::time::timeout(OPEN_TIMEOUT, stream.try_next()).await else {
            return false;
        };
        let is_reported = wanted
            .iter()
            .any(|(stream, wanted)| reports(&batch, *stream, *wanted));
        self.note(&batch);
        is_reported
    }

    /// Leaves out the streams of other groups.
    fn watched(&self, mut positions: BTreeMap<StreamId, Position>) -> BTreeMap<StreamId, Position> {
        positions.retain(|stream, _| self.streams.is_empty() || self.streams.binary_search(stream).is_ok());
        positions
    }

    fn note(&self, batch: &WatchBatch) {
        self.network.activity().note();
        for committed in &batch.committed {
            if let Some(position) = &committed.position {
                self.watch.learn(StreamId(committed.stream), (*position).into());
            }
        }
    }
}

fn lsns(positions: &BTreeMap<StreamId, Position>) -> Lsns {
    positions.iter().map(|(stream, at)| (*stream, at.lsn)).collect()
}

/// Whether the batch says that the stream is committed up to `wanted`.
fn reports(batch: &WatchBatch, stream: StreamId, wanted: Position) -> bool {
    batch.committed.iter().any(|told| {
        let position = told.position.map(Position::from);
        told.stream == stream.0 && position.is_some_and(|position| position >= wanted)
    })
}
