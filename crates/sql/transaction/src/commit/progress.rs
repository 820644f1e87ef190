//! How far a commit is that takes several steps.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::Workspace;

/// A step of such a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitPhase {
    /// It writes its layer.
    Staging,
    /// It waits for a lock, or for the fold of another transaction.
    Waiting,
    /// Storage checks its keys.
    Validating,
    /// It is committed, and moves its keys into their tables.
    Folding,
}

/// The state of such a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitProgress {
    /// Its step.
    pub phase: CommitPhase,
    /// The keys that the step has dealt with.
    pub done: u64,
    /// All of them, or an upper bound.
    pub total: u64,
}

pub(crate) struct Progress {
    phase: CommitPhase,
    done: Arc<AtomicU64>,
    total: u64,
}

impl Progress {
    pub(crate) fn get(&self) -> CommitProgress {
        CommitProgress {
            phase: self.phase,
            done: self.done.load(Relaxed),
            total: self.total,
        }
    }
}

impl Workspace {
    /// Begins a step that counts its keys in `done`.
    pub(super) fn enter(&self, phase: CommitPhase, done: &Arc<AtomicU64>, total: usize) {
        let (done, total) = (done.clone(), total as u64);
        self.state().progress = Some(Progress { phase, done, total });
    }
}
