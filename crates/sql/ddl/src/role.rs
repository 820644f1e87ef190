//! CREATE, ALTER and DROP ROLE, and memberships.
//!
//! The users and roles of the cluster are one record, which `kv-cli` changes too. A statement reads
//! and writes it in its transaction, and decides by that record, so that a commit fails if its
//! author has lost a right meanwhile. The session sees the result through [`super::Done::roles`].
//!
//! Invariant: only a superuser, who is an administrator of the cluster, changes a role that has
//! permissions on keys or on the cluster, or its members. A user may change its own password.

mod attributes;
mod edit;
mod membership;
mod uses;

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_executor::SchemaLock;
use meridian_sql_ir::LockMode;
use meridian_sql_ir::catalog::owned::Owned;
use meridian_sql_ir::catalog::{Database, keys};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::store::{Transaction, read_key};
use meridian_sql_parser::ast::RoleStatement;
use meridian_sql_types::error::state;
use meridian_sql_types::roles::{MAINTAIN, READ_ALL_SETTINGS, Record, Roles, SIGNAL_BACKEND};
use meridian_sql_types::types::datetime::calendar::UNIX_EPOCH_MICROS;
use meridian_sql_types::{SqlError, SqlResult};

use self::edit::Edit;
pub use self::uses::is_use;
use super::Ddl;

impl<'a> Ddl<'a> {
    pub(super) async fn change_roles(&mut self, statement: &RoleStatement) -> SqlResult<()> {
        self.run
            .require_feature(Feature::RoleStatements, statement.tag())?;
        let (record, stored) = self.role_record().await?;
        let applied = applied_removals(&*self.run.txn).await?;
        let before = Arc::new(record.decode(stored.clone())?);
        let mut edit = Edit::new(self.context, record, &before, applied)?;
        let (mut dropped, mut renamed) = (Vec::new(), None);
        match statement {
            RoleStatement::Create { name, options } => edit.create(&name.value, options)?,
            RoleStatement::Alter { role, options } => edit.alter(role, options)?,
            RoleStatement::Comment { name, text } => edit.comment(&name.value, text.as_deref())?,
            RoleStatement::Membership(change) => edit.change_membership(change)?,
            RoleStatement::Rename { name, to } => {
                edit.rename(&name.value, &to.value)?;
                self.rename_uses(&name.value, &to.value, &before).await?;
                renamed = Some((name.value.as_str(), to.value.as_str()));
            }
            RoleStatement::Drop { roles, if_exists } => {
                for role in roles {
                    dropped.extend(edit.remove(role, *if_exists)?);
                }
                self.has_skipped = dropped.len() < roles.len();
                self.end_uses(&dropped).await?;
            }
        }
        self.notices.append(&mut edit.notices);
        self.note_consulted(record.key());
        // After waiting for another drop, it has nothing left to do.
        let may_skip = matches!(statement, RoleStatement::Drop { if_exists: true, .. });
        for name in &edit.sought {
            self.note_consulted(keys::role_lock(name));
            if !may_skip || self.run.is_repeated {
                self.note_role(name);
            }
        }
        if edit.roles.all().eq(before.all()) {
            return Ok(());
        }
        self.refuse_removed_grantees(&before).await?;
        let author = self.context.user.clone();
        self.run.transaction.role_authors.lock().insert(author);
        self.lock_roles(statement, &dropped);
        for newer in [READ_ALL_SETTINGS, SIGNAL_BACKEND] {
            if edit
                .roles
                .all()
                .any(|role| role.member_of.iter().any(|of| of == newer))
            {
                self.run
                    .require_feature(Feature::MonitoringRoles, &format!("the role {newer}"))?;
            }
        }
        for role in edit.roles.all() {
            if !role.options.is_empty() {
                self.run
                    .require_feature(Feature::NewerSql, "INHERIT or SET for a membership")?;
            }
            if role.member_of.iter().any(|of| of == MAINTAIN) {
                self.run
                    .require_feature(Feature::NewerSql, "the role pg_maintain")?;
            }
        }
        // Nanoseconds since 1970, as those of kv-cli.
        let now = self.context.statement_time.saturating_add(UNIX_EPOCH_MICROS);
        let now = u64::try_from(now).unwrap_or(0).saturating_mul(1_000);
        let removal = now.max(applied.saturating_add(1));
        let stored = record.encode(stored, &edit.roles, renamed, removal)?;
        let after = record.decode(Some(stored.clone()))?;
        edit.check_outcome(&after)?;
        self.run.txn.put(record.key(), stored).await?;
        let mut applied = applied;
        if after.last_removal() > before.last_removal() {
            // Nothing names them any more, so a new role can have such a name in this transaction.
            applied = after.last_removal();
            let time = Bytes::copy_from_slice(&applied.to_be_bytes());
            self.run.txn.put(keys::applied_removal(), time).await?;
        }
        let committed = self.context.roles.committed().unwrap_or(&before).clone();
        self.roles = Some(Arc::new(after.edited_from(committed)).as_of(applied));
        self.has_changed_database = true;
        Ok(())
    }

