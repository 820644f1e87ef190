//! Merges the parts of the checkpoint in the background, and scrubs them.
//!
//! Several merges run concurrently, so that small increments do not pile up during a long one. They
//! change no positions, and hold `write_lock` only to publish their result.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_rpc::Env;
use meridian_types::mutation::PATHS;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use super::directory::{MERGES, Revision};
use super::merge_policy::{Expiry, MANY_PARTS, Sieve, is_wasteful, of_one_size};
use super::merged::{Damage, Merged};
use super::output::Output;
use super::schedule::{note_failure, retry_pause};
use super::writer::{new_id, step_limits};
use super::{Checkpoint, Header, PART_BYTES, Part, Throttle, WriteError, cluster_version, is_incremental};
use crate::config::Origin;
use crate::shared::Shared;

/// A merge takes at most 1/`SHARE` of a processor, unless parts pile up.
const SHARE: u32 = 5;
/// The same for scrubbing.
const SCRUB_SHARE: u32 = 20;
/// The parts are scrubbed after this many intervals: a day by default.
const SCRUB_INTERVALS: u32 = 144;
/// The minimum waste that justifies a complete merge, as bytes for each version of
/// `checkpoint_chunk`.
const MIN_WASTE_PER_CHUNK_VERSION: u64 = 1 << 10;

/// One merge.
struct Job {
    inputs: Vec<Arc<Part>>,
    /// Whether these were all parts when it began.
    is_complete: bool,
    expiry: Expiry,
}

/// Why a merge has no result.
enum Stopped {
    /// Its parts were replaced, or a complete merge has taken them.
    Obsolete,
    Damage(Damage),
    Write(WriteError),
}

/// Runs the merges of one checkpoint.
pub(super) struct Merger {
    shared: Arc<Shared>,
    env: Env,
    /// By the name of their file. No part is in two of them.
    running: Mutex<BTreeMap<&'static str, Arc<Job>>>,
}

impl Merger {
    pub fn new(shared: Arc<Shared>, env: Env) -> Self {
        let running = Mutex::default();
        Self { shared, env, running }
    }

    /// Runs until the disk fails.
    pub async fn run(&self) -> WriteError {
        let [first, second, third] = MERGES;
        tokio::select! {
            biased;
            error = self.work(first) => error,
            error = self.work(second) => error,
            error = self.work(third) => error,
            never = self.scrub() => match never {},
        }
    }

    async fn work(&self, name: &'static str) -> WriteError {
        let shared = &self.shared;
        let mut known = shared.checkpoints.known.subscribe();
        let mut rng = self.env.rng();
        loop {
            known.mark_unchanged();
            let Some(job) = self.claim(name) else {
                let _ = known.changed().await;
                continue;
            };
            match self.merge(name, &job, &mut rng).await {
                Ok(()) => {}
                Err(error) if error.is_final() => return error,
                Err(error) => {
                    note_failure(shared, &error);
                    sleep(retry_pause(&shared.config)).await;
                }
            }
            self.release(name);
        }
    }

    /// Chooses the next merge. A complete one ends all others.
    fn claim(&self, name: &'static str) -> Option<Arc<Job>> {
        let (shared, config) = (&self.shared, &self.shared.config);
        let checkpoint = shared.checkpoints.verified().filter(|_| is_incremental(shared))?;
        let mut expiry = Expiry::new(shared.horizon(), checkpoint.closed);
        if matches!(config.origin, Origin::Fork(_)) {
            // Without its tombstones and deletions, a fork would show the keys of its past again.
            expiry = expiry.without_deletions();
        }
        let min_waste = MIN_WASTE_PER_CHUNK_VERSION.saturating_mul(config.checkpoint_chunk as u64);
        let freed_through = shared.checkpoints.freed_through.load(Ordering::Relaxed);
        let has_garbage = (1..=expiry.deletions.0).contains(&freed_through) && !checkpoint.parts.is_empty();
        // What the merge keeps must fit on the disk.
        let min_waste = min_waste.max(checkpoint.size().saturating_sub(config.spare_bytes()));
        let mut running = self.running.lock();
        let inputs = if !running.values().any(|job| job.is_complete)
            && (has_garbage || is_wasteful(&checkpoint.parts, &config.keys, expiry, min_waste))
        {
            running.clear();
            checkpoint.parts.clone()
        } else {
            let taken: Vec<_> = running.values().flat_map(|job| &job.inputs).collect();
            let is_free = |part: &&Arc<Part>| !taken.iter().any(|taken| Arc::ptr_eq(taken, part));
            let free: Vec<_> = checkpoint.parts.iter().filter(is_free).cloned().collect();
            of_one_size(&free, checkpoint.parts.len(), |part| {
                (part.size, part.plain_size())
            })?
        };
        let is_complete = inputs.len() == checkpoint.parts.len();
        let job = Arc::new(Job {
            inputs,
            is_complete,
            expiry: if is_complete { expiry } else { expiry.partial() },
        });
        running.insert(name, job.clone());
        Some(job)
    }

    fn release(&self, name: &'static str) {
        self.running.lock().remove(name);
    }

