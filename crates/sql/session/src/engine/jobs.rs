//! The background jobs of a database, and the local events that wake them.

use std::sync::Arc;

use meridian_sql_jobs::{Job, Jobs, Kind};
use meridian_sql_types::SqlResult;

use super::{Engine, Engines};

/// The jobs that a node runs for one database.
pub(super) struct DatabaseJobs {
    pub(super) garbage: Arc<Job>,
    pub(super) indexes: Arc<Job>,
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

    /// The jobs of the node.
    pub fn jobs(&self) -> &Jobs {
        &self.first.monitor.jobs
    }
}
