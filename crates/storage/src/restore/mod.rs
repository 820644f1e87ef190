//! Restores the store from a checkpoint: the node's own, a kept one, or another storage node's.
//!
//! ```text
//! at the start:   the store is behind the node's checkpoint, or incomplete ── load that
//! trimmed:        the node's checkpoint or a kept one reaches far enough ──── load it
//!                 otherwise copy a peer's checkpoint, which becomes the own ─ load it
//! other history:  save the store as a kept checkpoint, then
//!                 a kept checkpoint fits the journal ──────────────────────── load it
//!                 otherwise empty the store and follow the journal from its beginning
//! load:           mark as incomplete ── empty ── apply all versions ── store the positions
//! ```
//! Invariant: while the store is being restored, no range is closed, so no read is answered.

mod copy;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::Env;
use meridian_types::{Position, StreamId, Timestamp};
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::checkpoint::{Checkpoint, Header, Next, Reader, WriteError, has_news, lsn_of, write_now};
use crate::config::Origin;
use crate::error::{CheckpointFault, StoreError};
use crate::history::{HistoryMatch, JournalHistory};
use crate::shared::{Figures, Shared};
use crate::store::AppliedBatch;

/// The pause after a failed attempt.
const PAUSE: Duration = Duration::from_secs(1);
/// How much of a checkpoint the engine gets at once, as bytes for each version of
/// `checkpoint_chunk`: 8 MB by default. fjall makes a file of each run.
const RUN_BYTES_PER_CHUNK_VERSION: u64 = 8 << 10;

/// Why the store cannot be restored. The node stops.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoreError {
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The checkpoint was verified before, so the disk is failing. The store is marked incomplete.
    #[error(
        "the checkpoint cannot be read any more: {0}. Check that the disk is healthy, then start the node \
         again: it restores its store again"
    )]
    Checkpoint(#[from] CheckpointFault),
    #[error("{0}")]
    NoPeer(String),
    #[error(
        "the checkpoints in {dir} cannot be read or written: {error}. Check that the disk is healthy and has \
         room, then start the node again: it continues to restore its store"
    )]
    Io { dir: String, error: std::io::Error },
    /// The store is unchanged.
    #[error(
        "the store followed another journal than the present one, and its content cannot be kept in {dir}: \
         {error}. Check that the disk is healthy and has room for it, then start the node again"
    )]
    Keep { dir: String, error: WriteError },
}

/// Restores the store of one node.
pub(crate) struct StoreRestorer {
    shared: Arc<Shared>,
    env: Env,
    history: JournalHistory,
}

/// A stream that the journal has trimmed, up to and including `base`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TrimmedStream {
    pub stream: StreamId,
    pub base: Position,
}

impl TrimmedStream {
    /// Every checkpoint reaches this far.
    const NOTHING: Self = Self {
        stream: StreamId::META,
        base: Position::START,
    };
}

impl StoreRestorer {
    pub fn new(shared: Arc<Shared>, env: Env, history: JournalHistory) -> Self {
        Self { shared, env, history }
    }

    /// Called before the first feed. Restores a store that is behind the checkpoint or was being
    /// restored when the process died. Returns whether it did.
    pub async fn at_start(&self) -> Result<bool, RestoreError> {
        let shared = &self.shared;
        let _turn = shared.checkpoints.lock_for_restore().await;
        // A store that has applied no entry yet may also lack the data that the cluster began with.
        let lacks_origin = self.is_of_restored_cluster() && shared.store.progress()?.is_empty();
        let is_incomplete = lacks_origin || shared.store.is_incomplete()?;
        if !is_incomplete && !shared.is_behind_checkpoint()? {
            return Ok(false);
        }
        shared.set_restore_status(Some("reading its checkpoint".to_owned()));
        let filled = match shared.checkpoints.wait_for_verified().await {
            Some(checkpoint) => {
                tracing::warn!(
                    node = %shared.node, is_incomplete,
                    "the store is behind the node's checkpoint, as after a power loss: restoring it"
                );
                self.load(&checkpoint).await?;
                true
            }
            None if is_incomplete => {
                tracing::warn!(
                    node = %shared.node,
                    "the store was being restored, but the checkpoint is gone: starting anew"
                );
                self.start_anew().await?;
                true
            }
            None => false,
        };
        shared.set_restore_status(None);
        Ok(filled)
    }

