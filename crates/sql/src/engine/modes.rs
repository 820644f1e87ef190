//! How transactions are isolated, and whether they may write.

use std::sync::Arc;

use sqlparser::ast::{TransactionAccessMode, TransactionIsolationLevel, TransactionMode};

use super::client::EngineSession;
use crate::error::state;
use crate::session::TransactionStatus;
use crate::store::Begin;
use crate::{SqlError, SqlResult};

impl EngineSession {
    /// How transactions begin that do not say it, also those of single statements.
    pub(super) fn default_begin(&self) -> Begin {
        Begin {
            serializable: self.settings.is("default_transaction_isolation", "serializable"),
            read_only: self.settings.is("default_transaction_read_only", "on"),
            ..Begin::default()
        }
    }

    /// The name of the isolation level. As in PostgreSQL, it is what the client has named, even if
    /// the transaction is isolated better.
    pub(super) fn isolation(&self) -> &str {
        match self.isolation {
            _ if self.begin.serializable => "serializable",
            Some(TransactionIsolationLevel::ReadUncommitted) => "read uncommitted",
            Some(TransactionIsolationLevel::ReadCommitted) => "read committed",
            Some(_) => "repeatable read",
            None => self.settings.text("default_transaction_isolation"),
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

    /// AND CHAIN: the next transaction begins like the last one.
    pub(super) fn chain(&mut self, chain: bool, modes: (Begin, Option<TransactionIsolationLevel>)) {
        if chain {
            (self.begin, self.isolation) = modes;
            self.status = TransactionStatus::Open;
        }
    }

    pub(super) fn transaction_modes(&mut self, modes: &[TransactionMode]) -> SqlResult<()> {
        let mut begin = self.begin;
        let mut isolation = self.isolation;
        for mode in modes {
            match mode {
                TransactionMode::AccessMode(mode) => {
                    begin.read_only = *mode == TransactionAccessMode::ReadOnly
                }
                TransactionMode::IsolationLevel(level) => {
                    begin.serializable = *level == TransactionIsolationLevel::Serializable;
                    isolation = Some(*level);
                }
            }
        }
        if begin != self.begin && self.open.as_ref().is_some_and(|open| !open.steps.is_empty()) {
            let what = "SET TRANSACTION ISOLATION LEVEL must be called before any query";
            return Err(SqlError::new(state::ACTIVE_SQL_TRANSACTION, what));
        }
        if begin != self.begin {
            // Nothing was read yet, so the transaction can begin again.
            self.open = None;
        }
        self.begin = begin;
        self.isolation = isolation;
        Ok(())
    }
}
