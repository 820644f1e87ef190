//! RENAME TO, OWNER TO and SET SCHEMA, for objects that the user owns.

use meridian_sql_ir::catalog::{Object, PG_CATALOG};
use meridian_sql_ir::privileges::{DATABASE_OWNER, Privilege, require, require_member};
use meridian_sql_parser::ast::{self, ObjectAction, ObjectKind, Role};
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::Ddl;
use super::table::require_unused_constraint;

impl Ddl<'_> {
    pub(super) async fn alter_object(&mut self, alter: &ast::AlterObject) -> SqlResult<()> {
        let ast::AlterObject {
            kind,
            name,
            if_exists,
            action,
        } = alter;
        let oid = match (kind, action) {
            (ObjectKind::Database, ObjectAction::Owner(role)) => {
                return self.give_database(&name.name, role).await;
            }
            (ObjectKind::Extension, ObjectAction::SetSchema(schema)) => {
                return self.move_extension(&name.name, &schema.value);
            }
            (ObjectKind::Database | ObjectKind::Extension, _) => {
                return Err(SqlError::unsupported(format!("{} … RENAME", self.tag)));
            }
            (ObjectKind::Collation, _) => self.owned_collation(name)?,
            (ObjectKind::Schema, _) => self.owned_schema(name)?,
            (ObjectKind::Type | ObjectKind::Domain, _) => self.owned_type(name, *kind)?,
            (
                ObjectKind::Table
                | ObjectKind::Index
                | ObjectKind::View
                | ObjectKind::MaterializedView
                | ObjectKind::Sequence,
                _,
            ) => {
                let Some(oid) = self.owned_if_exists(name, *if_exists)? else {
                    return Ok(());
                };
                self.refuse_composite(oid)?;
                // These two forms accept every kind of relation.
                if !matches!(
                    (kind, action),
                    (ObjectKind::Table, _) | (ObjectKind::Index, ObjectAction::Rename(_))
                ) {
                    self.require_kind(oid, &name.name, *kind)?;
                }
                oid
            }
        };
        // Sessions know these schemas by their names and owners.
        if self.catalog.is_temporary_schema(oid)
            || oid == PG_CATALOG && matches!(action, ObjectAction::Rename(_))
        {
            return Err(SqlError::unsupported(
                "ALTER SCHEMA for a temporary or system schema",
            ));
        }
        let follows_table = |what| {
            SqlError::wrong_object(format!("cannot change {what} of index \"{}\"", name.name))
                .hint("Change its table instead.")
        };
        match (self.catalog.object(oid).cloned(), action) {
            (Some(object), _) => self.relocate(&object, action)?,
            (None, ObjectAction::Rename(new)) => self.rename_index(oid, new.value.clone())?,
            (None, ObjectAction::SetSchema(_)) => return Err(follows_table("schema")),
            (None, ObjectAction::Owner(role)) => {
                let owner = self.role_named(role)?;
                if self
                    .catalog
                    .index(oid)
                    .is_some_and(|(table, _)| table.owner != owner)
                {
                    self.warn(follows_table("owner"));
                }
            }
        }
        Ok(())
    }

    pub(super) fn relocate(&mut self, object: &Object, action: &ObjectAction) -> SqlResult<()> {
        match action {
            ObjectAction::Rename(new) => self.rename(object, new.value.clone()),
            ObjectAction::Owner(role) => self.give_to(object, role),
            ObjectAction::SetSchema(schema) => self.move_to(object, &schema.value),
        }
    }

    fn rename(&mut self, object: &Object, new: String) -> SqlResult<()> {
        match object {
            Object::Schema(_) => {
                self.check_schema_name(&new)?;
                self.require_on_database(Privilege::Create)?;
            }
            Object::Enum(found) => self.check_type_name(found.schema, &new)?,
            Object::Type(found) => self.check_free(object, found.schema, &new)?,
            Object::Table(_)
            | Object::View(_)
            | Object::Routine(_)
            | Object::Sequence(_)
            | Object::Collation(_) => {
                self.require_create(object.schema())?;
                self.check_free(object, object.schema(), &new)?;
            }
        }
        self.change(object.oid(), |object| object.set_name(new));
        Ok(())
    }

    /// Renames an index, and with it the constraint that it enforces.
    pub(super) fn rename_index(&mut self, oid: Oid, new: String) -> SqlResult<()> {
        let (table, index) = self
            .catalog
            .index(oid)
            .ok_or_else(|| SqlError::internal("an index is missing"))?;
        let (mut table, is_constraint) = (table.clone(), index.is_constraint);
        self.require_create(table.schema)?;
        self.exists(table.schema, &new, false)?;
        if is_constraint {
            require_unused_constraint(&table, &new)?;
        }
        if let Some(index) = table.indexes.iter_mut().find(|found| found.oid == oid) {
            index.name = new;
        }
        self.put(Object::Table(table));
        Ok(())
    }

    /// Refuses a name that a relation or type cannot have in this schema.
    fn check_free(&mut self, object: &Object, schema: Oid, name: &str) -> SqlResult<()> {
        if let Some(routine) = object.as_routine() {
            return self.check_routine_name(routine, schema, name);
        }
        if object.as_collation().is_some() {
            return self.check_collation_name(schema, name);
        }
        if object.as_enum().is_none()
            && object
                .as_type()
                .is_none_or(|found| found.as_composite().is_some())
        {
            self.exists(schema, name, false)?;
        }
        if object.as_sequence().is_none() {
            self.check_type_name(schema, name)?;
        }
        Ok(())
    }

    /// Unless the user is a superuser, it must be able to create the object as the new owner.
    pub(super) fn give_to(&mut self, object: &Object, role: &Role) -> SqlResult<()> {
        let is_schema = matches!(object, Object::Schema(_));
        let owner = match role {
            Role::Named(name) if is_schema && name.value == DATABASE_OWNER => name.value.clone(),
            role => self.role_named(role)?,
        };
        if owner == object.owner() {
            return Ok(());
        }
        let roles = &self.context.roles;
        if let Some(error) = self.linked(object, "cannot change owner of sequence") {
            // Without users, everyone is shown as the owner of everything.
            let is_same =
                roles.is_open() && roles.get(&owner).is_none() && roles.get(object.owner()).is_none();
            return if is_same { Ok(()) } else { Err(error) };
        }
        if !roles.is_superuser(&self.context.user) {
            let role = match owner.as_str() {
                DATABASE_OWNER => &self.catalog.database.owner,
                _ => &owner,
            };
            require_member(self.context, role)?;
            if is_schema {
                self.require_on_database(Privilege::Create)?;
            } else if let Some(schema) = self.catalog.object(object.schema()) {
                require(self.context, &owner, schema, Privilege::Create)?;
            }
        }
        for oid in self.with_sequences(object) {
            self.change(oid, |object| object.set_owner(owner.clone()));
        }
        Ok(())
    }

    fn move_to(&mut self, object: &Object, schema: &str) -> SqlResult<()> {
        if let Some(error) = self.linked(object, "cannot change schema of sequence") {
            return Err(error);
        }
        let temporary = || SqlError::no_feature("cannot move objects into or out of temporary schemas");
        if schema == "pg_temp" {
            return Err(temporary());
        }
        let schema = self.catalog.schema(schema)?;
        self.require_create(schema)?;
        if schema == object.schema() {
            return Ok(());
        }
        if self.catalog.is_temporary_schema(schema) || self.catalog.is_temporary_schema(object.schema()) {
            return Err(temporary());
        }
        for oid in self.with_sequences(object) {
            let Some(moved) = self.catalog.object(oid).cloned() else {
                continue;
            };
            self.check_free(&moved, schema, moved.name())?;
            if let Some(range) = moved.as_type().and_then(|found| found.as_range())
                && range.multirange_schema.is_none()
            {
                self.check_type_name(schema, &range.multirange)?;
            }
            let table = moved.as_table();
            for index in table.into_iter().flat_map(|table| table.shown_indexes()) {
                self.exists(schema, &index.name, false)?;
            }
            self.change(oid, |object| object.set_schema(schema));
        }
        Ok(())
    }

    /// An object, and the sequences of its columns, which always have its owner and its schema.
    fn with_sequences(&self, object: &Object) -> Vec<Oid> {
        let sequences = self.catalog.sequences_of(object.oid()).map(|found| found.oid);
        sequences.chain([object.oid()]).collect()
    }

    /// The error for a sequence that belongs to a table.
    fn linked(&self, object: &Object, what: &str) -> Option<SqlError> {
        let Object::Sequence(sequence) = object else {
            return None;
        };
        let (name, table) = (&sequence.name, self.catalog.table(sequence.owned_by?.0)?);
        let error = SqlError::no_feature(format!("{what} \"{name}\"")).detail(format!(
            "Sequence \"{name}\" is linked to table \"{}\".",
            table.name
        ));
        Some(error.hint("Change the table instead."))
    }
}
