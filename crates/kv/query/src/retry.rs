//! Backoff between retries, and deadlines.

use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::backoff;
use meridian_types::limits;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::Instant;
use tonic::metadata::MetadataMap;

use crate::config::Config;

/// The bounds of pauses, and the node's random generator. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Retry {
    rng: Arc<Mutex<StdRng>>,
    min: Duration,
    max: Duration,
}

impl Retry {
    pub(crate) fn new(config: &Config, rng: StdRng) -> Self {
        let min = Duration::from_millis(config.retry_min_ms.max(1));
        Self {
            rng: Arc::new(Mutex::new(rng)),
            min,
            max: Duration::from_millis(config.retry_max_ms).max(min),
        }
    }

    /// A new exponential backoff.
    pub(crate) fn backoff(&self) -> Backoff {
        Backoff {
            retry: self.clone(),
            delays: backoff::Backoff::half_jitter(self.min, self.max),
        }
    }

    /// A random duration between half and the whole of `duration`.
    pub(crate) fn jitter(&self, duration: Duration) -> Duration {
        let mut rng = self.rng.lock();
        duration.mul_f64(rng.random_range(0.5..=1.0))
    }

    /// Uses the node's random generator to create ids.
    pub(crate) fn with_rng<T>(&self, draw: impl FnOnce(&mut StdRng) -> T) -> T {
        draw(&mut self.rng.lock())
    }
}

/// Exponential backoff.
pub(crate) struct Backoff {
    retry: Retry,
    delays: backoff::Backoff,
}

impl Backoff {
    /// The next pause.
    pub(crate) fn next(&mut self) -> Duration {
        self.retry.with_rng(|rng| self.delays.next(rng))
    }

    /// Sleeps for the next pause, but at least `at_least`. Returns `false` immediately if the
    /// deadline would pass meanwhile.
    pub(crate) async fn pause(&mut self, at_least: Duration, deadline: Instant) -> bool {
        let pause = self.next().max(at_least);
        if Instant::now() + pause >= deadline {
            return false;
        }
        tokio::time::sleep(pause).await;
        true
    }
}

/// The deadline of an operation with this timeout (0: the default).
pub(crate) fn deadline_in_ms(timeout_ms: u64) -> Instant {
    let timeout = match timeout_ms {
        0 => limits::DEFAULT_DEADLINE,
        ms => Duration::from_millis(ms).min(limits::MAX_DEADLINE),
    };
    Instant::now() + timeout
}

/// The deadline from a call's `grpc-timeout`, slightly earlier so that the answer still arrives.
/// This matters most for the token of an unknown outcome.
pub(crate) fn named_deadline(metadata: &MetadataMap) -> Option<Instant> {
    let timeout = meridian_rpc::timeout::of_call(metadata.as_ref())?.min(limits::MAX_DEADLINE);
    let margin = (timeout / 10).min(Duration::from_millis(50));
    Some(Instant::now() + (timeout - margin))
}

/// The deadline of a unary call: from `grpc-timeout`, or the default.
pub(crate) fn call_deadline(metadata: &MetadataMap) -> Instant {
    named_deadline(metadata).unwrap_or_else(|| deadline_in_ms(0))
}

/// The time until the deadline in whole milliseconds, at least one, as messages contain it.
pub(crate) fn remaining_ms(deadline: Instant) -> u64 {
    let left = deadline.saturating_duration_since(Instant::now()).as_millis();
    u64::try_from(left).unwrap_or(u64::MAX).max(1)
}
