//! Checkpoints: files with the versions of the node, synced and verified by reading them back.
//!
//! ```text
//! store ───── writer ─────> a whole checkpoint ──┐
//! applier ─── changes ──┬─> increment ───────────┤ sync,
//! journal ─── replay ───┘                        ├─ read back, ──> checkpoint ── reports, copies
//! parts ───── merge ──────> fewer parts ─────────┤ rename
//! peers ───── union ──────> a whole checkpoint ──┤
//! peer ────── serve ──────> a copy ──────────────┘
//! ```
//! Only the file `checkpoint` counts, and only after this process has verified it. It holds the
//! versions itself, or is a manifest of parts, which hold them together. Files named `kept-...`
//! belong to a store that followed another journal (`history`).
//!
//! The journal is trimmed up to the checkpoint, so that must survive a power loss. The engines'
//! flush is not trusted to, which is why checkpoints have their own format. If a file turns out to
//! be damaged, a whole checkpoint follows immediately.

pub(crate) mod changes;
mod directory;
mod format;
mod increment;
mod initial;
mod kept;
mod key_sample;
mod merge;
mod merge_policy;
mod merged;
mod output;
mod part;
mod reader;
mod replay;
mod report;
mod schedule;
mod serve;
mod slice;
mod thinning;
mod throttle;
mod union;
mod writer;

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use meridian_files::{File, Files};
use meridian_protocol::events;
use meridian_types::{ClusterId, ClusterVersion, KeyRange, Lsn, NodeName, StreamId, Timestamp};
use tokio::sync::{Mutex, MutexGuard, Notify, watch};

use crate::config::Config;
use crate::error::CheckpointFault;
use crate::shared::{Figures, Shared};
use crate::store::describe_keys;
use changes::Changes;
use directory::{CHECKPOINT, part_name};
use format::Content;
use part::Part;
use reader::Counts;
use serve::Sending;

pub(crate) use directory::{COPY, copy_name};
pub(crate) use format::{CheckpointId, FORMAT, Header, Listed};
pub use initial::InitialCheckpoint;
pub(crate) use kept::KEPT;
pub use kept::read_kept;
pub(crate) use merged::Merged;
pub(crate) use part::read_list;
pub(crate) use reader::{Next, Reader};
pub(crate) use report::Reports;
pub(crate) use schedule::{CheckpointScheduler, spawn};
pub(crate) use serve::{PartStream, serve};
pub(crate) use throttle::Throttle;
pub(crate) use union::{Piece, unite};
pub(crate) use writer::{WriteError, has_news, write_now};

/// The directory of the checkpoints, beside the store's files.
pub(crate) const DIRECTORY: &str = "checkpoint";
/// The size of a frame, about, and of one message to a peer, in bytes.
pub(crate) const PART_BYTES: usize = 256 << 10;

/// A verified checkpoint.
#[derive(Clone)]
pub(crate) struct Checkpoint {
    /// That of the file `checkpoint`.
    pub header: Header,
    /// The files with its versions, in no order. A version may be in several.
    pub parts: Vec<Arc<Part>>,
    /// No entry after its positions writes one of its keys at or below this timestamp. Not stored.
    closed: Timestamp,
}

impl Checkpoint {
    /// A checkpoint in one file.
    fn whole(file: Part) -> Self {
        Self {
            header: file.header.clone(),
            parts: vec![Arc::new(file)],
            closed: Timestamp::ZERO,
        }
    }

    /// The size of its parts in bytes.
    pub fn size(&self) -> u64 {
        self.parts.iter().map(|part| part.size).sum()
    }

    /// Reads below this timestamp cannot be answered from it.
    pub fn horizon(&self) -> Timestamp {
        let horizons = self.parts.iter().map(|part| part.horizon);
        horizons.max().unwrap_or_default()
    }

    fn sum(&self, count: impl Fn(&Counts) -> u64) -> u64 {
        self.parts.iter().map(|part| count(&part.counts)).sum()
    }

    /// The header of the manifest that follows. The node may have given up keys since the last one.
    fn revised_header(&self, id: CheckpointId, keys: &KeyRange) -> Header {
        Header {
            id,
            keys: keys.clone(),
            content: Content::Manifest,
            ..self.header.clone()
        }
    }

    fn has(&self, part: &Arc<Part>) -> bool {
        self.parts.iter().any(|own| Arc::ptr_eq(own, part))
    }
}

/// The state of the node's checkpoint.
#[derive(Clone)]
enum CheckpointState {
    /// A checkpoint with this header exists, but is not verified yet.
    Unverified(Header, Arc<dyn File>),
    None,
    Verified(Arc<Checkpoint>),
}

