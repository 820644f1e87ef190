//! SET TRANSACTION SNAPSHOT.

use meridian_sql_executor::ExportedSnapshot;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::client::EngineSession;
use super::lock_table::lock_of;
use super::replay::NoReplay;

impl EngineSession {
    /// Begins the transaction in a snapshot that another one has exported. It then needs nothing of
    /// the exporter any more: its own process pins the snapshot.
    pub(super) async fn import_snapshot(&mut self, identifier: &str) -> SqlResult<()> {
        self.wants_block("SET TRANSACTION");
        if self.has_used_snapshot() {
            let what = "SET TRANSACTION SNAPSHOT must be called before any query";
            return Err(SqlError::new(state::ACTIVE_SQL_TRANSACTION, what));
        }
        let refuse = |what: &str| Err(SqlError::no_feature(what));
        if self
            .context
            .settings
            .text("transaction_isolation")
            .starts_with("read ")
        {
            return refuse(
                "a snapshot-importing transaction must have isolation level SERIALIZABLE or REPEATABLE READ",
            );
        }
        let exported = ExportedSnapshot::find(&*self.engine.store, identifier).await?;
        if self.modes.begin.serializable && !exported.is_serializable {
            return refuse(
                "a serializable transaction cannot import a snapshot from a non-serializable transaction",
            );
        }
        if self.modes.begin.serializable && exported.is_read_only && !self.modes.begin.read_only {
            return refuse(
                "a non-read-only serializable transaction cannot import a snapshot from a read-only transaction",
            );
        }
        if exported.database != self.engine.known_catalog().database.number {
            return refuse("cannot import a snapshot from a different database");
        }
        if self.modes.begin.serializable && self.modes.begin.read_only && self.modes.is_deferrable {
            return refuse("a snapshot-importing transaction must not be READ ONLY DEFERRABLE");
        }
        self.begin_at(exported.at).await
    }

    /// Whether the transaction can no longer choose its snapshot.
    pub(super) fn has_used_snapshot(&self) -> bool {
        let is_used = self.open.as_ref().is_some_and(|open| {
            open.workspace.has_token()
                || !open.savepoints.is_empty()
                || !open.log.steps.iter().all(|step| lock_of(step).is_some())
        });
        self.block.has_snapshot || is_used
    }

    /// Begins the transaction in the snapshot with this timestamp, which it never leaves.
    pub(super) async fn begin_at(&mut self, at: u64) -> SqlResult<()> {
        if let Some(open) = self.open.take() {
            self.block.pending_locks.clone_from(&open.log.steps);
            self.block.held = Some(open.scope.held.clone());
        }
        // The process may not have heard of the privileges that have changed since the snapshot.
        self.engine.read_newest_catalog().await?;
        (self.modes.begin.at, self.block.has_snapshot) = (Some(at), true);
        self.transaction().await?;
        self.forbid_replay(NoReplay::Used("SET TRANSACTION SNAPSHOT"));
        Ok(())
    }
}
