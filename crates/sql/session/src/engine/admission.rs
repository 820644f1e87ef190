//! Admission control for a database: ALLOW_CONNECTIONS, the privilege CONNECT, and CONNECTION
//! LIMIT.
//!
//! The limit is for the whole cluster. While a database has one, each process stores how many
//! sessions it has there, as a claim, and admits one more in a transaction that reads all counts.

use bytes::{Buf, Bytes};
use futures::lock::Mutex;
use meridian_sql_ir::catalog::databases::unknown;
use meridian_sql_ir::catalog::role_settings::{ALL_ROLES, RoleSettings};
use meridian_sql_ir::catalog::{Database, keys};
use meridian_sql_ir::liveness::{Claim, OldRecord, Stamp};
use meridian_sql_ir::privileges::{Privilege, Protected};
use meridian_sql_ir::store::{Attempts, Begin, Scan, Transaction, read_all};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::startup::Startup;
use super::{Engine, EngineSession};

/// The term of a count's claim.
const TERM_MICROS: i64 = 30_000_000;
/// How often a session is tried while other processes admit theirs.
const ATTEMPTS: usize = 100;

/// What a process has stored about its sessions in one database.
#[derive(Default)]
pub(super) struct Admission(Mutex<Published>);

#[derive(Default)]
pub(super) struct Published {
    /// Its key, with a random number. `None` until it has stored one.
    key: Option<Bytes>,
    count: u64,
    claim: Option<Claim>,
    /// Whether a failed commit may have replaced the count and its claim.
    is_in_doubt: bool,
}

impl Published {
    /// Whether the count has changed, or others may have deleted it as expired.
    pub(super) fn is_due(&self, count: u64, now: i64) -> bool {
        let has_lapsed = |claim: &Claim| claim.silence(now) > TERM_MICROS / 2;
        count != self.count || self.is_in_doubt || self.claim.as_ref().is_some_and(has_lapsed)
    }

    /// Whether a count is stored.
    pub(super) fn has_count(&self) -> bool {
        self.count > 0
    }

    /// Stores a count, whatever the limit is.
    pub(super) async fn update(&mut self, engine: &Engine, prefix: &[u8], count: u64) -> SqlResult<()> {
        let txn = engine.store.begin(Begin::default()).await?;
        // The claim needs the cluster version, which comes with the first read.
        txn.get(vec![Bytes::copy_from_slice(prefix)], false).await?;
        self.store(engine, &*txn, prefix, count).await
    }

    /// Stores a count under a key that begins like this, and commits.
    async fn store(
        &mut self,
        engine: &Engine,
        txn: &dyn Transaction,
        prefix: &[u8],
        count: u64,
    ) -> SqlResult<()> {
        let new_key = || {
            let [high, low] = [(); 2].map(|()| meridian_sql_types::random::identifier().to_be_bytes());
            [prefix, &high, &low].concat().into()
        };
        let key = self.key.get_or_insert_with(new_key).clone();
        let claim = (count > 0).then(|| engine.liveness.claim(txn, TERM_MICROS));
        if let Some(claim) = &claim {
            claim.allow_rest();
            let value = [&count.to_be_bytes()[..], &claim.stamp.encode()].concat();
            txn.put(key.clone(), value.into()).await?;
        } else {
            txn.delete(key.clone()).await?;
        }
        self.is_in_doubt = true;
        txn.commit().await?;
        self.is_in_doubt = false;
        let record = OldRecord {
            offset: size_of::<u64>(),
            ..OldRecord::new(&engine.store, key)
        };
        self.claim = claim.map(|claim| claim.or_renewing(record));
        self.count = count;
        Ok(())
    }
}

