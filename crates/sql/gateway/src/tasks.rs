//! Runs the background jobs of an SQL node, as no user. Each job of each database has a loop of its
//! own, so neither its errors nor its delays affect another.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{AbortHandle, BoxFuture, abortable, join, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use meridian_postgres::scheduler::Scheduler;
use meridian_rpc::activity::Activity;
use meridian_rpc::commit_observer::observe;
use meridian_rpc::figure::FAILING_S;
use meridian_sql::SqlResult;
use meridian_sql::engine::{Engine, Engines, SlotHold};
use meridian_sql::jobs::{Commits, Job, Kind};
use meridian_sql::liveness::OtherLeases;
use meridian_sql::transaction::logged;
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};
use tracing::Instrument;

use crate::Options;
use crate::changes::Journals;
use crate::regions::Regions;

/// The jobs that cover all databases, apart from those of subscriptions.
const OF_NODE: [Kind; 10] = [
    Kind::Challenges,
    Kind::Databases,
    Kind::Liveness,
    Kind::Regions,
    Kind::Removals,
    Kind::RoleLimits,
    Kind::Roles,
    Kind::SlotChecks,
    Kind::SlotReports,
    Kind::WalHead,
];
/// An idle node repeats its report this often, because journal nodes raise an alarm without any.
const REPORT_MICROS: i64 = 60_000_000;
/// For how long a node that shuts down tries to end its lease, and the pause between two attempts.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);
const LEAVE_PAUSE: Duration = Duration::from_millis(100);

/// The work of the jobs.
pub(crate) struct Tasks {
    pub(crate) engines: Arc<Engines>,
    scheduler: Arc<Scheduler>,
    has_subscriptions: bool,
    journals: Option<Journals>,
    /// That of the process. Without one, the node counts as active.
    activity: Option<Activity>,
    regions: Option<Regions>,
    /// Set in a simulation, which is shorter than the usual intervals.
    cleanup_interval: Option<Duration>,
    /// The last report on the slots, and the commits since it was read.
    slot_report: Mutex<(Option<SlotHold>, Commits)>,
    /// The leases of the other nodes, and the commits since they were read.
    leases: Mutex<(Option<OtherLeases>, Commits)>,
}

impl Tasks {
    pub(crate) fn new(engines: Arc<Engines>, options: &Options) -> Arc<Self> {
        // The node's status has their figures from the start.
        for kind in OF_NODE {
            engines.jobs().of_node(kind);
        }
        Arc::new(Self {
            slot_report: Mutex::new((None, engines.jobs().commits())),
            leases: Mutex::new((None, engines.jobs().commits())),
            engines,
            scheduler: options.scheduler.clone(),
            has_subscriptions: options.subscriber.is_some(),
            journals: options.journals.clone(),
            activity: options.journals.as_ref().map(|it| it.network.activity().clone()),
            regions: options.regions(),
            cleanup_interval: options.simulated.as_ref().map(|machine| machine.cleanup_interval),
        })
    }

    /// Runs the jobs for ever.
    pub(crate) async fn run(&self) {
        let jobs = self.engines.jobs();
        for kind in [
            Kind::Challenges,
            Kind::Databases,
            Kind::Removals,
            Kind::SlotReports,
        ] {
            jobs.of_node(kind).wake();
        }
        let all = FuturesUnordered::new();
        for kind in OF_NODE {
            all.push(
                async move {
                    let job = jobs.of_node(kind);
                    self.repeat(&job, &|| self.work_of_node(&job).boxed()).await;
                }
                .boxed(),
            );
        }
        all.push(self.follow_databases().boxed());
        all.push(self.engines.monitor().send_handovers().boxed());
        all.push(self.repeat_challenges().boxed());
        if self.has_subscriptions {
            all.push(crate::subscriptions::supervise(&self.engines, &self.scheduler).boxed());
        }
        if let Some(regions) = &self.regions {
            all.push(async { regions.follow(&jobs.of_node(Kind::Regions)).await }.boxed());
        }
        if let Some(journals) = &self.journals {
            all.push(
                observe(
                    &journals.network,
                    journals.founders.clone(),
                    &jobs.is_cluster_active,
                )
                .boxed(),
            );
        }
        all.collect().await
    }

