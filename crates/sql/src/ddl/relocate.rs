//! RENAME TO, OWNER TO and SET SCHEMA, for objects that the user owns.

use sqlparser::ast::{Ident, Owner};

use super::{Ddl, shortened};
use meridian_sql_binder::ident;
use meridian_sql_ir::catalog::Object;
use meridian_sql_types::error::state;
use meridian_sql_ir::privileges::{DATABASE_OWNER, Privilege, require, require_member};
use crate::syntax::RelationChange;
use meridian_sql_types::{Oid, SqlError, SqlResult};

impl Ddl<'_> {
    pub(super) fn alter_relation(&mut self, object: &Object, change: &RelationChange) -> SqlResult<()> {
        match change {
            RelationChange::Name(new) => self.rename(object, shortened(&ident(new))),
            RelationChange::Owner(owner) => self.give(object, owner),
            RelationChange::Schema(schema) => self.move_to(object, &ident(schema)),
        }
    }

    pub(super) fn rename(&mut self, object: &Object, new: String) -> SqlResult<()> {
        match object {
            Object::Schema(_) => {
                self.check_schema_name(&new)?;
                self.require_on_database(Privilege::Create)?;
            }
            Object::Enum(found) => self.check_type_name(found.schema, &new)?,
            _ => {
                self.require_create(object.schema())?;
                self.exists(object.schema(), &new, false)?;
            }
        }
        self.change(object.oid(), |object| object.set_name(new));
        Ok(())
    }

    /// Refuses a name that no new schema can have.
    pub(super) fn check_schema_name(&self, name: &str) -> SqlResult<()> {
        if self.catalog.schema(name).is_ok() {
            let what = format!("schema \"{name}\" already exists");
            return Err(SqlError::new(state::DUPLICATE_SCHEMA, what));
        }
        if name.starts_with("pg_") {
            let what = format!("unacceptable schema name \"{name}\"");
            return Err(SqlError::new(state::RESERVED_NAME, what)
                .detail("The prefix \"pg_\" is reserved for system schemas."));
        }
        Ok(())
    }

    /// Refuses a name that a type of the schema has already.
    pub(super) fn check_type_name(&self, schema: Oid, name: &str) -> SqlResult<()> {
        match self.catalog.type_in(schema, name) {
            Some(_) => {
                let what = format!("type \"{name}\" already exists");
                Err(SqlError::new(state::DUPLICATE_OBJECT, what))
            }
            None => Ok(()),
        }
    }

    /// OWNER TO as sqlparser has it.
    pub(super) fn give_to(&mut self, object: &Object, owner: &Owner) -> SqlResult<()> {
        match owner {
            Owner::Ident(name) => self.give(object, name),
            _ => self.give(object, &Ident::new("current_user")),
        }
    }

    /// Unless the user is a superuser, it must be able to create the object as the new owner.
    fn give(&mut self, object: &Object, name: &Ident) -> SqlResult<()> {
        let is_schema = matches!(object, Object::Schema(_));
        let owner = match ident(name) {
            owner if is_schema && owner == DATABASE_OWNER => owner,
            owner => self.role_named(&owner, name.quote_style.is_some())?,
        };
        if owner == object.owner() {
            return Ok(());
        }
        let roles = &self.context.roles;
        if let Some(error) = self.linked(object, "cannot change owner of sequence") {
            // Without users, everyone is shown as the owner of everything.
            return if roles.is_open() { Ok(()) } else { Err(error) };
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
        let schema = self.catalog.schema_for(schema, self.context)?;
        self.require_create(schema)?;
        if schema == object.schema() {
            return Ok(());
        }
        if self.catalog.is_temporary_schema(schema) || self.catalog.is_temporary_schema(object.schema()) {
            let what = "cannot move objects into or out of temporary schemas";
            return Err(SqlError::new(state::FEATURE_NOT_SUPPORTED, what));
        }
        for oid in self.with_sequences(object) {
            let Some(moved) = self.catalog.object(oid).cloned() else {
                continue;
            };
            if let Object::Enum(found) = &*moved {
                self.check_type_name(schema, &found.name)?;
            } else {
                self.exists(schema, moved.name(), false)?;
            }
            let table = moved.as_table();
            for index in table.into_iter().flat_map(crate::system::shown_indexes) {
                self.exists(schema, &index.name, false)?;
            }
            self.change(oid, |object| match object {
                Object::Table(found) => found.schema = schema,
                Object::View(found) => found.schema = schema,
                Object::Sequence(found) => found.schema = schema,
                Object::Enum(found) => found.schema = schema,
                Object::Schema(_) => {}
            });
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
        let error = SqlError::new(state::FEATURE_NOT_SUPPORTED, format!("{what} \"{name}\"")).detail(
            format!("Sequence \"{name}\" is linked to table \"{}\".", table.name),
        );
        Some(error.hint("Change the table instead."))
    }
}
