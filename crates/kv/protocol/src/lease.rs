//! Decides when to renew a lease, and when to let it lapse.
//!
//! A lease ends at a timestamp, and counts only once its record is durable. It needs no
//! synchronized clocks to be safe, because the next owner begins above every `lease_end` in the log
//! (R18).

use std::time::Duration;

use meridian_types::{Interval, Timestamp};

/// The settings of a range's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeasePolicy {
    /// How far past `now.latest` a renewal reaches. At least 4 round trips to the quorum.
    pub length: Duration,
    /// A range unused for this long lets its lease lapse.
    pub idle_after: Duration,
}

/// The lease of one range's owner in one epoch, as far as it was requested.
/// [`crate::adjudication::Adjudication::lease_end`] tells how far it is durable.
///
/// Invariant: `requested_end` never decreases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    policy: LeasePolicy,
    requested_end: Timestamp,
    /// `now.latest` when the last renewal began.
    renewed_at: Timestamp,
    last_use: Timestamp,
}

impl Lease {
    /// The lease of an owner whose `Opened` record carries `lease_end` and was appended at `now`.
    pub fn new(policy: LeasePolicy, lease_end: Timestamp, now: Interval) -> Self {
        Self {
            policy,
            requested_end: lease_end,
            renewed_at: now.latest,
            last_use: now.latest,
        }
    }

    /// The `lease_end` for an `Opened` record: a full length ahead, and at least the opening floor,
    /// which lies above every `lease_end` in the log.
    pub fn opening_end(policy: LeasePolicy, floor: Timestamp, now: Interval) -> Timestamp {
        now.latest.saturating_add(policy.length).max(floor)
    }

    /// Sets how far the next renewals reach. The length must stay well above the time that a
    /// renewal takes to become durable.
    pub fn set_length(&mut self, length: Duration) {
        self.policy.length = length;
    }

    /// Notes a use of the range: a commit, or a read that needs a closed timestamp.
    pub fn on_use(&mut self, now: Interval) {
        self.last_use = self.last_use.max(now.latest);
    }

    /// Returns the `lease_end` of the `Lease` record to append if the lease is due for renewal.
    /// After a call that finds it due, it returns `None` until another third of the length has
    /// passed.
    pub fn renew(&mut self, now: Interval) -> Option<Timestamp> {
        if now.latest < self.due_at()? {
            return None;
        }
        // Also if the lease already reaches far enough, as after an opening: the caller sleeps
        // until `due_at`.
        self.renewed_at = now.latest;
        let end = now.latest.saturating_add(self.policy.length);
        if end <= self.requested_end {
            return None;
        }
        self.requested_end = end;
        Some(end)
    }

    /// R19: returns the `lease_end` of the `Lease` record to append so that the lease reaches at
    /// least `end`. `None` if such a record is already on its way.
    pub fn extend(&mut self, end: Timestamp, now: Interval) -> Option<Timestamp> {
        if end <= self.requested_end {
            return None;
        }
        self.renewed_at = now.latest;
        self.requested_end = end.max(now.latest.saturating_add(self.policy.length));
        Some(self.requested_end)
    }

    /// When to call [`Self::renew`] next: a third of the length after the last renewal. `None`
    /// while the range is idle: then there is no timer and no sync, and the next use renews the
    /// lease.
    pub fn due_at(&self) -> Option<Timestamp> {
        let due = self.renewed_at.saturating_add(self.policy.length / 3);
        (due <= self.last_use.saturating_add(self.policy.idle_after)).then_some(due)
    }

    /// The highest `lease_end` in a record, durable or not.
    pub fn requested_end(&self) -> Timestamp {
        self.requested_end
    }
}
