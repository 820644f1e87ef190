//! Finds the targets of statements, and refuses users who lack the rights to them.
//!
//! What a statement changes beyond its targets needs no rights, as in PostgreSQL: the views and
//! foreign keys that CASCADE removes, and the texts that a rename rewrites.

use std::sync::Arc;

use meridian_sql_ir::LockMode;
use meridian_sql_ir::catalog::{INFORMATION_SCHEMA, Object, PG_CATALOG, Table};
use meridian_sql_ir::privileges::{Privilege, Protected, denied, may, owns, refusal, require, require_owner};
use meridian_sql_ir::system::Lookup;
use meridian_sql_parser::ast::{ObjectKind, QualifiedName};
use meridian_sql_pg_catalog::{builtins, names};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::Ddl;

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
        // The temporary schema is the session's, whichever role has created it.
        if self.context.temporary_schema == Some(oid) {
            return Ok(());
        }
        if let Some(object) = self.catalog.object(oid) {
            return require_owner(self.context, object);
        }
        if let Some(relation) = builtins().relation_by_oid(oid) {
            let what = format!("permission denied: \"{}\" is a system catalog", relation.name);
            return Err(refusal(self.context, what));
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

    /// The same for a part of an object that has an owner of its own.
    pub(super) fn require_owning_role(&self, owner: &str, kind: &str, name: &str) -> SqlResult<()> {
        match self.has_privileges_of(owner) {
            true => Ok(()),
            false => Err(refusal(self.context, format!("must be owner of {kind} {name}"))),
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
        match schema.is_some_and(|schema| self.owns(schema) || self.context.temporary_schema == Some(schema))
        {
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
        if self.context.temporary_schema != Some(schema) {
            self.require(schema, Privilege::Create)?;
        }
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
        match self.catalog.type_object(ty) {
            Some(object @ (Object::Enum(_) | Object::Type(_))) => {
                self.require(object.oid(), Privilege::Usage)
            }
            _ => Ok(()),
        }
    }

    /// Refuses users who may not look up this name of a type.
    pub(super) fn require_type_name(&self, ty: Oid) -> SqlResult<()> {
        let found = self.catalog.type_object(ty);
        found.map_or(Ok(()), |found| self.binder().require_schema(found.schema()))
    }

    fn lookup(&self) -> Lookup<'_> {
        Lookup {
            catalog: &self.catalog,
            context: self.context,
            search_path: self.search_path,
            checks_usage: true,
        }
    }

    /// The relation with this name, which may be an index or a system relation.
    pub(super) fn relation_named(&self, name: &QualifiedName) -> SqlResult<Oid> {
        names::relation(&self.lookup(), name).inspect(|oid| self.reach(*oid, LockMode::AccessShare))
    }

    /// The type with this name.
    pub(super) fn type_named(&self, name: &QualifiedName) -> SqlResult<Oid> {
        names::named_type(&self.lookup(), name)
    }

    /// Refuses a relation of another kind.
    pub(super) fn require_kind(&self, oid: Oid, name: &str, kind: ObjectKind) -> SqlResult<()> {
        let found = match (self.catalog.object(oid), builtins().relation_by_oid(oid)) {
            (Some(object), _) => object.kind(),
            (None, Some(relation)) if relation.is_view() => "view",
            (None, Some(_)) => "table",
            (None, None) => "index",
        };
        if found == kind.name() {
            return Ok(());
        }
        let article = |kind| if kind == "index" { "an" } else { "a" };
        let what = format!("\"{name}\" is not {} {}", article(kind.name()), kind.name());
        Err(SqlError::wrong_object(what).hint(format!("It is {} {found}.", article(found))))
    }

    /// The table or materialized view with this name, which the user must own.
    pub(super) fn owned_table(&self, name: &QualifiedName) -> SqlResult<Arc<Table>> {
        let oid = self.owned_oid(name)?;
        if self.catalog.table(oid).is_none() {
            self.require_kind(oid, &name.name, ObjectKind::Table)?;
        }
        self.binder().table(name)
    }

    /// The relation with this name, which may be an index. The user must own it.
    pub(super) fn owned_oid(&self, name: &QualifiedName) -> SqlResult<Oid> {
        let oid = self.relation_named(name)?;
        self.require_owner(oid)?;
        Ok(oid)
    }

    /// The relation with this name, for whose table the user must have MAINTAIN.
    pub(super) fn maintained_oid(&self, name: &QualifiedName) -> SqlResult<Oid> {
        let oid = self.relation_named(name)?;
        let table = self.catalog.index(oid).map_or(oid, |(table, _)| table.oid);
        match self
            .catalog
            .object(table)
            .filter(|object| object.as_table().is_some())
        {
            Some(object)
                if may(
                    &self.context.roles,
                    &self.context.user,
                    object,
                    Privilege::Maintain,
                ) => {}
            Some(object) if self.context.postgres_version.is_18() => {
                return Err(denied(self.context, object, Privilege::Maintain));
            }
            _ => self.require_owner(oid)?,
        }
        Ok(oid)
    }

    /// As [`Self::owned_oid`]. `None` if IF EXISTS allows that.
    pub(super) fn owned_if_exists(
        &mut self,
        name: &QualifiedName,
        if_exists: bool,
    ) -> SqlResult<Option<Oid>> {
        match self.owned_oid(name) {
            Ok(oid) => Ok(Some(oid)),
            Err(error) => self.skip_missing(error, if_exists).map(|()| None),
        }
    }

    /// The table and the OID of the index with this name, which the user must own.
    pub(super) fn owned_index(&self, name: &QualifiedName) -> SqlResult<(Table, Oid)> {
        let oid = self.owned_oid(name)?;
        let found = self.catalog.index(oid).map(|(table, _)| (table.clone(), oid));
        found.ok_or_else(|| SqlError::wrong_kind(&name.name, "an index"))
    }

    /// The schema with this name, which the user must own.
    pub(super) fn owned_schema(&self, name: &QualifiedName) -> SqlResult<Oid> {
        let oid = self.catalog.schema(&name.name)?;
        self.require_owner(oid)?;
        Ok(oid)
    }

    /// The enum type with this name, which the user must own.
    pub(super) fn owned_enum(&self, name: &QualifiedName) -> SqlResult<Oid> {
        let oid = self.type_named(name)?;
        if let Some(object) = self.catalog.type_object(oid) {
            self.require_owner(object.oid())?;
        }
        match self.catalog.enum_type(oid) {
            Some(_) => Ok(oid),
            None => Err(SqlError::wrong_object(format!("{} is not an enum", name.name))),
        }
    }
}
