//! PARTITION BY, and the limits that it sets for a table's constraints.

use std::collections::BTreeSet;

use meridian_sql_ir::catalog::partition::{KeyPart, PartitionKey, Strategy};
use meridian_sql_ir::catalog::{FieldPath, Index, IndexColumn, Table};
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::features::Feature;
use meridian_sql_parser::ast::{self, IndexKey};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::{invalid, invalid_table};
use crate::Ddl;
use crate::region::REGION;
use crate::table::index::unattached;
use crate::table::keys::MAX_INDEX_COLUMNS;
use crate::table::{SYSTEM_COLUMNS, find_column};

impl Ddl<'_> {
    /// Gives a new table, which has its columns, a partition key.
    pub(in crate::table) fn set_partition_key(
        &self,
        table: &mut Table,
        by: &ast::PartitionBy,
    ) -> SqlResult<()> {
        let ast::PartitionBy { strategy, keys } = by;
        self.run
            .require_feature(Feature::Partitions, "a partitioned table")?;
        if keys.len() > MAX_INDEX_COLUMNS {
            let what = format!("cannot partition using more than {MAX_INDEX_COLUMNS} columns");
            return Err(SqlError::new(state::TOO_MANY_COLUMNS, what));
        }
        let mut all = [Strategy::List, Strategy::Range, Strategy::Hash].into_iter();
        let Some(strategy) = all.find(|known| known.name().eq_ignore_ascii_case(&strategy.value)) else {
            let what = format!("unrecognized partitioning strategy \"{}\"", strategy.value);
            return Err(SqlError::invalid_value(what));
        };
        if strategy == Strategy::List && keys.len() > 1 {
            return Err(invalid(
                "cannot use \"list\" partition strategy with more than one column",
            ));
        }
        if let Some((name, _)) = table.options.iter().find(|(name, _)| name != REGION) {
            return Err(
                SqlError::invalid_value(format!("unrecognized parameter \"{name}\""))
                    .hint("Set storage parameters for the partitions."),
            );
        }
        let parts = keys.iter().map(|key| self.key_part(table, strategy, key));
        table.partition_key = Some(Box::new(PartitionKey {
            strategy,
            parts: parts.collect::<SqlResult<_>>()?,
            revision: 0,
        }));
        Ok(())
    }

    fn key_part(&self, table: &Table, strategy: Strategy, element: &ast::IndexElement) -> SqlResult<KeyPart> {
        if let IndexKey::Column(name) = &element.key
            && find_column(table, &name.value).is_none()
        {
            let (name, location) = (&name.value, name.location);
            let (code, what) = match SYSTEM_COLUMNS.contains(&name.as_str()) {
                true => (
                    state::INVALID_OBJECT_DEFINITION,
                    format!("cannot use system column \"{name}\" in partition key"),
                ),
                false => (
                    state::UNDEFINED_COLUMN,
                    format!("column \"{name}\" named in partition key does not exist"),
                ),
            };
            return Err(self.error_at(code, what, location));
        }
        let mut method = unattached(None);
        method.is_hash = strategy == Strategy::Hash;
        let mut key = self
            .index_column(table, &method, element)
            .map_err(as_of_partition_key)?;
        let value = self.key_value(table, &key)?;
        if let Some(text) = &key.expression {
            self.refuse_whole_row(table, text)?;
        }
        if value.columns().is_empty() {
            return Err(invalid("cannot use constant expression as partition key"));
        }
        let mut read = value.columns().into_iter().filter_map(|at| table.columns.get(at));
        if let Some(column) = read.find(|column| column.generated.is_some()) {
            return Err(invalid("cannot use generated column in partition key")
                .detail(format!("Column \"{}\" is a generated column.", column.name)));
        }
        // Bounds and searched values need not have the length of the column.
        key.form.unpadded = match value.ty.oid.element().unwrap_or(value.ty.oid) {
            Oid::BPCHAR => vec![Vec::new()],
            _ => self.unevenly_padded(table, &key)?,
        };
        let own = key
            .collation
            .as_deref()
            .or_else(|| table.column(key.column)?.collation.as_deref());
        let is_bytewise = key
            .operator_class
            .as_ref()
            .is_some_and(|name| name.ends_with("_pattern_ops"));
        let collation = self.binder().key_collation(&value, own)?;
        let mut collation =
            collation.filter(|found| strategy == Strategy::Range && !is_bytewise && found.is_deterministic());
        key.form.collated = self.binder().key_collations(table, &key, &value)?;
        key.form.collated.retain(|(_, found)| !found.is_deterministic());
        if let Some((_, found)) = key.form.collated.first() {
            if is_bytewise || !value.ty.oid.is_collatable() || value.ty.oid.element().is_some() {
                return Err(SqlError::unsupported(
                    "this partition key with a nondeterministic collation",
                ));
            }
            collation = Some(*found);
        }
        Ok(KeyPart {
            ordered_by: collation.map(|collation| collation.name().into_owned()),
            converted: self.converted_fields(strategy, value.ty.oid)?,
            key,
        })
    }

    /// [`KeyPart::converted`] for values of this type.
    fn converted_fields(&self, strategy: Strategy, ty: Oid) -> SqlResult<Vec<FieldPath>> {
        if strategy != Strategy::Hash || !Feature::WholePartitions.is_enabled(&*self.run.txn) {
            return Ok(Vec::new());
        }
        let is_converted = |ty: Oid| matches!(ty.element().unwrap_or(ty), Oid::CHAR | Oid::HSTORE);
        if is_converted(ty) {
            return Ok(vec![FieldPath::new()]);
        }
        let fields = self
            .catalog
            .nested_fields(ty, &|field| is_converted(field.ty.oid))?;
        Ok(fields.into_iter().map(|(path, _)| path).collect())
    }

    /// A part of a partition key, over the row of its table.
    pub(in crate::table) fn key_value(&self, table: &Table, key: &IndexColumn) -> SqlResult<Expr> {
        match (&key.expression, table.position(key.column)) {
            (Some(text), _) => self.binder().stored_expression(text, table),
            (None, Some(position)) => Ok(Expr::column(position, table.columns[position].ty)),
            (None, None) => Err(SqlError::internal(
                "a partition key has a column that does not exist",
            )),
        }
    }

    /// Refuses to change the attributes of these types if a partition key has values of one. Its
    /// bounds and hashes depend on them.
    pub(in crate::table) fn refuse_reshaped_key(
        &self,
        table: &Table,
        types: &BTreeSet<Oid>,
    ) -> SqlResult<()> {
        for part in table.partition_key.iter().flat_map(|key| &key.parts) {
            let ty = self.key_value(table, &part.key).map(|value| value.ty.oid);
            if !ty.is_ok_and(|ty| self.catalog.nested_types([ty]).is_disjoint(types)) {
                return Err(SqlError::no_feature(format!(
                    "cannot alter a type that the partition key of \"{}\" uses",
                    table.name
                ))
                .hint("Move the rows to a table with another partition key first."));
            }
        }
        Ok(())
    }

    /// Refuses to `verb` a column that the partition key of its table uses.
    pub(in crate::table) fn refuse_key_column(&self, table: &Table, name: &str, verb: &str) -> SqlResult<()> {
        let Some(column) = find_column(table, name) else {
            return Ok(());
        };
        let uses = |part: &KeyPart| match &part.key.expression {
            Some(text) => self.columns_read(table, text).contains(&column.id),
            None => part.key.column == column.id,
        };
        if !table.partition_key.iter().flat_map(|key| &key.parts).any(uses) {
            return Ok(());
        }
        Err(invalid_table(format!(
            "cannot {verb} column \"{name}\" because it is part of the partition key of relation \"{}\"",
            table.name
        )))
    }
}

