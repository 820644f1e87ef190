//! Generates load, for any kind of operation. In a closed loop ([`closed`]) each client starts its
//! next operation when it has an answer. In an open loop ([`open`]) operations start at fixed
//! times. Both pass each result to a [`Sink`].
//!
//! ```text
//! closed, per client   |--op--||----op----||op||…
//! open                 due      due      due      due       fixed by the rate alone
//!                      |--op--| |--------op--------|
//!                                        |waits||--op--|    latency counts from when it was due
//! ```

pub mod closed;
pub mod open;
mod record;

use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::Instant;

pub use record::{Recorder, Summary, Window};
pub(crate) use record::{count_error, latency_histogram, record_latency};

/// The result of an operation that succeeded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Success {
    /// How often it was retried because of a conflict.
    pub aborts: u64,
    /// Whether it was a transaction, which can have conflicts.
    pub is_transaction: bool,
}

/// Why an operation did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The system refused it because it is overloaded.
    #[error("refused: {0}")]
    Refused(String),
    /// Any other error.
    #[error("{0}")]
    Failed(String),
    /// The client gave it up because it could not start in time.
    #[error("not started in time")]
    GivenUp,
}

/// A client that runs one operation after another.
pub trait Worker: Send + 'static {
    /// Runs the next operation.
    fn run_one(&mut self) -> BoxFuture<'_, Result<Success, Failure>>;
}

/// The result of one operation, with its times.
#[derive(Clone, Debug)]
pub struct Event {
    /// When it started (closed loop) or was due (open loop).
    pub due: Instant,
    /// When it ended.
    pub ended: Instant,
    /// Whether it succeeded.
    pub result: Result<Success, Failure>,
}

impl Event {
    /// The time from when it was due until it ended.
    pub fn latency(&self) -> Duration {
        self.ended.saturating_duration_since(self.due)
    }
}

/// Receives the results. `worker` may be used to spread them over several locks.
pub trait Sink: Send + Sync + 'static {
    /// Records one operation.
    fn record(&self, worker: usize, event: &Event);

    /// Records operations that were due at these times and are given up.
    fn given_up(&self, worker: usize, due: &mut dyn Iterator<Item = Instant>, ended: Instant) {
        for due in due {
            let result = Err(Failure::GivenUp);
            self.record(worker, &Event { due, ended, result });
        }
    }
}
