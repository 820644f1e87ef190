//! Runs the tasks of one replica.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use meridian_rpc::thread::run_on_thread;
use meridian_rpc::{Env, carry};
use meridian_types::NodeName;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, Span};

use crate::applier::Applier;
use crate::checkpoint::{self, Checkpoints};
use crate::closure_requests::ClosedTsRequester;
use crate::config::{Config, Writer};
use crate::disks::{OpenError, ReplicaDisk};
use crate::node::Node;
use crate::retention::Retention;
use crate::shared::Shared;
use crate::store::aside;
use crate::{ended_streams, readiness, usage};

/// How long to wait for the tasks of a failed replica or node.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for a replica that is to be opened again. Giving up stops the node, which a busy
/// machine or a slow sync must not cause.
const REOPEN_TIMEOUT: Duration = Duration::from_secs(60);
const FAILURE_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The most answers of owners that wait for the applier.
const MAX_OWNER_ANSWERS: usize = 256;

/// A replica with its tasks.
pub(crate) struct Running {
    pub shared: Arc<Shared>,
    workers: JoinSet<()>,
    /// Whether a task has panicked, or does not end.
    is_wrecked: bool,
}

impl Running {
    /// Starts a replica. It then catches up with the journal.
    pub fn start(
        node: &Node,
        config: Config,
        env: &Env,
        journals: &[NodeName],
        ReplicaDisk {
            store,
            checkpoints: files,
        }: ReplicaDisk,
    ) -> Result<Self, OpenError> {
        let checkpoints = Checkpoints::open(
            files.clone(),
            env.node.clone(),
            config.cluster,
            config.keys.clone(),
        );
        let checkpoints = checkpoints.map_err(|fault| OpenError::of_checkpoint(&*files, &fault))?;
        let (owners, common, shutdown) = (
            node.owners.clone(),
            node.common.clone(),
            node.shutdown.child_token(),
        );
        let shared = Arc::new(Shared::new(
            config,
            env,
            owners,
            store,
            checkpoints,
            common,
            shutdown,
        )?);
        let span = match shared.is_placed() {
            true => tracing::info_span!(parent: None, "replica", id = shared.config.replica.0),
            false => Span::none(),
        };
        Ok(Self {
            workers: span.in_scope(|| spawn_tasks(&shared, env, journals, &span))?,
            shared,
            is_wrecked: false,
        })
    }

    /// Returns when the replica is told to stop or fails. If one task panics, the others are
    /// stopped: a replica that answers reads but applies nothing, or the reverse, would only look
    /// healthy.
    pub async fn interrupted(&mut self) {
        let shutdown = self.shared.shutdown.clone();
        if shutdown.run_until_cancelled(self.join()).await.is_some() {
            shutdown.cancelled().await;
        }
    }

    /// Stops the tasks, and waits for them.
    pub async fn stop(&mut self) {
        let shared = self.shared.clone();
        shared.shutdown.cancel();
        let timeout = if self.is_interrupted() {
            REOPEN_TIMEOUT
        } else {
            STOP_TIMEOUT
        };
        tokio::select! {
            biased;
            () = self.join() => {}
            () = gave_up(&shared.shutdown, timeout, || shared.failure().is_some()) => {
                tracing::warn!(node = %shared.node, "some tasks do not end: stopping without them");
                self.is_wrecked = true;
            }
        }
    }

    async fn join(&mut self) {
        while let Some(ended) = self.workers.join_next().await {
            if let Err(error) = ended {
                self.is_wrecked = true;
                self.shared.fail(format!("a task of the node panicked: {error}"));
            }
        }
    }

    /// Whether it has failed for lack of space, so that it can continue when it is opened again.
    pub fn is_interrupted(&self) -> bool {
        let shared = &self.shared;
        !self.is_wrecked && (shared.engine.needs_reopening() || shared.lacks_space.load(Ordering::Relaxed))
    }

    /// Whether its failure concerns only its own store, which a start restores. A failing disk, a
    /// panic or a broken invariant concerns the whole node.
    pub fn may_restart(&self) -> bool {
        let shared = &self.shared;
        let is_curable = shared.needs_restart.load(Ordering::Relaxed)
            || aside::noted_damage(&shared.config.data_dir).is_some();
        is_curable && !self.is_wrecked && shared.figures.checkpoint_failing.load(Ordering::Relaxed) == 0
    }
}

fn spawn_tasks(
    shared: &Arc<Shared>,
    env: &Env,
    journals: &[NodeName],
    span: &Span,
) -> Result<JoinSet<()>, OpenError> {
    let (to_applier, answers) = mpsc::channel(MAX_OWNER_ANSWERS);
    let applier = Applier::new(shared.clone(), env.clone(), journals.to_vec(), answers)?;
    let mut workers = JoinSet::new();
    let writer = checkpoint::CheckpointScheduler::new(shared.clone(), env.clone(), journals.to_vec());
    checkpoint::spawn(&mut workers, writer, span.clone());
    shared.common.reports.add(shared);
    workers.spawn(
        readiness::run(shared.clone(), env.network.clone(), journals.to_vec()).instrument(span.clone()),
    );
    workers.spawn(applier.run().instrument(span.clone()));
    let requester = ClosedTsRequester::new(shared.clone(), env.clone(), to_applier);
    workers.spawn(carry::carried(requester.run().instrument(span.clone())));
    workers.spawn(ended_streams::run(shared.clone()).instrument(span.clone()));
    let retention = Retention::new(shared.clone()).run().instrument(span.clone());
    workers.spawn(run_writer(
        shared.clone(),
        "storage-retention",
        Box::pin(retention),
    ));
    workers.spawn(usage::run(shared.clone()).instrument(span.clone()));
    Ok(workers)
}

/// Runs work that syncs files: on a thread of this name, or in a simulation in the calling task.
pub(crate) async fn run_writer(shared: Arc<Shared>, name: &'static str, work: BoxFuture<'static, ()>) {
    if shared.config.checkpoint_writer == Writer::Task {
        work.await;
    } else if let Err(why) = run_on_thread(name, work).await {
        shared.fail(format!("the thread {name}: {why}"));
    }
}

/// Waits until something has failed and its tasks had time to end. A task that waits for the engine
/// may never end.
pub(crate) async fn gave_up(shutdown: &CancellationToken, timeout: Duration, has_failed: impl Fn() -> bool) {
    shutdown.cancelled().await;
    while !has_failed() {
        sleep(FAILURE_CHECK_INTERVAL).await;
    }
    sleep(timeout).await;
}
