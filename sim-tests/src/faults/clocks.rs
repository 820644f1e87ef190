//! Clocks that jump within their error bound or beyond it.

use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;

use super::{FaultKind, Faults, Repair, spread};
use crate::cluster::Cluster;

/// The largest error of a clock that breaks its bound.
pub const FARTHEST: Duration = Duration::from_secs(10);

impl Faults {
    /// One clock jumps, then runs too fast or too slow.
    pub(super) fn jump(&mut self, cluster: &Cluster) {
        let Some(node) = cluster.nodes.choose(&mut self.rng) else {
            return;
        };
        let drift_ppm = self.rng.random_range(-500..=500);
        if self.shared.plan.clocks_beyond_bound && self.rng.random_bool(0.6) {
            let farthest_ms = *[300, 2_000, FARTHEST.as_millis()]
                .choose(&mut self.rng)
                .unwrap_or(&2_000);
            let farthest_ns = i64::try_from(farthest_ms * 1_000_000).unwrap_or(i64::MAX);
            let offset_ns = self.rng.random_range(-farthest_ns..=farthest_ns);
            self.count("ClockBeyondBound".to_owned());
            tracing::info!(
                node = node.name(),
                offset_ns,
                drift_ppm,
                "fault: a clock exceeds its bound"
            );
            node.clock.break_bound(offset_ns, drift_ppm);
            return;
        }
        // Often use the largest error that the bound allows.
        let offset = *[-1.0, 1.0, 0.0, self.rng.random_range(-1.0..=1.0)]
            .choose(&mut self.rng)
            .unwrap_or(&0.0);
        self.count(FaultKind::ClockJump.to_string());
        tracing::info!(
            node = node.name(),
            offset,
            drift_ppm,
            "fault: {}",
            FaultKind::ClockJump
        );
        node.clock.skew(offset, drift_ppm);
    }

    /// Sets all clocks ahead for a while, so that timestamps written then lie in the future
    /// afterwards.
    pub(super) fn turn_clocks_ahead(&mut self, cluster: &Cluster) {
        let ahead = self.rng.random_range(FARTHEST * 3 / 4..=FARTHEST);
        tracing::info!(?ahead, "fault: {}", FaultKind::ClocksAhead);
        self.count(FaultKind::ClocksAhead.to_string());
        let offset_ns = i64::try_from(ahead.as_nanos()).unwrap_or(i64::MAX);
        cluster
            .nodes
            .iter()
            .for_each(|node| node.clock.break_bound(offset_ns, 0));
        let until = self.shared.time.elapsed() + spread(&mut self.rng, Duration::from_secs(2));
        self.repairs.push((until, Repair::Clocks));
    }

    /// Brings every clock back within its bound.
    pub(super) fn set_clocks_right(&mut self, cluster: &Cluster) {
        if self.shared.plan.clocks_beyond_bound {
            tracing::info!("repaired: clocks");
            cluster.nodes.iter().for_each(|node| node.clock.skew(0.0, 0));
        }
    }
}
