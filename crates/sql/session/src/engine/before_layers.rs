//! What only clusters below version 5 need. They have no layers, so an INSERT that is too large for
//! one transaction of the store runs again as a bulk load.

use std::sync::Arc;

use meridian_sql_parser::ast::QualifiedName;
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::{Context, Oid, SqlResult};

use super::client::{EngineSession, search_path_of};
use super::plans::Plannable;
use super::replay::NoReplay;
use super::transaction::TransactionState;

impl EngineSession {
    /// Replays the transaction up to an INSERT that has too many rows for a cluster without layers,
    /// and lets its next run be a bulk load. Returns whether that is possible.
    pub(super) async fn prepare_bulk_insert(&mut self, body: Plannable<'_>) -> SqlResult<bool> {
        let may_load = self.open.as_ref().is_some_and(|open| {
            open.log.is_complete() && open.savepoints.is_empty() && !open.workspace.is_unlimited()
        });
        let Some(table) = body.inserted_table().filter(|_| may_load) else {
            return Ok(false);
        };
        self.context.take_requests();
        match (self.replay().await, &mut self.open) {
            (Ok(()), Some(open)) => {
                let path = search_path_of(&self.context, &open.catalog);
                open.begin_bulk_insert(table, &self.context, &path).await
            }
            (Err(NoReplay::Failed(error)), _) if error.code == state::OBJECT_IN_USE => {
                Err(Refusal::Outdated.with_message(error.into_fields().message))
            }
            _ => Ok(false),
        }
    }
}

impl TransactionState {
    /// Makes the next INSERT into a table a bulk load. Returns whether the table allows that.
    pub(super) async fn begin_bulk_insert(
        &mut self,
        name: &QualifiedName,
        context: &Arc<Context>,
        search_path: &[Oid],
    ) -> SqlResult<bool> {
        // It may be a view.
        let Ok(table) =
            meridian_sql_pg_catalog::binder(&self.catalog, context, search_path, "", Vec::new()).table(name)
        else {
            return Ok(false);
        };
        Ok(self.begin_bulk_load(&table, true).await?.is_some())
    }
}
