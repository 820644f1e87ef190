//! Finds the targets of statements, and refuses users who lack the rights to them.
//!
//! What a statement changes beyond its targets needs no rights, as in PostgreSQL: the views and
//! foreign keys that CASCADE removes, and the texts that a rename rewrites.

use std::sync::Arc;

use sqlparser::ast::ObjectName;

use super::Ddl;
use meridian_sql_binder::{Found, object_name};
use meridian_sql_ir::catalog::{Catalog, INFORMATION_SCHEMA, Object, PG_CATALOG, Table};
use meridian_sql_types::error::state;
use meridian_sql_ir::privileges::{Privilege, Protected, owns, refusal, require, require_owner};
use meridian_sql_types::{Oid, SqlError, SqlResult};

impl Ddl<'_> {
    /// Refuses users without this privilege.
    pub(super) fn require(&self, oid: Oid, privilege: Privilege) -> SqlResult<()> {
        match self.catalog.object(oid) {
            Some(object) => require(self.context, &self.context.user, object, privilege),
            None => Ok(()),
        }
    }

    /// Refuses users without this privilege for the current database.
    pub(super) fn require_on_database(&self, privilege: Privilege) -> SqlResult<()> {
        Protected::database(&self.catalog.database).require(self.context, privilege)
    }

    /// Refuses users who do not own the object. An index belongs to the owner of its table.
    pub(super) fn require_owner(&self, oid: Oid) -> SqlResult<()> {
        if let Some(object) = self.catalog.object(oid) {
            return require_owner(self.context, object);
        }
        let Some((table, index)) = self.catalog.index(oid) else {
            return Err(SqlError::internal("the target of a statement does not exist"));
        };
        match self.owns(table.oid) {
            true => Ok(()),
            false => Err(refusal(
                self.context,
                format!("must be owner of index {}", index.name),
            )),
        }
    }

    pub(super) fn owns(&self, oid: Oid) -> bool {
        let object = self.catalog.object(oid);
        object.is_some_and(|object| owns(&self.context.roles, &self.context.user, object))
    }

    /// Refuses users who own neither the object nor its schema.
    pub(super) fn require_drop(&self, oid: Oid) -> SqlResult<()> {
        let schema = match self.catalog.object(oid) {
            Some(object) => Some(object.schema()),
            None => self.catalog.index(oid).map(|(table, _)| table.schema),
        };
        match schema.is_some_and(|schema| self.owns(schema)) {
            true => Ok(()),
            false => self.require_owner(oid),
        }
    }

    /// Refuses users who may not add a name to a schema.
    pub(super) fn require_create(&self, schema: Oid) -> SqlResult<()> {
        if [PG_CATALOG, INFORMATION_SCHEMA].contains(&schema) {
            let what = format!(
                "permission denied for schema {}",
                self.catalog.schema_name(schema)
            );
            return Err(
                refusal(self.context, what).detail("System catalog modifications are currently disallowed.")
            );
        }
        self.require(schema, Privilege::Create)?;
        if self.catalog.is_temporary_schema(schema) {
            self.require_on_database(Privilege::Temporary)?;
        }
        // The statement that creates the schema of its session has not told the context yet.
        if self.before.is_of_other_session(schema, self.context) {
            let what = "cannot create relations in temporary schemas of other sessions";
            return Err(SqlError::new(state::INVALID_TABLE_DEFINITION, what));
        }
        Ok(())
    }

    /// Refuses users who may not give a column this type.
    pub(super) fn require_type(&self, ty: Oid) -> SqlResult<()> {
        let element = self.catalog.enum_array(ty).unwrap_or(ty);
        self.require(element, Privilege::Usage)
    }

    /// Refuses users who may not look up this name of a type.
    pub(super) fn require_type_name(&self, ty: Oid) -> SqlResult<()> {
        let element = self.catalog.enum_array(ty).unwrap_or(ty);
        let found = self.catalog.enum_type(element);
        found.map_or(Ok(()), |found| self.binder().require_schema(found.schema))
    }

    /// The table with this name, which the user must own.
    pub(super) fn owned_table(&self, name: &ObjectName) -> SqlResult<Arc<Table>> {
        let (schema, bare) = object_name(name);
        if let Some(Found::Object(object)) = self.binder().find_relation(schema.as_deref(), &bare)? {
            require_owner(self.context, &object)?;
        }
        self.binder().table(name)
    }

    /// The table, view or sequence with this name, which the user must own. `None` if IF EXISTS
    /// allows that.
    pub(super) fn owned_relation(&mut self, name: &ObjectName, if_exists: bool) -> SqlResult<Option<Object>> {
        let (schema, bare) = object_name(name);
        let found = match self.binder().find_relation(schema.as_deref(), &bare) {
            Err(error) if if_exists && error.code == state::INVALID_SCHEMA_NAME => None,
            found => found?,
        };
        if let Some(Found::Object(object)) = found {
            require_owner(self.context, &object)?;
            return Ok(Some((*object).clone()));
        }
        let error = no_relation(&bare);
        if !if_exists {
            return Err(error);
        }
        self.notice(SqlError::new("00000", format!("{}, skipping", error.message)));
        Ok(None)
    }

    /// The number of the relation with this name, which may be an index. The user must own it.
    pub(super) fn owned_number(&self, name: &ObjectName) -> SqlResult<Oid> {
        let found = self.in_path(name, Catalog::relation_in)?;
        let oid = found.ok_or_else(|| no_relation(&object_name(name).1))?;
        self.require_owner(oid)?;
        Ok(oid)
    }

    /// The table and the number of the index with this name, which the user must own.
    pub(super) fn owned_index(&self, name: &ObjectName) -> SqlResult<(Table, Oid)> {
        let oid = self.owned_number(name)?;
        let found = self.catalog.index(oid).map(|(table, _)| (table.clone(), oid));
        found.ok_or_else(|| {
            let what = format!("\"{}\" is not an index", object_name(name).1);
            SqlError::new(state::WRONG_OBJECT_TYPE, what)
        })
    }

    /// The schema with this name, which the user must own.
    pub(super) fn owned_schema(&self, name: &ObjectName) -> SqlResult<Oid> {
        let oid = self.catalog.schema(&object_name(name).1)?;
        self.require_owner(oid)?;
        Ok(oid)
    }

    /// Looks a name up in the schemas that the user may use.
    pub(super) fn in_path(
        &self,
        name: &ObjectName,
        find: fn(&Catalog, Oid, &str) -> Option<Oid>,
    ) -> SqlResult<Option<Oid>> {
        let (schema, bare) = object_name(name);
        let binder = self.binder();
        let Some(schema) = schema else {
            let mut usable = self
                .search_path
                .iter()
                .filter(|schema| binder.is_usable(**schema));
            return Ok(usable.find_map(|schema| find(&self.catalog, *schema, &bare)));
        };
        let Ok(schema) = self.catalog.schema_for(&schema, self.context) else {
            return Ok(None);
        };
        binder.require_schema(schema)?;
        Ok(find(&self.catalog, schema, &bare))
    }
}

fn no_relation(name: &str) -> SqlError {
    SqlError::new(
        state::UNDEFINED_TABLE,
        format!("relation \"{name}\" does not exist"),
    )
}
