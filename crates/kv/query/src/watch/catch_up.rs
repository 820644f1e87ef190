//! Reads the journal for the watches of one call that are behind the recent commits.
//!
//! Only a few such readers run at a time, and calls take turns. A call whose client does not read
//! holds none, and so no more than two chunks of memory.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_changes::{ReadError, Transaction};
use meridian_clock::wait_until_past;
use meridian_rpc::KvError;
use meridian_types::Timestamp;
use meridian_types::mutation::PATHS;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};

use super::commit::{CHUNK_BYTES, Chunk, Commit};
use super::feed::{Feed, RETRY_PAUSE};

/// How long a call keeps its reader while others may wait for one, or its client does not read.
const TURN: Duration = Duration::from_secs(1);
/// How long reads may fail before the client is told to try another node.
const PATIENCE: Duration = Duration::from_secs(5);

/// The transactions up to `through` cannot be read.
pub(super) struct Gap {
    pub through: Timestamp,
    pub error: KvError,
}

type Item = Result<Chunk, Gap>;

/// The commits after a position. Dropping it stops the reader.
pub(super) struct CatchUp {
    /// How far the call has taken them.
    pub position: Timestamp,
    chunks: mpsc::Receiver<Item>,
}

impl CatchUp {
    pub fn start(feed: Arc<Feed>, position: Timestamp) -> Self {
        tracing::trace!(target: PATHS, path = "watch-catch-up");
        let (sender, chunks) = mpsc::channel(1);
        tokio::spawn(async move {
            let mut reading = Reading {
                feed: &feed,
                sender: &sender,
                position,
                failing_since: None,
            };
            let gap = tokio::select! {
                biased;
                () = sender.closed() => None,
                gap = reading.run() => gap,
            };
            if let Some(gap) = gap {
                let _ = sender.send(Err(gap)).await;
            }
        });
        Self { position, chunks }
    }

    /// Cancel safe. Nothing follows a gap.
    pub async fn next(&mut self) -> Item {
        self.chunks
            .recv()
            .await
            .unwrap_or_else(|| Err(unavailable("the reader has stopped")))
    }
}

fn unavailable(why: &str) -> Gap {
    Gap {
        through: Timestamp::MAX,
        error: KvError::unavailable(format!("the journal cannot be read: {why}")),
    }
}

struct Reading<'a> {
    feed: &'a Feed,
    sender: &'a mpsc::Sender<Item>,
    /// How far chunks were sent.
    position: Timestamp,
    failing_since: Option<Instant>,
}

impl Reading<'_> {
    /// `None`: the call has ended.
    async fn run(&mut self) -> Option<Gap> {
        let (feed, sender) = (self.feed, self.sender);
        loop {
            drop(sender.reserve().await.ok()?);
            let _reader = feed.own_readers.acquire().await.ok()?;
            if let Err(gap) = self.turn().await {
                return Some(gap);
            }
        }
    }

    /// Sends at least one chunk.
    async fn turn(&mut self) -> Result<(), Gap> {
        let mut reader = self.feed.reader(self.position);
        let mut ends_at = None;
        loop {
            let batch = match reader.read().await {
                Ok(batch) => batch,
                Err(ReadError::Trimmed { through }) => {
                    tracing::trace!(target: PATHS, path = "watch-trimmed");
                    let error = KvError::SnapshotTooOld { min_start: through };
                    return Err(Gap { through, error });
                }
                Err(ReadError::Unavailable(why)) => {
                    if self.failing_since.get_or_insert_with(Instant::now).elapsed() >= PATIENCE {
                        return Err(unavailable(&why));
                    }
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
            };
            self.failing_since = None;
            wait_until_past(&*self.feed.env.clock, batch.through).await;
            if self.feed.own_readers.available_permits() > 0 {
                ends_at = None;
            }
            let ends_at = *ends_at.get_or_insert_with(|| Instant::now() + TURN);
            let mut rest = batch.transactions.as_slice();
            loop {
                let chunk = split_off(&mut rest, batch.through)?;
                let through = chunk.through;
                if !matches!(timeout_at(ends_at, self.sender.send(Ok(chunk))).await, Ok(Ok(()))) {
                    return Ok(());
                }
                self.position = through;
                if rest.is_empty() {
                    break;
                }
            }
            if Instant::now() >= ends_at {
                return Ok(());
            }
            if !batch.has_more {
                // The call usually joins the shared reader now.
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Takes the first chunk from transactions that are complete through `through`.
fn split_off(rest: &mut &[Transaction], through: Timestamp) -> Result<Chunk, Gap> {
    let (mut chunk, mut bytes) = (Chunk::default(), 0);
    while let Some((txn, others)) = rest.split_first() {
        if bytes >= CHUNK_BYTES && txn.commit > chunk.through {
            return Ok(chunk);
        }
        // A slice would keep the whole answer of the journal node in memory.
        let payload = Bytes::copy_from_slice(&txn.payload);
        let copy = Transaction {
            payload,
            id: txn.id,
            commit: txn.commit,
        };
        let commit = Commit::decode(&copy).map_err(|why| Gap {
            through: txn.commit,
            error: KvError::internal(why),
        })?;
        (bytes, chunk.through) = (bytes + commit.bytes, txn.commit);
        chunk.commits.push_back(Arc::new(commit));
        *rest = others;
    }
    chunk.through = through;
    Ok(chunk)
}
