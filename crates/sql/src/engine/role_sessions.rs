//! CONNECTION LIMIT of a role. It is counted as that of a database is, under keys that all
//! databases share.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::lock::Mutex;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::Begin;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::admission::Published;
use super::{Engine, EngineSession, lock};

/// The sessions of one engine, by their login user.
#[derive(Default)]
pub(super) struct RoleSessions {
    /// Each session holds a reference.
    open: std::sync::Mutex<BTreeMap<String, Arc<()>>>,
    /// What was stored for the users who have or had a limit.
    published: Mutex<BTreeMap<String, Published>>,
}

impl RoleSessions {
    /// Counts a session until the result is dropped.
    pub(super) fn add(&self, user: &str) -> Arc<()> {
        let mut open = lock(&self.open);
        open.retain(|_, sessions| Arc::strong_count(sessions) > 1);
        open.entry(user.to_owned()).or_default().clone()
    }

    fn count(&self, user: &str) -> u64 {
        let open = lock(&self.open);
        open.get(user)
            .map_or(0, |sessions| Arc::strong_count(sessions) as u64 - 1)
    }
}

impl Engine {
    /// Counts a new session, unless its user has too many.
    pub(super) async fn admit_role(&self, mut session: EngineSession) -> SqlResult<EngineSession> {
        let (user, sessions) = (session.context.login_user().to_owned(), &self.role_sessions);
        let role = session.context.roles.get(&user).filter(|role| !role.is_superuser);
        let Some(limit) = role.and_then(|role| role.connection_limit) else {
            session._counted = Some(sessions.add(&user));
            return Ok(session);
        };
        // One at a time, so that a session which is refused does not count against another one.
        let mut all = sessions.published.lock().await;
        let (published, prefix) = (all.entry(user.clone()).or_default(), keys::role_sessions(&user));
        if !self
            .count_in(published, &prefix, sessions.count(&user) + 1, limit)
            .await?
        {
            let what = format!("too many connections for role \"{user}\"");
            return Err(SqlError::new(state::TOO_MANY_CONNECTIONS, what)
                .hint("Close one, or raise the limit with ALTER ROLE … CONNECTION LIMIT."));
        }
        session._counted = Some(sessions.add(&user));
        Ok(session)
    }

    /// Stores the numbers that have changed, or whose lease needs that.
    pub(super) async fn publish_role_sessions(&self) -> SqlResult<()> {
        let (roles, sessions) = (self.directory.0.roles(), &self.role_sessions);
        let mut all = sessions.published.lock().await;
        for role in roles.all().filter(|role| role.connection_limit.is_some()) {
            all.entry(role.name.clone()).or_default();
        }
        for (user, published) in all.iter_mut() {
            let (own, now) = (sessions.count(user), (self.clock)());
            if published.is_due(own, now) {
                let txn = self.store.begin(Begin::default()).await?;
                published
                    .store(&*txn, &keys::role_sessions(user), own, now)
                    .await?;
            }
        }
        all.retain(|user, _| sessions.count(user) > 0);
        Ok(())
    }
}
