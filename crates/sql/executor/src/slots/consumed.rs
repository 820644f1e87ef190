//! The changes that a statement has consumed from slots. No rollback brings them back, so a restart
//! or a replay of the statement gets them from here.

use std::sync::Arc;

use meridian_sql_ir::expr::Row;
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::Refusal;
use meridian_sql_types::memory::Held;

use crate::ExecutionContext;

#[derive(Debug)]
struct Call {
    slot: String,
    rows: Vec<Row>,
    _memory: Held,
}

/// The calls of all runs of a statement.
#[derive(Clone, Debug, Default)]
pub(crate) struct Consumed {
    calls: Vec<Arc<Call>>,
    /// How many of them this run has made or repeated.
    done: usize,
}

impl Consumed {
    pub(crate) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// The calls, for the next run.
    pub(crate) fn take(&mut self) -> Self {
        Self {
            done: 0,
            ..std::mem::take(self)
        }
    }

    pub(crate) fn append(&mut self, later: Self) {
        self.calls.extend(later.calls);
    }
}

impl ExecutionContext {
    /// What this call has consumed in an earlier run. `None`: it is a new call.
    pub fn consumed_earlier(&self, slot: &str) -> SqlResult<Option<Vec<Row>>> {
        let consumed = &mut *self.statement.consumed.lock();
        match consumed.calls.get(consumed.done) {
            Some(call) if call.slot == slot => {
                consumed.done += 1;
                Ok(Some(call.rows.clone()))
            }
            None if !self.is_repeated => Ok(None),
            _ => {
                let what = "after a conflict, the statement would consume other changes of replication slots";
                Err(Refusal::Outdated.with_message(what).hint(
                    "Use pg_logical_slot_peek_binary_changes, and pg_replication_slot_advance after the commit.",
                ))
            }
        }
    }

    /// Keeps what a new call has consumed. `memory` counts the rows.
    pub fn keep_consumed(&self, slot: &str, rows: Vec<Row>, memory: Held) {
        let mut consumed = self.statement.consumed.lock();
        consumed.calls.push(Arc::new(Call {
            slot: slot.to_owned(),
            rows,
            _memory: memory,
        }));
        consumed.done += 1;
    }
}
