//! Pins: leases on snapshots, which hold the horizon back (R27). No I/O.
//!
//! ```text
//! now - max_pin_age        oldest pin          now - retention        now
//!        ├───── dropped ───────┼──── kept for pins ───┼─── kept anyway ──┤
//! ```
//! Pins are in memory only. A node that starts may have lost some, so it leaves its horizon where
//! it is for one lease: by then each holder has renewed its pin.
//!
//! A node that was cut off for longer than a lease may lose a pinned snapshot. The query processor
//! then asks the other nodes of its region.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_rpc::v1::{PinRequest, PinStatus};
use meridian_types::Timestamp;
use meridian_types::mutation::{Rule, is_broken};
use tokio::time::Instant;

use crate::config::Config;

/// Most pins of one user. A process needs one.
const MAX_USER_PINS: usize = 1_024;
/// Most sizes of the store that are remembered.
const MAX_SIZES: usize = 4_096;

struct Pin {
    sequence: u64,
    /// `None`: it has ended, and stays only to refuse delayed requests.
    at: Option<Timestamp>,
    holder: String,
    expires: Instant,
}

/// The pins of a storage node. They hold for all of its replicas, later ones too.
pub(crate) struct Pins {
    /// By user and id.
    pins: BTreeMap<(String, u64), Pin>,
    lease: Duration,
    retention: Duration,
    max_age: Duration,
    /// Until then, pins from before the start may be missing.
    complete_at: Instant,
    /// Pins hold nothing while this is set.
    pub is_disk_short: bool,
    /// The bytes of the store at the times when the horizon moved, the oldest first.
    sizes: VecDeque<(Timestamp, u64)>,
}

impl Pins {
    pub fn new(config: &Config, started: Instant) -> Self {
        let lease = Duration::from_millis(config.pin_lease_ms);
        Self {
            pins: BTreeMap::new(),
            lease,
            retention: config.retention(),
            max_age: Duration::from_millis(config.max_pin_age_ms),
            complete_at: started + lease,
            is_disk_short: false,
            sizes: VecDeque::new(),
        }
    }

    /// Takes, moves, renews or ends a pin. Returns `false` if a later request has overtaken it.
    pub fn set(&mut self, user: String, request: PinRequest, now: Instant) -> KvResult<bool> {
        self.pins.retain(|_, pin| pin.expires > now);
        let name = (user, request.id);
        match self.pins.get(&name) {
            Some(pin) if pin.sequence > request.sequence => return Ok(false),
            None if self.pins.keys().filter(|(user, _)| *user == name.0).count() >= MAX_USER_PINS => {
                let what = format!("this user has {MAX_USER_PINS} pinned snapshots, the limit");
                return Err(KvError::overloaded(what, self.lease));
            }
            _ => {}
        }
        let pin = Pin {
            sequence: request.sequence,
            at: (request.at != 0).then_some(Timestamp(request.at)),
            holder: request.holder,
            expires: now + self.lease,
        };
        self.pins.insert(name, pin);
        Ok(true)
    }

    /// The oldest snapshot that is pinned, with its user and holder.
    fn oldest(&self, now: Instant) -> Option<(Timestamp, &str, &str)> {
        let live = self.pins.iter().filter(|(_, pin)| pin.expires > now);
        live.filter_map(|((user, _), pin)| Some((pin.at?, user.as_str(), pin.holder.as_str())))
            .min()
    }

    /// The highest horizon that pins allow at the time `present`. A pin that is too old still holds
    /// `max_age`, because its holder may have younger snapshots too. `may_have_lost`: the cluster
    /// may have had pins before the node started.
    pub fn limit(&self, now: Instant, present: Timestamp, may_have_lost: bool) -> Option<Timestamp> {
        if self.is_disk_short || is_broken(Rule::PinnedHorizon) {
            return None;
        }
        let oldest = match may_have_lost && now < self.complete_at {
            true => Timestamp::ZERO,
            false => self.oldest(now)?.0,
        };
        Some(oldest.max(present.saturating_sub(self.max_age)))
    }