    /// Restores the store after the journal trimmed the entries that it needs next.
    pub async fn on_trimmed(&self, trimmed: TrimmedStream) -> Result<(), RestoreError> {
        let shared = &self.shared;
        let _turn = shared.checkpoints.lock_for_restore().await;
        shared.set_restore_status(Some("looking for a checkpoint".to_owned()));
        let own = shared.checkpoints.wait_for_verified().await;
        let reaches =
            |checkpoint: &Arc<Checkpoint>| lsn_of(&checkpoint.header, trimmed.stream) >= trimmed.base.lsn;
        let checkpoint = match own.filter(reaches) {
            Some(own) => own,
            None => match self.find_kept(Some(trimmed)).await? {
                Some(kept) => kept,
                None => copy::from_peers(shared, &self.env, &self.history, trimmed).await?,
            },
        };
        tracing::info!(
            node = %shared.node, stream = %trimmed.stream, base = %trimmed.base, bytes = checkpoint.size,
            "the journal was trimmed: restoring the store from a checkpoint"
        );
        self.load(&checkpoint).await?;
        shared.set_restore_status(None);
        Ok(())
    }

    /// Restores the store if the journal does not contain what was applied.
    pub async fn on_other_history(&self) -> Result<(), RestoreError> {
        let shared = &self.shared;
        let _turn = shared.checkpoints.lock_for_restore().await;
        shared.set_restore_status(Some(
            "saving its content, which belongs to another journal".to_owned(),
        ));
        self.keep_all().await?;
        match self.find_kept(None).await? {
            Some(checkpoint) => self.load(&checkpoint).await?,
            None => self.start_anew().await?,
        }
        shared.set_restore_status(None);
        Ok(())
    }

    /// Saves the content of the store as a kept checkpoint. The journal that belongs to it may be
    /// put back later, and may be trimmed.
    async fn keep_all(&self) -> Result<(), RestoreError> {
        let (shared, checkpoints) = (&self.shared, &self.shared.checkpoints);
        let own = checkpoints.wait_for_verified().await;
        let has_more = has_news(shared)? && !shared.store.is_incomplete()?;
        if let Some(own) = own {
            self.io(checkpoints.keep(&own))?;
        }
        if !has_more {
            return Ok(());
        }
        let written = write_now(shared, &self.env, &mut self.env.rng()).await;
        written.map_err(|error| {
            let dir = checkpoints.files.describe(".");
            RestoreError::Keep { dir, error }
        })?;
        match checkpoints.verified() {
            Some(written) => self.io(checkpoints.keep(&written)),
            None => Ok(()),
        }
    }

    /// Whether the journal contains the entries of a checkpoint. Repeats until enough journal nodes
    /// answer.
    async fn matches_journal(&self, header: &Header) -> bool {
        loop {
            match self
                .history
                .check(&header.progress, &self.shared.owners.map())
                .await
            {
                HistoryMatch::Matches => return true,
                HistoryMatch::Differs(_) => return false,
                HistoryMatch::Unknown(stream) => {
                    let what = format!("asking the journal nodes for stream {stream}: too few answer");
                    self.shared.set_restore_status(Some(what));
                    sleep(PAUSE).await;
                }
            }
        }
    }

