//! Decides when to write checkpoints, and runs their writer on a thread or in a task.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_rpc::Env;
use meridian_rpc::thread::run_on_thread;
use meridian_types::Timestamp;
use rand::Rng;
use rand::rngs::StdRng;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::Throttle;
use super::thinning::Extent;
use super::writer::{self, WriteError, Written};
use crate::config::Writer;
use crate::shared::{Figures, Shared};

/// Work on checkpoints takes at most one part in this many of the time.
const SHARE: u32 = 20;
/// The pause after an attempt that published nothing.
const RETRY: Duration = Duration::from_secs(60);

/// Writes a node's checkpoints.
pub(crate) struct CheckpointScheduler {
    shared: Arc<Shared>,
    env: Env,
    rng: StdRng,
    /// The number of applied versions when the last attempt began, if that attempt succeeded.
    applied_before: Option<u64>,
}

/// Starts the scheduler on a thread or in a task, as configured.
pub(crate) fn spawn(workers: &mut JoinSet<()>, worker: CheckpointScheduler) {
    if worker.shared.config.checkpoint_writer == Writer::Task {
        workers.spawn(tracing::Instrument::in_current_span(worker.run()));
        return;
    }
    let shared = worker.shared.clone();
    workers.spawn(async move {
        let ended = run_on_thread("storage-checkpoint", Box::pin(worker.run())).await;
        if let Err(why) = ended {
            shared.fail(format!("the thread that writes checkpoints: {why}"));
        }
    });
}

impl CheckpointScheduler {
    pub fn new(shared: Arc<Shared>, env: Env) -> Self {
        let rng = env.rng();
        Self {
            shared,
            env,
            rng,
            applied_before: None,
        }
    }

    /// Runs until shutdown, or until the store fails.
    async fn run(mut self) {
        let shutdown = self.shared.shutdown.clone();
        tokio::select! {
            biased;
            () = shutdown.cancelled() => {}
            () = self.write_all() => {}
        }
    }

    async fn write_all(&mut self) {
        let shared = self.shared.clone();
        shared.checkpoints.verify_existing(&shared.figures).await;
        let interval = Duration::from_millis(shared.config.checkpoint_interval_ms);
        let mut due = Instant::now() + self.first_pause(interval);
        loop {
            let throttle = tokio::select! {
                biased;
                () = shared.checkpoints.requested.notified() => Throttle::awaited(),
                () = sleep_until(due) => Throttle::background(interval),
            };
            if due > Instant::now() && shared.checkpoints.verified().is_some() {
                // The caller already has its checkpoint.
                continue;
            }
            let began = Instant::now();
            let applied = shared.figures.versions_applied.load(Ordering::Relaxed);
            let extent = self.extent(applied, interval);
            let written = writer::write(&shared, &self.env, &mut self.rng, throttle, extent).await;
            self.applied_before = matches!(written, Ok(Some(_))).then_some(applied);
            // Large stores write less often.
            due = match written {
                Ok(Some(Written { took, work })) => {
                    began + interval.max(work * SHARE).max(took + interval / 2)
                }
                _ => began + RETRY.min(interval),
            };
            if written.is_ok() && shared.checkpoints.verified().is_none() {
                // Without a checkpoint, try again soon.
                due = began + self.first_pause(interval);
            }
            let failing = &shared.figures.checkpoint_failing;
            failing.store(u64::from(written.is_err()), Ordering::Relaxed);
            let Err(error) = written else { continue };
            Figures::add(&shared.figures.checkpoints_failed, 1);
            tracing::error!(
                node = %shared.node, dir = shared.checkpoints.files.describe("."), %error,
                "no checkpoint was written: the journal cannot be trimmed until this is fixed"
            );
            match error {
                WriteError::Store(error) => return shared.fail(error.to_string()),
                // Write no more until the node restarts.
                WriteError::Failed(_) => return std::future::pending().await,
                WriteError::Full(_) | WriteError::NotVerified(_) => {}
            }
        }
    }

    /// After a start or a failed attempt the checkpoint is full, so that it counts at once. A node
    /// that restarts often would never publish a thin one. A thin one lacks pinned versions.
    fn extent(&self, applied: u64, interval: Duration) -> Extent {
        let (Some(before), Some(last)) = (self.applied_before, self.shared.checkpoints.verified()) else {
            return Extent::Full;
        };
        if self.shared.pin_limit() != Timestamp::MAX {
            return Extent::Full;
        }
        let retention = self.shared.config.retention();
        Extent::choose(last.keys, applied - before, retention, interval)
    }

    /// The rest of the interval since the last checkpoint, and at least a short pause in which the
    /// node catches up. With jitter, so that the nodes do not all write at the same time.
    fn first_pause(&mut self, interval: Duration) -> Duration {
        let since = |begun: Timestamp| self.env.clock.now().latest.since(begun);
        let pause = match self.shared.checkpoints.verified() {
            Some(last) => interval.saturating_sub(since(last.header.begun)),
            None => Duration::ZERO,
        };
        pause
            .max(interval / SHARE)
            .mul_f64(self.rng.random_range(0.5..=1.0))
    }
}
