//! Checkpoints: files with the versions of the node, synced and verified by reading them back.
//!
//! ```text
//! store ── writer ──> next ── sync, read back ──┐
//! peer ── fill ─────> copy ── sync, read back ──┴── rename ──> checkpoint ── reported to the journal nodes, sent to peers
//! ```
//! Only the file `checkpoint` counts, and only after this process has verified it. Files named
//! `kept-...` belong to a store that followed another journal (`history`). docs/storage.md explains
//! what checkpoints are for.

mod format;
mod initial;
mod kept;
mod reader;
mod report;
mod schedule;
mod serve;
mod thinning;
mod throttle;
mod writer;

#[cfg(test)]
mod tests;

use std::borrow::BorrowMut;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_files::{File, Files};
use meridian_protocol::events;
use meridian_types::{ClusterId, KeyRange, Lsn, NodeName, StreamId};
use tokio::sync::{Mutex, MutexGuard, Notify, Semaphore, watch};
use tokio::time::Instant;

use crate::error::CheckpointFault;
use crate::shared::Figures;
use crate::store::describe_keys;

pub(crate) use format::{CheckpointId, FORMAT, Footer, Header};
pub use initial::InitialCheckpoint;
pub(crate) use reader::{Next, Reader};
pub(crate) use report::report_to_journals;
pub(crate) use schedule::{CheckpointScheduler, spawn};
pub(crate) use serve::{PartStream, serve};
pub(crate) use throttle::Throttle;
pub(crate) use writer::{WriteError, has_news, write_now};

/// The directory of the checkpoints, beside the store's files.
pub(crate) const DIRECTORY: &str = "checkpoint";
/// The name of the checkpoint.
const CHECKPOINT: &str = "checkpoint";
/// The name of the next checkpoint while it is written.
const NEXT: &str = "next";
/// The name of a peer's checkpoint while it is copied.
pub(crate) const COPY: &str = "copy";
/// The size of one part that is sent to a peer, in bytes.
pub(crate) const PART_BYTES: usize = 256 << 10;

/// The most peers that a checkpoint is sent to at the same time.
const MAX_SENDING: usize = 4;

/// A verified checkpoint.
pub(crate) struct Checkpoint {
    pub header: Header,
    pub footer: Footer,
    /// Stays readable when another checkpoint replaces it.
    pub file: Arc<dyn File>,
    pub size: u64,
    /// The number of different keys.
    pub keys: u64,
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
    /// Held while a checkpoint is written or the store is restored.
    pub write_lock: Mutex<()>,
    /// Held by each chunk of a sweep, and while the store is copied. Otherwise a sweep could remove
    /// a tombstone that is not copied yet, and the journal could bring back the version that it
    /// hid.
    pub sweep_lock: Mutex<()>,
    /// Notified when a task or a peer waits for a checkpoint, or for `write_lock`.
    requested: Notify,
    /// Limits the number of peers that the checkpoint is sent to.
    sending: Arc<Semaphore>,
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
        let names = files.list()?;
        for name in names.iter().filter(|name| [NEXT, COPY].contains(&name.as_str())) {
            files.remove(name)?;
        }
        // A visible rename may not be durable yet.
        files.sync_dir()?;
        let mut known = CheckpointState::None;
        if names.iter().any(|name| name == CHECKPOINT) {
            match open_existing(&*files, cluster, &keys) {
                Ok((header, file)) => known = CheckpointState::Unverified(header, file),
                Err(error) if error.is_foreign() => return Err(error),
                Err(error) => log_unusable(&node, &files.describe(CHECKPOINT), &error),
            }
        }
        Ok(Self {
            files,
            cluster,
            keys,
            node,
            known: watch::Sender::new(known),
            write_lock: Mutex::default(),
            sweep_lock: Mutex::default(),
            requested: Notify::new(),
            sending: Arc::new(Semaphore::new(MAX_SENDING)),
        })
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
        match self.verify(found, Throttle::urgent(), |_, _| {}).await {
            Ok(checkpoint) => self.activate(checkpoint, figures),
            Err(error) => {
                log_unusable(&self.node, &self.files.describe(CHECKPOINT), &error);
                self.known.send_replace(CheckpointState::None);
            }
        }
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

    /// Verifies a file by reading it completely.
    pub async fn verify(
        &self,
        file: Arc<dyn File>,
        mut throttle: impl BorrowMut<Throttle> + Send,
        mut told: impl FnMut(u64, u64) + Send,
    ) -> Result<Checkpoint, CheckpointFault> {
        let (header, mut reader) = Reader::open(file.clone())?;
        check_header(&header, self.cluster, &self.keys)?;
        loop {
            let began = Instant::now();
            if let Next::End(footer) = reader.next()? {
                return Ok(Checkpoint {
                    header,
                    footer,
                    file,
                    size: reader.size(),
                    keys: reader.keys(),
                });
            }
            told(reader.at(), reader.size());
            throttle.borrow_mut().pause_after(began.elapsed(), self).await;
        }
    }

    /// Creates a file, replacing an existing one of this name.
    pub fn create(&self, name: &str) -> io::Result<Arc<dyn File>> {
        match self.files.remove(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        Ok(self.files.create(name)?.into())
    }

    /// Replaces the checkpoint with a synced and verified file.
    pub fn install(&self, name: &str, checkpoint: Checkpoint, figures: &Figures) -> io::Result<()> {
        self.files.rename(name, CHECKPOINT)?;
        self.files.sync_dir()?;
        self.activate(checkpoint, figures);
        Ok(())
    }

    fn activate(&self, checkpoint: Checkpoint, figures: &Figures) {
        figures.checkpoint_bytes.store(checkpoint.size, Ordering::Relaxed);
        let begun = checkpoint.header.begun.0;
        figures.checkpoint_begun.store(begun, Ordering::Relaxed);
        for (stream, progress) in &checkpoint.header.progress {
            let at = progress.position;
            tracing::trace!(
                target: events::TARGET, event = "checkpointed", node = %self.node, stream = stream.0,
                epoch = at.epoch.0, lsn = at.lsn.0, horizon = checkpoint.footer.horizon.0
            );
        }
        self.known
            .send_replace(CheckpointState::Verified(Arc::new(checkpoint)));
    }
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

fn open_existing(
    files: &dyn Files,
    cluster: ClusterId,
    keys: &KeyRange,
) -> Result<(Header, Arc<dyn File>), CheckpointFault> {
    let file: Arc<dyn File> = files.open(CHECKPOINT)?.into();
    let (header, _) = Reader::open(file.clone())?;
    check_header(&header, cluster, keys)?;
    Ok((header, file))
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

fn log_unusable(node: &NodeName, file: &str, error: &CheckpointFault) {
    tracing::error!(
        %node, file, %error,
        "the checkpoint cannot be used: it is ignored, and the node writes a new one. If it is corrupt, \
         check whether the disk is healthy"
    );
}
