//! ALTER COLUMN … TYPE.

use meridian_sql_ir::catalog::operator_classes::OperatorClass;
use meridian_sql_ir::catalog::{Column, Index, Table};
use meridian_sql_ir::expr::Expr;
use meridian_sql_optimizer::optimize_expr;
use meridian_sql_parser::ast::{self, QualifiedName, SequenceOption, TypeName};
use meridian_sql_types::collation::Collation;
use meridian_sql_types::error::state;
use meridian_sql_types::keywords::quote_identifier;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{SqlError, SqlResult, Type};

use super::alter::Alteration;
use super::identity::require_integer;
use crate::Ddl;

impl Ddl<'_> {
    pub(super) async fn retype(
        &mut self,
        alteration: &mut Alteration<'_>,
        column: &mut Column,
        type_name: &TypeName,
        collation: Option<&QualifiedName>,
        using: Option<&ast::Expr>,
    ) -> SqlResult<()> {
        let (old, name) = (&alteration.old, &column.name);
        if old.column(column.id).is_some_and(|before| before.ty != column.ty) {
            return Err(SqlError::no_feature(format!(
                "cannot alter type of column \"{name}\" twice"
            )));
        }
        if column.generated.is_some() && using.is_some() {
            let what = "cannot specify USING when altering type of generated column";
            return Err(SqlError::new(state::INVALID_COLUMN_DEFINITION, what)
                .detail(format!("Column \"{name}\" is a generated column.")));
        }
        let ty = self.column_type(name, type_name)?;
        let was_ordered_by = self.order_of(column.ty, column)?;
        column.collation = self.column_collation(collation, ty.oid)?;
        self.require_storable(name, ty.oid)?;
        let value = self.converted(old, column, ty, using)?;
        self.retype_identity(old, column, ty, type_name).await?;
        let declared = self.catalog.declare_column(column.id, String::new(), ty);
        let ty = declared.ty;
        // The keys of indexes follow the collation. Partitions may have indexes of their own.
        let is_key = old.is_partitioned()
            || old
                .indexes
                .iter()
                .any(|index| index.column_ids().contains(&column.id));
        let has_new_keys = is_key && was_ordered_by != self.order_of(ty, column)?;
        if using.is_some()
            || has_new_keys
            || !column.keeps_values_as(ty)
            || self.is_in_index_expression(old, column.id)
        {
            alteration.values.insert(
                column.id,
                optimize_expr(value, self.context, &self.env().catalog)?,
            );
        }
        alteration.retyped.insert(column.id);
        column.domain = declared.domain;
        (column.ty, column.storage, column.compression) = (ty, None, None);
        Ok(())
    }

    /// The collation that orders the values of a column if they have this type, unless bytes do.
    fn order_of(&self, ty: Type, column: &Column) -> SqlResult<Option<Collation>> {
        self.binder()
            .key_collation(&Expr::null(ty), column.collation.as_deref())
    }

    /// Gives the sequence of an identity column the new type.
    pub(super) async fn retype_identity(
        &mut self,
        table: &Table,
        column: &Column,
        ty: Type,
        name: &TypeName,
    ) -> SqlResult<()> {
        if column.identity.is_none() {
            return Ok(());
        }
        require_integer(ty.oid)?;
        let sequence = self.identity_sequence(table, column)?;
        self.change_sequence(sequence, &[SequenceOption::As(Box::new(name.clone()))])
            .await
    }

    /// The new value of a column, over the row as it was before the statement.
    fn converted(
        &self,
        old: &Table,
        column: &Column,
        ty: Type,
        using: Option<&ast::Expr>,
    ) -> SqlResult<Expr> {
        let mut binder = self.binder();
        let name = &column.name;
        let value = match using {
            Some(using) => binder.table_expression(using, old, "transform expressions")?,
            None => Expr::column(binder.column_position(old, name)?, column.ty),
        };
        binder
            .coerce(value, ty, CastContext::Assignment)
            .map_err(|error| {
                if error.code != state::CANNOT_COERCE {
                    return error;
                }
                let shown = binder.type_name(ty.oid);
                let (subject, hint) = match using {
                    Some(_) => (
                        "result of USING clause for column",
                        "add an explicit cast".to_owned(),
                    ),
                    None => (
                        "column",
                        format!("specify \"USING {}::{shown}\"", quote_identifier(name)),
                    ),
                };
                let what = format!("{subject} \"{name}\" cannot be cast automatically to type {shown}");
                SqlError::type_mismatch(what).hint(format!("You might need to {hint}."))
            })
    }

    pub(super) fn is_in_index_expression(&self, table: &Table, column: u32) -> bool {
        let mut all = table.indexes.iter().flat_map(Index::expressions);
        all.any(|text| self.columns_read(table, text).contains(&column))
    }

    /// Checks what uses the columns, once all have their new types.
    pub(super) fn finish_retyping(&mut self, alteration: &Alteration<'_>) -> SqlResult<()> {
        let mut table = self.current_table(alteration.old.oid)?;
        for id in &alteration.retyped {
            self.check_retyped(&alteration.old, &mut table, *id)?;
        }
        let mut indexes = table.indexes.clone();
        for (index, old) in indexes.iter_mut().zip(&table.indexes) {
            let method = index.method();
            for (at, key) in index.columns.iter_mut().enumerate() {
                let reads = |id: &u32| match &key.expression {
                    Some(text) => self.columns_read(&table, text).contains(id),
                    None => key.column == *id,
                };
                if !alteration.retyped.iter().any(reads) {
                    continue;
                }
                let ty = self.key_type(&table, key)?;

                if key.collation.is_some() {
                    self.binder().require_collatable(ty)?;
                }
                key.operator_class = self.operator_class(method, key.operator_class.as_deref(), ty)?;
                key.items =
                    OperatorClass::of_key(&self.catalog, method, key, ty).and_then(|class| class.items);
                self.check_vector_index(&table, old)?;
                if let Some(operator) = old.exclusion.get(at) {
                    self.check_exclusion_operator(&table, old, key, operator)?;
                }
            }
        }
        table.indexes = indexes;
        self.put_table(table);
        Ok(())
    }
}
