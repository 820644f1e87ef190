//! Lets the background work of a process give way to its clients: folds and index builds.

use std::sync::atomic::Ordering::Relaxed;

use crate::Transactions;

/// After each commit of a client, so many commits of the work give way.
const YIELDING_COMMITS: usize = 32;
/// A pause has a millisecond for so many keys.
const KEYS_PER_PAUSE_MS: usize = 200;

/// Tells one piece of work when to make smaller commits, each after a pause.
pub struct Throttle {
    /// The count of the clients' commits at the last question.
    seen: u64,
    yielding: usize,
}

impl Throttle {
    /// Only later commits count.
    pub fn new(shared: &Transactions) -> Self {
        Self {
            seen: shared.client_commits.load(Relaxed),
            yielding: 0,
        }
    }

    /// The work has met a writer, perhaps of another process.
    pub fn note_writer(&mut self) {
        self.yielding = YIELDING_COMMITS;
    }

    /// Whether the next commit gives way.
    pub fn gives_way(&mut self, shared: &Transactions) -> bool {
        let before = std::mem::replace(&mut self.seen, shared.client_commits.load(Relaxed));
        self.yielding = match before == self.seen {
            true => self.yielding.saturating_sub(1),
            false => YIELDING_COMMITS,
        };
        self.yielding > 0
    }

    /// The pause before such a commit of so many keys.
    pub fn pause_ms(keys: usize) -> u64 {
        (keys / KEYS_PER_PAUSE_MS) as u64
    }
}
