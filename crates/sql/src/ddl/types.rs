//! CREATE TYPE … AS ENUM, ALTER TYPE, ALTER SCHEMA, ALTER INDEX and COMMENT.

use sqlparser::ast::{
    self, AlterIndexOperation, AlterSchemaOperation, AlterTypeAddValuePosition, AlterTypeOperation,
    CommentObject, ObjectName, UserDefinedTypeRepresentation,
};

use super::{Ddl, shortened};
use meridian_sql_binder::{ident, object_name};
use meridian_sql_ir::catalog::{EnumType, Object};
use meridian_sql_types::error::state;
use meridian_sql_ir::privileges::Acl;
use meridian_sql_types::{Oid, SqlError, SqlResult};

/// The distance of the places of labels, so that others fit between them.
const GAP: i64 = 1 << 32;

impl Ddl<'_> {
    pub(super) async fn create_type(
        &mut self,
        name: &ObjectName,
        representation: Option<&UserDefinedTypeRepresentation>,
    ) -> SqlResult<&'static str> {
        let Some(UserDefinedTypeRepresentation::Enum { labels }) = representation else {
            return Err(SqlError::unsupported("a type that is no enum"));
        };
        let (schema, name) = self.new_name(name)?;
        self.check_type_name(schema, &name)?;
        let mut all: Vec<(i64, String)> = Vec::new();
        for (place, label) in (0..).step_by(1 << 32).zip(labels) {
            if all.iter().any(|(_, known)| *known == label.value) {
                let what = format!("enum label \"{}\" used more than once", label.value);
                return Err(SqlError::new(state::DUPLICATE_OBJECT, what));
            }
            all.push((place, label.value.clone()));
        }
        let (oid, array) = (self.oid().await?, self.oid().await?);
        self.put(Object::Enum(EnumType {
            oid,
            array,
            schema,
            name,
            owner: self.context.user.clone(),
            labels: all,
            acl: Acl::default(),
        }));
        Ok("CREATE TYPE")
    }

    pub(super) fn enum_named(&self, name: &ObjectName) -> SqlResult<EnumType> {
        let ty = self
            .binder()
            .data_type(&ast::DataType::Custom(name.clone(), Vec::new()))?;
        self.require_type_name(ty.oid)?;
        self.catalog.enum_type(ty.oid).cloned().ok_or_else(|| {
            SqlError::new(
                state::WRONG_OBJECT_TYPE,
                format!("\"{}\" is not an enum", object_name(name).1),
            )
        })
    }

    /// The enum with this name, which the user must own.
    pub(super) fn owned_enum(&self, name: &ObjectName) -> SqlResult<EnumType> {
        let found = self.enum_named(name)?;
        self.require_owner(found.oid)?;
        Ok(found)
    }

    pub(super) fn alter_type(&mut self, alter: &ast::AlterType) -> SqlResult<&'static str> {
        let mut found = self.owned_enum(&alter.name)?;
        match &alter.operation {
            AlterTypeOperation::Rename(rename) => {
                self.rename(&Object::Enum(found), shortened(&ident(&rename.new_name)))?;
                return Ok("ALTER TYPE");
            }
            AlterTypeOperation::AddValue(add) => {
                let label = &add.value.value;
                if found.labels.iter().any(|(_, known)| known == label) {
                    let what = format!("enum label \"{label}\" already exists");
                    if !add.if_not_exists {
                        return Err(SqlError::new(state::DUPLICATE_OBJECT, what));
                    }
                    self.notice(SqlError::new(
                        state::DUPLICATE_OBJECT,
                        format!("{what}, skipping"),
                    ));
                    return Ok("ALTER TYPE");
                }
                let at = |neighbour: &ast::Ident| {
                    let place = found
                        .labels
                        .iter()
                        .position(|(_, known)| *known == neighbour.value);
                    place.ok_or_else(|| {
                        let what = format!("\"{}\" is not an existing enum label", neighbour.value);
                        SqlError::new(state::INVALID_PARAMETER_VALUE, what)
                    })
                };
                let place = match &add.position {
                    None => found.labels.len(),
                    Some(AlterTypeAddValuePosition::Before(neighbour)) => at(neighbour)?,
                    Some(AlterTypeAddValuePosition::After(neighbour)) => at(neighbour)? + 1,
                };
                let before = place
                    .checked_sub(1)
                    .and_then(|before| found.labels.get(before))
                    .map(|(place, _)| *place);
                let after = found.labels.get(place).map(|(place, _)| *place);
                let ordinal = match (before, after) {
                    (Some(before), Some(after)) => before + (after - before) / 2,
                    (Some(before), None) => before + GAP,
                    (None, Some(after)) => after - GAP,
                    (None, None) => 0,
                };
                if Some(ordinal) == before {
                    return Err(SqlError::new(
                        state::PROGRAM_LIMIT_EXCEEDED,
                        "no further label fits at this place",
                    ));
                }
                found.labels.insert(place, (ordinal, label.clone()));
            }
            AlterTypeOperation::RenameValue(rename) => {
                let (from, to) = (&rename.from.value, &rename.to.value);
                if found.labels.iter().any(|(_, known)| known == to) {
                    let what = format!("enum label \"{to}\" already exists");
                    return Err(SqlError::new(state::DUPLICATE_OBJECT, what));
                }
                let label = found.labels.iter_mut().find(|(_, known)| known == from);
                let (_, label) = label.ok_or_else(|| {
                    SqlError::new(
                        state::INVALID_PARAMETER_VALUE,
                        format!("\"{from}\" is not an existing enum label"),
                    )
                })?;
                label.clone_from(to);
            }
        }
        self.put(Object::Enum(found));
        Ok("ALTER TYPE")
    }

    pub(super) fn alter_schema(&mut self, alter: &ast::AlterSchema) -> SqlResult<&'static str> {
        let oid = self.owned_schema(&alter.name)?;
        for operation in &alter.operations {
            let Some(schema) = self.catalog.object(oid).cloned() else {
                break;
            };
            // Sessions know their temporary schemas by the name and the owner.
            if self.catalog.is_temporary_schema(oid) {
                return Err(SqlError::unsupported("ALTER SCHEMA for a temporary schema"));
            }
            match operation {
                AlterSchemaOperation::Rename { name } => {
                    self.rename(&schema, shortened(&object_name(name).1))?
                }
                AlterSchemaOperation::OwnerTo { owner } => self.give_to(&schema, owner)?,
                _ => return Err(SqlError::unsupported("this form of ALTER SCHEMA")),
            }
        }
        Ok("ALTER SCHEMA")
    }

    pub(super) fn alter_index(
        &mut self,
        name: &ObjectName,
        operation: &AlterIndexOperation,
    ) -> SqlResult<&'static str> {
        let AlterIndexOperation::RenameIndex { index_name } = operation;
        let new = shortened(&object_name(index_name).1);
        let (mut table, index) = self.owned_index(name)?;
        self.require_create(table.schema)?;
        self.exists(table.schema, &new, false)?;
        if let Some(index) = table.indexes.iter_mut().find(|found| found.oid == index) {
            index.name = new;
        }
        self.put(Object::Table(table));
        Ok("ALTER INDEX")
    }

    pub(super) fn comment(
        &mut self,
        kind: &CommentObject,
        name: &ObjectName,
        comment: Option<String>,
    ) -> SqlResult<&'static str> {
        let comment = comment.filter(|comment| !comment.is_empty());
        match kind {
            CommentObject::Column => {
                let mut parts = name.0.clone();
                let column = object_name(name).1;
                parts.pop();
                let table = self.owned_table(&ObjectName(parts))?;
                let place = self.binder().place(&table, &column)?;
                let mut table = (*table).clone();
                if let Some(column) = table.columns.get_mut(place) {
                    column.comment = comment;
                }
                self.put(Object::Table(table));
            }
            CommentObject::Schema => {
                let oid = self.owned_schema(name)?;
                self.change(oid, |object| object.set_comment(comment));
            }
            CommentObject::Table | CommentObject::View | CommentObject::Sequence => {
                if let Some(found) = self.owned_relation(name, false)? {
                    self.change(found.oid(), |object| object.set_comment(comment));
                }
            }
            CommentObject::Index => {
                let (table, oid) = self.owned_index(name)?;
                self.comment_on_part(table, oid, false, comment);
            }
            CommentObject::Type => {
                // Dumps also comment on kinds of types that do not exist here.
                if let Some(oid) = self.in_path(name, meridian_sql_ir::catalog::Catalog::type_in)? {
                    self.require_owner(oid)?;
                }
            }
            // Comments on other objects have no effect on data, and dumps are full of them.
            _ => {}
        }
        Ok("COMMENT")
    }

    pub(super) fn change(&mut self, oid: Oid, change: impl FnOnce(&mut Object)) {
        if let Some(object) = self.catalog.object(oid) {
            let mut object = (**object).clone();
            change(&mut object);
            self.put(object);
        }
    }
}
