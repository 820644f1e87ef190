//! The background jobs of a database, and the events that wake them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::liveness::OtherLeases;
use meridian_sql_ir::store::{Begin, Transaction};
use meridian_sql_jobs::{Commits, Job, Jobs, Kind};
use meridian_sql_transaction::has_no_layers;
use meridian_sql_types::SqlResult;
use meridian_types::mutation::{PATHS, Rule, is_broken};
use parking_lot::Mutex;

use super::{Engine, Engines};

/// How often a node asks for a guarded lease, whose terms begin only with the challenge.
const GUARDED_INTERVAL: Duration = Duration::from_secs(2);

/// The jobs that a node runs for one database.
pub(super) struct DatabaseJobs {
    pub(super) garbage: Arc<Job>,
    pub(super) indexes: Arc<Job>,
    layers: Arc<Job>,
    pub(super) notifications: Arc<Job>,
    pub(super) sessions: Arc<Job>,
    pub(super) statistics: Arc<Job>,
    /// The commits since the last run of the job `liveness`. Only the first database uses it.
    since_renewal: Mutex<Commits>,
    /// The last versions for which jobs were woken.
    catalog_version: Mutex<Option<Bytes>>,
    pub(super) roles_version: AtomicU64,
    /// Whether a catalog that this node has known pins something to a region.
    pub(super) has_had_pins: AtomicBool,
}

impl DatabaseJobs {
    pub(super) fn new(jobs: &Jobs, database: &str) -> Self {
        let add = |kind| jobs.add(kind, Some(database));
        Self {
            garbage: add(Kind::Garbage),
            indexes: add(Kind::Indexes),
            layers: add(Kind::Layers),
            notifications: add(Kind::Notifications),
            sessions: add(Kind::Sessions),
            statistics: add(Kind::Statistics),
            since_renewal: Mutex::new(jobs.commits()),
            catalog_version: Mutex::default(),
            roles_version: AtomicU64::new(0),
            has_had_pins: AtomicBool::new(false),
        }
    }

    /// An open transaction can take locks and leases, and sample tables, at any time.
    pub(super) fn wake_for_transaction(&self) {
        self.sessions.wake();
        self.statistics.wake();
    }
}

impl Engine {
    /// The jobs of the database, which the server must run.
    pub fn jobs(&self) -> [&Job; 6] {
        let jobs = &self.jobs;
        [
            &jobs.garbage,
            &jobs.indexes,
            &jobs.layers,
            &jobs.notifications,
            &jobs.sessions,
            &jobs.statistics,
        ]
    }
}

impl Engines {
    /// Keeps the claims of the node alive. If it is late, the holders of advisory locks are closed.
    pub async fn renew_liveness(&self) -> SqlResult<()> {
        if self.first.jobs.since_renewal.lock().take() {
            self.first.liveness.note_commits();
        }
        if let Some(micros) = self.first.liveness.renew().await? {
            self.jobs().of_node(Kind::Liveness).wake_in(micros);
        }
        Ok(())
    }

    /// Challenges each lease at rest for which no node vouches. `known`: what an earlier run has
    /// read, unless there was a commit since. The caller must repeat this while a lease rests.
    pub async fn challenge_leases(&self, job: &Job, known: &mut Option<OtherLeases>) -> SqlResult<()> {
        let first = &self.first;
        let others = match known {
            Some(others) => others,
            None => {
                let others = first.liveness.others().await?;
                if others.has_timed {
                    first.jobs.garbage.wake();
                }
                known.insert(others)
            }
        };
        if others.has_timed {
            job.wake_on_commit();
        }
        if others.resting.is_empty() {
            return Ok(());
        }
        tracing::trace!(target: PATHS, path = "lease-rests");
        if others.has_guarded {
            job.run_within(GUARDED_INTERVAL);
        }
        let vouched = first.monitor.vouched_leases().await;
        for node in &others.resting {
            if vouched.contains(node) || is_broken(Rule::LeaseChallenge) {
                continue;
            }
            tracing::trace!(target: PATHS, path = "lease-challenged");
            // The terms count from the latest time at which the node may have answered.
            let silence_micros = job.kind.interval().as_micros() as i64;
            first.liveness.challenge(*node, silence_micros).await?;
            self.jobs()
                .of_node(Kind::Subscriptions)
                .run_within(Duration::ZERO);
        }
        Ok(())
    }

