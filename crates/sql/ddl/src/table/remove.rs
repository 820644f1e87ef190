//! Drops columns, constraints and indexes. `drop` finds what depends on them.

use meridian_sql_ir::catalog::Table;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlResult};

use super::backfill::NewValues;
use super::{target_column, target_constraint};
use crate::Ddl;
use crate::drop::Target;

impl Ddl<'_> {
    pub(super) async fn drop_column(
        &mut self,
        table: &Table,
        name: &str,
        if_exists: bool,
        cascade: bool,
    ) -> SqlResult<()> {
        match target_column(table, name, "drop") {
            Ok(column) => {
                self.drop_all(&[Target::Column(table.oid, column.id)], cascade)
                    .await
            }
            Err(error) => self.fail_unless(if_exists && error.code == state::UNDEFINED_COLUMN, error),
        }
    }

    pub(super) async fn drop_constraint(
        &mut self,
        table: &Table,
        name: &str,
        if_exists: bool,
        cascade: bool,
    ) -> SqlResult<()> {
        let oid = match target_constraint(table, name) {
            Ok(oid) => oid,
            Err(error) => return self.fail_unless(if_exists, error),
        };
        if let Some(key) = table.foreign_keys.iter().find(|key| key.oid == oid)
            && let Some(parent) = self.catalog.table(key.to)
        {
            self.refuse_pending_checks(parent, "ALTER TABLE")?;
        }
        self.drop_all(&[Target::Constraint(table.oid, oid)], cascade)
            .await
    }

    /// Removes an index on which nothing depends any more.
    pub(crate) async fn remove_index(&mut self, oid: Oid) -> SqlResult<()> {
        let Some((old, id)) = self
            .catalog
            .index(oid)
            .map(|(table, index)| (table.clone(), index.id))
        else {
            return Ok(());
        };
        let mut table = old.clone();
        table.indexes.retain(|index| index.oid != oid);
        table.part_comments.retain(|comment| comment.oid != oid);
        if old.primary().is_some_and(|index| index.oid == oid) {
            self.add_hidden_key(&mut table).await?;
            // ALTER TABLE rewrites its table once, after all actions.
            if self.altered != Some(table.oid) {
                self.rewrite(&old, &mut table, &NewValues::new()).await?;
            }
        } else {
            self.delete_index(&table, id).await?;
        }
        self.put_table(table);
        Ok(())
    }
}
