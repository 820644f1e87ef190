//! Detects a log that is ahead of this node's clock: some clock was ahead when the log was written,
//! and was corrected since.
//!
//! A new owner decides nothing at or below any timestamp of the log (R18), and journal nodes accept
//! no record that is far ahead of their clocks (R20). So the range cannot be read or written until
//! the clocks pass that point. Nothing else would be safe: reads would miss acknowledged commits
//! with later timestamps. Calls that need the stream fail immediately with this reason, and the
//! node is not ready.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use meridian_rpc::Env;
use meridian_rpc::error::KvError;
use meridian_types::{StreamId, Timestamp};

/// Whether a stream's log is ahead. The stream's task and the RPC service share it.
pub(crate) struct LogAhead {
    env: Env,
    furthest_ahead: Duration,
    stream: StreamId,
    /// How far the log reaches, if that is too far ahead; 0 otherwise.
    reaches: AtomicU64,
}

impl LogAhead {
    pub(crate) fn new(env: Env, furthest_ahead: Duration, stream: StreamId) -> Self {
        Self {
            env,
            furthest_ahead,
            stream,
            reaches: AtomicU64::new(0),
        }
    }

    /// Notes that the log reaches to this timestamp. Returns whether that is too far ahead to serve
    /// the stream.
    pub(crate) fn note(&self, reaches: Timestamp) -> bool {
        let Some(left) = time_until(&self.env, self.furthest_ahead, reaches) else {
            return false;
        };
        if self.reaches.swap(reaches.0, Ordering::Relaxed) == 0 {
            tracing::error!(stream = %self.stream, "{}", self.describe(left));
        }
        true
    }

    /// How long it takes until the stream can be served; `None` if the log is not ahead.
    pub(crate) fn left(&self) -> Option<Duration> {
        let reaches = Timestamp(self.reaches.load(Ordering::Relaxed));
        let left = time_until(&self.env, self.furthest_ahead, reaches);
        if left.is_none() && reaches > Timestamp::ZERO {
            self.reaches.store(0, Ordering::Relaxed);
        }
        left
    }

    /// Fails if the log is ahead, for calls that need the stream.
    pub(crate) fn check(&self) -> Result<(), KvError> {
        match self.left() {
            None => Ok(()),
            Some(left) => Err(KvError::Unavailable {
                what: self.describe(left),
                retry_after: left,
            }),
        }
    }

    fn describe(&self, left: Duration) -> String {
        let (stream, node, left) = (self.stream, &self.env.node, in_words(left));
        format!(
            "the log of stream {stream} is {left} ahead of the clock of {node}: a clock was ahead when it was written. Nothing is lost. If the clock of {node} is \
             behind, correct it; otherwise wait: reads and writes go on by themselves in {left}"
        )
    }
}

/// How long to wait until a log that reaches to this timestamp can be served; `None` if it can be
/// served now. Although all clocks are right, a log may be `furthest_ahead` of its owner's clock.
pub(crate) fn time_until(env: &Env, furthest_ahead: Duration, reaches: Timestamp) -> Option<Duration> {
    // `latest` does not go back with the clock, and no commit is acknowledged before `earliest`
    // has passed it (R3, R4).
    let earliest = env.clock.now().earliest;
    let sound = furthest_ahead + 2 * env.clock.max_error();
    (reaches > earliest.saturating_add(sound)).then(|| reaches.since(earliest))
}

/// The duration in minutes and seconds, rounded up.
pub(crate) fn in_words(duration: Duration) -> String {
    let seconds = duration.as_millis().div_ceil(1_000);
    match (seconds / 60, seconds % 60) {
        (0, seconds) => format!("{seconds} s"),
        (minutes, seconds) => format!("{minutes} min {seconds} s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_in_minutes_and_seconds() {
        let words = [1, 59_001, 3_599_000].map(|ms| in_words(Duration::from_millis(ms)));
        assert_eq!(words, ["1 s", "1 min 0 s", "59 min 59 s"]);
    }
}
