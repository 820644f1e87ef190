//! The log from which a transaction is replayed, and the reasons against a replay.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use meridian_sql_executor::SequenceState;
use meridian_sql_types::error::Refusal;
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::random::Draws;
use meridian_sql_types::{Context, SqlError};

use super::Step;
use crate::engine::discards::Loss;
use crate::engine::loaded::Loaded;
use crate::engine::lock_table::lock_of;
use crate::engine::retained::STATEMENT_BYTES;

/// A transaction with a longer log is not replayed.
const MAX_STEPS: usize = 1_000;
const MAX_BYTES: usize = 64 << 20;

/// Why a transaction is not replayed. docs/sql-concurrency.md lists the reasons.
#[derive(Clone)]
pub(in crate::engine) enum NoReplay {
    /// It has used this statement or feature, whose effect the log does not have.
    Used(&'static str),
    TooLong,
    UnreadResult,
    DifferentResult,
    /// The replay has ended with this error.
    Failed(Box<SqlError>),
    Exhausted,
    /// The conflict has come up where no replay is tried, as while a statement reads rows.
    NotTried,
    /// The commit was refused, and so was a step towards its retry.
    RetryRefused,
}

impl NoReplay {
    /// The HINT of the serialization failure.
    pub(in crate::engine) fn hint(&self) -> String {
        let reason = match self {
            Self::Used(what) => &format!("the transaction has used {what}"),
            Self::TooLong => "the transaction has too many or too large statements to keep",
            Self::UnreadResult => "the client has not read a result to its end",
            Self::DifferentResult => "a result that it has sent would be different now",
            Self::Failed(error) => &format!("its replay has failed: {error}"),
            Self::Exhausted => "it has reached its limit of retries",
            Self::NotTried => "it tries no replay at this point of a transaction",
            Self::RetryRefused => "its attempt to retry has been refused too",
        };
        format!("{} The server could not do so, because {reason}.", Refusal::HINT)
    }

    /// Gives this reason to a serialization failure that names none yet. For a lost lock, the
    /// message is the reason.
    pub(in crate::engine) fn explain(&self, error: &mut SqlError) {
        let needs_reason = error
            .refusal()
            .is_some_and(|refusal| *refusal != Refusal::LostLock);
        if needs_reason && error.hint.as_deref() == Some(Refusal::HINT) {
            error.hint = Some(self.hint());
        }
    }
}

impl From<SqlError> for NoReplay {
    fn from(error: SqlError) -> Self {
        Self::Failed(Box::new(error))
    }
}

/// What a transaction has done.
pub(in crate::engine) struct ReplayLog {
    pub(in crate::engine) steps: Vec<Step>,
    /// What COPY has loaded between the steps.
    pub(in crate::engine) loaded: Vec<Loaded>,
    /// What `currval` and `lastval` knew before the first step.
    pub(in crate::engine) sequences_before: OnceLock<SequenceState>,
    /// What only a replay has dropped, while it held no rows. The next replay must look again.
    pub(in crate::engine) further_losses: BTreeSet<Loss>,
    /// The first reason why the log is incomplete.
    forbidden: Option<NoReplay>,
    held: Held,
    /// The memory of the syntax trees, which count by themselves.
    tree_bytes: usize,
}

impl ReplayLog {
    pub(in crate::engine) fn new(held: Held) -> Self {
        Self {
            steps: Vec::new(),
            loaded: Vec::new(),
            sequences_before: OnceLock::new(),
            further_losses: BTreeSet::new(),
            forbidden: None,
            held,
            tree_bytes: 0,
        }
    }

    pub(in crate::engine) fn forbid_replay(&mut self, reason: NoReplay) {
        self.forbidden.get_or_insert(reason);
    }

    /// Whether the log has everything that has happened.
    pub(in crate::engine) fn is_complete(&self) -> bool {
        self.forbidden.is_none()
    }

    /// What stands against a replay after a conflict.
    pub(in crate::engine) fn obstacle(&self) -> Option<NoReplay> {
        let too_long = (self.steps.len() > MAX_STEPS).then_some(NoReplay::TooLong);
        self.forbidden.clone().or(too_long)
    }

    /// Adds the rows of a COPY before which the log was complete, so that it is complete again.
    pub(in crate::engine) fn add_load(&mut self, load: Loaded) {
        self.loaded.push(load);
        self.forbidden = None;
    }

    /// Keeps the random values and clock readings of a step.
    pub(in crate::engine) fn add_draws(&mut self, index: usize, draws: Box<Draws>) {
        if self.held.add(draws.bytes()).is_err() {
            self.forbid_replay(NoReplay::TooLong);
        } else if let Some(step) = self.steps.get_mut(index) {
            step.draws = Some(Arc::from(draws));
        }
    }

    /// Adds a statement, and returns its index. `None`: the transaction cannot be replayed, so it
    /// needs only a step besides LOCK TABLE, which shows that it has read or written.
    pub(in crate::engine) fn add_step(&mut self, step: Step) -> Option<usize> {
        let statement = &step.prepared.statement;
        let last = self.steps.last().map(|last| &last.prepared.statement);
        let mut bytes = size::slot::<Step>() + size_of::<Context>();
        if last.is_none_or(|last| !Arc::ptr_eq(&last.text, &statement.text)) {
            match &statement.memory {
                Some(held) => self.tree_bytes += held.bytes(),
                None => bytes += STATEMENT_BYTES,
            }
        }
        let params = step.params.iter().map(size::heap);
        let bytes = params.fold(bytes, usize::saturating_add);
        if self.held.add(bytes).is_err() || self.held.bytes() + self.tree_bytes > MAX_BYTES {
            self.forbid_replay(NoReplay::TooLong);
        }
        if !self.is_complete() && self.steps.last().is_some_and(|last| lock_of(last).is_none()) {
            self.held.release(bytes);
            return None;
        }
        self.steps.push(step);
        Some(self.steps.len() - 1)
    }
}