/// The checkpoints of one node.
pub(crate) struct Checkpoints {
    pub files: Arc<dyn Files>,
    pub cluster: ClusterId,
    /// The keys that a checkpoint must contain.
    pub keys: KeyRange,
    node: NodeName,
    known: watch::Sender<CheckpointState>,
    /// The size of the checkpoint that existed at the start, or 0.
    found_bytes: u64,
    /// What was applied since the last increment.
    pub changes: Changes,
    /// Held while a checkpoint is written, a merge is published, or the store is restored.
    pub write_lock: Mutex<()>,
    /// Held by each chunk of garbage collection, and while the store is copied. Otherwise the
    /// collector could remove a tombstone that is not copied yet, and the journal could bring back
    /// the version that it hid.
    pub gc_lock: Mutex<()>,
    /// Notified when a task or a peer waits for a checkpoint, or for `write_lock`.
    requested: Notify,
    /// Set by [`Self::request`] until the next attempt begins.
    is_wanted: AtomicBool,
    /// Set by [`Self::request_merge`] until that merge is published, otherwise 0.
    freed_through: AtomicU64,
    /// Limits the copies that are sent to peers.
    sending: Sending,
}

impl Checkpoints {
    /// Deletes unfinished files and reads the header of the existing checkpoint. Ignores an
    /// unusable checkpoint, but fails if it belongs to another cluster or has an unknown format,
    /// because it must not be overwritten.
    pub fn open(
        files: Arc<dyn Files>,
        node: NodeName,
        cluster: Option<ClusterId>,
        keys: KeyRange,
    ) -> Result<Self, CheckpointFault> {
        let cluster = cluster.unwrap_or_default();
        let exists = directory::recover(&*files)?;
        let mut checkpoints = Self {
            files,
            cluster,
            keys,
            node,
            known: watch::Sender::new(CheckpointState::None),
            found_bytes: 0,
            changes: Changes::default(),
            write_lock: Mutex::default(),
            gc_lock: Mutex::default(),
            requested: Notify::new(),
            is_wanted: AtomicBool::new(false),
            freed_through: AtomicU64::new(0),
            sending: Sending::default(),
        };
        if exists {
            match open_existing(&*checkpoints.files, cluster, &checkpoints.keys) {
                Ok((header, listed, file)) => {
                    let ids: Vec<_> = listed.iter().map(|part| part.id).collect();
                    checkpoints.remove_parts_except(&ids);
                    let parts = listed.iter().map(|part| part.size).reduce(u64::saturating_add);
                    checkpoints.found_bytes = parts.or_else(|| file.len().ok()).unwrap_or_default();
                    checkpoints
                        .known
                        .send_replace(CheckpointState::Unverified(header, file));
                }
                Err(error) if error.is_foreign() => return Err(error),
                Err(error) => checkpoints.give_up(&error),
            }
        }
        Ok(checkpoints)
    }

    /// Sets the sizes from which the disk's reserve follows, when a replica starts. Otherwise new
    /// data could take the room that the checkpoint needs to catch up with the store.
    pub fn recover_sizes(&self, store_bytes: u64, config: &Config, figures: &Figures) {
        figures
            .checkpoint_bytes
            .store(self.found_bytes, Ordering::Relaxed);
        let mut unsaved = store_bytes.saturating_sub(self.found_bytes);
        if self.found_bytes > 0 {
            // More would have filled an increment, so the rest is the engine's log and garbage.
            unsaved = unsaved.min(changes::increment_bytes(config) as u64);
        }
        self.changes.note_applied(unsaved);
    }

    /// Has the next checkpoint written now, if anything was applied. It counts immediately.
    pub fn request(&self) {
        self.is_wanted.store(true, Ordering::Relaxed);
        self.requested.notify_one();
    }

    /// Has the checkpoint drop what was deleted up to `horizon`, as the store has. Only the store
    /// knows how large the deleted versions are.
    pub fn request_merge(&self, horizon: Timestamp) {
        self.freed_through.store(horizon.0, Ordering::Relaxed);
        self.request();
    }

    /// The horizon of a merge that was requested, and is not done. Otherwise zero.
    pub fn requested_merge(&self) -> Timestamp {
        Timestamp(self.freed_through.load(Ordering::Relaxed))
    }

    /// The header of the checkpoint, verified or not.
    pub fn header(&self) -> Option<Header> {
        match &*self.known.borrow() {
            CheckpointState::Unverified(header, _) => Some(header.clone()),
            CheckpointState::Verified(checkpoint) => Some(checkpoint.header.clone()),
            CheckpointState::None => None,
        }
    }

    /// The checkpoint, if it is verified.
    pub fn verified(&self) -> Option<Arc<Checkpoint>> {
        match &*self.known.borrow() {
            CheckpointState::Verified(checkpoint) => Some(checkpoint.clone()),
            _ => None,
        }
    }

