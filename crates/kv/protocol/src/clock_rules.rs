//! How long to wait for the clock, and which timestamps to refuse (R4, R20).

use std::time::Duration;

use meridian_types::{Interval, Timestamp};

/// R4 (uncertainty wait): whether a node may answer a read whose newest version has this timestamp.
/// [`crate::visibility::Consulted`] finds that version.
pub fn may_answer_read(now: Interval, newest: Timestamp) -> bool {
    now.earliest >= newest
}

/// R20: whether a timestamp lies further ahead of this node's `now.latest` than `allowance`.
///
/// An adjudicator allows `max_clock_error` for a start. A journal node allows entries to be as far
/// ahead as the longest lease, lead and prepare timeout together, plus `max_clock_error`.
pub fn is_too_far_ahead(timestamp: Timestamp, now: Interval, allowance: Duration) -> bool {
    timestamp > now.latest.saturating_add(allowance)
}
