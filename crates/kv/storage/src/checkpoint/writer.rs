//! Writes a whole checkpoint: copies the store in small steps while the applier continues.
//!
//! Invariants: the positions are read before the first version, so the checkpoint contains every
//! write of the entries up to them that its horizon does not hide. The deletions of key ranges are
//! read between both. Garbage collection waits until the last version is read. A thin checkpoint
//! counts only when what it lacks has expired, and is not pinned. A checkpoint is replaced only by
//! one that the journal is known to continue.
//!
//! The result is a fuzzy checkpoint, not a snapshot: it may have writes after its positions, which
//! the journal delivers again. If garbage collection removed a tombstone together with the version
//! that it hides meanwhile, the journal could bring back only the version.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_files::is_full;
use meridian_rpc::Env;
use meridian_types::mutation::{PATHS, Rule, is_broken};
use meridian_types::{Key, Timestamp, millis};
use rand::Rng;
use rand::rngs::StdRng;
use tokio::time::Instant;

use super::directory::NEXT;
use super::format::{Content, Versions};
use super::output::FrameWriter;
use super::thinning::{Extent, Thinning};
use super::{Checkpoint, CheckpointId, Header, PART_BYTES, Throttle, changes, cluster_version};
use crate::config::{Config, Writer};
use crate::error::{CheckpointFault, StoreError};
use crate::shared::{Figures, Shared};
use crate::store::stop_if;

/// How often a checkpoint that waits for a feed looks for one.
const FEED_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Why no checkpoint was written. The previous one still counts.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WriteError {
    /// The store cannot be read. The node must stop.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The disk is full. Try again later.
    #[error("no room on the disk: {0}")]
    Full(io::Error),
    /// The disk failed and its content is unknown. This process does not write to it again.
    #[error("the disk fails: {0}")]
    Failed(io::Error),
    /// The data that was read back differs from what was written.
    #[error("what was read back is not what was written: {0}")]
    NotVerified(CheckpointFault),
    /// Merges fail, or do not keep up with the increments.
    #[error("the checkpoint has {0} files, and gets no more until they are merged")]
    TooManyParts(usize),
}

impl WriteError {
    /// Whether this process must write no more checkpoints.
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Store(_) | Self::Failed(_))
    }
}

impl From<io::Error> for WriteError {
    fn from(error: io::Error) -> Self {
        match is_full(&error) {
            true => Self::Full(error),
            false => Self::Failed(error),
        }
    }
}

impl From<CheckpointFault> for WriteError {
    fn from(fault: CheckpointFault) -> Self {
        match fault {
            CheckpointFault::Io(error) => error.into(),
            other => Self::NotVerified(other),
        }
    }
}

/// The times of a checkpoint that was published.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Written {
    /// Until it was verified.
    pub took: Duration,
    /// The same without the pauses.
    pub work: Duration,
}

/// Writes and publishes a checkpoint. Returns `None` if there is nothing to write, the store is
/// being restored, or the checkpoint was given up.
pub(crate) async fn write(
    shared: &Shared,
    env: &Env,
    rng: &mut StdRng,
    mut throttle: Throttle,
    extent: Extent,
) -> Result<Option<Written>, WriteError> {
    let _turn = shared.checkpoints.write_lock.lock().await;
    if shared.store.is_incomplete()? || shared.is_behind_checkpoint()? || !has_news(shared)? {
        return Ok(None);
    }
    let horizon = match extent {
        Extent::Full => Timestamp::ZERO,
        Extent::Thin => env.clock.now().earliest,
    };
    let began = Instant::now();
    let checkpoint = prepare(shared, env, rng, &mut throttle, horizon).await?;
    let took = began.elapsed();
    let may_count =
        wait_until_expired(shared, horizon, &throttle).await && wait_for_feed(shared, &throttle).await;
    if !may_count || shared.pin_limit() < horizon {
        tracing::info!(
            node = %shared.node,
            "a checkpoint is discarded, because of a pin, a restore or a step of the clock: a full one follows"
        );
        discard(shared);
        return Ok(None);
    }
    publish(shared, checkpoint, took)?;
    if extent == Extent::Thin {
        tracing::trace!(target: PATHS, path = "thin-checkpoint");
    }
    let work = took.saturating_sub(throttle.paused());
    Ok(Some(Written { took, work }))
}

