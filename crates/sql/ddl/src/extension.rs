//! CREATE, ALTER and DROP EXTENSION.
//!
//! What Meridian has of an extension is built in. The catalog records that it was asked for, so
//! that migration tools find it, and dumps create it in PostgreSQL.

use meridian_sql_ir::catalog::{Extension, Object, PG_CATALOG};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::privileges::Privilege;
use meridian_sql_parser::ast;
use meridian_sql_pg_catalog::extensions::{self, Available, PREINSTALLED};
use meridian_sql_types::types::BUILT_IN;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::Ddl;

impl Ddl<'_> {
    pub(super) async fn create_extension(&mut self, create: &ast::CreateExtension) -> SqlResult<()> {
        // CASCADE installs required extensions, and none requires another.
        let ast::CreateExtension {
            name,
            if_not_exists,
            schema,
            version,
            cascade: _,
        } = create;
        let name = &name.value;
        if self.extension_named(name).is_ok() {
            let error = SqlError::duplicate_object("extension", name);
            return self.skip_duplicate(error, *if_not_exists);
        }
        let available = available(name, version.as_deref())?;
        let schema = match schema {
            Some(schema) => Some(self.catalog.schema(&schema.value)?),
            None if name == PREINSTALLED => Some(PG_CATALOG),
            None => self.default_schema()?,
        };
        let schema = self.extension_schema(name, schema)?;
        self.require_on_database(Privilege::Create)?;
        if name == "ltree" {
            self.run
                .require_feature(Feature::FurtherTypes, "the extension ltree")?;
        } else if name == "vector" {
            self.run
                .require_feature(Feature::Vectors, "the extension vector")?;
        }
        for ty in BUILT_IN.iter().filter(|ty| ty.oid.extension() == Some(name)) {
            self.check_type_name(schema, ty.name)?;
        }
        let extension = available.install(self.oid().await?, &self.context.user);
        self.put_extension(schema, extension);
        Ok(())
    }

    /// There is one version of each extension.
    pub(super) fn update_extension(&mut self, name: &str, version: Option<&str>) -> SqlResult<()> {
        self.owned_extension(name)?;
        let version = available(name, version)?.version;
        self.notice(format!(
            "version \"{version}\" of extension \"{name}\" is already installed"
        ));
        Ok(())
    }

    pub(super) fn move_extension(&mut self, name: &str, schema: &str) -> SqlResult<()> {
        let (_, extension) = self.owned_extension(name)?;
        let schema = self.extension_schema(name, Some(self.catalog.schema(schema)?))?;
        self.require(schema, Privilege::Create)?;
        self.remove_extension(extension.oid);
        self.put_extension(schema, extension);
        Ok(())
    }

    fn extension_schema(&self, name: &str, schema: Option<Oid>) -> SqlResult<Oid> {
        let fits = |schema: &Oid| {
            !self.catalog.is_temporary_schema(*schema) && (name != PREINSTALLED || *schema == PG_CATALOG)
        };
        schema
            .filter(fits)
            .ok_or_else(|| SqlError::unsupported(format!("the extension {name} in this schema")))
    }

    fn extension_named(&self, name: &str) -> SqlResult<(Oid, Extension)> {
        let found = extensions::installed(&self.catalog)
            .into_iter()
            .find(|(_, found)| found.name == name);
        found.ok_or_else(|| SqlError::undefined_object("extension", name))
    }

    /// The extension with this name, which the user must own, and its schema.
    pub(super) fn owned_extension(&self, name: &str) -> SqlResult<(Oid, Extension)> {
        let (schema, extension) = self.extension_named(name)?;
        self.require_owning_role(&extension.owner, "extension", name)?;
        Ok((schema, extension))
    }

    pub(super) fn put_extension(&mut self, schema: Oid, extension: Extension) {
        self.change(schema, |object| {
            if let Object::Schema(schema) = object {
                schema.extensions.retain(|known| known.name != extension.name);
                if !extension.version.is_empty() || extension.name == PREINSTALLED {
                    schema.extensions.push(extension);
                }
            }
        });
    }

    pub(super) fn remove_extension(&mut self, oid: Oid) {
        if let Some((schema, found)) = extensions::find(&self.catalog, oid) {
            self.lock_row(schema, format!("extension {}", found.name));
            if self.tag.starts_with("DROP") {
                self.lock_part(schema, oid);
            }
            self.put_extension(
                schema,
                Extension {
                    version: String::new(),
                    ..found
                },
            );
        }
    }
}

fn available(name: &str, version: Option<&str>) -> SqlResult<&'static Available> {
    let found =
        extensions::available(name).ok_or_else(|| SqlError::unsupported(format!("the extension {name}")))?;
    match version.filter(|version| *version != found.version) {
        Some(version) => Err(SqlError::invalid_value(format!(
            "extension \"{name}\" has no version \"{version}\""
        ))
        .hint(format!("Its version is {}.", found.version))),
        None => Ok(found),
    }
}
