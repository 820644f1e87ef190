//! The owner's lease: when to renew it, and which `Lease` records are in flight.

use std::time::Duration;

use meridian_clock::Interval;
use meridian_protocol::lease::{Lease, LeasePolicy};
use meridian_types::Timestamp;
use tokio::time::Instant;

/// `Lease` records that may be in flight. With more, the journal is the problem.
const MAX_IN_FLIGHT: usize = 2;

/// The lease of one owner.
pub(in crate::stream) struct LeaseKeeper {
    lease: Lease,
    in_flight: usize,
    last_use: Option<Instant>,
}

impl LeaseKeeper {
    /// The lease of an `Opened` record.
    pub(in crate::stream) fn new(policy: LeasePolicy, lease_end: Timestamp, now: Interval) -> Self {
        Self {
            lease: Lease::new(policy, lease_end, now),
            in_flight: 0,
            last_use: None,
        }
    }

    /// The lease of the `Opened` record in a new epoch of the same owner.
    pub(in crate::stream) fn reopen(&mut self, policy: LeasePolicy, lease_end: Timestamp, now: Interval) {
        self.lease = Lease::new(policy, lease_end, now);
    }

    /// The end of the last lease that was appended.
    pub(in crate::stream) fn requested_end(&self) -> Timestamp {
        self.lease.requested_end()
    }

    pub(in crate::stream) fn set_length(&mut self, length: Duration) {
        self.lease.set_length(length);
    }

    /// The range was used: the lease is kept, and closed timestamps are sent.
    pub(in crate::stream) fn on_use(&mut self, now: Interval) {
        self.lease.on_use(now);
        self.last_use = Some(Instant::now());
    }

    /// Whether the range was used within `idle_after`.
    pub(in crate::stream) fn is_in_use(&self, now: Instant, idle_after: Duration) -> bool {
        self.last_use
            .is_some_and(|at| now.duration_since(at) <= idle_after)
    }

    /// When the lease is to be renewed, if a record may be appended then.
    pub(in crate::stream) fn renewal_due(&self) -> Option<Timestamp> {
        self.lease.due_at().filter(|_| self.in_flight < MAX_IN_FLIGHT)
    }

    /// Renews the lease if that is due. Returns the end to append a record for.
    pub(in crate::stream) fn renew(&mut self, now: Interval) -> Option<Timestamp> {
        if self.in_flight >= MAX_IN_FLIGHT {
            return None;
        }
        self.lease.renew(now)
    }

    /// Extends the lease to at least `end`. Returns the end to append a record for, unless one that
    /// suffices is in flight.
    pub(in crate::stream) fn extend(&mut self, end: Timestamp, now: Interval) -> Option<Timestamp> {
        self.lease.extend(end, now)
    }

    /// A `Lease` record was appended.
    pub(in crate::stream) fn on_appended(&mut self) {
        self.in_flight += 1;
    }

    /// A `Lease` record is committed.
    pub(in crate::stream) fn on_committed(&mut self) {
        self.in_flight -= 1;
    }

    /// How many `Lease` records are in flight.
    pub(in crate::stream) fn in_flight(&self) -> usize {
        self.in_flight
    }
}
