//! DROP OWNED and REASSIGN OWNED.

use std::collections::BTreeSet;

use sqlparser::ast::Ident;

use super::Ddl;
use meridian_sql_binder::ident;
use meridian_sql_ir::catalog::owned::Owned;
use meridian_sql_ir::catalog::{Database, Object};
use meridian_sql_types::error::state;
use meridian_sql_ir::privileges::{DATABASE_OWNER, refusal};
use crate::syntax::OwnedChange;
use meridian_sql_types::{Oid, SqlError, SqlResult};

impl Ddl<'_> {
    pub(super) async fn change_owned(
        &mut self,
        named: &[Ident],
        change: &OwnedChange,
    ) -> SqlResult<&'static str> {
        let (verb, tag) = match change {
            OwnedChange::Drop { .. } => ("drop", "DROP OWNED"),
            OwnedChange::Reassign(_) => ("reassign", "REASSIGN OWNED"),
        };
        let databases = Database::listed(&*self.run.txn, self.catalog.database.number).await?;
        let roles = named.iter().map(|name| self.owner_named(name, &databases));
        let roles: BTreeSet<String> = roles.collect::<SqlResult<_>>()?;
        for role in &roles {
            self.require_privileges_of(role, verb)?;
        }
        if roles.contains(DATABASE_OWNER) {
            let what = format!(
                "cannot {verb} objects owned by role {DATABASE_OWNER} because they are required by the database system"
            );
            return Err(SqlError::new(state::DEPENDENT_OBJECTS_STILL_EXIST, what));
        }
        let heir = match change {
            OwnedChange::Drop { is_cascade } => {
                self.drop_owned(&roles, *is_cascade).await?;
                None
            }
            OwnedChange::Reassign(to) => {
                let heir = self.role_named(&ident(to), to.quote_style.is_some())?;
                self.require_privileges_of(&heir, verb)?;
                Some(heir)
            }
        };
        // A session would lose the use of its temporary schema.
        let is_temporary = |oid| heir.is_some() && self.catalog.is_temporary_schema(oid);
        let objects = self.catalog.objects();
        let objects = objects.filter(|object| match &***object {
            Object::Schema(schema) => !is_temporary(schema.oid),
            other => !is_temporary(other.schema()),
        });
        let changed = objects.filter_map(|object| self.given_up(&**object, &roles, heir.as_deref()));
        for object in changed.collect::<Vec<_>>() {
            self.put(object);
        }
        for database in &databases {
            if let Some(changed) = self.given_up(database, &roles, heir.as_deref()) {
                self.check_database_owner(&database.owner, &changed.owner)?;
                // The commit fails if others change the record meanwhile.
                self.database(&changed.name).await?;
                self.put_database(changed).await?;
            }
        }
        Ok(tag)
    }

    /// A user or role, or a name that has been left without one.
    fn owner_named(&self, name: &Ident, databases: &[Database]) -> SqlResult<String> {
        let written = ident(name);
        let is_left = self.catalog.objects().any(|object| object.names(&written))
            || databases.iter().any(|database| database.names(&written));
        match self.role_named(&written, name.quote_style.is_some()) {
            Err(_) if is_left && !written.is_empty() => Ok(written),
            found => found,
        }
    }

    fn has_privileges_of(&self, role: &str) -> bool {
        let (roles, user) = (&self.context.roles, &self.context.user);
        roles.is_superuser(user) || roles.has(user, role)
    }

    fn require_privileges_of(&self, role: &str, verb: &str) -> SqlResult<()> {
        if self.has_privileges_of(role) {
            return Ok(());
        }
        Err(refusal(
            self.context,
            format!("permission denied to {verb} objects"),
        ))
    }

    /// The object after the roles have given it to the heir, or without one have given up their
    /// privileges for it. `None`: it stays as it is.
    fn given_up<T: Owned>(&self, old: &T, roles: &BTreeSet<String>, heir: Option<&str>) -> Option<T> {
        let mut new = old
            .roles()
            .any(|role| roles.contains(role))
            .then(|| old.clone())?;
        match heir {
            Some(heir) if roles.contains(old.protected().owner) => new.reassign(heir.to_owned()),
            Some(_) => {}
            // As with REVOKE, a user takes back only what it has granted.
            None => roles
                .iter()
                .for_each(|role| new.revoke_all(role, |by| self.has_privileges_of(by))),
        }
        (new != *old).then_some(new)
    }

    async fn drop_owned(&mut self, roles: &BTreeSet<String>, is_cascade: bool) -> SqlResult<()> {
        // The sequence of a column goes with its table.
        let is_part = |object: &Object| matches!(object, Object::Sequence(it) if it.owned_by.is_some());
        let before = self.catalog.clone();
        let own = before
            .objects()
            .filter(|object| roles.contains(object.owner()) && !is_part(object));
        let own: BTreeSet<Oid> = own.map(|object| object.oid()).collect();
        let notices = self.notices.len();
        // They may depend on each other, so what RESTRICT forbids shows afterwards.
        for oid in &own {
            if let Some(object) = self.catalog.object(*oid).cloned() {
                self.drop_object(&object, true).await?;
            }
        }
        self.notices.truncate(notices);
        let others = self
            .changed
            .difference(&own)
            .filter_map(|oid| before.object(*oid));
        let others = others.filter(|other| !is_part(other));
        let others = others.map(|other| {
            let part = self.catalog.object(other.oid()).map_or("", |_| "a part of ");
            format!("{part}{} {}", other.kind(), other.name())
        });
        for other in others.collect::<Vec<_>>() {
            if !is_cascade {
                let what = "cannot drop desired object(s) because other objects depend on them";
                return Err(SqlError::new(state::DEPENDENT_OBJECTS_STILL_EXIST, what)
                    .detail(format!("{other} depends on them"))
                    .hint("Use DROP ... CASCADE to drop the dependent objects too."));
            }
            self.notice(SqlError::new("00000", format!("drop cascades to {other}")));
        }
        Ok(())
    }
}
