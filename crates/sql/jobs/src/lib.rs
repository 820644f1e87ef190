//! Decides when the background jobs of a SQL node run, and records how they fare.
//!
//! ```text
//!        a commit, Job::wake, a due time              its interval has passed
//! idle ──────────────────────────────────> scheduled ─────────────────────────> running
//!   ^                                          ^──── an error, or an event meanwhile ──┤
//!   └──────────────────────────────────────────────────────────────────────────────────┘
//! ```
//! Invariant: every event is followed by a run that begins after it. A run that leaves work behind
//! must wake its job, because nothing else may.
//!
//! A job is cancelled by dropping its future, so it commits its checkpoint together with its work.
//!
//! This crate is an internal part of Meridian, whose interface may change in any release.
#![forbid(unsafe_code)]

mod job;
mod kind;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};

pub use self::job::{Job, Status};
pub use self::kind::Kind;

/// How many throttled runs begin together, so that many databases cause no burst of requests.
const PERMITS: usize = 4;
/// A run gives its permit back after this time, so that slow databases hold up no other.
const PERMIT_TIME: Duration = Duration::from_millis(250);

/// The jobs of a node.
pub struct Jobs {
    listed: Mutex<Vec<Weak<Job>>>,
    of_node: Mutex<BTreeMap<Kind, Arc<Job>>>,
    permits: Semaphore,
    /// Whether the cluster may be committing. It turns false only when new snapshots show all
    /// commits. On a node that cannot tell, it stays true.
    pub is_cluster_active: watch::Sender<bool>,
    /// Notified when the node has opened or forgotten a database.
    pub databases_changed: Notify,
    /// Wakes all statements that wait for another builder of an index. It keeps no permit.
    pub build_changed: Notify,
}

impl Default for Jobs {
    fn default() -> Self {
        Self {
            listed: Mutex::default(),
            of_node: Mutex::default(),
            permits: Semaphore::new(PERMITS),
            is_cluster_active: watch::Sender::new(true),
            databases_changed: Notify::new(),
            build_changed: Notify::new(),
        }
    }
}

impl Jobs {
    /// Lists a job as long as the result lives. `object`: its database or subscription.
    pub fn add(&self, kind: Kind, object: Option<&str>) -> Arc<Job> {
        let job = Arc::new(Job::new(kind, object));
        let mut listed = self.listed.lock();
        listed.retain(|job| job.strong_count() > 0);
        listed.push(Arc::downgrade(&job));
        job
    }

    /// Stops listing a job that will not run again.
    pub fn unlist(&self, job: &Job) {
        self.listed.lock().retain(|own| !std::ptr::eq(own.as_ptr(), job));
    }

    /// The job of a kind that the node runs once for all databases.
    pub fn of_node(&self, kind: Kind) -> Arc<Job> {
        let mut jobs = self.of_node.lock();
        jobs.entry(kind).or_insert_with(|| self.add(kind, None)).clone()
    }

    /// Wakes the jobs that depend on roles, their privileges or their sessions.
    pub fn wake_for_roles(&self) {
        for kind in [Kind::Removals, Kind::RoleLimits, Kind::Roles] {
            self.of_node(kind).wake();
        }
    }

    /// All listed jobs.
    pub fn all(&self) -> Vec<Arc<Job>> {
        self.listed.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// Begins work when a permit is free.
    pub async fn throttled<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        let permit = self.permits.acquire().await;
        if let Ok(result) = tokio::time::timeout(PERMIT_TIME, &mut work).await {
            return result;
        }
        drop(permit);
        work.await
    }

    /// A new observer of the cluster's commits.
    pub fn commits(&self) -> Commits {
        let mut is_active = self.is_cluster_active.subscribe();
        is_active.mark_changed();
        Commits(is_active)
    }
}

/// Tells a reader of the store whether another read could find something new.
#[derive(Clone)]
pub struct Commits(watch::Receiver<bool>);

impl Commits {
    /// Whether there may have been a commit since the last call of this method or [`Self::wait`].
    pub fn take(&mut self) -> bool {
        let is_active = self.0.borrow_and_update();
        *is_active || is_active.has_changed()
    }

    /// Waits until [`Self::take`] would return true. Cancel-safe.
    pub async fn wait(&mut self) {
        if !self.take() && self.0.changed().await.is_err() {
            tracing::debug!("the node no longer observes commits");
        }
    }
}
