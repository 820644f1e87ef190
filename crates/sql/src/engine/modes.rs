//! How transactions are isolated, and whether they may write.

use std::sync::Arc;

use sqlparser::ast::{Statement as Tree, TransactionAccessMode, TransactionIsolationLevel, TransactionMode};

use super::client::EngineSession;
use super::lock_table::lock_of;
use meridian_sql_types::error::state;
use meridian_sql_ir::store::Begin;
use meridian_sql_types::{SqlError, SqlResult};

const LEVEL_AFTER_QUERY: &str = "SET TRANSACTION ISOLATION LEVEL must be called before any query";

impl EngineSession {
    /// How transactions begin that do not say it, also those of single statements.
    pub(super) fn default_begin(&self) -> Begin {
        Begin {
            serializable: self.settings.is("default_transaction_isolation", "serializable"),
            read_only: self.settings.is("default_transaction_read_only", "on"),
            ..Begin::default()
        }
    }

    /// The isolation level. As in PostgreSQL, it is what the client has named, even if the
    /// transaction is isolated better.
    pub(super) fn level(&self) -> TransactionIsolationLevel {
        let default = || isolation_level(self.settings.text("default_transaction_isolation"));
        self.isolation
            .or_else(default)
            .unwrap_or(TransactionIsolationLevel::RepeatableRead)
    }

    /// Its name.
    pub(super) fn isolation(&self) -> &'static str {
        match self.level() {
            TransactionIsolationLevel::Serializable => "serializable",
            TransactionIsolationLevel::ReadUncommitted => "read uncommitted",
            TransactionIsolationLevel::ReadCommitted => "read committed",
            _ => "repeatable read",
        }
    }

    /// Lets `current_setting()` tell the modes of the transaction, as SHOW does.
    pub(super) fn publish_modes(&mut self) {
        let modes = [
            ("transaction_isolation", self.isolation()),
            (
                "transaction_read_only",
                if self.begin.read_only { "on" } else { "off" },
            ),
        ];
        let published = |name: &str| self.context.settings.get(name).map(String::as_str);
        if modes.iter().any(|(name, value)| published(name) != Some(value)) {
            let modes = modes.map(|(name, value)| (name.to_owned(), value.to_owned()));
            Arc::make_mut(&mut Arc::make_mut(&mut self.context).settings).extend(modes);
        }
    }

    /// The modes with which AND CHAIN begins the next transaction.
    pub(super) fn chained_modes(&self) -> (Begin, Option<TransactionIsolationLevel>) {
        // The access mode of subtransactions ends with them.
        let outermost = self.open.as_ref().and_then(|open| open.savepoints.first());
        let read_only = outermost.map_or(self.begin.read_only, |savepoint| savepoint.is_read_only);
        (
            Begin {
                read_only,
                ..self.begin
            },
            self.isolation,
        )
    }

    /// Changes the modes of the running transaction, as far as PostgreSQL allows it.
    pub(super) fn transaction_modes(&mut self, modes: &[TransactionMode]) -> SqlResult<()> {
        let is_nested = self.open.as_ref().is_some_and(|open| !open.savepoints.is_empty());
        let too_late = |what: &str| Err(SqlError::new(state::ACTIVE_SQL_TRANSACTION, what));
        let (mut begin, mut isolation) = (self.begin, self.isolation);
        for mode in modes {
            match *mode {
                TransactionMode::AccessMode(TransactionAccessMode::ReadOnly) => begin.read_only = true,
                TransactionMode::AccessMode(TransactionAccessMode::ReadWrite) => {
                    if begin.read_only && is_nested {
                        return too_late(
                            "cannot set transaction read-write mode inside a read-only transaction",
                        );
                    }
                    if begin.read_only && self.has_snapshot {
                        return too_late("transaction read-write mode must be set before any query");
                    }
                    begin.read_only = false;
                }
                TransactionMode::IsolationLevel(new) => {
                    // READ COMMITTED is PostgreSQL's default, which may be named at any time.
                    let is_default = new == TransactionIsolationLevel::ReadCommitted
                        && isolation.is_none()
                        && !begin.serializable;
                    let is_change = new != isolation.unwrap_or_else(|| self.level()) && !is_default;
                    if is_change && self.has_snapshot {
                        return too_late(LEVEL_AFTER_QUERY);
                    }
                    if is_change && is_nested {
                        return too_late(
                            "SET TRANSACTION ISOLATION LEVEL must not be called in a subtransaction",
                        );
                    }
                    begin.serializable = new == TransactionIsolationLevel::Serializable;
                    isolation = Some(new);
                }
            }
        }
        if let Some(open) = &self.open {
            if open.begin.serializable == begin.serializable && (begin.read_only || !open.begin.read_only) {
                open.subtransactions.set_read_only(begin.read_only);
            } else if open.steps.iter().all(|step| lock_of(step).is_some()) {
                // Nothing was read yet, so the transaction can begin again.
                self.pending_locks.clone_from(&open.steps);
                self.open = None;
            } else {
                return too_late(LEVEL_AFTER_QUERY);
            }
        }
        (self.begin, self.isolation) = (begin, isolation);
        Ok(())
    }
}

/// The isolation level with this name.
pub(super) fn isolation_level(name: &str) -> Option<TransactionIsolationLevel> {
    let levels = [
        ("serializable", TransactionIsolationLevel::Serializable),
        ("repeatable read", TransactionIsolationLevel::RepeatableRead),
        ("read committed", TransactionIsolationLevel::ReadCommitted),
        ("read uncommitted", TransactionIsolationLevel::ReadUncommitted),
    ];
    let found = levels
        .into_iter()
        .find(|(known, _)| known.eq_ignore_ascii_case(name));
    found.map(|(_, level)| level)
}

/// Whether PostgreSQL takes a snapshot for a statement.
pub(super) fn takes_snapshot(tree: &Tree) -> bool {
    !matches!(
        tree,
        Tree::StartTransaction { .. }
            | Tree::Commit { .. }
            | Tree::Rollback { .. }
            | Tree::Savepoint { .. }
            | Tree::ReleaseSavepoint { .. }
            | Tree::Lock(_)
            | Tree::Set(_)
            | Tree::Reset(_)
            | Tree::ShowVariable { .. }
            | Tree::UNLISTEN { .. }
    )
}
