//! The background jobs of a database, and the events that wake them.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_sql_ir::catalog::keys;
use meridian_sql_jobs::{Job, Jobs, Kind};
use meridian_sql_transaction::has_layers;
use meridian_sql_types::SqlResult;
use parking_lot::Mutex;

use super::transaction::only_reading;
use super::{Engine, Engines};

/// For how many databases one request looks for work.
const CHUNK: usize = 1_000;

/// The jobs that a node runs for one database.
pub(super) struct DatabaseJobs {
    pub(super) garbage: Arc<Job>,
    pub(super) indexes: Arc<Job>,
    /// The stored version of the catalog in which `indexes` has last looked for builds.
    pub(super) searched_version: Mutex<Option<Bytes>>,
    layers: Arc<Job>,
    pub(super) sessions: Arc<Job>,
    pub(super) statistics: Arc<Job>,
}

impl DatabaseJobs {
    pub(super) fn new(jobs: &Jobs, database: &str) -> Self {
        let add = |kind| jobs.add(kind, Some(database));
        Self {
            garbage: add(Kind::Garbage),
            indexes: add(Kind::Indexes),
            searched_version: Mutex::default(),
            layers: add(Kind::Layers),
            sessions: add(Kind::Sessions),
            statistics: add(Kind::Statistics),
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
    pub fn jobs(&self) -> [&Job; 5] {
        let jobs = &self.jobs;
        [
            &jobs.garbage,
            &jobs.indexes,
            &jobs.layers,
            &jobs.sessions,
            &jobs.statistics,
        ]
    }
}

impl Engines {
    /// Keeps the claims of the node alive. If it is late, the holders of advisory locks are closed.
    pub async fn renew_liveness(&self) -> SqlResult<()> {
        self.first.liveness.renew().await
    }

    /// For a node whose jobs have stopped: releases what its ended sessions have left. Returns whether
    /// its lease has ended. A claim that still has a holder stays, because that may be acting on it.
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

    /// Wakes `indexes` where the schema has changed, and `layers` where there are any. Such commits
    /// write these keys anyway, in every release, so no commit pays for the event.
    pub async fn find_work(&self) -> SqlResult<()> {
        let engines = self.opened();
        let mut result = Ok(());
        for chunk in engines.chunks(CHUNK) {
            result = result.and(self.find_work_in(chunk).await);
        }
        if result.is_err() {
            // One unreadable database must not hide the work of the others.
            for engine in engines {
                engine.jobs.indexes.wake();
                engine.jobs.layers.wake();
            }
        }
        result
    }

    async fn find_work_in(&self, engines: &[Arc<Engine>]) -> SqlResult<()> {
        let mut wanted = Vec::new();
        for engine in engines {
            let database = engine.known_catalog().database.number;
            wanted.push(keys::across(0, database, &keys::catalog_version()));
            wanted.push(keys::across(0, database, &keys::layers()));
        }
        let txn = self.first.store.begin(only_reading()).await?;
        let found = txn.get(wanted, false).await;
        txn.rollback().await;
        let mut found = found?.into_iter();
        for engine in engines {
            if found.next().flatten() != *engine.jobs.searched_version.lock() {
                engine.jobs.indexes.wake();
            }
            if has_layers(found.next().flatten().as_ref()) {
                engine.jobs.layers.wake();
            }
        }
        Ok(())
    }

    /// The jobs of the node.
    pub fn jobs(&self) -> &Jobs {
        &self.first.monitor.jobs
    }
}