    /// For a node whose jobs have stopped: releases what its ended sessions have left. Returns
    /// whether its lease has ended. A claim that still has a holder stays, because that may be
    /// acting on it.
    pub fn end_lease(&self) -> BoxFuture<'_, SqlResult<bool>> {
        Box::pin(async move {
            let mut result = self.publish_role_sessions().await;
            for engine in self.opened() {
                result = result.and(engine.keep_sessions().await);
            }
            let has_ended = self.first.liveness.claim_count() == 0;
            result = result.and(self.renew_liveness().await);
            // The tables come last, because they take longest and nobody waits for them.
            for engine in self.opened() {
                result = result.and(engine.drop_ended().await);
            }
            result.map(|()| has_ended)
        })
    }

    /// For a node that shuts down: gives back the unused sequence values of all databases.
    pub fn release_sequences(&self) -> BoxFuture<'_, ()> {
        let mut releases = Vec::new();
        for engine in self.opened() {
            releases.push(async move { engine.sequences.release_all(&*engine.store).await });
        }
        Box::pin(async move {
            join_all(releases).await;
        })
    }

    /// Wakes the jobs to which commits have given work. It reads only keys that such commits write
    /// anyway, in every release, so no commit pays for the event.
    pub async fn find_work(&self, job: &Job) -> SqlResult<()> {
        job.wake_on_commit();
        let listed = self.first.read_roles().await.and(self.read_all().await);
        let engines = self.opened();
        let subscriptions = self.jobs().of_node(Kind::Subscriptions);
        let result = self.find_work_in(&engines, &subscriptions).await;
        if result.is_err() {
            // One unreadable database must not hide the work of the others.
            for engine in engines {
                engine.jobs().into_iter().for_each(Job::wake);
            }
            subscriptions.wake();
            self.jobs().of_node(Kind::Challenges).wake();
            self.jobs().wake_for_roles();
        }
        listed.and(result)
    }

    async fn find_work_in(&self, engines: &[Arc<Engine>], subscriptions: &Job) -> SqlResult<()> {
        let (mut wanted, challenges) = (Vec::new(), self.jobs().of_node(Kind::Challenges));
        let mut ranges = vec![
            (keys::liveness_leases(), &*challenges),
            (keys::unfinished_copies(), &*self.first.jobs.garbage),
            (keys::subscriptions(None), subscriptions),
            (keys::subscription_positions(), subscriptions),
        ];
        for engine in engines {
            let database = engine.known_catalog().database.number;
            let outer = |key: Bytes| keys::across(0, database, &key);
            wanted.extend([keys::catalog_version(), keys::layers()].map(outer));
            for (start, end) in keys::collected() {
                ranges.push(((outer(start), outer(end)), &*engine.jobs.garbage));
            }
        }
        let txn = self.first.store.begin(Begin::only_reading()).await?;
        let mut found = txn.get(wanted, false).await?.into_iter();
        for engine in engines {
            let version = found.next().flatten();
            if std::mem::replace(&mut *engine.jobs.catalog_version.lock(), version.clone()) != version {
                engine.jobs.indexes.wake();
                engine.jobs.garbage.wake();
                self.jobs().wake_for_roles();
            }
            // A damaged list is for the fold to report.
            if !has_no_layers(found.next().flatten().as_ref()) {
                engine.jobs.layers.wake();
            }
        }
        let result = wake_where_keys_are(&*txn, ranges).await;
        txn.rollback().await;
        result
    }

    /// The jobs of the node.
    pub fn jobs(&self) -> &Jobs {
        &self.first.monitor.jobs
    }
}

/// Wakes the job of each range that is not empty. It reads at most one page of a range.
async fn wake_where_keys_are(
    txn: &dyn Transaction,
    mut ranges: Vec<((Bytes, Bytes), &Job)>,
) -> SqlResult<()> {
    ranges.sort_by(|(a, _), (b, _)| a.cmp(b));
    ranges.retain(|(_, job)| !job.is_woken());
    while !ranges.is_empty() {
        let spans = Vec::from_iter(ranges.iter().map(|(span, _)| span.clone()));
        let mut pages = txn.scan_ranges(spans).await?;
        let page = pages.next().await?;
        if page.is_empty() {
            break;
        }
        for (key, _) in page {
            let reached = ranges.partition_point(|((start, _), _)| *start <= key);
            if let Some((_, job)) = ranges.drain(..reached).next_back() {
                job.wake();
            }
        }
    }
    Ok(())
}
