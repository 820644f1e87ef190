//! CREATE TABLE.

use meridian_sql_ir::catalog::Table;
use meridian_sql_parser::ast::{self, OnCommit, Persistence, QualifiedName, TableElement, TableOptions};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::constraints::Constraints;
use super::hints::{check_table_method, check_tablespace};
use super::keys::holds_rows;
use super::parameters::{self, Subject};
use crate::Ddl;

impl Ddl<'_> {
    pub(crate) async fn create_table(&mut self, create: &ast::CreateTable) -> SqlResult<()> {
        let ast::CreateTable {
            name,
            persistence,
            if_not_exists,
            elements,
            options,
            of_type,
            partition_of,
            partition_by,
            inherits,
        } = create;
        if *inherits && partition_by.is_some() {
            return Err(SqlError::new(
                state::INVALID_OBJECT_DEFINITION,
                "cannot create partitioned table as inheritance child",
            ));
        }
        if *inherits {
            return Err(SqlError::unsupported(format!(
                "inheritance for table \"{}\"",
                name.name
            )));
        }
        if partition_by.is_some() && options.access_method.is_some() {
            return Err(SqlError::no_feature(
                "specifying a table access method is not supported on a partitioned table",
            ));
        }
        if let Some(mut table) = self
            .new_table(name, *persistence, *if_not_exists, options)
            .await?
        {
            table.of_type = of_type.as_ref().map(|name| self.table_type(name)).transpose()?;
            let (oid, mut parent) = (table.oid, None);
            if let Some(of) = partition_of {
                parent = Some(Box::pin(self.become_partition(&mut table, of)).await?);
            }
            self.define_table(table, elements, (parent.as_ref(), partition_by.as_ref()))
                .await?;
            if let Some(parent) = parent {
                Box::pin(self.admit_partition(oid, parent.oid)).await?;
            }
        }
        Ok(())
    }

    /// The descriptor of a new table, without columns. `None` if IF NOT EXISTS skips it.
    pub(super) async fn new_table(
        &mut self,
        name: &QualifiedName,
        persistence: Persistence,
        if_not_exists: bool,
        options: &TableOptions,
    ) -> SqlResult<Option<Table>> {
        let TableOptions {
            access_method,
            parameters,
            on_commit,
            tablespace,
        } = options;
        let (schema, name, is_temporary) = self.placed(name, persistence == Persistence::Temporary).await?;
        if is_temporary && persistence == Persistence::Unlogged {
            let what = "only temporary relations may be created in temporary schemas";
            return Err(SqlError::new(state::INVALID_TABLE_DEFINITION, what));
        }
        if self.exists(schema, &name, if_not_exists)? {
            return Ok(None);
        }
        if on_commit.is_some() && !is_temporary {
            let what = "ON COMMIT can only be used on temporary tables";
            return Err(SqlError::new(state::INVALID_TABLE_DEFINITION, what));
        }
        check_tablespace(tablespace.as_ref())?;
        check_table_method(access_method.as_ref())?;
        let mut table = Table::new(self.oid().await?, schema, name, self.context.user.clone());
        let mut kept = Vec::new();
        for parameter in parameters {
            if parameter.namespace.is_some() || parameter.name.value != "oids" {
                kept.push(parameter.clone());
            } else if parameter.boolean()? {
                return Err(SqlError::unsupported("a table WITH OIDS"));
            }
        }
        parameters::set(&mut table.options, Subject::Table, &kept)?;
        self.check_region(&[], &table.options)?;
        table.is_unlogged = persistence == Persistence::Unlogged;
        table.deletes_rows_on_commit = *on_commit == Some(OnCommit::DeleteRows);
        if is_temporary {
            self.temporary
                .push((table.oid, *on_commit == Some(OnCommit::Drop)));
        }
        Ok(Some(table))
    }

    async fn define_table(
        &mut self,
        mut table: Table,
        elements: &[TableElement],
        (parent, partition_by): (Option<&Table>, Option<&ast::PartitionBy>),
    ) -> SqlResult<()> {
        let (mut expressions, mut sources) = (Vec::new(), Vec::new());
        let mut constraints = Constraints::default();
        let has_given_columns = table.of_type.is_some() || parent.is_some();
        if has_given_columns {
            expressions = self
                .define_given_columns(&mut table, parent, elements, &mut constraints)
                .await?;
        }
        for element in elements {
            match element {
                TableElement::Column(_) if has_given_columns => {}
                TableElement::Column(column) => {
                    expressions.push(self.define_column(&mut table, column, &mut constraints).await?)
                }
                TableElement::Constraint(constraint) => constraints.push(constraint),
                TableElement::Like {
                    table: source,
                    including,
                } => sources.push(self.copy_columns(&mut table, source, *including).await?),
            }
        }
        let Constraints {
            keys,
            adopted,
            checks,
            not_nulls,
            exclusions,
            foreign_keys,
        } = constraints;
        if let Some((attributes, ..)) = adopted.first() {
            let what = "cannot use an existing index in CREATE TABLE";
            return Err(self.error_at(state::FEATURE_NOT_SUPPORTED, what, attributes.location));
        }
        for (mut attributes, column, no_inherit) in not_nulls {
            attributes.not_valid = false;
            self.add_not_null(&mut table, attributes, column, no_inherit)
                .await?;
        }
        let inherited = parent.into_iter().flat_map(|parent| {
            parent
                .shown_indexes()
                .map(|index| super::partitions::index_for(&table, parent, index))
        });
        let mut indexes = Vec::from_iter(inherited);
        indexes.extend(self.key_indexes(&table, &keys)?);
        // Expressions may name the table as a regclass.
        self.put_table(table.clone());
        for expressions in expressions {
            self.store_expressions(&mut table, expressions)?;
        }
        if let Some(by) = partition_by {
            self.set_partition_key(&mut table, by)?;
        }
        // Without rows, NOT VALID constraints are valid.
        for (mut attributes, condition, no_inherit) in checks {
            attributes.not_valid = false;
            self.add_check(&mut table, attributes, condition, no_inherit)
                .await?;
        }
        for (attributes, exclusion) in exclusions {
            indexes.push(self.exclusion_index(&table, attributes, exclusion)?);
        }
        for source in &sources {
            self.copy_checks(&mut table, source).await?;
            indexes.extend(source.indexes_for(&table));
        }
        indexes.sort_by_key(|index| !index.is_primary);
        if !indexes.first().is_some_and(|index| holds_rows(&table, index)) {
            self.add_hidden_key(&mut table).await?;
        }
        for index in indexes {
            let original = index.oid;
            let oid = self.attach_index(&mut table, index).await?;
            sources
                .iter()
                .for_each(|source| source.copy_comments(&mut table, original, oid));
        }
        for (mut attributes, key) in foreign_keys {
            attributes.not_valid = false;
            self.add_foreign_key(&mut table, attributes, key).await?;
        }
        if let Some(parent) = parent {
            Box::pin(self.inherit_parts(&mut table, parent, &|_| true)).await?;
            table
                .checks
                .iter_mut()
                .for_each(|check| check.is_unchecked = check.is_not_enforced);
        }
        self.put_table(table);
        Ok(())
    }
}
