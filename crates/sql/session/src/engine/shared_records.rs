//! READ COMMITTED: lets a commit pass other changes of the records that all databases share.
//!
//! All roles are one record, and so are each database and the settings of each role. Unrelated
//! changes therefore conflict. Where no replay resolves that, a redo merges the values that the
//! transaction has written with the committed ones. So does a later statement, because its
//! transaction's own record would hide those of others. Nothing here relies on locks.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ddl::{applied_removals, is_use};
use meridian_sql_ir::catalog::owned::Owned;
use meridian_sql_ir::catalog::role_settings::{ALL_ROLES, RoleSettings};
use meridian_sql_ir::catalog::subscriptions::Subscription;
use meridian_sql_ir::catalog::{self, Database, Survey, keys};
use meridian_sql_ir::records::{decode, load_range};
use meridian_sql_ir::store::{Begin, Transaction, read_key};
use meridian_sql_transaction::logged;
use meridian_sql_types::roles::{Record, Roles};
use meridian_sql_types::{Context, SqlError, SqlResult};

use super::client::EngineSession;
use super::transaction::TransactionState;
use super::{Engine, Monitor};

/// The committed values of a record that a transaction has written.
struct Versions {
    /// The one that its first write has replaced.
    base: Option<Bytes>,
    /// The one that its last statement about the record should have seen.
    hidden: Option<Bytes>,
    /// The newest.
    theirs: Option<Bytes>,
}

/// Whether a key is that of such a record or a subscription, or the version of another
/// database's catalog.
pub(super) fn is_shared_record(key: &Bytes, context: &Context) -> bool {
    let (_, inner) = keys::split_database(key);
    keys::database_name(key).is_some()
        || inner != *key && keys::orders_schema_changes(&inner)
        || key.starts_with(&keys::role_settings(ALL_ROLES))
        || key.starts_with(&keys::subscriptions(None).0)
        || context
            .directory
            .0
            .record()
            .is_some_and(|record| record.key() == *key)
}

/// How many databases, subscriptions and objects outside the `current` database name a role.
pub(super) async fn count_uses(
    node: &Monitor,
    txn: &dyn Transaction,
    current: u32,
    role: &str,
) -> SqlResult<usize> {
    let subscriptions: Vec<Subscription> = load_range(txn, keys::subscriptions(None)).await?;
    let mut count = subscriptions.iter().filter(|found| found.owner == role).count();
    for database in Database::listed(txn, current).await? {
        count += usize::from(database.names(role));
        if database.number != current {
            let known = node.databases.known_catalog(database.number);
            let objects =
                catalog::read_naming(txn, (current, database.number), known, &[role.to_owned()]).await?;
            count += objects.iter().filter(|object| is_use(object, role)).count();
        }
    }
    Ok(count)
}

impl TransactionState {
    /// Whether [`Engine::merge_records`] may resolve a conflict on this key.
    pub(super) fn may_merge_record(&self, key: &Bytes, context: &Context) -> bool {
        self.is_read_committed()
            && !self.changes.is_empty()
            && !self.changes_subscriptions
            && is_shared_record(key, context)
    }

    /// Whether these two differ in a role that a statement has looked up, or in a membership
    /// between two such roles.
    fn has_consulted_outdated(&self, base: &Roles, hidden: &Roles) -> bool {
        let consulted = self.scope.consulted.lock();
        let is_consulted = |name: &str| consulted.contains_key(&keys::role_lock(name));
        let [base, hidden] = [base, hidden].map(|roles| {
            let mut found = Vec::from_iter(roles.all().filter(|role| is_consulted(&role.name)).cloned());
            for role in &mut found {
                for group in roles.direct(&role.name).filter(|group| !is_consulted(group)) {
                    role.leave(group);
                }
            }
            found
        });
        base != hidden
    }

    /// Its commit checks the key only from the present snapshot on.
    fn pass_record(&self, key: Bytes) {
        self.workspace
            .set_floor(key, self.workspace.snapshot().unwrap_or_default());
    }