/// Writes a full checkpoint without these checks or pauses. The caller holds `write_lock`.
pub(crate) async fn write_now(shared: &Shared, env: &Env, rng: &mut StdRng) -> Result<(), WriteError> {
    let began = Instant::now();
    let checkpoint = prepare(shared, env, rng, &mut Throttle::urgent(), Timestamp::ZERO).await?;
    Ok(publish(shared, checkpoint, began.elapsed())?)
}

/// Writes and verifies the file `next`, for reads from `horizon` on.
async fn prepare(
    shared: &Shared,
    env: &Env,
    rng: &mut StdRng,
    throttle: &mut Throttle,
    horizon: Timestamp,
) -> Result<Checkpoint, WriteError> {
    let written = copy_and_sync(shared, env, rng, throttle, horizon).await;
    written.inspect_err(|_| discard(shared))?;
    env.reached("storage: checkpoint synced").await;
    let verified = shared.checkpoints.read_back(NEXT, throttle).await;
    Ok(Checkpoint::whole(verified.inspect_err(|_| discard(shared))?))
}

/// Waits until no read before `horizon` is within the retention. Returns `false` if a restore needs
/// the lock meanwhile, or the clock was set back by more than the retention.
async fn wait_until_expired(shared: &Shared, horizon: Timestamp, throttle: &Throttle) -> bool {
    let (began, retention) = (Instant::now(), shared.config.retention());
    loop {
        let left = horizon.since(shared.clock.now().earliest.saturating_sub(retention));
        if left.is_zero() || is_broken(Rule::ThinWait) {
            return true;
        }
        if began.elapsed() + left > retention * 2 || !throttle.idle(left, &shared.checkpoints).await {
            return false;
        }
    }
}

/// Waits until the node follows a feed, which shows that the journal holds what was applied. It may
/// be an older copy, and then the present checkpoint may be the only one that fits. Returns `false`
/// if a restore needs the lock meanwhile.
async fn wait_for_feed(shared: &Shared, throttle: &Throttle) -> bool {
    let checkpoints = &shared.checkpoints;
    while checkpoints.verified().is_some() && !shared.figures.feed_connected.load(Ordering::Relaxed) {
        if !throttle.idle(FEED_CHECK_INTERVAL, checkpoints).await {
            return false;
        }
    }
    true
}

fn discard(shared: &Shared) {
    shared.checkpoints.discard(NEXT);
}

fn publish(shared: &Shared, checkpoint: Checkpoint, took: Duration) -> io::Result<()> {
    let (bytes, versions) = (checkpoint.size(), checkpoint.sum(|counts| counts.versions));
    shared.checkpoints.install(NEXT, checkpoint, &shared.figures)?;
    Figures::add(&shared.figures.checkpoint_written_bytes, bytes);
    note_written(&shared.figures, took);
    tracing::info!(node = %shared.node, bytes, versions, ?took, "checkpoint written");
    Ok(())
}

/// Counts a checkpoint that has caught up with the store.
pub(super) fn note_written(figures: &Figures, took: Duration) {
    let millis = millis(took);
    figures.checkpoint_ms.store(millis, Ordering::Relaxed);
    Figures::add(&figures.checkpoints_written, 1);
}

/// Whether anything was applied since the last checkpoint.
pub(crate) fn has_news(shared: &Shared) -> Result<bool, StoreError> {
    let progress = shared.store.progress()?;
    let sound = shared.checkpoints.verified();
    let held = sound.as_ref().map(|checkpoint| &checkpoint.header.progress);
    Ok(held.map_or(!progress.is_empty(), |held| *held != progress))
}

