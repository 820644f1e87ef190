//! Keeps one replica running until it is removed.
//!
//! ```text
//! open ──> run ── removed ──────────────────> finish its reads ──> close
//!  ^        ├──── a restart can cure it ──> close ──> pause ──┐
//!  │        └──── any other failure ──> the node stops        │
//!  └──────────────────────────────────────────────────────────┘
//! ```

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_rpc::Env;
use meridian_rpc::disk_stall::blocking;
use meridian_types::mutation::PATHS;
use meridian_types::{ClusterVersion, KeyRange, NodeName, ReplicaId};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::disposal::{self, Unchecked};
use crate::config::{Config, Writer};
use crate::disks::{self, Disks, OpenError};
use crate::error::StoreError;
use crate::node::{Node, Slot};
use crate::replica::Running;
use crate::status;

/// The initial backoff before a replica restarts. It doubles while the replica keeps failing.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// So many failures of a store in a row, with room on the disk, stop the node.
const MAX_STRIKES: u32 = 5;
/// A replica that has run for so long begins a new count.
const HEALTHY_RUN: Duration = Duration::from_secs(600);
/// For this long a removed replica drains its reads. The others are sent elsewhere.
const DRAIN: Duration = Duration::from_secs(5);
const CLOSE_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// What it takes to start and stop the replicas of a node.
pub(crate) struct Keeper {
    pub node: Arc<Node>,
    pub env: Env,
    pub journals: Vec<NodeName>,
    pub disks: Arc<dyn Disks>,
}

impl Keeper {
    /// Starts the configured replica, on the calling thread.
    pub(super) fn open_configured(&self, keys: &KeyRange) -> Result<Running, OpenError> {
        let config = self.config_of(ReplicaId::CONFIGURED, keys);
        let disk = self.disks.open(&config)?;
        Running::start(&self.node, config, &self.env, &self.journals, disk)
    }

    /// Returns when the replica is `removed` and closed, or the node stops. `None` if the content
    /// of its files is not known.
    pub(super) async fn keep(
        self: Arc<Self>,
        (id, keys): (ReplicaId, KeyRange),
        mut first: Option<Running>,
        removed: CancellationToken,
    ) -> Option<Unchecked> {
        let (mut pause, mut unchecked) = (FIRST_PAUSE, None);
        let mut strikes = 0;
        loop {
            let began = Instant::now();
            let opened = match first.take() {
                Some(running) => Ok(running),
                None => self.open(id, &keys).await,
            };
            let failure = match opened {
                Ok(running) => {
                    let (failure, left) = self.attend(id, running, &removed, &mut strikes).await;
                    unchecked = left;
                    failure
                }
                Err(error) => {
                    if strikes > 0 || matches!(error, OpenError::Store(StoreError::Interrupted { .. })) {
                        self.count_strike(&mut strikes);
                    }
                    Some(error.to_string())
                }
            };
            let Some(why) = failure else { return unchecked };
            if strikes >= MAX_STRIKES && !removed.is_cancelled() {
                self.node
                    .fail(format!("a store keeps failing although its disk has room: {why}"));
                return unchecked;
            }
            pause = if began.elapsed() > LONGEST_PAUSE {
                FIRST_PAUSE
            } else {
                pause
            };
            tracing::error!(node = %self.node.name, replica = %id, why, ?pause, "the replica starts again");
            tracing::trace!(target: PATHS, path = "replica-restart");
            self.change_slot(id, |slot| slot.failure = Some(why));
            tokio::select! {
                biased;
                () = self.node.shutdown.cancelled() => return unchecked,
                () = removed.cancelled() => return unchecked,
                () = self.room_appears() => {}
                () = sleep(pause) => pause = LONGEST_PAUSE.min(pause * 2),
            }
        }
    }

    /// Counts a failure, unless a lack of space explains it. fjall reports a failing disk and a
    /// full one alike.
    fn count_strike(&self, strikes: &mut u32) {
        let space = self.node.config.space();
        // The flag can be a second old.
        let is_short = self.node.common.is_short.load(Ordering::Relaxed)
            || space.is_some_and(|space| space.for_growth(0, 0) == 0);
        *strikes = if is_short { 0 } else { *strikes + 1 };
    }

    /// Returns when a disk that is full has room again.
    async fn room_appears(&self) {
        let is_full = || self.node.config.spare_bytes() == 0;
        if !is_full() {
            return std::future::pending().await;
        }
        while is_full() {
            sleep(FIRST_PAUSE).await;
        }
    }

    fn config_of(&self, replica: ReplicaId, keys: &KeyRange) -> Config {
        let own = &self.node.config;
        Config {
            replica,
            keys: keys.clone(),
            data_dir: disks::dir_of(&own.data_dir, &self.node.name, replica),
            ..own.clone()
        }
    }

