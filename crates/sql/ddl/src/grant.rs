//! GRANT and REVOKE.

mod built_in;
mod columns;

use meridian_sql_ir::catalog::owned::REMOVED_SUFFIX;
use meridian_sql_ir::catalog::{Object, Survey};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::privileges::built_in::BuiltIn;
use meridian_sql_ir::privileges::{
    Acl, Class, DATABASE_OWNER, Granted, PUBLIC, Privilege, Privileges, Protected,
};
use meridian_sql_parser::ast::{self, GrantTarget, ObjectClass, ObjectKind, QualifiedName, Role};
use meridian_sql_pg_catalog::builtins;
use meridian_sql_types::error::state;
use meridian_sql_types::version::PostgresVersion;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};

use self::columns::{ColumnChange, column_changes};
use super::Ddl;

/// What a statement grants or revokes.
pub(super) struct Change {
    /// `None`: all that the object has.
    pub(super) privileges: Option<Privileges>,
    /// Those for single columns.
    pub(super) columns: Vec<ColumnChange>,
    pub(super) grantees: Vec<String>,
    pub(super) is_grant: bool,
    /// GRANT: with the grant option. REVOKE: only the grant option.
    pub(super) is_option: bool,
    /// Whether REVOKE cascades to what the grantees have granted to others.
    pub(super) is_cascade: bool,
    /// In version 15, GRANT ALL leaves out MAINTAIN, and owners always have it.
    version: PostgresVersion,
}

impl Change {
    /// The privileges that it means for objects of a class.
    pub(super) fn asked(&self, class: Class) -> SqlResult<Privileges> {
        let asked = match self.privileges {
            Some(named) => named,
            None if self.is_grant => self.within_version(class.all()),
            None => class.all(),
        };
        match asked.without(class.all()).iter().next() {
            Some(wrong) => Err(invalid(format!(
                "invalid privilege type {} for {}",
                wrong.name(),
                class.name()
            ))),
            None => Ok(asked),
        }
    }

    fn within_version(&self, privileges: Privileges) -> Privileges {
        match self.version {
            PostgresVersion::V15 => privileges.without([Privilege::Maintain].into_iter().collect()),
            PostgresVersion::V18 => privileges,
        }
    }

    /// The warning for a user who may change only the `allowed` part of the privileges.
    fn shortfall(&self, allowed: Privileges, subject: &str) -> SqlError {
        let which = if allowed.is_empty() { "no" } else { "not all" };
        let (code, verb) = match self.is_grant {
            true => ("01007", "were granted"),
            false => ("01006", "could be revoked"),
        };
        SqlError::new(code, format!("{which} privileges {verb} for {subject}"))
    }

    /// Grants or revokes these privileges in a complete ACL, with `by` as the grantor.
    pub(super) fn apply(
        &self,
        listed: &mut Acl,
        owner: &str,
        by: &str,
        privileges: Privileges,
    ) -> SqlResult<()> {
        for to in &self.grantees {
            let privileges = if to == owner {
                self.within_version(privileges)
            } else {
                privileges
            };
            if !self.is_grant {
                listed.revoke(to, Some(by), privileges, self.is_option);
                if listed.revoke_dependent(owner) && !self.is_cascade {
                    let error =
                        SqlError::new(state::DEPENDENT_OBJECTS_STILL_EXIST, "dependent privileges exist");
                    return Err(error.hint("Use CASCADE to revoke them too."));
                }
                continue;
            }
            let mut new = Granted::new(to, by, privileges);
            if self.is_option {
                if to == PUBLIC {
                    return Err(invalid("grant options can only be granted to roles"));
                }
                new.grantable = privileges;
            }
            if listed.is_circular(owner, &new) {
                return Err(invalid(
                    "grant options cannot be granted back to your own grantor",
                ));
            }
            if !privileges.is_empty() {
                listed.grant(new);
            }
        }
        Ok(())
    }
}

pub(super) fn invalid(what: impl Into<String>) -> SqlError {
    SqlError::new(state::INVALID_GRANT_OPERATION, what)
}

