//! COMMENT ON.

use meridian_sql_ir::catalog::{Object, PartComment, Table};
use meridian_sql_parser::ast::{self, CommentTarget, ObjectKind, QualifiedName};
use meridian_sql_pg_catalog::names;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::Ddl;

impl Ddl<'_> {
    pub(super) async fn comment(&mut self, comment: &ast::Comment) -> SqlResult<()> {
        let ast::Comment { target, text } = comment;
        let text = text.clone().filter(|text| !text.is_empty());
        match target {
            CommentTarget::Object { kind, name } => self.comment_on_object(*kind, name, text).await?,
            CommentTarget::Trigger(trigger) => self.comment_on_trigger(trigger, text)?,
            CommentTarget::LargeObject(object) => {
                Box::pin(self.comment_on_large_object(object, text.as_deref())).await?
            }
            CommentTarget::Column { relation, name } => {
                let oid = self.owned_oid(relation)?;
                let Some(object) = self
                    .catalog
                    .object(oid)
                    .filter(|found| found.as_sequence().is_none())
                else {
                    let what = format!("cannot set comment on relation \"{}\"", relation.name);
                    return Err(SqlError::wrong_object(what)
                        .detail("Only the columns of tables and views have comments."));
                };
                let id = names::column(object, &name.value)?.id;
                self.lock_attributes(object);
                self.change(oid, |object| {
                    if let Some(column) = object.column_mut(id) {
                        column.comment = text;
                    }
                });
            }
            CommentTarget::DomainConstraint { domain, name } => {
                self.comment_on_domain_check(domain, &name.value, text)?
            }
            CommentTarget::Constraint { table, name } => {
                let found = self.catalog.table(self.owned_oid(table)?);
                let found =
                    found.and_then(|found| Some((found.clone(), found.constraint_named(&name.value)?)));
                let (table, oid) = found.ok_or_else(|| {
                    let what = format!(
                        "constraint \"{}\" for table \"{}\" does not exist",
                        name.value, table.name
                    );
                    SqlError::new(state::UNDEFINED_OBJECT, what)
                })?;
                self.comment_on_part(table, oid, true, text);
            }
        }
        Ok(())
    }

    async fn comment_on_object(
        &mut self,
        kind: ObjectKind,
        name: &QualifiedName,
        text: Option<String>,
    ) -> SqlResult<()> {
        let oid = match kind {
            ObjectKind::Table | ObjectKind::View | ObjectKind::MaterializedView | ObjectKind::Sequence => {
                self.require_kind(self.relation_named(name)?, &name.name, kind)?;
                self.owned_oid(name)?
            }
            ObjectKind::Type if self.own_object(self.type_named(name)?).is_none() => {
                return Err(SqlError::unsupported(
                    "a comment on a built-in, array or row type",
                ));
            }
            ObjectKind::Type | ObjectKind::Domain => self.owned_type(name, kind)?,
            ObjectKind::Collation => self.owned_collation(name)?,
            ObjectKind::Schema => self.owned_schema(name)?,
            ObjectKind::Index => {
                let (table, oid) = self.owned_index(name)?;
                self.comment_on_part(table, oid, false, text);
                return Ok(());
            }
            ObjectKind::Extension => {
                let (schema, mut extension) = self.owned_extension(&name.name)?;
                self.lock_part(schema, extension.oid);
                extension.comment = text;
                self.put_extension(schema, extension);
                return Ok(());
            }
            ObjectKind::Database => match self.owned_database(&name.name).await {
                // A dump may be restored into a database with another name.
                Err(error) if error.code == state::INVALID_CATALOG_NAME => {
                    self.warn(error);
                    return Ok(());
                }
                found => {
                    let mut database = found?;
                    database.properties.comment = text;
                    return self.put_database(database).await;
                }
            },
        };
        self.lock_comment(oid);
        self.change(oid, |object| object.set_comment(text));
        Ok(())
    }

    /// Sets or removes the comment on an index or a constraint.
    pub(super) fn comment_on_part(
        &mut self,
        mut table: Table,
        oid: Oid,
        is_constraint: bool,
        text: Option<String>,
    ) {
        self.lock_part(table.oid, oid);
        table
            .part_comments
            .retain(|known| known.oid != oid || known.is_constraint != is_constraint);
        table.part_comments.extend(text.map(|text| PartComment {
            oid,
            is_constraint,
            text,
        }));
        self.put(Object::Table(table));
    }
}