impl Engine {
    /// Opens a session for a client, if its user may connect to this database now.
    pub async fn connect(
        self: &std::sync::Arc<Self>,
        user: &str,
        address: &str,
        settings: &[(String, String)],
    ) -> SqlResult<EngineSession> {
        let records = futures::future::try_join(self.read_records(user), self.read_roles());
        let ((database, role_settings), ()) = records.await?;
        // As in PostgreSQL, the role comes first. So the attempts of a user who is at the limit
        // never count against the database.
        let counted = self.admit_role(user).await?;
        if !database.allows_connections {
            let what = format!(
                "database \"{}\" is not currently accepting connections",
                database.name
            );
            return Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
                .hint("Its owner can change that with ALTER DATABASE … ALLOW_CONNECTIONS true."));
        }
        // One at a time, so that a session which is refused does not count against another one.
        let published = match database.connection_limit {
            Some(limit) => Some((limit, self.admission.0.lock().await)),
            None => None,
        };
        let startup = Startup::of_client(self, &role_settings, settings);
        let mut session = EngineSession::new(self.clone(), &database, user, address, &startup)?;
        let context = &session.context;
        // The settings may have chosen another role.
        let protected = Protected::database(&database);
        if !protected.held(&context.roles, user).0.has(Privilege::Connect) {
            let error = protected.denied(context, Privilege::Connect);
            return Err(error.detail("User does not have CONNECT privilege."));
        }
        if let Some((limit, mut published)) = published.filter(|_| !context.roles.is_superuser(user)) {
            let own = self.open_sessions() as u64;
            if !self
                .count_in(&mut published, &keys::sessions(), own, limit)
                .await?
            {
                let what = format!("too many connections for database \"{}\"", self.database());
                return Err(SqlError::new(state::TOO_MANY_CONNECTIONS, what)
                    .hint("Close one, or raise the limit with ALTER DATABASE … CONNECTION LIMIT."));
            }
        }
        self.jobs.sessions.wake();
        session._counted = Some(counted);
        session.context.tally.connect(session.context.statement_time);
        session._listed = Some(self.monitor.backends.list(&session.context, database.oid()));
        Ok(session)
    }

    /// The record of the database, and the settings of the user and of all roles.
    async fn read_records(&self, user: &str) -> SqlResult<(Database, Vec<RoleSettings>)> {
        let txn = self.store.begin(Begin::only_reading()).await?;
        let name = self.known_catalog().database.name.clone();
        let roles = [ALL_ROLES, user];
        let settings = RoleSettings::find(&*txn, &roles, false);
        let found = futures::future::try_join(Database::named(&*txn, &name, false), settings).await;
        txn.rollback().await;
        let (database, settings) = found?;
        Ok((database.ok_or_else(|| unknown(&name))?, settings))
    }

    /// Stores the number of this process's sessions, unless all under this prefix together exceed
    /// the limit. Returns whether it has.
    pub(super) async fn count_in(
        &self,
        published: &mut Published,
        prefix: &[u8],
        own: u64,
        limit: u32,
    ) -> SqlResult<bool> {
        // A client that keeps trying must not keep the others waiting for transactions.
        if own > limit.into() {
            return Ok(false);
        }
        let mut attempts = Attempts::at_most(ATTEMPTS);
        loop {
            match self
                .count_once(attempts.begin, published, prefix, own, limit)
                .await
            {
                Err(error) if attempts.retry_after(&error) => {}
                result => return result,
            }
        }
    }

    async fn count_once(
        &self,
        begin: Begin,
        published: &mut Published,
        prefix: &[u8],
        own: u64,
        limit: u32,
    ) -> SqlResult<bool> {
        let now = (self.clock)();
        let txn = self.store.begin(begin).await?;
        let scan = Scan {
            end: keys::prefix_end(prefix),
            start: Bytes::copy_from_slice(prefix),
            for_update: true,
            ..Scan::default()
        };
        let mut others = read_all(&*txn, scan).await?;
        others.retain(|(key, _)| published.key.as_ref() != Some(key));
        let (mut all, mut ended) = (own, Vec::new());
        for (key, mut value) in others {
            let count = value.try_get_u64().unwrap_or(0);
            let stamp = Stamp::decode(&value);
            if stamp.has_expired(&*txn, TERM_MICROS, now).await? {
                ended.push((key, stamp));
            } else {
                all = all.saturating_add(count);
            }
        }
        if all > limit.into() {
            txn.rollback().await;
            return Ok(false);
        }
        for (key, stamp) in ended {
            stamp.revoke(&*txn).await?;
            txn.delete(key).await?;
        }
        published.store(self, &*txn, prefix, own).await.map(|()| true)
    }

    /// Stores the number of sessions if that is due.
    pub(super) async fn publish_sessions(&self) -> SqlResult<()> {
        let mut published = self.admission.0.lock().await;
        let is_limited = self.known_catalog().database.connection_limit.is_some();
        let (own, now) = (self.open_sessions() as u64, (self.clock)());
        if !published.is_due(own, now) || !(is_limited || published.has_count()) {
            return Ok(());
        }
        published.update(self, &keys::sessions(), own).await
    }
}
