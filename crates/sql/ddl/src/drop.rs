//! DROP, for objects and for their parts.

mod cascade;

use std::collections::BTreeSet;

use meridian_sql_binder::deparse::format_type;
use meridian_sql_ir::catalog::{INFORMATION_SCHEMA, Object, PG_CATALOG, Table, TypeDefinition, keys};
use meridian_sql_parser::ast::{self, ObjectKind, QualifiedName};
pub(super) use meridian_sql_pg_catalog::dependencies::Target;
use meridian_sql_types::error::state;
use meridian_sql_types::session::Notice;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use self::cascade::Cascade;
use super::Ddl;

impl Ddl<'_> {
    pub(super) async fn drop(&mut self, statement: &ast::DropObjects) -> SqlResult<()> {
        let ast::DropObjects {
            kind,
            names,
            if_exists,
            concurrently,
            cascade,
        } = statement;
        if *concurrently && (*cascade || names.len() > 1) {
            let what = if names.len() > 1 {
                "dropping multiple objects"
            } else {
                "CASCADE"
            };
            return Err(SqlError::no_feature(format!(
                "DROP INDEX CONCURRENTLY does not support {what}"
            )));
        }
        let mut targets = Vec::new();
        for name in names {
            match self.drop_target(*kind, name) {
                Ok(target) => targets.push(target),
                Err(error) => self.skip_missing(error, *if_exists)?,
            }
        }
        if *concurrently && let [Target::Index(oid)] = targets[..] {
            self.refuse_inherited(&targets)?;
            if let Some((_, index)) = self.catalog.index(oid).filter(|(table, _)| {
                table.is_partitioned() && !self.catalog.is_temporary_schema(table.schema)
            }) {
                return Err(SqlError::no_feature(format!(
                    "cannot drop partitioned index \"{}\" concurrently",
                    index.name
                )));
            }
            // This refuses an index on which something depends.
            Cascade::of(&self.env(), &targets)?.report(false)?;
            if self.retire_index(oid).await? {
                return Ok(());
            }
        }
        self.drop_all(&targets, *cascade).await
    }

    /// What DROP names, if the user may drop it.
    fn drop_target(&self, kind: ObjectKind, name: &QualifiedName) -> SqlResult<Target> {
        let refuse = |what: String, why: String| {
            Err(SqlError::new(
                state::DEPENDENT_OBJECTS_STILL_EXIST,
                format!("cannot drop {} {what} because {why}", kind.name()),
            ))
        };
        let built_in = |what| refuse(what, "it is required by the database system".to_owned());
        let part = |what, whole| {
            refuse(
                what,
                format!("{} requires it", Target::Object(whole).describe(&self.env())),
            )
        };
        let type_name = |oid: Oid| format_type(&self.catalog, self.search_path, oid.into());
        let oid = match kind {
            ObjectKind::Database => {
                return Err(SqlError::internal("DROP DATABASE is a statement of its own"));
            }
            ObjectKind::Extension => return Ok(Target::Extension(self.owned_extension(&name.name)?.1.oid)),
            ObjectKind::Schema => match self.owned_schema(name)? {
                PG_CATALOG | INFORMATION_SCHEMA => return built_in(name.name.clone()),
                oid => oid,
            },
            ObjectKind::Collation => match self.binder().collation_named(name) {
                Ok(found) if found.is_built_in() => return built_in(format!("\"{}\"", name.name)),
                found => found?.oid(),
            },
            ObjectKind::Type | ObjectKind::Domain => {
                let ty = self.type_of_kind(name, kind)?;
                match (self.own_object(ty), self.catalog.type_holder(ty), ty.extension()) {
                    (Some(oid), ..) => oid,
                    (None, None, _) => return built_in(type_name(ty)),
                    (None, Some(oid), None) => return part(type_name(ty), oid),
                    (None, _, Some(name)) => {
                        return refuse(type_name(ty), format!("extension {name} requires it"));
                    }
                }
            }
            ObjectKind::Table
            | ObjectKind::View
            | ObjectKind::MaterializedView
            | ObjectKind::Sequence
            | ObjectKind::Index => {
                let oid = self.relation_named(name).map_err(|error| {
                    if error.code != state::UNDEFINED_TABLE {
                        return error;
                    }
                    let code = if kind == ObjectKind::Index {
                        state::UNDEFINED_OBJECT
                    } else {
                        error.code
                    };
                    SqlError::new(code, format!("{} \"{}\" does not exist", kind.name(), name.name))
                })?;
                self.require_kind(oid, &name.name, kind)?;
                oid
            }
        };
        self.require_drop(oid)?;
        Ok(if kind == ObjectKind::Index {
            Target::Index(oid)
        } else {
            Target::Object(oid)
        })
    }

    /// Drops the targets with what belongs to them. Without CASCADE, nothing else may depend on
    /// them.
    pub(super) async fn drop_all(&mut self, targets: &[Target], cascade: bool) -> SqlResult<()> {
        self.refuse_inherited(targets)?;
        let env = self.env();
        let found = Cascade::of(&env, targets)?;
        if let Some(notice) = found.report(cascade)? {
            self.notices.push(Notice::new(notice));
        }
        for target in found.in_order() {
            self.drop_one(target).await?;
        }
        let dropped = found.in_order().filter_map(|target| match target {
            Target::Object(oid) => env.catalog.table(oid)?.parent(),
            _ => None,
        });
        for parent in BTreeSet::from_iter(dropped) {
            self.revise(parent).await?;
        }
        Ok(())
    }

    async fn drop_one(&mut self, target: Target) -> SqlResult<()> {
        match target {
            Target::Object(oid) => {
                if let Some(table) = self.catalog.table(oid) {
                    self.refuse_pending_checks(table, "DROP TABLE")?;
                    self.discard(table.storage).await?;
                }
                self.remove(oid);
            }
            // Readers skip its stored values.
            Target::Column(relation, id) => self.change(relation, |object| {
                if let Some(columns) = object.columns_mut() {
                    columns.retain(|column| column.id != id);
                }
            }),
            Target::Index(oid) if self.catalog.index(oid).is_some() => {
                Box::pin(self.remove_index(oid)).await?
            }
            Target::Default(relation, id) => self.change(relation, |object| {
                if let Some(column) = object.column_mut(id) {
                    (column.default, column.generated, column.is_virtual) = (None, None, false);
                }
            }),
            Target::Constraint(table, oid) => self.change(table, |object| {
                if let Object::Type(found) = object
                    && let TypeDefinition::Domain(domain) = &mut found.definition
                {
                    domain.checks.retain(|check| check.oid != oid);
                }
                if let Object::Table(table) = object {
                    table.checks.retain(|check| check.oid != oid);
                    table.foreign_keys.retain(|key| key.oid != oid);
                    table.disabled_keys.retain(|key| *key != oid);
                    table.part_comments.retain(|comment| comment.oid != oid);
                }
            }),
            Target::Trigger(relation, oid) => self.change(relation, |object| {
                object.change_triggers(|all| all.retain(|trigger| trigger.oid != oid));
            }),
            Target::Policy(table, oid) => self.change(table, |object| {
                if let Object::Table(table) = object {
                    table.row_security.policies.retain(|policy| policy.oid != oid);
                }
            }),
            Target::Published(table, member) => self.unpublish(table, member),
            Target::Extension(oid) => self.remove_extension(oid),
            // An index that has gone with the one it was to replace, or a query with its view.
            Target::Index(_) | Target::Query(_) => {}
        }
        Ok(())
    }

    /// Marks the entries of an index for garbage collection. There may be more of them than a
    /// transaction can write.
    pub(super) async fn delete_index(&self, table: &Table, id: u32) -> SqlResult<()> {
        self.run
            .txn
            .put(keys::dropped_index(table.storage, id), bytes::Bytes::new())
            .await
    }
}