    /// Records the size of the store.
    pub fn note_size(&mut self, present: Timestamp, horizon: Timestamp, bytes: u64) {
        while self.sizes.len() >= MAX_SIZES || self.sizes.front().is_some_and(|(at, _)| *at < horizon) {
            self.sizes.pop_front();
        }
        self.sizes.push_back((present, bytes));
    }

    /// The oldest pin, for a store of so many bytes.
    pub fn status(&self, now: Instant, bytes: u64) -> Option<PinStatus> {
        let (at, user, holder) = self.oldest(now)?;
        let holds_from = at.saturating_add(self.retention);
        let before = self.sizes.iter().find(|(measured, _)| *measured >= holds_from);
        Some(PinStatus {
            at: at.0,
            holder: holder.to_owned(),
            user: user.to_owned(),
            held_bytes: before.map_or(0, |(_, before)| bytes.saturating_sub(*before)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(seconds: u64) -> Timestamp {
        Timestamp(seconds * 1_000_000_000)
    }

    /// With a retention and a lease of 10 s, and pins of at most 100 s.
    fn pins() -> (Pins, Instant) {
        let config = Config {
            retention_ms: 10_000,
            pin_lease_ms: 10_000,
            max_pin_age_ms: 100_000,
            ..Config::default()
        };
        let now = Instant::now();
        (Pins::new(&config, now), now)
    }

    fn request(id: u64, sequence: u64, seconds: u64) -> PinRequest {
        PinRequest {
            id,
            sequence,
            at: at(seconds).0,
            ..PinRequest::default()
        }
    }

    #[test]
    fn the_oldest_pin_holds_until_its_lease_its_age_or_the_disk_ends() {
        let (mut pins, now) = pins();
        pins.set("a".into(), request(1, 1, 50), now).unwrap();
        pins.set("a".into(), request(2, 1, 60), now + 5 * SECOND).unwrap();
        assert_eq!(pins.limit(now + 9 * SECOND, at(100), false), Some(at(50)));
        assert_eq!(pins.limit(now + 9 * SECOND, at(155), false), Some(at(55)));
        assert_eq!(pins.limit(now + 10 * SECOND, at(100), false), Some(at(60)));
        assert_eq!(pins.limit(now + 15 * SECOND, at(100), false), None);
        pins.is_disk_short = true;
        assert_eq!(pins.limit(now, at(100), true), None);
    }

    #[test]
    fn a_node_that_starts_waits_one_lease_for_the_pins_that_it_has_lost() {
        let (pins, now) = pins();
        assert_eq!(pins.limit(now + 9 * SECOND, at(120), true), Some(at(20)));
        assert_eq!(pins.limit(now + 10 * SECOND, at(120), true), None);
    }

    #[test]
    fn neither_another_user_nor_a_delayed_request_changes_a_pin() {
        let (mut pins, now) = pins();
        pins.set("a".into(), request(1, 2, 50), now).unwrap();
        pins.set("a".into(), request(1, 1, 0), now).unwrap();
        pins.set("b".into(), request(1, 3, 0), now).unwrap();
        assert_eq!(pins.limit(now, at(100), false), Some(at(50)));
        pins.set("a".into(), request(1, 3, 0), now).unwrap();
        pins.set("a".into(), request(1, 2, 50), now).unwrap();
        assert_eq!(pins.limit(now, at(100), false), None);
    }

    #[test]
    fn one_user_cannot_use_up_the_pins_of_others() {
        let (mut pins, now) = pins();
        let taken = (0..2_000).filter(|id| pins.set("a".into(), request(*id, 1, 50), now).is_ok());
        assert_eq!(taken.count(), MAX_USER_PINS);
        pins.set("a".into(), request(0, 2, 50), now).unwrap();
        pins.set("b".into(), request(0, 1, 50), now).unwrap();
    }

    #[test]
    fn a_pin_is_charged_with_the_growth_since_it_left_the_retention() {
        let (mut pins, now) = pins();
        pins.set("a".into(), request(1, 1, 50), now).unwrap();
        pins.note_size(at(55), at(45), 100);
        assert_eq!(pins.status(now, 150).unwrap().held_bytes, 0);
        pins.note_size(at(60), at(50), 200);
        pins.note_size(at(70), at(50), 300);
        assert_eq!(pins.status(now, 350).unwrap().held_bytes, 150);
    }
}
