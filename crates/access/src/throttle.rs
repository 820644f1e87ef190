//! Throttles repeated wrong passwords, for each user and address. The same user can still log in
//! from another address, so nobody can lock a user out.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use meridian_types::Timestamp;

/// The backoff after the second wrong password. Each further one doubles it.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// After this time without a wrong password they are forgotten.
const FORGET_AFTER: Duration = Duration::from_secs(5 * 60);
/// Bounds the memory that wrong passwords can fill.
const MAX_KNOWN: usize = 10_000;

type Source = (String, Option<IpAddr>);

#[derive(Clone, Copy)]
struct Failures {
    count: u32,
    last: Timestamp,
}

impl Failures {
    fn pause(self) -> Duration {
        match self.count {
            0 | 1 => Duration::ZERO,
            more => FIRST_PAUSE
                .saturating_mul(1 << (more - 2).min(16))
                .min(LONGEST_PAUSE),
        }
    }
}

/// The recent wrong passwords.
#[derive(Default)]
pub(crate) struct Throttle(Mutex<BTreeMap<Source, Failures>>);

impl Throttle {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Source, Failures>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails with the time to wait before the next try.
    pub(crate) fn check(&self, user: &str, address: Option<IpAddr>, now: Timestamp) -> Result<(), Duration> {
        let known = self.lock();
        let Some(failures) = known.get(&(user.to_owned(), address)) else {
            return Ok(());
        };
        let rest = failures.pause().saturating_sub(now.since(failures.last));
        if rest.is_zero() { Ok(()) } else { Err(rest) }
    }

    pub(crate) fn failed(&self, user: &str, address: Option<IpAddr>, now: Timestamp) {
        let mut known = self.lock();
        if known.len() >= MAX_KNOWN {
            known.retain(|_, failures| now.since(failures.last) < FORGET_AFTER);
            if known.len() >= MAX_KNOWN {
                // Many names are being tried. Forgetting the others costs them a short pause only.
                known.clear();
            }
        }
        let failures = known
            .entry((user.to_owned(), address))
            .or_insert(Failures { count: 0, last: now });
        if now.since(failures.last) >= FORGET_AFTER {
            failures.count = 0;
        }
        failures.count = failures.count.saturating_add(1);
        failures.last = now;
    }

    pub(crate) fn succeeded(&self, user: &str, address: Option<IpAddr>) {
        self.lock().remove(&(user.to_owned(), address));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_passwords_slow_down_their_user_and_address_only() {
        let throttle = Throttle::default();
        let here = Some(IpAddr::from([127, 0, 0, 1]));
        let at = |ms: u64| Timestamp(1_000_000_000_000 + ms * 1_000_000);
        throttle.failed("alice", here, at(0));
        assert_eq!(
            throttle.check("alice", here, at(0)),
            Ok(()),
            "one typing error costs nothing"
        );
        throttle.failed("alice", here, at(0));
        assert_eq!(
            throttle.check("alice", here, at(50)),
            Err(Duration::from_millis(150))
        );
        assert_eq!(throttle.check("alice", here, at(200)), Ok(()));
        assert_eq!(throttle.check("alice", None, at(50)), Ok(()));
        assert_eq!(throttle.check("bob", here, at(50)), Ok(()));
        for _ in 0..100 {
            throttle.failed("alice", here, at(0));
        }
        assert_eq!(throttle.check("alice", here, at(0)), Err(LONGEST_PAUSE));
        throttle.succeeded("alice", here);
        assert_eq!(throttle.check("alice", here, at(0)), Ok(()));
    }

    #[test]
    fn memory_is_bounded() {
        let throttle = Throttle::default();
        for number in 0..3 * MAX_KNOWN {
            throttle.failed(&number.to_string(), None, Timestamp(5));
        }
        assert!(throttle.lock().len() <= MAX_KNOWN);
    }
}
