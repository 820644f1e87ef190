//! Counts reads and latencies for the status. Unlike metrics, these need no recorder, so an
//! embedded cluster has them too.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use meridian_rpc::v1::Latencies;
use meridian_types::micros;
use tokio::time::Instant;

/// Closest together where round trips between regions lie.
const BOUNDS_US: [u64; 34] = [
    25, 50, 75, 100, 150, 200, 300, 500, 750, 1_000, 1_500, 2_000, 3_000, 5_000, 7_500, 10_000, 15_000,
    20_000, 25_000, 30_000, 40_000, 50_000, 60_000, 70_000, 85_000, 100_000, 150_000, 200_000, 300_000,
    500_000, 1_000_000, 2_000_000, 5_000_000, 10_000_000,
];
/// One in this many reads is sampled. A prime, so that it is seldom the same read of each
/// transaction.
const SAMPLED: u64 = 7;

/// A histogram of durations.
#[derive(Debug)]
pub(crate) struct Buckets([AtomicU64; BOUNDS_US.len() + 1]);

impl Default for Buckets {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(0)))
    }
}

impl Buckets {
    pub(crate) fn record(&self, took: Duration) {
        let micros = micros(took);
        self.0[BOUNDS_US.partition_point(|bound| *bound < micros)].fetch_add(1, Relaxed);
    }

    pub(crate) fn report(&self) -> Latencies {
        Latencies {
            bounds_us: BOUNDS_US.to_vec(),
            counts: self.0.iter().map(|count| count.load(Relaxed)).collect(),
        }
    }
}

/// The reads from storage: each request for some keys, and each page of a scan.
#[derive(Default)]
pub(crate) struct Reads {
    begun: AtomicU64,
    pub(crate) answered: AtomicU64,
    pub(crate) latencies: Buckets,
}

impl Reads {
    /// The present time, if the read that begins now is to be timed.
    pub(crate) fn begin(&self) -> Option<Instant> {
        let earlier = self.begun.fetch_add(1, Relaxed);
        earlier.is_multiple_of(SAMPLED).then(Instant::now)
    }

    /// Counts a read that has succeeded. `began`: what [`Self::begin`] returned.
    pub(crate) fn end(&self, began: Option<Instant>) {
        self.answered.fetch_add(1, Relaxed);
        if let Some(began) = began {
            self.latencies.record(began.elapsed());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_counts_in_the_first_bucket_that_reaches_it() {
        assert!(BOUNDS_US.is_sorted());
        let buckets = Buckets::default();
        for micros in [0, 25, 26, 10_000_001, u64::MAX] {
            buckets.record(Duration::from_micros(micros));
        }
        let counts = buckets.report().counts;
        assert_eq!((counts[0], counts[1], counts[BOUNDS_US.len()]), (2, 1, 2));
    }

    #[test]
    fn all_answered_reads_are_counted_and_some_are_timed() {
        let reads = Reads::default();
        for _ in 0..3 * SAMPLED {
            reads.end(reads.begin());
        }
        let _failed = reads.begin();
        assert_eq!(reads.answered.load(Relaxed), 3 * SAMPLED);
        assert_eq!(reads.latencies.report().counts.iter().sum::<u64>(), 3);
    }
}