    /// If it has raised the version of another database, raises the one that is committed now.
    async fn touch_again(&self, current: u32, other: u32) -> SqlResult<()> {
        let key = keys::across(current, other, &keys::catalog_version());
        if !self.workspace.usage(&key).await?.is_written {
            return Ok(());
        }
        let committed = self.workspace.committed();
        if let Some(version) = read_key(&committed, key.clone(), false).await? {
            self.txn.put(key.clone(), version).await?;
            catalog::touch_at(&*self.txn, current, other).await?;
            self.pass_record(key);
            self.pass_record(keys::across(current, other, &keys::catalog_guard()));
        }
        Ok(())
    }

    /// Whether nothing names the roles that it removes. The merge of the catalog has made sure of
    /// that for the objects of its own database.
    async fn can_remove(&self, node: &Monitor, roles: &[String]) -> SqlResult<bool> {
        let (txn, current) = (&*self.txn, self.catalog.database.number);
        for role in roles {
            if count_uses(node, txn, current, role).await? > 0 {
                return Ok(false);
            }
        }
        for database in Database::listed(txn, current).await? {
            let version = keys::across(current, database.number, &keys::catalog_version());
            txn.check_at_commit(version).await?;
        }
        Ok(true)
    }
}

impl EngineSession {
    /// Comes after a new snapshot. If the transaction has changed roles, lets it see what others
    /// have committed since. Where the two do not merge, it keeps its own until the commit.
    pub(super) async fn merge_newer_roles(&mut self) {
        let context = &self.context;
        let (Some(open), Some(known)) = (&self.open, context.roles.committed()) else {
            return;
        };
        // A rollback to a savepoint would bring back the unmerged record, which the commit passes.
        if let Some(record) = context.directory.0.record()
            && context.directory.0.roles().version() > known.version()
            && open.savepoints.is_empty()
            && open.may_merge_record(&record.key(), context)
        {
            let merged = Box::pin(self.engine.newer_roles(open, record, context)).await;
            if let Some(roles) = logged(merged, "merge the record of roles").flatten() {
                self.use_roles(roles);
            }
        }
    }

    /// The same for its databases and settings, before a statement that changes one of them.
    pub(super) async fn merge_newer_records(&mut self) {
        // A transaction that has removed a role must find that role's new uses at its commit.
        let may_merge = |open: &&mut TransactionState| {
            open.is_read_committed()
                && !open.scope.consulted.lock().is_empty()
                && open.savepoints.is_empty()
                && open
                    .catalog
                    .surveys
                    .iter()
                    .all(|survey| matches!(survey, Survey::Schema(_)))
        };
        let Some(open) = self.open.as_mut().filter(may_merge) else {
            return;
        };
        logged(
            self.engine.merge_databases(open).await,
            "merge the records of databases",
        );
        if let Some(record) = self.context.directory.0.record() {
            logged(
                self.engine.merge_settings(open, record).await,
                "merge the settings of roles",
            );
        }
    }
}

impl Engine {
    /// Merges the record of the roles, and returns those that the transaction has now.
    async fn newer_roles(
        &self,
        open: &TransactionState,
        record: &dyn Record,
        context: &Context,
    ) -> SqlResult<Option<Arc<Roles>>> {
        let committed = open.workspace.committed();
        let theirs = record.decode(read_key(&committed, record.key(), false).await?)?;
        let log = |error: &SqlError| tracing::debug!(%error, "the roles cannot be merged");
        // Its commit will not look at these removals again, so it must have stored none of them.
        if applied_removals(&committed).await? < theirs.last_removal()
            || open.check_removals(context).await.inspect_err(log).is_err()
            || !self.merge_roles(open, record, context).await?
        {
            return Ok(None);
        }
        let merged = record.decode(read_key(&*open.txn, record.key(), false).await?)?;
        Ok(Some(Arc::new(merged.edited_from(Arc::new(theirs)))))
    }

