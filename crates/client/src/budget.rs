//! Limits the retries of a client with a token bucket that all its calls share.
//!
//! A retry costs one token and a success earns a hundredth. So in an outage a busy client sends
//! about 1% more calls in the long run, and not a multiple. Conflicts cost nothing: they mean that
//! the cluster works and that another transaction has committed.

use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::Backoff;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::time::Instant;

/// How many retries a client may make. One retry costs one token.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RetryBudget {
    /// The capacity of the token bucket. A new client has this many.
    pub capacity: f64,
    /// Tokens that each successful call adds.
    pub per_success: f64,
    /// Tokens that each second adds, so that a client with few calls can retry too.
    pub per_second: f64,
}

impl Default for RetryBudget {
    fn default() -> Self {
        Self {
            capacity: 100.0,
            per_success: 0.01,
            per_second: 1.0,
        }
    }
}

/// The tokens that are left of a [`RetryBudget`].
pub(crate) struct Tokens {
    budget: RetryBudget,
    level: Mutex<(f64, Instant)>,
}

impl Tokens {
    pub(crate) fn new(budget: RetryBudget) -> Self {
        Self {
            budget,
            level: Mutex::new((budget.capacity, Instant::now())),
        }
    }

    /// Takes the token for one retry; false if there is none left.
    pub(crate) fn take(&self) -> bool {
        let mut state = self.level.lock();
        let now = Instant::now();
        let (level, since) = &mut *state;
        let refill = now.duration_since(*since).as_secs_f64() * self.budget.per_second;
        *level = (*level + refill).min(self.budget.capacity);
        *since = now;
        let enough = *level >= 1.0;
        if enough {
            *level -= 1.0;
        }
        enough
    }

    /// Adds what a successful call earns.
    pub(crate) fn succeeded(&self) {
        // The next `take` adds what the time has earned, and applies the capacity.
        self.level.lock().0 += self.budget.per_success;
    }
}

/// The client's random numbers, for jitter and transaction ids. All clones share one generator.
#[derive(Clone)]
pub(crate) struct Random(Arc<Mutex<StdRng>>);

impl Random {
    pub(crate) fn new(seed: Option<u64>) -> Self {
        let rng = seed.map_or_else(rand::make_rng, StdRng::seed_from_u64);
        Self(Arc::new(Mutex::new(rng)))
    }

    pub(crate) fn with<T>(&self, draw: impl FnOnce(&mut StdRng) -> T) -> T {
        draw(&mut self.0.lock())
    }

    /// The next delay of a backoff, added to the one that the server asked for. The server asks all
    /// clients for the same delay, so the jitter has to come on top.
    pub(crate) fn delay(&self, backoff: &mut Backoff, server_asked: Option<Duration>) -> Duration {
        server_asked.unwrap_or_default() + self.with(|rng| backoff.next(rng))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_hundred_successes_earn_one_retry() {
        let tokens = Tokens::new(RetryBudget {
            per_second: 0.0,
            ..RetryBudget::default()
        });
        assert_eq!((0..1_000).filter(|_| tokens.take()).count(), 100);
        for _ in 0..1_010 {
            tokens.succeeded();
        }
        assert_eq!((0..1_000).filter(|_| tokens.take()).count(), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_without_calls_earns_retries_by_time() {
        let tokens = Tokens::new(RetryBudget {
            capacity: 3.0,
            ..RetryBudget::default()
        });
        assert_eq!((0..10).filter(|_| tokens.take()).count(), 3);
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!((0..10).filter(|_| tokens.take()).count(), 2);
        tokio::time::sleep(Duration::from_secs(3_600)).await;
        assert_eq!((0..10).filter(|_| tokens.take()).count(), 3);
    }

    #[test]
    fn a_delay_is_longer_than_the_server_asked_for() {
        let second = Duration::from_secs(1);
        let mut backoff = Backoff::full_jitter(second, second);
        let random = Random::new(Some(1));
        assert!(random.delay(&mut backoff, None) < second);
        assert!(random.delay(&mut backoff, Some(second)) > second);
    }
}
