//! Slows down the guessing of passwords, for each user and address.
//!
//! After wrong passwords, the *answers* to logins are held back. A right password waits exactly as
//! long as a wrong one would, so a guesser gains nothing by hanging up early. It is never refused,
//! because behind a pooler all clients share one address. For the same reason, it does not end the
//! backoff.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use meridian_types::Timestamp;
use parking_lot::Mutex;

/// The backoff after the second wrong password. Each further one doubles it.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
/// No answer waits longer, because the client library gives up a login after five seconds.
const LONGEST_DELAY: Duration = Duration::from_secs(4);
/// After this time without a wrong password they are forgotten.
const FORGET_AFTER: Duration = Duration::from_secs(5 * 60);
/// More wrong passwords than this within [`LONGEST_DELAY`] are a flood.
const FLOOD: u32 = 128;
/// Bounds the memory that wrong passwords can fill.
const MAX_KNOWN: usize = 10_000;

type Source = (String, Option<IpAddr>);

#[derive(Clone, Copy)]
struct Failures {
    count: u32,
    /// When the backoff after the last wrong password ends.
    next_answer: Timestamp,
    /// A leaky bucket of wrong passwords: when it will be empty.
    drained: Timestamp,
}

impl Failures {
    fn pause(self) -> Duration {
        match self.count {
            0 | 1 => Duration::ZERO,
            more => FIRST_PAUSE
                .saturating_mul(1 << (more - 2).min(16))
                .min(LONGEST_DELAY),
        }
    }

    fn is_forgotten(self, now: Timestamp) -> bool {
        now.since(self.next_answer) >= FORGET_AFTER
    }
}

/// The recent wrong passwords.
#[derive(Default)]
pub(crate) struct Throttle(Mutex<BTreeMap<Source, Failures>>);

impl Throttle {
    /// During a flood, the time after which to try again. For protocols in which one connection can
    /// carry many logins at once, so that delays alone would not bound their rate.
    pub(crate) fn flood(&self, user: &str, address: Option<IpAddr>, now: Timestamp) -> Option<Duration> {
        let drained = self.0.lock().get(&(user.to_owned(), address))?.drained;
        drained.since(now).checked_sub(LONGEST_DELAY)
    }

    /// Counts a password that was checked, and returns for how long to hold back the answer.
    pub(crate) fn delay(
        &self,
        user: &str,
        address: Option<IpAddr>,
        is_right: bool,
        now: Timestamp,
    ) -> Duration {
        let source = (user.to_owned(), address);
        let mut known = self.0.lock();
        let recent = known.get(&source).filter(|failures| !failures.is_forgotten(now));
        let mut failures = recent.copied().unwrap_or(Failures {
            count: 0,
            next_answer: now,
            drained: now,
        });
        let delay = failures.next_answer.since(now).min(LONGEST_DELAY);
        if !is_right {
            failures.count = failures.count.saturating_add(1);
            failures.next_answer = now.saturating_add(delay + failures.pause());
            let level = failures.drained.since(now).min(LONGEST_DELAY);
            failures.drained = now.saturating_add(level + LONGEST_DELAY / FLOOD);
            make_room(&mut known, now);
            known.insert(source, failures);
        }
        delay
    }
}

/// Forgets the sources with the fewest failures first, so that trying many names ends no backoff.
fn make_room(known: &mut BTreeMap<Source, Failures>, now: Timestamp) {
    let mut least = 1_u32;
    while known.len() >= MAX_KNOWN {
        known.retain(|_, failures| failures.count > least && !failures.is_forgotten(now));
        least = least.saturating_mul(2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_000_000_000_000);

    #[test]
    fn right_and_wrong_passwords_of_one_user_and_address_wait_alike() {
        let throttle = Throttle::default();
        for expected_ms in [0, 0, 200, 600, 1_400, 3_000, 4_000, 4_000] {
            for is_right in [true, true, false] {
                assert_eq!(
                    throttle.delay("ann", None, is_right, NOW).as_millis(),
                    expected_ms
                );
            }
        }
        assert!(throttle.delay("bob", None, true, NOW).is_zero());
        assert!(
            throttle
                .delay("ann", Some([127, 0, 0, 1].into()), true, NOW)
                .is_zero()
        );
        assert!(
            throttle
                .delay("ann", None, true, NOW.saturating_add(2 * LONGEST_DELAY))
                .is_zero()
        );
    }

    #[test]
    fn clients_that_wait_for_their_answers_are_no_flood() {
        let throttle = Throttle::default();
        let mut now = NOW;
        for _ in 0..10 {
            now = now.saturating_add(LONGEST_DELAY);
            for _ in 0..FLOOD {
                assert_eq!(throttle.flood("ann", None, now), None);
                throttle.delay("ann", None, false, now);
            }
        }
        throttle.delay("ann", None, false, now);
        assert_eq!(throttle.flood("ann", None, now), Some(LONGEST_DELAY / FLOOD));
    }

    #[test]
    fn many_names_neither_fill_the_memory_nor_end_a_backoff() {
        let throttle = Throttle::default();
        for _ in 0..10 {
            throttle.delay("ann", None, false, NOW);
        }
        for number in 0..3 * MAX_KNOWN {
            throttle.delay(&number.to_string(), None, false, NOW);
        }
        assert!(throttle.0.lock().len() <= MAX_KNOWN);
        assert_eq!(throttle.delay("ann", None, true, NOW), LONGEST_DELAY);
    }
}
