//! Chooses the format of an index's entries: the newest one that all nodes of the cluster read.

use meridian_sql_ir::catalog::{FieldPath, Index, IndexColumn, KeyForm, Table};
use meridian_sql_ir::features::Feature;
use meridian_sql_pg_catalog::views::inspector;
use meridian_sql_types::{Oid, SqlResult, Type};

use crate::Ddl;

impl Ddl<'_> {
    /// Sets the format of an index whose entries have yet to be written.
    pub(super) fn choose_format(&self, table: &Table, index: &mut Index, holds_rows: bool) -> SqlResult<()> {
        let txn = &*self.run.txn;
        let has_expressions = index.expressions().next().is_some();
        index.passes_collations = has_expressions && Feature::KeyForms.is_enabled(txn);
        // Its centroids may be those of other rows, or of another type.
        index.codebook = None;
        if index.is_inverted() {
            return Ok(());
        }
        index.stores_included =
            Feature::IncludedColumns.is_enabled(txn) && !holds_rows && !index.included.is_empty();
        for key in &mut index.columns {
            key.form = KeyForm::default();
            if Feature::KeyForms.is_enabled(txn) {
                key.form.unpadded = self.unevenly_padded(table, key)?;
                key.form.is_hashed = index.is_hash;
            }
        }
        Ok(())
    }

    /// Says that all indexes of a table are complete: its rows are about to be rewritten, or there
    /// are none.
    pub(crate) fn renew_indexes(&self, table: &mut Table) -> SqlResult<()> {
        let mut indexes = table.indexes.clone();
        indexes.retain(|index| index.replaces.is_none());
        for (position, index) in indexes.iter_mut().enumerate() {
            (index.is_building, index.is_announced) = (false, false);
            self.choose_format(table, index, position == 0)?;
        }
        table.indexes = indexes;
        Ok(())
    }

    /// Whether the index that holds the rows of a table would get another format today.
    pub(super) fn is_outdated(&self, table: &Table, primary: &Index) -> SqlResult<bool> {
        let mut renewed = primary.clone();
        self.choose_format(table, &mut renewed, true)?;
        Ok(renewed.columns != primary.columns)
    }

    /// The parts of a key in which equal values can have different numbers of trailing spaces.
    pub(super) fn unevenly_padded(&self, table: &Table, key: &IndexColumn) -> SqlResult<Vec<FieldPath>> {
        let ty = match &key.expression {
            None => table.column(key.column).map(|column| column.ty),
            // TRUNCATE must work even if an earlier release has broken the expression.
            Some(text) => {
                let bound =
                    inspector(&self.catalog, self.context, self.search_path).stored_expression(text, table);
                bound.ok().map(|value| Type::from(value.ty.oid))
            }
        };
        let Some(ty) = ty else { return Ok(Vec::new()) };
        let is_padded = |ty: Type| ty.oid.element().unwrap_or(ty.oid) == Oid::BPCHAR;
        if is_padded(ty) && ty.modifier < 0 {
            return Ok(vec![FieldPath::new()]);
        }
        let fields = self.catalog.nested_fields(ty.oid, &|field| is_padded(field.ty))?;
        Ok(fields.into_iter().map(|(path, _)| path).collect())
    }
}
