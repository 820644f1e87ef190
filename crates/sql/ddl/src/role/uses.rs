//! What names a role, in all databases: DROP ROLE refuses it, and RENAME rewrites it.

use std::collections::BTreeSet;

use meridian_sql_ir::catalog::owned::Owned;
use meridian_sql_ir::catalog::role_settings::RoleSettings;
use meridian_sql_ir::catalog::subscriptions::Subscription;
use meridian_sql_ir::catalog::{self, Database, Object, PG_CATALOG, Survey, keys};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::large_objects::RoleNames;
use meridian_sql_ir::privileges::Acl;
use meridian_sql_ir::records::{encode, load_range};
use meridian_sql_types::error::state;
use meridian_sql_types::roles::Roles;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use crate::Ddl;
use crate::drop::Target;

/// How many objects an error lists.
const LISTED: usize = 100;

impl Ddl<'_> {
    /// Refuses to drop roles that something names, and deletes their settings.
    pub(super) async fn end_uses(&mut self, names: &[String]) -> SqlResult<()> {
        if names.is_empty() {
            return Ok(());
        }
        let databases = self.all_databases(names).await?;
        let subscriptions = self.all_subscriptions().await?;
        // The changes of this database are merged at the commit, which must look for new uses.
        self.touch().await?;
        self.database(&self.catalog.database.name).await?;
        for name in names {
            self.catalog.surveys.insert(Survey::Role(name.clone()));
            let mut lines = self.uses_here(name);
            let own = subscriptions.iter().filter(|found| found.owner == *name);
            lines.extend(own.map(|found| format!("owner of subscription {}", found.name)));
            for (database, objects) in &databases {
                let named = (database.number, database.name.as_str());
                lines.extend(Box::pin(self.end_large_object_uses(name, named)).await?);
                if database.names(name) {
                    let how = if database.owner == *name {
                        "owner of"
                    } else {
                        "privileges for"
                    };
                    lines.push(format!("{how} database {}", database.name));
                }
                match objects.iter().filter(|object| is_use(object, name)).count() {
                    0 => {}
                    1 => lines.push(format!("1 object in database {}", database.name)),
                    count => lines.push(format!("{count} objects in database {}", database.name)),
                }
            }
            if !lines.is_empty() {
                let what = format!("role \"{name}\" cannot be dropped because some objects depend on it");
                return Err(SqlError::new(state::DEPENDENT_OBJECTS_STILL_EXIST, what)
                    .detail(lines.join("\n"))
                    .hint("Use REASSIGN OWNED and DROP OWNED in each database first."));
            }
            self.run.txn.delete(keys::role_settings(name)).await?;
        }
        Ok(())
    }

    /// How the objects of the current database name a role.
    fn uses_here(&self, name: &str) -> Vec<String> {
        let (env, mut lines) = (self.env(), Vec::new());
        for object in self
            .catalog
            .objects_naming(name)
            .filter(|object| is_use(object, name))
        {
            let (described, count) = (Target::Object(object.oid()).describe(&env), lines.len());
            let defaults = object.lists().1.iter();
            let defaults = defaults.filter(|default| default.owner == name || default.granted.to == name);
            let owners: BTreeSet<_> = defaults.map(|default| (&default.kind, &default.owner)).collect();
            for (kind, owner) in owners {
                let how = if owner == name {
                    "owner of"
                } else {
                    "privileges for"
                };
                lines.push(format!(
                    "{how} default privileges on new {kind}s belonging to role {owner}"
                ));
            }
            let policies = object.policies().iter();
            let policies = policies.filter(|policy| policy.roles.iter().any(|role| role == name));
            let policies: Vec<_> = policies
                .map(|policy| format!("target of policy {} on {described}", policy.name))
                .collect();
            let is_named = |acl: &Acl| acl.0.iter().any(|entry| entry.to == name || entry.by == name);
            if object.owner() == name {
                lines.push(format!("owner of {described}"));
            } else if is_named(object.acl()) {
                lines.push(format!("privileges for {described}"));
            }
            let columns = object
                .columns()
                .filter(|column| object.owner() != name && is_named(&column.acl));
            lines.extend(
                columns.map(|column| format!("privileges for column {} of {described}", column.name)),
            );
            lines.extend(policies);
            let publications = object.publications().iter();
            let own = publications.filter(|found| found.owner == name);
            lines.extend(own.map(|found| format!("owner of publication {}", found.name)));
            let built_in = object
                .as_schema()
                .into_iter()
                .flat_map(|schema| schema.built_in_grants.roles());
            let granted: BTreeSet<_> = built_in.filter(|(role, _)| *role == name).collect();
            lines.extend(
                granted
                    .iter()
                    .map(|(_, object)| format!("privileges for {object}")),
            );
            if lines.len() == count {
                lines.push(format!("owner of an extension in {described}"));
            }
        }
        if lines.len() > LISTED {
            let others = lines.len() - LISTED;
            lines.truncate(LISTED);
            lines.push(format!("and {others} other objects"));
        }
        lines
    }

    /// Lets everything that names a role follow its new name.
    pub(super) async fn rename_uses(&mut self, old: &str, new: &str, roles: &Roles) -> SqlResult<()> {
        self.catalog.surveys.insert(Survey::RenamedRole(old.to_owned()));
        self.touch().await?;
        // A merge of the catalog would miss a new use in the record of this database.
        self.database(&self.catalog.database.name).await?;
        if Feature::OnlineChanges.is_enabled(&*self.run.txn)
            && !self.context.is_template
            && !roles.was_removed(old, 0)
        {
            self.change(PG_CATALOG, |object| {
                if let Object::Schema(schema) = object {
                    schema.list_renamed_role(old, new);
                }
            });
        }
        let here = self.catalog.objects_naming(old);
        for oid in here.map(|object| object.oid()).collect::<Vec<Oid>>() {
            self.change(oid, |object| object.rename_role(old, new));
        }
        let (run, current) = (self.run, self.catalog.database.number);
        for (mut database, objects) in self.all_databases(&[old.to_owned()]).await? {
            let (mut has_changed, number) = (database.names(old), database.number);
            let mut names = RoleNames::for_update(&*run.txn, current, number).await?;
            names.rename(&*run.txn, old, new).await?;
            for mut object in objects {
                object.rename_role(old, new);
                let key = keys::across(current, number, &keys::descriptor(object.oid()));
                run.txn.put(key, catalog::encode_descriptor(&object)?).await?;
                if let Object::Table(table) = &object {
                    let version = keys::across(current, number, &keys::table_version(table.storage));
                    run.txn.put(version, bytes::Bytes::new()).await?;
                }
                has_changed = true;
            }
            if database.names(old) {
                database.rename_role(old, new);
                self.put_database(database).await?;
            } else if has_changed {
                catalog::touch_at(&*run.txn, current, number).await?;
            }
        }
        self.reassign_subscriptions(old, new).await?;
        let mut settings = RoleSettings::for_update(&*run.txn, old, roles).await?;
        run.txn.delete(keys::role_settings(old)).await?;
        new.clone_into(&mut settings.role);
        settings.store(&*run.txn).await
    }

    /// Gives a role's subscriptions in all databases to another. Returns whether it had any.
    pub(crate) async fn reassign_subscriptions(&self, old: &str, new: &str) -> SqlResult<bool> {
        let mut own = self.all_subscriptions().await?;
        own.retain(|found| found.owner == old);
        for subscription in &mut own {
            new.clone_into(&mut subscription.owner);
            let (key, value) = (subscription.key(), encode(&*subscription)?);
            self.run.txn.put(key, value).await?;
        }
        Ok(!own.is_empty())
    }

    /// Those of all databases. The commit fails if others change one meanwhile.
    async fn all_subscriptions(&self) -> SqlResult<Vec<Subscription>> {
        let (txn, (start, end)) = (&*self.run.txn, keys::subscriptions(None));
        txn.check_range(start.clone(), end.clone()).await?;
        load_range(txn, (start, end)).await
    }

    /// All databases, and for those other than the current one, the objects that name these roles.
    /// The commit fails if others change one of them meanwhile.
    async fn all_databases(&self, roles: &[String]) -> SqlResult<Vec<(Database, Vec<Object>)>> {
        let (txn, current) = (&*self.run.txn, self.catalog.database.number);
        txn.check_at_commit(keys::next_database()).await?;
        let mut all = Vec::new();
        for database in Database::listed(txn, current).await? {
            let number = database.number;
            txn.check_at_commit(keys::across(current, number, &keys::catalog_version()))
                .await?;
            let mut objects = Vec::new();
            if number != current {
                let known = self.frame.known_catalog(number);
                objects = catalog::read_naming(txn, (current, number), known, roles).await?;
            }
            all.push((database, objects));
        }
        Ok(all)
    }
}

/// Whether an object keeps a role from being dropped. The schema of a session's temporary tables
/// does not, because it outlives them.
pub fn is_use(object: &Object, name: &str) -> bool {
    object.names(name) && !(object.as_schema().is_some() && object.name().starts_with("pg_temp_"))
}
