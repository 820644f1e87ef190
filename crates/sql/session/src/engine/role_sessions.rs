//! CONNECTION LIMIT of a role. It is counted as that of a database is, under keys that all
//! databases share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use futures::lock::Mutex;
use meridian_sql_ir::catalog::keys;
use meridian_sql_jobs::{Job, Kind};
use meridian_sql_types::error::state;
use meridian_sql_types::roles::Roles;
use meridian_sql_types::{SqlError, SqlResult};

use super::admission::Published;
use super::{Engine, Engines};

/// The sessions of a process, by their login user. All engines share it, because the engine of a
/// dropped database stores no counts, though its sessions go on.
#[derive(Default)]
pub(super) struct RoleSessions(parking_lot::Mutex<BTreeMap<String, Arc<OfRole>>>);

#[derive(Default)]
struct OfRole {
    open: AtomicU64,
    /// What was stored, if the user has or had a limit.
    published: Mutex<Published>,
}

/// An open session of a role. Its end wakes the job `role limits`.
pub(super) struct Counted(Arc<OfRole>, Arc<Job>);

impl Counted {
    fn new(role: &Arc<OfRole>, job: Arc<Job>) -> Self {
        role.open.fetch_add(1, SeqCst);
        Self(role.clone(), job)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, SeqCst);
        self.1.wake();
    }
}

impl RoleSessions {
    fn of(&self, user: &str) -> Arc<OfRole> {
        let mut all = self.0.lock();
        all.retain(|_, role| {
            let is_stored = || role.published.try_lock().is_none_or(|stored| stored.has_count());
            Arc::strong_count(role) > 1 || is_stored()
        });
        all.entry(user.to_owned()).or_default().clone()
    }
}

impl Engine {
    /// Counts a new session until the result is dropped, unless its user may not have it.
    pub(super) async fn admit_role(&self, user: &str) -> SqlResult<Counted> {
        let roles = self.directory.0.roles().as_of(self.removals.applied());
        if roles.get(user).is_some_and(|role| !role.can_login) {
            let what = format!("role \"{user}\" is not permitted to log in");
            return Err(SqlError::new(state::INVALID_AUTHORIZATION_SPECIFICATION, what));
        }
        let sessions = self.role_sessions.of(user);
        let job = self.monitor.jobs.of_node(Kind::RoleLimits);
        let Some(limit) = limit_of(&roles, user) else {
            return Ok(Counted::new(&sessions, job));
        };
        // One at a time, so that a session which is refused does not count against another one.
        let mut published = sessions.published.lock().await;
        job.wake();
        let (prefix, own) = (keys::role_sessions(user), sessions.open.load(SeqCst) + 1);
        if !self.count_in(&mut published, &prefix, own, limit).await? {
            let what = format!("too many connections for role \"{user}\"");
            return Err(SqlError::new(state::TOO_MANY_CONNECTIONS, what)
                .hint("Close one, or raise the limit with ALTER ROLE … CONNECTION LIMIT."));
        }
        Ok(Counted::new(&sessions, job))
    }
}

impl Engines {
    /// Stores the numbers of sessions of roles that are due.
    pub async fn publish_role_sessions(&self) -> SqlResult<()> {
        let roles = self.first.directory.0.roles();
        let all = self.first.role_sessions.0.lock().clone();
        for (user, sessions) in all {
            let mut published = sessions.published.lock().await;
            let (own, now) = (sessions.open.load(SeqCst), (self.first.clock)());
            if !published.has_count() && (own == 0 || limit_of(&roles, &user).is_none()) {
                continue;
            }
            // A commit follows if the claim of the count lapses.
            self.jobs().of_node(Kind::RoleLimits).wake_on_commit();
            if published.is_due(own, now) {
                published
                    .update(&self.first, &keys::role_sessions(&user), own)
                    .await?;
            }
        }
        Ok(())
    }
}

fn limit_of(roles: &Roles, user: &str) -> Option<u32> {
    roles
        .get(user)
        .filter(|role| !role.is_superuser)?
        .connection_limit
}