    /// Replaces the parts of a claimed job by one, unless it becomes obsolete.
    async fn merge(&self, name: &'static str, job: &Job, rng: &mut StdRng) -> Result<(), WriteError> {
        let checkpoints = &self.shared.checkpoints;
        let bytes: u64 = job.inputs.iter().map(|part| part.size).sum();
        let _turn = if self.shared.config.spare_bytes() / 3 < bytes {
            Some(self.shared.common.rewriting.lock().await)
        } else {
            None
        };
        let Err(stopped) = self.write_and_publish(name, job, rng).await else {
            return Ok(());
        };
        checkpoints.discard(name);
        match stopped {
            Stopped::Obsolete => {}
            Stopped::Damage(Damage { part, fault }) => checkpoints.on_damage(&part, &fault),
            Stopped::Write(error) => return Err(error),
        }
        Ok(())
    }

    async fn write_and_publish(
        &self,
        name: &'static str,
        job: &Job,
        rng: &mut StdRng,
    ) -> Result<(), Stopped> {
        let (shared, keys) = (&self.shared, &self.shared.config.keys);
        let header = self
            .current(name, job)?
            .revised_header(new_id(&self.env, rng), keys);
        let of_part = header.of_part(new_id(&self.env, rng), cluster_version(shared));
        let part = self.write(name, job, &of_part).await?;
        self.env.reached("storage: checkpoint merged").await;
        let _turn = shared.checkpoints.write_lock.lock().await;
        let current = self.current(name, job)?;
        let (files, bytes) = (job.inputs.len(), part.size);
        let revision = Revision {
            header: current.revised_header(header.id, keys),
            closed: current.closed,
            added: Some((name, part)),
            removed: &job.inputs,
        };
        let revised = shared.checkpoints.revise(&current, revision, &shared.figures);
        revised.map_err(Stopped::Write)?;
        let freed_through = &shared.checkpoints.freed_through;
        if freed_through.load(Ordering::Relaxed) <= job.expiry.deletions.0 {
            freed_through.store(0, Ordering::Relaxed);
        }
        let path = if job.is_complete {
            "complete-merge"
        } else {
            "partial-merge"
        };
        tracing::trace!(target: PATHS, path = path);
        tracing::debug!(node = %shared.node, files, bytes, "files of the checkpoint were merged");
        Ok(())
    }

    /// The checkpoint, if the job still has a use.
    fn current(&self, name: &'static str, job: &Job) -> Result<Arc<Checkpoint>, Stopped> {
        let current = self.shared.checkpoints.verified();
        let current = current.filter(|current| job.inputs.iter().all(|part| current.has(part)));
        let is_claimed = self.running.lock().contains_key(name);
        current.filter(|_| is_claimed).ok_or(Stopped::Obsolete)
    }

    async fn write(&self, name: &'static str, job: &Job, header: &Header) -> Result<Part, Stopped> {
        let (checkpoints, config) = (&self.shared.checkpoints, &self.shared.config);
        let failed = |error: std::io::Error| Stopped::Write(error.into());
        let (max_versions, _) = step_limits(config);
        let mut deletions = Merged::deletions(&job.inputs, &config.keys);
        let mut sieve = Sieve::new(config.keys.clone(), job.expiry, &mut deletions);
        let mut merged = Merged::open(&job.inputs).map_err(Stopped::Damage)?;
        let mut out = Output::create(checkpoints, name, header, &deletions, max_versions).map_err(failed)?;
        while !merged.is_done() {
            let began = Instant::now();
            let mut throttle = throttle(&*self.current(name, job)?);
            for version in merged.step(max_versions, PART_BYTES).map_err(Stopped::Damage)? {
                if sieve.keeps(version.borrowed()) {
                    out.push(version.borrowed()).map_err(failed)?;
                }
            }
            self.shared.common.note_work();
            throttle.pause_after(began.elapsed(), checkpoints).await;
        }
        // The parts of a peer may have a higher horizon than this node.
        let horizons = job.inputs.iter().map(|part| part.horizon);
        let horizon = horizons.fold(job.expiry.horizon, Ord::max);
        let mut throttle = throttle(&*self.current(name, job)?);
        out.finish(horizon, &mut throttle).await.map_err(Stopped::Write)
    }

    /// A part may stay for years. Damage must show while the store can still replace it.
    async fn scrub(&self) -> ! {
        let checkpoints = &self.shared.checkpoints;
        let interval = Duration::from_millis(self.shared.config.checkpoint_interval_ms);
        loop {
            sleep(interval.saturating_mul(SCRUB_INTERVALS)).await;
            let parts = checkpoints.verified().map(|checkpoint| checkpoint.parts.clone());
            let mut throttle = Throttle::one_in(SCRUB_SHARE);
            for part in parts.unwrap_or_default() {
                let verified =
                    checkpoints.verify_part(&checkpoints.keys, part.file.clone(), &mut throttle, |_, _| {});
                if let Err(fault) = verified.await {
                    checkpoints.on_damage(&part, &fault);
                }
            }
        }
    }
}

fn throttle(checkpoint: &Checkpoint) -> Throttle {
    match checkpoint.parts.len() > MANY_PARTS {
        true => Throttle::awaited(),
        false => Throttle::one_in(SHARE),
    }
}
