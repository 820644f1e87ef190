//! CREATE TABLE AS and SELECT INTO.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_sql_binder::Checks;
use meridian_sql_executor::{Acting, Writer, pause};
use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::plan::QueryColumn;
use meridian_sql_parser::ast::{self, Ident, TableSource};
use meridian_sql_types::{Datum, SqlError, SqlResult};

use super::columns::stored_collation;
use crate::{Ddl, NestedQuery};

impl Ddl<'_> {
    pub(crate) async fn create_table_as(&mut self, create: &ast::CreateTableAs) -> SqlResult<()> {
        let ast::CreateTableAs {
            name,
            persistence,
            if_not_exists,
            columns: names,
            options,
            source,
            with_data,
        } = create;
        let Some(mut table) = self
            .new_table(name, *persistence, *if_not_exists, options)
            .await?
        else {
            if let TableSource::Query(query) = source {
                self.result_columns(query)?;
            }
            return Ok(());
        };
        let (columns, query) = match source {
            TableSource::Query(query) if !with_data => (self.result_columns(query)?, None),
            TableSource::Query(_) | TableSource::Execute(_) => {
                let query = self.frame.plan_source(self.text, source).await?;
                self.tag = "SELECT";
                (query.columns.clone(), with_data.then_some(query))
            }
        };
        self.add_result_columns(&mut table, &columns, names)?;
        self.add_hidden_key(&mut table).await?;
        match query {
            Some(query) => {
                self.load_result(table, &query, Acting::caller(self.env()))
                    .await?
            }
            None => self.put_table(table),
        }
        Ok(())
    }

    /// Binds a query that does not run, and so needs no privileges on its tables.
    fn result_columns(&self, query: &ast::Query) -> SqlResult<Vec<QueryColumn>> {
        Ok(self
            .frame
            .binder(self.text)
            .checking(Checks::Names)
            .query(query)?
            .columns)
    }

    pub(super) fn add_result_columns(
        &self,
        table: &mut Table,
        results: &[QueryColumn],
        names: &[Ident],
    ) -> SqlResult<()> {
        if names.len() > results.len() {
            return Err(SqlError::syntax("too many column names were specified"));
        }
        for (position, result) in results.iter().enumerate() {
            let name = names.get(position).map_or(&result.name, |name| &name.value);
            let mut column = self.new_column(table, name, result.domain.map_or(result.ty, Into::into))?;
            column.collation = result
                .collation
                .and_then(|collation| stored_collation(collation, result.ty.oid));
            table.columns.push(column);
        }
        Ok(())
    }

    pub(super) async fn load_result(
        &mut self,
        mut table: Table,
        query: &NestedQuery,
        acting: Acting,
    ) -> SqlResult<()> {
        if let Some(number) = self.run.txn.begin_bulk_load().await? {
            table.storage = number;
        }
        self.put_table(table.clone());
        self.show_phase(&table, "writing");
        let mut rules = self.binder().rules(&table)?;
        // The only checks are those of domains, and the query's values have their types already.
        rules.checks.clear();
        let mut writer = Writer::new(self.run, acting, Arc::new(table), Arc::new(rules)).await?;
        let rows = query.run.rows(&query.plan, query.env.clone());
        let mut chunks = self.run.chunks(rows, &query.env);
        let (mut count, mut is_last) = (0, false);
        while !is_last {
            let mut chunk;
            (chunk, is_last) = chunks.next().await?;
            count += u64::try_from(chunk.len()).unwrap_or_default();
            // The writer fills in the hidden key.
            chunk.iter_mut().for_each(|row| row.push(Datum::Null));
            writer.load(chunk).await?;
            pause().await;
        }
        self.run.affected.store(count, Ordering::Relaxed);
        Ok(())
    }
}
