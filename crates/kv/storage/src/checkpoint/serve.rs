//! Sends the checkpoint to another storage node that must restore its store.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use meridian_rpc::KvError;
use meridian_rpc::convert::range_from_bytes;
use meridian_rpc::disk_stall::blocking;
use meridian_rpc::internal::{CheckpointPart, CheckpointRequest};
use meridian_types::KeyRange;
use meridian_types::limits::MAX_KEY_BYTES;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::format::Content;
use super::is_incremental;
use super::merged::Damage;
use super::slice::{Slice, slices};
use crate::shared::Shared;

/// The parts that the caller lacks.
pub(crate) type PartStream = BoxStream<'static, Result<CheckpointPart, Status>>;

/// When to retry at a node that is already sending to others.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The most peers that a checkpoint is sent to at the same time.
const MAX_SENDING: usize = 4;

/// Limits the number of concurrent copies, and their total rate.
pub(super) struct Sending {
    permits: Arc<Semaphore>,
    /// Nothing is sent before this time.
    next: Mutex<Option<Instant>>,
}

impl Default for Sending {
    fn default() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(MAX_SENDING)),
            next: Mutex::default(),
        }
    }
}

impl Sending {
    /// When so many bytes may be sent.
    fn reserve(&self, bytes: usize, bytes_per_s: u64) -> Instant {
        let mut next = self.next.lock();
        let due = next.unwrap_or_else(Instant::now).max(Instant::now());
        *next = Some(due + Duration::from_nanos(bytes as u64 * 1_000_000_000 / bytes_per_s.max(1)));
        due
    }
}

/// A checkpoint on its way to a peer.
struct Transfer {
    /// A peer that does not read must not keep the store open.
    shared: Weak<Shared>,
    /// What is left of the files. They stay readable when merges replace them.
    files: VecDeque<Slice>,
    /// Counts towards the limit of concurrent copies.
    _permit: OwnedSemaphorePermit,
}

/// Answers one request.
pub(crate) fn serve(shared: &Arc<Shared>, request: CheckpointRequest) -> Result<PartStream, Status> {
    let keys = keys(&request)?;
    shared.check_held(&keys)?;
    let node = &shared.node;
    let Some(checkpoint) = shared.checkpoints.verified() else {
        shared.checkpoints.requested.notify_one();
        let why = format!("storage node {node} has no checkpoint yet: it writes one if it has any data");
        return Err(KvError::unavailable(why).into());
    };
    if !checkpoint.header.keys.includes(&keys) {
        let why = format!("the checkpoint of storage node {node} does not hold all of these keys");
        return Err(KvError::unavailable(why).into());
    }
    let permit = shared.checkpoints.sending.permits.clone().try_acquire_owned();
    let permit = permit.map_err(|_| {
        let what = format!("storage node {node} is already sending its checkpoint to others");
        KvError::overloaded(what, RETRY_AFTER)
    })?;
    let sent = match is_incremental(shared) || checkpoint.header.content == Content::Manifest {
        true => &keys,
        false => &checkpoint.header.keys,
    };
    let mut files = blocking(|| slices(&checkpoint, sent)).map_err(|damage| unreadable(shared, &damage))?;
    for file in &mut files {
        file.begin_at(received(&request, file)?);
    }
    let bytes: u64 = files.iter().map(|slice| slice.file.size - slice.at).sum();
    tracing::info!(%node, bytes, "sending the checkpoint to a peer");
    let transfer = Transfer {
        shared: Arc::downgrade(shared),
        files,
        _permit: permit,
    };
    let parts = stream::try_unfold(transfer, |mut transfer| async move {
        let Some((part, due)) = transfer.next()? else {
            return Ok::<_, Status>(None);
        };
        if due > Instant::now() {
            sleep_until(due).await;
        }
        Ok(Some((part, transfer)))
    });
    let shutdown = shared.shutdown.clone();
    Ok(parts.take_until(shutdown.cancelled_owned()).boxed())
}

/// The keys asked for.
fn keys(request: &CheckpointRequest) -> Result<KeyRange, Status> {
    if request.start.len().max(request.end.len()) > MAX_KEY_BYTES + 1 {
        return Err(KvError::invalid("the bounds are not valid keys").into());
    }
    Ok(range_from_bytes(request.start.clone(), request.end.clone()))
}

/// How many bytes of the file the caller has.
fn received(request: &CheckpointRequest, slice: &Slice) -> Result<u64, Status> {
    let (id, size) = (slice.file.id.as_slice(), slice.file.size);
    let bytes = match request.copied.iter().find(|file| file.id == id) {
        Some(file) => file.bytes,
        None if request.id == id => request.offset,
        None => 0,
    };
    if bytes > size {
        let why = format!("offset {bytes} lies behind the end of the checkpoint, which has {size} bytes");
        return Err(KvError::invalid(why).into());
    }
    Ok(bytes)
}

fn unreadable(shared: &Shared, Damage { part, fault }: &Damage) -> Status {
    shared.checkpoints.on_damage(part, fault);
    KvError::unavailable(format!("the checkpoint cannot be read: {fault}")).into()
}

impl Transfer {
    /// The next message, and when it may be sent.
    fn next(&mut self) -> Result<Option<(CheckpointPart, Instant)>, Status> {
        self.files.retain(|slice| slice.at < slice.file.size);
        let (Some(shared), Some(slice)) = (self.shared.upgrade(), self.files.front_mut()) else {
            return Ok(None);
        };
        let offset = slice.at;
        let data = blocking(|| slice.read()).map_err(|damage| unreadable(&shared, &damage))?;
        let rate = shared.config.checkpoint_copy_bytes_per_s;
        let due = shared.checkpoints.sending.reserve(data.len(), rate);
        let part = CheckpointPart {
            id: Bytes::copy_from_slice(&slice.file.id),
            offset,
            size: slice.file.size,
            data,
        };
        Ok(Some((part, due)))
    }
}
