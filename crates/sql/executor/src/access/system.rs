//! System relations and functions that need records which a cached catalog does not hold.

use std::sync::Arc;

use meridian_sql_ir::catalog::databases::{FIRST, MAINTENANCE, unknown};
use meridian_sql_ir::catalog::role_settings::RoleSettings;
use meridian_sql_ir::catalog::subscriptions::SubscriptionState;
use meridian_sql_ir::catalog::{Catalog, Database, Job, keys};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::plan::SystemScan;
use meridian_sql_ir::privileges::inquiry::role_oid;
use meridian_sql_ir::privileges::inquiry::{Inquiry, SIGNATURES};
use meridian_sql_ir::privileges::{Class, Protected};
use meridian_sql_ir::store::{Begin, read_range};
use meridian_sql_ir::system::{Needs, Relation, Scope};
use meridian_sql_types::progress::{self, Report};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::wanted::wanted;
use crate::ExecutionContext;
use crate::waiting::{WaitingFunction, declare};

const fn database_privilege(args: &'static [Oid]) -> WaitingFunction {
    WaitingFunction {
        descriptor: declare("has_database_privilege", args, Oid::BOOL).stable(),
        call: |run, env, args| Box::pin(run.has_database_privilege(args, env)),
    }
}

pub(crate) static FUNCTIONS: &[WaitingFunction] = &[
    database_privilege(SIGNATURES[0]),
    database_privilege(SIGNATURES[1]),
    database_privilege(SIGNATURES[2]),
    database_privilege(SIGNATURES[3]),
    database_privilege(SIGNATURES[4]),
    database_privilege(SIGNATURES[5]),
    WaitingFunction {
        descriptor: declare("shobj_description", &[Oid::OID, Oid::NAME], Oid::TEXT).stable(),
        call: |run, env, args| Box::pin(run.shared_comment(args, env)),
    },
];

/// The catalog that a system relation shows. Dumps read the tables, and need the privileges of
/// their snapshot. Views filter their rows by the newest ones.
fn listed_catalog(relation: &Relation, env: &Env) -> Arc<Catalog> {
    let of_snapshot = (!relation.is_view()).then(|| env.catalog.without_overlay());
    of_snapshot.flatten().unwrap_or_else(|| env.catalog.clone())
}

impl ExecutionContext {
    /// The rows of a system relation.
    pub(crate) async fn system_rows(&self, scan: &SystemScan, env: &Arc<Env>) -> SqlResult<Vec<Row>> {
        let relation = scan.relation;
        let has_large_objects = scan.has_large_objects && env.catalog.has_large_object_comments();
        let Some(lookup) = &scan.lookup else {
            let mut rows = self.rows_within(relation, &Scope::ALL, env).await?;
            if has_large_objects {
                rows.extend_from_slice(self.large_object_comments().await?);
            }
            return Ok(rows);
        };
        let key = relation.keys.get(lookup.key);
        let key = key.and_then(|key| Some((key, relation.position(key)?)));
        let (key, position) =
            key.ok_or_else(|| SqlError::internal("a lookup by a key that does not exist"))?;
        let wanted = wanted(lookup.test, &self.eval(&lookup.value, &[], env).await?);
        let scope = (key.scope)(&listed_catalog(relation, env), &wanted);
        let mut rows = self.rows_within(relation, &scope, env).await?;
        if has_large_objects {
            rows.extend(self.comments_on_large_objects(wanted.oids().collect()).await?);
        }
        rows.retain(|row| row.get(position).is_some_and(|value| wanted.has(value)));
        Ok(rows)
    }

    async fn rows_within(&self, relation: &Relation, scope: &Scope, env: &Env) -> SqlResult<Vec<Row>> {
        let Some(revision) = relation.revision else {
            return self.own_rows(relation, scope, env).await;
        };
        let mut rows = self.own_rows(revision.base, scope, env).await?;
        let mut env = env.clone();
        if relation.needs == Needs::Databases {
            let databases = self.databases(&env).await?;
            Arc::make_mut(&mut env.catalog).databases = databases;
        }
        for row in &mut rows {
            *row = revision.apply(&env, row);
        }
        Ok(rows)
    }

