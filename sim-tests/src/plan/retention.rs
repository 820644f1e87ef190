//! Chooses the runs in which old versions are removed.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use super::{Plan, pick};

/// The lease of pins in runs with SQL clients. Other clients take none.
const PIN_LEASE: Duration = Duration::from_secs(3);

impl Plan {
    /// Shortens the retention to seconds, so that horizons move, garbage collection and compaction
    /// remove versions, and checkpoints are thin. Clocks must keep their bounds: one that is far
    /// ahead would move a horizon beyond the present.
    pub fn shorten_retention(&mut self, rng: &mut StdRng) {
        let is_slow = self.regions.distances.is_some() || self.latency.1 > Duration::from_millis(20);
        let retention = Duration::from_secs(if is_slow || self.sql.is_some() { 2 } else { 1 });
        self.short_retention = Some(retention);
        let pause = Duration::from_millis(*pick(rng, &[100, 300, 1_500]));
        self.sweeps = (pause, *pick(rng, &[4, 50, 1_000]));
        if rng.random_bool(0.6) {
            self.checkpoints.0 = retention * 3 / 2;
        }
    }

    /// How long storage nodes must answer reads of the past: whole seconds.
    pub fn retention(&self) -> Duration {
        self.short_retention
            .unwrap_or(meridian_types::limits::DEFAULT_RETENTION)
    }

    /// How long a pin lasts, and for how long a storage node keeps its horizon after its start.
    pub fn pin_lease(&self) -> Duration {
        match self.sql.is_some() && self.short_retention.is_some() {
            true => PIN_LEASE,
            false => Duration::from_millis(1),
        }
    }
}
