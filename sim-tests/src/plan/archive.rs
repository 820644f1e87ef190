//! Chooses how the cluster archives, and how its object store fails.

use std::time::Duration;

use meridian_archive::{Settings, Sizes};
use rand::RngExt;
use rand::rngs::StdRng;

use super::pick;

/// The archive of a run. Its files are tiny, so that a short run packs, merges and removes some.
#[derive(Clone, Debug)]
pub struct ArchivePlan {
    /// The settings of the archivers.
    pub settings: Settings,
    /// The sizes of files.
    pub sizes: Sizes,
    /// The journal's limit, if it is so low that the archive may get gaps.
    pub hold_bytes: Option<u64>,
    /// The size of the journal's answers. With small ones, streams are merged piece by piece.
    pub batch_bytes: usize,
    /// The chance that a request fails before it takes effect, and the same afterwards.
    pub failure_rate: f64,
    /// How long the store is unreachable in every ten seconds.
    pub outage: Duration,
}

impl ArchivePlan {
    pub(super) fn new(rng: &mut StdRng) -> Self {
        let mut millis = |choices: &[u64]| Duration::from_millis(*pick(rng, choices));
        let mut settings = Settings::new("simulated");
        // With the longest interval, ranges still become idle.
        settings.interval = millis(&[100, 300, 300, 1_000, 4_000]);
        settings.checkpoint_interval = millis(&[2_000, 5_000, 3_600_000]);
        settings.keep = millis(&[3_000, 3_600_000, 3_600_000]);
        let outage = millis(&[0, 0, 2_000, 7_000]);
        settings.keep_daily = rng.random_range(0..2);
        Self {
            settings,
            outage,
            sizes: Sizes {
                log_bytes: *pick(rng, &[8 << 10, 1 << 20]),
                log_files: rng.random_range(2..8),
                part_bytes: *pick(rng, &[1 << 10, 8 << 10]),
                fan_in: rng.random_range(2..4),
            },
            hold_bytes: rng.random_bool(0.2).then_some(16 << 10),
            batch_bytes: *pick(rng, &[1 << 10, 256 << 10]),
            failure_rate: *pick(rng, &[0.0, 0.005, 0.03]),
        }
    }
}