    async fn own_rows(&self, relation: &Relation, scope: &Scope, env: &Env) -> SqlResult<Vec<Row>> {
        if let Some(rows) = relation.waiting_rows {
            return rows(self, env, scope).await;
        }
        let mut env = env.clone();
        env.catalog = listed_catalog(relation, &env);
        match relation.needs {
            Needs::Nothing | Needs::LastValues | Needs::LargeObjectComments | Needs::Waiting => {}
            Needs::Locks => return self.lock_view(&self.databases(&env).await?, &env).await,
            Needs::Slots => return self.slot_view().await,
            Needs::Progress => Arc::make_mut(&mut env.catalog).progress = self.reports(&env).await?,
            Needs::Subscriptions => {
                let all = SubscriptionState::load_all(&*self.txn).await?;
                Arc::make_mut(&mut env.catalog).subscriptions = all;
            }
            Needs::Jobs => {
                let mut jobs = Job::load_all(&*self.txn).await?;
                jobs.retain(|job| job.is_visible(&env.catalog, &env.context));
                Arc::make_mut(&mut env.catalog).jobs = jobs;
            }
            Needs::Databases => {
                let (databases, mut settings) =
                    futures::future::try_join(self.databases(&env), RoleSettings::load_all(&*self.txn))
                        .await?;
                settings.retain(|record| record.applies(&env.context.roles));
                let catalog = Arc::make_mut(&mut env.catalog);
                (catalog.databases, catalog.role_settings) = (databases, settings);
            }
        }
        let mut rows = (relation.rows)(&env, scope)?;
        if relation.needs == Needs::LastValues {
            for row in &mut rows {
                if let Some(Datum::Oid(sequence)) = row.pop() {
                    row.push(self.listed_last_value(sequence, &env).await?);
                }
            }
        }
        Ok(rows)
    }

    /// What the sessions of this process are doing, and what other processes have stored lately.
    async fn reports(&self, env: &Env) -> SqlResult<Vec<Report>> {
        let begin = Begin::only_reading();
        // The snapshot of the statement may be old.
        let (txn, start) = (self.session.store.begin(begin).await?, keys::progress());
        let stored = read_range(&*txn, (start.clone().into(), keys::prefix_end(&start))).await;
        txn.rollback().await;
        let sessions = env.context.progress.sessions();
        let others = stored?
            .into_iter()
            .filter(|(key, _)| !key.ends_with(&sessions.id()));
        let others = others.filter_map(|(_, value)| progress::decode(&value, self.now()));
        Ok(sessions.reports().into_iter().chain(others.flatten()).collect())
    }

    pub(crate) async fn databases(&self, env: &Env) -> SqlResult<Vec<Database>> {
        Database::listed(&*self.txn, env.catalog.database.number).await
    }

    async fn has_database_privilege(&self, args: &[Datum], env: &Env) -> SqlResult<Datum> {
        let inquiry = Inquiry::new(&env.context, &env.catalog, args, Class::Database.all())?;
        let databases = self.databases(env).await?;
        let found = match inquiry.object {
            Datum::Oid(oid) => databases.iter().find(|database| database.oid() == *oid),
            other => {
                let name = other
                    .as_text()
                    .filter(|name| *name != MAINTENANCE)
                    .unwrap_or(FIRST);
                Some(
                    databases
                        .iter()
                        .find(|database| database.name == name)
                        .ok_or_else(|| unknown(name))?,
                )
            }
        };
        // The catalog has the newest privileges for its own database.
        let own = &env.catalog.database;
        let found = found.map(|listed| if listed.number == own.number { own } else { listed });
        Ok(inquiry.answer(&env.context, found.map(Protected::database)))
    }

    /// Of the shared objects, only they themselves can have comments.
    async fn shared_comment(&self, args: &[Datum], env: &Env) -> SqlResult<Datum> {
        if let [Datum::Oid(oid), class] = args
            && class.as_text() == Some("pg_authid")
        {
            let mut roles = env.context.roles.all();
            let role = roles.find(|role| role_oid(&env.context, &role.name) == *oid);
            return Ok(role
                .and_then(|role| role.comment.as_deref())
                .map_or(Datum::Null, Datum::text));
        }
        let found = match args {
            [Datum::Oid(oid), class] if class.as_text() == Some("pg_database") => self
                .databases(env)
                .await?
                .into_iter()
                .find(|database| database.oid() == *oid),
            _ => None,
        };
        Ok(found
            .and_then(|database| database.properties.comment)
            .map_or(Datum::Null, Datum::text))
    }
}
