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

/// Those of a statement.
#[derive(Default)]
pub(crate) struct Commands {
    /// Those of an earlier run that this one has not reached yet.
    pub(crate) earlier: VecDeque<Command>,
    pub(crate) made: Vec<Command>,
}

impl ExecutionContext {
    /// The statistics that the client's statement has read so far.
    pub fn statistics_snapshot(&self) -> MutexGuard<'_, StatisticsSnapshot> {
        self.statement.statistics.lock()
    }

    /// Does what no rollback undoes, such as a signal or a reset, unless an earlier run of the
    /// statement has done it. `call`: the function with its arguments.
    pub async fn once(&self, call: String, work: BoxFuture<'_, SqlResult<Datum>>) -> SqlResult<Datum> {
        let known = {
            let earlier = &mut self.statement.commands.lock().earlier;
            let position = earlier.iter().position(|made| made.call == call);
            position.and_then(|position| earlier.remove(position))
        };
        let command = match known {
            Some(command) => command,
            None if self.is_repeated => {
                let what = format!("a replay of the transaction would call {call}");
                return Err(Refusal::Outdated.with_message(what).hint("Run it again."));
            }
            None => {
                let mut held = self.memory.hold();
                held.add(COMMAND_BYTES + call.len())?;
                let result = work.await?;
                Command {
                    call,
                    result,
                    _memory: Arc::new(held),
                }
            }
        };
        let result = command.result.clone();
        self.statement.commands.lock().made.push(command);
        Ok(result)
    }
}
