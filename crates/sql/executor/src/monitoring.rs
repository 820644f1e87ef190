//! What a statement keeps of its questions and commands to the SQL nodes of the cluster.

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_sql_types::error::Refusal;
use meridian_sql_types::memory::Held;
use meridian_sql_types::{Datum, SqlResult};
use parking_lot::MutexGuard;

use crate::ExecutionContext;

/// What the nodes have answered. It stays the same for a client's statement and those inside it.
#[derive(Default)]
pub struct StatisticsSnapshot {
    /// By their questions, with their memory.
    pub answers: BTreeMap<Bytes, (Arc<dyn Any + Send + Sync>, Held)>,
    /// The nodes that could not be reached, and why. The statement does not wait for them again.
    pub silent: BTreeMap<String, String>,
}

/// The memory of a [`Command`], without its text.
const COMMAND_BYTES: usize = 256;

/// A call that no rollback undoes.
#[derive(Clone, Debug)]
pub(crate) struct Command {
    call: String,
    result: Datum,
    /// A statement can make one for each row.
    _memory: Arc<Held>,
}

/// The calls of a statement that no rollback undoes, so that a later run must not make them again.
pub(crate) struct Calls<T> {
    /// Those of an earlier run that this one has not reached yet.
    pub(crate) earlier: VecDeque<T>,
    pub(crate) made: Vec<T>,
}

impl<T> Calls<T> {
    pub(crate) fn after(earlier: Vec<T>) -> Self {
        Self {
            earlier: earlier.into(),
            made: Vec::new(),
        }
    }

    /// Finds a call of an earlier run, which then counts as made by this one.
    pub(crate) fn repeat(&mut self, is_same: impl Fn(&T) -> bool) -> Option<&T> {
        let position = self.earlier.iter().position(is_same)?;
        self.made.extend(self.earlier.remove(position));
        self.made.last()
    }

    /// The calls for the next run, which may reach those that this one has not.
    pub(crate) fn take(&mut self) -> Vec<T>
    where
        T: Clone,
    {
        let mut calls = std::mem::take(&mut self.made);
        calls.extend(self.earlier.iter().cloned());
        calls
    }
}

impl ExecutionContext {
    /// The statistics that the client's statement has read so far.
    pub fn statistics_snapshot(&self) -> MutexGuard<'_, StatisticsSnapshot> {
        self.statement.statistics.lock()
    }

    /// Does what no rollback undoes, such as a signal or a reset, unless an earlier run of the
    /// statement has done it. `call`: the function with its arguments.
    pub async fn once(&self, call: String, work: BoxFuture<'_, SqlResult<Datum>>) -> SqlResult<Datum> {
        if let Some(known) = self.statement.commands.lock().repeat(|made| made.call == call) {
            return Ok(known.result.clone());
        }
        if self.is_repeated {
            let what = format!("a replay of the transaction would call {call}");
            return Err(Refusal::Outdated.with_message(what).hint("Run it again."));
        }
        let mut held = self.memory.hold();
        held.add(COMMAND_BYTES + call.len())?;
        let result = work.await?;
        let command = Command {
            call,
            result: result.clone(),
            _memory: Arc::new(held),
        };
        self.statement.commands.lock().made.push(command);
        Ok(result)
    }
}
