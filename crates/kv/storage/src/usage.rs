//! Estimates the size and the load of a replica, and the keys at which it could be split.
//!
//! One walk through the store fills the sample of sizes; applied writes then keep it current.
//! Nothing is measured below the cluster version that places shards.

mod load;
mod size;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use meridian_rpc::disk_stall::blocking;
use meridian_rpc::v1::ReplicaStatus;
use meridian_types::limits::MAX_SPLIT_KEY_BYTES;
use meridian_types::{ClusterVersion, Key, RangeMap, Timestamp};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::error::StoreError;
use crate::shared::Shared;
use crate::store::{AppliedBatch, VersionRef};
use load::LoadSample;
use size::SizeSample;

/// The pause between two updates of the report.
const TICK: Duration = Duration::from_secs(1);
/// The rates are moving averages, in which each update has the weight 1/`SMOOTHING`.
const SMOOTHING: f64 = 4.0;
/// The keys of about so many requests are sampled in a second, but at most of every fourth.
const SAMPLES_PER_S: u64 = 32;
/// The parts between the reported split points.
const PARTS: u64 = 16;
/// The pause after a chunk of the walk is this many times as long as its work.
const PAUSES: u32 = 19;
/// The shortest time between two walks.
const WALK_INTERVAL: Duration = Duration::from_secs(600);

/// Spreads consecutive numbers evenly over all 64 bits.
fn spread(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// The hash that decides whether a key is in a sample.
pub(crate) fn sampling_hash(key: &[u8]) -> u32 {
    (spread(crc32c::crc32c(key).into()) >> 32) as u32
}

/// The measurements of one replica.
#[derive(Default)]
pub(crate) struct Usage {
    /// Whether writes update `sizes`.
    has_sizes: AtomicBool,
    /// Whether `sizes` covers all keys.
    is_measured: AtomicBool,
    sizes: Mutex<SizeSample>,
    /// A request is sampled if its number, spread, is below this.
    threshold: AtomicU64,
    load: Mutex<LoadSample>,
    report: Mutex<ReplicaStatus>,
}

impl Usage {
    /// Takes the first key of the read or write with this number.
    pub fn note_request(&self, number: u64, key: &[u8]) {
        if spread(number) < self.threshold.load(Relaxed) {
            self.load.lock().note(key);
        }
    }

    /// Takes a batch that was applied after `before` other versions.
    pub fn note_applied(&self, batch: &AppliedBatch, before: u64) {
        if !self.has_sizes.load(Relaxed) {
            return;
        }
        let mut sizes = self.sizes.lock();
        for (number, write) in (before..).zip(&batch.versions) {
            sizes.note(write.borrowed());
            self.note_request(number, write.key.as_ref());
        }
        batch.deletions.iter().for_each(|deletion| sizes.delete(deletion));
    }

    /// The bytes of all keys and their newest values, as far as they are measured.
    pub fn live_bytes(&self) -> u64 {
        self.sizes.lock().bytes()
    }

    /// The part of the replica's status that is measured here.
    pub fn report(&self) -> ReplicaStatus {
        self.report.lock().clone()
    }
}

/// Runs until shutdown, or until the store fails.
pub(crate) async fn run(shared: Arc<Shared>) {
    let work = async {
        let is_elastic = |map: &Arc<RangeMap>| map.cluster_version >= ClusterVersion::ELASTIC;
        let mut maps = shared.owners.map_changes();
        if maps.wait_for(is_elastic).await.is_err() {
            return;
        }
        // Catching up is no load that a split would divide.
        while !shared.is_ready() {
            sleep(TICK / 10).await;
        }
        tokio::select! {
            biased;
            error = keep_measured(&shared) => shared.fail(error.to_string()),
            () = keep_reporting(&shared) => {}
        }
    };
    shared.shutdown.run_until_cancelled(work).await;
}

async fn keep_reporting(shared: &Shared) {
    let (usage, figures) = (&shared.usage, &shared.figures);
    let counts = || [&figures.reads, &figures.versions_applied].map(|count| count.load(Relaxed));
    let (mut before, mut since, mut rates) = (counts(), Instant::now(), [0.0_f64; 2]);
    loop {
        let [reads_per_s, writes_per_s] = rates.map(|rate| rate.round() as u64);
        let is_inside =
            |key: &Key| *key > shared.config.keys.start && shared.config.keys.contains(key.as_ref());
        let by_load = usage.load.lock().border().filter(is_inside);
        let (bytes, by_size) = {
            let sizes = usage.sizes.lock();
            (sizes.bytes(), sizes.borders(PARTS))
        };
        // The reports of all replicas of a node must fit into one message.
        let cut = |key: Key| key.0.slice(..key.0.len().min(MAX_SPLIT_KEY_BYTES));
        *usage.report.lock() = ReplicaStatus {
            measured: usage.is_measured.load(Relaxed),
            bytes,
            reads_per_s,
            writes_per_s,
            split_by_size: by_size.into_iter().map(cut).collect(),
            split_by_load: cut(by_load.unwrap_or_default()),
            ..ReplicaStatus::default()
        };
        shared.common.activity.sleep(TICK).await;
        let (now, seconds) = (counts(), since.elapsed().as_secs_f64());
        let mut requests_per_s = 0.0;
        for ((rate, now), before) in rates.iter_mut().zip(now).zip(before) {
            let present = (now - before) as f64 / seconds;
            *rate += (present - *rate) / SMOOTHING;
            requests_per_s += present;
        }
        let one_in = (requests_per_s as u64 / SAMPLES_PER_S).max(4);
        usage.threshold.store(u64::MAX / one_in, Relaxed);
        (before, since) = (now, Instant::now());
    }
}

async fn keep_measured(shared: &Shared) -> StoreError {
    loop {
        let fills = shared.figures.fills.load(Relaxed);
        if let Err(error) = measure(shared).await {
            return error;
        }
        sleep(WALK_INTERVAL).await;
        while shared.figures.fills.load(Relaxed) == fills && !shared.usage.sizes.lock().is_coarse() {
            sleep(WALK_INTERVAL).await;
        }
    }
}

/// Fills the sample of sizes. Takes a twentieth of a processor for the whole node.
async fn measure(shared: &Shared) -> Result<(), StoreError> {
    let _turn = shared.common.measuring.lock().await;
    let (usage, config) = (&shared.usage, &shared.config);
    usage.is_measured.store(false, Relaxed);
    *usage.sizes.lock() = SizeSample::default();
    usage.has_sizes.store(true, Relaxed);
    let mut after: Option<(Key, Timestamp)> = None;
    loop {
        let began = Instant::now();
        let mut last = after.as_ref().map(|(key, at)| (key.0.to_vec(), *at));
        let mut visit = |version: VersionRef<'_>| {
            let is_newest = last.as_ref().is_none_or(|(key, _)| key.as_slice() != version.key);
            if is_newest && config.keys.contains(version.key) {
                usage.sizes.lock().note(version);
            }
            let (key, at) = last.get_or_insert_default();
            version.key.clone_into(key);
            *at = version.timestamp;
            ControlFlow::Continue(())
        };
        let now = shared.clock.now().latest;
        let store = &shared.store;
        if blocking(|| store.versions_for(now, after.as_ref(), config.sweep_chunk, &mut visit))? {
            break;
        }
        after = last.map(|(key, at)| (key.into(), at));
        sleep(TICK.min(began.elapsed() * PAUSES).max(Duration::from_millis(1))).await;
    }
    for deletion in blocking(|| shared.store.deletions())? {
        usage.sizes.lock().delete(&deletion);
    }
    usage.is_measured.store(true, Relaxed);
    Ok(())
}
