//! Lets the bulk work of a process give way to its clients: layers and index builds.

mod staging;

use std::sync::atomic::Ordering::Relaxed;

use meridian_sql_ir::catalog::keys;
use meridian_sql_types::random::identifier;
use meridian_types::{Key, KeyRange, Lock, LockMode, LockOutcome, LockRequest, LockWait, LockerId};

pub(crate) use self::staging::Staging;
use crate::{Transactions, logged};

/// After each commit of a client, so many commits of the work give way.
const YIELDING_COMMITS: usize = 32;
/// So many bytes count as a key.
pub(crate) const BYTES_PER_KEY: usize = 256;
/// The shortest pause has a millisecond for so many keys.
const KEYS_PER_PAUSE_MS: usize = 200;
/// A pause is so many times as long as the work before it, which is slower on a busy cluster.
const PAUSE_PER_WORK: u64 = 2;
/// Slow work lengthens a pause at most by this factor, so that it ends under any load.
const MAX_STRETCH: u64 = 6;

/// Tells one piece of work when to make smaller commits, each after a pause.
pub struct Throttle {
    /// The count of the clients' commits at the last question.
    seen: u64,
    yielding: usize,
    /// The time at which the last pause ended, in microseconds.
    resumed: i64,
}

impl Throttle {
    /// Only later commits count.
    pub fn new(shared: &Transactions) -> Self {
        Self {
            seen: shared.client_commits.load(Relaxed),
            yielding: 0,
            resumed: (shared.resources.clock)(),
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

    /// Waits before such a commit of so many keys. None of the work's commits may be in flight.
    pub async fn pause(&mut self, shared: &Transactions, keys: usize) {
        let clock = &shared.resources.clock;
        let worked_ms = clock().abs_diff(self.resumed) / 1_000;
        shared.store().sleep(pause_ms(keys, worked_ms)).await;
        self.resumed = clock();
    }
}

impl Transactions {
    /// Whether any node may have written these rows after a snapshot. Their owners tell that from
    /// memory with any grant, here of the weakest lock on `storage`. Storage would read all rows.
    pub async fn has_writers(&self, storage: u32, rows: Vec<KeyRange>, since: u64) -> bool {
        let (session, scope) = (identifier().max(1), 0);
        let Some(locker) = self.store().locker(LockerId { session, scope }) else {
            return false;
        };
        let request = LockRequest {
            locks: vec![Lock {
                key: Key(keys::table_version(storage)),
                mode: LockMode::AccessShare,
            }],
            watched: rows,
            wait: LockWait::Never {
                wanted: 1,
                unchanged_since: None,
            },
            is_firm: false,
        };
        let outcome = logged(locker.lock(request).await, "look for the writers of a table");
        locker.unlock_all().await;
        matches!(outcome, Some(LockOutcome::Granted(grant)) if grant.newest.0 > since)
    }
}

/// The pause before a commit of so many keys, if the previous one has taken `worked_ms`.
pub(crate) fn pause_ms(keys: usize, worked_ms: u64) -> u64 {
    let least_ms = (keys / KEYS_PER_PAUSE_MS) as u64;
    (PAUSE_PER_WORK * worked_ms).clamp(least_ms, MAX_STRETCH * least_ms)
}
