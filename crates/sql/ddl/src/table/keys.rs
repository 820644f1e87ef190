//! PRIMARY KEY and UNIQUE, and the hidden key of tables without a primary key.

use meridian_sql_ir::catalog::{Column, Index, IndexColumn, Table, take_index_id};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::inverted::ItemKind;
use meridian_sql_parser::ast::{self, Ident};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::constraints::Attributes;
use super::hints::check_tablespace;
use super::index::{indexed_column, unattached};
use super::names::require_unused_constraint;
use super::parameters::{self, Subject};
use crate::Ddl;

/// The name of the hidden column.
const HIDDEN_KEY: &str = "row id";
pub(super) const MAX_INDEX_COLUMNS: usize = 32;

/// Whether rows can be stored under a new index. A deferrable key has duplicates at times.
pub(super) fn holds_rows(table: &Table, index: &Index) -> bool {
    index.is_primary && !index.is_deferrable && !index.is_temporal && !table.is_partitioned()
}

impl Ddl<'_> {
    /// The indexes for constraints that are declared together. Equal ones share an index.
    pub(super) fn key_indexes(
        &self,
        table: &Table,
        keys: &[(Attributes<'_>, &ast::Key)],
    ) -> SqlResult<Vec<Index>> {
        let (primary, unique): (Vec<_>, Vec<_>) = keys.iter().copied().partition(|(_, key)| key.primary);
        if let Some((second, _)) = primary.get(1) {
            return Err(multiple_primary_keys(table).at(second.location.position(self.text)));
        }
        let mut indexes: Vec<Index> = Vec::new();
        for (attributes, key) in primary.into_iter().chain(unique) {
            let new = self.key_index(table, attributes, key)?;
            match indexes.iter_mut().find(|known| is_equivalent(known, &new)) {
                Some(known) if known.name.is_empty() => known.name = new.name,
                Some(_) => {}
                None => indexes.push(new),
            }
        }
        Ok(indexes)
    }

    fn key_index(&self, table: &Table, attributes: Attributes<'_>, key: &ast::Key) -> SqlResult<Index> {
        let ast::Key {
            primary,
            nulls_not_distinct,
            columns,
            without_overlaps,
            include,
            parameters,
            tablespace,
        } = key;
        if *without_overlaps {
            return self.temporal_index(table, attributes, key);
        }
        self.require_create(table.schema)?;
        let find = |name: &Ident| {
            indexed_column(table, &name.value, "named in key does not exist")
                .map_err(|error| error.at(attributes.location.position(self.text)))
        };
        let mut index = unattached(attributes.name);
        for name in columns {
            let column = find(name)?;
            if index.column_ids().contains(&column.id) {
                let kind = if *primary { "primary key" } else { "unique" };
                let what = format!("column \"{}\" appears twice in {kind} constraint", column.name);
                return Err(self.error_at(state::DUPLICATE_COLUMN, what, attributes.location));
            }
            self.operator_class(index.method(), None, column.ty.oid)?;
            index.columns.push(IndexColumn::new(column.id));
        }
        for name in include {
            index.included.push(find(name)?.id);
        }
        check_tablespace(tablespace.as_ref())?;
        parameters::set(&mut index.options, Subject::Btree, parameters)?;
        index.nulls_not_distinct = *nulls_not_distinct;
        make_constraint(&mut index, attributes, *primary);
        Ok(index)
    }

    /// Adds an index to a descriptor: gives it its OID and id, and a name if it has none.
    pub(super) async fn attach_index(&mut self, table: &mut Table, mut index: Index) -> SqlResult<Oid> {
        if index.replaces.is_none() && index.columns.len() + index.included.len() > MAX_INDEX_COLUMNS {
            let what = format!("cannot use more than {MAX_INDEX_COLUMNS} columns in an index");
            return Err(SqlError::new(state::TOO_MANY_COLUMNS, what));
        }
        if !index.exclusion.is_empty() {
            self.run
                .require_feature(Feature::InvertedIndexes, "an exclusion constraint")?;
        } else if index.is_inverted() {
            self.run.require_feature(
                Feature::InvertedIndexes,
                &format!("an index with the method {}", index.method()),
            )?;
        }
        if index
            .columns
            .iter()
            .any(|column| column.items == Some(ItemKind::Shape))
        {
            self.run
                .require_feature(Feature::GeometryAndRanges, "an index of a geometric type")?;
        }
        self.check_vector_index(table, &index)?;
        super::partitions::check_index(table, &index)?;
        if index.is_primary {
            prepare_primary_key(table, &index)?;
        }
        if index.name.is_empty() {
            index.name = self.name_index(table, &index);
        }
        self.require_unused_name(table, &index.name)?;
        if index.is_constraint {
            require_unused_constraint(table, &index.name)?;
        }
        let oid = self.oid().await?;
        (index.oid, index.id) = (oid, self.next_index_id(table).await?);
        let holds_rows = holds_rows(table, &index);
        self.choose_format(table, &mut index, holds_rows)?;
        if holds_rows {
            remove_hidden_key(table);
            // The position says so.
            index.is_primary = false;
            table.indexes.insert(0, index);
        } else {
            table.indexes.push(index);
        }
        Ok(oid)
    }

    /// The id for a new index, under which the table has no entries.
    pub(super) async fn next_index_id(&self, table: &mut Table) -> SqlResult<u32> {
        let committed = self.run.committed.as_ref().unwrap_or(&self.before);
        let is_shared = committed.table_stored_at(table.storage).is_some();
        while is_shared && !take_index_id(&*self.run.txn, table.storage, table.next_index).await? {
            table.next_index += 1;
            self.skip_to_reserved_id(table);
        }
        table.next_index += 1;
        Ok(table.next_index - 1)
    }

    /// Gives a table a hidden column under which its rows are stored, or else the locator.
    pub(super) async fn add_hidden_key(&mut self, table: &mut Table) -> SqlResult<()> {
        let id = table.next_column;
        table.next_column += 1;
        let ty = if table.is_partitioned() {
            Oid::BYTEA
        } else {
            Oid::UUID
        };
        table.columns.push(Column {
            is_hidden: true,
            ..Column::new(id, HIDDEN_KEY.to_owned(), ty.into())
        });
        let mut key = IndexColumn::new(id);
        // A locator serves only equality, and gives no order.
        key.form.is_hashed = table.is_partitioned();
        let name = format!("{} {HIDDEN_KEY}", table.name);
        let mut index = Index::new(
            self.oid().await?,
            name,
            self.next_index_id(table).await?,
            vec![key],
        );
        index.is_unique = true;
        table.indexes.insert(0, index);
        Ok(())
    }

    /// ADD CONSTRAINT … USING INDEX. The rows stay where they are, also for a primary key.
    pub(super) async fn adopt_index(
        &mut self,
        table: &mut Table,
        attributes: Attributes<'_>,
        name: &str,
        is_primary: bool,
    ) -> SqlResult<()> {
        let found = self.adoptable(table, name);
        let mut index = found.map_err(|error| error.at(attributes.location.position(self.text)))?;
        if let Some(new) = attributes.name.filter(|new| *new != name) {
            self.require_unused_name(table, new)?;
            let what =
                format!("ALTER TABLE / ADD CONSTRAINT USING INDEX will rename index \"{name}\" to \"{new}\"");
            self.notice(what);
            new.clone_into(&mut index.name);
        }
        if is_primary {
            prepare_primary_key(table, &index)?;
        }
        require_unused_constraint(table, &index.name)?;
        make_constraint(&mut index, attributes, is_primary);
        if index.is_deferrable && index.inherited_from.is_some() {
            return Err(SqlError::unsupported(
                "a deferrable constraint on an index that belongs to a partitioned one",
            ));
        }
        if index.is_deferrable {
            if self
                .catalog
                .references_to(table.oid)
                .any(|(_, key)| index.is_over(&key.to_columns))
            {
                return Err(SqlError::unsupported(
                    "a deferrable constraint on an index that a foreign key uses",
                ));
            }
            // Its entries have another form, so they are rebuilt.
            self.delete_index(table, index.id).await?;
            index.id = self.next_index_id(table).await?;
            table.indexes.retain(|known| known.oid != index.oid);
            table.indexes.push(index);
        } else if let Some(slot) = table.indexes.iter_mut().find(|known| known.oid == index.oid) {
            *slot = index;
        }
        Ok(())
    }

    /// The index with this name, if it is what a constraint would have created.
    fn adoptable(&self, table: &Table, name: &str) -> SqlResult<Index> {
        let Some(oid) = self.catalog.relation_in(table.schema, name) else {
            return Err(SqlError::undefined_object("index", name));
        };
        if self.catalog.object(oid).is_some() {
            return Err(SqlError::wrong_kind(name, "an index"));
        }
        let not_ready = |what: &str| {
            Err(SqlError::new(
                state::OBJECT_NOT_IN_PREREQUISITE_STATE,
                format!("index \"{name}\" {what}"),
            ))
        };
        let index = match table.indexes.iter().find(|index| index.oid == oid) {
            None => return not_ready(&format!("does not belong to table \"{}\"", table.name)),
            Some(index) if index.is_constraint => {
                return not_ready("is already associated with a constraint");
            }
            Some(index) if index.is_building => return not_ready("is not valid"),
            Some(index) => index,
        };
        let what = if !index.is_unique {
            format!("\"{name}\" is not a unique index")
        } else if index.columns.iter().any(|key| key.expression.is_some()) {
            format!("index \"{name}\" contains expressions")
        } else if index.predicate.is_some() {
            format!("\"{name}\" is a partial index")
        } else if let Some(position) = index.columns.iter().position(has_options) {
            format!(
                "index \"{name}\" column number {} does not have default sorting behavior",
                position + 1
            )
        } else {
            return Ok(index.clone());
        };
        Err(SqlError::wrong_object(what)
            .detail("Cannot create a primary key or unique constraint using such an index."))
    }
}

/// Whether CREATE INDEX has said more about a column than its name.
fn has_options(key: &IndexColumn) -> bool {
    let bare = IndexColumn {
        form: key.form.clone(),
        ..IndexColumn::new(key.column)
    };
    *key != bare
}

fn make_constraint(index: &mut Index, attributes: Attributes<'_>, is_primary: bool) {
    index.is_constraint = true;
    index.is_primary = is_primary;
    index.is_unique = !attributes.is_deferrable;
    index.is_deferrable = attributes.is_deferrable;
    index.is_deferred = attributes.is_deferred;
}

fn is_equivalent(a: &Index, b: &Index) -> bool {
    let flags = |index: &Index| (index.nulls_not_distinct, index.is_deferrable, index.is_deferred);
    a.columns == b.columns && a.included == b.included && flags(a) == flags(b)
}

/// Refuses a second primary key, and makes the columns of the first one NOT NULL.
fn prepare_primary_key(table: &mut Table, index: &Index) -> SqlResult<()> {
    if table.primary_key().is_some() {
        return Err(multiple_primary_keys(table));
    }
    let ids = index.column_ids();
    for column in &mut table.columns {
        column.not_null |= ids.contains(&column.id);
    }
    Ok(())
}

fn remove_hidden_key(table: &mut Table) {
    let Some(position) = table.columns.iter().position(|column| column.is_hidden) else {
        return;
    };
    table.indexes.remove(0);
    // The rows are rewritten without it, so its id need not leave a gap in the column numbers.
    if table.columns.remove(position).id + 1 == table.next_column {
        table.next_column -= 1;
    }
}

fn multiple_primary_keys(table: &Table) -> SqlError {
    let what = format!(
        "multiple primary keys for table \"{}\" are not allowed",
        table.name
    );
    SqlError::new(state::INVALID_TABLE_DEFINITION, what)
}
