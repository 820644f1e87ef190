//! REINDEX: builds indexes anew while others write.
//!
//! A new index is built beside the old one, as for CREATE INDEX. When it is complete, the old one
//! takes over its entries, and keeps its name, number and constraint. The index that holds the rows
//! has nothing to build.

use sqlparser::ast::ObjectName;

use super::{Ddl, MAX_NAME};
use meridian_sql_binder::object_name;
use meridian_sql_ir::catalog::{Object, Table};
use meridian_sql_types::error::state;
use meridian_sql_ir::privileges::Protected;
use crate::syntax::ReindexTarget;
use meridian_sql_types::{Oid, SqlError, SqlResult};

impl Ddl<'_> {
    pub(super) async fn reindex(
        &mut self,
        target: ReindexTarget,
        name: &ObjectName,
        is_concurrent: bool,
    ) -> SqlResult<&'static str> {
        let refused = match target {
            _ if is_concurrent => "REINDEX CONCURRENTLY",
            ReindexTarget::Schema => "REINDEX SCHEMA",
            ReindexTarget::Database => "REINDEX DATABASE",
            ReindexTarget::Index | ReindexTarget::Table | ReindexTarget::System => "",
        };
        if !self.may_build && !refused.is_empty() {
            let what = format!("{refused} cannot run inside a transaction block");
            return Err(SqlError::new(state::ACTIVE_SQL_TRANSACTION, what));
        }
        let bare = object_name(name).1;
        let tables: Vec<Table> = match target {
            ReindexTarget::Index => {
                let (table, oid) = self.owned_index(name)?;
                self.build_anew(table, Some(oid)).await?;
                return Ok("REINDEX");
            }
            ReindexTarget::Table => {
                let Some(table) = self.catalog.table(self.owned_number(name)?) else {
                    let what = format!("\"{bare}\" is not a table or materialized view");
                    return Err(SqlError::new(state::WRONG_OBJECT_TYPE, what));
                };
                vec![table.clone()]
            }
            ReindexTarget::Schema => {
                let schema = self.owned_schema(name)?;
                let tables = self.catalog.tables().filter(|table| table.schema == schema);
                tables.cloned().collect()
            }
            ReindexTarget::Database | ReindexTarget::System => {
                if bare != self.context.database {
                    let what = "can only reindex the currently open database";
                    return Err(SqlError::new(state::FEATURE_NOT_SUPPORTED, what));
                }
                Protected::database(&self.catalog.database).require_owner(self.context)?;
                let tables = self.catalog.tables().filter(|table| {
                    target == ReindexTarget::Database
                        && !self.catalog.is_of_other_session(table.schema, self.context)
                });
                tables.cloned().collect()
            }
        };
        for table in tables {
            self.build_anew(table, None).await?;
        }
        Ok("REINDEX")
    }

    /// Builds one index of a table anew, or all.
    async fn build_anew(&mut self, old: Table, only: Option<Oid>) -> SqlResult<()> {
        let is_replaced = |id: u32| old.indexes.iter().any(|index| index.replaces == Some(id));
        let others = old.indexes.iter().skip(1);
        let wanted = others.filter(|index| {
            only.is_none_or(|only| index.oid == only) && !index.is_building && !is_replaced(index.id)
        });
        let wanted: Vec<_> = wanted.cloned().collect();
        if wanted.is_empty() {
            return Ok(());
        }
        if !self.may_build {
            // Together with its transaction.
            let new = self.write_anew(&old, old.clone()).await?;
            self.put(Object::Table(new));
            return Ok(());
        }
        let mut table = old.clone();
        let first = table.indexes.len();
        for mut index in wanted {
            index.replaces = Some(index.id);
            index.id = table.next_index;
            table.next_index += 1;
            index.oid = self.oid().await?;
            index.name = self.beside(&table, &index.name);
            index.is_constraint = false;
            index.is_primary = false;
            table.indexes.push(index);
        }
        self.leave_for_job(&mut table, first).await?;
        self.put(Object::Table(table));
        Ok(())
    }

    /// A name for the new index beside the old one, as PostgreSQL chooses it.
    fn beside(&self, table: &Table, old: &str) -> String {
        let mut number = 0;
        loop {
            let ending = match number {
                0 => "_ccnew".to_owned(),
                number => format!("_ccnew{number}"),
            };
            let mut name = old.to_owned();
            while name.len() + ending.len() > MAX_NAME {
                name.pop();
            }
            name += &ending;
            let is_taken = self.catalog.relation_in(table.schema, &name).is_some()
                || table.indexes.iter().any(|index| index.name == name);
            if !is_taken {
                return name;
            }
            number += 1;
        }
    }
}
