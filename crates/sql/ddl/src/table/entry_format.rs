//! Chooses the format of an index's entries: the newest one that all nodes of the cluster read.

use meridian_sql_ir::catalog::{Collated, FieldPath, Index, IndexColumn, KeyForm, Table};
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::features::Feature;
use meridian_sql_pg_catalog::views::inspector;
use meridian_sql_types::{Oid, SqlError, SqlResult, Type};

use crate::Ddl;

impl Ddl<'_> {
    /// Sets the format of an index whose entries have yet to be written.
    pub(super) fn choose_format(&self, table: &Table, index: &mut Index, holds_rows: bool) -> SqlResult<()> {
        let txn = &*self.run.txn;
        let has_expressions = index.expressions().next().is_some();
        index.passes_collations = has_expressions && Feature::KeyForms.is_enabled(txn);
        // Its centroids may be those of other rows, or of another type.
        index.codebook = None;
        let collated = self.collated_keys(table, index)?;
        if index.is_inverted() {
            return Ok(());
        }
        index.stores_included =
            Feature::IncludedColumns.is_enabled(txn) && !holds_rows && !index.included.is_empty();
        for (key, collated) in index.columns.iter_mut().zip(collated) {
            key.form = KeyForm::default();
            if Feature::KeyForms.is_enabled(txn) {
                key.form.unpadded = self.unevenly_padded(table, key)?;
                key.form.is_hashed = index.is_hash;
            }
            if !collated.is_empty() {
                // Unlike bytes, sort keys do not come out alike if all values are padded alike.
                let ty = self.key_type(table, key)?;
                if ty.element().unwrap_or(ty) == Oid::BPCHAR {
                    key.form.unpadded = vec![FieldPath::new()];
                }
                key.form.collated = collated;
            }
        }
        require_partition_equality(table, index)
    }

    /// For each key of an index, the parts for which its entries have sort keys: those under
    /// nondeterministic collations, and a string whose order a B-tree can serve.
    fn collated_keys(&self, table: &Table, index: &Index) -> SqlResult<Vec<Collated>> {
        let is_enabled = Feature::Collations.is_enabled(&*self.run.txn);
        let is_ordered = index.method() == "btree" && index.exclusion.is_empty();
        let of_key = |key: &IndexColumn| {
            let mut binder = inspector(&self.catalog, self.context, self.search_path);
            let value = match (&key.expression, table.position(key.column)) {
                _ if !is_enabled => None,
                // TRUNCATE must work even if an earlier release has broken the expression.
                (Some(text), _) => binder.stored_expression(text, table).ok(),
                (None, position) => position.map(|at| Expr::column(at, table.columns[at].ty)),
            };
            let Some(value) = value else { return Ok(Vec::new()) };
            let class = key
                .operator_class
                .as_deref()
                .filter(|name| name.ends_with("_pattern_ops"));
            let is_string = value.ty.oid.is_collatable() && value.ty.oid.element().is_none();
            let mut collated = binder.key_collations(table, key, &value)?;
            let is_deterministic = collated.iter().all(|(_, collation)| collation.is_deterministic());
            let refused = match class {
                _ if is_deterministic => None,
                Some(name) => Some(format!("operator class \"{name}\"")),
                None => (!index.exclusion.is_empty()).then(|| "exclusion constraints".to_owned()),
            };
            if let Some(what) = refused {
                return Err(SqlError::no_feature(format!(
                    "nondeterministic collations are not supported for {what}"
                )));
            }
            collated.retain(|(_, collation)| {
                !collation.is_deterministic() || is_ordered && is_string && class.is_none()
            });
            Ok(collated)
        };
        index.columns.iter().map(of_key).collect()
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

/// Refuses a unique index whose equal values could lie in different partitions.
fn require_partition_equality(table: &Table, index: &Index) -> SqlResult<()> {
    let parts = table.partition_key.iter().flat_map(|key| &key.parts);
    for part in parts.filter(|_| index.is_declared_unique()) {
        let mut keys = index.columns.iter().filter(|key| key.column == part.key.column);
        if keys.any(|key| !key.form.is_deterministic() && key.form.collated != part.key.form.collated) {
            return Err(SqlError::no_feature(
                "unique constraint on partitioned table must include all partitioning columns",
            )
            .detail("It has another collation than the partition key."));
        }
    }
    Ok(())
}
