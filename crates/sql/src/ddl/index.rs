//! CREATE INDEX, and filling indexes.

use std::collections::HashSet;
use std::sync::Arc;

use futures::TryStreamExt;
use sqlparser::ast::{self, OrderBySort};

use super::Ddl;
use meridian_sql_binder::{output_name, table_scope};
use meridian_sql_ir::catalog::{Index, IndexColumn, Job, Object, Table};
use meridian_sql_types::error::state;
use meridian_sql_executor::{entries, not_unique};
use meridian_sql_ir::plan::TableScan;
use meridian_sql_types::{SqlError, SqlResult};

/// Entries for more rows might not fit into the transaction.
const MANY_ROWS: usize = 2_000;

impl Ddl<'_> {
    pub(super) async fn create_index(&mut self, create: &ast::CreateIndex) -> SqlResult<&'static str> {
        if create.r#async && !self.may_build {
            let what = "CREATE INDEX ASYNC cannot run inside a transaction block";
            return Err(SqlError::new(state::ACTIVE_SQL_TRANSACTION, what));
        }
        let table = self.owned_table(&create.table_name)?;
        self.require_create(table.schema)?;
        match &create.using {
            None | Some(ast::IndexType::BTree) => {}
            Some(ast::IndexType::Hash) => {
                // PostgreSQL says the same of its former methods.
                let what = "substituting access method \"btree\" for \"hash\"";
                self.notice(SqlError::new("00000", what));
            }
            Some(other) => {
                let name = create.name.as_ref().map_or_else(String::new, |name| {
                    format!(" \"{}\"", meridian_sql_binder::object_name(name).1)
                });
                let method = other.to_string().to_lowercase();
                return Err(
                    SqlError::unsupported(format!("the index{name} with the method {method}"))
                        .hint("Leave out USING: all indexes are ordered, like btree."),
                );
            }
        }
        let old = (*table).clone();
        let mut table = old.clone();
        let (mut columns, mut names) = (Vec::new(), Vec::new());
        for part in &create.columns {
            let is_descending = matches!(part.column.options.sort, Some(OrderBySort::Desc));
            let mut expr = &part.column.expr;
            while let ast::Expr::Nested(inner) = expr {
                expr = inner;
            }
            let named = match expr {
                ast::Expr::Identifier(name) => Some(meridian_sql_binder::ident(name)),
                _ => None,
            };
            match named {
                Some(name) => {
                    let place = table.named(&name).ok_or_else(|| {
                        SqlError::new(
                            state::UNDEFINED_COLUMN,
                            format!("column \"{name}\" does not exist"),
                        )
                    })?;
                    self.check_indexable(&table, place)?;
                    columns.push(IndexColumn {
                        column: table.columns.get(place).map_or(0, |column| column.id),
                        expression: None,
                        is_descending,
                    });
                    names.push(name);
                }
                None => {
                    let scope = table_scope(&table, &table.name);
                    self.binder()
                        .table_expression(expr, &scope, "index expressions")?;
                    columns.push(IndexColumn {
                        column: 0,
                        expression: Some(self.stored(expr, &table)?),
                        is_descending,
                    });
                    names.push(output_name(expr).unwrap_or_else(|| "expr".to_owned()));
                }
            }
        }
        let mut included = Vec::new();
        for name in &create.include {
            let name = meridian_sql_binder::ident(name);
            let place = self.binder().place(&table, &name)?;
            names.push(name);
            included.extend(table.columns.get(place).map(|column| column.id));
        }
        let name = match &create.name {
            Some(name) => {
                let name = super::shortened(&meridian_sql_binder::object_name(name).1);
                if self.exists(table.schema, &name, create.if_not_exists)? {
                    return Ok("CREATE INDEX");
                }
                name
            }
            None => self.free_name(&table, &names, "idx"),
        };
        let predicate = create.predicate.as_ref();
        let predicate = predicate.map(|predicate| self.stored(predicate, &table));
        let id = table.next_index;
        table.next_index += 1;
        table.indexes.push(Index {
            oid: self.oid().await?,
            name,
            id,
            columns,
            is_unique: create.unique,
            is_constraint: false,
            nulls_not_distinct: create.nulls_distinct == Some(false),
            predicate: predicate.transpose()?,
            is_primary: false,
            is_building: false,
            replaces: None,
            included,
        });
        let first = table.indexes.len() - 1;
        if create.r#async {
            self.leave_for_job(&mut table, first).await?;
        } else {
            table = self.fill_indexes(&old, table, first).await?;
        }
        self.put(Object::Table(table));
        Ok("CREATE INDEX")
    }

    /// Fills the indexes from `first` on, and returns the new descriptor of the table. For a large
    /// table, a job does that later if it may. Otherwise the commit fails if others write the table
    /// meanwhile.
    pub(super) async fn fill_indexes(
        &mut self,
        old: &Table,
        mut new: Table,
        first: usize,
    ) -> SqlResult<Table> {
        if !self.is_large(&new, first).await? {
            self.add_entries(&new, first).await?;
            return Ok(new);
        }
        if !self.may_build {
            return self.write_anew(old, new).await;
        }
        self.leave_for_job(&mut new, first).await?;
        Ok(new)
    }

    /// Leaves the entries of the indexes from `first` on for jobs.
    pub(super) async fn leave_for_job(&mut self, new: &mut Table, first: usize) -> SqlResult<()> {
        for index in new.indexes.iter_mut().skip(first) {
            index.is_building = true;
            self.building.push(index.oid);
            let now = self.context.statement_time;
            let mut job = Job::new(index.oid, new.oid, index.name.clone(), now);
            job.is_replacement = index.replaces.is_some();
            job.store(&*self.run.txn).await?;
        }
        Ok(())
    }

    /// Whether the entries of the indexes from `first` on are too many for the transaction.
    async fn is_large(&self, table: &Table, first: usize) -> SqlResult<bool> {
        let env = self.env();
        let rules = self.binder().rules(table)?;
        let scan = TableScan::all(Arc::new(table.clone()));
        let mut rows = self.run.scan_online(&scan, env.clone());
        let (mut read, mut count, mut bytes) = (0, 0, 0);
        while let Some(batch) = rows.try_next().await? {
            read += batch.len();
            for row in batch {
                for entry in entries(table, &rules, &row, &env)? {
                    if entry.index >= first {
                        count += 1;
                        bytes += entry.key.len() + entry.value.len();
                    }
                }
            }
            if read > MANY_ROWS || self.run.txn.may_overflow(count, bytes) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn add_entries(&self, table: &Table, first: usize) -> SqlResult<()> {
        let env = self.env();
        let rules = self.binder().rules(table)?;
        let scan = TableScan::all(Arc::new(table.clone()));
        let mut seen = HashSet::new();
        let mut rows = self.run.scan(&scan, env.clone(), true);
        while let Some(batch) = rows.try_next().await? {
            for row in batch {
                for entry in entries(table, &rules, &row, &env)? {
                    if entry.index < first {
                        continue;
                    }
                    if entry.is_unique && !seen.insert(entry.key.clone()) {
                        return Err(not_unique(table, &rules, entry.index, &row, &env));
                    }
                    self.run.txn.put(entry.key, entry.value).await?;
                }
            }
        }
        Ok(())
    }
}