async fn copy_and_sync(
    shared: &Shared,
    env: &Env,
    rng: &mut StdRng,
    throttle: &mut Throttle,
    horizon: Timestamp,
) -> Result<(), WriteError> {
    let gc_guard = shared.checkpoints.gc_lock.lock().await;
    // An earlier change must not come again: garbage collection may have removed the tombstone that
    // hid it.
    match horizon == Timestamp::ZERO {
        true => changes::restart(shared)?,
        false => shared.checkpoints.changes.stop(),
    }
    let progress = shared.store.progress()?;
    let deletions = shared.store.deletions()?;
    let header = Header {
        id: new_id(env, rng),
        cluster: shared.checkpoints.cluster,
        keys: shared.config.keys.clone(),
        begun: env.clock.now().latest,
        progress,
        content: Content::whole(&deletions).at(cluster_version(shared)),
    };
    let mut out = FrameWriter::begin(shared.checkpoints.create(NEXT)?, &header, &deletions)?;
    let mut versions = 0;
    let mut thinning = Thinning::new(horizon);
    let mut after: Option<(Key, Timestamp)> = None;
    loop {
        let began = Instant::now();
        let (chunk, last, is_end) = chunk(shared, after.as_ref(), &mut thinning)?;
        versions += chunk.count;
        if chunk.count > 0 {
            out.frame(chunk.into_body_for(header.content))?;
        }
        if is_end {
            break;
        }
        after = last;
        shared.common.note_work();
        shared.checkpoints.check_space()?;
        out.sync_if_due()?;
        throttle.pause_after(began.elapsed(), &shared.checkpoints).await;
    }
    let horizon = horizon.max(shared.store.horizon()?);
    drop(gc_guard);
    Ok(out.finish(versions, horizon)?)
}

/// The next versions, the last one examined, and whether it was the last of the store.
type Chunk = (Versions, Option<(Key, Timestamp)>, bool);

fn chunk(
    shared: &Shared,
    after: Option<&(Key, Timestamp)>,
    thinning: &mut Thinning,
) -> Result<Chunk, StoreError> {
    let (max_versions, max_bytes) = step_limits(&shared.config);
    // The last version goes beyond the limit.
    let mut chunk = Versions::with_capacity(max_bytes + max_bytes / 8);
    let (mut last_key, mut last_timestamp) = (Vec::new(), None);
    let (store, keys) = (&shared.store, &shared.config.keys);
    let is_end = store.versions_for(thinning.horizon, after, max_versions, &mut |version| {
        // Skip keys that the node held under an earlier configuration.
        if keys.contains(version.key) && thinning.keeps(version) {
            chunk.push(version);
        }
        version.key.clone_into(&mut last_key);
        last_timestamp = Some(version.timestamp);
        stop_if(chunk.bytes() >= max_bytes)
    })?;
    let last = last_timestamp.map(|timestamp| (Key(last_key.into()), timestamp));
    Ok((chunk, last.or_else(|| after.cloned()), is_end))
}

/// The versions and the bytes at which a step ends. Each step seeks in all files of the store, and
/// its pause lets the processor's caches go cold, so a writer with its own thread takes long ones.
/// A restore takes the same in its task: they are still shorter than its steps of loading.
pub(super) fn step_limits(config: &Config) -> (usize, usize) {
    match config.checkpoint_writer {
        Writer::Task => (config.checkpoint_chunk, PART_BYTES),
        Writer::Thread => (config.checkpoint_chunk.saturating_mul(8), 4 * PART_BYTES),
    }
}

/// The id contains the time, so that it is new even if the random numbers repeat.
pub(super) fn new_id(env: &Env, rng: &mut StdRng) -> CheckpointId {
    let now = u128::from(env.clock.now().latest.0);
    (now << 64 | u128::from(rng.next_u64())).to_be_bytes()
}
