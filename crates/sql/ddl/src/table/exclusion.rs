//! EXCLUDE constraints. Each is an index with an operator for each of its columns.

use meridian_sql_executor::Acting;
use meridian_sql_ir::catalog::operator_classes::OperatorClass;
use meridian_sql_ir::catalog::{Index, IndexColumn, InvertedMethod, Table};
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::inverted::ItemKind;
use meridian_sql_parser::ast;
use meridian_sql_pg_catalog::family_name;
use meridian_sql_types::{SqlError, SqlResult};

use super::constraints::Attributes;
use super::hints::check_tablespace;
use super::index::{indexed_column, refuse_for_method, set_method, unattached};
use super::parameters::{self, Subject};
use crate::Ddl;

impl Ddl<'_> {
    /// The index for a new constraint.
    pub(super) fn exclusion_index(
        &self,
        table: &Table,
        attributes: Attributes<'_>,
        exclusion: &ast::Exclusion,
    ) -> SqlResult<Index> {
        if table.is_partitioned() {
            return Err(SqlError::no_feature(
                "exclusion constraints are not supported on partitioned tables",
            ));
        }
        let ast::Exclusion {
            access_method,
            elements,
            include,
            parameters,
            tablespace,
            predicate,
        } = exclusion;
        self.require_create(table.schema)?;
        let mut index = unattached(attributes.name);
        set_method(&mut index, access_method.as_ref(), elements.len(), include.len())?;
        let is_lossy = matches!(index.inverted, Some(InvertedMethod::Gin | InvertedMethod::Brin));
        refuse_for_method(
            &index,
            is_lossy || index.is_for_vectors(),
            "exclusion constraints",
        )?;
        check_tablespace(tablespace.as_ref())?;
        let subject = Subject::of(&index);
        parameters::set(&mut index.options, subject, parameters)?;
        let predicate = predicate
            .as_ref()
            .map(|predicate| self.stored_predicate(predicate, table));
        index.predicate = predicate.transpose()?;
        for (element, ast::Operator { schema, name }) in elements {
            if let ast::IndexKey::Column(column) = &element.key {
                indexed_column(table, &column.value, "named in key does not exist")?;
            }
            if let Some(schema) = schema {
                self.catalog.schema(schema)?;
            }
            let column = self.index_column(table, &index, element)?;
            self.check_exclusion_operator(table, &index, &column, name)?;
            index.columns.push(column);
            index.exclusion.push(name.clone());
        }
        for name in include {
            index
                .included
                .push(indexed_column(table, &name.value, "named in key does not exist")?.id);
        }
        index.is_constraint = true;
        (index.is_deferrable, index.is_deferred) = (attributes.is_deferrable, attributes.is_deferred);
        Ok(index)
    }

    /// Refuses an operator with which the index cannot find conflicts from both sides.
    pub(super) fn check_exclusion_operator(
        &self,
        table: &Table,
        index: &Index,
        column: &IndexColumn,
        operator: &str,
    ) -> SqlResult<()> {
        let ty = self.key_type(table, column)?;
        self.binder()
            .operator(operator, Some(Expr::column(0, ty)), Expr::column(1, ty))?;
        let shown = self.binder().type_name(ty);
        let refuse = |predicate: &str, detail: &str| {
            let what = format!("operator {operator}({shown},{shown}) {predicate}");
            Err(SqlError::wrong_object(what).detail(detail))
        };
        let is_member = match (operator, column.items) {
            ("=", None) => true,
            ("<>", Some(ItemKind::Value | ItemKind::Unpadded | ItemKind::Network)) => true,
            ("=" | "&&" | "-|-" | "~=", Some(kind)) => kind.operators().contains(&operator),
            ("<>" | "&&" | "-|-" | "~=" | "%" | "+" | "*", _) => false,
            _ => {
                return refuse(
                    "is not commutative",
                    "Only commutative operators can be used in exclusion constraints.",
                );
            }
        };
        if is_member {
            return Ok(());
        }
        let class = OperatorClass::of_key(&self.catalog, index.method(), column, ty);
        refuse(
            &format!(
                "is not a member of operator family \"{}\"",
                class.map_or("", family_name)
            ),
            "The exclusion operator must be related to the index operator class for the constraint.",
        )
    }

    /// Checks the rows against the new constraints, or against all if they have new values.
    pub(super) async fn validate_exclusions(
        &self,
        old: &Table,
        table: &Table,
        has_new_values: bool,
    ) -> SqlResult<()> {
        for (position, index) in table.indexes.iter().enumerate() {
            if index.is_exclusion() && (has_new_values || index.id >= old.next_index) {
                if index.is_temporal {
                    self.validate_ranges(table, index).await?;
                }
                let rules = self.binder().rules(table)?;
                self.show_phase(table, "checking constraints");
                let owner = Acting::restricted_owner(table, &self.env());
                self.run
                    .validate_exclusion(table, &rules, position, &owner)
                    .await?;
            }
        }
        Ok(())
    }
}
