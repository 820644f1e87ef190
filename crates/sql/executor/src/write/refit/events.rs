//! Records the events of rows that were written before their table was published.

use bytes::Bytes;
use meridian_sql_ir::catalog::Event;
use meridian_sql_ir::events::{Redescription, RowEvent};
use meridian_sql_ir::store::Transaction;
use meridian_sql_types::SqlResult;

use super::{Refit, RefitPass};
use crate::pace;

impl Refit<'_> {
    /// The form that older records of the table need, if it is published.
    pub fn redescription(&self) -> SqlResult<Option<Redescription>> {
        self.writer.redescription()
    }

    /// Takes some rows through a pass, like [`Self::apply`]. All unique keys are given up in the
    /// first pass and taken in the second, so a subscriber meets no duplicate.
    pub async fn derive_events(
        &mut self,
        pass: RefitPass,
        written: Vec<(Bytes, Option<Bytes>)>,
        committed: &dyn Transaction,
    ) -> SqlResult<()> {
        let Some(published) = self.writer.rules.published.clone() else {
            return Ok(());
        };
        let (run, table) = (self.writer.run, self.writer.table.clone());
        let all: Vec<usize> = (0..table.columns.len()).collect();
        let unique = self.writer.rules.changed_unique_indexes(&table, &all);
        let row_keys: Vec<Bytes> = written.iter().map(|(key, _)| key.clone()).collect();
        let stored = committed.get(row_keys, false).await?;
        for ((_, new), old) in written.into_iter().zip(stored) {
            pace(1).await;
            let old = self.decode(committed, old).await?;
            let new = self.decode(&*run.txn, new).await?;
            let (command, event) = match (pass, &old, &new) {
                (RefitPass::Remove, Some(old), None) => (Event::Delete, RowEvent::Delete(old)),
                (RefitPass::Add, None, Some(new)) => (Event::Insert, RowEvent::Insert(new)),
                (_, Some(old), Some(new)) => {
                    let keeps_keys =
                        self.writer.unique_keys(&unique, old)? == self.writer.unique_keys(&unique, new)?;
                    let event = match (pass, keeps_keys) {
                        (RefitPass::Remove, false) => RowEvent::Vacate(old),
                        (RefitPass::Add, false) => RowEvent::Reinsert(new),
                        (RefitPass::Add, true) => RowEvent::Update {
                            old,
                            new,
                            unchanged: &[],
                        },
                        _ => continue,
                    };
                    (Event::Update, event)
                }
                _ => continue,
            };
            if published.includes(command) {
                published.require_identity(&table, command)?;
                self.writer.record(event).await?;
            }
        }
        Ok(())
    }
}
