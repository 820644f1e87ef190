//! Records events for rows that were written before their table was published.

use bytes::Bytes;
use meridian_sql_ir::catalog::{Event, TableWrites};
use meridian_sql_ir::events::RowEvent;
use meridian_sql_ir::expr::Row;
use meridian_sql_ir::store::Transaction;
use meridian_sql_types::SqlResult;

use super::{Refit, reader_of};
use crate::foreign_keys::values;
use crate::pace;
use crate::referential_actions::is_identical;

/// One pass over all written rows. A subscriber checks unique keys row by row, so there are two.
#[derive(Clone, Copy)]
pub enum NetPass {
    /// The rows give up their old keys.
    Free,
    /// They take their new keys and values.
    Take,
}

impl Refit<'_> {
    /// Takes some rows through a pass. `written`: their keys, and their values unless deleted.
    pub async fn record_changes(
        &mut self,
        pass: NetPass,
        writes: TableWrites,
        written: Vec<(Bytes, Option<Bytes>)>,
        committed: &dyn Transaction,
    ) -> SqlResult<()> {
        let run = self.writer.run;
        // A publication may send only some commands, so no event stands for an unused one.
        let [inserts, updates, deletes] =
            [Event::Insert, Event::Update, Event::Delete].map(|command| writes.has(command));
        let row_keys: Vec<Bytes> = written.iter().map(|(key, _)| key.clone()).collect();
        let stored = committed.get(row_keys, false).await?;
        let table = self.writer.table.clone();
        let mut old_values = reader_of(committed, &table, stored.iter());
        let mut new_values = reader_of(&*run.txn, &table, written.iter().map(|(_, new)| new));
        for ((_, new), old) in written.into_iter().zip(stored) {
            pace(1).await;
            let old = self.decode(&mut old_values, old).await?;
            let new = self.decode(&mut new_values, new).await?;
            let event = match (pass, &old, &new) {
                (NetPass::Free, Some(old), _) if deletes && !updates => RowEvent::Delete(old),
                (NetPass::Free, Some(old), None) if updates && !deletes => RowEvent::Vacate(old),
                (NetPass::Free, Some(old), None) => RowEvent::Delete(old),
                (NetPass::Free, Some(old), Some(new)) if self.changes_keys(old, new)? => {
                    RowEvent::Vacate(old)
                }
                (NetPass::Take, _, Some(new)) if deletes && !updates => RowEvent::Insert(new),
                (NetPass::Take, None, Some(new)) if updates && !inserts => RowEvent::Reinsert(new),
                (NetPass::Take, None, Some(new)) => RowEvent::Insert(new),
                (NetPass::Take, Some(old), Some(new)) if self.changes_keys(old, new)? => {
                    RowEvent::Reinsert(new)
                }
                (NetPass::Take, Some(old), Some(new)) => RowEvent::Update {
                    old,
                    new,
                    unchanged: &[],
                },
                _ => continue,
            };
            self.writer.record(event).await?;
        }
        Ok(())
    }

    /// Records the insert of a stored row.
    pub async fn record_insert(&mut self, stored: Bytes) -> SqlResult<()> {
        pace(1).await;
        let run = self.writer.run;
        let (table, env) = (&self.writer.table, &self.writer.env);
        let row = run.read_row(&*run.txn, table, stored, &|_| true, env).await?;
        self.writer.record(RowEvent::Insert(&row)).await
    }

    /// Whether the new version of a row could collide with the old version of another.
    fn changes_keys(&self, old: &Row, new: &Row) -> SqlResult<bool> {
        let (table, mut unique) = (&self.writer.table, Vec::new());
        for (position, index) in table.indexes.iter().enumerate() {
            if index.is_unique {
                unique.push(position);
            } else if index.is_exclusion() || index.is_deferrable {
                let columns = self.writer.rules.entry_columns(table, position);
                if !is_identical(&values(old, &columns), &values(new, &columns)) {
                    return Ok(true);
                }
            }
        }
        Ok(self.writer.unique_keys(&unique, old)? != self.writer.unique_keys(&unique, new)?)
    }
}
