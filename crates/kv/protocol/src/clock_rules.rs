//! Which timestamps to refuse (R20).

use std::time::Duration;

use meridian_types::{Interval, Timestamp};

/// R20: whether a timestamp lies further ahead of this node's `now.latest` than `allowance`.
///
/// An adjudicator allows `max_clock_error` for a start. A journal node allows entries to be as far
/// ahead as the longest lease, lead and prepare timeout together, plus `max_clock_error`.
pub fn is_too_far_ahead(timestamp: Timestamp, now: Interval, allowance: Duration) -> bool {
    timestamp > now.latest.saturating_add(allowance)
}
