//! A FOR loop of PL/pgSQL skips the locked rows that its transaction has changed since it began.

use std::sync::Arc;

use futures::TryStreamExt;
use meridian_sql_executor::{Demand, Rows, produce, row_key};
use meridian_sql_ir::expr::Row;
use meridian_sql_transaction::Workspace;
use meridian_sql_types::SqlResult;

use super::CursorPlan;
use super::current::KeyedTable;
use crate::engine::locked_rows::LoopQuery;

/// The rows that the query of a FOR loop locks.
pub(in crate::engine) struct LoopRows {
    tables: Vec<KeyedTable>,
    workspace: Arc<Workspace>,
    /// The first epoch of the writes of its body.
    epoch: u64,
    /// How many columns are not hidden.
    width: usize,
}

impl LoopRows {
    pub(in crate::engine) fn new(plan: &CursorPlan, workspace: Arc<Workspace>) -> Self {
        let tables = plan.keys.is_locking.then(|| plan.keys.tables.clone());
        Self {
            tables: tables.unwrap_or_default(),
            epoch: workspace.begin_epoch(),
            workspace,
            width: plan.fields.len(),
        }
    }

    async fn skip_changed(&self, rows: &mut Vec<Row>) -> SqlResult<()> {
        for KeyedTable { table, key } in &self.tables {
            let values = rows.iter().map(|row| row.get(key.clone()).unwrap_or_default());
            let keys: Vec<_> = values.map(|values| row_key(table, values)).collect();
            let mut written = self.workspace.written_from(&keys, self.epoch).await?.into_iter();
            rows.retain(|_| written.next() != Some(true));
        }
        Ok(())
    }

    /// The rows that are unchanged when the loop fetches them, without their hidden columns. Once
    /// `is_open` says that the transaction has ended, all of them. If the query is `limited`,
    /// further rows follow in the place of the others.
    pub(in crate::engine) fn unchanged(
        self,
        mut rows: Rows<'static>,
        limited: Option<Box<LoopQuery>>,
        demand: Demand,
        is_open: impl Fn(&Arc<Workspace>) -> bool + Send + 'static,
    ) -> Rows<'static> {
        produce(move |mut out| async move {
            let width = self.width;
            let (mut fetched, mut sent, mut skipped) = (Vec::new(), 0, 0);
            while let Some(batch) = rows.try_next().await? {
                let mut batch = batch.into_iter();
                while batch.len() > 0 {
                    let wanted = demand.after(sent).unwrap_or(usize::MAX);
                    let mut part: Vec<Row> = batch.by_ref().take(wanted - fetched.len()).collect();
                    let count = part.len();
                    if is_open(&self.workspace) {
                        self.skip_changed(&mut part).await?;
                    }
                    skipped += count - part.len();
                    for mut row in part {
                        row.truncate(width);
                        fetched.push(row);
                    }
                    if fetched.len() == wanted {
                        sent += wanted;
                        out.send(std::mem::take(&mut fetched)).await;
                    }
                }
            }
            if let Some(mut further) = limited.and_then(|query| query.end(skipped, self.epoch)) {
                loop {
                    let wanted = demand.after(sent).unwrap_or(usize::MAX);
                    for mut row in Box::pin(further.take(wanted - fetched.len())).await? {
                        row.truncate(width);
                        fetched.push(row);
                    }
                    if fetched.len() < wanted {
                        break;
                    }
                    sent += wanted;
                    out.send(std::mem::take(&mut fetched)).await;
                }
            }
            if !fetched.is_empty() {
                out.send(fetched).await;
            }
            Ok(())
        })
    }
}
