//! The background tasks of an SQL node. They run as no user. An error in one database stops neither
//! the other databases nor the other tasks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{BoxFuture, join, join_all};
use futures::stream::FuturesUnordered;
use meridian_postgres::scheduler::Scheduler;
use meridian_sql::SqlResult;
use meridian_sql::engine::{Engine, Engines};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, sleep_until};

use crate::changes::Journals;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    /// Garbage collection of temporary tables of ended sessions, and of the rows of dropped tables.
    Garbage,
    /// Resumes index builds whose builders have died.
    Indexes,
    /// Folds the layers of large transactions whose process has died.
    Layers,
    /// Releases the advisory locks of ended sessions, renews leases, and publishes sessions.
    Locks,
    /// Takes the privileges of removed users and roles away, if no session has done so.
    Removals,
    /// Reads the roles of a cluster without TLS, where nothing else does.
    Roles,
    /// Tells the journal what replication slots need, finds those that have ended or are lost, and
    /// stores the current LSN.
    Slots,
    /// Exchanges statistics with other nodes, and samples tables that have changed.
    Statistics,
}

impl Task {
    const ALL: [Self; 8] = [
        Self::Garbage,
        Self::Indexes,
        Self::Layers,
        Self::Locks,
        Self::Removals,
        Self::Roles,
        Self::Slots,
        Self::Statistics,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Garbage => "garbage",
            Self::Indexes => "indexes",
            Self::Layers => "layers",
            Self::Locks => "locks",
            Self::Removals => "removals",
            Self::Roles => "roles",
            Self::Slots => "slots",
            Self::Statistics => "statistics",
        }
    }

    /// Its part for one database.
    async fn run_in(self, engine: &Arc<Engine>) -> SqlResult<()> {
        match self {
            Self::Garbage => engine.drop_abandoned().await.and(engine.collect_garbage().await),
            Self::Indexes => engine.continue_building().await,
            Self::Layers => engine.fold_layers().await,
            Self::Locks => engine.keep_sessions().await,
            Self::Removals | Self::Roles | Self::Slots => Ok(()),
            Self::Statistics => engine.refresh_statistics().await,
        }
    }

    fn interval(self) -> Duration {
        Duration::from_secs(match self {
            Self::Garbage => 60,
            // A builder that does not advance for so long counts as dead.
            Self::Indexes | Self::Layers => 10,
            Self::Slots => 10,
            Self::Locks | Self::Roles => 1,
            Self::Removals | Self::Statistics => 5,
        })
    }
}

/// The tasks, and since when they fail.
pub(crate) struct Tasks {
    engines: Arc<Engines>,
    pub(crate) scheduler: Arc<Scheduler>,
    journals: Option<Journals>,
    /// Set in a simulation, which is shorter than the usual intervals.
    cleanup_interval: Option<Duration>,
    began: Instant,
    failing_since: Mutex<BTreeMap<Task, Instant>>,
}

impl Tasks {
    pub(crate) fn new(
        engines: Arc<Engines>,
        scheduler: Arc<Scheduler>,
        journals: Option<Journals>,
        cleanup_interval: Option<Duration>,
    ) -> Arc<Self> {
        Arc::new(Self {
            engines,
            scheduler,
            journals,
            cleanup_interval,
            began: Instant::now(),
            failing_since: Mutex::default(),
        })
    }

    /// Runs them for ever.
    pub(crate) async fn run(&self) {
        let tasks = join_all(Task::ALL.map(|task| self.repeat(task)));
        join(self.renew_locks(), tasks).await;
    }

    /// Renews advisory locks. A late renewal closes their holders, so that of one database waits
    /// neither for another database nor for a task.
    async fn renew_locks(&self) {
        let mut renewals: FuturesUnordered<BoxFuture<'static, Arc<Engine>>> = FuturesUnordered::new();
        let mut busy: Vec<Arc<Engine>> = Vec::new();
        let mut due = Instant::now() + Task::Locks.interval();
        loop {
            tokio::select! {
                biased;
                () = sleep_until(due) => {
                    due = Instant::now() + Task::Locks.interval();
                    for engine in self.engines.opened() {
                        if !busy.iter().any(|known| Arc::ptr_eq(known, &engine)) {
                            busy.push(engine.clone());
                            renewals.push(Box::pin(Self::renew_locks_of(engine)));
                        }
                    }
                }
                Some(engine) = renewals.next() => busy.retain(|known| !Arc::ptr_eq(known, &engine)),
            }
        }
    }

    async fn renew_locks_of(engine: Arc<Engine>) -> Arc<Engine> {
        if let Err(error) = engine.renew_locks().await {
            let database = engine.database();
            tracing::warn!(database, %error, "the renewal of advisory locks failed, and will run again");
        }
        engine
    }

    /// For the status of the node: for how many seconds every run of each task has failed.
    pub(crate) fn figures(&self) -> Vec<(String, u64)> {
        let failing = self.failing_since();
        let figure = |task: Task| {
            let seconds = failing.get(&task).map_or(0, |since| since.elapsed().as_secs());
            (format!("{}_failing_s", task.name()), seconds)
        };
        Task::ALL.map(figure).into()
    }

