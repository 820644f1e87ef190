//! How far past the present an owner closes a range on demand (R15) while no transaction writes it.
//!
//! A closed timestamp a little past the present also answers the next reads, which then need not
//! ask the owner again. The next write pays for it: it commits after the closed timestamp (R13) and
//! is acknowledged only once that time has passed (R3). The lead is therefore bounded by a share of
//! the time since the last write, and by how often readers have asked to close it since then. A
//! write never waits for more than a fiftieth of the idle time before it.
//!
//! ```text
//!          idle for 500 ms                      closed 10 ms ahead
//! write ──────────────────────────── read, read, read ─────┤ the next write commits after this
//! ```
//! Safety does not depend on this value: R2 and R13 hold with any lead.

use std::time::Duration;

use meridian_types::{Interval, Timestamp};

/// The longest lead when a range is closed on demand.
pub const LONGEST: Duration = Duration::from_millis(10);
/// The lead is at most the idle time divided by this.
const IDLE_SHARE: u32 = 50;
/// The lead is at most this for each request to close since the last write. So a client that reads
/// once and then writes does not wait for the benefit of other readers.
const PER_REQUEST: Duration = Duration::from_micros(100);

/// Tracks the time since a range was last written and the requests to close it since then.
#[derive(Clone, Copy, Debug)]
pub struct IdleLead {
    last_write: Timestamp,
    requests: u32,
}

impl IdleLead {
    /// Starts as if the range had been written at `now`.
    pub fn new(now: Interval) -> Self {
        Self {
            last_write: now.latest,
            requests: 0,
        }
    }

    /// Records that the owner decided, or voted on, a transaction that writes the range.
    pub fn on_write(&mut self, now: Interval) {
        *self = Self::new(now);
    }

    /// Records a request to close the range and returns how far past the present it may reach.
    pub fn on_request(&mut self, now: Interval) -> Duration {
        self.requests = self.requests.saturating_add(1);
        let idle = now.latest.since(self.last_write) / IDLE_SHARE;
        idle.min(PER_REQUEST.saturating_mul(self.requests)).min(LONGEST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(micros: u64) -> Interval {
        let now = Timestamp(micros * 1_000);
        Interval {
            earliest: now,
            latest: now,
        }
    }

    #[test]
    fn the_lead_grows_with_idle_time_and_requests() {
        let micros = Duration::from_micros;
        let mut lead = IdleLead::new(at(0));
        assert_eq!(lead.on_request(at(0)), micros(0));
        assert_eq!(lead.on_request(at(500)), micros(10));
        assert_eq!(
            lead.on_request(at(1_000_000)),
            micros(300),
            "three requests so far"
        );
        for _ in 0..200 {
            assert!(lead.on_request(at(1_000_000)) <= LONGEST);
        }
        assert_eq!(lead.on_request(at(1_000_000)), LONGEST);
        lead.on_write(at(1_000_000));
        assert_eq!(lead.on_request(at(1_000_050)), micros(1));
    }

    #[test]
    fn no_write_waits_for_more_than_a_fiftieth_of_the_idle_time_before_it() {
        for step in [1, 7, 100, 5_000, 90_000] {
            let (mut lead, mut now, mut written, mut closed) = (IdleLead::new(at(0)), 0, 0, 0);
            for round in 0..2_000u64 {
                now += (round * round * 31) % step + 1;
                if round % 37 == 0 {
                    assert!(
                        closed <= now + (now - written) / u64::from(IDLE_SHARE),
                        "{step} {round}"
                    );
                    lead.on_write(at(now));
                    written = now;
                } else {
                    let ahead = lead.on_request(at(now)).as_micros();
                    closed = closed.max(now + u64::try_from(ahead).unwrap());
                }
            }
        }
    }

    #[test]
    fn a_clock_that_is_set_back_gives_no_lead() {
        let mut lead = IdleLead::new(at(1_000));
        assert_eq!(lead.on_request(at(10)), Duration::ZERO);
    }
}