impl Ddl<'_> {
    pub(super) async fn grant(&mut self, grant: &ast::Grant) -> SqlResult<()> {
        let ast::Grant {
            change,
            target,
            granted_by,
        } = grant;
        if let Some(role) = granted_by
            && self.role_named(role)? != self.context.user
        {
            return Err(SqlError::no_feature("grantor must be current user"));
        }
        match target {
            GrantTarget::Objects {
                kind: ObjectKind::Database,
                names,
            } => {
                for name in names {
                    let mut database = self.database(&name.name).await?;
                    let change = self.privilege_change(change, false)?;
                    let asked = change.asked(Class::Database)?;
                    database.acl = self.changed_acl(Protected::database(&database), &change, asked)?;
                    self.put_database(database).await?;
                }
            }
            GrantTarget::Objects { kind, names } => {
                let objects: Vec<Oid> = names
                    .iter()
                    .filter(|name| {
                        let change = self.privilege_change(change, *kind == ObjectKind::Table);
                        !change.is_ok_and(|change| self.is_fulfilled(*kind, name, &change))
                    })
                    .map(|name| self.grant_target(*kind, name))
                    .collect::<SqlResult<_>>()?;
                let change = self.privilege_change(change, *kind == ObjectKind::Table)?;
                for oid in objects {
                    self.change_object(oid, &change, *kind == ObjectKind::Table)?;
                }
            }
            GrantTarget::Routines { kind, signatures } => {
                let change = self.privilege_change(change, false)?;
                for signature in signatures {
                    let found = self.binder().routine_with(*kind, signature);
                    match found {
                        Ok(routine) => self.change_object(routine.oid, &change, false)?,
                        Err(error) => self.change_built_in_function((*kind, signature), &change, error)?,
                    }
                }
            }
            GrantTarget::LargeObjects(objects) => {
                let change = self.privilege_change(change, false)?;
                Box::pin(self.grant_on_large_objects(objects, &change)).await?;
            }
            GrantTarget::Languages(names) => {
                let change = self.privilege_change(change, false)?;
                for name in names {
                    self.change_language(&name.value, &change)?;
                }
            }
            GrantTarget::AllRoutines { kind, schemas } => {
                let change = self.privilege_change(change, false)?;
                change.asked(Class::Function)?;
                let is_meant = |object: &Object| {
                    object
                        .as_routine()
                        .is_some_and(|found| found.notation.is_none() && kind.includes(found.is_procedure))
                };
                if kind.includes(false) {
                    self.change_all_built_in(Class::Function, schemas, &change)?;
                }
                for oid in self.all_in_schemas(schemas, is_meant)? {
                    self.change_object(oid, &change, false)?;
                }
            }
            GrantTarget::AllInSchemas { class, schemas } => {
                let class = class_of(*class);
                let objects = self.all_in_schemas(schemas, |object| Class::of(object) == class)?;
                let change = self.privilege_change(change, class == Class::Table)?;
                if class != Class::Table {
                    change.asked(class)?;
                }
                self.change_all_built_in(class, schemas, &change)?;
                for oid in objects {
                    self.change_object(oid, &change, false)?;
                }
            }
        }
        Ok(())
    }

    /// The objects that `ALL … IN SCHEMA` means.
    fn all_in_schemas(
        &mut self,
        schemas: &[ast::Ident],
        is_meant: impl Fn(&Object) -> bool,
    ) -> SqlResult<Vec<Oid>> {
        let mut objects = Vec::new();
        for schema in schemas {
            let schema = self.catalog.schema_for(&schema.value, self.context)?;
            self.binder().require_schema(schema)?;
            self.catalog.surveys.insert(Survey::Schema(schema));
            let within = self.catalog.objects_in(schema).filter(|object| is_meant(object));
            objects.extend(within.map(|object| object.oid()));
        }
        Ok(objects)
    }

    fn grant_target(&self, kind: ObjectKind, name: &QualifiedName) -> SqlResult<Oid> {
        match kind {
            ObjectKind::Schema => self.catalog.schema(&name.name),
            ObjectKind::Type | ObjectKind::Domain => match self
                .type_of_kind(name, kind)
                .map(|ty| (ty, self.own_object(ty)))?
            {
                (_, Some(oid)) => Ok(oid),
                (ty, None) if self.catalog.element_type(ty).is_some() => {
                    Err(invalid("cannot set privileges of array types")
                        .hint("Name the type of the elements."))
                }
                _ => Err(SqlError::unsupported(
                    "privileges for built-in types and row types",
                )),
            },
            ObjectKind::Table | ObjectKind::Sequence => {
                let oid = self.relation_named(name)?;
                self.refuse_composite(oid)?;
                if kind == ObjectKind::Sequence || self.catalog.index(oid).is_some() {
                    self.require_kind(oid, &name.name, kind)?;
                }
                Ok(oid)
            }
            ObjectKind::Index
            | ObjectKind::View
            | ObjectKind::MaterializedView
            | ObjectKind::Database
            | ObjectKind::Collation
            | ObjectKind::Extension => Err(SqlError::unsupported(format!("GRANT ON {}", kind.name()))),
        }
    }

    /// `as_table`: the statement calls it a table, which it may do with a sequence.
    fn change_object(&mut self, oid: Oid, change: &Change, as_table: bool) -> SqlResult<()> {
        let Some(object) = self.catalog.object(oid).cloned() else {
            let relation = builtins().relation_by_oid(oid).map(BuiltIn::Relation);
            let relation =
                relation.ok_or_else(|| SqlError::unsupported("privileges for this system relation"))?;
            return self.change_built_in(&[relation], change);
        };
        if !change.columns.is_empty() && change.privileges.is_some_and(|whole| whole.is_empty()) {
            return self.change_columns(oid, change);
        }
        let protected = Protected::object(&object);
        let asked = match change.asked(protected.class) {
            Err(_) if as_table && protected.class == Class::Sequence => {
                let name = protected.name;
                let what = format!("sequence \"{name}\" only supports USAGE, SELECT, and UPDATE privileges");
                self.warn(invalid(what));
                change
                    .privileges
                    .unwrap_or_default()
                    .common(Class::Sequence.all())
            }
            asked => asked?,
        };
        let new = self.changed_acl(protected, change, asked)?;
        self.lock_own_row(oid);
        self.change(oid, |object| *object.acl_mut() = new);
        self.change_columns(oid, change)
    }

    /// The stored ACL of an object after as much of a change as the user may make.
    pub(super) fn changed_acl(
        &mut self,
        object: Protected<'_>,
        change: &Change,
        asked: Privileges,
    ) -> SqlResult<Acl> {
        let (roles, user) = (&self.context.roles, &self.context.user);
        let (by, allowed) = object.grantor(roles, user, asked);
        let (held, grantable) = object.held(roles, user);
        if held.with(grantable).is_empty() {
            let first = asked.iter().next().unwrap_or(Privilege::Select);
            return Err(object.denied(self.context, first));
        }
        if allowed.is_empty() || (allowed != asked && change.privileges.is_some()) {
            self.warn(change.shortfall(allowed, &format!("\"{}\"", object.name)));
        }
        let mut listed = object.listed();
        change.apply(&mut listed, object.owner, &by, allowed)?;
        Ok(object.class.stored(object.owner, listed))
    }

    /// `on_relations`: the statement says ON TABLE, which includes views and sequences.
    pub(super) fn privilege_change(
        &self,
        change: &ast::PrivilegeChange,
        on_relations: bool,
    ) -> SqlResult<Change> {
        let ast::PrivilegeChange {
            is_grant,
            privileges,
            grantees,
            grant_option,
            cascade,
        } = change;
        let grantee = |role: &Role| match role {
            Role::Public => Ok(PUBLIC.to_owned()),
            Role::Named(name) if on_relations && name.value == DATABASE_OWNER => {
                Err(misplaced_database_owner())
            }
            role => self.role_named(role),
        };
        let grantees = grantees.iter().map(grantee).collect::<SqlResult<_>>()?;
        let named = named_privileges(privileges, on_relations)?;
        if named.is_some_and(|named| named.has(Privilege::Maintain)) {
            self.run
                .require_feature(Feature::NewerSql, "the privilege MAINTAIN")?;
        }
        Ok(Change {
            grantees,
            privileges: named,
            version: self.catalog.postgres_version(),
            columns: column_changes(privileges)?,
            is_grant: *is_grant,
            is_option: *grant_option,
            is_cascade: *cascade,
        })
    }

    /// The name of an existing user or role.
    pub(super) fn role_named(&self, role: &Role) -> SqlResult<String> {
        match role {
            Role::CurrentUser => Ok(self.context.user.clone()),
            Role::SessionUser => Ok(self.context.session_user().to_owned()),
            Role::Public => Err(SqlError::undefined_object("role", "public")),
            Role::Named(name) => {
                self.note_role(&name.value);
                existing_role(self.context, &name.value)
            }
        }
    }
}

