//! Finds the statement of a transaction that has locked, written or read a key.
//!
//! Nothing is kept for each key. A statement only notes how far the transaction has come when it
//! begins, and the position of a lock or the epoch of a write is looked up after a conflict.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_sql_monitor::contention_stats::row_beside;
use meridian_sql_types::SqlResult;
use meridian_sql_types::session::Statement;

use crate::engine::transaction::TransactionState;

/// Later statements of a transaction are not told apart.
pub const MAX_ORIGINS: usize = 256;

/// A statement, and the user who has run it.
pub struct Culprit {
    pub statement: Arc<Statement>,
    pub user: Arc<str>,
}

/// What a transaction has more of with each statement, unless it rolls back to a savepoint.
#[derive(Clone, Copy)]
pub enum Measure {
    Epoch,
    RowLocks,
    TableLocks,
    Additions,
}

pub struct Origin {
    statement: Weak<Statement>,
    /// Only a short one is kept alive. A long one would use up the session's memory.
    _kept: Option<Arc<Statement>>,
    user: Arc<str>,
    /// Each [`Measure`] when it began.
    began: [u64; 4],
}

/// The statements of one run of a transaction, in their order.
#[derive(Default)]
pub struct Origins(pub Vec<Origin>);

impl Origins {
    pub fn push(&mut self, statement: &Arc<Statement>, user: &str, began: [u64; 4]) {
        let is_full = self.0.len() >= MAX_ORIGINS;
        let statement = (!is_full).then_some(statement);
        let weak = statement.map(Arc::downgrade).unwrap_or_default();
        let user = match self.0.last_mut().filter(|last| is_full || *last.user == *user) {
            Some(last) if last.statement.ptr_eq(&weak) => {
                for (known, now) in last.began.iter_mut().zip(began) {
                    *known = now.min(*known);
                }
                return;
            }
            Some(last) => last.user.clone(),
            None => user.into(),
        };
        self.0.push(Origin {
            statement: weak,
            _kept: statement.filter(|statement| statement.memory.is_none()).cloned(),
            user,
            began,
        });
    }

    /// The statement that has added this position.
    pub fn find(&self, measure: Measure, position: u64) -> Option<Culprit> {
        let mut all = self.0.iter();
        all.rfind(|origin| origin.began[measure as usize] <= position)?
            .culprit()
    }
}

impl Origin {
    fn culprit(&self) -> Option<Culprit> {
        Some(Culprit {
            statement: self.statement.upgrade()?,
            user: self.user.clone(),
        })
    }
}

impl TransactionState {
    /// What it does from now on is due to this statement.
    pub(in crate::engine) fn note_origin(&self, statement: &Arc<Statement>, user: &str) {
        let [rows, tables, ..] = self.scope.locks.mark();
        let additions = self.scope.additions.lock().len();
        let epoch = self.workspace.begin_statement();
        let began = [epoch, rows as u64, tables as u64, additions as u64];
        self.origins.lock().push(statement, user, began);
    }

    /// The statement that has locked a key, or else written it, or else had it checked.
    pub(in crate::engine) async fn culprit_of(&self, key: &Bytes) -> SqlResult<Option<Culprit>> {
        let row = row_beside(key, &self.before);
        let row = row.as_ref().unwrap_or(key);
        let find = |measure: Measure, position: u64| self.origins.lock().find(measure, position);
        if let Some(position) = self.scope.locks.position_of_row(row) {
            return Ok(find(Measure::RowLocks, position as u64));
        }
        for key in [row, key] {
            if let Some(epoch) = self.workspace.epoch_of(key).await? {
                return Ok(find(Measure::Epoch, epoch));
            }
        }
        let (tables, storage) = (self.scope.locks.tables(), keys::storage(key));
        Ok(
            match tables.iter().position(|table| Some(table.storage) == storage) {
                Some(position) => find(Measure::TableLocks, position as u64),
                None => self.only_statement(),
            },
        )
    }

    /// The statement that has added to this key. The transaction may have ended.
    pub(super) fn adder_of(&self, key: &Bytes) -> Option<Culprit> {
        let position = self
            .scope
            .additions
            .lock()
            .iter()
            .position(|added| added.key.0 == *key)?;
        self.origins.lock().find(Measure::Additions, position as u64)
    }

    fn only_statement(&self) -> Option<Culprit> {
        match self.origins.lock().0.as_slice() {
            [only] => only.culprit(),
            _ => None,
        }
    }
}
