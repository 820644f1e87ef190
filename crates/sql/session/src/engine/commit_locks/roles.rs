//! READ COMMITTED: the locks on the roles that a statement changes, or gives a new dependent.
//! They only decide who waits. The commit still checks the record of the roles, and removals.

use std::collections::BTreeSet;

use meridian_sql_executor::{SchemaLock, Waiting, lock_on, table_lock};
use meridian_sql_ir::catalog::owned::Owned;
use meridian_sql_ir::catalog::{Catalog, Survey, keys};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::store::Transaction;
use meridian_sql_transaction::Workspace;
use meridian_sql_types::backends::WaitEvent;
use meridian_sql_types::error::state;
use meridian_sql_types::roles::Record;
use meridian_sql_types::{Context, SqlError, SqlResult};
use meridian_types::{Key, KeyRange, Lock, LockMode};

use crate::engine::Monitor;
use crate::engine::shared_records::{count_uses, is_shared_record};
use crate::engine::transaction::TransactionState;

/// The commit finds the new uses of a role in further databases.
const MAX_WATCHED: usize = 200;

pub(super) struct RoleLocks<'a> {
    env: &'a Env,
    record: Option<&'a dyn Record>,
    changed: Vec<(String, LockMode)>,
    /// The committed roles that a permanent object, a database or a comment newly names.
    needed: BTreeSet<&'a str>,
}

impl<'a> RoleLocks<'a> {
    /// Those of the statement that has turned the catalog of `env` into `after`.
    pub(super) fn of(noted: &[SchemaLock], env: &'a Env, after: &'a Catalog) -> Self {
        let (before, roles) = (&*env.catalog, &env.context.roles);
        let changed = noted.iter().filter_map(|lock| match lock {
            SchemaLock::Role(name, mode) if *mode != LockMode::ForKeyShare => Some((name.clone(), *mode)),
            _ => None,
        });
        let mut needed = BTreeSet::new();
        if !roles.is_unrestricted() {
            needed.extend(after.database.roles().filter(|role| !before.database.names(role)));
            for new in after.differing(before) {
                if !after.is_temporary_schema(new.schema()) {
                    let old = before.object(new.oid());
                    let known: BTreeSet<&str> = old.into_iter().flat_map(|old| old.roles()).collect();
                    needed.extend(new.roles().filter(|role| !known.contains(role)));
                }
            }
            for lock in noted {
                if let SchemaLock::Role(name, LockMode::ForKeyShare) = lock {
                    needed.extend(roles.get(name).map(|role| role.name.as_str()));
                }
            }
            let committed = roles.committed().unwrap_or(roles);
            needed.retain(|role: &&str| committed.get(role).is_some());
        }
        Self {
            env,
            record: env.context.directory.0.record(),
            changed: changed.collect(),
            needed,
        }
    }

    pub(super) fn locks(&self) -> impl Iterator<Item = Lock> {
        let changed = self
            .changed
            .iter()
            .map(|(role, mode)| lock_on(keys::role_lock(role), *mode));
        let needed = self
            .needed
            .iter()
            .map(|role| lock_on(keys::role_lock(role), LockMode::ForKeyShare));
        changed.chain(needed)
    }

    /// The key that a conflicting change of these roles writes.
    pub(super) fn watched(&self) -> Option<KeyRange> {
        let key = match self.changed.is_empty() {
            true => self.needed.first().map(|_| keys::applied_removal()),
            false => self.record.map(|record| record.key()),
        };
        key.map(|key| KeyRange::point(Key(key)))
    }

    /// For DROP ROLE: the keys that those write who use a role outside this database's objects.
    pub(super) fn watched_elsewhere(&self, workspace: &Workspace) -> Vec<KeyRange> {
        if self.changed.iter().all(|(_, mode)| *mode != LockMode::ForUpdate) {
            return Vec::new();
        }
        let (start, end) = keys::subscriptions(None);
        let mut watched = vec![KeyRange::new(Key(start), Key(end))];
        let checked = workspace.checked_keys().into_iter();
        let records = checked.filter(|key| is_shared_record(key, &self.env.context));
        watched.extend(records.take(MAX_WATCHED).map(|key| KeyRange::point(Key(key))));
        watched
    }

    /// Whether the statement must run again, because `now` has one of its roles in another state
    /// than its snapshot `seen`. Fails if a needed role has gone between the two.
    pub(super) async fn are_outdated(
        &self,
        node: &Monitor,
        seen: &dyn Transaction,
        now: &dyn Transaction,
    ) -> SqlResult<bool> {
        let Some(record) = self.record.filter(|_| self.watched().is_some()) else {
            return Ok(false);
        };
        let current = self.env.catalog.database.number;
        for (role, mode) in &self.changed {
            if *mode == LockMode::ForUpdate
                && count_uses(node, now, current, role).await? > count_uses(node, seen, current, role).await?
            {
                return Ok(true);
            }
        }
        let old = seen.get(vec![record.key()], false).await?.pop().flatten();
        let new = now.get(vec![record.key()], false).await?.pop().flatten();
        if old == new {
            return Ok(false);
        }
        let (old, new) = (record.decode(old)?, record.decode(new)?);
        if self
            .changed
            .iter()
            .any(|(role, _)| old.get(role) != new.get(role) || new.was_removed(role, old.last_removal()))
        {
            return Ok(true);
        }
        match self
            .needed
            .iter()
            .find(|role| old.exists(role) && !new.exists(role))
        {
            Some(role) => {
                let what = format!("role \"{role}\" was concurrently dropped");
                Err(SqlError::new(state::UNDEFINED_OBJECT, what))
            }
            None => Ok(false),
        }
    }
}

impl TransactionState {
    /// Waits for the present writers of the tables that name a role which it has renamed since the
    /// catalog `earlier`. One that acts as the role would lose its rights in mid-transaction.
    /// New writers pass. It comes before the rename's locks, which a writer may go on to need.
    pub(super) async fn outlast_writers_of_roles(
        &self,
        earlier: &Catalog,
        context: &Context,
    ) -> SqlResult<()> {
        let mut locks = BTreeSet::new();
        for survey in self.catalog.surveys.difference(&earlier.surveys) {
            if let Survey::RenamedRole(role) = survey {
                let tables = self
                    .before
                    .objects_naming(role)
                    .filter_map(|found| found.as_table());
                locks.extend(tables.map(|table| table_lock(table.storage, LockMode::Share)));
            }
        }
        // Below that cluster version, the rename's own locks exclude the writers.
        if locks.is_empty() || !Feature::OnlineChanges.is_enabled(&*self.txn) {
            return Ok(());
        }
        let _shown = context.backend.show_wait(WaitEvent::Relation);
        let held = &self.scope.held;
        held.wait_for_holders(Vec::from_iter(locks), Waiting::of(context))
            .await
    }
}
