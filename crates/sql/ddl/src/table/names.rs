//! The names of indexes, constraints and sequences. Migration tools rely on the generated ones
//! being those of PostgreSQL.

use std::collections::BTreeSet;

use meridian_sql_ir::catalog::{Index, Table, generated_names};
use meridian_sql_pg_catalog::indexes;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use crate::Ddl;

impl Ddl<'_> {
    /// Whether the schema of a table has such a relation. The table need not be in the catalog.
    pub(super) fn has_relation(&self, table: &Table, name: &str) -> bool {
        self.catalog.relation_in(table.schema, name).is_some()
            || table.name == name
            || table.indexes.iter().any(|index| index.name == name)
    }

    fn has_constraint(&self, table: &Table, name: &str) -> bool {
        let mut others = self.catalog.tables_with_constraint(table.schema, name);
        table.constraint_named(name).is_some() || others.next().is_some()
    }

    /// Refuses the name of a relation in the schema of this table.
    pub(super) fn require_unused_name(&self, table: &Table, name: &str) -> SqlResult<()> {
        match self.has_relation(table, name) {
            true => Err(SqlError::duplicate_table(name)),
            false => Ok(()),
        }
    }

    /// The name of a new CHECK constraint or foreign key.
    pub(super) fn name_constraint(
        &self,
        table: &Table,
        given: Option<&str>,
        columns: &[u32],
        label: &str,
    ) -> SqlResult<String> {
        if let Some(name) = given {
            require_unused_constraint(table, name)?;
            return Ok(name.to_owned());
        }
        let name = |id: &u32| table.column(*id).map_or("", |column| &column.name);
        let columns: Vec<_> = columns.iter().map(name).collect();
        let derived = self.catalog.derived_keys(table).into_iter();
        let derived = BTreeSet::from_iter(derived.map(|(_, key)| key.name));
        Ok(generate(&table.name, &columns.join("_"), label, &|name| {
            self.has_constraint(table, name) || derived.contains(name)
        }))
    }

    /// The name of a new index that was given none.
    pub(super) fn name_index(&self, table: &Table, index: &Index) -> String {
        let columns = self.index_column_names(table, index).join("_");
        let (columns, label) = match (index.is_primary, index.is_constraint) {
            (true, _) => ("", "pkey"),
            (false, true) if index.is_exclusion() && !index.is_temporal => (columns.as_str(), "excl"),
            (false, true) => (columns.as_str(), "key"),
            (false, false) => (columns.as_str(), "idx"),
        };
        let held = &self.run.transaction.held;
        let name = generate(&table.name, columns, label, &|name| {
            self.has_relation(table, name)
                || index.is_constraint && self.has_constraint(table, name)
                || held.busy_names.lock().contains(&(table.oid, name.to_owned()))
        });
        if self.run.locking.is_read_committed && !self.run.is_repeated && self.tag == "CREATE INDEX" {
            held.generated_names.lock().push((table.oid, name.clone()));
        }
        name
    }

    /// Distinct names for the key columns and the included ones.
    pub(super) fn index_column_names(&self, table: &Table, index: &Index) -> Vec<String> {
        let columns = indexes::columns_of(&self.env(), table, index);
        columns.into_iter().map(|column| column.name).collect()
    }
}

pub(crate) fn require_unused_constraint(table: &Table, name: &str) -> SqlResult<()> {
    if table.constraint_named(name).is_none() {
        return Ok(());
    }
    let what = format!(
        "constraint \"{name}\" for relation \"{}\" already exists",
        table.name
    );
    Err(SqlError::new(state::DUPLICATE_OBJECT, what))
}

/// `relation_columns_label`, with a number after it if that is taken.
pub(crate) fn generate(
    relation: &str,
    columns: &str,
    label: &str,
    is_taken: &dyn Fn(&str) -> bool,
) -> String {
    let mut names = generated_names(relation.to_owned(), columns.to_owned(), label);
    names.find(|name| !is_taken(name)).unwrap_or_default()
}
