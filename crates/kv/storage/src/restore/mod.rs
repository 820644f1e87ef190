//! Restores the store from a checkpoint: the node's own, a kept one, or another storage node's.
//!
//! ```text
//! at the start:   the store is behind the node's checkpoint, or incomplete ── load that
//! trimmed:        the node's checkpoint or a kept one reaches far enough ──── load it
//!                 otherwise copy a peer's checkpoint, which becomes the own ─ load it
//!                 or those of several peers, whose union does ─────────────── load it
//! other history:  save the store as a kept checkpoint, then
//!                 a kept checkpoint fits the journal ──────────────────────── load it
//!                 otherwise empty the store and follow the journal from its beginning
//! load:           mark as incomplete ── empty ── apply all versions ── store the positions
//! ```
//! Invariant: while the store is being restored, no range is closed, so no read is answered.

mod copy;
mod received;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::Env;
use meridian_types::mutation::PATHS;
use meridian_types::{MemberState, Position, ReplicaId, StreamId, Timestamp};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use crate::checkpoint::{
    Checkpoint, Header, Merged, PART_BYTES, Throttle, WriteError, changes, has_news, lsn_of, write_now,
};
use crate::config::Origin;
use crate::error::{CheckpointFault, StoreError};
use crate::history::{HistoryMatch, JournalHistory};
use crate::shared::{Figures, Shared};
use crate::store::AppliedBatch;

/// The pause after a failed attempt.
const PAUSE: Duration = Duration::from_secs(1);
/// How much of a checkpoint the engine gets in one bulk load, as bytes for each version of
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
                    "the store was being restored, but the checkpoint is gone: starting over"
                );
                self.start_over().await?;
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
            None => copy::kept_or_from_peers(self, trimmed).await?,
        };
        tracing::info!(
            node = %shared.node, stream = %trimmed.stream, base = %trimmed.base, bytes = checkpoint.size(),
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
        match self.find_kept(None, &mut BTreeSet::new()).await? {
            Some(checkpoint) => self.load(&checkpoint).await?,
            None => self.start_over().await?,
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
        let failed = |error| {
            let dir = checkpoints.files.describe(".");
            RestoreError::Keep { dir, error }
        };
        if let Some(own) = own {
            checkpoints.keep(&own).await.map_err(failed)?;
        }
        if !has_more {
            return Ok(());
        }
        let written = write_now(shared, &self.env, &mut self.env.rng()).await;
        written.map_err(failed)?;
        match checkpoints.verified() {
            Some(written) => checkpoints.keep(&written).await.map_err(failed),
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
    /// again. Each attempt saves the store, so the names in `damaged` are not tried twice.
    async fn find_kept(
        &self,
        trimmed: Option<TrimmedStream>,
        damaged: &mut BTreeSet<String>,
    ) -> Result<Option<Arc<Checkpoint>>, RestoreError> {
        let checkpoints = &self.shared.checkpoints;
        for (name, header) in self.io(checkpoints.kept())? {
            let reaches = trimmed.is_none_or(|trimmed| lsn_of(&header, trimmed.stream) >= trimmed.base.lsn);
            if !reaches || damaged.contains(&name) || !self.matches_journal(&header).await {
                continue;
            }
            if trimmed.is_some() {
                self.keep_all().await?;
            }
            let taken = checkpoints.take_back(&name, &self.shared.figures).await;
            if let Some(checkpoint) = self.io(taken)? {
                return Ok(Some(checkpoint));
            }
            damaged.insert(name);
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
    async fn start_over(&self) -> Result<(), RestoreError> {
        if self.is_of_restored_cluster() {
            let copied = copy::kept_or_from_peers(self, TrimmedStream::NOTHING);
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
        store.apply(&AppliedBatch {
            deletions: Merged::deletions(&checkpoint.parts, &shared.config.keys),
            ..AppliedBatch::default()
        })?;
        let versions = self.load_versions(checkpoint).await?;
        // Raise the horizon before any read is answered.
        let horizon = checkpoint.horizon();
        shared.raise_horizon(horizon);
        store.end_restore(&checkpoint.header.progress, horizon)?;
        store.flush()?;
        shared.set_applied(&checkpoint.header.progress);
        shared.note_arrivals([Timestamp::ZERO]);
        changes::restart(shared)?;
        Figures::add(&shared.figures.fills, 1);
        if checkpoint.parts.len() > 1 {
            tracing::trace!(target: PATHS, path = "restore-of-parts");
        }
        tracing::info!(%node, versions, %horizon, "the store is restored");
        Ok(())
    }

    /// Loads the versions of all parts, in order. Returns their number.
    async fn load_versions(&self, checkpoint: &Checkpoint) -> Result<usize, RestoreError> {
        let (shared, config) = (&self.shared, &self.shared.config);
        let run_bytes = RUN_BYTES_PER_CHUNK_VERSION.saturating_mul(config.checkpoint_chunk as u64);
        let mut merged = Merged::open(&checkpoint.parts).map_err(CheckpointFault::from)?;
        let mut throttle = throttle(shared);
        let (mut run, mut loaded, mut versions) = (Vec::new(), 0, 0);
        loop {
            let began = Instant::now();
            let step = merged.step(config.checkpoint_chunk, PART_BYTES);
            let step = step.map_err(CheckpointFault::from)?.into_iter();
            run.extend(step.filter(|write| config.keys.contains(write.key.as_ref())));
            let (at, size) = (merged.bytes_read(), checkpoint.size());
            if at - loaded >= run_bytes || merged.is_done() {
                shared.store.load(&run)?;
                versions += run.len();
                run.clear();
                loaded = at;
            }
            if merged.is_done() {
                return Ok(versions);
            }
            shared.set_restore_status(Some(format!("loaded {at} of {size} bytes of its checkpoint")));
            let work = began.elapsed();
            self.env.reached("storage: partly loaded").await;
            throttle.pause_after(work, &shared.checkpoints).await;
        }
    }

    /// Marks the store as incomplete, durably, and deletes all versions.
    async fn clear_store(&self) -> Result<(), StoreError> {
        let store = &self.shared.store;
        self.shared.checkpoints.changes.stop();
        store.begin_restore()?;
        store.flush()?;
        while !store.clear(self.shared.config.checkpoint_chunk)? {
            yield_now().await;
        }
        Ok(())
    }
}

/// No client waits for a new replica of a shard, but other replicas of its node serve clients.
fn throttle(shared: &Shared) -> Throttle {
    let id = shared.config.replica;
    let replicas = shared.owners.map().members.replicas_of(&shared.node);
    let mut joining = replicas
        .iter()
        .filter(|replica| replica.state == MemberState::Joining);
    match id != ReplicaId::CONFIGURED && joining.any(|replica| replica.id == id) {
        true => Throttle::one_in(2),
        false => Throttle::urgent(),
    }
}