    /// In a redo: returns whether the refused key has been merged. If not, the commit must fail.
    pub(super) async fn merge_records(
        &self,
        open: &mut TransactionState,
        refused: &Bytes,
        context: &Context,
    ) -> SqlResult<bool> {
        if !self.merge_databases(open).await? {
            return Ok(false);
        }
        if let Some(record) = context.directory.0.record()
            && !(self.merge_roles(open, record, context).await? && self.merge_settings(open, record).await?)
        {
            return Ok(false);
        }
        for key in open.workspace.checked_keys() {
            if is_shared_record(&key, context) && !open.workspace.usage(&key).await?.is_written {
                open.pass_record(key);
            }
        }
        // `can_remove` has read them again, and REASSIGN OWNED means only those that it has seen.
        let subscriptions = keys::subscriptions(None);
        if open.workspace.checks_within(&subscriptions) {
            let now = open.workspace.snapshot().unwrap_or_default();
            open.workspace.remove_checks(&subscriptions);
            open.workspace.check_span_since(subscriptions, now);
        }
        Ok(open.workspace.usage(refused).await?.since >= open.workspace.snapshot())
    }

    /// `None`: it has not written the key.
    async fn record_versions(&self, open: &TransactionState, key: &Bytes) -> SqlResult<Option<Versions>> {
        let Some(since) = open.workspace.usage(key).await?.written_since else {
            return Ok(None);
        };
        let consulted = open.scope.consulted.lock().get(key).copied().unwrap_or_default();
        let committed = open.workspace.committed();
        Ok(Some(Versions {
            base: self.value_at(key, since).await?,
            hidden: self.value_at(key, since.max(consulted)).await?,
            theirs: read_key(&committed, key.clone(), false).await?,
        }))
    }

    async fn value_at(&self, key: &Bytes, snapshot: u64) -> SqlResult<Option<Bytes>> {
        let found = self.read_in(Begin::reading_at(snapshot), vec![key.clone()]).await;
        Ok(found?.pop().flatten())
    }

    async fn merge_databases(&self, open: &mut TransactionState) -> SqlResult<bool> {
        let (txn, current) = (open.txn.clone(), open.catalog.database.number);
        for ours in Database::listed(&*txn, current).await? {
            let key = ours.key();
            if let Some(Versions { base, hidden, theirs }) = self.record_versions(open, &key).await? {
                if hidden != base {
                    return Ok(false);
                }
                // A dropped database gets the number of the first one, and so does not merge.
                let [base, theirs] = [base, theirs].map(|stored| match stored {
                    Some(stored) => Database::read(&key, &stored),
                    None => Ok(Database::default()),
                });
                let base = base?.completed(&*txn, current).await?;
                let theirs = theirs?.completed(&*txn, current).await?;
                let Some(merged) = base.merged(&ours, &theirs) else {
                    return Ok(false);
                };
                merged.store(&*txn, current).await?;
                open.pass_record(key);
                if merged.number == current {
                    Arc::make_mut(&mut open.catalog).set_database(merged);
                }
            }
            if ours.number != current {
                open.touch_again(current, ours.number).await?;
            }
        }
        Ok(true)
    }

    async fn merge_roles(
        &self,
        open: &TransactionState,
        record: &dyn Record,
        context: &Context,
    ) -> SqlResult<bool> {
        let key = record.key();
        let Some(Versions {
            base: replaced,
            hidden,
            theirs: stored,
        }) = self.record_versions(open, &key).await?
        else {
            return Ok(true);
        };
        let written = read_key(&*open.txn, key.clone(), false).await?;
        let (base, ours) = (record.decode(replaced.clone())?, record.decode(written.clone())?);
        if open.has_consulted_outdated(&base, &record.decode(hidden)?) {
            return Ok(false);
        }
        let theirs = record.decode(stored.clone())?;
        base.check_still_valid(&theirs, context)?;
        let authors = open.scope.role_authors.lock().clone();
        let authors = Vec::from_iter(authors.iter().map(String::as_str));
        // After SET ROLE or in a SECURITY DEFINER routine, they are not the users of the session.
        for author in &authors {
            let mut acting = context.clone();
            acting.run_as(author);
            base.check_still_valid(&theirs, &acting)?;
        }
        let Some(merged) = catalog::merge_roles(&base, &ours, &theirs, &authors) else {
            return Ok(false);
        };
        let removed = Vec::from_iter(
            ours.removed_after(base.last_removal())
                .into_iter()
                .map(str::to_owned),
        );
        let committed = open.workspace.committed();
        let applied = applied_removals(&committed).await?;
        // Its own removals count as applied, which presumes that all earlier ones are.
        if !removed.is_empty()
            && (applied < theirs.last_removal() || !open.can_remove(&self.monitor, &removed).await?)
        {
            return Ok(false);
        }
        let time = ours.last_removal().max(applied.saturating_add(1));
        // Roles tell neither whose permissions a renamed one has, nor whether a superuser is one
        // only through a group. So they must at least reproduce what the statements have written.
        let reproduced = encode_roles(record, replaced, &ours, &removed, time)?;
        let Some((reproduced, _)) = reproduced else {
            return Ok(false);
        };
        if !record.are_equivalent(Some(reproduced), written)? {
            return Ok(false);
        }
        let Some((stored, after)) = encode_roles(record, stored, &merged, &removed, time)? else {
            return Ok(false);
        };
        open.txn.put(key.clone(), stored).await?;
        open.pass_record(key);
        if !removed.is_empty() {
            let time = Bytes::copy_from_slice(&after.last_removal().max(applied).to_be_bytes());
            open.txn.put(keys::applied_removal(), time).await?;
            open.pass_record(keys::applied_removal());
        }
        Ok(true)
    }