/// A key is checked like that of an index, whose errors name the index.
fn as_of_partition_key(mut error: SqlError) -> SqlError {
    if error.message.starts_with("index creation on system columns") {
        return invalid("partition key expressions cannot contain system column references");
    }
    error.message = error
        .message
        .replace("an index on a whole row", "a whole row as a partition key");
    error.message = error
        .message
        .replace("index expression", "partition key expression");
    error
}

/// Refuses an index of a partitioned table that its partitions could not enforce each by itself.
pub(in crate::table) fn check_index(table: &Table, index: &Index) -> SqlResult<()> {
    let Some(key) = &table.partition_key else {
        return Ok(());
    };
    if !index.exclusion.is_empty() {
        return Err(SqlError::no_feature(
            "exclusion constraints are not supported on partitioned tables",
        ));
    }
    let kind = if index.is_primary { "PRIMARY KEY" } else { "UNIQUE" };
    for part in key.parts.iter().filter(|_| index.is_declared_unique()) {
        let Some(column) = table.column(part.key.column) else {
            return Err(SqlError::no_feature(format!(
                "unsupported {kind} constraint with partition key definition"
            ))
            .detail(format!(
                "{kind} constraints cannot be used when partition keys include expressions."
            )));
        };
        if !index.column_ids().contains(&column.id) {
            return Err(SqlError::no_feature(
                "unique constraint on partitioned table must include all partitioning columns",
            )
            .detail(format!(
                "{kind} constraint on table \"{}\" lacks column \"{}\" which is part of the partition key.",
                table.name, column.name
            )));
        }
    }
    Ok(())
}
