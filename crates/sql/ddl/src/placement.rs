//! The schema in which a new object is created, and whether its name is free there.

use meridian_sql_ir::catalog::{Object, Schema};
use meridian_sql_ir::privileges::Privilege;
use meridian_sql_parser::ast::QualifiedName;
use meridian_sql_pg_catalog::names::require_current_database;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::Ddl;

impl Ddl<'_> {
    /// The schema and the name of a new relation or type, and whether it is temporary. The user
    /// must be allowed to create it there.
    pub(super) async fn placed(
        &mut self,
        written: &QualifiedName,
        is_temporary: bool,
    ) -> SqlResult<(Oid, String, bool)> {
        let schema = self.schema_of_new(written, is_temporary).await?;
        if self.catalog.relation_in(schema, &written.name).is_none() {
            self.check_type_name(schema, &written.name)?;
        }
        Ok((
            schema,
            written.name.clone(),
            self.catalog.is_temporary_schema(schema),
        ))
    }

    /// The same for an object with a namespace of its own.
    pub(super) async fn schema_of_new(
        &mut self,
        written: &QualifiedName,
        is_temporary: bool,
    ) -> SqlResult<Oid> {
        require_current_database(written, self.context)?;
        let schema = match written.schema.as_deref() {
            Some("pg_temp") => None,
            Some(schema) => Some(
                self.catalog
                    .schema(schema)
                    .map_err(|error| self.binder().at(error, written.location))?,
            ),
            None if is_temporary => None,
            None => self
                .default_schema()
                .map_err(|error| self.binder().at(error, written.location))?,
        };
        let schema = match schema {
            Some(schema) => self.require_create(schema).map(|()| schema)?,
            None => self.temporary_schema().await?,
        };
        // It would hide an object of the same name from the code of other users.
        if self.context.is_restricted && self.catalog.is_temporary_schema(schema) {
            let what = "cannot create temporary table within security-restricted operation";
            return Err(SqlError::new(state::INSUFFICIENT_PRIVILEGE, what)
                .hint("Use a WITH query or a permanent table."));
        }
        if is_temporary && !self.catalog.is_temporary_schema(schema) {
            let what = "cannot create temporary relation in non-temporary schema";
            return Err(self.binder().at(
                SqlError::new(state::INVALID_TABLE_DEFINITION, what),
                written.location,
            ));
        }
        Ok(schema)
    }

    /// The first schema of the search path that the user may use. `None`: `pg_temp`.
    pub(super) fn default_schema(&self) -> SqlResult<Option<Oid>> {
        for name in self.context.settings.search_path() {
            let found = match name.as_str() {
                "pg_temp" => return Ok(None),
                "$user" => self.catalog.schema(&self.context.user),
                name => self.catalog.schema(name),
            };
            if let Some(schema) = found.ok().filter(|schema| self.binder().is_usable(*schema)) {
                return Ok(Some(schema));
            }
        }
        Err(SqlError::new(
            state::INVALID_SCHEMA_NAME,
            "no schema has been selected to create in",
        )
        .hint("Name a schema, or set search_path to one on which you have USAGE."))
    }

    /// Whether a relation ends with the session.
    pub(super) fn is_temporary(&self, relation: Oid) -> bool {
        let object = self.catalog.object(relation);
        object.is_some_and(|object| self.catalog.is_temporary_schema(object.schema()))
    }

    /// The schema of the session's temporary objects, which the first one creates.
    async fn temporary_schema(&mut self) -> SqlResult<Oid> {
        self.require_on_database(Privilege::Temporary)?;
        let created = self
            .changed
            .iter()
            .copied()
            .filter(|oid| self.before.object(*oid).is_none());
        let known = self
            .context
            .temporary_schema
            .into_iter()
            .chain(created)
            .find(|oid| self.catalog.is_temporary_schema(*oid));
        if let Some(known) = known {
            return Ok(known);
        }
        let oid = self.oid().await?;
        self.put(Object::Schema(Schema::new(
            oid,
            format!("pg_temp_{oid}"),
            self.context.user.clone(),
        )));
        Ok(oid)
    }

    /// Refuses a name that a relation of the schema has already. With IF NOT EXISTS, tells the
    /// client and returns true.
    pub(super) fn exists(&mut self, schema: Oid, name: &str, if_not_exists: bool) -> SqlResult<bool> {
        if self.catalog.relation_in(schema, name).is_none() {
            return Ok(false);
        }
        let error = SqlError::duplicate_table(name);
        self.skip_duplicate(error, if_not_exists).map(|()| true)
    }

    /// Refuses a name that a type of the schema has already, or the rows of a table or view.
    pub(super) fn check_type_name(&self, schema: Oid, name: &str) -> SqlResult<()> {
        let relation = self
            .catalog
            .relation_in(schema, name)
            .and_then(|oid| self.catalog.object(oid));
        if self.catalog.type_in(schema, name).is_some()
            || self
                .catalog
                .find_type(schema, name)
                .is_some_and(|ty| ty.built_in().is_some())
            || relation.is_some_and(|found| found.as_sequence().is_none())
        {
            return Err(SqlError::duplicate_object("type", name));
        }
        Ok(())
    }
}
