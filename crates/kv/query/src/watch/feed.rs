//! The reader that all calls share. It runs only while there is one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use meridian_changes::{CommitReader, LiveReader, ReadError, Transaction};
use meridian_rpc::dormant::Dormant;
use meridian_rpc::owner::Owners;
use meridian_rpc::{Env, carry};
use meridian_types::{NodeName, Timestamp};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::commit::Commit;
use super::recent::Recent;

/// The most readers for watches that are behind. Each holds a few megabytes of every stream.
const MAX_OWN_READERS: usize = 4;
/// The pause after a read has failed.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// What the watches of a query processor share.
pub(crate) struct Feed {
    pub(super) env: Env,
    owners: Owners,
    founders: Vec<NodeName>,
    shared: Mutex<Shared>,
    /// How far the shared reader has come.
    position: AtomicU64,
    pub(super) own_readers: Semaphore,
    /// The calls and their watches.
    pub(super) open: AtomicUsize,
}

#[derive(Default)]
pub(super) struct Shared {
    pub recent: Recent,
    last_call: u64,
    /// Stops the reader.
    running: Option<DropGuard>,
}

impl Feed {
    pub(crate) fn new(env: Env, owners: Owners, founders: Vec<NodeName>) -> Self {
        Self {
            env,
            owners,
            founders,
            shared: Mutex::default(),
            position: AtomicU64::default(),
            own_readers: Semaphore::new(MAX_OWN_READERS),
            open: AtomicUsize::default(),
        }
    }

    /// The number of watches. Each call counts as one more.
    pub(crate) fn open_watches(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    pub(super) fn position(&self) -> Timestamp {
        Timestamp(self.position.load(Ordering::Relaxed))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock()
    }

    pub(super) fn reader(&self, position: Timestamp) -> CommitReader {
        CommitReader::new(
            self.env.clone(),
            self.owners.clone(),
            self.founders.clone(),
            position,
        )
    }

    /// Adds a call, and returns its number. The first one starts the reader at the present.
    pub(super) fn add_call(self: &Arc<Self>, wake: Arc<Notify>) -> u64 {
        let mut shared = self.lock();
        if shared.running.is_none() {
            let position = Timestamp(self.env.clock.now().earliest.0.saturating_sub(1));
            shared.recent.skip_to(position);
            self.position.store(position.0, Ordering::Relaxed);
            let (feed, stop) = (self.clone(), CancellationToken::new());
            shared.running = Some(stop.clone().drop_guard());
            carry::spawn(async move {
                tokio::select! {
                    biased;
                    () = Dormant::new(stop.cancelled()) => {}
                    () = feed.read(position, &stop) => {}
                }
            });
        }
        shared.last_call += 1;
        let call = shared.last_call;
        shared.recent.add_call(call, wake);
        call
    }

    /// Removes a call whose watches have left. The last one stops the reader.
    pub(super) fn remove_call(&self, call: u64) {
        let mut shared = self.lock();
        if shared.recent.remove_call(call) {
            shared.running = None;
            let recent = std::mem::take(&mut shared.recent);
            // Freeing the commits takes a while.
            drop(shared);
            drop(recent);
        }
    }

    async fn read(&self, position: Timestamp, stop: &CancellationToken) {
        let mut reader = LiveReader::new(self.reader(position));
        let is_awaited = |txn: &Transaction| {
            Commit::decode(txn).is_ok_and(|commit| self.lock().recent.is_watched(&commit))
        };
        loop {
            let (commits, through) = match reader.read(&is_awaited).await {
                Ok(batch) => (decode_all(&batch.transactions), batch.through),
                Err(ReadError::Trimmed { through }) => {
                    reader = LiveReader::new(self.reader(through));
                    (None, through)
                }
                Err(ReadError::Unavailable(why)) => {
                    tracing::debug!(node = %self.env.node, why, "watches are waiting");
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
            };
            let mut shared = self.lock();
            // Another reader may have started since.
            if stop.is_cancelled() {
                return;
            }
            match commits {
                Some(commits) => shared.recent.publish(commits, through),
                // The calls fall behind, and their own readers meet and report the same error.
                None => shared.recent.skip_to(through),
            }
            self.position.store(through.0, Ordering::Relaxed);
        }
    }
}

fn decode_all(transactions: &[Transaction]) -> Option<Vec<Commit>> {
    transactions.iter().map(|txn| Commit::decode(txn).ok()).collect()
}