    /// Waits for the verification of an existing checkpoint, and returns the verified one.
    pub async fn wait_for_verified(&self) -> Option<Arc<Checkpoint>> {
        let mut known = self.known.subscribe();
        let found = known
            .wait_for(|known| !matches!(known, CheckpointState::Unverified(..)))
            .await;
        match found.as_deref() {
            Ok(CheckpointState::Verified(checkpoint)) => Some(checkpoint.clone()),
            _ => None,
        }
    }

    /// Verifies the checkpoint that existed when the process started.
    pub async fn verify_existing(&self, figures: &Figures) {
        let found = match &*self.known.borrow() {
            CheckpointState::Unverified(_, file) => file.clone(),
            _ => return,
        };
        match self
            .verify(&self.keys, found, part_name, Throttle::urgent(), |_, _| {})
            .await
        {
            Ok(checkpoint) => self.activate(checkpoint, figures),
            Err(error) => self.give_up(&error),
        }
    }

    /// Called when a verified part cannot be read any more. The store is then the only copy, so a
    /// whole checkpoint follows immediately.
    fn on_damage(&self, part: &Arc<Part>, error: &CheckpointFault) {
        if self.verified().is_some_and(|checkpoint| checkpoint.has(part)) {
            self.give_up(error);
            self.request();
        }
    }

    /// The checkpoint counts no more. Its files stay until another one replaces it.
    fn give_up(&self, error: &CheckpointFault) {
        tracing::error!(
            node = %self.node, file = self.files.describe(CHECKPOINT), %error,
            "the checkpoint cannot be used: it is ignored, and the node writes a new one. If it is corrupt, \
             check whether the disk is healthy"
        );
        self.known.send_replace(CheckpointState::None);
    }

    /// Takes `write_lock` to restore the store. If a checkpoint is being written, that one hurries
    /// up, or is discarded if it is thin.
    pub async fn lock_for_restore(&self) -> MutexGuard<'_, ()> {
        if let Ok(turn) = self.write_lock.try_lock() {
            return turn;
        }
        self.requested.notify_one();
        self.write_lock.lock().await
    }

    fn activate(&self, checkpoint: Checkpoint, figures: &Figures) {
        figures
            .checkpoint_bytes
            .store(checkpoint.size(), Ordering::Relaxed);
        let (files, horizon) = (checkpoint.parts.len() as u64, checkpoint.horizon());
        figures.checkpoint_files.store(files, Ordering::Relaxed);
        let begun = checkpoint.header.begun.0;
        figures.checkpoint_begun.store(begun, Ordering::Relaxed);
        for (stream, progress) in &checkpoint.header.progress {
            let at = progress.position;
            tracing::trace!(
                target: events::TARGET, event = "checkpointed", node = %self.node, stream = stream.0,
                epoch = at.epoch.0, lsn = at.lsn.0, horizon = horizon.0
            );
        }
        self.known
            .send_replace(CheckpointState::Verified(Arc::new(checkpoint)));
    }
}

/// Whether all nodes understand checkpoints in several files.
fn is_incremental(shared: &Shared) -> bool {
    cluster_version(shared) >= ClusterVersion::ELASTIC
}

fn cluster_version(shared: &Shared) -> ClusterVersion {
    let version = shared.owners.map().cluster_version;
    version.max(shared.config.known_version)
}

/// Fails if the checkpoint must not be overwritten. Changes nothing.
pub(crate) fn check_not_foreign(
    files: &dyn Files,
    cluster: Option<ClusterId>,
    keys: &KeyRange,
) -> Result<(), CheckpointFault> {
    match open_existing(files, cluster.unwrap_or_default(), keys) {
        Err(error) if error.is_foreign() => Err(error),
        _ => Ok(()),
    }
}

/// The header of the checkpoint, its parts, and its file.
type Existing = (Header, Vec<Listed>, Arc<dyn File>);

fn open_existing(
    files: &dyn Files,
    cluster: ClusterId,
    keys: &KeyRange,
) -> Result<Existing, CheckpointFault> {
    let file: Arc<dyn File> = files.open(CHECKPOINT)?.into();
    let (header, listed) = read_list(file.clone())?;
    check_header(&header, cluster, keys)?;
    Ok((header, listed, file))
}

/// The last entry of the stream in the checkpoint.
pub(crate) fn lsn_of(header: &Header, stream: StreamId) -> Lsn {
    let progress = header.progress.get(&stream).copied().unwrap_or_default();
    progress.position.lsn
}

/// Fails if the checkpoint belongs to another cluster or lacks some of the node's keys.
pub(crate) fn check_header(
    header: &Header,
    cluster: ClusterId,
    keys: &KeyRange,
) -> Result<(), CheckpointFault> {
    if header.cluster != cluster {
        return Err(CheckpointFault::OtherCluster {
            found: header.cluster,
            ours: cluster,
        });
    }
    if !header.keys.includes(keys) {
        return Err(CheckpointFault::MissingKeys {
            found: describe_keys(&header.keys),
            wanted: describe_keys(keys),
        });
    }
    Ok(())
}