    /// Ends the node's lease and gives back its sequence values, after its sessions are closed and
    /// [`Self::run`] is cancelled.
    pub(crate) async fn leave(&self) {
        let ending = async {
            // Cancelled tasks drop their claims a moment later.
            while logged(self.engines.end_lease().await, "end the liveness lease") != Some(true) {
                sleep(LEAVE_PAUSE).await;
            }
        };
        let releasing = timeout(LEAVE_TIMEOUT, self.engines.release_sequences());
        let (ended, released) = join(timeout(LEAVE_TIMEOUT, ending), releasing).await;
        if released.is_err() {
            tracing::warn!("this node could not give back all unused sequence values in time");
        }
        if ended.is_err() {
            tracing::warn!("this node leaves advisory locks, temporary tables or other claims to expire");
        }
    }

    /// Wakes the jobs that use the roles. With TLS, only `changes` tells of new ones.
    pub(crate) async fn follow_users(&self, changes: Option<watch::Receiver<()>>) {
        let Some(mut changes) = changes else {
            return;
        };
        while changes.changed().await.is_ok() {
            self.engines.jobs().wake_for_roles();
        }
    }

    /// For the status of the node: for how many seconds every run of a job of each task has failed.
    pub(crate) fn figures(&self) -> Vec<(String, u64)> {
        let mut figures = BTreeMap::new();
        for job in self.engines.jobs().all() {
            if let Some(task) = job.kind.task() {
                let longest = figures.entry(format!("{task}{FAILING_S}")).or_default();
                *longest = job.failing_for().as_secs().max(*longest);
            }
        }
        figures.into_iter().collect()
    }

    /// Repeats the job `challenges` while a lease rests, because the death of a node is no event. A
    /// quiescent process does so with its other periodic tasks.
    async fn repeat_challenges(&self) {
        let job = self.engines.jobs().of_node(Kind::Challenges);
        let mut ends = job.ends();
        while ends.changed().await.is_ok() {
            let rests = |others: &OtherLeases| !others.resting.is_empty();
            if self.leases.lock().await.0.as_ref().is_some_and(rests) {
                if let Some(activity) = &self.activity {
                    activity.rest().await;
                }
                job.wake();
            }
        }
    }

    /// Runs the jobs of each open database, and cancels those of dropped ones.
    async fn follow_databases(&self) {
        let mut loops = FuturesUnordered::new();
        let mut running: Vec<(Arc<Engine>, AbortHandle)> = Vec::new();
        loop {
            let mut dropped = std::mem::take(&mut running);
            for engine in self.engines.opened() {
                if let Some(known) = dropped.iter().position(|(known, _)| Arc::ptr_eq(known, &engine)) {
                    running.push(dropped.swap_remove(known));
                } else {
                    let (jobs, handle) = abortable(self.run_database(engine.clone()));
                    loops.push(jobs);
                    running.push((engine, handle));
                }
            }
            for (engine, handle) in dropped {
                handle.abort();
                // A session may keep the engine, whose last failures would raise a lasting alarm.
                for job in engine.jobs() {
                    self.engines.jobs().unlist(job);
                }
            }
            tokio::select! {
                biased;
                () = self.engines.jobs().databases_changed.notified() => {}
                Some(_cancelled) = loops.next() => {}
            }
        }
    }

    async fn run_database(&self, engine: Arc<Engine>) {
        let engine = &engine;
        let mut loops = Vec::new();
        for job in engine.jobs() {
            job.wake();
            loops.push(async move {
                self.repeat(job, &|| self.work_in(engine.clone(), job.kind).boxed())
                    .await;
            });
        }
        join_all(loops).await;
    }