fn misplaced_database_owner() -> SqlError {
    SqlError::unsupported("pg_database_owner other than as the owner of a schema")
        .hint("Name the owner of the database.")
}

pub(super) fn existing_role(context: &Context, name: &str) -> SqlResult<String> {
    // Dumps name the owners that removals have left.
    if context.roles.is_open() || context.roles.exists(name) || name.ends_with(REMOVED_SUFFIX) {
        return Ok(name.to_owned());
    }
    if name == DATABASE_OWNER {
        return Err(misplaced_database_owner());
    }
    Err(SqlError::undefined_object("role", name).hint("Create it with CREATE ROLE, or with kv-cli."))
}

pub(super) fn class_of(class: ObjectClass) -> Class {
    match class {
        ObjectClass::Tables => Class::Table,
        ObjectClass::Sequences => Class::Sequence,
        ObjectClass::Functions => Class::Function,
        ObjectClass::Types => Class::Type,
        ObjectClass::Schemas => Class::Schema,
    }
}

/// `None`: all.
fn named_privileges(written: &[ast::Privilege], on_relations: bool) -> SqlResult<Option<Privileges>> {
    let mut all = Vec::new();
    for ast::Privilege { name, columns } in written {
        if !columns.is_empty() {
            if on_relations {
                continue;
            }
            return Err(invalid("column privileges are only valid for relations"));
        }
        match name.as_ref().map(|name| name.value.as_str()) {
            None => return Ok(None),
            // An obsolete privilege, which PostgreSQL skips as well.
            Some("rule") => {}
            Some(name @ ("set" | "alter system")) => {
                return Err(invalid(format!("the privilege {name} is only for parameters")));
            }
            Some(name) => all.push(
                Privilege::named(name)
                    .filter(|_| name == name.to_lowercase())
                    .ok_or_else(|| SqlError::syntax(format!("unrecognized privilege type \"{name}\"")))?,
            ),
        }
    }
    let of_relations = Class::Table.all().with(Class::Sequence.all());
    if let Some(wrong) = all
        .iter()
        .find(|named| on_relations && !of_relations.has(**named))
    {
        return Err(invalid(format!(
            "invalid privilege type {} for relation",
            wrong.name()
        )));
    }
    Ok(Some(all.into_iter().collect()))
}