    async fn merge_settings(&self, open: &TransactionState, record: &dyn Record) -> SqlResult<bool> {
        let txn = &*open.txn;
        let roles = record.decode(read_key(txn, record.key(), false).await?)?;
        let committed = open.workspace.committed();
        // RESET deletes a record that becomes empty.
        let mut all = BTreeMap::new();
        for theirs in RoleSettings::load_all(&committed).await? {
            all.insert(theirs.role, None);
        }
        for ours in RoleSettings::load_all(txn).await? {
            all.insert(ours.role.clone(), Some(ours));
        }
        for (role, ours) in all {
            let key = keys::role_settings(&role);
            let Some(Versions { base, hidden, theirs }) = self.record_versions(open, &key).await? else {
                continue;
            };
            if hidden != base {
                return Ok(false);
            }
            let ours = match ours {
                Some(ours) => ours,
                None if theirs == base => continue,
                None => RoleSettings::for_update(txn, &role, &roles).await?,
            };
            let base: Option<RoleSettings> = base.map(|stored| decode(&stored)).transpose()?;
            let theirs: Option<RoleSettings> = theirs.map(|stored| decode(&stored)).transpose()?;
            // Neither the settings of an earlier role of this name nor their reset must pass on.
            let is_same_role = theirs == base || base.iter().chain(&theirs).all(|it| it.applies(&roles));
            match RoleSettings::merged(base, &ours, &theirs.unwrap_or_default()) {
                Some(merged) if is_same_role && merged.applies(&roles) => merged.store(txn).await?,
                _ => return Ok(false),
            }
            open.pass_record(key);
        }
        Ok(true)
    }
}

/// The record `stored` with the `merged` roles, and those in it. `None`: they would differ, as if
/// both sides have demoted an administrator, or the record would lack a removal.
fn encode_roles(
    record: &dyn Record,
    mut stored: Option<Bytes>,
    merged: &Roles,
    removed: &[String],
    time: u64,
) -> SqlResult<Option<(Bytes, Roles)>> {
    let before = record.decode(stored.clone())?;
    if !removed.is_empty() {
        // A step of its own records the removal of a name that is used again.
        let mut rest = before.clone();
        removed.iter().for_each(|name| rest.remove(name));
        stored = Some(record.encode(stored, &rest, None, time)?);
    }
    let stored = record.encode(stored, merged, None, time)?;
    let after = record.decode(Some(stored.clone()))?;
    let [wanted, found] = [merged, &after].map(|roles| {
        Vec::from_iter(
            roles
                .all()
                .map(|role| (role.name.clone(), role.is_superuser, role.has_permissions)),
        )
    });
    let has_removals = removed
        .iter()
        .all(|name| before.get(name).is_none() || after.was_removed(name, before.last_removal()));
    Ok((wanted == found && has_removals).then_some((stored, after)))
}