    async fn open(&self, id: ReplicaId, keys: &KeyRange) -> Result<Running, OpenError> {
        let config = self.config_of(id, keys);
        let wanted = config.clone();
        // The supervisor claims the configured replica once the cluster may remove it.
        let claims =
            id != ReplicaId::CONFIGURED || self.node.owners.map().cluster_version >= ClusterVersion::ELASTIC;
        let opened = self.on_disks(move |disks| {
            let dir = wanted.data_dir.display();
            let claimed = if claims { disks.claim(id) } else { Ok(()) };
            claimed.map_err(|error| OpenError::Files(format!("cannot create {dir}: {error}")))?;
            disks.open(&wanted)
        });
        let disk = opened.await?;
        blocking(|| Running::start(&self.node, config, &self.env, &self.journals, disk))
    }

    /// Lets reads find a replica that has started.
    pub(super) fn publish(&self, id: ReplicaId, running: &Running) {
        let shared = &running.shared;
        shared.share_cache_among(self.node.table.borrow().slots.len());
        self.change_slot(id, |slot| {
            shared
                .is_active
                .store(slot.assignment.is_active, Ordering::Relaxed);
            (slot.running, slot.failure) = (Some(shared.clone()), None);
        });
    }

    /// Runs a replica to its end. Returns its failure if it is to start again, and what it leaves.
    async fn attend(
        &self,
        id: ReplicaId,
        mut running: Running,
        removed: &CancellationToken,
        strikes: &mut u32,
    ) -> (Option<String>, Option<Unchecked>) {
        let node = &self.node;
        self.publish(id, &running);
        let began = Instant::now();
        removed.run_until_cancelled(running.interrupted()).await;
        if began.elapsed() >= HEALTHY_RUN {
            *strikes = 0;
        }
        // Before the store is closed, which may free space.
        if running.is_interrupted() {
            self.count_strike(strikes);
        }
        // An open feed has compared the store with the journal already.
        let was_following = running.shared.figures.feed_connected.load(Ordering::Relaxed);
        let is_placed = running.shared.is_node_placed();
        let goes_on = |running: &Running| {
            removed.is_cancelled() || running.is_interrupted() || (is_placed && running.may_restart())
        };
        let escalate = |running: &Running| {
            if let Some(why) = running.shared.failure().filter(|_| !goes_on(running)) {
                node.fail(why);
            }
        };
        escalate(&running);
        if !node.shutdown.is_cancelled() {
            self.withdraw(id, &running).await;
        }
        running.stop().await;
        escalate(&running);
        let failure = running.shared.failure();
        if node.shutdown.is_cancelled() {
            // Do not touch a failed store: it may hang.
            if failure.is_none()
                && let Err(error) = blocking(|| running.shared.engine.flush())
            {
                if running.is_interrupted() {
                    tracing::warn!(node = %node.name, %error, "the next start reads the last writes from the journal");
                } else {
                    node.fail(error.to_string());
                }
            }
            return (None, None);
        }
        let unchecked = match was_following && failure.is_none() {
            true => Some(Unchecked::new()),
            false => disposal::unchecked(&running.shared),
        };
        self.close(running).await;
        (failure, unchecked)
    }

    /// Takes a replica out of the table, and ends its reads.
    async fn withdraw(&self, id: ReplicaId, running: &Running) {
        let shared = &running.shared;
        self.node.table.send_modify(|table| {
            status::add_counters(&shared.figures, &mut table.past);
            if let Some(slot) = table.slots.get_mut(&id) {
                (slot.running, slot.failure) = (None, shared.failure());
            }
        });
        shared.readers.close();
        let drained = timeout(DRAIN, shared.readers.wait());
        shared.shutdown.run_until_cancelled(drained).await;
        shared.shutdown.cancel();
        // Connections look at their replicas only when the table changes.
        self.node.table.send_modify(|_| {});
    }

    /// Waits for the last user of the store, and closes it.
    async fn close(&self, running: Running) {
        running.shared.set_disk_bytes(0);
        let store = running.shared.engine.clone();
        drop(running);
        while Arc::strong_count(&store) > 1 && !self.node.shutdown.is_cancelled() {
            sleep(CLOSE_CHECK_INTERVAL).await;
        }
        self.on_disks(move |_| drop(store)).await;
    }

    fn change_slot(&self, id: ReplicaId, change: impl FnOnce(&mut Slot)) {
        self.node.table.send_modify(|table| {
            if let Some(slot) = table.slots.get_mut(&id) {
                change(slot);
            }
        });
    }

    /// Runs work that blocks, without delaying the reads of other replicas.
    pub(super) async fn on_disks<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disks) -> T + Send + 'static,
    ) -> T {
        let disks = self.disks.clone();
        if self.node.config.checkpoint_writer == Writer::Task {
            return work(&*disks);
        }
        match tokio::task::spawn_blocking(move || work(&*disks)).await {
            Ok(result) => result,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime shuts down.
            Err(_) => std::future::pending().await,
        }
    }
}