    async fn repeat<'a>(&self, job: &Job, work: &(dyn Fn() -> BoxFuture<'a, SqlResult<()>> + Sync)) {
        let interval = match (job.kind, self.cleanup_interval) {
            (Kind::Databases | Kind::Garbage | Kind::Layers, Some(short)) => short,
            (Kind::Indexes | Kind::SlotReports | Kind::WalHead, Some(short)) => 3 * short,
            (kind, _) => kind.interval(),
        };
        job.repeat(interval, self.engines.jobs().commits(), work).await;
    }

    async fn work_in(&self, engine: Arc<Engine>, kind: Kind) -> SqlResult<()> {
        let work = async move {
            match kind {
                Kind::Garbage => engine.drop_abandoned().await.and(engine.collect_garbage().await),
                Kind::Indexes => engine.continue_building().await,
                Kind::Layers => engine.fold_layers().await,
                Kind::Notifications => engine.follow_notifications().await,
                Kind::Sessions => engine.keep_sessions().await,
                Kind::Statistics => engine.refresh_statistics().await,
                _ => unreachable!("{kind:?} is no job of a database"),
            }
        };
        // A notification, or the release of a lock, must wait neither for a permit nor for a turn.
        if matches!(kind, Kind::Notifications | Kind::Sessions) {
            return work.await;
        }
        let scheduled = async { self.scheduler.spawn(work.in_current_span().boxed()).await };
        self.engines.jobs().throttled(scheduled).await
    }

    async fn work_of_node(&self, job: &Job) -> SqlResult<()> {
        match job.kind {
            Kind::Challenges => {
                let (known, commits) = &mut *self.leases.lock().await;
                known.take_if(|_| commits.take());
                self.engines.challenge_leases(job, known).await
            }
            Kind::Databases => self.engines.find_work(job).await,
            Kind::Liveness => self.engines.renew_liveness().await,
            Kind::Regions => match &self.regions {
                Some(regions) => regions.align(&self.engines, job).await,
                None => Ok(()),
            },
            Kind::Removals => self.engines.apply_removals().await,
            Kind::RoleLimits => self.engines.publish_role_sessions().await,
            Kind::Roles => self.engines.follow_roles(job).await,
            Kind::SlotChecks => self.engines.check_slots(job).await,
            Kind::SlotReports => self.report_slots(job).await,
            Kind::WalHead => {
                let last_commit = match &self.journals {
                    Some(journals) => journals.last_commit().await,
                    None => None,
                };
                self.engines.advance_wal_head(last_commit).await
            }
            kind => unreachable!("{kind:?} is not among the jobs of the node"),
        }
    }

    async fn report_slots(&self, job: &Job) -> SqlResult<()> {
        let (report, commits) = &mut *self.slot_report.lock().await;
        let is_outdated = commits.take() || report.as_ref().is_none_or(|hold| !hold.is_complete);
        if is_outdated {
            // A failed read must not leave the old report behind.
            *report = None;
            *report = self.engines.needed_by_slots().await?;
        }
        let Some(hold) = report else {
            // The cluster version has no slots, and raising it is no commit.
            job.wake();
            return Ok(());
        };
        let has_valid_slots = !hold.valid_slots.is_empty();
        let mut needs_check = is_outdated && (has_valid_slots || !hold.lost_slots.is_empty());
        if let Some(journals) = &self.journals {
            journals.report(hold.clone()).await;
            // The trimming of the journal is no event. Asking its nodes wakes no range.
            if has_valid_slots && !needs_check {
                let holds = journals.holds(hold.valid_slots.values().copied().collect()).await;
                needs_check = holds.iter().any(|hold| hold.safe_bytes == 0);
            }
        }
        if is_outdated && has_valid_slots {
            self.engines.jobs().of_node(Kind::WalHead).wake();
        }
        if needs_check {
            self.engines.jobs().of_node(Kind::SlotChecks).wake();
        }
        if !hold.is_complete {
            job.wake();
        }
        job.wake_on_commit();
        job.wake_in(REPORT_MICROS);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
