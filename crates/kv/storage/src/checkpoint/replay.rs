//! Reads from the journal the changes that were applied and not recorded. The journal has them,
//! because it trims nothing after the checkpoint.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use meridian_rpc::Network;
use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::{ReadRequest, ReadResponse};
use meridian_rpc::journals::{JournalNodes, journal_client};
use meridian_types::{KeyRange, NodeName, Position, RangeMap, StreamId, Timestamp};
use tokio::time::timeout;
use tonic::Status;

use super::Throttle;
use super::changes::{Increment, Positions, increment_bytes, lacks};
use crate::history::JournalHistory;
use crate::intake::add_writes;
use crate::shared::Shared;
use crate::store::{AppliedBatch, Progress};

/// The timeout of one answer of a journal node.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Entries have other keys too. An increment ends after this many times its size was read.
const MAX_READ_FACTOR: usize = 8;

/// The answers to one read.
pub(super) type Answers = BoxStream<'static, Result<ReadResponse, Status>>;

/// The logs of the streams.
pub(super) trait Logs: Send + Sync {
    /// The journal nodes that hold a stream, the nearest first.
    fn holders(&self, map: &RangeMap, stream: StreamId) -> Vec<NodeName>;

    fn read(&self, journal: &NodeName, request: ReadRequest) -> BoxFuture<'static, Result<Answers, Status>>;
}

/// The logs on the journal nodes.
pub(super) struct Journals {
    network: Network,
    nodes: JournalNodes,
}

impl Journals {
    pub fn new(network: Network, configured: Vec<NodeName>) -> Self {
        let nodes = JournalNodes::new(&network, configured);
        Self { network, nodes }
    }

    pub fn of(history: &JournalHistory) -> Self {
        let (network, nodes) = (history.network.clone(), history.journals.clone());
        Self { network, nodes }
    }
}

impl Logs for Journals {
    fn holders(&self, map: &RangeMap, stream: StreamId) -> Vec<NodeName> {
        self.nodes.voters(map, stream)
    }

    fn read(&self, journal: &NodeName, request: ReadRequest) -> BoxFuture<'static, Result<Answers, Status>> {
        let mut client = journal_client(&self.network, journal);
        async move { Ok(client.read(request).await?.into_inner().boxed()) }.boxed()
    }
}

/// Why a read has ended early.
enum Stopped {
    /// Another journal node may have the rest.
    Journal(String),
    /// The journal node does not answer in time.
    Silent,
    /// The entries are not those that the checkpoint and the store were filled with.
    OtherHistory,
}

/// Reads one increment.
pub(super) struct Replay<'a> {
    shared: &'a Shared,
    logs: &'a dyn Logs,
    increment: Increment,
    read_bytes: usize,
    /// The part of the replica's keys that is read while it is restored from several others.
    piece: Option<&'a KeyRange>,
}

impl<'a> Replay<'a> {
    pub fn after(held: Positions, shared: &'a Shared, logs: &'a dyn Logs) -> Self {
        Self {
            shared,
            logs,
            increment: Increment::after(held),
            read_bytes: 0,
            piece: None,
        }
    }

    /// Reads only these keys, and needs no feed.
    pub fn of_piece(self, keys: &'a KeyRange) -> Self {
        let piece = Some(keys);
        Self { piece, ..self }
    }

    /// Reads towards these positions, as far as the journal nodes answer and one increment reaches.
    /// `None` if the journal has other entries.
    pub async fn read(mut self, wanted: &Positions) -> Option<Increment> {
        let map = self.shared.owners.map();
        // Otherwise each stream would wait for them.
        let mut silent = Vec::new();
        for (stream, to) in wanted {
            for journal in self.logs.holders(&map, *stream) {
                if self.is_over() || !lacks(self.increment.progress.get(stream), to) {
                    break;
                }
                if silent.contains(&journal) {
                    continue;
                }
                let node = &self.shared.node;
                match self.read_stream(&journal, *stream, *to).await {
                    Ok(()) => {}
                    Err(Stopped::Journal(why)) => {
                        tracing::info!(%node, %journal, %stream, why, "cannot read the entries after the checkpoint");
                    }
                    Err(Stopped::Silent) => {
                        tracing::info!(%node, %journal, "no answer for the entries after the checkpoint");
                        silent.push(journal);
                    }
                    Err(Stopped::OtherHistory) => return None,
                }
            }
        }
        Some(self.increment)
    }

    /// A node without a feed may be waiting to restore its store.
    fn is_over(&self) -> bool {
        let limit = increment_bytes(&self.shared.config);
        self.increment.bytes() >= limit
            || self.read_bytes >= limit.saturating_mul(MAX_READ_FACTOR)
            || (self.piece.is_none() && !self.shared.figures.feed_connected.load(Ordering::Relaxed))
    }

    fn held(&self, stream: StreamId) -> Progress {
        self.increment.progress.get(&stream).copied().unwrap_or_default()
    }

    /// Begins with the last commit that is held, because equal positions alone do not show that the
    /// history is the same.
    async fn read_stream(
        &mut self,
        journal: &NodeName,
        stream: StreamId,
        to: Progress,
    ) -> Result<(), Stopped> {
        let request = ReadRequest {
            stream: stream.0,
            from_timestamp: self.held(stream).last_commit.0,
            to: Some(to.position.into()),
            ..ReadRequest::default()
        };
        let late = |_| Stopped::Silent;
        let refused = |status: Status| Stopped::Journal(status.to_string());
        let opened = timeout(ANSWER_TIMEOUT, self.logs.read(journal, request)).await;
        let mut answers = opened.map_err(late)?.map_err(refused)?;
        let (mut last, mut throttle) = (Progress::default(), Throttle::awaited());
        while self.held(stream) != to && !self.is_over() {
            let answer = timeout(ANSWER_TIMEOUT, answers.next()).await;
            match answer.map_err(late)?.transpose().map_err(refused)? {
                Some(answer) => self.take(stream, answer, &mut last)?,
                None if last.position == to.position => return Err(Stopped::OtherHistory),
                None => return Err(Stopped::Journal("its answer ends early".to_owned())),
            }
            throttle
                .pause_after(Duration::ZERO, &self.shared.checkpoints)
                .await;
        }
        Ok(())
    }

    /// `last` is what the journal node has up to the entry before these.
    fn take(&mut self, stream: StreamId, answer: ReadResponse, last: &mut Progress) -> Result<(), Stopped> {
        if let Some(base) = answer.base {
            last.position = base.position.unwrap_or_default().into();
            last.last_commit = Timestamp(base.last_commit);
            if last.position.lsn > self.held(stream).position.lsn {
                return Err(Stopped::Journal(format!(
                    "it has trimmed up to {}",
                    last.position
                )));
            }
        }
        for entry in answer.entries {
            let (before, held) = (*last, self.held(stream));
            let is_commit = entry.kind == Kind::Commit as i32;
            last.position = Position::new(entry.epoch, entry.lsn);
            if is_commit {
                last.last_commit = Timestamp(entry.timestamp);
            }
            if last.position.lsn <= held.position.lsn {
                continue;
            }
            if before != held {
                return Err(Stopped::OtherHistory);
            }
            self.read_bytes += entry.payload.len();
            if is_commit {
                let mut writes = AppliedBatch::default();
                let keys = self.piece.unwrap_or(&self.shared.config.keys);
                add_writes(&entry, keys, &mut writes).map_err(Stopped::Journal)?;
                self.increment.add(&writes);
            }
            self.increment.progress.insert(stream, *last);
        }
        Ok(())
    }
}