    /// Notes that the statement means the present holder of a name, unless that is the
    /// transaction's own. The session refuses to run it again for another.
    pub(super) fn note_role(&self, name: &str) {
        let roles = &self.context.roles;
        let known = roles.committed().unwrap_or(roles);
        if known.exists(name) || !roles.exists(name) {
            let mut named = self.run.transaction.named_roles.lock();
            named.entry(name.to_owned()).or_insert(known.last_removal());
        }
    }

    /// The first change of roles makes `current` the transaction's own, so its commit would miss
    /// that it has given an object or a privilege to a role that was removed before.
    async fn refuse_removed_grantees(&self, current: &Roles) -> SqlResult<()> {
        let known = &self.context.roles;
        let removed = current.removed_after(known.last_removal());
        let Some(committed) = &self.run.committed else {
            return Ok(());
        };
        if removed.is_empty() || known.committed().is_some() {
            return Ok(());
        }
        let number = committed.database.number;
        let mut others = Database::listed(&*self.run.txn, number).await?;
        let consulted = &self.run.transaction.consulted;
        others.retain(|other| other.number != number && consulted.lock().contains_key(&other.key()));
        for name in removed {
            let mut naming = self.before.objects_naming(name);
            if naming.any(|new| committed.object(new.oid()).is_none_or(|old| !old.names(name)))
                || self.before.database.names(name) && !committed.database.names(name)
                || others.iter().any(|other| other.names(name))
            {
                let what = format!("role \"{name}\" was concurrently dropped");
                return Err(SqlError::new(state::UNDEFINED_OBJECT, what));
            }
        }
        Ok(())
    }

    /// Locks names as if they were rows of `pg_authid`, which dependents lock FOR KEY SHARE.
    fn lock_roles(&self, statement: &RoleStatement, dropped: &[String]) {
        use LockMode::{ForKeyShare, ForNoKeyUpdate, ForUpdate};
        let (names, mode) = match statement {
            RoleStatement::Create { name, .. } => (vec![name.value.clone()], ForNoKeyUpdate),
            RoleStatement::Alter { role, .. } => (Vec::from_iter(self.role_named(role)), ForNoKeyUpdate),
            RoleStatement::Rename { name, to } => {
                (vec![name.value.clone(), to.value.clone()], ForNoKeyUpdate)
            }
            RoleStatement::Comment { name, .. } => (vec![name.value.clone()], ForKeyShare),
            RoleStatement::Drop { .. } => (dropped.to_vec(), ForUpdate),
            // PostgreSQL 15 locks no role for a membership.
            RoleStatement::Membership(_) => return,
        };
        let locks = &self.run.transaction.locks;
        locks.add_schema_locks(names.into_iter().map(|name| SchemaLock::Role(name, mode)));
    }

    /// The record of the roles, with its value. The commit fails if others change it.
    async fn role_record(&self) -> SqlResult<(&'a dyn Record, Option<Bytes>)> {
        let record = self.context.directory.0.record();
        let record = record.ok_or_else(|| SqlError::unsupported("changing the roles of this store"))?;
        let stored = self.run.txn.get(vec![record.key()], true).await?.pop().flatten();
        Ok((record, stored))
    }

    /// The roles of the transaction. After its own changes, a replay may have made others of them
    /// than the context has. The context also lacks the removals since the transaction began.
    pub(super) async fn current_roles(&self) -> SqlResult<Arc<Roles>> {
        let known = &self.context.roles;
        if known.committed().is_none() && applied_removals(&*self.run.txn).await? <= known.last_removal() {
            return Ok(known.clone());
        }
        let (record, stored) = self.role_record().await?;
        record.decode(stored).map(Arc::new)
    }
}

/// The time of the last removal that the snapshot has applied. The commit fails if it changes.
pub async fn applied_removals(txn: &dyn Transaction) -> SqlResult<u64> {
    match read_key(txn, keys::applied_removal(), true).await? {
        None => Ok(0),
        Some(bytes) => bytes
            .as_ref()
            .try_into()
            .map(u64::from_be_bytes)
            .map_err(|error| {
                SqlError::internal(format!(
                    "the privileges of removed users cannot be taken away: {error}"
                ))
            }),
    }
}
