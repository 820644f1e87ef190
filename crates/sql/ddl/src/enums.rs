//! CREATE TYPE … AS ENUM, and changes of the labels.
//!
//! Rows and keys hold the ordinal of a label, so an ordinal never changes.

use meridian_sql_ir::catalog::{EnumType, Object};
use meridian_sql_ir::privileges::Acl;
use meridian_sql_parser::ast::{self, EnumAction, EnumPosition};
use meridian_sql_types::error::state;
use meridian_sql_types::types::text::MAX_NAME_BYTES;
use meridian_sql_types::{SqlError, SqlResult};

use super::Ddl;

impl Ddl<'_> {
    pub(super) async fn create_enum(&mut self, create: &ast::CreateEnum) -> SqlResult<()> {
        let ast::CreateEnum { name, labels } = create;
        let (schema, name, is_temporary) = self.placed(name, false).await?;
        self.check_type_name(schema, &name)?;
        let mut seen = std::collections::BTreeSet::new();
        for label in labels {
            check_label(label)?;
            if !seen.insert(label) {
                return Err(SqlError::new(
                    state::UNIQUE_VIOLATION,
                    format!("enum label \"{label}\" used more than once"),
                ));
            }
        }
        let labels = (0..)
            .map(|index| index * EnumType::GAP)
            .zip(labels.iter().cloned())
            .collect();
        let (oid, array) = (self.oid().await?, self.oid().await?);
        if is_temporary {
            self.temporary.push((oid, false));
        }
        self.put(Object::Enum(EnumType {
            oid,
            array,
            schema,
            name,
            owner: self.context.user.clone(),
            labels,
            acl: Acl::default(),
            comment: None,
            uncommitted: Vec::new(),
        }));
        Ok(())
    }

    pub(super) fn alter_enum(&mut self, alter: &ast::AlterEnum) -> SqlResult<()> {
        let ast::AlterEnum { name, action } = alter;
        let found = self.catalog.enum_type(self.owned_enum(name)?).cloned();
        let mut found = found.ok_or_else(|| SqlError::internal("an enum type is missing"))?;
        match action {
            EnumAction::AddValue {
                label,
                if_not_exists,
                position,
            } => {
                check_label(label)?;
                if index_of(&found, label).is_ok() {
                    return self
                        .skip_duplicate(SqlError::duplicate_object("enum label", label), *if_not_exists);
                }
                let index = match position {
                    None => found.labels.len(),
                    Some(EnumPosition::Before(neighbor)) => index_of(&found, neighbor)?,
                    Some(EnumPosition::After(neighbor)) => index_of(&found, neighbor)? + 1,
                };
                let ordinal = free_ordinal(&found, index)?;
                found.labels.insert(index, (ordinal, label.clone()));
                found.uncommitted.push(ordinal);
            }
            EnumAction::RenameValue { from, to } => {
                check_label(to)?;
                let index = index_of(&found, from)?;
                if index_of(&found, to).is_ok() {
                    return Err(SqlError::duplicate_object("enum label", to));
                }
                if let Some((_, label)) = found.labels.get_mut(index) {
                    label.clone_from(to);
                }
            }
        }
        self.put(Object::Enum(found));
        Ok(())
    }
}

/// The ordinal for a label that is inserted at this index.
fn free_ordinal(found: &EnumType, index: usize) -> SqlResult<i64> {
    let at = |index: usize| found.labels.get(index).map(|(ordinal, _)| *ordinal);
    match (index.checked_sub(1).and_then(at), at(index)) {
        (Some(before), Some(after)) => EnumType::ordinal_between(before, after).ok_or_else(|| {
            SqlError::over_limit("no further label fits between these two")
                .hint("Create a type with all labels, and convert the columns to it.")
        }),
        (Some(before), None) => Ok(before + EnumType::GAP),
        (None, Some(after)) => Ok(after - EnumType::GAP),
        (None, None) => Ok(0),
    }
}

fn index_of(found: &EnumType, label: &str) -> SqlResult<usize> {
    let index = found.labels.iter().position(|(_, known)| known == label);
    index.ok_or_else(|| SqlError::invalid_value(format!("\"{label}\" is not an existing enum label")))
}

fn check_label(label: &str) -> SqlResult<()> {
    if label.len() > MAX_NAME_BYTES {
        return Err(
            SqlError::new(state::INVALID_NAME, format!("invalid enum label \"{label}\""))
                .detail(format!("A label has at most {MAX_NAME_BYTES} bytes.")),
        );
    }
    Ok(())
}