    /// Finds a kept checkpoint that the journal continues from, and makes it the node's checkpoint
    /// again.
    async fn find_kept(
        &self,
        trimmed: Option<TrimmedStream>,
    ) -> Result<Option<Arc<Checkpoint>>, RestoreError> {
        let checkpoints = &self.shared.checkpoints;
        for (name, header) in self.io(checkpoints.kept())? {
            let reaches = trimmed.is_none_or(|trimmed| lsn_of(&header, trimmed.stream) >= trimmed.base.lsn);
            if !reaches || !self.matches_journal(&header).await {
                continue;
            }
            if trimmed.is_some() {
                self.keep_all().await?;
            }
            let taken = checkpoints.take_back(&name, &self.shared.figures).await;
            if let Some(checkpoint) = self.io(taken)? {
                return Ok(Some(checkpoint));
            }
        }
        Ok(None)
    }

    fn io<R>(&self, result: std::io::Result<R>) -> Result<R, RestoreError> {
        let dir = || self.shared.checkpoints.files.describe(".");
        result.map_err(|error| RestoreError::Io { dir: dir(), error })
    }

    fn is_of_restored_cluster(&self) -> bool {
        matches!(self.shared.config.origin, Origin::Restored)
    }

    /// Empties the store, so that it follows the journal from the beginning. In a restored cluster,
    /// loads the checkpoint of another node instead.
    async fn start_anew(&self) -> Result<(), RestoreError> {
        if self.is_of_restored_cluster() {
            let copied = copy::from_peers(&self.shared, &self.env, &self.history, TrimmedStream::NOTHING);
            return self.load(&*copied.await?).await;
        }
        self.clear_store().await?;
        self.shared.store.end_restore(&BTreeMap::new(), Timestamp::ZERO)?;
        self.shared.set_applied(&BTreeMap::new());
        Ok(())
    }

    /// Replaces the content of the store with the checkpoint's.
    async fn load(&self, checkpoint: &Checkpoint) -> Result<(), RestoreError> {
        let (shared, store) = (&self.shared, &self.shared.store);
        let node = &shared.node;
        self.clear_store().await?;
        let (_, mut reader) = Reader::open(checkpoint.file.clone())?;
        let run_bytes = RUN_BYTES_PER_CHUNK_VERSION.saturating_mul(shared.config.checkpoint_chunk as u64);
        let (mut run, mut loaded) = (Vec::new(), 0);
        let footer = loop {
            let keys = &shared.config.keys;
            let versions = match reader.next()? {
                Next::Deletions(deletions) => {
                    let ours = deletions.iter().filter_map(|deletion| deletion.within(keys));
                    store.apply(&AppliedBatch {
                        deletions: ours.collect(),
                        ..AppliedBatch::default()
                    })?;
                    continue;
                }
                Next::Versions(versions) => versions,
                Next::End(footer) => break footer,
            };
            let ours = versions
                .writes()
                .filter(|write| keys.contains(write.key.as_ref()));
            run.extend(ours);
            let (at, size) = (reader.at(), reader.size());
            if at - loaded >= run_bytes {
                store.load(&run)?;
                run.clear();
                loaded = at;
            }
            shared.set_restore_status(Some(format!("loaded {at} of {size} bytes of its checkpoint")));
            self.env.reached("storage: partly loaded").await;
            yield_now().await;
        };
        store.load(&run)?;
        // Raise the horizon before any read is answered.
        shared.raise_horizon(footer.horizon);
        store.end_restore(&checkpoint.header.progress, footer.horizon)?;
        store.flush()?;
        shared.set_applied(&checkpoint.header.progress);
        Figures::add(&shared.figures.fills, 1);
        tracing::info!(%node, versions = footer.versions, horizon = %footer.horizon, "the store is restored");
        Ok(())
    }

    /// Marks the store as incomplete, durably, and deletes all versions.
    async fn clear_store(&self) -> Result<(), StoreError> {
        let store = &self.shared.store;
        store.begin_restore()?;
        store.flush()?;
        while !store.clear(self.shared.config.checkpoint_chunk)? {
            yield_now().await;
        }
        Ok(())
    }
}
