//! The error bound of the machine's clock between two readings of its source.
//!
//! ```text
//! bound │        ╱│ 15 ppm          ╱ 500 ppm: the source is gone
//!       │   ╱───╱ │      ╱─────────╱
//!       │──╱      ╰─────╱
//!       └──────────────────────────────> time, according to the clock itself
//! ```

use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use meridian_types::{Timestamp, nanos};

use crate::source::{BoundSource, ErrorSource};

/// How fast a synchronized clock may drift between two corrections, in parts per million: the value
/// that NTP assumes (RFC 5905, PHI).
pub(crate) const SYNCED_PPM: u32 = 15;
/// How fast a clock may drift that nothing synchronizes: the value that the kernel assumes for
/// every clock.
pub(crate) const FREE_PPM: u32 = 500;

/// How far the machine's clock may be off. One thread writes it, and every reading of the clock
/// reads it.
///
/// The fields are not written in one step. A reading in between may combine the old drift with the
/// new error, or the other way round. The difference is the drift between two readings of the
/// source: some microseconds.
#[derive(Debug)]
pub(crate) struct ErrorBound {
    /// In nanoseconds, at `since`.
    error: AtomicU64,
    since: AtomicU64,
    drift_ppm: AtomicU32,
    source: AtomicU8,
}

impl ErrorBound {
    /// A bound that stays constant until a source is read.
    pub(crate) fn constant(error: Duration, source: BoundSource) -> Self {
        Self {
            error: AtomicU64::new(nanos(error)),
            since: AtomicU64::new(0),
            drift_ppm: AtomicU32::new(0),
            source: AtomicU8::new(source.code()),
        }
    }

    pub(crate) fn source(&self) -> BoundSource {
        BoundSource::from_code(self.source.load(Ordering::Relaxed))
    }

    /// The bound when the machine's clock shows `reading`.
    pub(crate) fn at(&self, reading: Timestamp) -> Duration {
        let error = self.error.load(Ordering::Relaxed);
        let drift_ppm = u64::from(self.drift_ppm.load(Ordering::Relaxed));
        if drift_ppm == 0 {
            return Duration::from_nanos(error);
        }
        // This also holds after the clock was set forwards: until the next reading of the source,
        // nothing says that the change was right.
        let elapsed = reading.0.saturating_sub(self.since.load(Ordering::Relaxed));
        let grown = (elapsed / 1_000_000).saturating_mul(drift_ppm);
        Duration::from_nanos(error.saturating_add(grown))
    }

    /// Reads the sources, the best first, while the machine's clock shows `reading`.
    pub(crate) fn refresh(&self, sources: &mut [Box<dyn ErrorSource>], reading: Timestamp) {
        let found = sources
            .iter_mut()
            .find_map(|source| Some((source.error()?, source.source())));
        match found {
            Some((error, source)) => self.set(error, reading, SYNCED_PPM, source),
            // No source has ever reported an error here: keep the assumed one.
            None if self.source() == BoundSource::Assumed => {}
            None => self.set(self.at(reading), reading, FREE_PPM, BoundSource::Lost),
        }
    }

    fn set(&self, error: Duration, since: Timestamp, drift_ppm: u32, source: BoundSource) {
        self.error.store(nanos(error), Ordering::Relaxed);
        self.since.store(since.0, Ordering::Relaxed);
        self.drift_ppm.store(drift_ppm, Ordering::Relaxed);
        self.source.store(source.code(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// A time service that can be stopped.
    #[derive(Clone)]
    struct Service(BoundSource, Arc<Mutex<Option<Duration>>>);

    impl Service {
        fn new(source: BoundSource) -> Self {
            Self(source, Arc::default())
        }

        fn says(&self, error: Option<Duration>) {
            *self.1.lock().unwrap() = error;
        }
    }

    impl ErrorSource for Service {
        fn source(&self) -> BoundSource {
            self.0
        }

        fn error(&mut self) -> Option<Duration> {
            *self.1.lock().unwrap()
        }
    }

    fn at(seconds: u64) -> Timestamp {
        Timestamp(1_800_000_000_000_000_000 + seconds * 1_000_000_000)
    }

    #[test]
    fn the_bound_grows_without_a_time_service_and_recovers_with_it() {
        let kernel = Service::new(BoundSource::Kernel);
        let mut sources: Vec<Box<dyn ErrorSource>> = vec![Box::new(kernel.clone())];
        let bound = ErrorBound::constant(10 * MS, BoundSource::Assumed);
        bound.refresh(&mut sources, at(0));
        assert_eq!(
            (bound.at(at(5_000)), bound.source()),
            (10 * MS, BoundSource::Assumed)
        );

        kernel.says(Some(4 * MS));
        bound.refresh(&mut sources, at(1));
        assert_eq!((bound.at(at(1)), bound.source()), (4 * MS, BoundSource::Kernel));
        assert_eq!(bound.at(at(101)), Duration::from_micros(5_500), "15 ppm");

        kernel.says(None);
        for second in 2..=802 {
            bound.refresh(&mut sources, at(second));
        }
        assert_eq!(bound.source(), BoundSource::Lost);
        let lost = bound.at(at(802));
        assert!(lost > 400 * MS && lost < 405 * MS, "500 ppm for 800 s: {lost:?}");

        kernel.says(Some(5 * MS));
        bound.refresh(&mut sources, at(803));
        assert_eq!((bound.at(at(803)), bound.source()), (5 * MS, BoundSource::Kernel));
    }

    #[test]
    fn the_best_available_source_counts() {
        let (best, other) = (
            Service::new(BoundSource::ClockBound),
            Service::new(BoundSource::Kernel),
        );
        let mut sources: Vec<Box<dyn ErrorSource>> = vec![Box::new(best.clone()), Box::new(other.clone())];
        let bound = ErrorBound::constant(Duration::MAX, BoundSource::Lost);
        bound.refresh(&mut sources, at(0));
        assert_eq!(bound.source(), BoundSource::Lost);
        assert!(
            bound.at(at(1)) > Duration::from_secs(1_000_000),
            "no source has reported"
        );
        other.says(Some(9 * MS));
        best.says(Some(MS));
        bound.refresh(&mut sources, at(1));
        assert_eq!((bound.at(at(1)), bound.source()), (MS, BoundSource::ClockBound));
        best.says(None);
        bound.refresh(&mut sources, at(2));
        assert_eq!((bound.at(at(2)), bound.source()), (9 * MS, BoundSource::Kernel));
    }

    #[test]
    fn a_clock_that_is_set_backwards_or_far_ahead_does_no_harm() {
        let bound = ErrorBound::constant(MS, BoundSource::Kernel);
        bound.set(MS, at(100), SYNCED_PPM, BoundSource::Kernel);
        assert_eq!(bound.at(at(0)), MS);
        assert!(bound.at(Timestamp(u64::MAX)) > Duration::from_secs(60));
    }
}