    fn failing_since(&self) -> MutexGuard<'_, BTreeMap<Task, Instant>> {
        self.failing_since.lock()
    }

    async fn repeat(&self, task: Task) {
        let interval = match (task, self.cleanup_interval) {
            (Task::Garbage | Task::Layers, Some(short)) => short,
            (Task::Indexes | Task::Slots, Some(short)) => 3 * short,
            _ => task.interval(),
        };
        loop {
            sleep(interval).await;
            if self.run_once(task).await {
                self.failing_since().remove(&task);
            } else {
                self.failing_since().entry(task).or_insert_with(Instant::now);
            }
        }
    }

    async fn keep_slots(&self) -> SqlResult<()> {
        // The check may read the journal, so only every sixth run does it.
        let is_check_due = self.began.elapsed().as_secs() / 10 % 6 == 5;
        let Some(has_slots) = self.report_slots().await? else {
            return Ok(());
        };
        // Reading the journal can take a minute, during which a new slot must still be reported.
        tokio::select! {
            biased;
            result = self.update_slots(is_check_due, has_slots) => result,
            result = self.repeat_slot_reports() => result,
        }
    }

    /// Returns whether there is a valid slot. `None`: the cluster version has no slots.
    async fn report_slots(&self) -> SqlResult<Option<bool>> {
        let Some(hold) = self.engines.needed_by_slots().await? else {
            return Ok(None);
        };
        let has_slots = !hold.valid_slots.is_empty();
        if let Some(journals) = &self.journals {
            journals.report(hold).await;
        }
        Ok(Some(has_slots))
    }

    async fn repeat_slot_reports(&self) -> SqlResult<()> {
        loop {
            sleep(Task::Slots.interval()).await;
            self.report_slots().await?;
        }
    }

    async fn update_slots(&self, is_check_due: bool, has_slots: bool) -> SqlResult<()> {
        if is_check_due {
            self.engines.check_slots().await?;
        }
        if has_slots {
            self.engines.advance_wal_head().await?;
        }
        Ok(())
    }

    /// Returns whether there was no error.
    async fn run_once(&self, task: Task) -> bool {
        let (mut is_complete, name) = (true, task.name());
        let engines = match task {
            Task::Roles => {
                // Most such clusters never get a role, so the first one is looked for less often.
                let looks_for_first = self.began.elapsed().as_secs() % 10 == 9;
                self.engines
                    .follow_roles(looks_for_first)
                    .await
                    .map(|()| Vec::new())
            }
            Task::Locks | Task::Statistics => Ok(self.engines.opened()),
            Task::Garbage | Task::Indexes | Task::Layers => self.engines.read_all().await,
            // One transaction covers all databases.
            Task::Removals => self.engines.apply_removals().await.map(|()| Vec::new()),
            Task::Slots => self.keep_slots().await.map(|()| Vec::new()),
        };
        let engines = engines.unwrap_or_else(|error| {
            tracing::warn!(task = name, %error, "a background task failed, and will run again");
            is_complete = false;
            self.engines.opened()
        });
        for engine in engines {
            let own = engine.clone();
            let work = async move { task.run_in(&own).await };
            let result = match task {
                // It renews leases, so it must not wait for a turn.
                Task::Locks => work.await,
                _ => self.scheduler.spawn(Box::pin(work)).await,
            };
            if let Err(error) = result {
                let database = engine.database();
                tracing::warn!(task = name, database, %error, "a background task failed, and will run again");
                is_complete = false;
            }
        }
        is_complete
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use meridian_client::Key;
    use meridian_client::fake::FakeCluster;
    use meridian_sql::catalog::keys;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_lasting_failure_is_reported_and_stops_no_other_work() {
        let client = FakeCluster::new().client();
        let (damaged, row) = (Key(keys::database("damaged")), Key(keys::index(7, 1).into()));
        client.put(damaged.clone(), "no record").await.unwrap();
        client.put(row.clone(), "of a dropped table").await.unwrap();
        client.put(Key(keys::garbage(7)), "").await.unwrap();
        let tasks = Tasks::new(
            crate::engines(
                client.clone(),
                None,
                Arc::new(|| 0),
                crate::Options::within(Arc::default()),
            ),
            Scheduler::new(None),
            None,
            None,
        );
        let running = tasks.clone();
        tokio::spawn(async move { running.run().await });
        let figure = |name: &str| BTreeMap::from_iter(tasks.figures())[name];

        sleep(Duration::from_secs(700)).await;
        assert!(figure("garbage_failing_s") > 600, "{:?}", tasks.figures());
        assert_eq!(figure("locks_failing_s"), 0);
        assert!(client.get(row).await.unwrap().is_none());

        client.delete(damaged).await.unwrap();
        sleep(Duration::from_secs(70)).await;
        assert!(tasks.figures().iter().all(|(_, seconds)| *seconds == 0));
    }
}
