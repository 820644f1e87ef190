//! CREATE TYPE … AS (…), and changes of the attributes.

use meridian_sql_ir::catalog::{Column, Composite, Object, TypeDefinition, UserType};
use meridian_sql_parser::ast::{AttributeAction, QualifiedName, TypedColumn};
use meridian_sql_pg_catalog::names;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::Ddl;
use super::drop::Target;
use super::table::MAX_COLUMNS;

impl Ddl<'_> {
    pub(super) async fn create_composite(
        &mut self,
        name: &QualifiedName,
        written: &[TypedColumn],
    ) -> SqlResult<()> {
        let mut composite = Composite {
            attributes: Vec::new(),
            next_attribute: 1,
        };
        for attribute in written {
            let name = &attribute.name.value;
            if composite.attributes.iter().any(|known| known.name == *name) {
                return Err(SqlError::repeated_column(name));
            }
            self.add_attribute(&mut composite, attribute)?;
        }
        let new = self.new_type(name, TypeDefinition::Composite(composite)).await?;
        self.exists(new.schema, &new.name, false)?;
        self.put(Object::Type(new));
        Ok(())
    }

    fn attribute(&self, id: u32, written: &TypedColumn) -> SqlResult<Column> {
        let TypedColumn {
            name,
            type_name,
            collation,
        } = written;
        let ty = self.column_type(&name.value, type_name)?;
        self.require_storable(&name.value, ty.oid)?;
        Ok(Column {
            collation: self.column_collation(collation.as_ref(), ty.oid)?,
            ..self.catalog.declare_column(id, name.value.clone(), ty)
        })
    }

    fn add_attribute(&self, composite: &mut Composite, written: &TypedColumn) -> SqlResult<()> {
        if composite.attributes.len() >= MAX_COLUMNS {
            let what = format!("tables can have at most {MAX_COLUMNS} columns");
            return Err(SqlError::new(state::TOO_MANY_COLUMNS, what));
        }
        composite
            .attributes
            .push(self.attribute(composite.next_attribute, written)?);
        composite.next_attribute += 1;
        Ok(())
    }

    pub(super) async fn alter_composite(
        &mut self,
        name: &QualifiedName,
        actions: &[(AttributeAction, bool)],
    ) -> SqlResult<()> {
        let oid = self.owned_oid(name)?;
        // As in ALTER TABLE, drops come first.
        let is_drop = |action: &&(AttributeAction, bool)| matches!(action.0, AttributeAction::Drop { .. });
        for (action, cascade) in actions
            .iter()
            .filter(is_drop)
            .chain(actions.iter().filter(|action| !is_drop(action)))
        {
            let found = self.catalog.user_type(oid).cloned();
            let Some((composite, found)) =
                found.and_then(|found| Some((found.as_composite()?.clone(), found)))
            else {
                return Err(SqlError::wrong_kind(&name.name, "a composite type"));
            };
            let tables = self.typed_tables(&found, *cascade)?;
            self.alter_attribute(found, composite, action, *cascade).await?;
            for table in tables {
                Box::pin(self.follow_attribute(table, action)).await?;
            }
        }
        Ok(())
    }

    async fn alter_attribute(
        &mut self,
        found: UserType,
        mut composite: Composite,
        action: &AttributeAction,
        cascade: bool,
    ) -> SqlResult<()> {
        let old = Object::Type(found.clone());
        let require_free = |name: &str| match names::column(&old, name) {
            Ok(_) => {
                let what = format!("column \"{name}\" of relation \"{}\" already exists", found.name);
                Err(SqlError::new(state::DUPLICATE_COLUMN, what))
            }
            Err(_) => Ok(()),
        };
        let changed = match action {
            AttributeAction::Add(attribute) => {
                require_free(&attribute.name.value)?;
                self.add_attribute(&mut composite, attribute)?;
                None
            }
            AttributeAction::Drop { name, if_exists } => {
                return match names::column(&old, &name.value) {
                    Ok(column) => {
                        self.drop_all(&[Target::Column(found.oid, column.id)], cascade)
                            .await
                    }
                    Err(error) => self.fail_unless(*if_exists, error),
                };
            }
            AttributeAction::SetType(attribute) => {
                let column = names::column(&old, &attribute.name.value)?;
                self.refuse_dependents(found.oid, column)?;
                Some(Column {
                    comment: column.comment.clone(),
                    ..self.attribute(column.id, attribute)?
                })
            }
            AttributeAction::Rename { from, to } => {
                let column = names::column(&old, &from.value)?.clone();
                require_free(&to.value)?;
                Some(Column {
                    name: to.value.clone(),
                    ..column
                })
            }
        };
        if let Some(changed) = changed
            && let Some(slot) = composite
                .attributes
                .iter_mut()
                .find(|known| known.id == changed.id)
        {
            *slot = changed;
        }
        let definition = TypeDefinition::Composite(composite);
        self.put(Object::Type(UserType { definition, ..found }));
        Ok(())
    }

    /// Definitions that select an attribute have types that were derived from its own.
    fn refuse_dependents(&self, composite: Oid, attribute: &Column) -> SqlResult<()> {
        let env = self.env();
        let dependents = meridian_sql_pg_catalog::dependencies::Graph::new(&env)
            .dependents(Target::Column(composite, attribute.id));
        dependents.first().map_or(Ok(()), |found| {
            let what = format!(
                "cannot alter type of attribute \"{}\" because {} uses it",
                attribute.name,
                found.dependent.describe(&env)
            );
            Err(SqlError::no_feature(what))
        })
    }
}
