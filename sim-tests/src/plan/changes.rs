//! Chooses how often an operator moves, splits and merges ranges.

use std::time::Duration;

use meridian_types::Key;
use rand::RngExt;
use rand::rngs::StdRng;

use super::{ClientHost, Clients, Ranges, Region, pick};

/// The range changes of a run.
#[derive(Clone, Debug)]
pub struct RangeChanges {
    /// Mean time between two changes.
    pub every: Duration,
    /// The weights of moves, splits and merges.
    pub weights: [u32; 3],
    /// Keys at which ranges may be split: within the keys of one workload, or between workloads.
    pub keys: Vec<Key>,
    /// The limit on the streams of the run, including retired ones, because every node follows each
    /// stream to its end.
    pub most_streams: usize,
    /// The operator divides ranges (R42) in every seed, and not only in half of them.
    pub always_divides: bool,
    /// The host of the operator.
    pub host: ClientHost,
}

impl RangeChanges {
    /// Chooses the changes of a seed: none in many seeds, only one kind in some.
    pub(super) fn new(rng: &mut StdRng, clients: &Clients, keys: usize, is_one_range: bool) -> Option<Self> {
        let likely = if is_one_range { 0.4 } else { 0.65 };
        if !rng.random_bool(likely) {
            return None;
        }
        let mut changes = Self {
            every: Duration::from_millis(*pick(rng, &[150, 400, 1_000, 2_500])),
            weights: *pick(rng, &[[1, 1, 1], [2, 2, 1], [1, 2, 2], [1, 0, 0], [0, 1, 1]]),
            keys: Ranges::borders_of(clients, keys),
            most_streams: 24,
            always_divides: false,
            host: ClientHost::at_routers(*pick(rng, &Region::ACTIVE)),
        };
        if rng.random_bool(0.06) {
            changes.make_many();
        }
        Some(changes)
    }

    /// As many changes as a cluster sees in years, one right after the other.
    fn make_many(&mut self) {
        self.every = Duration::from_millis(20);
        self.weights = [0, 1, 1];
        self.most_streams = 1_000;
    }

    /// Constant splits and merges.
    pub fn restless(clients: &Clients, keys: usize) -> Self {
        Self {
            every: Duration::from_millis(300),
            weights: [1, 3, 3],
            keys: Ranges::borders_of(clients, keys),
            most_streams: 60,
            always_divides: false,
            host: ClientHost::at_routers(Region::A),
        }
    }
}
