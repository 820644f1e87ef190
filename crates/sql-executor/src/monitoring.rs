//! What a statement keeps of its questions and commands to the SQL nodes of the cluster.

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_sql_types::error::state;
use meridian_sql_types::memory::Held;
use meridian_sql_types::{Datum, SqlError, SqlResult};

use crate::Run;
use crate::run::lock;

/// What the nodes have answered. It stays the same for a client's statement and those inside it.
#[derive(Default)]
pub struct StatisticsSnapshot {
    /// By their questions, with their memory.
    pub answers: BTreeMap<Bytes, (Arc<dyn Any + Send + Sync>, Held)>,
    /// The nodes that could not be reached, and why. The statement does not wait for them again.
    pub silent: BTreeMap<String, String>,
}

/// The calls that no rollback undoes, with their results.
#[derive(Default)]
pub(crate) struct Commands {
    /// Those of an earlier run that this one has not reached yet.
    pub(crate) earlier: VecDeque<(String, Datum)>,
    pub(crate) made: Vec<(String, Datum)>,
}

impl Run {
    /// The statistics that the client's statement has read so far.
    pub fn statistics_snapshot(&self) -> MutexGuard<'_, StatisticsSnapshot> {
        lock(&self.statement.statistics)
    }

    /// Does what no rollback undoes, such as a signal or a reset, unless an earlier run of the
    /// statement has done it. `call`: the function with its arguments.
    pub async fn once(&self, call: String, work: BoxFuture<'_, SqlResult<Datum>>) -> SqlResult<Datum> {
        let known = {
            let earlier = &mut lock(&self.statement.commands).earlier;
            let position = earlier.iter().position(|(made, _)| *made == call);
            position.and_then(|position| earlier.remove(position))
        };
        let result = match known {
            Some((_, result)) => result,
            None if self.is_repeated => {
                let what = format!("a replay of the transaction would call {call}");
                return Err(SqlError::new(state::SERIALIZATION_FAILURE, what).hint("Run it again."));
            }
            None => work.await?,
        };
        lock(&self.statement.commands).made.push((call, result.clone()));
        Ok(result)
    }
}
