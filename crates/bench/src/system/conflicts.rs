//! Retries after conflicts, with the exponential backoff and the deadline of Meridian's client
//! library.

use std::time::Duration;

use meridian_rpc::backoff;
use tokio::time::{Instant, sleep};
use tokio_postgres::error::SqlState;

use crate::load::Failure;

/// The upper bound of the first delay. It doubles with each retry.
const FIRST_DELAY: Duration = Duration::from_millis(4);
/// The largest upper bound.
const MAX_DELAY: Duration = Duration::from_millis(500);
/// Meridian's default deadline.
const DEADLINE: Duration = Duration::from_secs(10);

/// Counts the conflicts of one transaction and delays its retries, until the deadline.
pub struct ConflictRetries {
    delays: backoff::Backoff,
    deadline: Instant,
    conflicts: u64,
}

impl ConflictRetries {
    /// For a transaction that starts now.
    pub fn new() -> Self {
        Self {
            delays: backoff::Backoff::full_jitter(FIRST_DELAY, MAX_DELAY),
            deadline: Instant::now() + DEADLINE,
            conflicts: 0,
        }
    }

    /// The number of conflicts so far.
    pub fn conflicts(&self) -> u64 {
        self.conflicts
    }

    /// Counts a conflict and waits before the retry.
    ///
    /// # Errors
    /// The retry would start after the deadline.
    pub async fn delay(&mut self) -> Result<(), Failure> {
        let delay = self.delays.next(&mut rand::rng());
        self.count(delay)?;
        sleep(delay).await;
        Ok(())
    }

    /// Counts a conflict whose retry starts immediately.
    ///
    /// # Errors
    /// The deadline has passed.
    pub fn no_delay(&mut self) -> Result<(), Failure> {
        self.count(Duration::ZERO)
    }

    fn count(&mut self, delay: Duration) -> Result<(), Failure> {
        self.conflicts += 1;
        if Instant::now() + delay < self.deadline {
            return Ok(());
        }
        Err(Failure::Failed(format!("conflicts for {} s", DEADLINE.as_secs())))
    }
}

/// Serialization failures and deadlocks are conflicts: the transaction had no effect and can be
/// retried.
pub fn is_conflict(error: &tokio_postgres::Error) -> bool {
    error.code() == Some(&SqlState::T_R_SERIALIZATION_FAILURE)
        || error.code() == Some(&SqlState::T_R_DEADLOCK_DETECTED)
}
