//! Relations by their names.

use std::sync::Arc;

use meridian_sql_ir::catalog::{Object, PG_CATALOG, Table};
use meridian_sql_ir::system::{Relation, missing_relation};
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use crate::Binder;

/// A relation that FROM can name.
pub enum Found {
    /// An object of the catalog.
    Object(Arc<Object>),
    /// A system relation.
    System(&'static Relation),
}

impl Binder<'_> {
    /// The relation with this name; `None` if there is none, or if it is an index.
    pub fn find_relation(&self, schema: Option<&str>, name: &str) -> SqlResult<Option<Found>> {
        let Some(schema) = self.schema_with(schema, name)? else {
            return Ok(None);
        };
        if let Some(relation) = self.builtins.relation_in(self.catalog, schema, name) {
            return Ok(Some(Found::System(relation)));
        }
        let object = self
            .catalog
            .relation_in(schema, name)
            .and_then(|oid| self.catalog.object(oid));
        Ok(object.cloned().map(Found::Object))
    }

    /// The schema in which a name finds a relation or an index.
    fn schema_with(&self, schema: Option<&str>, name: &str) -> SqlResult<Option<Oid>> {
        let is_system = |schema: Oid| self.builtins.relation_in(self.catalog, schema, name).is_some();
        let has_it = |schema: &Oid| is_system(*schema) || self.catalog.relation_in(*schema, name).is_some();
        if let Some(schema) = schema {
            if let Some(found) = self.builtins.unlisted_relation(self.catalog, schema, name) {
                return Ok(Some(found.schema));
            }
            let schema = self.catalog.schema_for(schema, self.context)?;
            self.require_schema(schema)?;
            return Ok(Some(schema).filter(has_it));
        }
        // Unless the path names it, pg_catalog comes before all but the temporary schema.
        let first = self.search_path.first().copied();
        let temporary = first.filter(|_| first == self.context.temporary_schema);
        let implicit = Some(PG_CATALOG).filter(|schema| !self.search_path.contains(schema));
        let mut path = temporary
            .into_iter()
            .chain(implicit)
            .chain(self.search_path.iter().copied());
        Ok(path.find(|schema| has_it(schema) && self.is_usable(*schema)))
    }

    /// The OID of the relation with this name, if the user can find one.
    pub(crate) fn relation_oid(&self, schema: Option<&str>, name: &str) -> Option<Oid> {
        Some(match self.find_relation(schema, name).ok()?? {
            Found::Object(object) => object.oid(),
            Found::System(relation) => Oid(relation.oid),
        })
    }

    pub(crate) fn is_own_database(&self, name: &str) -> bool {
        name == self.context.database || self.is_lenient()
    }

    /// The relation that a statement reads or writes.
    pub fn existing_relation(&self, written: &ast::QualifiedName) -> SqlResult<Found> {
        let ast::QualifiedName {
            database,
            schema,
            name,
            location,
        } = written;
        if database
            .as_ref()
            .is_some_and(|database| !self.is_own_database(database))
        {
            let what = format!(
                "cross-database references are not implemented: \"{}\"",
                written.dotted()
            );
            return Err(self.error_at(state::FEATURE_NOT_SUPPORTED, what, *location));
        }
        let error = match self.find_relation(schema.as_deref(), name) {
            Ok(Some(found)) => {
                if let Found::Object(object) = &found {
                    self.require_own_session(object)?;
                    self.mention_object(*location, object.oid());
                }
                return Ok(found);
            }
            Err(error) if error.code != state::INVALID_SCHEMA_NAME => error,
            Ok(None) if self.schema_with(schema.as_deref(), name)?.is_some() => {
                SqlError::wrong_object(format!("\"{name}\" is an index"))
            }
            Ok(None) | Err(_) => missing_relation(schema.as_deref(), name)
                .unwrap_or_else(|| SqlError::undefined_table(written.dotted())),
        };
        Err(self.at(error, *location))
    }

    /// The table with this name, for statements that change tables.
    pub fn table(&mut self, name: &ast::QualifiedName) -> SqlResult<Arc<Table>> {
        let Found::Object(object) = self.existing_relation(name)? else {
            return Err(system_catalog(&name.name));
        };
        let table = object
            .as_table()
            .ok_or_else(|| SqlError::wrong_kind(&name.name, "a table"))?;
        self.uses.push(table.oid);
        Ok(Arc::new(table.clone()))
    }

    /// The position of a column of a table.
    pub fn column_position(&self, table: &Table, name: &str) -> SqlResult<usize> {
        table
            .named(name)
            .ok_or_else(|| SqlError::undefined_column(name, &table.name))
    }
}

/// The error for a change of a system relation.
pub(crate) fn system_catalog(name: &str) -> SqlError {
    let what = format!("permission denied: \"{name}\" is a system catalog");
    SqlError::new(state::INSUFFICIENT_PRIVILEGE, what)
}
