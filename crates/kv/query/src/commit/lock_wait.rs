//! The wait of a commit that another session's lock holds up (R24).

use std::time::Duration;

use meridian_types::LOCK_YIELDS_AFTER;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::CommitOptions;
use crate::processor::Processor;
use crate::retry::Backoff;

/// Each refused attempt stays barred at its owner for minutes, so only so many follow quickly.
const QUICK_ATTEMPTS: u32 = 4;
const SLOW_PAUSE: Duration = Duration::from_millis(100);

/// Begins with the first refusal.
pub(super) struct LockWait {
    yields_at: Instant,
    refusals: u32,
    /// Waiting commits must leave room for the operations of the holders, in the session and on
    /// this node.
    _permits: (Option<OwnedSemaphorePermit>, OwnedSemaphorePermit),
}

impl LockWait {
    /// `None` if too many commits wait already.
    pub(super) fn begin(processor: &Processor, options: &CommitOptions) -> Option<Self> {
        // A commit that may wait for its turn has the session's permit already.
        let in_session = match options.session_waits.clone().filter(|_| !options.waits_for_turn) {
            Some(waits) => Some(waits.try_acquire_owned().ok()?),
            None => None,
        };
        let on_node = processor.commit_waits.clone().try_acquire_owned().ok()?;
        Some(Self {
            yields_at: Instant::now() + LOCK_YIELDS_AFTER,
            refusals: 0,
            _permits: (in_session, on_node),
        })
    }

    /// When to make the next attempt after a refusal.
    pub(super) fn next_attempt(&mut self, backoff: &mut Backoff, at_least: Duration) -> Instant {
        self.refusals += 1;
        let mut pause = backoff.next().max(at_least);
        if self.refusals > QUICK_ATTEMPTS {
            pause = pause.max(SLOW_PAUSE);
        }
        match self.has_waited() {
            true => Instant::now() + pause,
            false => self.yields_at.min(Instant::now() + pause),
        }
    }

    /// Whether only firm locks may still hold the commit up. It has no place in a queue, so a
    /// series of brief holders would starve it.
    pub(super) fn has_waited(&self) -> bool {
        Instant::now() >= self.yields_at
    }
}
