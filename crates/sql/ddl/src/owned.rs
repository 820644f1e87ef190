//! DROP OWNED and REASSIGN OWNED.

use std::collections::BTreeSet;

use meridian_sql_ir::catalog::owned::Owned;
use meridian_sql_ir::catalog::{Database, Object, Survey};
use meridian_sql_ir::privileges::{DATABASE_OWNER, refusal};
use meridian_sql_parser::ast::Role;
use meridian_sql_pg_catalog::extensions;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::Ddl;
use super::drop::Target;

impl Ddl<'_> {
    pub(super) async fn drop_owned(&mut self, named: &[Role], cascade: bool) -> SqlResult<()> {
        let (roles, databases) = self.owners_named(named, "drop").await?;
        // The sequence of a column goes with its table.
        let is_part = |object: &Object| object.as_sequence().is_some_and(|found| found.owned_by.is_some());
        let own = self
            .catalog
            .objects_naming_any(&roles)
            .filter(|object| roles.contains(object.owner()) && !is_part(object));
        let mut targets: Vec<Target> = own.map(|object| Target::Object(object.oid())).collect();
        for (_, extension) in extensions::installed(&self.catalog) {
            targets.extend(
                roles
                    .contains(&extension.owner)
                    .then_some(Target::Extension(extension.oid)),
            );
        }
        let publications = self.catalog.publications().iter();
        let publications = publications.filter(|found| roles.contains(&found.owner));
        let publications: BTreeSet<_> = publications.map(|found| found.oid).collect();
        self.drop_all(&targets, cascade).await?;
        self.drop_publications(&publications);
        self.give_up(&roles, None, &databases).await
    }

    pub(super) async fn reassign_owned(&mut self, named: &[Role], to: &Role) -> SqlResult<()> {
        let (roles, databases) = self.owners_named(named, "reassign").await?;
        let heir = self.role_named(to)?;
        self.require_privileges_of(&heir, "reassign")?;
        for publication in self.catalog.publications() {
            if roles.contains(&publication.owner) {
                self.lock_options(publication.oid);
            }
        }
        self.give_up(&roles, Some(&heir), &databases).await?;
        for role in &roles {
            let had_any = self.reassign_subscriptions(role, &heir).await?;
            if had_any && !self.context.roles.is_superuser(&heir) {
                let what = "the owner of a subscription must be a superuser";
                return Err(refusal(self.context, what.to_owned()));
            }
            self.has_changed_database |= had_any;
        }
        Ok(())
    }

    /// The roles, for which the user must be able to act, and all databases.
    async fn owners_named(&self, named: &[Role], verb: &str) -> SqlResult<(BTreeSet<String>, Vec<Database>)> {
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
        Ok((roles, databases))
    }

    /// Applies [`Self::given_up`] to all objects and databases.
    async fn give_up(
        &mut self,
        roles: &BTreeSet<String>,
        heir: Option<&str>,
        databases: &[Database],
    ) -> SqlResult<()> {
        self.catalog
            .surveys
            .extend(roles.iter().cloned().map(Survey::Owned));
        // A session would lose the use of its temporary schema.
        let is_temporary = |oid| heir.is_some() && self.catalog.is_temporary_schema(oid);
        let objects = self.catalog.objects_naming_any(roles);
        let objects = objects.filter(|object| !is_temporary(object.schema()));
        let changed = objects.filter_map(|object| self.given_up(object, roles, heir));
        for object in changed.collect::<Vec<_>>() {
            self.put(object);
        }
        Box::pin(self.give_up_large_objects(roles, heir)).await?;
        for database in databases {
            self.note_consulted(database.key());
            if let Some(changed) = self.given_up(database, roles, heir) {
                self.check_database_owner(&database.owner, &changed.owner)?;
                // The commit fails if others change the record meanwhile.
                self.database(&changed.name).await?;
                self.put_database(changed).await?;
            }
        }
        Ok(())
    }

    /// A user or role, or a name that has been left without one.
    fn owner_named(&self, role: &Role, databases: &[Database]) -> SqlResult<String> {
        let Role::Named(name) = role else {
            return self.role_named(role);
        };
        let written = name.value.clone();
        let is_left = self.catalog.objects_naming(&written).next().is_some()
            || databases.iter().any(|database| database.names(&written));
        match self.role_named(role) {
            Err(_) if is_left && !written.is_empty() => Ok(written),
            found => found,
        }
    }

    pub(super) fn has_privileges_of(&self, role: &str) -> bool {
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
    pub(super) fn given_up<T: Owned>(
        &self,
        old: &T,
        roles: &BTreeSet<String>,
        heir: Option<&str>,
    ) -> Option<T> {
        let mut new = old
            .roles()
            .any(|role| roles.contains(role))
            .then(|| old.clone())?;
        match heir {
            Some(heir) => {
                if roles.contains(old.protected().owner) {
                    new.reassign(heir.to_owned());
                }
                roles.iter().for_each(|role| new.reassign_extensions(role, heir));
            }
            // As with REVOKE, a user revokes only what it has granted.
            None => roles
                .iter()
                .for_each(|role| new.revoke_all(role, |by| self.has_privileges_of(by))),
        }
        (new != *old).then_some(new)
    }
}
